//! Cooperative scheduling on the threads of a node. Leases and replies to clients depend on them, so no task may block
//! one for long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::transport::threads::task_result;
use larder_base::cpu_yield::yield_cpu;
use larder_hub::Hub;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;
use larder_store::transfer::record::PART_BYTES;

/// Longest wait for the lock of a shard. A command may hold it for longer than a lease.
pub(crate) const LOCK_WAIT: Duration = Duration::from_millis(1);
/// Time between two checks of a training.
const TRAINING_WAIT: Duration = Duration::from_millis(10);
/// Time between two checks of the flash tier's write buffers.
const FLASH_WAIT: Duration = Duration::from_millis(1);
/// Each such wait of a stream costs this much of its allowance: twice the time that the timer takes.
const FLASH_WAIT_COST_NS: u64 = 4_000_000;
/// A stream may spend its allowance this far ahead, so it waits for about half as long at a time.
const FLASH_ALLOWANCE_AHEAD_NS: u64 = 100_000_000;

/// Yields to other threads on this CPU, and then to other tasks on this thread.
pub(crate) async fn yield_to_others() {
    yield_cpu();
    tokio::task::yield_now().await;
}

/// Waits while long commands hold the locks of these shards, without blocking the thread.
pub(crate) async fn wait_for_shards(keyspace: &Keyspace, shards: ShardSet) {
    for shard in shards {
        while keyspace.try_lock_for(shard, LOCK_WAIT).is_none() {
            sleep(LOCK_WAIT).await;
        }
    }
}

/// Waits while the next records would evict keys that a new dictionary may save. That happens at most once each time the
/// node becomes full, and takes about 0.2 s.
pub(crate) async fn wait_for_training(keyspace: &Arc<Keyspace>) {
    while keyspace.awaits_training(PART_BYTES) {
        sleep(TRAINING_WAIT).await;
    }
}

/// Waits until the flash tier can take the spills of the next records, unless its disk is stalled. It spends at most the
/// `waits_left`, of about a millisecond each: the node's own spills may keep the disk busy for good.
pub(crate) async fn wait_for_flash(keyspace: &Keyspace, waits_left: &mut u32) {
    while *waits_left > 0 && keyspace.is_flash_busy() {
        *waits_left -= 1;
        sleep(FLASH_WAIT).await;
    }
}

/// The time for which a stream of changes may wait for the flash tier: half of all time, in short stretches.
///
/// Without a wait, each burst of spills would cost the replica some of their strings. Without a bound, a slow disk would make
/// the replica lag, and so delay the writers.
#[derive(Debug, Default)]
pub(crate) struct FlashAllowance {
    /// It is spent up to this time of the monotonic clock.
    spent_until_ns: AtomicU64,
}

impl FlashAllowance {
    /// As [`wait_for_flash`], while the allowance lasts.
    pub(crate) async fn wait(&self, hub: &Hub) {
        while hub.keyspace.is_flash_busy() {
            let now_ns = hub.clock.mono_ns();
            let spent_until_ns = self.spent_until_ns.load(Ordering::Relaxed).max(now_ns);
            if spent_until_ns > now_ns + FLASH_ALLOWANCE_AHEAD_NS {
                return;
            }
            self.spent_until_ns.store(spent_until_ns + FLASH_WAIT_COST_NS, Ordering::Relaxed);
            sleep(FLASH_WAIT).await;
        }
    }
}

/// Runs `work` on another thread, and waits for its result. A panic continues in the caller.
pub(crate) async fn run_blocking<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    task_result(tokio::task::spawn_blocking(work).await).await
}
