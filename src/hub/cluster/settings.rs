//! The way from a new slot table to the users, rules, parameters and functions that all nodes share.

use larder_cluster::slot_table::SlotTable;

use crate::Hub;

/// Puts the settings of a slot table into effect. The crate `peer` receives the tables, but only `command` knows what the
/// settings mean, and neither crate depends on the other.
pub trait SettingsInstaller: Sync {
    /// Takes over the settings of a new slot table. Runs on the control thread, so it must not take long.
    fn install(&self, hub: &Hub, before: &SlotTable, table: &SlotTable);

    /// Records that the table has the present users and rules of the cluster, because the leader has granted a lease for it.
    fn confirm(&self, hub: &Hub, table: &SlotTable);
}
