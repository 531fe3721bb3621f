//! Agreed settings: they are changed at one node of a cluster and hold at all. The slot table carries them.

use crate::cluster::slot_table::SlotTable;
use crate::command::acl::sources;
use crate::hub::Hub;

/// The kind of the ACL users: rules by the name of the user, with hashes in place of passwords.
pub const USERS: &str = "users";

/// Takes over the settings of a new slot table.
pub fn install(hub: &Hub, _before: &SlotTable, table: &SlotTable) {
    sources::install_agreed(hub, table.settings_of(USERS));
}
