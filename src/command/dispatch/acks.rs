//! Acknowledgement of writes: notes where the replication log has them, and which replies wait
//! until the replicas have them too.
//!
//! A reply waits for the last change of its slot, even if another client has made it. So a client
//! that failed to take a lock has not seen a state that a crash can undo.
//!
//! Only a plain SET, or the like such as SETEX and MSET, that creates its keys in the spread
//! database does not wait, so a crash never brings back an old value. Applications keep queues in
//! the other databases, whose loss is more than a miss.
//!
//! While a replica does not respond, a write that must not run twice waits before it runs. Its
//! client may time out and retry.
//!
//! A write is refused before it runs if its slot has fewer replicas than `min-replicas-to-write`.
//! So is one that would wait and adds data that must not be evicted, if no replica has room for it.
//! A replica that is merely missing refuses no write, so a failover or a restart causes no errors.

use smallvec::SmallVec;

use crate::cache::rule_effects::may_evict;
use crate::core::context::{Cx, WorkerLocal, WorkerState};
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::replicated_writes::ReplicatedWrites;
use crate::core::session::Session;
use crate::core::spec::flags::{DENYOOM, READONLY, WRITE};
use crate::core::spec::handling::MultiRule;
use crate::core::spec::{CommandGroup, Spec};
use larder_base::slot::Slot;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_table::SlotRange;
use larder_config::choices::WriteAcks;
use larder_hub::Hub;
use larder_hub::replication::WritePosition;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::replication::changeset::ChangesetNumber;
use larder_store::shard_set::ShardSet;

/// Notes the writes of a command, whose shards must still be locked, if other nodes replicate this
/// one.
#[inline]
pub(crate) fn record(
    cx: &mut Cx<'_>,
    command: &Command,
    args: &Args<'_>,
    result: &Result<(), Error>,
) {
    if cx.hub.replication.is_active() {
        record_command(cx, command, *args, result);
    }
}

#[inline(never)]
fn record_command(cx: &mut Cx<'_>, command: &Command, args: Args<'_>, result: &Result<(), Error>) {
    if result.as_ref().is_err_and(Error::runs_again) || cx.pending_wait.is_some() {
        return;
    }

    let spec = command.spec;
    let mode = cx.worker.config().cluster_write_acks;
    // The commands of a transaction or script note their own writes.
    let runs_commands = spec.script.is_some() || spec.multi == MultiRule::Exec;
    let reads = mode == WriteAcks::All && spec.has(READONLY) && spec.has_keys();
    let misses_copy = !runs_commands && (spec.has(WRITE) || reads) && note_slots(cx, command, args);

    let waits = match mode {
        WriteAcks::Auto => {
            misses_copy
                || !cx.is_in_spread_database()
                || spec.acks.waits(args)
                || cx.hub.replication.is_lagging()
                || spec.overwrites && has_old_copy(cx)
        }
        WriteAcks::All => true,
        WriteAcks::None => false,
    };

    if let Some(writes) = &mut cx.session.replicated_writes {
        writes.end_command(waits, runs_commands || !cx.data.keeps_locks);
    }
}

/// Whether a replica may have an old value of any key in the slot of a SET: one that was replaced,
/// deleted or evicted just before, or by this SET. This is what holds the reply of an overwrite.
fn has_old_copy(cx: &mut Cx<'_>) -> bool {
    // Without a slot, the SET belongs to a script, whose reply waits anyway.
    let Some(slot) = cx.slot else { return false };
    let shard_map = cx.hub.keyspace.shard_map();
    let number = shard_map.shard_of(slot);
    let Some(shard) = cx.data.guard(number) else {
        return false;
    };
    let Some(changeset) = shard.last_invalidation(shard_map.slot_in_shard(slot)) else {
        return false;
    };

    Some(changeset) == shard.open_changeset()
        || !cx.hub.replication.is_applied(WritePosition {
            slot: Some(slot),
            shard: number as u8,
            changeset,
        })
}

/// Whether a request must wait before it runs, because a replica of its slot does not respond.
#[cold]
pub(crate) fn awaits_replica(
    worker: &WorkerLocal,
    session: &Session,
    command: &Command,
    args: Args<'_>,
    slot: Slot,
) -> bool {
    if !worker.hub.replication.is_unresponsive(slot)
        || worker.state.config().cluster_write_acks == WriteAcks::None
    {
        return false;
    }

    let may_write = |spec: &Spec| spec.has(WRITE) || spec.script.is_some() && !spec.has(READONLY);
    match &session.transaction {
        Some(transaction) => {
            command.spec.multi == MultiRule::Exec && transaction.has_any(may_write)
        }
        // A purge must go on once it has begun, and a second flush or purge causes only misses.
        None => {
            may_write(command.spec)
                && command.spec.has_keys()
                && !(command.spec.is_idempotent)(args)
        }
    }
}

/// Notes the last changes in the slots of a command. Without keys, as FLUSHALL, it has changed all
/// of them. Returns whether a write to its keys has missed a detached copy.
fn note_slots(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) -> bool {
    if !command.spec.has_keys() {
        note_all_slots(cx);
        return false;
    }

    let writes = command.spec.has(WRITE);
    if let Some(slot) = cx.slot {
        note_slot(cx, slot);
        return writes && cx.hub.replication.note_write(slot);
    }

    // A script has not declared the key.
    let mut slots = SmallVec::<Slot, 4>::new();
    // A command whose keys are unknown has touched none.
    let _ = key_positions::for_each_key(command.spec, args, |at, _| {
        slots.extend(args.get(at).map(|key| cx.data.key(key).slot));
    });

    let mut misses_copy = false;
    for slot in slots {
        note_slot(cx, slot);
        misses_copy |= writes && cx.hub.replication.note_write(slot);
    }
    misses_copy
}

fn note_slot(cx: &mut Cx<'_>, slot: Slot) {
    let shard_map = cx.hub.keyspace.shard_map();
    let number = shard_map.shard_of(slot);
    let slot_in_shard = shard_map.slot_in_shard(slot);

    // The handler may have noted its writes and released the lock.
    let Some(shard) = cx.data.guard(number) else {
        return;
    };
    let changeset = shard.last_change(slot_in_shard);

    // A slot without replicas has no log. WAIT must know of the write all the same.
    let at = WritePosition {
        slot: Some(slot),
        shard: number as u8,
        changeset: changeset.unwrap_or(ChangesetNumber::START),
    };
    cx.session
        .replicated_writes
        .get_or_insert_default()
        .add(&cx.hub.replication, at);
}

/// Notes the writes of all clients until now, so that the reply waits for them. No lock may be
/// held.
pub(crate) fn note_all_writes(hub: &Hub, writes: &mut Option<Box<ReplicatedWrites>>) {
    if !hub.replication.is_active() {
        return;
    }
    for shard in 0..hub.keyspace.shards() {
        let changeset = hub.keyspace.lock(shard).log_position();
        let Some(at) = hub.replication.position_of_shard(shard, changeset) else {
            continue;
        };
        writes.get_or_insert_default().add(&hub.replication, at);
    }
}

fn note_all_slots(cx: &mut Cx<'_>) {
    let writes = &mut cx.session.replicated_writes;
    let replication = &cx.hub.replication;
    let mut locked = ShardSet::EMPTY;
    cx.data.for_each_locked(|number, _| locked.insert(number));
    let shard_map = cx.hub.keyspace.shard_map();
    replication.note_writes(|slot| locked.contains(shard_map.shard_of(slot)));
    cx.data.for_each_locked(|number, shard| {
        if let Some(at) = replication.position_of_shard(number, shard.log_position()) {
            writes.get_or_insert_default().add(replication, at);
        }
    });
}

/// A command that is about to run, for [`check`].
#[derive(Clone, Copy)]
pub(crate) struct PlannedCommand<'a> {
    pub spec: &'a Spec,
    pub args: Args<'a>,
    pub db: usize,
    /// Whether a transaction or script runs it. Their replies wait for any write.
    pub is_nested: bool,
    /// Whether it belongs to a script with the flag `allow-oom`.
    pub allows_oom: bool,
}

/// Checks the replicas for a command, or for EXEC for all commands of its transaction.
///
/// # Errors
/// As [`check`].
#[cold]
pub(crate) fn check_request(
    worker: &mut WorkerLocal,
    session: &Session,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    let is_nested = session.transaction.is_some();
    let planned = PlannedCommand {
        spec: command.spec,
        args,
        db: session.db,
        is_nested,
        allows_oom: false,
    };

    // The EXEC of an aborted transaction has an error of its own.
    let executed = session
        .transaction
        .iter()
        .filter(|open| command.spec.multi == MultiRule::Exec && !open.aborted);
    for (queued, args) in executed.flat_map(|transaction| &transaction.queue) {
        check(
            &worker.hub,
            &mut worker.state,
            PlannedCommand {
                spec: queued.spec,
                args: args.as_args(),
                ..planned
            },
        )?;
    }

    check(&worker.hub, &mut worker.state, planned)
}

/// Checks the replicas of the slots that a command writes, as far as this node owns them.
///
/// # Errors
/// `NOREPLICAS`, or `OOM` if no replica has room.
#[cold]
pub(crate) fn check(
    hub: &Hub,
    worker: &mut WorkerState,
    command: PlannedCommand<'_>,
) -> Result<(), Error> {
    let PlannedCommand { spec, args, db, .. } = command;
    // The voters replicate function libraries. Without a lease, the slot table may be outdated.
    if !spec.has(WRITE) || spec.group == CommandGroup::Scripting || !worker.has_lease {
        return Ok(());
    }

    let config = worker.config.snapshot();
    let required = config.required_replicas();
    let shard_map = hub.keyspace.map_of(db);
    let is_whole = shard_map.database_slot().is_some();
    let waits = match config.cluster_write_acks {
        WriteAcks::Auto => command.is_nested || is_whole || spec.acks.waits(args),
        mode => mode == WriteAcks::All,
    };
    let needs_room =
        waits && spec.has(DENYOOM) && !command.allows_oom && hub.replication.lacks_room();

    let view: &RoutingView = worker.routing.current(&hub.cluster.router);
    let replicas = |slot: u16| view.table.in_sync(slot).map(|member| member.id);
    if !spec.has_keys() {
        let is_written = |range: &&SlotRange| {
            !spec.whole_database
                || Slot::new(range.start)
                    .is_some_and(|slot| shard_map.spread().database_of(slot) == db)
        };
        let mut written = view.table.owned_ranges(view.node_id).filter(is_written);
        let is_lacking = written.any(|range| replicas(range.start).count() < required);
        return if is_lacking {
            Err(Error::NoReplicas)
        } else {
            Ok(())
        };
    }

    let mut result = Ok(());
    // A command whose keys are unknown will fail.
    let _ = key_positions::for_each_key(spec, args, |at, _| {
        let slot = shard_map.slot_of(&args[at]);
        if result.is_err() || !view.is_local(slot) {
            return;
        }
        if replicas(slot.number()).count() < required {
            result = Err(Error::NoReplicas);
        } else if needs_room
            && !may_evict(hub, config, spec.group, db, &args[at])
            && !hub.replication.has_room(slot, replicas(slot.number()))
        {
            result = Err(Error::ReplicaOutOfMemory);
        }
    });
    result
}
