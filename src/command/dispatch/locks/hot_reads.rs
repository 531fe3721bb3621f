//! Reads of hot keys, which share the lock of their shard.
//!
//! A read records its access in the entry, so it needs the exclusive lock. But if a key is read
//! several times a second, nearly all reads find the highest frequency and the present access clock
//! there, and change nothing. Each worker remembers such keys in [`HotKeys`]. For their next read
//! it takes the shared lock, and checks under it that this read will change nothing either.
//! Otherwise it takes the exclusive lock after all, before the handler runs.

use crate::cache::refresh::is_refresh_time;
use crate::core::context::Cx;
use crate::core::hot_keys::HotKeys;
use crate::core::locked_shards::ShardLock;
use crate::dispatch::block_client;
use larder_config::choices::WriteAcks;
use larder_store::db::Found;
use larder_store::index::prefetch::PrefetchTarget;
use larder_store::key::Key;
use larder_store::shard::Shard;
use larder_store::shard_set::ShardSet;

/// Locks the shard of a command's only key, which is probably hot.
#[inline(never)]
pub(crate) fn lock_key<'a>(
    cx: &mut Cx<'a>,
    hot_keys: &HotKeys,
    bytes: &'a [u8],
    target: &'a mut PrefetchTarget,
) {
    if may_share(cx) {
        let guard = cx.data.keyspace.lock_shared(target.shard());
        if let Some(found) = find_unchanged(cx, hot_keys, &guard, &target.key(bytes)) {
            target.set_entry(found);
            return cx.data.hold_key(ShardLock::Shared(guard), bytes, target);
        }
    }
    cx.data.lock_key(bytes, target);
}

/// Locks the shards of a command's `keys`, which `targets` describe, if some of them are hot.
/// Shards with only hot keys get a shared lock. Returns false if the caller must lock all shards
/// exclusively instead.
#[inline(never)]
pub(crate) fn lock_keys<'k>(
    cx: &mut Cx<'_>,
    hot_keys: &HotKeys,
    targets: &[PrefetchTarget],
    keys: impl Iterator<Item = &'k [u8]>,
) -> bool {
    if !may_share(cx) {
        return false;
    }
    let shards_of = |is_hot| -> ShardSet {
        targets
            .iter()
            .filter(|target| target.is_hot == is_hot)
            .map(PrefetchTarget::shard)
            .collect()
    };
    let hot = shards_of(true);
    let cold = shards_of(false);
    cx.data
        .locked
        .lock(cx.data.keyspace, hot | cold, hot.without(cold));
    targets
        .iter()
        .zip(keys)
        .all(|(target, bytes)| match cx.data.locked.get(target.shard()) {
            Some(ShardLock::Shared(guard)) => {
                find_unchanged(cx, hot_keys, guard, &target.key(bytes)).is_some()
            }
            _ => true,
        })
}

/// Whether nothing but the entry records a read of this client. Tracking, a wait for a fill, and
/// reads that wait for replicas all need the exclusive lock.
fn may_share(cx: &Cx<'_>) -> bool {
    !cx.session.caching.on
        && !block_client::has_waited(cx)
        && cx.worker.config().cluster_write_acks != WriteAcks::All
}

/// Finds the entry of a key if its read will change nothing. Otherwise the key is no longer hot.
fn find_unchanged(cx: &Cx<'_>, hot_keys: &HotKeys, shard: &Shard, key: &Key<'_>) -> Option<Found> {
    let found = shard.existing_db(cx.data.db).and_then(|db| {
        let found = db.peek_touched(key, cx.data.now_ms())?;
        // GUARD may give this reader a fill lease for the early refresh.
        (cx.data.rules.is_none() || !is_refresh_time(db, found, cx.now_ms)).then_some(found)
    });
    if found.is_none() {
        hot_keys.remove(key.hashed.hash);
    }
    found
}
