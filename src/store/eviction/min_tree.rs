//! A tournament tree: an array of ranks that knows its least one. A change takes O(log n).

/// The place of an entry in the order of eviction: the lowest goes first.
pub(crate) type Rank = u64;

/// Bits of an index, which suffice for the slabs of an arena.
const INDEX_BITS: u32 = 20;
/// Stands for no entry, and is higher than any rank.
pub(crate) const NO_RANK: Rank = u64::MAX >> INDEX_BITS;

/// A rank for each index; see the module.
#[derive(Debug, Default)]
pub(super) struct MinTree {
    /// Each has a rank above an index. The second half are the leaves. Any other node `n` from 1 on
    /// is the lesser of the nodes `2n` and `2n + 1`.
    nodes: Box<[u64]>,
}

impl MinTree {
    /// Number of indexes.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.nodes.len() / 2
    }

    /// Heap memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.nodes)
    }

    /// Adds indexes with [`NO_RANK`], until there are `len`.
    pub(super) fn grow(&mut self, len: usize) {
        let mut nodes = vec![u64::MAX; 2 * len];
        nodes[len..][..self.len()].copy_from_slice(&self.nodes[self.len()..]);
        for node in (1..len).rev() {
            nodes[node] = nodes[2 * node].min(nodes[2 * node + 1]);
        }
        self.nodes = nodes.into();
    }

    #[inline]
    pub(super) fn least_rank(&self) -> Rank {
        self.nodes.get(1).map_or(NO_RANK, |root| root >> INDEX_BITS)
    }

    /// The first index with the least rank, which must not be [`NO_RANK`].
    #[inline]
    pub(super) fn least_index(&self) -> usize {
        (self.nodes[1] % (1 << INDEX_BITS)) as usize
    }

    /// The rank at an index; [`NO_RANK`] beyond the end.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Rank {
        self.nodes
            .get(self.len() + index)
            .map_or(NO_RANK, |leaf| leaf >> INDEX_BITS)
    }

    pub(super) fn set(&mut self, index: usize, rank: Rank) {
        let mut node = self.len() + index;
        let mut least = rank << INDEX_BITS | index as u64;
        // Above a node that stays, all others stay, too.
        while std::mem::replace(&mut self.nodes[node], least) != least && node > 1 {
            least = least.min(self.nodes[node ^ 1]);
            node /= 2;
        }
    }
}
