//! MONITOR: streams every executed command to the clients that requested it.
//!
//! Without such clients it costs one atomic load per command, in `execute`. Passwords are redacted.

use std::fmt::Write;

use bytes::Bytes;

use crate::core::context::{Cx, WorkerState};
use crate::core::session::Session;
use crate::core::spec::flags::{ADMIN, LOADING, NO_MULTI, NOSCRIPT, STALE};
use crate::core::spec::handling::GatewayRule;
use crate::core::spec::{CommandGroup, Spec};
use crate::dispatch::redact::{REDACTED, is_secret};
use larder_base::clock::UnixTime;
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::new("monitor", monitor)
    .gateway(GatewayRule::OneNode)
    .arity(1)
    .flags(ADMIN | NOSCRIPT | LOADING | STALE | NO_MULTI)
    .group(CommandGroup::Server)
    .since("1.0.0")
    .complexity("O(1). The connection then receives a line for each command.")
    .summary("Streams every command that the server runs to this connection.")
    .reply(Schema::Ok)
    .finish()];

fn monitor(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.hub.clients.set_monitor(&cx.session.client, true);
    cx.reply.ok();
    Ok(())
}

/// Sends a command to all monitors.
#[cold]
pub(crate) fn feed(
    hub: &Hub,
    worker: &WorkerState,
    session: &Session,
    spec: &Spec,
    args: Args<'_>,
) {
    let now_us = worker.clock.wall_us();
    let client = &session.client;
    let peer = if session.in_script || client.peer.is_empty() {
        "lua"
    } else {
        client.peer.as_str()
    };
    let mut line = format!(
        "+{}.{:06} [{} {peer}]",
        now_us / 1_000_000,
        now_us % 1_000_000,
        session.db
    );
    for (at, arg) in args.iter().enumerate() {
        line.push(' ');
        if is_secret(spec, args, at) {
            quote(&mut line, REDACTED.as_bytes());
        } else {
            quote(&mut line, arg);
        }
    }
    line.push_str("\r\n");
    // Monitors use the limit for replicas, because normal clients have none by default.
    let limit = worker.config().client_output_buffer_limit.replica.into();
    hub.clients.feed_monitors(
        &Bytes::from(line),
        limit,
        UnixTime::from_millis(now_us / 1000),
    );
}

/// Appends a quoted argument, with unprintable bytes escaped as in redis-cli.
fn quote(line: &mut String, arg: &[u8]) {
    line.push('"');
    for &byte in arg {
        match byte {
            b'"' | b'\\' => {
                line.push('\\');
                line.push(byte as char);
            }
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            7 => line.push_str("\\a"),
            8 => line.push_str("\\b"),
            b' '..=b'~' => line.push(byte as char),
            // Writing to a string cannot fail.
            _ => drop(write!(line, "\\x{byte:02x}")),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::quote;

    #[test]
    fn arguments_are_escaped() {
        let mut line = String::new();
        quote(&mut line, b"a\"\\\n\x01\xff");
        assert_eq!(line, "\"a\\\"\\\\\\n\\x01\\xff\"");
    }
}
