//! Compresses a large list or hash while it arrives from a file or from another node, because its
//! plain form may be several times the limit.

use super::converter::{ElementConverter, PACE};
use crate::compression::compressor::Compressor;
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::value::compressed::Compressible;

/// An arriving collection is converted whenever it has grown by this much.
const ARRIVAL_STEP_BYTES: usize = 64 * 1024;

/// The progress of one arriving collection.
#[derive(Debug, Default)]
pub struct Arrival {
    /// The size of the collection at the last step.
    plain_bytes: usize,
    /// Its size at the last training.
    trained_bytes: usize,
}

/// The key of an arriving collection.
#[derive(Clone, Copy)]
pub struct ArrivingKey<'a> {
    pub keyspace: &'a Keyspace,
    pub db: usize,
    pub name: &'a [u8],
}

impl Arrival {
    /// Converts in proportion to the growth of the collection. The caller must hold no lock.
    pub fn follow(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        let grown_bytes = collection.plain_bytes().saturating_sub(self.plain_bytes);
        if grown_bytes < ARRIVAL_STEP_BYTES {
            return;
        }
        let Some(mut compressor) = key.compressor(collection) else {
            return;
        };

        ElementConverter::new(&mut compressor, key.name).run(collection, PACE * grown_bytes);
        self.plain_bytes = collection.plain_bytes();
    }

    /// As [`Self::follow`], for a thread that may wait. If the collection lacks room and there is
    /// no dictionary, it trains one on the elements.
    pub fn follow_load(&mut self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        let bytes = collection.stored_bytes();
        if bytes > (2 * self.trained_bytes).max(ARRIVAL_STEP_BYTES)
            && key.keyspace.dictionary_name().is_none()
            && key.keyspace.would_be_nearly_full(bytes)
        {
            self.trained_bytes = bytes;
            if key
                .compressor(collection)
                .is_some_and(|it| !it.is_exempt(key.name))
            {
                key.keyspace.train_on(collection);
            }
            self.finish_load(key, collection);
        }
        self.follow(key, collection);
    }

    /// Converts all that is left of a large collection.
    pub fn finish_load(&self, key: ArrivingKey<'_>, collection: &mut dyn Compressible) {
        if self.plain_bytes > 0
            && let Some(mut compressor) = key.compressor(collection)
        {
            collection.restart_pass();
            ElementConverter::new(&mut compressor, key.name).run(collection, usize::MAX);
        }
    }
}

impl ArrivingKey<'_> {
    /// A copy of the key's compressor, for work without a lock; `None` if the shard is busy.
    fn compressor(self, collection: &dyn Compressible) -> Option<Compressor> {
        let keyspace = self.keyspace;
        if keyspace.would_be_nearly_full(collection.stored_bytes()) {
            keyspace.require_compression();
        }

        let number = keyspace.map_of(self.db).key(self.name).shard;
        let mut shard = keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
        keyspace.update_shard(number, &mut shard);
        Some(shard.db(self.db).compressor.detached())
    }
}
