//! Keeps the cluster's users in `dir`, so that a restarted node knows them before it accepts its
//! first client.
//!
//! The other files cannot serve for that: only voters save the slot table, and a crash leaves no
//! snapshot.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use tokio::task::spawn_blocking;
use tracing::warn;

use larder_base::file::{self, FILE_MODE};
use larder_cluster_node::node::Node;
use larder_cluster_rules::slot_table::FullVersion;
use larder_cluster_rules::slot_table::settings::SETTINGS_MAX_BYTES;
use larder_command::acl::sources::{self, AgreedUsers};
use larder_config::Config;
use larder_hub::Hub;

/// The file has [`AgreedUsers`] in postcard.
const USERS_FILE: &str = "cluster.users";
/// The lengths of names and rules take less room than these.
const FILE_MAX_BYTES: usize = 4 * SETTINGS_MAX_BYTES;

fn path(config: &Config) -> Option<PathBuf> {
    (!config.dir.is_empty()).then(|| Path::new(&config.dir).join(USERS_FILE))
}

/// Installs the users that an earlier process of this node has saved.
///
/// # Errors
/// The file cannot be read or is invalid.
pub(crate) fn load(hub: &Hub) -> anyhow::Result<()> {
    let Some(path) = path(&hub.config.load()) else {
        return Ok(());
    };
    let bytes = match file::read(&path, FILE_MAX_BYTES) {
        // The start of the node reports a `dir` that is no directory.
        Err(error) if file::is_missing(&error) => return Ok(()),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let invalid = || {
        format!(
            "{} is invalid; remove it, and the node gets the users when it joins",
            path.display()
        )
    };
    sources::install_agreed(
        hub,
        &postcard::from_bytes(&bytes).ok().with_context(invalid)?,
    );
    Ok(())
}

/// Saves the users whenever they change, as long as the node runs. After a failure, the next slot
/// table causes another attempt.
pub(crate) async fn save_changes(node: Arc<Node>) {
    let hub = node.hub();
    let Some(path) = path(&hub.config.load()) else {
        return;
    };
    let mut tables = node.ownership().subscribe();
    // A cluster that has never had users needs no file.
    let mut saved = (!path.exists()).then(FullVersion::default);
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let version = AgreedUsers::version_in(&table);
        // The first tables of a restarted node may be older than the file.
        let is_installed = hub
            .security
            .users
            .read(|sources| sources.agreed_version == version);
        if is_installed && saved != Some(version) {
            let target = path.clone();
            match spawn_blocking(move || save(&target, &AgreedUsers::of(&table))).await {
                Ok(Ok(())) => saved = Some(version),
                Ok(Err(error)) => warn!("cannot save {}: {error}", path.display()),
                // The runtime ends, or a panic has been printed.
                Err(_) => return,
            }
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}

fn save(path: &Path, users: &AgreedUsers) -> io::Result<()> {
    file::replace(
        path,
        &postcard::to_vec(users).map_err(io::Error::other)?,
        FILE_MODE,
    )
}
