//! Hands the settings in a new slot table to the parts of the server that use them.

use crate::cluster::slot_table::SlotTable;
use crate::command::acl::sources;
use crate::command::admin::config;
use crate::command::agreed::{LIBRARIES, PARAMETERS, USERS};
use crate::command::scripting::function::shared;
use crate::hub::Hub;

/// Takes over the settings of a new slot table. Runs on the thread of the cluster, so it must not take long.
pub fn install(hub: &Hub, before: &SlotTable, table: &SlotTable) {
    let changed = |kind: &str| {
        let settings = table.settings_of(kind);
        // A recovery may continue with an earlier table, and so use a version again.
        let is_changed =
            settings.version != before.settings_of(kind).version || table.generation != before.generation;
        is_changed.then_some(settings)
    };
    sources::install_agreed(hub, table.settings_of(USERS));
    if let Some(libraries) = changed(LIBRARIES) {
        shared::install(hub, libraries);
    }
    if let Some(parameters) = changed(PARAMETERS) {
        config::install_agreed(hub, parameters);
    }
}
