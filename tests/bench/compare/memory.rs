//! `memory`: bytes per entry in addition to key and value, from the growth of resident memory.
//!
//! Hash tables double, so the cost of an entry depends on the number of keys. An ordinary row
//! therefore has the least and the most over numbers that span more than one doubling. The churn
//! rows overwrite every key ten times with changing sizes first, which shows the fragmentation of
//! the allocator.

use std::{
    io,
    ops::RangeInclusive,
    thread,
    time::{Duration, Instant},
};

use crate::{
    Options,
    client::{Client, FILL_BATCH, Tally},
    random::Random,
    report::{Table, check_goal, progress, title},
    server::Server,
    system::{Kind, System},
    wire::{Expiry, KEY_BYTES},
};

/// The data of one row.
struct Workload {
    /// The name for `--workloads`.
    name: &'static str,
    /// A range of more than one size makes a churn row.
    value_bytes: RangeInclusive<u64>,
    expiry: Expiry,
    /// The most bytes that an entry of Larder may cost beyond key and value.
    goal: f64,
}

const HOUR: Expiry = Expiry::Seconds(3600);
const WORKLOADS: [Workload; 9] = [
    Workload {
        name: "8B",
        value_bytes: 8..=8,
        expiry: Expiry::Never,
        goal: 24.0,
    },
    Workload {
        name: "32B",
        value_bytes: 32..=32,
        expiry: Expiry::Never,
        goal: 24.0,
    },
    Workload {
        name: "100B",
        value_bytes: 100..=100,
        expiry: Expiry::Never,
        goal: 24.0,
    },
    Workload {
        name: "32B-ttl",
        value_bytes: 32..=32,
        expiry: HOUR,
        goal: 30.0,
    },
    Workload {
        name: "100B-ttl",
        value_bytes: 100..=100,
        expiry: HOUR,
        goal: 30.0,
    },
    Workload {
        name: "300B-ttl",
        value_bytes: 300..=300,
        expiry: HOUR,
        goal: 30.0,
    },
    Workload {
        name: "1000B-ttl",
        value_bytes: 1000..=1000,
        expiry: HOUR,
        goal: 32.0,
    },
    Workload {
        name: "churn",
        value_bytes: 8..=100,
        expiry: Expiry::Never,
        goal: 24.0,
    },
    Workload {
        name: "churn-ttl",
        value_bytes: 32..=300,
        expiry: HOUR,
        goal: 30.0,
    },
];
/// An ordinary row measures at every [`COUNT_STEP`] keys within this range.
const COUNTS: RangeInclusive<u64> = 600_000..=1_600_000;
const COUNT_STEP: usize = 100_000;
const QUICK_COUNT_STEP: usize = 500_000;
const CHURN_KEYS: u64 = 1_000_000;
/// SETs per key in a churn row.
const CHURN_ROUNDS: u64 = 10;
/// Time for a server to release unneeded memory.
const SETTLE: Duration = Duration::from_millis(1500);
/// Longest wait for the end of a rehash. An idle Redis spends 1 % of its time on it.
const REHASH_LIMIT: Duration = Duration::from_secs(600);

/// Fills each system with each kind of data and prints a table.
pub fn run(options: &Options) -> io::Result<()> {
    title("Memory: bytes per entry beyond key and value, by resident memory");
    let kinds = [
        Kind::Larder,
        Kind::Redis,
        Kind::Valkey,
        Kind::Memcached,
        Kind::Pogocache,
    ];
    let systems = System::available(&options.chosen(&kinds));
    let mut header = vec!["bytes per key"];
    header.extend(systems.iter().map(|system| system.name));
    let mut table = Table::new(&header);
    let mut goals = Vec::new();
    for workload in &WORKLOADS {
        if !options.workloads.is_empty()
            && !options.workloads.iter().any(|name| name == workload.name)
        {
            continue;
        }
        let mut cells = vec![workload.label()];
        for system in &systems {
            let overheads = workload.measure(system, options.quick)?;
            let least = overheads.iter().copied().fold(f64::INFINITY, f64::min);
            let most = overheads.iter().copied().fold(f64::NEG_INFINITY, f64::max);
            let is_range = least.round() < most.round();
            cells.push(if is_range {
                format!("{least:.0} to {most:.0}")
            } else {
                format!("{most:.0}")
            });
            progress(&format!(
                "{}: {} {overheads:.1?}",
                workload.name, system.name
            ));
            if system.kind == Kind::Larder {
                goals.push((workload, most));
            }
        }
        table.row(cells);
    }
    table.print();
    for (workload, most) in goals {
        check_goal(
            &format!("bytes per key, {}:", workload.label()),
            most,
            workload.goal,
        );
    }
    Ok(())
}

impl Workload {
    fn churns(&self) -> bool {
        self.value_bytes.start() < self.value_bytes.end()
    }

    fn label(&self) -> String {
        let least = self.value_bytes.start();
        let most = self.value_bytes.end();
        let ttl = if self.expiry == Expiry::Never {
            ""
        } else {
            ", with a TTL"
        };
        if self.churns() {
            format!("changing values of {least} to {most} B{ttl}")
        } else {
            format!("{most} B value{ttl}")
        }
    }

    /// The bytes per entry at each number of keys.
    fn measure(&self, system: &System, quick: bool) -> io::Result<Vec<f64>> {
        if self.churns() {
            let entries = if quick { CHURN_KEYS / 10 } else { CHURN_KEYS };
            return Ok(vec![churned(system, self, entries)?]);
        }
        ordinary(
            system,
            self,
            if quick { QUICK_COUNT_STEP } else { COUNT_STEP },
        )
    }
}

fn ordinary(system: &System, workload: &Workload, step: usize) -> io::Result<Vec<f64>> {
    let value = vec![b'v'; *workload.value_bytes.end() as usize];
    let server = Server::start(system, None)?;
    let mut client = Client::connect(&server)?;
    let before = awake(system, &server, &mut client)?;
    let mut overheads = Vec::new();
    let mut filled = 0;
    for entries in COUNTS.step_by(step) {
        client.fill(filled..entries, &value, workload.expiry)?;
        filled = entries;
        let grown = settled(system, &server, &mut client)?.saturating_sub(before);
        overheads.push(grown as f64 / entries as f64 - (KEY_BYTES + value.len()) as f64);
    }
    Ok(overheads)
}

fn churned(system: &System, workload: &Workload, entries: u64) -> io::Result<f64> {
    let sets = entries * CHURN_ROUNDS;
    let sizes = &workload.value_bytes;
    let server = Server::start(system, None)?;
    let mut client = Client::connect(&server)?;
    let before = awake(system, &server, &mut client)?;
    let value = vec![b'v'; *sizes.end() as usize];
    let mut held: Vec<u64> = vec![0; entries as usize];
    let mut random = Random::seeded(entries);
    let mut tally = Tally::default();
    for index in 0..sets {
        // The first pass creates every key, the others meet them in random order.
        let number = if index < entries {
            index
        } else {
            random.below(entries)
        };
        let size = sizes.start() + random.below(sizes.end() - sizes.start() + 1);
        held[number as usize] = size;
        client.set(number, &value[..size as usize], workload.expiry);
        if (index + 1).is_multiple_of(FILL_BATCH) || index + 1 == sets {
            client.flush(|_, answer| tally.count(answer))?;
        }
    }
    if tally.stored != sets {
        return Err(io::Error::other(format!(
            "{} refused SETs: {tally:?}",
            system.name
        )));
    }
    let grown = settled(system, &server, &mut client)?.saturating_sub(before) as f64;
    let payload = held.iter().sum::<u64>() + entries * KEY_BYTES as u64;
    Ok((grown - payload as f64) / entries as f64)
}

/// Resident memory after a batch of GETs, which includes code and connection buffers but no
/// entries.
fn awake(system: &System, server: &Server, client: &mut Client) -> io::Result<u64> {
    for number in 0..FILL_BATCH {
        client.get(number);
    }
    client.flush(|_, _| ())?;
    settled(system, server, client)
}

/// Resident memory without the part that the server is about to release.
fn settled(system: &System, server: &Server, client: &mut Client) -> io::Result<u64> {
    if matches!(system.kind, Kind::Redis | Kind::Valkey) {
        wait_for_rehash(client)?;
        // Their allocator would keep free pages for ten seconds.
        client.ask(&["MEMORY", "PURGE"])?;
    }
    thread::sleep(SETTLE);
    server.probe().resident_bytes()
}

/// Redis and Valkey keep a table's old array until all its keys have moved to the larger one.
fn wait_for_rehash(client: &mut Client) -> io::Result<()> {
    let until = Instant::now() + REHASH_LIMIT;
    while !client
        .ask(&["INFO", "memory"])?
        .text()
        .contains("mem_overhead_db_hashtable_rehashing:0\r")
    {
        if Instant::now() > until {
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the rehash did not end",
            ));
        }
        thread::sleep(SETTLE);
    }
    Ok(())
}
