//! The demo's application: a shop that reads keys through a gateway, and stores those that it misses.

use std::collections::BTreeSet;
use std::io;
use std::thread;
use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;

use larder_base::rng::Rng;
use larder_client::connection::ServerConnection;
use larder_client::endpoint::ServerTarget;

/// Reads of each kind in one pipeline, and the pause after it. Together they make at most 3,000 reads a second.
const READS_PER_KIND: usize = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// The keys with one prefix.
struct Kind {
    prefix: &'static str,
    keys: u32,
    value_bytes: usize,
    ttl_seconds: &'static str,
}

/// All keys together take less than 50 MB.
const KINDS: [Kind; 3] = [
    Kind { prefix: "page:", keys: 3_000, value_bytes: 4_000, ttl_seconds: "60" },
    Kind { prefix: "product:", keys: 20_000, value_bytes: 800, ttl_seconds: "600" },
    Kind { prefix: "user:", keys: 50_000, value_bytes: 200, ttl_seconds: "300" },
];

/// Starts the thread, which runs until the program ends.
pub(super) fn start(gateways: Vec<ServerTarget>) -> io::Result<()> {
    thread::Builder::new().name("larder-traffic".to_owned()).spawn(move || {
        let mut rng = Rng::from_entropy();
        for gateway in gateways.iter().cycle() {
            // A failure means that this node is down. The demo reports that, and the shop goes on at the next one.
            let _ = use_gateway(gateway, &mut rng);
            thread::sleep(PAUSE);
        }
    })?;
    Ok(())
}

/// Sends requests until the connection fails.
fn use_gateway(gateway: &ServerTarget, rng: &mut Rng) -> anyhow::Result<()> {
    let mut connection = ServerConnection::open(gateway)?;
    connection.call_status(&["CLIENT", "SETNAME", "demo-shop"])?;
    loop {
        for kind in &KINDS {
            let keys: Vec<String> = (0..READS_PER_KIND).map(|_| kind.choose_key(rng)).collect();
            let replies = pipeline(&mut connection, keys.iter().map(|key| vec!["GET", key]))?;
            let value = "x".repeat(kind.value_bytes);
            let misses = keys.iter().zip(replies).filter(|(_, reply)| *reply == OwnedFrame::Null);
            // A second fill of a key would look like a stampede.
            let missed: BTreeSet<&String> = misses.map(|(key, _)| key).collect();
            pipeline(
                &mut connection,
                missed.into_iter().map(|key| vec!["SET", key, &value, "EX", kind.ttl_seconds]),
            )?;
        }
        thread::sleep(PAUSE);
    }
}

impl Kind {
    /// A key by Zipf's law: the key with the number n is read about 1/n times as often as the first.
    fn choose_key(&self, rng: &mut Rng) -> String {
        let share = rng.next_u64() as f64 / u64::MAX as f64;
        format!("{}{}", self.prefix, f64::from(self.keys).powf(share) as u32)
    }
}

/// Sends the commands together, and returns their replies.
fn pipeline<'a>(
    connection: &mut ServerConnection,
    commands: impl Iterator<Item = Vec<&'a str>>,
) -> anyhow::Result<Vec<OwnedFrame>> {
    let commands: Vec<Vec<&str>> = commands.collect();
    connection.send_commands(&commands)?;
    commands.iter().map(|_| connection.reply()).collect()
}
