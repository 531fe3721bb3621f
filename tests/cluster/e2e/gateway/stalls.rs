//! A slow command at the owner only delays the writes of a gateway's clients. It neither reorders
//! nor drops them, although each worker of the gateway has a link of its own.

use super::databases::moves::move_database;
use super::{gateway, key_of, owner, start};
use support::stalls::{Lead, SlowCommand, Stage};

/// The node of the clients' gateway.
const ENTRANCE: usize = 0;
/// The node that has the keys, and runs the slow command.
const OWNER: usize = 1;

/// All checks share one cluster, because its start costs more than they do.
fn check_stalls(slow_commands: &[SlowCommand]) {
    // However slow the machine is, no client gets BUSY.
    let cluster = start(&[
        "--enable-debug-command",
        "yes",
        "--busy-reply-threshold",
        "0",
    ]);
    move_database(&cluster, 1, OWNER);
    cluster.wait_ok();

    let other_key = (0..)
        .map(|number| format!("other:{number}"))
        .find(|key| owner(&cluster, key) == cluster.address(OWNER))
        .expect("the node has slots");
    let stages = [0, 1].map(|database| Stage {
        entrance: gateway(&cluster, ENTRANCE),
        owner: gateway(&cluster, OWNER),
        database,
        tag: key_of(&cluster, OWNER),
        other_key: other_key.clone(),
    });

    let mut faults = Vec::new();
    for stage in &stages {
        for &slow in slow_commands {
            for lead in [Lead::Nothing, Lead::Read] {
                faults.extend(stage.undone_writes(slow, lead));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));

    for stage in &stages {
        for &slow in slow_commands {
            stage.assert_leavers_lose_nothing(slow);
        }
        for lead in [Lead::Nothing, Lead::Read] {
            stage.assert_leavers_keep_their_order(lead);
        }
    }
}

#[test]
fn a_sleep_or_a_script_at_the_owner_neither_reorders_nor_drops_writes() {
    check_stalls(&[SlowCommand::Sleep, SlowCommand::ScriptOnTheirSlot]);
}

#[test]
#[ignore = "nightly"]
fn other_slow_commands_at_the_owner_neither_reorder_nor_drop_writes() {
    check_stalls(&[
        SlowCommand::Sort,
        SlowCommand::Script,
        SlowCommand::ReadingScriptOnTheirSlot,
    ]);
}
