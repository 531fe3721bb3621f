//! The number of slots of which each node is a replica, its limit, and the rule for zones.

use std::ops::Range;

use crate::slot_placement::{self, Candidate};
use larder_base::slot::SLOT_COUNT;

/// While some nodes have no memory left, the others may exceed their limit by 1/32.
const OVERFLOW_DIVISOR: u32 = 32;

/// Slots of one owner that have the same replicas.
#[derive(Clone)]
pub(super) struct Group {
    pub(super) owner: u16,
    pub(super) slots: u32,
    /// The replicas that were chosen so far.
    pub(super) replicas: Vec<u16>,
}

#[derive(Clone)]
pub(super) struct Node {
    zone: u64,
    has_weight: bool,
    /// The number of nodes with weight before it.
    position: usize,
    /// Slots of which it is a replica.
    pub(super) load: u32,
    pub(super) limit: u32,
    pub(super) is_out_of_memory: bool,
}

#[derive(Clone)]
pub(super) struct Loads {
    /// By the indices of the candidates.
    pub(super) nodes: Vec<Node>,
    /// The number of nodes with weight.
    ring_length: usize,
    /// Zones of all nodes with weight.
    zones: Vec<u64>,
    /// Replicas of each slot.
    pub(super) count: usize,
}

impl Loads {
    /// The limit of a node is `count` times its share of the slots, and `spare_slots` more. If a
    /// zone owns many slots, the nodes of other zones have a higher limit, because all its replicas
    /// are there.
    pub(super) fn new(candidates: &[Candidate], count: usize, spare_slots: u32) -> Self {
        let quotas = slot_placement::quotas(candidates);
        let has_weight = candidates.iter().filter(|candidate| candidate.weight > 0);
        let mut zones: Vec<u64> = has_weight.map(|candidate| candidate.zone).collect();
        zones.sort_unstable();
        zones.dedup();

        let owned_by = |zone: &u64| -> u32 {
            let members = candidates
                .iter()
                .zip(&quotas)
                .filter(|(candidate, _)| candidate.zone == *zone);
            members.map(|(_, quota)| quota).sum()
        };
        let owned: Vec<(u64, u32)> = zones.iter().map(|zone| (*zone, owned_by(zone))).collect();

        let mut nodes = Vec::new();
        let mut position = 0;
        for (candidate, quota) in candidates.iter().zip(&quotas) {
            let other_zones = owned.iter().filter(|(zone, _)| *zone != candidate.zone);
            let share =
                other_zones.map(|(_, slots)| quota * slots / (SLOT_COUNT as u32 - slots).max(1));
            nodes.push(Node {
                zone: candidate.zone,
                has_weight: candidate.weight > 0,
                position,
                load: 0,
                limit: share.max().unwrap_or(0).max(quota * count as u32) + spare_slots,
                is_out_of_memory: false,
            });
            position += usize::from(candidate.weight > 0);
        }

        Self {
            nodes,
            ring_length: position.max(1),
            zones,
            count,
        }
    }

    /// Shifts new replicas from these nodes to the others.
    pub(super) fn avoid_full_nodes(&mut self, out_of_memory: &[u16]) {
        for (index, node) in (0..).zip(&mut self.nodes) {
            node.is_out_of_memory = out_of_memory.contains(&index);
            node.limit += node.limit / OVERFLOW_DIVISOR;
        }
    }

    fn zone(&self, index: u16) -> u64 {
        self.nodes[usize::from(index)].zone
    }

    /// Whether the next replica of a group must be in a zone without a copy.
    fn needs_new_zone(&self, group: &Group) -> bool {
        let other_zones = self
            .zones
            .iter()
            .filter(|zone| **zone != self.zone(group.owner));
        let has_replica = |zone: &&u64| {
            group
                .replicas
                .iter()
                .any(|index| self.zone(*index) == **zone)
        };
        other_zones.clone().filter(has_replica).count() < other_zones.count().min(self.count)
    }

    /// A test whether a node may be the next replica of a group.
    pub(super) fn may_join(&self, group: &Group) -> impl Fn(u16) -> bool {
        let needs_new_zone = self.needs_new_zone(group);
        move |index| {
            let Some(node) = self.nodes.get(usize::from(index)) else {
                return false;
            };
            let conflicts = |holder: &u16| {
                *holder == index || needs_new_zone && self.zone(*holder) == node.zone
            };
            node.has_weight && !group.replicas.iter().chain([&group.owner]).any(conflicts)
        }
    }

    pub(super) fn indices(&self) -> Range<u16> {
        0..self.nodes.len() as u16
    }

    /// The steps to a node, from the one that lies `ahead` steps after `from`. The nodes with
    /// weight form a ring, in the order of their indices.
    pub(super) fn distance(&self, from: u16, ahead: usize, to: u16) -> usize {
        let [from, to] = [from, to].map(|index| self.nodes[usize::from(index)].position);
        (to + self.ring_length - (from + ahead) % self.ring_length) % self.ring_length
    }

    /// The slots that a node can take within its limit.
    pub(super) fn room(&self, index: u16) -> u32 {
        let node = &self.nodes[usize::from(index)];
        node.limit.saturating_sub(node.load)
    }

    pub(super) fn add(&mut self, group: &mut Group, index: u16) {
        self.nodes[usize::from(index)].load += group.slots;
        group.replicas.push(index);
    }

    pub(super) fn remove(&mut self, group: &mut Group, index: u16) {
        self.nodes[usize::from(index)].load -= group.slots;
        group.replicas.retain(|replica| *replica != index);
    }
}
