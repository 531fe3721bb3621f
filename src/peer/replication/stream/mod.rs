//! Stream of changes to one replica: its slots, the changesets that the replica has, and the
//! messages on their way.
//!
//! The replica gets the changesets of each shard in order, but only the changes of its own slots. A
//! changeset without such changes is not sent, and counts as applied with the changesets before it.
//! A message that is lost or refused ends the stream. The next one continues after the changesets
//! that the replica has applied.
//!
//! - `messages`: fills the messages with changesets, and counts the changesets that the replica
//!   acknowledges

mod messages;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use larder_base::clock::RunTime;
use larder_base::slot::Slot;
use larder_cluster::slot_set::SlotSet;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;
use larder_store::transfer::changeset::ChangesetReader;

/// Approximate length of a message. Longer changesets are split.
pub const MESSAGE_BYTES: usize = 256 * 1024;
/// Time without messages after which an empty one is sent, so that each side notices if the other
/// is gone.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(2);

/// What the attempts to open a stream have found out about its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Connected,
    Disconnected,
    /// Its port refuses connections.
    Gone,
}

/// A stream, and the state that continues from one stream to the next.
#[derive(Debug)]
pub struct Stream {
    /// Process of the replica.
    pub incarnation: u64,
    /// Number of the present stream; 0 before the first.
    pub number: u64,
    pub is_open: bool,
    pub(crate) reach: Reach,
    /// It has made no progress for so long that it may be suspended.
    pub(crate) is_silent: bool,
    /// The longest wait for a response since this was last reset.
    pub(crate) longest_wait: Duration,
    /// Number of the stream that is being opened; 0 if its request is outdated.
    pub opening: u64,
    /// Slots with a complete copy at the replica.
    pub slots: SlotSet,
    /// Slots for which replies wait for the replica. It keeps its copies of them, also without
    /// further changes.
    pub counted: SlotSet,
    /// Shards in which the replica lacks slots for which replies wait, as bits. No changeset counts
    /// as applied there.
    lacking: ShardSet,
    shards: Vec<ShardPosition>,
    in_flight: VecDeque<SentMessage>,
    in_flight_bytes: usize,
    /// Bytes that the replica accepts before it has applied them.
    credit: usize,
    /// Number of the next message within the stream.
    pub next_sequence: u64,
    /// Number of lost keys that the replica has reported in this stream.
    pub known_missing: u64,
    /// A changeset that continues in the next message, and its shard.
    split_changeset: Option<(usize, ChangesetReader)>,
    /// The shard with which the next message begins.
    first_shard: usize,
    /// Last time at which the replica had everything or made progress.
    pub progress_at: RunTime,
    /// Changesets that the replica has not applied, one for each shard, and a time at which they
    /// were sealed already.
    checkpoint: (Vec<u64>, RunTime),
    /// Whether the replica has acknowledged all that this node has been able to send.
    is_caught_up: bool,
    /// Time of the last message.
    sent_at: RunTime,
    /// Changesets that the replica has applied since the last call of [`Stream::take_applied`].
    applied: Vec<(u8, u64)>,
}

/// Progress in the log of one shard.
#[derive(Clone, Copy, Debug, Default)]
struct ShardPosition {
    /// The next changeset to send; 0 if the stream has no slot of the shard.
    next: u64,
    /// The last changeset that the replica has applied.
    applied: u64,
    /// Changeset with keys that the replica has lost. Earlier changesets do not count as applied.
    repaired_by: u64,
    /// First changeset behind a copy that is being completed. It waits until the slots have joined.
    held: Option<u64>,
    /// The replica has the beginning of an atomic batch.
    is_batch_open: bool,
}

#[derive(Debug)]
struct SentMessage {
    sent_at: RunTime,
    bytes: usize,
    /// Pairs of a shard and a changeset number. The replica has applied these once it acknowledges
    /// this message.
    changesets: Vec<(u8, u64)>,
}

impl Stream {
    /// A stream without slots, which is not open.
    pub fn new(incarnation: u64, shards: usize, now: RunTime) -> Self {
        Self {
            incarnation,
            number: 0,
            is_open: false,
            reach: Reach::Connected,
            is_silent: false,
            longest_wait: Duration::ZERO,
            opening: 0,
            slots: SlotSet::default(),
            counted: SlotSet::default(),
            lacking: ShardSet::EMPTY,
            shards: vec![ShardPosition::default(); shards],
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            credit: 0,
            next_sequence: 0,
            known_missing: 0,
            split_changeset: None,
            first_shard: 0,
            progress_at: now,
            checkpoint: (Vec::new(), now),
            is_caught_up: true,
            sent_at: now,
            applied: Vec::new(),
        }
    }

    /// Ends the present stream. Messages on their way do not count any more.
    pub fn close(&mut self) {
        self.is_open = false;
        self.opening = 0;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.split_changeset = None;
    }

    /// Opens a stream with this number. The replica has copies of these slots, and has applied
    /// these changesets.
    pub fn open(&mut self, number: u64, slots: &SlotSet, changesets: &[(u8, u64)], credit: usize) {
        self.close();
        // The replica has lost copies for which replies may wait. No changeset counts until
        // `set_counted` has found their shards.
        if !self.slots.is_subset(slots) {
            self.lacking = ShardSet::ALL;
        }
        self.slots = self.slots.intersection(slots);
        for &(shard, applied) in changesets {
            if let Some(position) = self
                .shards
                .get_mut(usize::from(shard))
                .filter(|known| known.next != 0)
            {
                // The replica may have applied changesets whose response was lost, and must not get
                // them twice. It does not know of changesets without changes for it, so its number
                // may also be lower. It cannot have a changeset that was not sent.
                position.applied = position.applied.max(applied.min(position.next - 1));
            }
        }
        for position in self.shards.iter_mut().filter(|known| known.next != 0) {
            position.next = position.applied + 1;
            // The replica drops its incomplete atomic batches when a stream opens.
            position.is_batch_open = false;
        }
        for shard in 0..self.shards.len() {
            self.report_applied(shard);
        }
        self.number = number;
        self.is_open = true;
        self.reach = Reach::Connected;
        self.credit = credit;
        self.next_sequence = 0;
    }

    /// Removes slots from the stream.
    pub fn remove_slots(&mut self, keyspace: &Keyspace, removed: &SlotSet) {
        self.slots = self.slots.without(removed);
        self.lacking |= keyspace
            .shard_map()
            .shards_of(self.counted.intersection(removed).iter());
        self.forget_unused_shards(keyspace);
    }

    /// Drops the positions in shards without a slot of this stream, whose logs may end.
    pub(crate) fn forget_unused_shards(&mut self, keyspace: &Keyspace) {
        let used = keyspace.shard_map().shards_of(self.slots.iter());
        for (shard, position) in self.shards.iter_mut().enumerate() {
            if !used.contains(shard) {
                // These two may belong to a first copy whose slots have not joined yet.
                let ShardPosition {
                    held, repaired_by, ..
                } = *position;
                *position = ShardPosition {
                    held,
                    repaired_by,
                    ..ShardPosition::default()
                };
            }
        }
    }

    /// Holds the changesets of a shard from `first` on, until [`Stream::join`] or
    /// [`Stream::release`].
    pub fn hold(&mut self, shard: usize, first: u64) {
        debug_assert!(first > 0, "changesets are numbered from 1");
        self.shards[shard].held = Some(first);
    }

    /// Sends held changesets, without those of the slots that were to join.
    pub fn release(&mut self) {
        for position in &mut self.shards {
            position.held = None;
        }
    }

    /// Adds slots of which the replica has a copy up to the held changesets. Returns false while
    /// earlier changesets are missing there.
    pub fn join(&mut self, slots: &SlotSet) -> bool {
        // Earlier changesets may have changes of the joining slots, logged for another replica. The
        // copy includes these. If the slots joined while such a changeset can still be sent, the
        // replica would apply its changes twice.
        let is_missing = |position: &ShardPosition| {
            position
                .held
                .is_some_and(|first| position.next != 0 && position.applied + 1 < first)
        };
        if self.shards.iter().any(is_missing) {
            return false;
        }
        for shard in 0..self.shards.len() {
            let position = &mut self.shards[shard];
            if let Some(first) = position.held.take() {
                if position.next == 0 {
                    position.next = first;
                    position.applied = first - 1;
                }
                self.report_applied(shard);
            }
        }
        self.slots = self.slots.union(slots);
        true
    }

    /// Adds slots that this node has taken over with the same keys as the replica. Their changes
    /// begin with the changesets in `first`: shards and numbers. The next stream tells the replica.
    pub fn adopt(&mut self, slots: &SlotSet, first: impl Iterator<Item = (usize, u64)>) {
        for (shard, first) in first {
            let position = &mut self.shards[shard];
            if position.next == 0 {
                // A first copy in this shard may need the log from an earlier changeset on.
                position.next = position.held.unwrap_or(first).min(first);
                position.applied = position.next - 1;
            }
        }
        self.slots = self.slots.union(slots);
        self.close();
    }

    /// Time since some changeset was sealed that the replica has not applied. It is as exact as the
    /// calls are frequent.
    pub(crate) fn lag(&mut self, sealed: &[u64], now: RunTime) -> Duration {
        // The checkpoint moves only when the replica has reached it. So a replica that makes steady
        // progress, but less than the primary, shows a growing lag.
        if self.has_applied(&self.checkpoint.0) {
            self.checkpoint = (
                sealed.iter().map(|end| end.saturating_sub(1)).collect(),
                now,
            );
        }
        now.since(self.checkpoint.1)
    }

    /// Whether changesets of a shard wait for a first copy.
    pub(crate) fn is_held(&self, shard: usize) -> bool {
        self.shards[shard].held.is_some()
    }

    /// Records that a changeset repairs a key that the replica has lost.
    pub(crate) fn note_repair(&mut self, shard: usize, changeset: u64) {
        let position = &mut self.shards[shard];
        position.repaired_by = position.repaired_by.max(changeset);
    }

    /// The first changeset that the replica may still need from the log of a shard.
    pub(crate) fn first_needed(&self, shard: usize) -> Option<u64> {
        let position = self.shards[shard];
        let next = (position.next != 0).then_some(position.applied + 1);
        next.into_iter().chain(position.held).min()
    }

    /// Whether the replica has applied these changesets, one for each shard.
    pub(crate) fn has_applied(&self, changesets: &[u64]) -> bool {
        let is_applied = |(position, changeset): (&ShardPosition, &u64)| {
            position.next == 0 || position.applied >= (*changeset).max(position.repaired_by)
        };
        self.shards.iter().zip(changesets).all(is_applied)
    }

    /// Whether it is the replica's turn: to open the stream, or to respond. Changesets that this
    /// node cannot send yet, because a long command holds their shard, are not its fault.
    pub(crate) fn awaits_replica(&self) -> bool {
        !self.is_open || !self.is_caught_up
    }

    /// Whether the stream is open, and has all slots for which replies wait.
    pub(crate) fn is_whole(&self) -> bool {
        self.is_open && self.lacking.is_empty()
    }

    /// Whether messages other than heartbeats await their response.
    pub(crate) fn has_changes_in_flight(&self) -> bool {
        self.in_flight_bytes > 0
    }

    /// The time at which the oldest message without a response was sent.
    pub(crate) fn awaits_response_since(&self) -> Option<RunTime> {
        self.in_flight.front().map(|message| message.sent_at)
    }

    /// Sets the slots for which replies wait for the replica. If it lacks one of them, it may have
    /// an old copy. Then no write in this shard counts as applied, until the slot no longer does.
    pub(crate) fn set_counted(&mut self, counted: &SlotSet, shard_of: impl Fn(Slot) -> usize) {
        let lacking = counted.without(&self.slots).iter().map(shard_of).collect();
        if std::mem::replace(&mut self.lacking, lacking) != lacking {
            for shard in 0..self.shards.len() {
                self.report_applied(shard);
            }
        }
    }

    /// Reports the last applied changeset of a shard, unless the replica lacks keys there.
    fn report_applied(&mut self, shard: usize) {
        let ShardPosition {
            next,
            applied,
            repaired_by,
            ..
        } = self.shards[shard];
        // A report releases replies in all slots of the shard. It must wait while the replica could
        // take one of them over without a key, or with an old copy.
        debug_assert!(
            next == 0 || applied < next,
            "a changeset is applied only after it was sent"
        );
        if next != 0 && applied >= repaired_by && !self.lacking.contains(shard) {
            self.applied.push((shard as u8, applied));
        }
    }

    /// The changesets that the replica has applied since the last call: shards and numbers.
    pub(crate) fn take_applied(&mut self) -> Vec<(u8, u64)> {
        std::mem::take(&mut self.applied)
    }
}
