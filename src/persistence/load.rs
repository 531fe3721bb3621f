//! Loads a snapshot on as many threads as there are workers. Clients are served during that time.
//!
//! Larder's own files are verified section by section. Those of other programs have one checksum,
//! so no key of a damaged one can be trusted. A load never fails. Its summary names all keys that
//! it left out.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::node_field;
use crate::save::{
    CLUSTER_FIELD, JOURNAL_FIELD, KEYS_FIELD, RESTART_HEAD_SECTIONS, SLOTS_FIELD, TIME_FIELD,
};
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;
use larder_base::slot::{SLOT_COUNT, Slot};
use larder_cluster_rules::id::ClusterId;
use larder_cluster_rules::saved_node::SavedNode;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::snapshots::SavedSlots;
use larder_command::core::cover::parse_ranges;
use larder_command::import_client::ImportClient;
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::LoadStatus;
use larder_hub::memory::allocator;
use larder_hub::thresholds::thresholds;
use larder_rdb::file::{FileBatch, FileBatches, FileRange};
use larder_rdb::item::{Format, FormatError, HEADER_BYTES, Item, KeyRecord};
use larder_rdb::reader::ReadError;
use larder_rdb::restart::compressed_value;
use larder_rdb::section::{self, Section, SectionReader, Trailer};
use larder_rdb::skipped::SkippedKeys;
use larder_resp::args::OwnedArgs;
use larder_store::compression::dictionary_exchange::{DICTIONARY_FIELD, Dictionaries};
use larder_store::compression::elements::arrival::{Arrival, ArrivingKey};
use larder_store::db::put::NewValue;
use larder_store::replication::journal::Journal;
use larder_store::snapshot::load::{LOADED_PER_STEP, LoadedKey};
use larder_store::value::compressed::Compressible;
use larder_store::value::rdb::{self, RdbReader, kind, opcode};
use larder_store::value::{Thresholds, Value};
use larder_stored::format::Unreadable;

/// The end of a file from a Redis with `rdbchecksum no`. Zeros alone are what damage leaves, too.
const END_WITHOUT_CHECKSUM: &[u8] = &[opcode::END, 0, 0, 0, 0, 0, 0, 0, 0];
/// Bytes of keys after which they are stored, so that eviction keeps up.
const STEP_BYTES: usize = 128 * 1024;
/// A smaller change of the wall clock is no step.
const CLOCK_STEP_MIN_MS: u64 = 500;
/// Room for the field of slots, even if each one is a range of its own.
const SLOTS_FIELD_BYTES_MAX: usize = 128 * 1024;
/// Time between two lines of progress in the log.
const LOG_MS: u64 = 5_000;

/// The result of a load. `hub.persistence` has the numbers.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub skipped: SkippedKeys,
    /// The reason why the file was not read to its end.
    pub error: Option<ReadError>,
    /// The number of keys that a restart file names.
    pub saved_keys: Option<u64>,
    /// The Unix time that the file names. Files from before Redis 3.2 have none.
    pub saved_seconds: Option<u64>,
    functions: Vec<Vec<u8>>,
    journals: Vec<(Slot, Journal)>,
}

/// What a load takes from its file.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scope<'a> {
    /// Only such a file may have dictionaries.
    pub is_restart_file: bool,
    /// The slots of a cluster whose keys it takes; `None` for all.
    pub slots: Option<&'a SlotSet>,
}

/// The parts of a file, in order.
enum Parts<'a> {
    Own(SectionReader<'a>),
    Other(FileBatches<'a>),
}

enum Part<'a> {
    Section(Section<'a>),
    Batch(FileBatch<'a>),
}

/// State that the threads share.
struct Loader<'a> {
    hub: &'a Hub,
    scope: Scope<'a>,
    thresholds: Thresholds,
    databases: u64,
    /// The parts, and the number that were taken. `None` after the last.
    parts: Mutex<Option<(Parts<'a>, u64)>>,
    order: Mutex<LoadOrder>,
    loaded: Mutex<Loaded>,
    dictionaries: Dictionaries,
    /// Long lists and hashes load one at a time. A training for one of them sees only the store
    /// beside it, and its dictionary would be of no use for another that is under way.
    long_collection: Mutex<()>,
}

/// Parts end in any order. A slot counts as loaded when all parts up to its last one have ended.
#[derive(Default)]
struct LoadOrder {
    next_part: u64,
    ended: BTreeMap<u64, Option<Trailer>>,
    next_section: u32,
    is_complete: bool,
    logged_ms: u64,
}

/// Loads a file of `bytes` into the keyspace. A shutdown waits for it, because clients may have
/// written.
pub(crate) fn load(hub: &Arc<Hub>, file: &File, bytes: u64, scope: Scope<'_>) -> Loaded {
    let clock_offset_ms = wall_offset_ms(hub);
    let config = hub.config.load();
    let parts = match open(file, bytes) {
        Ok(parts) => parts,
        Err(error) => {
            return Loaded {
                error: Some(error),
                ..Loaded::default()
            };
        }
    };

    let is_own = matches!(parts, Parts::Own(_));
    let mut dictionaries = Dictionaries::default();
    let head = if is_own {
        read_head(file, bytes)
    } else {
        Vec::new()
    };

    // The dictionaries must come before any key. An RDB file may come from anywhere, so it gets no
    // bytes to the decoder, whatever its contents claim.
    for (name, value) in &head {
        if scope.is_restart_file && name == DICTIONARY_FIELD.as_bytes() {
            dictionaries.add(value, Some(&hub.keyspace));
        }
    }

    let loader = Loader {
        hub,
        scope,
        thresholds: thresholds(&config),
        databases: config.databases,
        parts: Mutex::new(Some((parts, 0))),
        order: Mutex::new(LoadOrder {
            logged_ms: hub.clock.wall_ms(),
            ..LoadOrder::default()
        }),
        loaded: Mutex::default(),
        dictionaries,
        long_collection: Mutex::default(),
    };

    hub.keyspace.load_snapshot(|| {
        thread::scope(|scope| {
            for number in 1..config.worker_count() {
                let builder = thread::Builder::new().name(format!("larder-load-{number}"));
                // The other threads do the work of one that cannot start.
                drop(builder.spawn_scoped(scope, || {
                    allocator::use_arena_of_values();
                    while loader.load_next() {}
                }));
            }
            while loader.load_next() {}
        })
    });

    // Damage is counted from gaps in the numbers of the sections, and a lost end leaves no gap.
    if is_own && !loader.order.lock().is_complete {
        hub.persistence.status().load.damaged_sections += 1;
    }

    hub.keyspace.end_restore();

    let mut loaded = loader.loaded.into_inner();
    // A clock that was ahead during the load has made keys expire, and no journal names these. So
    // the journals continue only if the clock has made no step.
    let has_stepped = wall_offset_ms(hub).abs_diff(clock_offset_ms) >= CLOCK_STEP_MIN_MS;
    // Slots that start from an old snapshot continue no copy.
    if !has_stepped && scope.slots.is_none() {
        restore_journals(hub, &mut loaded);
    }
    load_functions(hub, loaded)
}

/// The wall clock minus the boot clock.
fn wall_offset_ms(hub: &Hub) -> i64 {
    hub.clock.wall_ms().cast_signed() - (hub.clock.boot_time().as_nanos() / 1_000_000).cast_signed()
}

/// Continues the journals of a cluster node, unless the load has lost keys, which they do not name.
fn restore_journals(hub: &Hub, loaded: &mut Loaded) {
    let journals = std::mem::take(&mut loaded.journals);
    let is_intact = loaded.error.is_none()
        && loaded.skipped.total() == 0
        && hub.persistence.status().load.damaged_sections == 0;
    if !hub.cluster.is_enabled() || !is_intact {
        return;
    }

    let mut slots = Vec::new();
    for (slot, journal) in journals {
        hub.keyspace.restore_journal(slot, journal);
        slots.push(slot);
    }
    // Maintenance may evict at any time, and only from here on do the journals record that.
    if hub.keyspace.removals().evicted > 0 {
        hub.keyspace.forget_journals(slots);
    }
}

/// Checks the versions at the start of a file. Returns the state of the cluster node that wrote it
/// at its shutdown, if this server is a node, too.
///
/// # Errors
/// This program does not read the format of the file, or that of the state.
pub(crate) fn inspect(hub: &Hub, file: &File, bytes: u64) -> Result<Option<SavedNode>, Unreadable> {
    let whole = FileRange {
        file,
        start: 0,
        end: bytes,
    };
    // The load reports all other faults.
    if let Err(FormatError::Newer(version)) =
        Format::parse(&whole.first(HEADER_BYTES).unwrap_or_default())
    {
        return Err(version.into());
    }

    if !hub.cluster.is_enabled() {
        return Ok(None);
    }
    let head = read_head(file, bytes);
    let field = head
        .iter()
        .find(|(name, _)| name == node_field::NAME.as_bytes());
    field.map(|(_, text)| node_field::decode(text)).transpose()
}

/// The names and values of the auxiliary fields at the start of one of Larder's files. There are
/// none if that is damaged.
fn read_head(file: &File, bytes: u64) -> Vec<(Vec<u8>, Vec<u8>)> {
    let Ok(Parts::Own(mut sections)) = open(file, bytes) else {
        return Vec::new();
    };
    let mut intact =
        (0..RESTART_HEAD_SECTIONS).find_map(|_| sections.next_section().ok()??.verify().ok()?);
    let mut fields = Vec::new();
    while let Some(batches) = &mut intact
        && let Ok(Some(batch)) = batches.next_batch()
    {
        for item in batch.items() {
            if let Ok((_, Item::Aux(name, value))) = item {
                fields.push((name.into_owned(), value.into_owned()));
            }
        }
    }
    fields
}

/// The time that a snapshot names, and the slots of which it has all keys; `None` unless a node of
/// this cluster has written it. It reads only both ends of the file.
pub(crate) fn saved_slots(file: &File, bytes: u64, cluster: ClusterId) -> Option<SavedSlots> {
    let head = read_head(file, bytes);
    let field = |wanted: &str| Some(&head.iter().find(|(name, _)| name == wanted.as_bytes())?.1);

    // The snapshot of a shutdown also has copies that have missed changes.
    let (writer, outdated) = match field(node_field::NAME) {
        Some(text) => {
            let node = node_field::decode(text).ok()?;
            (node.table.cluster.to_string().into_bytes(), node.outdated)
        }
        None => (field(CLUSTER_FIELD)?.clone(), Vec::new()),
    };
    if writer != cluster.to_string().as_bytes() {
        return None;
    }

    // The field of slots is among the last items.
    let end = bytes.checked_sub(section::END_BYTES as u64)?;
    let mut tail = FileRange {
        file,
        start: end.saturating_sub(SLOTS_FIELD_BYTES_MAX as u64),
        end,
    };
    let prefix = [
        &[opcode::AUX, SLOTS_FIELD.len() as u8],
        SLOTS_FIELD.as_bytes(),
    ]
    .concat();
    let tail_bytes = tail.first(SLOTS_FIELD_BYTES_MAX).ok()?;
    tail.start += tail_bytes
        .windows(prefix.len())
        .rposition(|it| it == prefix)? as u64;

    let mut batches = FileBatches::new(tail, Format::OWN);
    let batch = batches.next_batch().ok()??;
    let (_, Item::Aux(_, ranges)) = batch.items().next()?.ok()? else {
        return None;
    };

    let slots = parse_ranges(&ranges)?.without(&SlotSet::from_ranges(&outdated));
    Some(SavedSlots {
        saved_s: parse_number(field(TIME_FIELD)?)?,
        slots: slots.to_ranges(),
    })
}

fn parse_number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn open(file: &File, bytes: u64) -> Result<Parts<'_>, ReadError> {
    let from = |start| FileRange {
        file,
        start,
        end: bytes,
    };
    let start = from(0).first(section::START_BYTES)?;
    let end = from(bytes.saturating_sub(section::END_BYTES as u64)).first(section::END_BYTES)?;
    let ids = [section::id_at_start(&start), section::id_at_end(&end)];
    if ids[0].is_none() {
        // The last value of another program's file may look like a trailer, so this check comes
        // first.
        match verify_whole(from(0), &start, &end) {
            Ok(format) => {
                return Ok(Parts::Other(FileBatches::new(
                    from(HEADER_BYTES as u64),
                    format,
                )));
            }
            Err(error) if ids[1].is_none() => return Err(error),
            Err(_) => {}
        }
    }
    Ok(Parts::Own(SectionReader { rest: from(0), ids }))
}

/// Verifies a file with this start and end, as far as its format allows.
fn verify_whole(file: FileRange<'_>, start: &[u8], end: &[u8]) -> Result<Format, ReadError> {
    let format = Format::parse(start.get(..HEADER_BYTES).unwrap_or_default())?;
    if !format.has_checksum && !end.ends_with(&[opcode::END]) {
        return Err(FormatError::Truncated.into());
    }
    // The checksum of any bytes that end with their own checksum is 0.
    if format.has_checksum && !end.ends_with(END_WITHOUT_CHECKSUM) && file.checksum(0)? != 0 {
        return Err(FormatError::Checksum.into());
    }
    Ok(format)
}

fn load_functions(hub: &Arc<Hub>, mut loaded: Loaded) -> Loaded {
    let mut client = ImportClient::new(Arc::clone(hub));
    // The libraries of a cluster come with the slot table. Those of the file may have been deleted
    // since.
    if hub.cluster.is_enabled() {
        loaded.functions.clear();
    }
    for source in std::mem::take(&mut loaded.functions) {
        let command = OwnedArgs::from_slices(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", &source]);
        if client.run(0, command.as_args()).starts_with(b"-") {
            loaded.skipped.add("invalid function library", 1);
        }
    }
    hub.persistence.status().load.skipped_keys = loaded.skipped.total();
    loaded
}

impl<'a> Loader<'a> {
    /// Loads the next part. Returns false at the end.
    fn load_next(&self) -> bool {
        let Some((number, part)) = self.next_part() else {
            return false;
        };
        let mut counts = LoadStatus::default();
        let trailer = self.load_part(part, &mut counts).unwrap_or_else(|error| {
            self.loaded.lock().error = Some(error);
            None
        });
        let delay_us = self.hub.config.load().debug_load_delay;
        thread::sleep(Duration::from_micros(delay_us * counts.keys));
        self.record(number, trailer, counts);
        true
    }

    /// Returns the trailer of an intact section.
    fn load_part(
        &self,
        part: Part<'_>,
        counts: &mut LoadStatus,
    ) -> Result<Option<Trailer>, ReadError> {
        let section = match part {
            Part::Section(section) => section,
            Part::Batch(batch) => return self.load_batch(&batch, counts).map(|()| None),
        };
        let Some(mut batches) = section.verify()? else {
            return Ok(None);
        };
        while let Some(batch) = batches.next_batch()? {
            self.load_batch(&batch, counts)?;
        }
        Ok(Some(section.trailer))
    }

    fn next_part(&self) -> Option<(u64, Part<'a>)> {
        let mut guard = self.parts.lock();
        let (parts, taken) = guard.as_mut()?;
        let (next, position) = match parts {
            Parts::Own(own) => (
                own.next_section()
                    .map(|next| next.map(Part::Section))
                    .map_err(ReadError::Io),
                own.rest.start,
            ),
            Parts::Other(other) => (
                other.next_batch().map(|next| next.map(Part::Batch)),
                other.rest.start,
            ),
        };
        self.hub.persistence.status().load.loaded_bytes = position;
        *taken += 1;
        match next {
            Ok(Some(part)) => return Some((*taken - 1, part)),
            Ok(None) => {}
            Err(error) => self.loaded.lock().error = Some(error),
        }
        *guard = None;
        None
    }

    /// Adds the numbers of loaded and expired keys to `counts`.
    fn load_batch(&self, batch: &FileBatch<'_>, counts: &mut LoadStatus) -> Result<(), ReadError> {
        let keyspace = &self.hub.keyspace;
        let now_ms = self.hub.clock.wall_ms();
        let skip = |reason: &str, keys: u64| self.loaded.lock().skipped.add(reason, keys);

        let mut shards: Vec<(Vec<LoadedKey<'_>>, usize)> =
            (0..keyspace.shards()).map(|_| Default::default()).collect();
        let mut store = |shard: usize, keys: &mut Vec<LoadedKey<'_>>| {
            let count = keys.len() as u64;
            let refused = keyspace.load_keys(shard, keys, now_ms) as u64;
            counts.keys += count - refused;
            skip("their shard is full", refused);
        };

        for item in batch.items() {
            match item? {
                (db, Item::Key(_)) if db >= self.databases => skip(&format!("database {db}"), 1),
                (db, Item::Key(key))
                    if let Some(slots) = self.scope.slots
                        && !slots.contains(keyspace.map_of(db as usize).slot_of(&key.name)) => {}
                (_, Item::Key(key)) if key.meta.has_expired(now_ms) => {
                    counts.expired_keys += 1;
                }
                (db, Item::Key(key)) => {
                    let is_long = batch.long_value.is_some() && kind::is_list_or_hash(key.kind);
                    let _turn = is_long.then(|| self.long_collection.lock());
                    let key = match self.decode(db as usize, key, batch.long_value) {
                        Ok(key) => key,
                        Err(reason) => {
                            skip(reason, 1);
                            continue;
                        }
                    };

                    let map = keyspace.map_of(key.db);
                    let shard = map.shard_of(map.slot_of(&key.name));
                    let (keys, bytes) = &mut shards[shard];
                    *bytes += key.bytes();
                    keys.push(key);
                    if is_long || keys.len() >= LOADED_PER_STEP || *bytes >= STEP_BYTES {
                        store(shard, keys);
                        *bytes = 0;
                    }
                }
                (_, Item::Unsupported(name)) => skip(&format!("type {name}"), 1),
                (_, Item::Function(source)) => {
                    self.loaded.lock().functions.push(source.into_owned())
                }
                (_, Item::Aux(name, value)) if *name == *KEYS_FIELD.as_bytes() => {
                    // The number at the start of the file is only an upper bound, and the parts end
                    // in any order. So the least one counts.
                    let keys = parse_number(&value);
                    let saved_keys = &mut self.loaded.lock().saved_keys;
                    *saved_keys = saved_keys.iter().copied().chain(keys).min();
                }
                (_, Item::Aux(name, value)) if *name == *TIME_FIELD.as_bytes() => {
                    self.loaded.lock().saved_seconds = parse_number(&value);
                }
                (_, Item::Aux(name, value)) if *name == *JOURNAL_FIELD.as_bytes() => {
                    // A slot without its journal is copied anew.
                    if let Ok((number, journal)) = postcard::from_bytes(&value)
                        && let Some(slot) = Slot::new(number)
                    {
                        self.loaded.lock().journals.push((slot, journal));
                    }
                }
                _ => {}
            }
        }

        let remaining = shards
            .iter_mut()
            .enumerate()
            .filter(|(_, (keys, _))| !keys.is_empty());
        for (shard, (keys, _)) in remaining {
            store(shard, keys);
        }
        Ok(())
    }

    /// The error is the reason why the key is skipped.
    fn decode<'k>(
        &'k self,
        db: usize,
        key: KeyRecord<'k>,
        long_value: Option<FileRange<'_>>,
    ) -> Result<LoadedKey<'k>, &'static str> {
        let invalid = |_| "invalid value";
        let decode = |body: RdbReader<'_>| {
            let arriving = ArrivingKey {
                keyspace: &self.hub.keyspace,
                db,
                name: &key.name,
            };
            let mut arrival = Arrival::new(arriving.keyspace);
            let grown =
                &mut |collection: &mut dyn Compressible| arrival.follow_load(arriving, collection);
            let dictionaries = Some(&self.dictionaries as _);
            let mut value = rdb::decode_body(key.kind, body, &self.thresholds, dictionaries, grown)
                .map_err(invalid)?;
            if let Some(collection) = value.compressible_mut() {
                arrival.finish(arriving, collection);
            }
            Ok(value)
        };
        let mut body = RdbReader::new(key.body);
        let value = match (key.kind, long_value) {
            (_, Some(value)) => NewValue::Decoded(value.with_reader(decode)?),
            (kind::COMPRESSED, _) => NewValue::Compressed(
                compressed_value(&key, &self.dictionaries)
                    .ok_or("compressed without their dictionary")?,
            ),
            // Even a short body may expand to a string that is too long for a second copy.
            (kind::STRING, _) => match body.string().map_err(invalid)? {
                Cow::Owned(expanded) => NewValue::Decoded(Value::Str(expanded.into())),
                borrowed => NewValue::String(borrowed),
            },
            _ => NewValue::Decoded(decode(body)?),
        };
        Ok(LoadedKey {
            db,
            name: key.name,
            meta: key.meta,
            value,
        })
    }

    /// Records the end of a part, with its trailer if it is an intact section.
    fn record(&self, number: u64, trailer: Option<Trailer>, counts: LoadStatus) {
        let persistence = &self.hub.persistence;
        let order = &mut *self.order.lock();
        let mut damaged = 0;
        order.ended.insert(number, trailer);
        while let Some(trailer) = order.ended.remove(&order.next_part) {
            order.next_part += 1;
            let Some(Trailer {
                number,
                finished_slots,
                ..
            }) = trailer
            else {
                continue;
            };
            damaged += u64::from(number.saturating_sub(order.next_section));
            order.next_section = number.saturating_add(1);
            order.is_complete = usize::from(finished_slots) == SLOT_COUNT;
            persistence.set_loaded_slots(finished_slots);
        }

        {
            let load = &mut persistence.status().load;
            load.keys += counts.keys;
            load.expired_keys += counts.expired_keys;
            load.damaged_sections += damaged;
        }

        let now_ms = self.hub.clock.wall_ms();
        if now_ms >= order.logged_ms + LOG_MS {
            order.logged_ms = now_ms;
            if let Some(progress) = &persistence.load_progress(UnixTime::from_millis(now_ms)) {
                tracing::info!("{progress}");
            }
        }
    }
}
