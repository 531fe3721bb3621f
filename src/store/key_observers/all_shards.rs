//! The bound on the fill leases of all shards, and the observers of slots that leave this node.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::keyspace::Keyspace;
use crate::shard::ONLY_DB;
use larder_base::slot::{ALL_SLOTS_COUNT, Slot};

/// Memory for the fill leases of a database, shared equally by the shards.
const FILL_LEASES_BYTES_MAX: usize = 8 << 20;
/// Fill leases are not evicted, so a database has at most this part of `maxmemory` for them: all 16
/// have a quarter.
const MAXMEMORY_PARTS: u64 = 64;

impl Keyspace {
    /// Memory for the fill leases of one database.
    pub fn fill_leases_bytes_max(&self) -> usize {
        match self.limit_bytes() {
            0 => FILL_LEASES_BYTES_MAX,
            limit_bytes => FILL_LEASES_BYTES_MAX.min((limit_bytes / MAXMEMORY_PARTS) as usize),
        }
    }

    /// Forgets the fill leases of slots that leave this node. A slot may return, and this node does
    /// not see the deletions in between.
    pub fn forget_fill_leases(&self, is_lost: impl Fn(Slot) -> bool) {
        for number in 0..self.shards() {
            if let Some(db) = self.lock(number).existing_db_mut(ONLY_DB)
                && let Some(table) = db.fill_leases().table()
            {
                let shard_map = self.shard_map().of_shard(number);
                for key in table.keys_where(|key| is_lost(shard_map.slot_of(key))) {
                    table.remove(&key);
                }
            }
        }
    }

    /// Counts that a slot leaves this node. Its later changes happen elsewhere, so that ends WATCH
    /// for its keys. `EXEC` compares the counts, because the caller is the control thread, and
    /// clients decide how many keys are watched.
    pub fn count_slot_loss(&self, slot: Slot) {
        let losses = self
            .slot_losses
            .get_or_init(|| (0..ALL_SLOTS_COUNT).map(|_| AtomicU32::new(0)).collect());
        losses[usize::from(slot.number())].fetch_add(1, Ordering::Release);
    }

    /// How often a slot has left this node.
    pub fn slot_losses(&self, slot: Slot) -> u32 {
        self.slot_losses.get().map_or(0, |losses| {
            losses[usize::from(slot.number())].load(Ordering::Acquire)
        })
    }
}
