//! Finds the end of an encoded value without decoding it. Each loop reads at least one byte in each
//! round, so the work is linear in the input.

use crate::item::Vendor;
use larder_store::value::rdb::{MalformedValue, RdbReader, container, kind};
use larder_store::value::stream::ID_BYTES;

/// Bytes of a time in Unix ms, a 64-bit integer or a double.
const WORD_BYTES: usize = 8;
/// The characters of a module type's name, by their 6-bit codes.
const MODULE_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

type Skipped = Result<(), MalformedValue>;

/// Whether [`value`] knows a type.
pub(super) fn is_known(kind: u8, vendor: Vendor) -> bool {
    match kind {
        kind::STRING..=kind::ZSET_2
        | kind::MODULE
        | kind::HASH_ZIPMAP..=kind::STREAM_LISTPACKS_3 => true,
        kind::VALKEY_HASH => vendor != Vendor::Redis,
        kind::HASH_METADATA..=kind::ARRAY => vendor != Vendor::Valkey,
        kind::COMPRESSED => vendor == Vendor::Larder,
        _ => false,
    }
}

/// Skips a value. Returns the name of its type if Larder lacks that type.
pub(super) fn value(
    reader: &mut RdbReader<'_>,
    kind: u8,
) -> Result<Option<String>, MalformedValue> {
    if let Some(bytes) = bytes_before_count(kind) {
        reader.skip(bytes)?;
        return each(reader, |reader| element(reader, kind)).map(|()| None);
    }

    match kind {
        kind::MODULE => return module_value(reader).map(Some),
        kind::ARRAY => return array(reader).map(|()| Some("array".to_owned())),
        kind::HASH_LISTPACK_EX => words(reader, 1).and_then(|()| reader.skip_string()),
        kind::STREAM_LISTPACKS
        | kind::STREAM_LISTPACKS_2
        | kind::STREAM_LISTPACKS_3
        | kind::STREAM_LISTPACKS_4
        | kind::STREAM_LISTPACKS_5 => {
            each(reader, pair)?;
            numbers(reader, 1).and_then(|()| stream_after_length(reader, kind))
        }
        // Strings, and collections that are packed into one.
        _ => reader.skip_string(),
    }
    .map(|()| None)
}

/// For a type that ends with a number and as many [elements](element): the bytes before that.
pub(super) fn bytes_before_count(kind: u8) -> Option<usize> {
    match kind {
        kind::LIST..=kind::ZSET_2
        | kind::LIST_QUICKLIST
        | kind::LIST_QUICKLIST_2
        | kind::VALKEY_HASH => Some(0),
        kind::HASH_METADATA => Some(WORD_BYTES),
        _ => None,
    }
}

/// Whether a type is one of a stream that can be split into streams with some of its nodes. Before
/// Redis 7.0, a stream lacks counters, which only all its entries together give.
pub(super) fn is_divisible_stream(kind: u8) -> bool {
    matches!(
        kind,
        kind::STREAM_LISTPACKS_2
            | kind::STREAM_LISTPACKS_3
            | kind::STREAM_LISTPACKS_4
            | kind::STREAM_LISTPACKS_5
    )
}

/// Skips a member, a field, or a node of a list or stream.
pub(super) fn element(reader: &mut RdbReader<'_>, kind: u8) -> Skipped {
    match kind {
        kind::LIST_QUICKLIST_2 => match reader.number()? {
            container::ELEMENTS => each(reader, RdbReader::skip_string),
            _ => reader.skip_string(),
        },
        kind::ZSET | kind::ZSET_2 => reader
            .skip_string()
            .and_then(|()| reader.score(kind).map(drop)),
        kind::HASH => pair(reader),
        _ if is_divisible_stream(kind) => pair(reader),
        kind::VALKEY_HASH => pair(reader).and_then(|()| words(reader, 1)),
        kind::HASH_METADATA => numbers(reader, 1).and_then(|()| pair(reader)),
        _ => reader.skip_string(),
    }
}

/// Skips a number of elements, and these elements.
fn each<'a>(
    reader: &mut RdbReader<'a>,
    mut element: impl FnMut(&mut RdbReader<'a>) -> Skipped,
) -> Skipped {
    (0..reader.number()?).try_for_each(|_| element(reader))
}

pub(super) fn numbers(reader: &mut RdbReader<'_>, count: usize) -> Skipped {
    (0..count).try_for_each(|_| reader.number().map(drop))
}

fn words(reader: &mut RdbReader<'_>, count: usize) -> Skipped {
    reader.skip(count * WORD_BYTES)
}

fn pair(reader: &mut RdbReader<'_>) -> Skipped {
    reader.skip_string().and_then(|()| reader.skip_string())
}

/// Skips what follows the nodes and the number of entries.
pub(super) fn stream_after_length(reader: &mut RdbReader<'_>, kind: u8) -> Skipped {
    let has_meta = kind >= kind::STREAM_LISTPACKS_2;
    let consumer_times = if kind >= kind::STREAM_LISTPACKS_3 {
        2
    } else {
        1
    };
    let raw_id = |reader: &mut RdbReader<'_>| reader.skip(ID_BYTES);
    // The last ID; then two more IDs and the number of added entries.
    numbers(reader, if has_meta { 7 } else { 2 })?;
    each(reader, |group| {
        group.skip_string()?;
        numbers(group, if has_meta { 3 } else { 2 })?;
        each(group, |pending| {
            raw_id(pending)
                .and_then(|()| words(pending, 1))
                .and_then(|()| numbers(pending, 1))
        })?;
        each(group, |consumer| {
            consumer.skip_string()?;
            words(consumer, consumer_times)?;
            each(consumer, raw_id)
        })?;
        if kind >= kind::STREAM_LISTPACKS_5 {
            each(group, raw_id)
        } else {
            Ok(())
        }
    })?;
    if kind >= kind::STREAM_LISTPACKS_4 {
        reader.skip_producers()
    } else {
        Ok(())
    }
}

fn array(reader: &mut RdbReader<'_>) -> Skipped {
    const INTEGER: u64 = 1;
    const FLOAT: u64 = 2;
    let elements = reader.number()?;
    let has_cursor = reader.number()? != 0;
    numbers(reader, usize::from(has_cursor))?;
    (0..elements).try_for_each(|_| match (reader.number()?, reader.number()?) {
        (_, INTEGER | FLOAT) => words(reader, 1),
        _ => reader.skip_string(),
    })
}

/// Skips the data of a module: the ID of its type, and fields that begin with their own types.
/// Returns the name of the module's type.
pub(super) fn module_value(reader: &mut RdbReader<'_>) -> Result<String, MalformedValue> {
    const END: u64 = 0;
    const SIGNED: u64 = 1;
    const UNSIGNED: u64 = 2;
    const FLOAT: u64 = 3;
    const DOUBLE: u64 = 4;
    const STRING: u64 = 5;
    // Nine characters, then ten bits of a version.
    let id = reader.number()?;
    let name = (0..9).map(|at| char::from(MODULE_ALPHABET[(id >> (58 - 6 * at) & 63) as usize]));
    loop {
        match reader.number()? {
            END => return Ok(name.collect()),
            SIGNED | UNSIGNED => numbers(reader, 1)?,
            FLOAT => reader.skip(size_of::<f32>())?,
            DOUBLE => words(reader, 1)?,
            STRING => reader.skip_string()?,
            _ => return Err(MalformedValue),
        }
    }
}
