//! A stream: the changes of one worker's shards for one replica. It knows the changesets that the
//! replica has, and the messages on their way.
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
use std::ops::Add;
use std::sync::Arc;
use std::time::Duration;

use crate::rpc::numbers::{AttachmentNumber, ChangesetId, MessageNumber};
use larder_base::clock::RunTime;
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::compression::DictionaryName;
use larder_store::key::ShardMap;
use larder_store::replication::changeset::{ChangesetNumber, ChangesetReader};
use larder_store::shard_set::ShardSet;

/// A message ends with the record that brings it to this length. Its buffers are short, so that the
/// allocator uses their pages again.
pub const MESSAGE_BYTES: usize = 64 * 1024;
/// Time without messages after which an empty one is sent, so that each side notices if the other
/// is gone.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Time between two measurements of the oldest key, and between two messages under pressure.
const AGE_PERIOD: Duration = Duration::from_millis(40);
/// A stream without an acknowledgement for this long gets a new link.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A time on the clock of the stream's share. That clock also stops while the share's worker is
/// late, so its times must not be compared with those of the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShareTime(pub(super) RunTime);

impl ShareTime {
    /// The time that has passed since `earlier`, or zero if that is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.since(earlier.0)
    }
}

impl Add<Duration> for ShareTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

/// The slots of a replica, as its streams need them.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamSlots {
    /// Slots with a complete copy at the replica.
    copies: Arc<SlotSet>,
    /// The shards of these slots.
    used: ShardSet,
    /// Whether replies wait for the replica in any slot.
    is_counted: bool,
    /// Shards in which the replica lacks slots for which replies wait. It may have an old copy
    /// there, so no changeset counts as applied.
    lacking: ShardSet,
}

impl StreamSlots {
    /// For a replica that has the `copies`, and for which replies wait in the `counted` slots.
    pub(crate) fn new(shard_map: &ShardMap, copies: &SlotSet, counted: &SlotSet) -> Self {
        Self {
            copies: Arc::new(copies.clone()),
            used: shard_map.shards_of(copies.iter()),
            is_counted: !counted.is_empty(),
            lacking: shard_map.shards_of(counted.without(copies).iter()),
        }
    }
}

/// A stream, and the state that continues from one attachment to the next.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    /// The attachment that has opened the stream; `None` while it is closed.
    pub(crate) attachment: Option<AttachmentNumber>,
    /// The longest wait for an acknowledgement since this was last reset.
    pub(crate) longest_wait: Duration,
    /// The log of this shard has dropped changesets that the replica needs, or one is too large for
    /// it. The stream is closed, and its slots leave the stream before the replica is attached
    /// again.
    pub(crate) lost_shard: Option<usize>,
    slots: StreamSlots,
    shards: Vec<ShardPosition>,
    in_flight: VecDeque<SentMessage>,
    in_flight_bytes: usize,
    /// Number of the next message within the stream.
    pub(crate) next_sequence: MessageNumber,
    /// Number of lost keys that the replica has reported in this stream.
    pub(crate) known_missing: u64,
    /// The dictionary whose stored bytes the messages have.
    pub(crate) dictionary: Option<DictionaryName>,
    /// The dictionary that the replica has named last.
    pub(crate) replica_dictionary: Option<DictionaryName>,
    /// Whether the replica has asked for free memory in its last acknowledgement.
    pub(crate) has_pressure: bool,
    /// The last result of [`Stream::oldest_age_ms`], and the time until which it holds.
    oldest_age: (Option<u64>, ShareTime),
    /// A changeset that continues in the next message, and its shard.
    split_changeset: Option<(usize, ChangesetReader)>,
    /// The shard with which the next message begins.
    first_shard: usize,
    /// Last time at which the replica had everything or made progress.
    pub(crate) progress_at: ShareTime,
    /// Changesets that the replica has not applied, one for each shard.
    checkpoint: Vec<ChangesetNumber>,
    /// A time at which these were sealed already.
    checkpoint_at: ShareTime,
    /// Whether the replica has acknowledged all that this node has been able to send.
    is_caught_up: bool,
    /// Time of the first message since it last had.
    behind_since: ShareTime,
    /// Time of the last message.
    sent_at: ShareTime,
    /// Time at which the replica last acknowledged a message.
    acknowledged_at: ShareTime,
    /// Changesets that the replica has applied since the last call of [`Stream::take_applied`].
    applied: Vec<ChangesetId>,
}

/// Progress in the log of one shard.
#[derive(Clone, Copy, Debug, Default)]
struct ShardPosition {
    /// `None` if the stream has no slot of the shard.
    cursor: Option<Cursor>,
    /// Changeset with keys that the replica has lost. Earlier changesets do not count as applied.
    repaired_by: ChangesetNumber,
    /// First changeset behind a copy that is being completed. It waits until the slots have joined.
    held: Option<ChangesetNumber>,
}

/// How far the changesets of a shard are sent and applied.
#[derive(Clone, Copy, Debug, Default)]
struct Cursor {
    /// The next changeset to send.
    next: ChangesetNumber,
    /// The last changeset that the replica has applied.
    applied: ChangesetNumber,
    /// The replica has the beginning of an atomic batch.
    is_batch_open: bool,
}

impl Cursor {
    /// For a replica that has applied all changesets before `next`, and has no part of a later one.
    fn at(next: ChangesetNumber) -> Self {
        Self {
            next,
            applied: next.previous(),
            is_batch_open: false,
        }
    }
}

#[derive(Debug)]
struct SentMessage {
    sent_at: ShareTime,
    bytes: usize,
    /// The replica has applied these once it acknowledges this message.
    changesets: Vec<ChangesetId>,
}

impl Stream {
    /// A stream without slots, which is not open.
    pub(crate) fn new(shards: usize, now: ShareTime) -> Self {
        Self {
            shards: vec![ShardPosition::default(); shards],
            progress_at: now,
            checkpoint_at: now,
            is_caught_up: true,
            behind_since: now,
            sent_at: now,
            acknowledged_at: now,
            ..Self::default()
        }
    }

    /// Whether an attachment has opened the stream, and it has not ended since.
    pub(crate) fn is_open(&self) -> bool {
        self.attachment.is_some()
    }

    /// Ends the present stream. Messages on their way do not count any more.
    pub(crate) fn close(&mut self) {
        self.attachment = None;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.split_changeset = None;
    }

    /// Opens the stream for an attachment. The replica has applied these changesets.
    pub(crate) fn open(&mut self, attachment: AttachmentNumber, changesets: &[ChangesetId]) {
        self.close();
        for &ChangesetId { shard, number } in changesets {
            if let Some(position) = self.shards.get_mut(usize::from(shard))
                && let Some(cursor) = &mut position.cursor
            {
                // The replica may have applied changesets whose response was lost, and must not get
                // them twice. It does not know of changesets without changes for it, so its number
                // may also be lower. It cannot have a changeset that was not sent.
                cursor.applied = cursor.applied.max(number.min(cursor.next.previous()));
            }
        }
        for position in &mut self.shards {
            // The replica drops its incomplete atomic batches when a stream opens.
            position.cursor = position.cursor.map(|old| Cursor::at(old.applied.next()));
        }
        self.report_all();

        self.attachment = Some(attachment);
        self.next_sequence = MessageNumber(0);
        self.dictionary = None;
        self.replica_dictionary = None;
    }

    /// Replaces the slots. The positions in the shards of new ones must be set already.
    pub(crate) fn set_slots(&mut self, slots: StreamSlots) {
        // The log of a shard without slots may end.
        for (shard, position) in self.shards.iter_mut().enumerate() {
            if !slots.used.contains(shard) {
                // The other fields may belong to a first copy whose slots have not joined yet.
                position.cursor = None;
            }
        }

        self.slots = slots;
        self.report_all();
    }

    /// Holds the changesets of a shard from `first` on, until [`Stream::join`] or
    /// [`Stream::release`].
    pub(crate) fn hold(&mut self, shard: usize, first: ChangesetNumber) {
        debug_assert!(
            first > ChangesetNumber::START,
            "changesets are numbered from 1"
        );
        self.shards[shard].held = Some(first);
    }

    /// Sends held changesets, without those of the slots that were to join.
    pub(crate) fn release(&mut self) {
        for position in &mut self.shards {
            position.held = None;
        }
    }

    /// Whether the replica has all changesets before the held ones.
    ///
    /// They may have changes of the joining slots, logged for another replica. The copy includes
    /// these. If the slots joined while such a changeset can still be sent, the replica would apply
    /// its changes twice.
    pub(crate) fn can_join(&self) -> bool {
        self.shards.iter().all(|position| {
            let joining = position.cursor.zip(position.held);
            joining.is_none_or(|(cursor, first)| cursor.applied.next() >= first)
        })
    }

    /// Continues with `slots`. The replica has a copy of the new ones up to the held changesets.
    pub(crate) fn join(&mut self, slots: StreamSlots) {
        debug_assert!(self.can_join(), "no change is applied twice");
        for position in &mut self.shards {
            if let Some(first) = position.held.take() {
                position.cursor.get_or_insert(Cursor::at(first));
            }
        }
        self.set_slots(slots);
    }

    /// Prepares for slots that this node has taken over with the same keys as the replica. Their
    /// changes in this shard begin with the changeset `first`.
    pub(crate) fn adopt(&mut self, shard: usize, first: ChangesetNumber) {
        let position = &mut self.shards[shard];
        // A first copy in this shard may need the log from an earlier changeset on.
        let next = position.held.unwrap_or(first).min(first);
        position.cursor.get_or_insert(Cursor::at(next));
    }

    /// Time since some changeset was sealed that the replica has not applied. It is as exact as the
    /// calls are frequent.
    pub(crate) fn measure_lag(
        &mut self,
        first_unsealed: &[ChangesetNumber],
        now: ShareTime,
    ) -> Duration {
        // The checkpoint moves only when the replica has reached it. So a replica that makes steady
        // progress, but less than the primary, shows a growing lag.
        if self.has_applied(0..self.shards.len(), &self.checkpoint) {
            self.checkpoint = first_unsealed.iter().map(|end| end.previous()).collect();
            self.checkpoint_at = now;
        }
        now.since(self.checkpoint_at)
    }

    /// The part of [`Self::measure_lag`] that is the replica's fault. It ends whenever the replica
    /// has all that was sent, because the rest has then waited for a busy worker of this node.
    pub(crate) fn measure_lag_of_replica(
        &mut self,
        first_unsealed: &[ChangesetNumber],
        now: ShareTime,
    ) -> Duration {
        self.measure_lag(first_unsealed, now)
            .min(now.since(self.behind_since))
    }

    /// Whether changesets of a shard wait for a first copy.
    pub(crate) fn is_held(&self, shard: usize) -> bool {
        self.shards[shard].held.is_some()
    }

    /// Records that a changeset repairs a key that the replica has lost.
    pub(crate) fn note_repair(&mut self, repair: ChangesetId) {
        let position = &mut self.shards[usize::from(repair.shard)];
        position.repaired_by = position.repaired_by.max(repair.number);
    }

    /// The first changeset that the replica may still need from the log of a shard.
    pub(crate) fn first_needed(&self, shard: usize) -> Option<ChangesetNumber> {
        let position = self.shards[shard];
        let next = position.cursor.map(|cursor| cursor.applied.next());
        next.into_iter().chain(position.held).min()
    }

    /// Whether the replica has applied, in each of these shards, its entry in `changesets`.
    pub(crate) fn has_applied(
        &self,
        shards: impl IntoIterator<Item = usize>,
        changesets: &[ChangesetNumber],
    ) -> bool {
        shards.into_iter().all(|shard| {
            let position = &self.shards[shard];
            let due = position.cursor.zip(changesets.get(shard));
            due.is_none_or(|(cursor, wanted)| cursor.applied >= position.repaired_by.max(*wanted))
        })
    }

    /// Whether it is the replica's turn: to open the stream, or to respond. Changesets that this
    /// node cannot send yet, because a long command holds their shard, are not its fault.
    pub(crate) fn awaits_replica(&self) -> bool {
        !self.is_open() || !self.is_caught_up
    }

    /// Whether replies wait for the replica in any slot.
    pub(crate) fn is_counted(&self) -> bool {
        self.slots.is_counted
    }

    /// Whether the replica lacks a slot for which replies wait.
    pub(crate) fn lacks_slots(&self) -> bool {
        !self.slots.lacking.is_empty()
    }

    /// Whether a message has waited too long for its acknowledgement. Behind others, it waits from
    /// their acknowledgement on, so that a slow link does not fail while it works.
    pub(crate) fn is_overdue(&self, now: ShareTime) -> bool {
        self.in_flight.front().is_some_and(|message| {
            now > message.sent_at.max(self.acknowledged_at) + ACKNOWLEDGEMENT_TIMEOUT
        })
    }

    fn report_all(&mut self) {
        for shard in 0..self.shards.len() {
            self.report_applied(shard);
        }
    }

    /// Reports the last applied changeset of a shard, unless the replica lacks keys there.
    fn report_applied(&mut self, shard: usize) {
        let position = &self.shards[shard];
        let Some(Cursor { next, applied, .. }) = position.cursor else {
            return;
        };
        debug_assert!(
            applied < next,
            "a changeset is applied only after it was sent"
        );

        // A report releases replies in all slots of the shard. It must wait while the replica could
        // take one of them over without a key, or with an old copy.
        if applied >= position.repaired_by && !self.slots.lacking.contains(shard) {
            self.applied.push(ChangesetId {
                shard: shard as u8,
                number: applied,
            });
        }
    }

    /// The changesets that the replica has applied since the last call.
    pub(crate) fn take_applied(&mut self) -> impl Iterator<Item = ChangesetId> {
        self.applied.drain(..)
    }
}
