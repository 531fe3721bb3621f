//! Reads some keys of running servers, with commands that change nothing, and at a bounded rate.
//!
//! SCAN returns keys in the order of their hashes, so its first ones are a random sample. Each
//! database of each server is a *stratum*, and all strata are read to the same share.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use redis_protocol::resp2::types::OwnedFrame;

use super::scale::{SampledKey, Scale};
use super::summary::{LARGER_SAMPLE, Sample};
use crate::import_export::{ProgressTimer, Report};
use larder_base::clock::Clock;
use larder_base::slot::{Slot, slot_of};
use larder_base::text::{count, counted, size};
use larder_persistence::redis::replicaof::keys::{FetchedValue, VALUE_COMMANDS, strings_of};
use larder_redis_client::connection::{ServerConnection, number_in, text_of};
use larder_redis_client::endpoint::ServerTarget;
use larder_redis_client::topology::Topology;
use larder_store::compression::STRING_BYTES_MAX;
use larder_store::value::Thresholds;

/// The bounds of the rate, for all servers together.
const KEYS_PER_SECOND: u64 = 5_000;
const BYTES_PER_SECOND: u64 = 10 << 20;
/// Keys of one pipeline.
const BATCH_KEYS: u64 = 50;
/// The most bytes that one pipeline asks for, unless a single value is larger. A full Redis evicts
/// keys to buffer replies.
const BATCH_BYTES: u64 = 64 << 10;
/// A cluster is scanned slot by slot, so its sample is not random if one hash tag has more than
/// this part of it.
const TAG_SHARE_MAX: f64 = 0.05;
/// A larger value is not read as a whole, because its DUMP would delay the source's clients. The
/// longest string that is compressed takes less, also with the rounding of the source's allocator.
const VALUE_BYTES_MAX: u64 = STRING_BYTES_MAX as u64 * 3 / 2;
/// The part that is read of a larger list or hash: about these bytes, in at most so many elements.
const PART_BYTES: u64 = 2 << 20;
const PART_ELEMENTS_MAX: u64 = 20_000;
/// The elements from which MEMORY USAGE first estimates a value, which may be too large to visit
/// all. With its default of 5, Valkey and Redis 7 miss the one long field of a hash, or multiply
/// it.
const FIRST_SAMPLES: &str = "512";
/// The samples for the exact size of a value that is read anyway.
const ALL_SAMPLES: &str = "0";

/// One database of one server.
struct Stratum {
    server: usize,
    db: u64,
    keys: u64,
    scanned_keys: u64,
    /// `None` after the last key.
    cursor: Option<String>,
}

impl Stratum {
    /// The number of keys for which each scanned one stands.
    fn weight(&self) -> f64 {
        if self.cursor.is_none() {
            1.0
        } else {
            (self.keys.max(1) as f64 / self.scanned_keys as f64).max(1.0)
        }
    }
}

struct Sampler {
    connections: Vec<ServerConnection>,
    strata: Vec<Stratum>,
    scale: Scale,
    clock: Clock,
    unread_keys: u64,
    /// For each slot, the number of scanned keys that contain a `{`.
    tagged_keys: BTreeMap<Slot, u64>,
}

/// Samples all primaries of a source for about this time, or until all keys are read.
///
/// # Errors
/// A server does not answer, or refuses INFO, SELECT, SCAN, MEMORY USAGE, DUMP or PTTL. Or the
/// sample is not random.
pub(super) fn sample(
    topology: &Topology,
    only_db: Option<u64>,
    thresholds: Thresholds,
    seconds: u64,
    report: Report<'_>,
) -> anyhow::Result<Sample> {
    let clock = Clock::system();
    let scale = Scale::new(thresholds, clock.wall_ms());
    let mut sampler = Sampler {
        connections: Vec::new(),
        strata: Vec::new(),
        scale,
        clock,
        unread_keys: 0,
        tagged_keys: BTreeMap::new(),
    };

    let mut source_bytes = 0_u64;
    for server in &topology.primaries {
        source_bytes = source_bytes.saturating_add(sampler.add_server(server)?);
    }
    let all_strata = sampler.strata.len();
    sampler
        .strata
        .retain(|stratum| only_db.is_none_or(|db| db == stratum.db));
    sampler.run(seconds, report)?;

    let is_partial = sampler
        .strata
        .iter()
        .any(|stratum| stratum.cursor.is_some());
    let keys_before = sampler
        .strata
        .iter()
        .fold(0_u64, |sum, stratum| sum.saturating_add(stratum.keys));
    if !is_partial && sampler.scanned_keys() < keys_before / 2 {
        bail!("the source has lost most of its keys meanwhile; try again when the cache is warm");
    }

    let mut notes = Vec::new();
    if is_partial && sampler.strata.len() < all_strata {
        // The source tells its memory only for all databases together, so the sample of some of
        // them cannot be compared with it.
        source_bytes = 0;
        notes.push(
            "The sample may have missed large keys. That can only be checked for all databases together."
                .to_owned(),
        );
    }
    if sampler.unread_keys > 0 {
        notes.push(format!(
            "Values above {} were not read, and count with their size at the source: {} of the sample.",
            size(VALUE_BYTES_MAX),
            counted(sampler.unread_keys, "key")
        ));
    }

    if is_partial && topology.is_cluster {
        let keys_max = TAG_SHARE_MAX * sampler.scanned_keys() as f64;
        if sampler
            .tagged_keys
            .values()
            .any(|keys| *keys as f64 > keys_max)
        {
            bail!("too many of the sampled keys share one hash tag; {LARGER_SAMPLE}");
        }
        notes.push(
            "Only some slots were sampled. If many keys share a hash tag, use the RDB file of each node."
                .to_owned(),
        );
    }

    Ok(Sample {
        weights: sampler.strata.iter().map(Stratum::weight).collect(),
        source_bytes,
        measured: sampler.scale.finish(),
        is_by_slot: topology.is_cluster,
        notes,
    })
}

impl Sampler {
    /// Adds the strata of a server, and returns the memory of its data.
    fn add_server(&mut self, server: &ServerTarget) -> anyhow::Result<u64> {
        let mut connection = ServerConnection::open(server)?;
        // Before Redis 7.2, the sampled keys count as used.
        let _ = connection.call_status(&["CLIENT", "NO-TOUCH", "ON"]);

        for (name, line) in connection.call_fields(&["INFO", "keyspace"])? {
            let Some(db) = name
                .strip_prefix("db")
                .and_then(|number| number.parse().ok())
            else {
                continue;
            };
            let keys = line
                .split(',')
                .find_map(|field| field.strip_prefix("keys=")?.parse().ok());
            self.strata.push(Stratum {
                server: self.connections.len(),
                db,
                keys: keys.context("invalid reply to INFO keyspace")?,
                scanned_keys: 0,
                cursor: Some("0".to_owned()),
            });
        }

        let memory = connection.call_fields(&["INFO", "memory"])?;
        self.connections.push(connection);
        Ok(number_in(&memory, "used_memory_dataset").unwrap_or(0))
    }

    fn run(&mut self, seconds: u64, report: Report<'_>) -> anyhow::Result<()> {
        let end_ms = self.mono_ms() + seconds * 1000;
        let mut timer = ProgressTimer::new(self.mono_ms());
        while self.mono_ms() < end_ms {
            let open = self
                .strata
                .iter()
                .enumerate()
                .filter(|(_, stratum)| stratum.cursor.is_some());
            let Some((number, _)) =
                open.max_by(|(_, left), (_, right)| left.weight().total_cmp(&right.weight()))
            else {
                break;
            };

            let began_ms = self.mono_ms();
            let names = self.scan(number)?;
            let keys = BATCH_KEYS.max(names.len() as u64);
            self.read(number, names)?;
            self.wait_until(began_ms + (keys * 1000).div_ceil(KEYS_PER_SECOND));

            if timer.has_elapsed(self.mono_ms()) {
                report(&format!(
                    "{} keys sampled, at most {} s to go",
                    count(self.scanned_keys()),
                    end_ms.saturating_sub(began_ms) / 1000
                ));
            }
        }
        Ok(())
    }

    fn scanned_keys(&self) -> u64 {
        self.strata.iter().map(|stratum| stratum.scanned_keys).sum()
    }

    fn mono_ms(&self) -> u64 {
        self.clock.mono_ns() / 1_000_000
    }

    fn wait_until(&self, due_ms: u64) {
        thread::sleep(Duration::from_millis(due_ms.saturating_sub(self.mono_ms())));
    }

    /// Selects the database of a stratum, and returns its next names.
    fn scan(&mut self, number: usize) -> anyhow::Result<Vec<Vec<u8>>> {
        // A connection begins in database 0. If that is the only one, the user needs no permission
        // for SELECT.
        let must_select = self.strata.iter().any(|stratum| stratum.db != 0);
        let stratum = &mut self.strata[number];
        let connection = &mut self.connections[stratum.server];
        if must_select {
            connection.call_status(&["SELECT", &stratum.db.to_string()])?;
        }
        let cursor = stratum.cursor.take().unwrap_or_default();
        if let OwnedFrame::Array(reply) =
            connection.call(&["SCAN", &cursor, "COUNT", &BATCH_KEYS.to_string()])?
            && let Ok([next, OwnedFrame::Array(names)]) = <[OwnedFrame; 2]>::try_from(reply)
        {
            stratum.cursor = text_of(&next).filter(|next| next != "0");
            stratum.scanned_keys += names.len() as u64;
            return Ok(strings_of(names));
        }
        bail!("invalid reply to SCAN")
    }

    /// Measures keys of the selected database.
    fn read(&mut self, stratum: usize, names: Vec<Vec<u8>>) -> anyhow::Result<()> {
        let Stratum { server, db, .. } = self.strata[stratum];
        let sizes = memory_usage(
            &mut self.connections[server],
            names.iter().map(Vec::as_slice),
            FIRST_SAMPLES,
        )?;

        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for (name, size) in names.into_iter().zip(sizes) {
            if name.contains(&b'{') {
                *self.tagged_keys.entry(slot_of(&name)).or_default() += 1;
            }
            let Some(source_bytes) = size else {
                continue;
            };

            let key = SampledKey {
                stratum,
                db,
                name: name.into(),
                source_bytes,
            };
            if key.source_bytes > VALUE_BYTES_MAX {
                self.read_part(server, key)?;
                continue;
            }

            if batch_bytes + key.source_bytes > BATCH_BYTES {
                self.read_values(server, std::mem::take(&mut batch))?;
                batch_bytes = 0;
            }
            batch_bytes += key.source_bytes;
            batch.push(key);
        }
        self.read_values(server, batch)
    }

    /// Measures a key that is too large for DUMP. The elements of a list or hash shrink one by one,
    /// so a part stands for all of them. Any other key counts with its size at the source.
    fn read_part(&mut self, server: usize, key: SampledKey) -> anyhow::Result<()> {
        let due_ms = self.mono_ms() + PART_BYTES * 1000 / BYTES_PER_SECOND;
        let connection = &mut self.connections[server];
        let name = &*key.name;
        // A key of another type gets an error.
        connection.send_commands(&[[b"LLEN".as_slice(), name], [b"HLEN", name]])?;
        let (is_list, length) = match read_replies(connection, 2)?[..] {
            [OwnedFrame::Integer(length), _] => (true, length.unsigned_abs()),
            [_, OwnedFrame::Integer(length)] => (false, length.unsigned_abs()),
            _ => (false, 0),
        };

        let wanted = (length.saturating_mul(PART_BYTES) / key.source_bytes).min(PART_ELEMENTS_MAX);
        let mut texts = Vec::new();
        if wanted > 0 {
            let number = (wanted - u64::from(is_list)).to_string();
            connection.send_command(&if is_list {
                [b"LRANGE".as_slice(), name, b"0", number.as_bytes()]
            } else {
                [b"HRANDFIELD", name, number.as_bytes(), b"WITHVALUES"]
            })?;
            if let OwnedFrame::Array(elements) = connection.reply()? {
                texts = strings_of(elements);
            }
            self.wait_until(due_ms);
        }

        let elements = texts.len() / if is_list { 1 } else { 2 };
        if elements == 0 {
            self.unread_keys += 1;
            self.scale.add_unread(&key);
        } else {
            self.scale
                .add_part(key, is_list, &texts, length as f64 / elements as f64);
        }
        Ok(())
    }

    /// Measures a batch of keys, and waits for as long as their bytes may take.
    fn read_values(&mut self, server: usize, keys: Vec<SampledKey>) -> anyhow::Result<()> {
        let began_ms = self.mono_ms();
        let connection = &mut self.connections[server];
        let sizes = memory_usage(connection, keys.iter().map(|key| &*key.name), ALL_SAMPLES)?;

        let requests: Vec<[&[u8]; 2]> = keys
            .iter()
            .flat_map(|key| VALUE_COMMANDS.map(|name| [name.as_bytes(), &key.name]))
            .collect();
        connection.send_commands(&requests)?;
        let mut bytes = 0;
        for (mut key, size) in keys.into_iter().zip(sizes) {
            key.source_bytes = size.unwrap_or(key.source_bytes);
            let replies = read_replies(connection, VALUE_COMMANDS.len())?;
            let fetched = FetchedValue::from_replies(&replies, self.clock.wall_ms());
            if let Some(fetched) = fetched.context("the source refuses to read a key")? {
                bytes += key.source_bytes.max(fetched.value.len() as u64);
                self.scale.add(key, &fetched);
            }
        }
        self.wait_until(began_ms + (bytes * 1000).div_ceil(BYTES_PER_SECOND));
        Ok(())
    }
}

/// Asks for the memory of keys with one pipeline. A key that is gone has `None`.
fn memory_usage<'a>(
    connection: &mut ServerConnection,
    names: impl Iterator<Item = &'a [u8]>,
    samples: &str,
) -> anyhow::Result<Vec<Option<u64>>> {
    let requests: Vec<[&[u8]; 5]> = names
        .map(|name| {
            [
                "MEMORY".as_bytes(),
                b"USAGE",
                name,
                b"SAMPLES",
                samples.as_bytes(),
            ]
        })
        .collect();
    connection.send_commands(&requests)?;

    let mut sizes = Vec::new();
    for reply in read_replies(connection, requests.len())? {
        sizes.push(match reply {
            OwnedFrame::Integer(bytes) => Some(bytes.try_into().unwrap_or(0)),
            OwnedFrame::Error(text) => bail!("the source refuses MEMORY USAGE: {text}"),
            _ => None,
        });
    }
    Ok(sizes)
}

/// Reads replies. The error for an unknown command loses its arguments, because a key may be a
/// session's token.
fn read_replies(
    connection: &mut ServerConnection,
    count: usize,
) -> anyhow::Result<Vec<OwnedFrame>> {
    let mut replies = Vec::new();
    for _ in 0..count {
        let mut reply = connection.reply()?;
        if let OwnedFrame::Error(text) = &mut reply
            && let Some(at) = text.find(", with args")
        {
            text.truncate(at);
        }
        replies.push(reply);
    }
    Ok(replies)
}
