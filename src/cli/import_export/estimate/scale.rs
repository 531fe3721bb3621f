//! Measures keys in a real store. It takes them in rounds, so that its memory is bounded.

use std::collections::BTreeMap;

use larder_base::limits::DATABASES_MAX;
use larder_cache_policy::eviction_policy::Policy;
use larder_hub::stats::usage::prefix_of;
use larder_persistence::redis::replicaof::keys::FetchedValue;
use larder_rdb::skipped::SkippedKeys;
use larder_rdb::value_dump;
use larder_store::compression::{Mode, STRING_BYTES_MAX};
use larder_store::db::put::NewValue;
use larder_store::key::ShardMap;
use larder_store::keyspace::Keyspace;
use larder_store::snapshot::load::LoadedKey;
use larder_store::snapshot::records::KeyMeta;
use larder_store::value::hash::Hash;
use larder_store::value::list::{List, ListEnd};
use larder_store::value::{ExpiryUpdate, Thresholds, Value};

/// The plain bytes of one round. Each round ends with a training.
const ROUND_BYTES: usize = 32 << 20;
/// The keys of further groups have no prefix.
const GROUPS_MAX: usize = 100_000;

/// A key of the source.
pub(super) struct SampledKey {
    /// The number of the part of the source from which it was drawn: one database of one server.
    pub stratum: usize,
    pub db: u64,
    pub name: Box<[u8]>,
    /// Its memory at the source; 0 if that is unknown.
    pub source_bytes: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub stratum: usize,
    /// `None` for the keys beyond [`GROUPS_MAX`].
    pub prefix: Option<Vec<u8>>,
}

/// Sums over the keys of a group.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    pub keys: u64,
    pub source_bytes: f64,
    pub bytes: f64,
    pub squared_bytes: f64,
    /// The part of `bytes` that is only the size at the source.
    pub unread_bytes: f64,
    /// The part of `bytes` in values that are too long for compression.
    pub long_bytes: f64,
}

/// The result for all keys that were added.
#[derive(Default)]
pub(super) struct Measured {
    pub groups: BTreeMap<Group, Tally>,
    /// Their approximate size without compression.
    pub plain_bytes: u64,
    pub dictionary_bytes: u64,
    pub skipped: SkippedKeys,
}

/// A key of the present round.
struct StoredKey {
    key: SampledKey,
    /// Whether its value is too long for compression.
    is_too_long: bool,
    /// The number of the source's elements for which each stored one stands.
    weight: f64,
}

/// Measures keys; see the module.
pub(super) struct Scale {
    /// It has one shard.
    keyspace: Keyspace,
    thresholds: Thresholds,
    now_ms: u64,
    round: Vec<StoredKey>,
    round_bytes: usize,
    measured: Measured,
}

impl Scale {
    /// No key or field expires in it, even if its time is before `now_ms`.
    pub(super) fn new(thresholds: Thresholds, now_ms: u64) -> Self {
        let keyspace = Keyspace::new(ShardMap::new(0), Policy::AllkeysLru, 0, 0, now_ms);
        keyspace.set_compression(Mode::Yes);
        Self {
            keyspace,
            thresholds,
            now_ms,
            round: Vec::new(),
            round_bytes: 0,
            measured: Measured::default(),
        }
    }

    /// Counts a key that Larder would not get.
    pub(super) fn skip(&mut self, reason: &str) {
        self.measured.skipped.add(reason, 1);
    }

    /// Counts a key with the size that it has at the source.
    pub(super) fn add_unread(&mut self, key: &SampledKey) {
        self.measured.plain_bytes += key.source_bytes;
        self.measured
            .count(key, key.source_bytes as f64, true)
            .unread_bytes += key.source_bytes as f64;
    }

    pub(super) fn add(&mut self, key: SampledKey, fetched: &FetchedValue) {
        let Ok((value, attributes)) = value_dump::read_body(&fetched.value, &self.thresholds)
        else {
            return self.skip("a type that Larder lacks");
        };
        let meta = KeyMeta {
            expires_at_ms: fetched.expires_at_ms,
            attributes,
            ..KeyMeta::default()
        };
        self.store(key, value, meta, 1.0);
    }

    /// Measures a large list or hash by a part of it. Each element stands for `weight` others. A
    /// hash's `texts` are names and values in turns.
    pub(super) fn add_part(
        &mut self,
        key: SampledKey,
        is_list: bool,
        texts: &[Vec<u8>],
        weight: f64,
    ) {
        let value = if is_list {
            let mut list = List::new();
            list.push(
                ListEnd::Right,
                texts.iter().map(Vec::as_slice),
                &self.thresholds,
            );
            Value::List(list)
        } else {
            let mut hash = Hash::new();
            for [name, text] in texts.as_chunks().0 {
                hash.set(
                    name,
                    text,
                    ExpiryUpdate::Keep,
                    &self.thresholds,
                    self.now_ms,
                );
            }
            Value::Hash(hash)
        };
        self.add_sample(key, value, weight);
    }

    /// Measures a large collection by some of its elements, each of which stands for `weight`.
    pub(super) fn add_sample(&mut self, key: SampledKey, sample: Value, weight: f64) {
        self.store(key, sample, KeyMeta::default(), weight);
    }

    fn store(&mut self, key: SampledKey, value: Value, meta: KeyMeta<'_>, weight: f64) {
        if key.db >= DATABASES_MAX as u64 {
            return self.skip("a database that Larder lacks");
        }
        let is_too_long = match &value {
            Value::Str(string) => string.len() > STRING_BYTES_MAX,
            Value::List(_) | Value::Hash(_) => false,
            collection => collection.heap_bytes() > STRING_BYTES_MAX,
        };

        let loaded = LoadedKey {
            db: key.db as usize,
            name: key.name[..].into(),
            meta,
            value: NewValue::Decoded(value),
        };
        self.round_bytes += loaded.bytes();
        self.measured.plain_bytes += (loaded.bytes() as f64 * weight) as u64;
        if self.keyspace.load_keys(0, &mut vec![loaded], self.now_ms) > 0 {
            return self.skip("too large");
        }
        self.round.push(StoredKey {
            key,
            is_too_long,
            weight,
        });
        if self.round_bytes >= ROUND_BYTES {
            self.end_round();
        }
    }

    pub(super) fn finish(mut self) -> Measured {
        self.end_round();
        self.measured
    }

    fn end_round(&mut self) {
        self.keyspace.compress_all(self.now_ms);
        self.measured.dictionary_bytes = self.keyspace.compression_stats().dictionary_bytes;
        self.round_bytes = 0;
        let mut shard = self.keyspace.lock(0);
        let mut sizes = Vec::new();
        for StoredKey { key, .. } in &self.round {
            let db = shard.db(key.db as usize);
            let found = db.peek(&self.keyspace.shard_map().key(&key.name));
            sizes.push(found.map_or(0, |found| db.entry_bytes(found)));
        }
        // The indexes and queues take more than the share that an entry knows of.
        let all_bytes: usize = shard
            .dbs()
            .map(|(_, db)| db.used_bytes() - db.reusable_bytes())
            .sum();
        let overhead_bytes =
            all_bytes.saturating_sub(sizes.iter().sum()) as f64 / sizes.len() as f64;
        for (stored, bytes) in self.round.drain(..).zip(sizes) {
            let bytes = bytes as f64 * stored.weight + overhead_bytes;
            self.measured.count(&stored.key, bytes, stored.is_too_long);
        }
        for db in 0..DATABASES_MAX {
            shard.take_db(db);
        }
    }
}

impl Measured {
    fn count(&mut self, key: &SampledKey, bytes: f64, is_too_long: bool) -> &mut Tally {
        let mut group = Group {
            stratum: key.stratum,
            prefix: Some(prefix_of(&key.name).to_vec()),
        };
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&group) {
            group.prefix = None;
        }
        let tally = self.groups.entry(group).or_default();
        tally.keys += 1;
        tally.source_bytes += key.source_bytes as f64;
        tally.bytes += bytes;
        if is_too_long {
            tally.long_bytes += bytes;
        }
        tally.squared_bytes += bytes * bytes;
        tally
    }
}
