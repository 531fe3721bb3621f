//! Cooperative yielding in long tasks of the cluster's thread.

use crate::base::cpu_yield::yield_cpu;

/// Yields to other threads on this CPU, and then to other tasks on this thread.
pub async fn yield_to_others() {
    yield_cpu();
    tokio::task::yield_now().await;
}
