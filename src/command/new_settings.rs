//! Hands the settings in a new slot table to the parts of the server that use them.

use crate::cluster::slot_table::SlotTable;
use crate::command::acl::sources;
use crate::command::admin::config;
use crate::command::agreed::{LIBRARIES, PARAMETERS, USERS};
use crate::command::scripting::function::shared;
use crate::hub::Hub;

/// Takes over the settings of a new slot table. Runs on the thread of the cluster, so it must not take long.
pub fn install(hub: &Hub, before: &SlotTable, table: &SlotTable) {
    // A recovery may continue with an earlier table, and so use a version again.
    let is_recovery = table.generation != before.generation;
    let changed = |kind: &str| {
        let settings = table.settings_of(kind);
        (settings.version != before.settings_of(kind).version || is_recovery).then_some(settings)
    };
    sources::install_agreed(hub, table.settings_of(USERS), is_recovery);
    if let Some(libraries) = changed(LIBRARIES) {
        shared::install(hub, libraries);
    }
    if let Some(parameters) = changed(PARAMETERS) {
        config::install_agreed(hub, parameters);
    }
}
