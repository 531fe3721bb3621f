//! The part of a node's report that needs the locks of the shards: hot keys, prefixes and the
//! largest keys.
//!
//! It takes about 3 ms, in which it holds one shard at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Hub;
use crate::overview::model::{HotKeyRow, LargeKey, PrefixRow};
use crate::stats::top::Name;
use crate::stats::usage::prefix_of;
use larder_base::rng::Rng;
use larder_base::sort::ColdSort;
use larder_base::text::printable;
use larder_store::hit_ratio_curve::forecast::{Obstacle, Prediction};
use larder_store::index::census::SampledEntry;

/// Rows of a list of keys, commands or clients, for one node and for all.
pub const ROWS_MAX: usize = 10;
/// Prefixes that are kept for their memory, and further ones for their misses.
const LARGEST_PREFIXES_MAX: usize = 24;
const MISSED_PREFIXES_MAX: usize = 8;
/// The hottest keys whose size is measured, since a sample misses most of the few very large keys.
const MEASURED_HOT_KEYS_MAX: usize = 128;
/// Requests per second from which a key is listed as hot.
const HOT_PER_SECOND_MIN: u64 = 10;
/// A longer name is not remembered among the largest keys.
const KEY_MAX_BYTES: usize = 1024;

/// The keys of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyUsage {
    /// Without the copies of other nodes' keys.
    pub keys: u64,
    pub hot_keys: Vec<HotKeyRow>,
    pub prefixes: Vec<PrefixRow>,
    pub largest_keys: Vec<LargeKey>,
    pub curve: NodeCurve,
    /// The whole databases that have filled this node, as primaries or as copies.
    pub filling_databases: Vec<usize>,
    /// The memory of the keys that may not be evicted, if they will soon fill this node.
    pub filling_pinned_bytes: Option<u64>,
}

/// One node's part of the curve of hit ratios.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeCurve {
    pub limit_bytes: u64,
    /// The name of `maxmemory-policy`.
    pub policy: String,
    pub prediction: Result<Prediction, Obstacle>,
}

impl Default for NodeCurve {
    fn default() -> Self {
        Self {
            limit_bytes: 0,
            policy: String::new(),
            prediction: Err(Obstacle::FewReads),
        }
    }
}

/// A key by its database and name.
type KeyName = (usize, Name);

/// Examines a new sample of the keys each time. It remembers the largest keys, so their list
/// improves while it is watched.
#[derive(Debug, Default)]
pub struct KeyExaminer {
    largest: Vec<KeyName>,
}

impl KeyExaminer {
    /// Examines the keys of this node. It waits for each shard, for which a script may take long.
    pub fn examine(&mut self, hub: &Hub) -> KeyUsage {
        let node = hub.node_name();
        let hot = hub.stats.usage.hot_keys(hub.clock.mono_time());
        let hottest = hot
            .iter()
            .take(MEASURED_HOT_KEYS_MAX)
            .map(|hot| (hot.db, hot.name.clone()));
        let mut measured: BTreeSet<KeyName> = hottest.chain(self.largest.drain(..)).collect();
        hub.keyspace.visit_large_pinned(|entry| {
            if entry.key.len() <= KEY_MAX_BYTES {
                measured.insert((entry.db, entry.key.into()));
            }
        });

        let mut sums = Sums::default();
        for (db, name) in &measured {
            if let Some(entry) = measure(hub, *db, name) {
                sums.add(entry);
            }
        }

        // A sampled entry stands for many others. These keys were chosen on purpose, so each stands
        // only for itself.
        let mut rng = Rng::from_entropy();
        hub.keyspace.sample_entries(&mut rng, |entry| {
            if entry.key.len() > KEY_MAX_BYTES || !measured.contains(&(entry.db, entry.key.into()))
            {
                sums.add(entry);
            }
        });

        let mut usage = KeyUsage {
            keys: (0..hub.config.load().databases as usize)
                .map(|db| hub.keyspace.entries(db) as u64)
                .sum(),
            prefixes: prefix_rows(hub, sums.prefixes),
            curve: NodeCurve {
                limit_bytes: hub.keyspace.limit_bytes(),
                policy: hub.config.load().maxmemory_policy.name().to_owned(),
                prediction: hub.keyspace.curve.predict(),
            },
            filling_databases: hub.keyspace.filling_databases(),
            filling_pinned_bytes: (hub.keyspace.evicts() && !hub.keyspace.has_keys_to_spare())
                .then(|| hub.keyspace.pinned_bytes()),
            ..KeyUsage::default()
        };

        for hot in hot
            .iter()
            .take(ROWS_MAX)
            .filter(|hot| hot.per_second >= HOT_PER_SECOND_MIN)
        {
            let key = printable(&hot.name);
            usage.hot_keys.push(HotKeyRow {
                key,
                db: hot.db,
                node: node.clone(),
                per_second: hot.per_second,
            });
        }

        for (bytes, (db, name)) in sums.largest.into_iter().rev() {
            usage.largest_keys.push(LargeKey {
                key: printable(&name),
                db,
                node: node.clone(),
                bytes,
            });
            // The next sample would probably miss this key, so it is kept and measured again.
            self.largest.push((db, name));
        }
        usage
    }
}

/// The entry of a key that this node serves.
fn measure<'a>(hub: &Hub, db: usize, name: &'a [u8]) -> Option<SampledEntry<'a>> {
    let now_ms = hub.clock.wall_ms();
    hub.keyspace.with_key(db, name, |store, key| {
        let found = store
            .peek_live(key, now_ms)
            .filter(|_| hub.cluster.router.serves(key.slot))?;
        Some(SampledEntry {
            db,
            key: name,
            bytes: store.entry_bytes(found) as u64,
            plain_bytes: store.plain_entry_bytes(found) as u64,
            has_ttl: store.expires_at_ms(found).is_some(),
            weight: 1,
        })
    })?
}

/// The sums over the examined entries.
#[derive(Default)]
struct Sums {
    prefixes: BTreeMap<KeyName, PrefixRow>,
    /// Sizes and names, the smallest first.
    largest: BTreeSet<(u64, KeyName)>,
}

impl Sums {
    fn add(&mut self, entry: SampledEntry<'_>) {
        let row = self
            .prefixes
            .entry((entry.db, prefix_of(entry.key)))
            .or_default();
        row.keys += entry.weight;
        row.keys_without_ttl += if entry.has_ttl { 0 } else { entry.weight };
        row.bytes += entry.weight * entry.bytes;
        let is_large = self.largest.len() < ROWS_MAX
            || self
                .largest
                .first()
                .is_some_and(|(smallest, _)| entry.bytes > *smallest);
        if is_large && entry.key.len() <= KEY_MAX_BYTES {
            self.largest
                .insert((entry.bytes, (entry.db, entry.key.into())));
            if self.largest.len() > ROWS_MAX {
                self.largest.pop_first();
            }
        }
    }
}

/// Adds the reads to the sizes of the prefixes, and keeps the rows that matter.
fn prefix_rows(hub: &Hub, mut sizes: BTreeMap<KeyName, PrefixRow>) -> Vec<PrefixRow> {
    for used in hub.stats.usage.prefixes() {
        let row = sizes.entry((used.db, used.name)).or_default();
        row.hits = used.details.hits;
        row.misses = used.details.misses;
        row.repeated_misses = used.details.repeated_misses;
    }
    let rules = hub.rules.load();
    let mut rows = Vec::new();
    for ((db, prefix), row) in sizes {
        let is_guarded = rules
            .find(db, &prefix)
            .is_some_and(|rule| rule.options.guard);
        rows.push(PrefixRow {
            prefix: printable(&prefix),
            db,
            is_guarded,
            ..row
        });
    }
    main_prefixes(rows)
}

/// The prefixes with the most memory, the largest first, and then those of the others with the most
/// misses.
pub fn main_prefixes(mut rows: Vec<PrefixRow>) -> Vec<PrefixRow> {
    rows.retain(|row| row.keys > 0 || row.misses > 0);
    rows.cold_sort_by_key(|row| Reverse((row.bytes, row.misses)));
    let mut others = rows.split_off(rows.len().min(LARGEST_PREFIXES_MAX));
    others.cold_sort_by_key(|row| Reverse(row.misses));
    others.truncate(MISSED_PREFIXES_MAX);
    others.retain(|row| row.misses > 0);
    others.cold_sort_by_key(|row| Reverse(row.bytes));
    rows.extend(others);
    rows
}
