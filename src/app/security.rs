//! Loads users and certificates at the start, and again when their parameters or files change.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use tracing::{error, info, warn};

use crate::app::cluster_users;
use crate::command::acl::sources::{self, LocalUsers, NO_CALLER};
use crate::config::Config;
use crate::config::choices::CertificateUser;
use crate::config::tls::{TlsConfigs, TlsFiles};
use crate::hub::Hub;
use crate::hub::persistence::Restriction;

/// Time between two looks at the files. Their contents are compared, because a mounted secret changes by a link.
pub(super) const FILE_CHECK: Duration = Duration::from_secs(1);

/// Applies CONFIG SET to the default user and to TLS.
pub fn follow_config(hub: &Arc<Hub>) {
    let weak = Arc::downgrade(hub);
    hub.config.on_change(Box::new(move |before: &Config, after: &Config| {
        let Some(hub) = weak.upgrade() else { return Ok(()) };
        let tls = |c: &Config| {
            (c.tls_cert_file.clone(), c.tls_key_file.clone(), c.tls_ca_cert_file.clone(), c.tls_auth_clients)
        };
        if tls(before) != tls(after) {
            *hub.security.tls.write() =
                TlsConfigs::load(after, hub.clock.wall_ms()).map_err(|error| ("tls-cert-file", error.0))?;
        }
        Ok(())
    }));
    let weak = Arc::downgrade(hub);
    hub.config.after_change(Box::new(move |before: &Config, after: &Config| {
        if let Some(hub) = weak.upgrade().filter(|_| before.requirepass != after.requirepass) {
            sources::set_default_password(&hub, after.requirepass.expose());
        }
    }));
}

/// Loads the files, and starts the thread that reloads them. A message to it also loads the changes of `aclfile`.
/// `inherited` has the users of the program that this one has replaced.
///
/// # Errors
/// One line with the parameter or the line at fault.
pub fn start(hub: &Arc<Hub>, inherited: Option<LocalUsers>) -> anyhow::Result<SyncSender<()>> {
    let config = hub.config.load();
    *hub.security.tls.write() = TlsConfigs::load(&config, hub.clock.wall_ms())?;
    sources::load(hub, NO_CALLER)?;
    if let Some(users) = inherited {
        users.restore(hub);
    }
    if config.is_clustered() {
        hub.persistence.set(Restriction::Joining, true);
        cluster_users::load(hub)?;
    }
    warn_if_open(hub, &config);
    let (sender, requests) = sync_channel(1);
    if !config.uses_tls()
        && [&config.aclfile, &config.requirepass_file, &config.masterauth_file]
            .iter()
            .all(|path| path.is_empty())
    {
        return Ok(sender);
    }
    let weak = Arc::downgrade(hub);
    let mut last_errors = Vec::new();
    let run = move || {
        while let request @ (Ok(()) | Err(RecvTimeoutError::Timeout)) = requests.recv_timeout(FILE_CHECK) {
            let Some(hub) = Weak::upgrade(&weak) else { return };
            let users = if request.is_ok() { reload_users(&hub) } else { Ok(()) };
            let results =
                [reload_certificates(&hub), hub.config.reload_passwords().map_err(Into::into), users];
            let errors: Vec<String> =
                results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
            for why in errors.iter().filter(|why| request.is_ok() || !last_errors.contains(*why)) {
                error!("{why}; the previous contents stay in use");
            }
            last_errors = errors;
        }
    };
    let spawned = thread::Builder::new().name("larder-reload".to_owned()).spawn(run);
    spawned.map(|_| sender).context("cannot start a thread")
}

fn warn_if_open(hub: &Hub, config: &Config) {
    let is_reachable = !config.protected_mode && config.bind.iter().any(|address| !address.ip.is_loopback());
    if is_reachable && config.port != 0 && hub.security.users.default_user().is_open() {
        warn!("every client that reaches port {} may read and change all keys; set requirepass", config.port);
    }
    if config.tls_auth_clients_user == CertificateUser::CommonName
        && hub.security.users.default_user().is_open()
    {
        warn!(
            "clients with a certificate may also act as the user default, which needs no password; set requirepass"
        );
    }
    if config.admin_port != 0 && config.port == 0 && hub.security.users.default_user().is_open() {
        warn!(
            "admin-port needs no certificate, so every local process may read and change all keys; set requirepass"
        );
    }
}

fn reload_users(hub: &Hub) -> anyhow::Result<()> {
    let path = &hub.config.load().aclfile;
    if !path.is_empty() {
        sources::load_changes(hub)?;
        info!("loaded the users that have changed in {path}");
    }
    Ok(())
}

/// Open connections keep their sessions.
fn reload_certificates(hub: &Hub) -> anyhow::Result<()> {
    let Some(known) = hub.security.tls.read().clone() else { return Ok(()) };
    let config = hub.config.load();
    if TlsFiles::read(&config)? != known.files {
        *hub.security.tls.write() = TlsConfigs::load(&config, hub.clock.wall_ms())?;
        info!("loaded the certificate of {}", config.tls_cert_file);
    }
    Ok(())
}
