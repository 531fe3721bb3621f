//! A slow command only delays the writes behind it. It neither reorders nor drops them, although
//! the server has two workers.

use support::server::Server;
use support::stalls::{SlowCommand, Stage};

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
        let faults = stage.undone_writes(slow);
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
