//! The messages of a stream: the blocks that go into the next one, and those that count as applied after a response.

use std::time::Duration;

use super::{KEEPALIVE_MS, MESSAGE_BYTES, SentMessage, ShardPosition, Stream};
use crate::replication::blocks::{BlockPart, PART_HEAD_BYTES, put_change};
use larder_base::slot::Slot;
use larder_store::keyspace::Keyspace;
use larder_store::transfer::block::BlockReader;

/// Longest wait for the lock of a shard. Its blocks are sent later if a command holds it for longer.
const BUSY_WAIT: Duration = Duration::from_millis(50);

impl Stream {
    /// Appends the changes of the next message to `payload`. Returns false if there is nothing to send, or no credit.
    /// `sealed` has the next block of each shard. Slots leave the stream if blocks with their changes were
    /// dropped.
    pub(crate) fn next_message(
        &mut self,
        keyspace: &Keyspace,
        sealed: &[u64],
        now_ns: u64,
        payload: &mut Vec<u8>,
    ) -> bool {
        if !self.is_open || self.in_flight_bytes >= self.credit {
            return false;
        }
        let mut message = SentMessage { sent_ns: now_ns, bytes: 0, blocks: Vec::new() };
        let start = payload.len();
        // The position of its shard is already behind this block, so later blocks would overtake its rest.
        if let Some((shard, reader)) = self.split_block.take() {
            self.add_block(keyspace, shard, reader, payload, &mut message.blocks);
        }
        let shards = self.shards.len();
        // Each message begins behind the last shard of the one before, or a busy shard would starve the later ones.
        for shard in (self.first_shard..self.first_shard + shards).map(|number| number % shards) {
            if payload.len() >= MESSAGE_BYTES {
                break;
            }
            self.add_blocks(keyspace, shard, sealed[shard], payload, &mut message.blocks);
            // The log has dropped blocks that the replica needs. The next stream sends the blocks of this message
            // again.
            if !self.is_open {
                return false;
            }
            self.first_shard = (shard + 1) % shards;
        }
        let is_idle = self.in_flight.is_empty();
        if payload.len() == start {
            // These blocks have no changes for the replica, so they need no message. But they must not count before the
            // messages in flight, because a block number stands for all earlier blocks, too.
            match self.in_flight.back_mut() {
                Some(last) => last.blocks.append(&mut message.blocks),
                None => self.count_applied(&message.blocks),
            }
            self.is_caught_up |= is_idle;
            if !is_idle || now_ns < self.sent_ns + KEEPALIVE_MS * 1_000_000 {
                return false;
            }
            // The message is a heartbeat, and its blocks have been counted above.
            message.blocks.clear();
        }
        // A replica that had everything has not stalled, however long ago its last response was.
        if std::mem::take(&mut self.is_caught_up) {
            self.progress_ns = now_ns;
        }
        self.sent_ns = now_ns;
        message.bytes = payload.len() - start;
        self.in_flight_bytes += message.bytes;
        self.in_flight.push_back(message);
        self.next_sequence += 1;
        true
    }

    fn add_blocks(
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
        let Some(blocks) = keyspace.try_lock_for(shard, BUSY_WAIT).map(|shard| shard.blocks_from(next))
        else {
            return;
        };
        let Some(blocks) = blocks else {
            // The log has dropped blocks that the replica needs. The slots of one shard are not adjacent, and would split
            // the slot table into thousands of ranges. So all slots of its database leave; their next copy is only the
            // difference.
            let is_lost = |slot: &Slot| keyspace.map_of(slot.database()).database_shards().contains(&shard);
            self.remove_slots(keyspace, &self.slots.iter().filter(is_lost).collect());
            return self.close();
        };
        for block in blocks.into_iter().take_while(|block| block.number < end) {
            if payload.len() >= MESSAGE_BYTES {
                return;
            }
            self.add_block(keyspace, shard, BlockReader::new(block), payload, ends);
        }
    }

    /// Adds the rest of a block, or as much as fills the message.
    fn add_block(
        &mut self,
        keyspace: &Keyspace,
        shard: usize,
        mut reader: BlockReader,
        payload: &mut Vec<u8>,
        ends: &mut Vec<(u8, u64)>,
    ) {
        debug_assert!(self.split_block.is_none(), "a split block ends its message");
        let start = payload.len() + PART_HEAD_BYTES;
        payload.resize(start, 0);
        let select =
            |slot| keyspace.shard_map().slot_at(shard, slot).filter(|slot| self.slots.contains(*slot));
        let is_complete = reader.read(select, |slot, record| {
            put_change(slot, record, payload);
            payload.len() < MESSAGE_BYTES
        });
        let number = reader.block().number;
        let ends_unit = is_complete && reader.block().ends_unit;
        self.split_block = (!is_complete).then_some((shard, reader));
        let position = &mut self.shards[shard];
        position.next = number + 1;
        // The end of a unit is sent even without changes, or the replica would never apply the parts that it has.
        if payload.len() > start || ends_unit && position.is_unit_open {
            position.is_unit_open = !ends_unit;
            let head = BlockPart { shard: shard as u8, ends_unit, number, changes: &payload[start..] }.head();
            payload[start - PART_HEAD_BYTES..start].copy_from_slice(&head);
        } else {
            payload.truncate(start - PART_HEAD_BYTES);
        }
        // The replica applies whole units only, so a block within one does not count as applied.
        if ends_unit {
            ends.push((shard as u8, number));
        }
    }

    /// Records that the replica has applied the first `messages` messages of this stream.
    pub fn record_applied(&mut self, messages: u64, credit: usize, now_ns: u64) {
        let first = self.next_sequence - self.in_flight.len() as u64;
        // A response counts all messages of the stream, so it makes up for a lost one, and a repeated one changes
        // nothing.
        for _ in first..messages.min(self.next_sequence) {
            let Some(message) = self.in_flight.pop_front() else { break };
            self.in_flight_bytes -= message.bytes;
            self.count_applied(&message.blocks);
            self.progress_ns = now_ns;
            self.is_caught_up = self.in_flight.is_empty();
            self.is_excused = false;
        }
        debug_assert!(
            !self.in_flight.is_empty() || self.in_flight_bytes == 0,
            "each message returns its credit"
        );
        self.credit = credit;
    }

    fn count_applied(&mut self, blocks: &[(u8, u64)]) {
        for &(shard, number) in blocks {
            let position = &mut self.shards[usize::from(shard)];
            debug_assert!(number < position.next, "only a block that was sent is acknowledged");
            position.applied = position.applied.max(number);
            self.report_applied(usize::from(shard));
        }
    }
}
