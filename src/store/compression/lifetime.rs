//! The end of a dictionary. It has pieces of values, so it must not outlive these for long.
//!
//! A trained dictionary ends with the time of its training. So its age holds wherever it goes: in a
//! restart file, and at other nodes.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;

use tracing::info;

use super::shared::SharedState;
use super::status::Mode;
use super::training::DICTIONARY_BYTES;
use crate::keyspace::Keyspace;

/// Half of the day after which an erasure is complete. The sweep has the other half.
pub(super) const AGE_MAX_MS: u64 = 12 * 3_600_000;
/// A younger dictionary outlasts its values, or a busy queue would cause a training whenever it has
/// been empty.
pub(super) const AGE_MIN_MS: u64 = 60_000;

/// Appends the time of its training to a dictionary.
pub(super) fn dated(mut content: Vec<u8>, now_ms: u64) -> Vec<u8> {
    content.extend_from_slice(&now_ms.to_le_bytes());
    content
}

/// A time in the future counts like one in the past. An empty dictionary does not age.
pub(super) fn age_ms(content: &[u8], now_ms: u64) -> u64 {
    let time = content.last_chunk();
    time.map_or(0, |time| now_ms.abs_diff(u64::from_le_bytes(*time)))
}

impl SharedState {
    /// Whether the compressed values save less than a dictionary takes.
    pub(super) fn has_few_values(&self) -> bool {
        self.totals.saved_bytes() < DICTIONARY_BYTES
    }
}

impl Keyspace {
    /// Drops or replaces a dictionary that is too old, or whose values have gone. Each tick calls
    /// it.
    pub(super) fn end_dictionaries(&self) {
        let compression = &self.compression;
        let mut state = compression.state.lock();
        if !matches!(state.mode, Mode::Auto | Mode::Yes) || state.restored_checksum.is_some() {
            return;
        }

        let now_ms = state.now_ms;
        let mut all = state.dictionaries.iter().filter_map(Weak::upgrade);
        let has_expired = all.any(|it| age_ms(&it.content, now_ms) >= AGE_MAX_MS);
        compression.has_expired.store(has_expired, Relaxed);
        state.had_many_values |= !state.has_few_values();

        let current = state.setting.encoder.as_ref();
        let is_over = match current.map(|it| age_ms(&it.dictionary.content, now_ms)) {
            Some(AGE_MAX_MS..) => true,
            Some(AGE_MIN_MS..) => state.had_many_values && state.has_few_values(),
            Some(_) => false,
            // A flush of one database has left the values of the others.
            None => has_expired && state.totals.values > 0,
        };
        if !is_over || state.is_tainted {
            return;
        }

        if state.totals.values > 0 {
            info!("compression replaces its dictionary, which may have pieces of deleted values");
            state.taint();
            state.is_tainted = true;
        } else {
            compression.reset(&mut state);
            drop(state);
            self.visit_all_shards();
        }
    }

    /// Whether the successor of an expired dictionary takes memory for a while, for which no key
    /// should be evicted.
    pub(crate) fn is_renewing_dictionary(&self) -> bool {
        self.compression.has_expired.load(Relaxed) && self.compression.has_work()
    }
}
