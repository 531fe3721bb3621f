//! Decides whether a session may run a request. A user without restrictions costs one comparison.

use std::sync::Arc;

use crate::core::client_line::client_line;
use crate::core::context::WorkerState;
use crate::core::key_positions;
use crate::core::registry::{self, Command};
use crate::core::session::{Closing, Session};
use crate::core::spec::flags::NO_AUTH;
use crate::core::spec::handling::{ChannelArgs, MultiRule, SentinelRule};
use crate::core::spec::key_spec::{ACCESS, DELETE, INSERT, KeyFlags, UPDATE};
use crate::core::wait::Progress;
use crate::dispatch::redact::REDACTED;
use larder_base::clock::UnixTime;
use larder_base::glob;
use larder_hub::Hub;
use larder_hub::clients::{Client, flag};
use larder_hub::security::audit::AuditEvent;
use larder_hub::security::denials::{Denial, DenialReason};
use larder_hub::security::user::{Selector, User, permission};
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;

/// Longest key, channel or user name in ACL LOG.
const OBJECT_MAX_BYTES: usize = 256;

/// Why a request is denied. A greater value is more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Denied {
    pub reason: DenialReason,
    /// Position of the denied key or channel among the arguments; 0 for the command.
    pub at: usize,
}

impl Denied {
    const COMMAND: Self = Self {
        reason: DenialReason::Command,
        at: 0,
    };
}

/// Where a request comes from, for ACL LOG.
#[derive(Clone, Copy)]
pub struct DenialContext<'a> {
    /// `toplevel`, `multi`, `lua`, or `http` for the page.
    pub name: &'static str,
    /// The client's own command, such as EXEC.
    pub command: &'a Command,
}

/// A request whose permissions are checked.
#[derive(Clone, Copy)]
pub struct AclRequest<'a> {
    pub command: &'a Command,
    pub args: Args<'a>,
    pub context: DenialContext<'a>,
}

impl<'a> AclRequest<'a> {
    /// A request outside transactions and scripts.
    pub fn top_level(command: &'a Command, args: Args<'a>) -> Self {
        Self {
            command,
            args,
            context: DenialContext {
                name: "toplevel",
                command,
            },
        }
    }
}

/// Checks that the session has authenticated, and that its user may run the request.
///
/// # Errors
/// NOAUTH or NOPERM, or the Sentinel port does not serve the command.
#[inline]
pub fn check(
    hub: &Hub,
    worker: &WorkerState,
    session: &mut Session,
    request: AclRequest<'_>,
) -> Result<(), Error> {
    if is_unrestricted(worker, session) {
        return Ok(());
    }
    check_restricted(hub, worker, session, request)
}

/// Whether the session's user may do everything, so that [`check`] has nothing to do.
#[inline(always)]
pub fn is_unrestricted(worker: &WorkerState, session: &Session) -> bool {
    session.login.unrestricted_version == worker.users_version
}

#[cold]
fn check_restricted(
    hub: &Hub,
    worker: &WorkerState,
    session: &mut Session,
    request: AclRequest<'_>,
) -> Result<(), Error> {
    let AclRequest { command, args, .. } = request;
    // A command that waits for its own change of agreed settings was checked before that change.
    let has_proposed = matches!(session.progress(), Some(Progress::Proposal(proposal)) if proposal.command == command.id);
    if command.spec.has(NO_AUTH) || has_proposed {
        return Ok(());
    }

    let sentinel_rule = session
        .client
        .has(flag::SENTINEL_PORT)
        .then_some(command.spec.sentinel);
    let is_discovery = sentinel_rule == Some(SentinelRule::Discovery);
    if is_discovery && (session.authenticated || hub.allows_anonymous_discovery(&session.client)) {
        return Ok(());
    }
    if !session.authenticated {
        return Err(Error::NoAuth);
    }
    if sentinel_rule == Some(SentinelRule::Unknown) {
        return Err(Error::err(format_args!(
            "unknown command '{}' on the Sentinel port; SENTINEL MASTERS names the address that serves it",
            command.full_name
        )));
    }

    let is_gateway = session.via_gateway() && worker.is_cluster_member;
    let login = &mut session.login;
    if let Some(user) = login
        .user
        .as_mut()
        .filter(|_| login.version != worker.users_version)
    {
        // The change may have deleted the user, or refuted the login.
        let Some(current) = hub
            .security
            .users
            .get(&user.name)
            .filter(|_| !session.client.is_killed())
        else {
            session.closing = Some(Closing::AfterReply);
            return Err(Error::NoAuth);
        };
        session
            .client
            .set(flag::READS_SOME_KEYS, !current.reads_all_keys());
        *user = current;
        login.version = worker.users_version;
    }

    let Some(user) = login.user.as_deref().filter(|user| !user.is_unrestricted()) else {
        // A client of the Sentinel port never counts as unrestricted, so its rules cost other
        // clients nothing.
        if sentinel_rule.is_none() {
            login.unrestricted_version = worker.users_version;
        }
        return Ok(());
    };

    let is_denied =
        |(command, args): &(&Command, OwnedArgs)| denial(user, command, args.as_args()).is_some();
    // Another node may run the transaction, and would not check it again.
    if is_gateway
        && command.spec.multi == MultiRule::Exec
        && session
            .transaction
            .iter()
            .flat_map(|multi| &multi.queue)
            .any(is_denied)
    {
        return Err(Error::Fixed(
            "NOPERM ACL rules have changed since the commands were queued",
        ));
    }

    let Some(denied) = denial(user, command, args) else {
        return Ok(());
    };
    let name = user.name.clone();
    Err(deny(hub, worker, session, request, &name, denied))
}

/// Checks a command of a script for the user on whose behalf a gateway has sent the script. A user
/// that this node lacks may do nothing.
///
/// # Errors
/// NOPERM.
#[inline]
pub(crate) fn check_script_user(
    hub: &Hub,
    worker: &WorkerState,
    session: &Session,
    request: AclRequest<'_>,
) -> Result<(), Error> {
    let Some(name) = script_user(session) else {
        return Ok(());
    };
    let user = hub.security.users.get(name).unwrap_or_default();
    let Some(denied) = denial(&user, request.command, request.args) else {
        return Ok(());
    };
    Err(deny(hub, worker, session, request, name, denied))
}

/// The restricted user on whose behalf a gateway sends scripts over this session's link.
fn script_user(session: &Session) -> Option<&str> {
    session.link()?.script_user.as_deref()
}

/// Records the denial of a request for a user, and returns its error.
#[cold]
fn deny(
    hub: &Hub,
    worker: &WorkerState,
    session: &Session,
    request: AclRequest<'_>,
    name: &str,
    denied: Denied,
) -> Error {
    let AclRequest {
        command,
        args,
        context,
    } = request;
    let Denied { reason, at } = denied;

    let (object, error) = match reason {
        DenialReason::Key
            if command.spec.hidden_keys.is_some() && pattern_option(args) == Some(at) =>
        {
            let option = args[at].to_ascii_uppercase().escape_ascii().to_string();
            (
                &args[1],
                Error::err(format_args!(
                    "{option} option of SORT denied due to insufficient ACL permissions."
                )),
            )
        }
        DenialReason::Key => (&args[at], Error::NoPermissionKey),
        DenialReason::Channel => (&args[at], Error::NoPermissionChannel),
        _ => (
            command.full_name.as_bytes(),
            Error::no_permission_for_command(name, &command.full_name),
        ),
    };

    record_denial(
        hub,
        &session.client,
        worker.unix_time(),
        context,
        reason,
        object,
        name.as_bytes(),
    );
    error
}

/// Adds a denial of an object for a user to ACL LOG and to the audit log.
pub(super) fn record_denial(
    hub: &Hub,
    client: &Client,
    now: UnixTime,
    context: DenialContext<'_>,
    reason: DenialReason,
    object: &[u8],
    user: &[u8],
) {
    let text = |bytes: &[u8]| {
        String::from_utf8_lossy(&bytes[..bytes.len().min(OBJECT_MAX_BYTES)]).into_owned()
    };
    let denial = Denial {
        reason,
        context: context.name,
        object: text(object),
        user: text(user),
    };

    let config = hub.config.load();
    let hides = config.hide_user_data_from_log;
    let line = match reason {
        // The name of an unknown user may be a password in the wrong field.
        DenialReason::Auth if hides && hub.security.users.get(&denial.user).is_none() => {
            format!("wrong password for the user {REDACTED}")
        }
        DenialReason::Auth => format!("wrong password for the user {}", denial.user.escape_debug()),
        DenialReason::Key | DenialReason::Channel if hides => {
            format!("denied the {} {REDACTED}", reason.name())
        }
        _ => format!(
            "denied the {} {}",
            reason.name(),
            denial.object.escape_debug()
        ),
    };
    hub.audit(client, AuditEvent::Denial, line);

    let client = client_line(client, Some(context.command), now);
    hub.security
        .denials
        .record(denial, client, now, config.acllog_max_len as usize);
}

/// Whether the session's scripts may run a command. A denial does not appear in ACL LOG.
pub(crate) fn is_allowed(hub: &Hub, session: &Session, command: &Command, args: Args<'_>) -> bool {
    let named = script_user(session).map(|name| hub.security.users.get(name).unwrap_or_default());
    session
        .login
        .user
        .iter()
        .chain(&named)
        .all(|user| denial(user, command, args).is_none())
}

/// The user whose permissions apply to the session's commands; `None` if there is no restriction.
fn acting_user(hub: &Hub, session: &Session) -> Option<Arc<User>> {
    match script_user(session) {
        Some(name) => Some(hub.security.users.get(name).unwrap_or_default()),
        None => session.login.user.clone(),
    }
}

/// Whether the session's client may learn the compressed size of a value. It shows how much that
/// resembles the values of other keys, so the client must be allowed to read them all.
pub(crate) fn sees_stored_sizes(hub: &Hub, session: &Session) -> bool {
    acting_user(hub, session).is_none_or(|user| user.reads_all_keys())
}

/// Returns a function that gives a sum of stored sizes as the client may see it. For one that
/// [may not see them](sees_stored_sizes), that is in whole megabytes, because the exact change
/// would show the size of its last write.
pub(crate) fn shown_bytes(hub: &Hub, session: &Session) -> impl Fn(u64) -> u64 + Copy + use<> {
    let step = if sees_stored_sizes(hub, session) {
        1
    } else {
        1 << 20
    };
    move |bytes| bytes.next_multiple_of(step)
}

/// Returns a function that tells whether the session's client may read a key, and so may learn its
/// name.
pub(crate) fn key_reader(hub: &Hub, session: &Session) -> impl Fn(&[u8]) -> bool + use<> {
    let user = acting_user(hub, session);
    move |key| user.as_ref().is_none_or(|user| user.reads_key(key))
}

/// Disconnects monitors and replicas whose user may no longer run the command that has started
/// their feed.
pub(super) fn end_denied_feeds(hub: &Hub) {
    let may_run = |client: &Client, name: &str| {
        let user = hub
            .security
            .users
            .get(&client.user_name())
            .unwrap_or_default();
        let is_allowed =
            |command| denial(&user, command, OwnedArgs::from_slices(&[name]).as_args()).is_none();
        registry::table()
            .find(name.as_bytes())
            .is_some_and(is_allowed)
    };

    for monitor in hub
        .clients
        .monitors()
        .iter()
        .filter(|monitor| !may_run(monitor, "monitor"))
    {
        monitor.kill();
    }

    let receivers = hub.persistence.status().receivers.clone();
    for receiver in receivers {
        if !may_run(&receiver.client, "psync") && !may_run(&receiver.client, "sync") {
            receiver.client.kill();
        }
    }
}

/// The most specific reason among those of all selectors; `None` if one of them allows the request.
pub(crate) fn denial(user: &User, command: &Command, args: Args<'_>) -> Option<Denied> {
    let mut most = Denied::COMMAND;
    for selector in user.all_selectors() {
        most = most.max(selector_denial(selector, command, args)?);
    }
    Some(most)
}

fn selector_denial(selector: &Selector, command: &Command, args: Args<'_>) -> Option<Denied> {
    let spec = command.spec;
    let is_first_arg = |(id, allowed): &(usize, String)| {
        *id == command.id
            && args
                .get(1)
                .is_some_and(|first| first.eq_ignore_ascii_case(allowed.as_bytes()))
    };
    if !(selector.has_command(command.id)
        || spec.has(NO_AUTH)
        || selector.first_args.iter().any(is_first_arg))
    {
        return Some(Denied::COMMAND);
    }

    // A script may ask about an incomplete request.
    if !spec.accepts(args.len()) {
        return None;
    }
    if spec
        .written_prefix
        .is_some_and(|prefix_of| !selector.has_prefix(prefix_of(args), permission::WRITE))
    {
        return Some(Denied {
            reason: DenialReason::Key,
            at: args.len() - 1,
        });
    }

    // SORT reads keys that its patterns name.
    let has_hidden_keys = spec
        .hidden_keys
        .is_some_and(|has_hidden_keys| has_hidden_keys(args));
    let is_denied = has_hidden_keys && !selector.has_all_keys(permission::READ);
    let mut denied_key = is_denied.then(|| pattern_option(args).unwrap_or(1));
    // The handler refuses a request whose other keys cannot be found.
    let _ = key_positions::for_each_key(spec, args, |at, flags| {
        denied_key = denied_key.or_else(|| (!has_key(selector, &args[at], flags)).then_some(at));
    });
    if let Some(at) = denied_key {
        return Some(Denied {
            reason: DenialReason::Key,
            at,
        });
    }

    let kind = spec.channels.filter(|_| !selector.has_all_channels())?;
    let has_channel = |name: &[u8]| {
        let mut patterns = selector.channels.iter().map(String::as_bytes);
        patterns.any(|pattern| {
            // The client's pattern may cover more channels than a rule whose glob matches its text.
            // So, as in Redis, it must equal the rule.
            if kind == ChannelArgs::Patterns {
                pattern == name
            } else {
                glob::matches(pattern, name, false)
            }
        })
    };

    let end = if kind == ChannelArgs::First {
        2
    } else {
        args.len()
    };
    (1..end)
        .find(|at| !has_channel(&args[*at]))
        .map(|at| Denied {
            reason: DenialReason::Channel,
            at,
        })
}

/// The position of the first option of SORT that has a pattern.
fn pattern_option(args: Args<'_>) -> Option<usize> {
    (2..args.len()).find(|at| {
        [&b"by"[..], b"get"]
            .iter()
            .any(|option| args[*at].eq_ignore_ascii_case(option))
    })
}

fn has_key(selector: &Selector, key: &[u8], flags: KeyFlags) -> bool {
    let wanted = |uses: KeyFlags, permission| if flags & uses == 0 { 0 } else { permission };
    let wanted =
        wanted(ACCESS, permission::READ) | wanted(INSERT | UPDATE | DELETE, permission::WRITE);
    let allows = |(pattern, granted): &(String, u8)| {
        granted & wanted == wanted
            && (pattern == "*" || glob::matches(pattern.as_bytes(), key, false))
    };
    selector.keys.iter().any(allows)
}
