//! First copy at the replica: empties the slots, and applies the records of the primary in order.

use crate::base::slot::Slot;
use crate::cluster::id::NodeId;
use crate::hub::Hub;
use crate::peer::cpu_yield::yield_to_others;
use crate::peer::slots::ownership::SlotOwnership;
use crate::store::migration::dirty_keys::MIGRATION_DB;
use crate::store::migration::import::SlotImport;

/// A first copy that this node receives.
pub struct IncomingCopy {
    /// Number of the copy.
    pub number: u64,
    pub slots: Vec<Slot>,
    import: SlotImport,
    /// Number of received messages.
    pub messages: u64,
}

impl IncomingCopy {
    /// Empties the slots, hides them, and marks them as those of a replica.
    ///
    /// # Errors
    /// Returns the reason if this node cannot copy the slots now.
    pub async fn prepare(
        hub: &Hub,
        ownership: &SlotOwnership,
        primary: NodeId,
        (number, slots, bytes): (u64, Vec<Slot>, u64),
    ) -> Result<Self, String> {
        if !hub.keyspace.admits_copies(bytes, hub.clock.wall_ms()) {
            return Err("there is no room for the slots".to_owned());
        }
        if !ownership.begin_copies(primary, &slots) {
            return Err("the replica knows another owner of the slots, or a migration to itself".to_owned());
        }
        loop {
            match ownership.purge_copies_some(primary, &slots) {
                Some(true) => break,
                Some(false) => yield_to_others().await,
                None => return Err("the owner of the slots has changed".to_owned()),
            }
        }
        let import = SlotImport::begin(&hub.keyspace, &slots)
            .map_err(|slot| format!("slot {} is not ready", slot.number()))?;
        let shard_map = hub.keyspace.shard_map();
        for &slot in &slots {
            let mut shard = hub.keyspace.lock(shard_map.shard_of(slot));
            shard.db(MIGRATION_DB).set_followed(shard_map.slot_in_shard(slot), true);
        }
        Ok(Self { number, slots, import, messages: 0 })
    }

    /// Applies the next message. A repeated message is ignored.
    ///
    /// # Errors
    /// Returns the reason if the copy has failed.
    pub async fn apply(
        &mut self,
        hub: &Hub,
        ownership: &SlotOwnership,
        primary: NodeId,
        (sequence, sent_ms): (u64, u64),
        records: &[u8],
    ) -> Result<(), String> {
        if sequence < self.messages {
            return Ok(());
        }
        if sequence > self.messages {
            return Err("records of the copy are missing".to_owned());
        }
        self.import.set_clock_offset(sent_ms, hub.clock.wall_ms());
        let mut rest = records;
        while !rest.is_empty() {
            // Checked in each step: other keys may be there after a change of the slot table.
            if !ownership.has_copies(primary, &self.slots) {
                return Err("the owner of the slots has changed".to_owned());
            }
            match self.import.apply(&hub.keyspace, rest, hub.clock.wall_ms()) {
                Ok(done) => rest = &rest[done.min(rest.len())..],
                Err(error) => return Err(error.to_string()),
            }
            yield_to_others().await;
        }
        self.messages += 1;
        Ok(())
    }

    /// Ends the copy after its last message. Returns the import, which accepts further changes.
    ///
    /// # Errors
    /// Returns the reason if the copy is not usable.
    pub fn complete(
        self,
        hub: &Hub,
        ownership: &SlotOwnership,
        primary: NodeId,
    ) -> Result<SlotImport, &'static str> {
        if self.import.was_flushed(&hub.keyspace) {
            Err("FLUSHALL removed the copied keys")
        } else if !ownership.complete_copies(primary, &self.slots) {
            Err("the owner of the slots has changed")
        } else {
            Ok(self.import)
        }
    }
}
