//! Random writes, flushes, expiry and eviction during a migration: both sides must be equal at the
//! end.
//!
//! Each run depends only on its seed, which the panicking thread's name contains.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::writes::{any_key, change_key};
use super::{
    OWN, START_MS, deliver, each_shard, entries, flush, keyspace, migrating_slots, remove,
    send_all, set, stored_records, take_dictionary,
};
use crate::compression::Mode;
use crate::db::ExpiryUpdate;
use crate::eviction::tests::evict_one;
use crate::expiry::active::ActiveExpiry;
use crate::index::scan::ScanCursor;
use crate::keyspace::Keyspace;
use crate::memory::defrag::Defragmenter;
use crate::replication::export::SlotExport;
use crate::replication::incoming::IncomingSlots;
use crate::replication::send_buffer::SendBuffer;
use crate::tests::{is_compressed_seed, stir_compression};
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

const OWN_KEYS: usize = 40;

/// A migration in progress.
struct World {
    source: Keyspace,
    target: Arc<Keyspace>,
    source_export: SlotExport,
    target_incoming: IncomingSlots,
    send_buffer: SendBuffer,
    wire: VecDeque<Vec<u8>>,
    rng: Rng,
    now_ms: u64,
    keys: u64,
    /// The target evicts entries.
    evicts: bool,
    /// Whether both sides compress, with the same dictionary for some of the time.
    compresses: bool,
    /// Number of the records that have arrived with stored bytes.
    stored_records: usize,
    overflows: u64,
    restarts: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::seeded(seed);
        let policies = [
            Policy::AllkeysLru,
            Policy::AllkeysLfu,
            Policy::VolatileTtl,
            Policy::AllkeysRandom,
        ];
        let mut one = |salt: u64| {
            keyspace(
                rng.below(3) as u32,
                policies[rng.below(4) as usize],
                seed ^ salt,
            )
        };
        let source = one(0);
        let target = Arc::new(one(1 << 40));
        let compresses = is_compressed_seed(seed);
        if compresses {
            source.set_compression(Mode::Always);
            target.set_compression(Mode::Always);
        }
        let slots = migrating_slots();
        for number in 0..OWN_KEYS {
            set(
                &target,
                format!("{OWN}{number}").as_bytes(),
                b"own",
                ExpiryUpdate::Clear,
                START_MS,
            );
        }
        Self {
            source_export: SlotExport::begin(&source, &slots).expect("no migration is in progress"),
            target_incoming: IncomingSlots::begin(&target, &slots),
            source,
            target,
            send_buffer: SendBuffer::default(),
            wire: VecDeque::new(),
            now_ms: START_MS,
            keys: 10 + rng.below(2000),
            evicts: rng.below(4) == 0,
            rng,
            overflows: 0,
            restarts: 0,
            compresses,
            stored_records: 0,
        }
    }

    fn write(&mut self) {
        let name = any_key(&mut self.rng, self.keys);
        change_key(&self.source, &mut self.rng, self.now_ms, &name);
    }

    /// Advances the clock, expires, evicts or flushes at random.
    fn disturb(&mut self) {
        let Self { rng, now_ms, .. } = self;
        match rng.below(40) {
            0..=14 => *now_ms += rng.below(400),
            15..=19 => each_shard(&self.source, |db| {
                ActiveExpiry::new(db).expire(*now_ms, 50);
            }),
            20..=23 => each_shard(&self.target, |db| {
                ActiveExpiry::new(db).expire(*now_ms, 50);
            }),
            24..=28 => each_shard(&self.source, |db| {
                evict_one(db, rng);
            }),
            29..=32 if self.evicts => each_shard(&self.target, |db| {
                evict_one(db, rng);
            }),
            33..=34 => each_shard(&self.source, |db| {
                Defragmenter::new(db).defrag_slice(true);
            }),
            35..=36 => each_shard(&self.target, |db| {
                Defragmenter::new(db).defrag_slice(true);
            }),
            37 => flush(&self.source),
            38 if rng.below(4) == 0 => {
                for mut shard in self
                    .source
                    .all_shards()
                    .into_iter()
                    .map(|number| self.source.lock(number))
                {
                    shard.swap_dbs(0, 1, *now_ms);
                }
            }
            39 if rng.below(4) == 0 => {
                flush(&self.target);
                self.restart();
            }
            _ => {}
        }
    }

    /// Starts over, as after a lost connection or a flush of the target.
    fn restart(&mut self) {
        self.restarts += 1;
        self.wire.clear();
        self.send_buffer = SendBuffer::default();
        let begun = SlotExport::begin(&self.source, &migrating_slots());
        assert!(begun.is_none(), "the slots are already migrating");
        let export = std::mem::take(&mut self.source_export);
        self.overflows += export.overflows();
        export.end(&self.source);
        let slots = migrating_slots();
        self.source_export =
            SlotExport::begin(&self.source, &slots).expect("the previous export ended");
        super::purge(&self.target);
        self.target_incoming = IncomingSlots::begin(&self.target, &slots);
    }

    fn deliver(&mut self, frame: &[u8]) {
        self.stored_records += stored_records(frame);
        deliver(&mut self.target_incoming, &self.target, frame, self.now_ms)
            .expect("the records are valid");
    }

    /// Delivers all records that the source has encoded.
    fn deliver_all(&mut self) {
        while let Some(frame) = self.wire.pop_front() {
            self.deliver(&frame);
        }

        let mut frame = Vec::new();
        while self.send_buffer.fill(&mut frame, usize::MAX) {}
        self.deliver(&frame);
    }

    /// Sweeps, and changes the dictionaries of both sides and that of the records.
    fn change_compression(&mut self) {
        stir_compression(&self.source, &mut self.rng);
        stir_compression(&self.target, &mut self.rng);
        match self.rng.below(200) {
            // The records keep their dictionary, which the target now replaces.
            0 => self.target.set_compression(Mode::Always),
            1 | 2 => {
                self.deliver_all();
                take_dictionary(&self.target, &self.source);
                self.target_incoming.dictionary = self.target.dictionary();
                self.send_buffer.dictionary = self.target.dictionary_name();
            }
            _ => {}
        }
    }

    fn step(&mut self) {
        if self.compresses {
            self.change_compression();
        }
        match self.rng.below(100) {
            0..=69 => self.write(),
            70..=75 => {
                self.source_export
                    .scan_step(&self.source, self.now_ms, &mut self.send_buffer);
            }
            76..=83 => {
                self.source_export.dirty_keys_step(
                    &self.source,
                    self.now_ms,
                    &mut self.send_buffer,
                );
            }
            84..=89 => {
                let mut frame = Vec::new();
                self.send_buffer
                    .fill(&mut frame, 1 + self.rng.below(200_000) as usize);
                self.wire.push_back(frame);
            }
            90..=95 => {
                if let Some(frame) = self.wire.pop_front() {
                    self.deliver(&frame);
                }
            }
            _ => self.disturb(),
        }
    }

    /// Checks what the target's clients see: only its own keys.
    fn check_hidden(&self) {
        let mut counted = 0;
        let mut walked = 0;
        let mut with_ttl = 0;
        let mut rng = Rng::seeded(1);
        each_shard(&self.target, |db| {
            counted += db.entries();
            with_ttl += db.entries_with_ttl();
            let mut next = Some(ScanCursor::default());
            while let Some(step) = next {
                next = db
                    .scanner()
                    .scan(step, 10, 0, None, |key| {
                        assert!(key.starts_with(OWN.as_bytes()), "a hidden key is listed");
                        walked += 1;
                    })
                    .0;
            }
            let random = db.sampler().random_key(&mut rng, 0);
            assert!(
                random.is_none_or(|key| key.starts_with(OWN.as_bytes())),
                "a hidden key is chosen"
            );
            db.validate();
        });
        assert_eq!((counted, with_ttl), (walked, 0));
        assert!(self.evicts || self.restarts > 0 || counted == OWN_KEYS);
        each_shard(&self.source, |db| db.validate());
    }

    fn check_equal(&self) {
        let slots = migrating_slots();
        let source = entries(&self.source, &slots);
        let mut target = entries(&self.target, &slots);
        let lag_ms = self.now_ms - START_MS;
        let live = |expires_at_ms: Option<u64>| {
            expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms > self.now_ms)
        };
        for (key, (value, expires_at_ms, raw)) in &source {
            let name = String::from_utf8_lossy(&key[..key.len().min(20)]);
            match target.remove(key) {
                Some((other, other_expires_at_ms, other_raw))
                    if live(*expires_at_ms) || live(other_expires_at_ms) =>
                {
                    let expires_at_ms = expires_at_ms.unwrap_or(0);
                    let other_expires_at_ms = other_expires_at_ms.unwrap_or(0);
                    assert!(
                        other_expires_at_ms >= expires_at_ms,
                        "{name} expires too early"
                    );
                    assert!(
                        other_expires_at_ms <= expires_at_ms + lag_ms,
                        "{name} expires later than the transmission explains"
                    );
                    assert_eq!(expires_at_ms == 0, other_expires_at_ms == 0);
                    assert!(
                        *value == other && *raw == other_raw,
                        "{name} has a different value"
                    );
                }
                None if live(*expires_at_ms) => assert!(self.evicts, "{name} is lost"),
                _ => {}
            }
        }
        target.retain(|_, (_, expires_at_ms, _)| live(*expires_at_ms));
        assert!(
            target.is_empty(),
            "{} keys were removed and exist again",
            target.len()
        );
    }

    fn overflows(&self) -> u64 {
        self.overflows + self.source_export.overflows()
    }

    /// Completes the migration.
    fn finish(mut self) {
        self.deliver_all();
        send_all(
            &mut self.source_export,
            &mut self.target_incoming,
            &self.source,
            &self.target,
            self.now_ms,
        );
        assert_eq!(
            (
                self.source_export.changes_left(&self.source),
                self.source_export.is_scanning()
            ),
            (0, false)
        );
        self.check_equal();
        self.check_hidden();
        let Self {
            source,
            target,
            source_export: export,
            now_ms,
            ..
        } = self;
        let before = target.entries(0);
        let moved = entries(&target, &migrating_slots()).len();
        export.end(&source);
        target.show_slots(migrating_slots());
        assert_eq!(target.entries(0), before + moved);
        purge(&source, now_ms);
        each_shard(&target, |db| db.validate());
        assert!(
            (0..source.shards()).all(|shard| source.lock(shard).db(0).observers.get().is_none())
        );
        assert!(
            (0..target.shards()).all(|shard| target.lock(shard).db(0).observers.get().is_none())
        );
    }
}

/// Purges the migrated slots, which only watching transactions may notice.
fn purge(source: &Keyspace, now_ms: u64) {
    let slots = migrating_slots();
    let held = entries(source, &slots);
    let removals = source.removals();
    let others = source.entries(0);
    let flag = Arc::new(AtomicBool::new(false));
    // A stale entry has ended for clients already, so its removal is no change. A key without a TTL
    // is never stale.
    let lasting = held
        .iter()
        .filter(|(_, (_, expires_at_ms, _))| expires_at_ms.is_none());
    let watched = lasting.map(|(key, _)| key.clone()).min();
    if let Some(key) = &watched {
        source
            .lock(source.shard_map().key(key).shard)
            .db(0)
            .observers_mut()
            .watch(key, Arc::clone(&flag));
    }
    for &slot in &slots {
        while !source.purge_slot(slot, 7) {}
    }
    assert_eq!(
        (source.removals(), source.entries(0)),
        (removals, others - held.len())
    );
    if let Some(key) = &watched {
        assert!(
            flag.load(Ordering::Relaxed),
            "a watched key was removed without notice"
        );
        remove(source, key, now_ms);
        source
            .lock(source.shard_map().key(key).shard)
            .db(0)
            .observers_mut()
            .unwatch(key, &flag);
    }
    each_shard(source, |db| db.validate());
}

/// Counts of one run.
struct Summary {
    overflows: u64,
    restarts: u64,
    stored_records: usize,
}

/// Runs `steps` random steps and the end of a migration for each of several seeds.
fn run_seeds(steps: u64) -> Vec<Summary> {
    let run = move |seed| {
        let mut world = World::new(seed);
        let check_every = 100 + world.rng.below(600);
        for step in 0..steps {
            world.step();
            if step % check_every == 0 {
                world.check_hidden();
            }
        }
        let overflows = world.overflows();
        let restarts = world.restarts;
        let stored_records = world.stored_records;
        world.finish();
        Summary {
            overflows,
            restarts,
            stored_records,
        }
    };
    let join = |seed| {
        let thread = std::thread::Builder::new()
            .name(format!("seed {seed}"))
            .spawn(move || run(seed));
        thread
            .expect("a thread starts")
            .join()
            .unwrap_or_else(|_| panic!("seed {seed} failed"))
    };
    (0..24).map(join).collect()
}

#[test]
fn both_sides_are_equal_whatever_happens_during_the_move() {
    let seeds = run_seeds(5_000);
    assert!(
        seeds.iter().any(|seed| seed.overflows > 0),
        "no dirty-key set overflowed"
    );
    assert!(
        seeds.iter().any(|seed| seed.restarts > 0),
        "no migration restarted"
    );
    assert!(
        seeds.iter().any(|seed| seed.stored_records > 0),
        "no value travelled as its stored bytes"
    );
}
