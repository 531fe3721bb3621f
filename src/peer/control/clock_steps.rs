//! Steps of the wall clock. Each node removes expired keys by its own clock, so after a step its copies differ from
//! their primaries, and its own slots from their replicas. All of them are compared again.

use std::sync::Arc;

use crate::cluster::slot_set::SlotSet;
use crate::peer::node::Node;
use crate::peer::tick;

/// Longest time between two checks.
const CHECK_MS: u64 = tick::TICK_MS;
/// A smaller change against the boot clock is no step. NTP corrects such errors gradually.
const STEP_MIN_MS: i64 = 500;

/// Watches the wall clock as long as the node runs.
pub async fn run(node: Arc<Node>) {
    let offset_ms = || node.clock().wall_ms().cast_signed() - node.now_ms().cast_signed();
    let mut known_ms = offset_ms();
    loop {
        tick::within_ms(CHECK_MS).await;
        let step_ms = offset_ms() - known_ms;
        known_ms += step_ms;
        if step_ms.abs() >= STEP_MIN_MS {
            tracing::warn!(
                "the clock has changed by {step_ms} ms; comparing all copies with their primaries"
            );
            node.ownership().suspect_copies();
            for replica in node.streams().replicas() {
                node.streams().remove_slots(replica, &SlotSet::all());
            }
        }
    }
}
