//! Carries stubs and their dictionaries over a restart, so that the next process reads no values.
//!
//! The snapshot of a shutdown has them as auxiliary fields, which Redis ignores. The first section has the ring's checkpoint and the
//! dictionaries. The checkpoint matches only until a later process writes to the file, and each read still verifies its hash.

use std::sync::Arc;

use super::stub::{ColdValue, FrameHead, Stub, as_stub};
use crate::compression::codec::Dictionary;
use crate::compression::frames::DICTIONARIES_MAX;
use crate::entry::INLINE_KEY_MAX;
use crate::keyspace::Keyspace;
use larder_flash::Rebase;

/// The auxiliary field with the checkpoint.
const CHECKPOINT_FIELD: &str = "larder-flash";
/// The auxiliary field with a dictionary: its number, 1 if it is the current one and else 0, and its content.
const DICTIONARY_FIELD: &str = "larder-flash-dictionary";

impl Keyspace {
    /// Whether the tier is closed, so that a snapshot has stubs and reads no values.
    pub fn is_flash_closed(&self) -> bool {
        self.flash.get().is_some_and(|tier| tier.checkpoint.get().is_some())
    }

    /// The names and values of the auxiliary fields that the stubs of a closed tier need. The caller must hold no lock.
    pub fn flash_fields(&self) -> Vec<(&'static str, Vec<u8>)> {
        let Some(checkpoint) = self.flash.get().and_then(|tier| tier.checkpoint.get()?.as_ref()) else {
            return Vec::new();
        };
        let mut dictionaries: [Option<Vec<u8>>; DICTIONARIES_MAX] = Default::default();
        for shard in 0..self.shards() {
            for (_, db) in self.lock(shard).dbs() {
                let current = db.compressor.encoder().map(|encoder| encoder.dictionary.number);
                for (number, field) in (0..).zip(&mut dictionaries).filter(|(_, field)| field.is_none()) {
                    let held = db.table.stubs.dictionaries.dictionary(number);
                    let content = held.and_then(|dictionary| dictionary.content.as_deref());
                    let head = [number, u8::from(current == Some(number))];
                    *field = content.map(|content| [&head[..], content].concat());
                }
            }
        }
        let mut fields = vec![(CHECKPOINT_FIELD, checkpoint.as_bytes().to_vec())];
        fields.extend(dictionaries.into_iter().flatten().map(|field| (DICTIONARY_FIELD, field)));
        fields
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
    /// Takes an auxiliary field of the snapshot, if it is one of [`Keyspace::flash_fields`]. The caller must hold no lock.
    pub fn add_field(&mut self, keyspace: &Keyspace, name: &[u8], value: &[u8]) {
        let Some(tier) = keyspace.flash.get() else { return };
        if name == CHECKPOINT_FIELD.as_bytes() {
            self.rebase = tier.flash.start(str::from_utf8(value).ok());
        } else if name == DICTIONARY_FIELD.as_bytes()
            && self.rebase.is_some()
            && let [number, is_current, content @ ..] = value
            && let Some(place) = self.dictionaries.get_mut(usize::from(*number))
        {
            *place = keyspace.restore_dictionary(content, *is_current == 1);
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
            ColdValue { stub: Stub { location, frame: None }, dictionary: None, tier: Arc::clone(tier) };
        if let Some(frame) = stub.frame {
            let dictionary = self.dictionaries[usize::from(frame.dictionary)].clone();
            let dictionary = dictionary.ok_or("on the flash tier without their dictionary")?;
            value.stub.frame = Some(FrameHead { dictionary: dictionary.number, ..frame });
            value.dictionary = Some(dictionary);
        }
        Ok(value)
    }
}
