//! Workers: they sleep while the server is idle, and share its busy connections.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use support::client::{Client, encode};
use support::server::{Server, wait_until};

/// The promise for an idle server.
const WAKE_UPS_PER_SECOND_MAX: f64 = 15.0;
/// Time over which wake-ups are counted.
const WINDOW: Duration = Duration::from_secs(2);
/// Transactions that a busy client has in flight, so that its worker never waits for it.
const IN_FLIGHT: usize = 16;

/// Voluntary context switches of all threads.
fn wake_ups(server: &Server) -> u64 {
    let mut sum = 0;
    for thread in fs::read_dir(format!("/proc/{}/task", server.pid())).expect("a running server") {
        // A thread may have ended since the listing.
        let status =
            fs::read_to_string(thread.expect("a thread").path().join("status")).unwrap_or_default();
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        sum += count.map_or(0, |count| count.trim().parse::<u64>().expect("a number"));
    }
    sum
}

/// Waits until the server keeps its promise for one window. A busy machine only makes timers rarer.
#[track_caller]
fn wait_until_at_rest(server: &Server) {
    wait_until("the server is at rest", || {
        let start = Instant::now();
        let before = wake_ups(server);
        thread::sleep(WINDOW);
        let count = wake_ups(server).checked_sub(before);
        count.is_some_and(|count| {
            count as f64 <= WAKE_UPS_PER_SECOND_MAX * start.elapsed().as_secs_f64()
        })
    });
}

/// The values of a field of each worker.
fn of_workers(client: &mut Client, field: &str) -> Vec<u64> {
    let info = client.line("INFO larder").text();
    let value = |line: &str| {
        line.split([':', ','])
            .find_map(|pair| pair.strip_prefix(field)?.strip_prefix('=')?.parse().ok())
    };
    info.lines()
        .filter(|line| line.starts_with("worker"))
        .filter_map(value)
        .collect()
}

fn worker_of(client: &mut Client) -> usize {
    let before = of_workers(client, "commands");
    let after = of_workers(client, "commands");
    before
        .iter()
        .zip(after)
        .position(|(before, after)| after > *before)
        .expect("INFO was counted")
}

fn moved_connections(client: &mut Client) -> u64 {
    let info = client.line("INFO larder").text();
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix("connections_moved:")?.parse().ok());
    value.expect("a counter")
}

#[test]
fn an_idle_server_hardly_wakes_with_many_threads_keys_and_connections() {
    let server = Server::start(&["--threads", "16", "--timeout", "3600"]);
    let mut clients: Vec<Client> = (0..32).map(|_| server.connect()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.check(&format!("SET key:{number} value EX 3600"), "OK");
    }
    wait_until_at_rest(&server);
}

#[test]
fn keys_expire_and_clients_time_out_while_their_workers_rest() {
    let server =
        Server::start_with_stopped_clock(&["--threads", "4", "--notify-keyspace-events", "Ex"]);
    let mut subscriber = server.connect();
    subscriber.line("SUBSCRIBE __keyevent@0__:expired");
    let mut idle = server.connect();
    let mut active = server.connect();
    // The history waits for the next whole second. A clock that has stopped just before one would
    // keep it busy.
    let microseconds: u64 = active.line("TIME").items()[1]
        .text()
        .parse()
        .expect("a number");
    active.advance_clock(1_000 - microseconds / 1_000);
    let mut set = vec!["MSETEX".to_owned(), "5000".to_owned()];
    set.extend((0..5_000).flat_map(|number| [format!("key:{number}"), "value".to_owned()]));
    set.extend(["EX", "100"].map(str::to_owned));
    assert!(!active.cmd(&set).is_error());
    wait_until_at_rest(&server);
    active.advance_clock(101_000);
    for _ in 0..5_000 {
        assert_eq!(subscriber.receive().items()[0].text(), "message");
    }
    wait_until_at_rest(&server);
    active.check("CONFIG SET timeout 50", "OK");
    assert!(idle.is_closed_by_server());
}

/// A client that keeps its worker busy without using the CPU, and checks each reply.
struct BusyClient {
    client: Client,
    key: String,
    answered: i64,
}

impl BusyClient {
    fn start(mut client: Client, key: &str) -> Self {
        client.check("SELECT 3", "OK");
        client.check("CLIENT TRACKING ON", "OK");
        client.check(&format!("GET tracked:{key}"), "nil");
        let mut busy = Self {
            client,
            key: key.to_owned(),
            answered: 0,
        };
        // A move finds an open transaction.
        busy.client.check("MULTI", "OK");
        for _ in 0..IN_FLIGHT {
            busy.send();
        }
        busy
    }

    fn send(&mut self) {
        let requests: [&[&str]; 4] = [
            &["INCR", &self.key],
            &["EXEC"],
            &["DEBUG", "SLEEP", "0.01"],
            &["MULTI"],
        ];
        self.client.send_raw(&requests.map(encode).concat());
    }

    fn receive(&mut self) {
        self.answered += 1;
        self.client.expect("QUEUED");
        assert_eq!(self.client.reply().items()[0].integer(), self.answered);
        self.client.expect("OK");
        self.client.expect("OK");
    }

    fn advance(&mut self) {
        self.receive();
        self.send();
    }
}

#[test]
fn one_of_two_busy_connections_moves_to_an_idle_worker_and_a_single_one_stays() {
    let server = Server::start(&["--threads", "2"]);
    let mut by_worker = [Vec::new(), Vec::new()];
    while by_worker[0].len() < 2 || by_worker[1].is_empty() {
        let mut client = server.connect().hello3();
        by_worker[worker_of(&mut client)].push(client);
    }
    let mut observer = by_worker[1].pop().expect("a client");
    let mut first = BusyClient::start(by_worker[0].pop().expect("a client"), "first");
    // These take four seconds at least.
    for _ in 0..400 {
        first.advance();
    }
    assert_eq!(moved_connections(&mut observer), 0);

    let second = BusyClient::start(by_worker[0].pop().expect("a client"), "second");
    let mut both = [first, second];
    wait_until("a connection has moved", || {
        for _ in 0..IN_FLIGHT {
            for busy in &mut both {
                busy.advance();
            }
        }
        moved_connections(&mut observer) > 0
    });
    observer.check("SELECT 3", "OK");
    for busy in &mut both {
        for _ in 0..IN_FLIGHT {
            busy.receive();
        }
        busy.client.check("DISCARD", "OK");
        observer.check(
            &format!("GET {}", busy.key),
            &format!("\"{}\"", busy.answered),
        );
        observer.check(&format!("SET tracked:{} value", busy.key), "OK");
        assert_eq!(busy.client.receive().items()[0].text(), "invalidate");
    }
    assert_ne!(
        worker_of(&mut both[0].client),
        worker_of(&mut both[1].client)
    );
    assert_eq!(moved_connections(&mut observer), 1);
    drop((both, by_worker));
    wait_until("only the observer is counted", || {
        of_workers(&mut observer, "connections") == [0, 1]
    });
}
