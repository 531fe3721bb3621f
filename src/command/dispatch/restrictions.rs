//! Checks while a snapshot is loaded or saved, and while the server replicates a Redis. They run
//! before any lock is taken.

use std::time::Duration;

use crate::core::context::WorkerLocal;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::Spec;
use crate::core::spec::flags::{READONLY, WRITE};
use crate::core::spec::handling::MultiRule;
use crate::dispatch::route::AdmitError;
use larder_base::wait::Wait;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::Restriction;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::key::Key;

/// After this wait for a snapshot, a write saves the old value itself, if there is room for that.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(1);

/// Checks a command, or for EXEC all commands of its transaction.
///
/// # Errors
/// LOADING, CLUSTERDOWN, READONLY or MASTERDOWN, or the command must wait for the snapshot.
#[cold]
pub(crate) fn check(
    worker: &WorkerLocal,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> Result<(), AdmitError> {
    let hub = &*worker.hub;
    let db = session.db;
    let is_exec = command.spec.multi == MultiRule::Exec;
    let queued = is_exec.then(|| session.queued()).into_iter().flatten();
    let specs = queued.map(|(command, args)| (command.spec, args));

    // The gateway holds its commands until the node has loaded its keys and joined (`joining`).
    let waits_for_join = session.via_gateway() && hub.persistence.has(Restriction::Joining);
    let mut old_state_bytes = None;
    for (spec, args) in specs.chain([(command.spec, args)]) {
        if !session.is_internal() && !waits_for_join {
            check_loaded(hub, db, spec, args)?;
            check_writable(hub, spec)?;
            if uses_data(spec) {
                check_not_refused(hub)?;
            }
            // The load retires the restart file only at its end, but this write may change a key
            // before that.
            if spec.has(WRITE) && hub.persistence.has(Restriction::Loading) {
                hub.retire_restart_file();
            }
        }
        old_state_bytes = old_state_bytes.max(awaited_by_snapshot(hub, db, spec, args));
    }

    // Inside MULTI the command is only queued, and its EXEC waits instead.
    let Some(bytes) = old_state_bytes.filter(|_| session.transaction.is_none() || is_exec) else {
        return Ok(());
    };
    if session.note_retry(hub.run_time()) < WRITE_DELAY_MAX
        || bytes > hub.keyspace.ledger.budget().room_for_copy()
    {
        Err(AdmitError::Wait(Wait::SnapshotLag))
    } else {
        Ok(())
    }
}

/// Rejects writes while the server replicates another one.
///
/// # Errors
/// READONLY.
pub(crate) fn check_writable(hub: &Hub, spec: &Spec) -> Result<(), Error> {
    if spec.has(WRITE) && hub.persistence.has(Restriction::ReadOnly) {
        Err(Error::ReadOnly)
    } else {
        Ok(())
    }
}

/// Rejects a request while the primary refuses this replica, whose keys are then missing or
/// outdated.
///
/// # Errors
/// MASTERDOWN.
pub(crate) fn check_not_refused(hub: &Hub) -> Result<(), Error> {
    match hub.persistence.refusal() {
        Some(why) => Err(Error::Custom(format!(
            "MASTERDOWN Link with MASTER is down: {why}"
        ))),
        None => Ok(()),
    }
}

/// Whether a command reads or changes keys, named or not.
#[inline]
pub(crate) fn uses_data(spec: &Spec) -> bool {
    spec.has(READONLY) || spec.has(WRITE) || spec.has_keys()
}

/// While loading, admits only commands whose keys are all known and loaded. A missing key of a slot
/// that is not complete may still come.
fn check_loaded(hub: &Hub, db: usize, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
    if !uses_data(spec) || !hub.persistence.has(Restriction::Loading) {
        return Ok(());
    }
    // Other nodes serve this node's slots by now. CLUSTERDOWN makes clients fetch the slot map, and
    // LOADING does not.
    if hub.cluster.is_enabled() {
        return Err(Error::ClusterDown);
    }

    let has_hidden_keys = spec.script.is_some()
        || spec
            .hidden_keys
            .is_some_and(|has_hidden_keys| has_hidden_keys(args));
    // MOVE and COPY also look at other databases, so only a read may rely on the key alone.
    let exists = |key: &Key<'_>| {
        hub.keyspace
            .lock(key.shard)
            .existing_db(db)
            .is_some_and(|db| db.peek(key).is_some())
    };
    let is_missing =
        |key: &Key<'_>| !(hub.persistence.is_loaded(key.slot) || spec.has(READONLY) && exists(key));

    if !spec.has_keys() || has_hidden_keys || any_key(hub, db, spec, args, is_missing) {
        return Err(Error::Loading);
    }
    Ok(())
}

/// If the command writes keys that the running snapshot should save first: the memory that their
/// old states would take otherwise.
fn awaited_by_snapshot(hub: &Hub, db: usize, spec: &Spec, args: Args<'_>) -> Option<usize> {
    let open = hub
        .keyspace
        .open_slot()
        .filter(|_| spec.has(WRITE) || spec.script.is_some())?;
    let lock = || hub.keyspace.lock(hub.keyspace.shard_map().shard_of(open));
    // A write without keys, such as FLUSHALL, may concern any of them.
    if spec.has(WRITE) && !spec.has_keys() {
        return lock().dbs().any(|(_, db)| db.delays_flush()).then_some(0);
    }

    let mut bytes = None;
    // A command whose keys are unknown will fail.
    let _ = key_positions::for_each_key(spec, args, |at, _| {
        let key = hub.keyspace.map_of(db).key(&args[at]);
        if key.slot == open
            && let Some(db) = lock().existing_db_mut(db)
            && db.delays_write(&key)
        {
            *bytes.get_or_insert(0) += db.old_state_bytes(&key);
        }
    });
    bytes
}

fn any_key(
    hub: &Hub,
    db: usize,
    spec: &Spec,
    args: Args<'_>,
    is_meant: impl Fn(&Key<'_>) -> bool,
) -> bool {
    let mut is_found = false;
    // A command whose keys are unknown will fail.
    let _ = key_positions::for_each_key(spec, args, |at, _| {
        is_found = is_found || is_meant(&hub.keyspace.map_of(db).key(&args[at]));
    });
    is_found
}
