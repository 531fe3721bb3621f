//! Carries stubs over a restart, so that the next process reads no values.
//!
//! The snapshot of a shutdown has them as auxiliary fields, which Redis ignores. The first section has the ring's checkpoint, and the
//! dictionaries (`compression/snapshot.rs`). The checkpoint matches only until a later process writes to the file, and each
//! read still verifies its hash.

use std::sync::Arc;

use super::stub::{ColdValue, CompressedHead, Stub, as_stub};
use crate::compression::codec::Dictionary;
use crate::compression::snapshot::RestoredDictionary;
use crate::compression::values::DICTIONARIES_MAX;
use crate::entry::INLINE_KEY_MAX;
use crate::keyspace::Keyspace;
use larder_flash::Rebase;

/// The auxiliary field with the checkpoint.
const CHECKPOINT_FIELD: &str = "larder-flash";

impl Keyspace {
    /// Whether the tier is closed, so that a snapshot has stubs and reads no values.
    pub fn is_flash_closed(&self) -> bool {
        self.flash.get().is_some_and(|tier| tier.checkpoint.get().is_some())
    }

    /// The name and value of the auxiliary field that the stubs of a closed tier need.
    pub fn flash_field(&self) -> Option<(&'static str, &[u8])> {
        let checkpoint = self.flash.get()?.checkpoint.get()?.as_ref()?;
        Some((CHECKPOINT_FIELD, checkpoint.as_bytes()))
    }

    /// The dictionaries that the stubs of a closed tier need. The caller must hold no lock.
    pub(crate) fn dictionaries_of_stubs(&self) -> Vec<Arc<Dictionary>> {
        if self.flash_field().is_none() {
            return Vec::new();
        }
        let mut dictionaries: [Option<Arc<Dictionary>>; DICTIONARIES_MAX] = Default::default();
        for shard in 0..self.shards() {
            for (_, db) in self.lock(shard).dbs() {
                for (number, place) in (0..).zip(&mut dictionaries).filter(|(_, place)| place.is_none()) {
                    *place = db.table.stubs.dictionaries.dictionary(number).cloned();
                }
            }
        }
        dictionaries.into_iter().flatten().collect()
    }
}

/// Translates the stubs of a snapshot into those of this process.
#[derive(Debug, Default)]
pub struct StubLoader {
    rebase: Option<Rebase>,
    /// By their numbers in the snapshot.
    dictionaries: [Option<Arc<Dictionary>>; DICTIONARIES_MAX],
}

impl StubLoader {
    /// Takes an auxiliary field of the snapshot, if it is that of [`Keyspace::flash_field`]. The caller must hold no lock.
    pub fn add_field(&mut self, keyspace: &Keyspace, name: &[u8], value: &[u8]) {
        let Some(tier) = keyspace.flash.get() else { return };
        if name == CHECKPOINT_FIELD.as_bytes() {
            self.rebase = tier.flash.start(str::from_utf8(value).ok());
        }
    }

    /// Keeps a dictionary of the snapshot for the stubs that follow.
    pub fn add_dictionary(&mut self, restored: RestoredDictionary) {
        if let Some(place) = self.dictionaries.get_mut(usize::from(restored.saved_number)) {
            *place = Some(restored.dictionary);
        }
    }

    /// The value for which a key of the snapshot has this stub.
    ///
    /// # Errors
    /// The reason why this process cannot read the record, as the log names such keys.
    pub fn value(&self, keyspace: &Keyspace, key: &[u8], payload: &[u8]) -> Result<ColdValue, &'static str> {
        let tier = keyspace.flash.get().ok_or("on a flash tier, but flash-size is not set")?;
        let stub = as_stub(payload).filter(|_| key.len() <= INLINE_KEY_MAX).map(Stub::decode);
        let stub = stub.ok_or("invalid value")?;
        let rebase = self.rebase.ok_or("on a flash file that is missing or was written since")?;
        let location = rebase.apply(stub.location).filter(|location| location.position >= tier.flash.floor());
        let location = location.ok_or("no room within the flash file")?;
        let mut value =
            ColdValue { stub: Stub { location, compressed: None }, dictionary: None, tier: Arc::clone(tier) };
        if let Some(compressed) = stub.compressed {
            let dictionary = self.dictionaries[usize::from(compressed.dictionary)].clone();
            let dictionary = dictionary.ok_or("on the flash tier without their dictionary")?;
            value.stub.compressed = Some(CompressedHead { dictionary: dictionary.number, ..compressed });
            value.dictionary = Some(dictionary);
        }
        Ok(value)
    }
}
