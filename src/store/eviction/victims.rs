//! The choice of the victims within one database, by each policy, and their removal.

use smallvec::SmallVec;

use crate::db::Db;
use crate::entry::{self, Queue};
use crate::eviction::ages::AgeSample;
use crate::eviction::eras::{Rank, is_short};
use crate::eviction::policy::Policy;
use crate::eviction::s3fifo::{EvictionSlice, Stop};
use crate::memory::arena::Handle;
use crate::observe::change::Cause;
use larder_base::rng::Rng;

/// Victims in a batch, about as many as the cache lines that a core can load at once.
const VICTIMS_MAX: usize = 16;
/// Entries that one slice of the queue rebuild visits at most.
const REQUEUED_PER_SLICE: usize = 1024;
/// Entries that a replica draws at random to find one that it may evict.
const DRAWN_MAX: usize = 16;
/// The part of a database's entries that `volatile-ttl` may evict ahead of those of other shards.
const EARLY_SHARE: usize = 16;
/// The same for a replica. It is larger, because a replica's victims are only the earliest of those
/// drawn.
const EARLY_DRAWN_SHARE: usize = 4;

/// An entry that has left its queue, and is about to be evicted.
#[derive(Clone, Copy)]
struct Victim {
    handle: Handle,
    queue: Queue,
    /// Bytes of cell and object.
    bytes: usize,
}

/// Evicts from a database.
#[derive(Debug)]
pub struct Evictor<'a> {
    db: &'a mut Db,
}

impl<'a> Evictor<'a> {
    /// Borrows a database for its eviction.
    #[inline]
    pub fn new(db: &'a mut Db) -> Self {
        Self { db }
    }

    /// Evicts one entry by the policy, or a batch if the slice wants more bytes. Returns the bytes
    /// of their cells and objects; `None` if no entry may be evicted or the slice has reached a
    /// bound. An entry of a paused slot gets another turn, and frees nothing.
    pub fn evict(&mut self, rng: &mut Rng, slice: &mut EvictionSlice) -> Option<usize> {
        let victims = self.take_victims(rng, slice);
        if victims.is_empty() {
            return None;
        }
        let mut freed = 0;
        let hashes = self
            .db
            .table
            .prepare_removals(victims.iter().map(|victim| victim.handle));
        for (
            &Victim {
                handle,
                queue,
                bytes,
            },
            &hashed,
        ) in victims.iter().zip(&hashes)
        {
            // The slot is being handed over, and a removal now would make its copies differ.
            if self.db.observers.is_paused(hashed.slot) {
                self.db
                    .eviction
                    .queues
                    .push(&mut self.db.table.arena, queue, handle, bytes);
                self.db.eviction.include_in_scan(&self.db.table, handle);
                continue;
            }
            self.db
                .eviction
                .count_if_unread(&self.db.table, handle, queue);
            // A ghost says that a queue was too short, which a random or a TTL victim does not
            // show. A short key needs none.
            let has_ghost = self.db.eviction.policy.uses_queues()
                && !(queue == Queue::Main
                    && self.db.eviction.keeps_order()
                    && is_short(&self.db.table, handle));
            self.db.remove_entry(hashed, handle, Cause::Eviction);
            if has_ghost {
                self.db.eviction.queues.remember_evicted(queue, hashed.hash);
            }
            self.db.removals.evicted += 1;
            freed += bytes;
        }
        Some(freed)
    }

    /// Takes the next victims out of their queues. Their removals then wait for memory together.
    fn take_victims(
        &mut self,
        rng: &mut Rng,
        slice: &mut EvictionSlice,
    ) -> SmallVec<[Victim; VICTIMS_MAX]> {
        // A random draw and the rebuild of the queues would both meet the victims again.
        let is_distinct =
            self.db.eviction.policy.uses_queues() && self.db.eviction.queue_rebuild_slab.is_none();
        let wanted_bytes = if is_distinct { slice.wanted_bytes } else { 0 };
        let mut victims = SmallVec::new();
        let mut taken_bytes = 0;
        while let Some(handle) = if self.spares_any() {
            self.own_victim(rng, slice)
        } else {
            self.victim(rng, slice)
        } {
            debug_assert!(
                !self.is_spared(handle),
                "a pinned entry or one of a replica slot is never a victim"
            );
            let queue = entry::queue(self.db.table.arena.cell(handle));
            let bytes = self.db.table.footprint(handle);
            self.db
                .eviction
                .queues
                .remove(&mut self.db.table.arena, handle, bytes);
            victims.push(Victim {
                handle,
                queue,
                bytes,
            });
            slice.evicted += 1;
            taken_bytes += bytes;
            if taken_bytes >= wanted_bytes || victims.len() == VICTIMS_MAX {
                break;
            }
        }
        victims
    }

    /// Whether entries may be in replica slots or pinned, so that the policy must not choose among
    /// all.
    fn spares_any(&self) -> bool {
        self.db.observers.has_replica_slots() || self.db.eviction.pins_any
    }

    /// The next victim of the policy among all entries.
    fn victim(&mut self, rng: &mut Rng, slice: &mut EvictionSlice) -> Option<Handle> {
        match self.db.eviction.policy {
            Policy::NoEviction => None,
            Policy::AllkeysRandom => self.draw_any(rng),
            Policy::VolatileRandom => self.db.expiry.sample(rng.next_u64()),
            Policy::VolatileTtl => {
                let handle = self
                    .db
                    .expiry
                    .next_to_expire(|handle| self.db.table.deadline_ms(handle).unwrap_or(0))?;
                self.within_deadline(handle, slice)
            }
            _ => self.queued_victim(slice),
        }
    }

    /// The next victim among the entries that are neither pinned nor in a replica slot. The
    /// policies without queues draw at random, and take the oldest such entry if they draw none.
    fn own_victim(&mut self, rng: &mut Rng, slice: &mut EvictionSlice) -> Option<Handle> {
        // Outside a rebuild the queues have all evictable entries, so no draw could find one.
        let has_none =
            self.db.eviction.queues.entries() == 0 && self.db.eviction.queue_rebuild_slab.is_none();
        if has_none && slice.cleared_rank.is_none() {
            return None;
        }
        let victim = match self.db.eviction.policy {
            Policy::NoEviction => return None,
            Policy::AllkeysRandom | Policy::VolatileRandom => self.draw_own(rng).next(),
            Policy::VolatileTtl => {
                match self
                    .draw_own(rng)
                    .min_by_key(|&handle| self.db.table.deadline_ms(handle))
                {
                    Some(handle) => return self.within_deadline(handle, slice),
                    None => None,
                }
            }
            _ => None,
        };
        victim.or_else(|| self.queued_victim(slice))
    }

    /// A random entry. The arena comes first, because a draw by slots would spare the keys of a
    /// large hash tag.
    fn draw_any(&self, rng: &mut Rng) -> Option<Handle> {
        self.db
            .table
            .arena
            .sample(rng)
            .or_else(|| self.db.table.random_handle(rng, |_| true))
    }

    /// Draws some entries at random, and yields those that this node may evict.
    fn draw_own(&self, rng: &mut Rng) -> impl Iterator<Item = Handle> {
        (0..DRAWN_MAX)
            .filter_map(move |_| match self.db.eviction.policy {
                Policy::AllkeysRandom => self.draw_any(rng),
                _ => self.db.expiry.sample(rng.next_u64()),
            })
            .filter(|&handle| !self.is_spared(handle))
    }

    /// Whether an entry is in a replica slot, or pinned.
    fn is_spared(&self, handle: Handle) -> bool {
        let Db {
            table,
            observers,
            eviction,
            ..
        } = &*self.db;
        observers.is_replica_entry(table, handle) || eviction.is_pinned(table, handle)
    }

    /// Returns a victim of `volatile-ttl`, or stops the slice if it expires after the deadline.
    fn within_deadline(&self, handle: Handle, slice: &mut EvictionSlice) -> Option<Handle> {
        let expires_at_ms = self.db.table.deadline_ms(handle)?;
        if expires_at_ms > slice.deadline_ms {
            slice.stop = Some(Stop::Deadline(expires_at_ms));
            return None;
        }
        Some(handle)
    }

    /// A Unix time by which the next few victims of `volatile-ttl` expire; `None` if none was
    /// found.
    pub(crate) fn early_expiry_ms(&self, rng: &mut Rng) -> Option<u64> {
        let expiry_of = |handle| self.db.table.deadline_ms(handle);
        let mut times: Vec<u64> = if self.spares_any() {
            self.draw_own(rng).filter_map(expiry_of).collect()
        } else {
            self.db
                .expiry
                .first_set(u64::MAX)?
                .filter_map(expiry_of)
                .collect()
        };
        let rank = if self.spares_any() {
            times.len() / EARLY_DRAWN_SHARE
        } else {
            self.db.expiry.entries() / EARLY_SHARE
        };
        let rank = rank.min(times.len().checked_sub(1)?);
        Some(*times.select_nth_unstable(rank).1)
    }

    /// The next victim of the S3-FIFO queues. Entries that a changed policy or rule no longer
    /// evicts leave the queues here.
    fn queued_victim(&mut self, slice: &mut EvictionSlice) -> Option<Handle> {
        self.db.has_changed = true;
        if let Some(rank) = slice.cleared_rank {
            return self.victim_of_rank(rank, slice);
        }
        loop {
            let Db {
                table, eviction, ..
            } = &mut *self.db;
            let eras = eviction.keeps_order().then_some(&*eviction.eras);
            let Some(handle) = eviction.queues.next_victim(table, eras, slice) else {
                if self.refill_queues(slice) {
                    continue;
                }
                return None;
            };
            let Db {
                table,
                observers,
                eviction,
                ..
            } = &mut *self.db;
            if eviction.is_evictable(table, observers, handle) {
                return Some(handle);
            }
            // The queue rebuild has not reached this entry yet.
            let bytes = table.footprint(handle);
            let has_left = eviction.update_queue(table, observers, handle, bytes, Queue::Small);
            debug_assert!(
                has_left,
                "the queue has consumed the entry's position, so it must not stay there"
            );
            if !slice.count_examined() {
                return None;
            }
        }
    }

    /// The next evictable entry with at most this rank; `None` if there is none, or the slice is
    /// exhausted.
    fn victim_of_rank(&mut self, rank: Rank, slice: &mut EvictionSlice) -> Option<Handle> {
        let Db {
            table,
            observers,
            eviction,
            ..
        } = &mut *self.db;
        while eviction.scan.lowest <= rank && !slice.is_exhausted() {
            let Some(handle) = eviction
                .scan
                .step(table, &eviction.eras, rank, &mut slice.examined)
            else {
                if eviction.scan.is_running() {
                    continue;
                }
                // Another scan would meet the victims of this batch again.
                break;
            };
            // A short entry that a rebuild has not queued yet may be younger than long ones that
            // were carried over.
            let is_waiting =
                entry::queue(table.arena.cell(handle)) == Queue::None && is_short(table, handle);
            if eviction.is_evictable(table, observers, handle) && !is_waiting {
                return Some(handle);
            }
            eviction.carry_over(table, handle);
        }
        None
    }

    /// Continues a queue rebuild if it has left the queues empty. Returns whether they have entries
    /// now. If work remains, the slice counts as exhausted, so that the caller tries again.
    fn refill_queues(&mut self, slice: &mut EvictionSlice) -> bool {
        if self.db.eviction.queues.entries() > 0 || self.db.eviction.queue_rebuild_slab.is_none() {
            return false;
        }
        if self.rebuild_queues_slice() {
            slice.exhaust();
        }
        self.db.eviction.queues.entries() > 0
    }

    /// Updates the queue membership of a bounded number of entries, after a change of the policy,
    /// the rules or the replica slots. Entries that were accessed join the main queue, and others
    /// the small one by their [age](super::ages). Returns true while work remains.
    pub(crate) fn rebuild_queues_slice(&mut self) -> bool {
        let Some(mut slab) = self.db.eviction.queue_rebuild_slab else {
            return false;
        };
        let mut visited = 0;
        let mut ages = None;
        while visited < REQUEUED_PER_SLICE {
            if slab >= self.db.table.arena.slab_count() {
                self.db.eviction.queue_rebuild_slab = None;
                return false;
            }
            let Db {
                table,
                observers,
                eviction,
                handle_buffer: handles,
                has_changed,
                ..
            } = &mut *self.db;
            handles.clear();
            handles.extend(table.arena.used_cells(slab, 0));
            for &handle in handles.iter() {
                let bytes = table.footprint(handle);
                let was_accessed = entry::frequency(table.arena.cell(handle)) > 0;
                let queue = if was_accessed {
                    Queue::Main
                } else {
                    Queue::Small
                };
                let has_moved = eviction.update_queue(table, observers, handle, bytes, queue);
                if has_moved && entry::queue(table.arena.cell(handle)) == Queue::Small {
                    let ages = ages.get_or_insert_with(|| {
                        AgeSample::draw(&table.arena, Rng::seeded(slab as u64))
                    });
                    eviction.queues.place_by_age(&mut table.arena, handle, ages);
                }
                *has_changed |= has_moved;
            }
            // A released slab counts, too, or many of them would make the slice long.
            visited += handles.len().max(1);
            slab += 1;
        }
        self.db.eviction.queue_rebuild_slab = Some(slab);
        true
    }
}

#[cfg(test)]
mod tests {
    use crate::db::{ExpiryUpdate, NewString};
    use crate::entry::{self, FREQUENCY_MAX};
    use crate::eviction::policy::Policy;
    use crate::eviction::s3fifo::{CANDIDATES_MAX, EvictionSlice};
    use crate::eviction::victims::Evictor;
    use crate::key::ShardMap;
    use crate::keyspace::Keyspace;
    use crate::shard::Shard;
    use crate::transfer::slots::SlotRole;

    const NOW_MS: u64 = 1_800_000_000_000;
    const ENTRIES: usize = 10_000;

    /// Runs one slice. Returns false if no entry may be evicted.
    fn evict_slice(shard: &mut Shard) -> bool {
        let mut slice = EvictionSlice::default();
        shard.evict_bytes(i64::MAX, &mut slice);
        slice.evicted > 0 || slice.is_exhausted()
    }

    /// One shard of frequently used entries, of which only the last has an expiration.
    fn often_used() -> Keyspace {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::AllkeysLru, 0, 1, NOW_MS);
        for number in 1..=ENTRIES {
            let name = number.to_string();
            let key = keyspace.shard_map().key(name.as_bytes());
            let expiry = if number == ENTRIES {
                ExpiryUpdate::At(NOW_MS + 1000)
            } else {
                ExpiryUpdate::Clear
            };
            let mut shard = keyspace.lock(0);
            let new = NewString {
                bytes: &[b'v'; 100],
                raw: false,
            };
            shard
                .db(0)
                .set_string(&key, None, new, expiry, NOW_MS)
                .expect("room");
            let found = shard.db(0).find(&key, NOW_MS).expect("it was stored");
            for _ in 0..FREQUENCY_MAX {
                shard.db(0).touch(found, NOW_MS);
            }
        }
        keyspace
    }

    #[test]
    fn an_eviction_slice_examines_a_bounded_number_of_entries() {
        let keyspace = often_used();
        let mut shard = keyspace.lock(0);
        assert!(evict_slice(&mut shard));
        let db = shard.db(0);
        assert_eq!(db.entries(), ENTRIES - 1);
        let slabs = 0..db.table.arena.slab_count();
        let handles = slabs.flat_map(|slab| db.table.arena.used_cells(slab, 0));
        let examined =
            handles.filter(|&handle| entry::frequency(db.table.arena.cell(handle)) < FREQUENCY_MAX);
        assert_eq!(examined.count(), CANDIDATES_MAX);
        db.validate();
    }

    #[test]
    fn eviction_reaches_the_only_volatile_entry_after_a_change_of_policy() {
        let keyspace = often_used();
        keyspace.set_policy(Policy::VolatileLru);
        let mut shard = keyspace.lock(0);
        let slices = (1..=ENTRIES).find(|_| {
            assert!(evict_slice(&mut shard), "a volatile entry is left");
            shard.db(0).entries() < ENTRIES
        });
        assert!(slices.is_some_and(|slices| slices > 1));
        assert!(
            (0..ENTRIES).any(|_| !evict_slice(&mut shard)),
            "no volatile entry is left"
        );
    }

    /// One shard in which every second entry has an expiration.
    fn half_volatile(policy: Policy) -> Keyspace {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), policy, 0, 1, NOW_MS);
        for number in 0..ENTRIES as u64 {
            let name = number.to_string();
            let key = keyspace.shard_map().key(name.as_bytes());
            let is_volatile = number.is_multiple_of(2);
            let expiry = if is_volatile {
                ExpiryUpdate::At(NOW_MS + 1000 + number)
            } else {
                ExpiryUpdate::Clear
            };
            let new = NewString {
                bytes: b"value",
                raw: false,
            };
            keyspace
                .lock(0)
                .db(0)
                .set_string(&key, None, new, expiry, NOW_MS)
                .expect("room");
        }
        keyspace
    }

    /// Evicts until no entry may be evicted. Returns the number of entries in replica slots.
    fn evict_all(shard: &mut Shard) -> usize {
        assert!(
            (0..ENTRIES).any(|_| !evict_slice(shard)),
            "an evictable entry is left"
        );
        let db = shard.db(0);
        while Evictor::new(db).rebuild_queues_slice() {}
        db.validate();
        let mut handles =
            (0..db.table.arena.slab_count()).flat_map(|slab| db.table.arena.used_cells(slab, 0));
        assert!(!handles.any(|handle| db.eviction.is_evictable(&db.table, &db.observers, handle)));
        db.observers.hidden_counts().0
    }

    #[test]
    fn entries_of_replica_slots_are_not_evicted() {
        for policy in [
            Policy::AllkeysLru,
            Policy::AllkeysLfu,
            Policy::AllkeysRandom,
            Policy::VolatileLru,
            Policy::VolatileLfu,
            Policy::VolatileRandom,
            Policy::VolatileTtl,
        ] {
            let keyspace = half_volatile(policy);
            let replica_slots = keyspace.shard_map().local_slots().step_by(2);
            let mut shard = keyspace.lock(0);
            for slot in replica_slots.clone() {
                SlotRole::new(shard.db(0), slot).hide();
                SlotRole::new(shard.db(0), slot).set_replica(true);
            }
            let copies = shard.db(0).observers.hidden_counts().0;
            assert!(
                copies > ENTRIES / 3,
                "{copies} entries are in replica slots"
            );
            assert_eq!(
                evict_all(&mut shard),
                copies,
                "{policy:?}: only the primaries evict"
            );
            assert_eq!(shard.db(0).entries() > 0, policy.is_volatile());
            // The node becomes the primary of these slots.
            for slot in replica_slots {
                SlotRole::new(shard.db(0), slot).show();
            }
            assert_eq!(evict_all(&mut shard), 0);
            let lasting = if policy.is_volatile() { ENTRIES / 2 } else { 0 };
            assert_eq!(shard.db(0).entries(), lasting, "{policy:?}");
        }
    }
}
