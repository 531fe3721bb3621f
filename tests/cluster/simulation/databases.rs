//! Transactions in the databases 1 to 15, sent as a gateway sends them. Each one adds 1 to a
//! counter, a list and a hash whose keys have different hash slots. The three must always be equal,
//! and no acknowledged transaction may be lost, unless the database has started empty (S10). Every
//! second transaction is a script.

use larder::base::slot::SpreadDatabase;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use larder::base::rng::Rng;
use larder::base::slot::Slot;
use larder::cluster_rules::id::NodeId;
use larder::hub::cluster::AdminRequest;
use larder::resp::args::OwnedArgs;

use crate::checks::Seen;
use crate::faults::{Faults, start_all};
use crate::freezes::SCRIPT_MIDDLE;
use crate::host::Host;
use crate::requests::{HeldReply, Outcome};
use crate::{FORM_MS, SETTLE_MS, TROUBLE_MS, World, case_of};

const TRANSACTION: [&[&str]; 5] = [
    &["MULTI"],
    &["INCR", "counter"],
    &["RPUSH", "list", "x"],
    &["HINCRBY", "hash", "field", "1"],
    &["EXEC"],
];
/// Longest time until a healthy cluster acknowledges a transaction.
const REPLY_MS: u64 = 5_000;

/// The client of one database. It sends a transaction when the last one has ended.
pub struct DatabaseClient {
    slot: Slot,
    /// The transaction that waits for the replicas.
    pending: Option<(HeldReply, Count)>,
    last_acknowledged: Count,
    /// Numbers of the transactions that have run, and that were acknowledged.
    executed: u64,
    acknowledged: u64,
    rng: Rng,
}

/// The result of a transaction.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    value: u64,
    /// [`Seen::empty_starts`] of the database at that time.
    empty_starts: u64,
}

impl DatabaseClient {
    /// Sends the next transaction, or waits for the last one.
    pub fn act(&mut self, hosts: &[Host], seen: &Seen) {
        if self.pending.is_none() {
            // A node that believes to be the owner gets requests, too. Any node may place an unused
            // database.
            let host = &hosts[self.rng.below(hosts.len() as u64) as usize];
            self.pending = self.run(host, seen);
        }
        let Some((reply, count)) = &mut self.pending else {
            return;
        };
        match reply.poll(hosts) {
            Outcome::Pending => return,
            Outcome::Acknowledged => {
                self.last_acknowledged = *count;
                self.acknowledged += 1;
            }
            Outcome::Failed => {}
        }
        self.pending = None;
    }

    /// Runs a transaction and checks its result; `None` if the node does not serve the database.
    fn run(&mut self, host: &Host, seen: &Seen) -> Option<(HeldReply, Count)> {
        let hub = Arc::clone(host.node()?.hub());
        let mut session = host.link_session()?;
        let database = SpreadDatabase::default().database_of(self.slot).to_string();
        let script = script();
        let mut requests = vec![vec!["SELECT", database.as_str()]];
        if self.executed.is_multiple_of(2) {
            requests.extend(TRANSACTION.map(<[&str]>::to_vec));
        } else {
            requests.push(vec!["EVAL", &script, "3", "counter", "list", "hash"]);
        }

        let mut reply = String::new();
        for words in &requests {
            reply = host.ask_in(&mut session, &OwnedArgs::from_slices(words))?;
        }
        let results: Vec<&str> = reply.strip_prefix("*3\r\n")?.lines().collect();
        assert!(
            results.iter().all(|result| *result == results[0]),
            "S10: database {database} has {results:?}"
        );
        let value = results[0]
            .trim_start_matches(':')
            .parse()
            .expect("a number");
        let count = Count {
            value,
            empty_starts: seen.empty_starts(self.slot),
        };
        self.executed += 1;
        let last = self.last_acknowledged;
        let is_kept = value > last.value || count.empty_starts > last.empty_starts;
        assert!(
            is_kept && value <= self.executed,
            "S10: database {database} has {count:?} after {last:?}"
        );
        Some((HeldReply::new(hub, &mut session), count))
    }
}

/// A script with the same writes and the same reply as [`TRANSACTION`].
fn script() -> String {
    format!(
        "local counter = redis.call('INCR', KEYS[1]) {SCRIPT_MIDDLE} \
        return {{counter, redis.call('RPUSH', KEYS[2], 'x'), redis.call('HINCRBY', KEYS[3], 'field', 1)}}"
    )
}

fn slot(database: usize) -> Slot {
    SpreadDatabase::default()
        .slot_of_database(database)
        .expect("a database")
}

impl World {
    fn use_database(&mut self, database: usize) {
        self.database_clients.push(DatabaseClient {
            slot: slot(database),
            pending: None,
            last_acknowledged: Count::default(),
            executed: 0,
            acknowledged: 0,
            rng: Rng::seeded(self.rng.next_u64()),
        });
    }

    /// Runs until each database has acknowledged another transaction.
    #[track_caller]
    fn wait_for_transactions(&mut self, longest_ms: u64) {
        let before: Vec<u64> = self
            .database_clients
            .iter()
            .map(|client| client.acknowledged)
            .collect();
        self.wait(
            longest_ms,
            "each database acknowledges a transaction",
            |world| {
                world
                    .database_clients
                    .iter()
                    .zip(&before)
                    .all(|(client, before)| client.acknowledged > *before)
            },
        );
    }

    /// The machine of a database's owner.
    fn home_of(&self, database: usize) -> usize {
        let owner = self
            .seen
            .newest()
            .owner(slot(database).number())
            .expect("an owner")
            .id;
        self.hosts
            .iter()
            .position(|host| host.known_as == Some(owner))
            .expect("a machine")
    }

    /// Asks a node to move a database. The move fails if the node has no quorum, or the target is
    /// down.
    fn move_database(&self, asked: usize, database: usize, to: NodeId) {
        if let Some(node) = self.hosts[asked].node() {
            drop(node.hub().cluster.request(AdminRequest::MoveDatabase {
                slot: slot(database),
                to,
            }));
        }
    }

    /// Asks a random node to take a database.
    pub fn move_database_anywhere(&mut self, database: usize) {
        let number = self.rng.below(self.hosts.len() as u64) as usize;
        if let Some(to) = self.hosts[number].known_as {
            self.move_database(number, database, to);
        }
    }

    /// Waits until the cluster is healthy, and checks that the databases have all their
    /// transactions.
    #[track_caller]
    fn assert_databases_kept(&mut self) {
        self.settle(SETTLE_MS);
        self.wait_for_transactions(REPLY_MS);
        for client in &self.database_clients {
            assert_eq!(
                self.seen.empty_starts(client.slot),
                0,
                "{:?} has started empty",
                client.slot
            );
        }
        assert_eq!(self.reported_losses(), 0);
    }

    /// Number of databases whose loss the running nodes have reported.
    fn reported_losses(&self) -> u64 {
        let nodes = self.hosts.iter().filter_map(Host::node);
        nodes
            .map(|node| {
                node.hub()
                    .cluster
                    .counters
                    .databases_lost
                    .load(Ordering::Relaxed)
            })
            .sum()
    }
}

/// The first uses and an operator's moves meet the faults, too.
pub fn databases_keep_their_transactions_under_random_faults(seed: u64) {
    let mut world = World::empty(seed, false);
    let durable: Vec<bool> = (0..world.expect).map(|_| world.rng.below(2) == 0).collect();
    let mut world = world.with_hosts(&durable, case_of(seed, &[1, 2, 1, 0]));
    world.settle(FORM_MS);
    let mut faults = Faults::new(seed);
    let mut unused = vec![15, 2, 7, 1];
    let until_ms = world.now_ms() + TROUBLE_MS;
    while world.now_ms() < until_ms {
        if let Some(database) = unused.pop() {
            world.use_database(database);
        }
        world.move_database_anywhere(1);
        faults.inject(&mut world);
    }
    faults.end(&mut world);
    world.wait_for_transactions(SETTLE_MS);
    world.settle(SETTLE_MS);
    world.wait_for_transactions(REPLY_MS);
}

/// The owner crashes in the step in which it acknowledges the first transaction.
pub fn the_first_write_of_a_database_survives_its_owner(seed: u64) {
    let mut world = World::replicated(seed, &[true; 3], 1);
    world.settle(FORM_MS);
    assert!(world.seen.newest().used_databases().is_empty());
    world.use_database(1);
    world.wait_for_transactions(REPLY_MS);
    let owner = world.home_of(1);
    world.hosts[owner].crash(&mut world.sim);
    world.wait_for_transactions(SETTLE_MS);
    let heir = world.home_of(1);
    start_all(&mut world);
    world.assert_databases_kept();
    assert_eq!(world.home_of(1), heir);
}

/// The owner crashes, and there is no replica.
pub fn the_loss_of_a_database_is_reported(seed: u64) {
    let mut world = World::of(seed, &[true; 3]);
    world.settle(FORM_MS);
    world.use_database(1);
    world.wait_for_transactions(REPLY_MS);
    let owner = world.home_of(1);
    world.hosts[owner].crash(&mut world.sim);
    start_all(&mut world);
    world.wait_for_transactions(SETTLE_MS);
    assert_eq!(
        (
            world.database_clients[0].last_acknowledged.value,
            world.reported_losses()
        ),
        (1, 1)
    );
}

/// Three databases are first used at the same time. They stay at a join and a restart, and move for
/// a drain and a command.
pub fn databases_live_apart_and_move_only_when_they_must(seed: u64) {
    let mut world = World::replicated(seed, &[true; 3], case_of(seed, &[1, 0]));
    world.settle(FORM_MS);
    for database in 1..=3 {
        world.use_database(database);
    }
    world.wait_for_transactions(REPLY_MS);
    let homes = |world: &World| [1, 2, 3].map(|database| world.home_of(database));
    let [first, second, third] = homes(&world);
    assert!(
        first != second && second != third && first != third,
        "{:?}",
        homes(&world)
    );

    let before = world
        .seen
        .newest()
        .database_ranges()
        .iter()
        .map(|range| range.epoch)
        .max();
    world.add_host_with(true);
    world.assert_databases_kept();
    assert_eq!(
        world
            .seen
            .newest()
            .database_ranges()
            .iter()
            .map(|range| range.epoch)
            .max(),
        before
    );

    world.drain(first);
    world.wait_until_left(first);
    world.hosts[first].crash(&mut world.sim);
    world.hosts[first].has_left = true;
    world.assert_databases_kept();
    assert_eq!(homes(&world), [3, second, third]);

    world.move_database(3, 2, world.hosts[third].known_as.expect("a node"));
    world.wait(SETTLE_MS, "the database has moved", |world| {
        world.home_of(2) == third
    });
    for restarting in [&[third][..], &[second, third, 3]] {
        world.assert_databases_kept();
        world.shut_down(restarting);
        start_all(&mut world);
        world.assert_databases_kept();
        assert_eq!(homes(&world), [3, third, third]);
    }
}
