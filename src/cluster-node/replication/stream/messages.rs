//! The messages of a stream: the changesets that go into the next one, and those that count as
//! applied after an acknowledgement.

use super::{AGE_PERIOD, KEEPALIVE, MESSAGE_BYTES, SentMessage, ShardPosition, ShareTime, Stream};
use crate::replication::changesets::{ChangesetPart, PART_HEAD_BYTES, put_change};
use crate::rpc::numbers::{ChangesetId, MessageNumber};
use crate::task_yield::LOCK_WAIT;
use larder_hub::Hub;
use larder_store::keyspace::Keyspace;
use larder_store::replication::changeset::{ChangesetNumber, ChangesetReader};
use larder_store::shard_set::ShardSet;

/// Bytes and messages that may await their acknowledgement. One message may exceed the bytes.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 4 * 1024 * 1024;
const IN_FLIGHT_MESSAGES_MAX: usize = 1024;

impl Stream {
    /// Replaces `payload` with the changes of the next message. Returns false if there is nothing
    /// to send, or too much is in flight.
    ///
    /// `first_unsealed` has the next changeset of each shard. Only the `shards` are read, and
    /// those that a long command holds leave that set.
    pub(crate) fn next_message(
        &mut self,
        keyspace: &Keyspace,
        first_unsealed: &[ChangesetNumber],
        shards: &mut ShardSet,
        now: ShareTime,
        payload: &mut Vec<u8>,
    ) -> bool {
        let is_full = self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
            || self.in_flight.len() >= IN_FLIGHT_MESSAGES_MAX;
        if !self.is_open() || is_full {
            return false;
        }

        // The replica applies an atomic batch with the dictionary of its last message.
        let mut cursors = self.shards.iter().filter_map(|position| position.cursor);
        if self.dictionary != self.replica_dictionary
            && self.split_changeset.is_none()
            && !cursors.any(|cursor| cursor.is_batch_open)
        {
            self.dictionary = self.replica_dictionary;
        }

        payload.clear();
        let mut message = SentMessage {
            sent_at: now,
            bytes: 0,
            changesets: Vec::new(),
        };

        // The position of its shard is already behind this changeset, so later changesets would
        // overtake its rest.
        if let Some((shard, reader)) = self.split_changeset.take() {
            self.add_changeset(keyspace, shard, reader, payload, &mut message.changesets);
        }

        // Each message begins behind the last shard of the one before, or a busy shard would starve
        // the later ones.
        let earlier = *shards & ShardSet::of_range(0..self.first_shard);
        for shard in shards.without(earlier).into_iter().chain(earlier) {
            if payload.len() >= MESSAGE_BYTES {
                break;
            }
            let ends = &mut message.changesets;
            if !self.add_changesets(keyspace, shard, first_unsealed[shard], payload, ends) {
                shards.remove(shard);
            }
            // The next attachment sends the changesets of this message again.
            if self.lost_shard.is_some() {
                self.close();
                return false;
            }
            self.first_shard = shard + 1;
        }

        let is_idle = self.in_flight.is_empty();
        if payload.is_empty() {
            // These changesets have no changes for the replica, so they need no message. But they
            // must not count before the messages in flight, because a changeset number stands for
            // all earlier changesets, too.
            match self.in_flight.back_mut() {
                Some(last) => last.changesets.append(&mut message.changesets),
                None => self.count_applied(&message.changesets),
            }
            self.is_caught_up |= is_idle;
            // Under pressure, the keys may prove younger than the replica was told.
            let period = if self.has_pressure {
                AGE_PERIOD
            } else {
                KEEPALIVE
            };
            if !is_idle || now < self.sent_at + period {
                return false;
            }
            // The message is a heartbeat, and its changesets have been counted above.
            message.changesets.clear();
        }

        // A replica that had everything has not stalled, however long ago its last response was.
        if std::mem::take(&mut self.is_caught_up) {
            self.progress_at = now;
            self.behind_since = now;
        }

        self.sent_at = now;
        message.bytes = payload.len();
        self.in_flight_bytes += message.bytes;
        self.in_flight.push_back(message);
        self.next_sequence = self.next_sequence.next();
        true
    }

    /// The age of the oldest key that this node may evict in the shards of the replica's slots.
    /// While slots move, the replica may have keys of any shard.
    pub(crate) fn oldest_age_ms(&mut self, hub: &Hub, now: ShareTime) -> Option<u64> {
        if now >= self.oldest_age.1 {
            let shards = if hub.is_settled() {
                self.slots.used
            } else {
                hub.keyspace.all_shards()
            };
            let age_ms = hub.keyspace.oldest_age_ms(shards, hub.clock.wall_ms());
            self.oldest_age = (age_ms, now + AGE_PERIOD);
        }
        self.oldest_age.0
    }

    /// Adds the next changesets of a shard. Returns false if it is locked.
    fn add_changesets(
        &mut self,
        keyspace: &Keyspace,
        shard: usize,
        first_unsealed: ChangesetNumber,
        payload: &mut Vec<u8>,
        ends: &mut Vec<ChangesetId>,
    ) -> bool {
        let ShardPosition { cursor, held, .. } = self.shards[shard];
        let end = held.map_or(first_unsealed, |first| first.min(first_unsealed));
        let Some(cursor) = cursor.filter(|cursor| cursor.next < end) else {
            return true;
        };

        let Some(changesets) = keyspace
            .try_lock_for(shard, LOCK_WAIT)
            .map(|shard| shard.changesets_from(cursor.next))
        else {
            return false;
        };
        let Some(changesets) = changesets else {
            self.lost_shard = Some(shard);
            return true;
        };

        for changeset in changesets
            .into_iter()
            .take_while(|changeset| changeset.number < end)
        {
            if payload.len() >= MESSAGE_BYTES {
                break;
            }

            // Both nodes would hold the plain form of a collection at once, and the replica twice.
            // A new copy sends it in parts.
            let margin_bytes = keyspace.ledger.budget().margin() as usize;
            if changeset.expansion_bytes(self.dictionary) > margin_bytes / 2 {
                self.lost_shard = Some(shard);
                break;
            }

            let shard_map = keyspace.map_of(keyspace.shard_map().database_of_shard(shard));
            let reader = ChangesetReader::new(changeset, self.dictionary, shard_map);
            self.add_changeset(keyspace, shard, reader, payload, ends);
        }
        true
    }

    /// Adds the rest of a changeset, or as much as fills the message.
    fn add_changeset(
        &mut self,
        keyspace: &Keyspace,
        shard: usize,
        mut reader: ChangesetReader,
        payload: &mut Vec<u8>,
        ends: &mut Vec<ChangesetId>,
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
                .filter(|slot| self.slots.copies.contains(*slot))
        };
        let is_complete = reader.read(select, |slot, record| {
            put_change(slot, record, payload);
            payload.len() < MESSAGE_BYTES
        });

        let number = reader.changeset().number;
        let ends_batch = is_complete && reader.changeset().ends_batch;
        self.split_changeset = (!is_complete).then_some((shard, reader));
        let cursor = self.shards[shard].cursor.get_or_insert_default();
        cursor.next = number.next();

        // The end of an atomic batch is sent even without changes, or the replica would never apply
        // the parts that it has.
        if payload.len() > start || ends_batch && cursor.is_batch_open {
            cursor.is_batch_open = !ends_batch;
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
            ends.push(ChangesetId {
                shard: shard as u8,
                number,
            });
        }
    }

    /// Records that the replica has applied the messages of this stream before `end`.
    pub(crate) fn record_applied(&mut self, end: MessageNumber, now: ShareTime) {
        let first = self.next_sequence.0 - self.in_flight.len() as u64;
        // An acknowledgement counts all messages of the stream, so a repeated one changes nothing.
        for _ in first..end.min(self.next_sequence).0 {
            let Some(message) = self.in_flight.pop_front() else {
                break;
            };
            self.in_flight_bytes -= message.bytes;
            let wait = now.since(message.sent_at);
            self.longest_wait = self.longest_wait.max(wait);
            self.count_applied(&message.changesets);
            self.progress_at = now;
            self.acknowledged_at = now;
            self.is_caught_up = self.in_flight.is_empty();
        }

        debug_assert!(
            !self.in_flight.is_empty() || self.in_flight_bytes == 0,
            "each message leaves with its bytes"
        );
    }

    fn count_applied(&mut self, changesets: &[ChangesetId]) {
        for &ChangesetId { shard, number } in changesets {
            let cursor = &mut self.shards[usize::from(shard)].cursor;
            debug_assert!(
                cursor.is_some_and(|cursor| number < cursor.next),
                "only a changeset that was sent is acknowledged"
            );
            if let Some(cursor) = cursor {
                cursor.applied = cursor.applied.max(number);
            }
            self.report_applied(usize::from(shard));
        }
    }
}
