//! The expiry index: entry handles ordered by expiration time, at less than four bytes each in a
//! small shard.
//!
//! A sorted directory of small unsorted sets. A set holds all entries whose (expiration, handle)
//! lies between its bound and the next set's bound. The entries themselves store the times, so
//! operations that split or drain a set take a function from handle to expiration. With one TTL for
//! all keys, the usual case, new entries always go to the last set, and the next set begins with a
//! new millisecond. Such writes read no other entry.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use crate::expiry::handle_set::HandleSet;
use crate::memory::arena::Handle;

/// Two neighbouring sets are merged if they hold at most this many handles together.
const MERGE_MAX: usize = 160;
/// Largest size of the last set, which takes handles beyond [`HandleSet::MAX`] until the
/// millisecond changes.
const OVERFLOW_MAX: usize = 2 * HandleSet::MAX;
/// Memory of a directory entry, including the B-tree's free space.
const SET_OVERHEAD_BYTES: usize = 72;

const _: () = assert!(size_of::<(Bound, HandleSet)>() == 48);

type Bound = (u64, Handle);

/// The expiry index of one database in one shard.
#[derive(Debug)]
pub(crate) struct ExpiryIndex {
    /// Sets by their lower bound. The set at (0, 0) always exists.
    sets: BTreeMap<Bound, HandleSet>,
    /// Bound of the last set, so that appending needs no search.
    last: Bound,
    /// Bound of the second set, or [`NO_BOUND`]. Eviction mostly removes the oldest entries, which
    /// so need no search either.
    second: Bound,
    /// No entry expires before this time, so that looking for expired entries usually reads none.
    earliest_ms: u64,
    /// No entry expires after this time.
    latest_ms: u64,
    /// Number of entries inserted for `latest_ms`: an estimate of those for the next millisecond.
    latest_count: usize,
    /// Where the search for the expired entries of own slots continues, as in
    /// [`ExpiryIndex::take_selected`].
    selected_from: Bound,
    len: usize,
    set_bytes: usize,
}

/// The place at which a search among the expired entries continues.
struct Selection {
    from: Bound,
    /// The key in `ExpiryIndex::sets` of the set that contains `from`.
    bound: Bound,
    /// Bound of the following set, if that may have expired entries.
    next: Option<Bound>,
}

/// Result of one step of the search for an expired entry.
pub(crate) enum Search {
    Found(Handle),
    /// The step has found none, but the next one may.
    Continues,
    Ended,
}

/// The bound of the first set.
pub(crate) const FIRST: Bound = (0, Handle::from_bits(0));
const NO_BOUND: Bound = (u64::MAX, Handle::NONE);

impl Default for ExpiryIndex {
    fn default() -> Self {
        let sets = BTreeMap::from([(FIRST, HandleSet::default())]);
        Self {
            sets,
            last: FIRST,
            second: NO_BOUND,
            earliest_ms: u64::MAX,
            latest_ms: 0,
            latest_count: 0,
            selected_from: FIRST,
            len: 0,
            set_bytes: 0,
        }
    }
}

impl ExpiryIndex {
    /// Number of entries with an expiration.
    pub(crate) fn entries(&self) -> usize {
        self.len
    }

    /// No entry expires before this time.
    pub(crate) fn next_ms(&self) -> u64 {
        let first = self.sets.iter().find(|(_, set)| !set.is_empty());
        first.map_or(u64::MAX, |(&(bound_ms, _), _)| {
            bound_ms.max(self.earliest_ms)
        })
    }

    /// Heap memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.set_bytes + (self.sets.len() - 1) * SET_OVERHEAD_BYTES
    }

    /// Adds an entry, which must not be in the index.
    pub(crate) fn insert(
        &mut self,
        expires_at_ms: u64,
        handle: Handle,
        expiry_of: impl Fn(Handle) -> u64,
    ) {
        self.len += 1;
        self.earliest_ms = self.earliest_ms.min(expires_at_ms);

        let key = (expires_at_ms, handle);
        let found = if key >= self.last {
            self.sets
                .last_entry()
                .map(|last| (self.last, last.into_mut()))
        } else {
            self.sets
                .range_mut(..=key)
                .next_back()
                .map(|(&bound, set)| (bound, set))
        };
        let (bound, set) = found.expect("the first set has the lowest bound");

        if expires_at_ms > self.latest_ms {
            self.latest_ms = expires_at_ms;
            let expected = std::mem::replace(&mut self.latest_count, 1);
            // A set that overflows wastes a part of the next size class, so the new one begins in
            // time.
            if !set.is_empty() && set.len() + expected > HandleSet::MAX {
                self.add_set((expires_at_ms, Handle::from_bits(0)), &[handle]);
                return;
            }
        } else if expires_at_ms == self.latest_ms {
            self.latest_count += 1;
        }

        // Within one millisecond, a new bound would need the expirations of all handles: a cache
        // miss for each.
        let len_max = if expires_at_ms == self.latest_ms && bound == self.last {
            OVERFLOW_MAX
        } else {
            HandleSet::MAX
        };
        if set.len() < len_max {
            self.set_bytes += set.push(handle);
            return;
        }

        let mut entries: Vec<Bound> = set.iter().map(|other| (expiry_of(other), other)).collect();
        entries.push(key);
        if bound == self.last {
            // The entry that raised `latest_ms` may be gone.
            self.latest_ms = entries.iter().max().map_or(0, |last| last.0);
        }

        let middle = entries.len() / 2;
        self.split(bound, entries, middle);
    }

    /// Gives a set the `kept` lowest of `entries`, and a new set the others. Returns the new bound.
    fn split(&mut self, bound: Bound, mut entries: Vec<Bound>, kept: usize) -> Bound {
        // The sets are unsorted, so a partition is enough.
        let upper = *entries.select_nth_unstable(kept).1;
        let handles: Vec<Handle> = entries.iter().map(|&(_, handle)| handle).collect();
        let (low, high) = handles.split_at(kept);

        let set = self.sets.get_mut(&bound).expect("the bound has a set");
        self.set_bytes -= set.heap_bytes();
        *set = HandleSet::from_slice(low);
        self.set_bytes += set.heap_bytes();
        self.add_set(upper, high);
        upper
    }

    /// Fills the set at `from` with entries of the next one. Returns the place for the next call,
    /// or `None` at the last set. The first call takes [`FIRST`].
    ///
    /// Entries that come out of order leave the sets a third empty, which costs a sixth more.
    pub(crate) fn pack(&mut self, from: Bound, expiry_of: impl Fn(Handle) -> u64) -> Option<Bound> {
        let bound = self.bound_of(from);
        let room = HandleSet::MAX.saturating_sub(self.sets[&bound].len());
        let (&next, set) = self.sets.range((Excluded(bound), Unbounded)).next()?;
        if room == 0 {
            return Some(next);
        }

        let unfilled = if set.len() > room {
            let entries = set.iter().map(|other| (expiry_of(other), other)).collect();
            self.split(next, entries, room)
        } else {
            bound
        };
        self.merge_into(bound, next);
        Some(unfilled)
    }

    /// Removes an entry. `expires_at_ms` must be the expiration with which it was inserted.
    pub(crate) fn remove(&mut self, expires_at_ms: u64, handle: Handle) {
        let key = (expires_at_ms, handle);
        let found = if key < self.second {
            self.sets
                .first_entry()
                .map(|first| (&FIRST, first.into_mut()))
        } else {
            self.sets.range_mut(..=key).next_back()
        };
        let (&bound, set) = found.expect("the first set has the lowest bound");
        if !set.remove(handle) {
            debug_assert!(false, "an entry is not at the position of its expiration");
            return;
        }
        self.len -= 1;
        // The last set is still being filled and keeps its capacity.
        if set.is_empty() || (set.is_sparse() && bound != self.last) {
            self.shrink(bound);
        }
    }

    /// Moves entries that expired by `now_ms` into `expired` until it holds `max`, roughly in order
    /// of expiration.
    pub(crate) fn take_expired(
        &mut self,
        now_ms: u64,
        max: usize,
        expired: &mut Vec<Handle>,
        expiry_of: impl Fn(Handle) -> u64,
    ) {
        while expired.len() < max && self.earliest_ms <= now_ms {
            let mut bounds = self.sets.iter().filter(|(_, set)| !set.is_empty());
            let Some((&bound, _)) = bounds.next() else {
                return;
            };
            if bound.0 > now_ms {
                return;
            }

            // All entries of a set lie before the next bound. If that has passed, none of them
            // needs to be read.
            let whole = bounds
                .next()
                .is_some_and(|(&(next_ms, _), _)| next_ms <= now_ms);
            let Some(set) = self.sets.get_mut(&bound) else {
                return;
            };

            let room = max - expired.len();
            let before = expired.len();
            if whole && set.len() > room {
                // The remaining handles have expired too and leave with the next call, so the set
                // is not shrunk.
                set.take_last(room, expired);
                self.len -= room;
                return;
            }

            if whole {
                expired.extend(set.iter());
                self.set_bytes -= set.heap_bytes();
                set.clear();
            } else {
                let mut left = room;
                let mut earliest_kept_ms = u64::MAX;
                set.retain(|handle| {
                    let expires_at_ms = expiry_of(handle);
                    let take = left > 0 && expires_at_ms <= now_ms;
                    if take {
                        expired.push(handle);
                        left -= 1;
                    } else {
                        earliest_kept_ms = earliest_kept_ms.min(expires_at_ms);
                    }
                    !take
                });
                // The sets are ordered, so the earliest entry of the first one is the earliest of
                // all.
                if !set.is_empty() {
                    self.earliest_ms = earliest_kept_ms;
                }
            }

            self.len -= expired.len() - before;
            // The first set has no expired entry, so no later one has.
            if expired.len() == before {
                return;
            }
            self.shrink(bound);
        }
    }

    /// Moves up to `max` expired entries that `is_selected` accepts into `expired`, from one set.
    /// The next call continues behind the sets without such entries. Returns whether there may be
    /// more.
    ///
    /// Entries that are selected later, or that expired before they were inserted, may be missed.
    pub(crate) fn take_selected(
        &mut self,
        now_ms: u64,
        max: usize,
        expired: &mut Vec<Handle>,
        is_selected: impl Fn(Handle) -> bool,
    ) -> bool {
        let Selection { from, bound, next } = self.selection(now_ms);
        let Some(set) = self.sets.get_mut(&bound) else {
            return false;
        };

        let before = expired.len();
        set.retain(|handle| {
            let is_taken = expired.len() - before < max && is_selected(handle);
            if is_taken {
                expired.push(handle);
            }
            !is_taken
        });

        let taken = expired.len() - before;
        self.len -= taken;
        if taken > 0 {
            self.shrink(bound);
        }

        self.selected_from = if taken == max {
            from
        } else {
            next.unwrap_or(from)
        };
        taken == max || next.is_some()
    }

    fn selection(&self, now_ms: u64) -> Selection {
        // The clock may have been set back.
        let from = if self.selected_from.0 > now_ms {
            FIRST
        } else {
            self.selected_from
        };
        let bound = self.bound_of(from);
        let next = self
            .sets
            .range((Excluded(bound), Unbounded))
            .next()
            .map(|(&next, _)| next);
        Selection {
            from,
            bound,
            next: next.filter(|&(expires_at_ms, _)| expires_at_ms <= now_ms),
        }
    }

    /// Looks for an expired entry that `is_selected` accepts, in one set. The next call continues
    /// as after [`Self::take_selected`].
    pub(crate) fn find_selected(
        &mut self,
        now_ms: u64,
        is_selected: impl Fn(Handle) -> bool,
    ) -> Search {
        let Selection { bound, next, .. } = self.selection(now_ms);
        if let Some(handle) = self
            .sets
            .get(&bound)
            .and_then(|set| set.iter().find(|&handle| is_selected(handle)))
        {
            return Search::Found(handle);
        }
        let Some(next) = next else {
            return Search::Ended;
        };
        self.selected_from = next;
        Search::Continues
    }

    /// All entries.
    pub(crate) fn handles(&self) -> impl Iterator<Item = Handle> {
        self.sets.values().flat_map(|set| set.iter())
    }

    /// An entry that expired by `now_ms`, from the first non-empty set.
    pub(crate) fn first_expired(
        &self,
        now_ms: u64,
        expiry_of: impl Fn(Handle) -> u64,
    ) -> Option<Handle> {
        self.first_set(now_ms)?
            .find(|&handle| expiry_of(handle) <= now_ms)
    }

    /// The entries of the first non-empty set, if any of them may have expired by `now_ms`.
    fn first_set(&self, now_ms: u64) -> Option<impl Iterator<Item = Handle>> {
        let (&(first_ms, _), set) = self.sets.iter().find(|(_, set)| !set.is_empty())?;
        (first_ms.max(self.earliest_ms) <= now_ms).then(|| set.iter())
    }

    /// The entry at a position in [`Self::handles`]. It takes a step for each set before it.
    pub(crate) fn get(&self, mut at: usize) -> Option<Handle> {
        for set in self.sets.values() {
            if at < set.len() {
                return Some(set.get(at));
            }
            at -= set.len();
        }
        None
    }

    fn bound_of(&self, key: Bound) -> Bound {
        self.sets
            .range(..=key)
            .next_back()
            .map_or(FIRST, |(&bound, _)| bound)
    }

    fn add_set(&mut self, bound: Bound, handles: &[Handle]) {
        let set = HandleSet::from_slice(handles);
        self.set_bytes += set.heap_bytes();
        self.sets.insert(bound, set);
        self.last = self.last.max(bound);
        self.second = self.second.min(bound);
    }

    /// Releases unused capacity of a sparse set. Merges it into the previous set if both are small.
    fn shrink(&mut self, bound: Bound) {
        let Some(set) = self.sets.get_mut(&bound) else {
            return;
        };
        self.set_bytes -= set.heap_bytes();
        set.shrink_to_fit();
        self.set_bytes += set.heap_bytes();
        let len = set.len();
        // The first set cannot go, so it takes over the second one once it is empty.
        if bound == FIRST {
            if len == 0 {
                self.merge_into(FIRST, self.second);
            }
            return;
        }
        let Some((&before, earlier)) = self.sets.range(..bound).next_back() else {
            return;
        };
        if len == 0 || earlier.len() + len <= MERGE_MAX {
            self.merge_into(before, bound);
        }
    }

    /// Gives the range and the handles of a set to the one before it.
    fn merge_into(&mut self, before: Bound, bound: Bound) {
        let Some(set) = self.sets.remove(&bound) else {
            return;
        };

        let earlier = self
            .sets
            .get_mut(&before)
            .expect("the bound is that of a set");
        if earlier.is_empty() {
            if before == FIRST {
                self.earliest_ms = self.earliest_ms.max(bound.0);
            }
            self.set_bytes -= std::mem::replace(earlier, set).heap_bytes();
        } else {
            self.set_bytes -= set.heap_bytes();
            for handle in set.iter() {
                self.set_bytes += earlier.push(handle);
            }
        }

        if self.last == bound {
            self.last = before;
        }
        if self.second == bound {
            self.second = self.sets.keys().nth(1).copied().unwrap_or(NO_BOUND);
        }
    }

    /// Checks order and counts; for tests.
    #[cfg(test)]
    pub(crate) fn validate(&self, expiry_of: impl Fn(Handle) -> u64) {
        let bounds: Vec<Bound> = self.sets.keys().copied().collect();
        assert_eq!(bounds.last(), Some(&self.last));
        assert_eq!(bounds.get(1).unwrap_or(&NO_BOUND), &self.second);

        let mut len = 0;
        for (at, (bound, set)) in self.sets.iter().enumerate() {
            len += set.len();
            assert!(!set.is_empty() || *bound == FIRST, "an empty set remains");
            for handle in set.iter() {
                let key = (expiry_of(handle), handle);
                assert!(
                    (self.earliest_ms..=self.latest_ms).contains(&key.0),
                    "{key:?}"
                );
                assert!(
                    key >= *bound && bounds.get(at + 1).is_none_or(|next| key < *next),
                    "{key:?}"
                );
            }
        }

        assert_eq!(len, self.len);
        assert_eq!(
            self.sets.values().map(HandleSet::heap_bytes).sum::<usize>(),
            self.set_bytes
        );
    }
}

#[cfg(test)]
mod tests {
    use super::{ExpiryIndex, FIRST};
    use crate::memory::arena::Handle;
    use larder_base::rng::Rng;

    #[test]
    fn random_operations_match_a_sorted_set() {
        let mut rng = Rng::seeded(11);
        let mut expiry = ExpiryIndex::default();
        let mut expires_at_ms = vec![0u64; 5000];
        let mut model = std::collections::BTreeSet::new();
        for step in 0..60_000u64 {
            let number = rng.below(5000);
            let handle = Handle::from_bits(number as u32);
            if model.remove(&(expires_at_ms[number as usize], number)) {
                expiry.remove(expires_at_ms[number as usize], handle);
            } else {
                expires_at_ms[number as usize] =
                    step / 4 + rng.below(if step % 3 == 0 { 1 } else { 4000 });
                model.insert((expires_at_ms[number as usize], number));
                expiry.insert(expires_at_ms[number as usize], handle, |handle| {
                    expires_at_ms[handle.bits() as usize]
                });
            }
            if step % 500 == 0 {
                let now_ms = step / 4;
                let mut expired = Vec::new();
                expiry.take_expired(now_ms, 200, &mut expired, |handle| {
                    expires_at_ms[handle.bits() as usize]
                });
                for handle in &expired {
                    assert!(expires_at_ms[handle.bits() as usize] <= now_ms);
                    assert!(model.remove(&(
                        expires_at_ms[handle.bits() as usize],
                        u64::from(handle.bits())
                    )));
                }
                assert!(
                    expired.len() == 200
                        || model.first().is_none_or(|&(first_ms, _)| first_ms > now_ms)
                );
                expiry.validate(|handle| expires_at_ms[handle.bits() as usize]);
            }
        }
        assert_eq!(expiry.entries(), model.len());
    }

    /// Entries with even numbers are selected. The others stay until `take_expired` takes them.
    #[test]
    fn selected_entries_are_taken_and_the_others_stay() {
        const ENTRIES: u32 = 20_000;
        let mut rng = Rng::seeded(12);
        let expires_at_ms: Vec<u64> = (0..ENTRIES)
            .map(|number| u64::from(number / 1000) * 100)
            .collect();
        let expiry_of = |handle: Handle| expires_at_ms[handle.bits() as usize];
        let mut expiry = ExpiryIndex::default();
        for number in 0..ENTRIES {
            expiry.insert(
                expires_at_ms[number as usize],
                Handle::from_bits(number),
                expiry_of,
            );
        }
        for now_ms in (0..2000).step_by(50) {
            let is_selected =
                |handle: Handle| handle.bits().is_multiple_of(2) && expiry_of(handle) <= now_ms;
            let mut expired = Vec::new();
            while expiry.take_selected(
                now_ms,
                1 + rng.below(100) as usize,
                &mut expired,
                is_selected,
            ) {}
            assert!(expired.iter().all(|&handle| is_selected(handle)));
            expiry.validate(expiry_of);
            let left = (0..ENTRIES)
                .filter(|&number| !is_selected(Handle::from_bits(number)))
                .count();
            assert_eq!(expiry.entries(), left, "at {now_ms}");
        }
        let mut others = Vec::new();
        expiry.take_expired(2000, ENTRIES as usize, &mut others, expiry_of);
        assert!(others.iter().all(|handle| handle.bits() % 2 == 1));
        assert_eq!((others.len(), expiry.entries()), (ENTRIES as usize / 2, 0));
        expiry.validate(expiry_of);
    }

    /// Handles come in any order, as they do once entries have been removed.
    #[test]
    fn a_common_ttl_reads_no_other_entry() {
        let unread = |_: Handle| -> u64 { panic!("the expiration of another entry was read") };
        let mut expiry = ExpiryIndex::default();
        for number in 0..10_000u32 {
            let handle = Handle::from_bits(number * 7919 % 10_000);
            expiry.insert(1000 + u64::from(number / 50), handle, unread);
        }
        expiry.take_expired(999, 64, &mut Vec::new(), unread);
        assert!(expiry.first_set(999).is_none());
    }

    #[test]
    fn packing_fills_the_sets_of_entries_that_came_out_of_order() {
        const ENTRIES: u32 = 50_000;
        let expiry_of = |handle: Handle| u64::from(handle.bits() * 7919 % ENTRIES / 50);
        let mut expiry = ExpiryIndex::default();
        for handle in (0..ENTRIES).map(Handle::from_bits) {
            expiry.insert(expiry_of(handle), handle, expiry_of);
        }

        let mut next = Some(FIRST);
        while let Some(from) = next {
            next = expiry.pack(from, expiry_of);
        }
        expiry.validate(expiry_of);
        assert_eq!(expiry.entries(), ENTRIES as usize);
        assert!(expiry.bytes() < ENTRIES as usize * 33 / 10);
    }

    #[test]
    fn a_common_ttl_fills_the_sets() {
        let mut expiry = ExpiryIndex::default();
        for number in 0..100_000u32 {
            expiry.insert(
                u64::from(number / 50),
                Handle::from_bits(number),
                |handle| u64::from(handle.bits() / 50),
            );
        }
        assert!(expiry.bytes() < 100_000 * 7 / 2, "{}", expiry.bytes());
    }
}
