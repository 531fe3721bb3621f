//! Carries dictionaries over a restart, as auxiliary fields of the snapshot, which Redis ignores.
//!
//! The next process goes on with the current dictionary, because a new one may be worse by chance, and then not all keys
//! would fit. The records of the flash tier may need older ones, too. The keys in a snapshot are plain and need none.
//!
//! ```text
//! 0      the number of the dictionary
//! 1–8    the plain bytes of the keyspace if the next process may compress with it, and else 0
//! 9–16   the checksum of the rules under which it was trained
//! 17–24  the memory of the threads' contexts
//! 25–    its content
//! ```
//! All numbers are little-endian.

use std::sync::Arc;

use tracing::{info, warn};

use super::codec::Dictionary;
use super::status::Mode;
use super::training::DICTIONARY_BYTES;
use crate::keyspace::Keyspace;

/// The name of each auxiliary field with a dictionary.
pub const DICTIONARY_FIELD: &str = "larder-dictionary";
/// Most memory that a file may claim for the contexts of one thread.
const CONTEXT_BYTES_MAX: usize = 1 << 20;

/// The value of an auxiliary field; see the module.
#[derive(Clone, Copy, Default)]
struct Field<'a> {
    number: u8,
    plain_bytes: u64,
    rules_checksum: u64,
    context_bytes: u64,
    content: &'a [u8],
}

impl<'a> Field<'a> {
    fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.number];
        for number in [self.plain_bytes, self.rules_checksum, self.context_bytes] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(self.content);
        bytes
    }

    /// `None` if the length is wrong. Zstandard checks the content when it loads it.
    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&number, rest) = bytes.split_first()?;
        let (plain_bytes, rest) = rest.split_first_chunk::<8>()?;
        let (rules_checksum, rest) = rest.split_first_chunk::<8>()?;
        let (context_bytes, content) = rest.split_first_chunk::<8>()?;
        (content.len() <= DICTIONARY_BYTES).then_some(Self {
            number,
            plain_bytes: u64::from_le_bytes(*plain_bytes),
            rules_checksum: u64::from_le_bytes(*rules_checksum),
            context_bytes: u64::from_le_bytes(*context_bytes),
            content,
        })
    }
}

/// A dictionary that was loaded from a snapshot.
#[derive(Debug)]
pub struct RestoredDictionary {
    /// The number by which the stubs of the snapshot name it.
    pub(crate) saved_number: u8,
    pub(crate) dictionary: Arc<Dictionary>,
}

impl Keyspace {
    /// The value of a [`DICTIONARY_FIELD`] for the current dictionary, and for each one that the stubs of a closed flash tier
    /// need. They have pieces of deleted values, so they are only for this server's next process. The caller must hold no lock.
    pub fn dictionary_fields(&self) -> Vec<Vec<u8>> {
        let of_stubs = self.dictionaries_of_stubs();
        let mut fields: Vec<_> = of_stubs
            .iter()
            .map(|held| Field { number: held.number, content: &held.content[..], ..Field::default() })
            .collect();
        let plain_bytes = self.plain_bytes();
        let state = self.compression.state.lock();
        // A tainted dictionary, and one for tests, may have pieces of secrets.
        let current =
            state.setting.encoder.as_deref().filter(|_| !state.is_tainted && state.mode != Mode::Always);
        if let Some(encoder) = current {
            let number = encoder.dictionary.number;
            fields.retain(|field| field.number != number);
            fields.push(Field {
                number,
                plain_bytes,
                rules_checksum: state.rules_checksum,
                context_bytes: encoder.context_bytes as u64,
                content: &encoder.dictionary.content[..],
            });
        }
        fields.into_iter().map(Field::encode).collect()
    }

    /// Loads the value of a [`DICTIONARY_FIELD`]. The dictionary becomes the current one if it was that before, the rules with
    /// `COMPRESS no` are the same, and the mode compresses as much data as the snapshot has. `None` if the value is invalid, or
    /// the keyspace already has the maximum number of dictionaries. The caller must hold no lock.
    pub fn restore_dictionary(&self, value: &[u8]) -> Option<RestoredDictionary> {
        let mut state = self.compression.state.lock();
        let loaded = Field::decode(value).and_then(|field| {
            let context_bytes = field.context_bytes.min((CONTEXT_BYTES_MAX * self.context_count()) as u64);
            Some((field, self.compression.load(&mut state, field.content, context_bytes as usize)?))
        });
        let Some((field, encoder)) = loaded else {
            warn!("cannot load a dictionary of the snapshot; compression trains a new one when it needs it");
            return None;
        };
        let dictionary = Arc::clone(&encoder.dictionary);
        if state.setting.encoder.is_none()
            && state.rules_checksum == field.rules_checksum
            && self.may_train_with(&state, field.plain_bytes)
        {
            self.adopt(&mut state, encoder);
            let now_ms = state.now_ms;
            state.schedule.resume(now_ms);
            drop(state);
            self.visit_all_shards();
            info!("compression goes on with the dictionary of the snapshot");
        }
        Some(RestoredDictionary { saved_number: field.number, dictionary })
    }
}
