//! Disks that fail, stall or return other bytes. A record that cannot be read costs its key, and no other.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;

use super::{Disk, EAGER, KEYS, VALUE_BYTES, fill_buffer, health, keys, value, verify, write, write_out};
use crate::support::client::Client;
use crate::support::documents::{count, info};
use crate::support::frame::Frame;
use crate::support::server::wait_until;

/// The file's header, which the first record follows.
const HEADER_BYTES: usize = 4096;

fn open(disk: &Disk) -> File {
    OpenOptions::new().read(true).write(true).open(disk.file()).expect("the flash file")
}

/// Waits until another client waits for a stalled disk, or its read has timed out.
fn wait_until_reading(client: &mut Client) {
    wait_until("the client waits, or has its reply", || {
        count(client, "blocked_clients") == 1 || count(client, "evicted_keys") > 0
    });
}

#[test]
fn a_flipped_bit_costs_its_key() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    let file = open(&disk);
    for number in [3, 40, 77] {
        let offset = (HEADER_BYTES + number * VALUE_BYTES + number) as u64;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).expect("a byte");
        file.write_all_at(&[byte[0] ^ 1], offset).expect("a write");
    }
    file.sync_all().expect("a sync");
    let mut readers: Vec<Client> = (0..50).map(|_| server.connect()).collect();
    // The requests arrive together, so all of them read the record.
    client.send_line("DEBUG SLEEP 0.1");
    for reader in &mut readers {
        reader.send_line("GET key:40");
    }
    client.expect("OK");
    for reader in &mut readers {
        reader.expect("nil");
    }
    // The edit begins with a missing key.
    client.check_all("APPEND key:3 new => 3\nGETDEL key:3 => \"new\"");
    assert_eq!((verify(&mut client, "key:", 0..KEYS), keys(&mut client)), (KEYS - 3, KEYS - 3));
    assert_eq!((count(&mut client, "flash_unreadable_values"), count(&mut client, "evicted_keys")), (3, 3));
}

#[test]
fn a_truncated_file_costs_the_keys_beyond_its_end() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    open(&disk).set_len(40 * 4096).expect("a shorter file");
    let whole = (39 * 4096) / VALUE_BYTES;
    assert_eq!(verify(&mut client, "key:", 0..whole), whole);
    assert_eq!(verify(&mut client, "key:", whole..KEYS), 0);
    assert!(keys(&mut client) <= whole);
}

#[test]
fn damage_between_two_runs_costs_only_its_keys() {
    let disk = Disk::new();
    let (mut server, _) = disk.with_cold_keys(&[]);
    assert!(server.terminate().success(), "{}", server.output());
    let file = open(&disk);
    file.write_all_at(b"?", (HEADER_BYTES + 3 * VALUE_BYTES) as u64).expect("a write");
    file.set_len(40 * 4096).expect("a shorter file");
    file.sync_all().expect("a sync");
    let (_server, mut client) = disk.start(EAGER);
    let intact = (39 * 4096) / VALUE_BYTES - 1;
    assert_eq!((verify(&mut client, "key:", 0..KEYS), keys(&mut client)), (intact, intact));
}

#[test]
fn an_unreadable_value_is_an_eviction_for_fill_leases_watchers_and_tracking_clients() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    let mut watcher = server.connect().hello3();
    watcher.check_all("CLIENT TRACKING ON => OK\nEXISTS key:1 => 1\nWATCH key:1 => OK");
    assert_eq!(client.line("GETLEASE key:0").items()[1].text(), value(0));
    client.check("DEBUG FLASH-FAULT ERRORS", "OK");
    let miss = client.line("GETLEASE key:1");
    assert_eq!(miss.items()[..2], [Frame::Bulk(b"miss".to_vec()), Frame::Null]);
    assert_eq!(watcher.receive().to_string(), r#">["invalidate", ["key:1"]]"#);
    watcher.check_all("MULTI => OK\nPING => QUEUED\nEXEC => nil");
    client.check(&format!("SET key:1 new LEASE {}", miss.items()[2].text()), "OK");
}

#[test]
fn repeated_errors_cost_only_the_keys_that_were_read() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.with_cold_keys(&["--prefix-rule", "pinned: EVICT no"]);
    write(&mut client, "pinned:", 0..10);
    client.check("DEBUG FLASH-FAULT ERRORS", "OK");
    client.check_all("GET key:0 => nil\nEXISTS key:0 => 0");
    assert_eq!(health(&mut client, "health_status"), "degraded");
    assert_eq!(verify(&mut client, "key:", 0..KEYS / 2), 0);
    assert_eq!(info(&mut client, "flash_state"), "failing");
    client.check("DEBUG FLASH-FAULT NONE", "OK");
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS / 2);

    write(&mut client, "later:", 0..10);
    assert!(server.terminate().success(), "{}", server.output());
    let (_server, mut client) = disk.start(EAGER);
    assert_eq!(verify(&mut client, "pinned:", 0..10) + verify(&mut client, "later:", 0..10), 20);
}

#[test]
fn the_writes_to_a_full_disk_are_repeated() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.check("DEBUG FLASH-FAULT FULL", "OK");
    write(&mut client, "late:", 1000..1002);
    fill_buffer(&mut client);
    wait_until("the write has failed", || count(&mut client, "flash_write_errors") > 0);
    assert_eq!(verify(&mut client, "late:", 1000..1002), 2);
    client.check("DEBUG FLASH-FAULT NONE", "OK");
    write_out(&mut client);
    assert_eq!(verify(&mut client, "late:", 1000..1002), 2);
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS);
}

#[test]
fn a_stalled_disk_delays_only_the_readers_of_its_values() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&["--shards", "1", "--prefix-rule", "hot: EVICT no"]);
    write(&mut client, "hot:", 0..10);
    client.check("DEBUG FLASH-FAULT STALL", "OK");
    let mut waiting = server.connect();
    waiting.send_line("GET key:0");
    wait_until("the stall is noticed", || {
        assert_eq!(verify(&mut client, "hot:", 0..10), 10);
        info(&mut client, "flash_state") == "stalled"
    });
    waiting.expect("nil");
    assert_eq!(count(&mut client, "flash_blocking_reads"), 0);
    assert_eq!(health(&mut client, "health_status"), "degraded");
    // The values still exist, so no snapshot may lack them.
    assert!(client.line("SAVE").is_error());

    // A key that becomes pinned on the disk waits for the end of the stall.
    client.check("PREFIX SET key:99 EVICT no", "OK");
    assert!(client.line("GET key:99").is_error());
    client.check("DEBUG FLASH-FAULT NONE", "OK");
    wait_until("the stall has ended", || info(&mut client, "flash_state") == "ok");
    wait_until("the pinned value is promoted", || count(&mut client, "flash_values") == KEYS - 2);
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS - 1);
}

#[test]
fn a_read_does_not_bring_back_a_value_that_was_deleted_during_it() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    client.check("DEBUG FLASH-FAULT STALL", "OK");
    let mut waiting = server.connect();
    waiting.send_line("MGET key:0 key:1");
    wait_until_reading(&mut client);
    client.line("DEL key:0");
    client.check_all("SET key:1 new => OK\nDEBUG FLASH-FAULT NONE => OK");
    let reply = waiting.reply();
    let old = [0, 1].map(|number| Frame::Bulk(value(number).into_bytes()));
    assert!(!reply.items().iter().any(|item| old.contains(item)), "{reply}");
    client.check("MGET key:0 key:1", "[nil, \"new\"]");
}

#[test]
fn a_read_does_not_outlast_an_expiry_a_purge_or_a_flush() {
    for removal in ["DEBUG ADVANCE-CLOCK 1000000", "PURGE PREFIX key:0", "FLUSHALL"] {
        let disk = Disk::new();
        let (server, mut client) = disk.with_cold_keys(&[]);
        client.check_all("EXPIRE key:0 1000 => 1\nDEBUG FLASH-FAULT STALL => OK");
        let mut waiting = server.connect();
        waiting.send_line("GET key:0");
        wait_until_reading(&mut client);
        assert!(!client.line(removal).is_error(), "{removal}");
        client.check("DEBUG FLASH-FAULT NONE", "OK");
        waiting.expect("nil");
        client.check("EXISTS key:0", "0");
    }
}

#[test]
fn the_write_of_a_client_that_has_given_up_does_not_undo_a_later_one() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&["--prefix-rule", "pinned EVICT no"]);
    client.check("DEBUG FLASH-FAULT STALL", "OK");
    let mut impatient = server.connect();
    impatient.send_raw(b"GET key:0\r\nSET pinned old\r\n");
    wait_until_reading(&mut client);
    // Its timeout passes in the server's own time.
    for _ in 0..5 {
        client.check("BLPOP nothing 0.03", "nil");
    }
    drop(impatient);
    client.check_all("SET pinned new => OK\nDEBUG FLASH-FAULT NONE => OK");
    wait_until("the client is gone", || count(&mut client, "connected_clients") == 1);
    client.check("GET pinned", "\"new\"");
}
