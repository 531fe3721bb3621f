//! Draws a sample of values from the store, and predicts from it what a dictionary would save.
//!
//! Each element of a database's large collections counts as an entry of its own. The elements of
//! other collections are found through their keys.

use std::collections::HashSet;
use std::time::Duration;

use super::codec::{BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, Encoder, STRING_BYTES_MAX};
use super::compressor::{PLAIN_BYTES_MIN, goes_by_elements, is_worthwhile};
use super::sweep::plain_bytes;
use super::training::Values;
use crate::db::Db;
use crate::entry;
use crate::index::hash_index::KeyHash;
use crate::keyspace::Keyspace;
use crate::value::ValueRef;
use crate::value::compressed::Compressible;
use crate::value::list::ListRef;
use crate::value::listpack::Element;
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
    /// A value that came up four times would look like a common one.
    keys: HashSet<DrawnKey>,
    /// Entries of the store, and the number of draws from them.
    entries: u64,
    draws: u64,
    /// Stored bytes of the drawn values that may be compressed.
    drawn_bytes: u64,
}

/// Tells a drawn key or element from the others.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
struct DrawnKey {
    db: usize,
    hash: u64,
}

impl DrawnKey {
    fn new(db: usize, key: KeyHash) -> Self {
        Self { db, hash: key.hash }
    }
}

/// Sums over drawn elements. The bytes are of those that may be compressed.
#[derive(Default)]
struct Drawn {
    elements: u64,
    plain_bytes: usize,
    stored_bytes: u64,
}

/// One database of one shard, or one large collection in it.
struct Part {
    shard: usize,
    db: usize,
    collection: Option<KeyHash>,
    entries: u64,
}

/// The collection of a key that its database has noted as large, if its elements are long enough to
/// be drawn by themselves.
fn large_collection(db: &Db, key: KeyHash) -> Option<&dyn Compressible> {
    let table = &db.table;
    let handle = table.by_hash(key)?;
    let collection = table.collection(handle)?.compressible()?;
    let has_long_elements =
        collection.plain_bytes() / PLAIN_BYTES_MIN >= collection.element_count();
    (has_long_elements && !db.compressor.is_exempt(table.key(handle))).then_some(collection)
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
        let empty = Self {
            training: Values::with_capacity(training_bytes + BYTES_PER_STEP + VALUE_BYTES_MAX),
            ..Self::default()
        };
        empty.with_store(keyspace, training_bytes, wait, rng)
    }

    /// As [`Self::draw`], in addition to the values that this sample has.
    pub(super) fn with_store(
        mut self,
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
                    collection: None,
                    entries: db.table.index.entries() as u64,
                });
                for &key in &db.compressor.large_keys {
                    parts.extend(large_collection(db, key).map(|collection| Part {
                        shard,
                        db: number,
                        collection: Some(key),
                        entries: collection.element_count() as u64,
                    }));
                }
            }
        }

        let entries: u64 = parts.iter().map(|part| part.entries).sum();
        let end_bytes = self.training.bytes().len() + training_bytes;
        self.entries += entries;

        for _ in 0..STEPS_MAX.min(entries as usize) {
            if parts.is_empty() || self.training.bytes().len() >= end_bytes {
                break;
            }

            let at = rng.weighted_index(parts.iter().map(|part| part.entries));
            let Some(guard) = lock(parts[at].shard) else {
                parts.swap_remove(at);
                continue;
            };
            let part = &parts[at];
            let Some(db) = guard.existing_db(part.db) else {
                continue;
            };
            if let Some(key) = part.collection {
                if let Some(collection) = large_collection(db, key) {
                    self.draw_from(collection, DrawnKey::new(part.db, key), rng);
                }
            } else {
                self.draw_step(db, part.db, rng);
            }
        }

        self
    }

    /// As [`Self::draw`], from the elements of one collection.
    pub(super) fn of_collection(
        collection: &dyn Compressible,
        training_bytes: usize,
        rng: &mut Rng,
    ) -> Self {
        let mut sample = Self {
            entries: collection.element_count() as u64,
            ..Self::default()
        };
        for _ in 0..STEPS_MAX.min(collection.element_count()) {
            if sample.training.bytes().len() < training_bytes {
                sample.draw_from(collection, DrawnKey::default(), rng);
            }
        }
        sample
    }

    /// Draws elements that count as entries.
    fn draw_from(&mut self, collection: &dyn Compressible, key: DrawnKey, rng: &mut Rng) {
        let draws = (0..DRAWS_PER_STEP).filter_map(|_| collection.random_element(rng));
        let drawn = self.add_elements(key, draws);

        // Long elements end a step early. It counts in full all the same, because the collections
        // get their steps in proportion to their elements.
        self.draws += DRAWS_PER_STEP as u64;
        self.drawn_bytes += drawn.stored_bytes * DRAWS_PER_STEP as u64 / drawn.elements.max(1);
    }

    /// Adds elements with their numbers, until they have the bytes of a step.
    fn add_elements<'a>(
        &mut self,
        key: DrawnKey,
        elements: impl Iterator<Item = (u64, Element<'a>)>,
    ) -> Drawn {
        let mut drawn = Drawn::default();
        for (number, element) in elements {
            drawn.elements += 1;
            if !(PLAIN_BYTES_MIN..=STRING_BYTES_MAX).contains(&element.len()) {
                continue;
            }

            drawn.stored_bytes += match element {
                Element::Compressed(compressed) => compressed.stored().len() as u64,
                plain => plain.len() as u64,
            };
            let hash = key.hash ^ number;
            if self.keys.insert(DrawnKey { hash, ..key }) {
                element.with_bytes(|plain| self.add(plain));
            }
            drawn.plain_bytes += element.len();
            if drawn.plain_bytes >= BYTES_PER_STEP {
                break;
            }
        }
        drawn
    }

    /// Adds some elements of a drawn key, which stand for all of them. Returns their plain bytes.
    fn add_collection(&mut self, value: ValueRef<'_>, key: DrawnKey, rng: &mut Rng) -> usize {
        let (drawn, count) = if let ValueRef::List(list @ ListRef::Packed(_)) = value {
            let first = rng.below(list.len().saturating_sub(DRAWS_PER_STEP) as u64 + 1);
            let elements = (first..).zip(list.iter_from(first as usize));
            (
                self.add_elements(key, elements.take(DRAWS_PER_STEP)),
                list.len(),
            )
        } else if let Some(collection) = value.compressible() {
            let count = collection.element_count();
            let draws =
                (0..count.min(DRAWS_PER_STEP)).filter_map(|_| collection.random_element(rng));
            (self.add_elements(key, draws), count)
        } else {
            return 0;
        };
        self.drawn_bytes += drawn.stored_bytes * count as u64 / drawn.elements.max(1);
        drawn.plain_bytes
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
                if self
                    .keys
                    .insert(DrawnKey::new(number, table.key_hash(handle)))
                {
                    self.long_compressed_bytes += string.content().len();
                }
                continue;
            }

            if let Some(value) = table.collection(handle)
                && goes_by_elements(value)
            {
                let key = table.key_hash(handle);
                let is_part =
                    db.compressor.large_keys.contains(&key) && large_collection(db, key).is_some();
                if !is_part && !db.compressor.is_exempt(table.key(handle)) {
                    bytes += self.add_collection(value, DrawnKey::new(number, key), rng);
                }
                continue;
            }

            let mut buffer = Vec::new();
            let Some(plain) = plain_bytes(table, handle, &mut buffer) else {
                bytes += buffer.len();
                continue;
            };
            let is_raw = entry::is_raw(table.arena.cell(handle)) && table.string(handle).is_some();
            if !db.compressor.may_sample(table.key(handle), plain, is_raw) {
                continue;
            }

            self.drawn_bytes += plain.len().saturating_sub(table.saved_bytes(handle)) as u64;
            if self
                .keys
                .insert(DrawnKey::new(number, table.key_hash(handle)))
            {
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
