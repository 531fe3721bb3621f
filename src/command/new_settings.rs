//! Hands the settings in a new slot table to the parts of the server that use them.

use crate::acl::sources::{self, AgreedUsers};
use crate::admin::config;
use crate::agreed::{LIBRARIES, PARAMETERS, RULES};
use crate::cache::rule_sources;
use crate::scripting::function::shared;
use larder_cluster_rules::slot_table::SlotTable;
use larder_hub::Hub;
use larder_hub::cluster::settings::SettingsInstaller;
use larder_hub::mailboxes::persistence::Restriction;

/// The [`SettingsInstaller`] of a server.
pub struct NewSettings;

impl SettingsInstaller for NewSettings {
    fn install(&self, hub: &Hub, before: &SlotTable, table: &SlotTable) {
        // A recovery may continue with an earlier table, and so use a version again.
        let is_recovery = table.generation != before.generation;
        let changed = |kind: &str| {
            let settings = table.settings_of(kind);
            (settings.version != before.settings_of(kind).version || is_recovery)
                .then_some(settings)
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

    fn confirm(&self, hub: &Hub, table: &SlotTable) {
        // The saved users may be those of another cluster, whose versions mean nothing here.
        if AgreedUsers::version_in(table) != hub.security.users.read(|users| users.agreed_version) {
            sources::install_agreed(hub, &AgreedUsers::of(table));
        }
        rule_sources::install_agreed(hub, table);
        hub.security.users.confirm_logins();
        hub.persistence.set(Restriction::Joining, false);
    }
}
