//! Tests of client tracking: the table against a simple model and its memory, and a simulation in
//! which no client keeps a stale value without an invalidation.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ahash::RandomState;
use bytes::Bytes;

use super::table::{INLINE_MAX, TrackingTable};
use super::{PendingInvalidations, SlotLoss, Tracking, TrackingOptions};
use crate::clients::{Client, Clients, NewClient, flag};
use crate::security::users::Users;
use crate::tracking::invalidation::DeliveryContext;
use crate::tracking::other_nodes::FeedKind;
use crate::tracking::slot_loss::LOST_KEYS_MAX;
use larder_base::clock::UnixTime;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_cache_policy::eviction_policy::Policy;
use larder_config::types::OutputLimits;
use larder_store::db::{ExpiryUpdate, NewString};
use larder_store::key::ShardMap;
use larder_store::key_observers::invalidation::ModifiedKeys;
use larder_store::keyspace::Keyspace;

const KEYS: u64 = 40;
const NOW_MS: u64 = 1_000_000;

fn hasher() -> RandomState {
    RandomState::with_seeds(1, 2, 3, 4)
}

#[test]
fn the_table_is_a_map_in_order_of_age() {
    let mut table = TrackingTable::new(hasher());
    let mut rng = Rng::seeded(3);
    let mut model: BTreeMap<u64, (Vec<u8>, Vec<u32>)> = BTreeMap::new();
    let mut gone = Vec::new();
    for age in 0..30_000u64 {
        // Some keys are stored inline, others on the heap.
        let key = rng.below(400).to_string();
        let key = if key.ends_with('7') {
            format!("{key:0>INLINE_MAX$}7")
        } else {
            key
        }
        .into_bytes();
        let reader = rng.below(9) as u32 + 1;
        let known = model
            .iter()
            .find(|(_, (known, _))| *known == key)
            .map(|(age, _)| *age);
        match rng.below(24) {
            0..=15 => {
                let slot = key.len() as u16;
                let before = table.items();
                let delta =
                    table.track(&key, slot, reader, || age, |reader| gone.contains(&reader));
                assert_eq!(delta.keys, isize::from(known.is_none()));
                assert_eq!(before.checked_add_signed(delta.items), Some(table.items()));
                let readers = &mut model
                    .entry(known.unwrap_or(age))
                    .or_insert((key, Vec::new()))
                    .1;
                if !readers.contains(&reader) {
                    readers.push(reader);
                }
                gone.retain(|other| *other != reader);
            }
            16..=18 => {
                let taken = table.take(&key);
                assert_eq!(taken.is_some(), known.is_some());
                if let (Some(taken), Some((_, readers))) =
                    (taken, known.and_then(|age| model.remove(&age)))
                {
                    assert!(
                        readers
                            .iter()
                            .all(|reader| gone.contains(reader) || taken.readers.contains(reader))
                    );
                    assert!(taken.readers.iter().all(|reader| readers.contains(reader)));
                }
            }
            19 | 20 => {
                assert_eq!(table.oldest_age(), model.keys().next().copied());
                let taken = table.take_oldest().map(|taken| taken.key.bytes().to_vec());
                assert_eq!(taken, model.pop_first().map(|(_, (key, _))| key));
            }
            21 if rng.below(50) == 0 => {
                let chunks = table.chunks();
                let lost = table.take_slots(0..chunks, |slot| slot == 2);
                let lost: BTreeSet<_> = lost.iter().map(|taken| taken.key.bytes()).collect();
                let wanted = model
                    .values()
                    .map(|(key, _)| key.as_slice())
                    .filter(|key| key.len() == 2);
                assert_eq!(lost, wanted.collect());
                model.retain(|_, (key, _)| key.len() != 2);
            }
            22 if rng.below(200) == 0 => {
                assert!(table.take_all().len() <= 2);
                model.clear();
            }
            _ => {
                gone.push(reader);
                table.sweep(512, |reader| gone.contains(&reader));
                for (_, readers) in model.values_mut() {
                    readers.retain(|reader| !gone.contains(reader));
                }
                model.retain(|_, (_, readers)| !readers.is_empty());
                gone.clear();
            }
        }
        assert_eq!(table.keys(), model.len());
        if age % 64 == 0 {
            table.validate();
        }
    }
    table.validate();
}

#[test]
fn a_tracked_key_costs_little() {
    const COUNT: usize = 50_000;
    let mut table = TrackingTable::new(hasher());
    for number in 0..COUNT {
        table.track(
            format!("user:{number:015}").as_bytes(),
            0,
            1,
            || number as u64,
            |_| false,
        );
    }
    // 64 bytes for the entry, the rest for the index.
    let each = table.bytes() / COUNT;
    assert!(each <= 64 + 12, "{each} bytes");
    for reader in 2..=100 {
        table.track(b"user:000000000000000", 0, reader, || 0, |_| false);
    }
    let more = table.bytes() - each * COUNT;
    assert_eq!(
        table
            .take(b"user:000000000000000")
            .map(|taken| taken.readers.len()),
        Some(100)
    );
    assert!(
        more < 99 * 4 * 2 + COUNT,
        "{more} bytes for 99 more readers"
    );
}

/// A server with its tracking clients and their caches.
struct Simulation {
    keyspace: Keyspace,
    tracking: Tracking,
    clients: Clients,
    readers: Vec<Reader>,
    server: HashMap<Vec<u8>, u64>,
    invalid: PendingInvalidations,
    version: u64,
    max_keys: usize,
}

struct Reader {
    client: Arc<Client>,
    number: u32,
    bcast: bool,
    noloop: bool,
    on: bool,
    cache: HashMap<Vec<u8>, Option<u64>>,
    invalidations: usize,
}

impl Simulation {
    fn new(max_keys: usize) -> Self {
        let layout = ShardMap::seeded(3, 5);
        let keyspace = Keyspace::new(layout, Policy::AllkeysLru, 0, 1, NOW_MS);
        let tracking = Tracking::new(keyspace.shards());
        Self {
            keyspace,
            tracking,
            clients: Clients::default(),
            readers: Vec::new(),
            server: HashMap::new(),
            invalid: PendingInvalidations::default(),
            version: 0,
            max_keys,
        }
    }

    fn join(&mut self, rng: &mut Rng) {
        let new = NewClient {
            peer: String::new(),
            local: String::new(),
            unix: false,
            worker: 0,
            descriptor: 0,
            now: UnixTime::ZERO,
        };
        let client = self.clients.register(new, 100).expect("room");
        client
            .protocol
            .store(3, std::sync::atomic::Ordering::Relaxed);
        let bcast = rng.below(3) == 0;
        let noloop = rng.below(3) == 0;
        let reader = Reader {
            client,
            number: 0,
            bcast,
            noloop,
            on: false,
            cache: HashMap::new(),
            invalidations: 0,
        };
        self.readers.push(reader);
        self.start(self.readers.len() - 1);
    }

    fn start(&mut self, at: usize) {
        let reader = &mut self.readers[at];
        let options = TrackingOptions {
            redirect: 0,
            bcast: reader.bcast,
            noloop: reader.noloop,
        };
        reader.number = self.tracking.start(&reader.client, options);
        reader.on = true;
        if reader.bcast {
            self.tracking.add_prefix(&reader.client, b"1");
            self.tracking.add_prefix(&reader.client, b"2");
        }
        for shard in 0..self.keyspace.shards() {
            self.keyspace.lock(shard).set_modified_keys_enabled(true);
        }
    }

    fn stop(&mut self, at: usize) {
        let reader = &mut self.readers[at];
        self.tracking.stop(&reader.client);
        reader.on = false;
        reader.bcast = false;
        reader.cache.clear();
    }

    fn leave(&mut self, at: usize) {
        let reader = self.readers.swap_remove(at);
        self.tracking.remove_client(&reader.client);
        self.clients.unregister(&reader.client);
    }

    fn read(&mut self, at: usize, name: &[u8]) {
        let Self {
            keyspace,
            tracking,
            readers,
            server,
            invalid,
            max_keys,
            ..
        } = self;
        let reader = &mut readers[at];
        let key = keyspace.shard_map().key(name);
        let _shard = keyspace.lock(key.shard);
        let is_mine = !reader.bcast || name.starts_with(b"1") || name.starts_with(b"2");
        if reader.on && is_mine {
            if !reader.bcast {
                tracking.record_read(reader.number, &key);
                tracking.enforce_limit(*max_keys, invalid);
            }
            reader
                .cache
                .insert(name.to_vec(), server.get(name).copied());
        }
    }

    /// Sets or removes a key. Without `collects`, the change is left to the maintenance, as for an
    /// expired key.
    fn write(&mut self, name: &[u8], sets: bool, collects: bool) {
        self.version += 1;
        let key = self.keyspace.shard_map().key(name);
        let mut shard = self.keyspace.lock(key.shard);
        let found = shard.db(0).find(&key, NOW_MS);
        match (sets, found) {
            (true, found) => {
                let new = NewString {
                    bytes: b"value",
                    raw: false,
                };
                shard
                    .db(0)
                    .set_string(&key, found, new, ExpiryUpdate::Clear, NOW_MS)
                    .expect("room");
                self.server.insert(name.to_vec(), self.version);
            }
            (false, Some(found)) => {
                shard.db(0).remove(key.hashed, found);
                self.server.remove(name);
            }
            (false, None) => {}
        }
        if collects {
            self.tracking.collect(
                key.shard,
                &mut shard,
                &mut ModifiedKeys::default(),
                &mut self.invalid,
            );
        }
    }

    fn deliver(&mut self, author: Option<usize>) {
        let author = author.map(|at| self.readers[at].client.id);
        let limits = OutputLimits::default();
        let users = &Users::default();
        let mut delivery = DeliveryContext {
            clients: &self.clients,
            users,
            limits,
            now: UnixTime::from_millis(NOW_MS),
            current_client: None,
        };
        self.tracking
            .send_invalidations(&mut self.invalid, author, &mut delivery);
        assert!(self.invalid.is_empty());
        for reader in &mut self.readers {
            let mut frames = Vec::new();
            reader.client.drain_outbox(|frame| frames.push(frame));
            for frame in frames {
                reader.invalidations += 1;
                match names(&frame) {
                    None => reader.cache.clear(),
                    Some(names) => {
                        for name in &names {
                            reader.cache.remove(name);
                        }
                    }
                }
            }
        }
    }

    /// Checks all caches against the store, and the totals against the tables.
    fn check(&self) {
        for reader in self.readers.iter().filter(|reader| reader.on) {
            for (name, value) in &reader.cache {
                let now = self.server.get(name).copied();
                assert_eq!(
                    now,
                    *value,
                    "client {} of {}",
                    reader.client.id,
                    name.escape_ascii()
                );
            }
        }
        let totals = self.tracking.totals();
        let tables = self.tracking.shards.iter().map(|part| part.table.lock());
        let (keys, items) = tables.fold((0, 0), |sum, table| {
            (sum.0 + table.keys(), sum.1 + table.items())
        });
        assert_eq!((totals.keys, totals.items), (keys as u64, items as u64));
        assert_eq!(
            totals.clients,
            self.readers.iter().filter(|reader| reader.on).count() as u64
        );
        assert!(self.max_keys == 0 || keys <= self.max_keys, "{keys} keys");
        for part in &self.tracking.shards {
            part.table.lock().validate();
        }
    }

    fn lose_slots(&self, is_lost: impl Fn(Slot) -> bool) {
        let limits = OutputLimits::default();
        let users = &Users::default();
        let mut delivery = DeliveryContext {
            clients: &self.clients,
            users,
            limits,
            now: UnixTime::from_millis(NOW_MS),
            current_client: None,
        };
        let mut progress = SlotLoss::default();
        while self.tracking.take_lost_keys(&is_lost, &mut progress) {}
        while self.tracking.notify_slot_loss(&mut progress, &mut delivery) {}
    }

    fn maintain(&mut self) {
        self.tracking
            .collect_pending(&self.keyspace, &mut self.invalid);
        self.tracking
            .maintain(&self.keyspace, 0, 1, self.max_keys, &mut self.invalid);
    }
}

/// The keys in an invalidation; `None` for all keys.
fn names(frame: &Bytes) -> Option<Vec<Vec<u8>>> {
    let text = frame
        .strip_prefix(b">2\r\n$10\r\ninvalidate\r\n")
        .expect("an invalidation");
    if text == b"_\r\n" {
        return None;
    }
    let lines: Vec<&[u8]> = text
        .split(|byte| *byte == b'\n')
        .map(|line| line.trim_ascii_end())
        .collect();
    Some(
        lines
            .iter()
            .skip(2)
            .step_by(2)
            .filter(|line| !line.is_empty())
            .map(|line| line.to_vec())
            .collect(),
    )
}

/// Runs a random sequence of reads, writes, invalidations, and changes of the clients.
fn simulate(seed: u64, max_keys: usize) {
    let mut simulation = Simulation::new(max_keys);
    let mut rng = Rng::seeded(seed);
    for _ in 0..4 {
        simulation.join(&mut rng);
    }
    for _ in 0..1_200 {
        let name = rng.below(KEYS).to_string().into_bytes();
        let at = rng.below(simulation.readers.len() as u64) as usize;
        let mut author = None;
        match rng.below(100) {
            0..=49 => simulation.read(at, &name),
            50..=79 => {
                // One command changes several keys, possibly of a client with NOLOOP.
                for _ in 0..=rng.below(3) {
                    let name = rng.below(KEYS).to_string().into_bytes();
                    simulation.write(&name, rng.below(4) > 0, true);
                    if simulation.readers[at].noloop {
                        simulation.readers[at].cache.remove(&name);
                    }
                }
                author = Some(at);
            }
            80..=89 => {
                simulation.write(&name, rng.below(2) == 0, false);
                simulation.maintain();
            }
            90 | 91 => {
                simulation.invalid.invalidate_all();
                for name in (0..KEYS).map(|number| number.to_string().into_bytes()) {
                    simulation.write(&name, false, true);
                }
            }
            92 => {
                let lost = |slot: Slot| slot.number().is_multiple_of(3);
                simulation.lose_slots(lost);
                simulation.deliver(None);
                let layout = simulation.keyspace.shard_map();
                let holds = |name: &Vec<u8>| lost(layout.key(name).slot);
                assert!(
                    simulation
                        .readers
                        .iter()
                        .all(|reader| !reader.cache.keys().any(holds))
                );
            }
            93 if simulation.readers.len() < 8 => simulation.join(&mut rng),
            94 if simulation.readers.len() > 2 => simulation.leave(at),
            95 => simulation.stop(at),
            96 if !simulation.readers[at].on => {
                simulation.readers[at].bcast = rng.below(2) == 0;
                simulation.start(at);
            }
            _ => simulation.maintain(),
        }
        simulation.deliver(author);
        simulation.check();
    }
    assert!(
        simulation
            .readers
            .iter()
            .any(|reader| reader.invalidations > 0)
    );
    while !simulation.readers.is_empty() {
        simulation.leave(0);
    }
    for _ in 0..100 {
        simulation.maintain();
    }
    simulation.deliver(None);
    assert_eq!(simulation.tracking.totals().keys, 0);
    assert!(
        !simulation.tracking.needs_maintenance()
            && simulation.tracking.clients_by_id.read().is_empty()
    );
    simulation.write(b"1", true, false);
    assert!(
        !simulation.keyspace.has_modified_keys(),
        "without tracking clients, no changes are noted"
    );
}

#[test]
fn clients_never_cache_stale_values() {
    for seed in 0..4 {
        simulate(seed, 0);
    }
}

#[test]
fn a_full_table_invalidates_the_oldest_keys() {
    for seed in 10..14 {
        simulate(seed, 12);
    }
    let mut simulation = Simulation::new(3);
    let mut rng = Rng::seeded(1);
    while simulation.readers.first().is_none_or(|reader| reader.bcast) {
        simulation.readers.clear();
        simulation.join(&mut rng);
    }
    for (name, forgotten) in [
        (b"a", None),
        (b"b", None),
        (b"c", None),
        (b"d", Some(b"a")),
        (b"e", Some(b"b")),
    ] {
        simulation.read(0, name);
        let before = simulation.readers[0].cache.clone();
        simulation.deliver(None);
        let gone: Vec<_> = before
            .keys()
            .filter(|name| !simulation.readers[0].cache.contains_key(*name))
            .collect();
        assert_eq!(
            gone,
            forgotten
                .iter()
                .map(|name| name.to_vec())
                .collect::<Vec<_>>()
                .iter()
                .collect::<Vec<_>>()
        );
    }
}

#[test]
fn many_lost_keys_cause_one_invalidation_of_all() {
    let mut simulation = Simulation::new(0);
    let mut rng = Rng::seeded(1);
    while simulation.readers.first().is_none_or(|reader| reader.bcast) {
        simulation.readers.clear();
        simulation.join(&mut rng);
    }
    for (count, all) in [(LOST_KEYS_MAX, false), (LOST_KEYS_MAX + 1, true)] {
        for number in 0..count {
            simulation.read(0, number.to_string().as_bytes());
        }
        simulation.lose_slots(|_| true);
        let mut frames = Vec::new();
        simulation.readers[0]
            .client
            .drain_outbox(|frame| frames.push(frame));
        let named: usize = frames
            .iter()
            .map(|frame| names(frame).map_or(0, |names| names.len()))
            .sum();
        assert_eq!(
            (frames.len() == 1, named),
            (all, if all { 0 } else { count })
        );
        assert_eq!(simulation.tracking.totals().keys, 0);
    }
}

#[test]
fn changes_on_other_nodes_concern_gateway_clients_only() {
    let keyspace = Keyspace::new(ShardMap::seeded(2, 1), Policy::AllkeysLru, 0, 1, NOW_MS);
    let tracking = Tracking::new(keyspace.shards());
    let clients = Clients::default();
    let join = |flags: u32, bcast: bool| {
        let new = NewClient {
            peer: String::new(),
            local: String::new(),
            unix: false,
            worker: 0,
            descriptor: 0,
            now: UnixTime::from_millis(NOW_MS),
        };
        let client = clients.register(new, 9).expect("room");
        client.set_protocol(3, drop);
        client.set(flags, true);
        let id = tracking.start(
            &client,
            TrackingOptions {
                bcast,
                ..TrackingOptions::default()
            },
        );
        if bcast {
            tracking.add_prefix(&client, b"k");
        }
        (client, id)
    };
    let [(reader, id), (broadcast, _), (direct, _)] =
        [(flag::GATEWAY, false), (flag::GATEWAY, true), (0, true)]
            .map(|(flags, bcast)| join(flags, bcast));
    let heard = |kind, keys: &[&[u8]]| {
        let limits = OutputLimits::default();
        let users = &Users::default();
        let mut delivery = DeliveryContext {
            clients: &clients,
            users,
            limits,
            now: UnixTime::from_millis(NOW_MS),
            current_client: None,
        };
        tracking.relay(&keyspace, kind, keys, &mut delivery);
        [&reader, &broadcast, &direct].map(|client| {
            let mut heard = Vec::new();
            client.drain_outbox(|frame| heard.extend(names(&frame).unwrap_or_default()));
            heard
        })
    };
    tracking.record_read(id, &keyspace.shard_map().key(b"k1"));
    let none = Vec::new();
    let all = vec![b"k1".to_vec()];
    let keys: &[&[u8]] = &[b"k1", b"other"];
    assert_eq!(
        heard(FeedKind::Prefixes, keys),
        [none.clone(), all.clone(), none.clone()]
    );
    assert_eq!(
        heard(FeedKind::ReadKeys, keys),
        [all, none.clone(), none.clone()]
    );
    assert_eq!(
        heard(FeedKind::ReadKeys, keys),
        [none.clone(), none.clone(), none]
    );
}
