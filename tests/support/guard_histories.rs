//! Random histories of several connections, checked against a model of Redis's strings.
//!
//! The server's clock stands still, and moves only by a step of the history. Each request must get
//! the model's reply at once. Only a GET or MGET may wait, while the history goes on. It must then
//! return values that its keys had in that time.

use std::collections::BTreeMap;
use std::time::Duration;

use larder::base::rng::Rng;

use crate::client::Client;
use crate::server::wait_until;

const CONNECTIONS: usize = 5;
const KEYS: [&str; 3] = ["one", "two", "six"];
const STEPS: usize = 150;
const REPLY_LIMIT: Duration = Duration::from_secs(60);

/// The server under test.
pub struct Target<'a> {
    /// All connections must end at the same process.
    pub connect: &'a dyn Fn() -> Client,
    /// Moves its clock by some ms. `None` for a server whose clock runs: the history then has no
    /// TTL that could end.
    pub advance_clock: Option<&'a dyn Fn(u64)>,
}

#[derive(Default)]
struct ModelKey {
    value: Option<String>,
    ttl_ms: Option<u64>,
    /// Grows with each change that WATCH sees.
    version: u64,
}

impl ModelKey {
    fn read(&self) -> String {
        self.value
            .as_ref()
            .map_or("nil".into(), |value| format!("\"{value}\""))
    }

    fn write(&mut self, value: Option<String>, ttl_ms: Option<u64>) {
        *self = Self {
            value,
            ttl_ms,
            version: self.version + 1,
        };
    }

    /// Runs a command whose second word is this key, and returns the reply of Redis.
    fn run(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let exists = self.value.is_some();
        let whether = |is_true: bool| u8::from(is_true).to_string();
        let before = self.read();
        let ttl_ms = words
            .iter()
            .position(|word| *word == "PX")
            .and_then(|at| words[at + 1].parse().ok());
        match words[..] {
            ["GET", _] => before,
            ["EXISTS", _] => whether(exists),
            ["PTTL", _] => self
                .ttl_ms
                .map_or(if exists { -1 } else { -2 }, |ttl_ms| ttl_ms as i64)
                .to_string(),
            ["SET", .., "NX"] if exists => "nil".into(),
            ["SET", .., "XX"] if !exists => "nil".into(),
            ["SET", _, value, ..] => {
                self.write(Some(value.into()), ttl_ms);
                "OK".into()
            }
            ["SETNX", _, value] => {
                if !exists {
                    self.write(Some(value.into()), None);
                }
                whether(!exists)
            }
            ["DEL" | "GETDEL", _] => {
                if exists {
                    self.write(None, None);
                }
                if words[0] == "DEL" {
                    whether(exists)
                } else {
                    before
                }
            }
            ["GETEX", ..] => {
                if exists {
                    self.write(self.value.clone(), ttl_ms);
                }
                before
            }
            _ => panic!("the model lacks {line}"),
        }
    }
}

/// A read without a reply yet: for each of its keys, the values since its start.
struct OpenRead {
    line: String,
    values: Vec<(String, Vec<String>)>,
}

struct Connection {
    client: Client,
    id: i64,
    open_read: Option<OpenRead>,
    /// A watched key with its version.
    watched: Option<(String, u64)>,
}

struct History<'a> {
    target: &'a Target<'a>,
    rng: Rng,
    keys: BTreeMap<String, ModelKey>,
    connections: Vec<Connection>,
    observer: Client,
    log: Vec<String>,
    waits: usize,
}

/// Runs the history of a seed on keys of its own. Returns the number of reads that have waited.
///
/// # Errors
/// The history up to the first reply that Redis would not give.
pub fn run(target: &Target<'_>, seed: u64) -> Result<usize, String> {
    // GUARD soon stops waiting for random requests, so each history has its own shapes, which
    // digits would not give.
    let prefix: String = seed
        .to_string()
        .bytes()
        .map(|digit| char::from(digit - b'0' + b'g'))
        .collect();
    let mut history = History {
        target,
        rng: Rng::seeded(seed),
        keys: KEYS
            .iter()
            .map(|key| (format!("{prefix}:{key}"), ModelKey::default()))
            .collect(),
        connections: (0..CONNECTIONS).map(|_| connect(target)).collect(),
        observer: (target.connect)(),
        log: Vec::new(),
        waits: 0,
    };
    let steps = (0..STEPS).try_for_each(|_| history.step());
    let result =
        steps.and_then(|()| (0..CONNECTIONS).try_for_each(|number| history.end_read(number)));
    result
        .map(|()| history.waits)
        .map_err(|why| format!("seed {seed}:\n{}\n{why}", history.log.join("\n")))
}

fn connect(target: &Target<'_>) -> Connection {
    let mut client = (target.connect)();
    let id = client.line("CLIENT ID").integer();
    Connection {
        client,
        id,
        open_read: None,
        watched: None,
    }
}

impl History<'_> {
    fn step(&mut self) -> Result<(), String> {
        let number = self.rng.below(CONNECTIONS as u64) as usize;
        let key = self.any_key();
        let choice = self.rng.below(20);
        if choice == 0 {
            self.log.push(format!("{number}: closes"));
            self.connections[number] = connect(self.target);
            return Ok(());
        }
        self.end_read(number)?;
        match choice {
            1..=3 => self.advance_clock(),
            4..=8 => self.begin_read(number, "GET", &[key])?,
            9 => {
                let keys = [key, self.any_key()];
                self.begin_read(number, "MGET", &keys)?;
            }
            10 if self.connections[number].watched.is_none() => {
                self.check(number, &format!("WATCH {key}"), "OK")?;
                self.connections[number].watched = Some((key.clone(), self.keys[&key].version));
            }
            10 | 11 => self.run_transaction(number, key)?,
            _ => {
                let line = self.any_command(&key);
                let expected = self.model(&key).run(&line);
                self.check(number, &line, &expected)?;
            }
        }
        for read in self
            .connections
            .iter_mut()
            .filter_map(|connection| connection.open_read.as_mut())
        {
            for (key, values) in &mut read.values {
                values.push(self.keys[key].read());
            }
        }
        Ok(())
    }

    fn model(&mut self, key: &str) -> &mut ModelKey {
        self.keys.get_mut(key).expect("a key of the history")
    }

    fn any_key(&mut self) -> String {
        self.keys
            .keys()
            .nth(self.rng.below(KEYS.len() as u64) as usize)
            .expect("a key")
            .clone()
    }

    fn any_command(&mut self, key: &str) -> String {
        let value = format!("v{}", self.log.len());
        let has_clock = self.target.advance_clock.is_some();
        let ttl_ms = if has_clock {
            [200, 400, 3_000][self.rng.below(3) as usize]
        } else {
            3_600_000
        };
        match self.rng.below(14) {
            0..=3 => format!("SET {key} {value} PX {ttl_ms}"),
            4 => format!("SET {key} {value} PX {ttl_ms} NX"),
            5 => format!("SET {key} {value} XX"),
            6 => format!("SETNX {key} {value}"),
            7 | 8 => format!("DEL {key}"),
            9 => format!("GETDEL {key}"),
            10 => format!("GETEX {key} PX {ttl_ms}"),
            11 | 12 if has_clock => format!("PTTL {key}"),
            11 => format!("GET {key}"),
            _ => format!("EXISTS {key}"),
        }
    }

    fn advance_clock(&mut self) {
        let Some(advance_clock) = self.target.advance_clock else {
            return;
        };
        let ms = [10, 30, 90, 170, 350][self.rng.below(5) as usize];
        self.log.push(format!("{ms} ms pass"));
        advance_clock(ms);
        for key in self.keys.values_mut() {
            match key.ttl_ms {
                Some(ttl_ms) if ttl_ms <= ms => key.write(None, None),
                ttl_ms => key.ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms - ms),
            }
        }
    }

    /// Sends a request, and a second one that ends any wait.
    fn check(&mut self, number: usize, line: &str, expected: &str) -> Result<(), String> {
        let client = &mut self.connections[number].client;
        client.send_line(line);
        let is_followed = line.starts_with("GET") && expected != "QUEUED";
        if is_followed {
            client.send_line("PING");
        }
        let reply = client.reply().to_string();
        if is_followed {
            client.expect("PONG");
        }
        self.log.push(format!("{number}: {line} => {reply}"));
        if reply == expected {
            Ok(())
        } else {
            Err(format!("Redis replies {expected}"))
        }
    }

    /// Runs a transaction on one key, which is the watched one if there is any.
    fn run_transaction(&mut self, number: usize, key: String) -> Result<(), String> {
        let watched = self.connections[number].watched.take();
        let is_aborted = watched
            .as_ref()
            .is_some_and(|(key, version)| self.keys[key].version != *version);
        let key = watched.map_or(key, |(key, _)| key);
        self.check(number, "MULTI", "OK")?;
        let mut replies = Vec::new();
        for line in [format!("GET {key}"), self.any_command(&key)] {
            self.check(number, &line, "QUEUED")?;
            if !is_aborted {
                replies.push(self.model(&key).run(&line));
            }
        }
        let expected = if is_aborted {
            "nil".into()
        } else {
            format!("[{}]", replies.join(", "))
        };
        self.check(number, "EXEC", &expected)
    }

    /// Sends a read, and goes on when it has its reply or waits.
    fn begin_read(&mut self, number: usize, command: &str, keys: &[String]) -> Result<(), String> {
        let line = format!("{command} {}", keys.join(" "));
        let values = keys
            .iter()
            .map(|key| (key.clone(), vec![self.keys[key].read()]))
            .collect();
        let Connection { client, id, .. } = &mut self.connections[number];
        client.send_line(&line);
        client.limit_reading(Duration::from_millis(1));
        let mut reply = None;
        wait_until("the read is answered or waits", || {
            reply = client.try_receive().ok();
            let is_blocked = |field: &str| {
                field
                    .strip_prefix("flags=")
                    .is_some_and(|flags| flags.contains('b'))
            };
            reply.is_some()
                || self
                    .observer
                    .line(&format!("CLIENT LIST ID {id}"))
                    .text()
                    .split(' ')
                    .any(is_blocked)
        });
        client.limit_reading(REPLY_LIMIT);
        let read = OpenRead { line, values };
        if let Some(reply) = reply {
            return self.check_read(number, &read, &reply.to_string());
        }
        self.log.push(format!("{number}: {} waits", read.line));
        self.connections[number].open_read = Some(read);
        self.waits += 1;
        Ok(())
    }

    /// Takes the reply to a connection's open read. Another request ends the wait, if nothing else
    /// has.
    fn end_read(&mut self, number: usize) -> Result<(), String> {
        let Connection {
            client, open_read, ..
        } = &mut self.connections[number];
        let Some(read) = open_read.take() else {
            return Ok(());
        };
        client.send_line("PING");
        let reply = client.reply().to_string();
        client.expect("PONG");
        self.check_read(number, &read, &reply)
    }

    fn check_read(&mut self, number: usize, read: &OpenRead, reply: &str) -> Result<(), String> {
        self.log.push(format!("{number}: {} => {reply}", read.line));
        let replies: Vec<&str> = reply.trim_matches(['[', ']']).split(", ").collect();
        let is_possible = replies.len() == read.values.len()
            && replies
                .iter()
                .zip(&read.values)
                .all(|(reply, (_, values))| values.iter().any(|value| value == reply));
        if is_possible {
            Ok(())
        } else {
            Err(format!("the keys had the values {:?}", read.values))
        }
    }
}
