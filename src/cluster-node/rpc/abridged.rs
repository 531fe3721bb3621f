//! Abridged slot tables: without the large settings that the receiver has already, such as function
//! libraries.
//!
//! The receiver takes them from its own table, if that has the same version of them. Otherwise it
//! cannot decode the payload, and gets the table with its next lease.

use std::sync::Arc;

use larder_cluster_rules::slot_table::settings::AgreedSettings;
use larder_cluster_rules::slot_table::{FullVersion, SlotTable};

/// The settings of a kind are always sent if they are smaller.
const OMITTED_MIN_BYTES: usize = 2 * 1024;

/// Encodes a table for a node that has the version `known`; with `None`, the whole table.
pub fn encode(table: &SlotTable, known: Option<FullVersion>) -> Vec<u8> {
    let known_version = known
        .filter(|known| known.generation == table.generation)
        .map(|known| known.version);
    let mut abridged = table.clone();
    let mut omitted = Vec::new();
    for (kind, settings) in &mut abridged.settings {
        if Some(settings.version) <= known_version && settings.bytes() >= OMITTED_MIN_BYTES {
            *settings = Arc::new(AgreedSettings {
                version: settings.version,
                ..AgreedSettings::default()
            });
            omitted.push(kind.clone());
        }
    }
    postcard::to_vec(&(abridged, omitted)).unwrap_or_default()
}

/// Decodes and validates a whole or abridged table. `own` is the table of this node.
pub fn decode(payload: &[u8], own: &SlotTable) -> Option<SlotTable> {
    let (mut table, omitted): (SlotTable, Vec<String>) = postcard::from_bytes(payload).ok()?;
    // A version names the same settings only within one generation of one cluster.
    if !omitted.is_empty() && (table.cluster != own.cluster || table.generation != own.generation) {
        return None;
    }
    for kind in omitted {
        let settings = table.settings.get_mut(&kind)?;
        *settings = Arc::clone(
            own.settings
                .get(&kind)
                .filter(|own| own.version == settings.version)?,
        );
    }
    table.validate().ok()?;
    Some(table)
}

#[cfg(test)]
mod tests {
    use super::{OMITTED_MIN_BYTES, SlotTable, decode, encode};
    use larder_cluster_rules::slot_table::TableChange;
    use larder_cluster_rules::slot_table::examples::table_of;
    use larder_cluster_rules::slot_table::settings::SettingChanges;

    fn with_library(table: &SlotTable, byte: u8) -> SlotTable {
        let entries = vec![(
            "library".to_owned(),
            Some(vec![byte; OMITTED_MIN_BYTES].into()),
        )];
        let known = table.settings_of("libraries").version;
        let mut table = table.clone();
        let change = TableChange::SetSettings(SettingChanges {
            kind: "libraries".to_owned(),
            entries,
            known,
        });
        table.apply(&change).expect("new settings");
        table
    }

    #[test]
    fn only_a_node_with_the_same_settings_decodes_an_abridged_table() {
        let first = with_library(&table_of(2), 1);
        let second = with_library(&first, 2);
        let mut third = second.clone();
        third
            .apply(&TableChange::SetReplicas(2))
            .expect("another number");
        let abridged = encode(&third, Some(second.full_version()));
        assert!(abridged.len() < OMITTED_MIN_BYTES);
        assert_eq!(decode(&abridged, &second).as_ref(), Some(&third));
        assert_eq!(decode(&abridged, &first), None);
        assert_eq!(decode(b"no table", &second), None);
        for known in [None, Some(first.full_version())] {
            assert_eq!(
                decode(&encode(&third, known), &SlotTable::default()).as_ref(),
                Some(&third)
            );
        }
    }
}
