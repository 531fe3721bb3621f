//! Logins: AUTH, the page, and the user of a new connection.

use std::sync::Arc;

use crate::acl::check::{DenialContext, record_denial};
use crate::core::context::Cx;
use crate::core::session::Session;
use larder_base::wait::{Wait, left_ms};
use larder_hub::Hub;
use larder_hub::clients::flag;
use larder_hub::security::audit::AuditEvent;
use larder_hub::security::denials::DenialReason;
use larder_hub::security::user::{Credential, DEFAULT_USER, User};
use larder_hub::security::users::LoginAttempt;
use larder_resp::error::Error;

/// Wrong passwords of a connection that cost no time.
pub const FREE_ATTEMPTS: u8 = 10;
/// Time between later attempts. It slows a connection down from a million guesses a second to ten.
pub const ATTEMPT_DELAY_MS: u64 = 100;

/// Makes the session that of the default user, as after a connect. It has authenticated if that
/// needs no password.
pub fn reset(hub: &Hub, session: &mut Session) {
    if !log_in(hub, session, DEFAULT_USER, Credential::None) {
        session
            .client
            .update_labels(|labels| DEFAULT_USER.clone_into(&mut labels.user));
        set_user(session, hub.security.users.default_user(), false);
    }
}

/// Prepares the session of a new connection. `auth-timeout` applies to it if it needs a password.
pub fn connect(hub: &Hub, session: &mut Session) {
    reset(hub, session);
    session
        .client
        .set(flag::AWAITS_AUTH, !session.authenticated);
    hub.audit(&session.client, AuditEvent::Connection, "connected");
}

/// Authenticates the session as the user that its verified certificate names. Without such an
/// enabled user, the session stays as it is.
pub fn authenticate_certificate(hub: &Hub, session: &mut Session, name: &str) {
    if !log_in(hub, session, name, Credential::Certificate) {
        let line = format_args!(
            "the certificate of {} names no enabled user",
            name.escape_debug()
        );
        return hub.audit(&session.client, AuditEvent::Denial, line);
    }
    hub.audit(
        &session.client,
        AuditEvent::Authentication,
        "authenticated by certificate",
    );
}

/// Authenticates the session as a user, if that accepts the credential. Returns whether it does.
fn log_in(hub: &Hub, session: &mut Session, name: &str, credential: Credential) -> bool {
    let is_unconfirmed =
        hub.cluster.is_enabled() && !hub.cluster.router.is_leased(hub.clock.boot_time());
    let attempt = LoginAttempt {
        client: &session.client,
        name,
        credential,
        is_unconfirmed,
    };
    let Some(user) = hub.security.users.log_in(&hub.clients, attempt) else {
        return false;
    };
    set_user(session, user, true);
    session.client.set(flag::AWAITS_AUTH, false);
    true
}

fn set_user(session: &mut Session, user: Arc<User>, is_authenticated: bool) {
    // A new connection gets the flag with its first command, before it can track keys.
    if session.client.has(flag::TRACKING) {
        session
            .client
            .set(flag::READS_SOME_KEYS, !user.reads_all_keys());
    }
    session.authenticated = is_authenticated;
    session.login.user = Some(user);
    session.login.version = 0;
    session.login.unrestricted_version = 0;
}

/// Authenticates the session. A failure leaves its user as it was.
///
/// # Errors
/// WRONGPASS, or a wait after earlier failures.
pub(crate) fn authenticate(cx: &mut Cx<'_>, name: &[u8], password: &[u8]) -> Result<(), Error> {
    if cx.now_ms < cx.session.login.next_attempt_ms {
        // A transaction cannot wait.
        if !cx.data.keeps_locks {
            let left_ms = left_ms(cx.now_ms, cx.session.login.next_attempt_ms);
            return Err(Error::wait(Wait::Login { left_ms }));
        }
        return Err(Error::WrongPass);
    }
    let context = DenialContext {
        name: if cx.data.keeps_locks {
            "multi"
        } else {
            "toplevel"
        },
        command: cx.command,
    };
    if check_password(
        cx.hub,
        cx.session,
        PasswordAttempt {
            name,
            password,
            context,
            is_repeated: false,
        },
    ) {
        return Ok(());
    }
    let login = &mut cx.session.login;
    login.failures = login.failures.saturating_add(1);
    login.next_attempt_ms = if login.failures > FREE_ATTEMPTS {
        cx.now_ms + ATTEMPT_DELAY_MS
    } else {
        0
    };
    Err(Error::WrongPass)
}

/// A name and a password that a client or a viewer of the page has sent.
pub struct PasswordAttempt<'a> {
    pub name: &'a [u8],
    pub password: &'a [u8],
    pub context: DenialContext<'a>,
    /// The audit log has this login already, so only a failure is new.
    pub is_repeated: bool,
}

/// Authenticates the session if the password is right, and returns whether it is. The outcome goes
/// to the audit log, and a failure also to ACL LOG. Every password that arrives at any port is
/// checked here.
pub fn check_password(hub: &Hub, session: &mut Session, attempt: PasswordAttempt<'_>) -> bool {
    let PasswordAttempt {
        name,
        password,
        context,
        is_repeated,
    } = attempt;
    let credential = Credential::password(password);
    if !std::str::from_utf8(name).is_ok_and(|name| log_in(hub, session, name, credential)) {
        record_denial(
            hub,
            &session.client,
            hub.clock.unix_time(),
            context,
            DenialReason::Auth,
            b"AUTH",
            name,
        );
        return false;
    }
    if !is_repeated {
        hub.audit(&session.client, AuditEvent::Authentication, "authenticated");
    }
    true
}
