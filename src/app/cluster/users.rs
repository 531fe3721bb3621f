//! Keeps the cluster's users in `dir`, so that a restarted node knows them before it accepts its
//! first client.
//!
//! The other files cannot serve for that: only voters save the slot table, and a crash leaves no
//! snapshot.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use tokio::task::spawn_blocking;
use tracing::warn;

use larder_cluster_node::node::Node;
use larder_cluster_rules::slot_table::FullVersion;
use larder_command::acl::sources::{self, AgreedUsers};
use larder_hub::Hub;
use larder_stored::file::{FileError, InvalidFile};
use larder_stored::format::USERS;

/// Installs the users that an earlier process of this node has saved.
///
/// # Errors
/// The file cannot be read or is invalid.
pub(crate) fn load(hub: &Hub, dir: &Path) -> anyhow::Result<()> {
    match USERS.read(dir) {
        Ok(Some(users)) => sources::install_agreed(hub, &users),
        Ok(None) => {}
        Err(FileError::Invalid(path, InvalidFile::Damaged)) => bail!(
            "{} is damaged; remove it, and the node gets the users when it joins",
            path.display()
        ),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Saves the users whenever they change, as long as the node runs. After a failure, the next slot
/// table causes another attempt.
pub(crate) async fn save_changes(node: Arc<Node>, dir: PathBuf) {
    let hub = node.hub();
    let mut tables = node.ownership().subscribe();
    // A cluster that has never had users needs no file.
    let mut saved = (!USERS.path(&dir).exists()).then(FullVersion::default);
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let version = AgreedUsers::version_in(&table);
        // The first tables of a restarted node may be older than the file.
        let is_installed = hub
            .security
            .users
            .read(|sources| sources.agreed_version == version);
        if is_installed && saved != Some(version) {
            let dir = dir.clone();
            match spawn_blocking(move || USERS.write(&dir, &AgreedUsers::of(&table))).await {
                Ok(Ok(())) => saved = Some(version),
                Ok(Err(error)) => warn!("cannot save {error}"),
                // The runtime ends, or a panic has been printed.
                Err(_) => return,
            }
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}
