//! Bounds on the memory that the gateway uses for slow clients and slow nodes.

use super::{connect, key_of, metric, start_measured};
use support::client::encode;
use support::cluster::Cluster;

/// Number of requests, or parts of requests, that the gateway of node 0 sent to other nodes.
fn sent(cluster: &Cluster) -> usize {
    metric(cluster, "larder_gateway_requests_total{where=\"remote\"}")
}

/// A field of node 0's CLIENT LIST for the client with this id.
fn field(cluster: &Cluster, id: i64, name: &str) -> usize {
    let clients = cluster.connect(0).line("CLIENT LIST").text();
    let own = clients
        .lines()
        .find(|line| line.starts_with(&format!("id={id} ")))
        .expect("the client is connected");
    let mut fields = own
        .split(' ')
        .filter_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    fields
        .next()
        .and_then(|value| value.parse().ok())
        .expect("a number")
}

#[test]
fn requests_are_sent_only_while_their_replies_fit_the_limit() {
    const REQUESTS: usize = 250;
    let cluster = start_measured(&[]);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    client.cmd(&["SET", &key, &"x".repeat(1 << 20)]);
    // Teaches the gateway the size of the replies.
    client.cmd(&["GET", &key]);
    let id = client.line("CLIENT ID").integer();
    let before = sent(&cluster);
    client.send_raw(&encode(&["GET", &key]).repeat(REQUESTS));
    cluster.wait("replies wait for the client", || {
        field(&cluster, id, "omem") > 1 << 20
    });
    let asked = sent(&cluster) - before;
    assert!(asked < REQUESTS / 2, "{asked} replies were asked for");
    for _ in 0..REQUESTS {
        assert_eq!(client.reply().text().len(), 1 << 20);
    }
}

#[test]
#[ignore = "nightly"]
fn a_slow_reader_gets_large_replies_that_follow_many_small_ones() {
    const REQUESTS: usize = 500;
    const VALUE_BYTES: usize = 100_000;
    let cluster = start_measured(&["--maxmemory-clients", "16mb"]);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    client.cmd(&["SET", &key, &"x".repeat(VALUE_BYTES)]);
    for _ in 0..60 {
        assert_eq!(client.cmd(&["EXISTS", &key]).integer(), 1);
    }
    let id = client.line("CLIENT ID").integer();
    client.send_raw(&encode(&["GET", &key]).repeat(REQUESTS));
    cluster.wait("replies wait for the client", || {
        field(&cluster, id, "omem") > 1 << 20
    });
    for _ in 0..REQUESTS {
        assert_eq!(client.reply().text().len(), VALUE_BYTES);
    }
}

#[test]
#[ignore = "nightly"]
fn split_requests_respect_the_limit_of_a_slow_node() {
    const REQUESTS: usize = 400;
    const VALUE_BYTES: usize = 30_000;
    let cluster = start_measured(&[]);
    let mut keys = (0..).map(|index| format!("m:{index}"));
    let mut next = || {
        keys.find(|key| super::owner(&cluster, key) == cluster.address(1))
            .expect("a key")
    };
    let first = next();
    let second = next();
    let value = "x".repeat(VALUE_BYTES);
    let mut client = connect(&cluster, 0);
    // Teaches the gateway that replies are small.
    for _ in 0..100 {
        client.check(&format!("SET {first} x"), "OK");
    }
    let id = client.line("CLIENT ID").integer();
    cluster.signal(1, "STOP");
    std::thread::scope(|scope| {
        let wire = encode(&["MSET", &first, &value, &second, &value]).repeat(REQUESTS);
        let sending = scope.spawn(move || {
            client.send_raw(&wire);
            client
        });
        // The query buffer grows only when whole requests wait.
        cluster.wait("requests wait", || {
            field(&cluster, id, "qbuf") > 4 * VALUE_BYTES
        });
        cluster.signal(1, "CONT");
        let mut client = sending.join().expect("the request is sent");
        for _ in 0..REQUESTS {
            client.expect("OK");
        }
    });
}

/// A new link costs a handshake.
#[test]
#[ignore = "nightly"]
fn transactions_reuse_the_link_that_has_watched_keys() {
    let cluster = start_measured(&[]);
    let key = key_of(&cluster, 1);
    let mut owner = cluster.connect(1);
    let mut client = connect(&cluster, 0);
    for _ in 0..5 {
        // A change of the keys that the link has watched before must not fail the next transaction.
        client.check_all(&format!("WATCH {key} => OK\nUNWATCH => OK"));
        owner.check(&format!("SET {key} 1"), "OK");
        client.check_all(&format!(
            "WATCH {{{key}}} => OK\nMULTI => OK\nINCR {key} => QUEUED\nEXEC => [2]"
        ));
    }
    let links = owner.line("CLIENT LIST").text();
    let link = links
        .lines()
        .find(|line| line.contains(" name=larder-gateway "))
        .expect("the link is open");
    let commands = link
        .rsplit_once("tot-cmds=")
        .and_then(|(_, count)| count.parse::<usize>().ok());
    assert!(commands >= Some(5 * 6), "{links}");
}

#[test]
fn replies_that_together_exceed_the_limit_fail_alone() {
    let cluster = start_measured(&["--maxmemory-clients", "8mb"]);
    let mut client = connect(&cluster, 0);
    let keys: Vec<String> = (0..12).map(|number| format!("key:{number}")).collect();
    for key in &keys {
        client.check(&format!("SETRANGE {key} 999999 x"), "1000000");
    }
    let mget = |count: usize| format!("MGET {}", keys[..count].join(" "));
    client.check(
        &mget(12),
        "-ERR the command has run, but its reply exceeds maxmemory-clients",
    );
    assert_eq!(
        client.line(&mget(3)).items().len(),
        3,
        "the failed request holds no memory"
    );
    client.check("SETRANGE large 4999999 x", "5000000");
    client.check(
        "RENAME large other",
        "-ERR The value does not fit into maxmemory-clients, so it cannot be copied to another slot",
    );
    client.check_all(
        "EXISTS large => 1\nEXISTS other => 0\nCLIENT NO-EVICT on => OK\nRENAME large other => OK",
    );
    assert_eq!(client.line(&mget(12)).items().len(), 12);
}

/// The owner has room for the reply, and cannot know that the gateway has none.
/// The reply of 44 MB is between the margin of a node and its bound for one request.
#[test]
fn a_full_gateway_that_may_not_evict_delivers_what_a_pop_has_removed() {
    let flags =
        "--maxmemory 192mb --maxmemory-policy noeviction --cluster-replicas 0 --compression no";
    let cluster = start_measured(&Vec::from_iter(flags.split(' ')));
    let mut client = connect(&cluster, 0);
    let value = "v".repeat(100_000);

    let queue = key_of(&cluster, 1);
    for length in 1..=440 {
        assert_eq!(client.cmd(&["RPUSH", &queue, &value]).integer(), length);
    }

    let tag = key_of(&cluster, 0);
    let mut replies = (0..3_000).map(|number| {
        let key = format!("{{{tag}}}:{number}");
        client.cmd(&["SET", &key, &value]).to_string()
    });
    assert!(replies.any(|reply| reply.starts_with("-OOM ")));

    assert_eq!(client.cmd(&["LPOP", &queue, "440"]).items().len(), 440);
}

/// The eviction of the link would fail the requests of all other clients.
#[test]
#[ignore = "nightly"]
fn a_reply_of_too_many_large_values_fails_alone() {
    let cluster = start_measured(&["--maxmemory-clients", "16mb"]);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    assert_eq!(
        client.cmd(&["SET", &key, &"x".repeat(1 << 20)]).to_string(),
        "OK"
    );
    let reply = client
        .cmd(&[&["MGET"], &[key.as_str(); 100][..]].concat())
        .to_string();
    assert!(
        reply.contains("its reply exceeds maxmemory-clients"),
        "{reply:.200}"
    );
    assert!(
        cluster
            .connect(1)
            .line("INFO stats")
            .text()
            .contains("evicted_clients:0")
    );
}
