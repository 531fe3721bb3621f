//! Carries stubs over a restart, so that the next process reads no values.
//!
//! The snapshot of a shutdown has them as auxiliary fields, which Redis ignores. The first section has the ring's checkpoint, and the
//! dictionaries (`compression/snapshot.rs`). The checkpoint matches only until a later process writes to the file, and each
//! read still verifies its hash.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::cold::{ColdRecord, ColdValue};
use super::stub::{Place, Stub};
use crate::compression::codec::Dictionary;
use crate::compression::snapshot::RestoredDictionary;
use crate::compression::values::DICTIONARIES_MAX;
use crate::entry::INLINE_KEY_MAX;
use crate::keyspace::Keyspace;
use larder_flash::{Location, Rebase};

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
            tier.is_resumed.store(self.rebase.is_some(), Ordering::Relaxed);
        }
    }

    /// Keeps a dictionary of the snapshot for the stubs that follow.
    pub fn add_dictionary(&mut self, restored: RestoredDictionary) {
        if let Some(place) = self.dictionaries.get_mut(usize::from(restored.saved_number)) {
            *place = Some(restored.dictionary);
        }
    }

    /// The value for which a key of the snapshot has this stub; `None` if the stub is invalid.
    pub fn value(&self, keyspace: &Keyspace, key: &[u8], payload: &[u8]) -> Option<LoadedStub> {
        let stub = Stub::decode(payload).filter(|_| key.len() <= INLINE_KEY_MAX)?;
        let found = match stub.place {
            Place::Disk(location) => self.on_disk(keyspace, stub, location),
            Place::Memory(_) => return None,
            Place::Lost => Ok(ColdValue::lost(stub.string)),
        };
        Some(LoadedStub {
            loss: found.as_ref().err().copied(),
            value: found.unwrap_or(ColdValue::lost(stub.string)),
        })
    }

    fn on_disk(&self, keyspace: &Keyspace, stub: Stub, saved: Location) -> Result<ColdValue, &'static str> {
        let tier = keyspace.flash.get().ok_or("on a flash tier, but flash-size is not set")?;
        let rebase = self.rebase.ok_or("on a flash file that is missing or was written since")?;
        let location = rebase.apply(saved).filter(|location| location.position >= tier.flash.floor());
        let location = location.ok_or("no room within the flash file")?;
        let mut dictionary = None;
        if let Some(number) = stub.dictionary {
            let restored = self.dictionaries[usize::from(number)].clone();
            dictionary = Some(restored.ok_or("on the flash tier without their dictionary")?);
        }
        Ok(ColdValue {
            string: stub.string,
            dictionary,
            record: ColdRecord::Disk(Arc::clone(tier), location),
        })
    }
}

/// The value of a stub in a snapshot.
#[derive(Debug)]
pub struct LoadedStub {
    pub value: ColdValue,
    /// The reason why this process cannot read a record that the last one had, as the log names such keys. The value is lost then.
    pub loss: Option<&'static str>,
}
