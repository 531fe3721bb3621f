//! Snapshots, restarts and upgrades with values on the disk, and files that cannot be used.

use std::fs;

use super::memory::{SMALL, fill};
use super::{Disk, EAGER, KEYS, VALUE_BYTES, keys, value, verify, write, write_out};
use crate::config::{larder, served};
use crate::support::documents::{Kind, count, info};
use crate::support::frame::Frame;
use crate::support::server::{Server, reserve_port, wait_until};

/// The error output of a server that does not start.
#[track_caller]
fn refusal(disk: &Disk, size: &str, flags: &[&str]) -> String {
    let port = reserve_port().to_string();
    let common = ["--port", &port, "--metrics-port", "0", "--dir", disk.path(), "--flash-size", size];
    let output = larder(&[&common, flags].concat());
    assert!(!output.status.success());
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn a_restart_keeps_the_tier_and_reads_no_values() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.with_cold_keys(&[]);
    client
        .check_all("DEL key:0 => 1\nEXPIRE key:1 1000 => 1\nSET tagged value TAGS 1 t => OK\nSELECT 3 => OK");
    // These are still in a write buffer.
    write(&mut client, "late:", 0..10);
    for _ in 0..2 {
        assert!(server.terminate().success(), "{}", server.output());
        let snapshot_bytes = fs::metadata(disk.0.path().join("dump.rdb.restart")).expect("a snapshot").len();
        assert!(snapshot_bytes < (KEYS * VALUE_BYTES / 10) as u64, "{snapshot_bytes}");
        (server, client) = disk.start(EAGER);
        assert_eq!(count(&mut client, "flash_disk_reads") + count(&mut client, "flash_written_bytes"), 0);
        assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS - 1, "{}", server.output());
        assert!(client.line("TTL key:1").integer() > 0);
        client.check("SELECT 3", "OK");
        assert_eq!(verify(&mut client, "late:", 0..10), 10);
    }
    client.check_all("SELECT 0 => OK\nPURGE TAG t => 1");
}

#[test]
fn a_full_cache_keeps_its_keys_over_a_restart() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.start(SMALL);
    fill(&mut client, 3 << 20);
    let before = keys(&mut client);
    assert!(server.terminate().success(), "{}", server.output());
    let (server, mut client) = disk.start(SMALL);
    assert!(keys(&mut client) * 100 >= before * 99, "{before} keys before\n{}", server.output());
}

/// The files of a stopped server whose values are compressed with a dictionary.
fn stopped_with_dictionary() -> Disk {
    let disk = Disk::new();
    let (mut server, mut client) = disk.start(EAGER);
    // A dictionary of this mode has pieces of the strings in memory, so these values need it.
    client.check("PREFIX SET sample: EVICT no", "OK");
    write(&mut client, "sample:", 0..KEYS);
    client.check("CONFIG SET debug-compress-all yes", "OK");
    write(&mut client, "key:", 0..KEYS);
    assert!(count(&mut client, "flash_spilled_bytes") < KEYS * VALUE_BYTES);
    // Some of those become too short for the disk. The second half of these keeps them long.
    for number in 0..KEYS {
        let long = value(number) + &value(KEYS + number);
        assert_eq!(client.cmd(&["SET", &format!("long:{number}"), &long]).text(), "OK");
    }
    assert!(server.terminate().success(), "{}", server.output());
    disk
}

#[test]
fn compressed_values_keep_their_dictionaries_over_a_restart() {
    let disk = stopped_with_dictionary();
    let (_server, mut client) = disk.start(&[EAGER, &["--debug-compress-all", "yes"]].concat());
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS);
}

#[test]
fn a_forged_dictionary_gives_misses_for_the_values_on_the_disk() {
    const FIELD: &[u8] = b"larder-dictionary";
    let disk = stopped_with_dictionary();
    let path = disk.0.path().join("dump.rdb.restart");
    let mut file = fs::read(&path).expect("a restart file");
    // A CRC is linear, so the checksums of the file stay valid if the difference ends with its own CRC.
    let mut difference = vec![1; 500];
    difference.extend(larder::base::crc64::crc64(&difference).to_le_bytes());
    for start in 0..file.len() {
        if file[start..].starts_with(FIELD) {
            for (byte, flipped) in file[start + 100..].iter_mut().zip(&difference) {
                *byte ^= flipped;
            }
        }
    }
    fs::write(&path, file).expect("the forged file");
    let (server, mut client) = disk.start(&[EAGER, &["--debug-compress-all", "yes"]].concat());
    assert_eq!(keys(&mut client), 3 * KEYS, "the load notices nothing\n{}", server.output());
    for number in 0..KEYS {
        let reply = client.line(&format!("GET long:{number}"));
        assert!(reply == Frame::Null || reply.text() == value(number) + &value(KEYS + number));
    }
    assert!(keys(&mut client) < 3 * KEYS, "no value has needed the dictionary");
}

#[test]
fn an_upgrade_in_place_keeps_the_tier() {
    // Without `dir`, the snapshot stays in memory.
    for flag in ["--dir", "--flash-dir"] {
        let disk = Disk::new();
        let server = Server::start(&[EAGER, &[flag, disk.path()]].concat());
        write(&mut server.connect(), "key:", 0..KEYS);
        server.signal("USR2");
        wait_until("the upgrade ends", || server.output().matches("ready to serve").count() == 2);
        let mut client = server.connect();
        wait_until("the snapshot is loaded", || info(&mut client, "loading") == "0");
        assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS, "{}", server.output());
        assert_eq!(count(&mut client, "flash_disk_reads"), KEYS);
    }
}

#[test]
fn a_snapshot_by_save_has_whole_values_for_redis() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    client.check("SAVE", "OK");
    assert_eq!(count(&mut client, "flash_blocking_reads"), 0);
    drop(server);
    fs::remove_file(disk.file()).expect("the flash file");
    let flags = ["--dir", disk.path()];
    for reader in [Some(Server::start(&flags)), Server::start_redis(&flags)].into_iter().flatten() {
        let mut client = reader.connect();
        wait_until("the snapshot is loaded", || info(&mut client, "loading") == "0");
        assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS);
    }
}

#[test]
fn redis_gets_whole_values_as_a_replica() {
    let Some(redis) = Server::start_redis(&[]) else { return };
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    let mut replica = redis.connect();
    replica.check(&format!("REPLICAOF 127.0.0.1 {}", server.port()), "OK");
    wait_until("the replica has the snapshot", || info(&mut replica, "master_link_status") == "up");
    client.check("EXPIRE key:0 1000", "1");
    wait_until("the replica has the change", || replica.line("TTL key:0").integer() > 0);
    assert_eq!(verify(&mut replica, "key:", 0..KEYS), KEYS);
}

#[test]
fn a_stop_keeps_the_last_save_and_its_own_file_needs_the_tier() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.with_cold_keys(&["--prefix-rule", "pinned: EVICT no"]);
    write(&mut client, "pinned:", 0..10);
    client.check_all("EXPIRE key:0 1000 => 1\nSAVE => OK");
    assert!(server.terminate().success(), "{}", server.output());
    if let Some(redis) = Server::start_redis(&["--dir", disk.path()]) {
        let mut client = redis.connect();
        wait_until("the snapshot is loaded", || info(&mut client, "loading") == "0");
        assert_eq!((verify(&mut client, "key:", 0..KEYS), verify(&mut client, "pinned:", 0..10)), (KEYS, 10));
    }
    let (server, mut client) = disk.start(&["--flash-size", "0"]);
    assert_eq!(keys(&mut client), 10);
    assert!(server.output().contains("flash-size is not set"), "{}", server.output());
}

#[test]
fn stubs_of_an_earlier_run_are_dropped_after_a_crash() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.with_cold_keys(&["--prefix-rule", "pinned: EVICT no"]);
    write(&mut client, "pinned:", 0..10);
    assert!(server.terminate().success(), "{}", server.output());
    let (server, mut client) = disk.start(EAGER);
    write(&mut client, "key:", KEYS..2 * KEYS);
    write_out(&mut client);
    // This sends SIGKILL.
    drop(server);
    let (server, mut client) = disk.start(EAGER);
    assert_eq!((keys(&mut client), verify(&mut client, "pinned:", 0..10)), (10, 10));
    assert!(server.output().contains("was written since"), "{}", server.output());
}

#[test]
fn a_crash_after_a_restart_returns_to_the_last_save() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.with_cold_keys(&[]);
    client.check("SAVE", "OK");
    assert!(server.terminate().success(), "{}", server.output());
    let (server, mut client) = disk.start(EAGER);
    write(&mut client, "later:", 0..1);
    write_out(&mut client);
    drop(server);
    let (server, mut client) = disk.start(EAGER);
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS, "{}", server.output());
}

#[test]
fn compressed_hashes_on_the_disk_outlast_a_restart_and_a_save() {
    let flags = [EAGER, &["--debug-compress-all", "yes"]].concat();
    let disk = Disk::new();
    let (mut server, mut client) = disk.start(&flags);
    Kind::Order.write_hashes(&mut client, 0..KEYS);
    assert!(server.terminate().success(), "{}", server.output());
    let (server, mut client) = disk.start(&flags);
    client.check(&format!("TYPE {}", Kind::Order.key(0)), "hash");
    assert_eq!(Kind::Order.verify_hashes(&mut client, 0..KEYS), KEYS);
    assert_eq!(count(&mut client, "flash_disk_reads"), KEYS);
    client.check("SAVE", "OK");
    drop(server);
    let (_server, mut client) = disk.start(&["--flash-size", "0"]);
    assert_eq!(Kind::Order.verify_hashes(&mut client, 0..KEYS), KEYS);
}

#[test]
fn a_smaller_file_drops_values_and_says_how_many() {
    let disk = Disk::new();
    let (mut server, mut client) = disk.with_cold_keys(&[]);
    wait_until("the ring is beyond 8 MB", || {
        write_out(&mut client);
        count(&mut client, "flash_spilled_bytes") > 9 << 20
    });
    write(&mut client, "beyond:", 1000..1017);
    assert!(server.terminate().success(), "{}", server.output());
    let (server, mut client) = disk.start(&["--flash-size", "8mb"]);
    assert_eq!(verify(&mut client, "beyond:", 1000..1017), 0);
    let kept = verify(&mut client, "key:", 0..KEYS);
    let output = server.output();
    let line = output.lines().find(|line| line.contains("no room within the flash file"));
    assert!(line.is_some_and(|line| line.contains(&(KEYS - kept + 17).to_string())), "{kept} kept\n{output}");
    assert_eq!(fs::metadata(disk.file()).expect("the flash file").len(), 8 << 20);
}

#[test]
fn the_file_of_another_server_is_not_read() {
    let disks = [Disk::new(), Disk::new()];
    for disk in &disks {
        assert!(disk.with_cold_keys(&[]).0.terminate().success());
    }
    fs::rename(disks[1].file(), disks[0].file()).expect("the other file");
    let (_server, mut client) = disks[0].start(EAGER);
    assert_eq!(keys(&mut client), 0);
}

#[test]
fn a_file_that_cannot_be_used_ends_the_start() {
    let disk = Disk::new();
    fs::write(disk.file(), "the only copy of a novel, in its first draft").expect("a file");
    assert!(refusal(&disk, "8mb", &[]).contains("not a flash file of Larder"));
    assert!(fs::read_to_string(disk.file()).is_ok_and(|text| text.ends_with("draft")));
    fs::remove_file(disk.file()).expect("the file");
    assert!(refusal(&disk, "1000000gb", &[]).contains("cannot be allocated with"));
    assert!(!disk.file().exists());
    let _running = disk.start(EAGER);
    assert!(refusal(&disk, "16mb", &[]).contains("another process uses it"));
}

#[test]
fn a_tier_needs_a_directory() {
    let error =
        |flags: &[&str]| served(&[&["--flash-size", "1gb"], flags].concat(), &[]).err().unwrap_or_default();
    assert!(error(&[]).contains("requires dir or flash-dir"));
    assert_eq!(error(&["--flash-dir", "data"]), "");
}

#[test]
fn a_cluster_node_refuses_a_tier() {
    const REFUSAL: &str = "flash-size: the flash tier is for single servers";
    let disk = Disk::new();
    let file = disk.0.path().join("larder.toml");
    fs::write(&file, "flash-size = \"8mb\"\n").expect("a file");
    let file = file.to_str().expect("UTF-8");
    for cluster in [["--cluster-enabled", "yes"], ["--cluster-seeds", "127.0.0.1"]] {
        let error = |flags: &[&str], variables: &[(&str, &str)]| {
            served(&[flags, &["--dir", disk.path()], &cluster].concat(), variables).err().unwrap_or_default()
        };
        assert!(error(&["--flash-size", "8mb"], &[]).contains(REFUSAL), "a flag");
        assert!(error(&[], &[("LARDER_FLASH_SIZE", "8mb")]).contains(REFUSAL), "a variable");
        assert!(error(&[file], &[]).contains(REFUSAL), "a file");
        assert_eq!(error(&["--flash-size", "0"], &[]), "");
    }
    assert!(
        refusal(&disk, "8mb", &["--cluster-enabled", "yes"])
            .contains("remove flash-size, or run a single server")
    );
    assert!(!disk.file().exists());
}
