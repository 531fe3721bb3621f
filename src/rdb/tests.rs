//! Tests of the file format: damage costs one section, and a stream may arrive in any pieces.

use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use crate::file::{FileBatches, FileRange, READ_BYTES};
use crate::item::{self, Format, FormatError, Item};
use crate::reader::{BatchReader, ReadError};
use crate::section::{self, SectionReader};
use crate::version::RdbVersion;
use crate::writer::SnapshotWriter;
use larder_base::crc64::{continue_crc64, crc64};
use larder_store::snapshot::records::{KeyMeta, RecordBuffer};
use larder_store::staging::PartNumber;
use larder_store::value::ValueRef;
use larder_store::value::rdb::{self, Dialect, RdbReader, kind};

/// A file with one section for each value. The keys are `0`, `1` and so on.
fn file_of(id: u64, values: &[&[u8]]) -> Vec<u8> {
    let mut writer = SnapshotWriter::begin(Vec::new(), RdbVersion::Redis70, id).expect("memory");
    let mut records = RecordBuffer::default();
    for (number, value) in values.iter().enumerate() {
        records.select(number);
        let encode = |out: &mut Vec<u8>| rdb::encode(ValueRef::Str(value), Dialect::Redis, out);
        records.push(KeyMeta::default(), number.to_string().as_bytes(), encode);
        writer.end_section(&mut records, 0).expect("memory");
    }
    writer.finish(&mut records).expect("memory").0
}

/// The databases of the keys. Each key is named after its database.
fn keys_of<'a>(items: impl Iterator<Item = Result<(u64, Item<'a>), FormatError>>) -> Vec<u64> {
    let key = |item: Result<(u64, Item<'_>), _>| match item.expect("a valid item") {
        (db, Item::Key(key)) => {
            Some(db).inspect(|db| assert_eq!(*key.name, *db.to_string().as_bytes()))
        }
        _ => None,
    };
    items.filter_map(key).collect()
}

/// A file in memory.
struct InMemory<'a>(&'a [u8]);

impl FileExt for InMemory<'_> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0
            .get(offset as usize..)
            .unwrap_or_default()
            .read(buffer)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

fn whole<'a>(file: &'a InMemory<'_>) -> FileRange<'a> {
    FileRange {
        file,
        start: 0,
        end: file.0.len() as u64,
    }
}

fn keys_of_sections(file: &[u8]) -> Vec<u64> {
    let end = &file[file.len().saturating_sub(section::END_BYTES)..];
    let ids = [
        section::id_at_start(&file[..section::START_BYTES]),
        section::id_at_end(end),
    ];
    let file = InMemory(file);
    let mut reader = SectionReader {
        rest: whole(&file),
        ids,
    };
    let mut keys = Vec::new();
    while let Some(section) = reader.next_section().expect("memory") {
        if let Some(mut batches) = section.verify().expect("memory") {
            while let Some(batch) = batches.next_batch().expect("valid items") {
                keys.extend(keys_of(batch.items()));
            }
        }
    }
    keys
}

/// Gives one byte at a time.
struct Trickle<'a>(&'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

fn keys_of_stream(source: impl Read, item_max_bytes: usize) -> Result<Vec<u64>, FormatError> {
    let format = |error| {
        if let ReadError::Format(error) = error {
            error
        } else {
            panic!("{error}")
        }
    };
    let mut reader = BatchReader::open(source, item_max_bytes).map_err(format)?;
    let mut keys = Vec::new();
    while let Some(batch) = reader.next_batch().map_err(format)? {
        keys.extend(keys_of(batch.items()));
    }
    Ok(keys)
}

/// Gives a kilobyte at a time.
struct ShortReads<'a>(&'a [u8]);

impl Read for ShortReads<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(1024).read(buffer)
    }
}

/// A reader that started over after each read would take hours.
#[test]
fn a_large_set_is_read_in_parts_however_short_the_reads_are() {
    const MEMBERS: u64 = 2_000_000;
    let mut value = vec![kind::SET];
    rdb::put_length(&mut value, MEMBERS);
    for member in 0..MEMBERS {
        rdb::put_text(&mut value, &member.to_le_bytes());
    }
    let mut records = RecordBuffer::default();
    records.push(KeyMeta::default(), b"set", |out| out.extend(&value));
    let writer = SnapshotWriter::begin(Vec::new(), RdbVersion::Redis70, 1).expect("memory");
    let file = writer.finish(&mut records).expect("memory").0;

    let mut reader = BatchReader::open(ShortReads(&file), 1 << 20).expect("a header");
    let mut numbers = Vec::new();
    let mut rejoined = Vec::new();
    while let Some(batch) = reader.next_batch().expect("a valid file") {
        for (_, item) in batch.items().flatten() {
            let Item::Key(key) = item else { continue };
            let part = batch.part.expect("a part");
            assert_eq!(RdbReader::new(key.body).number(), Ok(part.elements));
            part.rejoin(&key, &mut rejoined).expect("a part");
            numbers.push(part.number);
        }
    }

    assert!(rejoined == value && numbers.len() > 1);
    for (index, number) in (0..).zip(&numbers) {
        let is_last = index + 1 == numbers.len() as u64;
        assert_eq!(*number, PartNumber { index, is_last });
    }
}

#[test]
fn a_checksum_continues() {
    assert_eq!(
        continue_crc64(crc64(b"12345"), b"6789"),
        crc64(b"123456789")
    );
}

#[test]
fn any_damaged_byte_costs_one_section_at_most() {
    let file = file_of(7, &[b"a", b"b", b"c"]);
    assert_eq!(keys_of_sections(&file), [0, 1, 2]);
    let mut losses = 0;
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        let keys = keys_of_sections(&damaged);
        assert!(keys.len() >= 2, "byte {at}: {keys:?}");
        losses += 3 - keys.len();
    }
    assert!(losses > file.len() / 2, "damage is noticed");
    assert_eq!(
        keys_of_sections(&file[..file.len() - section::END_BYTES - 1]),
        [0, 1]
    );
}

#[test]
fn a_trailer_is_found_across_two_reads_and_after_a_long_value() {
    for length in (READ_BYTES - 200..READ_BYTES).chain([3 << 20]) {
        assert_eq!(
            keys_of_sections(&file_of(7, &[&vec![b'a'; length], b"b"])),
            [0, 1]
        );
    }
}

#[test]
fn a_long_value_stays_in_the_file_and_a_long_name_does_not() {
    let long = vec![b'a'; 3 << 20];
    let mut text = Vec::new();
    rdb::put_text(&mut text, &long);
    let items: [&[u8]; 7] = [
        b"\x00\x01k",
        &text,
        b"\x07\x01m\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05",
        &text,
        b"\x00\x00",
        &text,
        b"\x01v\xff",
    ];
    let bytes = items.concat();
    let file = InMemory(&bytes);
    let mut batches = FileBatches::new(whole(&file), Format::OWN);
    let mut next = || batches.next_batch().expect("valid items");

    let value = next()
        .and_then(|batch| batch.long_value)
        .expect("a long value");
    assert!(value.with_reader(|mut reader| reader.string().is_ok_and(|string| *string == long)));
    let module = next().expect("a key");
    assert_eq!(
        Vec::from_iter(module.items()),
        [Ok((0, Item::Unsupported("ReJSON-RL".to_owned())))]
    );
    let named = next().expect("a key");
    assert!(matches!(named.items().next(), Some(Ok((_, Item::Key(key)))) if *key.name == long));
    assert!(next().is_none());

    let cut = InMemory(&bytes[..long.len()]);
    let error = FileBatches::new(whole(&cut), Format::OWN)
        .next_batch()
        .err();
    assert!(matches!(
        error,
        Some(ReadError::Format(FormatError::Truncated))
    ));
}

#[test]
fn a_value_cannot_imitate_a_section() {
    let inner = file_of(8, &[b"a", b"b", b"c"]);
    assert_eq!(keys_of_sections(&file_of(7, &[&inner])), [0]);
}

#[test]
fn a_stream_is_read_in_any_pieces_and_verified() {
    let mut file = file_of(7, &[b"a", &[b'b'; 500], b"c"]);
    assert_eq!(keys_of_stream(Trickle(&file), 1_000), Ok(vec![0, 1, 2]));
    assert_eq!(
        keys_of_stream(&file[..], 400),
        Err(FormatError::TooLong(400))
    );
    assert_eq!(
        keys_of_stream(&file[..file.len() - 1], 1_000),
        Err(FormatError::Truncated)
    );
    *file.last_mut().expect("a checksum") ^= 1;
    assert_eq!(keys_of_stream(&file[..], 1_000), Err(FormatError::Checksum));
    assert_eq!(
        keys_of_stream(&b"hello, world"[..], 1_000),
        Err(FormatError::NotRdb)
    );
}

#[test]
fn values_of_modules_are_skipped_by_name() {
    // The ID of the type ReJSON-RL in version 3, one string, one double, and the end.
    let module = b"\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x04\0\0\0\0\0\0\0\0\x00";
    assert_eq!(
        item::parse(module, Format::OWN),
        Ok((Item::Unsupported("ReJSON-RL".to_owned()), module.len()))
    );
    assert_eq!(
        item::parse(b"\x63\x01k", Format::OWN),
        Err(FormatError::UnknownType(99))
    );
}
