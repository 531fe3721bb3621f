//! Estimates from a sample which part of the memory does not shrink, and why.

use super::codec::STRING_BYTES_MAX;
use super::compressor::{PLAIN_BYTES_MIN, goes_by_elements};
use super::sweep::plain_bytes;
use crate::db::{Db, StoredString};
use crate::keyspace::{BACKGROUND_LOCK_WAIT, Keyspace};
use crate::memory::arena::Handle;
use crate::value::ValueRef;
use crate::value::list::ListRef;
use crate::value::listpack::Element;
use larder_base::rng::Rng;

/// The steps for all shards together. Each draws entries of about these bytes under one hold of a
/// lock, within these bounds.
const STEPS: usize = 512;
const STEP_BYTES: usize = 64 * 1024;
const DRAWS_MIN: usize = 8;
const DRAWS_MAX: usize = 512;

/// The memory that compression cannot reduce, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Obstacles {
    /// Sets, sorted sets, streams, and the lists and large hashes whose elements are short.
    pub large_bytes: u64,
    /// Strings of more than [`STRING_BYTES_MAX`].
    pub long_bytes: u64,
    /// Plain values that look like random bytes.
    pub random_bytes: u64,
    /// Keys with `COMPRESS no`.
    pub exempt_bytes: u64,
}

/// Whether the middle of a value has about as many different bytes as random data. Of 64 random
/// bytes, 57 differ on average. Text and serialized objects have up to about 40.
fn looks_random(value: &[u8]) -> bool {
    const DIFFERENT_MIN: usize = 48;
    let mut is_seen = [false; 256];
    for byte in &value[(value.len() - PLAIN_BYTES_MIN) / 2..][..PLAIN_BYTES_MIN] {
        is_seen[usize::from(*byte)] = true;
    }
    is_seen.iter().filter(|is_seen| **is_seen).count() >= DIFFERENT_MIN
}

impl Obstacles {
    /// Adds a drawn entry, which stands for `weight` entries. Returns their memory, or 0 if they
    /// are too long or count as [other types](Self::large_bytes).
    fn add(&mut self, db: &Db, handle: Handle, weight: f64, rng: &mut Rng) -> u64 {
        let table = &db.table;
        let length = table.string(handle).map_or(0, StoredString::len);
        if length > STRING_BYTES_MAX {
            return 0;
        }

        let bytes = (table.footprint(handle) as f64 * weight) as u64;
        if db.compressor.is_exempt(table.key(handle)) {
            self.exempt_bytes += bytes;
        } else if let Some(value) = table.collection(handle).filter(|it| goes_by_elements(*it)) {
            let element = match value {
                ValueRef::List(list @ ListRef::Packed(_)) => list.get(0),
                _ => value
                    .compressible()
                    .and_then(|it| Some(it.random_element(rng)?.1)),
            };
            match element {
                Some(Element::Bytes(plain)) if plain.len() >= PLAIN_BYTES_MIN => {
                    self.random_bytes += if looks_random(plain) { bytes } else { 0 };
                }
                Some(Element::Compressed(_)) => {}
                _ => return 0,
            }
        } else if table.compressed(handle).is_none() {
            match plain_bytes(table, handle, &mut Vec::new()) {
                Some(plain) if plain.len() >= PLAIN_BYTES_MIN && looks_random(plain) => {
                    self.random_bytes += bytes;
                }
                Some(_) => {}
                None => return 0,
            }
        }
        bytes
    }
}

impl Keyspace {
    /// Draws the sample. The caller must hold no lock.
    pub fn compression_obstacles(&self) -> Obstacles {
        let mut obstacles = Obstacles::default();
        let mut rng = Rng::seeded(0);
        let steps = STEPS.div_ceil(self.shards());
        let mut all_bytes = 0;
        let mut small_bytes = 0;
        let mut long_bytes = 0;
        for number in (0..self.shards()).cycle().take(steps * self.shards()) {
            let Some(shard) = self.try_lock_for(number, BACKGROUND_LOCK_WAIT) else {
                continue;
            };
            for (_, db) in shard.dbs() {
                let draws = (STEP_BYTES / db.mean_entry_bytes().max(1)).clamp(DRAWS_MIN, DRAWS_MAX);
                let drawn: Vec<Handle> = (0..draws)
                    .filter_map(|_| db.table.arena.sample(&mut rng))
                    .collect();
                let weight = db.table.index.entries() as f64 / (steps * drawn.len().max(1)) as f64;
                if !drawn.is_empty() {
                    all_bytes += db
                        .used_bytes()
                        .saturating_sub(db.reusable_bytes() + db.overhead_bytes())
                        / steps;
                    long_bytes += db.table.objects.sums.too_long_bytes / steps;
                }
                let large_keys = db.compressor.large_keys.iter();
                let large: Vec<Handle> = large_keys
                    .filter_map(|key| db.table.by_hash(*key))
                    .collect();
                for handle in drawn.into_iter().filter(|handle| !large.contains(handle)) {
                    small_bytes += obstacles.add(db, handle, weight, &mut rng);
                }
                for handle in large {
                    small_bytes += obstacles.add(db, handle, 1.0 / steps as f64, &mut rng);
                }
            }
        }
        // A sample of keys would miss a few huge values. So the strings among them are counted
        // exactly, the large lists and hashes by their keys, and the others are what remains.
        obstacles.long_bytes = long_bytes as u64;
        obstacles.large_bytes =
            (all_bytes as u64).saturating_sub(small_bytes + obstacles.long_bytes);
        obstacles
    }
}
