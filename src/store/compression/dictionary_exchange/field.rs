//! The form in which a dictionary leaves its process: in a restart file, or in an offer.
//!
//! ```text
//! 0      the number of the dictionary
//! 1–8    the plain bytes of the keyspace if the next process may compress with it, and else 0
//! 9–16   the checksum of the rules under which it was trained, or another number if it is tainted
//! 17–24  the memory of one thread's contexts
//! 25–    its content
//! ```
//! All numbers are little-endian.

use crate::compression::codec::Encoder;
use crate::compression::shared::SharedState;
use crate::compression::training::DICTIONARY_BYTES;
use crate::keyspace::Keyspace;

/// Most memory that a field may claim for the contexts of one thread.
const CONTEXT_BYTES_MAX: usize = 1 << 20;

/// A dictionary outside of its process; see the module.
#[derive(Clone, Copy, Default)]
pub(super) struct DictionaryField<'a> {
    pub(super) number: u8,
    pub(super) plain_bytes: u64,
    pub(super) rules_checksum: u64,
    pub(super) context_bytes: u64,
    pub(super) content: &'a [u8],
}

impl<'a> DictionaryField<'a> {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.number];
        for number in [self.plain_bytes, self.rules_checksum, self.context_bytes] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(self.content);
        bytes
    }

    /// `None` if the length is wrong. Zstandard checks the content when it loads it.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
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

impl Keyspace {
    /// The field of the current dictionary.
    pub(super) fn field_of<'a>(
        &self,
        state: &SharedState,
        encoder: &'a Encoder,
    ) -> DictionaryField<'a> {
        DictionaryField {
            number: encoder.dictionary.number,
            plain_bytes: 0,
            rules_checksum: state.rules_checksum ^ u64::from(state.is_tainted),
            context_bytes: (encoder.context_bytes / self.context_count()) as u64,
            content: &encoder.dictionary.content,
        }
    }

    /// The memory of all threads' contexts for the dictionary of a field.
    pub(super) fn context_bytes_for(&self, field: DictionaryField<'_>) -> usize {
        field.context_bytes.min(CONTEXT_BYTES_MAX as u64) as usize * self.context_count()
    }
}
