//! A sample of the entries, from which the number and the size of the keys with a prefix are
//! estimated.

use crate::db::Db;
use crate::keyspace::Keyspace;
use crate::memory::arena::Handle;
use larder_base::rng::Rng;

/// Size of a sample, which takes about 2 ms.
const SAMPLED_ENTRIES: usize = 4096;

/// An entry of the sample.
#[derive(Clone, Copy, Debug)]
pub struct SampledEntry<'a> {
    pub db: usize,
    pub key: &'a [u8],
    /// As for MEMORY USAGE.
    pub bytes: u64,
    /// The same if the value were not compressed.
    pub plain_bytes: u64,
    pub has_ttl: bool,
    /// The number of entries for which it stands; 1 if the sample has all entries.
    pub weight: u64,
}

impl Keyspace {
    /// Visits a sample of the entries that DBSIZE counts, in all databases, each under its shard's
    /// lock. Returns whether these were all entries.
    pub fn sample_entries(&self, rng: &mut Rng, mut visit: impl FnMut(SampledEntry<'_>)) -> bool {
        let entries_of = |shard| {
            self.lock(shard)
                .dbs()
                .map(|(_, db)| db.entries())
                .sum::<usize>()
        };
        let entries: usize = (0..self.shards()).map(entries_of).sum();
        let stride = entries.div_ceil(SAMPLED_ENTRIES).max(1);
        for shard in 0..self.shards() {
            for (number, db) in self.lock(shard).dbs() {
                for handle in db.sampler().sample(stride, SAMPLED_ENTRIES, rng) {
                    visit(db.sampled(number, handle, stride as u64));
                }
            }
        }
        stride == 1
    }

    /// Visits the large keys that may not be evicted, each under its shard's lock.
    pub fn visit_large_pinned(&self, mut visit: impl FnMut(SampledEntry<'_>)) {
        for shard in 0..self.shards() {
            for (number, db) in self.lock(shard).dbs() {
                for &handle in &db.eviction.large_pinned {
                    visit(db.sampled(number, handle, 1));
                }
            }
        }
    }
}

impl Db {
    fn sampled(&self, number: usize, handle: Handle, weight: u64) -> SampledEntry<'_> {
        let found = self.found(handle);
        SampledEntry {
            db: number,
            key: self.key(found),
            bytes: self.entry_bytes(found) as u64,
            plain_bytes: self.plain_entry_bytes(found) as u64,
            has_ttl: self.expires_at_ms(found).is_some(),
            weight,
        }
    }
}
