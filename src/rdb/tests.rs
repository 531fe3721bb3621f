//! Tests of the file format: damage costs one section, and a stream may arrive in any pieces.

use std::io::{self, Read};

use crate::item::{self, Format, FormatError, Item};
use crate::reader::{Batch, BatchReader, ReadError};
use crate::section::{self, SectionReader};
use crate::version::RdbVersion;
use crate::writer::SnapshotWriter;
use larder_base::crc64::{continue_crc64, crc64};
use larder_store::capture::records::{KeyMeta, RecordBuffer};
use larder_store::value::ValueRef;
use larder_store::value::rdb::{self, Dialect};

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
fn keys_of(batch: &Batch) -> Vec<u64> {
    let key = |item: Result<(u64, Item<'_>), _>| match item.expect("a valid item") {
        (db, Item::Key(key)) => {
            Some(db).inspect(|db| assert_eq!(*key.name, *db.to_string().as_bytes()))
        }
        _ => None,
    };
    batch.items().filter_map(key).collect()
}

fn keys_of_sections(file: &[u8]) -> Vec<u64> {
    let end = &file[file.len().saturating_sub(section::END_BYTES)..];
    let ids = [
        section::id_at_start(&file[..section::START_BYTES]),
        section::id_at_end(end),
    ];
    let mut reader = SectionReader::new(file, ids, usize::MAX);
    let sections = std::iter::from_fn(|| reader.next_section().expect("memory"));
    sections
        .filter_map(|section| section.verify())
        .flat_map(|(_, batch)| keys_of(&batch))
        .collect()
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
        keys.extend(keys_of(&batch));
    }
    Ok(keys)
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
