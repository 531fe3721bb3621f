//! The replication log of one database in one shard.
//!
//! Edits and short values are encoded at once, in order. Long new values are only listed by name.
//! They are encoded when the changeset is sealed, in the state that they have then, so a value that
//! is often replaced is sent once.
//!
//! Reads are no changes. Their records gather apart, and join a changeset only when the reader of
//! the log asks for that, or when they are many. So they cause no message of their own.
//!
//! Each whole database of a cluster has one shard, and so one log for transactions over
//! any of its keys.
//!
//! The log is bounded. A replica that needs changesets beyond the bounds must copy its slots again.
//! A full log never blocks a write.

use std::collections::{HashSet, VecDeque};
use std::mem::take;
use std::num::NonZeroU64;
use std::sync::Arc;

use ahash::RandomState;
use bytes::Bytes;

use crate::compression::{Dictionary, DictionaryName};
use crate::cpu;
use crate::local_slot::LocalSlot;
use crate::replication::changeset::{Changeset, ChangesetNumber, Segment, filtered, put_frame};
use crate::replication::dirty_keys::KEY_OVERHEAD_BYTES;
use crate::replication::record::{PART_BYTES, Record};
use crate::replication::send_buffer::SLICE_BYTES;
use crate::replication::send_buffer::{Piece, SendBuffer};
use crate::value::ValueType;
use crate::value::edit::EditRecord;
use larder_base::slot::Slot;

/// Length of the open changeset from which the log is dropped: a replica could not hold the atomic
/// batch. A single change may be longer.
pub(crate) const ATOMIC_BATCH_BYTES_MAX: usize = 64 << 20;
/// Edits are recorded while the open changeset has less than this. Then their keys are listed, so
/// that a long transaction does not fill the log.
const EDITS_BYTES_MAX: usize = ATOMIC_BATCH_BYTES_MAX / 2;
/// Longest name of a key whose changes are recorded at once. A key with a longer name is sent whole
/// when the changeset is sealed, because only a whole entry can be split over several records.
pub(crate) const RECORDED_KEY_BYTES_MAX: usize = PART_BYTES / 4;
const RETAINED_EDIT_BYTES_MAX: usize = 4096;
/// Larger buffers are not kept for the next changeset, because they would take the room of keys.
const RETAINED_BYTES_MAX: usize = 64 * 1024;
/// Bytes of changes for each slot that do not count towards `maxmemory`. They add up to 2 MiB on a
/// node. Otherwise each short delay of a replica would make a full node evict keys, although its
/// data does not grow.
const UNCOUNTED_BYTES_PER_SLOT: usize = 128;
/// Bytes of the records of reads from which they join the open changeset: some 400 keys.
const ACCESS_BYTES_MAX: usize = 16 * 1024;
/// Marks a slot that no other node replicates.
const NOT_LOGGED: u64 = u64::MAX;
/// Added to the changeset before a slot's first logged change, until that change.
const UNCHANGED: u64 = 1 << 63;

/// The changes of one database in one shard. It exists only while another node replicates one of
/// the slots.
#[derive(Debug, Default)]
pub(crate) struct ReplicationLog {
    shard: usize,
    /// For each slot of the shard, the changeset with its last change, or [`NOT_LOGGED`].
    slots: Vec<u64>,
    /// For each slot, the last changeset that has changed or removed an existing key.
    invalidations: Vec<Option<NonZeroU64>>,
    /// Number of the changeset that takes the present changes. It grows by one whenever a changeset
    /// is sealed.
    pub(crate) open_changeset: ChangesetNumber,
    /// Encoded changes of the open changeset.
    pub(super) records: Vec<u8>,
    /// See [`Changeset::dictionary`]. It is that of the first compressed value that has changed.
    pub(super) dictionary: Option<Arc<Dictionary>>,
    /// Records of reads that belong to no changeset yet.
    accesses: Vec<u8>,
    /// The log has dropped its changes since its reader last sealed it.
    pub(super) has_gap: bool,
    /// The buffer for the next edit.
    edit_buffer: Vec<u8>,
    /// The changes before `records`: long edits and, during a seal, long values, with those
    /// between.
    segments: Vec<Segment>,
    pub(super) segment_bytes: usize,
    /// The bytes that the compressed values of the open changeset would add if they were plain.
    pub(super) saved_bytes: usize,
    /// Keys that are encoded when the changeset is sealed.
    listed: HashSet<Box<[u8]>, RandomState>,
    listed_bytes: usize,
    /// A listed key is a large collection, whose encoding takes long.
    pub(super) is_slow_to_seal: bool,
    /// Sealed changesets since the last one that ended an atomic batch.
    pub(super) batch_changesets: usize,
    sealed: VecDeque<Arc<Changeset>>,
    sealed_bytes: usize,
    /// The part of `sealed_bytes` that is shared with values of the store.
    shared_bytes: usize,
    /// Upper bound of the longest sealed changeset. It is no part of the backlog, so any value can
    /// be replicated.
    longest_bytes: usize,
}

impl ReplicationLog {
    /// A log for a shard with this number of slots, none of which is logged.
    pub(super) fn new(shard: usize, slots: usize, first_changeset: ChangesetNumber) -> Self {
        Self {
            shard,
            slots: vec![NOT_LOGGED; slots],
            invalidations: vec![None; slots],
            open_changeset: first_changeset,
            ..Self::default()
        }
    }

    /// Whether the changes of a slot are logged.
    #[inline]
    pub(crate) fn has_slot(&self, slot: LocalSlot) -> bool {
        self.last_change(slot).is_some()
    }

    /// Number of the changeset with the last change of a slot; `None` if the slot is not logged.
    pub(super) fn last_change(&self, slot: LocalSlot) -> Option<ChangesetNumber> {
        self.slots
            .get(slot.index())
            .filter(|changeset| **changeset != NOT_LOGGED)
            .map(|changeset| ChangesetNumber(changeset & !UNCHANGED))
    }

    /// As [`Self::last_change`], but also `None` if the slot has not changed since its log began.
    pub(super) fn last_logged_change(&self, slot: LocalSlot) -> Option<ChangesetNumber> {
        self.slots
            .get(slot.index())
            .copied()
            .filter(|&changeset| changeset < UNCHANGED)
            .map(ChangesetNumber)
    }

    /// Prefetches the [last change](Self::last_change) of a slot, and the end of the open
    /// changeset.
    #[inline]
    pub(crate) fn prefetch(&self, slot: LocalSlot) {
        if let Some(slot) = self.slots.get(slot.index()) {
            cpu::prefetch_start(slot);
        }
        if let Some(record) = self.records.last() {
            cpu::prefetch_start(record);
        }
    }

    /// See [`Shard::last_invalidation`](crate::shard::Shard::last_invalidation).
    pub(super) fn last_invalidation(&self, slot: LocalSlot) -> Option<ChangesetNumber> {
        let changeset = (*self.invalidations.get(slot.index())?)?;
        Some(ChangesetNumber(changeset.get()))
    }

    /// Records that a logged slot changes. All changes `invalidate` a value of the replicas, except
    /// for a new key.
    pub(super) fn mark_changed(&mut self, slot: LocalSlot, invalidates: bool) {
        debug_assert!(
            self.has_slot(slot),
            "the mark would add the slot to the log"
        );
        let ChangesetNumber(open) = self.open_changeset;
        self.slots[slot.index()] = open;
        if invalidates {
            self.invalidations[slot.index()] = NonZeroU64::new(open);
        }
    }

    /// Logs the changes of a slot from now on.
    pub(super) fn add_slot(&mut self, slot: LocalSlot) {
        // A slot with another replica keeps its last change, for which replies may still wait.
        if !self.has_slot(slot) {
            self.slots[slot.index()] = UNCHANGED | self.open_changeset.previous().0;
        }
    }

    /// Ends the log of a slot.
    pub(crate) fn remove_slot(&mut self, slot: LocalSlot) {
        self.slots[slot.index()] = NOT_LOGGED;
    }

    /// Whether no slot is logged.
    pub(super) fn is_unused(&self) -> bool {
        self.slots.iter().all(|&changeset| changeset == NOT_LOGGED)
    }

    /// The dictionary of the values that the open changeset has as their stored bytes.
    #[inline]
    pub(super) fn dictionary_name(&self) -> Option<DictionaryName> {
        self.dictionary.as_ref().map(|dictionary| dictionary.name)
    }

    /// Whether there are no changes since the last changeset was sealed.
    pub(super) fn is_open_changeset_empty(&self) -> bool {
        self.records.is_empty() && self.segments.is_empty() && self.listed.is_empty()
    }

    /// Approximate plain bytes of the changes that are not sealed yet. A replica with another
    /// dictionary must hold that much.
    pub(super) fn unsealed_bytes(&self) -> usize {
        self.segment_bytes + self.records.len() + self.saved_bytes
    }

    /// Whether the open changeset has no room for another change.
    pub(super) fn is_full(&self) -> bool {
        self.unsealed_bytes() + self.listed_bytes >= ATOMIC_BATCH_BYTES_MAX
    }

    /// Memory of the log that counts towards `maxmemory`, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let uncounted_bytes = self.slots.len() * UNCOUNTED_BYTES_PER_SLOT;
        (self.slots.capacity() + self.invalidations.capacity()) * size_of::<u64>()
            + self.buffer_bytes().saturating_sub(uncounted_bytes)
    }

    /// Memory of the changes in bytes. It excludes one changeset's worth of strings that are shared
    /// with the keyspace, because counting them twice would evict keys. Further ones count: they
    /// may have been overwritten since.
    pub(super) fn buffer_bytes(&self) -> usize {
        let sealed_bytes = self.sealed_bytes - self.shared_bytes.min(self.longest_bytes);
        let buffers = [&self.records, &self.accesses, &self.edit_buffer];
        let open_bytes = buffers.map(Vec::capacity).iter().sum::<usize>() + self.segment_bytes;
        open_bytes + self.listed_bytes + sealed_bytes
    }

    /// Bytes of the sealed changesets, without the longest one.
    pub(super) fn backlog_bytes(&self) -> usize {
        self.sealed_bytes.saturating_sub(self.longest_bytes)
    }

    /// Drops the changes of slots that are not logged any more. If such a slot returns to this
    /// node, a replica that lags must not receive its old changes.
    pub(super) fn drop_unlogged_changes(&mut self) {
        let sealed = &mut self.sealed;
        let is_logged = |slot: LocalSlot| self.slots[slot.index()] != NOT_LOGGED;
        if let Some(kept) = filtered(&self.records, is_logged) {
            self.records = kept;
        }
        self.segments = Segment::filter_all(&self.segments, is_logged);
        self.segment_bytes = self.segments.iter().map(Segment::bytes).sum();
        for changeset in sealed.iter_mut() {
            *changeset = Arc::new(changeset.filtered(is_logged));
        }
        self.sealed_bytes = sealed.iter().map(|changeset| changeset.bytes()).sum();
        self.shared_bytes = sealed
            .iter()
            .map(|changeset| changeset.shared_bytes())
            .sum();
    }

    /// Records a read of a key. Returns whether the memory or the open changeset has changed.
    pub(super) fn put_access(&mut self, slot: LocalSlot, key: &[u8], accessed_ms: u64) -> bool {
        let capacity = self.accesses.capacity();
        put_frame(slot, &mut self.accesses, |out| {
            Record::Access { key, accessed_ms }.encode_into(out)
        });

        if self.accesses.len() >= ACCESS_BYTES_MAX {
            self.append_accesses();
        }
        self.accesses.capacity() != capacity
    }

    /// Moves the records of reads into the open changeset. Returns whether there were any.
    pub(super) fn append_accesses(&mut self) -> bool {
        let accesses = take(&mut self.accesses);
        // Reads are not worth the loss of the log.
        if !self.is_full() {
            let logged = filtered(&accesses, |slot| self.has_slot(slot));
            self.records.extend(logged.as_ref().unwrap_or(&accesses));
        }
        !accesses.is_empty()
    }

    /// Whether a key is encoded when the changeset is sealed.
    pub(super) fn lists(&self, key: &[u8]) -> bool {
        self.listed.contains(key)
    }

    /// Lists a key, to be encoded when the changeset is sealed.
    pub(super) fn list(&mut self, key: &[u8]) {
        if !self.listed.contains(key) {
            self.listed_bytes += key.len() + KEY_OVERHEAD_BYTES;
            self.listed.insert(key.into());
        }
    }

    /// Takes a key off the list, because a record has brought its whole entry.
    pub(super) fn unlist(&mut self, key: &[u8]) {
        if self.listed.remove(key) {
            self.listed_bytes -= key.len() + KEY_OVERHEAD_BYTES;
        }
    }

    /// Whether a replica has the present entry of a key once it has the records until now, so that
    /// further ones can build on it.
    pub(crate) fn has_sent(&self, slot: LocalSlot, key: &[u8]) -> bool {
        self.has_slot(slot) && key.len() <= RECORDED_KEY_BYTES_MAX && !self.lists(key)
    }

    /// Begins the record of an edit, if replicas can take it.
    #[inline(never)]
    pub(crate) fn begin_edit(
        &mut self,
        slot: LocalSlot,
        key: &[u8],
        value_type: ValueType,
    ) -> Option<EditRecord> {
        let bytes_max = EDITS_BYTES_MAX.saturating_sub(self.unsealed_bytes());
        self.has_sent(slot, key)
            .then(|| EditRecord::new(value_type, take(&mut self.edit_buffer), bytes_max))
    }

    /// Keeps the buffer of an edit for the next one.
    pub(crate) fn recycle(&mut self, edit: EditRecord) {
        let buffer = edit.into_buffer();
        if buffer.capacity() <= RETAINED_EDIT_BYTES_MAX {
            self.edit_buffer = buffer;
        }
    }

    pub(super) fn listed(&self) -> impl Iterator<Item = &[u8]> {
        self.listed.iter().map(|name| &**name)
    }

    /// Takes all listed keys.
    pub(super) fn take_listed(&mut self) -> Vec<Box<[u8]>> {
        self.listed_bytes = 0;
        take(&mut self.listed).into_iter().collect()
    }

    /// Appends the records of a listed key, or of a long edit.
    pub(super) fn put_pieces(&mut self, slot: LocalSlot, records: SendBuffer) {
        for piece in records.into_pieces() {
            if let Piece::Shared(entry, _) = &piece {
                self.saved_bytes += entry.saved_bytes();
            }

            match piece {
                Piece::Records(record) => {
                    put_frame(slot, &mut self.records, |out| out.extend(record))
                }
                // The stored bytes in frames are whole values with the changeset's dictionary.
                Piece::Shared(entry, _)
                    if entry.bytes() <= SLICE_BYTES
                        && !entry.has_stored_elements()
                        && !entry.needs_expansion(self.dictionary_name()) =>
                {
                    put_frame(slot, &mut self.records, |out| {
                        let next = entry.encode_into(0, out);
                        debug_assert_eq!(next, None, "the entry fits into one record");
                    });
                }
                Piece::Shared(entry, _) => {
                    // The earlier records become a segment first, so that the changes stay in
                    // order.
                    self.segment_bytes += self.records.len() + entry.bytes();
                    let frames = Segment::Frames(self.take_records());
                    self.segments
                        .extend([frames, Segment::LongEntry(slot, Box::new(entry))]);
                }
            }
        }
    }

    /// Seals the open changeset, and drops the oldest changesets beyond `sealed_bytes_max`.
    pub(super) fn seal(&mut self, sealed_bytes_max: usize) -> Arc<Changeset> {
        let ends_batch = self.listed.is_empty();
        let mut segments = take(&mut self.segments);
        if !self.records.is_empty() {
            segments.reserve_exact(1);
            segments.push(Segment::Frames(self.take_records()));
        }

        // `changesets_from` finds a changeset by its distance from the end.
        debug_assert!(
            self.sealed
                .back()
                .is_none_or(|last| last.number.next() == self.open_changeset)
        );
        let changeset = Arc::new(Changeset {
            number: self.open_changeset,
            segments,
            dictionary: self.dictionary.take(),
            ends_batch,
        });

        self.open_changeset = self.open_changeset.next();
        self.segment_bytes = 0;
        self.saved_bytes = 0;
        if ends_batch {
            self.is_slow_to_seal = false;
            self.batch_changesets = 0;
        } else {
            // The keys that are still listed follow in the next changeset.
            self.dictionary.clone_from(&changeset.dictionary);
            self.batch_changesets += 1;
        }

        self.sealed_bytes += changeset.bytes();
        self.shared_bytes += changeset.shared_bytes();
        self.longest_bytes = self.longest_bytes.max(changeset.bytes());
        self.sealed.push_back(Arc::clone(&changeset));

        // The new changeset always stays, or a replica that has kept up would lose its copies, too.
        while self.backlog_bytes() > sealed_bytes_max && self.sealed.len() > 1 {
            self.drop_oldest_changeset();
        }
        changeset
    }

    fn take_records(&mut self) -> Bytes {
        // A large buffer goes with its changeset, which saves the copy. A small one is reused
        // without growing again.
        if self.records.capacity() > RETAINED_BYTES_MAX {
            let mut records = take(&mut self.records);
            records.shrink_to_fit();
            return records.into();
        }
        let records = Bytes::copy_from_slice(&self.records);
        self.records.clear();
        records
    }

    fn drop_oldest_changeset(&mut self) {
        if let Some(changeset) = self.sealed.pop_front() {
            self.sealed_bytes -= changeset.bytes();
            self.shared_bytes -= changeset.shared_bytes();
            // The longest changeset may be gone. A bound needs no search among the others.
            self.longest_bytes = self.longest_bytes.min(self.sealed_bytes);
        }
    }

    /// The sealed changesets from `number` on; `None` if some are no longer there.
    pub(super) fn changesets_from(&self, number: ChangesetNumber) -> Option<Vec<Arc<Changeset>>> {
        let wanted = usize::try_from(self.open_changeset.0.checked_sub(number.0)?).ok()?;
        let first = self.sealed.len().checked_sub(wanted)?;
        Some(self.sealed.range(first..).cloned().collect())
    }

    /// Drops the sealed changesets before `number`. Returns whether there were any.
    pub(super) fn release_changesets(&mut self, number: ChangesetNumber) -> bool {
        let before = self.sealed.len();
        while self
            .sealed
            .front()
            .is_some_and(|changeset| changeset.number < number)
        {
            self.drop_oldest_changeset();
        }
        self.sealed.len() < before
    }

    /// Drops all changes, so that every replica must copy its slots again.
    pub(crate) fn drop_changesets(&mut self) {
        self.clear_listed();
        self.records = Vec::new();
        self.dictionary = None;
        self.segments = Vec::new();
        self.segment_bytes = 0;
        self.saved_bytes = 0;
        self.sealed.clear();
        self.sealed_bytes = 0;
        self.shared_bytes = 0;
        self.longest_bytes = 0;
        self.batch_changesets = 0;
        // The number is skipped, so even a replica that had all sealed changesets notices the loss.
        self.open_changeset = self.open_changeset.next();
        self.has_gap = true;
    }

    fn clear_listed(&mut self) {
        self.listed = HashSet::default();
        self.listed_bytes = 0;
        self.is_slow_to_seal = false;
    }

    /// Records that all logged slots were emptied at once. `slot_at` is
    /// [`ShardMap::slot_at`](crate::key::ShardMap::slot_at).
    pub(crate) fn record_flush(&mut self, slot_at: impl Fn(usize, LocalSlot) -> Option<Slot>) {
        self.clear_listed();
        // The flush would undo the changes of the open changeset, so replicas need none of them.
        self.records.clear();
        for local in (0..self.slots.len()).map(LocalSlot::from_index) {
            if let Some(slot) = slot_at(self.shard, local) {
                self.record_clear(local, slot);
            }
        }
    }

    /// Records that a slot has lost all its keys, if it is logged.
    pub(crate) fn record_clear(&mut self, local: LocalSlot, slot: Slot) {
        if self.has_slot(local) {
            self.mark_changed(local, true);
            put_frame(local, &mut self.records, |out| {
                Record::Clear { slot }.encode_into(out)
            });
        }
    }
}
