//! Client-side caching through the gateway: records the keys that a client reads on other nodes.
//!
//! This node records them before it forwards the request, and the other node tracks them, too. Its
//! invalidations arrive on another connection than the reply, but the gateway delivers them behind
//! all pending replies.

use larder_command::core::keys;
use larder_command::core::registry::{self, Command};
use larder_command::core::session::Session;
use larder_command::core::spec::flags::READONLY;
use larder_command::core::spec::rules::MultiRule;
use larder_hub::Hub;
use larder_resp::args::Args;

/// Records the keys that a forwarded request reads, if its client tracks keys. For EXEC, these are
/// the keys of the queued commands. A script counts as a read of all its keys. Returns whether
/// there are any.
pub(crate) fn record_reads(hub: &Hub, session: &Session, args: Args<'_>) -> bool {
    if !session.caching.on || !session.caching.applies() {
        return false;
    }
    let Ok(command) = registry::table().resolve(args) else {
        return false;
    };

    let mut has_reads = false;
    let mut record = |command: &Command, args: Args<'_>| {
        if !command.spec.has(READONLY) && command.spec.script.is_none() {
            return;
        }
        // A request with malformed keys reads none.
        let _ = keys::for_each_key(command.spec, args, |at, _| {
            hub.tracking.record_read(
                session.caching.tracking_id,
                &hub.keyspace.map_of(session.db).key(&args[at]),
            );
            has_reads = true;
        });
    };

    match &session.transaction {
        Some(transaction) if command.spec.multi == MultiRule::Exec => {
            for (command, args) in &transaction.queue {
                record(command, args.as_args());
            }
        }
        _ => record(command, args),
    }
    has_reads
}
