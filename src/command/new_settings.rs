//! Hands the settings in a new slot table to the parts of the server that use them.

use crate::cluster::slot_table::SlotTable;
use crate::command::acl::sources::{self, AgreedUsers};
use crate::command::admin::config;
use crate::command::agreed::{LIBRARIES, PARAMETERS, RULES};
use crate::command::cache::rule_sources;
use crate::command::scripting::function::shared;
use crate::hub::Hub;
use crate::hub::persistence::Restriction;

/// Takes over the settings of a new slot table. Runs on the thread of the cluster, so it must not take long.
pub fn install(hub: &Hub, before: &SlotTable, table: &SlotTable) {
    // A recovery may continue with an earlier table, and so use a version again.
    let is_recovery = table.generation != before.generation;
    let changed = |kind: &str| {
        let settings = table.settings_of(kind);
        (settings.version != before.settings_of(kind).version || is_recovery).then_some(settings)
    };
    // A restarted node may have saved later users than those of its first tables.
    if AgreedUsers::version_in(table) > hub.security.users.read(|users| users.agreed_version) {
        sources::install_agreed(hub, &AgreedUsers::of(table));
    }
    if let Some(libraries) = changed(LIBRARIES) {
        shared::install(hub, libraries);
    }
    if let Some(parameters) = changed(PARAMETERS) {
        config::install_agreed(hub, parameters);
    }
    if changed(RULES).is_some() {
        rule_sources::install_agreed(hub, table);
    }
}

/// Records that the table has the present users and rules of the cluster, because the leader has granted a lease for it.
pub fn confirm(hub: &Hub, table: &SlotTable) {
    // The saved users may be those of another cluster, whose versions mean nothing here.
    if AgreedUsers::version_in(table) != hub.security.users.read(|users| users.agreed_version) {
        sources::install_agreed(hub, &AgreedUsers::of(table));
    }
    rule_sources::install_agreed(hub, table);
    hub.security.users.confirm_logins();
    hub.persistence.set(Restriction::Joining, false);
}
