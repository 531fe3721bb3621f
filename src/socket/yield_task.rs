//! Cooperative yielding of a worker's tasks.

use std::pin::pin;
use std::task::Context;

use tokio::task::yield_now;

/// Wakes the task after all ready ones, including those whose sockets become ready until then. A
/// task that only wakes itself is different: tokio then checks its sockets only every 61 polls. A
/// long pipeline would delay new requests of other clients by up to half a second.
pub fn yield_task(cx: &mut Context<'_>) {
    let is_woken = pin!(yield_now()).poll(cx).is_ready();
    debug_assert!(!is_woken);
}
