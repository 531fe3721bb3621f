//! The memory of the process as a whole. The store's ledger has the accounts, and `docs/memory.md`
//! explains the model.
//!
//! - [`clients`]: the bound on the memory of all clients
//! - [`debts`]: the primaries that must free the excess of a node
//! - [`resident`]: keeps resident memory near the ledger
//! - [`allocator`]: jemalloc's statistics, and the release of free memory
//! - [`import_monitor`]: warns of imports that do not fit into memory

pub mod allocator;
pub mod clients;
pub mod debts;
pub(crate) mod import_monitor;
pub mod resident;

use std::sync::atomic::Ordering;

use crate::Hub;
use crate::mailboxes::persistence::Restriction;

impl Hub {
    /// The timer's work on memory. Call it from one thread, ten times a second.
    pub fn check_memory(&self) {
        let now = self.clock.unix_time();
        let config = self.config.load();
        self.keyspace
            .tick_curve(self.stats.reads(), now.as_millis());
        self.keyspace.tick_compression(now.as_millis());
        self.staging.drop_abandoned(now.as_millis());

        let memory = &self.clients.memory;
        let share_bytes = config.shared_limit_bytes();
        self.tracking.set_max_bytes(share_bytes as usize);
        // One large script may exceed the share until the next one arrives. Other clients must not
        // be evicted for it.
        let script_bytes = self.scripting.cache.bytes().min(if share_bytes == 0 {
            u64::MAX
        } else {
            share_bytes
        });
        memory.set_shared_bytes(self.tracking.used_bytes() + script_bytes as usize);
        let threads_bytes = self.scripting.lua_bytes() + self.keyspace.hot_values_bytes();
        memory.threads_bytes.store(threads_bytes, Ordering::Relaxed);

        memory.awaits_victims.store(false, Ordering::Relaxed);
        self.balance_clients(&config);

        if !self.persistence.has(Restriction::Loading) {
            self.tick_ledger();
        }

        let Some(removals) = self.keyspace.removals_unless_busy() else {
            return;
        };
        let evicted = removals.evicted.saturating_sub(
            self.process
                .checked_evictions
                .swap(removals.evicted, Ordering::Relaxed),
        );
        self.record_evictions(evicted);
        if let Some(warning) = self.process.import_monitor.check(evicted, now) {
            tracing::warn!("{warning}");
        }
    }
}
