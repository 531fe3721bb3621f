//! Carries stubs over a restart, so that the next process reads no values.
//!
//! The restart file has them as auxiliary fields. The first section has the ring's checkpoint, and the
//! dictionaries (`compression/snapshot.rs`). The checkpoint matches only until a later process writes to the file, and each
//! read still verifies its hash.

use std::sync::Arc;

use super::stub::{ColdValue, Stub, as_stub};
use crate::compression::snapshot::Dictionaries;
use crate::compression::values::Head;
use crate::entry::INLINE_KEY_MAX;
use crate::keyspace::Keyspace;
use larder_flash::Rebase;

/// The auxiliary field with the checkpoint.
pub const CHECKPOINT_FIELD: &str = "larder-flash";

impl Keyspace {
    /// Whether the tier is closed, so that a snapshot has stubs and reads no values.
    pub fn is_flash_closed(&self) -> bool {
        self.flash.get().is_some_and(|tier| tier.checkpoint.get().is_some())
    }

    /// Whether the stubs of a restart file with this checkpoint can be loaded.
    pub fn can_resume_flash(&self, checkpoint: &[u8]) -> bool {
        self.flash
            .get()
            .zip(str::from_utf8(checkpoint).ok())
            .is_some_and(|(tier, text)| tier.flash.matches(text))
    }

    /// The name and value of the auxiliary field that the stubs of a closed tier need.
    pub fn flash_field(&self) -> Option<(&'static str, &[u8])> {
        let checkpoint = self.flash.get()?.checkpoint.get()?.as_ref()?;
        Some((CHECKPOINT_FIELD, checkpoint.as_bytes()))
    }
}

/// Translates the stubs of a snapshot into those of this process.
#[derive(Debug, Default)]
pub struct StubLoader {
    rebase: Option<Rebase>,
}

impl StubLoader {
    /// Takes an auxiliary field of the snapshot, if it is that of [`Keyspace::flash_field`]. The caller must hold no lock.
    pub fn add_field(&mut self, keyspace: &Keyspace, name: &[u8], value: &[u8]) {
        let Some(tier) = keyspace.flash.get() else { return };
        if name == CHECKPOINT_FIELD.as_bytes() {
            self.rebase = tier.flash.start(str::from_utf8(value).ok());
        }
    }

    /// The value for which a key of the snapshot has this stub.
    ///
    /// # Errors
    /// The reason why this process cannot read the record, as the log names such keys.
    pub fn value(
        &self,
        keyspace: &Keyspace,
        dictionaries: &Dictionaries,
        key: &[u8],
        payload: &[u8],
    ) -> Result<ColdValue, &'static str> {
        let tier = keyspace.flash.get().ok_or("on a flash tier, but flash-size is not set")?;
        let stub = as_stub(payload).filter(|_| key.len() <= INLINE_KEY_MAX).map(Stub::decode);
        let stub = stub.ok_or("invalid value")?;
        let rebase = self.rebase.ok_or("on a flash file that is missing or was written since")?;
        let location = rebase.apply(stub.location).filter(|location| location.position >= tier.flash.floor());
        let location = location.ok_or("no room within the flash file")?;
        let mut value =
            ColdValue { stub: Stub { location, compressed: None }, dictionary: None, tier: Arc::clone(tier) };
        if let Some(compressed) = stub.compressed {
            let dictionary = dictionaries.get(compressed.dictionary).cloned();
            let dictionary = dictionary.ok_or("on the flash tier without their dictionary")?;
            value.stub.compressed = Some(Head { dictionary: dictionary.number, ..compressed });
            value.dictionary = Some(dictionary);
        }
        Ok(ColdValue { stub: value.stub_across_restart(), ..value })
    }
}
