//! Turns the keys and commands of a source into requests for the target.
//!
//! Commands are replayed, while the target keeps its expired keys until the source removes them.
//! The target cannot replay all commands: their keys may be in several slots or databases, it may
//! not know them, or it may have stopped keeping expired keys. From then on such keys are *copied
//! by value*: each later command only marks them, and DUMP fetches their current state. That state
//! may be ahead of the stream, which does no harm, because no command is replayed on them any more.
//!
//! A full target may evict a key on which later commands build. So a replayed request asks whether
//! its keys exist. One that is missing after an eviction is copied by value, too.
//!
//! A large collection goes in parts. If the target loses the earlier ones, as when their slot
//! moves, the key is copied again: by value, or in another pass over the file.

use std::collections::{BTreeSet, HashSet};

use ahash::RandomState;
use anyhow::{Context, bail};
use redis_protocol::resp2::types::OwnedFrame;

use crate::redis::replicaof::commands::{
    Effect, builds_on_value, destination_db, effect_of, has_hidden_keys, is_among, name_of,
    split_by_key,
};
use crate::redis::replicaof::keys::{DbKey, FetchedValue, KeyReader};
use crate::redis::replicaof::target::{ImportTarget, Request};
use larder_base::rng::Rng;
use larder_base::slot::SpreadDatabase;
use larder_base::text::counted;
use larder_rdb::item::{Item, KeyRecord};
use larder_rdb::reader::{Batch, is_large_collection, parts_of_key};
use larder_rdb::skipped::SkippedKeys;
use larder_rdb::value_dump;
use larder_resp::args::{Args, OwnedArgs};
use larder_store::staging::PartNumber;
use larder_store::value::rdb::kind;

/// Requests of one pipeline.
const PIPELINE_MAX: usize = 1024;
/// Keys whose values are fetched together. Each may be large.
const FETCHED_MAX: usize = 64;
/// Keys that are copied by value, 9 to 18 bytes each. Beyond that, all keys are.
const BY_VALUE_MAX: usize = 1 << 22;
/// Times that a key is copied again because the target has lost its earlier parts.
const REPETITIONS_MAX: u32 = 3;
/// The first command in the transaction of a replayed request, which counts its existing keys.
const PROBE: &str = "exists";

/// The target has refused keys, or a replica has evicted some. A new snapshot would not help.
#[derive(Debug, thiserror::Error)]
#[error("the target is too small: raise its maxmemory or add nodes, then import again")]
pub(crate) struct TargetTooSmall;

/// Tells the operator of the [evictions](Copier::evictions) during an import.
pub fn full_target(evictions: u64) -> String {
    let evicted = counted(evictions, "key");
    format!("the target is full, and has evicted {evicted}")
}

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
    /// The target's count of evicted keys at the last look.
    evicted_keys: u64,
    /// How many of them it has evicted since the start of the import.
    evictions: u64,
    /// Tells the parts of this import from those that another one sends for the same key.
    transfer: u32,
    /// Whether the key of the last part was skipped, and so are its other parts.
    skips_parts: bool,
    /// In a further pass over a file: the keys that it is for.
    repeated: Option<BTreeSet<DbKey>>,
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
            evictions: 0,
            transfer: Rng::from_entropy().next_u64() as u32,
            skips_parts: false,
            repeated: None,
        }
    }

    pub fn target(&mut self) -> &mut T {
        &mut self.target
    }

    /// The keys that the target cannot have. A key counts again with each change.
    pub fn skipped(&self) -> &SkippedKeys {
        &self.skipped
    }

    /// The target's database for one of the source; `None` if it is not copied.
    pub fn target_db(&self, db: u64) -> Option<u64> {
        self.only_db
            .map_or(Some(db), |only| (only == db).then_some(0))
            .filter(|db| *db < self.target.databases())
    }

    /// Forgets the changes before a new snapshot, and prepares the target.
    pub(crate) fn begin_snapshot(&mut self, is_first: bool) -> anyhow::Result<()> {
        self.queue = Vec::new();
        self.stale = BTreeSet::new();
        self.by_value = Some(HashSet::default());
        self.target.begin_snapshot(is_first)
    }

    /// Copies the keys and functions of a snapshot's batch. Returns the number of keys.
    pub fn copy_batch(&mut self, batch: &Batch) -> anyhow::Result<u64> {
        let part = batch.part.map(|part| part.number);
        if self.skips_parts && part.is_some_and(|part| part.index > 0) {
            return Ok(0);
        }

        let split_key = split_key_of(batch);
        if let Some(repeated) = &self.repeated
            && !split_key.as_ref().is_some_and(|key| repeated.contains(key))
        {
            return Ok(0);
        }

        let skipped_keys = self.skipped.total();
        let mut requests = Vec::new();
        for item in batch.items() {
            match item.context("cannot read the snapshot")? {
                (_, Item::Key(key)) if key.kind == kind::COMPRESSED => {
                    self.skipped.add("compressed by another server", 1)
                }
                (db, Item::Key(key)) => requests.extend(self.restore_record(db, &key, part)),
                (_, Item::Function(source)) => {
                    let commands = vec![OwnedArgs::from_slices(&[
                        &b"FUNCTION"[..],
                        b"LOAD",
                        b"REPLACE",
                        &source,
                    ])];
                    requests.push(Request {
                        db: 0,
                        slot: None,
                        commands,
                        is_repeatable: true,
                    });
                }
                (_, Item::Unsupported(name)) => self.skipped.add(&format!("type {name}"), 1),
                _ => {}
            }
        }
        let mut lacks_parts = false;
        for requests in requests.chunks(PIPELINE_MAX) {
            lacks_parts |= !self.store(requests, part.is_some())?;
        }
        if lacks_parts && let Some((db, name)) = split_key {
            self.add_by_value(&name);
            self.stale.insert((db, name));
        }

        self.skips_parts = lacks_parts || self.skipped.total() > skipped_keys;
        if lacks_parts || part.is_some_and(|part| !part.is_last) {
            return Ok(0);
        }
        Ok(requests
            .iter()
            .filter(|request| request.slot.is_some())
            .count() as u64)
    }

    /// Prepares a further pass over a file, for the keys whose parts the target has lost. Returns
    /// whether there are any. `passes` are done.
    ///
    /// # Errors
    /// The target has lost them too often.
    pub fn begin_next_pass(&mut self, passes: u32) -> anyhow::Result<bool> {
        let keys = self.take_stale(passes)?;
        Ok(!self.repeated.insert(keys).is_empty())
    }

    /// Takes the keys that must be copied again after this number of attempts.
    fn take_stale(&mut self, attempts: u32) -> anyhow::Result<BTreeSet<DbKey>> {
        if let Some((_, name)) = self.stale.first().filter(|_| attempts > REPETITIONS_MAX) {
            bail!(
                "the target has lost parts of the key '{}' {attempts} times; \
                 import again when its slots have stopped moving",
                name.escape_ascii()
            );
        }
        Ok(std::mem::take(&mut self.stale))
    }

    /// Counts a key of a database that is not copied, unless the user has chosen another one.
    fn skip_key(&mut self, db: u64) {
        self.skipped.add(
            &format!("database {db}, which the target lacks"),
            self.only_db.is_none().into(),
        );
    }

    fn restore_record(
        &mut self,
        db: u64,
        key: &KeyRecord<'_>,
        part: Option<PartNumber>,
    ) -> Option<Request> {
        let Some(target_db) = self.target_db(db) else {
            self.skip_key(db);
            return None;
        };
        let mut options = match key.meta.counter {
            Some(counter) => format!("FREQ {counter}"),
            None => format!("IDLETIME {}", key.meta.idle_seconds.min(u32::MAX.into())),
        };
        if let Some(PartNumber { index, is_last }) = part {
            let end = if is_last { "LAST" } else { "MORE" };
            options += &format!(" PART {} {index} {end}", self.transfer);
        }

        let value = FetchedValue {
            value: key.dump_body(),
            expires_at_ms: key.meta.expires_at_ms,
        };
        Some(restore(
            self.target.spread(),
            target_db,
            &key.name,
            value,
            &options,
        ))
    }

    /// Runs requests that store whole values, or a part of one. Returns false if the target lacks
    /// the parts before that.
    fn store(&mut self, requests: &[Request], is_part: bool) -> anyhow::Result<bool> {
        let mut deletions = Vec::new();
        for (request, reply) in requests.iter().zip(self.run(requests)?) {
            match reply {
                OwnedFrame::Error(text) if text.starts_with("OOM") => bail!(TargetTooSmall),
                OwnedFrame::Error(_) if request.slot.is_none() => {
                    self.skipped.add("invalid function library", 1)
                }
                OwnedFrame::Error(text) if text == value_dump::MISSING_PART_ERROR => {
                    return Ok(false);
                }
                OwnedFrame::Error(text) if is_part && text != value_dump::MALFORMED_ERROR => {
                    bail!("the target refuses a part of a large key: {text}")
                }
                OwnedFrame::Error(text) if text.starts_with("ERR") => {
                    self.skipped.add("unknown type or invalid value", 1);
                    // The key must not keep an earlier value.
                    deletions.push(delete(
                        self.target.spread(),
                        request.db,
                        &request.commands[0].as_args()[1],
                    ));
                }
                OwnedFrame::Error(text) => bail!("the target refuses keys: {text}"),
                _ => {}
            }
        }
        self.run(&deletions).map(|_| true)
    }

    fn run(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>> {
        let replies = self.target.run(requests)?;
        self.check_replica()?;
        Ok(replies)
    }

    /// The number of keys that the target has evicted since the start of the import.
    pub fn evictions(&mut self) -> u64 {
        let evicted = self.target.evicted_keys();
        let earlier = std::mem::replace(&mut self.evicted_keys, evicted);
        self.evictions += evicted.saturating_sub(earlier);
        self.evictions
    }

    /// Fails if the target is a replica, and has evicted a key. It serves its keys already, and
    /// stands for a whole copy.
    pub(crate) fn check_replica(&mut self) -> anyhow::Result<()> {
        if self.target.is_replica() && self.evictions() > 0 {
            bail!(TargetTooSmall);
        }
        Ok(())
    }

    fn add_by_value(&mut self, key: &[u8]) {
        let Some(hashes) = &mut self.by_value else {
            return;
        };
        if hashes.len() < BY_VALUE_MAX {
            hashes.insert(self.hasher.hash_one(key));
        } else {
            self.by_value = None;
        }
    }

    fn is_by_value(&self, target_db: u64, key: &[u8]) -> bool {
        self.by_value
            .as_ref()
            .is_none_or(|hashes| hashes.contains(&self.hasher.hash_one(key)))
            || !self
                .target
                .keeps_expired(self.target.spread().slot_in(target_db as usize, key))
    }

    /// Whether a key was copied by value, so that the target may be ahead of the stream.
    fn has_any_by_value(&self) -> bool {
        self.by_value
            .as_ref()
            .is_none_or(|hashes| !hashes.is_empty())
    }

    /// Copies the keys of a command by value from now on.
    fn mark_stale(&mut self, db: u64, args: Args<'_>, keys: &[&[u8]]) {
        let destination = destination_db(args);
        if let Some(destination) = destination.filter(|db| self.target_db(*db).is_none()) {
            self.skip_key(destination);
        }
        let dbs = destination.into_iter().chain([db]);
        let copied: Vec<u64> = dbs.filter(|db| self.target_db(*db).is_some()).collect();
        if copied.is_empty() {
            return;
        }
        for key in keys {
            self.add_by_value(key);
            self.stale
                .extend(copied.iter().map(|db| (*db, Box::from(*key))));
        }
    }

    /// Whether a command finds at the target what it has found at the source.
    fn has_current_inputs(&self, target_db: u64, args: Args<'_>, keys: &[&[u8]]) -> bool {
        let are_all_current = || !self.target.is_cluster() && !self.has_any_by_value();
        !keys.iter().any(|key| self.is_by_value(target_db, key))
            && (!has_hidden_keys(args) || are_all_current())
    }

    /// Whether the target can replay a command on two databases. A cluster has them on different
    /// nodes, and with `only_db` their numbers differ from those of the source.
    fn joins_databases(&self) -> bool {
        self.only_db.is_none() && !self.target.is_cluster()
    }

    /// The request that replays commands together; `None` if the target cannot do so.
    fn replay_request(&self, commands: &[(u64, OwnedArgs)]) -> Option<Request> {
        let (first_db, _) = commands.first()?;
        let target_db = self.target_db(*first_db)?;
        let slot_of = |key: &[u8]| self.target.spread().slot_in(target_db as usize, key);
        let mut slot = None;
        let mut probe = vec![PROBE.as_bytes()];
        for (db, command) in commands {
            let args = command.as_args();
            let Effect::Keys(keys) = effect_of(args) else {
                return None;
            };
            let first_slot = *slot.get_or_insert(slot_of(keys[0]));
            let is_cross_slot =
                self.target.is_cluster() && keys.iter().any(|key| slot_of(key) != first_slot);
            let is_cross_db =
                db != first_db || destination_db(args).is_some() && !self.joins_databases();
            if is_cross_slot || is_cross_db || !self.has_current_inputs(target_db, args, &keys) {
                return None;
            }
            if builds_on_value(args) && !self.target.is_replica() {
                probe.extend(keys);
            }
        }

        let probe = (probe.len() > 1).then(|| OwnedArgs::from_slices(&probe));
        let replayed = commands.iter().map(|(_, command)| command.clone());
        let mut commands: Vec<OwnedArgs> = probe.into_iter().chain(replayed).collect();
        if commands.len() > 1 {
            commands.insert(0, OwnedArgs::from_slices(&["MULTI"]));
            commands.push(OwnedArgs::from_slices(&["EXEC"]));
        }
        Some(Request {
            db: target_db,
            slot,
            commands,
            is_repeatable: false,
        })
    }

    /// Queues one command, or those of a transaction, each with its database. Call [`Self::flush`]
    /// afterwards.
    ///
    /// # Errors
    /// The target cannot follow the source beyond this point.
    pub fn add_commands(
        &mut self,
        commands: Vec<(u64, OwnedArgs)>,
        source: &mut KeyReader<'_>,
    ) -> anyhow::Result<()> {
        // The old owner's DEL of such a key is in another stream, and may be replayed later.
        let is_migration =
            |(_, command): &(u64, OwnedArgs)| is_among(&["restore-asking"], command.as_args());
        if !self.is_only_source && commands.iter().any(is_migration) {
            bail!("the source moves slots between its primaries");
        }

        if let Some(request) = self.replay_request(&commands) {
            self.queue.push(request);
            return Ok(());
        }

        match <[_; 1]>::try_from(commands) {
            Ok([(db, command)]) => self.add_special(db, &command, source),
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
    fn add_special(
        &mut self,
        db: u64,
        command: &OwnedArgs,
        source: &mut KeyReader<'_>,
    ) -> anyhow::Result<()> {
        let args = command.as_args();
        // For the spread database, such a request goes to all nodes. A retry would run after later
        // commands, so a failure ends the import.
        let spread = self.target.spread();
        let for_whole_db = |db: u64| Request {
            db,
            slot: spread.slot_of_database(db as usize),
            commands: vec![command.clone()],
            is_repeatable: false,
        };
        let for_all_nodes = || for_whole_db(spread.number() as u64);
        // With several sources, a flush or a swap would also hit the keys of the others.
        let may_repeat =
            self.is_only_source && (self.joins_databases() || !is_among(&["swapdb"], args));

        match effect_of(args) {
            Effect::Keys(_) | Effect::Unknown
                if self.target_db(db).is_none() && destination_db(args).is_none() =>
            {
                self.skip_key(db);
            }
            Effect::Keys(keys) => match split_by_key(args) {
                Some(parts) => {
                    for part in parts {
                        self.add_commands(vec![(db, part)], source)?;
                    }
                }
                None => self.mark_stale(db, args, &keys),
            },
            Effect::Unknown => {
                let keys = source
                    .keys_of(args)
                    .with_context(|| format!("the source ran {}", name_of(args)))?;
                if keys.is_empty() {
                    self.skipped.add(&format!("command {}", name_of(args)), 1);
                }
                self.mark_stale(
                    db,
                    args,
                    &keys.iter().map(Vec::as_slice).collect::<Vec<_>>(),
                );
            }
            Effect::Databases if may_repeat && is_among(&["flushdb"], args) => {
                self.queue.extend(self.target_db(db).map(for_whole_db));
            }
            Effect::Databases if may_repeat => self.queue.push(for_all_nodes()),
            Effect::Functions => self.queue.push(for_all_nodes()),
            Effect::Message if self.target.is_replica() => self.queue.push(for_all_nodes()),
            Effect::Message | Effect::None => {}
            Effect::Databases | Effect::Refused => {
                bail!(
                    "the source ran {}, which the import cannot repeat",
                    name_of(args)
                );
            }
        }
        Ok(())
    }

    /// Replays the queued commands, and copies the marked keys by value.
    ///
    /// # Errors
    /// As for [`Self::add_commands`].
    pub fn flush(&mut self, source: &mut KeyReader<'_>) -> anyhow::Result<()> {
        // A replica also evicts in the background, and no command may be replayed on an evicted
        // key.
        self.check_replica()?;
        for requests in std::mem::take(&mut self.queue).chunks(PIPELINE_MAX) {
            let replies = self.run(requests)?;
            let mut has_evicted = None;
            for (request, reply) in requests.iter().zip(&replies) {
                let lacks_key = may_lack_key(request, reply)
                    && *has_evicted.get_or_insert_with(|| self.evictions() > 0);
                self.check_replay(request, reply, lacks_key)?;
            }
        }

        let mut attempts = 0;
        while !self.stale.is_empty() {
            for keys in Vec::from_iter(self.take_stale(attempts)?).chunks(FETCHED_MAX) {
                self.copy_by_value(keys, source)?;
            }
            attempts += 1;
        }
        Ok(())
    }

    fn copy_by_value(&mut self, keys: &[DbKey], source: &mut KeyReader<'_>) -> anyhow::Result<()> {
        let spread = self.target.spread();
        let mut requests = Vec::new();
        for ((db, key), fetched) in keys.iter().zip(source.fetch(keys)?) {
            let target_db = self.target_db(*db).unwrap_or(0);
            match fetched {
                None => requests.push(delete(spread, target_db, key)),
                Some(large) if is_large_collection(&large.value) => {
                    let mut parts = parts_of_key(*db, key, &large.value, large.expires_at_ms)?;
                    while let Some(batch) = parts.next_batch()? {
                        self.copy_batch(&batch)?;
                    }
                }
                Some(small) => requests.push(restore(spread, target_db, key, small, "")),
            }
        }
        self.store(&requests, false).map(drop)
    }

    /// Marks the keys of a replayed request if it failed or `lacks_key`, or if an earlier one with
    /// any of its keys did.
    fn check_replay(
        &mut self,
        request: &Request,
        reply: &OwnedFrame,
        lacks_key: bool,
    ) -> anyhow::Result<()> {
        let first = request.commands[0].as_args();
        match reply {
            OwnedFrame::Error(text) if text.starts_with("OOM") => bail!(TargetTooSmall),
            OwnedFrame::Error(text) if request.slot.is_none() || is_among(&["flushdb"], first) => {
                bail!(
                    "the target refuses {} of the source: {text}",
                    name_of(first)
                );
            }
            _ => {}
        }
        for command in &request.commands {
            let args = command.as_args();
            // A value that was fetched after the swap at the source would now be in the wrong
            // database.
            if is_among(&["swapdb"], args) && self.has_any_by_value() {
                bail!("the source ran SWAPDB after keys were copied by value");
            }
            if let Effect::Keys(keys) = effect_of(args)
                && (lacks_key
                    || is_error(reply)
                    || !self.has_current_inputs(request.db, args, &keys))
            {
                self.mark_stale(self.only_db.unwrap_or(request.db), args, &keys);
            }
        }
        Ok(())
    }
}

/// Whether a replayed request has not found a key on which it builds, or cannot tell.
fn may_lack_key(request: &Request, reply: &OwnedFrame) -> bool {
    let mut commands = request.commands.iter().map(OwnedArgs::as_args);
    let Some(probe) = commands.find(|args| is_among(&[PROBE], *args)) else {
        return false;
    };

    let all_found = OwnedFrame::Integer(probe.len() as i64 - 1);
    commands.any(has_hidden_keys)
        || !matches!(reply, OwnedFrame::Array(replies) if replies.first() == Some(&all_found))
}

/// The key of which a batch has a part.
fn split_key_of(batch: &Batch) -> Option<DbKey> {
    match batch.part.and_then(|_| batch.items().next())? {
        Ok((db, Item::Key(key))) => Some((db, key.name.into())),
        _ => None,
    }
}

fn delete(spread: SpreadDatabase, db: u64, key: &[u8]) -> Request {
    Request::for_key(spread, db, &[b"DEL", key])
}

/// RESTORE with REPLACE.
fn restore(
    spread: SpreadDatabase,
    db: u64,
    key: &[u8],
    fetched: FetchedValue,
    options: &str,
) -> Request {
    let FetchedValue {
        mut value,
        expires_at_ms,
    } = fetched;
    value_dump::close_body(&mut value);
    // For RESTORE, 0 means no expiration.
    let expires_at = expires_at_ms
        .map_or(0, |expires_at_ms| expires_at_ms.max(1))
        .to_string();
    let words = [
        &b"RESTORE"[..],
        key,
        expires_at.as_bytes(),
        &value,
        b"REPLACE",
        b"ABSTTL",
    ]
    .into_iter()
    .chain(options.split_whitespace().map(str::as_bytes));
    Request::for_key(spread, db, &words.collect::<Vec<_>>())
}
