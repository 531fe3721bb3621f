//! AUTH, and the user of a new connection.

use std::sync::Arc;

use crate::command::acl::check::{DenialContext, record_denial};
use crate::command::core::context::Cx;
use crate::command::core::session::Session;
use crate::hub::Hub;
use crate::hub::clients::flag;
use crate::hub::security::audit::AuditEvent;
use crate::hub::security::denials::DenialReason;
use crate::hub::security::user::User;
use crate::resp::error::Error;

/// Wrong passwords of a connection that cost no time.
const FREE_ATTEMPTS: u8 = 10;
/// Time between later attempts. It slows a connection down from a million guesses a second to ten.
const ATTEMPT_DELAY_MS: u64 = 100;

/// Makes the session that of the default user, as after a connect. It has authenticated if that needs no password.
pub fn reset(hub: &Hub, session: &mut Session) {
    let user = hub.security.users.default_user();
    let is_open = user.is_open();
    set_user(session, user, is_open);
}

/// Prepares the session of a new connection. `auth-timeout` applies to it if it needs a password.
pub fn connect(hub: &Hub, session: &mut Session) {
    reset(hub, session);
    session.client.set(flag::AWAITS_AUTH, !session.authenticated);
    hub.audit(&session.client, AuditEvent::Connection, "connected");
}

/// Authenticates the session as the user that its verified certificate names. Without such an enabled user, the
/// session stays as it is.
pub fn authenticate_certificate(hub: &Hub, session: &mut Session, name: &str) {
    let Some(user) = hub.security.users.get(name).filter(|user| user.is_enabled) else {
        let line = format_args!("the certificate of {} names no enabled user", name.escape_debug());
        return hub.audit(&session.client, AuditEvent::Denial, line);
    };
    set_user(session, user, true);
    session.client.set(flag::AWAITS_AUTH, false);
    hub.audit(&session.client, AuditEvent::Authentication, "authenticated by certificate");
}

fn set_user(session: &mut Session, user: Arc<User>, is_authenticated: bool) {
    session.client.update_labels(|labels| labels.user.clone_from(&user.name));
    session.authenticated = is_authenticated;
    session.login.user = Some(user);
    session.login.version = 0;
    session.login.unrestricted_version = 0;
}

/// Authenticates the session. A failure leaves its user as it was.
///
/// # Errors
/// WRONGPASS. The command is marked for a retry if the connection must wait after earlier failures.
pub fn authenticate(cx: &mut Cx<'_>, name: &[u8], password: &[u8]) -> Result<(), Error> {
    if cx.now_ms < cx.session.login.next_attempt_ms {
        // A transaction cannot wait.
        cx.must_retry = !cx.data.keeps_locks;
        return Err(Error::WrongPass);
    }
    let user = std::str::from_utf8(name).ok().and_then(|name| cx.hub.security.users.get(name));
    let Some(user) = user.filter(|user| user.accepts(password)) else {
        let login = &mut cx.session.login;
        login.failures = login.failures.saturating_add(1);
        login.next_attempt_ms = if login.failures > FREE_ATTEMPTS { cx.now_ms + ATTEMPT_DELAY_MS } else { 0 };
        let context = DenialContext {
            name: if cx.data.keeps_locks { "multi" } else { "toplevel" },
            command: cx.command,
        };
        record_denial(cx.hub, cx.worker, cx.session, context, DenialReason::Auth, b"AUTH", name);
        return Err(Error::WrongPass);
    };
    set_user(cx.session, user, true);
    cx.session.client.set(flag::AWAITS_AUTH, false);
    cx.hub.audit(&cx.session.client, AuditEvent::Authentication, "authenticated");
    Ok(())
}
