//! Carries dictionaries and compressed values over a restart, in the restart file. The load copies
//! the stored bytes, so the same keys fit again.
//!
//! A value is the payload of its entry (`values.rs`), always with its content. Each dictionary is
//! an auxiliary field:
//!
//! ```text
//! 0      the number of the dictionary
//! 1–8    the plain bytes of the keyspace if the next process may compress with it, and else 0
//! 9–16   the checksum of the rules under which it was trained, or another number if it is tainted
//! 17–24  the memory of the threads' contexts
//! 25–    its content
//! ```
//! All numbers are little-endian.

use std::sync::{Arc, Weak};

use tracing::info;

use super::codec::{BLOCK_HEADER_BYTES, Dictionary, Encoder};
use super::status::Mode;
use super::training::DICTIONARY_BYTES;
pub use super::values::Dictionaries;
use super::values::{DetachedValue, Head};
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

impl Dictionaries {
    /// The value for which the file has this payload; `None` if that is invalid, or its dictionary
    /// is missing.
    pub fn value<'a>(&'a self, payload: &'a [u8]) -> Option<DetachedValue<'a>> {
        if payload.len() < BLOCK_HEADER_BYTES {
            return None;
        }
        let (head, content) = Head::decode(payload);
        let dictionary = self
            .get(head.dictionary)
            .filter(|_| !head.is_object && content.len() <= head.plain_bytes)?;
        Some(DetachedValue {
            head: Head {
                dictionary: dictionary.number,
                ..head
            },
            content,
            dictionary,
        })
    }

    /// Loads the value of a [`DICTIONARY_FIELD`], unless it is known. Without a `keyspace`, its
    /// values can only be expanded. The caller must hold no lock.
    pub fn add(&mut self, value: &[u8], keyspace: Option<&Keyspace>) {
        let Some(field) = Field::decode(value) else {
            return;
        };
        let Some(place @ None) = self.0.get_mut(usize::from(field.number)) else {
            return;
        };
        *place = match keyspace {
            Some(keyspace) => keyspace.restore_dictionary(field),
            None => Encoder::new(field.content, field.number, &Arc::default(), 0)
                .map(|encoder| encoder.dictionary),
        };
    }
}

impl Keyspace {
    /// All dictionaries, and the value of a [`DICTIONARY_FIELD`] for each. They have pieces of
    /// deleted values, so they are only for this server's next process. The caller must hold no
    /// lock.
    pub fn saved_dictionaries(&self) -> (Dictionaries, Vec<Vec<u8>>) {
        // The values of a later dictionary would be saved plain, so a training that is under way
        // ends first.
        let _turn = self.compression.turn.lock();
        let plain_bytes = self.plain_bytes();
        let state = self.compression.state.lock();
        let dictionaries = Dictionaries(state.dictionaries.each_ref().map(Weak::upgrade));
        let current = state
            .setting
            .encoder
            .as_deref()
            .filter(|_| state.mode != Mode::Always);
        let mut fields = Vec::new();
        for dictionary in dictionaries.0.iter().flatten() {
            let mut field = Field {
                number: dictionary.number,
                content: &dictionary.content,
                ..Field::default()
            };
            if let Some(encoder) =
                current.filter(|encoder| encoder.dictionary.number == field.number)
            {
                field.plain_bytes = plain_bytes;
                field.rules_checksum = state.rules_checksum ^ u64::from(state.is_tainted);
                field.context_bytes = encoder.context_bytes as u64;
            }
            fields.push(field.encode());
        }
        (dictionaries, fields)
    }

    /// Loads a dictionary, which becomes the current one if it was that before. `None` if it is
    /// invalid, or the keyspace already has the maximum number of dictionaries.
    fn restore_dictionary(&self, field: Field<'_>) -> Option<Arc<Dictionary>> {
        let mut state = self.compression.state.lock();
        let context_bytes = field
            .context_bytes
            .min((CONTEXT_BYTES_MAX * self.context_count()) as u64);
        let encoder = self
            .compression
            .load(&mut state, field.content, context_bytes as usize)?;
        let dictionary = Arc::clone(&encoder.dictionary);
        if field.plain_bytes > 0
            && state.setting.encoder.is_none()
            && matches!(state.mode, Mode::Auto | Mode::Yes)
        {
            let now_ms = state.now_ms;
            state.needed_since_ms = (!self.is_roomy(field.plain_bytes)).then_some(now_ms);
            self.adopt(&mut state, encoder);
            state.schedule.resume(now_ms);
            state.restored_checksum = Some(field.rules_checksum);
            drop(state);
            self.visit_all_shards();
            info!("compression goes on with the dictionary of the restart file");
        }
        Some(dictionary)
    }

    /// Ends the load of a restart file. A sweep converts the values of older dictionaries, and
    /// other rules cause a training.
    pub fn end_restore(&self) {
        let mut state = self.compression.state.lock();
        let Some(checksum) = state.restored_checksum.take() else {
            return;
        };
        if checksum != state.rules_checksum {
            state.taint();
        }
        self.renew_setting(&mut state);
    }
}
