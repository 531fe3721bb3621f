//! The reports of one queue in all shards, as a tournament tree that threads share without a lock.
//!
//! A leaf is the report of a shard. Each other node has the lower bound and the summed size of its
//! two children. So the search reads one path instead of all shards. A change climbs only as far as
//! it matters: while other shards have the same bound, that is a level or two.
//!
//! Several threads may write one node, and the last of them may have read outdated children. So a
//! writer reads the children again afterwards, until the node agrees with them. All accesses are
//! sequentially consistent, which makes sure that either it or the child's writer sees the other.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use super::queue::{LAST_RANK, NO_RANK, Rank};
use crate::entry::Queue;
use larder_base::limits::DATABASES_MAX;
use larder_base::rng::Rng;

/// A node's size may be off by the true one divided by this, which saves writes to shared memory.
const SIZE_ERROR_DIVISOR: usize = 128;
const ROOT: usize = 1;
/// The queues that have reports.
pub(super) const QUEUES: [Queue; 2] = [Queue::Small, Queue::Main];

/// The place of a queue in [`QUEUES`].
#[inline]
pub(super) fn place(queue: Queue) -> usize {
    usize::from(queue == Queue::Main)
}

/// One queue in a database, in a shard, or in several shards.
#[derive(Clone, Copy, Debug)]
pub(super) struct Report {
    /// No entry has a lower rank.
    pub(super) bound: Rank,
    /// It is 0 only if the bound is [`NO_RANK`].
    pub(super) bytes: usize,
}

impl Report {
    pub(super) const EMPTY: Self = Self {
        bound: NO_RANK,
        bytes: 0,
    };

    /// The report of both queues together.
    #[inline]
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            bound: self.bound.min(other.bound),
            bytes: self.bytes + other.bytes,
        }
    }
}

/// For each queue, the reports of a shard's databases by their index. Together they are its leaf.
#[derive(Debug)]
pub(crate) struct DbReports(pub(super) [[Report; DATABASES_MAX]; QUEUES.len()]);

impl Default for DbReports {
    fn default() -> Self {
        Self([[Report::EMPTY; DATABASES_MAX]; QUEUES.len()])
    }
}

impl DbReports {
    #[inline]
    pub(super) fn of(&self, queue: Queue) -> &[Report; DATABASES_MAX] {
        &self.0[place(queue)]
    }
}

/// The shard or the database to evict from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Choice {
    /// The number of the shard, or the index of the database.
    pub(super) index: usize,
    /// The rank at which another one is next; [`NO_RANK`] after a random choice.
    pub(super) rank_max: Rank,
}

#[derive(Debug)]
struct Node {
    bound: AtomicU64,
    bytes: AtomicUsize,
}

impl Node {
    #[inline]
    fn load(&self) -> Report {
        Report {
            bound: self.bound.load(SeqCst),
            bytes: self.bytes.load(SeqCst),
        }
    }

    /// Returns whether the node has changed.
    #[inline]
    fn store(&self, new: Report) -> bool {
        let old = self.load();
        let has_new_bound = old.bound != new.bound;
        if has_new_bound {
            self.bound.store(new.bound, SeqCst);
        }

        let has_new_size = old.bytes.abs_diff(new.bytes) > new.bytes / SIZE_ERROR_DIVISOR;
        if has_new_size {
            self.bytes.store(new.bytes, SeqCst);
        }
        has_new_bound || has_new_size
    }
}

/// A report for each shard; see the module.
#[derive(Debug)]
pub(super) struct ReportTree {
    /// The second half are the leaves, whose number is a power of two. The children of node `n` are
    /// `2n` and `2n + 1`.
    nodes: Box<[Node]>,
}

impl ReportTree {
    pub(super) fn new(shards: usize) -> Self {
        let empty = |_| Node {
            bound: NO_RANK.into(),
            bytes: 0.into(),
        };
        Self {
            nodes: (0..2 * shards.next_power_of_two()).map(empty).collect(),
        }
    }

    #[inline]
    fn leaves(&self) -> usize {
        self.nodes.len() / 2
    }

    #[inline]
    pub(super) fn of_shard(&self, shard: usize) -> Report {
        self.nodes[self.leaves() + shard].load()
    }

    #[inline]
    pub(super) fn of_all(&self) -> Report {
        self.nodes[ROOT].load()
    }

    /// Changes the report of a shard. The caller must hold the shard's lock.
    #[inline]
    pub(super) fn set(&self, shard: usize, report: Report) {
        let mut node = self.leaves() + shard;
        let mut has_changed = self.nodes[node].store(report);
        while has_changed && node > ROOT {
            node /= 2;
            has_changed = self.refresh(node);
        }
    }

    /// Makes a node agree with its children, and returns whether that has changed it. It writes
    /// again only if another thread has written meanwhile.
    #[inline]
    fn refresh(&self, node: usize) -> bool {
        let children = &self.nodes[2 * node..][..2];
        let mut has_changed = false;
        while self.nodes[node].store(children[0].load().merge(children[1].load())) {
            has_changed = true;
        }
        has_changed
    }

    /// The shard with the lowest bound; `None` if all are empty. Among equal ones it is `own`, or
    /// else the nearest to it in the tree. So the writers of different shards spread over them.
    #[inline]
    pub(super) fn lowest(&self, own: usize) -> Option<Choice> {
        let bound = |node: usize| self.nodes[node].bound.load(SeqCst);
        let levels = self.leaves().trailing_zeros();

        // This repeats only if another thread has changed a report meanwhile.
        while bound(ROOT) != NO_RANK {
            let mut node = ROOT;
            let mut rank_max = NO_RANK;
            for level in (0..levels).rev() {
                let near = 2 * node + (own >> level & 1);
                let far = near ^ 1;
                let near_bound = bound(near);
                let far_bound = bound(far);
                node = if near_bound <= far_bound { near } else { far };
                rank_max = rank_max.min(near_bound.max(far_bound));
            }
            if bound(node) <= rank_max.min(LAST_RANK) {
                let index = node - self.leaves();
                return Some(Choice { index, rank_max });
            }

            // A change has not reached the top yet. Its thread may be preempted, so this one helps.
            for level in 1..=levels {
                self.refresh(node >> level);
            }
        }
        None
    }

    /// A random shard, with a probability in proportion to its size; `None` if all are empty.
    pub(super) fn draw(&self, rng: &mut Rng) -> Option<Choice> {
        let bytes = |node: usize| self.nodes[node].bytes.load(SeqCst) as u64;
        let mut node = ROOT;
        while node < self.leaves() {
            let left = bytes(2 * node);
            let right = bytes(2 * node + 1);
            node = 2 * node + usize::from(rng.below(left + right) >= left);
        }

        // Another thread may have emptied the shard on the way down.
        if bytes(node) == 0 {
            return self.lowest(0);
        }
        Some(Choice {
            index: node - self.leaves(),
            rank_max: NO_RANK,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Choice, NO_RANK, Report, ReportTree};
    use larder_base::rng::Rng;

    fn report(bound: u64) -> Report {
        Report { bound, bytes: 100 }
    }

    #[test]
    fn the_lowest_shard_is_due_up_to_the_bound_of_the_next() {
        let mut rng = Rng::seeded(1);
        for shards in [1, 2, 19, 128] {
            let tree = ReportTree::new(shards);
            let mut bounds = vec![NO_RANK; shards];
            assert_eq!(tree.lowest(0), None);

            for _ in 0..2000 {
                let shard = rng.below(shards as u64) as usize;
                bounds[shard] = rng.below(200);
                tree.set(shard, report(bounds[shard]));

                let mut sorted = bounds.clone();
                sorted.sort_unstable();
                let choice = tree.lowest(shard).expect("a shard has entries");
                assert_eq!(bounds[choice.index], sorted[0]);
                assert_eq!(choice.rank_max, sorted.get(1).copied().unwrap_or(NO_RANK));
            }
        }
    }

    #[test]
    fn writers_spread_evenly_over_the_shards_with_the_lowest_bound() {
        let tree = ReportTree::new(128);
        for shard in 0..128 {
            tree.set(shard, report(if shard % 8 == 3 { 1 } else { 2 }));
        }
        for own in 0..128 {
            let index = own / 8 * 8 + 3;
            assert_eq!(tree.lowest(own), Some(Choice { index, rank_max: 1 }));
        }
    }

    #[test]
    fn the_search_completes_a_change_whose_thread_has_stopped() {
        let tree = ReportTree::new(19);
        tree.set(17, report(1));
        tree.set(2, report(2));

        tree.nodes[tree.leaves() + 17].store(Report::EMPTY);
        assert_eq!(tree.lowest(17).map(|choice| choice.index), Some(2));
        tree.nodes[tree.leaves() + 2].store(Report::EMPTY);
        assert_eq!(tree.draw(&mut Rng::seeded(1)), None);
    }

    #[test]
    fn concurrent_changes_all_reach_the_root() {
        let tree = ReportTree::new(4);
        for round in 0..200 {
            std::thread::scope(|scope| {
                for shard in 0..4 {
                    let tree = &tree;
                    scope.spawn(move || {
                        for step in 0..100 {
                            tree.set(shard, report(round + (step * 7 + shard as u64) % 10));
                        }
                    });
                }
            });
            assert_eq!(tree.of_all().bound, round + 3);
        }
    }
}
