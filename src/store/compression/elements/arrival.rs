//! Counts and compresses a large collection while it arrives from a file, an import or another
//! node. It is in no shard yet, and its plain form may be several times the limit.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

use super::converter::{ElementConverter, PACE};
use crate::compression::compressor::Compressor;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::memory::ledger::Ledger;
use crate::shard::ONLY_DB;
use crate::value::compressed::Compressible;

/// An arriving collection is converted whenever it has grown by this much.
const ARRIVAL_STEP_BYTES: usize = 64 * 1024;
/// A collection gets a training of its own once it takes this part of the limit. That bounds the
/// number of trainings in a load. Smaller ones are in the samples of the store soon enough.
const TRAINED_SHARE: usize = 32;
/// Trainings of one collection because the memory is almost used up.
const LATE_TRAININGS_MAX: u8 = 4;

/// The progress of one arriving collection. The ledger counts its memory until this is dropped,
/// which must happen before the collection is stored.
#[derive(Debug)]
pub struct Arrival {
    ledger: Arc<Ledger>,
    claimed_bytes: usize,
    /// The plain size of the collection at the last step, and the bytes that compression saved.
    plain_bytes: usize,
    saved_bytes: usize,
    /// Whether some elements have come compressed. Their dictionary then needs no training.
    has_come_compressed: bool,
    /// Its stored size after the last training.
    trained_bytes: usize,
    /// Its trainings in the second half of the overdraft.
    late_trainings: u8,
    /// Whether it has started a training in the background.
    is_training: bool,
}

/// The key of an arriving collection.
#[derive(Clone, Copy)]
pub struct ArrivingKey<'a> {
    pub keyspace: &'a Keyspace,
    pub db: usize,
    pub name: &'a [u8],
}

impl Arrival {
    pub fn new(keyspace: &Keyspace) -> Self {
        Self {
            ledger: Arc::clone(&keyspace.ledger),
            claimed_bytes: 0,
            plain_bytes: 0,
            saved_bytes: 0,
            has_come_compressed: false,
            trained_bytes: 0,
            late_trainings: 0,
            is_training: false,
        }
    }

    /// Enters the present size of the collection in the ledger. Returns by how much it has grown.
    pub(crate) fn claim(&mut self, bytes: usize) -> usize {
        let before = std::mem::replace(&mut self.claimed_bytes, bytes);
        self.ledger.add_data(bytes as i64 - before as i64);
        bytes.saturating_sub(before)
    }

    /// The plain bytes that have arrived since the last step; `None` if they are too few for one.
    fn step_bytes(&self, collection: &dyn Compressible) -> Option<usize> {
        let grown_bytes = collection.plain_bytes().saturating_sub(self.plain_bytes);
        (grown_bytes >= ARRIVAL_STEP_BYTES).then_some(grown_bytes)
    }

    /// Converts in proportion to the growth of the collection. The caller must hold no lock.
    pub(crate) fn convert(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        if let Some(grown_bytes) = self.step_bytes(collection) {
            self.run(key, collection, PACE * grown_bytes);
        }
    }

    /// Continues the pass over the elements for about `work_bytes`.
    fn run(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible, work_bytes: usize) {
        let saved_bytes = |it: &dyn Compressible| it.compressed().totals().saved_bytes();
        self.has_come_compressed |= saved_bytes(collection) > self.saved_bytes;

        if let Some(mut compressor) = key.compressor() {
            ElementConverter::new(&mut compressor, key.name).run(collection, work_bytes);
            self.plain_bytes = collection.plain_bytes();
            self.saved_bytes = saved_bytes(collection);
        }
    }

    /// As [`Self::convert`], for a thread that may wait for a training.
    pub(crate) fn train_and_convert(
        &mut self,
        key: ArrivingKey<'_>,
        collection: &mut dyn Compressible,
    ) {
        self.convert(key, collection);

        // Dictionaries for the same elements differ, and the process that held them has kept the
        // best of several. So a collection that is about to be refused gets further attempts.
        let budget = self.ledger.budget();
        if budget.excess() > budget.overdraft() / 2 && self.late_trainings < LATE_TRAININGS_MAX {
            self.late_trainings += 1;
            self.trained_bytes = 0;
        }

        if self.needs_training(key, collection) {
            key.keyspace.train_on(collection);
            self.finish(key, collection);
            self.trained_bytes = collection.stored_bytes();
        }
    }

    /// Whether the next part must wait for a training, which this starts in the background. The
    /// steps that follow convert the earlier elements, too.
    pub(crate) fn awaits_training(
        &mut self,
        keyspace: &Arc<Keyspace>,
        name: &[u8],
        collection: &mut dyn Compressible,
    ) -> bool {
        let key = ArrivingKey {
            keyspace,
            db: ONLY_DB,
            name,
        };
        if !self.is_training && !self.needs_training(key, collection) {
            return false;
        }
        if keyspace.compression.has_trainer.load(Acquire) {
            return true;
        }

        self.is_training = !self.is_training && keyspace.start_training_on(collection);
        if !self.is_training {
            self.trained_bytes = collection.stored_bytes();
            collection.restart_pass();
        }
        self.is_training
    }

    /// The present dictionary may know nothing of this kind of elements. So while compression is
    /// needed, a large collection gets a training whenever it has doubled.
    fn needs_training(&self, key: ArrivingKey<'_>, collection: &dyn Compressible) -> bool {
        let budget = self.ledger.budget();
        let least_bytes = (budget.limit as usize / TRAINED_SHARE).max(2 * self.trained_bytes);
        let is_on = !key.keyspace.compression.is_dormant.load(Relaxed)
            && key.keyspace.dictionary_name().is_some();

        collection.stored_bytes() > least_bytes
            && !self.has_come_compressed
            && (is_on || budget.is_nearly_full())
            && key.compressor().is_some_and(|it| !it.is_exempt(key.name))
    }

    /// Follows a collection that is read from a snapshot: converts it, counts it, and makes room.
    pub fn follow_load(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        if self.step_bytes(collection).is_some() {
            self.train_and_convert(key, collection);
            let grown_bytes = self.claim(collection.stored_bytes());
            // As in Redis, the keys are loaded even if none can be evicted.
            let _ = key.keyspace.reclaimer(key.shard()).before_load(grown_bytes);
        }
    }

    /// Converts all that is left of a large collection.
    pub fn finish(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        if self.plain_bytes > 0 {
            collection.restart_pass();
            self.run(key, collection, usize::MAX);
        }
    }
}

impl Drop for Arrival {
    fn drop(&mut self) {
        if self.claimed_bytes > 0 {
            self.claim(0);
        }
    }
}

impl ArrivingKey<'_> {
    pub(crate) fn shard(self) -> usize {
        self.keyspace.map_of(self.db).key(self.name).shard
    }

    /// A copy of the key's compressor, for work without a lock; `None` if the shard is busy.
    fn compressor(self) -> Option<Compressor> {
        let keyspace = self.keyspace;
        if keyspace.ledger.budget().is_nearly_full() {
            keyspace.require_compression();
        }

        let number = self.shard();
        let mut shard = keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
        keyspace.update_shard(number, &mut shard);
        Some(shard.db(self.db).compressor.detached())
    }
}
