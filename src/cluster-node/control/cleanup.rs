//! Purges the keys of lost slots in small steps, so that the node's other tasks and the workers can
//! run in between.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::slots::ownership::SlotOwnership;
use crate::task_yield::yield_to_others;

/// Pause after some steps. A step takes some 100 µs.
const PAUSE: Duration = Duration::from_millis(1);
/// Number of steps between two pauses.
const STEPS_PER_PAUSE: usize = 4;

/// Purges stale keys whenever there are any.
pub(crate) async fn purge_dirty_slots(ownership: Arc<SlotOwnership>) {
    loop {
        ownership.wait_for_dirty_slots().await;
        let mut steps = 0;
        while ownership.purge_dirty_some() {
            steps += 1;
            match steps % STEPS_PER_PAUSE {
                0 => sleep(PAUSE).await,
                _ => yield_to_others().await,
            }
        }
    }
}
