//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! EXEC locks the shards of all queued commands and watched keys, checks the watch flag, and runs
//! the queue. Writers set the flag under the key's lock, so EXEC misses no change. A transaction
//! with a script first takes the [script lock](larder_hub::scripting::script_lock), because it
//! cannot restart. So does one that may add much memory, because all share the room above
//! `maxmemory`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::acl;
use crate::acl::check::{AclRequest, DenialContext};
use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::reply_memory::NO_ROOM;
use crate::core::session::{ReplyMode, Session, Transaction, WatchedKey};
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{
    ALLOW_BUSY, DENYOOM, FAST, LOADING, MAY_REPLICATE, NOSCRIPT, READONLY, SKIP_SLOWLOG, STALE,
    WRITE,
};
use crate::core::spec::handling::{GatewayRule, MultiRule};
use crate::core::spec::key_spec::{KeySpec, RO};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::growth;
use crate::dispatch::route;
use crate::dispatch::{locks, run};
use crate::scripting::shebang::declares_no_writes;
use larder_hub::Hub;
use larder_hub::clients::{Client, flag};
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_resp::output::OutputMark;
use larder_resp::reply_schema::Schema;

/// A transaction measures its later reads if their keys take more than the bound of its reply
/// divided by this. A reply may be much longer than its compressed value.
const MEASURED_DIVISOR: usize = 64;

pub const COMMANDS: &[Spec] = &[
    Spec::new("multi", multi)
        .arity(1)
        .flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY)
        .group(CommandGroup::Transactions)
        .since("1.2.0")
        .multi(MultiRule::Begin)
        .gateway(GatewayRule::Connection)
        .complexity("O(1).")
        .summary("Starts a transaction: EXEC will run the commands that follow.")
        .reply(Schema::Ok)
        .finish(),
    Spec::new("exec", exec)
        .arity(1)
        .flags(NOSCRIPT | LOADING | STALE | SKIP_SLOWLOG)
        .group(CommandGroup::Transactions)
        .since("1.2.0")
        .multi(MultiRule::Exec)
        .gateway(GatewayRule::Connection)
        .complexity("Depends on the queued commands.")
        .summary("Runs the queued commands atomically.")
        .reply(Schema::OneOf(&[Schema::Array(&Schema::Any), Schema::Null]))
        .finish(),
    Spec::new("discard", discard_command)
        .arity(1)
        .flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY)
        .group(CommandGroup::Transactions)
        .since("2.0.0")
        .multi(MultiRule::RunAtOnce)
        .gateway(GatewayRule::Connection)
        .complexity("O(N), N the number of queued commands.")
        .summary("Discards the queued commands and ends the transaction.")
        .reply(Schema::Ok)
        .finish(),
    Spec::new("watch", watch)
        .arity(-2)
        .flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY)
        .keys(&[KeySpec::range(1, -1, 1).flags(RO)])
        .group(CommandGroup::Transactions)
        .since("2.2.0")
        .multi(MultiRule::Watch)
        .complexity("O(1) per key.")
        .summary("Makes the next EXEC run nothing if one of the keys changes first.")
        .args(&[Arg::key("key", 0).multiple()])
        .reply(Schema::Ok)
        .finish(),
    Spec::new("unwatch", unwatch)
        .arity(1)
        .flags(NOSCRIPT | LOADING | STALE | FAST | ALLOW_BUSY)
        .group(CommandGroup::Transactions)
        .since("2.2.0")
        .multi(MultiRule::Queue)
        .gateway(GatewayRule::AnyNode)
        .complexity("O(1).")
        .summary("Stops watching all keys.")
        .reply(Schema::Ok)
        .finish(),
];

/// Returns whether CLIENT PAUSE WRITE blocks the command: it may write or publish. Scripts with the
/// flag `no-writes` run.
pub fn is_paused(hub: &Hub, command: &Command, args: Args<'_>) -> bool {
    command.spec.flags & (WRITE | MAY_REPLICATE) != 0 && !declares_no_writes(hub, command, args)
}

/// Returns whether the command is EXEC, and CLIENT PAUSE WRITE blocks one of its commands.
pub(crate) fn is_exec_paused(hub: &Hub, command: &Command, session: &Session) -> bool {
    command.spec.multi == MultiRule::Exec
        && session
            .queued()
            .any(|(queued, args)| is_paused(hub, queued, args))
}

/// Ends a transaction and unwatches all keys. No lock may be held.
pub fn discard(hub: &Hub, session: &mut Session) {
    if session.transaction.take().is_some() {
        show_queue(&session.client, None);
        session.client.queued_bytes.store(0, Ordering::Relaxed);
    }
    unwatch_all(hub, session);
}

/// Shows the number of a client's queued commands in CLIENT LIST; `None` outside a transaction.
fn show_queue(client: &Client, commands: Option<usize>) {
    client.set(flag::MULTI, commands.is_some());
    let shown = commands.map_or(-1, |count| count as i32);
    client.queued_commands.store(shown, Ordering::Relaxed);
}

/// How often the slot of a key has left this node.
fn slot_losses(hub: &Hub, db: usize, key: &[u8]) -> u32 {
    let slot = hub.keyspace.spread().slot_in(db, key);
    hub.keyspace.slot_losses(slot)
}

fn unwatch_all(hub: &Hub, session: &mut Session) {
    for watched in session.watched.drain(..) {
        hub.keyspace.with_key(watched.db, &watched.key, |db, key| {
            db.observers_mut().unwatch(key.bytes, &session.watch_flag)
        });
    }
    if let Some(gateway) = session.gateway_mut() {
        gateway.remote_watched_slot = None;
    }
    session.watch_flag.store(false, Ordering::Relaxed);
    session.client.watched_keys.store(0, Ordering::Relaxed);
    session.client.watched_bytes.store(0, Ordering::Relaxed);
}

fn multi(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if cx.session.transaction.is_some() {
        return Err(Error::NestedMulti);
    }
    cx.session.transaction = Some(Transaction::default());
    show_queue(&cx.session.client, Some(0));
    cx.reply.ok();
    Ok(())
}

fn exec(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let Some(transaction) = cx.session.transaction.take() else {
        return Err(Error::ExecWithoutMulti);
    };
    show_queue(&cx.session.client, None);
    let result = run_transaction(cx, transaction);
    locks::unlock(cx);
    if matches!(result, Err(Error::Retry(_))) {
        return result;
    }
    cx.session.client.queued_bytes.store(0, Ordering::Relaxed);
    unwatch_all(cx.hub, cx.session);
    result
}

fn run_transaction(cx: &mut Cx<'_>, transaction: Transaction) -> Result<(), Error> {
    if transaction.aborted {
        return Err(transaction
            .rejection
            .map_or(Error::ExecAbort, |error| Error::exec_aborted_by(&error)));
    }
    let result = lock_and_run(cx, &transaction);
    if matches!(result, Err(Error::Retry(_))) {
        show_queue(&cx.session.client, Some(transaction.queue.len()));
        cx.session.transaction = Some(transaction);
    }
    result
}

fn lock_and_run(cx: &mut Cx<'_>, transaction: &Transaction) -> Result<(), Error> {
    let has_script = transaction.has_any(|spec| spec.script.is_some());
    let needs_script_lock = has_script || may_add_much(cx, transaction);
    let _script_lock = if needs_script_lock {
        Some(locks::take_script_lock(cx)?)
    } else {
        None
    };

    // Eviction locks shards of its own, so it comes before the transaction takes its locks.
    check_memory(cx, transaction, has_script).map_err(|error| Error::exec_aborted_by(&error))?;

    let mut shards = cx.data.shards_of(cx.slot);
    for (command, args) in &transaction.queue {
        shards |= locks::needed_shards(&cx.data, command, args.as_args(), true);
    }
    for watched in &cx.session.watched {
        shards.insert(cx.hub.keyspace.map_of(watched.db).key(&watched.key).shard);
    }
    cx.data.lock_shards(shards);

    let changes_all_keys = transaction
        .queue
        .iter()
        .any(|(command, _)| route::changes_all_slots(command, cx.is_in_spread_database()));
    locks::recheck_ownership(cx, changes_all_keys)?;
    run_commands(cx, transaction)
}

/// The memory that the writes of a transaction take, as far as their requests show it.
fn written_bytes(transaction: &Transaction) -> usize {
    let mut bytes = 0;
    for (command, args) in &transaction.queue {
        if command.spec.has(DENYOOM) {
            bytes += args.as_args().total_bytes() + growth::element_bytes(command, args.as_args());
        }
    }
    bytes
}

/// Whether the writes of a transaction are large, or may be.
fn may_add_much(cx: &Cx<'_>, transaction: &Transaction) -> bool {
    // Many commands may fill the same gap, as those for a Bloom filter do.
    let mut expansions: BTreeMap<&[u8], usize> = BTreeMap::new();
    for (command, args) in &transaction.queue {
        let args = args.as_args();
        let estimate = match command.spec.expansion {
            Some(estimate) => estimate(args),
            None if command.spec.copies_keys() => usize::MAX,
            None => continue,
        };
        let bytes = expansions
            .entry(args.get(1).unwrap_or_default())
            .or_default();
        *bytes = estimate.max(*bytes);
    }
    expansions
        .into_values()
        .fold(written_bytes(transaction), usize::saturating_add)
        > cx.hub.keyspace.ledger.budget().allowance() as usize
}

/// Evicts keys for a transaction that may use more memory, or rejects it.
fn check_memory(cx: &mut Cx<'_>, transaction: &Transaction, has_script: bool) -> Result<(), Error> {
    let grows = transaction.has_any(|spec| spec.has(DENYOOM));
    let bytes = written_bytes(transaction);
    growth::make_room_for_transaction(cx, bytes)?;

    // A script cannot evict under the locks of EXEC, and its flags decide what it may do without
    // memory.
    let keyspace = &cx.hub.keyspace;
    cx.worker.has_exec_found_no_room = (grows || has_script)
        && keyspace.ledger.is_full()
        && keyspace
            .reclaimer(cx.data.shard_map().any_shard(0))
            .before_write(0)
            .is_err();
    if grows && cx.worker.has_exec_found_no_room {
        return Err(Error::OutOfMemory);
    }

    // A refusal would lose a write of the primary.
    if cx.session.is_internal() {
        return Ok(());
    }
    let reclaimer = Some(keyspace.reclaimer(0));
    growth::claim(cx.hub, &mut cx.worker.growth, bytes, reclaimer)
}

/// Runs the commands of a transaction under the locks of all its shards.
fn run_commands(cx: &mut Cx<'_>, transaction: &Transaction) -> Result<(), Error> {
    cx.data.keeps_locks = true;
    if cx.session.watch_broken() || has_outdated_watched_key(cx) {
        cx.reply.null_array();
        return Ok(());
    }
    let start = cx.reply.mark();
    cx.reply.array(transaction.queue.len());
    let replies_on = cx.session.reply_mode == ReplyMode::On;
    let mut queue = transaction.queue.as_slice();

    // Until its first other command, the transaction can be repeated or refused as a whole.
    cx.reply.set_is_read(true);
    while let [(command, args), rest @ ..] = queue
        && is_read(command)
    {
        queue = rest;
        run_if_permitted(cx, command, args.as_args());
        // Without a write, the values that the reply shares are all in the store.
        if cx
            .reply
            .limit_bytes()
            .is_some_and(|limit| cx.reply.memory_bytes() > limit)
        {
            cx.reply.enforce_limit(start);
        }
        locks::check_slot_kept(cx).inspect_err(|_| cx.reply.truncate_to(start))?;
    }

    let reads_end = cx.reply.mark();
    measure_later_reads(cx, queue);

    // The transaction and its watched keys must stay for a retry, so this cannot be left to the
    // caller.
    if cx.reply.is_truncated() {
        return Err(cx.claim_reply_memory(start));
    }
    if !queue.is_empty() && cx.reply.exceeds_limit() {
        cx.reply.truncate_to(start);
        return Err(NO_ROOM);
    }

    cx.reply.truncate_to(reads_end);
    cx.reply.set_is_read(false);
    for (command, args) in queue {
        let mark = cx.reply.mark();
        let is_silent = replies_on && cx.session.reply_mode == ReplyMode::Off;
        let earlier_changes = cx.data.dirty;
        run_if_permitted(cx, command, args.as_args());
        // As after any other error, the following commands still run.
        if cx.reply.exceeds_limit() {
            cx.reply.take_back(mark);
            cx.reply.error(&cx.reply_error(earlier_changes));
        }
        if is_silent {
            keep_pushes(cx, mark);
        }
        locks::check_slot_kept(cx).inspect_err(|_| cx.reply.truncate_to(start))?;
    }
    // The errors must not cost the client the replies before them.
    if cx.reply.exceeds_limit() {
        cx.reply.set_limit(cx.reply.pending_bytes());
    }
    Ok(())
}

/// Whether a queued command changes nothing, so that it may run twice.
fn is_read(command: &Command) -> bool {
    command.spec.has(READONLY) && command.spec.script.is_none()
}

/// Appends the replies that the reads before the last write would have now, if they may be long.
/// That write may remove what they return, and by then the transaction can be neither repeated nor
/// refused. The caller takes these replies back.
fn measure_later_reads(cx: &mut Cx<'_>, queue: &[(&'static Command, OwnedArgs)]) {
    let last_write = queue
        .iter()
        .rposition(|(command, _)| command.spec.has(WRITE) || command.spec.script.is_some());
    let (Some(limit_bytes), Some(last_write)) = (cx.reply.limit_bytes(), last_write) else {
        return;
    };
    let queue = &queue[..last_write];

    let mut read_bytes = 0;
    for_each_read(cx, queue, |_, _, key_bytes| read_bytes += key_bytes);
    if read_bytes <= limit_bytes / MEASURED_DIVISOR {
        return;
    }

    let hits = cx.data.hits.get();
    let misses = cx.data.misses.get();
    for_each_read(cx, queue, |cx, args, key_bytes| {
        if key_bytes != 0 && cx.reply.pending_bytes() <= limit_bytes {
            // The command reports its error when it runs in its turn.
            let _ = (cx.command.handler)(cx, args);
        }
    });
    cx.data.hits.set(hits);
    cx.data.misses.set(misses);
}

/// Visits each read in `queue` with the memory of its keys. Meanwhile, the context has the command
/// of that read, and its database.
fn for_each_read(
    cx: &mut Cx<'_>,
    queue: &[(&'static Command, OwnedArgs)],
    mut visit: impl FnMut(&mut Cx<'_>, Args<'_>, usize),
) {
    let exec = cx.command;
    let db = cx.session.db;
    let lacks_database = cx.session.lacks_database;

    for (command, args) in queue {
        let args = args.as_args();
        if command.spec.gateway == GatewayRule::Select {
            let _ = (command.handler)(cx, args);
            cx.data.db = cx.session.db;
        }
        // PFCOUNT stores its result, and has a short reply anyway.
        if !is_read(command) || command.spec.group == CommandGroup::HyperLogLog {
            continue;
        }

        let mut key_bytes = 0;
        let _ = key_positions::for_each_key(command.spec, args, |at, _| {
            let key = cx.data.key(&args[at]);
            let db = cx.data.db(&key);
            key_bytes += db.peek(&key).map_or(0, |found| db.entry_bytes(found));
        });
        cx.command = command;
        visit(cx, args, key_bytes);
    }

    cx.command = exec;
    if cx.session.db != db {
        cx.session.select(db);
        cx.data.db = db;
    }
    cx.session.lacks_database = lacks_database;
}

/// Runs a queued command, unless its user has lost the permission since.
#[inline]
fn run_if_permitted(cx: &mut Cx<'_>, command: &'static Command, args: Args<'_>) {
    let context = DenialContext {
        name: "multi",
        command: cx.command,
    };
    let request = AclRequest {
        command,
        args,
        context,
    };
    match acl::check::check(cx.hub, cx.worker, cx.session, request) {
        Ok(()) => run::run_queued(cx, command, args),
        Err(error) => cx.reply.error(&Error::Custom(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
             This command is no longer allowed for the following reason: {}",
            error.to_string().trim_start_matches("NOPERM ")
        ))),
    }
}

/// After the transaction has turned replies off: drops the last command's reply, but keeps push
/// messages.
fn keep_pushes(cx: &mut Cx<'_>, mark: OutputMark) {
    if cx.session.reply_mode == ReplyMode::Off {
        cx.reply.truncate_to(mark);
    }
    if let Some(pushed) = cx.session.pending_pushes.take() {
        cx.reply.append(*pushed);
    }
}

/// Returns whether a watched key has expired since WATCH, even if it still exists, or its slot has
/// left this node.
fn has_outdated_watched_key(cx: &mut Cx<'_>) -> bool {
    let Cx {
        hub,
        data,
        session,
        now_ms,
        ..
    } = cx;
    session.watched.iter().any(|watched| {
        let key = hub.keyspace.map_of(watched.db).key(&watched.key);
        let db = data.db_by_number(&key, watched.db);
        let has_expired = db
            .peek(&key)
            .is_some_and(|found| !db.is_fresh(found, *now_ms));
        has_expired && watched.existed
            || slot_losses(hub, watched.db, &watched.key) != watched.slot_losses
    })
}

fn discard_command(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    if cx.session.transaction.is_none() {
        return Err(Error::DiscardWithoutMulti);
    }
    discard(cx.hub, cx.session);
    cx.reply.ok();
    Ok(())
}

fn watch(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.session.transaction.is_some() {
        return Err(Error::WatchInsideMulti);
    }

    let number = cx.session.db;
    for bytes in args.from_index(1).iter() {
        let key = cx.data.key(bytes);
        // Removes an expired key first, so that its removal does not count as a change.
        let existed = cx.data.find(&key).is_some();
        if cx
            .data
            .db(&key)
            .observers_mut()
            .watch(bytes, Arc::clone(&cx.session.watch_flag))
        {
            cx.session.watched.push(WatchedKey {
                db: number,
                key: bytes.into(),
                existed,
                slot_losses: slot_losses(cx.hub, number, bytes),
            });
            cx.session
                .client
                .watched_bytes
                .fetch_add(bytes.len(), Ordering::Relaxed);
        }
    }

    cx.session
        .client
        .watched_keys
        .store(cx.session.watched.len() as u32, Ordering::Relaxed);
    cx.reply.ok();
    Ok(())
}

fn unwatch(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    // Within EXEC the shards are locked already, and EXEC itself unwatches the keys.
    if !cx.data.keeps_locks {
        unwatch_all(cx.hub, cx.session);
    }
    cx.reply.ok();
    Ok(())
}
