//! Applications that cache the rows of a database, and invalidate a row's key after each change
//! (S9).
//!
//! A row is a version number. A load reads it at the miss, and writes it to the cache up to some
//! seconds later. In that time the row may change, and the key's slot may move or fail over. An
//! invalidation is repeated until it is acknowledged. From then on, a read of an earlier version is
//! stale.

use larder::base::rng::Rng;
use larder::base::slot::slot_of;

use crate::clients::{ask, primary};
use crate::faults::Faults;
use crate::host::Host;
use crate::requests::{CoveredRequest, Outcome};
use crate::{FORM_MS, SETTLE_MS, TROUBLE_MS, World, case_of};

const ROWS: usize = 60;
/// One of so many actions changes a row. The others read one.
const CHANGE_ODDS: u64 = 4;
/// Longest load. It outlasts a failover.
const LOAD_MAX_MS: u64 = 6_000;
/// Length of a fill lease. It outlasts every load, so only a revocation or a lost token stops a
/// fill.
const FILL_LEASE_MS: &str = "60000";

/// The commands with which an application reads and fills.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pattern {
    /// GET and SET.
    CacheAside,
    /// GETLEASE, and SET with LEASE.
    FillLeases,
}

#[derive(Default)]
struct Row {
    version: u64,
    /// The latest version whose invalidation was acknowledged.
    invalidated: u64,
    /// The invalidation that is running. The row does not change before its end.
    request: Option<CoveredRequest>,
}

struct Load {
    row: usize,
    version: u64,
    token: Option<String>,
    /// Virtual time of the fill.
    end_ms: u64,
}

/// The database and its applications.
pub struct Applications {
    pattern: Pattern,
    rows: [Row; ROWS],
    loads: Vec<Load>,
    rng: Rng,
    hits: u64,
    refused_fills: u64,
    /// A description of each stale read.
    stale_reads: Vec<String>,
}

fn key(row: usize) -> String {
    format!("row:{row}:")
}

/// The command that invalidates a row. Its tag is the name of its key.
fn invalidation(row: usize) -> Vec<String> {
    let command: &[&str] = case_of(
        row as u64,
        &[&["DEL"], &["PURGE", "PREFIX"], &["PURGE", "TAG"]],
    );
    command
        .iter()
        .map(|word| (*word).to_owned())
        .chain([key(row)])
        .collect()
}

/// The bulk strings of a reply, which have no line breaks.
fn strings(reply: &str) -> Vec<Option<&str>> {
    let mut strings = Vec::new();
    let mut lines = reply.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('$') {
            strings.push(if line == "$-1" { None } else { lines.next() });
        }
    }
    strings
}

impl Applications {
    fn new(seed: u64, pattern: Pattern) -> Self {
        Self {
            pattern,
            rows: std::array::from_fn(|_| Row::default()),
            loads: Vec::new(),
            rng: Rng::seeded(seed ^ 0xCAC4E),
            hits: 0,
            refused_fills: 0,
            stale_reads: Vec::new(),
        }
    }

    /// Continues the invalidations and loads, and reads or changes one row.
    pub fn act(&mut self, hosts: &[Host], now_ms: u64) {
        let first = self.rng.below(hosts.len() as u64) as usize;
        for number in 0..ROWS {
            self.invalidate(hosts, first, number);
        }
        let ended: Vec<Load> = self
            .loads
            .extract_if(.., |load| load.end_ms <= now_ms)
            .collect();
        for load in ended {
            self.fill(hosts, first, &load);
        }
        let number = self.rng.below(ROWS as u64) as usize;
        let row = &mut self.rows[number];
        if self.rng.below(CHANGE_ODDS) != 0 {
            self.read(hosts, first, number, now_ms);
        } else if row.invalidated == row.version {
            row.version += 1;
        }
    }

    fn invalidate(&mut self, hosts: &[Host], first: usize, number: usize) {
        let row = &mut self.rows[number];
        if row.invalidated != row.version && row.request.is_none() {
            let key = key(number);
            let host = primary(hosts, first, &key);
            row.request = host.and_then(|host| {
                CoveredRequest::new(host, slot_of(key.as_bytes()), &invalidation(number))
            });
        }
        match row.request.as_mut().map(|request| request.poll(hosts)) {
            None | Some(Outcome::Pending) => return,
            Some(Outcome::Acknowledged) => row.invalidated = row.version,
            Some(Outcome::Failed) => {}
        }
        row.request = None;
    }

    fn read(&mut self, hosts: &[Host], first: usize, number: usize, now_ms: u64) {
        let key = key(number);
        let words: &[&str] = match self.pattern {
            Pattern::CacheAside => &["GET", &key],
            Pattern::FillLeases => &["GETLEASE", &key, "LEASE", FILL_LEASE_MS],
        };
        let Some((reply, node)) = ask(hosts, first, words) else {
            return;
        };
        let (value, token) = match strings(&reply)[..] {
            [value] => (value, None),
            [_, value, token] => (value, token),
            _ => return,
        };
        let row = &self.rows[number];
        if let Some(version) = value.map(|value| value.parse::<u64>().expect("a version")) {
            self.hits += 1;
            if version < row.invalidated {
                let invalidated = row.invalidated;
                self.stale_reads.push(format!(
                    "{now_ms} ms: {key} is {version} on {node}, not {invalidated}"
                ));
            }
        }
        if token.is_some() || self.pattern == Pattern::CacheAside && value.is_none() {
            // Most loads are short, so that many of them fill the cache.
            let longest_ms = self.rng.below(LOAD_MAX_MS);
            let end_ms = now_ms + self.rng.below(longest_ms);
            self.loads.push(Load {
                row: number,
                version: row.version,
                token: token.map(str::to_owned),
                end_ms,
            });
        }
    }

    /// Writes the result of a load. If no node takes it, the application tries again.
    fn fill(&mut self, hosts: &[Host], first: usize, load: &Load) {
        let key = key(load.row);
        let version = load.version.to_string();
        let mut words = vec!["SET", &key, &version, "TAGS", "1", &key];
        if let Some(token) = &load.token {
            words.extend(["LEASE", token]);
        }
        // A purge cannot find a key that has expired on the primary a moment before it does so on a
        // replica.
        if invalidation(load.row)[0] == "DEL" {
            words.extend(["PX", "500", "STALE", "1"]);
        }
        match ask(hosts, first, &words) {
            Some((reply, _)) => self.refused_fills += u64::from(reply == "$-1\r\n"),
            None => self.loads.push(Load {
                token: load.token.clone(),
                ..*load
            }),
        }
    }
}

/// A new cluster with applications.
fn world_with(seed: u64, pattern: Pattern) -> World {
    let mut world = World::new(seed, false, case_of(seed, &[1, 0, 2]));
    world.is_quiet = true;
    world.settle(FORM_MS);
    world.applications = Some(Applications::new(seed, pattern));
    world
}

/// Nodes crash, freeze and restart, and a new node takes slots.
pub fn fill_leases_keep_stale_values_out_under_random_faults(seed: u64) {
    let mut world = world_with(seed, Pattern::FillLeases);
    let mut faults = Faults::new(seed);
    world.add_host();
    let until_ms = world.now_ms() + TROUBLE_MS;
    while world.now_ms() < until_ms {
        faults.inject(&mut world);
    }
    faults.end(&mut world);
    world.settle(SETTLE_MS);
    world.pass(LOAD_MAX_MS);
    let Applications {
        rows,
        hits,
        refused_fills,
        stale_reads,
        ..
    } = world.applications.take().expect("there are applications");
    assert!(stale_reads.is_empty(), "S9: {stale_reads:#?}");
    assert!(
        hits > 0 && refused_fills > 0,
        "{hits} hits, {refused_fills} refused fills"
    );
    assert!(
        rows.iter().all(|row| row.invalidated > 0),
        "a row was never invalidated"
    );
}

/// The check finds the race of basic cache-aside, which needs no fault.
pub fn basic_cache_aside_serves_stale_values(seed: u64) {
    let mut world = world_with(seed, Pattern::CacheAside);
    world.wait(TROUBLE_MS, "a read is stale", |world| {
        world
            .applications
            .as_ref()
            .is_some_and(|applications| !applications.stale_reads.is_empty())
    });
}
