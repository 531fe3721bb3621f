//! Clients outside the container network, with the shipped example. Every reply names addresses
//! that they can reach. Clients inside get the addresses of the containers.

use super::nodes::{addresses, ask, form_one_cluster};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use support::docker::{PORT, Project, with_engine};
use support::frame::Frame;
use support::program::larder_path;
use support::tool;

/// The addresses where the example publishes its nodes.
const PUBLISHED: [&str; 3] = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];

fn text(frame: &Frame) -> String {
    match frame {
        Frame::Integer(number) => number.to_string(),
        other => other.text(),
    }
}

/// The value of a name in the flat list that RESP2 uses for a map.
fn field<'f>(map: &'f Frame, name: &str) -> &'f Frame {
    let pair = map.items().chunks(2).find(|pair| text(&pair[0]) == name);
    &pair.unwrap_or_else(|| panic!("no {name} in {map}"))[1]
}

/// All addresses that the node at `address` returns, by CLUSTER SLOTS, SHARDS and NODES, and in
/// MOVED.
fn named(address: SocketAddr) -> [BTreeSet<String>; 4] {
    let reply =
        |words: &[&str]| ask(address, words).unwrap_or_else(|| panic!("{words:?} is not answered"));
    let pair = |host: &Frame, port: &Frame| format!("{}:{}", text(host), text(port));
    let slots = reply(&["CLUSTER", "SLOTS"]);
    let slots = slots.items().iter().map(|range| &range.items()[2]);
    let shards = reply(&["CLUSTER", "SHARDS"]);
    let shards = shards
        .items()
        .iter()
        .map(|shard| &field(shard, "nodes").items()[0]);
    let nodes = reply(&["CLUSTER", "NODES"]).text();
    let nodes = nodes
        .lines()
        .filter_map(|line| line.split([' ', '@']).nth(1));
    let keys = (0..100).map(|number| reply(&["GET", &format!("key-{number}")]));
    let moved = keys.filter_map(|reply| match reply {
        Frame::Error(text) => text
            .strip_prefix("MOVED ")?
            .split(' ')
            .nth(1)
            .map(str::to_owned),
        _ => None,
    });
    [
        slots
            .map(|owner| pair(&owner.items()[0], &owner.items()[1]))
            .collect(),
        shards
            .map(|node| pair(field(node, "endpoint"), field(node, "port")))
            .collect(),
        nodes.map(str::to_owned).collect(),
        moved.collect(),
    ]
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn external_clients_get_reachable_addresses() {
    with_engine(|engine| {
        let project = Project::new(
            engine,
            "docker/external.yml",
            &[("LARDER_REQUIREPASS", "hush")],
        );
        project.compose(&["up", "-d"]);
        // The file demands a password, and the queries below send none.
        for node in project.containers() {
            let clear = [
                "exec",
                &node.name,
                "larder",
                "cli",
                "CONFIG",
                "SET",
                "requirepass",
                "",
            ];
            project.wait("the password is removed", || {
                engine.try_docker(&clear).status.success()
            });
        }
        let inside = addresses(&project);
        project.wait("three nodes form one cluster", || form_one_cluster(&inside));

        let all = |addresses: &[String]| addresses.iter().cloned().collect::<BTreeSet<_>>();
        let outside: Vec<String> = PUBLISHED.map(str::to_owned).to_vec();
        for (number, published) in PUBLISHED.iter().enumerate() {
            let [slots, shards, nodes, moved] = named(published.parse().expect("an address"));
            assert_eq!([&slots, &shards, &nodes], [&all(&outside); 3]);
            let others = all(&[&outside[..number], &outside[number + 1..]].concat());
            assert_eq!(moved, others, "MOVED names the two other nodes");
        }
        let own: Vec<String> = inside
            .iter()
            .map(|address| format!("{}:{PORT}", address.ip()))
            .collect();
        for address in &inside {
            let [slots, shards, nodes, moved] = named(*address);
            assert_eq!([&slots, &shards, &nodes], [&all(&own); 3]);
            assert!(moved.is_subset(&all(&own)) && moved.len() == 2, "{moved:?}");
        }

        if tool::is_installed("redis-cli", &["--version"]) {
            let cli = |words: &[&str]| {
                let mut command = Command::new("redis-cli");
                let finished = tool::run(command.args(["-c", "-p", "7001"]).args(words), b"");
                assert!(finished.status.success(), "{words:?}: {}", finished.all());
                finished.stdout
            };
            for number in 0..20 {
                let key = format!("key-{number}");
                let value = number.to_string();
                assert_eq!(cli(&["SET", &key, &value]), "OK\n");
                assert_eq!(cli(&["GET", &key]).trim_end(), value);
            }
        }
        let mut status = Command::new(larder_path());
        let status = tool::run(status.args(["cluster", "status", "--port", "7002"]), b"").all();
        assert!(
            PUBLISHED.iter().all(|address| status.contains(address)),
            "{status}"
        );
        assert_eq!(status.matches(" up ").count(), 3, "{status}");
    });
}
