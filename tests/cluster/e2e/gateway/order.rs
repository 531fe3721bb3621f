//! Requests of one client for one key take effect in the order sent, even while the slot migrates.

use super::{ONE_WORKER, connect, gateway, key_of, start};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use support::client::{Client, encode};
use support::cluster::LINGER;
use support::frame::Frame;
use support::server::SetOnDrop;

/// Number of concurrent clients, each with its own keys.
const CLIENTS: usize = 4;
/// Keys per client.
const KEYS: usize = 40;
/// Requests in one batch. The next batch is sent before the first is answered.
const BATCH: usize = 600;
/// Digits of the number that every request appends.
const WIDTH: usize = 8;

/// The requests and replies of one client.
#[derive(Default)]
struct ClientHistory {
    sent: usize,
    answered: usize,
    wrong_replies: Vec<String>,
}

fn key(client: usize, request: usize) -> String {
    format!("o:{client}:{}", request % KEYS)
}

/// Appends numbers to its keys until `stop`. One batch is always in flight behind the one being
/// answered.
fn append(address: SocketAddr, number: usize, stop: &AtomicBool) -> ClientHistory {
    let mut client = Client::connect(address).expect("the gateway");
    let mut history = ClientHistory::default();
    loop {
        let goes_on = !stop.load(Ordering::Relaxed);
        if goes_on {
            let batch = history.sent..history.sent + BATCH;
            let wire: Vec<u8> = batch
                .flat_map(|request| {
                    encode(&[
                        "APPEND",
                        &key(number, request),
                        &format!("{request:>WIDTH$}"),
                    ])
                })
                .collect();
            client.send_raw(&wire);
            history.sent += BATCH;
        }
        let until = if goes_on {
            history.sent.saturating_sub(BATCH)
        } else {
            history.sent
        };
        while history.answered < until {
            let expected = (history.answered / KEYS + 1) * WIDTH;
            let reply = client.reply();
            if reply != Frame::Integer(expected as i64) {
                history.wrong_replies.push(format!(
                    "request {}: {reply} for {expected}",
                    history.answered
                ));
            }
            history.answered += 1;
        }
        if !goes_on {
            return history;
        }
    }
}

#[test]
fn requests_for_a_key_take_effect_in_order_while_slots_move() {
    let mut cluster = start(LINGER);
    let address = gateway(&cluster, 0);
    let stop = AtomicBool::new(false);
    let histories: Vec<ClientHistory> = thread::scope(|scope| {
        let running = SetOnDrop(&stop);
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                scope.spawn({
                    let stop = &stop;
                    move || append(address, number, stop)
                })
            })
            .collect();
        for leaves in [2, 3] {
            cluster.join();
            cluster.wait_ok();
            assert_eq!(
                cluster.stop(leaves),
                Some(0),
                "a drained node exits with status 0"
            );
            cluster.wait_ok();
        }
        drop(running);
        clients
            .into_iter()
            .map(|client| client.join().expect("the client makes progress"))
            .collect()
    });
    for (number, history) in histories.iter().enumerate() {
        let wrong_replies = &history.wrong_replies;
        assert!(
            wrong_replies.is_empty(),
            "client {number}: {} of {} replies, such as {:?}",
            wrong_replies.len(),
            history.answered,
            &wrong_replies[..wrong_replies.len().min(5)]
        );
        assert!(
            history.answered > 10 * BATCH,
            "client {number} has heard {} replies only",
            history.answered
        );
        let mut client = Client::connect(address).expect("the gateway");
        for first in 0..KEYS {
            let requests = (first..history.sent).step_by(KEYS);
            let expected: String = requests
                .map(|request| format!("{request:>WIDTH$}"))
                .collect();
            assert_eq!(
                client.cmd(&["GET", &key(number, first)]).text(),
                expected,
                "client {number}, key {first}"
            );
        }
    }
}

/// A RESP2 client would take the message for the expected reply.
#[test]
#[ignore = "nightly"]
fn messages_do_not_arrive_between_a_request_and_its_reply() {
    let cluster = start(ONE_WORKER);
    let key = key_of(&cluster, 1);
    let mut client = connect(&cluster, 0);
    client.check(&format!("SET {key} value"), "OK");
    let mut control = cluster.connect(0);
    cluster.signal(1, "STOP");
    client.send_raw(&[encode(&["GET", &key]), encode(&["SUBSCRIBE", "news"])].concat());
    cluster.wait("it is subscribed", || {
        control.line("PUBLISH news hello").integer() == 1
    });
    // After this reply, the client that the message woke has been served.
    control.check("PING", "PONG");
    cluster.signal(1, "CONT");
    client.expect(r#""value""#);
    client.expect(r#"["subscribe", "news", 1]"#);
    client.expect(r#"["message", "news", "hello"]"#);
}
