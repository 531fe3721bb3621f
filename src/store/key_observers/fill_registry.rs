//! Opens, ends and forgets the [fill leases](super::fill_leases) of a database, and wakes the
//! clients that wait for them.

use crate::key::ShardMap;
use crate::key_observers::fill_leases::{FillLease, FillLeaseTerms, FillLeases};
use crate::key_observers::registry::ObserverRegistry;

/// Longest key that can have a fill lease.
pub const FILL_LEASE_KEY_BYTES_MAX: usize = 16 * 1024;

/// The fill leases of a database, borrowed for a change.
#[derive(Debug)]
pub struct FillRegistry<'a> {
    pub(crate) observers: &'a mut ObserverRegistry,
    pub(crate) shard_map: &'a ShardMap,
    /// The database's flag that its memory usage may have changed.
    pub(crate) has_changed: &'a mut bool,
}

impl<'a> FillRegistry<'a> {
    #[inline]
    pub(super) fn table(&mut self) -> Option<&mut FillLeases> {
        let table = self.observers.get_mut()?.fill_leases.as_deref_mut()?;
        *self.has_changed = true;
        Some(table)
    }

    /// The last fill lease of a key, which may have ended. Its terms must stay.
    pub fn get_mut(self, key: &[u8]) -> Option<&'a mut FillLease> {
        self.observers.get_mut()?.fill_leases.as_mut()?.get_mut(key)
    }

    /// Opens a fill lease, which replaces the last one of the key. A key above
    /// [`FILL_LEASE_KEY_BYTES_MAX`] gets none. `bytes_max` is `Keyspace::fill_leases_bytes_max`.
    pub fn open(
        self,
        key: &[u8],
        terms: FillLeaseTerms,
        bytes_max: usize,
    ) -> Option<&'a mut FillLease> {
        if key.len() > FILL_LEASE_KEY_BYTES_MAX {
            return None;
        }
        *self.has_changed = true;
        let bytes_max = bytes_max / self.shard_map.database_shards().len();
        Some(
            self.observers
                .activate()
                .fill_leases
                .get_or_insert_default()
                .open(key, terms, bytes_max),
        )
    }

    /// Revokes the fill lease of a key that a client deletes.
    #[inline]
    pub(crate) fn revoke_key(&mut self, key: &[u8]) {
        if let Some(table) = self.table()
            && table.end(key)
        {
            self.observers.activate().wake_blocked(key);
        }
    }

    /// Ends a fill lease whose holder has returned its token.
    pub fn close(&mut self, key: &[u8]) {
        if let Some(table) = self.table() {
            table.close(key);
            self.observers.activate().wake_blocked(key);
        }
    }

    /// Revokes the fill leases of the keys that `matches` accepts, as their deletion would.
    pub fn revoke(&mut self, matches: impl Fn(&[u8]) -> bool) {
        let Some(table) = self.table() else { return };
        let keys = table.keys_where(matches);
        for key in &keys {
            table.end(key);
        }
        for key in &keys {
            self.observers.activate().wake_blocked(key);
        }
    }

    /// Records the purge of a tag, so that the holders of all open fill leases cannot fill their
    /// keys with a value that has it.
    pub(crate) fn revoke_tagged(&mut self, tag: &[u8]) {
        let hash = self.shard_map.hash(tag);
        if let Some(table) = self.table() {
            table.record_purged_tag(hash);
        }
    }

    /// Whether a tag may have been purged since a fill lease of this database was opened.
    pub fn is_purged_since(&self, fill_lease: &FillLease, tag: &[u8]) -> bool {
        let table = self
            .observers
            .get()
            .and_then(|observers| observers.fill_leases.as_ref());
        table.is_none_or(|table| table.is_purged_since(fill_lease, self.shard_map.hash(tag)))
    }

    /// Removes some of the fill leases that no longer matter, and the table with its last one.
    /// Returns whether there may be more.
    pub(crate) fn forget_slice(&mut self, now_ms: u64) -> bool {
        let Some(table) = self.table() else {
            return false;
        };
        let has_more = table.forget_slice(now_ms);
        if table.is_empty() {
            self.observers.activate().fill_leases = None;
            self.observers.release_if_idle();
        }
        has_more
    }
}
