//! Clients learn when a slot leaves their node: blocked clients by MOVED, shard subscribers by
//! `sunsubscribe`, caching clients by an invalidation message.

use std::fs;

use larder::base::slot::slot_of;
use support::client::Client;
use support::cluster::Cluster;
use support::frame::Frame;

const POPPING: usize = 240;
const READING: usize = 60;
const LISTENING: usize = 40;
const CACHING: usize = 40;

/// Blocking commands with `@` for the key, used in turn.
const WAITS: [&str; 4] = [
    "BLPOP @ 0",
    "BZPOPMIN @ 0",
    "BLMOVE @ {@}:to LEFT RIGHT 600",
    "BLMPOP 0 1 @ LEFT COUNT 2",
];
const READS: [&str; 2] = [
    "XREAD BLOCK 0 STREAMS @ $",
    "XREADGROUP GROUP g c BLOCK 600000 STREAMS @ >",
];

/// Keys in slots of node 0.
fn names(cluster: &Cluster, count: usize) -> Vec<String> {
    let mut control = cluster.connect(0);
    let names = (0..).map(|number| format!("name:{number}"));
    names
        .filter(|name| !control.cmd(&["EXISTS", name]).is_error())
        .take(count)
        .collect()
}

/// A field of `/proc/PID/status` of a node, in kB.
fn status_kb(cluster: &Cluster, number: usize, field: &str) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{}/status", cluster.pid(number))).unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.and_then(|line| line.trim().strip_suffix(" kB")?.parse().ok())
        .unwrap_or(0)
}

/// Clients, each with its key or channel.
type NamedClients = Vec<(String, Client)>;

/// Clients blocked at node 0 by these commands.
fn block_clients(cluster: &Cluster, names: &[String], lines: &[&str]) -> NamedClients {
    let wait = |(name, line): (&String, &&str)| {
        let mut client = cluster.connect(0);
        client.send_line(&line.replace('@', name));
        (name.clone(), client)
    };
    names.iter().zip(lines.iter().cycle()).map(wait).collect()
}

/// Clients subscribed to a shard channel at node 0.
fn subscribe_clients(cluster: &Cluster, names: &[String]) -> NamedClients {
    let mut listening = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let client = cluster.connect(0);
        let mut client = if number % 2 == 0 {
            client
        } else {
            client.hello3()
        };
        client.send(&["SSUBSCRIBE", name]);
        assert_eq!(client.receive().items()[0].text(), "ssubscribe");
        listening.push((name.clone(), client));
    }
    listening
}

/// Clients that track a key at node 0.
fn track_keys(cluster: &Cluster, names: &[String]) -> NamedClients {
    let mut caching = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let mut client = cluster.connect(0).hello3();
        client.check(&format!("SET {name} v"), "OK");
        let how = if number % 2 == 0 {
            ""
        } else {
            " BCAST PREFIX name:"
        };
        client.check(&format!("CLIENT TRACKING ON{how}"), "OK");
        client.check(&format!("GET {name}"), r#""v""#);
        caching.push((name.clone(), client));
    }
    caching
}

/// Reads until an invalidation of `name`, or of all keys, arrives.
fn wait_for_invalidation(client: &mut Client, name: &str) {
    loop {
        let frame = client.receive();
        let words = frame.items();
        assert_eq!(words[0].text(), "invalidate");
        if words[1] == Frame::Null || words[1].items().iter().any(|told| told.text() == name) {
            return;
        }
    }
}

#[test]
fn blocked_subscribed_and_caching_clients_learn_of_a_lost_slot() {
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let names = names(&cluster, POPPING + READING + LISTENING + CACHING);
    let (popped, rest) = names.split_at(POPPING);
    let (read, rest) = rest.split_at(READING);
    let (heard, cached) = rest.split_at(LISTENING);
    let mut control = cluster.connect(0);
    for name in read {
        control.check(&format!("XGROUP CREATE {name} g $ MKSTREAM"), "OK");
    }
    let mut waiting = block_clients(&cluster, popped, &WAITS);
    waiting.extend(block_clients(&cluster, read, &READS));
    let all_wait = format!("blocked_clients:{}\r\n", waiting.len());
    cluster.wait("all clients are blocked", || {
        control.line("INFO clients").text().contains(&all_wait)
    });
    let mut listening = subscribe_clients(&cluster, heard);
    let mut caching = track_keys(&cluster, cached);

    let before_kb = status_kb(&cluster, 0, "VmRSS");
    let mut operator = cluster.connect(0);
    operator.send_line("CLUSTER DRAIN");
    let owner = cluster.address(1);
    for (name, client) in &mut waiting {
        client.expect(&format!(
            "-MOVED {} {owner}",
            slot_of(name.as_bytes()).number()
        ));
    }
    for (name, client) in &mut listening {
        let frame = client.receive();
        let words: Vec<String> = frame.items().iter().map(Frame::to_string).collect();
        assert_eq!(
            words,
            [
                "\"sunsubscribe\"".to_owned(),
                format!("\"{name}\""),
                "0".to_owned()
            ]
        );
    }
    for (name, client) in &mut caching {
        wait_for_invalidation(client, name);
    }
    operator.expect("OK");
    let held = |field: &str| cluster.info(0, &format!("cluster_stats_migration_pauses{field}"));
    // A pause is counted at its end, by another thread than the one that ends the drain.
    cluster.wait("the pause of the slots is counted", || {
        held("").parse::<u64>().is_ok_and(|times| times > 0)
    });
    println!(
        "{} clients were notified; slots were paused {} times, p99 {} us; the source took {} kB more than before at most",
        waiting.len() + listening.len() + caching.len(),
        held(""),
        held("_p99_us"),
        status_kb(&cluster, 0, "VmHWM").saturating_sub(before_kb)
    );
    follow_redirections(&cluster, &waiting);
}

/// The clients follow the redirection. Each pushed element reaches one of them.
fn follow_redirections(cluster: &Cluster, waiting: &NamedClients) {
    let mut other = cluster.connect(1);
    for ((name, _), line) in waiting.iter().zip(WAITS) {
        let mut client = cluster.connect(1);
        client.send_line(&line.replace('@', name));
        cluster.wait("the client is blocked", || {
            other
                .line("INFO clients")
                .text()
                .contains("blocked_clients:1\r\n")
        });
        let serve = if line.starts_with("BZ") {
            format!("ZADD {name} 1 a")
        } else {
            format!("RPUSH {name} a")
        };
        assert_eq!(other.line(&serve).integer(), 1);
        let reply = client.reply().to_string();
        assert!(
            reply.contains("\"a\"") && !reply.starts_with('-'),
            "{line}: {reply}"
        );
        other.check(&format!("EXISTS {name}"), "0");
    }
}
