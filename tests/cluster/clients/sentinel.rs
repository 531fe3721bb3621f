//! Clients find a gateway through the Sentinel ports, and another one when its node stops.
//!
//! The programs of redis-py, ioredis, go-redis and Lettuce get the Sentinel ports as `HOST:PORT,…`, and use the password
//! `secret` there and at the gateway. Each writes and reads some keys, and prints `filled`. When standard input ends, it
//! repeats that until no call fails, and prints `: ok`.

use std::net::{IpAddr, SocketAddr};

use crate::availability::programs;
use crate::callers::{has_node, has_python, script};
use crate::load::Load;
use crate::support::client::Client;
use crate::support::cluster::{Cluster, SHORT_TIMEOUT};

const GATEWAY_PORT: u16 = 6380;
const SENTINEL_PORT: u16 = 26379;
const FLAGS: &[&str] = &["--gateway-port", "6380", "--sentinel-port", "26379", "--requirepass", "secret"];
const NODES: usize = 3;

fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(NODES, &[FLAGS, flags].concat());
    cluster.password = Some("secret".to_owned());
    cluster.wait_ok();
    cluster
}

fn ip(cluster: &Cluster, node: usize) -> IpAddr {
    cluster.address(node).ip()
}

fn connect(cluster: &Cluster, node: usize, port: u16) -> Client {
    let mut client = Client::connect(SocketAddr::new(ip(cluster, node), port)).expect("a connection");
    client.check("PING", "-NOAUTH Authentication required.");
    client.check("AUTH secret", "OK");
    client
}

/// Waits until all running nodes name the gateway of the same running node, and returns that node.
fn master(cluster: &Cluster) -> usize {
    let running = cluster.running();
    let named_by = |node: usize| {
        let address = connect(cluster, node, SENTINEL_PORT).line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        let is_named =
            |other: &usize| address.to_string() == format!("[\"{}\", \"6380\"]", ip(cluster, *other));
        running.iter().copied().find(is_named)
    };
    let mut master = None;
    cluster.wait("all nodes name the same gateway", || {
        master = named_by(running[0]);
        master.is_some() && running.iter().all(|&node| named_by(node) == master)
    });
    master.expect("a master")
}

#[test]
fn clients_go_on_after_their_node_is_killed() {
    let Some([(_, java), (_, go), _]) = programs().filter(|_| has_python() && has_node()) else { return };
    let mut cluster = start(SHORT_TIMEOUT);
    let killed = master(&cluster);
    // The clients lose their first Sentinel together with their gateway.
    let ports =
        (killed..killed + NODES).map(|node| SocketAddr::new(ip(&cluster, node % NODES), SENTINEL_PORT));
    let ports = ports.map(|address| address.to_string()).collect::<Vec<_>>().join(",");
    let mut loads = Vec::new();
    for client in [["python", "redis_py.py", "sync"], ["node", "node.js", "ioredis"]] {
        loads.push(Load::start(client[1], &mut script(&ports, NODES, client, "2", "sentinel")));
    }
    for (name, mut program) in [("Lettuce", java), ("go-redis", go)] {
        loads.push(Load::start(name, program.args(["sentinel", &ports])));
    }
    for load in &mut loads {
        load.wait_for("filled");
    }
    cluster.kill(killed);
    cluster.wait_ok();
    for load in loads {
        load.finish();
    }
}

#[test]
fn the_port_serves_discovery_only_and_announces_a_drain() {
    let mut cluster = start(&[]);
    let old = master(&cluster);
    let other = (old + 1) % NODES;
    let mut sentinel = connect(&cluster, other, SENTINEL_PORT);
    sentinel.check_all(
        "SENTINEL REPLICAS mymaster => []
        SENTINEL SLAVES mymaster => []
        SENTINEL GET-MASTER-ADDR-BY-NAME unknown => nil
        SENTINEL MASTER unknown => -ERR No such master with that name
        CLIENT SETNAME discovery => OK",
    );
    for line in ["GET k", "FLUSHALL", "PUBLISH +switch-master forged", "MULTI", "CONFIG GET port", "MONITOR"]
    {
        let reply = sentinel.line(line).to_string();
        assert!(reply.starts_with("-ERR unknown command") && reply.contains("Sentinel port"), "{reply}");
    }
    let described = sentinel.line("SENTINEL MASTER mymaster").to_string();
    assert!(described.contains(&format!("\"{}\", \"port\", \"6380\"", ip(&cluster, old))), "{described}");
    sentinel.check("SENTINEL MASTERS", &format!("[{described}]"));
    let others = sentinel.line("SENTINEL SENTINELS mymaster").to_string();
    for node in 0..NODES {
        let is_listed = others.contains(&format!("\"{}\", \"port\", \"26379\"", ip(&cluster, node)));
        assert_eq!(is_listed, node != other, "{others}");
    }

    let mut gateway = connect(&cluster, other, GATEWAY_PORT);
    assert_eq!(gateway.line("ROLE").items()[0].text(), "master");
    assert!(gateway.line("INFO replication").text().contains("role:master"));
    assert!(gateway.line("SENTINEL MASTERS").to_string().starts_with("-ERR unknown command"));
    assert!(!gateway.line("SENTINEL HELP").is_error());
    sentinel.check("PSUBSCRIBE *", r#"["psubscribe", "*", 1]"#);
    gateway.check("PUBLISH +switch-master forged", "0");

    let mut at_old = connect(&cluster, old, SENTINEL_PORT).hello3();
    at_old.send_line("SUBSCRIBE +switch-master");
    assert_eq!(at_old.receive().items()[0].text(), "subscribe");
    assert_eq!(cluster.stop(old), Some(0), "{}", cluster.output());
    let switch = format!("mymaster {} 6380 {} 6380", ip(&cluster, old), ip(&cluster, master(&cluster)));
    assert_eq!(sentinel.receive().items()[3].text(), switch);
    assert_eq!(at_old.receive().items()[2].text(), switch);
}
