//! Replica placement: chooses the replicas of each slot, with a bounded load for each node.
//!
//! - The slots of an owner are cut into two *runs*, and each run has its own replicas, the owner's
//!   *partners*. Each partner costs a message for each pass of writes. With a single one, a failure
//!   would double its load.
//! - The copies of a slot are in as many zones as possible. This outranks the bound of the load.
//! - Slots that a partner has no room for go to further nodes. Slots differ in size, so a node may
//!   also run out of memory below its bound. The others then take a few slots more.
//! - Present replicas stay, unless moving them lowers the [`Cost`]. So the moves come to an end.
//!
//! The result depends on the arguments alone. It takes O(slots), plus O(candidates) for each run,
//! and for each stripe that neither a partner nor a present replica takes.

mod loads;
mod partners;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use self::loads::{Group, Loads};
use self::partners::Run;
use crate::slot_placement::{Candidate, NO_OWNER};
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::SLOT_COUNT;
use larder_base::sort::ColdSort;

/// Consecutive slots that get their replicas together. A node may exceed its share by as many.
const STRIPE_SLOTS: u32 = 16;

/// The number of a primary's partners for each replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partners {
    /// For clients that keep one list of replicas for each primary. To avoid a second partner, a
    /// node may exceed its limit by half.
    One = 1,
    Two = 2,
}

/// Whether present replicas move to the partners, and away from nodes above their limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rebalance<'a> {
    Now {
        /// Candidates that have refused copies for lack of memory. They get new replicas last.
        out_of_memory: &'a [u16],
    },
    Later,
}

/// Computes `count` replicas for each slot as ascending indices into `candidates`. Unused places
/// have [`NO_OWNER`]: the cluster is too small, or the slot has no owner.
///
/// `owners` and `present` have the owner and the present replicas of each slot. Candidates without
/// weight become no replicas.
pub(crate) fn place_replicas(
    owners: &[u16],
    candidates: &[Candidate],
    count: usize,
    present: &[[u16; REPLICAS_MAX]],
    rebalance: Rebalance<'_>,
    partners: Partners,
) -> Vec<[u16; REPLICAS_MAX]> {
    let runs_per_owner = partners as usize;
    let mut loads = Loads::new(candidates, count.min(REPLICAS_MAX), STRIPE_SLOTS);
    let (parts, mut runs) = cut(owners, present, candidates.len(), runs_per_owner);
    partners::choose(&mut runs, runs_per_owner, loads.clone());

    if partners == Partners::One {
        for node in &mut loads.nodes {
            node.limit += node.limit / 2;
        }
    }
    if let Rebalance::Now { out_of_memory } = rebalance
        && !out_of_memory.is_empty()
    {
        loads.avoid_full_nodes(out_of_memory);
    }

    let empty = DraftPlacement {
        parts,
        loads,
        runs: &runs,
        runs_per_owner,
    };
    // New replicas are chosen last, because their choice needs the loads of all others.
    let kept = empty.filled_from(&[Source::OnlyPresent, Source::Present, Source::Any]);
    if rebalance != Rebalance::Later {
        let moved = empty.filled_from(&[Source::Partner, Source::PresentWithRoom, Source::Any]);
        if moved.cost() < kept.cost() {
            return moved.by_slot();
        }
    }
    kept.by_slot()
}

/// Consecutive slots of a stripe with the same run and the same present replicas.
#[derive(Clone)]
struct StripePart {
    group: Group,
    start: usize,
    run: usize,
    /// Position of its start among the slots of its owner, in units of 2^-32.
    position: u32,
    present: [u16; REPLICAS_MAX],
}

/// Cuts the slots of the candidates into parts and runs.
fn cut(
    owners: &[u16],
    present: &[[u16; REPLICAS_MAX]],
    nodes: usize,
    runs_per_owner: usize,
) -> (Vec<StripePart>, Vec<Run>) {
    let new_group = |owner: usize| Group {
        owner: owner as u16,
        slots: 0,
        replicas: Vec::new(),
    };
    let owned_slots = || {
        let owners = owners
            .iter()
            .take(SLOT_COUNT)
            .map(|owner| usize::from(*owner));
        owners.enumerate().filter(|(_, owner)| *owner < nodes)
    };
    let mut owned = vec![0; nodes];
    for (_, owner) in owned_slots() {
        owned[owner] += 1;
    }

    let mut parts: Vec<StripePart> = Vec::new();
    let mut passed = vec![0; nodes];
    for (slot, owner) in owned_slots() {
        let run = owner * runs_per_owner + passed[owner] * runs_per_owner / owned[owner];
        let present = present.get(slot).map_or([NO_OWNER; _], |present| *present);
        let is_continued = parts.last().is_some_and(|last| {
            let end = last.start + last.group.slots as usize;
            (end, last.run, last.present) == (slot, run, present)
        });
        if !is_continued || slot.is_multiple_of(STRIPE_SLOTS as usize) {
            parts.push(StripePart {
                group: new_group(owner),
                start: slot,
                run,
                position: (((passed[owner] as u64) << u32::BITS) / owned[owner] as u64) as u32,
                present,
            });
        }
        if let Some(part) = parts.last_mut() {
            part.group.slots += 1;
        }
        passed[owner] += 1;
    }
    // In this order, the slots of all owners fill the nodes evenly.
    parts.cold_sort_by_key(|part| part.position);

    let new_run = |run: usize| Run {
        group: new_group(run / runs_per_owner),
        present: BTreeMap::new(),
    };
    let mut runs: Vec<Run> = (0..nodes * runs_per_owner).map(new_run).collect();
    for part in &parts {
        let run = &mut runs[part.run];
        run.group.slots += part.group.slots;
        for replica in part.present {
            if usize::from(replica) < nodes {
                *run.present.entry(replica).or_default() += part.group.slots;
            }
        }
    }
    (parts, runs)
}

/// The nodes among which one pass over the parts chooses replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The present replicas of a part that has no surplus, and so no choice.
    OnlyPresent,
    Present,
    PresentWithRoom,
    /// The partners of its run that have room.
    Partner,
    Any,
}

/// Possible replica of a part. The preferred one is the least.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Choice {
    /// Whether the part would exceed the limit or the memory of the node.
    is_full: bool,
    is_outside_run: bool,
    is_new: bool,
    is_no_partner: bool,
    distance: usize,
    index: u16,
}

/// What is wrong with a placement. The better one is the lesser.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// Copies beyond the limits of the nodes.
    overload: u32,
    /// Copies beyond those that an owner would have if each of its partners had one run.
    scattered: u32,
}

#[derive(Clone)]
struct DraftPlacement<'a> {
    parts: Vec<StripePart>,
    loads: Loads,
    runs: &'a [Run],
    runs_per_owner: usize,
}

impl DraftPlacement<'_> {
    /// Chooses the missing replicas of all parts from each source in turn.
    fn filled_from(&self, sources: &[Source]) -> Self {
        let mut filled = self.clone();
        for source in sources {
            for at in 0..filled.parts.len() {
                while filled.parts[at].group.replicas.len() < filled.loads.count
                    && let Some(choice) = filled.best_choice(&filled.parts[at], *source)
                {
                    filled.loads.add(&mut filled.parts[at].group, choice.index);
                }
            }
        }
        filled
    }

    fn best_choice(&self, part: &StripePart, source: Source) -> Option<Choice> {
        let owner = part.group.owner;
        let partners = &self.runs[part.run].group.replicas;
        let has_surplus = || {
            let present = part.present.iter().filter(|index| **index != NO_OWNER);
            present.count() > self.loads.count
        };
        let nodes = match source {
            Source::OnlyPresent if has_surplus() => return None,
            Source::OnlyPresent | Source::Present | Source::PresentWithRoom => {
                part.present.to_vec()
            }
            Source::Partner => partners.clone(),
            Source::Any => self.loads.indices().collect(),
        };

        let choice = |index: u16| {
            let is_new = !part.present.contains(&index);
            let is_partner = |run: &Run| run.group.replicas.contains(&index);
            Choice {
                is_full: self.loads.room(index) < part.group.slots
                    || is_new && self.loads.nodes[usize::from(index)].is_out_of_memory,
                is_outside_run: !partners.contains(&index),
                is_new,
                is_no_partner: !self.runs_of(owner).iter().any(is_partner),
                distance: self.loads.distance(owner, 1, index),
                index,
            }
        };
        let may_join = self.loads.may_join(&part.group);
        let possible = nodes.into_iter().filter(|index| may_join(*index));
        let best = possible.map(choice).min()?;

        let needs_room = matches!(source, Source::PresentWithRoom | Source::Partner);
        (!needs_room || !best.is_full).then_some(best)
    }

    fn runs_of(&self, owner: u16) -> &[Run] {
        &self.runs[usize::from(owner) * self.runs_per_owner..][..self.runs_per_owner]
    }

    fn cost(&self) -> Cost {
        let mut copies = vec![BTreeMap::<u16, u32>::new(); self.loads.nodes.len()];
        for StripePart { group, .. } in &self.parts {
            for replica in &group.replicas {
                *copies[usize::from(group.owner)]
                    .entry(*replica)
                    .or_default() += group.slots;
            }
        }

        let mut scattered = 0;
        for (owner, copies) in (0..).zip(copies) {
            let run_slots = self.runs_of(owner)[0].group.slots + STRIPE_SLOTS;
            let mut copies = Vec::from_iter(copies.into_values());
            copies.cold_sort();
            for (rank, slots) in copies.into_iter().rev().enumerate() {
                let is_partner = rank < self.runs_per_owner * self.loads.count;
                scattered += slots.saturating_sub(if is_partner { run_slots } else { 0 });
            }
        }

        let nodes = self.loads.nodes.iter();
        Cost {
            overload: nodes.map(|node| node.load.saturating_sub(node.limit)).sum(),
            scattered,
        }
    }

    fn by_slot(self) -> Vec<[u16; REPLICAS_MAX]> {
        let mut placed = vec![[NO_OWNER; REPLICAS_MAX]; SLOT_COUNT];
        for StripePart {
            mut group, start, ..
        } in self.parts
        {
            group.replicas.resize(REPLICAS_MAX, NO_OWNER);
            group.replicas.cold_sort();
            for slot in &mut placed[start..][..group.slots as usize] {
                slot.copy_from_slice(&group.replicas);
            }
        }
        placed
    }
}
