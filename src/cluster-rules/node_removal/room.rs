//! Room for a drain or for new replicas: the keys that will not fit into the other nodes.

use std::fmt;

use super::Situation;
use crate::id::NodeId;
use crate::slot_table::{Member, MembershipState, SlotTable};
use larder_base::text::human_memory;

/// A shortfall of at most one part in this many of the node's data is not reported. The free space
/// in hash tables and the memory that a node reserves vary by as much.
const TOLERANCE_DIVISOR: u64 = 8;
/// A node announces its memory or its keys again after a change of more than one part in this many.
const ANNOUNCED_CHANGE_DIVISOR: u64 = 100;

/// What follows when a node gives its slots away.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    ForGood,
    /// It restarts without its keys. Full nodes wait for it before they replace its replicas.
    UntilRestart,
}

/// Numbers of hash slots at a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCounts {
    pub owned: u64,
    /// Own slots without a replica that could take them over.
    pub unreplicated: u64,
    /// Slots of other nodes of which it is a replica.
    pub copied: u64,
}

impl SlotCounts {
    /// Counts the slots of a member.
    pub fn of(table: &SlotTable, id: NodeId) -> Self {
        let copied = table.in_sync_slots(id).hash_part().len() as u64;
        let mut counts = Self {
            copied,
            ..Self::default()
        };
        for range in table.owned_ranges(id).filter(|range| !range.is_database()) {
            let slots = u64::from(range.end - range.start) + 1;
            counts.owned += slots;
            if !table.in_sync(range.start).any(Member::accepts_slots) {
                counts.unreplicated += slots;
            }
        }
        counts
    }
}

/// The keys of a node in its own hash slots, and the number of these slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    pub keys: u64,
    pub slots: u64,
}

impl KeyCount {
    /// Whether the change since `announced` is large enough for a new announcement.
    pub fn has_changed_since(self, announced: Self) -> bool {
        self.slots != announced.slots
            || self.keys.abs_diff(announced.keys) > self.keys / ANNOUNCED_CHANGE_DIVISOR
    }
}

/// Memory of a node for its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeMemory {
    pub used_bytes: u64,
    /// `maxmemory` without the part that the node reserves; 0 for no limit.
    pub limit_bytes: u64,
}

impl NodeMemory {
    /// Whether the change since `announced` is large enough for a new announcement.
    pub fn has_changed_since(self, announced: Self) -> bool {
        let tolerated = self.used_bytes.max(self.limit_bytes) / ANNOUNCED_CHANGE_DIVISOR;
        self.used_bytes.abs_diff(announced.used_bytes) > tolerated
            || self.limit_bytes.abs_diff(announced.limit_bytes) > tolerated
    }

    fn free_bytes(self) -> u64 {
        match self.limit_bytes {
            0 => u64::MAX,
            limit_bytes => limit_bytes.saturating_sub(self.used_bytes),
        }
    }
}

/// The size of a node, as it announces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeSize {
    pub memory: NodeMemory,
    pub key_count: KeyCount,
}

impl Situation<'_> {
    /// The data that will not fit into the other nodes if a member drains, together with those that
    /// drain already. It includes the replicas that these nodes must then make.
    pub fn shortfall(&self, leaving: NodeId) -> Option<Shortfall> {
        self.shortfall_of(leaving, Departure::ForGood)
    }

    pub(super) fn shortfall_of(&self, leaving: NodeId, departure: Departure) -> Option<Shortfall> {
        self.table
            .member(leaving)
            .filter(|member| self.is_up(member))?;
        let leaves =
            |member: &&Member| member.id == leaving || member.state == MembershipState::Draining;
        let targets = Vec::from_iter(self.drain_targets(leaving));
        let keeps_all_replicas =
            departure == Departure::ForGood && targets.len() > usize::from(self.table.replicas);
        let mut copied = NodeMemory::default();
        let mut keys = 0u64;
        for member in self
            .table
            .members
            .iter()
            .filter(leaves)
            .filter(|member| self.is_up(member))
        {
            let NodeSize { memory, key_count } = self.size_of(member);
            let slots = SlotCounts::of(self.table, member.id);
            let part = |whole: u64, of: u64| {
                if keeps_all_replicas {
                    return whole;
                }
                // Only the slots without a replica are copied.
                (u128::from(whole) * u128::from(slots.unreplicated) / u128::from(of.max(1))) as u64
            };
            let bytes = part(memory.used_bytes, slots.owned + slots.copied);
            copied.used_bytes = copied.used_bytes.saturating_add(bytes);
            keys = keys.saturating_add(part(key_count.keys, slots.owned));
        }
        Shortfall::forecast(copied, keys, &targets)
    }

    /// Whether the missing replicas need more than the free memory of the nodes that could take
    /// them. Each is taken to be as large as the mean slot of these nodes.
    pub(super) fn lacks_room_for_replicas(&self) -> bool {
        let is_target = |member: &&Member| member.accepts_slots() && self.is_up(member);
        let mut targets = Vec::new();
        let mut used_bytes = 0;
        let mut held = 0;
        for member in self.table.members.iter().filter(is_target) {
            let size = self.size_of(member);
            let slots = SlotCounts::of(self.table, member.id);
            targets.push(size.memory);
            used_bytes += u128::from(size.memory.used_bytes);
            held += u128::from(slots.owned + slots.copied);
        }

        let missing = self.table.under_replicated() as u128;
        used_bytes * missing / held.max(1) > u128::from(free_bytes(&targets))
    }

    /// Free memory of the nodes that would receive the slots of a member.
    pub fn drain_free_bytes(&self, leaving: NodeId) -> u64 {
        free_bytes(&Vec::from_iter(self.drain_targets(leaving)))
    }

    /// Memory of each node that would receive the slots of a member.
    pub(super) fn drain_targets(&self, leaving: NodeId) -> impl Iterator<Item = NodeMemory> {
        let is_target = move |member: &&Member| {
            member.id != leaving && member.accepts_slots() && self.is_up(member)
        };
        let targets = self.table.members.iter().filter(is_target);
        targets.map(|member| self.size_of(member).memory)
    }

    /// The size that a member has announced; all 0 if it has announced none.
    fn size_of(&self, member: &Member) -> NodeSize {
        self.sizes.get(&member.id).copied().unwrap_or_default()
    }
}

/// Free memory of all these nodes. Without a limit it is `i64::MAX`, which all clients can parse.
fn free_bytes(nodes: &[NodeMemory]) -> u64 {
    nodes
        .iter()
        .fold(0u64, |sum, node| sum.saturating_add(node.free_bytes()))
        .min(i64::MAX as u64)
}

/// Data that the other nodes will evict after a drain. The `Display` text is for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// Estimated from the average size of the node's keys.
    pub keys: u64,
    pub bytes: u64,
}

impl Shortfall {
    /// The data of a node with this number of keys that will not fit into `targets`, the nodes that
    /// receive its slots. `None` if all of it fits, or if there is no target, because the drain
    /// fails then.
    fn forecast(node: NodeMemory, keys: u64, targets: &[NodeMemory]) -> Option<Self> {
        let bytes = node.used_bytes.saturating_sub(free_bytes(targets));
        if targets.is_empty() || bytes <= node.used_bytes / TOLERANCE_DIVISOR {
            return None;
        }
        let keys = u128::from(keys) * u128::from(bytes) / u128::from(node.used_bytes);
        Some(Self {
            keys: keys as u64,
            bytes,
        })
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = human_memory(self.bytes);
        write!(
            f,
            "about {} keys ({size}) will not fit into the other nodes; start a spare node first",
            self.keys
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeMemory, Shortfall};

    const LIMIT_BYTES: u64 = 32 << 20;

    fn of(used_bytes: u64) -> NodeMemory {
        NodeMemory {
            used_bytes,
            limit_bytes: LIMIT_BYTES,
        }
    }

    #[test]
    fn data_that_exceeds_the_free_memory_of_the_targets_does_not_fit() {
        let missing = |used_bytes: u64, targets: &[NodeMemory]| {
            let shortfall = Shortfall::forecast(of(used_bytes), 1_000, targets);
            shortfall.map(|shortfall| (shortfall.keys, shortfall.bytes))
        };
        let full = LIMIT_BYTES;
        let half = LIMIT_BYTES / 2;
        assert_eq!(missing(half, &[of(half), of(half)]), None);
        assert_eq!(missing(full, &[of(full), of(half)]), Some((500, half)));
        assert_eq!(
            missing(full, &[of(2 * full)]),
            Some((1_000, full)),
            "a target over its limit"
        );
        assert_eq!(
            missing(full, &[of(full), NodeMemory::default()]),
            None,
            "a target without a limit"
        );
        assert_eq!(missing(full, &[]), None);
        // Three full nodes and a spare one together have just enough memory.
        let each = full * 3 / 4;
        assert_eq!(missing(each + each / 10, &[of(each); 3]), None);
    }

    #[test]
    fn small_changes_are_not_announced() {
        let before = of(LIMIT_BYTES / 2);
        assert!(!of(LIMIT_BYTES / 2 + LIMIT_BYTES / 200).has_changed_since(before));
        assert!(of(LIMIT_BYTES / 2 + LIMIT_BYTES / 50).has_changed_since(before));
        assert!(
            NodeMemory {
                limit_bytes: 0,
                ..before
            }
            .has_changed_since(before)
        );
        assert!(
            before.has_changed_since(NodeMemory::default()) && !before.has_changed_since(before)
        );
    }
}
