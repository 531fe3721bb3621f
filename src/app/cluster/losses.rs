//! Keeps the cluster's losses and numbers of keys in `dir`. After a restart of all nodes, no
//! process knows any more how many keys a missing node has had.
//!
//! The file serves only reports. So a node goes on if it cannot read or write it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{debug, warn};

use larder_base::file::{self, FILE_MODE};
use larder_hub::Hub;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;

const FILE: &str = "cluster.losses";
/// The file has this size at most, even with another estimate for each slot.
const FILE_MAX_BYTES: usize = 2 << 20;
/// Shortest time between two writes, except during a shutdown.
const SAVE_PERIOD: Duration = Duration::from_secs(3);

fn path(hub: &Hub) -> Option<PathBuf> {
    let config = hub.config.load();
    (!config.dir.is_empty()).then(|| PathBuf::from(&config.dir).join(FILE))
}

/// Takes over the record of an earlier process. Call it before the node starts.
pub(crate) fn load(hub: &Hub) {
    let Some(path) = path(hub) else { return };
    match file::read(&path, FILE_MAX_BYTES).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(record) => hub.events.restore_losses(record),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warn!(
            "cannot read {}: {error}; earlier losses are not reported",
            path.display()
        ),
    }
}

/// Saves the record whenever it changes, as long as the node runs.
pub(crate) async fn save_changes(hub: Arc<Hub>) {
    let Some(path) = path(&hub) else { return };
    let mut records = hub.events.subscribe_to_losses();
    while records.changed().await.is_ok() {
        // Types without maps always have a JSON form.
        let bytes = serde_json::to_vec(&*records.borrow_and_update()).unwrap_or_default();
        let target = path.clone();
        // The writer of the state file warns of a disk that fails.
        if let Ok(Err(error)) =
            spawn_blocking(move || file::replace(&target, &bytes, FILE_MODE)).await
        {
            debug!("cannot save {}: {error}", path.display());
        }
        let _ = timeout(
            SAVE_PERIOD,
            hub.shutdown_signal.wait_requested(ShutdownMode::Graceful),
        )
        .await;
    }
}
