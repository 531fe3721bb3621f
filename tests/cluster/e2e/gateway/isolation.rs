//! Writes and transactions over several slots are isolated from the clients of all gateways.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use super::{connect, gateway, key_of, start};
use larder::base::rng::Rng;
use support::client::Client;
use support::nightly::is_nightly;
use support::serializable::{History, Request, SETUP};
use support::server::SetOnDrop;

/// The simulation has the same check, with slots that move in each run.
#[test]
fn requests_over_several_slots_are_serializable() {
    const CLIENTS: u64 = 6;
    const REQUESTS: usize = 300;
    let mut cluster = start(&[]);
    connect(&cluster, 0).check(SETUP, "OK");

    let history = Mutex::new(History::default());
    let is_settled = AtomicBool::new(false);
    thread::scope(|scope| {
        let moving = SetOnDrop(&is_settled);
        for seed in 0..CLIENTS {
            let mut client = connect(&cluster, seed as usize % 3);
            let history = &history;
            let is_settled = &is_settled;
            scope.spawn(move || {
                let mut rng = Rng::seeded(seed);
                for _ in
                    (0..).take_while(|at| *at < REQUESTS || !is_settled.load(Ordering::Relaxed))
                {
                    let request = Request::random(|bound| rng.below(bound));
                    client.send_raw((request.lines.join("\r\n") + "\r\n").as_bytes());
                    let mut replies = Vec::from_iter(request.lines.iter().map(|_| client.reply()));
                    let reply = replies.pop().expect("a reply");
                    history.lock().expect("no panic").record(&request, &reply);
                }
            });
        }
        if is_nightly() {
            cluster.join();
            cluster.wait_ok();
        }
        drop(moving);
    });
    history.lock().expect("no panic").check();
}

#[test]
fn a_pause_of_writes_leaves_no_slot_reserved() {
    let cluster = start(&[]);
    let [a, b, c] = [0, 1, 2].map(|number| key_of(&cluster, number));
    let writes = [
        format!("MSET {a} 1 {b} 1 {c} 1"),
        format!("MSET {c} 2 {b} 2 {a} 2"),
        format!("SET {{{b}}}other 1"),
    ];

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _writing = SetOnDrop(&is_over);
        for write in writes.iter().chain(&writes) {
            let mut writer = connect(&cluster, 0);
            let is_over = &is_over;
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    writer.check(write, "OK");
                }
            });
        }

        let mut reader = connect(&cluster, 2);
        let mut read = || reader.cmd(&["MGET", &a, &b, &c]);
        for mut admin in [connect(&cluster, 1), cluster.connect(1), cluster.connect(2)] {
            for _ in 0..10 {
                admin.check("CLIENT PAUSE 600000 WRITE", "OK");
                let values = read();
                assert!(
                    values
                        .items()
                        .iter()
                        .all(|value| *value == values.items()[0]),
                    "{values}"
                );
                assert_eq!(read(), values);
                admin.check("CLIENT UNPAUSE", "OK");
                read();
            }
        }
    });
}

#[test]
fn a_flood_of_conflicting_transactions_starves_nobody() {
    const FLOODERS: usize = 12;
    const ROUNDS: usize = 10;
    let cluster = start(&[]);
    let [a, b, c] = [0, 1, 2].map(|number| key_of(&cluster, number));
    let queue = format!("{{{c}}}queue");
    let transaction = format!("MULTI\r\nINCR {a}\r\nINCR {b}\r\nRPUSH {queue} job\r\nEXEC\r\n");

    let is_over = AtomicBool::new(false);
    let popped = AtomicUsize::new(0);
    thread::scope(|scope| {
        let flooding = SetOnDrop(&is_over);
        for number in 0..FLOODERS {
            let address = gateway(&cluster, number % 3);
            let is_over = &is_over;
            let transaction = &transaction;
            scope.spawn(move || {
                let open = || Client::connect(address).expect("the gateway");
                let mut client = open();
                while !is_over.load(Ordering::Relaxed) {
                    client.send_raw(transaction.as_bytes());
                    for reply in ["OK", "QUEUED", "QUEUED", "QUEUED"] {
                        client.expect(reply);
                    }
                    // Every fourth client leaves in the middle of each transaction.
                    if number % 4 == 0 {
                        client = open();
                    } else {
                        let reply = client.reply();
                        assert_eq!(reply.items()[0], reply.items()[1]);
                    }
                }
            });
        }

        let mut at_port = cluster.connect(0);
        for mut client in [0, 1, 2].map(|number| connect(&cluster, number)) {
            for _ in 0..ROUNDS {
                assert!(!at_port.cmd(&["GET", &a]).is_error());
                assert!(!client.cmd(&["GET", &b]).is_error());
                client.check(
                    &format!("BLPOP {queue} 0"),
                    &format!(r#"["{queue}", "job"]"#),
                );
                popped.fetch_add(1, Ordering::Relaxed);
            }
        }
        drop(flooding);
    });

    let mut client = connect(&cluster, 0);
    client.check_all(&format!(
        "MULTI => OK\nGET {a} => QUEUED\nGET {b} => QUEUED\nLLEN {queue} => QUEUED"
    ));
    let totals = client.line("EXEC");
    let jobs = totals.items()[2].integer() as usize + popped.into_inner();
    for counter in &totals.items()[..2] {
        assert_eq!(counter.text(), jobs.to_string());
    }
}
