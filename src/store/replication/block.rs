//! A sealed block of a replication log.
//!
//! ```text
//! records   frames, one for each change
//! frame     slot within the shard (2 bytes) · length (4 bytes) · records of one key or slot
//! ```
//! Numbers are little-endian. The records are those of [`crate::store::migration::wire`].

use bytes::Bytes;

/// Slot and length before each frame.
const HEAD_BYTES: usize = 6;

/// Changes of one shard between two points in time at which no command was running there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Position in the log of the shard.
    pub number: u64,
    /// Encoded changes of all replicated slots, in order; see the module.
    pub records: Bytes,
    /// Whether the state after this block is one that clients could see. Otherwise replicas apply it together with
    /// the next one.
    pub ends_unit: bool,
}

impl Block {
    /// The changes in order: each with its slot, numbered within the shard, and its records.
    pub fn changes(&self) -> impl Iterator<Item = (u32, &[u8])> {
        frames(&self.records)
    }

    /// Appends the records of all slots for which `is_wanted` returns true, without frames. Slots are numbered
    /// within the shard.
    #[cfg(test)]
    pub fn copy_records(&self, is_wanted: impl Fn(u32) -> bool, out: &mut Vec<u8>) {
        let wanted = self.changes().filter(|&(slot, _)| is_wanted(slot));
        wanted.for_each(|(_, records)| out.extend_from_slice(records));
    }
}

fn frames(mut rest: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (head, behind) = rest.split_first_chunk::<HEAD_BYTES>()?;
        let [slot_low, slot_high, length @ ..] = *head;
        let (records, behind) = behind.split_at_checked(u32::from_le_bytes(length) as usize)?;
        rest = behind;
        Some((u32::from(u16::from_le_bytes([slot_low, slot_high])), records))
    })
}

/// The frames of the slots that `is_kept` accepts; `None` if these are all.
pub(super) fn filtered(records: &[u8], is_kept: impl Fn(u32) -> bool) -> Option<Vec<u8>> {
    frames(records).find(|(slot, _)| !is_kept(*slot))?;
    let mut kept = Vec::new();
    for (slot, records) in frames(records).filter(|(slot, _)| is_kept(*slot)) {
        put_frame(slot, &mut kept, |out| out.extend_from_slice(records));
    }
    Some(kept)
}

/// Appends a frame with the records that `encode` appends. Returns false, and appends nothing, if they are too
/// long for a frame.
#[inline]
pub(super) fn put_frame(slot: u32, out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) -> bool {
    let start = out.len();
    let [slot_low, slot_high] = (slot as u16).to_le_bytes();
    out.extend_from_slice(&[slot_low, slot_high, 0, 0, 0, 0]);
    let records = out.len();
    encode(out);
    let length = u32::try_from(out.len() - records);
    match length {
        Ok(0) | Err(_) => out.truncate(start),
        Ok(length) => out[records - size_of::<u32>()..records].copy_from_slice(&length.to_le_bytes()),
    }
    length.is_ok()
}
