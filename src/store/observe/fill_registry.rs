//! Opens, ends and forgets the [fill leases](super::fill_leases) of a database, and wakes the clients that wait for them.

use crate::db::Db;
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::observe::fill_leases::{FillLease, FillLeases, LeaseTerms};
use crate::transfer::dirty_keys::MIGRATION_DB;
use larder_base::slot::Slot;

/// Memory for the leases of a database, shared equally by the shards.
const LEASES_BYTES_MAX: usize = 8 << 20;
/// Leases are not evicted, so a database has at most this part of `maxmemory` for them: all 16 have a quarter.
const MAXMEMORY_PARTS: u64 = 64;
/// Longest key that can have a lease.
pub const LEASED_KEY_BYTES_MAX: usize = 16 * 1024;

impl Db {
    fn fill_leases(&self) -> Option<&FillLeases> {
        self.observers.as_ref()?.fill_leases.as_deref()
    }

    fn fill_leases_mut(&mut self) -> Option<&mut FillLeases> {
        let table = self.observers.as_mut()?.fill_leases.as_deref_mut()?;
        self.has_changed = true;
        Some(table)
    }

    /// The last lease of a key, which may have ended.
    pub fn fill_lease(&self, key: &[u8]) -> Option<&FillLease> {
        self.fill_leases()?.get(key)
    }

    /// As [`Self::fill_lease`], for changes. Its terms must stay.
    pub fn fill_lease_mut(&mut self, key: &[u8]) -> Option<&mut FillLease> {
        self.fill_leases_mut()?.get_mut(key)
    }

    /// Opens a lease, which replaces the last one of the key. A key above [`LEASED_KEY_BYTES_MAX`] gets none.
    /// `bytes_max` is [`Keyspace::fill_leases_bytes_max`].
    pub fn open_fill_lease(
        &mut self,
        key: &[u8],
        terms: LeaseTerms,
        bytes_max: usize,
    ) -> Option<&mut FillLease> {
        if key.len() > LEASED_KEY_BYTES_MAX {
            return None;
        }
        let bytes_max = bytes_max / self.shard_map.database_shards().len();
        Some(self.observers_mut().fill_leases.get_or_insert_default().open(key, terms, bytes_max))
    }

    /// Ends a lease whose holder has returned its token.
    pub fn close_fill_lease(&mut self, key: &[u8]) {
        if let Some(table) = self.fill_leases_mut() {
            table.close(key);
            self.observers_mut().wake_blocked(key);
        }
    }

    /// Records that a client deletes a key, which revokes its lease. The key usually is missing during a fill, so there
    /// is no change that observers could see.
    pub fn record_deletion(&mut self, key: &Key<'_>, now_ms: u64) {
        if self.fill_leases_mut().is_some_and(|table| table.end(key.bytes)) {
            self.observers_mut().wake_blocked(key.bytes);
        }
        // A key expires a little later on a replica. A failover must not bring it back in that time.
        let has_log = self.observers.as_ref().is_some_and(|observers| observers.log.is_some());
        if has_log && self.peek_unexpired(key, now_ms).is_none() {
            self.log_whole_key(key);
        }
    }

    /// Revokes the leases of the keys that `matches` accepts, as their deletion would.
    pub fn revoke_fill_leases(&mut self, matches: impl Fn(&[u8]) -> bool) {
        let Some(table) = self.fill_leases_mut() else { return };
        let keys = table.keys_where(matches);
        for key in &keys {
            table.end(key);
        }
        for key in &keys {
            self.observers_mut().wake_blocked(key);
        }
    }

    /// Makes the present leases refuse a value with this tag.
    pub fn revoke_tagged_fills(&mut self, tag: &[u8]) {
        let hash = self.shard_map.hash(tag);
        if let Some(table) = self.fill_leases_mut() {
            table.record_purged_tag(hash);
        }
    }

    /// Whether a tag may have been purged since a lease of this database was opened.
    pub fn is_purged_since(&self, lease: &FillLease, tag: &[u8]) -> bool {
        self.fill_leases().is_none_or(|table| table.is_purged_since(lease, self.shard_map.hash(tag)))
    }

    /// Removes some of the leases that no longer matter, and the table with its last one. Returns whether there may be
    /// more.
    pub(crate) fn forget_fill_leases_slice(&mut self, now_ms: u64) -> bool {
        let Some(table) = self.fill_leases_mut() else { return false };
        let has_more = table.forget_slice(now_ms);
        if table.is_empty() {
            self.observers_mut().fill_leases = None;
            self.release_idle_observers();
        }
        has_more
    }
}

impl Keyspace {
    /// Memory for the leases of one database.
    pub fn fill_leases_bytes_max(&self) -> usize {
        match self.limit_bytes() {
            0 => LEASES_BYTES_MAX,
            limit_bytes => LEASES_BYTES_MAX.min((limit_bytes / MAXMEMORY_PARTS) as usize),
        }
    }

    /// Forgets the leases of slots that leave this node. A slot may return, and this node does not see the deletions in
    /// between.
    pub fn forget_fill_leases(&self, is_lost: impl Fn(Slot) -> bool) {
        for number in 0..self.shards() {
            if let Some(table) = self.lock(number).existing_db_mut(MIGRATION_DB).and_then(Db::fill_leases_mut)
            {
                let shard_map = self.shard_map().of_shard(number);
                for key in table.keys_where(|key| is_lost(shard_map.slot_of(key))) {
                    table.remove(&key);
                }
            }
        }
    }
}
