//! Reads a restart file for another server, which needs plain values.

use crate::item::{FormatError, Item, KeyRecord};
use crate::reader::Batch;
use larder_store::compression::DetachedValue;
use larder_store::compression::dictionary_exchange::{DICTIONARY_FIELD, Dictionaries};
use larder_store::snapshot::records::RecordBuffer;
use larder_store::value::rdb::{self, Dialect, RdbReader, kind};
use larder_store::value::{Thresholds, Value};

/// The value of a key of the type [`kind::COMPRESSED`]; `None` if it is invalid, or its dictionary
/// is missing.
pub fn compressed_value<'a>(
    key: &KeyRecord<'a>,
    dictionaries: &'a Dictionaries,
) -> Option<DetachedValue<'a>> {
    dictionaries.value(RdbReader::new(key.body).take_with_length().ok()?)
}

fn may_be_compressed(kind: u8) -> bool {
    kind == kind::COMPRESSED || kind::is_list_or_hash(kind)
}

/// The value of such a key; `None` if it is invalid.
fn decode(key: &KeyRecord<'_>, dictionaries: &Dictionaries) -> Option<Value> {
    if key.kind == kind::COMPRESSED {
        return compressed_value(key, dictionaries)?.expand();
    }
    let body = RdbReader::new(key.body);
    rdb::decode_body(
        key.kind,
        body,
        &Thresholds::default(),
        Some(dictionaries),
        &mut |_| {},
    )
    .ok()
}

/// Returns a batch with plain values in place of the compressed ones. `dictionaries` collects those
/// of the file.
///
/// # Errors
/// An item is malformed, or does not expand.
pub fn expand_batch(batch: Batch, dictionaries: &mut Dictionaries) -> Result<Batch, FormatError> {
    let mut bytes = Vec::new();
    let mut record = RecordBuffer::default();
    let mut rest = &batch.bytes[..];
    while !rest.is_empty() {
        let (item, length) = crate::item::parse(rest, batch.format)?;
        match item {
            Item::Aux(name, value) if *name == *DICTIONARY_FIELD.as_bytes() => {
                dictionaries.add(&value, None)
            }
            Item::Key(key) if !dictionaries.is_empty() && may_be_compressed(key.kind) => {
                let value = decode(&key, dictionaries).ok_or(FormatError::Malformed)?;
                record.push(key.meta, &key.name, |out| {
                    rdb::encode(value.as_ref(), Dialect::Internal, out)
                });
                record.drain(|part| {
                    bytes.extend_from_slice(part);
                    Ok::<(), FormatError>(())
                })?;
            }
            _ => bytes.extend_from_slice(&rest[..length]),
        }
        rest = &rest[length..];
    }
    Ok(Batch { bytes, ..batch })
}
