//! Fuzz target: RDB files, as the loader and an import read them.
//!
//! No input may cause a panic. The items of a batch can be parsed again, and a value that decodes
//! can be encoded. A value is the same whether it is decoded from memory or from a file.

use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;

use larder::persistence::node_field;
use larder::rdb::file::{FileBatches, FileRange};
use larder::rdb::item::{Format, FormatError, HEADER_BYTES, Item};
use larder::rdb::reader::BatchReader;
use larder::rdb::section::{self, SectionReader};
use larder::store::value::Thresholds;
use larder::store::value::digest::of_value;
use larder::store::value::rdb::{self, Dialect, RdbReader};

const ITEM_MAX_BYTES: usize = 1 << 16;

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

/// Returns the digest of a valid value.
fn decode(kind: u8, body: RdbReader<'_>) -> Option<u64> {
    let value = rdb::decode_body(kind, body, &Thresholds::default(), None, &mut |_| {}).ok()?;
    rdb::encode(value.as_ref(), Dialect::Redis, &mut Vec::new());
    Some(of_value(value.as_ref(), 1, 0))
}

/// Returns whether all items are valid.
fn read<'a>(items: impl Iterator<Item = Result<(u64, Item<'a>), FormatError>>) -> bool {
    for item in items {
        let Ok((_, item)) = item else { return false };
        match item {
            Item::Key(key) => {
                let mut file = BufReader::with_capacity(3, key.body);
                assert_eq!(
                    decode(
                        key.kind,
                        RdbReader::of_file(&mut file, key.body.len() as u64)
                    ),
                    decode(key.kind, RdbReader::new(key.body))
                );
            }
            Item::Aux(_, value) => drop(node_field::decode(&value)),
            _ => {}
        }
    }
    true
}

fn read_file(mut batches: FileBatches<'_>) {
    while let Ok(Some(batch)) = batches.next_batch() {
        assert!(read(batch.items()));
    }
}

pub fn run(input: &[u8]) {
    if let Ok(mut reader) = BatchReader::open(input, ITEM_MAX_BYTES) {
        while let Ok(Some(batch)) = reader.next_batch() {
            assert!(read(batch.items()) && reader.position() <= input.len() as u64);
        }
    }
    let start = input
        .get(..section::START_BYTES)
        .and_then(section::id_at_start);
    let end = section::id_at_end(&input[input.len().saturating_sub(section::END_BYTES)..]);
    let rest = FileRange {
        file: &InMemory(input),
        start: 0,
        end: input.len() as u64,
    };
    let mut reader = SectionReader {
        rest,
        ids: [start, end],
    };
    while let Ok(Some(section)) = reader.next_section() {
        if let Ok(Some(batches)) = section.verify() {
            read_file(batches);
        }
    }
    if let Some(Ok(format)) = input.get(..HEADER_BYTES).map(Format::parse) {
        let start = HEADER_BYTES as u64;
        read_file(FileBatches::new(FileRange { start, ..rest }, format));
    }
}
