//! Carries dictionaries and compressed values over a restart, in the restart file. The load copies
//! the stored bytes, so the same keys fit again. Each dictionary is an auxiliary field.

use std::sync::{Arc, Weak};

use tracing::info;

use super::field::DictionaryField;
use crate::compression::codec::{Dictionary, Encoder};
use crate::compression::status::Mode;
use crate::compression::values::{DetachedValue, Dictionaries, Head};
use crate::keyspace::Keyspace;

/// The name of each auxiliary field with a dictionary.
pub const DICTIONARY_FIELD: &str = "larder-dictionary";

impl Dictionaries {
    /// The value for which the file has this payload; `None` if that is invalid, or its dictionary
    /// is missing.
    pub fn value<'a>(&'a self, payload: &'a [u8]) -> Option<DetachedValue<'a>> {
        let (head, _) = Head::split_off(payload)?;
        DetachedValue::parse(payload, self.get(head.dictionary)?)
    }

    /// Loads the value of a [`DICTIONARY_FIELD`], unless it is known. Without a `keyspace`, its
    /// values can only be expanded. The caller must hold no lock.
    pub fn add(&mut self, value: &[u8], keyspace: Option<&Keyspace>) {
        let Some(field) = DictionaryField::decode(value) else {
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
    /// All dictionaries, and the value of a [`DICTIONARY_FIELD`] for each. They may have pieces of
    /// deleted values, so they are only for this server's next process, and a few values are saved
    /// plain instead. The caller must hold no lock.
    pub fn saved_dictionaries(&self) -> (Dictionaries, Vec<Vec<u8>>) {
        // The values of a later dictionary would be saved plain, so a training that is under way
        // ends first.
        let _turn = self.compression.turn.lock();
        self.visit_all_shards();
        let plain_bytes = self.plain_bytes();
        let state = self.compression.state.lock();
        if state.has_few_values() && state.mode != Mode::Always {
            return Default::default();
        }

        let dictionaries = Dictionaries(state.dictionaries.each_ref().map(Weak::upgrade));
        let current = state
            .setting
            .encoder
            .as_deref()
            .filter(|_| state.mode != Mode::Always);
        let mut fields = Vec::new();
        for dictionary in dictionaries.0.iter().flatten() {
            let field = match current {
                Some(encoder) if Arc::ptr_eq(&encoder.dictionary, dictionary) => DictionaryField {
                    plain_bytes,
                    ..self.field_of(&state, encoder)
                },
                _ => DictionaryField {
                    number: dictionary.number,
                    content: &dictionary.content,
                    ..DictionaryField::default()
                },
            };
            fields.push(field.encode());
        }
        (dictionaries, fields)
    }

    /// Loads a dictionary, which becomes the current one if it was that before. `None` if it is
    /// invalid, or the keyspace already has the maximum number of dictionaries.
    fn restore_dictionary(&self, field: DictionaryField<'_>) -> Option<Arc<Dictionary>> {
        let mut state = self.compression.state.lock();
        let context_bytes = self.context_bytes_for(field);
        let encoder = self
            .compression
            .load(&mut state, field.content, context_bytes)?;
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
