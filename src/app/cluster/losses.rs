//! Keeps the cluster's losses and numbers of keys in `dir`. After a restart of all nodes, no
//! process knows any more how many keys a missing node has had.
//!
//! The file serves only reports. So a node goes on if it is damaged, or cannot be written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{debug, warn};

use larder_hub::Hub;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_stored::file::{FileError, InvalidFile};
use larder_stored::format::LOSSES;

/// Shortest time between two writes, except during a shutdown.
const SAVE_PERIOD: Duration = Duration::from_secs(3);

/// Takes over the record of an earlier process. Call it before the node starts.
///
/// # Errors
/// The file is not damaged, but cannot be read.
pub(crate) fn load(hub: &Hub, dir: &Path) -> Result<(), FileError> {
    match LOSSES.read(dir) {
        Ok(Some(record)) => hub.events.restore_losses(record),
        Ok(None) => {}
        Err(FileError::Invalid(path, InvalidFile::Damaged)) => warn!(
            "{} is damaged; earlier losses are not reported",
            path.display()
        ),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Saves the record whenever it changes, as long as the node runs.
pub(crate) async fn save_changes(hub: Arc<Hub>, dir: PathBuf) {
    let mut records = hub.events.subscribe_to_losses();
    while records.changed().await.is_ok() {
        let record = records.borrow_and_update().clone();
        let dir = dir.clone();
        // The writer of the state file warns of a disk that fails.
        if let Ok(Err(error)) = spawn_blocking(move || LOSSES.write(&dir, &record)).await {
            debug!("cannot save {error}");
        }
        let _ = timeout(
            SAVE_PERIOD,
            hub.shutdown_signal.wait_requested(ShutdownMode::Graceful),
        )
        .await;
    }
}
