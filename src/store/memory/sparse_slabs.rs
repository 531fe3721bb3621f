//! Defragmentation: selects the cells to move out of sparse slabs, so that their memory is released
//! or serves another size class. The arena's owner moves them, because it knows all references.

use super::arena::{Arena, Handle};

/// Size classes of which one search considers a slab, and the slabs that it examines in each.
const CLASSES_SAMPLED: usize = 8;
const SLABS_SAMPLED: usize = 16;
/// Cells that one slice moves at most.
const MOVES_MAX: usize = 64;
/// A burst is the loss of this share of the entries within this time.
const BURST_SHARE: usize = 32;
const BURST_MS: u64 = 1_000;

/// Detects mass removals, such as the purge of migrated slots. Defragmentation pauses during a
/// burst: the remaining entries of a sparse slab are likely to be removed soon, and moving them
/// would be wasted work.
#[derive(Debug, Default)]
pub(crate) struct DeletionBurst {
    since_ms: u64,
    entries: usize,
    was_ongoing: bool,
}

impl DeletionBurst {
    /// Whether a burst is in progress. Must be called regularly; a burst ends one to two seconds
    /// after its last removals.
    pub(crate) fn is_ongoing(&mut self, entries: usize, now_ms: u64) -> bool {
        let falls = entries < self.entries - self.entries / BURST_SHARE;
        if now_ms.abs_diff(self.since_ms) < BURST_MS {
            return falls || self.was_ongoing;
        }
        *self = Self {
            since_ms: now_ms,
            entries,
            was_ongoing: falls,
        };
        falls
    }
}

/// The progress of one arena's defragmentation.
#[derive(Debug, Default)]
pub(crate) struct DefragState {
    /// The used size class after which the next search begins.
    class: usize,
    /// Slab at which the search within a class begins.
    first_slab: usize,
    /// The slab that is being emptied, and the next cell to move.
    source: Option<(usize, usize)>,
    /// This slice reaches the slab's end.
    is_last_slice: bool,
}

impl DefragState {
    /// Fills `moves` with the next cells to move. The owner moves them and then calls
    /// [`DefragState::finish_slice`]. Returns false if no slab is worth emptying.
    pub(crate) fn next_moves(&mut self, arena: &mut Arena, moves: &mut Vec<Handle>) -> bool {
        moves.clear();
        self.is_last_slice = false;
        let Some((slab, from)) = self.source else {
            return self.choose_slab(arena);
        };
        moves.extend(arena.used_cells(slab, from).take(MOVES_MAX));
        self.is_last_slice = moves.len() < MOVES_MAX;
        self.source = Some((slab, moves.last().map_or(from, |handle| handle.cell() + 1)));
        true
    }

    /// Ends a slice. If not all cells could be moved, or at the slab's end, the next slice chooses
    /// another slab.
    pub(crate) fn finish_slice(&mut self, arena: &mut Arena, moved_all: bool) {
        if let Some((slab, _)) = self.source
            && (self.is_last_slice || !moved_all)
        {
            arena.unretire(slab);
            self.source = None;
        }
    }

    /// The slab that is being emptied, which takes no new entries.
    #[cfg(test)]
    pub(crate) fn retired_slab(&self) -> Option<usize> {
        self.source.map(|(slab, _)| slab)
    }

    /// Chooses the sparsest slab from a sample of classes with enough free cells elsewhere.
    fn choose_slab(&mut self, arena: &mut Arena) -> bool {
        let mut best: Option<(usize, usize, usize)> = None;
        let mut examined = 0;
        for _ in 0..arena.used_classes() {
            self.class = (self.class + 1) % arena.used_classes();
            let sparsest = arena.sparsest(self.class, self.first_slab, SLABS_SAMPLED);
            let Some((slab, live, cells)) = sparsest else {
                continue;
            };
            if best.is_none_or(|(_, least, of)| live * of < least * cells) {
                best = Some((slab, live, cells));
            }
            examined += 1;
            if examined == CLASSES_SAMPLED {
                break;
            }
        }
        self.first_slab = self.first_slab.wrapping_add(SLABS_SAMPLED);
        let Some((slab, _, _)) = best else {
            return false;
        };
        arena.retire(slab);
        self.source = Some((slab, 0));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{BURST_MS, DeletionBurst};

    #[test]
    fn a_burst_ends_when_removals_stop() {
        let mut burst = DeletionBurst::default();
        assert!(!burst.is_ongoing(1000, 10 * BURST_MS));
        assert!(
            !burst.is_ongoing(980, 10 * BURST_MS + 1),
            "a few removals are normal"
        );
        assert!(burst.is_ongoing(900, 10 * BURST_MS + 2));
        assert!(burst.is_ongoing(900, 11 * BURST_MS));
        assert!(burst.is_ongoing(900, 12 * BURST_MS - 1));
        assert!(!burst.is_ongoing(900, 12 * BURST_MS));
        assert!(!burst.is_ongoing(1800, 12 * BURST_MS + 1));
        // The clock was set back.
        assert!(!burst.is_ongoing(1800, BURST_MS));
        assert!(burst.is_ongoing(1700, BURST_MS + 1));
    }
}
