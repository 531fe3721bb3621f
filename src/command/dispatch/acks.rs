//! Acknowledgement of writes: notes where the replication log has them, and which replies wait until the replicas
//! have them too.
//!
//! A reply waits for the last change of its slot, even if another client has made it. So a client that failed to
//! take a lock has not seen a state that a crash can undo.
//!
//! In the databases 1 to 15, plain writes wait too: applications keep queues there, whose loss is more than a miss.

use smallvec::SmallVec;

use crate::base::slot::Slot;
use crate::command::core::context::Cx;
use crate::command::core::keys;
use crate::command::core::registry::Command;
use crate::command::core::replicated_writes::ReplicatedWrites;
use crate::command::core::spec::flags::{READONLY, WRITE};
use crate::command::core::spec::rules::MultiRule;
use crate::config::choices::WriteAcks;
use crate::hub::Hub;
use crate::hub::replication::WritePosition;
use crate::resp::args::Args;

/// Notes the writes of a command, whose shards must still be locked, if other nodes replicate this one.
#[inline]
pub fn record(cx: &mut Cx<'_>, command: &Command, args: &Args<'_>) {
    if cx.hub.replication.is_active() {
        record_command(cx, command, *args);
    }
}

#[inline(never)]
fn record_command(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    if cx.must_retry || cx.must_offload || cx.pending_wait.is_some() {
        return;
    }
    let spec = command.spec;
    let mode = cx.worker.config().cluster_write_acks;
    // The commands of a transaction or script note their own writes.
    let runs_commands = spec.script.is_some() || spec.multi == MultiRule::Exec;
    let reads = mode == WriteAcks::All && spec.has(READONLY) && spec.has_keys();
    if !runs_commands && (spec.has(WRITE) || reads) {
        note_slots(cx, command, args);
    }
    let waits = match mode {
        WriteAcks::Auto => cx.session.db != 0 || spec.acks.waits(args) || cx.hub.replication.is_lagging(),
        WriteAcks::All => true,
        WriteAcks::None => false,
    };
    if let Some(writes) = &mut cx.session.replicated_writes {
        writes.end_command(waits, runs_commands || !cx.data.keeps_locks);
    }
}

/// Notes the last changes in the slots of a command. Without keys, as FLUSHALL, it has changed all of them.
fn note_slots(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    if !command.spec.has_keys() {
        return note_all_slots(cx);
    }
    if let Some(slot) = cx.slot {
        return note_slot(cx, slot);
    }
    // A script has not declared the key.
    let mut slots = SmallVec::<[Slot; 4]>::new();
    // A command whose keys are unknown has touched none.
    let _ = keys::for_each_key(command.spec, args, |at, _| {
        slots.extend(args.get(at).map(|key| cx.data.key(key).slot));
    });
    for slot in slots {
        note_slot(cx, slot);
    }
}

fn note_slot(cx: &mut Cx<'_>, slot: Slot) {
    let shard_map = cx.hub.keyspace.shard_map();
    let number = shard_map.shard_of(slot);
    let slot_in_shard = shard_map.slot_in_shard(slot);
    let mut last_change = None;
    cx.data.for_each_locked(|locked, shard| {
        if locked == number {
            last_change = Some(shard.last_change(slot_in_shard));
        }
    });
    // The handler may have noted its writes and released the lock.
    let Some(block) = last_change else { return };
    // A slot without replicas has no log. WAIT must know of the write all the same.
    let at = WritePosition { slot: Some(slot), shard: number as u8, block: block.unwrap_or(0) };
    cx.session.replicated_writes.get_or_insert_default().add(&cx.hub.replication, at);
}

/// Notes the writes of all clients until now, so that the reply waits for them. No lock may be held.
pub fn note_all_writes(hub: &Hub, writes: &mut Option<Box<ReplicatedWrites>>) {
    if !hub.replication.is_active() {
        return;
    }
    for shard in 0..hub.keyspace.shards() {
        let Some(block) = hub.keyspace.lock(shard).log_position() else { continue };
        let at = WritePosition { slot: None, shard: shard as u8, block };
        writes.get_or_insert_default().add(&hub.replication, at);
    }
}

fn note_all_slots(cx: &mut Cx<'_>) {
    let writes = &mut cx.session.replicated_writes;
    let replication = &cx.hub.replication;
    cx.data.for_each_locked(|number, shard| {
        if let Some(block) = shard.log_position() {
            let at = WritePosition { slot: None, shard: number as u8, block };
            writes.get_or_insert_default().add(replication, at);
        }
    });
}
