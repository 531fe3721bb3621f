//! The mode and the current dictionary of a keyspace.
//!
//! Each shard has a copy of the [`Setting`], which it renews under its own lock. The lock of the
//! state comes after those of the shards, and the turn to train before them.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use tracing::warn;

use super::codec::{Dictionary, DictionaryName, Encoder, Meter};
use super::compressor::Setting;
use super::schedule::{Outcome, Schedule};
use super::status::Mode;
use super::values::DICTIONARIES_MAX;
use crate::shard_set::AtomicShardSet;
use crate::value::compressed::CompressedTotals;
use larder_base::crc64::continue_crc64;
use larder_base::lock::Mutex;
use larder_cache_policy::prefix_rules::lookup::RuleSet;

/// The compression of a keyspace; see the module.
#[derive(Debug, Default)]
pub(crate) struct Compression {
    /// That of the state's setting.
    pub(super) version: AtomicU64,
    /// The name of the current dictionary; 0 for none.
    pub(super) name: AtomicU64,
    /// The shards whose sweep has work. All enter with a new dictionary, and each leaves only under
    /// its lock.
    pub(super) sweeping: AtomicShardSet,
    /// Whether the cache has become full, and has not had much free memory since. Writers then wait
    /// for no training and no sweep.
    pub(super) is_evicting: AtomicBool,
    /// Whether the mode is [`Mode::Auto`], and the room is not needed.
    pub(super) is_dormant: AtomicBool,
    /// Whether the edited hashes were too few to avoid a refusal. Each tick clears it.
    pub(super) is_exhausted: AtomicBool,
    /// What is left of the excess that a lower limit or one request has caused. The sweep has time
    /// for it, because it does not grow.
    pub(super) sudden_bytes: AtomicI64,
    /// Whether a dictionary has passed its [greatest age](super::lifetime).
    pub(super) has_expired: AtomicBool,
    /// Whether the thread "larder-train" runs.
    pub(super) has_trainer: AtomicBool,
    /// Held during a training.
    pub(super) turn: Mutex<()>,
    pub(super) meter: Arc<Meter>,
    /// The part of the keyspace's used memory that the dictionaries have.
    pub(super) published_bytes: AtomicU64,
    pub(super) state: Mutex<SharedState>,
}

#[derive(Debug, Default)]
pub(super) struct SharedState {
    pub(super) mode: Mode,
    pub(super) setting: Setting,
    pub(super) schedule: Schedule,
    /// The dictionaries by their numbers.
    pub(super) dictionaries: [Weak<Dictionary>; DICTIONARIES_MAX],
    /// Grows when a sample that is being drawn may have values which must not get into a
    /// dictionary.
    pub(super) epoch: u64,
    /// The current dictionary may have such values, so the next one replaces it whatever its gain.
    pub(super) is_tainted: bool,
    /// Whether the current dictionary has saved more than its size at some time.
    pub(super) had_many_values: bool,
    /// Changes with the keys that have `COMPRESS no`; 0 without such a rule.
    pub(super) rules_checksum: u64,
    /// The same for the dictionary of a restart file, during its load.
    pub(super) restored_checksum: Option<u64>,
    /// The Unix time at which a flush has dropped the dictionary, until a training brings another
    /// one. Other nodes may be flushed a little later. Until then, their dictionaries and the
    /// copies of their keys have values that must not stay in a dictionary here.
    pub(super) flushed_ms: Option<u64>,
    /// In [`Mode::Always`], the ticks for which the dictionary stays.
    pub(super) steady_ticks: u32,
    /// The compressed values of all shards.
    pub(super) totals: CompressedTotals,
    /// See [`CompressionStats::lacking_bytes`](super::CompressionStats::lacking_bytes).
    pub(super) lacking_bytes: usize,
    /// The Unix time since which the room is needed, if it is.
    pub(super) needed_since_ms: Option<u64>,
    pub(super) trainings: u64,
    pub(super) failed_trainings: u64,
    /// Unix time of the last tick.
    pub(super) now_ms: u64,
}

impl SharedState {
    /// The number of dictionaries that exist.
    pub(super) fn dictionary_count(&self) -> usize {
        let dictionaries = self.dictionaries.iter();
        dictionaries
            .filter(|known| known.strong_count() > 0)
            .count()
    }

    /// Whether [`Mode::Always`] may change its dictionary. The next process needs numbers for those
    /// of its restart file, beside its own.
    pub(super) fn has_numbers_for_test(&self) -> bool {
        self.dictionary_count() < DICTIONARIES_MAX / 2 || self.setting.encoder.is_none()
    }

    /// Asks for another dictionary, because the present one and its sample may have pieces of
    /// exempt values.
    pub(super) fn taint(&mut self) {
        self.epoch += 1;
        self.is_tainted = self.setting.encoder.is_some();
        self.schedule = Schedule::default();
    }

    pub(super) fn count_failure(&mut self, reason: &dyn std::fmt::Display) {
        self.failed_trainings += 1;
        let effect = if self.setting.encoder.is_some() {
            "keep their dictionary"
        } else {
            "stay plain"
        };
        warn!(
            "cannot train a dictionary for compression: {reason}; values {effect} until a later attempt"
        );
    }

    /// Ends a training that cannot run to its end, so that writers do not wait for it.
    pub(super) fn abandon_training(&mut self, reason: &dyn std::fmt::Display) {
        self.count_failure(reason);
        self.schedule.finish(Outcome::Rejected, self.now_ms);
    }
}

/// The part of a shard in the compression of its keyspace.
#[derive(Debug, Default)]
pub(crate) struct ShardCompression {
    pub(crate) setting: Setting,
    /// The compressed values that the keyspace's totals contain.
    pub(super) published: CompressedTotals,
    pub(super) published_lacking_bytes: usize,
}

impl Compression {
    /// The memory of the dictionaries that counts as used.
    pub(crate) fn bytes(&self) -> u64 {
        self.published_bytes.load(Ordering::Relaxed)
    }

    /// Whether a sweep has work.
    #[inline]
    pub(crate) fn is_sweeping(&self) -> bool {
        !self.sweeping.load().is_empty()
    }

    /// Whether a training or a sweep is under way, which may free memory soon.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        // The sweep begins before the training ends, so this order misses neither.
        self.has_trainer.load(Ordering::Acquire) || self.turn.is_locked() || self.is_sweeping()
    }

    /// Whether writes must sweep, or exceed the limit a little, in place of an eviction.
    #[inline]
    pub(crate) fn spares_keys(&self) -> bool {
        !self.is_evicting.load(Ordering::Relaxed) && self.has_work()
    }

    /// Changes when a dictionary comes or goes, and again at the end of its sweep. The sizes of
    /// entries change in between.
    pub(crate) fn generation(&self) -> u64 {
        let setting = &self.state.lock().setting;
        if setting.is_active && setting.is_watching {
            2 * setting.version + u64::from(self.is_sweeping())
        } else {
            0
        }
    }

    pub(super) fn change_setting(
        &self,
        state: &mut SharedState,
        is_watching: bool,
        encoder: Option<Arc<Encoder>>,
    ) {
        let version = state.setting.version + 1;
        let is_on_demand = state.mode == Mode::Auto;
        let is_active = !is_on_demand || state.needed_since_ms.is_some();
        self.is_dormant.store(!is_active, Ordering::Relaxed);
        let name = encoder.as_ref().map(|encoder| encoder.dictionary.name);
        self.name
            .store(name.map_or(0, |name| name.0.get()), Ordering::Relaxed);

        state.setting = Setting {
            version,
            is_watching,
            is_active,
            is_on_demand,
            encoder,
            takes_all: state.mode == Mode::Always,
        };
        self.version.store(version, Ordering::Release);
    }

    /// Returns to the state before the first training.
    pub(super) fn reset(&self, state: &mut SharedState) {
        state.epoch += 1;
        state.is_tainted = false;
        state.schedule = Schedule::default();
        state.needed_since_ms = None;
        self.change_setting(state, false, None);
    }

    /// Loads a dictionary under a free number. `None` if it is invalid, or the keyspace already has
    /// the maximum number of them.
    pub(super) fn load(
        &self,
        state: &mut SharedState,
        content: &[u8],
        context_bytes: usize,
    ) -> Option<Encoder> {
        // An older dictionary may come back from another node, and a name must stand for only one.
        let name = DictionaryName::of(content);
        let mut known = state.dictionaries.iter().filter_map(Weak::upgrade);
        if let Some(dictionary) = known.find(|dictionary| dictionary.name == name) {
            return Encoder::for_dictionary(dictionary, context_bytes);
        }

        let number = state
            .dictionaries
            .iter()
            .position(|dictionary| dictionary.strong_count() == 0)?;
        let encoder = Encoder::new(content, number as u8, &self.meter, context_bytes)?;
        state.dictionaries[number] = Arc::downgrade(&encoder.dictionary);
        Some(encoder)
    }

    /// Follows a change of the rules, which the databases have already. Keys with a new
    /// `COMPRESS no` may be in the dictionary.
    pub(crate) fn follow_rules(&self, rules: &RuleSet) {
        let exempt: Vec<_> = rules
            .all()
            .iter()
            .filter(|rule| rule.options.is_plain)
            .collect();
        let mut checksum = 0;
        for rule in rules.all() {
            // Only a rule below one with `COMPRESS no` takes keys away from it.
            if exempt
                .iter()
                .any(|outer| rule.scope.prefix.starts_with(&outer.scope.prefix))
            {
                let line = format!("{} {}\n", rule.scope, rule.options.is_plain);
                checksum = continue_crc64(checksum, line.as_bytes());
            }
        }
        let mut state = self.state.lock();
        if state.rules_checksum != checksum {
            state.rules_checksum = checksum;
            state.taint();
        }
    }
}
