//! `dir` has one current snapshot: which file a start loads after stops, crashes and restores.
//!
//! Dropping a server kills it.

use std::fs;
use std::path::Path;
use std::process::Command;

use support::data::{fill_strings, info, start_loaded, wait_for_info};
use support::files::directory;
use support::program::{larder_path, named_as_redis, with_library};
use support::server::{Server, wait_until};
use support::tool;

const RDB: &str = "dump.rdb";
const RESTART: &str = "dump.rdb.restart";
const OUTDATED: &str = "dump.rdb.outdated";
const OWNER: &str = "dump.rdb.owner";
/// Save points that no test reaches.
const RARELY: &str = "3600 1";
/// A key in one of the first slots, which a load serves early.
const KEY: &str = "3560";

/// The files other than the owner file, which each start leaves.
fn files(dir: &str) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir)
        .expect("a folder")
        .map(|entry| entry.expect("a file").file_name().display().to_string())
        .filter(|name| name != OWNER)
        .collect();
    names.sort();
    names
}

fn set(server: &Server, value: &str) {
    server.connect().check(&format!("SET {KEY} {value}"), "OK");
}

fn get(server: &Server) -> String {
    server.connect().cmd(&["GET", KEY]).text()
}

/// Returns the log.
fn stop(mut server: Server) -> String {
    assert!(server.terminate().success(), "{}", server.output());
    server.output()
}

/// Leaves a restart file with the value `old`, and with further keys.
fn write_restart_file(dir: &str, further_keys: usize) {
    let server = start_loaded(&["--dir", dir]);
    set(&server, "old");
    fill_strings(&mut server.connect(), further_keys, 'a');
    stop(server);
}

#[test]
fn without_save_the_restart_file_serves_one_start() {
    let (_dir, dir) = directory();
    write_restart_file(&dir, 0);

    assert_eq!(get(&start_loaded(&["--dir", &dir])), "old");
    start_loaded(&["--dir", &dir])
        .connect()
        .check("DBSIZE", "0");
}

#[test]
fn with_save_the_restart_file_stays_until_an_rdb_file_replaces_it() {
    let (_dir, dir) = directory();
    let flags = ["--dir", &dir, "--save", RARELY];
    write_restart_file(&dir, 0);
    set(&start_loaded(&flags), "unsaved");

    let server = start_loaded(&flags);
    assert_eq!(get(&server), "old");
    server.connect().check("SAVE", "OK");
    assert_eq!(files(&dir), [RDB]);
    stop(server);
    assert_eq!(files(&dir), [OUTDATED, RESTART]);

    start_loaded(&flags).connect().check("SAVE", "OK");
    assert_eq!(files(&dir), [RDB]);
}

#[test]
fn turning_save_off_removes_the_restart_file() {
    let (_dir, dir) = directory();
    write_restart_file(&dir, 0);
    let server = start_loaded(&["--dir", &dir, "--save", RARELY]);

    server.connect().check("CONFIG SET save \"\"", "OK");
    wait_until("the file is removed", || files(&dir).is_empty());
}

#[test]
fn a_backup_that_is_put_back_is_loaded() {
    let (folder, dir) = directory();
    let backup = folder.path().join("backup");
    let server = start_loaded(&["--dir", &dir]);
    set(&server, "backup");
    server.connect().check("SAVE", "OK");
    fs::copy(folder.path().join(RDB), &backup).expect("a copy");
    set(&server, "later");
    let log = stop(server);

    fs::rename(backup, folder.path().join(RDB)).expect("a rename");
    assert_eq!(get(&start_loaded(&["--dir", &dir])), "backup");
    assert_eq!(files(&dir), [RDB, OUTDATED]);
    assert!(
        log.contains(&format!("renamed {dir}/{RDB} to {dir}/{OUTDATED}")),
        "{log}"
    );
}

#[test]
fn an_unreadable_rdb_file_beside_the_restart_file_ends_the_start_and_changes_no_file() {
    let (folder, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    set(&server, "good");
    server.connect().check("SAVE", "OK");
    stop(server);
    let read = |name| fs::read(folder.path().join(name)).expect("a file");
    let before = [RESTART, OUTDATED].map(read);

    let truncated = &before[1][..before[1].len() / 2];
    for contents in [&b""[..], b"<html>Not found</html>", truncated] {
        fs::write(folder.path().join(RDB), contents).expect("a file");
        let flags = ["--dir", &dir, "--port", "0", "--metrics-port", "0"];
        let ended = tool::run(Command::new(larder_path()).args(flags), b"");
        let advice = format!("remove it to load {dir}/{RESTART}");
        assert!(
            ended.status.code() == Some(1) && ended.all().contains(&advice),
            "{}",
            ended.all()
        );
        assert_eq!(files(&dir), [RDB, OUTDATED, RESTART]);
        assert!([RESTART, OUTDATED].map(read) == before);
    }

    fs::remove_file(folder.path().join(RDB)).expect("a file");
    assert_eq!(get(&start_loaded(&["--dir", &dir])), "good");
}

#[test]
fn a_server_saves_no_restart_file_after_a_later_one_has_taken_its_directory() {
    let (_dir, dir) = directory();
    let first = start_loaded(&["--dir", &dir]);
    set(&first, "old");
    let mut second = start_loaded(&["--dir", &dir]);
    set(&second, "new");
    second.connect().check("SAVE", "OK");

    let log = stop(first);
    assert!(log.contains("a later server has taken"), "{log}");

    // Without a successor that runs, the loss of the keys is a failure.
    drop(start_loaded(&["--dir", &dir]));
    set(&second, "outdated");
    assert!(!second.terminate().success());
    assert_eq!(get(&start_loaded(&["--dir", &dir])), "new");
}

#[test]
fn under_the_name_of_redis_a_server_saves_whatever_others_use_its_directory() {
    let (folder, dir) = directory();
    let start = || {
        let flags = ["--bind", "127.0.0.1", "--dir", &dir, "--save", RARELY];
        let server = Server::start_program(&named_as_redis(folder.path()), &flags);
        wait_for_info(&mut server.connect(), "loading", "0");
        server
    };
    let first = start();
    stop(start());
    set(&first, "saved");
    first.connect().check("SAVE", "OK");

    let second = start();
    assert_eq!(get(&second), "saved");
    set(&first, "stopped");
    stop(first);
    assert_eq!(get(&start()), "stopped");
}

#[test]
fn a_file_system_that_cannot_sync_a_directory_fails_no_snapshot() {
    if !cfg!(target_os = "linux") || !tool::is_installed("cc", &["--version"]) {
        return;
    }
    let (folder, dir) = directory();
    let script = with_library("no_directory_sync", folder.path());
    let server = Server::start_program(&script, &["--dir", &dir]);
    wait_for_info(&mut server.connect(), "loading", "0");
    set(&server, "kept");
    server.connect().check("SAVE", "OK");
    stop(server);
    assert_eq!(get(&start_loaded(&["--dir", &dir])), "kept");
}

#[test]
fn a_server_saves_again_when_the_owner_file_is_deleted() {
    let (folder, dir) = directory();
    let first = start_loaded(&["--dir", &dir]);
    set(&first, "kept");
    let second = start_loaded(&["--dir", &dir]);
    second.connect().check("SAVE", "OK");
    drop(second);

    fs::remove_file(folder.path().join(OWNER)).expect("the owner file");
    stop(first);
    assert_eq!(get(&start_loaded(&["--dir", &dir])), "kept");
}

#[test]
fn the_log_gives_the_age_of_the_snapshot() {
    let (folder, dir) = directory();
    let server = start_loaded(&["--dir", &dir]);
    let saved = server.connect().line("LASTSAVE").integer() - 12 * 24 * 3600;
    let time = u32::try_from(saved).expect("a time").to_le_bytes();
    // The checksum 0 stands for none.
    let parts: [&[u8]; 4] = [b"REDIS0009\xfa\x05ctime\xc2", &time, b"\xff", &[0; 8]];
    fs::write(folder.path().join(RDB), parts.concat()).expect("a file");

    let log = stop(start_loaded(&["--dir", &dir]));
    assert!(log.contains("the snapshot's age is 12 days"), "{log}");
}

#[test]
fn a_kill_during_the_load_keeps_the_restart_file_unless_a_client_has_written() {
    let (_dir, dir) = directory();
    write_restart_file(&dir, 300_000);
    let flags = ["--dir", &dir, "--threads", "1", "--debug-load-delay", "200"];

    for (command, expected) in [("GET", &[RESTART][..]), ("DEL", &[])] {
        let server = Server::start(&flags);
        let mut client = server.connect();
        assert!(client.line("FLUSHALL").is_error());
        wait_until("the key is served", || {
            !client.cmd(&[command, KEY]).is_error()
        });
        assert_eq!(info(&mut client, "loading"), "1");
        drop(server);
        assert_eq!(files(&dir), expected, "{command}");
    }
}

#[test]
fn a_damaged_restart_file_is_kept_although_a_client_writes_during_the_load() {
    let (folder, dir) = directory();
    write_restart_file(&dir, 50_000);
    let mut damaged = fs::read(folder.path().join(RESTART)).expect("a file");
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    fs::write(folder.path().join(RESTART), &damaged).expect("a file");

    let server = Server::start(&["--dir", &dir, "--threads", "1", "--debug-load-delay", "30"]);
    let mut client = server.connect();
    wait_until("the key is served", || {
        !client.cmd(&["DEL", KEY]).is_error()
    });
    wait_for_info(&mut client, "loading", "0");
    let original = format!("{RESTART}.original");
    assert_eq!(files(&dir), [original.as_str()]);
    assert!(fs::read(folder.path().join(original)).is_ok_and(|kept| kept == damaged));
}

#[test]
fn a_stop_that_cannot_save_fails_and_brings_no_old_key_back() {
    let (folder, dir) = directory();
    write_restart_file(&dir, 0);
    let mut server = start_loaded(&["--dir", &dir]);
    set(&server, "new");
    fs::create_dir(folder.path().join(format!("{RESTART}.tmp"))).expect("an obstacle");

    assert_eq!(server.terminate().code(), Some(1));
    assert!(
        server.output().contains("cannot save the snapshot"),
        "{}",
        server.output()
    );
    start_loaded(&["--dir", &dir])
        .connect()
        .check("DBSIZE", "0");
}

/// Starts a server with `save` whose `fsync` with this number has a fault, in the words of strace.
fn start_with_faulty_sync(dir: &str, fault: &str, number: usize) -> Server {
    let script = format!("{dir}/traced");
    // With -D, the server is the child of the test.
    let text = format!(
        "#!/bin/sh\nexec strace -D -f -qq -e trace=fsync -e inject=fsync:{fault}:when={number} {} \"$@\"\n",
        larder_path()
    );
    tool::write_script(Path::new(&script), &text);
    let server = Server::start_program(&script, &["--dir", dir, "--save", RARELY]);
    wait_for_info(&mut server.connect(), "loading", "0");
    server
}

/// Each of the three operations on files ends with a sync, so this visits all states of `dir`, and
/// fails if a sync is missing. `SHUTDOWN SAVE` takes the same steps as `SAVE`.
#[test]
fn a_kill_or_an_error_after_each_step_of_a_snapshot_leaves_a_whole_one() {
    if !tool::is_installed("strace", &["-e", "trace=none", "true"]) {
        return;
    }
    for (earlier, command, values) in [
        ("SHUTDOWN SAVE", "SHUTDOWN", ["old", "old", "new"]),
        ("SHUTDOWN", "SHUTDOWN SAVE", ["old", "new", "new"]),
    ] {
        for (fault, exit_code) in [("signal=KILL", None), ("error=EIO", Some(1))] {
            for (number, expected) in (1..).zip(values) {
                let case = format!("{command} with {fault} at sync {number}");
                let (folder, dir) = directory();
                let mut server = start_loaded(&["--dir", &dir]);
                set(&server, "old");
                let mut client = server.connect();
                client.send_line(earlier);
                assert!(server.wait_exit().success());

                let mut server = start_with_faulty_sync(&dir, fault, number);
                set(&server, "new");
                let mut client = server.connect();
                client.send_line(command);
                if command == "SHUTDOWN SAVE" && exit_code.is_some() {
                    client.expect("-ERR Errors trying to SHUTDOWN. Check logs.");
                    drop(server);
                } else {
                    assert_eq!(server.wait_exit().code(), exit_code, "{case}");
                }

                assert_eq!(get(&start_loaded(&["--dir", &dir])), expected, "{case}");
                assert!(!folder.path().join(RESTART).exists(), "{case}");
            }
        }
    }
}
