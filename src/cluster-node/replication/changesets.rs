//! The messages of a stream. The primary sends a [`MessageHeader`] with changes as its payload, and
//! the replica an [`Acknowledgement`]. Both are [encoded](message::encode) like requests.
//!
//! ```text
//! payload   parts
//! part      shard (1 byte) · ends the batch (1) · number of the changeset (8) · length (4) · bytes of changes
//! change    slot (2 bytes) · length (4) · records
//! ```
//! Numbers are little-endian, and shards are those of the primary. The records are those of
//! [`larder_store::replication::record`]. They name only their keys, so the slot tells the replica
//! their database.
//!
//! The changes of a long changeset are split into several parts. Each has whole changes only.
//! A replica keeps the parts of a shard until one ends the atomic batch, and then applies them all.

use std::iter::from_fn;

use serde::{Deserialize, Serialize};

use crate::rpc::message::{self, SendTime};
use crate::rpc::numbers::{AttachmentNumber, MessageNumber};
use larder_base::slot::Slot;
use larder_store::compression::DictionaryName;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::replication::incoming::LostKey;

/// Length of a part without its changes.
pub(crate) const PART_HEAD_BYTES: usize = 14;
/// Length of a change without its records.
const CHANGE_HEAD_BYTES: usize = 6;
/// [Bytes](lost_bytes) of the lost keys that a stream reports at a time. Those of all streams fit
/// into the response to an attachment.
pub(crate) const MISSING_MAX_BYTES: usize = 48 * 1024;

/// The first part of a primary's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageHeader {
    /// The attachment that has opened the stream.
    pub attachment: AttachmentNumber,
    pub sequence: MessageNumber,
    pub sent: SendTime,
    /// Number of lost keys of which the primary has learned in this stream.
    pub known_missing: u64,
    /// The dictionary of the stored bytes in this message. The replica has named it in an
    /// acknowledgement. It changes only between atomic batches.
    pub dictionary: Option<DictionaryName>,
    /// The age of the oldest key that the primary may evict in the shards of the replica's slots.
    pub oldest_age_ms: Option<u64>,
}

/// A replica's response to all messages of a stream until now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// The attachment that has opened the stream; 0 before the first.
    pub attachment: AttachmentNumber,
    /// The replica has applied the messages before this one, or will do so before it serves their
    /// slots.
    pub messages: MessageNumber,
    /// Keys that the replica has lost, and needs as a whole. They are repeated until the primary
    /// knows them.
    pub missing: Vec<LostKey>,
    /// Number of the first of these keys within the stream, from 0.
    pub first_missing: u64,
    /// Bytes that the replica asks its primaries to free.
    pub pressure_bytes: u64,
    /// The primary evicts no younger keys for that.
    pub spared_age_ms: u64,
    /// The replica has no room for further data.
    pub is_full: bool,
    /// The replica refuses all further messages of this stream.
    pub is_refused: bool,
    /// The dictionary whose stored bytes the replica takes.
    pub dictionary: Option<DictionaryName>,
}

impl Acknowledgement {
    /// `None` if the message is malformed, or has more lost keys than a replica may report.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (acknowledgement, _) = message::decode::<Self>(body)?;
        (lost_bytes(&acknowledgement.missing) <= MISSING_MAX_BYTES).then_some(acknowledgement)
    }
}

/// Upper bound of the bytes that lost keys take in a message.
pub(crate) fn lost_bytes(keys: &[LostKey]) -> usize {
    keys.iter()
        .map(|key| key.name.len() + size_of::<u64>())
        .sum()
}

/// A part of a changeset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangesetPart<'a> {
    pub shard: u8,
    /// Whether the replica can apply the changes up to the end of this part.
    pub ends_batch: bool,
    /// Number of the changeset in the log of the shard.
    pub number: ChangesetNumber,
    pub changes: &'a [u8],
}

impl<'a> ChangesetPart<'a> {
    /// Appends the part.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.head());
        out.extend_from_slice(self.changes);
    }

    /// The first bytes of the part, for changes that are in their place already.
    pub(crate) fn head(&self) -> [u8; PART_HEAD_BYTES] {
        let mut head = [0; PART_HEAD_BYTES];
        head[0] = self.shard;
        head[1] = u8::from(self.ends_batch);
        head[2..10].copy_from_slice(&self.number.0.to_le_bytes());
        head[10..].copy_from_slice(&(self.changes.len() as u32).to_le_bytes());
        head
    }

    /// Splits the first part off a payload. `None` if it is malformed.
    fn split_first(payload: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (head, rest) = payload.split_first_chunk::<PART_HEAD_BYTES>()?;
        let [shard, ends_batch, number @ .., l0, l1, l2, l3] = *head;
        let length = u32::from_le_bytes([l0, l1, l2, l3]);
        let (changes, rest) = rest.split_at_checked(length as usize)?;

        let part = Self {
            shard,
            ends_batch: ends_batch == 1,
            number: ChangesetNumber(u64::from_le_bytes(number)),
            changes,
        };
        (ends_batch <= 1).then_some((part, rest))
    }
}

/// The parts of a payload. The last item is `None` if the payload is malformed.
pub fn parts(payload: &[u8]) -> impl Iterator<Item = Option<ChangesetPart<'_>>> {
    split_all(payload, ChangesetPart::split_first)
}

/// Appends a change of a slot.
pub fn put_change(slot: Slot, records: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&slot.number().to_le_bytes());
    out.extend_from_slice(&(records.len() as u32).to_le_bytes());
    out.extend_from_slice(records);
}

/// The changes of an atomic batch, each with its slot and records. The last item is `None` if they
/// are malformed.
pub fn changes(batch: &[u8]) -> impl Iterator<Item = Option<(Slot, &[u8])>> {
    split_all(batch, |rest| {
        let (head, rest) = rest.split_first_chunk::<CHANGE_HEAD_BYTES>()?;
        let [slot_low, slot_high, length @ ..] = *head;
        let slot = Slot::new(u16::from_le_bytes([slot_low, slot_high]))?;
        let (records, rest) = rest.split_at_checked(u32::from_le_bytes(length) as usize)?;
        Some(((slot, records), rest))
    })
}

/// Splits items off `bytes` until none are left, or until `split_first` fails.
fn split_all<'a, T>(
    bytes: &'a [u8],
    split_first: impl Fn(&'a [u8]) -> Option<(T, &'a [u8])>,
) -> impl Iterator<Item = Option<T>> {
    let mut rest = bytes;
    from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        match split_first(rest) {
            Some((item, behind)) => {
                rest = behind;
                Some(Some(item))
            }
            None => {
                rest = &[];
                Some(None)
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{ChangesetNumber, ChangesetPart, changes, parts, put_change};
    use larder_base::slot::Slot;

    #[test]
    fn parts_and_changes_survive_a_round_trip() {
        let slots = [0, 7, 16_383].map(|number| Slot::new(number).expect("a slot"));
        let mut batch = Vec::new();
        for slot in &slots {
            put_change(*slot, &slot.number().to_be_bytes(), &mut batch);
        }
        let (first, second) = batch.split_at(5);
        let sent = [
            ChangesetPart {
                shard: 3,
                ends_batch: false,
                number: ChangesetNumber(1 << 40),
                changes: first,
            },
            ChangesetPart {
                shard: 3,
                ends_batch: true,
                number: ChangesetNumber(1 << 40),
                changes: second,
            },
            ChangesetPart {
                shard: 255,
                ends_batch: true,
                number: ChangesetNumber::START,
                changes: &[],
            },
        ];
        let mut payload = Vec::new();
        for part in &sent {
            part.encode_into(&mut payload);
        }
        let received: Option<Vec<ChangesetPart<'_>>> = parts(&payload).collect();
        assert_eq!(received.as_deref(), Some(&sent[..]));
        let found: Option<Vec<(Slot, &[u8])>> = changes(&batch).collect();
        let found = found.expect("valid changes");
        assert!(
            found
                .iter()
                .all(|(slot, records)| slot.number().to_be_bytes() == *records)
        );
        assert_eq!(found.len(), slots.len());
        for length in 1..payload.len() {
            let is_whole = parts(&payload[..length]).all(|part| part.is_some());
            let ends = [14 + first.len(), payload.len() - 14];
            assert_eq!(is_whole, ends.contains(&length), "cut to {length} bytes");
        }
        assert_eq!(
            changes(&[0, 0x50, 0, 0, 0, 0]).collect::<Vec<_>>(),
            [None],
            "a slot beyond the last"
        );
    }
}
