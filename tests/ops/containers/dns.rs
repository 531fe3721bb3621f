//! Name resolution in the image, which has no shared C library. The test runs a name server
//! with A and AAAA records, to which Docker's own server forwards unknown names.

use super::nodes::form_one_cluster;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::thread;
use support::cluster::SECRET;
use support::docker::{Engine, IMAGE, PORT, with_engine};
use support::tool;

/// The addresses of the network: its gateway, where the test runs, and the containers.
const SUBNET: &str = "10.231.7.0/24";
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 231, 7, 1);
const NODES: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 231, 7, 11), Ipv4Addr::new(10, 231, 7, 12)];
/// The name of all hosts, by which nodes find each other, and the name of each.
const SERVICE: &str = "tasks.shop_cache.test";
const HOSTS: [&str; 2] = ["cache_1.test", "cache_2.test"];
/// A name with only an AAAA record, for the machine itself.
const SIX: &str = "six.cache.test";
/// Types of records.
const A: u16 = 1;
const AAAA: u16 = 28;

/// The records of a type under a name.
fn records(name: &str, kind: u16) -> Vec<Vec<u8>> {
    let host = HOSTS.iter().position(|host| *host == name);
    match (kind, host) {
        (A, Some(host)) => vec![NODES[host].octets().to_vec()],
        (AAAA, None) if name == SIX => vec![std::net::Ipv6Addr::LOCALHOST.octets().to_vec()],
        (A, None) if name == SERVICE => NODES.map(|ip| ip.octets().to_vec()).into(),
        _ => Vec::new(),
    }
}

/// The reply to a query with one question; `None` if the query is invalid.
fn answer(query: &[u8]) -> Option<Vec<u8>> {
    let mut at = 12;
    let mut name = Vec::new();
    while *query.get(at)? != 0 {
        let end = at + 1 + query[at] as usize;
        name.push(String::from_utf8_lossy(query.get(at + 1..end)?).to_lowercase());
        at = end;
    }
    let kind = u16::from_be_bytes([*query.get(at + 1)?, *query.get(at + 2)?]);
    let found = records(&name.join("."), kind);
    let mut reply = query[..2].to_vec();
    // An authoritative reply without an error: one question and these records.
    reply.extend_from_slice(&[0x85, 0x80, 0, 1, 0, found.len() as u8, 0, 0, 0, 0]);
    reply.extend_from_slice(query.get(12..at + 5)?);
    for record in found {
        // A reference to the question's name, the type, class IN, and a TTL of one second.
        reply.extend_from_slice(&[0xc0, 12]);
        reply.extend_from_slice(&kind.to_be_bytes());
        reply.extend_from_slice(&[0, 1, 0, 0, 0, 1]);
        reply.extend_from_slice(&(record.len() as u16).to_be_bytes());
        reply.extend_from_slice(&record);
    }
    Some(reply)
}

/// Answers queries until the test program ends.
fn serve(socket: UdpSocket) {
    thread::spawn(move || {
        let mut query = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            if let Some(reply) = answer(&query[..length]) {
                // The client repeats unanswered queries.
                let _ = socket.send_to(&reply, from);
            }
        }
    });
}

/// A network and its containers, removed with this value.
struct Net<'e> {
    engine: &'e Engine,
    name: String,
}

impl<'e> Net<'e> {
    fn new(engine: &'e Engine) -> Net<'e> {
        let name = format!("larder-test-{}-names", std::process::id());
        engine.docker(&["network", "create", "--subnet", SUBNET, &name]);
        Net { engine, name }
    }

    fn name_of(&self, node: usize) -> String {
        format!("{}-{node}", self.name)
    }

    fn start(&self, node: usize) {
        let name = self.name_of(node);
        let ip = NODES[node].to_string();
        let server = GATEWAY.to_string();
        let seeds = format!("LARDER_CLUSTER_SEEDS={SERVICE}");
        let run = [
            "run",
            "--detach",
            "--name",
            &name,
            "--network",
            &self.name,
            "--ip",
            &ip,
            "--dns",
            &server,
        ];
        let six = ["--sysctl", "net.ipv6.conf.all.disable_ipv6=0"];
        let cluster = [
            ["--env", seeds.as_str()],
            ["--env", "LARDER_CLUSTER_BOOTSTRAP_EXPECT=2"],
            ["--env", &format!("LARDER_CLUSTER_SECRET={SECRET}")],
        ];
        self.engine
            .docker(&[&run[..], &six, cluster.as_flattened(), &[IMAGE]].concat());
    }
}

impl Drop for Net<'_> {
    fn drop(&mut self) {
        for node in 0..NODES.len() {
            self.engine
                .try_docker(&["rm", "--force", &self.name_of(node)]);
        }
        self.engine.try_docker(&["network", "rm", &self.name]);
    }
}

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn a_and_aaaa_records_are_resolved() {
    with_engine(|engine| {
        if !engine.is_own() {
            let reason = "port 53 is available only with a Docker engine that the test starts";
            return tool::skip(reason, "stop the running engine, and run the tests as root");
        }
        let net = Net::new(engine);
        serve(UdpSocket::bind((GATEWAY, 53)).expect("the DNS port of the gateway"));
        for node in 0..NODES.len() {
            net.start(node);
        }
        let addresses = NODES.map(|ip| SocketAddr::new(ip.into(), PORT));
        let what = "two containers with one name form one cluster";
        let took = engine.wait(what, &[net.name_of(0)], || form_one_cluster(&addresses));
        println!("measured: {what} after {took:.1?}");
        for name in [HOSTS[1], SIX] {
            let said = engine.docker(&[
                "exec",
                &net.name_of(0),
                "/larder",
                "cli",
                "--host",
                name,
                "PING",
            ]);
            assert_eq!(said, "PONG", "{name}");
        }
        let said = engine.try_docker(&[
            "exec",
            &net.name_of(0),
            "/larder",
            "cli",
            "--host",
            "no.cache.test",
            "PING",
        ]);
        assert!(
            !said.status.success() && said.stderr.contains("no.cache.test"),
            "{}",
            said.all()
        );
    });
}
