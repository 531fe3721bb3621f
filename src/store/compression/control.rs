//! Trains dictionaries in a thread, and brings them to the shards.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::info;

use super::codec::{self, Encoder};
use super::compressor::Setting;
use super::lifetime;
use super::room::EDITED_SHARE;
use super::sample::{Sample, training_bytes};
use super::schedule::{Outcome, Written};
use super::shared::SharedState;
use super::status::{CompressionStats, Estimate, Mode, State};
use super::sweep::Sweeper;
use super::training::{self, VALUES_MIN};
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace, PendingWork};
use crate::shard::Shard;
use crate::value::compressed::{CompressedTotals, Compressible};
use larder_base::clock::thread_cpu_ns;
use larder_base::rng::Rng;
use larder_base::text::human_memory;

/// With less data, a dictionary takes more memory than it saves.
const USED_BYTES_MIN: u64 = 1 << 20;
/// The part of the values' memory that a new dictionary must save, because its sweep takes as long
/// as their writes.
pub(super) const GAIN_MIN: f64 = 0.05;
/// With this gain, a write must sweep only a few times its own size to make room, so even a full
/// cache stops to evict.
const LARGE_GAIN: f64 = 0.25;
/// Time after a flush in which only a write that lacks room starts a training. The other nodes of a
/// cluster are flushed meanwhile.
const FLUSH_PAUSE_MS: u64 = 2_000;
/// Longest wait of a training for a shard.
const SAMPLE_LOCK_WAIT: Duration = Duration::from_millis(100);
/// The contexts of one thread count for each this many shards. That is the default number of shards
/// for a worker.
const SHARDS_PER_CONTEXT: usize = 8;
/// Bytes of a dictionary in [`Mode::Always`].
const TEST_DICTIONARY_BYTES: usize = 1024;

/// A trained dictionary, and its predicted effect.
struct Trained {
    content: Vec<u8>,
    /// The part of the values' memory that it saves.
    gain: f64,
    saved_bytes: f64,
    /// The memory of the threads' contexts, and that of the dictionary with them.
    context_bytes: usize,
    bytes: u64,
}

/// Marks the end of the thread that trains, also after a panic.
struct TrainerGuard(Arc<Keyspace>);

impl Drop for TrainerGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0
                .compression
                .state
                .lock()
                .abandon_training(&"the thread has panicked");
        }
        self.0
            .compression
            .has_trainer
            .store(false, Ordering::Release);
    }
}

impl Keyspace {
    /// Changes the mode. The caller must hold no lock.
    pub fn set_compression(&self, mode: Mode) {
        let mut state = self.compression.state.lock();
        let is_continued = |mode| matches!(mode, Mode::Auto | Mode::Yes);
        let before = std::mem::replace(&mut state.mode, mode);
        if before == mode {
            return;
        }
        if is_continued(before) && is_continued(mode) {
            self.renew_setting(&mut state);
        } else {
            self.compression.reset(&mut state);
        }
        drop(state);
        if mode == Mode::Always {
            self.change_test_dictionary();
        } else {
            self.visit_all_shards();
        }
    }

    /// Drops the dictionaries at a flush of all keys, because they are made of pieces of these.
    /// Those of copies that stay are dropped by the next sweep. The caller holds the locks of all
    /// shards, and calls [`Self::update_shard`] for each.
    pub fn forget_dictionaries(&self) {
        let mut state = self.compression.state.lock();
        if state.mode != Mode::Always {
            state.flushed_ms = Some(state.now_ms);
            self.compression.reset(&mut state);
        }
    }

    /// Starts a training in the background if the schedule has one. Call it from one thread, a few
    /// times per second, with no lock held.
    pub fn tick_compression(self: &Arc<Self>, now_ms: u64) {
        let compression = &self.compression;
        self.publish_dictionary_bytes();
        compression
            .meter
            .hot
            .set_bounds(self.ledger.budget(), self.context_count());
        if !self.ledger.budget().is_nearly_full() {
            compression.is_evicting.store(false, Ordering::Relaxed);
        }
        let mut state = compression.state.lock();
        state.now_ms = now_ms;
        state.steady_ticks = state.steady_ticks.saturating_sub(1);
        let is_test = state.mode == Mode::Always && state.steady_ticks == 0;
        let is_just_flushed = state
            .flushed_ms
            .is_some_and(|flushed_ms| now_ms.abs_diff(flushed_ms) < FLUSH_PAUSE_MS);
        drop(state);

        self.follow_need();
        self.end_dictionaries();
        if is_test {
            self.change_test_dictionary();
        } else if !is_just_flushed && !self.awaits_scheduled_training() && self.needs_training(0) {
            self.start_training();
        }
    }

    /// Whether the schedule has a training now, which has not ended yet. This starts it. The caller
    /// must hold no lock.
    fn awaits_scheduled_training(self: &Arc<Self>) -> bool {
        let state = self.compression.state.lock();
        let is_due =
            self.may_train(&state) && state.schedule.is_due(self.counted_bytes(), state.now_ms);
        drop(state);
        is_due && self.start_training()
    }

    /// Whether a write that is about to be refused must wait for a training. This starts it. The
    /// caller must hold no lock.
    pub fn awaits_training_before_refusal(self: &Arc<Self>) -> bool {
        let state = self.compression.state.lock();
        let is_needed = self.may_train(&state) && self.has_unsampled(&state);
        drop(state);
        is_needed && self.start_training() || self.awaits_scheduled_training()
    }

    /// Whether the last training has missed many of the values. Refused writes bring no further
    /// one.
    fn has_unsampled(&self, state: &SharedState) -> bool {
        let used_bytes = self.counted_bytes();
        let plain_bytes = used_bytes + state.totals.saved_bytes() as u64;
        state.schedule.has_unsampled(plain_bytes, used_bytes)
    }

    /// Whether a write of `wanted_bytes` must be retried later, because it would evict keys that a
    /// new dictionary may save. This starts the training. The caller must hold no lock.
    #[inline]
    pub fn awaits_training(self: &Arc<Self>, wanted_bytes: usize) -> bool {
        self.needs_training(wanted_bytes) && self.start_training()
    }

    /// As [`Self::awaits_training`], for a thread that may wait: it trains itself.
    #[inline]
    pub(crate) fn train_if_needed(&self, wanted_bytes: usize) {
        if self.needs_training(wanted_bytes) {
            let _turn = self.compression.turn.lock();
            // Another thread may have trained while this one waited.
            if self.needs_training(wanted_bytes) {
                self.train();
            }
        }
    }

    /// Whether a training should come before the first eviction, which `wanted_bytes` more would
    /// cause.
    #[inline]
    pub(crate) fn needs_training(&self, wanted_bytes: usize) -> bool {
        !self.compression.is_evicting.load(Ordering::Relaxed)
            && self.is_full_without_dictionary(wanted_bytes)
    }

    #[inline(never)]
    fn is_full_without_dictionary(&self, wanted_bytes: usize) -> bool {
        let compression = &self.compression;
        if self
            .ledger
            .budget()
            .excess()
            .saturating_add_unsigned(wanted_bytes as u64)
            <= 0
        {
            return false;
        }

        self.require_compression();
        let has_sweep = if compression.has_work() {
            Some(compression.is_sweeping())
        } else {
            self.sweep_edits(EDITED_SHARE)
        };
        if has_sweep == Some(true) {
            return false;
        }

        // The cache may have filled since the last maintenance of its shards.
        if !compression.has_trainer.load(Ordering::Acquire)
            && compression.state.lock().setting.is_watching
        {
            self.visit_all_shards();
        }

        let state = compression.state.lock();
        let is_needed = self.may_train(&state)
            && (state.schedule.is_needed(self.counted_bytes())
                || !self.has_keys_to_spare() && self.has_unsampled(&state));
        // `is_evicting` stays set for as long as the cache is full. So it is not set if a shard was
        // locked and could not be checked (`None`): a script there may be editing hashes that a
        // sweep would compress. It is not set either if a sweep has begun since the first check.
        let must_evict = !is_needed && has_sweep.is_some() && !compression.is_sweeping();
        compression.is_evicting.store(must_evict, Ordering::Relaxed);
        is_needed
    }

    /// Whether the mode allows a training with the present amount of data.
    fn may_train(&self, state: &SharedState) -> bool {
        let used_bytes = self.counted_bytes();
        let is_half_full = used_bytes.cast_signed() >= self.ledger.budget().share();
        match state.mode {
            Mode::No | Mode::Always => false,
            _ if state.is_tainted => true,
            Mode::Auto => used_bytes >= USED_BYTES_MIN && (is_half_full || state.setting.is_active),
            Mode::Yes => used_bytes >= USED_BYTES_MIN,
        }
    }

    /// Starts the thread that trains, unless it runs. Returns false if it cannot start.
    fn start_training(self: &Arc<Self>) -> bool {
        let trainings = self.compression.state.lock().trainings;
        self.start_trainer(move |keyspace| {
            // The thread of an import may have trained in between.
            if keyspace.compression.state.lock().trainings == trainings {
                keyspace.train();
            }
        })
    }

    /// Starts the thread that trains with some work, for which it takes the turn. Does nothing if
    /// that thread runs. Returns false if it cannot start.
    pub(super) fn start_trainer(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) + Send + 'static,
    ) -> bool {
        if self.compression.has_trainer.swap(true, Ordering::AcqRel) {
            return true;
        }

        let guard = TrainerGuard(Arc::clone(self));
        let spawned = std::thread::Builder::new()
            .name("larder-train".into())
            .spawn(move || {
                let keyspace = &guard.0;
                let _turn = keyspace.compression.turn.lock();
                work(keyspace);
            });
        if let Err(error) = &spawned {
            self.compression.state.lock().abandon_training(error);
        }
        spawned.is_ok()
    }

    /// Trains a dictionary on the store together with a collection that is not in it yet. The
    /// caller must hold no lock.
    pub(super) fn train_on(&self, collection: &dyn Compressible) {
        let sample = self.sample_of(collection);
        let _turn = self.compression.turn.lock();
        self.train_with_store(sample);
    }

    /// As [`Self::train_on`], in the background. Returns false if the thread cannot start.
    pub(super) fn start_training_on(self: &Arc<Self>, collection: &dyn Compressible) -> bool {
        let sample = self.sample_of(collection);
        self.start_trainer(|keyspace| keyspace.train_with_store(sample))
    }

    fn sample_of(&self, collection: &dyn Compressible) -> Sample {
        let rng = &mut Rng::seeded(collection.element_count() as u64);
        Sample::of_collection(collection, training_bytes(self.limit_bytes()), rng)
    }

    /// The store adds a whole sample of its own. Two halves would give a poor dictionary if it is
    /// empty.
    fn train_with_store(&self, sample: Sample) {
        let bytes = training_bytes(self.limit_bytes());
        self.train_with(|seed| {
            sample.with_store(self, bytes, SAMPLE_LOCK_WAIT, &mut Rng::seeded(seed))
        });
    }

    /// Trains a dictionary on the store. The caller must have the turn, and no other lock.
    fn train(&self) {
        // The mode may have changed since the thread was started.
        let may_train = self.may_train(&self.compression.state.lock());
        if may_train {
            self.train_with(|seed| self.draw_sample(seed));
        }
    }

    /// Trains a dictionary on the sample that `draw` gives for a seed, and adopts it if it is
    /// better.
    fn train_with(&self, draw: impl FnOnce(u64) -> Sample) {
        let compression = &self.compression;
        let state = compression.state.lock();
        if state.mode == Mode::No || state.mode == Mode::Always {
            return;
        }

        let epoch = state.epoch;
        let present = state.setting.encoder.clone();
        let seed = state.trainings;
        let began_ms = state.now_ms;
        drop(state);

        let sampled_bytes = self.counted_bytes().max(USED_BYTES_MIN);
        let began_ns = thread_cpu_ns();
        let trained = self.try_dictionary(present.as_deref(), &draw(seed), began_ms);
        compression
            .meter
            .cpu_ns
            .fetch_add(thread_cpu_ns() - began_ns, Ordering::Relaxed);
        drop(present);

        let mut state = compression.state.lock();
        state.trainings += 1;
        // The sample was drawn without the lock. After a change of the epoch, it may have values
        // that must not get into a dictionary.
        if state.epoch != epoch {
            return;
        }

        let is_first = state.setting.encoder.is_none();
        let mut outcome = Outcome::Rejected;
        match &trained {
            Ok(Some(trained)) => {
                let added_bytes = if is_first { trained.bytes as f64 } else { 0.0 };
                let shrinks = trained.gain >= GAIN_MIN;
                if shrinks {
                    // Unless the dictionary is adopted, it saves less than its own memory.
                    outcome = Outcome::TooFewValues;
                }
                if (shrinks && trained.saved_bytes > added_bytes || state.is_tainted)
                    && let Some(encoder) =
                        compression.load(&mut state, &trained.content, trained.context_bytes)
                {
                    self.adopt(&mut state, encoder);
                    outcome = Outcome::Adopted;
                    if trained.gain >= LARGE_GAIN {
                        compression.is_evicting.store(false, Ordering::Relaxed);
                    }
                }
            }
            Ok(None) => outcome = Outcome::TooFewValues,
            Err(reason) => state.count_failure(reason),
        }

        // A tainted dictionary must be replaced even if the training has brought none, as when all
        // values have become exempt. The sweep then gets an empty one.
        if state.is_tainted {
            match compression.load(&mut state, &[], 0) {
                Some(encoder) => self.adopt(&mut state, encoder),
                None => compression.reset(&mut state),
            }
        }

        if !state.setting.is_watching {
            compression.change_setting(&mut state, true, None);
        }
        let now_ms = state.now_ms;
        state.schedule.finish(outcome, now_ms);
        let plain_bytes = sampled_bytes + state.totals.saved_bytes() as u64;
        state.schedule.set_sampled_bytes(plain_bytes);
        if outcome == Outcome::TooFewValues {
            state.schedule.retry_after_growth(sampled_bytes);
        }

        drop(state);
        self.visit_all_shards();
        if let Ok(Some(trained)) = trained {
            log_result(&trained, is_first, outcome == Outcome::Adopted, seed == 0);
        }
    }

    /// Makes a dictionary the current one. The sweep begins at once, so that no writer evicts
    /// before a busy shard has it.
    pub(super) fn adopt(&self, state: &mut SharedState, encoder: Encoder) {
        state.is_tainted = false;
        state.had_many_values = false;
        state.flushed_ms = None;
        self.compression
            .change_setting(state, true, Some(Arc::new(encoder)));
        self.expect_sweeps(state);
        self.publish_dictionary_bytes();
    }

    /// Gives the shards the setting anew, with the same dictionary. They then sweep.
    pub(super) fn renew_setting(&self, state: &mut SharedState) {
        let Setting {
            is_watching,
            encoder,
            ..
        } = state.setting.clone();
        self.compression.change_setting(state, is_watching, encoder);
        self.expect_sweeps(state);
    }

    fn expect_sweeps(&self, state: &SharedState) {
        if state.setting.is_active && state.setting.encoder.is_some() {
            self.compression.sweeping.add(self.all_shards());
        }
    }

    /// The threads whose contexts count as used memory.
    pub(super) fn context_count(&self) -> usize {
        self.shard_map().hash_shards().div_ceil(SHARDS_PER_CONTEXT)
    }

    /// Trains on a sample, and tests the result against the `present` dictionary. `None` if there
    /// are too few values.
    fn try_dictionary(
        &self,
        present: Option<&Encoder>,
        sample: &Sample,
        now_ms: u64,
    ) -> Result<Option<Trained>, &'static str> {
        let content = if sample.training.len() >= VALUES_MIN {
            lifetime::dated(training::train(&sample.training)?, now_ms)
        } else if sample.has_long_strings() && present.is_none() {
            // Long strings need no dictionary, but compression is on only with one.
            Vec::new()
        } else {
            return Ok(None);
        };

        let encoder = Encoder::new(&content, 0, &Arc::default(), 0)
            .ok_or("the dictionary cannot be loaded")?;
        let gain = sample.gain(present, &encoder);

        // This thread has just compressed a sample, so its contexts are about as large as those of
        // a worker.
        let context_bytes = codec::context_bytes() * self.context_count();
        let bytes = encoder.bytes() + context_bytes as u64;
        Ok(Some(Trained {
            content,
            gain,
            saved_bytes: gain * sample.value_bytes(),
            context_bytes,
            bytes,
        }))
    }

    /// Draws as many values as a training needs.
    pub(super) fn draw_sample(&self, seed: u64) -> Sample {
        let bytes = training_bytes(self.limit_bytes());
        Sample::draw(self, bytes, SAMPLE_LOCK_WAIT, &mut Rng::seeded(seed))
    }

    /// Predicts the effect of a new dictionary from a sample, whatever the mode. It changes
    /// nothing, and takes about 0.2 s. `None` if there are too few values. The caller must hold no
    /// lock.
    pub fn estimate_compression(&self) -> Option<Estimate> {
        let present = self.compression.state.lock().setting.encoder.clone();
        let trained = self
            .try_dictionary(present.as_deref(), &self.draw_sample(0), 0)
            .ok()??;
        let used_bytes = self.counted_bytes();
        // The draws are random, so the estimate of the values may exceed all memory.
        let saved_bytes = trained.saved_bytes.min(trained.gain * used_bytes as f64) as u64;
        Some(Estimate {
            used_bytes,
            saved_bytes: saved_bytes.saturating_sub(trained.bytes),
        })
    }

    /// Trains and sweeps on the calling thread, for a keyspace without workers. It removes no key.
    pub fn compress_all(&self, now_ms: u64) {
        let turn = self.compression.turn.lock();
        self.train();
        drop(turn);
        for shard in 0..self.shards() {
            while self.maintain(shard, now_ms, false) != PendingWork::None {}
        }
    }

    /// Makes a dictionary of some values as they are, which takes no time.
    pub(crate) fn change_test_dictionary(&self) {
        let seed = self.compression.version.load(Ordering::Relaxed);
        let sample = Sample::draw(
            self,
            TEST_DICTIONARY_BYTES,
            BACKGROUND_LOCK_WAIT,
            &mut Rng::seeded(seed),
        );
        let values = sample.training.bytes();
        // The first bytes differ from the magic number of a trained dictionary.
        let content = [&[0; 8], &values[..values.len().min(TEST_DICTIONARY_BYTES)]].concat();
        let mut state = self.compression.state.lock();
        let content = lifetime::dated(content, state.now_ms);
        // The mode may have changed since the tick, and no other one may have a dictionary with
        // whole values.
        if state.mode == Mode::Always
            && state.has_numbers_for_test()
            && let Some(encoder) = self.compression.load(&mut state, &content, 0)
        {
            self.adopt(&mut state, encoder);
        }
        drop(state);
        self.visit_all_shards();
    }

    /// Brings all shards up to date, except those that a long command holds. These follow with
    /// their next maintenance.
    pub(super) fn visit_all_shards(&self) {
        for number in 0..self.shards() {
            if let Some(mut shard) = self.try_lock_for(number, BACKGROUND_LOCK_WAIT) {
                self.update_shard(number, &mut shard);
            }
        }
    }

    /// Gives a locked shard the present setting of compression, and takes its statistics.
    pub fn update_shard(&self, number: usize, shard: &mut Shard) {
        let compression = &self.compression;
        let mut totals = CompressedTotals::default();
        let mut written = Written::default();
        let mut lacking_bytes = 0;
        for db in shard.dbs_mut() {
            lacking_bytes += db.compressor.unswept.lacking_bytes;
            totals.add(db.table.compressed_totals());
            written.add(std::mem::take(&mut db.compressor.written));
        }

        let is_outdated =
            shard.compression.setting.version != compression.version.load(Ordering::Acquire);
        let is_published = totals == shard.compression.published
            && lacking_bytes == shard.compression.published_lacking_bytes;
        if !is_outdated && written.values == 0 && is_published {
            return;
        }

        let mut state = compression.state.lock();
        state.lacking_bytes += lacking_bytes;
        state.lacking_bytes -= std::mem::replace(
            &mut shard.compression.published_lacking_bytes,
            lacking_bytes,
        );
        state.totals.add(totals);
        state
            .totals
            .subtract(std::mem::replace(&mut shard.compression.published, totals));

        if !is_outdated {
            // A shard has only a part of the writes, but that is a random sample of them.
            state.schedule.add(written, self.counted_bytes());
            return;
        }

        let setting = state.setting.clone();
        drop(state);
        let must_sweep = setting.encoder.is_some() && (setting.is_active || totals.values > 0);
        for db in shard.dbs_mut() {
            db.compressor.set(&setting);
            if must_sweep {
                Sweeper::new(db).restart();
            }
        }

        if must_sweep {
            compression.sweeping.insert(number);
        }
        shard.compression.setting = setting;
    }

    /// The memory of the plain copies that the threads keep of often read values. It is no part of
    /// the data.
    pub fn hot_values_bytes(&self) -> u64 {
        self.compression.meter.hot.bytes() as u64
    }

    fn publish_dictionary_bytes(&self) {
        let bytes = self
            .compression
            .meter
            .dictionary_bytes
            .load(Ordering::Relaxed);
        let before = self
            .compression
            .published_bytes
            .swap(bytes, Ordering::Relaxed);
        if bytes != before {
            self.ledger
                .add_data(bytes.cast_signed() - before.cast_signed());
        }
    }

    /// The statistics as of the last maintenance of each shard. It takes no shard's lock.
    pub fn compression_stats(&self) -> CompressionStats {
        let compression = &self.compression;
        let shared = compression.state.lock();
        let state = match shared.mode {
            Mode::No => State::Off,
            _ if compression.turn.is_locked() => State::Training,
            _ if shared.setting.encoder.is_none() => State::Waiting,
            _ if compression.is_sweeping() => State::Sweeping,
            _ if !shared.setting.is_active => State::Ready,
            _ => State::On,
        };
        CompressionStats {
            state,
            values: shared.totals.values,
            plain_bytes: shared.totals.plain_bytes,
            stored_bytes: shared.totals.stored_bytes,
            lacking_bytes: shared.lacking_bytes as u64,
            dictionaries: shared.dictionary_count() as u64,
            dictionary_bytes: compression.meter.dictionary_bytes.load(Ordering::Relaxed),
            trainings: shared.trainings,
            failed_trainings: shared.failed_trainings,
            cpu_ns: compression.meter.cpu_ns.load(Ordering::Relaxed),
            unreadable_values: compression.meter.unreadable_values.load(Ordering::Relaxed),
        }
    }

    /// The memory that the keys would take without compression. An RDB file has at most about this
    /// size.
    pub fn plain_bytes(&self) -> u64 {
        self.used_bytes() + self.compression_stats().saved_bytes()
    }
}

/// Logs a training. One that changes nothing is routine, unless it is the first of the process.
fn log_result(
    trained: &Trained,
    is_first_dictionary: bool,
    is_adopted: bool,
    is_first_training: bool,
) {
    let percent = (trained.gain * 100.0).max(0.0).round();
    let saved = human_memory(trained.saved_bytes as u64);
    match (is_adopted, is_first_dictionary) {
        (true, true) => {
            info!(
                "compression has a dictionary: values shrink by {percent} %, which can free about {saved}"
            )
        }
        (true, false) => {
            info!("compression has a new dictionary: values shrink by a further {percent} %")
        }
        (false, true) if is_first_training => {
            info!(
                "values stay plain: compression would save only {percent} % of the values, about {saved}"
            );
        }
        (false, _) => {}
    }
}
