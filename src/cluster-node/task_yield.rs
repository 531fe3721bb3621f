//! Cooperative scheduling on the threads of a node. Failovers and replies to clients depend on
//! them, so no task may block one for long.

use std::time::Duration;

use tokio::time::sleep;

use crate::transport::threads::task_result;
use larder_base::cpu_yield::yield_cpu;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::ShardSet;

/// Longest wait for the lock of a shard. A command may hold it for longer than a lease.
pub(crate) const LOCK_WAIT: Duration = Duration::from_millis(1);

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

/// Runs `work` on another thread, and waits for its result. A panic continues in the caller.
pub(crate) async fn run_blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> R {
    task_result(tokio::task::spawn_blocking(work).await).await
}
