//! Writes commands to the audit log, by the [`AuditRule`] of their rows.

use std::mem::replace;

use crate::core::context::Cx;
use crate::core::key_positions;
use crate::core::registry::Command;
use crate::core::spec::handling::AuditRule;
use crate::core::wait::Progress;
use crate::dispatch::redact;
use larder_hub::security::audit::AuditEvent;
use larder_resp::args::Args;

/// Arguments of a command in the audit log, and the bytes of each. Settings have no limit.
const AUDIT_ARGS_MAX: usize = 32;
const AUDIT_ARG_MAX_BYTES: usize = 128;

/// How far a command has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Began,
    Ran,
    Failed,
}

/// Logs a command that the audit log covers, after it has run.
#[cold]
pub(crate) fn record(cx: &mut Cx<'_>, command: &Command, args: Args<'_>, has_failed: bool) {
    let stage = if has_failed {
        Stage::Failed
    } else {
        Stage::Ran
    };
    write(cx, command, args, stage);
}

/// Logs a command that waits for its purge, proposal or shutdown, once. These take effect also if
/// the client leaves before the reply.
#[cold]
pub(crate) fn record_beginning(cx: &mut Cx<'_>, args: Args<'_>) {
    let has_effect = matches!(
        cx.session.progress(),
        Some(Progress::Purge(_) | Progress::Proposal(_) | Progress::Shutdown)
    );
    let command = cx.command;
    if has_effect && !replace(&mut cx.session.waiting_mut().is_audited, true) {
        write(cx, command, args, Stage::Began);
    }
}

#[cold]
fn write(cx: &mut Cx<'_>, command: &Command, args: Args<'_>, stage: Stage) {
    let rule = command.spec.audit;
    let may_end_log = rule == AuditRule::Settings
        && args
            .iter()
            .any(|arg| arg.eq_ignore_ascii_case(b"audit-log"));
    if !cx.worker.config().audit_log && !may_end_log {
        return;
    }
    let verb = match stage {
        Stage::Began => "began",
        Stage::Ran => "ran",
        Stage::Failed => "failed to run",
    };
    let is_limited = rule == AuditRule::Limited || stage == Stage::Failed;
    let event = if is_limited {
        AuditEvent::MinorCommand
    } else {
        AuditEvent::Command
    };
    let is_setting = rule == AuditRule::Settings && stage != Stage::Failed;
    let request = if cx.hub.config.load().hide_user_data_from_log && !is_setting {
        command.full_name.replace('|', " ").to_ascii_uppercase()
    } else {
        describe(command, args, is_setting)
    };
    cx.hub.security.audit.record(
        true,
        cx.unix_time(),
        &cx.session.client,
        event,
        format_args!("{verb} {request}"),
    );
}

/// A request without its secrets and values. Valid settings are complete.
fn describe(command: &Command, args: Args<'_>, is_setting: bool) -> String {
    let spec = command.spec;
    let shown = if is_setting {
        args.len()
    } else {
        AUDIT_ARGS_MAX
    };
    let mut key_positions = Vec::new();
    // A request whose keys cannot be found has failed.
    let _ = key_positions::for_each_key(spec, args, |at, _| {
        if at < shown {
            key_positions.push(at);
        }
    });
    let may_be_value = |at: usize| spec.has_keys() && at > 0 && !key_positions.contains(&at);
    // The rules of a failed ACL SETUSER may include a password without its prefix.
    let has_valid_rules = is_setting && command.full_name.starts_with("acl|");
    let is_permission =
        |arg: &[u8]| has_valid_rules && !matches!(arg, [b'>' | b'<' | b'#' | b'!', ..]);
    let word = |(at, arg): (usize, &[u8])| {
        if may_be_value(at) || redact::is_secret(spec, args, at) && !is_permission(arg) {
            redact::REDACTED.to_owned()
        } else if is_setting || arg.len() <= AUDIT_ARG_MAX_BYTES {
            arg.escape_ascii().to_string()
        } else {
            let (shown, rest) = arg.split_at(AUDIT_ARG_MAX_BYTES);
            format!("{}... ({} more bytes)", shown.escape_ascii(), rest.len())
        }
    };
    let mut words: Vec<String> = args.iter().enumerate().take(shown).map(word).collect();
    if args.len() > shown {
        words.push(format!("... ({} more arguments)", args.len() - shown));
    }
    words.join(" ")
}
