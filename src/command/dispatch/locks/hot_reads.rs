//! Reads of hot keys, which share the lock of their shard.
//!
//! A read records its access in the entry, so it needs the exclusive lock. But if a key is read several times a second,
//! nearly all reads find the highest frequency and the present access clock there, and change nothing. Each worker
//! remembers such keys in [`HotKeys`]. For their next read it takes the shared lock, and checks under it that this read
//! will change nothing either. Otherwise it takes the exclusive lock after all, before the handler runs.

use std::cell::Cell;

use crate::command::cache::fill::is_refresh_time;
use crate::command::core::context::Cx;
use crate::command::core::locked_shards::{LockedShards, ShardLock};
use crate::command::dispatch::wait;
use crate::config::choices::WriteAcks;
use crate::store::db::Found;
use crate::store::index::prefetch::PrefetchTarget;
use crate::store::key::Key;
use crate::store::shard::Shard;
use crate::store::shard::set::ShardSet;

/// Keys that a worker remembers at most.
const HOT_KEYS_MAX: usize = 256;

/// Fingerprints of the keys whose last read by this worker changed nothing. A new one replaces the one in its place.
#[derive(Debug)]
pub struct HotKeys([Cell<u32>; HOT_KEYS_MAX]);

impl Default for HotKeys {
    fn default() -> Self {
        Self([const { Cell::new(0) }; HOT_KEYS_MAX])
    }
}

impl HotKeys {
    /// Whether the key with this hash is probably hot.
    #[inline(always)]
    pub fn contains(&self, hash: u64) -> bool {
        self.place(hash).get() == hash as u32
    }

    #[inline]
    pub fn insert(&self, hash: u64) {
        self.place(hash).set(hash as u32);
    }

    fn remove(&self, hash: u64) {
        self.place(hash).set(0);
    }

    #[inline(always)]
    fn place(&self, hash: u64) -> &Cell<u32> {
        &self.0[(hash >> u32::BITS) as usize % HOT_KEYS_MAX]
    }
}

/// Takes the shared lock for a command's only key, which is probably hot. Returns false, without a lock, if the read would
/// change something.
#[inline(never)]
pub fn lock_key<'a>(cx: &mut Cx<'a>, hot_keys: &HotKeys, key: &Key<'a>) -> bool {
    if !may_share(cx) {
        return false;
    }
    let guard = cx.data.keyspace.lock_shared(key.shard);
    let Some(found) = find_unchanged(cx, hot_keys, &guard, key) else { return false };
    cx.data.hold_key(ShardLock::Shared(guard), key.with_entry(found));
    true
}

/// Locks the shards of a command's `keys`, which `targets` describe. Those that have only hot keys get a shared lock.
pub fn lock_keys<'k>(
    cx: &mut Cx<'_>,
    hot_keys: &HotKeys,
    targets: &[PrefetchTarget],
    keys: impl Iterator<Item = &'k [u8]>,
) {
    let mut hot = ShardSet::EMPTY;
    let mut cold = ShardSet::EMPTY;
    for target in targets {
        let shards = if hot_keys.contains(target.hash()) { &mut hot } else { &mut cold };
        shards.insert(target.shard());
    }
    let shared = hot.without(cold);
    if !shared.is_empty() && may_share(cx) {
        let locked = LockedShards::lock(cx.data.keyspace, hot | cold, shared);
        let is_unchanged = |(target, bytes): (&PrefetchTarget, &[u8])| match locked.get(target.shard()) {
            Some(ShardLock::Shared(guard)) => target
                .key(cx.data.db, bytes)
                .is_some_and(|key| find_unchanged(cx, hot_keys, guard, &key).is_some()),
            _ => true,
        };
        if targets.iter().zip(keys).all(is_unchanged) {
            return cx.data.hold(locked);
        }
    }
    cx.data.lock_shards(hot | cold);
}

/// Whether nothing but the entry records a read of this client. Tracking, a wait for a fill, and reads that wait for
/// replicas all need the exclusive lock.
fn may_share(cx: &Cx<'_>) -> bool {
    !cx.session.caching.on && !wait::has_waited(cx) && cx.worker.config().cluster_write_acks != WriteAcks::All
}

/// Finds the entry of a key if its read will change nothing. Otherwise the key is no longer hot.
fn find_unchanged(cx: &Cx<'_>, hot_keys: &HotKeys, shard: &Shard, key: &Key<'_>) -> Option<Found> {
    let found = shard.existing_db(cx.data.db).and_then(|db| {
        let found = db.peek_touched(key, cx.data.now_ms())?;
        // GUARD may give this reader a lease for the early refresh.
        (cx.data.rules.is_none() || !is_refresh_time(db, found, cx.now_ms)).then_some(found)
    });
    if found.is_none() {
        hot_keys.remove(key.hashed.hash);
    }
    found
}
