//! Streams in RDB format: nodes as stored in memory, metadata, and consumer groups with their
//! pending entries.
//!
//! There are five versions. The first lacks the metadata of Redis 7.0, the second the consumers'
//! active time. The fourth adds the IDs of idempotent producers, which are dropped. The fifth adds
//! pending entries without a consumer, which go to a consumer with an empty name.

use super::read::{MalformedValue, RdbReader, owned_pack, require};
use super::write::{put_length, put_string};
use super::{Dialect, kind};
use crate::value::listpack::PackBuf;
use crate::value::stream::{
    ConsumerGroup, ID_BYTES, LoadedConsumer, Stream, StreamEntries, StreamId, StreamMeta,
};

/// Stands for an unknown number, or a time that never was.
pub(super) const NONE: u64 = u64::MAX;
/// The zeros that stand for a stream without [producers](RdbReader::skip_producers).
const NO_PRODUCERS_BYTES: usize = 5;

/// Encodes a stream as type byte and body.
pub(super) fn encode(stream: &Stream, dialect: Dialect, out: &mut Vec<u8>) {
    encode_from(stream, dialect, 0, usize::MAX, out);
}

/// Encodes about `max_bytes` of a stream, from the node with the number `from` on. Returns the
/// number of the next node, or `None` at the end. The consumer groups are encoded with the last
/// node.
pub(super) fn encode_from(
    stream: &Stream,
    dialect: Dialect,
    from: usize,
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Option<usize> {
    let has_active_time = dialect.is_internal();
    let entries = stream.entries();
    let meta = stream.entries().meta();
    let start = out.len();

    if from == 0 {
        out.push(if has_active_time {
            kind::STREAM_LISTPACKS_3
        } else {
            kind::STREAM_LISTPACKS_2
        });
        put_length(out, entries.nodes_len() as u64);
    }

    for (number, (master, node)) in entries.nodes().enumerate().skip(from) {
        if out.len() - start >= max_bytes {
            return Some(number);
        }
        put_string(out, &master.to_bytes());
        dialect.put_string(out, node.as_pack().bytes());
    }

    put_meta(entries.length(), meta, out);
    put_length(out, stream.groups_len() as u64);
    for (name, group) in stream.groups() {
        put_string(out, name);
        encode_group(group, has_active_time, out);
    }
    None
}

/// Encodes the number of entries and the metadata.
fn put_meta(length: u64, meta: &StreamMeta, out: &mut Vec<u8>) {
    put_length(out, length);
    for id in [meta.last_id, meta.first_id, meta.max_deleted_id] {
        put_id(id, out);
    }
    put_length(out, meta.entries_added);
}

/// Encodes an ID as two numbers.
pub(crate) fn put_id(id: StreamId, out: &mut Vec<u8>) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn encode_group(group: &ConsumerGroup, has_active_time: bool, out: &mut Vec<u8>) {
    put_id(group.last_id(), out);
    put_length(out, group.entries_read().unwrap_or(NONE));
    put_length(out, group.pending_len() as u64);
    for (id, nack) in group.pending_from(StreamId::MIN) {
        out.extend_from_slice(&id.to_bytes());
        out.extend_from_slice(&nack.delivery_ms.to_le_bytes());
        put_length(out, nack.deliveries);
    }
    put_length(out, group.consumers_len() as u64);
    for consumer in group.consumers() {
        put_string(out, consumer.name());
        out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
        if has_active_time {
            out.extend_from_slice(&consumer.active_ms.unwrap_or(NONE).to_le_bytes());
        }
        put_length(out, consumer.pending_len() as u64);
        for id in consumer.pending_from(StreamId::MIN) {
            out.extend_from_slice(&id.to_bytes());
        }
    }
}

/// Decodes an ID of 16 bytes.
pub(super) fn read_raw_id(reader: &mut RdbReader<'_>) -> Result<StreamId, MalformedValue> {
    StreamId::from_bytes(&reader.array::<ID_BYTES>()?).ok_or(MalformedValue)
}

/// Decodes an ID of two numbers.
pub(crate) fn read_id(reader: &mut RdbReader<'_>) -> Result<StreamId, MalformedValue> {
    Ok(StreamId::new(reader.number()?, reader.number()?))
}

/// Decodes a number of nodes, and the nodes with their master IDs.
fn read_nodes(reader: &mut RdbReader<'_>) -> Result<Vec<(StreamId, PackBuf)>, MalformedValue> {
    let mut nodes = Vec::new();
    for _ in 0..reader.count()? {
        let master = StreamId::from_bytes(&reader.string()?).ok_or(MalformedValue)?;
        let node = owned_pack(reader.string()?)?;
        require(!node.as_pack().is_empty())?;
        nodes.push((master, node));
    }
    Ok(nodes)
}

/// The bytes that make a stream of type `kind` out of a number of nodes and these nodes. It has no
/// groups. The type must be that of Redis 7.0 or a later one.
pub fn stream_end(kind: u8, nodes: &[u8]) -> Vec<u8> {
    let mut meta = StreamMeta {
        last_id: StreamId::MAX,
        ..StreamMeta::default()
    };
    // Whoever decodes the stream will meet an invalid node, too.
    let nodes = read_nodes(&mut RdbReader::new(nodes)).unwrap_or_default();
    meta.entries_added = StreamEntries::from_nodes(nodes, meta).map_or(0, |it| it.length());

    let mut end = Vec::new();
    put_meta(meta.entries_added, &meta, &mut end);
    put_length(&mut end, 0);
    if kind >= kind::STREAM_LISTPACKS_4 {
        end.extend([0; NO_PRODUCERS_BYTES]);
    }
    end
}

/// Decodes the body of a stream of type `kind`.
///
/// # Errors
/// [`MalformedValue`] if the bytes are invalid.
pub(super) fn decode(reader: &mut RdbReader<'_>, kind: u8) -> Result<Stream, MalformedValue> {
    let nodes = read_nodes(reader)?;
    let length = reader.number()?;
    let mut meta = StreamMeta {
        last_id: read_id(reader)?,
        entries_added: length,
        ..StreamMeta::default()
    };
    let has_meta = kind != kind::STREAM_LISTPACKS;
    if has_meta {
        // Ignores the first ID, which the nodes determine.
        read_id(reader)?;
        meta.max_deleted_id = read_id(reader)?;
        meta.entries_added = reader.number()?;
    }

    let entries = StreamEntries::from_nodes(nodes, meta).ok_or(MalformedValue)?;
    require(entries.length() == length)?;

    let mut stream = Stream::from_entries(entries);
    let groups = reader.count()?;
    for _ in 0..groups {
        let name = reader.string()?;
        let last_id = read_id(reader)?;
        let entries_read = if has_meta {
            Some(reader.number()?).filter(|&read| read != NONE)
        } else {
            stream.entries().count_up_to(last_id)
        };
        let group = decode_group(reader, kind, last_id, entries_read)?;
        require(stream.add_group(&name, group))?;
    }

    if kind >= kind::STREAM_LISTPACKS_4 {
        reader.skip_producers()?;
    }
    Ok(stream)
}

impl RdbReader<'_> {
    /// Skips the idempotent producers at the end of a stream: two limits, their IDs, and two
    /// counters.
    pub fn skip_producers(&mut self) -> Result<(), MalformedValue> {
        self.number()?;
        self.number()?;
        for _ in 0..self.number()? {
            self.skip_string()?;
            for _ in 0..self.number()? {
                self.skip_string()?;
                read_id(self)?;
            }
        }
        self.number()?;
        self.number()?;
        Ok(())
    }
}

/// Decodes a number of IDs, and the IDs of 16 bytes.
fn read_raw_ids(reader: &mut RdbReader<'_>) -> Result<Vec<StreamId>, MalformedValue> {
    (0..reader.count()?).map(|_| read_raw_id(reader)).collect()
}

fn decode_group(
    reader: &mut RdbReader<'_>,
    kind: u8,
    last_id: StreamId,
    entries_read: Option<u64>,
) -> Result<ConsumerGroup, MalformedValue> {
    let count = reader.count()?;
    let mut pending = Vec::new();
    for _ in 0..count {
        let id = read_raw_id(reader)?;
        pending.push((id, reader.ms()?, reader.number()?));
    }

    let count = reader.count()?;
    let mut consumers = Vec::new();
    for _ in 0..count {
        let name = reader.string()?.into_owned();
        let seen_ms = reader.ms()?;
        let active_ms = if kind >= kind::STREAM_LISTPACKS_3 {
            reader.ms()?
        } else {
            seen_ms
        };
        let pending = read_raw_ids(reader)?;
        let active_ms = Some(active_ms).filter(|&active_ms| active_ms != NONE);
        consumers.push(LoadedConsumer {
            name,
            seen_ms,
            active_ms,
            pending,
        });
    }

    let mut released = if kind >= kind::STREAM_LISTPACKS_5 {
        read_raw_ids(reader)?
    } else {
        Vec::new()
    };
    // Names of consumers are distinct, so one that has the empty name already takes the entries
    // without a consumer.
    if let Some(unnamed) = consumers
        .iter_mut()
        .find(|consumer| consumer.name.is_empty())
    {
        unnamed.pending.append(&mut released);
    } else if !released.is_empty() {
        consumers.push(LoadedConsumer {
            name: Vec::new(),
            seen_ms: 0,
            active_ms: None,
            pending: released,
        });
    }

    ConsumerGroup::load(last_id, entries_read, pending, consumers).ok_or(MalformedValue)
}
