//! Fuzz target: RDB files, as the loader and an import read them.
//!
//! No input may cause a panic. The items of a batch can be parsed again, and a value that decodes
//! can be encoded.

use larder::base::format::FormatLevels;
use larder::cluster::saved_node::SavedNode;
use larder::rdb::item::Item;
use larder::rdb::reader::{Batch, BatchReader};
use larder::rdb::section::{self, SectionReader};
use larder::store::value::Thresholds;
use larder::store::value::rdb::{self, Dialect};

const ITEM_MAX_BYTES: usize = 1 << 16;

/// Returns whether all items are valid.
fn read(batch: &Batch) -> bool {
    for (_, item) in batch.items().flatten() {
        match item {
            Item::Key(key) => {
                if let Ok(value) = rdb::decode_body(key.kind, key.body, &Thresholds::default()) {
                    rdb::encode(value.as_ref(), Dialect::Redis, &mut Vec::new());
                }
            }
            Item::Aux(_, value) => drop(SavedNode::decode(&value, FormatLevels::default())),
            _ => {}
        }
    }
    batch.items().all(|item| item.is_ok())
}

pub fn run(input: &[u8]) {
    if let Ok(mut reader) = BatchReader::open(input, ITEM_MAX_BYTES) {
        while let Ok(Some(batch)) = reader.next_batch() {
            assert!(read(&batch) && reader.position() <= input.len() as u64);
        }
    }
    let start = input
        .get(..section::START_BYTES)
        .and_then(section::id_at_start);
    let end = section::id_at_end(&input[input.len().saturating_sub(section::END_BYTES)..]);
    let mut reader = SectionReader::new(input, [start, end], ITEM_MAX_BYTES);
    while let Ok(Some(section)) = reader.next_section() {
        if let Some((_, batch)) = &section.verify() {
            read(batch);
        }
    }
}
