//! Decides whether a viewer of the page may see the names of keys, clients and users. The rule is
//! that the page shows a name only to a viewer who could also learn it at the client port. So a
//! request logs in as a client would.

use std::net::IpAddr;

use ahash::RandomState;

use crate::http::viewer::{HttpPeer, Refusal, Viewer};
use larder_base::lock::Mutex;
use larder_command::acl::check::DenialContext;
use larder_command::acl::login::{self, ATTEMPT_DELAY_MS, FREE_ATTEMPTS, PasswordAttempt};
use larder_command::admin::overview::{self, may_see_names};
use larder_command::core::session::Session;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::security::audit::AuditEvent;
use larder_hub::security::entrance::Visitor;
use larder_hub::security::user::DEFAULT_USER;

/// Groups of addresses that share a budget of wrong passwords.
const ADDRESS_GROUPS: usize = 256;
/// The page sends its password each second. The audit log has such a login once in this time.
const LOGIN_AUDIT_PERIOD_MS: u64 = 60_000;

/// The logins from a group of addresses. Times are those of the monotonic clock.
#[derive(Clone, Copy, Default)]
struct AddressGroup {
    /// The time at which all its wrong passwords are forgiven.
    forgiven_ms: u64,
    /// A hash of the address and the user of the login that was audited last, and the end of its
    /// period.
    audited_login: u64,
    audited_until_ms: u64,
}

/// See the module.
pub(crate) struct PageAccess {
    groups: Mutex<[AddressGroup; ADDRESS_GROUPS]>,
    hasher: RandomState,
}

impl Default for PageAccess {
    fn default() -> Self {
        Self {
            groups: Mutex::new([AddressGroup::default(); ADDRESS_GROUPS]),
            hasher: RandomState::new(),
        }
    }
}

impl PageAccess {
    /// Whether the viewer may see names.
    ///
    /// # Errors
    /// The viewer has sent credentials that do not give that right.
    pub(crate) fn shows_names(&self, hub: &Hub, viewer: &Viewer) -> Result<bool, Refusal> {
        let HttpPeer {
            address,
            local,
            has_certificate,
            ..
        } = viewer.peer;
        let is_admitted = hub.has_client_port_for(Visitor {
            from: address.ip(),
            to: local.ip(),
            has_certificate,
        });

        let client = Client::detached_between(
            address.to_string(),
            local.to_string(),
            hub.clock.unix_time(),
        );
        let mut session = Session::new(client, false);
        login::reset(hub, &mut session);

        if let Some(credentials) = &viewer.login {
            // The password is not checked, so it cannot be guessed where the client port is closed.
            if !is_admitted {
                hub.audit(
                    &session.client,
                    AuditEvent::Denial,
                    "refused a login at the page: no client port admits it",
                );
                return Err(Refusal::NoClientPort);
            }

            let name = if credentials.user.is_empty() {
                DEFAULT_USER
            } else {
                &credentials.user
            };
            self.attempt(
                address.ip(),
                name,
                hub.clock.mono_ns() / 1_000_000,
                |is_repeated| {
                    let context = DenialContext {
                        name: "http",
                        command: overview::command(),
                    };
                    let attempt = PasswordAttempt {
                        name: name.as_bytes(),
                        password: &credentials.password,
                        context,
                        is_repeated,
                    };
                    login::check_password(hub, &mut session, attempt)
                },
            )?;
        }

        let Some(user) = session
            .login
            .user
            .filter(|_| is_admitted && session.authenticated)
        else {
            return Ok(false);
        };
        if !may_see_names(&user) {
            return if viewer.login.is_some() {
                Err(Refusal::NoPermission)
            } else {
                Ok(false)
            };
        }

        // A foreign site can point its own name to this address, and then read the page with its
        // visitor's browser. It can also send a password, and any password fits a user without one.
        Ok(!user.is_open() || !viewer.uses_dns_name)
    }

    /// Runs `log_in`, unless the address has sent too many wrong passwords. The rate is that of a
    /// client's connection. The argument of `log_in` is true if this login was audited within the
    /// last minute.
    fn attempt(
        &self,
        from: IpAddr,
        user: &str,
        now_ms: u64,
        log_in: impl FnOnce(bool) -> bool,
    ) -> Result<(), Refusal> {
        let mut groups = self.groups.lock();
        let group = &mut groups[self.hasher.hash_one(from) as usize % ADDRESS_GROUPS];
        if group.forgiven_ms > now_ms + u64::from(FREE_ATTEMPTS) * ATTEMPT_DELAY_MS {
            return Err(Refusal::TooManyAttempts);
        }

        let login = self.hasher.hash_one((from, user));
        let is_repeated = group.audited_login == login && now_ms < group.audited_until_ms;
        if !log_in(is_repeated) {
            group.forgiven_ms = now_ms.max(group.forgiven_ms) + ATTEMPT_DELAY_MS;
            // A right password after a wrong one may be the success of a guess.
            group.audited_until_ms = 0;
            return Err(Refusal::WrongPassword);
        }

        if !is_repeated {
            group.audited_login = login;
            group.audited_until_ms = now_ms + LOGIN_AUDIT_PERIOD_MS;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::PageAccess;
    use crate::http::viewer::Refusal;

    #[test]
    fn wrong_passwords_are_slowed_down() {
        let access = PageAccess::default();
        let from = IpAddr::from([10, 0, 0, 1]);
        let guesses = (0..10_000).map(|now_ms| access.attempt(from, "ann", now_ms, |_| false));
        let checked = guesses
            .filter(|guess| *guess == Err(Refusal::WrongPassword))
            .count();
        assert!(
            (100..=111).contains(&checked),
            "{checked} guesses in ten seconds"
        );
        assert_eq!(access.attempt(from, "ann", 12_000, |_| true), Ok(()));
    }
}
