//! Stream of changes to one replica: its slots, the blocks that the replica has, and the messages on their way.
//!
//! The replica gets the blocks of each shard in order, but only the changes of its own slots. A block without
//! such changes is not sent, and counts as applied with the blocks before it. A message that is lost or refused
//! ends the stream. The next one continues after the blocks that the replica has applied.

use std::collections::VecDeque;
use std::time::Duration;

use crate::replication::blocks::{BlockPart, PART_HEAD_BYTES, put_change};
use larder_base::slot::Slot;
use larder_cluster::slot_set::SlotSet;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;
use larder_store::transfer::block::BlockReader;

/// Approximate length of a message. Longer blocks are split.
pub const MESSAGE_BYTES: usize = 256 * 1024;
/// Time without messages after which an empty one is sent, so that each side notices if the other is gone.
pub const KEEPALIVE_MS: u64 = 2_000;
/// Longest wait for the lock of a shard. Its blocks are sent later if a command holds it for longer.
const BUSY_WAIT: Duration = Duration::from_millis(50);

/// A stream, and the state that continues from one stream to the next.
#[derive(Debug)]
pub struct Stream {
    /// Process of the replica.
    pub incarnation: u64,
    /// Number of the present stream; 0 before the first.
    pub number: u64,
    pub is_open: bool,
    /// Number of the stream that is being opened; 0 if its request is outdated.
    pub opening: u64,
    /// Slots with a complete copy at the replica.
    pub slots: SlotSet,
    /// Slots for which replies wait for the replica. It keeps its copies of them, also without further changes.
    pub counted: SlotSet,
    /// Shards in which the replica lacks slots for which replies wait, as bits. No block counts as applied
    /// there.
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
    /// A block that continues in the next message, and its shard.
    split_block: Option<(usize, BlockReader)>,
    /// The shard with which the next message begins.
    first_shard: usize,
    /// Last time at which the replica had everything or made progress, on the monotonic clock.
    pub progress_ns: u64,
    /// Whether a pause of this node was left out since then.
    is_excused: bool,
    /// Blocks that the replica has not applied, one for each shard, and a time at which they were sealed already.
    checkpoint: (Vec<u64>, u64),
    /// Whether the replica had everything when the last message was built or acknowledged.
    is_caught_up: bool,
    /// Time of the last message, on the monotonic clock.
    sent_ns: u64,
    /// Blocks that the replica has applied since the last call of [`Stream::take_applied`].
    applied: Vec<(u8, u64)>,
}

/// Progress in the log of one shard.
#[derive(Clone, Copy, Debug, Default)]
struct ShardPosition {
    /// The next block to send; 0 if the stream has no slot of the shard.
    next: u64,
    /// The last block that the replica has applied.
    applied: u64,
    /// Block with keys that the replica has lost. Earlier blocks do not count as applied.
    repaired_by: u64,
    /// First block behind a copy that is being completed. It waits until the slots have joined.
    held: Option<u64>,
    /// The replica has the beginning of a unit.
    is_unit_open: bool,
}

#[derive(Debug)]
struct SentMessage {
    /// On the monotonic clock.
    sent_ns: u64,
    bytes: usize,
    /// Blocks that the replica has applied after this message: shards and numbers.
    blocks: Vec<(u8, u64)>,
}

impl Stream {
    /// A stream without slots, which is not open.
    pub fn new(incarnation: u64, shards: usize, now_ns: u64) -> Self {
        Self {
            incarnation,
            number: 0,
            is_open: false,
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
            split_block: None,
            first_shard: 0,
            progress_ns: now_ns,
            is_excused: false,
            checkpoint: (Vec::new(), now_ns),
            is_caught_up: true,
            sent_ns: now_ns,
            applied: Vec::new(),
        }
    }

    /// Ends the present stream. Messages on their way do not count any more.
    pub fn close(&mut self) {
        self.is_open = false;
        self.opening = 0;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.split_block = None;
    }

    /// Opens a stream with this number. The replica has copies of these slots, and has applied these blocks.
    pub fn open(&mut self, number: u64, slots: &SlotSet, blocks: &[(u8, u64)], credit: usize) {
        self.close();
        if !self.slots.is_subset(slots) {
            self.lacking = ShardSet::ALL;
        }
        self.slots = self.slots.intersection(slots);
        for &(shard, applied) in blocks {
            if let Some(position) = self.shards.get_mut(usize::from(shard)).filter(|known| known.next != 0) {
                position.applied = position.applied.max(applied.min(position.next - 1));
            }
        }
        for position in self.shards.iter_mut().filter(|known| known.next != 0) {
            position.next = position.applied + 1;
            position.is_unit_open = false;
        }
        for shard in 0..self.shards.len() {
            self.report_applied(shard);
        }
        self.number = number;
        self.is_open = true;
        self.credit = credit;
        self.next_sequence = 0;
    }

    /// Removes slots from the stream.
    pub fn remove_slots(&mut self, keyspace: &Keyspace, removed: &SlotSet) {
        self.slots = self.slots.without(removed);
        self.lacking |= keyspace.shard_map().shards_of(self.counted.intersection(removed).iter());
        self.forget_unused_shards(keyspace);
    }

    /// Drops the positions in shards without a slot of this stream, whose logs may end.
    pub fn forget_unused_shards(&mut self, keyspace: &Keyspace) {
        let used = keyspace.shard_map().shards_of(self.slots.iter());
        for (shard, position) in self.shards.iter_mut().enumerate() {
            if !used.contains(shard) {
                let ShardPosition { held, repaired_by, .. } = *position;
                *position = ShardPosition { held, repaired_by, ..ShardPosition::default() };
            }
        }
    }

    /// Holds the blocks of a shard from `first` on, until [`Stream::join`] or [`Stream::release`].
    pub fn hold(&mut self, shard: usize, first: u64) {
        self.shards[shard].held = Some(first);
    }

    /// Sends held blocks, without those of the slots that were to join.
    pub fn release(&mut self) {
        for position in &mut self.shards {
            position.held = None;
        }
    }

    /// Adds slots of which the replica has a copy up to the held blocks. Returns false while earlier blocks are
    /// missing there.
    pub fn join(&mut self, slots: &SlotSet) -> bool {
        let is_missing = |position: &ShardPosition| {
            position.held.is_some_and(|first| position.next != 0 && position.applied + 1 < first)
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

    /// Adds slots that this node has taken over with the same keys as the replica. Their changes begin with the blocks
    /// in `first`: shards and numbers. The next stream tells the replica.
    pub fn adopt(&mut self, slots: &SlotSet, first: impl Iterator<Item = (usize, u64)>) {
        for (shard, first) in first {
            let position = &mut self.shards[shard];
            if position.next == 0 {
                position.next = position.held.unwrap_or(first).min(first);
                position.applied = position.next - 1;
            }
        }
        self.slots = self.slots.union(slots);
        self.close();
    }

    /// Time since some block was sealed that the replica has not applied. It is as exact as the calls are frequent.
    pub fn lag_ns(&mut self, sealed: &[u64], now_ns: u64) -> u64 {
        if self.has_applied(&self.checkpoint.0) {
            self.checkpoint = (sealed.iter().map(|end| end.saturating_sub(1)).collect(), now_ns);
        }
        now_ns.saturating_sub(self.checkpoint.1)
    }

    /// Whether blocks of a shard wait for a first copy.
    pub fn is_held(&self, shard: usize) -> bool {
        self.shards[shard].held.is_some()
    }

    /// Records that a block repairs a key that the replica has lost.
    pub fn note_repair(&mut self, shard: usize, block: u64) {
        let position = &mut self.shards[shard];
        position.repaired_by = position.repaired_by.max(block);
    }

    /// The first block that the replica may still need from the log of a shard.
    pub fn first_needed(&self, shard: usize) -> Option<u64> {
        let position = self.shards[shard];
        let next = (position.next != 0).then_some(position.applied + 1);
        next.into_iter().chain(position.held).min()
    }

    /// Whether the replica has applied these blocks, one for each shard.
    pub fn has_applied(&self, blocks: &[u64]) -> bool {
        let is_applied = |(position, block): (&ShardPosition, &u64)| {
            position.next == 0 || position.applied >= (*block).max(position.repaired_by)
        };
        self.shards.iter().zip(blocks).all(is_applied)
    }

    /// Whether there are changes that the replica has not applied. `sealed` has the next block of each shard.
    pub fn is_behind(&self, sealed: &[u64]) -> bool {
        let is_unsent = |(position, end): (&ShardPosition, &u64)| {
            position.next != 0 && position.next < position.held.unwrap_or(*end).min(*end)
        };
        !self.in_flight.is_empty() || self.shards.iter().zip(sealed).any(is_unsent)
    }

    /// Whether the stream is open, and has all slots for which replies wait.
    pub fn is_whole(&self) -> bool {
        self.is_open && self.lacking.is_empty()
    }

    /// Whether messages other than heartbeats await their response.
    pub fn has_changes_in_flight(&self) -> bool {
        self.in_flight_bytes > 0
    }

    /// Leaves out a pause of this node that has just ended, because it could not read the replica's responses.
    /// Without progress in between, a second pause counts: the replica may be dead, and this node slow.
    pub fn excuse(&mut self, paused_ns: u64, now_ns: u64) {
        if !std::mem::replace(&mut self.is_excused, true) {
            let times = self.in_flight.iter_mut().map(|message| &mut message.sent_ns);
            for time in times.chain([&mut self.progress_ns, &mut self.checkpoint.1]) {
                *time = now_ns.min(*time + paused_ns);
            }
        }
    }

    /// The time at which the oldest message without a response was sent, on the monotonic clock.
    pub fn awaits_response_since(&self) -> Option<u64> {
        self.in_flight.front().map(|message| message.sent_ns)
    }

    /// Appends the changes of the next message to `payload`. Returns false if there is nothing to send, or no credit.
    /// `sealed` has the next block of each shard. Slots leave the stream if blocks with their changes were
    /// dropped.
    pub fn next_message(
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
        if let Some((shard, reader)) = self.split_block.take() {
            self.add_block(keyspace, shard, reader, payload, &mut message.blocks);
        }
        let shards = self.shards.len();
        for shard in (self.first_shard..self.first_shard + shards).map(|number| number % shards) {
            if payload.len() >= MESSAGE_BYTES {
                break;
            }
            self.add_blocks(keyspace, shard, sealed[shard], payload, &mut message.blocks);
            if !self.is_open {
                return false;
            }
            self.first_shard = (shard + 1) % shards;
        }
        let is_idle = self.in_flight.is_empty();
        if payload.len() == start {
            match self.in_flight.back_mut() {
                Some(last) => last.blocks.append(&mut message.blocks),
                None => self.count_applied(&message.blocks),
            }
            self.is_caught_up |= is_idle;
            if !is_idle || now_ns < self.sent_ns + KEEPALIVE_MS * 1_000_000 {
                return false;
            }
            message.blocks.clear();
        }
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
        if payload.len() > start || ends_unit && position.is_unit_open {
            position.is_unit_open = !ends_unit;
            let head = BlockPart { shard: shard as u8, ends_unit, number, changes: &payload[start..] }.head();
            payload[start - PART_HEAD_BYTES..start].copy_from_slice(&head);
        } else {
            payload.truncate(start - PART_HEAD_BYTES);
        }
        ends.extend(ends_unit.then_some((shard as u8, number)));
    }

    /// Records that the replica has applied the first `messages` messages of this stream.
    pub fn record_applied(&mut self, messages: u64, credit: usize, now_ns: u64) {
        let first = self.next_sequence - self.in_flight.len() as u64;
        for _ in first..messages.min(self.next_sequence) {
            let Some(message) = self.in_flight.pop_front() else { break };
            self.in_flight_bytes -= message.bytes;
            self.count_applied(&message.blocks);
            self.progress_ns = now_ns;
            self.is_caught_up = self.in_flight.is_empty();
            self.is_excused = false;
        }
        self.credit = credit;
    }

    fn count_applied(&mut self, blocks: &[(u8, u64)]) {
        for &(shard, number) in blocks {
            let position = &mut self.shards[usize::from(shard)];
            position.applied = position.applied.max(number);
            self.report_applied(usize::from(shard));
        }
    }

    /// Sets the slots for which replies wait for the replica. If it lacks one of them, it may have an old copy.
    /// Then no write in this shard counts as applied, until the slot no longer does.
    pub fn set_counted(&mut self, counted: &SlotSet, shard_of: impl Fn(Slot) -> usize) {
        let lacking = counted.without(&self.slots).iter().map(shard_of).collect();
        if std::mem::replace(&mut self.lacking, lacking) != lacking {
            for shard in 0..self.shards.len() {
                self.report_applied(shard);
            }
        }
    }

    /// Reports the last applied block of a shard, unless the replica lacks keys there.
    fn report_applied(&mut self, shard: usize) {
        let ShardPosition { next, applied, repaired_by, .. } = self.shards[shard];
        if next != 0 && applied >= repaired_by && !self.lacking.contains(shard) {
            self.applied.push((shard as u8, applied));
        }
    }

    /// The blocks that the replica has applied since the last call: shards and numbers.
    pub fn take_applied(&mut self) -> Vec<(u8, u64)> {
        std::mem::take(&mut self.applied)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{KEEPALIVE_MS, MESSAGE_BYTES, Stream};
    use crate::replication::blocks::{changes, parts};
    use larder_base::slot::{Slot, slot_of};
    use larder_cluster::slot_set::SlotSet;
    use larder_store::db::{ExpiryUpdate, NewString};
    use larder_store::eviction::policy::Policy;
    use larder_store::key::ShardMap;
    use larder_store::keyspace::Keyspace;

    const CREDIT: usize = 4 * MESSAGE_BYTES;
    const SECOND_NS: u64 = 1_000_000_000;

    /// A primary with one shard and two replicated slots. The replica of the stream has only the first one.
    struct Scene {
        keyspace: Keyspace,
        stream: Stream,
        slots: [Slot; 2],
        now_ns: u64,
        /// Number of applied messages of the present stream.
        messages: u64,
        /// Changes that the replica has received, by slot.
        received: BTreeMap<Slot, usize>,
        /// The last unit that the replica has applied.
        applied: Option<u64>,
    }

    impl Scene {
        fn new() -> Self {
            let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::NoEviction, 0, 1, 0);
            let slots = ["a", "b"].map(|key| slot_of(key.as_bytes()));
            let numbers = slots.map(|slot| keyspace.shard_map().slot_in_shard(slot));
            let first = keyspace.lock(0).log_slots(&numbers);
            let mut stream = Stream::new(1, 1, 0);
            stream.hold(0, first);
            assert!(stream.join(&SlotSet::from_iter([slots[0]])), "there are no earlier blocks");
            let mut own = SlotSet::default();
            own.insert(slots[0]);
            stream.open(1, &own, &[], CREDIT);
            stream.take_applied();
            let received = BTreeMap::new();
            Self { keyspace, stream, slots, now_ns: 0, messages: 0, received, applied: None }
        }

        /// Writes a key and seals the block. Returns its number.
        fn write(&mut self, key: &str, length: usize) -> u64 {
            let key = self.keyspace.shard_map().key(key.as_bytes());
            let value = vec![b'v'; length];
            let mut shard = self.keyspace.lock(0);
            let db = shard.db(0);
            let found = db.peek(&key);
            let value = NewString { bytes: &value, raw: false };
            db.set_string(&key, found, value, ExpiryUpdate::Clear, 0).expect("room");
            shard.seal().expect("a change").number
        }

        fn sealed(&self) -> u64 {
            self.keyspace.lock(0).log_position().expect("a log") + 1
        }

        /// Sends the next message. The replica receives it, unless it is lost. Returns the length of its
        /// payload.
        fn send(&mut self, is_lost: bool) -> Option<usize> {
            let sealed = [self.sealed()];
            let mut payload = Vec::new();
            let sequence = self.stream.next_sequence;
            self.stream.next_message(&self.keyspace, &sealed, self.now_ns, &mut payload).then_some(())?;
            if !is_lost {
                assert_eq!(sequence, self.messages, "the messages are numbered");
                self.messages += 1;
                let mut unit = Vec::new();
                for part in parts(&payload) {
                    let part = part.expect("a valid part");
                    unit.extend_from_slice(part.changes);
                    if part.ends_unit {
                        self.applied = Some(part.number);
                    }
                }
                for change in changes(&unit).map_while(|change| change) {
                    *self.received.entry(change.0).or_default() += 1;
                }
            }
            Some(payload.len())
        }

        /// The replica acknowledges all messages. Returns the last block that counts as applied.
        fn acknowledge(&mut self) -> Option<u64> {
            self.stream.record_applied(self.messages, CREDIT, self.now_ns);
            self.stream.take_applied().last().map(|(_, number)| *number)
        }

        fn reopen(&mut self) {
            let slots = self.stream.slots.clone();
            let blocks = self.applied.map(|number| (0, number));
            self.stream.open(self.stream.number + 1, &slots, blocks.as_slice(), CREDIT);
            self.messages = 0;
        }
    }

    #[test]
    fn a_replica_receives_only_changes_of_its_slots() {
        let mut scene = Scene::new();
        let other = scene.write("b", 1);
        assert_eq!(scene.send(false), None, "there is no message without changes");
        assert_eq!(scene.acknowledge(), Some(other), "the block counts all the same");
        scene.write("a", 1);
        assert!(scene.send(false).is_some());
        // This block counts when the message before it is applied.
        let last = scene.write("b", 1);
        assert_eq!(scene.send(false), None);
        assert!(scene.stream.awaits_response_since().is_some());
        assert_eq!(scene.acknowledge(), Some(last));
        assert_eq!(scene.received, BTreeMap::from([(scene.slots[0], 1)]));
        assert!(!scene.stream.is_behind(&[scene.sealed()]));
    }

    #[test]
    fn lost_messages_are_sent_again() {
        let mut scene = Scene::new();
        scene.write("a", 1);
        assert!(scene.send(false).is_some());
        scene.write("a", 1);
        assert!(scene.send(true).is_some());
        // The response to the first message is lost, too.
        scene.reopen();
        let last = scene.write("a", 1);
        assert!(scene.send(false).is_some());
        assert_eq!(scene.acknowledge(), Some(last));
        assert_eq!(scene.received[&scene.slots[0]], 3, "each change has arrived once");
    }

    #[test]
    fn blocks_of_a_joining_slot_are_held() {
        let mut scene = Scene::new();
        let before = scene.write("a", 1);
        scene.stream.hold(0, before + 1);
        scene.write("b", 1);
        let joining = SlotSet::from_iter([scene.slots[1]]);
        assert!(!scene.stream.join(&joining), "the replica lacks the first block");
        assert!(scene.send(false).is_some());
        assert_eq!(scene.acknowledge(), Some(before));
        assert!(scene.stream.join(&joining));
        assert!(scene.send(false).is_some());
        assert_eq!(scene.received, BTreeMap::from([(scene.slots[0], 1), (scene.slots[1], 1)]));
    }

    #[test]
    fn a_repaired_key_delays_the_acknowledgement() {
        let mut scene = Scene::new();
        let first = scene.write("a", 1);
        assert!(scene.send(false).is_some());
        scene.stream.note_repair(0, first + 1);
        assert_eq!(scene.acknowledge(), None);
        assert!(!scene.stream.has_applied(&[first]));
        let repair = scene.write("a", 1);
        assert!(scene.send(false).is_some());
        assert_eq!(scene.acknowledge(), Some(repair));
        assert!(scene.stream.has_applied(&[repair]));
    }

    /// Otherwise, replies would leave although the replica could take the slot over with an old copy.
    #[test]
    fn no_block_counts_while_the_replica_lacks_a_counted_slot() {
        let mut scene = Scene::new();
        let mut counted = SlotSet::default();
        for slot in &scene.slots {
            counted.insert(*slot);
        }
        scene.stream.set_counted(&counted, |_| 0);
        let block = scene.write("a", 1);
        assert!(scene.send(false).is_some());
        assert_eq!(scene.acknowledge(), None);
        assert!(scene.stream.has_applied(&[block]));
        scene.stream.set_counted(&scene.stream.slots.clone(), |_| 0);
        assert_eq!(scene.acknowledge(), Some(block), "the slot table no longer lists the replica there");
    }

    #[test]
    fn long_blocks_are_split_and_wait_for_credit() {
        let mut scene = Scene::new();
        let block = scene.write("a", 2 * CREDIT);
        let mut lengths = Vec::new();
        while scene.applied != Some(block) {
            match scene.send(false) {
                Some(length) => lengths.push(length),
                None => {
                    assert!(lengths.iter().sum::<usize>() >= CREDIT, "credit is left");
                    assert_eq!(scene.acknowledge(), None, "the unit is incomplete");
                    lengths.clear();
                }
            }
            assert!(lengths.iter().all(|length| *length <= MESSAGE_BYTES + 100));
        }
        assert_eq!(scene.acknowledge(), Some(block));
    }

    #[test]
    fn an_idle_stream_sends_signs_of_life() {
        let mut scene = Scene::new();
        assert_eq!(scene.send(false), None);
        scene.now_ns = KEEPALIVE_MS * 1_000_000;
        assert_eq!(scene.send(false), Some(0));
        scene.now_ns += SECOND_NS;
        assert_eq!(scene.send(false), None, "there is no response yet");
        assert_eq!(scene.stream.awaits_response_since(), Some(KEEPALIVE_MS * 1_000_000));
    }

    #[test]
    fn one_pause_of_the_primary_does_not_count() {
        let mut scene = Scene::new();
        for progresses in [true, false] {
            scene.write("a", 1);
            assert!(scene.send(false).is_some());
            scene.now_ns += 5 * SECOND_NS;
            scene.stream.excuse(5 * SECOND_NS, scene.now_ns);
            assert_eq!(scene.stream.awaits_response_since(), Some(scene.now_ns));
            assert_eq!(scene.stream.progress_ns, scene.now_ns);
            if progresses {
                assert!(scene.acknowledge().is_some());
            }
        }
        let before = scene.stream.progress_ns;
        scene.stream.excuse(5 * SECOND_NS, before + 5 * SECOND_NS);
        assert_eq!(scene.stream.progress_ns, before);
    }

    #[test]
    fn a_replica_that_is_too_far_behind_loses_its_slots() {
        let mut scene = Scene::new();
        let block = scene.write("a", 1);
        scene.keyspace.lock(0).release_blocks(block + 1);
        assert_eq!(scene.send(false), None);
        assert!(scene.stream.slots.is_empty() && !scene.stream.is_open);
        assert_eq!(scene.stream.first_needed(0), None);
    }
}
