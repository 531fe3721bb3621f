//! Tests of pub/sub: single rules, and random steps against a simple model.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use proptest::prelude::{Just, ProptestConfig, Strategy, prop_assert_eq, prop_oneof, proptest};

use super::{PubSub, SubscriptionKind, patterns};
use crate::clients::outbox::OUTPUT_UNCOUNTED_BYTES;
use crate::clients::{Client, Clients, NewClient, flag};
use larder_base::clock::UnixTime;
use larder_base::glob;
use larder_base::limits::SHARED_REPLY_MIN;
use larder_base::slot::slot_of;
use larder_config::types::{OutputLimit, OutputLimits};

const NO_LIMITS: OutputLimits = {
    const NONE: OutputLimit = OutputLimit {
        hard_bytes: 0,
        soft_bytes: 0,
        soft_seconds: 0,
    };
    OutputLimits {
        normal: NONE,
        replica: NONE,
        pubsub: NONE,
    }
};

fn clients(count: usize) -> Vec<Arc<Client>> {
    let all = Clients::default();
    let new = || NewClient {
        peer: String::new(),
        local: String::new(),
        unix: false,
        worker: 0,
        descriptor: -1,
        now: UnixTime::ZERO,
    };
    (0..count)
        .filter_map(|_| all.register(new(), count))
        .collect()
}

fn text(client: &Client) -> String {
    let mut bytes = Vec::new();
    client.drain_outbox(|frame| bytes.extend_from_slice(&frame));
    bytes.escape_ascii().to_string()
}

#[test]
fn patterns_share_a_long_payload() {
    let pubsub = PubSub::default();
    let clients = clients(2);
    clients[1].set_protocol(3, drop);
    pubsub.subscribe(SubscriptionKind::Pattern, b"n*", &clients[0]);
    pubsub.subscribe(SubscriptionKind::Pattern, b"*s", &clients[1]);
    let payload = "x".repeat(SHARED_REPLY_MIN);
    pubsub.publish(b"news", payload.as_bytes(), &NO_LIMITS, UnixTime::ZERO);

    let mut frames = Vec::new();
    for client in &clients {
        client.drain_outbox(|frame| frames.push(frame));
    }
    let rest = format!("$4\r\nnews\r\n${}\r\n{payload}\r\n", payload.len());
    let expected = format!(
        "*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n{rest}>4\r\n$8\r\npmessage\r\n$2\r\n*s\r\n{rest}"
    );
    assert!(frames.concat() == expected.as_bytes());
    assert_eq!(frames[1].as_ptr(), frames[3].as_ptr());
}

#[test]
fn each_protocol_and_pattern_has_its_frame() {
    let pubsub = PubSub::default();
    let clients = clients(2);
    clients[1].set_protocol(3, drop);
    for client in &clients {
        assert!(pubsub.subscribe(SubscriptionKind::Channel, b"news", client));
        assert!(pubsub.subscribe(SubscriptionKind::Pattern, b"n*", client));
        assert!(!pubsub.subscribe(SubscriptionKind::Pattern, b"n*", client));
        assert!(client.has(flag::PUBSUB));
    }
    assert_eq!(
        pubsub.publish(b"news", b"hi", &NO_LIMITS, UnixTime::ZERO),
        4
    );
    let frames = |kind: char| {
        format!(
            "{kind}3\\r\\n$7\\r\\nmessage\\r\\n$4\\r\\nnews\\r\\n$2\\r\\nhi\\r\\n{kind}4\\r\\n$8\\r\\npmessage\\r\\n$2\\r\\nn*\
             \\r\\n$4\\r\\nnews\\r\\n$2\\r\\nhi\\r\\n"
        )
    };
    assert_eq!(text(&clients[0]), frames('*'));
    assert_eq!(text(&clients[1]), frames('>'));
    assert!(pubsub.unsubscribe(SubscriptionKind::Channel, b"news", &clients[0]));
    assert!(!pubsub.unsubscribe(SubscriptionKind::Channel, b"news", &clients[0]));
    assert!(clients[0].has(flag::PUBSUB));
    assert!(pubsub.unsubscribe(SubscriptionKind::Pattern, b"n*", &clients[0]));
    assert!(!clients[0].has(flag::PUBSUB));
    assert_eq!(
        pubsub.publish(b"news", b"hi", &NO_LIMITS, UnixTime::ZERO),
        2
    );
    assert_eq!(text(&clients[0]), "");
    let counts = &pubsub.counts;
    let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
    assert_eq!(
        (
            get(&counts.published),
            get(&counts.delivered),
            get(&counts.dropped)
        ),
        (2, 6, 0)
    );
}

#[test]
fn slow_subscribers_are_disconnected() {
    let pubsub = PubSub::default();
    let clients = clients(2);
    let hard_bytes = 1000;
    let pubsub_limit = OutputLimit {
        hard_bytes,
        soft_bytes: 0,
        soft_seconds: 0,
    };
    let limits = OutputLimits {
        pubsub: pubsub_limit,
        ..NO_LIMITS
    };
    for client in &clients {
        pubsub.subscribe(SubscriptionKind::Shard, b"c", client);
    }
    let mut receivers = Vec::new();
    for _ in 0..20 {
        receivers.push(pubsub.publish_shard(b"c", &[b'x'; 1000], &limits, UnixTime::ZERO));
        assert!(clients[0].outbox_bytes() as u64 <= OUTPUT_UNCOUNTED_BYTES + hard_bytes);
        text(&clients[1]);
    }
    assert_eq!((receivers[0], receivers[19]), (2, 1));
    assert!(clients[0].is_killed() && !clients[1].is_killed());
}

#[test]
fn shard_channels_are_found_by_their_slots() {
    let pubsub = PubSub::default();
    let clients = clients(2);
    pubsub.subscribe(SubscriptionKind::Shard, b"{a}1", &clients[0]);
    pubsub.subscribe(SubscriptionKind::Shard, b"{a}1", &clients[1]);
    pubsub.subscribe(SubscriptionKind::Shard, b"{b}2", &clients[1]);
    let found = pubsub.shard_channels(|slot| slot == slot_of(b"{a}"));
    assert_eq!(found.len(), 1);
    assert_eq!((&*found[0].0, found[0].1.len()), (&b"{a}1"[..], 2));
}

#[test]
fn events_are_enabled_while_a_subscription_matches() {
    let is_enabled = Arc::new(AtomicUsize::new(0));
    let state = Arc::clone(&is_enabled);
    let pubsub = PubSub::new(
        Box::new(move |on| state.store(usize::from(on), Ordering::Relaxed)),
        1,
    );
    let clients = clients(2);
    let is_enabled = || is_enabled.load(Ordering::Relaxed) == 1;
    let cases: &[(SubscriptionKind, &[u8], bool)] = &[
        (SubscriptionKind::Channel, b"news", false),
        (SubscriptionKind::Channel, b"__key", false),
        (SubscriptionKind::Channel, b"__keyspace@0__:k", true),
        (SubscriptionKind::Channel, b"__keyevent@3__:set", true),
        (SubscriptionKind::Shard, b"__keyspace@0__:k", false),
        (SubscriptionKind::Pattern, b"*", true),
        (SubscriptionKind::Pattern, b"__key*", true),
        (SubscriptionKind::Pattern, b"__keyevent@*__:expired", true),
        (SubscriptionKind::Pattern, b"_?key", true),
        (SubscriptionKind::Pattern, b"user:*", false),
        (SubscriptionKind::Pattern, b"__key", false),
        (SubscriptionKind::Pattern, b"__keyx*", false),
    ];
    for &(kind, name, matches) in cases {
        pubsub.subscribe(kind, name, &clients[0]);
        pubsub.subscribe(kind, name, &clients[1]);
        assert_eq!(is_enabled(), matches, "{}", name.escape_ascii());
        pubsub.unsubscribe(kind, name, &clients[0]);
        assert_eq!(is_enabled(), matches, "{}", name.escape_ascii());
        pubsub.unsubscribe(kind, name, &clients[1]);
        assert!(!is_enabled(), "{}", name.escape_ascii());
    }
    assert!(pubsub.is_empty());
}

#[test]
fn only_matching_patterns_get_a_message() {
    const PATTERNS: usize = 5_000;
    let pubsub = PubSub::default();
    let clients = clients(1);
    let pattern = |number: usize| format!("{}:{number}:*", "x".repeat(number % 7));
    for number in 0..PATTERNS {
        assert!(pubsub.subscribe(
            SubscriptionKind::Pattern,
            pattern(number).as_bytes(),
            &clients[0]
        ));
    }
    assert_eq!(pubsub.len(SubscriptionKind::Pattern), PATTERNS);
    for number in (0..PATTERNS).step_by(97) {
        let channel = format!("{}:{number}:name", "x".repeat(number % 7));
        assert_eq!(
            pubsub.publish(channel.as_bytes(), b"m", &NO_LIMITS, UnixTime::ZERO),
            1
        );
        assert!(text(&clients[0]).contains(&pattern(number)));
    }
    for number in 0..PATTERNS {
        assert!(pubsub.unsubscribe(
            SubscriptionKind::Pattern,
            pattern(number).as_bytes(),
            &clients[0]
        ));
    }
    assert!(pubsub.is_empty() && pubsub.patterns.is_clean());
}

#[test]
fn concurrent_subscriptions_to_one_channel_are_consistent() {
    let pubsub = Arc::new(PubSub::default());
    let threads: Vec<_> = clients(4)
        .into_iter()
        .map(|client| {
            let pubsub = Arc::clone(&pubsub);
            std::thread::spawn(move || {
                for round in 0..500 {
                    let kind = SubscriptionKind::ALL[round % 3];
                    assert!(pubsub.subscribe(kind, b"n", &client));
                    pubsub.publish(b"n", b"m", &NO_LIMITS, UnixTime::ZERO);
                    assert!(pubsub.subscribers(kind, b"n") > 0);
                    assert!(pubsub.unsubscribe(kind, b"n", &client));
                    client.clear_outbox();
                }
                client
            })
        })
        .collect();
    for thread in threads {
        let client = thread.join().expect("no panic");
        assert!(!client.has(flag::PUBSUB));
    }
    assert!(pubsub.is_empty());
}

/// A step of the model test.
#[derive(Clone, Debug)]
enum Step {
    Subscribe(usize, SubscriptionKind, &'static str),
    Unsubscribe(usize, SubscriptionKind, &'static str),
    Publish(&'static str),
    PublishShard(&'static str),
}

const CLIENTS: usize = 4;

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let names = || prop_oneof![Just("a"), Just("ab"), Just("abc"), Just("b"), Just("")];
    let patterns = || {
        prop_oneof![
            Just("*"),
            Just("a*"),
            Just("ab?"),
            Just("[ab]*"),
            Just("ab"),
            Just("a\\b"),
            Just("*b")
        ]
    };
    let index = || 0..CLIENTS;
    let topic = move || {
        prop_oneof![
            (Just(SubscriptionKind::Channel), names()),
            (Just(SubscriptionKind::Shard), names()),
            (Just(SubscriptionKind::Pattern), patterns())
        ]
    };
    let step = prop_oneof![
        (index(), topic()).prop_map(|(index, (kind, name))| Step::Subscribe(index, kind, name)),
        (index(), topic()).prop_map(|(index, (kind, name))| Step::Unsubscribe(index, kind, name)),
        names().prop_map(Step::Publish),
        names().prop_map(Step::PublishShard),
    ];
    proptest::collection::vec(step, 1..80)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Counts and deliveries equal those of a simple set of subscriptions.
    #[test]
    fn pubsub_behaves_like_a_set_of_subscriptions(steps in steps()) {
        let pubsub = PubSub::default();
        let clients = clients(CLIENTS);
        let mut model: BTreeSet<(usize, usize, &str)> = BTreeSet::new();
        for step in steps {
            match step {
                Step::Subscribe(index, kind, name) => {
                    let is_new = pubsub.subscribe(kind, name.as_bytes(), &clients[index]);
                    prop_assert_eq!(is_new, model.insert((kind as usize, index, name)));
                }
                Step::Unsubscribe(index, kind, name) => {
                    let was_there = pubsub.unsubscribe(kind, name.as_bytes(), &clients[index]);
                    prop_assert_eq!(was_there, model.remove(&(kind as usize, index, name)));
                }
                Step::Publish(channel) => {
                    let receivers =
                        pubsub.publish(channel.as_bytes(), b"m", &NO_LIMITS, UnixTime::ZERO);
                    let gets = |&&(kind, _, name): &&(usize, usize, &str)| {
                        kind == SubscriptionKind::Channel as usize && name == channel
                            || kind == SubscriptionKind::Pattern as usize
                                && glob::matches(name.as_bytes(), channel.as_bytes(), false)
                    };
                    prop_assert_eq!(receivers, model.iter().filter(gets).count());
                    for (index, client) in clients.iter().enumerate() {
                        let expected = model.iter().filter(gets).filter(|entry| entry.1 == index).count();
                        prop_assert_eq!(client.outbox_len().0, expected);
                    }
                }
                Step::PublishShard(channel) => {
                    let receivers =
                        pubsub.publish_shard(channel.as_bytes(), b"m", &NO_LIMITS, UnixTime::ZERO);
                    let gets = |&&(kind, _, name): &&(usize, usize, &str)| {
                        kind == SubscriptionKind::Shard as usize && name == channel
                    };
                    prop_assert_eq!(receivers, model.iter().filter(gets).count());
                }
            }
            for client in &clients {
                client.clear_outbox();
            }
            for kind in SubscriptionKind::ALL {
                let names: BTreeSet<&str> =
                    model.iter().filter(|entry| entry.0 == kind as usize).map(|entry| entry.2).collect();
                prop_assert_eq!(pubsub.len(kind), names.len());
                for (index, client) in clients.iter().enumerate() {
                    let own = model.iter().filter(|entry| entry.0 == kind as usize && entry.1 == index).count();
                    prop_assert_eq!(client.subscriptions[kind as usize].load(Ordering::Relaxed) as usize, own);
                }
            }
        }
    }

    /// `may_match` has no false negatives.
    #[test]
    fn a_matching_pattern_may_match_every_prefix(pattern in "[_ak*?\\[\\]\\\\-]{0,6}", text in "[_ak]{0,6}") {
        if glob::matches(pattern.as_bytes(), text.as_bytes(), false) {
            for end in 0..=text.len() {
                proptest::prop_assert!(patterns::may_match(pattern.as_bytes(), &text.as_bytes()[..end]));
            }
        }
    }
}
