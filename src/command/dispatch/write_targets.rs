//! The slots that requests may change, for the [order of
//! writes](larder_hub::clients::write_order). Nothing here runs a request.

use std::mem;

use crate::core::context::WorkerLocal;
use crate::core::key_positions;
use crate::core::registry::{self, Command};
use crate::core::session::Session;
use crate::core::spec::CommandGroup;
use crate::core::spec::handling::{GatewayRule, MultiRule};
use crate::dispatch::route::{self, DataScope};
use crate::transaction;
use larder_base::limits::REQUEST_MAX_BYTES;
use larder_base::num::parse_i64;
use larder_base::slot::Slot;
use larder_cluster_rules::slot_set::SlotSet;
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

/// The writes among the requests in a connection's input.
#[derive(Debug, Default)]
pub struct InputWrites {
    /// The slots that they may change.
    pub slots: SlotSet,
    /// The length of the input behind the last of them.
    pub later_bytes: usize,
}

impl InputWrites {
    /// Finds the writes that the session will run. It takes less time than running them.
    pub fn find(hub: &Hub, session: &Session, mut input: &[u8]) -> Self {
        let limits = RequestLimits::new(REQUEST_MAX_BYTES, true);
        let mut scanner = Scanner::new();
        let mut writes = Self::default();
        let mut db = Some(session.db);
        // Work that has begun, such as a purge, already has its place among the writes.
        let mut has_begun = session.progress().is_some();

        loop {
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
                Scan::Incomplete { .. } | Scan::Error(_) => return writes,
            };
            if mem::take(&mut has_begun) {
                continue;
            }
            let Ok(command) = registry::table().resolve(args) else {
                continue;
            };

            let selects_other = command.spec.gateway == GatewayRule::Select
                && parse_i64(&args[1]) != Some(session.db as i64);
            // RESET, too, may select another database.
            if selects_other || command.spec.multi == MultiRule::RunAtOnce {
                db = None;
            }

            let mut is_write = add_slots(hub, db, command, args, &mut writes.slots);
            if command.spec.multi == MultiRule::Exec {
                is_write = true;
                for (command, args) in session.transaction.iter().flat_map(|open| &open.queue) {
                    add_slots(hub, db, command, args.as_args(), &mut writes.slots);
                }
            }
            if is_write {
                writes.later_bytes = input.len();
            }
        }
    }
}

/// Adds the slots that a command may change in a database, which is `None` if it is unknown.
/// Returns whether the command may change a key.
pub fn add_slots(
    hub: &Hub,
    db: Option<usize>,
    command: &Command,
    args: Args<'_>,
    slots: &mut SlotSet,
) -> bool {
    let spec = command.spec;
    if spec.group == CommandGroup::PubSub || !transaction::is_paused(hub, command, args) {
        return false;
    }

    let mut has_keys = false;
    // MOVE and COPY may write to another database.
    if let Some(db) = db.filter(|_| !matches!(spec.gateway, GatewayRule::TwoSlots(_))) {
        // A request with malformed keys writes none.
        let _ = key_positions::for_each_key(spec, args, |at, _| {
            slots.insert(hub.keyspace.map_of(db).key(&args[at]).slot);
            has_keys = true;
        });
    }
    if !has_keys {
        *slots = SlotSet::all();
    }
    true
}
