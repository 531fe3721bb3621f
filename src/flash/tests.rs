//! Tests of the whole tier, on real files. The clock is manual, so a slow machine never looks like a stalled disk.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use std::thread;
use std::time::Duration;

use crate::ring::RECORD_BYTES_MAX;
use larder_base::clock::Clock;
use tempfile::TempDir;

use crate::file::HEADER_BYTES;
use crate::{Fault, Flash, Location, Options, ReadError, Refusal, SIZE_MIN_BYTES, Trouble};

const RING_BYTES: u64 = SIZE_MIN_BYTES - HEADER_BYTES;
/// A length that is a multiple of no block and no buffer.
const LENGTH: usize = 50_001;
/// So many records are a lap and a half.
const WRAPPING: usize = 250;
const POLLS_MAX: usize = 120_000;

struct Setup {
    folder: TempDir,
    clock: Clock,
}

impl Setup {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().expect("a folder"), clock: Clock::manual(1_000) }
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("flash")
    }

    fn options(&self, size_bytes: u64) -> Options {
        Options {
            path: self.path(),
            size_bytes,
            daily_bytes: 0,
            memory_bytes: 64 << 20,
            clock: self.clock.clone(),
            bypasses_buffers: false,
        }
    }

    fn open(&self, size_bytes: u64) -> Flash {
        Flash::open(self.options(size_bytes)).expect("a tier")
    }

    fn started(&self) -> Flash {
        let flash = self.open(SIZE_MIN_BYTES);
        assert!(flash.start(None).is_none());
        flash
    }

    fn refusal(&self, size_bytes: u64) -> String {
        Flash::open(self.options(size_bytes)).expect_err("a refusal").to_string()
    }

    fn file(&self) -> File {
        File::options().read(true).write(true).open(self.path()).expect("the file")
    }

    fn flip_bit(&self, location: Location) {
        let file = self.file();
        let offset = HEADER_BYTES + location.position % RING_BYTES;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).expect("a read");
        file.write_all_at(&[byte[0] ^ 1], offset).expect("a write");
    }
}

impl Flash {
    fn read(&self, location: Location) -> Result<Vec<u8>, ReadError> {
        self.start_read(location, 0, Waker::noop()).wait().map(Vec::from)
    }

    fn is_readable(&self, location: Location) -> bool {
        self.shared.state.lock().ring.check(location).is_ok()
    }

    fn head(&self) -> u64 {
        self.shared.state.lock().ring.head
    }
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

fn poll(mut is_reached: impl FnMut() -> bool) {
    for _ in 0..POLLS_MAX {
        if is_reached() {
            return;
        }
        thread::sleep(Duration::from_millis(1));
    }
    panic!("the condition was never reached");
}

fn record(number: usize) -> Vec<u8> {
    let mut bytes = format!("{number:06} ").repeat(LENGTH.div_ceil(7)).into_bytes();
    bytes.truncate(LENGTH);
    bytes
}

fn append(flash: &Flash, bytes: &[u8]) -> Location {
    loop {
        match flash.append(bytes, None) {
            Err(Refusal::Behind) => flash.wait_for_buffer(),
            result => return result.expect("room"),
        }
    }
}

fn drain(flash: &Flash) {
    poll(|| !flash.shared.state.lock().ring.has_sealed());
}

/// Appends the records with the numbers below `count`, and waits for the full buffers.
fn fill(flash: &Flash, count: usize) -> Vec<Location> {
    let locations = (0..count).map(|number| append(flash, &record(number))).collect();
    drain(flash);
    locations
}

#[test]
fn records_are_read_from_buffers_from_the_disk_and_from_both() {
    let setup = Setup::new();
    let flash = setup.started();
    let wakes = Arc::new(Wakes::default());
    let first = append(&flash, &record(0));
    assert!(flash.start_read(first, 0, &Waker::from(Arc::clone(&wakes))).is_done());
    assert_eq!(flash.stats().written_bytes, 0);
    assert_eq!(flash.stats().buffer_reads, 1);

    let empty = append(&flash, b"");
    let longest = append(&flash, &vec![7; RECORD_BYTES_MAX]);
    drain(&flash);
    assert!(flash.stats().written_bytes < longest.end(), "the end is still in a buffer");
    let pending = flash.start_read(first, 0, &Waker::from(Arc::clone(&wakes)));
    poll(|| wakes.0.load(Ordering::SeqCst) == 1);
    assert!(pending.is_done());
    assert_eq!(pending.wait(), Ok(record(0).into()));
    assert_eq!(flash.read(empty), Ok(Vec::new()));
    assert_eq!(flash.read(longest), Ok(vec![7; RECORD_BYTES_MAX]));
    assert_eq!(flash.stats().reads, 3);
    assert_eq!(flash.stats().read_latency[0], 3);
    assert_eq!(flash.append(&vec![7; RECORD_BYTES_MAX + 1], None), Err(Refusal::Unable));
    assert_eq!(flash.read(Location { position: u64::MAX, ..first }), Err(ReadError::Damaged));
}

#[test]
fn records_are_taken_only_between_start_and_close() {
    let setup = Setup::new();
    let flash = setup.open(SIZE_MIN_BYTES);
    assert_eq!(flash.append(b"early", None), Err(Refusal::Unable));
    flash.start(None);
    let location = append(&flash, b"kept");
    let checkpoint = flash.close().expect("a checkpoint");
    assert_eq!(flash.read(location), Ok(b"kept".to_vec()));
    assert_eq!(flash.append(b"kept", None), Err(Refusal::Unable));
    assert_eq!(flash.close().expect("a checkpoint"), checkpoint);
    assert_eq!(flash.stats().refused_values, 2);
}

#[test]
fn a_small_memory_refuses_long_records() {
    let setup = Setup::new();
    let flash =
        Flash::open(Options { memory_bytes: 4 << 20, ..setup.options(SIZE_MIN_BYTES) }).expect("a tier");
    flash.start(None);
    assert!((200 << 10..=256 << 10).contains(&flash.memory_bytes()));
    assert_eq!(flash.append(&vec![0; 256 << 10], None), Err(Refusal::Unable));
    assert_eq!(flash.read(fill(&flash, 20)[0]), Ok(record(0)));
}

#[test]
fn the_floor_runs_ahead_of_the_overwriting() {
    let setup = Setup::new();
    let flash = setup.started();
    let locations = fill(&flash, WRAPPING);
    let lead = flash.floor() + RING_BYTES - flash.head();
    assert!((RING_BYTES / 64..=RING_BYTES / 32).contains(&lead), "{lead}");
    let pending: Vec<_> = locations.iter().map(|at| flash.start_read(*at, 0, Waker::noop())).collect();
    for (number, read) in pending.into_iter().enumerate() {
        let location = read.location();
        assert!(flash.is_readable(location) || location.position + RING_BYTES < flash.head());
        let expected = if flash.is_readable(location) { Ok(record(number)) } else { Err(ReadError::Dropped) };
        assert_eq!(read.wait().map(Vec::from), expected);
    }
    assert!(!flash.is_readable(locations[0]));
    let stats = flash.stats();
    assert!(stats.written_bytes <= stats.spilled_bytes + HEADER_BYTES);
    assert_eq!(stats.trouble, None);
}

#[test]
fn a_read_that_races_with_the_overwriting_is_no_fault() {
    let setup = Setup::new();
    let flash = setup.started();
    let oldest = fill(&flash, WRAPPING).into_iter().find(|at| flash.is_readable(*at)).expect("a record");
    flash.set_fault(Fault::Stall);
    let pending = flash.start_read(oldest, 0, Waker::noop());
    poll(|| {
        setup.clock.advance_ms(2_000);
        flash.stats().trouble == Some(Trouble::Slow)
    });
    append(&flash, &vec![0; 200_000]);
    poll(|| !flash.is_readable(oldest));
    // The read may win against the write, so the record is changed here.
    setup.flip_bit(oldest);
    flash.set_fault(Fault::None);
    poll(|| flash.stats().reads == 1 && flash.stats().trouble.is_none());
    assert_eq!(pending.wait(), Err(ReadError::Dropped));
    assert_eq!(flash.stats().read_errors, 0);
}

#[test]
fn a_record_is_written_again_only_if_new_ones_drive_the_ring_towards_it() {
    let setup = Setup::new();
    let flash = setup.started();
    let locations = fill(&flash, 150);
    let is_reused =
        |number: &usize| flash.append(&record(*number), Some(locations[*number])) == Ok(locations[*number]);
    assert!((50..150).all(|number| is_reused(&number)));
    flash.set_daily_bytes(1);
    assert!(is_reused(&0));
    flash.set_daily_bytes(0);
    assert!(!is_reused(&0));
    assert!((1..150).filter(is_reused).count() > 145);
    assert_ne!(flash.append(&record(0), Some(locations[99])), Ok(locations[99]));
}

#[test]
fn a_spent_budget_is_trouble_until_it_has_filled_again() {
    let setup = Setup::new();
    let flash = setup.started();
    flash.set_daily_bytes(100 * LENGTH as u64);
    fill(&flash, 100);
    assert_eq!(flash.append(&[0], None), Err(Refusal::Unable));
    assert_eq!(flash.stats().trouble, Some(Trouble::Spent));
    setup.clock.advance_ms(12 * 3_600_000);
    assert_eq!(flash.stats().budget_left_bytes, 50 * LENGTH as u64);
    assert_eq!(flash.stats().trouble, None);
    setup.clock.advance_ms(48 * 3_600_000);
    assert_eq!(flash.stats().budget_left_bytes, 100 * LENGTH as u64);
}

#[test]
fn damage_is_trouble_for_a_minute() {
    let setup = Setup::new();
    let flash = setup.started();
    let locations = fill(&flash, 20);
    setup.flip_bit(locations[1]);
    setup.file().set_len(HEADER_BYTES + locations[10].position).expect("a shorter file");
    assert_eq!(flash.read(locations[1]), Err(ReadError::Damaged));
    assert_eq!(flash.read(locations[12]), Err(ReadError::Io));
    assert_eq!(flash.read(locations[2]), Ok(record(2)));
    assert_eq!(flash.stats().read_errors, 2);
    assert!(matches!(flash.stats().trouble, Some(Trouble::Failing(_))));
    setup.clock.advance_ms(60_000);
    assert_eq!(flash.stats().trouble, None);
}

#[test]
fn errors_cost_no_record_and_the_tier_recovers() {
    let setup = Setup::new();
    let flash = setup.started();
    let mut locations = fill(&flash, 5);
    flash.set_fault(Fault::Errors);
    for _ in 0..100 {
        assert_eq!(flash.read(locations[0]), Err(ReadError::Io));
    }
    poll(|| {
        flash.append(&record(locations.len()), None).map(|at| locations.push(at)) == Err(Refusal::Unable)
    });
    assert_eq!(flash.read(locations[9]), Ok(record(9)));
    flash.set_fault(Fault::None);
    drain(&flash);
    locations.push(append(&flash, &record(locations.len())));
    for (number, location) in locations.into_iter().enumerate() {
        assert_eq!(flash.read(location), Ok(record(number)));
    }
}

#[test]
fn a_stalled_disk_blocks_no_caller_and_recovers() {
    let setup = Setup::new();
    let flash = setup.started();
    let location = fill(&flash, 5)[0];
    flash.set_fault(Fault::Stall);
    let pending = flash.start_read(location, 0, Waker::noop());
    let buffered = append(&flash, &record(5));
    while flash.append(&record(6), None).is_ok() {}
    setup.clock.advance_ms(1_999);
    assert!(!pending.is_done());
    poll(|| {
        setup.clock.advance_ms(2_000);
        pending.is_done()
    });
    assert_eq!(flash.stats().trouble, Some(Trouble::Slow));
    assert_eq!(flash.read(location), Err(ReadError::TimedOut));
    assert_eq!(flash.read(buffered), Ok(record(5)));
    flash.wait_for_buffer();
    assert!(flash.close().is_err());

    flash.set_fault(Fault::None);
    poll(|| flash.close().is_ok() && flash.stats().trouble.is_none());
    assert_eq!(pending.wait(), Err(ReadError::TimedOut));
    assert_eq!(flash.read(location), Ok(record(0)));
}

#[test]
fn dropping_a_stalled_tier_ends_its_threads() {
    let setup = Setup::new();
    let flash = setup.started();
    let location = fill(&flash, 5)[0];
    flash.set_fault(Fault::Stall);
    append(&flash, &vec![0; 200_000]);
    let pending = flash.start_read(location, 0, Waker::noop());
    let shared = Arc::downgrade(&flash.shared);
    drop(flash);
    assert_eq!(pending.wait(), Err(ReadError::Io));
    drop(pending);
    poll(|| shared.strong_count() == 0);
}

#[test]
fn a_restart_keeps_the_records_that_fit_in_their_order() {
    const OLD_BYTES: u64 = 12 << 20;
    // The head ends before and behind the end of the smaller file.
    for (count, size_bytes) in [(300, OLD_BYTES), (300, 16 << 20), (300, 8 << 20), (230, 8 << 20)] {
        let setup = Setup::new();
        let flash = setup.open(OLD_BYTES);
        flash.start(None);
        let locations = fill(&flash, count);
        let checkpoint = flash.close().expect("a checkpoint");
        let old_floor = flash.floor();
        drop(flash);

        let flash = setup.open(size_bytes);
        assert_eq!(setup.file().metadata().expect("metadata").len(), size_bytes);
        let rebase = flash.start(Some(&checkpoint)).expect("a match");
        let mut end = 0;
        for (number, old) in locations.into_iter().enumerate() {
            let fits = HEADER_BYTES + old.position % (OLD_BYTES - HEADER_BYTES) + LENGTH as u64 <= size_bytes;
            assert_eq!(rebase.apply(old).is_some(), fits && old.position >= old_floor);
            if let Some(new) = rebase.apply(old) {
                assert!(new.position >= end);
                end = new.end();
                assert_eq!(flash.read(new), Ok(record(number)));
            }
        }
        let next = fill(&flash, 5)[0];
        assert!(next.position >= end);
        assert_eq!(flash.read(next), Ok(record(0)));
    }
}

#[test]
fn a_checkpoint_matches_until_the_next_write() {
    let setup = Setup::new();
    let flash = setup.started();
    let location = append(&flash, b"kept");
    let first = flash.close().expect("a checkpoint");
    drop(flash);

    let flash = setup.open(SIZE_MIN_BYTES);
    let moved = flash.start(Some(&first)).and_then(|rebase| rebase.apply(location)).expect("a location");
    assert!(flash.start(Some(&first)).is_none());
    let second = flash.close().expect("a checkpoint");
    drop(flash);
    assert!(setup.open(SIZE_MIN_BYTES).start(Some(&first)).is_some());
    assert!(Setup::new().open(SIZE_MIN_BYTES).start(Some(&first)).is_none());

    let flash = setup.open(SIZE_MIN_BYTES);
    let moved = flash.start(Some(&second)).and_then(|rebase| rebase.apply(moved)).expect("a location");
    fill(&flash, 5);
    assert_eq!(flash.read(moved), Ok(b"kept".to_vec()));
    drop(flash);
    assert!(setup.open(SIZE_MIN_BYTES).start(Some(&second)).is_none());
}

#[test]
fn invalid_checkpoints_and_locations_cause_no_panic() {
    let setup = Setup::new();
    let checkpoint = setup.started().close().expect("a checkpoint");
    let prefix = checkpoint.rsplitn(4, ' ').last().expect("the format and the id");
    let huge = u64::MAX - 4095;
    for numbers in ["", "0 0 0", "4096 1 0", "4096 0 8192", "4096 0 1", "4096 0 0 0", "4096 0 -1"] {
        assert!(
            setup.open(SIZE_MIN_BYTES).start(Some(&format!("{prefix} {numbers}"))).is_none(),
            "{numbers}"
        );
    }
    for numbers in [format!("{huge} 0 {huge}"), format!("4096 {huge} {huge}")] {
        let flash = setup.open(SIZE_MIN_BYTES);
        let rebase = flash.start(Some(&format!("{prefix} {numbers}"))).expect("a match");
        assert_eq!(rebase.apply(Location { position: u64::MAX, length: 1, hash: 0 }), None);
        assert_eq!(rebase.apply(Location { position: 0, length: u32::MAX, hash: 0 }), None);
        assert!(append(&flash, b"new").position < 1 << 56);
    }
}

#[test]
fn the_file_is_private_and_locked() {
    let setup = Setup::new();
    let _flash = setup.started();
    assert_eq!(setup.file().metadata().expect("metadata").mode() & 0o777, 0o600);
    // The lock belongs to the open file, so a second opening in this process meets it as another process does.
    assert!(setup.refusal(2 * SIZE_MIN_BYTES).contains("another process"));
    assert_eq!(setup.file().metadata().expect("metadata").len(), SIZE_MIN_BYTES);
}

#[test]
fn foreign_files_and_links_stay_unchanged() {
    let setup = Setup::new();
    for contents in [b"short".to_vec(), record(0)] {
        fs::write(setup.path(), &contents).expect("a file");
        assert!(setup.refusal(SIZE_MIN_BYTES).contains("not a flash file"));
        assert_eq!(fs::read(setup.path()).expect("the file"), contents);
    }
    let target = setup.folder.path().join("target");
    fs::write(&target, b"").expect("a file");
    fs::remove_file(setup.path()).expect("a removal");
    symlink(&target, setup.path()).expect("a link");
    setup.refusal(SIZE_MIN_BYTES);
    assert_eq!(fs::metadata(&target).expect("metadata").len(), 0);
}

#[test]
fn a_failed_allocation_changes_no_file() {
    let setup = Setup::new();
    assert!(setup.refusal(SIZE_MIN_BYTES - 1).contains("at least"));
    assert!(setup.refusal(1 << 62).contains("cannot be allocated"));
    assert!(!setup.path().exists());
    drop(setup.started());
    assert!(setup.refusal(1 << 62).contains("cannot be allocated"));
    assert_eq!(setup.file().metadata().expect("metadata").len(), SIZE_MIN_BYTES);
}
