//! Random writes, flushes, expiry and eviction during a migration: both sides must be equal at the end. If the
//! target had an old copy, it must also have the old keys that no client of the source has written.
//!
//! Each run depends only on its seed, which the panicking thread's name contains.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::writes::{STAYING, any_key, change_key};
use super::{
    Entries, OWN, START_MS, deliver, each_shard, entries, flush, keyspace, migrating_slots, remove, send_all,
    set,
};
use crate::base::rng::Rng;
use crate::base::slot::slot_of;
use crate::store::db::ExpiryUpdate;
use crate::store::eviction::policy::Policy;
use crate::store::eviction::s3fifo::EvictionSlice;
use crate::store::index::scan::ScanCursor;
use crate::store::keyspace::Keyspace;
use crate::store::transfer::export::SlotExport;
use crate::store::transfer::import::SlotImport;
use crate::store::transfer::send_buffer::SendBuffer;

const OWN_KEYS: usize = 40;

/// A migration in progress.
struct World {
    source: Keyspace,
    target: Keyspace,
    source_export: SlotExport,
    target_import: SlotImport,
    send_buffer: SendBuffer,
    wire: VecDeque<Vec<u8>>,
    rng: Rng,
    now_ms: u64,
    keys: u64,
    /// The target evicts entries.
    evicts: bool,
    overflows: u64,
    restarts: u64,
    /// Keys of the target's old copy that no client has written since.
    untouched: Entries,
    /// The target may have dropped its old copy.
    is_copy_lost: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::seeded(seed);
        let policies = [Policy::AllkeysLru, Policy::AllkeysLfu, Policy::VolatileTtl, Policy::AllkeysRandom];
        let mut one = |salt: u64| keyspace(rng.below(3) as u32, policies[rng.below(4) as usize], seed ^ salt);
        let source = one(0);
        let target = one(1 << 40);
        let slots = migrating_slots();
        for number in 0..OWN_KEYS {
            set(&target, format!("{OWN}{number}").as_bytes(), b"own", ExpiryUpdate::Clear, START_MS);
        }
        Self {
            source_export: SlotExport::begin(&source, &slots).expect("no migration is in progress"),
            target_import: SlotImport::begin(&target, &slots),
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
            untouched: Entries::new(),
            is_copy_lost: false,
        }
    }

    /// A target that was declared dead and has returned with its old keys. The source started the slots empty.
    fn with_old_copy(seed: u64) -> Self {
        let mut world = World::new(seed);
        let slots = migrating_slots();
        world.end_export();
        for &slot in &slots {
            world.source.record_removals(slot);
        }
        // Clients write to the target first.
        std::mem::swap(&mut world.source, &mut world.target);
        for _ in 0..1000 {
            world.write();
        }
        std::mem::swap(&mut world.source, &mut world.target);
        while !world.target.purge_slot(slot_of(STAYING.as_bytes()), usize::MAX) {}
        world.untouched = entries(&world.target, &slots);
        for _ in 0..world.rng.below(500) {
            world.write();
            world.now_ms += world.rng.below(10);
            let World { source, rng, now_ms, .. } = &mut world;
            each_shard(source, |db| {
                if rng.below(20) == 0 {
                    db.expire(*now_ms, 50);
                    db.evict(rng, &mut EvictionSlice::default());
                }
            });
        }
        world.begin();
        world
    }

    /// Runs a write command. Like all of them, it reports its key at the end.
    fn write(&mut self) {
        let name = any_key(&mut self.rng, self.keys);
        change_key(&self.source, &mut self.rng, self.now_ms, &name);
        self.untouched.remove(&name);
        let key = self.source.shard_map().key(&name);
        let mut shard = self.source.lock(key.shard);
        if shard.records_removals() {
            shard.note_missed_delete(&key, self.now_ms);
        }
    }

    /// Advances the clock, expires, evicts or flushes at random.
    fn disturb(&mut self) {
        let Self { rng, now_ms, .. } = self;
        match rng.below(40) {
            0..=14 => *now_ms += rng.below(400),
            15..=19 => each_shard(&self.source, |db| {
                db.expire(*now_ms, 50);
            }),
            20..=23 => each_shard(&self.target, |db| {
                db.expire(*now_ms, 50);
            }),
            24..=28 => each_shard(&self.source, |db| {
                db.evict(rng, &mut EvictionSlice::default());
            }),
            29..=32 if self.evicts => each_shard(&self.target, |db| {
                db.evict(rng, &mut EvictionSlice::default());
            }),
            33..=34 => each_shard(&self.source, |db| {
                db.defrag_slice(true);
            }),
            35..=36 => each_shard(&self.target, |db| {
                db.defrag_slice(true);
            }),
            37 => {
                flush(&self.source);
                self.untouched.clear();
            }
            38 if rng.below(4) == 0 => {
                self.untouched.clear();
                for shard in &mut self.source.lock_set(self.source.all_shards()) {
                    shard.swap_dbs(0, 1, *now_ms);
                }
            }
            39 if rng.below(4) == 0 => {
                flush(&self.target);
                self.is_copy_lost = true;

                self.restart();
            }
            39 if !self.untouched.is_empty() => self.restart(),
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
        self.end_export();
        self.begin();
    }

    fn end_export(&mut self) {
        let export =
            std::mem::replace(&mut self.source_export, SlotExport::begin(&self.source, &[]).expect("none"));
        self.overflows += export.overflows();
        export.end(&self.source);
    }

    /// Begins a migration. The target keeps its keys only if the source knows all changes.
    fn begin(&mut self) {
        let slots = migrating_slots();
        self.source_export = SlotExport::begin(&self.source, &slots).expect("the previous export ended");
        self.target_import = if self.source_export.completes_copy() {
            SlotImport::begin(&self.target, &slots)
        } else {
            self.is_copy_lost = true;
            super::purge(&self.target);
            SlotImport::begin(&self.target, &slots)
        };
    }

    fn step(&mut self) {
        match self.rng.below(100) {
            0..=69 => self.write(),
            70..=75 => {
                self.source_export.scan_step(&self.source, self.now_ms, &mut self.send_buffer);
            }
            76..=83 => {
                self.source_export.dirty_keys_step(&self.source, self.now_ms, &mut self.send_buffer);
            }
            84..=89 => {
                let mut frame = Vec::new();
                self.send_buffer.fill(&mut frame, 1 + self.rng.below(200_000) as usize);
                self.wire.push_back(frame);
            }
            90..=95 => {
                if let Some(frame) = self.wire.pop_front() {
                    deliver(&mut self.target_import, &self.target, &frame, self.now_ms)
                        .expect("the records are valid");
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
                    .scan(step, 10, 0, None, |key| {
                        assert!(key.starts_with(OWN.as_bytes()), "a hidden key is listed");
                        walked += 1;
                    })
                    .0;
            }
            let random = db.random_key(&mut rng, 0);
            assert!(random.is_none_or(|key| key.starts_with(OWN.as_bytes())), "a hidden key is chosen");
            db.validate();
        });
        assert_eq!((counted, with_ttl), (walked, 0));
        assert!(self.evicts || self.restarts > 0 || counted == OWN_KEYS);
        each_shard(&self.source, |db| db.validate());
    }

    /// Returns the number of keys that the target has from its old copy.
    fn check_equal(&self) -> usize {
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
                    assert!(other_expires_at_ms >= expires_at_ms, "{name} expires too early");
                    assert!(
                        other_expires_at_ms <= expires_at_ms + lag_ms,
                        "{name} expires later than the transmission explains"
                    );
                    assert_eq!(expires_at_ms == 0, other_expires_at_ms == 0);
                    assert!(*value == other && *raw == other_raw, "{name} has a different value");
                }
                None if live(*expires_at_ms) => assert!(self.evicts, "{name} is lost"),
                _ => {}
            }
        }
        target.retain(|_, (_, expires_at_ms, _)| live(*expires_at_ms));
        for (key, entry) in &target {
            let name = String::from_utf8_lossy(&key[..key.len().min(20)]);
            assert!(self.untouched.get(key) == Some(entry), "{name} was removed and exists again");
        }
        let old_keys = self.untouched.values().filter(|(_, expires_at_ms, _)| live(*expires_at_ms)).count();
        let may_be_fewer = self.is_copy_lost || self.evicts || self.overflows() > 0;
        assert!(may_be_fewer || target.len() == old_keys, "{} of {old_keys} old keys", target.len());
        target.len()
    }

    fn overflows(&self) -> u64 {
        self.overflows + self.source_export.overflows()
    }

    /// Completes the migration. Returns the number of keys that the target has from its old copy.
    fn finish(mut self) -> usize {
        let frames = std::mem::take(&mut self.wire);
        for frame in frames {
            deliver(&mut self.target_import, &self.target, &frame, self.now_ms)
                .expect("the records are valid");
        }
        let mut frame = Vec::new();
        while self.send_buffer.fill(&mut frame, usize::MAX) {}
        deliver(&mut self.target_import, &self.target, &frame, self.now_ms).expect("the records are valid");
        send_all(&mut self.source_export, &mut self.target_import, &self.source, &self.target, self.now_ms);
        assert_eq!(
            (self.source_export.changes_left(&self.source), self.source_export.is_scanning()),
            (0, false)
        );
        let old_keys = self.check_equal();
        self.check_hidden();
        let Self { source, target, source_export: export, now_ms, .. } = self;
        let before = target.entries(0);
        let moved = entries(&target, &migrating_slots()).len();
        export.end(&source);
        source.retain_removals(|_| false);
        for slot in migrating_slots() {
            target.show_slot(slot);
        }
        assert_eq!(target.entries(0), before + moved);
        purge(&source, now_ms);
        each_shard(&target, |db| db.validate());
        assert!((0..source.shards()).all(|shard| source.lock(shard).db(0).observers.is_none()));
        assert!((0..target.shards()).all(|shard| target.lock(shard).db(0).observers.is_none()));
        old_keys
    }
}

/// Purges the migrated slots, which only watching transactions may notice.
fn purge(source: &Keyspace, now_ms: u64) {
    let slots = migrating_slots();
    let held = entries(source, &slots);
    let removals = source.removals();
    let others = source.entries(0);
    let flag = Arc::new(AtomicBool::new(false));
    let watched = held.keys().next().cloned();
    if let Some(key) = &watched {
        source.lock(source.shard_map().key(key).shard).db(0).watch(key, Arc::clone(&flag));
    }
    for &slot in &slots {
        while !source.purge_slot(slot, 7) {}
    }
    assert_eq!((source.removals(), source.entries(0)), (removals, others - held.len()));
    if let Some(key) = &watched {
        assert!(flag.load(Ordering::Relaxed), "a watched key was removed without notice");
        remove(source, key, now_ms);
        source.lock(source.shard_map().key(key).shard).db(0).unwatch(key, &flag);
    }
    each_shard(source, |db| db.validate());
}

/// Counts of one run.
struct Summary {
    overflows: u64,
    restarts: u64,
    old_keys: usize,
}

/// Runs `steps` random steps and the end of a migration for each of several seeds.
fn run_seeds(new: fn(u64) -> World, steps: u64) -> Vec<Summary> {
    let run = move |seed| {
        let mut world = new(seed);
        let check_every = 100 + world.rng.below(600);
        for step in 0..steps {
            world.step();
            if step % check_every == 0 {
                world.check_hidden();
            }
        }
        let overflows = world.overflows();
        let restarts = world.restarts;
        Summary { overflows, restarts, old_keys: world.finish() }
    };
    let join = |seed| {
        let thread = std::thread::Builder::new().name(format!("seed {seed}")).spawn(move || run(seed));
        thread.expect("a thread starts").join().unwrap_or_else(|_| panic!("seed {seed} failed"))
    };
    (0..24).map(join).collect()
}

#[test]
fn both_sides_are_equal_whatever_happens_during_the_move() {
    let seeds = run_seeds(World::new, 5_000);
    assert!(seeds.iter().any(|seed| seed.overflows > 0), "no dirty-key set overflowed");
    assert!(seeds.iter().any(|seed| seed.restarts > 0), "no migration restarted");
}

/// More steps would nearly always include a flush, after which the old copy is void.
#[test]
fn an_old_copy_keeps_only_keys_that_no_client_has_written_since() {
    let seeds = run_seeds(World::with_old_copy, 500);
    assert!(seeds.iter().any(|seed| seed.old_keys > 0 && seed.restarts > 0), "no old key was kept");
    assert!(seeds.iter().any(|seed| seed.old_keys == 0), "no old copy was lost");
}
