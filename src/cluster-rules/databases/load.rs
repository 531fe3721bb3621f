//! The load of a node's databases: the part of its memory that they take, as their owner or
//! replica. The node's weight is lower by that part, so it gets fewer hash slots.
//!
//! Each change of a weight moves slots. So the load has coarse steps, rises at once, and falls
//! slowly. It has no influence on the place of a database, so a change cannot cause the next one.

use std::time::Duration;

use larder_base::clock::BootTime;

/// The load counts in eighths of the memory.
const STEPS: u64 = 8;
/// Time for which the databases must be half a step below the load, before it falls by one step.
const FALL_DELAY: Duration = Duration::from_secs(10 * 60);

/// The load of one node.
#[derive(Debug, Default)]
pub struct DatabaseLoad {
    /// Below `STEPS`, because a node without weight would lose its databases.
    steps: u64,
    lower_since: Option<BootTime>,
}

impl DatabaseLoad {
    /// The load that has lowered `weight` to the `listed` one of the slot table, or none. A node
    /// that restarts goes on from there, because another weight would move slots between nodes that
    /// may be full.
    pub fn resumed(weight: u64, listed: u64) -> Self {
        let mut loads = (0..STEPS).map(|steps| Self {
            steps,
            lower_since: None,
        });
        loads
            .find(|load| load.remaining_weight(weight) == listed)
            .unwrap_or_default()
    }

    /// Records the size of the databases, and the memory limit of the node. Without a limit (0)
    /// there is no load.
    pub fn update(&mut self, bytes: u64, limit_bytes: u64, now: BootTime) {
        let Some(half_steps) = bytes.saturating_mul(2 * STEPS).checked_div(limit_bytes) else {
            *self = Self::default();
            return;
        };
        self.steps = self.steps.max(half_steps / 2).min(STEPS - 1);
        if half_steps.saturating_add(1) >= 2 * self.steps {
            self.lower_since = None;
        } else if now >= *self.lower_since.get_or_insert(now) + FALL_DELAY {
            self.steps -= 1;
            self.lower_since = None;
        }
    }

    /// The part of a node's weight that is left for hash slots. It is 0 only for a weight of 0.
    pub fn remaining_weight(&self, weight: u64) -> u64 {
        weight - (u128::from(weight) * u128::from(self.steps) / u128::from(STEPS)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::{BootTime, DatabaseLoad, FALL_DELAY};

    #[test]
    fn the_load_rises_at_once_and_falls_slowly() {
        let mut load = DatabaseLoad::default();
        let mut weight_after = |bytes: u64, delays: u32| {
            load.update(bytes, 800, BootTime::ZERO + delays * FALL_DELAY);
            load.remaining_weight(800)
        };
        assert_eq!([weight_after(99, 0), weight_after(200, 0)], [800, 600]);
        assert_eq!(
            [weight_after(150, 1), weight_after(150, 9)],
            [600, 600],
            "near the step"
        );
        assert_eq!(
            [
                weight_after(0, 10),
                weight_after(199, 10),
                weight_after(0, 11)
            ],
            [600; 3],
            "a busy queue"
        );
        assert_eq!(
            [
                weight_after(0, 12),
                weight_after(0, 13),
                weight_after(0, 14)
            ],
            [700, 700, 800]
        );
        assert_eq!(weight_after(u64::MAX, 15), 100);
        assert_eq!([0, 1].map(|weight| load.remaining_weight(weight)), [0, 1]);
        load.update(500, 0, BootTime::ZERO);
        assert_eq!(load.remaining_weight(800), 800, "no limit");
    }
}
