//! The slots that requests may change, for the [order of
//! writes](larder_hub::clients::write_order). Nothing here runs a request.

use crate::core::context::WorkerLocal;
use crate::core::keys;
use crate::core::registry::{self, Command};
use crate::core::session::Session;
use crate::core::spec::rules::{GatewayRule, MultiRule};
use crate::dispatch::route::{self, DataScope};
use crate::transaction;
use larder_base::limits::{REQUEST_MAX_BYTES, YIELD_AFTER_REQUESTS};
use larder_base::slot::Slot;
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// The keys that a request may change.
#[derive(Clone, Copy, Debug)]
pub struct WriteTarget {
    /// `None` outside a cluster, and unless all are in one slot.
    pub slot: Option<Slot>,
}

/// Returns `None` if the request writes nothing, or is only queued.
pub fn write_target(
    worker: &mut WorkerLocal,
    session: &Session,
    args: Args<'_>,
) -> Option<WriteTarget> {
    let command = registry::table().resolve(args).ok()?;
    let writes = match session.transaction {
        None => transaction::is_paused(&worker.hub, command, args),
        Some(_) => transaction::is_exec_paused(&worker.hub, command, session),
    };
    if !writes {
        return None;
    }

    let slot = match route::data_scope(worker, session, command, args) {
        Ok(DataScope::Slot(slot)) if worker.state.is_cluster_member => Some(slot),
        _ => None,
    };
    Some(WriteTarget { slot })
}

/// The slots that the complete requests in `input` may change when the session runs them. It looks
/// at as many requests as one turn runs, and expects that further ones change all slots.
pub fn slots_of_input(hub: &Hub, session: &Session, mut input: &[u8]) -> SlotSet {
    let limits = RequestLimits::new(REQUEST_MAX_BYTES, true);
    let mut scanner = Scanner::new();
    let mut slots = SlotSet::default();
    let mut db = Some(session.db);

    for number in 0..YIELD_AFTER_REQUESTS {
        let args = match scanner.scan(input, &limits) {
            Scan::Request { consumed_bytes } => {
                let args = scanner.args(input);
                input = &input[consumed_bytes..];
                args
            }
            Scan::Nothing { consumed_bytes } => {
                input = &input[consumed_bytes..];
                continue;
            }
            Scan::Incomplete { .. } | Scan::Error(_) => return slots,
        };
        // Work that has begun, such as a purge, already has its place among the writes.
        if number == 0 && session.progress.is_some() {
            continue;
        }
        let Ok(command) = registry::table().resolve(args) else {
            continue;
        };

        // RESET, too, selects another database.
        if command.spec.gateway == GatewayRule::Select || command.spec.multi == MultiRule::RunAtOnce
        {
            db = None;
        }
        if command.spec.multi == MultiRule::Exec
            && let Some(transaction) = &session.transaction
        {
            for (command, args) in &transaction.queue {
                add_slots(hub, db, command, args.as_args(), &mut slots);
            }
        }
        add_slots(hub, db, command, args, &mut slots);
    }
    SlotSet::all()
}

/// Adds the slots that a command may change in a database, which is `None` if it is unknown.
pub fn add_slots(
    hub: &Hub,
    db: Option<usize>,
    command: &Command,
    args: Args<'_>,
    slots: &mut SlotSet,
) {
    if !transaction::is_paused(hub, command, args) {
        return;
    }

    let mut has_keys = false;
    // MOVE and COPY may write to another database.
    if let Some(db) = db.filter(|_| !matches!(command.spec.gateway, GatewayRule::TwoSlots(_))) {
        // A request with malformed keys writes none.
        let _ = keys::for_each_key(command.spec, args, |at, _| {
            slots.insert(hub.keyspace.map_of(db).key(&args[at]).slot);
            has_keys = true;
        });
    }
    if !has_keys {
        *slots = SlotSet::all();
    }
}
