//! The demo's application: a shop that warms its cache through a gateway, reads keys, and stores
//! those that it misses.
//!
//! It repeats no request, so each failure counts.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;

use super::records::Records;
use larder_base::clock::{Clock, millis};
use larder_base::lock::Mutex;
use larder_base::rng::Rng;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// Reads of each kind in one pipeline, and the pause after it. Together they make at most 3,000
/// reads a second.
const READS_PER_KIND: usize = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// The keys with one prefix.
struct Kind {
    prefix: &'static str,
    keys: u32,
    value: fn(&mut Records, u32) -> String,
}

/// All values together have about 100 MB, and the nodes keep two copies. They fit only with
/// compression.
const KINDS: [Kind; 3] = [
    Kind {
        prefix: "page:",
        keys: 12_000,
        value: Records::page,
    },
    Kind {
        prefix: "product:",
        keys: 50_000,
        value: Records::product,
    },
    Kind {
        prefix: "user:",
        keys: 40_000,
        value: Records::user,
    },
];
const TTL_SECONDS: &str = "86400";
/// Each of the first rounds stores this part of all keys, apart from the least popular ones.
const WARMING_PARTS: u32 = 80;
const WARMING_ROUNDS: u32 = 64;

/// The requests of some time, as the shop has seen them.
#[derive(Clone, Copy, Default)]
pub(super) struct Outcomes {
    pub requests: u64,
    /// Those with an error, or without a reply.
    pub failed: u64,
    pub longest_wait_ms: u64,
}

impl Outcomes {
    pub(super) fn add(&mut self, other: Self) {
        self.requests += other.requests;
        self.failed += other.failed;
        self.longest_wait_ms = self.longest_wait_ms.max(other.longest_wait_ms);
    }
}

struct Shop {
    rng: Rng,
    records: Records,
    clock: Clock,
    warmed_rounds: u32,
    outcomes: Arc<Mutex<Outcomes>>,
}

/// Starts the thread, which adds to `outcomes` until the program ends.
pub(super) fn start(gateways: Vec<ServerTarget>, outcomes: Arc<Mutex<Outcomes>>) -> io::Result<()> {
    thread::Builder::new()
        .name("larder-traffic".to_owned())
        .spawn(move || {
            let records = Records::new(Rng::from_entropy());
            let mut shop = Shop {
                rng: Rng::from_entropy(),
                records,
                clock: Clock::system(),
                warmed_rounds: 0,
                outcomes,
            };
            for gateway in gateways.iter().cycle() {
                // A failure means that this node is down. The demo reports that, and the shop goes
                // on at the next one.
                let _ = shop.use_gateway(gateway);
                thread::sleep(PAUSE);
            }
        })?;
    Ok(())
}

impl Shop {
    /// Sends requests until the connection fails.
    fn use_gateway(&mut self, gateway: &ServerTarget) -> anyhow::Result<()> {
        let mut connection = ServerConnection::open(gateway)?;
        connection.call_status(&["CLIENT", "SETNAME", "demo-shop"])?;

        loop {
            for kind in &KINDS {
                let numbers: Vec<u32> = (0..READS_PER_KIND)
                    .map(|_| kind.choose(&mut self.rng))
                    .collect();
                let reads: Vec<_> = numbers
                    .iter()
                    .map(|number| vec!["GET".into(), kind.key(*number)])
                    .collect();
                let replies = self.pipeline(&mut connection, &reads)?;

                let misses = numbers
                    .into_iter()
                    .zip(replies)
                    .filter(|(_, reply)| *reply == OwnedFrame::Null);
                // A number may be drawn twice, and a second fill of its key would look like a
                // stampede.
                let mut wanted: BTreeSet<u32> = misses.map(|(number, _)| number).collect();
                if self.warmed_rounds < WARMING_ROUNDS {
                    let part = kind.keys / WARMING_PARTS;
                    wanted.extend(self.warmed_rounds * part..(self.warmed_rounds + 1) * part);
                }

                let mut fills = Vec::new();
                for number in wanted {
                    let value = (kind.value)(&mut self.records, number);
                    fills.push(vec![
                        "SET".into(),
                        kind.key(number),
                        value,
                        "EX".into(),
                        TTL_SECONDS.into(),
                    ]);
                }
                self.pipeline(&mut connection, &fills)?;
            }

            self.warmed_rounds = WARMING_ROUNDS.min(self.warmed_rounds + 1);
            thread::sleep(PAUSE);
        }
    }

    /// Sends the commands together, counts their outcomes, and returns their replies.
    fn pipeline(
        &self,
        connection: &mut ServerConnection,
        commands: &[Vec<String>],
    ) -> anyhow::Result<Vec<OwnedFrame>> {
        let began = self.clock.mono_time();
        let mut replies = Vec::new();
        let mut result = connection.send_commands(commands);
        while result.is_ok() && replies.len() < commands.len() {
            result = connection.reply().map(|reply| replies.push(reply));
        }
        let served = replies
            .iter()
            .filter(|reply| !matches!(reply, OwnedFrame::Error(_)))
            .count();
        self.outcomes.lock().add(Outcomes {
            requests: commands.len() as u64,
            failed: (commands.len() - served) as u64,
            longest_wait_ms: millis(self.clock.mono_time().since(began)),
        });
        result.map(|()| replies)
    }
}

impl Kind {
    /// A key by Zipf's law: the key with the number n is read about 1/n times as often as the
    /// first.
    fn choose(&self, rng: &mut Rng) -> u32 {
        let share = rng.next_u64() as f64 / u64::MAX as f64;
        f64::from(self.keys).powf(share) as u32
    }

    fn key(&self, number: u32) -> String {
        format!("{}{number}", self.prefix)
    }
}
