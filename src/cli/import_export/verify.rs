//! Compares the keys of a source with those of the target, at the end of an import: their values by
//! digest, and whether they expire. Further keys of the target do not count, since it need not be
//! empty at the start. It may lack as many keys as it has evicted.

use std::sync::atomic::Ordering;

use anyhow::{Context, anyhow, bail, ensure};
use redis_protocol::resp2::types::OwnedFrame;

use super::pages::{CopiedKey, length_of};
use super::source::Source;
use larder_base::clock::Clock;
use larder_persistence::redis::replicaof::copier::Copier;
use larder_persistence::redis::replicaof::keys::{
    DbKey, FetchedValue, KeyReader, VALUE_COMMANDS, strings_of,
};
use larder_persistence::redis::replicaof::network::NetworkTarget;
use larder_persistence::redis::replicaof::source::ReplicationLink;
use larder_persistence::redis::replicaof::target::{ImportTarget, Request};
use larder_rdb::item::Item;
use larder_rdb::reader::{Batch, is_large_collection, parts_of_key};
use larder_rdb::value_dump;
use larder_redis_client::connection::{fields_of, text_of};
use larder_resp::args::OwnedArgs;
use larder_store::staging::PartNumber;
use larder_store::value::digest::{StepwiseDigest, of_value};
use larder_store::value::rdb;
use larder_store::value::{Thresholds, ValueRef};

/// Keys and fields that expire within this time count as expired, because the servers are not read
/// at the same moment.
const EXPIRING_MS: u64 = 2_000;
/// Keys that are read together. Each may be large.
const KEYS_PER_STEP: usize = 128;
const DIGEST_SEED: u64 = 1;

/// The result of a comparison that has found no difference.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Compared {
    pub equal_keys: u64,
    /// Keys that the target lacks, and all that it has evicted during the import.
    pub evicted_keys: u64,
    pub evictions: u64,
    /// Keys for which the time did not suffice. The number is an estimate, but 0 only if there are
    /// none.
    pub remaining_keys: u64,
}

struct Comparison<'a> {
    copier: &'a mut Copier<NetworkTarget>,
    clock: &'a Clock,
    deadline_ms: u64,
    equal_keys: u64,
    /// The elements in the earlier parts of the present collection.
    equal_elements: usize,
    /// The target lacks that collection.
    skips_parts: bool,
    evicted_keys: u64,
    /// The target's evictions at the last look.
    evictions: u64,
}

/// Compares keys for about `seconds`. It reads them from `snapshot`, or else by SCAN. The source
/// must not change.
///
/// # Errors
/// A key differs, or a server does not answer.
pub(super) fn compare(
    source: &Source,
    snapshot: Option<ReplicationLink<'_>>,
    copier: &mut Copier<NetworkTarget>,
    seconds: u64,
) -> anyhow::Result<Compared> {
    let clock = &Clock::system();
    let mut comparison = Comparison {
        copier,
        clock,
        deadline_ms: clock.wall_ms() + seconds * 1000,
        equal_keys: 0,
        equal_elements: 0,
        skips_parts: false,
        evicted_keys: 0,
        evictions: 0,
    };

    let (is_complete, total_keys) = match snapshot {
        Some(link) => (
            comparison.compare_snapshot(link)?,
            source.progress.keys.load(Ordering::Relaxed),
        ),
        None => {
            let server = || Ok(source.server.clone());
            let mut reader = KeyReader::new(&server, &source.progress.is_cancelled, clock);
            let mut databases = key_counts(&mut reader)?;
            databases.retain(|(db, _)| comparison.copier.target_db(*db).is_some());
            (
                comparison.scan(&mut reader, &databases)?,
                databases.iter().map(|(_, keys)| keys).sum(),
            )
        }
    };

    let Comparison {
        equal_keys,
        evicted_keys,
        ..
    } = comparison;
    let remaining_keys = if is_complete {
        0
    } else {
        // `total_keys` may be outdated, and the summary takes 0 for a complete comparison.
        total_keys.saturating_sub(equal_keys + evicted_keys).max(1)
    };
    Ok(Compared {
        equal_keys,
        evicted_keys,
        evictions: copier.evictions(),
        remaining_keys,
    })
}

/// The databases of the source that have keys, each with their number.
fn key_counts(reader: &mut KeyReader<'_>) -> anyhow::Result<Vec<(u64, u64)>> {
    let replies = reader.run(&[OwnedArgs::from_slices(&["INFO", "keyspace"])])?;
    let fields = fields_of(&text_of(&replies[0]).context("the source refuses INFO")?);
    let count = |(name, numbers): (&String, &String)| {
        let keys: u32 = numbers
            .strip_prefix("keys=")?
            .split(',')
            .next()?
            .parse()
            .ok()?;
        Some((name.strip_prefix("db")?.parse().ok()?, keys.into()))
    };
    Ok(fields.iter().filter_map(count).collect())
}

/// The digest of an encoded value at a time; `None` if it is a hash whose fields have all expired
/// then.
fn digest_of(value: &[u8], now_ms: u64) -> Result<Option<u64>, rdb::MalformedValue> {
    let (value, _) = value_dump::read_body(value, &Thresholds::default())?;
    Ok(match value.as_ref() {
        ValueRef::Hash(hash) if hash.is_empty(now_ms) => None,
        // This digest does not depend on how a server divides the entries into nodes.
        stream @ ValueRef::Stream(_) => {
            let mut digest = StepwiseDigest::new(DIGEST_SEED, usize::MAX);
            while digest.add_part(stream, now_ms) {}
            Some(digest.sum)
        }
        value => Some(of_value(value, DIGEST_SEED, now_ms)),
    })
}

fn difference(key: &[u8]) -> anyhow::Error {
    let name = key.escape_ascii();
    anyhow!(
        "the key '{name}' differs between source and target: did a client write to one of them?"
    )
}

impl Comparison<'_> {
    /// Whether the time is over. Even without time, the first step runs.
    fn is_late(&self) -> bool {
        self.equal_keys + self.evicted_keys > 0 && self.clock.wall_ms() >= self.deadline_ms
    }

    /// Counts a key that the target lacks.
    ///
    /// # Errors
    /// No eviction explains it.
    fn count_missing(&mut self, key: &[u8]) -> anyhow::Result<()> {
        if self.evicted_keys == self.evictions {
            self.evictions = self.copier.evictions();
        }
        self.evicted_keys += 1;
        ensure!(self.evicted_keys <= self.evictions, difference(key));
        Ok(())
    }

    /// Returns whether the time has sufficed for all keys.
    fn scan(
        &mut self,
        reader: &mut KeyReader<'_>,
        databases: &[(u64, u64)],
    ) -> anyhow::Result<bool> {
        for (db, _) in databases {
            let mut cursor = "0".to_owned();
            loop {
                if self.is_late() {
                    return Ok(false);
                }

                let select = OwnedArgs::from_slices(&["SELECT", &db.to_string()]);
                let scan =
                    OwnedArgs::from_slices(&["SCAN", &cursor, "COUNT", &KEYS_PER_STEP.to_string()]);
                let Some(OwnedFrame::Array(mut reply)) = reader.run(&[select, scan])?.pop() else {
                    bail!("the source refuses SCAN");
                };
                let (Some(OwnedFrame::Array(names)), Some(next)) = (reply.pop(), reply.pop())
                else {
                    bail!("invalid reply to SCAN");
                };

                let keys: Vec<DbKey> = strings_of(names)
                    .into_iter()
                    .map(|name| (*db, name.into()))
                    .collect();
                let values = reader.fetch(&keys)?;
                let (large, small): (Vec<_>, Vec<_>) = keys
                    .into_iter()
                    .zip(values)
                    .filter_map(|(key, value)| Some((key, value?)))
                    .partition(|(_, original)| is_large_collection(&original.value));
                self.compare_keys(&small)?;
                for ((db, key), original) in large {
                    let mut parts =
                        parts_of_key(db, &key, &original.value, original.expires_at_ms)?;
                    while let Some(batch) = parts.next_batch()? {
                        if !self.compare_batch(&batch)? {
                            return Ok(false);
                        }
                    }
                }

                cursor = text_of(&next).context("invalid reply to SCAN")?;
                if cursor == "0" {
                    break;
                }
            }
        }
        Ok(true)
    }

    /// Returns whether the time has sufficed for all keys.
    fn compare_snapshot(&mut self, mut link: ReplicationLink<'_>) -> anyhow::Result<bool> {
        let mut is_complete = true;
        let visited = link.read_snapshot(|batch| {
            is_complete = self.compare_batch(batch)?;
            // Only an error ends the transfer.
            ensure!(is_complete, "the time is over");
            Ok(())
        })?;

        if is_complete {
            visited.map(|()| true)
        } else {
            Ok(false)
        }
    }

    /// Returns whether the time has sufficed.
    fn compare_batch(&mut self, batch: &Batch) -> anyhow::Result<bool> {
        let mut originals: Vec<(DbKey, FetchedValue)> = Vec::new();
        for item in batch.items() {
            if let (db, Item::Key(key)) = item?
                && self.copier.target_db(db).is_some()
            {
                let value = FetchedValue {
                    value: key.dump_body(),
                    expires_at_ms: key.meta.expires_at_ms,
                };
                originals.push(((db, key.name.into()), value));
            }
        }

        for originals in originals.chunks(KEYS_PER_STEP) {
            if self.is_late() {
                return Ok(false);
            }
            match (batch.part, &originals[0]) {
                (Some(part), ((db, key), value)) => {
                    self.compare_part(*db, key, value, part.number)?
                }
                (None, _) => self.compare_keys(originals)?,
            }
        }
        Ok(true)
    }

    fn compare_keys(&mut self, originals: &[(DbKey, FetchedValue)]) -> anyhow::Result<()> {
        let spread = self.copier.target().spread();
        let mut requests = Vec::new();
        for ((db, key), _) in originals {
            let db = self.copier.target_db(*db).unwrap_or(0);
            requests.extend(
                VALUE_COMMANDS.map(|name| Request::for_key(spread, db, &[name.as_bytes(), key])),
            );
        }
        let replies = self.copier.target().run(&requests)?;

        let now_ms = self.clock.wall_ms();
        let horizon_ms = now_ms + EXPIRING_MS;
        for (((_, key), original), replies) in
            originals.iter().zip(replies.chunks(VALUE_COMMANDS.len()))
        {
            let copy = FetchedValue::from_replies(replies, now_ms)
                .context("the target refuses to read a key")?;

            // The summary names a value that Larder cannot read among the skipped keys.
            let Ok(digest) = digest_of(&original.value, horizon_ms) else {
                continue;
            };
            let has_expired = digest.is_none()
                || original
                    .expires_at_ms
                    .is_some_and(|expires_at_ms| expires_at_ms <= horizon_ms);
            let is_equal = |copy: FetchedValue| {
                copy.expires_at_ms.is_some() == original.expires_at_ms.is_some()
                    && digest_of(&copy.value, horizon_ms).is_ok_and(|own| own == digest)
            };

            match copy.map(is_equal) {
                Some(false) if !has_expired => return Err(difference(key)),
                None if !has_expired => self.count_missing(key)?,
                _ => self.equal_keys += 1,
            }
        }
        Ok(())
    }

    fn compare_part(
        &mut self,
        db: u64,
        key: &[u8],
        part: &FetchedValue,
        number: PartNumber,
    ) -> anyhow::Result<()> {
        let value =
            rdb::decode(&part.value, &Thresholds::default()).map_err(|_| difference(key))?;
        let mut copy = CopiedKey {
            db: self.copier.target_db(db).unwrap_or(0),
            target: self.copier.target(),
            key,
        };
        if number.index == 0 {
            self.equal_elements = 0;
            self.skips_parts = false;
        } else if self.skips_parts {
            return Ok(());
        }

        let horizon_ms = || self.clock.wall_ms() + EXPIRING_MS;
        let mut is_equal = copy.has_part(value.as_ref(), self.equal_elements, horizon_ms)?;
        self.equal_elements += length_of(value.as_ref());
        if number.is_last {
            is_equal = is_equal
                && copy.has_at_most(value.value_type(), self.equal_elements)?
                && copy.expires()? == part.expires_at_ms.is_some();
        }

        let has_expired = part
            .expires_at_ms
            .is_some_and(|at_ms| at_ms <= horizon_ms());
        if !is_equal && !has_expired {
            ensure!(!copy.exists()?, difference(key));
            self.skips_parts = true;
            return self.count_missing(key);
        }
        self.equal_keys += u64::from(number.is_last);
        Ok(())
    }
}
