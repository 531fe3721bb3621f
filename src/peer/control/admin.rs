//! Performs the cluster requests of operators: `CLUSTER DRAIN`, `UNDRAIN`, `RECOVER`, `SET-REPLICAS` and changes of users.

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::cluster::slot_table::settings::SettingChanges;
use crate::cluster::slot_table::{ChangeError, TableChange};
use crate::hub::cluster::{AdminError, AdminRequest, PendingAdminRequest};
use crate::peer::control::{drain, recovery, restart};
use crate::peer::node::Node;
use crate::peer::table_client::SubmitError;

/// Performs each request in a task of its own, as a drain takes long and can be cancelled.
pub async fn run_requests(node: Arc<Node>, mut requests: mpsc::Receiver<PendingAdminRequest>) {
    while let Some((request, outcome)) = requests.recv().await {
        let node = Arc::clone(&node);
        tokio::spawn(async move {
            let result = match request.clone() {
                AdminRequest::Drain(id) => drain::drain(&node, id.unwrap_or(node.id())).await,
                AdminRequest::Undrain(id) => drain::undrain(&node, id.unwrap_or(node.id())).await,
                AdminRequest::Restart => restart::announce(&node).await,
                AdminRequest::Recover => recovery::recover(&node).await,
                AdminRequest::SetReplicas(replicas) => set_replicas(&node, replicas).await,
                AdminRequest::SetUsers(changes) => set_users(&node, &changes).await,
            };
            // A command does not wait for the outcome. The log and CLUSTER INFO report a failure in its
            // place.
            if let Err(Err(error)) = outcome.send(result) {
                node.local().set_status_reason(format!("{request} failed: {error}"));
                tracing::warn!("{request} failed: {error}");
            }
        });
    }
}

/// Sets the number of replicas. The primaries then add or remove replicas of their slots.
async fn set_replicas(node: &Node, replicas: u8) -> Result<(), AdminError> {
    match node.tables().submit(TableChange::SetReplicas(replicas)).await {
        Ok(_) | Err(SubmitError::Rejected(ChangeError::NoChange)) => Ok(()),
        Err(SubmitError::Rejected(error)) => Err(AdminError::Rejected(error)),
        Err(SubmitError::NoLeader) => Err(AdminError::NoLeader),
    }
}

/// Changes users. Unless no leader answers, this node then has a table from after the decision.
async fn set_users(node: &Node, changes: &SettingChanges) -> Result<(), AdminError> {
    match node.tables().submit(TableChange::SetUsers(changes.clone())).await {
        Ok(version) => node.tables().wait_for_version(version).await,
        Err(SubmitError::NoLeader) => return Err(AdminError::NoLeader),
        Err(SubmitError::Rejected(error)) => {
            node.tables().refresh().await;
            if error != ChangeError::NoChange {
                return Err(AdminError::Rejected(error));
            }
        }
    }
    Ok(())
}
