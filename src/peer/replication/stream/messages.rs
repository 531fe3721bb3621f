//! The messages of a stream: the changesets that go into the next one, and those that count as
//! applied after a response.

use std::time::Duration;

use super::{KEEPALIVE, MESSAGE_BYTES, SentMessage, ShardPosition, Stream};
use crate::replication::changesets::{ChangesetPart, PART_HEAD_BYTES, put_change};
use larder_base::clock::RunTime;
use larder_base::slot::Slot;
use larder_store::keyspace::Keyspace;
use larder_store::transfer::changeset::ChangesetReader;

/// Longest wait for the lock of a shard. Its changesets are sent later if a command holds it for
/// longer.
const BUSY_WAIT: Duration = Duration::from_millis(50);

impl Stream {
    /// Appends the changes of the next message to `payload`. Returns false if there is nothing to
    /// send, or no credit. `sealed` has the next changeset of each shard. Slots leave the stream if
    /// changesets with their changes were dropped.
    pub(crate) fn next_message(
        &mut self,
        keyspace: &Keyspace,
        sealed: &[u64],
        now: RunTime,
        payload: &mut Vec<u8>,
    ) -> bool {
        if !self.is_open || self.in_flight_bytes >= self.credit {
            return false;
        }

        let mut message = SentMessage {
            sent_at: now,
            bytes: 0,
            changesets: Vec::new(),
        };
        let start = payload.len();
        // The position of its shard is already behind this changeset, so later changesets would
        // overtake its rest.
        if let Some((shard, reader)) = self.split_changeset.take() {
            self.add_changeset(keyspace, shard, reader, payload, &mut message.changesets);
        }

        let shards = self.shards.len();
        // Each message begins behind the last shard of the one before, or a busy shard would starve
        // the later ones.
        for shard in (self.first_shard..self.first_shard + shards).map(|number| number % shards) {
            if payload.len() >= MESSAGE_BYTES {
                break;
            }
            self.add_changesets(
                keyspace,
                shard,
                sealed[shard],
                payload,
                &mut message.changesets,
            );
            // The log has dropped changesets that the replica needs. The next stream sends the
            // changesets of this message again.
            if !self.is_open {
                return false;
            }
            self.first_shard = (shard + 1) % shards;
        }

        let is_idle = self.in_flight.is_empty();
        if payload.len() == start {
            // These changesets have no changes for the replica, so they need no message. But they
            // must not count before the messages in flight, because a changeset number stands for
            // all earlier changesets, too.
            match self.in_flight.back_mut() {
                Some(last) => last.changesets.append(&mut message.changesets),
                None => self.count_applied(&message.changesets),
            }
            self.is_caught_up |= is_idle;
            if !is_idle || now < self.sent_at + KEEPALIVE {
                return false;
            }
            // The message is a heartbeat, and its changesets have been counted above.
            message.changesets.clear();
        }

        // A replica that had everything has not stalled, however long ago its last response was.
        if std::mem::take(&mut self.is_caught_up) {
            self.progress_at = now;
        }
        self.sent_at = now;
        message.bytes = payload.len() - start;
        self.in_flight_bytes += message.bytes;
        self.in_flight.push_back(message);
        self.next_sequence += 1;
        true
    }

    fn add_changesets(
        &mut self,
        keyspace: &Keyspace,
        shard: usize,
        sealed: u64,
        payload: &mut Vec<u8>,
        ends: &mut Vec<(u8, u64)>,
    ) {
        let ShardPosition { next, held, .. } = self.shards[shard];
        let end = held.map_or(sealed, |first| first.min(sealed));
        if next == 0 || next >= end {
            return;
        }

        let Some(changesets) = keyspace
            .try_lock_for(shard, BUSY_WAIT)
            .map(|shard| shard.changesets_from(next))
        else {
            return;
        };
        let Some(changesets) = changesets else {
            // The log has dropped changesets that the replica needs. The slots of one shard are not
            // adjacent, and would split the slot table into thousands of ranges. So all slots of
            // its database leave; their next copy is only the difference.
            let is_lost = |slot: &Slot| {
                keyspace
                    .map_of(slot.database())
                    .database_shards()
                    .contains(&shard)
            };
            self.remove_slots(keyspace, &self.slots.iter().filter(is_lost).collect());
            return self.close();
        };

        for changeset in changesets
            .into_iter()
            .take_while(|changeset| changeset.number < end)
        {
            if payload.len() >= MESSAGE_BYTES {
                return;
            }
            self.add_changeset(
                keyspace,
                shard,
                ChangesetReader::new(changeset),
                payload,
                ends,
            );
        }
    }

    /// Adds the rest of a changeset, or as much as fills the message.
    fn add_changeset(
        &mut self,
        keyspace: &Keyspace,
        shard: usize,
        mut reader: ChangesetReader,
        payload: &mut Vec<u8>,
        ends: &mut Vec<(u8, u64)>,
    ) {
        debug_assert!(
            self.split_changeset.is_none(),
            "a split changeset ends its message"
        );

        let start = payload.len() + PART_HEAD_BYTES;
        payload.resize(start, 0);
        let select = |slot| {
            keyspace
                .shard_map()
                .slot_at(shard, slot)
                .filter(|slot| self.slots.contains(*slot))
        };
        let is_complete = reader.read(select, |slot, record| {
            put_change(slot, record, payload);
            payload.len() < MESSAGE_BYTES
        });

        let number = reader.changeset().number;
        let ends_batch = is_complete && reader.changeset().ends_batch;
        self.split_changeset = (!is_complete).then_some((shard, reader));
        let position = &mut self.shards[shard];
        position.next = number + 1;

        // The end of an atomic batch is sent even without changes, or the replica would never apply
        // the parts that it has.
        if payload.len() > start || ends_batch && position.is_batch_open {
            position.is_batch_open = !ends_batch;
            let head = ChangesetPart {
                shard: shard as u8,
                ends_batch,
                number,
                changes: &payload[start..],
            }
            .head();
            payload[start - PART_HEAD_BYTES..start].copy_from_slice(&head);
        } else {
            payload.truncate(start - PART_HEAD_BYTES);
        }

        // The replica applies whole atomic batches only, so a changeset within one does not count
        // as applied.
        if ends_batch {
            ends.push((shard as u8, number));
        }
    }

    /// Records that the replica has applied the first `messages` messages of this stream.
    pub fn record_applied(&mut self, messages: u64, credit: usize, now: RunTime) {
        let first = self.next_sequence - self.in_flight.len() as u64;
        // A response counts all messages of the stream, so it makes up for a lost one, and a
        // repeated one changes nothing.
        for _ in first..messages.min(self.next_sequence) {
            let Some(message) = self.in_flight.pop_front() else {
                break;
            };
            self.in_flight_bytes -= message.bytes;
            let wait = now.since(message.sent_at);
            self.longest_wait = self.longest_wait.max(wait);
            self.count_applied(&message.changesets);
            self.progress_at = now;
            self.is_caught_up = self.in_flight.is_empty();
        }

        debug_assert!(
            !self.in_flight.is_empty() || self.in_flight_bytes == 0,
            "each message returns its credit"
        );
        self.credit = credit;
    }

    fn count_applied(&mut self, changesets: &[(u8, u64)]) {
        for &(shard, number) in changesets {
            let position = &mut self.shards[usize::from(shard)];
            debug_assert!(
                number < position.next,
                "only a changeset that was sent is acknowledged"
            );
            position.applied = position.applied.max(number);
            self.report_applied(usize::from(shard));
        }
    }
}
