//! The users, rules, parameters and functions that all nodes share: the way of a change to the
//! leader, and the way from a new slot table to the parts that use them.

use std::collections::BTreeSet;

use larder_cluster_rules::slot_table::SlotTable;
use larder_cluster_rules::slot_table::settings::SettingChanges;

use crate::Hub;
use crate::cluster::{AdminOutcome, AdminRequest, ClusterHandle};

/// The changes of settings that this node is submitting to the leader.
///
/// There is at most one of each kind, and a second one would fail its compare-and-set anyway.
/// Further commands wait at their workers. So no number of clients can occupy the control thread,
/// or fill the queue that an operator's requests need.
#[derive(Debug, Default)]
pub(super) struct Submissions {
    kinds: BTreeSet<String>,
    /// Number of the submissions that have found no leader.
    without_leader: u64,
}

impl ClusterHandle {
    /// Whether this node is submitting a change of this kind of settings.
    pub fn is_submitting(&self, kind: &str) -> bool {
        self.submissions.lock().kinds.contains(kind)
    }

    /// Number of the submissions that have found no leader since the start.
    pub fn submissions_without_leader(&self) -> u64 {
        self.submissions.lock().without_leader
    }

    /// Sends a change of settings to the node's tasks. Returns `None` while another one of its kind
    /// is being submitted.
    ///
    /// # Errors
    /// Those of [`Self::request`].
    pub fn begin_submission(
        &self,
        changes: SettingChanges,
    ) -> Result<Option<AdminOutcome>, &'static str> {
        let mut submissions = self.submissions.lock();
        if submissions.kinds.contains(&changes.kind) {
            return Ok(None);
        }
        let kind = changes.kind.clone();
        let outcome = self.request(AdminRequest::SetSettings(changes.into()))?;
        submissions.kinds.insert(kind);
        Ok(Some(AdminOutcome(outcome)))
    }

    /// Records the end of a submission.
    pub fn end_submission(&self, kind: &str, has_found_leader: bool) {
        let mut submissions = self.submissions.lock();
        submissions.kinds.remove(kind);
        submissions.without_leader += u64::from(!has_found_leader);
    }
}

/// Puts the settings of a slot table into effect. The crate `cluster-node` receives the tables, but
/// only `command` knows what the settings mean, and neither crate depends on the other.
pub trait SettingsInstaller: Sync {
    /// Takes over the settings of a new slot table. Runs on the control thread, so it must not take
    /// long.
    fn install(&self, hub: &Hub, before: &SlotTable, table: &SlotTable);

    /// Records that the table has the present users and rules of the cluster, because the leader
    /// has granted a lease for it.
    fn confirm(&self, hub: &Hub, table: &SlotTable);
}
