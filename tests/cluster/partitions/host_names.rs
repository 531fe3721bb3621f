//! Clusters form on hosts as users have them. Each host has addresses of IPv4 and IPv6, a further
//! interface with the default route, Debian's line for its own name, and a silent name server.

use std::env;
use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::sync::Arc;

use support::cluster::{Cluster, SECRET};
use support::namespaces::{self, Network};
use support::program::larder_path;
use support::tool;

const NAMES: &str = "shop_cache_0 shop_cache_1 shop_cache_2";
const HOSTS: usize = 3;

struct Hosts {
    network: Arc<Network>,
    /// The name server of each host, which reads no query.
    name_servers: Vec<UdpSocket>,
}

impl Hosts {
    fn new() -> Option<Self> {
        if !namespaces::are_possible() {
            return None;
        }

        let network = Arc::new(Network::new(HOSTS));
        let mut name_servers = Vec::new();
        for place in 0..HOSTS {
            // The bridge leads nowhere, and has the same address on each host, as Docker's does.
            let lines = format!(
                "addr add fd77::{}/64 dev eth0 nodad\nlink add name docker0 type bridge\n\
                 addr add 172.17.0.1/16 dev docker0\nlink set docker0 up\nroute add default dev docker0\n",
                place + 1
            );
            network.at_place(place, &lines);
            name_servers
                .push(network.at(place, || UdpSocket::bind("127.0.0.1:53").expect("a port")));
        }
        Some(Self {
            network,
            name_servers,
        })
    }

    /// A cluster without processes. `own_addresses` are those that a host has for its own name.
    fn prepare(&self, flags: &[&str], own_addresses: &str) -> Cluster {
        let common = ["--cluster-secret", SECRET, "--protected-mode", "no"];
        let mut cluster = Cluster::prepare_on(&self.network, 0, &[&common, flags].concat());
        for node in 0..HOSTS {
            cluster.add_address();
            let mut hosts = "127.0.0.1 localhost\n::1 localhost\n".to_owned();
            for other in 0..HOSTS {
                let addresses = format!("{} fd77::{}", self.network.address(other), other + 1);
                for ip in addresses.split(' ') {
                    hosts.push_str(&format!("{ip} tasks.shop_cache\n"));
                }
                let own_addresses = own_addresses.replace("{all}", &addresses);
                for ip in if other == node {
                    own_addresses
                } else {
                    addresses
                }
                .split(' ')
                {
                    hosts.push_str(&format!("{ip} shop_cache_{other} host-{other}\n"));
                }
            }

            let etc = cluster.etc(node);
            for (file, text) in [
                ("hosts", hosts),
                ("hostname", format!("host-{node}")),
                ("host.conf", "multi on\n".to_owned()),
                // A lookup takes longer than any wait of a test.
                (
                    "resolv.conf",
                    "nameserver 127.0.0.1\nsearch example\noptions timeout:30 attempts:5\n"
                        .to_owned(),
                ),
            ] {
                fs::write(etc.join(file), text).expect("a file");
            }
        }
        cluster
    }

    /// Waits until `larder status` gives this reason why a node does not serve.
    #[track_caller]
    fn wait_for_reason(&self, cluster: &Cluster, node: usize, reason: &str) {
        let mut status = self.network.command(node, larder_path());
        status.args(["status", "-h", &cluster.address(node).ip().to_string()]);
        cluster.wait(reason, || {
            tool::run(&mut status, b"").all().contains(reason)
        });
    }

    fn start(&self, flags: &[&str], own_addresses: &str) -> Cluster {
        let mut cluster = self.prepare(flags, own_addresses);
        for node in 0..HOSTS {
            cluster.run(node, HOSTS);
        }
        cluster
    }
}

/// Forms a cluster, in which each node announces its address in the common network.
#[track_caller]
fn assert_forms(seeds: &str, bind: &str, own_addresses: &str) {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    let cluster = hosts.start(&["--cluster-seeds", seeds, "--bind", bind], own_addresses);
    cluster.wait_ok();

    let nodes = cluster.connect(0).line("CLUSTER NODES").text();
    for node in 0..HOSTS {
        let ip = cluster.address(node).ip();
        assert!(nodes.contains(&format!(" {ip}:6379@")), "{nodes}");
        assert!(cluster.output().contains(&format!("announcing {ip}:16379")));
    }
}

#[test]
fn each_host_knows_its_own_name_as_loopback() {
    assert_forms(NAMES, "0.0.0.0 -::1", "127.0.1.1");
}

#[test]
#[ignore = "nightly"]
fn nodes_do_not_listen_at_the_address_of_their_own_name() {
    assert_forms(NAMES, "127.0.0.1 {ip}", "127.0.1.1");
    assert_forms("host-0 host-1 host-2", "{ip}", "{all} 172.17.0.1");
}

#[test]
#[ignore = "nightly"]
fn one_name_has_all_addresses_of_both_families() {
    for bind in ["* -::*", "{ip}"] {
        assert_forms("tasks.shop_cache", bind, "127.0.1.1");
    }
}

#[test]
#[ignore = "nightly"]
fn nodes_on_one_host_have_localhost_as_seeds() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    for bind in ["127.0.0.1 -::1", "127.0.0.1", "::1"] {
        let cluster = hosts.prepare(&[], "127.0.1.1");
        let larder = |words: &str| {
            let mut command = hosts.network.command(0, "unshare");
            namespaces::replace_files(&mut command, &cluster.etc(0), larder_path());
            command.args(words.split(' '));
            command
        };

        let _nodes = [7001, 7002, 7003].map(|port| {
            let flags = format!(
                "--port {port} --bind {bind} --metrics-port 0 --threads 2 --cluster-bootstrap-expect 3 \
                 --cluster-seeds localhost:17001,localhost:17002,localhost:17003"
            );
            tool::Background::start(&mut larder(&flags))
        });
        let waited = tool::run(
            &mut larder("cluster wait --size 3 -h localhost -p 7001"),
            b"",
        );
        assert!(waited.status.success(), "{bind}: {}", waited.all());
    }
}

/// Such a program must load no module of the host's C library.
#[test]
#[ignore = "nightly"]
fn a_static_program_ignores_the_modules_of_the_host() {
    let Ok(program) = env::var("LARDER_TEST_STATIC") else {
        return tool::skip("there is no static program", "use tests/run");
    };
    let Some(hosts) = Hosts::new() else {
        return;
    };

    let mut cluster = hosts.prepare(&["--cluster-seeds", NAMES], "127.0.1.1");
    cluster.program = Some(program);
    for node in 0..HOSTS {
        let modules = "hosts: mdns4_minimal [UNAVAIL=return NOTFOUND=return] myhostname resolve\n";
        fs::write(cluster.etc(node).join("nsswitch.conf"), modules).expect("a file");
        cluster.run(node, HOSTS);
    }
    cluster.wait_ok();
}

#[test]
#[ignore = "nightly"]
fn the_status_says_why_no_cluster_forms() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    let mut cluster = hosts.prepare(&["--cluster-seeds", NAMES], "127.0.1.1");
    cluster.run(0, HOSTS);
    hosts.wait_for_reason(
        &cluster,
        0,
        "shop_cache_1:16379: no node of this cluster listens at 10.77.0.2:16379",
    );

    hosts.network.partition(&[0], &[2]);
    hosts.wait_for_reason(
        &cluster,
        0,
        "shop_cache_2:16379: no answer from 10.77.0.3:16379",
    );

    cluster.run_with_flags(1, HOSTS, &["--cluster-announce-ip", "10.77.0.99"]);
    hosts.wait_for_reason(
        &cluster,
        0,
        "does not answer at 10.77.0.99:16379, which it announces",
    );
    hosts.wait_for_reason(
        &cluster,
        1,
        "reached this node at 10.77.0.99:16379, which it announces",
    );
}

/// A balancer that led some nodes to one seed, and the rest to another, would give two clusters.
#[test]
#[ignore = "nightly"]
fn the_address_of_a_load_balancer_is_no_node() {
    let Some(hosts) =
        Hosts::new().filter(|_| tool::is_installed("iptables-legacy", &["--version"]))
    else {
        return;
    };
    let mut cluster = hosts.prepare(&["--cluster-seeds", "10.77.0.100"], "127.0.1.1");
    for node in [0, 1] {
        let target = cluster.address(node).ip();
        let rule = format!("-t nat -A OUTPUT -d 10.77.0.100 -j DNAT --to-destination {target}");
        let mut iptables = hosts.network.command(node, "iptables-legacy");
        let added = tool::run(iptables.args(rule.split(' ')), b"");
        assert!(added.status.success(), "{}", added.all());
        cluster.run(node, 1);
    }

    for node in [0, 1] {
        hosts.wait_for_reason(&cluster, node, "10.77.0.100:16379 is a proxy");
    }
}

#[test]
#[ignore = "nightly"]
fn a_name_is_tried_until_it_resolves() {
    let Some(mut hosts) = Hosts::new() else {
        return;
    };
    // Now each query is refused at once.
    hosts.name_servers.clear();
    // Without a seed's address, the nodes begin with that of their default route.
    let cluster = hosts.start(&["--cluster-seeds", "late", "--bind", "*"], "127.0.1.1");
    hosts.wait_for_reason(&cluster, 0, "cannot resolve the seed late:16379: ");

    for node in 0..HOSTS {
        let path = cluster.etc(node).join("hosts");
        let names = fs::read_to_string(&path).expect("a file");
        fs::write(
            path,
            names + "10.77.0.1 late\n10.77.0.2 late\n10.77.0.3 late\n",
        )
        .expect("a file");
    }
    cluster.wait_ok();
}

#[test]
#[ignore = "nightly"]
fn a_silent_name_server_delays_no_join_and_no_stop() {
    let Some(hosts) = Hosts::new() else {
        return;
    };
    let mut cluster = hosts.start(&["--cluster-seeds", NAMES], "127.0.1.1");
    cluster.wait_ok();

    assert_eq!(cluster.stop(2), Some(0));
    let seeds = ["--cluster-seeds", "in.dns host-0", "--bind", "*"];
    cluster.run_with_flags(2, HOSTS, &seeds);
    cluster.wait_ok();
    assert_eq!(cluster.stop(2), Some(0));

    // This server is a replica of a Redis, whose name it is looking up when it gets the signal.
    let mut replica = hosts.network.command(2, "unshare");
    namespaces::replace_files(&mut replica, &cluster.etc(2), larder_path());
    replica.args(["--replicaof", "redis_master 6379", "--metrics-port", "0"]);
    let mut replica = tool::Background::start(&mut replica);
    let mut query = [0; 512];
    cluster.wait("the name server is asked for the primary", || {
        hosts.name_servers[2]
            .set_nonblocking(true)
            .expect("a socket");
        let length = hosts.name_servers[2].recv(&mut query).unwrap_or(0);
        String::from_utf8_lossy(&query[..length]).contains("redis_master")
    });
    tool::run(Command::new("kill").arg(replica.0.id().to_string()), b"");
    cluster.wait("the replica stops", || {
        replica
            .0
            .try_wait()
            .expect("a process")
            .is_some_and(|status| status.success())
    });
}
