//! The clients of the long soak: a cache of strings and hashes, a queue, and some keys whose
//! history is checked.

use std::f64::consts::TAU;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use larder::base::rng::Rng;

use crate::partitions::history::{NEVER, Observation};
use crate::partitions::probe::{KEYS, Request};
use support::client::{Client, encode};
use support::documents::{Kind, count, noise};
use support::frame::Frame;

/// Several times as many as fit.
const CACHE_KEYS: u64 = 400_000;
/// The mean length of the part of a value that does not shrink. It drifts by half of that in both
/// directions.
const NOISE_BYTES: f64 = 6_000.0;
const TTLS: [&str; 4] = ["2", "60", "3600", "86400"];
/// The TTLs from this index on are so long that their keys stay until they are evicted.
const FIRST_LONG_TTL: usize = 2;
/// The pages in one round trip of [`fill`].
const FILL_BATCH: usize = 50;
/// A client's rounds follow a schedule, and catch up after a delay. Otherwise the machine's load
/// would decide how many values of each size a period writes, and so how many keys fit.
const ROUND_INTERVAL: Duration = Duration::from_millis(25);

/// Writes through a gateway until `node` evicts. The keys and their mean size are those that the
/// clients leave behind, so that the number of keys is steady from the start.
pub fn fill(gateway: &mut Client, node: &mut Client) {
    let mut rng = Rng::seeded(CACHE_KEYS);
    let numbers: Vec<usize> = (0..CACHE_KEYS as usize)
        .filter(|number| number % TTLS.len() >= FIRST_LONG_TTL)
        .collect();
    for batch in numbers.chunks(FILL_BATCH) {
        let mut requests = Vec::new();
        for &number in batch {
            let length = rng.below((2.0 * NOISE_BYTES) as u64) as usize;
            requests.push(page_request(number, length));
            requests.extend(order_requests(number, length));
        }

        gateway.send_raw(&requests.concat());
        for _ in &requests {
            let reply = gateway.reply();
            assert!(!reply.is_error(), "{reply}");
        }
        if count(node, "evicted_keys") > 0 {
            return;
        }
    }
    panic!("the nodes have room for all keys");
}

fn ttl(number: usize) -> &'static str {
    TTLS[number % TTLS.len()]
}

/// The request that stores a page as a string.
fn page_request(number: usize, noise_length: usize) -> Vec<u8> {
    let value = Kind::Page.value(number) + &noise(number, noise_length);
    encode(&["SET", &Kind::Page.key(number), &value, "EX", ttl(number)])
}

/// The requests that store an order as a hash.
fn order_requests(number: usize, noise_length: usize) -> [Vec<u8>; 2] {
    let key = Kind::Order.key(number);
    let order = Kind::Order.value(number);
    let note = noise(number, noise_length / 4);
    [
        encode(&["HSET", &key, "order", &order, "note", &note]),
        encode(&["EXPIRE", &key, ttl(number)]),
    ]
}

/// What all clients share.
pub struct Application {
    pub began: Instant,
    /// The time after which the sizes repeat.
    pub period: Duration,
    pub is_over: AtomicBool,
    /// The times of the requests since they were last taken.
    pub latencies: Mutex<Vec<Duration>>,
}

/// The client at one node's gateway.
struct Visitor<'a> {
    application: &'a Application,
    node: usize,
    rng: Rng,
    round: u64,
    history: Vec<Observation>,
}

impl Application {
    /// Uses a gateway until the end, and returns the history of this client's own keys. No other
    /// client has these, because with the default settings it could read a write before that is
    /// acknowledged.
    pub fn run(&self, node: usize, gateway: SocketAddr) -> Vec<Observation> {
        let mut visitor = Visitor {
            application: self,
            node,
            rng: Rng::seeded(node as u64),
            round: 0,
            history: Vec::new(),
        };
        let mut connection = None;
        while !self.is_over.load(Ordering::Relaxed) {
            if let Some(mut client) = connection.take().or_else(|| Client::connect(gateway).ok())
                && visitor.visit(&mut client).is_ok()
            {
                connection = Some(client);
                thread::sleep(
                    visitor
                        .scheduled_time()
                        .saturating_sub(self.began.elapsed()),
                );
            } else {
                thread::sleep(ROUND_INTERVAL);
            }
        }
        visitor.history
    }

    /// Sends a request. Those errors that a fault may cause end the connection, and any other one
    /// ends the test.
    fn call(&self, client: &mut Client, request: &[u8]) -> io::Result<Frame> {
        let sent = Instant::now();
        client.try_send_raw(request)?;
        let reply = client.try_receive()?;
        self.latencies
            .lock()
            .expect("no client panicked")
            .push(sent.elapsed());
        let Frame::Error(text) = reply else {
            return Ok(reply);
        };
        assert!(
            text.starts_with("CLUSTERDOWN") || text.starts_with("LOADING"),
            "{text}"
        );
        Err(io::Error::other(text))
    }
}

impl Visitor<'_> {
    /// The time since the start at which the present round should end.
    fn scheduled_time(&self) -> Duration {
        ROUND_INTERVAL * self.round as u32
    }

    fn visit(&mut self, client: &mut Client) -> io::Result<()> {
        self.round += 1;
        self.use_cache(client)?;
        let job = Kind::Order.value(self.round as usize);
        // The queue grows and shrinks by turns.
        let step: &[&str] = if self.round % 1_000 < 480 {
            &["RPUSH", "jobs", &job]
        } else {
            &["LPOP", "jobs"]
        };
        for words in [&["SELECT", "1"], step, &["SELECT", "0"]] {
            self.application.call(client, &encode(words))?;
        }
        self.observe(client, Request::Read)?;
        self.observe(client, Request::Write(self.round))
    }

    fn use_cache(&mut self, client: &mut Client) -> io::Result<()> {
        let application = self.application;
        let phase = self.scheduled_time().div_duration_f64(application.period) * TAU;
        let length = self.rng.below((NOISE_BYTES * (2.0 + phase.cos())) as u64) as usize;
        let most = 1 + self.rng.below(CACHE_KEYS);
        let number = self.rng.below(most) as usize;

        let key = Kind::Page.key(number);
        let page = Kind::Page.value(number);
        match application.call(client, &encode(&["GET", &key]))? {
            Frame::Null => drop(application.call(client, &page_request(number, length))?),
            found => assert!(found.text().starts_with(&page), "{key} has another value"),
        }
        for request in order_requests(number, length) {
            application.call(client, &request)?;
        }
        Ok(())
    }

    fn observe(&mut self, client: &mut Client, request: Request) -> io::Result<()> {
        let now_ns = || self.application.began.elapsed().as_nanos() as u64;
        let key = self.node * KEYS + self.round as usize % KEYS;
        let wrote = request != Request::Read;
        let unanswered = Observation {
            key,
            node: self.node,
            wrote,
            value: Some(self.round),
            sent_ns: now_ns(),
            answered_ns: NEVER,
        };
        let reply = self.application.call(client, &request.encode(key));
        if let Ok(reply) = &reply {
            let value = request.check_reply(reply).expect("a valid reply").flatten();
            self.history.push(Observation {
                value,
                answered_ns: now_ns(),
                ..unanswered
            });
        } else if wrote {
            self.history.push(unanswered);
        }
        reply.map(drop)
    }
}
