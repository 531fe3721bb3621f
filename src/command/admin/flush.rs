//! FLUSHDB, FLUSHALL and SWAPDB: commands on whole databases.
//!
//! All shards of the databases are locked, and each detaches its part of the database in O(1). The
//! memory is freed after the locks are released: by the command (SYNC) or by the background thread
//! (ASYNC).

use crate::core::context::Cx;
use crate::core::cover::Cover;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, WRITE};
use crate::core::spec::handling::{CoverMerge, GatewayRule};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder, category};
use crate::dispatch::locks;
use larder_base::num::parse_i64;
use larder_base::slot::Slot;
use larder_hub::events::Removal;
use larder_hub::mailboxes::persistence::SavePace;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::Db;
use larder_store::shard::ONLY_DB;

/// Keys that FLUSHALL removes one by one at a node with copies of other nodes' slots, in about
/// 10 ms. With more keys it drops the copies, too, in constant time.
pub const FLUSHED_IN_PLACE_MAX: usize = 100_000;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    flusher(
        "flushdb",
        flushdb,
        "Removes all keys from the current database.",
    )
    .gateway(GatewayRule::AllSlots(CoverMerge::Flushed))
    .whole_database()
    .finish(),
    flusher("flushall", flushall, "Removes all keys from all databases.")
        .gateway(GatewayRule::AllDatabases)
        .finish(),
    Spec::new("swapdb", swapdb)
        .arity(3)
        .flags(WRITE | FAST)
        .categories_exactly(category::KEYSPACE | category::DANGEROUS)
        .group(CommandGroup::Server)
        .since("4.0.0")
        .gateway(GatewayRule::Shared)
        .complexity("O(N) where N is the number of watched keys.")
        .summary("Swaps two databases.")
        .args(&[Arg::integer("index1"), Arg::integer("index2")])
        .reply(Schema::Ok)
        .finish(),
];

const TIPS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
const HISTORY: &[(&str, &str)] = &[
    ("4.0.0", "Added the `ASYNC` option."),
    ("6.2.0", "Added the `SYNC` option."),
];
const FLUSH_TYPE: &[Arg] = &[Arg::one_of(
    "flush-type",
    &[
        Arg::flag("async", "ASYNC").since("4.0.0"),
        Arg::flag("sync", "SYNC").since("6.2.0"),
    ],
)
.optional()];

const fn flusher(name: &'static str, handler: Handler, summary: &'static str) -> SpecBuilder {
    Spec::new(name, handler)
        .arity(-1)
        .flags(WRITE)
        .categories_exactly(category::KEYSPACE | category::DANGEROUS)
        .tips(TIPS)
        .group(CommandGroup::Server)
        .since("1.0.0")
        .complexity("O(N) where N is the number of keys removed, or O(1) with `ASYNC`.")
        .summary(summary)
        .history(HISTORY)
        .args(FLUSH_TYPE)
        .reply(Schema::Ok)
}

fn flushdb(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let number = cx.session.db;
    let lazily = is_lazy(cx, args)?;
    flush(cx, args, number..number + 1, lazily);
    Ok(())
}

fn flushall(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let lazily = is_lazy(cx, args)?;
    let keyspace = &cx.hub.keyspace;
    keyspace.forget_dictionaries();
    cx.data
        .for_each_locked(|number, shard| keyspace.update_shard(number, shard));
    // An application that clears its cache must not destroy the queues that it cannot see.
    let databases = if cx.is_cluster_client() {
        cx.session.db..cx.session.db + 1
    } else {
        0..cx.worker.config().databases as usize
    };
    flush(cx, args, databases, lazily);
    save_after_flush(cx);
    Ok(())
}

/// With `save`, requests a snapshot, so that a crash does not bring the keys back. The reply waits
/// for it, or that of the transaction or script. As in Redis, a failure is only logged.
fn save_after_flush(cx: &mut Cx<'_>) {
    let config = cx.worker.config();
    if config.save.0.is_empty() || config.dir.is_empty() {
        return;
    }

    let persistence = &cx.hub.persistence;
    let now = cx.unix_time();
    // No client waits for a replica, and a cluster node never loads such a snapshot.
    if cx.session.is_internal() || cx.hub.cluster.is_enabled() {
        persistence.request_save_after_flush(SavePace::Background, now);
    } else {
        let flush = persistence.request_save_after_flush(SavePace::Full, now);
        let writes = cx.session.replicated_writes.get_or_insert_default();
        writes.await_snapshot(flush);
    }
}

/// Parses ASYNC or SYNC.
fn is_lazy(cx: &Cx<'_>, args: Args<'_>) -> Result<bool, Error> {
    match args.get(1) {
        _ if args.len() > 2 => Err(Error::Syntax),
        None => Ok(cx.worker.config().lazyfree_lazy_user_flush),
        Some(how) if how.eq_ignore_ascii_case(b"async") => Ok(true),
        Some(how) if how.eq_ignore_ascii_case(b"sync") => Ok(false),
        Some(_) => Err(Error::Syntax),
    }
}

fn flush(cx: &mut Cx<'_>, args: Args<'_>, numbers: std::ops::Range<usize>, lazily: bool) {
    let cover = Cover::begin(cx);
    let began = cx.hub.clock.unix_time();
    let dirty_before = cx.data.dirty;

    let mut detached = Vec::new();
    let mut removed_in_place = 0;
    for number in numbers {
        let database_slot = cx.hub.keyspace.map_of(number).database_slot();
        if database_slot.is_some_and(|slot| !is_flushed_here(cx, cover.as_ref(), slot)) {
            continue;
        }
        revoke_fill_leases(cx, number);
        cx.hub.keyspace.curve.flush(number);
        let is_done = database_slot.is_none()
            && cover
                .as_ref()
                .is_some_and(|cover| flush_some_slots(cx, cover));
        if !is_done {
            detached.append(&mut flush_all_slots(cx, number, &mut removed_in_place));
        }
    }
    cx.data.dirty += removed_in_place as u64;

    // The reply begins with the slots that were flushed. They must be read while the locks are
    // held, so that none of them moves in between.
    let covered = cover.map(|cover| cover.finish(cx));

    invalidate_client_caches(cx);
    cx.data.dirty += detached.iter().map(|db| db.entries() as u64).sum::<u64>();
    let keys = cx.data.dirty - dirty_before;

    // Freeing memory takes long, so a transaction leaves it to the background thread while it holds
    // the locks.
    if !lazily && !cx.data.keeps_locks {
        locks::release(cx, args);
        drop(detached);
    } else {
        for db in detached {
            cx.hub.keyspace.dropper.drop_db(db);
        }
    }

    if covered.is_some() {
        // The gateway records one event with the sum of all nodes, and replies OK.
        cx.reply.integer(keys as i64);
    } else {
        cx.hub.record_removal(
            &cx.session.client,
            Removal {
                request: args,
                db: cx.session.db,
                keys,
                began,
            },
        );
        cx.reply.ok();
    }
}

/// Returns whether a flush includes the slot of a database. A copy must stay until its primary is
/// flushed.
fn is_flushed_here(cx: &Cx<'_>, cover: Option<&Cover>, slot: Slot) -> bool {
    match cover {
        Some(cover) => cover.slots.contains(slot),
        // A script keeps its slot even if a migration has paused it.
        None => cx.slot == Some(slot) || cx.hub.cluster.router.serves(slot),
    }
}

/// Stops the fills that began before a flush.
fn revoke_fill_leases(cx: &mut Cx<'_>, number: usize) {
    for shard in cx.hub.keyspace.map_of(number).database_shards() {
        cx.data.with_shard(shard, |shard| {
            if let Some(db) = shard.existing_db_mut(number) {
                db.fill_leases().revoke(|_| true);
            }
        });
    }
}

/// Empties a database. Returns the parts that were detached, whose memory the caller must free, and
/// counts the other keys in `removed`.
#[expect(
    clippy::vec_box,
    reason = "the shards hold boxes, and a database is not copied"
)]
fn flush_all_slots(cx: &mut Cx<'_>, number: usize, removed: &mut usize) -> Vec<Box<Db>> {
    let mut detached = Vec::new();
    for shard in cx.hub.keyspace.map_of(number).database_shards() {
        cx.data
            .with_shard(shard, |shard| match shard.existing_db_mut(number) {
                Some(db)
                    if db.observers().has_replica_slots()
                        && *removed + db.entries() <= FLUSHED_IN_PLACE_MAX =>
                {
                    *removed += db.flush_visible_slots();
                }
                _ => detached.extend(shard.take_db(number)),
            });
    }
    detached
}

/// Empties only the hash slots that a gateway wants, because it may have flushed the others
/// already. Returns false and changes nothing if it wants all slots of this node, or if the locks
/// would be held for too long. To flush a slot twice only causes misses.
fn flush_some_slots(cx: &mut Cx<'_>, cover: &Cover) -> bool {
    if !cx
        .hub
        .cluster
        .router
        .served()
        .without(&cover.slots)
        .iter()
        .any(Slot::is_hash_slot)
    {
        return false;
    }

    let hash_slots = || cover.slots.iter().filter(|slot| slot.is_hash_slot());
    let shard_map = cx.hub.keyspace.shard_map();
    let entries_of = |slot: Slot| {
        cx.data.with_shard(shard_map.shard_of(slot), |shard| {
            shard
                .existing_db_mut(ONLY_DB)
                .map_or(0, |db| db.slot_entries(shard_map.slot_in_shard(slot)))
        })
    };
    let entries: usize = hash_slots().map(entries_of).sum();
    if entries > FLUSHED_IN_PLACE_MAX {
        return false;
    }

    for slot in hash_slots() {
        cx.data.with_shard(shard_map.shard_of(slot), |shard| {
            if let Some(db) = shard.existing_db_mut(ONLY_DB) {
                db.flush_slot(slot);
            }
        });
    }
    cx.data.dirty += entries as u64;
    true
}

/// Invalidates all client-side caches, because clients know keys by name only, whatever the
/// database.
///
/// The caller must hold a shard's lock, which CLIENT TRACKING needs too. If no client tracks keys
/// now, no client has cached one, and the table can be cleared.
fn invalidate_client_caches(cx: &mut Cx<'_>) {
    if cx.hub.tracking.any() {
        cx.worker.invalidations.invalidate_all();
    } else {
        cx.hub.tracking.clear();
    }
}

fn swapdb(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.hub.cluster.is_enabled() {
        return Err(if cx.shows_cluster() {
            Error::SwapdbInCluster
        } else {
            Error::GatewaySwapdb
        });
    }

    let number = |text: &[u8]| parse_i64(text).and_then(|number| i32::try_from(number).ok());
    let first = number(&args[1]).ok_or(Error::InvalidFirstDb)?;
    let second = number(&args[2]).ok_or(Error::InvalidSecondDb)?;
    let databases = cx.worker.config().databases as i32;
    if !(0..databases).contains(&first) || !(0..databases).contains(&second) {
        return Err(Error::DbOutOfRange);
    }

    if first != second {
        let now_ms = cx.now_ms;
        cx.data
            .for_each_shard(|_, shard| shard.swap_dbs(first as usize, second as usize, now_ms));
        // The simulations learn the keys of both databases again from their reads.
        cx.hub.keyspace.curve.flush(first as usize);
        cx.hub.keyspace.curve.flush(second as usize);
        invalidate_client_caches(cx);
    }

    cx.data.dirty += 1;
    cx.reply.ok();
    Ok(())
}
