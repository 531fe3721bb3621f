//! First copy at the replica: applies the records of the primary in order.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::replication::error::RequestRefused;
use crate::replication::primary_clock::PrimaryClock;
use crate::rpc::message::{CopyRequest, SendTime};
use crate::rpc::numbers::MessageNumber;
use crate::slots::copies::CopiesOf;
use crate::slots::ownership::SlotOwnership;
use crate::task_yield::{wait_for_shards, yield_to_others};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_store::compression::DictionaryName;
use larder_store::replication::incoming::{IncomingSlots, LostKey};
use larder_store::replication::record::PART_BYTES;
use larder_store::shard_set::ShardSet;

/// Time between two checks of a training.
const TRAINING_CHECK: Duration = Duration::from_millis(10);
const COPY_ENDED: &str = "the slots have another owner, or FLUSHALL removed the copied keys";

/// A first copy that this node receives. Its methods return the reason if the copy has failed.
pub struct IncomingCopy {
    hub: Arc<Hub>,
    ownership: Arc<SlotOwnership>,
    primary: NodeId,
    pub request: CopyRequest,
    pub slots: SlotSet,
    /// Shards of the slots, as bits.
    shards: ShardSet,
    incoming: IncomingSlots,
    clock: PrimaryClock,
    /// The message that must come next.
    next_sequence: MessageNumber,
    /// The node's copies at the last check.
    copies: CopiesOf,
}

impl IncomingCopy {
    /// Hides the slots, and marks them as those of a replica.
    pub fn begin(
        hub: Arc<Hub>,
        ownership: Arc<SlotOwnership>,
        primary: NodeId,
        request: CopyRequest,
    ) -> Result<Self, RequestRefused> {
        let slots = SlotSet::from_ranges(&request.slots);
        if !ownership.begin_copies(primary, &slots) {
            return Err("the other node has another slot table".into());
        }
        let mut incoming = IncomingSlots::begin(&hub.keyspace, &slots.iter().collect::<Vec<_>>());
        incoming.dictionary = hub.keyspace.dictionary();

        Ok(Self {
            shards: hub.keyspace.shard_map().shards_of(slots.iter()),
            hub,
            ownership,
            primary,
            request,
            slots,
            incoming,
            clock: PrimaryClock::default(),
            next_sequence: MessageNumber(0),
            copies: CopiesOf::default(),
        })
    }

    /// The dictionary whose stored bytes this copy takes.
    pub(crate) fn dictionary(&self) -> Option<DictionaryName> {
        Some(self.incoming.dictionary.as_ref()?.name)
    }

    /// Applies the next message.
    pub async fn apply(
        &mut self,
        sequence: MessageNumber,
        sent: SendTime,
        records: &[u8],
    ) -> Result<(), RequestRefused> {
        if sequence != self.next_sequence {
            return Err("records of the copy are missing".into());
        }

        let primary_ms = self.clock.wall_ms(sent, self.hub.clock.boot_time());
        self.incoming
            .set_clock_offset(primary_ms, self.hub.clock.wall_ms());

        // The slot table may change within a step, too.
        let ownership = Arc::clone(&self.ownership);
        let is_valid = |copies: &CopiesOf, _: &[_]| is_among(&self.slots, copies);
        let slots = self.slots.iter().collect();
        let _claim = ownership
            .claim(self.primary, &mut self.copies, slots, is_valid)
            .ok_or(COPY_ENDED)?;

        self.hub
            .process
            .resident
            .count_incoming(&self.hub.keyspace, records.len());

        let mut rest = records;
        while !rest.is_empty() {
            // Values that arrive plain may fit only after a training. That takes about 0.2 s.
            while self.incoming.awaits_training(&self.hub.keyspace)
                || self.hub.keyspace.awaits_training(PART_BYTES)
            {
                sleep(TRAINING_CHECK).await;
            }
            wait_for_shards(&self.hub.keyspace, self.shards).await;
            self.check_current()?;

            match self
                .incoming
                .apply(&self.hub.keyspace, rest, self.hub.clock.wall_ms())
            {
                Ok(done) => rest = &rest[done.min(rest.len())..],
                Err(error) => {
                    // A part of the message may be applied. If memory was the cause, the purge of
                    // the keys also frees it.
                    self.ownership.discard_copies(&self.slots);
                    return Err(RequestRefused(error.to_string()));
                }
            }
            yield_to_others().await;
        }

        self.next_sequence = sequence.next();
        Ok(())
    }

    /// Ends the copy, whose messages are those before `end`. Returns the keys that the primary must
    /// send again.
    pub fn complete(mut self, end: MessageNumber) -> Result<Vec<LostKey>, RequestRefused> {
        self.check_current()?;
        if end != self.next_sequence {
            return Err("records of the copy are missing".into());
        }
        self.ownership.complete_copies(&self.slots);
        Ok(self.incoming.take_lost_keys())
    }

    /// Call it before each step: other keys may be in the slots after a change of the slot table.
    fn check_current(&mut self) -> Result<(), &'static str> {
        if self.copies.revision != self.ownership.copies_revision() {
            self.copies = self.ownership.copies_of(self.primary);
        }
        if is_among(&self.slots, &self.copies) {
            Ok(())
        } else {
            Err(COPY_ENDED)
        }
    }
}

/// Whether the first copy of these slots is still under way.
fn is_among(slots: &SlotSet, copies: &CopiesOf) -> bool {
    // A complete copy of these slots is not this one, and its keys must not be changed.
    slots.is_subset(&copies.replica_slots.without(&copies.complete))
}
