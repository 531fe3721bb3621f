//! SIGKILL at random moments. `LARDER_TEST_SEED` changes them.
//!
//! The next start has the keys of the last complete snapshot, without those on a file that was written since. The pauses of these
//! tests only choose the moments, and each outcome is checked.

use std::thread;
use std::time::{Duration, Instant};

use super::memory::{LOADED_KEYS, SMALL, save_whole_values};
use super::{BATCH, Disk, EAGER, KEYS, fill_buffer, keys, value, verify};
use crate::support::client::Client;
use crate::support::documents::{count, info};
use crate::support::frame::Frame;
use crate::support::nightly;
use crate::support::server::{Server, wait_until};
use larder::base::rng::Rng;

const ROUNDS: usize = 12;
/// The first keys are pinned.
const PINNED_KEYS: usize = 10;
/// The keys that are written or deleted in one step.
const CHANGES: usize = 60;
/// About the time in which a tier writes its header and its first buffer.
const FIRST_WRITE: Duration = Duration::from_millis(3);

/// The value of each key.
type Values = Vec<Option<String>>;

fn name(index: usize) -> String {
    if index < PINNED_KEYS { format!("pinned:{index}") } else { format!("key:{index}") }
}

/// Writes and deletes random keys. No value is written twice.
fn change(client: &mut Client, values: &mut Values, rng: &mut Rng) {
    for _ in 0..CHANGES {
        let index = rng.below(KEYS as u64) as usize;
        let new = (rng.below(4) > 0).then(|| value(rng.next_u64() as usize));
        let reply = match &new {
            Some(new) => client.cmd(&["SET", &name(index), new]),
            None => client.cmd(&["DEL", &name(index)]),
        };
        assert!(!reply.is_error(), "{reply}");
        values[index] = new;
    }
}

fn read_all(client: &mut Client) -> Values {
    let mut request = vec!["MGET".to_owned()];
    request.extend((0..KEYS).map(name));
    let reply = client.cmd(&request);
    // The start drops the stubs of a changed file, so none is left for the hash to reject.
    assert_eq!(count(client, "flash_unreadable_values"), 0);
    reply.items().iter().map(|item| (*item != Frame::Null).then(|| item.text())).collect()
}

/// Whether `found` has the values of `saved`, or lacks some that are not pinned.
fn is_part_of(found: &Values, saved: &Values) -> bool {
    (0..KEYS).all(|index| found[index] == saved[index] || found[index].is_none() && index >= PINNED_KEYS)
}

/// Sends SIGKILL after a random part of `longest`.
fn kill_within(server: Server, longest: Duration, rng: &mut Rng) {
    thread::sleep(longest * rng.below(101) as u32 / 100);
    assert!(!server.output().contains("panicked"), "{}", server.output());
    drop(server);
}

#[test]
fn a_crash_brings_back_no_value_that_the_last_snapshot_lacks() {
    let seed = nightly::seed();
    let mut rng = Rng::seeded(seed);
    let disk = Disk::new();
    let flags = [EAGER, &["--prefix-rule", "pinned: EVICT no"]].concat();
    let mut values: Values = vec![None; KEYS];
    let (mut server, mut client) = disk.start(&flags);
    for round in 0..ROUNDS {
        let context = format!("LARDER_TEST_SEED={seed}, round {round}");
        change(&mut client, &mut values, &mut rng);
        let began = Instant::now();
        client.send_line("SHUTDOWN");
        assert!(server.wait_exit().success(), "{context}\n{}", server.output());
        let shutdown = began.elapsed();
        if round % 3 == 0 {
            let slow = ["--dir", disk.path(), "--debug-load-delay", "1000000"];
            let loading = Server::start(&[flags.as_slice(), &slow].concat());
            assert_eq!(info(&mut loading.connect(), "loading"), "1");
            kill_within(loading, shutdown, &mut rng);
        }
        (server, client) = disk.start(&flags);
        assert!(read_all(&mut client) == values, "{context}\n{}", server.output());

        let saved = values.clone();
        change(&mut client, &mut values, &mut rng);
        let is_shutting_down = round % 2 == 1;
        if is_shutting_down {
            client.send_line("SHUTDOWN");
            kill_within(server, shutdown, &mut rng);
        } else {
            fill_buffer(&mut client);
            kill_within(server, FIRST_WRITE, &mut rng);
        }
        (server, client) = disk.start(&flags);
        let found = read_all(&mut client);
        let is_new_snapshot = is_shutting_down && found == values;
        assert!(is_new_snapshot || is_part_of(&found, &saved), "{context}\n{}", server.output());
        values = found;
    }
}

#[test]
fn a_load_that_spills_can_be_repeated_after_a_crash() {
    let mut rng = Rng::seeded(nightly::seed());
    let disk = Disk::new();
    save_whole_values(&disk);
    for _ in 0..3 {
        let server = Server::start(&[SMALL, &["--dir", disk.path(), "--debug-load-delay", "100"]].concat());
        let mut client = server.connect();
        let written_bytes = rng.below(2 << 20) as usize;
        wait_until("the load spills", || count(&mut client, "flash_written_bytes") > written_bytes);
        kill_within(server, FIRST_WRITE, &mut rng);
    }
    let (server, mut client) = disk.start(SMALL);
    assert!(keys(&mut client) * 100 >= LOADED_KEYS * 99, "{}", server.output());
    assert!(verify(&mut client, "key:", 0..BATCH) > 0);
    assert_eq!(count(&mut client, "flash_unreadable_values"), 0);
}
