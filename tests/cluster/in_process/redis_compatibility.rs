//! Replies in cluster mode compared with redis-server, and checks by redis-cli. Skipped where those
//! are not installed.

use std::process::Command;

use crate::in_process::nodes::{Node, cluster};
use support::client::Client;
use support::frame::Frame;
use support::server::{Server, reserve_port, wait_until};
use support::tool;

/// A redis-server in cluster mode that owns all slots.
fn redis() -> Option<Server> {
    let bus = reserve_port().to_string();
    let server = Server::start_redis(&["--cluster-enabled", "yes", "--cluster-port", &bus])?;
    let mut client = server.connect();
    client.check("CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    wait_until("Redis serves its slots", || {
        client
            .line("CLUSTER INFO")
            .text()
            .contains("cluster_state:ok")
    });
    Some(server)
}

/// The types within a reply and the keys of its maps. Two servers must agree on these, although
/// their ids and addresses differ.
fn outline(frame: &Frame) -> String {
    let list = |items: &[Frame]| items.iter().map(outline).collect::<Vec<_>>().join(" ");
    match frame {
        Frame::Simple(_) => "simple".to_owned(),
        Frame::Error(text) => format!("-{text}"),
        Frame::Integer(_) => "integer".to_owned(),
        Frame::Bulk(text)
            if text
                .iter()
                .all(|byte| byte.is_ascii_lowercase() || *byte == b'-')
                && !text.is_empty() =>
        {
            String::from_utf8_lossy(text).into_owned()
        }
        Frame::Bulk(_) => "bulk".to_owned(),
        Frame::Verbatim(kind, _) => format!("verbatim {kind}"),
        Frame::Array(items) => format!("[{}]", list(items)),
        Frame::Map(pairs) => {
            let pairs = pairs
                .iter()
                .map(|(name, value)| format!("{}: {}", outline(name), outline(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Commands whose replies must be identical.
const ALIKE: &[&str] = &[
    "CLUSTER KEYSLOT {user1000}.following",
    "CLUSTER COUNTKEYSINSLOT x",
    "CLUSTER COUNTKEYSINSLOT 16384",
    "CLUSTER COUNTKEYSINSLOT -1",
    "CLUSTER COUNTKEYSINSLOT 99999999999999999999",
    "CLUSTER COUNTKEYSINSLOT 5",
    "CLUSTER GETKEYSINSLOT 1 -1",
    "CLUSTER GETKEYSINSLOT 1 x",
    "CLUSTER GETKEYSINSLOT 20000 1",
    "CLUSTER GETKEYSINSLOT x 1",
    "CLUSTER GETKEYSINSLOT 5 10",
    "CLUSTER REPLICAS nosuch",
    "CLUSTER SLAVES nosuch",
    "CLUSTER COUNT-FAILURE-REPORTS nosuch",
    "CLUSTER LINKS",
    "CLUSTER NOSUCH",
    "CLUSTER",
    "CLUSTER SLOTS x",
    "CLUSTER HELP x",
    "CLUSTER ADDSLOTS",
    "CLUSTER SETSLOT 1",
    "READONLY",
    "READWRITE",
    "ASKING",
    "SELECT 0",
    "SELECT 3",
    "SELECT 99",
    "SELECT x",
    "SWAPDB 0 1",
    "SWAPDB x 1",
    "MOVE a 1",
    "MOVE a 0",
    "SET {a}a v",
    "COPY {a}a {a}b DB x",
    "COPY {a}a {a}b DB 0",
    "CLUSTER COUNTKEYSINSLOT 15495",
    "ROLE",
    "MULTI",
    "SELECT 3",
    "CLUSTER KEYSLOT a",
    "EXEC",
    "SENTINEL masters",
    "FLUSHALL",
];

/// Commands whose replies must have the same structure.
const BUILT_ALIKE: &[&str] = &[
    "CLUSTER SLOTS",
    "CLUSTER SHARDS",
    "CLUSTER NODES",
    "CLUSTER INFO",
    "CLUSTER MYID",
    "CLUSTER BUMPEPOCH",
];

/// What Larder adds to Redis's error for SELECT.
const SELECT_HINT: &str = ". For other databases, connect to the gateway at gateway-port";

#[test]
fn replies_match_redis_in_cluster_mode() {
    let Some(redis) = redis() else { return };
    let (nodes, _) = cluster(1);
    let mut bad = Vec::new();
    for resp3 in [false, true] {
        let mut our = nodes[0].connect(resp3);
        let mut their = redis.connect();
        if resp3 {
            their = their.hello3();
        }
        for line in ALIKE {
            let our = our.line(line).to_string().replace(SELECT_HINT, "");
            let their = their.line(line).to_string();
            if our != their {
                bad.push(format!(
                    "{line} (RESP3: {resp3})\n  ours:  {our}\n  redis: {their}"
                ));
            }
        }
        for line in BUILT_ALIKE {
            let our = outline(&our.line(line));
            let their = outline(&their.line(line));
            // Redis knows its own address only after it has met another node.
            if our.replace("bulk", "") != their.replace("bulk", "") {
                bad.push(format!(
                    "{line} (RESP3: {resp3})\n  ours:  {our}\n  redis: {their}"
                ));
            }
        }
        fields_are_there(&mut our, &mut their);
    }
    assert!(bad.is_empty(), "\n{}", bad.join("\n"));
}

/// Checks that our CLUSTER INFO has every field that Redis has, except those of its own kind of
/// slot migration.
fn fields_are_there(our: &mut Client, their: &mut Client) {
    let ours = our.line("CLUSTER INFO").text();
    for line in their.line("CLUSTER INFO").text().lines() {
        let name = line.split(':').next().unwrap_or_default();
        if name.starts_with("cluster_slot_migration_") {
            continue;
        }
        assert!(
            ours.lines()
                .any(|line| line.split(':').next() == Some(name)),
            "no {name} in\n{ours}"
        );
    }
}

#[track_caller]
fn redis_cli(node: &Node, arguments: &[&str]) -> String {
    let mut command = Command::new("redis-cli");
    let finished = tool::run(command.args(["-p", &node.port()]).args(arguments), b"");
    assert!(
        finished.status.success(),
        "{arguments:?}: {}",
        finished.all()
    );
    finished.all()
}

#[test]
fn redis_cli_cluster_check_succeeds() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let (nodes, _) = cluster(3);
    let address = nodes[0].address.to_string();
    let checked = redis_cli(&nodes[0], &["--cluster", "check", &address]);
    assert!(
        checked.contains("All nodes agree about slots configuration"),
        "{checked}"
    );
    assert!(checked.contains("All 16384 slots covered"), "{checked}");
    let told = redis_cli(&nodes[0], &["--cluster", "info", &address]);
    assert!(told.contains("0 keys in 3 masters"), "{told}");
    let called = redis_cli(
        &nodes[0],
        &["--cluster", "call", &address, "cluster", "myid"],
    );
    for node in &nodes {
        assert!(called.contains(&node.id.to_string()), "{called}");
    }
}
