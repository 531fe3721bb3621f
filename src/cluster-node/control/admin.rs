//! Performs the cluster requests of operators: `CLUSTER DRAIN`, `UNDRAIN`, `RECOVER`,
//! `SET-REPLICAS`, `MOVE-DATABASE`, shutdowns and changes of settings.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::control::{databases, departure, recovery};
use crate::node::Node;
use crate::table_client::SubmitError;
use larder_base::wait::WakeEvent;
use larder_cluster_rules::slot_table::settings::SettingChanges;
use larder_cluster_rules::slot_table::{ChangeError, TableChange};
use larder_hub::cluster::{AdminError, AdminRequest, PendingAdminRequest};

/// Time from a node's change of settings to its next one of that kind. Without it, a busy node
/// would outdate each change of another node before that reaches the leader.
const SETTINGS_PAUSE: Duration = Duration::from_millis(20);

/// Performs each request in a task of its own, as a drain takes long and can be cancelled.
pub(crate) async fn run_requests(
    node: Arc<Node>,
    mut requests: mpsc::Receiver<PendingAdminRequest>,
) {
    while let Some((request, outcome)) = requests.recv().await {
        let node = Arc::clone(&node);
        tokio::spawn(async move {
            let result = match request.clone() {
                AdminRequest::Drain(id) => departure::drain(&node, id.unwrap_or(node.id())).await,
                AdminRequest::Undrain(id) => {
                    departure::undrain(&node, id.unwrap_or(node.id())).await
                }
                AdminRequest::ShutDown(state) => {
                    departure::shut_down(&node, state).await;
                    Ok(())
                }
                AdminRequest::Recover => recovery::recover(&node).await,
                AdminRequest::SetReplicas(replicas) => set_replicas(&node, replicas).await,
                AdminRequest::MoveDatabase { slot, to } => {
                    databases::move_to(&node, slot, to).await
                }
                AdminRequest::SetSettings(changes) => set_settings(&node, &changes).await,
            };
            // If the client has not waited for the outcome, the log and CLUSTER INFO report a
            // failure.
            if let Err(Err(error)) = outcome.send(result) {
                node.local()
                    .set_status_reason(format!("{request} failed: {error}"));
                tracing::warn!("{request} failed: {error}");
            }
            node.hub().clients.sleepers.wake(WakeEvent::ProposalEnded);
        });
    }
}

/// Sets the number of replicas. The primaries then add or remove replicas of their slots.
async fn set_replicas(node: &Node, replicas: u8) -> Result<(), AdminError> {
    let change = TableChange::SetReplicas(replicas);
    node.tables().ensure(change).await?;
    Ok(())
}

/// Changes agreed settings. Unless no leader answers, this node then has a table from after the
/// decision. After a success, so have all members that answer: the client may use any of them next.
async fn set_settings(node: &Arc<Node>, changes: &SettingChanges) -> Result<(), AdminError> {
    match node
        .tables()
        .submit(TableChange::SetSettings(changes.clone()))
        .await
    {
        Ok(version) => {
            // The next change of this kind is derived from the table that has this one.
            node.tables().wait_for_version(version).await;
            tokio::spawn(end_submission_after_pause(
                Arc::clone(node),
                changes.kind.clone(),
            ));
        }
        Err(SubmitError::NoLeader) => {
            node.hub().cluster.end_submission(&changes.kind, false);
            return Err(AdminError::NoLeader);
        }
        Err(SubmitError::Rejected(error)) => {
            node.hub().cluster.end_submission(&changes.kind, true);
            node.tables().refresh().await;
            if error != ChangeError::NoChange {
                return Err(AdminError::Rejected(error));
            }
        }
    }
    node.tables().share().await;
    Ok(())
}

async fn end_submission_after_pause(node: Arc<Node>, kind: String) {
    sleep(SETTINGS_PAUSE).await;
    node.hub().cluster.end_submission(&kind, true);
    node.hub().clients.sleepers.wake(WakeEvent::ProposalEnded);
}

impl From<SubmitError> for AdminError {
    fn from(error: SubmitError) -> Self {
        match error {
            SubmitError::Rejected(error) => Self::Rejected(error),
            SubmitError::NoLeader => Self::NoLeader,
        }
    }
}
