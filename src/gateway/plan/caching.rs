//! Client-side caching through the gateway: the keys that a client reads and writes on other nodes.
//!
//! This node records the reads before it forwards the request, and the other node tracks them, too.
//! Its invalidations arrive on another connection than the reply, and the gateway delivers them
//! behind all pending replies. That is too late for a client's own write, so the gateway puts an
//! invalidation of its own behind the reply to that.

use std::sync::Arc;

use larder_command::core::key_positions;
use larder_command::core::registry::{self, Command};
use larder_command::core::session::Session;
use larder_command::core::spec::CommandGroup;
use larder_command::core::spec::flags::{READONLY, WRITE};
use larder_command::core::spec::handling::MultiRule;
use larder_command::core::spec::key_spec::RO;
use larder_hub::Hub;
use larder_hub::clients::flag;
use larder_resp::args::Args;
use larder_resp::reply::Reply;

/// The keys in a client's cache that its own request may change.
#[derive(Default)]
pub(crate) struct OwnWrites {
    keys: Vec<Arc<[u8]>>,
    /// The request changes keys that it does not name, as FLUSHDB does.
    concerns_all: bool,
}

impl OwnWrites {
    /// Returns `None` if the client wants no invalidations of its own changes.
    pub(crate) fn of(hub: &Hub, session: &Session, args: Args<'_>) -> Option<Self> {
        let client = &session.client;
        if !client.has(flag::TRACKING) || client.has(flag::TRACKING_NOLOOP) {
            return None;
        }

        let mut writes = Self::default();
        for_each_command(session, args, |command, args| {
            let spec = command.spec;
            writes.concerns_all |=
                spec.has(WRITE) && !spec.has_keys() && spec.group != CommandGroup::Scripting;
            // A request with malformed keys writes none.
            let _ = key_positions::for_each_key(spec, args, |at, flags| {
                if !spec.has(READONLY)
                    && flags & RO == 0
                    && hub.tracking.may_have_cached(client, &args[at])
                {
                    writes.keys.push(args[at].into());
                }
            });
        });
        Some(writes)
    }

    /// Appends the invalidations to the output that follows the request's reply.
    pub(crate) fn invalidate(&self, hub: &Hub, session: &Session, reply: &mut Reply) {
        let keys = (!self.concerns_all).then_some(self.keys.as_slice());
        hub.invalidate_for_client(&session.client, keys, reply);
    }
}

/// Records the keys that a forwarded request reads, if its client tracks keys. A script counts as a
/// read of its declared keys; the owner reports the undeclared ones. Returns whether the request
/// may read a key.
pub(crate) fn record_reads(hub: &Hub, session: &Session, args: Args<'_>) -> bool {
    if !session.caching.on || !session.caching.applies() {
        return false;
    }

    let mut has_reads = false;
    for_each_command(session, args, |command, args| {
        if !command.spec.has(READONLY) && command.spec.script.is_none() {
            return;
        }
        has_reads |= command.spec.script.is_some();
        // A request with malformed keys reads none.
        let _ = key_positions::for_each_key(command.spec, args, |at, _| {
            hub.tracking.record_read(
                session.caching.tracking_id,
                &hub.keyspace.map_of(session.db).key(&args[at]),
            );
            has_reads = true;
        });
    });
    has_reads
}

/// Visits the command of a request. For EXEC, it visits the queued commands.
fn for_each_command(session: &Session, args: Args<'_>, mut visit: impl FnMut(&Command, Args<'_>)) {
    let Ok(command) = registry::table().resolve(args) else {
        return;
    };
    match &session.transaction {
        Some(transaction) if command.spec.multi == MultiRule::Exec => {
            for (command, args) in &transaction.queue {
                visit(command, args.as_args());
            }
        }
        _ => visit(command, args),
    }
}
