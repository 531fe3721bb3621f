//! Strings that a primary spills, at replicas with and without a flash tier.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use crate::db::ExpiryUpdate;
use crate::eviction::policy::Policy;
use crate::flash::reads::ColdReads;
use crate::flash::tier::StubTotals;
use crate::flash::{Options, SIZE_MIN_BYTES};
use crate::keyspace::{Backlog, Keyspace};
use crate::transfer::digest::SlotChecksum;
use crate::transfer::tests::log::{Copying, Replica};
use crate::transfer::tests::writes::{any_key, change_key};
use crate::transfer::tests::{MIGRATING, START_MS, each_shard, entries, keyspace, migrating_slots, set};
use larder_base::clock::Clock;
use larder_base::rng::Rng;

const VALUE_BYTES: usize = 4000;
/// Together they have 2 MB.
const HOT_COPIES: usize = 500;

/// Gives a keyspace a tier that spills every string. Returns the directory of its file.
fn open_flash(keyspace: &Keyspace, size_bytes: u64) -> TempDir {
    let folder = TempDir::new().expect("a directory");
    let options = Options {
        path: folder.path().join("flash"),
        size_bytes,
        daily_bytes: 0,
        memory_bytes: u64::MAX,
        clock: Clock::manual(START_MS),
        has_readers: false,
    };
    keyspace.open_flash(options, true).expect("a tier");
    keyspace.start_flash();
    folder
}

fn spill(keyspace: &Keyspace, name: &[u8]) {
    keyspace.with_key(0, name, |db, key| db.spill_for_test(key));
}

fn install(keyspace: &Keyspace, name: &[u8]) {
    keyspace
        .with_key(0, name, |db, key| db.install(key, START_MS, &mut ColdReads::default()).expect("a disk"));
}

fn maintain(keyspace: &Keyspace) {
    for shard in 0..keyspace.shards() {
        while keyspace.maintain(shard, START_MS, true) != Backlog::None {}
    }
    each_shard(keyspace, |db| db.validate());
}

fn stubs(keyspace: &Keyspace) -> StubTotals {
    let mut totals = StubTotals::default();
    each_shard(keyspace, |db| totals.add(db.table.stubs.totals));
    totals
}

/// The checksums of the replicated slots. They differ if a string is spilled at one node only.
fn checksums(keyspace: &Keyspace) -> Vec<u64> {
    let of_slot = |slot| {
        keyspace.with_slot(slot, |db, local| {
            let mut checksum = SlotChecksum::new(local, 7);
            while !checksum.is_complete() {
                checksum.step(db, START_MS);
            }
            checksum.sum
        })
    };
    migrating_slots().into_iter().map(of_slot).collect()
}

#[test]
fn a_replica_has_the_same_strings_spilled_after_its_copy_and_after_each_atomic_batch() {
    for seed in 0..4 {
        let mut rng = Rng::seeded(seed);
        let primary = keyspace(1, Policy::AllkeysLru, seed);
        let _file = open_flash(&primary, 8 * SIZE_MIN_BYTES);
        let mut write = |count: usize| {
            for _ in 0..count {
                let name = any_key(&mut rng, 200);
                match rng.below(4) {
                    0 => install(&primary, &name),
                    1 => spill(&primary, &name),
                    _ => change_key(&primary, &mut rng, START_MS, &name),
                }
            }
        };
        write(1000);
        let mut copy = Copying::begin(&primary, seed);
        let _copy_file = seed.is_multiple_of(2).then(|| open_flash(&copy.keyspace, 8 * SIZE_MIN_BYTES));
        for _ in 0..10 {
            copy.step(&primary, START_MS);
            write(20);
        }
        let mut replica = Replica::new(&primary, copy, START_MS);
        let mut most_stubs = 0;
        for _ in 0..20 {
            replica.catch_up(&primary, START_MS);
            replica.compare(&primary, START_MS);
            assert_eq!(checksums(&primary), checksums(&replica.keyspace), "seed {seed}");
            each_shard(&replica.keyspace, |db| db.validate());
            most_stubs = most_stubs.max(stubs(&replica.keyspace).values);
            drop(replica.keyspace.wait_for_flash(usize::MAX / 2));
            write(50);
        }
        assert!(most_stubs > 0, "seed {seed}");
    }
}

/// A primary with a large file, and its replica.
struct Pair {
    primary: Keyspace,
    replica: Replica,
    written: usize,
    _file: TempDir,
}

impl Pair {
    fn new() -> Self {
        let primary = keyspace(0, Policy::AllkeysLru, 1);
        let file = open_flash(&primary, 4 * SIZE_MIN_BYTES);
        let replica = Replica::new(&primary, Copying::begin(&primary, 3), START_MS);
        Self { primary, replica, written: 0, _file: file }
    }

    /// Writes and spills further strings.
    fn spill(&mut self, count: usize) {
        for number in self.written..self.written + count {
            let name = format!("{}{number}", MIGRATING[number % MIGRATING.len()]);
            set(&self.primary, name.as_bytes(), &[number as u8; VALUE_BYTES], ExpiryUpdate::Clear, START_MS);
            drop(self.primary.wait_for_flash(VALUE_BYTES));
            spill(&self.primary, name.as_bytes());
            drop(self.replica.keyspace.wait_for_flash(VALUE_BYTES));
            self.replica.catch_up(&self.primary, START_MS);
        }
        self.written += count;
        // An old value of the replica stays readable until the queued disk writes overwrite it, so wait for those.
        drop(self.replica.keyspace.wait_for_flash(usize::MAX / 2));
        maintain(&self.replica.keyspace);
        assert_eq!(stubs(&self.replica.keyspace).values, self.written as u64, "a replica has every key");
        assert_eq!(checksums(&self.primary), checksums(&self.replica.keyspace));
    }

    /// Makes the replica the primary. Returns the number of its keys, all of which have the right value.
    fn fail_over(&self) -> u64 {
        for slot in migrating_slots() {
            self.replica.keyspace.show_slot(slot);
        }
        maintain(&self.replica.keyspace);
        let expected = entries(&self.primary, &migrating_slots());
        let kept = entries(&self.replica.keyspace, &migrating_slots());
        assert!(kept.iter().all(|(name, entry)| expected[name] == *entry));
        kept.len() as u64
    }
}

#[test]
fn a_replica_without_a_tier_keeps_the_strings_that_fit_into_its_memory() {
    let mut pair = Pair::new();
    pair.replica.keyspace.set_limit_bytes(4 << 20);
    pair.spill(500);
    assert_eq!(stubs(&pair.replica.keyspace).kept_values, 500);
    pair.spill(1500);
    let when_full = stubs(&pair.replica.keyspace);
    assert!(when_full.kept_values > 500 && when_full.lost_values > 1000, "{when_full:?}");
    assert_eq!(pair.replica.keyspace.lost_copies(), when_full.lost_values);

    // The strings give way before any key does.
    pair.replica.keyspace.set_limit_bytes(2 << 20);
    maintain(&pair.replica.keyspace);
    let kept = stubs(&pair.replica.keyspace).kept_values;
    assert!((1..500).contains(&kept) && !pair.replica.keyspace.is_over_limit(), "{kept}");

    pair.replica.keyspace.set_limit_bytes(0);
    assert_eq!(pair.fail_over(), kept);
    assert_eq!(stubs(&pair.replica.keyspace).kept_values, kept, "a takeover installs no string");

    // As a primary, it evicts the keys whose strings must give way.
    pair.replica.keyspace.set_limit_bytes(pair.replica.keyspace.used_bytes() / 2);
    maintain(&pair.replica.keyspace);
    let left = stubs(&pair.replica.keyspace);
    assert!(left.values < kept && left.lost_values == 0, "{left:?}");
}

#[test]
fn a_replica_with_a_smaller_file_loses_the_oldest_strings_but_evicts_only_as_a_primary() {
    let mut pair = Pair::new();
    let _file = open_flash(&pair.replica.keyspace, SIZE_MIN_BYTES);
    let fitting = SIZE_MIN_BYTES / VALUE_BYTES as u64;
    pair.spill(3 * fitting as usize / 2);
    let on_disk = stubs(&pair.replica.keyspace).disk_values();
    assert!(on_disk.abs_diff(fitting) < fitting / 16, "{on_disk} of {fitting}");
    assert_eq!(pair.replica.keyspace.removals().evicted, 0);
    assert!(pair.fail_over().abs_diff(fitting) < fitting / 16);
}

#[test]
fn a_replica_does_not_take_an_older_string_for_the_spilled_one() {
    let mut pair = Pair::new();
    let name = MIGRATING[0].as_bytes();
    set(&pair.primary, name, b"older", ExpiryUpdate::Clear, START_MS);
    pair.replica.catch_up(&pair.primary, START_MS);
    // The log has only listed so long a string when it is spilled.
    set(&pair.primary, name, &vec![1; 1 << 19], ExpiryUpdate::Clear, START_MS);
    spill(&pair.primary, name);
    pair.replica.catch_up(&pair.primary, START_MS);
    assert_eq!(stubs(&pair.replica.keyspace).lost_values, 1);

    install(&pair.primary, name);
    pair.replica.catch_up(&pair.primary, START_MS);
    assert_eq!(pair.fail_over(), 1);
}

#[test]
fn a_comparison_sees_a_spill_and_a_transaction_does_not() {
    let pair = Pair::new();
    let name = MIGRATING[0].as_bytes();
    set(&pair.primary, name, b"value", ExpiryUpdate::Clear, START_MS);
    let transaction = Arc::<AtomicBool>::default();
    let comparison = Arc::<AtomicBool>::default();
    pair.primary.with_key(0, name, |db, _| {
        db.observers_mut().watch(name, Arc::clone(&transaction));
        db.observers_mut().watch_digest(name, Arc::clone(&comparison));
    });
    spill(&pair.primary, name);
    assert!(comparison.load(Ordering::Relaxed) && !transaction.load(Ordering::Relaxed));
}

#[test]
fn a_file_has_no_room_for_copies_whose_stubs_would_not_fit() {
    let mut pair = Pair::new();
    pair.spill(500);
    maintain(&pair.primary);
    let in_file = pair.primary.flash_free_bytes();
    assert!(in_file > SIZE_MIN_BYTES && pair.primary.can_spill_for(VALUE_BYTES as u64));
    pair.primary.set_limit_bytes(2 * stubs(&pair.primary).memory_bytes);
    assert!(pair.primary.flash_free_bytes() < in_file / 100);
}

/// A pair whose replica has a tier with own strings, and whose memory has only copies.
fn pair_with_hot_copies() -> (Pair, TempDir) {
    let mut pair = Pair::new();
    let file = open_flash(&pair.replica.keyspace, SIZE_MIN_BYTES);
    pair.replica.keyspace.set_policy(Policy::AllkeysLru);
    for number in 0..100 {
        let name = format!("{{own}}{number}");
        set(&pair.replica.keyspace, name.as_bytes(), &[1; VALUE_BYTES], ExpiryUpdate::Clear, START_MS);
        spill(&pair.replica.keyspace, name.as_bytes());
    }
    for number in 0..HOT_COPIES {
        set(&pair.primary, &hot_name(number), &[2; VALUE_BYTES], ExpiryUpdate::Clear, START_MS);
        pair.replica.catch_up(&pair.primary, START_MS);
    }
    (pair, file)
}

fn hot_name(number: usize) -> Vec<u8> {
    format!("{}{number}", MIGRATING[0]).into_bytes()
}

#[test]
fn a_node_that_is_full_of_copies_keeps_its_stubs_until_the_primary_has_spilled() {
    let (mut pair, _file) = pair_with_hot_copies();
    let own_stubs = stubs(&pair.replica.keyspace).values;
    pair.replica.keyspace.set_limit_bytes(pair.replica.keyspace.used_bytes() - (1 << 20));
    maintain(&pair.replica.keyspace);
    assert!(pair.replica.keyspace.is_over_limit());
    for number in 0..HOT_COPIES {
        drop(pair.primary.wait_for_flash(VALUE_BYTES));
        spill(&pair.primary, &hot_name(number));
        pair.replica.catch_up(&pair.primary, START_MS);
    }
    maintain(&pair.replica.keyspace);
    assert!(!pair.replica.keyspace.is_over_limit());
    assert_eq!(stubs(&pair.replica.keyspace).values, own_stubs + HOT_COPIES as u64);
}

#[test]
fn recalls_without_eviction_leave_room_for_those_of_the_primaries() {
    let (pair, _file) = pair_with_hot_copies();
    let node = &pair.replica.keyspace;
    node.set_policy(Policy::NoEviction);
    node.set_limit_bytes(node.used_bytes() * 3 / 2);
    assert!(node.has_room_to_recall());
    node.set_limit_bytes(node.used_bytes() * 33 / 32);
    assert!(!node.has_room_to_recall());
}
