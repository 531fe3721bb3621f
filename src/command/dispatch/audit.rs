//! Writes administrative commands and flushes to the audit log.

use crate::command::core::context::Cx;
use crate::command::core::registry::Command;
use crate::command::core::spec::category;
use crate::command::core::spec::flags::ADMIN;
use crate::command::dispatch::{redact, route};
use crate::hub::security::audit::AuditEvent;
use crate::resp::args::Args;

/// Arguments of a command in the audit log, and the bytes of each.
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
    let event = if cx.worker.config().audit_log {
        AuditEvent::Command
    } else if name == "config|set" && args.iter().any(|arg| arg.eq_ignore_ascii_case(b"audit-log")) {
        AuditEvent::End
    } else {
        return;
    };
    if !(command.spec.has(ADMIN) || route::changes_all_keys(command) || name.ends_with("|flush")) {
        return;
    }
    // The rules of a failed ACL SETUSER may include a password without its prefix.
    let is_permission =
        |arg: &[u8]| name == "acl|setuser" && !has_failed && !matches!(arg, [b'>' | b'<' | b'#' | b'!', ..]);
    let word =
        |(at, arg): (usize, &[u8])| match redact::is_secret(command.spec, args, at) && !is_permission(arg) {
            true => redact::REDACTED.to_owned(),
            false => arg[..arg.len().min(AUDIT_ARG_MAX_BYTES)].escape_ascii().to_string(),
        };
    let words: Vec<String> = args.iter().enumerate().take(AUDIT_ARGS_MAX).map(word).collect();
    let line = format!("{} {}", if has_failed { "failed to run" } else { "ran" }, words.join(" "));
    cx.hub.security.audit.record(true, cx.now_ms, &cx.session.client, event, line);
}
