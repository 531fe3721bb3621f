//! Writes administrative commands, flushes and changes of functions to the audit log.

use crate::command::core::context::Cx;
use crate::command::core::registry::Command;
use crate::command::core::spec::flags::{ADMIN, WRITE};
use crate::command::core::spec::{CommandGroup, category};
use crate::command::dispatch::{redact, route};
use crate::hub::security::audit::AuditEvent;
use crate::resp::args::Args;

/// Arguments of a command in the audit log, and the bytes of each. Changes of users and parameters have no limit.
const AUDIT_ARGS_MAX: usize = 32;
const AUDIT_ARG_MAX_BYTES: usize = 128;

/// Logs a command that has run, if the audit log covers it.
#[inline]
pub fn record(cx: &mut Cx<'_>, command: &Command, args: Args<'_>, has_failed: bool) {
    if command.spec.categories & (category::DANGEROUS | category::SCRIPTING) != 0 {
        record_if_audited(cx, command, args, has_failed);
    }
}

#[cold]
fn record_if_audited(cx: &mut Cx<'_>, command: &Command, args: Args<'_>, has_failed: bool) {
    let name = command.full_name.as_str();
    let may_end_log = name == "config|set" && args.iter().any(|arg| arg.eq_ignore_ascii_case(b"audit-log"));
    if !cx.worker.config().audit_log && !may_end_log {
        return;
    }
    let spec = command.spec;
    let changes_functions = spec.group == CommandGroup::Scripting && spec.has(WRITE);
    let is_major = spec.has(ADMIN) || route::changes_all_keys(command) || changes_functions;
    if !is_major && name != "script|flush" {
        return;
    }
    let event = if is_major && !has_failed { AuditEvent::Command } else { AuditEvent::MinorCommand };
    let is_complete = !has_failed && ["acl|setuser", "acl|deluser", "config|set"].contains(&name);
    // The rules of a failed ACL SETUSER may include a password without its prefix.
    let is_permission =
        |arg: &[u8]| name == "acl|setuser" && !has_failed && !matches!(arg, [b'>' | b'<' | b'#' | b'!', ..]);
    let word = |(at, arg): (usize, &[u8])| {
        if redact::is_secret(spec, args, at) && !is_permission(arg) {
            redact::REDACTED.to_owned()
        } else if is_complete || arg.len() <= AUDIT_ARG_MAX_BYTES {
            arg.escape_ascii().to_string()
        } else {
            let (shown, rest) = arg.split_at(AUDIT_ARG_MAX_BYTES);
            format!("{}... ({} more bytes)", shown.escape_ascii(), rest.len())
        }
    };
    let shown = if is_complete { args.len() } else { AUDIT_ARGS_MAX };
    let mut words: Vec<String> = args.iter().enumerate().take(shown).map(word).collect();
    if args.len() > shown {
        words.push(format!("... ({} more arguments)", args.len() - shown));
    }
    let line = format!("{} {}", if has_failed { "failed to run" } else { "ran" }, words.join(" "));
    cx.hub.security.audit.record(true, cx.now_ms, &cx.session.client, event, line);
}
