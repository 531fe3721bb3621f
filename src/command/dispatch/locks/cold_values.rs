//! Brings the values that a request will read from the [flash tier](larder_store::flash) into memory, before its handler runs.
//!
//! All reads of a request start together, and the request is retried when they have ended. That run promotes the values and calls
//! the handler under the same locks, so eviction cannot take them away in between. A key whose read fails is evicted.
//!
//! A command that cannot be retried waits with its locks instead, such as that of a script on a key which it has not declared.

use std::sync::Arc;
use std::task::{Wake, Waker};

use smallvec::SmallVec;

use crate::core::context::{Cx, WorkerLocal};
use crate::core::keys;
use crate::core::locked_shards::ShardLock;
use crate::core::registry::{self, Command};
use crate::core::session::{RunMode, Session};
use crate::core::spec::key_spec::{ACCESS, KeyFlags, RW};
use crate::core::spec::rules::ValueUse;
use crate::core::spec::{CommandGroup, Spec};
use crate::dispatch::{locks, wait};
use larder_base::budget::SMALL_WRITE_BYTES;
use larder_config::Config;
use larder_hub::clients::{Client, signal};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::key::Key;

/// A client's reads may have this many times the bytes of one request. They also have those of the next requests, and of
/// keys that have changed during a wait. Beyond that a request is not retried again.
const HELD_REQUESTS_MAX: usize = 3;
/// The error of a key that became protected on the disk. A request that is retried returns it, too, but does not reply.
const NO_ANSWER: Error =
    Error::Fixed("ERR the value is on the flash disk, which does not answer; try again later");

/// Makes a client retry its request.
struct Resume(Arc<Client>);

impl Wake for Resume {
    fn wake(self: Arc<Self>) {
        self.0.signal(signal::RESUME);
    }
}

fn waker_of(session: &Session) -> Waker {
    Arc::new(Resume(Arc::clone(&session.client))).into()
}

/// Whether a command needs the string of a key with these flags.
fn reads_value(spec: &Spec, flags: KeyFlags, config: &Config) -> bool {
    use CommandGroup::{Bitmap, Generic, HyperLogLog, Scripting};
    match (spec.value_use, spec.group) {
        (ValueUse::Always, _) => true,
        (ValueUse::Never, _) => false,
        (ValueUse::IfProtected, _) => config.maxmemory_policy.is_volatile(),
        (ValueUse::ByFlags, CommandGroup::String | Bitmap | HyperLogLog) => flags & (ACCESS | RW) != 0,
        (ValueUse::ByFlags, Generic | Scripting) => flags & ACCESS != 0,
        // The commands of the other types need only the entry to reject a string.
        (ValueUse::ByFlags, _) => false,
    }
}

/// Visits the keys whose strings a request needs.
fn for_each_read_key<'r>(spec: &Spec, args: Args<'r>, config: &Config, mut visit: impl FnMut(&'r [u8])) {
    // The handler refuses a malformed request.
    let _ = keys::for_each_key(spec, args, |at, flags| {
        if let Some(name) = args.get(at).filter(|_| reads_value(spec, flags, config)) {
            visit(name);
        }
    });
}

/// Promotes the values that some requests will read. Their shards must be locked.
///
/// # Errors
/// The request is marked for a retry, or the disk does not answer for a key that may not be evicted.
#[inline(never)]
pub(crate) fn promote<'r>(
    cx: &mut Cx<'_>,
    requests: impl Iterator<Item = (&'static Command, Args<'r>)>,
) -> Result<(), Error> {
    let now_ms = cx.data.now_ms();
    let bytes_max = cx.hub.keyspace.flash_read_bytes_max();
    let mut bytes = cx.worker.growth.estimated_bytes;
    let mut keys = SmallVec::<[Key<'r>; 4]>::new();
    for (command, args) in requests {
        for_each_read_key(command.spec, args, cx.worker.config(), |name| {
            let key = cx.data.key(name);
            // The handler reads the values beyond the bound one by one, and they stay on the disk. So do those that
            // could not be evicted again, unless there is room for them.
            if let Some(db) = cx.data.existing_db(&key)
                && let Some(cold) = db.cold(&key, now_ms)
                && bytes < bytes_max
                && (!db.protects(&key) || cx.hub.keyspace.has_room_to_promote())
            {
                bytes += cold.plain_bytes();
                keys.push(key);
            }
        });
    }
    if keys.is_empty() {
        return Ok(());
    }
    // TOUCH can make a key hot without a read of its value.
    if keys.iter().any(|key| matches!(cx.data.locked.get(key.shard), Some(ShardLock::Shared(_)))) {
        locks::without_locks(cx, || ())?;
    }
    let waker = waker_of(cx.session);
    let may_retry = may_retry(cx);
    let reads = &mut cx.session.cold_reads.get_or_insert_default().reads;
    let mut unfinished = 0;
    for key in &keys {
        if let Some(cold) = cx.data.db(key).cold(key, now_ms) {
            unfinished += u64::from(!reads.start(cold, &waker));
        }
    }
    if unfinished > 0 && may_retry && reads.bytes() / HELD_REQUESTS_MAX <= bytes.max(bytes_max) {
        cx.session.awaits_store = true;
        cx.must_retry = true;
        return Err(NO_ANSWER);
    }
    cx.hub.keyspace.count_blocking_reads(unfinished);
    let promoted_bytes = bytes.saturating_sub(cx.worker.growth.estimated_bytes);
    cx.hub.process.resident.count_write(&cx.hub.keyspace, &mut cx.worker.turnover, promoted_bytes);
    // The end of the request evicts for the values, also for small ones, because no write may follow.
    cx.worker.growth.estimated_bytes = bytes.max(SMALL_WRITE_BYTES);
    for key in &keys {
        cx.data.db(key).promote(key, now_ms, reads).map_err(|_| NO_ANSWER)?;
    }
    Ok(())
}

/// Whether the connection can run the request again.
fn may_retry(cx: &Cx<'_>) -> bool {
    cx.session.run_mode == RunMode::Direct
        && !cx.data.keeps_locks
        && !cx.session.in_script
        && !cx.session.is_internal()
        && !wait::has_waited(cx)
}

/// Drops the reads of a request that has ended, unless later requests of its pipeline need them. The connection drops the
/// rest at the end of its input.
pub(crate) fn end_request(session: &mut Session) {
    if let Some(pending) = &mut session.cold_reads {
        pending.requests = pending.requests.saturating_sub(1);
        if pending.requests == 0 {
            session.cold_reads = None;
        }
    }
}

/// Starts the reads of the requests that follow one which waits for the disk. The caller holds no lock.
#[cold]
pub fn read_ahead<'r>(worker: &WorkerLocal, session: &mut Session, requests: impl Iterator<Item = Args<'r>>) {
    let keyspace = &worker.hub.keyspace;
    let waker = waker_of(session);
    let Some(pending) = session.cold_reads.as_mut().filter(|pending| pending.requests == 0) else { return };
    pending.requests = 1;
    for args in requests {
        pending.requests += 1;
        let Ok(command) = registry::table().resolve(args) else { continue };
        for_each_read_key(command.spec, args, worker.state.config(), |name| {
            let key = keyspace.map_of(session.db).key(name);
            if pending.reads.bytes() < keyspace.flash_read_bytes_max()
                && let Some(shard) = keyspace.try_lock(key.shard)
                && let Some(cold) =
                    shard.existing_db(session.db).and_then(|db| db.cold(&key, worker.state.now_ms))
            {
                pending.reads.start(cold, &waker);
            }
        });
    }
}

/// For tests of the tier: spills the strings of a command's keys after its handler.
#[cold]
pub(crate) fn spill_for_test(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    let _ = keys::for_each_key(command.spec, args, |at, _| {
        let key = cx.data.key(&args[at]);
        if matches!(cx.data.locked.get(key.shard), Some(ShardLock::Exclusive(_))) {
            cx.data.db(&key).spill_for_test(&key);
        }
    });
}
