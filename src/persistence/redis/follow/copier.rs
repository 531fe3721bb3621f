//! Turns the keys and commands of a source into requests for the target.
//!
//! Most commands are replayed. The target cannot replay all: their keys may be in several slots, it may not know
//! them, or a key may have expired there while the source prolonged it. From then on such keys are *copied by value*:
//! each later command only marks them, and DUMP fetches their current state. That state may be ahead of the stream,
//! which does no harm, because no command is replayed on them any more.

use std::collections::{BTreeSet, HashSet};

use ahash::RandomState;
use anyhow::{Context, anyhow, bail};
use redis_protocol::resp2::types::OwnedFrame;

use crate::base::rng::Rng;
use crate::base::slot::slot_of;
use crate::command::core::keys;
use crate::command::core::spec::flags::WRITE;
use crate::command::core::spec::{CommandGroup, Spec};
use crate::command::families;
use crate::persistence::redis::follow::source::KeyReader;
use crate::persistence::redis::follow::target::{ImportTarget, Request};
use crate::rdb::item::{Item, KeyRecord};
use crate::rdb::reader::Batch;
use crate::rdb::skipped::SkippedKeys;
use crate::rdb::value_dump;
use crate::resp::args::{Args, OwnedArgs};

/// Requests of one pipeline.
const PIPELINE_MAX: usize = 1024;
/// Keys whose values are fetched together. Each may be large.
const FETCHED_MAX: usize = 64;
/// Keys that are copied by value, 9 to 18 bytes each. Beyond that, all keys are.
const BY_VALUE_MAX: usize = 1 << 22;
/// Keys of the snapshot that expire within this time are copied by value, because the stream may prolong them too late.
const SOON_MS: u64 = 600_000;
/// Keys for the check at the end.
const SAMPLE_KEYS: usize = 1000;
/// Bytes of requests between two looks at the target's evictions.
const CHECK_BYTES: usize = 256 * 1024;
/// Commands that reply 0 if their key has expired at the target.
const EXPIRY_COMMANDS: [&str; 5] = ["pexpireat", "expireat", "pexpire", "expire", "persist"];
/// Commands that also change a key of the same name in another database.
const CROSS_DB_COMMANDS: [&str; 2] = ["move", "copy"];
const TOO_SMALL: &str = "the target is too small: raise its maxmemory or add nodes, then import again";

/// A database and a key.
pub type DbKey = (u64, Box<[u8]>);

/// Copies from one source; see the module.
pub struct Copier<T> {
    target: T,
    /// If set, only this database is copied, into database 0.
    only_db: Option<u64>,
    /// Whether no other source writes to the target, so that FLUSHALL can be replayed.
    is_only_source: bool,
    queue: Vec<Request>,
    /// Hashes of the keys that are copied by value, in any database; `None` for all.
    by_value: Option<HashSet<u64, RandomState>>,
    hasher: RandomState,
    /// Keys to be fetched, with the source's databases.
    stale: BTreeSet<DbKey>,
    skipped: SkippedKeys,
    sample: Vec<DbKey>,
    sampled: u64,
    rng: Rng,
    evicted_keys: u64,
    unchecked_bytes: usize,
}

fn is_among(names: &[&str], args: Args<'_>) -> bool {
    names.iter().any(|name| args[0].eq_ignore_ascii_case(name.as_bytes()))
}

fn spec_of(args: Args<'_>) -> Option<&'static Spec> {
    families::table().resolve(args).ok().map(|command| command.spec)
}

/// The keys of a command; `None` if Larder does not know them.
fn keys_of(args: Args<'_>) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    keys::for_each_key(spec_of(args)?, args, |at, _| found.extend(args.get(at))).ok().map(|()| found)
}

fn is_error(reply: &OwnedFrame) -> bool {
    match reply {
        OwnedFrame::Array(replies) => replies.iter().any(is_error),
        reply => matches!(reply, OwnedFrame::Error(_)),
    }
}

impl<T: ImportTarget> Copier<T> {
    pub fn new(mut target: T, only_db: Option<u64>, is_only_source: bool) -> Self {
        Self {
            evicted_keys: target.evicted_keys(),
            target,
            only_db,
            is_only_source,
            queue: Vec::new(),
            by_value: Some(HashSet::default()),
            hasher: RandomState::new(),
            stale: BTreeSet::new(),
            skipped: SkippedKeys::default(),
            sample: Vec::new(),
            sampled: 0,
            rng: Rng::from_entropy(),
            unchecked_bytes: 0,
        }
    }

    pub fn target(&mut self) -> &mut T {
        &mut self.target
    }

    /// The keys that the target cannot have. A key counts again with each change.
    pub fn skipped(&self) -> &SkippedKeys {
        &self.skipped
    }

    /// Random keys of the snapshot and of the changes, with the source's databases.
    pub fn sample(&self) -> &[DbKey] {
        &self.sample
    }

    /// The target's database for one of the source; `None` if it is not copied.
    pub fn target_db(&self, db: u64) -> Option<u64> {
        self.only_db
            .map_or(Some(db), |only| (only == db).then_some(0))
            .filter(|db| *db < self.target.databases())
    }

    /// Forgets the changes before a new snapshot, and prepares the target.
    pub fn begin_snapshot(&mut self, is_first: bool) -> anyhow::Result<()> {
        self.queue = Vec::new();
        self.stale = BTreeSet::new();
        self.by_value = Some(HashSet::default());
        self.target.begin_snapshot(is_first)
    }

    /// Copies the keys and functions of a snapshot's batch. Returns the number of keys.
    pub fn copy_batch(&mut self, batch: &Batch, now_ms: u64) -> anyhow::Result<u64> {
        let mut requests = Vec::new();
        for item in batch.items() {
            match item.context("cannot read the snapshot")? {
                (db, Item::Key(key)) => requests.extend(self.restore_record(db, &key, now_ms)),
                (_, Item::Function(source)) => {
                    let commands =
                        vec![OwnedArgs::from_slices(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", &source])];
                    requests.push(Request { db: 0, slot: None, commands, is_repeatable: true });
                }
                (_, Item::Unsupported(name)) => self.skipped.add(&format!("type {name}"), 1),
                _ => {}
            }
        }
        for requests in requests.chunks(PIPELINE_MAX) {
            self.store(requests)?;
        }
        Ok(requests.iter().filter(|request| request.slot.is_some()).count() as u64)
    }

    fn restore_record(&mut self, db: u64, key: &KeyRecord<'_>, now_ms: u64) -> Option<Request> {
        let Some(target_db) = self.target_db(db) else {
            self.skipped.add(&format!("database {db}"), self.only_db.is_none().into());
            return None;
        };
        if key.meta.expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms < now_ms + SOON_MS) {
            self.add_by_value(&key.name);
        }
        self.add_sample(db, &key.name);
        let (option, number) = match key.meta.counter {
            Some(counter) => ("FREQ", counter.into()),
            None => ("IDLETIME", key.meta.idle_seconds.min(u32::MAX.into())),
        };
        // For RESTORE, 0 means no expiration.
        let expires_at_ms = key.meta.expires_at_ms.map_or(0, |expires_at_ms| expires_at_ms.max(1));
        Some(restore(
            target_db,
            &key.name,
            [&[key.kind], key.body].concat(),
            expires_at_ms,
            &["ABSTTL", option, &number.to_string()],
        ))
    }

    /// Runs requests that store whole values.
    fn store(&mut self, requests: &[Request]) -> anyhow::Result<()> {
        for (request, reply) in requests.iter().zip(self.run(requests)?) {
            match reply {
                OwnedFrame::Error(text) if text.starts_with("OOM") => bail!(TOO_SMALL),
                OwnedFrame::Error(_) if request.slot.is_none() => {
                    self.skipped.add("invalid function library", 1)
                }
                OwnedFrame::Error(text) if text.starts_with("ERR") => {
                    self.skipped.add("unknown type or invalid value", 1)
                }
                OwnedFrame::Error(text) => bail!("the target refuses keys: {text}"),
                _ => {}
            }
        }
        Ok(())
    }

    fn run(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>> {
        let replies = self.target.run(requests)?;
        let commands = requests.iter().flat_map(|request| &request.commands);
        self.unchecked_bytes += commands.map(|command| command.as_args().total_bytes()).sum::<usize>();
        if self.unchecked_bytes >= CHECK_BYTES {
            self.check_evictions()?;
        }
        Ok(replies)
    }

    /// Fails if the target has evicted a key since the last check.
    pub fn check_evictions(&mut self) -> anyhow::Result<()> {
        let evicted = self.target.evicted_keys();
        self.unchecked_bytes = 0;
        if evicted > std::mem::replace(&mut self.evicted_keys, evicted) {
            Err(anyhow!(TOO_SMALL))
        } else {
            Ok(())
        }
    }

    fn add_sample(&mut self, db: u64, key: &[u8]) {
        self.sampled += 1;
        let at = self.rng.below(self.sampled) as usize;
        if self.sample.len() < SAMPLE_KEYS {
            self.sample.push((db, key.into()));
        } else if at < SAMPLE_KEYS {
            self.sample[at] = (db, key.into());
        }
    }

    fn add_by_value(&mut self, key: &[u8]) {
        self.by_value.take_if(|hashes| hashes.len() >= BY_VALUE_MAX);
        if let Some(hashes) = &mut self.by_value {
            hashes.insert(self.hasher.hash_one(key));
        }
    }

    fn is_by_value(&self, key: &[u8]) -> bool {
        self.by_value.as_ref().is_none_or(|hashes| hashes.contains(&self.hasher.hash_one(key)))
    }

    /// Copies the keys of a command by value from now on.
    fn mark_stale(&mut self, db: u64, args: Args<'_>, keys: &[&[u8]]) {
        let dbs = if is_among(&CROSS_DB_COMMANDS, args) {
            0..self.target.databases().max(self.only_db.unwrap_or(0) + 1)
        } else {
            db..db + 1
        };
        for key in keys {
            self.add_by_value(key);
            let copied: Vec<u64> = dbs.clone().filter(|db| self.target_db(*db).is_some()).collect();
            self.stale.extend(copied.into_iter().map(|db| (db, Box::from(*key))));
        }
    }

    /// Whether the target can replay commands on these keys as one request.
    fn can_replay(&self, keys: &[&[u8]]) -> bool {
        let is_one_slot = || keys.iter().all(|key| slot_of(key) == slot_of(keys[0]));
        !keys.is_empty()
            && !keys.iter().any(|key| self.is_by_value(key))
            && (!self.target.is_cluster() || is_one_slot())
    }

    /// Queues one command, or those of a transaction, each with its database. Call [`Self::flush`] afterwards.
    pub fn add_commands(
        &mut self,
        commands: Vec<(u64, OwnedArgs)>,
        source: &mut KeyReader<'_>,
    ) -> anyhow::Result<()> {
        let Some(db) = commands.first().map(|(db, _)| *db) else { return Ok(()) };
        let plain_keys = |(own_db, command): &'_ (u64, OwnedArgs)| {
            let args = command.as_args();
            let has_hidden_keys =
                spec_of(args)?.hidden_keys.is_some_and(|has_hidden_keys| has_hidden_keys(args));
            let is_plain = *own_db == db && !has_hidden_keys && !is_among(&CROSS_DB_COMMANDS, args);
            keys_of(args)
                .filter(|keys| is_plain && !keys.is_empty())
                .map(|keys| keys.into_iter().map(Box::from).collect())
        };
        let keys: Vec<Box<[u8]>> =
            commands.iter().map(plain_keys).collect::<Option<Vec<Vec<_>>>>().unwrap_or_default().concat();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
        if self.target_db(db).is_some() && self.can_replay(&keys) {
            let mut commands: Vec<OwnedArgs> = commands.into_iter().map(|(_, command)| command).collect();
            if commands.len() > 1 {
                commands.insert(0, OwnedArgs::from_slices(&["MULTI"]));
                commands.push(OwnedArgs::from_slices(&["EXEC"]));
            }
            self.add_sample(db, keys[0]);
            self.queue.push(Request {
                db: self.target_db(db).unwrap_or(0),
                slot: Some(slot_of(keys[0])),
                commands,
                is_repeatable: false,
            });
            return Ok(());
        }
        match <[_; 1]>::try_from(commands) {
            Ok([(db, command)]) => self.add_special(db, command, source),
            Err(commands) => {
                // A transaction that cannot be replayed as a whole loses its atomicity.
                for command in commands {
                    self.add_commands(vec![command], source)?;
                }
                Ok(())
            }
        }
    }

    /// Handles a command that has no keys, or that cannot be replayed.
    fn add_special(&mut self, db: u64, command: OwnedArgs, source: &mut KeyReader<'_>) -> anyhow::Result<()> {
        let args = command.as_args();
        let keys: Vec<Vec<u8>> = match keys_of(args) {
            Some(keys) => keys.into_iter().map(Vec::from).collect(),
            None => source.keys_of(args)?,
        };
        if !keys.is_empty() {
            self.mark_stale(db, args, &keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
            return Ok(());
        }
        let Some(spec) = spec_of(args) else { return Ok(()) };
        let is_scripting = spec.group == CommandGroup::Scripting;
        let is_of_db = is_among(&["flushdb"], args) || spec.script.is_some();
        let Some(db) =
            (if is_of_db { self.target_db(db) } else { Some(0) }).filter(|_| spec.has(WRITE) || is_scripting)
        else {
            return Ok(());
        };
        let is_plain_swap = self.only_db.is_none() && self.by_value.as_ref().is_some_and(HashSet::is_empty);
        if !is_scripting && !self.is_only_source || is_among(&["swapdb"], args) && !is_plain_swap {
            let name = String::from_utf8_lossy(&args[0]).to_uppercase();
            bail!("the source ran {name}, which the import cannot repeat; flush the target and import again");
        }
        // A retry would run after later commands, so a failure ends the import.
        self.queue.push(Request { db, slot: None, commands: vec![command], is_repeatable: false });
        Ok(())
    }

    /// Replays the queued commands, and copies the marked keys by value.
    pub fn flush(&mut self, source: &mut KeyReader<'_>) -> anyhow::Result<()> {
        for requests in std::mem::take(&mut self.queue).chunks(PIPELINE_MAX) {
            let replies = self.run(requests)?;
            for (request, reply) in requests.iter().zip(&replies) {
                self.check_replay(request, reply)?;
            }
        }
        while !self.stale.is_empty() {
            let keys: Vec<DbKey> = self.stale.iter().take(FETCHED_MAX).cloned().collect();
            let request = |((db, key), value): (&DbKey, Option<(Vec<u8>, u64)>)| {
                let db = self.target_db(*db).unwrap_or(0);
                let Some((value, ttl_ms)) = value else {
                    let commands = vec![OwnedArgs::from_slices(&[&b"DEL"[..], key])];
                    return Request { db, slot: Some(slot_of(key)), commands, is_repeatable: true };
                };
                restore(db, key, value, ttl_ms, &[])
            };
            let requests: Vec<Request> = keys.iter().zip(source.fetch(&keys)?).map(request).collect();
            self.store(&requests)?;
            for key in &keys {
                self.stale.remove(key);
            }
        }
        Ok(())
    }

    /// Marks the keys of a replayed request if it failed, or if an earlier one with any of its keys did.
    fn check_replay(&mut self, request: &Request, reply: &OwnedFrame) -> anyhow::Result<()> {
        if let (None, OwnedFrame::Error(text)) = (request.slot, reply) {
            bail!("the target refuses a command of the source: {text}");
        }
        let inner = if request.commands.len() > 1 { &request.commands[1..] } else { &request.commands[..] };
        let replies = match reply {
            OwnedFrame::Array(replies) if request.commands.len() > 1 => &replies[..],
            reply => std::slice::from_ref(reply),
        };
        let has_expired = |(command, reply): (&OwnedArgs, &OwnedFrame)| {
            *reply == OwnedFrame::Integer(0) && is_among(&EXPIRY_COMMANDS, command.as_args())
        };
        let keys: Vec<&[u8]> =
            inner.iter().filter_map(|command| keys_of(command.as_args())).flatten().collect();
        if is_error(reply)
            || inner.iter().zip(replies).any(has_expired)
            || keys.iter().any(|key| self.is_by_value(key))
        {
            self.mark_stale(self.only_db.unwrap_or(request.db), inner[0].as_args(), &keys);
        }
        Ok(())
    }
}

/// RESTORE with REPLACE, for a type byte and a body.
fn restore(db: u64, key: &[u8], mut value: Vec<u8>, ttl_ms: u64, options: &[&str]) -> Request {
    value_dump::close_body(&mut value);
    let ttl = ttl_ms.to_string();
    let words = [&b"RESTORE"[..], key, ttl.as_bytes(), &value, b"REPLACE"]
        .into_iter()
        .chain(options.iter().map(|word| word.as_bytes()));
    let commands = vec![OwnedArgs::from_slices(&words.collect::<Vec<_>>())];
    Request { db, slot: Some(slot_of(key)), commands, is_repeatable: true }
}
