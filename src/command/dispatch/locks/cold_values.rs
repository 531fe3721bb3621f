//! Brings the values that a command will read from the [flash tier](larder_store::flash) into memory, before its handler runs.
//!
//! A request that meets stubs takes the memory for their records from the ledger, starts all reads, and is retried when they have
//! ended. That run promotes the values and calls the handler under the same locks. Values for which memory has no room become
//! stubs again right after it. A key whose read fails is evicted.
//!
//! A transaction or script reads ahead of its commands in the same way. Once it cannot start again, it waits with its locks for
//! any other value.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Wake, Waker};

use crate::core::context::{Cx, WorkerLocal};
use crate::core::keys;
use crate::core::locked_shards::ShardLock;
use crate::core::registry::{self, Command};
use crate::core::session::{ReplyMemory, RunMode, Session};
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeyFlags, RW};
use crate::core::spec::rules::{GatewayRule, ValueUse};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::growth;
use crate::dispatch::locks;
use larder_base::budget::SMALL_WRITE_BYTES;
use larder_base::num::parse_i64;
use larder_config::Config;
use larder_hub::Hub;
use larder_hub::clients::{Client, signal};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::flash::PendingRead;
use larder_store::flash::stub::{Cold, ColdValue};

/// A script that has started again so often waits in place. It may choose other keys in each run, and would then never end.
/// A long run counts as several, because each one holds its shards, too.
const RESTARTS_MAX: u64 = 256;
/// The error of a key that became protected on the disk. A request that is retried returns it, too, but does not reply.
const NO_ANSWER: Error =
    Error::Fixed("ERR the value is on the flash disk, which does not answer; try again later");
const NO_ROOM: Error = Error::Fixed(
    "OOM the values on the flash disk would exceed 'maxmemory-clients'. Read less with one request, or raise that limit or 'maxmemory'.",
);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ColdKey {
    db: usize,
    name: Box<[u8]>,
}

type ColdValues = BTreeMap<ColdKey, ColdValue>;

/// Makes a client retry its request, when the last clone of the waker is woken.
struct Resume(Arc<Client>);

impl Wake for Resume {
    fn wake(self: Arc<Self>) {
        if let Some(Self(client)) = Arc::into_inner(self) {
            client.signal(signal::RESUME);
        }
    }
}

fn waker_of(session: &Session) -> Waker {
    Arc::new(Resume(Arc::clone(&session.client))).into()
}

/// Whether a command needs the value of a key with these flags. It needs only the stub to reject another type.
fn reads_value(spec: &Spec, flags: KeyFlags, value: Cold<'_>, config: &Config) -> bool {
    use CommandGroup::{Bitmap, Generic, Hash, HyperLogLog, Scripting};
    match (spec.value_use, spec.group) {
        (ValueUse::Always, _) => true,
        (ValueUse::IfProtected, _) => config.maxmemory_policy.is_volatile(),
        (ValueUse::ByFlags, CommandGroup::String | Bitmap | HyperLogLog) => {
            !value.is_hash() && flags & (ACCESS | RW) != 0
        }
        (ValueUse::ByFlags, Hash) => value.is_hash(),
        (ValueUse::ByFlags, Generic | Scripting) => flags & ACCESS != 0,
        (ValueUse::ByFlags | ValueUse::Never | ValueUse::Referenced(_), _) => false,
    }
}

/// The values on the disk that a command needs. Its shards must be locked.
fn find(cx: &Cx<'_>, spec: &Spec, args: Args<'_>) -> ColdValues {
    let mut values = ColdValues::new();
    let mut add = |name: &[u8], is_needed: &dyn Fn(Cold<'_>) -> bool| {
        let key = cx.data.key(name);
        let cold = cx.data.existing_db(&key).and_then(|db| db.cold(&key, cx.data.now_ms()));
        if let Some(cold) = cold.filter(|cold| is_needed(*cold)) {
            values.insert(ColdKey { db: cx.data.db, name: name.into() }, cold.detach());
        }
    };
    // The handler refuses a malformed request.
    let _ = keys::for_each_key(spec, args, |at, flags| {
        if let Some(name) = args.get(at) {
            add(name, &|cold| reads_value(spec, flags, cold, cx.worker.config()));
        }
    });
    if let ValueUse::Referenced(find_names) = spec.value_use {
        for name in find_names(cx, args) {
            add(&name, &|_| true);
        }
    }
    values
}

/// The memory for reads that a client may take without asking. Each thread may do so at the same time, and the replies need as much.
fn free_bytes(hub: &Hub, config: &Config) -> usize {
    hub.client_bounds(config).room.max(0) as usize / (2 * hub.stats.workers.len().max(1))
}

/// The most memory for the reads of one request. The other half is for its reply.
fn max_bytes(cx: &Cx<'_>) -> usize {
    cx.hub.client_bounds(cx.worker.config()).request_max as usize / 2
}

/// Succeeds once the client has the records of these values. Until then it marks the request for a retry.
fn fetch(cx: &mut Cx<'_>, values: &ColdValues) -> Result<(), Error> {
    if values.is_empty() {
        return Ok(());
    }
    // Only the client's own connection can wait.
    if cx.session.run_mode == RunMode::Rerun {
        return Err(retry(cx));
    }
    take_memory(cx, values)?;
    let waker = waker_of(cx.session);
    let reads = &mut cx.session.cold_reads.get_or_insert_default().reads;
    let mut are_done = true;
    let mut has_started = false;
    for value in values.values() {
        has_started |= reads.get(value).is_none();
        are_done &= reads.start(value, false, &waker).is_done();
    }
    if !are_done {
        if has_started {
            waker.wake();
        }
        return Err(retry(cx));
    }
    // No command of a transaction or script may see a key that a later one would lose.
    for (key, value) in values {
        if let Some(read) = held_read(cx.session, value).filter(|read| read.wait().is_err()) {
            promote_one(cx, key, &read)?;
        }
    }
    Ok(())
}

fn retry(cx: &mut Cx<'_>) -> Error {
    cx.data.hits.set(0);
    cx.data.misses.set(0);
    cx.retry_for_store();
    NO_ANSWER
}

fn held_read(session: &Session, value: &ColdValue) -> Option<PendingRead> {
    session.cold_reads.as_ref()?.reads.get(value).cloned()
}

/// The memory for those of the values whose reads have not been started.
fn lacking_bytes(session: &Session, values: &ColdValues) -> usize {
    values.values().filter(|value| held_read(session, value).is_none()).map(ColdValue::read_bytes).sum()
}

/// Takes the memory for new reads, or lets the connection wait for it.
fn take_memory(cx: &mut Cx<'_>, values: &ColdValues) -> Result<(), Error> {
    let bytes = lacking_bytes(cx.session, values);
    // A script that starts again passes its earlier values first, and needs its grant for a later one.
    if bytes == 0 {
        return Ok(());
    }
    let max_bytes = max_bytes(cx);
    // The session of an import has no connection that could ask.
    let is_free = bytes <= free_bytes(cx.hub, cx.worker.config()) || cx.session.is_internal();
    let pending = cx.session.cold_reads.get_or_insert_default();
    let is_granted = bytes <= std::mem::take(&mut pending.granted_bytes);
    if pending.request_bytes + bytes > max_bytes || cx.session.reply_memory == ReplyMemory::Refused {
        return Err(NO_ROOM);
    }
    if !is_free && !is_granted {
        cx.session.reply_memory = ReplyMemory::AwaitedForReads(bytes);
        return Err(retry(cx));
    }
    pending.request_bytes += bytes;
    Ok(())
}

fn promote_one(cx: &mut Cx<'_>, cold: &ColdKey, read: &PendingRead) -> Result<bool, Error> {
    let key = cx.data.key(&cold.name);
    cx.data.db_by_number(&key, cold.db).promote(&key, read).map_err(|_| NO_ANSWER)
}

/// Promotes the values that a command will read, and adds them to `promoted`.
fn promote(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>, promoted: &mut ColdValues) -> Result<(), Error> {
    // SORT needs a second round, because its weights decide which values it returns. Each round replaces all its stubs.
    loop {
        let values = find(cx, spec, args);
        if values.is_empty() {
            return Ok(());
        }
        let is_shared = |key: &ColdKey| {
            matches!(cx.data.locked.get(cx.data.key(&key.name).shard), Some(ShardLock::Shared(_)))
        };
        if values.keys().any(is_shared) {
            locks::without_locks(cx, || ())?;
            continue;
        }
        if !cx.data.keeps_locks {
            fetch(cx, &values)?;
        } else if lacking_bytes(cx.session, &values) > max_bytes(cx).min(growth::room_bytes(cx)) {
            return Err(NO_ROOM);
        }
        if spec.has(WRITE) {
            growth::check_expansion(cx, lacking_bytes(cx.session, &values))?;
        }
        let reads: Vec<PendingRead> = values
            .values()
            .map(|value| held_read(cx.session, value).unwrap_or_else(|| value.start_read()))
            .collect();
        let is_blocking =
            |value: &&ColdValue| held_read(cx.session, value).is_none_or(|read| !read.is_done());
        cx.hub.keyspace.count_flash_reads(0, values.values().filter(is_blocking).count());
        for ((key, value), read) in values.into_iter().zip(&reads) {
            if promote_one(cx, &key, read)? {
                promoted.insert(key, value);
            }
        }
    }
}

/// Keeps the promoted values for which there is room. The end of the request spills others for them.
fn settle(cx: &mut Cx<'_>, promoted: &ColdValues) {
    let keyspace = &cx.hub.keyspace;
    if !cx.data.has_locks() {
        cx.data.lock_shards(promoted.keys().map(|key| cx.data.key(&key.name).shard).collect());
    }
    if !cx.must_retry {
        keyspace.count_flash_reads(promoted.len(), 0);
    }
    for (cold, value) in promoted {
        let key = cx.data.key(&cold.name);
        let db = cx.data.db_by_number(&key, cold.db);
        let bytes = cx.worker.growth.estimated_bytes + value.read_bytes();
        if keyspace.has_room_to_promote(bytes, db.protects(&key)) || !db.undo_promotion(&key) {
            // A small growth is usually left to the next write, but none may follow.
            cx.worker.growth.estimated_bytes = bytes.max(SMALL_WRITE_BYTES);
            if let Some(pending) =
                cx.session.cold_reads.as_mut().filter(|_| cx.data.keeps_locks && cx.command.spec.has(WRITE))
            {
                pending.stored_bytes += pending.reads.remove(value);
            }
        }
    }
    let bytes = promoted.values().map(ColdValue::read_bytes).sum();
    cx.hub.process.resident.count_write(keyspace, &mut cx.worker.turnover, bytes);
}

/// Calls a command's handler with its values in memory. Its shards must be locked.
///
/// # Errors
/// That of the handler. Or the request is marked for a retry, its values are too large, or the disk does not answer for a key that
/// may not be evicted.
pub(crate) fn call(
    cx: &mut Cx<'_>,
    spec: &Spec,
    args: Args<'_>,
    handler: impl FnOnce(&mut Cx<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let is_nested = cx.data.keeps_locks;
    let may_retry = !is_nested && cx.session.run_mode != RunMode::Offloaded;
    if may_retry {
        keep_pace(cx, spec)?;
    }
    let mut promoted = ColdValues::new();
    let prepared = match spec.script {
        None => promote(cx, spec, args, &mut promoted),
        Some(_) if may_retry => fetch_declared(cx, spec, args),
        Some(_) => Ok(()),
    };
    let result = prepared.and_then(|()| handler(cx));
    if !promoted.is_empty() {
        settle(cx, &promoted);
    }
    if cx.hub.keyspace.spills_all() {
        spill_for_test(cx, spec, args);
    }
    result
}

/// Reads the values of the keys that a script declares.
fn fetch_declared(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
    // Another run would only get as far as the last one.
    if cx.session.cold_reads.as_ref().is_some_and(|pending| pending.reads.are_pending()) {
        return Err(retry(cx));
    }
    let fetched = fetch(cx, &find(cx, spec, args));
    // It may only delete them, so the error waits for its first read.
    if fetched == Err(NO_ROOM) {
        cx.session.cold_reads.get_or_insert_default().request_bytes = max_bytes(cx);
    }
    if cx.must_retry { fetched } else { Ok(()) }
}

/// Lets a write wait while the disk is behind, because it would otherwise cost keys.
fn keep_pace(cx: &mut Cx<'_>, spec: &Spec) -> Result<(), Error> {
    let may_grow = spec.has(DENYOOM) || spec.script.is_some() && !spec.has(READONLY);
    if may_grow && cx.hub.keyspace.awaits_disk(|| waker_of(cx.session)) { Err(retry(cx)) } else { Ok(()) }
}

/// Reads the values for the commands of a transaction, before the first one runs.
///
/// # Errors
/// As [`call`].
#[inline(never)]
pub(crate) fn fetch_for_transaction<'r>(
    cx: &mut Cx<'_>,
    commands: impl Iterator<Item = (&'static Command, Args<'r>)> + Clone,
) -> Result<(), Error> {
    for (command, _) in commands.clone() {
        keep_pace(cx, command.spec)?;
    }
    let databases = cx.worker.config().databases as i64;
    let mut values = ColdValues::new();
    for (command, args) in commands {
        if command.spec.gateway == GatewayRule::Select
            && let Some(db) = parse_i64(&args[1]).filter(|db| (0..databases).contains(db))
        {
            cx.data.db = db as usize;
        }
        values.extend(find(cx, command.spec, args));
    }
    cx.data.db = cx.session.db;
    fetch(cx, &values).map_err(|error| Error::exec_aborted_by(&error))
}

/// Reads the values for the next command of a script that can start again, which counts as `cost` restarts.
///
/// # Errors
/// As [`call`].
#[inline(never)]
pub(crate) fn fetch_for_script(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>, cost: u64) -> Result<(), Error> {
    if cx.session.cold_reads.as_ref().is_some_and(|pending| pending.restarts >= RESTARTS_MAX) {
        return Ok(());
    }
    cx.data.db = cx.session.db;
    let values = find(cx, spec, args);
    if lacking_bytes(cx.session, &values) > 0 {
        cx.session.cold_reads.get_or_insert_default().restarts += cost;
    }
    fetch(cx, &values)
}

/// Drops the reads of a request that has ended or blocks. The connection drops those that it has started in vain at the end of its input.
#[inline(never)]
pub(crate) fn end_request(cx: &mut Cx<'_>) {
    cx.session.cold_reads.take_if(|pending| pending.requests <= 1 || cx.pending_wait.is_some());
    if let Some(pending) = &mut cx.session.cold_reads {
        pending.end_request();
    }
}

/// Starts the reads of the requests that follow one which waits for the disk, as far as memory is free. The caller holds no lock.
#[cold]
pub fn read_ahead<'r>(worker: &WorkerLocal, session: &mut Session, requests: impl Iterator<Item = Args<'r>>) {
    let keyspace = &worker.hub.keyspace;
    let config = worker.state.config();
    let free_bytes = free_bytes(&worker.hub, config);
    let waker = waker_of(session);
    let Some(pending) = session.cold_reads.as_mut().filter(|pending| pending.requests == 0) else { return };
    let own_bytes = pending.bytes();
    pending.requests = 1;
    for args in requests {
        pending.requests += 1;
        let Ok(command) = registry::table().resolve(args) else { continue };
        let _ = keys::for_each_key(command.spec, args, |at, flags| {
            let key = keyspace.map_of(session.db).key(args.get(at).unwrap_or_default());
            if let Some(shard) = keyspace.try_lock(key.shard)
                && let Some(cold) =
                    shard.existing_db(session.db).and_then(|db| db.cold(&key, worker.state.now_ms))
                && reads_value(command.spec, flags, cold, config)
            {
                let value = cold.detach();
                if pending.bytes() + value.read_bytes() <= free_bytes {
                    pending.reads.start(&value, true, &waker);
                }
            }
        });
    }
    if pending.bytes() > own_bytes {
        waker.wake();
    }
}

/// For tests of the tier: spills the values of a command's keys after its handler.
#[cold]
fn spill_for_test(cx: &mut Cx<'_>, spec: &Spec, args: Args<'_>) {
    let _ = keys::for_each_key(spec, args, |at, _| {
        let key = cx.data.key(&args[at]);
        if matches!(cx.data.locked.get(key.shard), Some(ShardLock::Exclusive(_))) {
            cx.data.db(&key).spill_for_test(&key);
        }
    });
}
