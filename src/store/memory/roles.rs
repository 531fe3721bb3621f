//! Memory of a node that is the primary of some slots and a replica of others.
//!
//! `maxmemory` counts both, but only the primary of a slot evicts its keys. So each node compares how full its own
//! slots and the replica slots are:
//!
//! - If its own are fuller, it evicts at the limit as ever, and also for replicas that ask for it
//!   ([`Keyspace::add_pressure`]).
//! - Otherwise it evicts nothing until the excess reaches a 64th of the limit. Up to there, it asks the primaries
//!   to free memory ([`Keyspace::pressure_bytes`]).
//!
//! Thus a node with many writes displaces its own keys, and not those of its neighbours. Only hash slots are compared,
//! because a database is no sample of the keys.
//!
//! Changes from a primary may always use that excess, because the removals that make room for them may be on their
//! way. If a node must evict beyond it and finds no key of its own, the change fails.
//!
//! After a change of the slot table, writes may use the excess, too, until the first eviction. So a full cluster keeps all
//! keys while its nodes are replaced, unless the data grows. Without that, a rolling restart costs one key in a hundred.
//! A node that restarts may use the excess for its snapshot, too ([`Keyspace::begin_restore`]).

use std::sync::atomic::Ordering;

use crate::keyspace::rounds::VictimSearch;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::shard_set::ShardSet;
use crate::transfer::dirty_keys::MIGRATION_DB;

/// The excess that a node with copies tolerates: the limit divided by this.
const TOLERATED_SHARE: i64 = 64;
/// A node has few keys of its own if its copies have this many times more.
const OWN_SHARE_MIN: u64 = 8;

/// Number of entries and of non-empty slots.
#[derive(Clone, Copy, Default)]
struct Fill {
    entries: u64,
    slots: u64,
}

impl Fill {
    fn add(&mut self, entries: usize, slots: usize) {
        self.entries += entries as u64;
        self.slots += slots as u64;
    }

    /// Whether the mean slot has fewer entries than that of `other`. Slots are random samples of all keys, so
    /// their entries have about the same size.
    fn is_below(self, other: Self) -> bool {
        let product = |entries: u64, slots: u64| u128::from(entries) * u128::from(slots.max(1));
        product(self.entries, other.slots) < product(other.entries, self.slots)
    }
}

impl Keyspace {
    /// Sets how long a replica keeps the expired keys of its primary's slots. It must be longer than a change
    /// takes from the primary to an in-sync replica.
    pub fn set_expiry_delay_ms(&self, delay_ms: u64) {
        self.roles.expiry_delay_ms.store(delay_ms, Ordering::Relaxed);
    }

    /// Compares the fill of the node's own slots with that of the replica slots, and drops the requests of
    /// replicas. Call it from one thread, a few times per second.
    pub fn balance_roles(&self) {
        self.roles.pressure.store(0, Ordering::Relaxed);
        self.roles.replica_ceiling.tick();
        if !self.roles.has_copies() {
            return;
        }
        let mut own = Fill::default();
        let mut copies = Fill::default();
        let mut all_entries = 0;
        let mut copied_entries = 0;
        for number in 0..self.shards() {
            let shard = self.lock(number);
            for (_, db) in shard.dbs() {
                all_entries += db.table.index.entries() as u64;
                copied_entries += db.observers.hidden_counts().0 as u64;
            }
            match shard.existing_db(MIGRATION_DB).filter(|db| db.observers.has_replica_slots()) {
                Some(db) if number < self.shard_map().hash_shards() => {
                    let replica_slots = db.observers.replica_slots();
                    copies.add(db.observers.hidden_counts().0, replica_slots);
                    own.add(db.entries(), db.table.index.occupied_slots().saturating_sub(replica_slots));
                }
                // A database is no sample of the keys, so its copy takes no part in the comparison.
                Some(_) => {}
                None => {
                    self.roles.shards_with_copies.take(ShardSet::of(number));
                }
            }
        }
        self.roles.copied_permille.store(copied_entries * 1000 / all_entries.max(1), Ordering::Relaxed);
        let has_own_keys = own.entries > copies.entries / OWN_SHARE_MIN;
        // The last few own keys have a slot each. That looks fuller than copies with fewer keys than slots.
        let is_displaced = !has_own_keys && copies.entries > 0 && self.all_databases_bytes() > 0;
        self.roles.has_own_keys.store(has_own_keys, Ordering::Relaxed);
        self.roles.spares_own.store(own.is_below(copies) || is_displaced, Ordering::Relaxed);
    }

    /// Notes a new slot table at this Unix time.
    pub fn note_table_change(&self, now_ms: u64) {
        self.roles.table_changed_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Begins or ends the time after a change of the slot table in which writes may use the excess.
    pub fn set_rebalanced(&self, is_rebalanced: bool) {
        self.roles.is_rebalanced.store(is_rebalanced, Ordering::Relaxed);
    }

    /// See [`Self::set_rebalanced`].
    pub fn is_rebalanced(&self) -> bool {
        self.roles.is_rebalanced.load(Ordering::Relaxed)
    }

    /// Allows the keys of a snapshot as much memory as they may have had before the restart: the whole limit
    /// without a reserve, and the excess of a node with copies. Neither [`Keyspace::load_keys`] nor maintenance
    /// evicts below that until [`Keyspace::end_restore`].
    pub fn begin_restore(&self) {
        self.roles.is_restoring.store(true, Ordering::Relaxed);
    }

    /// Whether a restore has begun, and has not ended.
    pub fn is_restoring(&self) -> bool {
        self.roles.is_restoring.load(Ordering::Relaxed)
    }

    /// Ends a restore, if one has begun, and reduces the reserve to the memory that is still free. Call it once the
    /// node has its replica slots again: without copies, it tolerates no excess.
    pub fn end_restore(&self) {
        if self.is_restoring() {
            let limit_bytes = self.limit_bytes();
            let free_bytes = limit_bytes.saturating_sub(self.counted_bytes());
            // The whole reserve would now evict the keys that have just been loaded.
            self.reserve_bytes(limit_bytes, self.reserved_bytes().min(free_bytes));
            self.roles.is_restoring.store(false, Ordering::Relaxed);
        }
    }

    /// Whether new copies of about `bytes` fit without an eviction. They may use the tolerated excess if the whole
    /// planned growth of the node, `planned_bytes`, fits into half of it.
    pub fn has_room_for_copies(&self, bytes: u64, planned_bytes: u64) -> bool {
        let free_bytes = self.excess_bytes().saturating_neg();
        let fits = |bytes: u64, excess: i64| i128::from(bytes) <= i128::from(free_bytes) + i128::from(excess);
        let excess = self.excess_max() / 2;
        // A copy that needs the excess is admitted only if all planned ones fit, too. The other half is for their changes.
        fits(bytes, 0) || fits(bytes.max(planned_bytes), excess)
    }

    /// Bytes above the limit that the primaries of the replica slots should free. A replica reports them to each
    /// of its primaries, at least ten times per second while there are any.
    pub fn pressure_bytes(&self) -> u64 {
        let has_own_keys = self.roles.has_own_keys.load(Ordering::Relaxed);
        // After a rebalance, the node first uses the excess and then its own keys, so the primaries keep theirs.
        let can_evict_own = self.is_rebalanced() && has_own_keys;
        // Without victims of its own, a node can only ask the primaries of large databases to stop their growth.
        let is_displaced = !(has_own_keys && self.evicts()) && self.databases_exceed_share();
        let is_asking = self.roles.spares_own.load(Ordering::Relaxed) && !can_evict_own || is_displaced;
        // A training and its sweep free the memory without the loss of a key.
        if is_asking && !self.compression.spares_keys() {
            self.excess_bytes().max(0).cast_unsigned()
        } else {
            0
        }
    }

    /// Asks this node, the primary, to free memory for a replica. Maintenance does so, unless the node's own slots
    /// are the less full ones. Requests do not add up, and each holds for a tenth of a second at most.
    ///
    /// In any case, the databases 1 to 15 no longer grow beyond their share.
    pub fn add_pressure(&self, bytes: u64) {
        if bytes > 0 {
            self.note_full_replica(bytes);
        }
        if !self.roles.spares_own.load(Ordering::Relaxed) {
            // The replica's excess is caused by all its primaries, so one request takes only a small part of this node's keys.
            let most = self.counted_bytes().cast_signed() / TOLERATED_SHARE;
            let bytes = i64::try_from(bytes).map_or(most, |bytes| bytes.min(most));
            self.roles.pressure.fetch_max(bytes, Ordering::Relaxed);
        }
    }

    /// The excess up to which clients' writes evict nothing.
    #[inline]
    pub(crate) fn tolerated_bytes(&self) -> i64 {
        let is_tolerant = self.roles.spares_own.load(Ordering::Relaxed) || self.is_rebalanced();
        // Without eviction, nothing would take an excess back, so writes fail at the limit itself.
        if is_tolerant && self.evicts() { self.excess_max() } else { 0 }
    }

    /// The excess up to which changes from other nodes, keys of a snapshot and maintenance evict nothing.
    pub(crate) fn tolerated_incoming_bytes(&self) -> i64 {
        if self.is_restoring() {
            self.excess_max() + self.reserved_bytes().cast_signed()
        } else if self.roles.has_copies() || self.is_rebalanced() {
            self.excess_max()
        } else {
            0
        }
    }

    /// The bytes by which a node with copies may exceed its limit before it must evict.
    fn excess_max(&self) -> i64 {
        self.limit_bytes().cast_signed() / TOLERATED_SHARE
    }

    /// Evicts some entries if replicas have asked for it, preferably in this shard. Returns whether more must go.
    #[inline]
    pub(crate) fn evict_for_replicas(&self, shard: usize) -> bool {
        self.roles.pressure.load(Ordering::Relaxed) > 0 && self.evicts() && self.evict_slice(shard)
    }

    #[cold]
    fn evict_slice(&self, shard: usize) -> bool {
        let bytes = self.roles.pressure.load(Ordering::Relaxed);
        let lock = |victim| self.try_lock_for(victim, BACKGROUND_LOCK_WAIT);
        let freed = VictimSearch::new(self, shard).run_slice(bytes.max(1), false, &lock);
        freed.is_some_and(|freed| self.roles.pressure.fetch_sub(freed, Ordering::Relaxed) > freed)
    }
}

#[cfg(test)]
mod tests {
    use crate::capture::load::LoadedKey;
    use crate::capture::records::KeyMeta;
    use crate::db::put::NewValue;
    use crate::db::{ExpiryUpdate, NewString};
    use crate::eviction::policy::Policy;
    use crate::key::ShardMap;
    use crate::keyspace::{Backlog, Keyspace};
    use crate::transfer::slots::SlotRole;
    use larder_base::slot::slot_of;

    const NOW_MS: u64 = 1_800_000_000_000;
    const LIMIT_BYTES: u64 = 8 << 20;
    /// A little above the limit, and within the tolerated excess.
    const FULL_BYTES: u64 = LIMIT_BYTES + LIMIT_BYTES / 128;
    const DELAY_MS: u64 = 2000;

    /// A node with one shard, which is a replica of the slots with even numbers.
    fn replica(policy: Policy) -> Keyspace {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), policy, LIMIT_BYTES, 1, NOW_MS);
        keyspace.set_expiry_delay_ms(DELAY_MS);
        for slot in keyspace.shard_map().local_slots().step_by(2) {
            SlotRole::new(keyspace.lock(0).db(0), slot).hide();
            SlotRole::new(keyspace.lock(0).db(0), slot).set_replica(true);
        }
        keyspace.maintain(0, NOW_MS, false);
        keyspace
    }

    /// Stores the keys with these numbers for which `is_stored` returns true. It gets the number, and whether the
    /// key is the node's own. Stops once `is_full` returns true.
    fn fill(
        keyspace: &Keyspace,
        numbers: std::ops::Range<u64>,
        is_stored: impl Fn(u64, bool) -> bool,
        is_full: impl Fn() -> bool,
    ) {
        for number in numbers.take_while(|_| !is_full()) {
            let name = number.to_string();
            let key = keyspace.shard_map().key(name.as_bytes());
            if is_stored(number, key.hashed.slot.index() % 2 == 1) {
                let new = NewString { bytes: &[b'v'; 100], raw: false };
                let expiry = ExpiryUpdate::At(NOW_MS + 10);
                keyspace.lock(0).db(0).set_string(&key, None, new, expiry, NOW_MS).expect("room");
            }
        }
    }

    /// Number of the node's own entries and of those in replica slots.
    fn entries(keyspace: &Keyspace) -> (usize, usize) {
        let mut shard = keyspace.lock(0);
        shard.db(0).validate();
        (shard.db(0).entries(), shard.db(0).observers.hidden_counts().0)
    }

    fn maintain(keyspace: &Keyspace, now_ms: u64) {
        let ended = (0..100_000).any(|_| keyspace.maintain(0, now_ms, true) == Backlog::None);
        assert!(ended, "the background work does not end");
    }

    #[test]
    fn expired_keys_stay_for_the_delay_and_are_not_shown() {
        let keyspace = replica(Policy::NoEviction);
        fill(&keyspace, 0..5000, |_, _| true, || false);
        keyspace.lock(0).db(0).observers_mut().set_events_enabled(true);
        let (own, copies) = entries(&keyspace);
        maintain(&keyspace, NOW_MS + 9);
        assert_eq!(entries(&keyspace), (own, copies));
        maintain(&keyspace, NOW_MS + 10);
        assert_eq!(entries(&keyspace), (0, copies), "the node's own keys expire in time");
        assert_eq!(keyspace.removals().expired, own as u64);
        assert_eq!(keyspace.lock(0).db(0).observers.take_events().len(), own);
        // The node becomes the primary of one slot.
        let name = (0..5000).map(|number: u64| number.to_string());
        let mut names = name
            .filter(|name| keyspace.shard_map().key(name.as_bytes()).hashed.slot.index().is_multiple_of(2));
        let name = names.next().expect("a key of a replica slot");
        let key = keyspace.shard_map().key(name.as_bytes());
        SlotRole::new(keyspace.lock(0).db(0), key.hashed.slot).show();
        assert!(keyspace.lock(0).db(0).peek(&key).is_some());
        assert!(keyspace.lock(0).db(0).find(&key, NOW_MS + 10).is_none());
        maintain(&keyspace, NOW_MS + 9 + DELAY_MS);
        assert!(entries(&keyspace).1 > copies / 2);
        maintain(&keyspace, NOW_MS + 10 + DELAY_MS);
        assert_eq!(entries(&keyspace), (0, 0));
    }

    #[test]
    fn a_node_with_the_fuller_slots_evicts() {
        let keyspace = replica(Policy::AllkeysLru);
        let is_stored = |number: u64, is_own: bool| is_own || number.is_multiple_of(4);
        fill(&keyspace, 0..1_000_000, is_stored, || keyspace.counted_bytes() > FULL_BYTES);
        keyspace.balance_roles();
        assert!(keyspace.is_over_limit());
        assert_eq!(keyspace.pressure_bytes(), 0);
        let (own, copies) = entries(&keyspace);
        keyspace.evict_for_incoming(0, 1000).expect("a small excess");
        assert_eq!(entries(&keyspace), (own, copies), "the primary's removals may be on their way");
        for _ in 0..100 {
            keyspace.evict_for(0, 0).expect("the node has keys of its own");
        }
        let (left, replicated) = entries(&keyspace);
        assert!(left < own && replicated == copies && !keyspace.is_over_limit());

        // It evicts for its replicas, too, but not more than they ask for.
        keyspace.add_pressure(100_000);
        maintain(&keyspace, NOW_MS);
        let (less, replicated) = entries(&keyspace);
        assert!((500..2000).contains(&(left - less)) && replicated == copies, "{left}, then {less}");
    }

    #[test]
    fn a_node_with_the_emptier_slots_asks_the_primaries_first() {
        let keyspace = replica(Policy::AllkeysLru);
        let is_stored = |number: u64, is_own: bool| !is_own || number.is_multiple_of(4);
        fill(&keyspace, 0..1_000_000, is_stored, || keyspace.counted_bytes() > FULL_BYTES);
        keyspace.balance_roles();
        let (own, copies) = entries(&keyspace);
        assert!((1..LIMIT_BYTES / 64).contains(&keyspace.pressure_bytes()));
        keyspace.evict_for(0, 0).expect("a small excess");
        keyspace.add_pressure(100_000);
        maintain(&keyspace, NOW_MS);
        assert_eq!(entries(&keyspace), (own, copies));

        // Without their help it evicts alone in the end.
        let is_tight = || keyspace.pressure_bytes() > LIMIT_BYTES / 64;
        fill(&keyspace, 1_000_000..2_000_000, |_, is_own| !is_own, is_tight);
        let (_, copies) = entries(&keyspace);
        for _ in 0..100 {
            keyspace.evict_for_incoming(0, 1000).expect("the node has keys of its own");
        }
        let (left, replicated) = entries(&keyspace);
        assert!(left < own && replicated == copies);
        assert!(!is_tight());
    }

    /// A restarted node is in this state after it has purged some outdated copies from its snapshot.
    #[test]
    fn new_copies_may_use_the_space_of_removed_keys() {
        let keyspace = replica(Policy::AllkeysLru);
        fill(&keyspace, 0..1_000_000, |_, _| true, || keyspace.counted_bytes() > LIMIT_BYTES * 3 / 4);
        keyspace.set_limit_bytes(keyspace.used_bytes());
        for slot in keyspace.shard_map().local_slots().take(1_000).step_by(2) {
            while !keyspace.lock(0).db(0).purge_slot(slot, 100) {}
        }
        let free_bytes = keyspace.limit_bytes() - keyspace.counted_bytes();
        assert!(free_bytes > keyspace.limit_bytes() / 100, "{free_bytes} bytes are free");
        assert!(keyspace.has_room_for_copies(free_bytes, LIMIT_BYTES));
        assert!(!keyspace.has_room_for_copies(free_bytes + 1, LIMIT_BYTES));
    }

    #[test]
    fn an_incoming_change_does_not_wait_for_a_long_command_to_evict() {
        let keyspace = replica(Policy::AllkeysLru);
        fill(&keyspace, 0..1_000_000, |_, _| true, || keyspace.counted_bytes() > FULL_BYTES);
        let _command = keyspace.lock(0);
        assert!(keyspace.evict_for_incoming(0, LIMIT_BYTES as usize / 16).is_ok());
    }

    #[test]
    fn the_excess_is_tolerated_as_long_as_there_is_a_replica_slot() {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::NoEviction, LIMIT_BYTES, 1, NOW_MS);
        fill(&keyspace, 0..1_000_000, |_, _| true, || keyspace.counted_bytes() > FULL_BYTES);
        let slot = slot_of(b"key");
        keyspace.set_replica_slot(slot, true);
        assert!(keyspace.evict_for_incoming(0, 1000).is_ok());
        keyspace.show_slot(slot);
        keyspace.balance_roles();
        assert!(keyspace.evict_for_incoming(0, 1000).is_err());
    }

    #[test]
    fn a_restore_keeps_all_keys_that_fitted_before() {
        let keyspace = Keyspace::new(ShardMap::seeded(0, 1), Policy::AllkeysLru, LIMIT_BYTES, 1, NOW_MS);
        keyspace.reserve_bytes(LIMIT_BYTES, LIMIT_BYTES / 16);
        keyspace.begin_restore();
        for number in (0..100_000u32).take_while(|_| keyspace.counted_bytes() <= FULL_BYTES) {
            let name = number.to_string().into_bytes().into();
            let value = NewValue::String(vec![b'v'; 100].into());
            keyspace.load_keys(
                0,
                &mut vec![LoadedKey { db: 0, name, meta: KeyMeta::default(), value }],
                NOW_MS,
            );
        }
        maintain(&keyspace, NOW_MS);
        keyspace.set_replica_slot(slot_of(b"key"), true);
        keyspace.end_restore();
        maintain(&keyspace, NOW_MS);
        assert_eq!(keyspace.removals().evicted, 0);
    }

    #[test]
    fn copies_that_do_not_fit_are_refused() {
        let keyspace = replica(Policy::AllkeysLru);
        fill(&keyspace, 0..1_000_000, |_, is_own| !is_own, || keyspace.counted_bytes() > FULL_BYTES);
        assert!(keyspace.evict_for_incoming(0, 1000).is_ok());
        assert!(keyspace.evict_for_incoming(0, LIMIT_BYTES as usize / 16).is_err());
    }
}
