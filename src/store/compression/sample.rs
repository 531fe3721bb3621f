//! Draws a sample of values from the store, and predicts from it what a dictionary would save.

use std::collections::HashSet;
use std::time::Duration;

use super::codec::{BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, Encoder};
use super::compressor::is_worthwhile;
use super::sweep::plain_bytes;
use super::training::Values;
use crate::db::Db;
use crate::entry;
use crate::keyspace::Keyspace;
use larder_base::rng::Rng;

/// Bytes of the values to train on.
pub(super) const TRAINING_BYTES: usize = 1 << 20;
/// The same in the smallest caches, where the memory of a training would be a large part of all.
const TRAINING_BYTES_MIN: usize = TRAINING_BYTES / 2;
/// Between these two, the values take this part of the limit.
const TRAINING_SHARE: u64 = 32;
/// Longest part of one value in the sample. A dictionary helps most at the start of a value.
const VALUE_BYTES_MAX: usize = 16 * 1024;
/// Pieces of long strings that a sample keeps, and their length. They show the ratio of all.
const LONG_PIECES_MAX: usize = 8;
const LONG_PIECE_BYTES: usize = 64 * 1024;
/// One value in this many is kept from the training, to test its result.
const TESTED_PERIOD: usize = 5;
/// Entries that are drawn under one hold of a lock, unless they have this many bytes before.
const DRAWS_PER_STEP: usize = 16;
const BYTES_PER_STEP: usize = 16 * 1024;
/// Steps after which the sample ends, because the store has few values.
const STEPS_MAX: usize = 4096;
/// Waits for a lock that one sample repeats. On a busy machine the holder may only lack a CPU, and
/// a sample that ends for that reason leaves a full cache with a poor dictionary, or with none.
const REPEATED_WAITS_MAX: usize = 10;

/// Values of different keys, which were drawn at random.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) training: Values,
    tested: Values,
    /// The whole length of each tested value.
    tested_lengths: Vec<usize>,
    /// Long strings use no dictionary, so they are neither trained on nor tested. These are pieces
    /// of the plain ones, their whole length, and the stored bytes of the compressed ones.
    long_pieces: Values,
    long_plain_bytes: usize,
    long_compressed_bytes: usize,
    /// The database and the hash of each key. A value that came up four times would look like a
    /// common one.
    keys: HashSet<(usize, u64)>,
    /// Entries of the store, and the number of draws from them.
    entries: u64,
    draws: u64,
    /// Stored bytes of the drawn values that may be compressed.
    drawn_bytes: u64,
}

/// One database of one shard.
struct Part {
    shard: usize,
    db: usize,
    entries: u64,
}

/// The bytes of values that a cache with this limit trains on. A limit of 0 is none.
pub(super) fn training_bytes(limit_bytes: u64) -> usize {
    match limit_bytes {
        0 => TRAINING_BYTES,
        _ => (limit_bytes / TRAINING_SHARE).clamp(TRAINING_BYTES_MIN as u64, TRAINING_BYTES as u64)
            as usize,
    }
}

impl Sample {
    /// Draws about `training_bytes` to train on, and a quarter of that to test. Skips shards that
    /// stay locked for several times `wait`. The caller must hold no lock.
    pub(super) fn draw(
        keyspace: &Keyspace,
        training_bytes: usize,
        wait: Duration,
        rng: &mut Rng,
    ) -> Self {
        let mut repeated_waits = 0;
        let mut lock = |shard: usize| loop {
            let guard = keyspace.try_lock_for(shard, wait);
            if guard.is_some() || repeated_waits == REPEATED_WAITS_MAX {
                return guard;
            }
            repeated_waits += 1;
        };

        let mut parts = Vec::new();
        for shard in 0..keyspace.shards() {
            let Some(guard) = lock(shard) else { continue };
            for (number, db) in guard.dbs() {
                parts.push(Part {
                    shard,
                    db: number,
                    entries: db.table.index.entries() as u64,
                });
            }
        }

        let mut sample = Self {
            training: Values::with_capacity(training_bytes + BYTES_PER_STEP + VALUE_BYTES_MAX),
            entries: parts.iter().map(|part| part.entries).sum(),
            ..Self::default()
        };

        for _ in 0..STEPS_MAX.min(sample.entries as usize) {
            if parts.is_empty() || sample.training.bytes().len() >= training_bytes {
                break;
            }

            let at = rng.weighted_index(parts.iter().map(|part| part.entries));
            let Some(guard) = lock(parts[at].shard) else {
                parts.swap_remove(at);
                continue;
            };
            if let Some(db) = guard.existing_db(parts[at].db) {
                sample.draw_step(db, parts[at].db, rng);
            }
        }

        sample
    }

    fn draw_step(&mut self, db: &Db, number: usize, rng: &mut Rng) {
        let table = &db.table;
        let mut bytes = 0;
        for _ in 0..DRAWS_PER_STEP {
            if bytes >= BYTES_PER_STEP {
                break;
            }
            let Some(handle) = table.arena.sample(rng) else {
                continue;
            };
            self.draws += 1;

            if let Some(string) = table.compressed(handle)
                && string.plain_bytes() > BLOCK_BYTES_MAX
            {
                self.drawn_bytes += string.content().len() as u64;
                if self.keys.insert((number, table.key_hash(handle).hash)) {
                    self.long_compressed_bytes += string.content().len();
                }
                continue;
            }

            let mut buffer = Vec::new();
            let Some(plain) = plain_bytes(table, handle, &mut buffer) else {
                bytes += buffer.len();
                continue;
            };
            let is_raw = entry::is_raw(table.arena.cell(handle)) && table.string(handle).is_some();
            if !db
                .compressor
                .may_sample(table.key(handle), plain.len(), is_raw)
            {
                continue;
            }

            self.drawn_bytes += plain.len().saturating_sub(table.saved_bytes(handle)) as u64;
            if self.keys.insert((number, table.key_hash(handle).hash)) {
                self.add(plain);
            }
            bytes += plain.len();
        }
    }

    fn add(&mut self, value: &[u8]) {
        if value.len() > BLOCK_BYTES_MAX {
            self.long_plain_bytes += value.len();
            if self.long_pieces.len() < LONG_PIECES_MAX {
                self.long_pieces
                    .push(&value[value.len() / 2..][..LONG_PIECE_BYTES]);
            }
            return;
        }

        let start = &value[..value.len().min(VALUE_BYTES_MAX)];
        if (self.training.len() + self.tested.len() + 1).is_multiple_of(TESTED_PERIOD) {
            self.tested.push(start);
            self.tested_lengths.push(value.len());
        } else {
            self.training.push(start);
        }
    }

    /// Whether some of the values are long strings that are still plain.
    pub(super) fn has_long_strings(&self) -> bool {
        self.long_plain_bytes > 0
    }

    /// The estimated bytes of all values in the store that may be compressed, as they are stored
    /// now.
    pub(super) fn value_bytes(&self) -> f64 {
        self.drawn_bytes as f64 * self.entries as f64 / self.draws.max(1) as f64
    }

    /// The part of [`Self::value_bytes`] that `new` would save, if it replaced `present`. It is
    /// negative for a loss.
    pub(super) fn gain(&self, present: Option<&Encoder>, new: &Encoder) -> f64 {
        let present_bytes = self.tested_bytes(present);
        (present_bytes - self.tested_bytes(Some(new))) / present_bytes.max(1.0)
    }

    /// The bytes that the tested values would take with a dictionary, or without one.
    fn tested_bytes(&self, encoder: Option<&Encoder>) -> f64 {
        let mut sum = self.long_bytes(encoder) / TESTED_PERIOD as f64;
        for (start, &length) in self.tested.iter().zip(&self.tested_lengths) {
            let block = encoder.and_then(|encoder| encoder.compress(start));
            let compressed_bytes = block.map(|block| BLOCK_HEADER_BYTES + block.content().len());
            let bytes = compressed_bytes
                .filter(|&bytes| is_worthwhile(bytes, start.len()))
                .unwrap_or(start.len());
            sum += bytes as f64 * length as f64 / start.len() as f64;
        }
        sum
    }

    /// The bytes that all long strings of the sample would take with compression, or without it.
    fn long_bytes(&self, encoder: Option<&Encoder>) -> f64 {
        let mut pieces_bytes = 0;
        for piece in self.long_pieces.iter() {
            let block = encoder.and_then(|encoder| encoder.compress_long(piece));
            pieces_bytes += block
                .map(|block| block.content().len())
                .filter(|&bytes| is_worthwhile(bytes, piece.len()))
                .unwrap_or(piece.len());
        }

        let share = pieces_bytes as f64 / self.long_pieces.bytes().len().max(1) as f64;
        share * self.long_plain_bytes as f64 + self.long_compressed_bytes as f64
    }
}
