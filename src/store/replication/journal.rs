//! Journals: what has changed in each slot on this node, so that a node that returns needs only
//! that.
//!
//! A primary puts *checkpoints* into its replication log. Two nodes that have passed the same one
//! had the same keys at that point. A slot's journal has its recent checkpoints, each followed by
//! the names of the keys that have changed here since, for whatever reason except their expiry. So
//! two copies differ at most in the names that their journals have after a common checkpoint. That
//! holds whoever has owned the slot meanwhile, and for writes that were never acknowledged.
//!
//! A journal that cannot record a change is dropped with its checkpoints, and begins again at the
//! next one. That happens at a flush, a purge, and the bound on its memory.

use std::collections::BTreeSet;
use std::mem::replace;

use ahash::RandomState;
use serde::{Deserialize, Serialize};

use crate::local_slot::LocalSlot;

/// The journals of a shard may take its memory divided by this, beyond the uncounted bytes.
const SHARE_DIVISOR: usize = 32;
/// Bytes for each slot and for each shard that do not count towards `maxmemory`. They hold the
/// checkpoints and some seconds of writes, so that a short absence makes a full node evict no key.
const UNCOUNTED_BYTES_PER_SLOT: usize = 192;
const UNCOUNTED_BYTES_PER_SHARD: usize = 64 * 1024;
/// A section ends once its names have this length. It is read and sent as a whole.
pub(super) const SECTION_BYTES: usize = 16 * 1024;
/// Checkpoints of one slot. A further one replaces the latest, because an absent node needs the
/// earliest.
const CHECKPOINTS_MAX: usize = 8;

/// Equal tags cost only time, so it needs no secret.
const TAG_HASHER: RandomState = RandomState::with_seeds(1, 2, 3, 4);

/// A point in the history of a slot; see the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// No other checkpoint of the slot has it.
    pub id: u64,
    /// Its Unix time, converted to this node's clock as an expiration is.
    pub wall_ms: u64,
}

/// Names of keys, each followed by its length in two bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyNames(Vec<u8>);

impl KeyNames {
    /// The names, from the last to the first.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (before, length) = rest.split_last_chunk()?;
            let start = before
                .len()
                .checked_sub(u16::from_le_bytes(*length).into())?;
            rest = &before[..start];
            Some(&before[start..])
        })
    }

    /// Length of the encoded names.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// Some names, and the checkpoint before them, unless they continue the section before.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Section {
    pub(super) checkpoint: Option<Checkpoint>,
    pub(super) names: KeyNames,
}

/// The sections of a journal. Each write adds a name to the last one, so that is not behind a
/// pointer, which would be a cache miss.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<Section>", into = "Vec<Section>")]
pub(super) struct Sections {
    earlier: Vec<Section>,
    last: Option<Section>,
}

impl Sections {
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Section> {
        self.earlier.iter().chain(&self.last)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last.is_none()
    }
}

impl From<Vec<Section>> for Sections {
    fn from(mut earlier: Vec<Section>) -> Self {
        let last = earlier.pop();
        earlier.shrink_to_fit();
        Self { earlier, last }
    }
}

impl From<Sections> for Vec<Section> {
    fn from(Sections { mut earlier, last }: Sections) -> Self {
        earlier.extend(last);
        earlier
    }
}

/// The journal of one slot. It is empty, or begins with a checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Journal {
    pub(super) sections: Sections,
    /// Some bits of the hash of the last name. Reading the name itself would be a cache miss.
    #[serde(skip)]
    last_tag: u16,
    /// The slot has got a replica since its last checkpoint.
    has_new_replica: bool,
    /// The log has had an expiration or the removal of an expired key since, which only the
    /// replicas may record as a change.
    has_other_records: bool,
}

impl Journal {
    fn bytes(&self) -> usize {
        let names: usize = self
            .sections
            .iter()
            .map(|section| section.names.0.capacity())
            .sum();
        names + self.sections.iter().count() * size_of::<Section>()
    }

    /// Whether the primary should add a checkpoint. One that `trims` is worth it while there are
    /// names to drop, or more checkpoints than the two that it leaves.
    pub(super) fn needs_checkpoint(&self, has_keys: bool, trims: bool) -> bool {
        if self.sections.is_empty() {
            return has_keys;
        }
        let has_names = || {
            self.sections
                .iter()
                .any(|section| section.names.bytes() > 0)
        };
        self.has_new_replica
            || trims && (self.has_other_records || self.sections.iter().count() > 2 || has_names())
    }

    fn add_checkpoint(&mut self, checkpoint: Checkpoint, trims: bool) {
        let has_checkpoint = |section: &Section| section.checkpoint.is_some();
        let Sections { earlier, last } = &mut self.sections;
        let mut previous = last.replace(Section {
            checkpoint: Some(checkpoint),
            names: KeyNames::default(),
        });

        if trims {
            let kept_from = match &previous {
                Some(section) if has_checkpoint(section) => earlier.len(),
                _ => earlier.iter().rposition(has_checkpoint).unwrap_or(0),
            };
            earlier.drain(..kept_from);
        } else {
            let all = earlier.iter_mut().chain(&mut previous);
            let mut with_checkpoint = all.filter(|section| has_checkpoint(section));
            if let Some(latest) = with_checkpoint.nth(CHECKPOINTS_MAX - 1) {
                latest.checkpoint = None;
                previous.take_if(|section| section.names.bytes() == 0);
            }
        }

        // Most journals keep one earlier section, and so keep their allocation.
        earlier.reserve_exact(previous.iter().len());
        earlier.extend(previous);
        earlier.shrink_to_fit();
        self.has_new_replica = false;
        self.has_other_records = false;
    }
}

/// The journals of one database in one shard.
#[derive(Debug)]
pub(crate) struct Journals {
    slots: Box<[Journal]>,
    bytes: usize,
    counted_bytes_max: usize,
    /// Keys whose changes this replica could not apply. Their slots differ from the primary's until
    /// they arrive as a whole, so they pass no checkpoint. The receiver purges slots with too many.
    lost: BTreeSet<(LocalSlot, Vec<u8>)>,
}

impl Journals {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            slots: vec![Journal::default(); slots].into(),
            bytes: 0,
            counted_bytes_max: 0,
            lost: BTreeSet::new(),
        }
    }

    /// Sets the bound by the memory of the database.
    pub(crate) fn fit_to(&mut self, database_bytes: usize) {
        self.counted_bytes_max = database_bytes / SHARE_DIVISOR;
    }

    /// The memory that counts towards `maxmemory`.
    #[inline]
    pub(crate) fn counted_bytes(&self) -> usize {
        self.bytes
            .saturating_sub(UNCOUNTED_BYTES_PER_SHARD + self.slots.len() * UNCOUNTED_BYTES_PER_SLOT)
    }

    pub(super) fn of(&self, slot: LocalSlot) -> &Journal {
        &self.slots[slot.index()]
    }

    /// Records a change of a key. Returns whether the counted memory may have changed.
    #[inline]
    pub(crate) fn record(&mut self, slot: LocalSlot, key: &[u8]) -> bool {
        let journal = &mut self.slots[slot.index()];
        let Some(Section { names, .. }) = &mut journal.sections.last else {
            return false;
        };
        // A hot key is often the only one that changes in its slot.
        let tag = TAG_HASHER.hash_one(key) as u16;
        if replace(&mut journal.last_tag, tag) == tag && names.iter().next() == Some(key) {
            return false;
        }
        let Ok(length) = u16::try_from(key.len()) else {
            self.forget(slot);
            return true;
        };

        let before = self.bytes;
        self.bytes -= names.0.capacity();
        names.0.reserve(key.len() + size_of::<u16>());
        names.0.extend_from_slice(key);
        names.0.extend_from_slice(&length.to_le_bytes());
        if names.bytes() < SECTION_BYTES {
            self.bytes += names.0.capacity();
        } else {
            names.0.shrink_to_fit();
            self.bytes += names.0.capacity() + size_of::<Section>();
            let Sections { earlier, last } = &mut journal.sections;
            earlier.extend(last.replace(Section::default()));
        }

        let has_changed = self.bytes != before && self.counted_bytes() > 0;
        if has_changed && self.counted_bytes() > self.counted_bytes_max {
            self.forget(slot);
        }
        has_changed
    }

    /// Records a checkpoint, unless the slot has a lost key. One that `trims` drops all before the
    /// checkpoint that precedes it.
    pub(super) fn add_checkpoint(&mut self, slot: LocalSlot, checkpoint: Checkpoint, trims: bool) {
        if self
            .lost
            .range((slot, Vec::new())..)
            .next()
            .is_some_and(|(other, _)| *other == slot)
        {
            return;
        }
        let journal = &mut self.slots[slot.index()];
        self.bytes -= journal.bytes();
        journal.add_checkpoint(checkpoint, trims);
        self.bytes += journal.bytes();
    }

    /// Records that this node is the slot's primary, and that a further replica follows its log.
    pub(super) fn note_replica(&mut self, slot: LocalSlot) {
        self.slots[slot.index()].has_new_replica = true;
        self.lost.retain(|(other, _)| *other != slot);
    }

    /// Records that the log has the expiration of a key, or its removal after that time.
    pub(crate) fn note_other_record(&mut self, slot: LocalSlot) {
        self.slots[slot.index()].has_other_records = true;
    }

    pub(super) fn note_lost(&mut self, slot: LocalSlot, key: &[u8]) {
        self.record(slot, key);
        self.lost.insert((slot, key.to_vec()));
    }

    /// Records that a key, or its absence, has arrived as a whole.
    #[inline]
    pub(super) fn note_whole(&mut self, slot: LocalSlot, key: &[u8]) {
        if !self.lost.is_empty() {
            self.lost.remove(&(slot, key.to_vec()));
        }
    }

    /// Records that a slot is losing all its keys.
    pub(crate) fn note_purge(&mut self, slot: LocalSlot) {
        self.forget(slot);
        self.lost.retain(|(other, _)| *other != slot);
    }

    #[cold]
    pub(super) fn forget(&mut self, slot: LocalSlot) {
        self.replace(slot, Journal::default());
    }

    pub(super) fn replace(&mut self, slot: LocalSlot, journal: Journal) {
        self.bytes += journal.bytes();
        self.bytes -= replace(&mut self.slots[slot.index()], journal).bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::{CHECKPOINTS_MAX, Checkpoint, Journal};

    /// The journal of a slot that has had many new replicas, and no write.
    fn after_many_restarts() -> Journal {
        let mut journal = Journal::default();
        for id in 1..100 {
            journal.add_checkpoint(Checkpoint { id, wall_ms: id }, false);
        }
        journal
    }

    #[test]
    fn checkpoints_alone_take_bounded_memory() {
        assert_eq!(
            after_many_restarts().sections.iter().count(),
            CHECKPOINTS_MAX
        );
    }

    #[test]
    fn old_checkpoints_are_dropped_without_a_write() {
        let mut journal = after_many_restarts();
        assert!(journal.needs_checkpoint(true, true));

        journal.add_checkpoint(
            Checkpoint {
                id: 100,
                wall_ms: 100,
            },
            true,
        );
        assert!(!journal.needs_checkpoint(true, true));
    }
}
