//! Keeps the scripts that EVAL sends to other nodes in the cache of this node, too.
//!
//! Clients such as ioredis send a script once, and then only its digest, also within transactions.
//! When the slot gets another owner, the gateway must be able to send the script there.

use larder_command::core::context::WorkerLocal;
use larder_command::core::registry::{self, Command};
use larder_command::core::session::Session;
use larder_command::core::spec::handling::ScriptSource;
use larder_command::scripting::eval::remember;
use larder_resp::args::Args;

/// Caches the script of a forwarded request. For EXEC, these are the scripts of the queued
/// commands.
pub(crate) fn remember_scripts(worker: &mut WorkerLocal, session: &Session, args: Args<'_>) {
    let mut remember_body = |command: &Command, args: Args<'_>| {
        if matches!(command.spec.script, Some(ScriptSource::Body)) {
            remember(&worker.hub, &mut worker.state, &args[1]);
        }
    };
    if let Some(transaction) = &session.transaction {
        for (command, args) in &transaction.queue {
            remember_body(command, args.as_args());
        }
    } else if let Ok(command) = registry::table().resolve(args) {
        remember_body(command, args);
    }
}
