//! A slow command only delays the writes behind it. It neither reorders nor drops them, although
//! the server has two workers.

use std::thread;

use support::client::{Client, encode};
use support::server::{Server, wait_until};
use support::stalls::{Lead, SlowCommand, Stage, TIMEOUT, Timeout, UNTIL_RELEASED};

/// Runs `check` on a new server.
fn on_a_server(check: impl FnOnce(&Stage)) {
    // However slow the machine is, no client gets BUSY.
    let server = Server::start(&["--busy-reply-threshold", "0"]);

    check(&Stage {
        entrance: server.address(),
        owner: server.address(),
        database: 0,
        tag: "a".to_owned(),
        other_key: "b".to_owned(),
    });
}

fn assert_no_write_is_undone(slow: SlowCommand) {
    on_a_server(|stage| {
        let faults = stage.undone_writes(slow, Lead::Nothing);
        assert!(faults.is_empty(), "{}", faults.join("\n"));
    });
}

#[test]
fn a_write_that_timed_out_behind_a_sleep_undoes_no_later_one() {
    assert_no_write_is_undone(SlowCommand::Sleep);
}

#[test]
fn a_write_that_timed_out_behind_a_sort_undoes_no_later_one() {
    assert_no_write_is_undone(SlowCommand::Sort);
}

#[test]
fn a_write_that_timed_out_behind_a_script_undoes_no_later_one() {
    assert_no_write_is_undone(SlowCommand::Script);
}

#[test]
fn a_write_that_timed_out_on_the_slot_of_a_script_undoes_no_later_one() {
    assert_no_write_is_undone(SlowCommand::ScriptOnTheirSlot);
}

#[test]
fn a_write_that_timed_out_on_the_slot_of_a_reading_script_undoes_no_later_one() {
    assert_no_write_is_undone(SlowCommand::ReadingScriptOnTheirSlot);
}

#[test]
fn a_client_that_leaves_behind_a_slow_command_loses_no_write() {
    on_a_server(|stage| {
        for slow in [SlowCommand::Sleep, SlowCommand::Sort, SlowCommand::Script] {
            stage.assert_leavers_lose_nothing(slow);
        }
    });
}

#[test]
fn a_client_that_leaves_while_a_script_holds_its_key_loses_no_write() {
    on_a_server(|stage| {
        stage.assert_leavers_lose_nothing(SlowCommand::ScriptOnTheirSlot);
        stage.assert_leavers_lose_nothing(SlowCommand::ReadingScriptOnTheirSlot);
    });
}

#[test]
fn the_writes_of_clients_that_have_all_left_keep_their_order() {
    for lead in [Lead::Nothing, Lead::Read] {
        on_a_server(|stage| stage.assert_leavers_keep_their_order(lead));
    }
}

/// Waits until so many clients wait, for a script of their own or for their turn.
fn await_blocked(control: &mut Client, clients: usize) {
    wait_until("the requests wait", || {
        let info = control.line("INFO clients").text();
        info.contains(&format!("blocked_clients:{clients}\r\n"))
    });
}

/// A client sends `requests`, which set the key "k" once the channel "release" has a subscriber.
/// It gives up, and deletes the key on another connection. Another client sends `others` just
/// before.
fn assert_deletion_stands(requests: &[u8], others: Option<&[u8]>) {
    let server = Server::start(&["--busy-reply-threshold", "0"]);
    let mut control = server.connect();
    let mut other = server.connect();
    let mut old = server.connect();
    let id = old.line("CLIENT ID").integer();
    if let Some(others) = others {
        other.send_raw(others);
    }
    old.send_raw(requests);
    await_blocked(&mut control, 1 + usize::from(others.is_some()));
    thread::sleep(TIMEOUT);
    drop(old);

    let mut new = server.connect();
    new.send_line("DEL k");
    // A server that keeps no order gets the time to show that.
    thread::sleep(TIMEOUT);
    let mut subscriber = server.connect();
    subscriber.line("SUBSCRIBE release");

    new.expect("1");
    wait_until("the old connection has ended", || {
        let line = format!("CLIENT LIST ID {id}");
        control.line(&line).text().is_empty()
    });
    control.check("EXISTS k", "0");
}

#[test]
fn a_write_that_timed_out_behind_the_clients_own_script_undoes_no_later_one() {
    let script = encode(&["EVAL_RO", UNTIL_RELEASED, "0", "release"]);
    let requests = [script, encode(&["SET", "k", "old"])].concat();
    assert_deletion_stands(&requests, None);
}

/// The script waits in the queue of the script thread if it starts within the first milliseconds of
/// the other one. Otherwise it waits for the script lock.
#[test]
fn a_script_that_timed_out_behind_another_one_undoes_no_later_write() {
    let other = encode(&["EVAL", UNTIL_RELEASED, "0", "release"]);
    let script = format!("{UNTIL_RELEASED} redis.call('SET', KEYS[1], 'old')");
    for _ in 0..4 {
        assert_deletion_stands(
            &encode(&["EVAL", &script, "1", "k", "release"]),
            Some(&other),
        );
    }
}

#[test]
fn a_client_that_leaves_only_reads_behind_holds_up_no_write() {
    let server = Server::start(&["--busy-reply-threshold", "0"]);
    let mut control = server.connect();
    let mut leaver = server.connect();
    let script = encode(&["EVAL_RO", UNTIL_RELEASED, "0", "release"]);
    let reads = encode(&["GET", "k"]).repeat(2000);
    leaver.send_raw(&[script, reads, encode(&["PUBLISH", "c", "m"])].concat());
    await_blocked(&mut control, 1);
    leaver.shutdown_write();
    thread::sleep(TIMEOUT);

    control.check("SET k new", "OK");
    control.line("SUBSCRIBE release");
    leaver.expect("nil");
    leaver.expect(r#""new""#);
}

#[test]
fn writes_get_busy_while_the_endless_script_of_a_client_that_has_left_holds_them_up() {
    let server = Server::start(&["--busy-reply-threshold", "50"]);
    let mut control = server.connect();
    let mut leaver = server.connect();
    let script = encode(&["EVAL", "while true do end", "1", "a"]);
    leaver.send_raw(&[script, encode(&["SET", "k", "old"])].concat());
    wait_until("the script is busy", || control.line("PING").is_error());
    drop(leaver);

    let mut writer = server.connect();
    wait_until("a write gets BUSY", || {
        writer.line("SET k new").to_string().starts_with("-BUSY")
    });
    control.check("SCRIPT KILL", "OK");
    wait_until("writes run again", || !writer.line("SET k new").is_error());
    writer.check("GET k", r#""new""#);
}

#[test]
fn a_shutdown_lets_no_write_overtake_that_of_a_client_that_has_left() {
    let directory = tempfile::tempdir().expect("a directory");
    let dir = directory.path().to_string_lossy();
    let flags = ["--dir", &dir, "--busy-reply-threshold", "0"];
    let mut server = Server::start(&flags);
    let mut control = server.connect();
    let mut leaver = server.connect();
    let script = encode(&["EVAL_RO", "while true do end", "0"]);
    leaver.send_raw(&[script, encode(&["SET", "k", "old"])].concat());
    await_blocked(&mut control, 1);
    // The two workers have one connection each, so each gets one of the probes.
    let probes = vec![server.connect(), server.connect()];
    Timeout { probes }.pass();
    drop(leaver);

    let mut writer = server.connect();
    writer.send_line("SET k new");
    await_blocked(&mut control, 2);
    // The shutdown ends the script.
    assert!(server.terminate().success());

    if writer
        .reply_or_close()
        .is_some_and(|reply| !reply.is_error())
    {
        let restarted = Server::start(&flags);
        let mut reader = restarted.connect();
        wait_until("the keys are loaded", || !reader.line("GET k").is_error());
        reader.check("GET k", r#""new""#);
    }
}

#[test]
fn commands_that_wait_reply_to_a_client_that_has_closed_its_sending_side() {
    let directory = tempfile::tempdir().expect("a directory");
    let server = Server::start(&["--dir", &directory.path().to_string_lossy()]);
    server.connect().check("DEBUG POPULATE 50000", "OK");

    for (line, reply) in [("SAVE", "OK"), ("PURGE PREFIX key:", "50000")] {
        let mut client = server.connect();
        client.send_raw(format!("{line}\r\nINCR behind\r\n").as_bytes());
        client.shutdown_write();
        client.expect(reply);
        assert!(directory.path().join("dump.rdb").exists());
        client.reply().integer();
        assert!(client.is_closed_by_server());
    }
}
