//! Loads users and certificates at the start, and again when their parameters or files change.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use tracing::{error, info, warn};

use crate::cluster;
use larder_base::text;
use larder_command::acl::sources::{self, NO_CALLER};
use larder_config::Config;
use larder_config::choices::CertificateUser;
use larder_config::error::SettingError;
use larder_config::tls::{EXPIRY_WARNING_MS, TlsConfigs, TlsFiles};
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::Restriction;
use larder_hub::security::reloads::Reloaded;

/// Time between two looks at the files. Their contents are compared, because a mounted secret
/// changes by a link.
pub(super) const FILE_CHECK: Duration = Duration::from_secs(1);

/// Applies CONFIG SET to the default user and to TLS.
pub(crate) fn follow_config(hub: &Arc<Hub>) {
    let weak = Arc::downgrade(hub);
    hub.config
        .on_change(Box::new(move |before: &Config, after: &Config| {
            let Some(hub) = weak.upgrade() else {
                return Ok(());
            };
            if before.tls_cert_file != after.tls_cert_file
                || before.tls_key_file != after.tls_key_file
                || before.tls_ca_cert_file != after.tls_ca_cert_file
                || before.tls_auth_clients != after.tls_auth_clients
            {
                load_certificates(&hub, after).map_err(|error| ("tls-cert-file", error.0))?;
            }
            Ok(())
        }));

    let weak = Arc::downgrade(hub);
    hub.config
        .after_change(Box::new(move |before: &Config, after: &Config| {
            if let Some(hub) = weak
                .upgrade()
                .filter(|_| before.requirepass != after.requirepass)
            {
                sources::set_default_password(&hub, after.requirepass.expose());
            }
        }));
}

/// Loads the files, and starts the thread that reloads them. A message to it also loads the changes
/// of `aclfile`.
///
/// # Errors
/// One line with the parameter or the line at fault.
pub(crate) fn start(hub: &Arc<Hub>) -> anyhow::Result<SyncSender<()>> {
    let config = hub.config.load();
    load_certificates(hub, &config)?;
    sources::load(hub, NO_CALLER)?;
    if config.is_clustered() {
        hub.persistence.set(Restriction::Joining, true);
        if !config.dir.is_empty() {
            cluster::users::load(hub, Path::new(&config.dir))?;
        }
    }
    warn_if_open(hub, &config);

    let (sender, requests) = sync_channel(1);
    if !config.uses_tls()
        && [
            &config.aclfile,
            &config.requirepass_file,
            &config.masterauth_file,
        ]
        .iter()
        .all(|path| path.is_empty())
    {
        return Ok(sender);
    }

    let weak = Arc::downgrade(hub);
    let mut last_errors = Vec::new();
    let run = move || {
        while let request @ (Ok(()) | Err(RecvTimeoutError::Timeout)) =
            requests.recv_timeout(FILE_CHECK)
        {
            let Some(hub) = Weak::upgrade(&weak) else {
                return;
            };

            let users = if request.is_ok() {
                reload_users(&hub)
            } else {
                Ok(())
            };
            let reloads = &hub.security.reloads;
            let results = [
                reloads.record(Reloaded::Certificates, reload_certificates(&hub)),
                reloads.record(
                    Reloaded::Passwords,
                    hub.config.reload_passwords().map_err(Into::into),
                ),
                users,
            ];

            // The files are checked each second, so a lasting error is logged only once, and again
            // for each reload on request.
            let errors: Vec<String> = results
                .into_iter()
                .filter_map(Result::err)
                .map(|error| format!("{error:#}"))
                .collect();
            for why in errors
                .iter()
                .filter(|why| request.is_ok() || !last_errors.contains(*why))
            {
                error!("{why}; the previous contents stay in use");
            }
            last_errors = errors;
        }
    };

    let spawned = thread::Builder::new()
        .name("larder-reload".to_owned())
        .spawn(run);
    spawned.map(|_| sender).context("cannot start a thread")
}

fn warn_if_open(hub: &Hub, config: &Config) {
    if !hub.security.users.default_user().is_open() {
        return;
    }
    let is_reachable =
        !config.protected_mode && config.bind.iter().any(|address| !address.ip.is_loopback());
    if is_reachable && config.port != 0 {
        warn!(
            "every client that reaches port {} may read and change all keys; set requirepass",
            config.port
        );
    }
    if config.tls_auth_clients_user == CertificateUser::CommonName {
        warn!(
            "clients with a certificate may also act as the user default, which needs no password; set requirepass"
        );
    }
    if config.admin_port != 0 && config.port == 0 {
        warn!(
            "admin-port needs no certificate, so every local process may read and change all keys; set requirepass"
        );
    }
}

fn reload_users(hub: &Hub) -> anyhow::Result<()> {
    let path = &hub.config.load().aclfile;
    if !path.is_empty() {
        hub.security
            .reloads
            .record(Reloaded::Users, sources::load_changes(hub))?;
        info!("loaded the users that have changed in {path}");
    }
    Ok(())
}

/// Uses the files of `config` for new connections, and warns of certificates that expire soon.
fn load_certificates(hub: &Hub, config: &Config) -> Result<(), SettingError> {
    let now_ms = hub.clock.wall_ms();
    *hub.security.tls.write() = TlsConfigs::load(config, now_ms)?;
    for expiry in hub.security.certificate_expiries() {
        let left_ms = expiry.at_ms.saturating_sub(now_ms);
        if left_ms < EXPIRY_WARNING_MS {
            warn!(
                "the certificate of {} expires in {}; renew it",
                expiry.parameter,
                text::duration(left_ms)
            );
        }
    }
    Ok(())
}

/// Open connections keep their sessions.
fn reload_certificates(hub: &Hub) -> anyhow::Result<()> {
    let Some(known) = hub.security.tls.read().clone() else {
        return Ok(());
    };
    let config = hub.config.load();
    if TlsFiles::read(&config)? != known.files {
        load_certificates(hub, &config)?;
        info!("loaded the certificate of {}", config.tls_cert_file);
    }
    Ok(())
}
