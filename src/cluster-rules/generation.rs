//! Generations of a cluster: each recovery by an operator makes a later one.
//!
//! Two nodes may run a recovery at the same time. Each makes a generation of its own, because the
//! lower bits come from the node id. So one of the two is later for all nodes, and replaces the
//! other. Two nodes have the same bits in one of four million pairs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::id::NodeId;

/// Lower bits of a generation, which identify the node that made it. The upper bits count
/// recoveries.
const NODE_BITS: u32 = 22;

/// Generation of a cluster; 0 before the first recovery. Later ones compare greater.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Generation(pub u32);

impl Generation {
    /// Returns the generation that `maker` creates after this one, or `None` after 1,023
    /// recoveries.
    pub fn next(self, maker: NodeId) -> Option<Self> {
        let count = self.recoveries() + 1;
        let maker = maker
            .0
            .iter()
            .take(4)
            .fold(0, |bits, byte| bits << 8 | u32::from(*byte));
        (count <= Self(u32::MAX).recoveries())
            .then_some(Self(count << NODE_BITS | maker >> (u32::BITS - NODE_BITS)))
    }

    /// Number of recoveries up to this generation.
    pub fn recoveries(self) -> u32 {
        self.0 >> NODE_BITS
    }
}

impl fmt::Display for Generation {
    /// Shows the number of recoveries, as `cluster_generation` of CLUSTER INFO does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.recoveries(), f)
    }
}

/// Raft term: counts the leader elections of a generation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::{Generation, NodeId};

    #[test]
    fn simultaneous_recoveries_make_different_later_generations() {
        let one = NodeId([1; 20]);
        let other = NodeId([255; 20]);
        let start = Generation::default();
        let first = start.next(other).expect("a generation");
        assert!(first > start.next(one).expect("a generation"));
        assert_eq!((start.recoveries(), first.recoveries()), (0, 1));
        let second = first.next(one).expect("a generation");
        assert!(second > first && second.recoveries() == 2);
        assert_eq!(Generation(u32::MAX).next(one), None);
    }
}
