//! Chooses the partners of each run.
//!
//! A run keeps the nodes that have most of its slots, as far as they have room. One that still
//! lacks a partner takes a node with room, or else the partner of another run, which takes a node
//! with room in its place. That exchange is how a new node enters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::loads::{Group, Loads};
use larder_base::sort::ColdSort;

/// The present copies of a run count in such fractions of its slots. Smaller differences come
/// from the borders of the runs, and decide nothing.
const FRACTIONS: u32 = 4;

/// A half of an owner's slots, or all of them.
pub(super) struct Run {
    /// Its replicas are the partners.
    pub(super) group: Group,
    /// The number of its slots of which each node is a replica now.
    pub(super) present: BTreeMap<u16, u32>,
}

/// Gives partners to the runs, which are in the order of their owners.
pub(super) fn choose(runs: &mut [Run], runs_per_owner: usize, loads: Loads) {
    let mut search = Search {
        runs,
        runs_per_owner,
        loads,
    };
    search.keep_present();

    for run in 0..search.runs.len() {
        while search.lacks_partner(run)
            && let Some(node) = search.best_node(run)
        {
            if search.suits(run, node) || !search.exchange(run) {
                search.loads.add(&mut search.runs[run].group, node);
            }
        }
    }
}

struct Search<'a> {
    runs: &'a mut [Run],
    runs_per_owner: usize,
    loads: Loads,
}

/// A run takes the partner of another one, which takes a node with room. The best is the least.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Exchange {
    /// It comes first, so that a node which returns gets the runs whose outdated copies it has.
    detour: usize,
    /// The [copies](Search::copies) that it gives up, minus those that it finds.
    lost_copies: i32,
    giver: usize,
    given: u16,
    replacement: u16,
}

impl Search<'_> {
    fn lacks_partner(&self, run: usize) -> bool {
        let group = &self.runs[run].group;
        group.slots > 0 && group.replicas.len() < self.loads.count
    }

    /// The part of a run of which a node is a replica now, from 0 to [`FRACTIONS`].
    fn copies(&self, run: usize, node: u16) -> i32 {
        let Run { group, present } = &self.runs[run];
        let slots = present.get(&node).copied().unwrap_or(0);
        ((slots * FRACTIONS + group.slots / 2) / group.slots).cast_signed()
    }

    /// How far a node lies behind the one that the run has in a new cluster. There, the runs of an
    /// owner take the nodes that follow it.
    fn detour(&self, run: usize, node: u16) -> usize {
        let ahead = 1 + run % self.runs_per_owner * self.loads.count;
        self.loads.distance(self.runs[run].group.owner, ahead, node)
    }

    /// Whether a node has room for at least half of a run. Nodes differ in size, and the rest
    /// goes to others.
    fn fits(&self, run: usize, node: u16) -> bool {
        2 * self.loads.room(node) >= self.runs[run].group.slots
    }

    /// Whether a node is a partner of the run's owner already.
    fn is_taken(&self, run: usize, node: u16) -> bool {
        let siblings = &self.runs[run - run % self.runs_per_owner..][..self.runs_per_owner];
        siblings
            .iter()
            .any(|run| run.group.replicas.contains(&node))
    }

    fn suits(&self, run: usize, node: u16) -> bool {
        self.fits(run, node)
            && !self.is_taken(run, node)
            && self.loads.may_join(&self.runs[run].group)(node)
    }

    fn keep_present(&mut self) {
        let mut pairs = Vec::new();
        for (run, Run { present, .. }) in self.runs.iter().enumerate() {
            pairs.extend(present.keys().map(|node| (run, *node)));
        }
        pairs.retain(|&(run, node)| self.copies(run, node) > 0);
        pairs.cold_sort_by_key(|&(run, node)| {
            (Reverse(self.copies(run, node)), self.detour(run, node))
        });

        for (run, node) in pairs {
            if self.lacks_partner(run) && self.suits(run, node) {
                self.loads.add(&mut self.runs[run].group, node);
            }
        }
    }

    /// `None` if the cluster is too small for a further replica.
    fn best_node(&self, run: usize) -> Option<u16> {
        let may_join = self.loads.may_join(&self.runs[run].group);
        let possible = self.loads.indices().filter(|node| may_join(*node));
        possible.min_by_key(|&node| {
            (
                !self.fits(run, node),
                self.is_taken(run, node),
                Reverse(self.copies(run, node)),
                self.detour(run, node),
            )
        })
    }

    /// Gives a run a partner by the best exchange. Returns false if there is none.
    fn exchange(&mut self, run: usize) -> bool {
        let has_room = |node: &u16| self.fits(run, *node);
        let replacements: Vec<u16> = self.loads.indices().filter(has_room).collect();

        let mut exchanges = Vec::new();
        for giver in 0..self.runs.len() {
            for given in self.runs[giver].group.replicas.clone() {
                self.loads.remove(&mut self.runs[giver].group, given);
                if self.runs[giver].group.owner != self.runs[run].group.owner
                    && self.suits(run, given)
                {
                    let suits = |node: &&u16| **node != given && self.suits(giver, **node);
                    let exchange = |&replacement: &u16| Exchange {
                        lost_copies: self.copies(giver, given)
                            - self.copies(giver, replacement)
                            - self.copies(run, given),
                        detour: self.detour(giver, replacement) + self.detour(run, given),
                        giver,
                        given,
                        replacement,
                    };
                    exchanges.extend(replacements.iter().filter(suits).map(exchange).min());
                }
                self.loads.add(&mut self.runs[giver].group, given);
            }
        }

        let Some(best) = exchanges.into_iter().min() else {
            return false;
        };
        let giver = &mut self.runs[best.giver].group;
        self.loads.remove(giver, best.given);
        self.loads.add(giver, best.replacement);
        self.loads.add(&mut self.runs[run].group, best.given);
        true
    }
}
