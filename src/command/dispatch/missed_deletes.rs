//! Missed deletions: keys that are absent after a command that would have deleted or replaced them.
//!
//! After a failover, the former owner of a slot may return with an old copy of its keys. If a client has deleted a
//! key that only the old copy has, the key must not come back. [`crate::store::transfer::removals`] has the
//! details.
//!
//! Key specs do not tell GETDEL from LPOP, or a past expiration from a future one. So these handlers record the key
//! themselves. Pops and new TTLs leave the old copy as it is, so queues and sessions survive the absence. In a script,
//! each command counts separately.

use crate::command::core::context::Cx;
use crate::command::core::keys;
use crate::command::core::registry::Command;
use crate::command::core::spec::CommandGroup;
use crate::command::core::spec::flags::READONLY;
use crate::command::core::spec::key_spec::{ACCESS, DELETE, KeyFlags, OW, RM, RW, UPDATE};
use crate::resp::args::Args;

/// Records the absent keys of a command that may write, if its shards record removals. They must still be locked.
#[inline]
pub fn record(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    let mut is_recording = false;
    if !command.spec.has(READONLY) {
        cx.data.for_each_locked(|_, shard| is_recording |= shard.records_removals());
    }
    if is_recording {
        record_absent_keys(cx, command, args);
    }
}

#[cold]
fn record_absent_keys(cx: &mut Cx<'_>, command: &Command, args: Args<'_>) {
    // A command whose keys are unknown has written none.
    let _ = keys::for_each_key(command.spec, args, |at, flags| {
        if let Some(bytes) = args.get(at).filter(|_| deletes(command, flags)) {
            cx.data.note_missed_delete(&cx.data.key(bytes));
        }
    });
}

/// Whether a command deletes or replaces a key or a part of it. Commands that return what they delete do not count.
fn deletes(command: &Command, flags: KeyFlags) -> bool {
    // With XX, ZADD and GEOADD reply the same whether they have changed a score or not.
    let changes_scores =
        flags == RW | UPDATE && matches!(command.spec.group, CommandGroup::SortedSet | CommandGroup::Geo);
    flags & (OW | RM) != 0 || flags & (ACCESS | DELETE) == DELETE || changes_scores
}
