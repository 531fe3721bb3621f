//! Clients find a gateway through the Sentinel ports, and another one when its node stops.
//!
//! The programs of redis-py, ioredis, go-redis, rueidis and Lettuce get the Sentinel ports as
//! `HOST:PORT,…`, and use the password `secret` there and at the gateway. Each writes and reads
//! some keys, and prints `filled`. When standard input ends, it repeats that until no call fails,
//! and prints `: ok`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Stdio};

use larder::command::families;

use crate::clients::availability::programs;
use crate::clients::callers::{has_node, has_python, script};
use crate::clients::load::Load;
use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::frame::Frame;
use support::http;
use support::server::{has_redis, reserve_port, wait_until};
use support::tool::{self, Background};

const GATEWAY_PORT: u16 = 6380;
const SENTINEL_PORT: u16 = 26379;
const FLAGS: &[&str] = &[
    "--gateway-port",
    "6380",
    "--sentinel-port",
    "26379",
    "--requirepass",
    "secret",
];
const NODES: usize = 3;

fn start(flags: &[&str]) -> Cluster {
    start_nodes(NODES, flags)
}

fn start_nodes(nodes: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(nodes, &[FLAGS, flags].concat());
    cluster.password = Some("secret".to_owned());
    cluster.wait_ok();
    cluster
}

fn ip(cluster: &Cluster, node: usize) -> IpAddr {
    cluster.address(node).ip()
}

fn connect(cluster: &Cluster, node: usize, port: u16) -> Client {
    let mut client =
        Client::connect(SocketAddr::new(ip(cluster, node), port)).expect("a connection");
    client.check("PING", "-NOAUTH Authentication required.");
    client.check("AUTH secret", "OK");
    client
}

/// Waits until all running nodes name the gateway of the same running node, and returns that node.
fn master(cluster: &Cluster) -> usize {
    let running = cluster.running();
    let named_by = |node: usize| {
        let address =
            connect(cluster, node, SENTINEL_PORT).line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        let is_named = |other: &usize| {
            address.to_string() == format!("[\"{}\", \"6380\"]", ip(cluster, *other))
        };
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
#[ignore = "nightly"]
fn clients_go_on_after_their_node_is_killed() {
    let Some([(_, java), (_, go), _]) = programs().filter(|_| has_python() && has_node()) else {
        return;
    };
    let mut cluster = start(SHORT_TIMEOUT);
    let killed = master(&cluster);
    // The clients lose their first Sentinel together with their gateway.
    let ports = (killed..killed + NODES)
        .map(|node| SocketAddr::new(ip(&cluster, node % NODES), SENTINEL_PORT));
    let ports = ports
        .map(|address| address.to_string())
        .collect::<Vec<_>>()
        .join(",");
    let mut loads = Vec::new();
    for client in [
        ["python", "redis_py.py", "sync"],
        ["node", "node.js", "ioredis"],
    ] {
        loads.push(Load::start(
            client[1],
            &mut script(&ports, NODES, client, "2", "sentinel"),
        ));
    }
    for (name, mut program) in [("Lettuce", java), ("Go", go)] {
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
    for line in [
        "GET k",
        "FLUSHALL",
        "PUBLISH +switch-master forged",
        "MULTI",
        "CONFIG GET port",
        "MONITOR",
    ] {
        let reply = sentinel.line(line).to_string();
        assert!(
            reply.starts_with("-ERR unknown command") && reply.contains("Sentinel port"),
            "{reply}"
        );
    }
    let described = sentinel.line("SENTINEL MASTER mymaster").to_string();
    assert!(
        described.contains(&format!("\"{}\", \"port\", \"6380\"", ip(&cluster, old))),
        "{described}"
    );
    sentinel.check("SENTINEL MASTERS", &format!("[{described}]"));
    let others = sentinel.line("SENTINEL SENTINELS mymaster").to_string();
    for node in 0..NODES {
        let is_listed =
            others.contains(&format!("\"{}\", \"port\", \"26379\"", ip(&cluster, node)));
        assert_eq!(is_listed, node != other, "{others}");
    }

    let mut gateway = connect(&cluster, other, GATEWAY_PORT);
    assert_eq!(gateway.line("ROLE").items()[0].text(), "master");
    assert!(
        gateway
            .line("INFO replication")
            .text()
            .contains("role:master")
    );
    assert!(
        gateway
            .line("SENTINEL MASTERS")
            .to_string()
            .starts_with("-ERR unknown command")
    );
    assert!(!gateway.line("SENTINEL HELP").is_error());
    sentinel.check("PSUBSCRIBE *", r#"["psubscribe", "*", 1]"#);
    gateway.check("PUBLISH +switch-master forged", "0");

    let mut at_old = connect(&cluster, old, SENTINEL_PORT).hello3();
    at_old.send_line("SUBSCRIBE +switch-master");
    assert_eq!(at_old.receive().items()[0].text(), "subscribe");
    assert_eq!(cluster.stop(old), Some(0), "{}", cluster.output());
    let switch = format!(
        "mymaster {} 6380 {} 6380",
        ip(&cluster, old),
        ip(&cluster, master(&cluster))
    );
    assert_eq!(sentinel.receive().items()[3].text(), switch);
    assert_eq!(at_old.receive().items()[2].text(), switch);
}

/// The commands of a Sentinel that would change it. Here they would act on the node or on the
/// cluster.
const REFUSED: &[&str] = &[
    "acl|deluser",
    "acl|load",
    "acl|save",
    "acl|setuser",
    "client|pause",
    "client|unpause",
    "publish",
    "shutdown",
];

fn listed_commands(client: &mut Client) -> BTreeSet<String> {
    client
        .line("COMMAND LIST")
        .items()
        .iter()
        .map(Frame::text)
        .collect()
}

#[test]
fn the_port_answers_as_a_sentinel_of_redis() {
    if !has_redis() {
        return;
    }
    let cluster = start_nodes(1, &[]);
    let host = ip(&cluster, master(&cluster));
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("sentinel.conf");
    let port = reserve_port();
    let monitor = format!(
        "sentinel monitor mymaster {host} {GATEWAY_PORT} 1\nsentinel auth-pass mymaster secret"
    );
    fs::write(&file, format!("port {port}\nbind 127.0.0.1\n{monitor}\n")).expect("a file");
    let _redis = Background::start(
        Command::new("redis-server")
            .arg(&file)
            .arg("--sentinel")
            .stdout(Stdio::null()),
    );
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    wait_until("the Sentinel listens", || Client::connect(address).is_ok());
    let mut theirs = Client::connect(address).expect("a connection");
    let mut ours = connect(&cluster, 0, SENTINEL_PORT);

    let listed = listed_commands(&mut ours);
    let theirs_listed = listed_commands(&mut theirs);
    assert_eq!(
        theirs_listed.difference(&listed).collect::<Vec<_>>(),
        REFUSED
    );
    assert_eq!(
        listed.difference(&theirs_listed).collect::<Vec<_>>(),
        ["quit", "reset"]
    );
    for line in [
        "ROLE",
        "SENTINEL CKQUORUM mymaster",
        "SENTINEL CKQUORUM unknown",
        "SENTINEL PENDING-SCRIPTS",
        "SENTINEL INFO-CACHE unknown",
        "SENTINEL CONFIG GET *-hostnames",
        "SENTINEL IS-MASTER-DOWN-BY-ADDR 192.0.2.1 6380 0 *",
        "SENTINEL IS-MASTER-DOWN-BY-ADDR 192.0.2.1 port 0 *",
        "CLIENT TRACKING ON OPTIN",
        "CLIENT CACHING YES",
        "CLIENT TRACKING OFF",
        "CLIENT GETREDIR",
        "CLIENT GETNAME",
        "CLIENT NO-EVICT ON",
        "CLIENT UNBLOCK 1",
        "ACL WHOAMI",
        "INFO keyspace",
    ] {
        assert_eq!(
            ours.line(line).to_string(),
            theirs.line(line).to_string(),
            "{line}"
        );
    }
    let their_info = theirs.line("INFO").text();
    let info = ours.line("INFO").text();
    let master = format!(
        "master0:name=mymaster,status=ok,address={host}:{GATEWAY_PORT},slaves=0,sentinels=1"
    );
    for line in [
        "redis_mode:sentinel",
        "# Sentinel",
        "sentinel_masters:1",
        "sentinel_tilt:0",
        &master,
    ] {
        assert!(
            info.contains(line) && their_info.contains(line),
            "{line} in\n{info}\n{their_info}"
        );
    }
    assert_eq!(ours.line("SENTINEL MYID").text(), cluster.id(0));
    ours.check(
        "SENTINEL INFO-CACHE mymaster",
        r#"["mymaster", [[0, nil]]]"#,
    );
    for (line, advice) in [
        ("SENTINEL FAILOVER mymaster", "drain"),
        ("SENTINEL SIMULATE-FAILURE CRASH-AFTER-ELECTION", "drain"),
        ("SENTINEL MONITOR other 192.0.2.1 6379 2", "configuration"),
        ("SENTINEL REMOVE mymaster", "configuration"),
        ("SENTINEL RESET *", "configuration"),
        ("SENTINEL SET mymaster quorum 2", "configuration"),
        ("SENTINEL CONFIG SET loglevel debug", "configuration"),
        ("SENTINEL FLUSHCONFIG", "configuration"),
        ("SENTINEL DEBUG", "configuration"),
    ] {
        let reply = ours.line(line);
        assert!(
            reply.is_error() && reply.to_string().contains(advice),
            "{line}: {reply}"
        );
    }
}

#[test]
fn commands_on_clients_need_their_permission_and_stay_on_the_port() {
    let cluster = start_nodes(1, &[]);
    let mut application = cluster.connect(0);
    application.check_all("CLIENT SETNAME application => OK\nACL SETUSER ann on >pw => OK");
    let mut ann = connect(&cluster, 0, SENTINEL_PORT);
    ann.check_all("AUTH ann pw => OK\nCLIENT SETNAME discovery => OK");
    assert!(!ann.line("INFO").is_error());
    for line in [
        "CLIENT LIST",
        "CLIENT KILL TYPE normal",
        "CLIENT NO-EVICT ON",
        "ACL LIST",
    ] {
        assert!(ann.line(line).to_string().starts_with("-NOPERM"), "{line}");
    }
    let mut admin = connect(&cluster, 0, SENTINEL_PORT);
    let listed = admin.line("CLIENT LIST").text();
    assert!(
        listed.contains("name=discovery") && !listed.contains("name=application"),
        "{listed}"
    );
    admin.check("CLIENT KILL TYPE normal", "1");
    assert!(
        admin
            .line("GET k")
            .to_string()
            .starts_with("-ERR unknown command")
    );
    application.check("PING", "PONG");
}

/// All that a client without a password may run, besides the subcommands of SENTINEL.
const ANONYMOUS: &str = "auth client|caching client|getname client|getredir client|help client|id client|info \
    client|reply client|setinfo client|setname client|tracking client|trackinginfo hello info ping psubscribe \
    punsubscribe quit reset role subscribe unsubscribe";

#[test]
fn anonymous_discovery_opens_nothing_else() {
    let cluster = start_nodes(1, &["--sentinel-anonymous-discovery", "yes"]);
    let anonymous =
        |port| Client::connect(SocketAddr::new(ip(&cluster, 0), port)).expect("a connection");
    let mut served = BTreeSet::new();
    for command in families::table()
        .all()
        .iter()
        .filter(|command| command.spec.handler.is_some())
    {
        let mut words: Vec<&str> = command.full_name.split('|').collect();
        words.resize(command.spec.arity.unsigned_abs() as usize, "0");
        let mut client = anonymous(SENTINEL_PORT);
        client.send(&words);
        if !client.receive().to_string().contains("NOAUTH") && words[0] != "sentinel" {
            served.insert(command.full_name.as_str());
        }
    }
    assert_eq!(served, ANONYMOUS.split(' ').collect::<BTreeSet<_>>());
    for port in [cluster.address(0).port(), GATEWAY_PORT] {
        for line in ["PING", "INFO", "HELLO 3", "SUBSCRIBE news"] {
            assert!(
                anonymous(port)
                    .line(line)
                    .to_string()
                    .starts_with("-NOAUTH"),
                "{line} at {port}"
            );
        }
    }

    let mut spy = anonymous(SENTINEL_PORT).hello3();
    spy.check("CLIENT TRACKING ON BCAST", "OK");
    spy.send_line("PSUBSCRIBE *");
    assert_eq!(spy.receive().items()[0].text(), "psubscribe");
    let mut admin = cluster.connect(0);
    admin.check_all(
        "CONFIG SET notify-keyspace-events KEA auth-timeout 1 => OK
        SET private value => OK
        PUBLISH private message => 0",
    );
    // A later connection has met the timeout, so the earlier one is exempt from it.
    assert!(anonymous(GATEWAY_PORT).is_closed_by_server());
    spy.send_line("INFO everything");
    let info = spy.receive().text();
    assert!(
        info.contains("connected_clients:1\r")
            && !info.contains("keyspace")
            && !info.contains("memory"),
        "{info}"
    );

    let is_refused = |client: &mut Client, name: &str| {
        client.send(&["SUBSCRIBE", name]);
        client.receive().to_string().contains("send AUTH first")
    };
    assert!(is_refused(&mut spy, &"x".repeat(3000)));
    assert_eq!(
        (0..100).position(|number| is_refused(&mut spy, &number.to_string())),
        Some(63)
    );
}

#[test]
#[ignore = "nightly"]
fn go_clients_need_only_the_password_of_the_master_with_anonymous_discovery() {
    let Some([_, (_, mut go), _]) = programs() else {
        return;
    };
    let mut cluster = start_nodes(2, &["--sentinel-anonymous-discovery", "yes"]);
    let ports = [0, 1].map(|node| SocketAddr::new(ip(&cluster, node), SENTINEL_PORT));
    let mut load = Load::start(
        "Go",
        go.args(["anonymous-sentinel", &format!("{},{}", ports[0], ports[1])]),
    );
    load.wait_for("filled");
    let address = Client::connect(ports[0])
        .expect("a connection")
        .line("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    let old = usize::from(address.items()[0].text() == ports[1].ip().to_string());
    let mut subscriber = Client::connect(ports[1 - old]).expect("a connection");
    subscriber.check(
        "SUBSCRIBE +switch-master",
        r#"["subscribe", "+switch-master", 1]"#,
    );
    assert_eq!(cluster.stop(old), Some(0), "{}", cluster.output());
    assert!(
        subscriber.receive().items()[2]
            .text()
            .ends_with(&format!(" {} 6380", ports[1 - old].ip()))
    );
    load.finish();
}

#[test]
#[ignore = "nightly"]
fn redis_exporter_reports_the_master_and_the_loss_of_the_quorum() {
    if !tool::is_installed("prometheus-redis-exporter", &["--version"]) {
        return;
    }
    let mut cluster = start(SHORT_TIMEOUT);
    let watched = master(&cluster);
    let page = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    let mut exporter = Command::new("prometheus-redis-exporter");
    exporter.env(
        "REDIS_ADDR",
        format!("redis://{}:{SENTINEL_PORT}", ip(&cluster, watched)),
    );
    exporter
        .env("REDIS_PASSWORD", "secret")
        .args(["--web.listen-address", &page.to_string()]);
    let _exporter = Background::start(exporter.stderr(Stdio::null()));
    let values = |names: [&str; 3]| {
        let metrics = http::get(page, "/metrics")
            .map(|(_, body)| body)
            .unwrap_or_default();
        let value = |name: &str| {
            metrics
                .lines()
                .find(|line| line.starts_with(name))?
                .rsplit(' ')
                .next()?
                .parse()
                .ok()
        };
        let values: [Option<u32>; 3] = names.map(value);
        values
    };
    let names = [
        "redis_up ",
        "redis_sentinel_master_status{",
        "redis_sentinel_master_ok_sentinels{",
    ];
    cluster.wait("the master is up", || {
        values(names) == [Some(1), Some(1), Some(3)]
    });
    let mut sentinel = connect(&cluster, watched, SENTINEL_PORT);
    let quorum = "OK 3 usable Sentinels. Quorum and failover authorization can be reached";
    cluster.wait("the quorum is reachable", || {
        sentinel.line("SENTINEL CKQUORUM mymaster").to_string() == quorum
    });

    for other in [1, 2] {
        cluster.kill((watched + other) % NODES);
    }
    cluster.wait("the master is down", || {
        values(names)[..2] == [Some(1), Some(0)]
    });
    assert!(
        sentinel
            .line("SENTINEL CKQUORUM mymaster")
            .to_string()
            .starts_with("-NOQUORUM")
    );
    let question = format!(
        "SENTINEL IS-MASTER-DOWN-BY-ADDR {} {GATEWAY_PORT} 0 *",
        ip(&cluster, watched)
    );
    sentinel.check(&question, r#"[1, "*", 0]"#);
}
