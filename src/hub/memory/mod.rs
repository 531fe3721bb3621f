//! The memory of the process as a whole. The store counts only its data.
//!
//! - [`allocator`]: jemalloc's statistics, and the release of free memory
//! - [`headroom`]: the reserve of `maxmemory` against fragmentation
//! - [`import_monitor`]: warns of imports that do not fit into memory

pub mod allocator;
pub mod headroom;
pub(crate) mod import_monitor;

use crate::Hub;
use crate::clients::Client;
use crate::events::action::Cause;
use crate::scripting::Scripting;

impl Hub {
    /// Counts the memory that clients share, adjusts the headroom, starts a scheduled training, and warns if an import
    /// causes evictions. Call it from one thread, a few times per second.
    pub fn check_memory(&self) {
        self.keyspace.tick_curve(self.stats.reads(), self.clock.wall_ms());
        self.keyspace.tick_compression(self.clock.wall_ms());
        let share_bytes = self.config.load().shared_limit_bytes();
        self.tracking.set_max_bytes(share_bytes as usize);
        // One large script may exceed the share until the next one arrives. Other clients must not be evicted for it.
        let script_bytes =
            self.scripting.cache.bytes().min(if share_bytes == 0 { u64::MAX } else { share_bytes });
        self.clients.memory.set_shared_bytes(self.tracking.used_bytes() + script_bytes as usize);
        let Scripting { cache, functions, .. } = &self.scripting;
        let lua_bytes =
            cache.interpreter_bytes() + functions.interpreter_bytes() + functions.current().bytes() as u64;
        let evicted =
            self.process.memory_headroom.adjust(&self.keyspace, self.clients.memory.bytes() + lua_bytes);
        self.record_evictions(evicted);
        if let Some(warning) = self.process.import_monitor.check(evicted, self.clock.wall_ms()) {
            tracing::warn!("{warning}");
        }
    }

    /// Updates a client's share of `maxmemory-clients`, which may evict it or others. Returns whether it has a share.
    pub fn update_client_share(&self, client: &Client, limit_bytes: u64) -> bool {
        self.clients.count_memory(client, limit_bytes, |evicted, bytes| {
            self.record_cut_off(evicted, Cause::ClientsMemory, bytes);
        })
    }

    /// As [`Self::update_client_share`], and evicts some keys if the clients take memory that the data has used. The
    /// caller holds no lock.
    pub fn count_client_memory(&self, client: &Client, limit_bytes: u64) -> bool {
        let has_share = self.update_client_share(client, limit_bytes);
        let keyspace = &self.keyspace;
        if self.process.memory_headroom.reserve_for_clients(keyspace, self.clients.memory.bytes())
            && keyspace.is_over_limit()
            && self.clients.paused(self.clock.wall_ms()).is_none()
        {
            // The reserve never causes an error.
            let _ = keyspace.evict_for(keyspace.shard_map().any_shard(client.id), 0);
        }
        has_share
    }
}
