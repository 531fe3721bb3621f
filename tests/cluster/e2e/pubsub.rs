//! Pub/sub in clusters. Every subscriber gets the messages of every publisher in order and at most
//! once. Shard channels follow their slots. The gateway hides both.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use larder::base::slot::slot_of;
use support::client::{Client, encode};
use support::cluster::{Cluster, LINGER};
use support::frame::Frame;

/// Messages of each publisher in a stable cluster.
const MESSAGES: u64 = 3_000;
/// Messages that a publisher sends before it reads replies.
const PIPELINE: u64 = 100;
const BREATH: Duration = Duration::from_millis(10);
const GATEWAY_PORT: u16 = 6380;

/// A string or a number as text.
fn text_of(frame: &Frame) -> String {
    match frame {
        Frame::Integer(number) => number.to_string(),
        Frame::Null => "nil".to_owned(),
        other => other.text(),
    }
}

/// The elements of an array or a push as text.
fn words(frame: &Frame) -> Vec<String> {
    frame.items().iter().map(text_of).collect()
}

/// A client that has subscribed to one channel or pattern.
#[track_caller]
fn subscriber(mut client: Client, resp3: bool, command: &str, name: &str) -> Client {
    if resp3 {
        client = client.hello3();
    }
    subscribe(&mut client, command, name, 1);
    client
}

#[track_caller]
fn subscribe(client: &mut Client, command: &str, name: &str, count: usize) {
    client.send(&[command, name]);
    assert_eq!(
        words(&client.receive()),
        [&command.to_lowercase(), name, &count.to_string()]
    );
}

/// Publishes the numbers below `count`, in pipelines.
fn publish(client: &mut Client, channel: &str, publisher: usize, count: u64) {
    for first in (0..count).step_by(PIPELINE as usize) {
        let mut batch = Vec::new();
        for number in first..count.min(first + PIPELINE) {
            batch.extend(encode(&[
                "PUBLISH",
                channel,
                &format!("{publisher} {number}"),
            ]));
        }
        client.send_raw(&batch);
        for _ in first..count.min(first + PIPELINE) {
            client.reply().integer();
        }
    }
}

#[test]
fn every_subscriber_gets_all_messages_in_order() {
    let cluster = Cluster::start(3, &[]);
    cluster.wait_ok();
    let mut listeners = Vec::new();
    for number in 0..3 {
        listeners.push(subscriber(
            cluster.connect(number),
            false,
            "SUBSCRIBE",
            "news",
        ));
        listeners.push(subscriber(
            cluster.connect(number),
            true,
            "SUBSCRIBE",
            "news",
        ));
        listeners.push(subscriber(
            cluster.connect(number),
            number == 0,
            "PSUBSCRIBE",
            "n?ws",
        ));
    }
    let publishers: Vec<JoinHandle<()>> = (0..3)
        .map(|number| {
            let mut client = cluster.connect(number);
            thread::spawn(move || publish(&mut client, "news", number, MESSAGES))
        })
        .collect();
    for listener in &mut listeners {
        let mut next = [0; 3];
        for _ in 0..3 * MESSAGES {
            let heard = words(&listener.receive());
            let kind = heard[0].as_str();
            let text = heard.last().expect("a message");
            match kind {
                "message" => assert_eq!(heard[1], "news"),
                _ => assert_eq!(
                    (kind, heard[1].as_str(), heard[2].as_str()),
                    ("pmessage", "n?ws", "news")
                ),
            }
            let (publisher, number) = text.split_once(' ').expect("two numbers");
            let next: &mut u64 = &mut next[publisher.parse::<usize>().expect("a publisher")];
            assert_eq!(number, next.to_string());
            *next += 1;
        }
    }
    for publisher in publishers {
        publisher.join().expect("all messages are sent");
    }
    let mut client = cluster.connect(1);
    client.check("PUBLISH news x", "3");
    client.check("PUBLISH unused x", "0");
    client.check("PUBSUB NUMSUB news", "[\"news\", 2]");
    let ids: Vec<String> = (0..3)
        .map(|number| cluster.connect(number).line("CLUSTER MYID").text())
        .collect();
    for number in 0..3 {
        let mut client = cluster.connect(number);
        cluster.wait(
            "links to and from every other node are listed, and nothing waits",
            || {
                let links = client.line("CLUSTER LINKS");
                let of = |direction: &str, id: &String| {
                    let wanted = [
                        ("direction", direction),
                        ("node", id.as_str()),
                        ("send-buffer-used", "0"),
                    ];
                    links.items().iter().map(Frame::pairs).any(|fields| {
                        let has = |name: &str, value: &str| {
                            fields.iter().any(|(field, known)| {
                                field.text() == name && text_of(known) == value
                            })
                        };
                        wanted.iter().all(|(name, value)| has(name, value))
                    })
                };
                let others = ids.iter().filter(|id| **id != ids[number]);
                others.into_iter().all(|id| of("to", id) && of("from", id))
                    && !of("to", &ids[number])
            },
        );
    }
}

/// The owner of a channel's slot, according to node `number`.
fn owner(cluster: &Cluster, number: usize, channel: &str) -> SocketAddr {
    match cluster.connect(number).cmd(&["SPUBLISH", channel, ""]) {
        Frame::Error(text) if text.starts_with("MOVED ") => text
            .rsplit(' ')
            .next()
            .and_then(|address| address.parse().ok())
            .expect("an address"),
        Frame::Integer(_) => cluster.address(number),
        other => panic!("{other}"),
    }
}

/// Shard channels in different slots.
fn shard_channels(count: usize) -> Vec<String> {
    let mut slots = HashSet::new();
    let mut names = (0..).map(|number| format!("shard:{number}"));
    (0..count)
        .map(|_| {
            names
                .find(|name| slots.insert(slot_of(name.as_bytes())))
                .expect("more names")
        })
        .collect()
}

/// The shard channels with subscribers on a node.
fn active(cluster: &Cluster, number: usize) -> HashSet<String> {
    words(&cluster.connect(number).line("PUBSUB SHARDCHANNELS"))
        .into_iter()
        .collect()
}

#[test]
#[ignore = "nightly"]
fn shard_channels_belong_to_the_owner_of_their_slot() {
    let cluster = Cluster::start(3, &[]);
    cluster.wait_ok();
    let channels = shard_channels(64);
    let by_node = |number: usize| {
        let mut own = channels
            .iter()
            .filter(|name| owner(&cluster, 0, name) == cluster.address(number));
        own.next().expect("every node has some").clone()
    };
    let [mine, other] = [by_node(0), by_node(1)];
    let moved = format!(
        "-MOVED {} {}",
        slot_of(other.as_bytes()).number(),
        cluster.address(1)
    );
    let mut client = cluster.connect(0);
    for command in ["SSUBSCRIBE", "SUNSUBSCRIBE"] {
        client.check(&format!("{command} {other}"), &moved);
        client.check(
            &format!("{command} {mine} {other}"),
            "-CROSSSLOT Keys in request don't hash to the same slot",
        );
    }
    client.check(&format!("SPUBLISH {other} x"), &moved);
    let hashed = format!("{{{mine}}}");
    client.send(&["SSUBSCRIBE", &format!("a{hashed}"), &format!("b{hashed}")]);
    assert_eq!(
        words(&client.receive()),
        ["ssubscribe", &format!("a{hashed}"), "1"]
    );
    assert_eq!(
        words(&client.receive()),
        ["ssubscribe", &format!("b{hashed}"), "2"]
    );
    let mut listener = subscriber(cluster.connect(0), true, "SSUBSCRIBE", &mine);
    let mut publisher = cluster.connect(0);
    publisher.check(&format!("SPUBLISH {mine} hello"), "1");
    publisher.check(&format!("PUBLISH {mine} other"), "0");
    assert_eq!(words(&listener.receive()), ["smessage", &mine, "hello"]);
    publisher.check(
        &format!("PUBSUB SHARDNUMSUB {mine}"),
        &format!("[\"{mine}\", 1]"),
    );
    for line in ["MULTI", &format!("SPUBLISH {mine} in"), "EXEC"] {
        publisher.line(line);
    }
    assert_eq!(words(&listener.receive()), ["smessage", &mine, "in"]);
    publisher.check("MULTI", "OK");
    publisher.check(&format!("SPUBLISH {other} x"), &moved);
    assert!(publisher.line("EXEC").is_error());
    listener.send(&["SUNSUBSCRIBE"]);
    assert_eq!(words(&listener.receive()), ["sunsubscribe", &mine, "0"]);
}

/// The subset of these channels to which a client is still subscribed.
fn remaining_subscriptions(listener: &mut Client, names: &[String]) -> HashSet<String> {
    let mut left: HashSet<String> = names.iter().cloned().collect();
    for words in push_messages(listener) {
        assert!(left.remove(&words[1]), "{} twice", words[1]);
        assert_eq!(
            (words[0].as_str(), &words[2]),
            ("sunsubscribe", &left.len().to_string())
        );
    }
    left
}

/// The push messages before the reply to PING.
fn push_messages(client: &mut Client) -> Vec<Vec<String>> {
    client.send(&["PING", "end"]);
    let mut all = Vec::new();
    loop {
        match client.receive() {
            Frame::Bulk(text) if text == b"end" => return all,
            Frame::Array(items) if items.first() == Some(&Frame::Bulk(b"pong".to_vec())) => {
                return all;
            }
            frame => all.push(words(&frame)),
        }
    }
}

/// The number of slots of a node, according to node 0.
fn slots_of(cluster: &Cluster, number: usize) -> i64 {
    let address = cluster.address(number).ip().to_string();
    let ranges = cluster.connect(0).line("CLUSTER SLOTS");
    let own = ranges
        .items()
        .iter()
        .filter(|range| range.items()[2].items()[0].text() == address);
    own.map(|range| 1 + range.items()[1].integer() - range.items()[0].integer())
        .sum()
}

#[test]
#[ignore = "nightly"]
fn a_migrated_slot_ends_its_shard_subscriptions() {
    let mut cluster = Cluster::start(2, LINGER);
    cluster.wait_ok();
    let channels = shard_channels(200);
    let first = cluster.address(0);
    let mine: Vec<String> = channels
        .iter()
        .filter(|name| owner(&cluster, 1, name) == first)
        .cloned()
        .collect();
    let mut listeners = [cluster.connect(0), cluster.connect(0).hello3()];
    for listener in &mut listeners {
        for (name, count) in mine.iter().zip(1..) {
            subscribe(listener, "SSUBSCRIBE", name, count);
        }
        subscribe(listener, "SUBSCRIBE", "stays", 1);
    }
    // Other clients subscribe and unsubscribe throughout. In the end, all their subscriptions must
    // be on this node.
    let stop = Arc::new(AtomicBool::new(false));
    let busy: Vec<JoinHandle<HashSet<String>>> = (0..2)
        .map(|number| {
            let client = cluster.connect(0).hello3();
            let mine = mine.clone();
            let stop = Arc::clone(&stop);
            thread::spawn(move || resubscribe_until(client, &mine, number, &stop))
        })
        .collect();
    cluster.join();
    cluster.wait("the new node has its share", || {
        slots_of(&cluster, 2) >= 16384 / 3 && cluster.nodes_agree()
    });
    let kept: HashSet<String> = mine
        .iter()
        .filter(|name| owner(&cluster, 1, name) == first)
        .cloned()
        .collect();
    assert!(
        !kept.is_empty() && kept.len() < mine.len(),
        "some have moved: {}",
        kept.len()
    );
    cluster.wait("the subscribers of the lost slots are notified", || {
        active(&cluster, 0).is_subset(&kept)
    });
    stop.store(true, Ordering::Relaxed);
    let [held, same] = listeners
        .each_mut()
        .map(|listener| remaining_subscriptions(listener, &mine));
    assert_eq!(held, same);
    // On a busy machine a slot may have left and returned.
    assert!(
        held.is_subset(&kept),
        "{held:?} are not all served here, but {kept:?}"
    );
    for busy in busy {
        let held = busy
            .join()
            .expect("a reply is either a confirmation or MOVED");
        assert!(held.is_subset(&kept), "{held:?} are not all served here");
    }
    assert_eq!(active(&cluster, 0), held);
    let gone = mine
        .iter()
        .find(|name| !kept.contains(*name))
        .expect("one has moved");
    let stays = &held.iter().next().expect("one has stayed").clone();
    let mut publisher = cluster.connect(0);
    assert!(
        publisher
            .line(&format!("SPUBLISH {gone} x"))
            .to_string()
            .starts_with("-MOVED ")
    );
    publisher.check(&format!("SPUBLISH {stays} x"), "2");
    cluster.connect(1).check("PUBLISH stays y", "0");
    for listener in &mut listeners {
        assert_eq!(words(&listener.receive()), ["smessage", stays, "x"]);
        assert_eq!(
            words(&listener.receive()),
            ["message", "stays", "y"],
            "it is still subscribed"
        );
        listener.send(&["SSUBSCRIBE", gone]);
        assert!(listener.receive().to_string().starts_with("-MOVED "));
    }
    // A leaving node ends all its shard subscriptions.
    cluster.signal(0, "TERM");
    let [mut listener, _] = listeners;
    let mut left = held;
    while !left.is_empty() {
        let frame = listener.try_receive();
        let words =
            words(&frame.unwrap_or_else(|error| panic!("{error}: {left:?}\n{}", cluster.output())));
        assert_eq!(words[0], "sunsubscribe");
        assert!(left.remove(&words[1]), "{} twice", words[1]);
    }
    assert_eq!(cluster.wait_exit(0), Some(0));
}

/// Subscribes to shard channels and unsubscribes, in turn, until `stop`. Returns the channels left
/// at the end.
fn resubscribe_until(
    mut client: Client,
    names: &[String],
    seed: usize,
    stop: &AtomicBool,
) -> HashSet<String> {
    let mut held = HashSet::new();
    let note = |held: &mut HashSet<String>, words: Vec<String>| match words[0].as_str() {
        "ssubscribe" => drop(held.insert(words[1].clone())),
        "sunsubscribe" => drop(held.remove(&words[1])),
        other => panic!("{other}"),
    };
    let mut turn = seed;
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(BREATH / 10);
        turn += 1;
        let name = &names[turn * 7 % names.len()];
        let command = if turn.is_multiple_of(3) {
            "SUNSUBSCRIBE"
        } else {
            "SSUBSCRIBE"
        };
        client.send(&[command, name]);
        // Notices of ended subscriptions precede the confirmation.
        loop {
            match client.receive() {
                Frame::Error(text) => {
                    assert!(
                        text.starts_with("MOVED ") || text.starts_with("CLUSTERDOWN "),
                        "{text}"
                    );
                    break;
                }
                frame => {
                    let words = words(&frame);
                    let is_own = words[0].eq_ignore_ascii_case(command) && words[1] == *name;
                    note(&mut held, words);
                    if is_own {
                        break;
                    }
                }
            }
        }
    }
    for words in push_messages(&mut client) {
        note(&mut held, words);
    }
    held
}

fn gateway(cluster: &Cluster, number: usize) -> Client {
    let address = SocketAddr::new(cluster.address(number).ip(), GATEWAY_PORT);
    Client::connect(address).unwrap_or_else(|error| panic!("node {number}: {error}"))
}

#[test]
fn subscribers_at_the_gateway_see_one_server() {
    let mut cluster = Cluster::start(3, &["--gateway-port", "6380"]);
    cluster.wait_ok();
    let channels = shard_channels(40);
    let mut listeners: Vec<Client> = (0..3).map(|number| gateway(&cluster, number)).collect();
    listeners[1] = gateway(&cluster, 1).hello3();
    for listener in &mut listeners {
        subscribe(listener, "SUBSCRIBE", "news", 1);
        subscribe(listener, "PSUBSCRIBE", "w*", 2);
        for (name, count) in channels.iter().zip(1..) {
            subscribe(listener, "SSUBSCRIBE", name, count);
        }
    }
    let mut publisher = gateway(&cluster, 0).hello3();
    publisher.check("PUBLISH news a", "3");
    publisher.check("PUBLISH weather b", "3");
    for listener in &mut listeners {
        assert_eq!(words(&listener.receive()), ["message", "news", "a"]);
        assert_eq!(
            words(&listener.receive()),
            ["pmessage", "w*", "weather", "b"]
        );
    }
    publisher.check("PUBSUB CHANNELS", "[\"news\"]");
    publisher.check("PUBSUB NUMSUB news none", "[\"news\", 3, \"none\", 0]");
    publisher.check("PUBSUB NUMPAT", "1");
    assert_eq!(
        publisher.line("PUBSUB SHARDCHANNELS").items().len(),
        channels.len()
    );
    publisher.check(
        &format!("PUBSUB SHARDNUMSUB {}", channels[0]),
        &format!("[\"{}\", 3]", channels[0]),
    );
    shard_messages_reach(&cluster, &mut listeners, &channels, &mut publisher);
    listeners[0].check("GET a", "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context");
    publisher.check("MULTI", "OK");
    assert!(publisher.line("SUBSCRIBE x").is_error());
    publisher.check("DISCARD", "OK");
    // Slots migrate, but no subscription at the gateway ends.
    cluster.join();
    cluster.wait_ok();
    shard_messages_reach(&cluster, &mut listeners, &channels, &mut publisher);
}

/// Publishes to every shard channel, through the gateway and at its owner. All subscribers must get
/// the messages in order.
fn shard_messages_reach(
    cluster: &Cluster,
    listeners: &mut [Client],
    channels: &[String],
    publisher: &mut Client,
) {
    let mut direct = cluster.client();
    for name in channels {
        publisher
            .cmd(&["SPUBLISH", name, "by the gateway"])
            .integer();
        direct.cmd(&["SPUBLISH", name, "at the owner"]).integer();
        for listener in listeners.iter_mut() {
            assert_eq!(
                words(&listener.receive()),
                ["smessage", name, "by the gateway"]
            );
            assert_eq!(
                words(&listener.receive()),
                ["smessage", name, "at the owner"]
            );
        }
    }
}
