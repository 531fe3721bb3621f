//! Clients that time out or leave while a slow command stalls one of two workers.
//!
//! The checks put each connection on a known worker. If a busy machine delays the clients until the
//! slow command has ended, a check shows nothing, and passes.

use super::client::{Client, encode};
use super::frame::Frame;
use super::server::wait_until;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

/// The time after which a client gives up its connection.
pub const TIMEOUT: Duration = Duration::from_millis(150);
/// The length of a slow command that the test cannot end. It covers three attempts of a client.
const STALL: Duration = Duration::from_millis(600);
/// The length of the list that is sorted.
const SORTED_ELEMENTS: usize = 5_000;
/// Requests that reveal a connection's worker. They outnumber all other requests of that moment.
const PROBES: usize = 6;
/// The request that tells the test that a worker has reached the slow command.
const ANNOUNCE: [&str; 3] = ["PUBLISH", "begun", "now"];
/// A script's loop that ends once the channel `ARGV[1]` has a subscriber.
pub const UNTIL_RELEASED: &str = "while redis.call('PUBSUB', 'NUMSUB', ARGV[1])[2] == 0 do end";

/// The connections over which a client sends its writes, one after the other. It gives up each
/// write but the last one.
const ROUTES: [&[Place]; 5] = [
    &[Place::Stalled, Place::Free],
    &[Place::Stalled, Place::New],
    &[Place::Stalled, Place::Free, Place::Stalled],
    &[Place::Free, Place::Stalled],
    &[Place::Free, Place::Free],
];
/// The connections that the routes need on each worker, once for SET and once for DEL.
const POOLED: usize = 10;
/// The stalled worker has so many more connections, so that the other one gets the new ones.
const SURPLUS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SlowCommand {
    /// `DEBUG SLEEP`, which holds its worker and no key.
    Sleep,
    /// A transaction of `SORT`, which holds its worker and the shard of another key.
    Sort,
    /// A script that has written another key. It holds its worker.
    Script,
    /// A script that has written in the slot of the clients. It holds its worker and their keys.
    ScriptOnTheirSlot,
    /// A script that has not written. It holds the clients' keys, but leaves its worker.
    ReadingScriptOnTheirSlot,
}

/// What a client sends in one pipeline with each write that it gives up, and before it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Lead {
    Nothing,
    /// A `GET` of its key.
    Read,
}

/// Where a connection of a client leads.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    /// It is in the client's pool, and leads to the worker that has got the slow command.
    Stalled,
    /// It is in the client's pool, and leads to the other worker.
    Free,
    /// The client opens it during the slow command.
    New,
}

/// A single server, or a gateway with the node that owns the keys. Each has two workers.
pub struct Stage {
    /// Where the clients connect.
    pub entrance: SocketAddr,
    /// Where the slow command runs: the same server, or the gateway port of the owner.
    pub owner: SocketAddr,
    pub database: usize,
    /// The hash tag of the clients' keys.
    pub tag: String,
    /// A key of the owner that has another slot.
    pub other_key: String,
}

impl Stage {
    /// Clients time out behind the slow command, and overwrite or delete their keys over other
    /// connections. Returns a line for each client that reads an older value afterwards.
    pub fn undone_writes(&self, slow: SlowCommand, lead: Lead) -> Vec<String> {
        let mut writers = Vec::new();
        for route in ROUTES {
            for deletes in [false, true] {
                writers.push(Writer {
                    key: format!("{{{}}}:{slow:?}:{lead:?}:{}", self.tag, writers.len()),
                    route,
                    lead,
                    deletes,
                    connection: None,
                });
            }
        }

        let mut reader = self.connect(self.entrance);
        let mut pool = self.pool(self.entrance, POOLED + SURPLUS + 1);
        let stall = self.begin(slow, &mut pool);
        let mut timeout = self.timeout(&mut pool);
        pool.by_worker[1].truncate(POOLED);

        let attempts = ROUTES.map(<[Place]>::len).into_iter().max();
        for attempt in 0..attempts.expect("a route") {
            for writer in &mut writers {
                writer.attempt(attempt, self, &mut pool);
            }
            timeout.pass();
        }
        stall.end();

        for writer in &mut writers {
            writer.await_acknowledgement();
        }
        // A write that was given up may run for as long as the server has its connection.
        for id in pool.taken_ids {
            wait_until("the server has closed the clients' connections", || {
                let line = format!("CLIENT LIST ID {id}");
                reader.line(&line).text().is_empty()
            });
        }

        let faults = writers
            .iter()
            .filter_map(|writer| writer.fault(&mut reader));
        faults
            .map(|fault| {
                format!(
                    "{slow:?} behind {lead:?} in database {}: {fault}",
                    self.database
                )
            })
            .collect()
    }

    /// Clients write behind the slow command and leave at once, in the orderly way and with a
    /// reset. Some of them read first. Panics if a write does not run.
    pub fn assert_leavers_lose_nothing(&self, slow: SlowCommand) {
        let mut reader = self.connect(self.entrance);
        let mut pool = self.pool(self.entrance, 3);
        let stall = self.begin(slow, &mut pool);

        let mut keys = Vec::new();
        for place in [Place::Stalled, Place::Free] {
            for manner in ["FIN", "reset", "GET first"] {
                let key = format!("{{{}}}:{slow:?}:{place:?}:{manner}", self.tag);
                let mut client = pool.take(place);
                if manner == "GET first" {
                    client.send_raw(&encode(&["GET", &key]));
                }
                client.send_raw(&[encode(&["SET", &key, "1"]), encode(&["INCR", &key])].concat());
                if manner == "reset" {
                    client.reset();
                }
                keys.push(key);
            }
        }
        // The server gets the time to notice that the clients have left.
        thread::sleep(TIMEOUT);
        stall.end();

        for key in keys {
            let what = format!("both writes of {key} in database {} run", self.database);
            wait_until(&what, || reader.cmd(&["GET", &key]).to_string() == r#""2""#);
        }
    }

    /// Clients time out behind a script that holds their keys. Each then writes on two further
    /// connections, and leaves those, too. Panics unless all writes run in their order.
    pub fn assert_leavers_keep_their_order(&self, lead: Lead) {
        let mut reader = self.connect(self.entrance);
        let mut pool = self.pool(self.entrance, 13);
        let stall = self.begin(SlowCommand::ReadingScriptOnTheirSlot, &mut pool);
        let mut timeout = self.timeout(&mut pool);

        // The bits of a client's number choose the workers of its three connections.
        let keys = [0, 1, 2, 3, 4, 5, 6, 7].map(|bits| format!("{{{}}}:{lead:?}:{bits}", self.tag));
        for attempt in 0..3 {
            let mut clients = Vec::new();
            for (bits, key) in keys.iter().enumerate() {
                let mut client = pool.take([Place::Stalled, Place::Free][(bits >> attempt) & 1]);
                let mut requests = Vec::new();
                if lead == Lead::Read && attempt == 0 {
                    requests.extend(encode(&["GET", key]));
                }
                requests.extend(encode(&["APPEND", key, &attempt.to_string()]));
                client.send_raw(&requests);
                if attempt == 2 {
                    client.shutdown_write();
                }
                clients.push(client);
            }
            timeout.pass();
        }
        stall.end();

        for key in keys {
            wait_until("all three writes run", || {
                reader.cmd(&["STRLEN", &key]).integer() == 3
            });
            assert_eq!(reader.cmd(&["GET", &key]).text(), "012", "{key}");
        }
    }

    /// At a gateway, this takes one connection of each worker out of the pool.
    fn timeout(&self, pool: &mut Pool) -> Timeout {
        let mut probes = Vec::new();
        // On a single server, the slow command holds up one of these workers.
        if self.entrance != self.owner {
            for pooled in &mut pool.by_worker {
                probes.push(pooled.pop().expect("a connection").client);
            }
        }
        Timeout { probes }
    }

    fn connect(&self, address: SocketAddr) -> Client {
        let mut client = Client::connect(address).expect("a connection");
        client.check(&format!("SELECT {}", self.database), "OK");
        client
    }

    /// At least `per_worker` connections on each worker. Afterwards the workers have equally many,
    /// so the next two connections lead to different ones.
    fn pool(&self, address: SocketAddr, per_worker: usize) -> Pool {
        let mut observer = self.connect(address);
        let mut by_worker = [Vec::new(), Vec::new()];
        while by_worker.iter().any(|clients| clients.len() < per_worker) || !is_even(&mut observer)
        {
            let mut client = self.connect(address);
            let id = client.line("CLIENT ID").integer();
            let worker = worker_that_runs(&mut observer, &mut client, "PING");
            by_worker[worker].push(Pooled { client, id });
        }

        Pool {
            by_worker,
            observer,
            taken_ids: Vec::new(),
        }
    }

    /// Starts the slow command on the owner's worker that runs the writes of [`Place::Stalled`].
    fn begin(&self, slow: SlowCommand, clients: &mut Pool) -> Stall {
        // This pool also evens out the owner's connections. So if a gateway opens its links only
        // now, those of its two workers lead to different workers.
        let mut at_owner = self.pool(self.owner, 2);
        let probe = format!("DEL {{{}}}:probe", self.tag);
        let [stalled, _] = clients
            .by_worker
            .each_mut()
            .map(|pooled| worker_that_runs(&mut at_owner.observer, &mut pooled[0].client, &probe));
        at_owner.by_worker.rotate_left(stalled);

        let mut stall = Stall {
            slow,
            runner: at_owner.take(Place::Stalled),
            control: at_owner.take(Place::Free),
            channel: format!("release:{}", at_owner.taken_ids[0]),
        };
        let requests = self.prepare(&mut stall);

        // INFO could not show the beginning, because it waits for the shard of a SORT.
        let mut listener = at_owner.take(Place::Free);
        listener.line("SUBSCRIBE begun");
        stall.runner.send_raw(&requests);
        listener.receive();
        if slow == SlowCommand::ReadingScriptOnTheirSlot {
            wait_until("the script has left its worker", || {
                let info = stall.control.line("INFO clients").text();
                info.contains("blocked_clients:1\r\n")
            });
        }
        stall
    }

    /// Returns the requests that announce the slow command, and run it.
    fn prepare(&self, stall: &mut Stall) -> Vec<u8> {
        let their_key = format!("{{{}}}:script", self.tag);
        let announced = |request: &[&str]| [encode(&ANNOUNCE), encode(request)].concat();
        let script = |command: &str, key: &str| {
            let text = format!("redis.call('{command}', KEYS[1]) {UNTIL_RELEASED}");
            announced(&["EVAL", &text, "1", key, &stall.channel])
        };

        match stall.slow {
            SlowCommand::Sleep => announced(&["DEBUG", "SLEEP", &STALL.as_secs_f64().to_string()]),
            SlowCommand::Sort => queue_sorts(&mut stall.runner, &self.other_key),
            SlowCommand::Script => script("INCR", &format!("{{{}}}:script", self.other_key)),
            SlowCommand::ScriptOnTheirSlot => script("INCR", &their_key),
            SlowCommand::ReadingScriptOnTheirSlot => script("GET", &their_key),
        }
    }
}

/// Open connections, by their worker. The first worker is the one that is stalled.
struct Pool {
    by_worker: [Vec<Pooled>; 2],
    /// It reads the statistics of the workers.
    observer: Client,
    /// The `CLIENT ID` of each connection that was taken.
    taken_ids: Vec<i64>,
}

struct Pooled {
    client: Client,
    id: i64,
}

impl Pool {
    fn take(&mut self, place: Place) -> Client {
        let worker = usize::from(place != Place::Stalled);
        let pooled = self.by_worker[worker].pop().expect("a connection");
        self.taken_ids.push(pooled.id);
        pooled.client
    }
}

/// The clients' timeout, counted while the workers of their node run.
///
/// No order is promised if the clients' own node stands still for their whole timeout. On a busy
/// machine, a plain sleep would test that case at times.
pub struct Timeout {
    /// One connection to each worker that must have run. Without any, the timeout is a plain sleep.
    pub probes: Vec<Client>,
}

impl Timeout {
    /// Lets the timeout pass. Each worker answers a request before and after it.
    pub fn pass(&mut self) {
        self.await_workers();
        thread::sleep(TIMEOUT);
        self.await_workers();
    }

    fn await_workers(&mut self) {
        for probe in &mut self.probes {
            probe.check("PING", "PONG");
        }
    }
}

/// A slow command that is under way.
struct Stall {
    slow: SlowCommand,
    runner: Client,
    /// A connection on the owner's other worker.
    control: Client,
    /// A subscriber of this channel ends a script.
    channel: String,
}

impl Stall {
    /// Ends a script, and waits for the reply to the slow command.
    fn end(mut self) {
        self.control.cmd(&["SUBSCRIBE", &self.channel]);

        // A transaction has the reply to the announcement within its own.
        if self.slow != SlowCommand::Sort {
            self.runner.reply().integer();
        }
        let reply = self.runner.reply();
        assert!(!reply.is_error(), "{:?}: {reply}", self.slow);
    }
}

/// A client that writes one key several times.
struct Writer {
    key: String,
    route: &'static [Place],
    lead: Lead,
    /// Whether its last write is `DEL`. All others set the number of their attempt.
    deletes: bool,
    connection: Option<Client>,
}

impl Writer {
    /// Closes the connection of the previous write, and sends the next one if there is any.
    fn attempt(&mut self, attempt: usize, stage: &Stage, pool: &mut Pool) {
        let Some(&place) = self.route.get(attempt) else {
            return;
        };
        self.connection = None;

        let mut client = if place == Place::New {
            // The client cannot wait for a reply, because it may have got the stalled worker.
            let mut client = Client::connect(stage.entrance).expect("a connection");
            client.send_line(&format!("SELECT {}", stage.database));
            client
        } else {
            pool.take(place)
        };
        let is_last = attempt == self.route.len() - 1;
        let mut requests = Vec::new();
        if self.lead == Lead::Read && !is_last {
            requests.extend(encode(&["GET", &self.key]));
        }
        if self.deletes && is_last {
            requests.extend(encode(&["DEL", &self.key]));
        } else {
            requests.extend(encode(&["SET", &self.key, &attempt.to_string()]));
        }
        client.send_raw(&requests);
        self.connection = Some(client);
    }

    /// Reads the reply to the last write, and closes its connection.
    fn await_acknowledgement(&mut self) {
        let mut client = self.connection.take().expect("a write was sent");
        if self.route.last() == Some(&Place::New) {
            client.expect("OK");
        }

        let reply = client.reply();
        assert!(!reply.is_error(), "{}: {reply}", self.key);
    }

    /// Describes the key's value, unless it is that of the last write.
    fn fault(&self, reader: &mut Client) -> Option<String> {
        let expected = if self.deletes {
            Frame::Null
        } else {
            Frame::Bulk((self.route.len() - 1).to_string().into())
        };

        let value = reader.cmd(&["GET", &self.key]);
        let route = self.route;
        (value != expected).then(|| format!("{route:?} reads {value} instead of {expected}"))
    }
}

/// The worker of the observer's node that runs a request of the client.
fn worker_that_runs(observer: &mut Client, client: &mut Client, line: &str) -> usize {
    let before = of_workers(observer, "commands=");
    for _ in 0..PROBES {
        let reply = client.line(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }

    let after = of_workers(observer, "commands=");
    usize::from(after[1] - before[1] > after[0] - before[0])
}

fn is_even(observer: &mut Client) -> bool {
    let [first, second] = of_workers(observer, "connections=");
    first == second
}

/// The number that follows `label` in the statistics of each worker.
fn of_workers(client: &mut Client, label: &str) -> [u64; 2] {
    let info = client.line("INFO larder").text();
    let counts: Vec<u64> = info
        .split([':', ','])
        .filter_map(|pair| pair.strip_prefix(label)?.parse().ok())
        .collect();
    counts.try_into().expect("the server has two workers")
}

/// Queues the announcement, and as many SORT as take [`STALL`] with this build. Returns the request
/// that runs them.
fn queue_sorts(client: &mut Client, key: &str) -> Vec<u8> {
    let mut push = vec!["RPUSH".to_owned(), key.to_owned()];
    push.extend((0..SORTED_ELEMENTS).map(|number| number.reverse_bits().to_string()));
    client.cmd(&["DEL", key]);
    client.cmd(&push).integer();

    let sort = ["SORT", key, "ALPHA", "LIMIT", "0", "1"];
    let timings = [(); 5].map(|()| {
        let began = Instant::now();
        client.cmd(&sort);
        began.elapsed()
    });
    let shortest = timings.into_iter().min().expect("a timing");
    let count = STALL.div_duration_f64(shortest).ceil() as usize;

    client.check("MULTI", "OK");
    assert_eq!(client.cmd(&ANNOUNCE).text(), "QUEUED");
    client.send_raw(&encode(&sort).repeat(count));
    for _ in 0..count {
        client.expect("QUEUED");
    }
    encode(&["EXEC"])
}
