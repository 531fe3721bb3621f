//! The nodes of a cluster converge on one dictionary, so that they can exchange stored bytes.
//!
//! Each node offers its dictionary to those of its replicas that have another one. The receiver
//! tests both on a sample of its own values, and takes the better one. Between two that are about
//! as good, the higher name wins, so that both nodes choose the same. This needs no consensus.
//!
//! A node whose values differ much keeps its own dictionary, and its values travel plain. Nodes do
//! not keep replacing each other's dictionaries: a trained one must gain twice as much as an
//! offered one may lose.
//!
//! No node keeps a foreign dictionary that it does not take, and it tests one at a time.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::info;

use super::field::DictionaryField;
use crate::compression::codec::{Dictionary, DictionaryName, Encoder};
use crate::compression::control::GAIN_MIN;
use crate::compression::lifetime::{AGE_MAX_MS, age_ms};
use crate::compression::shared::SharedState;
use crate::compression::status::Mode;
use crate::keyspace::Keyspace;

/// Two dictionaries are about as good if their values differ by less than this part.
const TOLERANCE: f64 = GAIN_MIN / 2.0;
/// In [`Mode::Always`], the ticks for which a node keeps its dictionary after an offer. Tests then
/// have times with one dictionary, and times with several.
const STEADY_TICKS: u32 = 20;

/// An offer that has passed the checks which need no sample.
struct Offer {
    content: Box<[u8]>,
    context_bytes: usize,
    /// The state of the keyspace at that time; see [`SharedState::epoch`].
    epoch: u64,
    present: Option<Arc<Encoder>>,
}

impl Keyspace {
    /// The name of the current dictionary. It takes no lock.
    #[inline]
    pub fn dictionary_name(&self) -> Option<DictionaryName> {
        NonZeroU64::new(self.compression.name.load(Ordering::Relaxed)).map(DictionaryName)
    }

    /// The current dictionary. Its holder keeps it in memory.
    pub fn dictionary(&self) -> Option<Arc<Dictionary>> {
        let state = self.compression.state.lock();
        Some(Arc::clone(&state.setting.encoder.as_ref()?.dictionary))
    }

    /// The current dictionary, as [`Self::consider_offer`] takes it. It has pieces of values, so it
    /// is only for members of the cluster.
    pub fn make_offer(&self) -> Option<Vec<u8>> {
        let mut state = self.compression.state.lock();
        state.steady_ticks = STEADY_TICKS;
        Some(
            self.field_of(&state, state.setting.encoder.as_ref()?)
                .encode(),
        )
    }

    /// Considers the dictionary of another node, in the background if that needs a sample. An offer
    /// is ignored while a training runs, so the other node must repeat it. Returns false if it is
    /// malformed. The caller must hold no lock.
    pub fn consider_offer(self: &Arc<Self>, bytes: &[u8]) -> bool {
        let Some(field) = DictionaryField::decode(bytes) else {
            return false;
        };
        let name = DictionaryName::of(field.content);

        let mut state = self.compression.state.lock();
        state.steady_ticks = STEADY_TICKS;
        if !self.may_take(&state, name, field) {
            return true;
        }
        let offer = Offer {
            content: field.content.into(),
            context_bytes: self.context_bytes_for(field),
            epoch: state.epoch,
            present: state.setting.encoder.clone(),
        };
        let is_test = state.mode == Mode::Always;
        drop(state);

        match &offer.present {
            // A node that has returned empty has no values for a sample. Its own training follows
            // all the same, so a dictionary that does not suit it costs no key.
            None => self.take_offer(&offer),
            Some(present) if is_test && name > present.dictionary.name => self.take_offer(&offer),
            Some(_) if is_test => {}
            Some(_) => {
                self.start_trainer(move |keyspace| {
                    if keyspace.prefers(&offer) {
                        keyspace.take_offer(&offer);
                    }
                });
            }
        }
        true
    }

    /// Whether only its gain may speak against a dictionary.
    fn may_take(
        &self,
        state: &SharedState,
        name: DictionaryName,
        field: DictionaryField<'_>,
    ) -> bool {
        let is_new = self.dictionary_name() != Some(name);
        // Under other rules, it may have pieces of values that are exempt here.
        let is_clean = field.rules_checksum == state.rules_checksum && state.flushed_ms.is_none();
        let is_wanted = match state.mode {
            Mode::No => false,
            Mode::Auto | Mode::Yes => true,
            Mode::Always => state.has_numbers_for_test(),
        };
        let is_young =
            state.mode == Mode::Always || age_ms(field.content, state.now_ms) < AGE_MAX_MS;
        is_new && is_clean && is_wanted && is_young
    }

    /// Tests an offer against the present dictionary. It takes about 20 ms.
    fn prefers(&self, offer: &Offer) -> bool {
        let offered = Encoder::new(&offer.content, 0, &Arc::default(), 0);
        let (Some(offered), Some(present)) = (offered, &offer.present) else {
            return false;
        };

        // Near the tolerance, two nodes may decide differently. The next offer gets a new sample.
        let seed = self.compression.state.lock().now_ms;
        let sample = self.draw_sample(seed);
        let gain = sample.gain(Some(present), &offered);
        let has_higher_name = offered.dictionary.name > present.dictionary.name;
        gain > TOLERANCE || gain > -TOLERANCE && has_higher_name
    }

    /// Makes an offer the current dictionary, unless the keyspace has changed since its checks.
    fn take_offer(&self, offer: &Offer) {
        let compression = &self.compression;
        let mut state = compression.state.lock();
        let present = offer
            .present
            .as_ref()
            .map(|present| present.dictionary.name);
        if state.epoch != offer.epoch || self.dictionary_name() != present {
            return;
        }
        let Some(encoder) = compression.load(&mut state, &offer.content, offer.context_bytes)
        else {
            return;
        };

        if state.mode != Mode::Always {
            let name = encoder.dictionary.name;
            info!("compression takes the dictionary {name} of another node");
        }
        self.adopt(&mut state, encoder);
        drop(state);
        self.visit_all_shards();
    }
}
