//! Ordered map by stream ID, for keys that are mostly added at the end and removed at the start.
//!
//! The elements lie in sorted chunks of bounded length. Unlike a tree, the map wastes no memory
//! when filled from one end, and its exact size is known.
//!
//! Invariants: no chunk is empty or longer than `CHUNK_MAX`; IDs ascend throughout. A change moves
//! the elements of at most two chunks, and sometimes the handles of the chunks on the nearer side.

use crate::memory::size_class::size_class;
use crate::value::relocator::{Paused, Relocator};
use crate::value::stream::id::StreamId;
use std::collections::VecDeque;
use std::fmt;

/// Most elements of a chunk.
const CHUNK_MAX: usize = 128;
/// A chunk this short merges with a neighbour if both together fill at most half a chunk.
const CHUNK_SPARSE: usize = CHUNK_MAX / 4;

/// Position of an element. Valid until the map changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdMapPosition {
    chunk: usize,
    at: usize,
}

/// Ordered map from [`StreamId`] to `V`.
pub(crate) struct IdMap<V> {
    chunks: VecDeque<Vec<(StreamId, V)>>,
    len: usize,
    /// Heap memory of the chunks.
    chunks_bytes: usize,
}

impl<V: fmt::Debug> fmt::Debug for IdMap<V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

impl<V> Default for IdMap<V> {
    /// Creates an empty map without allocating.
    fn default() -> Self {
        Self {
            chunks: VecDeque::new(),
            len: 0,
            chunks_bytes: 0,
        }
    }
}

impl<V: Clone> Clone for IdMap<V> {
    fn clone(&self) -> Self {
        let chunks = self.chunks.clone();
        let chunks_bytes = chunks.iter().map(chunk_bytes).sum();
        Self {
            chunks,
            len: self.len,
            chunks_bytes,
        }
    }
}

fn chunk_bytes<T>(chunk: &Vec<T>) -> usize {
    size_class(chunk.capacity() * size_of::<T>())
}

impl<V> IdMap<V> {
    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no elements.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Heap memory, without what the values own. O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        self.chunks_bytes + size_class(self.chunks.capacity() * size_of::<Vec<(StreamId, V)>>())
    }

    /// Position of `id`, or where it would be inserted, which may be the end of a chunk.
    fn find(&self, id: StreamId) -> Result<IdMapPosition, IdMapPosition> {
        let starts_before =
            |chunk: &Vec<(StreamId, V)>| chunk.first().is_some_and(|(first, _)| *first <= id);
        let behind = match self.chunks.back() {
            // New IDs usually belong to the end.
            Some(last) if starts_before(last) => self.chunks.len(),
            _ => self.chunks.partition_point(starts_before),
        };
        let chunk = behind.saturating_sub(1);
        let found = self.chunks.get(chunk).map_or(Err(0), |elements| {
            elements.binary_search_by(|(known, _)| known.cmp(&id))
        });
        found
            .map(|at| IdMapPosition { chunk, at })
            .map_err(|at| IdMapPosition { chunk, at })
    }

    pub(crate) fn get(&self, id: StreamId) -> Option<&V> {
        self.find(id)
            .ok()
            .and_then(|position| self.at(position))
            .map(|(_, value)| value)
    }

    /// The value of `id`, for writing.
    pub(crate) fn get_mut(&mut self, id: StreamId) -> Option<&mut V> {
        let position = self.find(id).ok()?;
        self.at_mut(position).map(|(_, value)| value)
    }

    /// All values, for writing.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    /// The element at a position.
    pub(crate) fn at(&self, position: IdMapPosition) -> Option<(StreamId, &V)> {
        self.chunks
            .get(position.chunk)?
            .get(position.at)
            .map(|(id, value)| (*id, value))
    }

    /// The element at a position, with its value for writing.
    pub(crate) fn at_mut(&mut self, position: IdMapPosition) -> Option<(StreamId, &mut V)> {
        self.chunks
            .get_mut(position.chunk)?
            .get_mut(position.at)
            .map(|(id, value)| (*id, value))
    }

    /// Position of the first element.
    pub(crate) fn first(&self) -> Option<IdMapPosition> {
        (!self.is_empty()).then_some(IdMapPosition { chunk: 0, at: 0 })
    }

    /// Position of the last element.
    pub(crate) fn last(&self) -> Option<IdMapPosition> {
        let chunk = self.chunks.len().checked_sub(1)?;
        let at = self.chunks.get(chunk)?.len().checked_sub(1)?;
        Some(IdMapPosition { chunk, at })
    }

    /// Position of the next element.
    pub(crate) fn next(&self, position: IdMapPosition) -> Option<IdMapPosition> {
        let at = position.at + 1;
        if at < self.chunks.get(position.chunk)?.len() {
            return Some(IdMapPosition { at, ..position });
        }
        (position.chunk + 1 < self.chunks.len()).then_some(IdMapPosition {
            chunk: position.chunk + 1,
            at: 0,
        })
    }

    /// Position of the previous element.
    pub(crate) fn previous(&self, position: IdMapPosition) -> Option<IdMapPosition> {
        if let Some(at) = position.at.checked_sub(1) {
            return Some(IdMapPosition { at, ..position });
        }
        let chunk = position.chunk.checked_sub(1)?;
        let at = self.chunks.get(chunk)?.len().checked_sub(1)?;
        Some(IdMapPosition { chunk, at })
    }

    /// Position of the greatest ID not greater than `id`.
    pub(crate) fn floor(&self, id: StreamId) -> Option<IdMapPosition> {
        match self.find(id) {
            Ok(position) => Some(position),
            Err(position) => self.previous(position),
        }
    }

    /// Position of the smallest ID not less than `id`.
    fn ceiling(&self, id: StreamId) -> Option<IdMapPosition> {
        match self.find(id) {
            Ok(position) => Some(position),
            Err(position) if self.at(position).is_some() => Some(position),
            Err(position) => self.next(position),
        }
    }

    /// The elements from `start` on, ascending.
    pub(crate) fn iter_from(&self, start: StreamId) -> impl Iterator<Item = (StreamId, &V)> {
        let mut next = self.ceiling(start);
        std::iter::from_fn(move || {
            let position = next?;
            next = self.next(position);
            self.at(position)
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (StreamId, &V)> {
        self.chunks.iter().flatten().map(|(id, value)| (*id, value))
    }

    /// Inserts or replaces the value of `id`. Returns the previous value.
    pub(crate) fn insert(&mut self, id: StreamId, value: V) -> Option<V> {
        let IdMapPosition { chunk, at } = match self.find(id) {
            Ok(position) => {
                return self
                    .at_mut(position)
                    .map(|(_, present)| std::mem::replace(present, value));
            }
            Err(position) => position,
        };
        self.len += 1;
        let (chunk, at) = self.split_if_full(chunk, at);
        if let Some(elements) = self.chunks.get_mut(chunk) {
            elements.insert(at, (id, value));
        }
        None
    }

    /// Prepares the insertion of an element at a position. Returns the position after a possible
    /// split.
    fn split_if_full(&mut self, chunk: usize, at: usize) -> (usize, usize) {
        let at_the_end = chunk + 1 >= self.chunks.len();
        let Some(elements) = self.chunks.get_mut(chunk) else {
            return self.add_chunk(chunk, Vec::with_capacity(1));
        };
        let len = elements.len();
        if len < CHUNK_MAX {
            let before_bytes = chunk_bytes(elements);
            if len == elements.capacity() {
                elements.reserve_exact(len.min(CHUNK_MAX - len));
            }
            self.chunks_bytes = self.chunks_bytes - before_bytes + chunk_bytes(elements);
            return (chunk, at);
        }
        if at == len && at_the_end {
            return self.add_chunk(chunk + 1, Vec::with_capacity(1));
        }
        let half = CHUNK_MAX / 2;
        let mut behind = Vec::with_capacity(CHUNK_MAX);
        behind.extend(elements.drain(half..));
        self.add_chunk(chunk + 1, behind);
        if at <= half {
            (chunk, at)
        } else {
            (chunk + 1, at - half)
        }
    }

    fn add_chunk(&mut self, chunk: usize, elements: Vec<(StreamId, V)>) -> (usize, usize) {
        self.chunks_bytes += chunk_bytes(&elements);
        if self.chunks.len() == self.chunks.capacity() {
            self.chunks.reserve_exact(self.chunks.len().max(1));
        }
        self.chunks.insert(chunk, elements);
        (chunk, 0)
    }

    /// Removes `id` and returns its value.
    pub(crate) fn remove(&mut self, id: StreamId) -> Option<V> {
        let position = self.find(id).ok()?;
        self.remove_at(position).map(|(_, value)| value)
    }

    /// Removes and returns the first element.
    pub(crate) fn pop_first(&mut self) -> Option<(StreamId, V)> {
        self.remove_at(self.first()?)
    }

    fn remove_at(&mut self, position: IdMapPosition) -> Option<(StreamId, V)> {
        let elements = self.chunks.get_mut(position.chunk)?;
        let removed = elements.remove(position.at);
        self.len -= 1;
        if elements.len() <= CHUNK_SPARSE {
            self.rebalance(position.chunk);
        }
        Some(removed)
    }

    /// Restores the invariants after a removal: drops an empty chunk, merges a sparse one with a
    /// neighbour, or shrinks it.
    fn rebalance(&mut self, chunk: usize) {
        let len_of = |chunk: Option<usize>| {
            chunk
                .and_then(|chunk| self.chunks.get(chunk))
                .map_or(usize::MAX, Vec::len)
        };
        let len = len_of(Some(chunk));
        let fits = |other: usize| other.saturating_add(len) <= CHUNK_MAX / 2;
        if len == 0 {
            self.drop_chunk(chunk);
            if self.chunks.is_empty() {
                self.chunks = VecDeque::new();
            }
        } else if fits(len_of(Some(chunk + 1))) {
            self.join(chunk);
        } else if let Some(before) = chunk.checked_sub(1)
            && fits(len_of(Some(before)))
        {
            self.join(before);
        } else if let Some(elements) = self.chunks.get_mut(chunk)
            && elements.capacity() >= len * 4
        {
            self.chunks_bytes -= chunk_bytes(elements);
            elements.shrink_to(len * 2);
            self.chunks_bytes += chunk_bytes(elements);
        }
    }

    /// Merges a chunk with the next one.
    fn join(&mut self, chunk: usize) {
        let Some(mut behind) = self.drop_chunk(chunk + 1) else {
            return;
        };
        if let Some(elements) = self.chunks.get_mut(chunk) {
            self.chunks_bytes -= chunk_bytes(elements);
            elements.reserve_exact(behind.len());
            elements.append(&mut behind);
            self.chunks_bytes += chunk_bytes(elements);
        }
    }

    fn drop_chunk(&mut self, chunk: usize) -> Option<Vec<(StreamId, V)>> {
        let elements = self.chunks.remove(chunk)?;
        self.chunks_bytes -= chunk_bytes(&elements);
        Some(elements)
    }

    /// Moves the allocations to new memory. `visit` moves those of an element.
    pub(crate) fn relocate(
        &mut self,
        relocator: &mut Relocator<'_>,
        visit: impl Fn(&mut V, &mut Relocator<'_>),
    ) -> Result<(), Paused> {
        relocator.deque(&mut self.chunks);
        relocator.each(self.chunks.len(), |relocator, at| {
            relocator.items(&mut self.chunks[at], |(_, value), relocator| {
                visit(value, relocator)
            })
        })
    }

    /// Recounts all sums and checks the order.
    #[cfg(test)]
    pub(crate) fn validate(&self) {
        assert!(
            self.chunks
                .iter()
                .all(|chunk| (1..=CHUNK_MAX).contains(&chunk.len()))
        );
        assert_eq!(self.chunks.iter().map(Vec::len).sum::<usize>(), self.len);
        assert_eq!(
            self.chunks.iter().map(chunk_bytes).sum::<usize>(),
            self.chunks_bytes
        );
        assert!(self.chunks.iter().flatten().is_sorted_by(|a, b| a.0 < b.0));
    }
}

#[cfg(test)]
mod tests {
    use super::IdMap;
    use crate::value::stream::id::StreamId;
    use larder_base::rng::Rng;
    use std::collections::BTreeMap;

    /// Inserts at the end or anywhere, removes at the start or anywhere; `range` is the number of
    /// distinct IDs.
    fn run(seed: u64, range: u64, steps: usize) {
        let mut rng = Rng::seeded(seed);
        let mut map = IdMap::default();
        let mut model = BTreeMap::new();
        let mut last = 0;
        for step in 0..steps {
            let id = StreamId::new(rng.below(range), 0);
            // The map alternately grows and shrinks.
            let grows = (step / 1000) % 2 == 0;
            match rng.below(if grows { 4 } else { 8 }) {
                0 => {
                    last += 1;
                    let id = StreamId::new(range + last, 0);
                    assert_eq!(map.insert(id, step), model.insert(id, step));
                }
                1 | 2 => assert_eq!(map.insert(id, step), model.insert(id, step)),
                3 => assert_eq!(map.remove(id), model.remove(&id)),
                4 | 5 => assert_eq!(map.pop_first(), model.pop_first()),
                _ => {
                    let some = model.range(id..).next().map(|(id, _)| *id);
                    assert_eq!(
                        some.and_then(|some| map.remove(some)),
                        some.and_then(|id| model.remove(&id))
                    );
                }
            }
            let at = |position: Option<_>| {
                position
                    .and_then(|position| map.at(position))
                    .map(|(id, value)| (id, *value))
            };
            let in_model =
                |found: Option<(&StreamId, &usize)>| found.map(|(id, value)| (*id, *value));
            assert_eq!(map.get(id), model.get(&id));
            assert_eq!(at(map.floor(id)), in_model(model.range(..=id).next_back()));
            assert_eq!(at(map.ceiling(id)), in_model(model.range(id..).next()));
            assert_eq!(at(map.last()), in_model(model.last_key_value()));
            if step % 64 == 0 {
                map.validate();
                map.clone().validate();
                let all: Vec<_> = map.iter_from(id).map(|(id, value)| (id, *value)).collect();
                let expected: Vec<_> = model.range(id..).map(|(id, value)| (*id, *value)).collect();
                assert_eq!(all, expected, "seed {seed} step {step}");
                let backward =
                    std::iter::successors(map.last(), |position| map.previous(*position)).count();
                assert_eq!((backward, map.iter().count()), (model.len(), map.len()));
            }
        }
        while map.pop_first().is_some() {}
        assert_eq!((map.heap_bytes(), map.is_empty()), (0, true));
    }

    #[test]
    fn random_operations_match_a_btree_map() {
        for (seed, range) in [(1, 40), (2, 3000), (3, 1 << 40)] {
            run(seed, range, 8000);
        }
    }

    #[test]
    fn filling_from_one_end_wastes_no_memory() {
        let mut map = IdMap::default();
        for ms in 0..100_000 {
            map.insert(StreamId::new(ms, 0), ());
        }
        assert!(map.heap_bytes() < 100_000 * 17, "{}", map.heap_bytes());
        for ms in 0..99_000 {
            map.remove(StreamId::new(ms, 0));
        }
        map.validate();
        assert!(
            map.heap_bytes() < 1000 * 17 + 2 * 32 * 800,
            "{}",
            map.heap_bytes()
        );
    }
}
