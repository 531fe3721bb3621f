//! Decides whether a viewer of the page may see the names of keys, clients and users. The rule is that the page shows
//! a name only to a viewer who could also learn it at the client port.

use std::net::IpAddr;

use ahash::RandomState;

use crate::base::lock::Mutex;
use crate::command::acl::login::{ATTEMPT_DELAY_MS, FREE_ATTEMPTS};
use crate::command::admin::overview::may_see_names;
use crate::config::Config;
use crate::config::choices::ClientAuth;
use crate::hub::Hub;
use crate::hub::security::denials::DenialReason;
use crate::hub::security::user::{Credential, DEFAULT_USER};
use crate::server::net::viewer::{Refusal, Viewer};

/// Groups of addresses that share a budget of wrong passwords.
const ADDRESS_GROUPS: usize = 256;

/// See the module.
pub struct PageAccess {
    /// For each group, the time in ms of the monotonic clock at which all its wrong passwords are forgiven.
    forgiven_ms: Mutex<[u64; ADDRESS_GROUPS]>,
    hasher: RandomState,
}

impl Default for PageAccess {
    fn default() -> Self {
        Self { forgiven_ms: Mutex::new([0; ADDRESS_GROUPS]), hasher: RandomState::new() }
    }
}

impl PageAccess {
    /// Whether the viewer may see names.
    ///
    /// # Errors
    /// The viewer has sent credentials that do not give that right.
    pub fn shows_names(&self, hub: &Hub, viewer: &Viewer) -> Result<bool, Refusal> {
        let config = hub.config.load();
        let Some(login) = &viewer.login else {
            let user = hub.security.users.default_user();
            return Ok(user.is_open() && may_see_names(&user) && is_trusted(&config, viewer));
        };
        let name = if login.user.is_empty() { DEFAULT_USER } else { &login.user };
        let credential = Credential::password(&login.password);
        let user = self.attempt(viewer.address, hub.clock.mono_ns() / 1_000_000, || {
            let user = hub.security.users.get(name).filter(|user| user.accepts(&credential));
            hub.security.denials.lock().totals[DenialReason::Auth as usize] += u64::from(user.is_none());
            user
        })?;
        if !may_see_names(&user) {
            return Err(Refusal::NoPermission);
        }
        // Any password fits a user without one, and so proves nothing.
        Ok(!user.is_open() || is_trusted(&config, viewer))
    }

    /// Runs `log_in`, unless the address has sent too many wrong passwords. The rate is that of a client's connection.
    fn attempt<T>(
        &self,
        from: IpAddr,
        now_ms: u64,
        log_in: impl FnOnce() -> Option<T>,
    ) -> Result<T, Refusal> {
        let mut groups = self.forgiven_ms.lock();
        let forgiven_ms = &mut groups[self.hasher.hash_one(from) as usize % ADDRESS_GROUPS];
        if *forgiven_ms > now_ms + u64::from(FREE_ATTEMPTS) * ATTEMPT_DELAY_MS {
            return Err(Refusal::TooManyAttempts);
        }
        log_in().ok_or_else(|| {
            *forgiven_ms = now_ms.max(*forgiven_ms) + ATTEMPT_DELAY_MS;
            Refusal::WrongPassword
        })
    }
}

/// Whether the client port would serve this viewer without a password or a certificate.
fn is_trusted(config: &Config, viewer: &Viewer) -> bool {
    let needs_certificate =
        (config.port == 0 || config.tls_cluster) && config.tls_auth_clients == ClientAuth::Yes;
    let has_port = config.port != 0 || config.tls_port != 0;
    let serves_others = !config.protected_mode && config.bind.iter().any(|address| !address.ip.is_loopback());
    let is_served = has_port && (viewer.address.to_canonical().is_loopback() || serves_others);
    // A foreign site can point its own name to this address, and then read the page with its visitor's browser.
    is_served && !needs_certificate && !viewer.uses_dns_name
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::{PageAccess, is_trusted};
    use crate::config::Config;
    use crate::config::types::BindAddress;
    use crate::server::net::viewer::{Refusal, Viewer};

    #[test]
    fn wrong_passwords_are_slowed_down() {
        let access = PageAccess::default();
        let from = IpAddr::from([10, 0, 0, 1]);
        let guesses = (0..10_000).map(|now_ms| access.attempt(from, now_ms, || None::<()>));
        let checked = guesses.filter(|guess| *guess == Err(Refusal::WrongPassword)).count();
        assert!((100..=111).contains(&checked), "{checked} guesses in ten seconds");
        assert_eq!(access.attempt(from, 12_000, || Some(())), Ok(()));
    }

    #[test]
    fn a_remote_viewer_is_trusted_only_where_a_remote_client_is() {
        let remote = Viewer { address: IpAddr::from([10, 0, 0, 1]), uses_dns_name: false, login: None };
        let public = vec![BindAddress::parse("0.0.0.0").expect("an address")];
        let open = Config { protected_mode: false, bind: public.clone(), ..Config::default() };
        assert!(is_trusted(&open, &remote));
        assert!(!is_trusted(&Config { protected_mode: false, ..Config::default() }, &remote));
        assert!(!is_trusted(&Config { bind: public, ..Config::default() }, &remote));
        assert!(!is_trusted(&Config { port: 0, tls_port: 6380, ..open.clone() }, &remote));
        assert!(!is_trusted(&open, &Viewer { uses_dns_name: true, ..remote }));
    }
}
