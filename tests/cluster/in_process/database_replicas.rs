//! Replicas of the databases 1 to 15, on two nodes with different numbers of hash shards.

use larder::base::slot::SpreadDatabase;
use std::sync::Arc;

use larder::base::clock::BootTime;
use larder::base::slot::Slot;
use larder::cluster_node::node::Node;
use larder::cluster_node::replication::anti_entropy::KeySampler;
use larder::cluster_rules::slot_set::SlotSet;
use larder::store::db::{Db, ExpiryUpdate, NewString};
use larder::store::key::Key;
use larder::store::replication::changeset::ChangesetReader;
use larder::store::replication::digest::SlotChecksum;
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::in_process::replicas::{LIMIT, Pair, eventually, expect_long_pause, run};
use support::embedded::EmbeddedServer;

/// Keys or elements that one command of a test writes.
const BATCH: usize = 1_000;

/// A database with its replica in sync, and a connection to it.
struct Database {
    slot: Slot,
    primary: Arc<Node>,
    replica: Arc<Node>,
    client: EmbeddedServer,
}

impl Database {
    async fn new(pair: &Pair, number: usize) -> Self {
        let slot = SpreadDatabase::default()
            .slot_of_database(number)
            .expect("another database");
        let serves = |node: &Arc<Node>| node.hub().cluster.router.serves(slot);
        eventually("the database has an owner", || {
            pair.nodes[0].hub().cluster.request_placement(slot);
            pair.nodes.iter().any(serves)
        })
        .await;
        let [mut primary, mut replica] = pair.nodes.clone();
        if serves(&replica) {
            std::mem::swap(&mut primary, &mut replica);
        }
        // The commands of a test run on the thread that renews the lease.
        primary
            .hub()
            .cluster
            .router
            .extend_lease(BootTime::from_nanos(u64::MAX - 1));
        let mut client = EmbeddedServer::on(Arc::clone(primary.hub()));
        client.session.db = number;
        let database = Self {
            slot,
            primary,
            replica,
            client,
        };
        eventually("the replica is in sync", || database.is_in_sync()).await;
        database
    }

    fn is_in_sync(&self) -> bool {
        let is_listed = |node: &Arc<Node>| {
            node.ownership()
                .table()
                .in_sync_slots(self.replica.id())
                .contains(self.slot)
        };
        [&self.primary, &self.replica].into_iter().all(is_listed)
            && self
                .primary
                .streams()
                .slots(self.replica.process())
                .contains(self.slot)
    }

    /// Repeats the command while it must wait, as a connection does. On a busy machine, a write may
    /// meet a replica that is late with its acknowledgements.
    async fn send(&mut self, line: &str) {
        let mut reply = None;
        eventually("the command runs", || {
            reply = self.client.try_line(line);
            reply.is_some()
        })
        .await;

        let reply = reply.expect("the command has run");
        assert!(!reply.is_error(), "{line:.40}: {reply}");
    }

    /// Sends a command with these arguments for each of some numbers, which replace `#`.
    async fn send_batch(&mut self, command: &str, args: &str, first: usize) {
        let args: Vec<String> = (first..first + BATCH)
            .map(|number| args.replace('#', &number.to_string()))
            .collect();
        self.send(&format!("{command} {}", args.join(" "))).await;
    }

    /// Waits as the connection does before it sends the replies until now.
    async fn acknowledged(&mut self) {
        let awaited = self
            .client
            .session
            .replicated_writes
            .as_mut()
            .and_then(|writes| writes.take_awaited());
        let mut writes = awaited.expect("the replies wait for the replica").writes;
        eventually("the replica acknowledges the writes", || {
            self.primary.hub().replication.drop_applied(&mut writes);
            writes.is_empty()
        })
        .await;
    }

    fn checksum(&self, node: &Node) -> u64 {
        node.hub().keyspace.with_slot(self.slot, |db, slot| {
            let mut checksum = SlotChecksum::new(slot, 1);
            while !checksum.is_complete() {
                checksum.step(db, 0);
            }
            checksum.sum
        })
    }

    fn is_equal(&self) -> bool {
        self.checksum(&self.primary) == self.checksum(&self.replica)
    }

    /// Waits for the acknowledgement of the writes, and for an equal copy. A stall of the machine
    /// may have cost the replica its place in the in-sync set, and then the acknowledgement comes
    /// first.
    async fn replicated(&mut self) {
        self.acknowledged().await;
        eventually("the replica has the same keys", || {
            self.is_in_sync() && self.is_equal()
        })
        .await;
    }

    fn at_replica<R>(&self, name: &str, with: impl FnOnce(&mut Db, &Key<'_>) -> R) -> R {
        self.replica
            .hub()
            .keyspace
            .with_key(
                SpreadDatabase::default().database_of(self.slot),
                name.as_bytes(),
                with,
            )
            .expect("a copy")
    }

    fn remove_at_replica(&self, name: &str) {
        self.at_replica(name, |db, key| {
            let found = db.peek(key).expect("the replica has the key");
            db.remove(key.hashed, found);
        });
    }

    /// Seals the changes until now, and returns the bytes that the replica receives for them.
    fn seal(&self) -> usize {
        let keyspace = &self.primary.hub().keyspace;
        let mut shard = keyspace.lock(keyspace.shard_map().shard_of(self.slot));
        let mut bytes = 0;
        while let Some(changeset) = shard.seal() {
            let shard_map = keyspace.map_of(SpreadDatabase::default().database_of(self.slot));
            ChangesetReader::new(changeset, None, shard_map).read(Some, |_, record| {
                bytes += record.len();
                true
            });
        }
        bytes
    }
}

/// Runs the nodes in small steps until a condition holds, so that no short state is missed.
async fn step_until(what: &str, mut holds: impl FnMut() -> bool) {
    let stepping = async {
        while !holds() {
            yield_now().await;
        }
    };
    timeout(LIMIT, stepping)
        .await
        .unwrap_or_else(|_| panic!("not within {LIMIT:?}: {what}"));
}

#[test]
fn each_write_waits_for_the_replica_and_reaches_its_database() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 100);
        let mut databases = Vec::new();
        for number in [1, 2, 15] {
            databases.push(Database::new(&pair, number).await);
        }
        let script = "EVAL \"for i = 1, 50 do redis.call('SET', 'key' .. i, '@') end\" 0";
        for write in [
            "SET key0 @",
            "MSET key1 @ key2 @",
            "RPUSH list @",
            "XADD stream * a @",
            script,
        ] {
            for database in &mut databases {
                database
                    .send(
                        &write.replace(
                            '@',
                            &SpreadDatabase::default()
                                .database_of(database.slot)
                                .to_string(),
                        ),
                    )
                    .await;
                database.replicated().await;
            }
        }
        databases[0].send_batch("MSET", "key# v", 0).await;
        databases[0].replicated().await;
        databases[0].send("FLUSHDB").await;
        databases[0].send("SET key0 later").await;
        databases[0].replicated().await;
        assert_eq!(
            databases[0]
                .replica
                .hub()
                .keyspace
                .slot_len(databases[0].slot),
            1
        );
        assert!(databases.iter().all(Database::is_equal));
        pair.wait_until_equal().await;
    });
}

#[test]
fn a_long_queue_is_replicated_by_its_changes_and_repaired_if_it_is_lost() {
    run(async {
        let pair = Pair::new().await;
        let mut database = Database::new(&pair, 1).await;
        for first in (0..100_000).step_by(BATCH) {
            database.send_batch("RPUSH jobs", "job:#", first).await;
            yield_now().await;
        }
        database.replicated().await;
        for write in [
            "RPUSH jobs next",
            "LMOVE jobs active LEFT RIGHT",
            "BLPOP jobs 0",
        ] {
            database.send(write).await;
            let bytes = database.seal();
            assert!((1..20_000).contains(&bytes), "{write}: {bytes} bytes");
        }
        database.replicated().await;
        database.remove_at_replica("jobs");
        database.send("RPUSH jobs last").await;
        database.replicated().await;
    });
}

/// A replica whose copy clients may read can also take over at once.
#[test]
fn a_replica_never_offers_a_part_of_a_long_transaction() {
    const KEYS: usize = 40;
    run(async {
        let pair = Pair::new().await;
        let mut database = Database::new(&pair, 1).await;
        for letter in ["a", "b"] {
            database.send("MULTI").await;
            for number in 0..KEYS {
                // Short values are encoded at once, and long ones in later changesets.
                database
                    .send(&format!(
                        "SET key{number} {}",
                        letter.repeat(1 + number % 2 * 30_000)
                    ))
                    .await;
            }
            database.send("EXEC").await;
            let is_written = |number: &usize| {
                database.at_replica(&format!("key{number}"), |db, key| {
                    let value = db.peek(key).and_then(|found| db.plain_string(found));
                    value.is_some_and(|value| value.starts_with(letter.as_bytes()))
                })
            };
            step_until("the replica has the transaction", || {
                let written = (0..KEYS).filter(is_written).count();
                let is_offered = database
                    .replica
                    .hub()
                    .cluster
                    .router
                    .has_copy(database.slot);
                assert!(
                    written % KEYS == 0 || !is_offered,
                    "{written} of {KEYS} keys"
                );
                written == KEYS
            })
            .await;
        }
    });
}

#[test]
fn a_flush_of_database_0_keeps_the_copies_of_other_databases() {
    run(async {
        let pair = Pair::new().await;
        let Database {
            slot,
            primary,
            replica,
            ..
        } = Database::new(&pair, 1).await;
        let keyspace = &replica.hub().keyspace;
        for shard in keyspace.shard_map().database_shards() {
            keyspace.lock(shard).take_db(0);
        }
        assert_eq!(
            replica
                .ownership()
                .copies_of(primary.id())
                .complete
                .iter()
                .collect::<Vec<_>>(),
            [slot]
        );
    });
}

/// The changes pile up while the primary finds out what the replica has missed.
#[test]
fn a_burst_of_writes_during_a_copy_pauses_no_client() {
    run(async {
        let pair = Pair::new().await;
        let mut database = Database::new(&pair, 1).await;
        for first in (0..5_000).step_by(BATCH) {
            database.send_batch("MSET", "key# old", first).await;
        }
        database.replicated().await;
        let pauses = database.primary.hub().cluster.pause_times().count();
        database.primary.streams().remove_slots(
            database.replica.process(),
            &SlotSet::from_iter([database.slot]),
        );
        step_until("the next copy begins", || {
            let copies = database
                .replica
                .ownership()
                .copies_of(database.primary.id());
            copies
                .replica_slots
                .without(&copies.complete)
                .contains(database.slot)
        })
        .await;
        for first in (3_000..15_000).step_by(BATCH) {
            database.send_batch("MSET", "key# new", first).await;
        }
        database.replicated().await;
        assert_eq!(database.primary.hub().cluster.pause_times().count(), pauses);
        assert!(
            database.replica.hub().keyspace.purge_slot(database.slot, 1),
            "a copy is dropped in one step"
        );
    });
}

/// The list takes little memory, but each element has its cost.
#[test]
fn a_long_list_lengthens_the_pause_of_the_comparison() {
    run(async {
        let pair = Pair::new().await;
        let mut database = Database::new(&pair, 1).await;
        for first in (0..60_000).step_by(BATCH) {
            database.send_batch("RPUSH list", "#", first).await;
        }
        database.replicated().await;

        expect_long_pause(&database.primary).await;
    });
}

#[test]
fn a_diverged_copy_is_found_while_clients_write() {
    run(async {
        let pair = Pair::new().await;
        // The first replica lacks a key, and the second one has a key too many.
        let mut databases = [Database::new(&pair, 1).await, Database::new(&pair, 2).await];
        for database in &mut databases {
            database.send("MSET first v second v").await;
            database.replicated().await;
        }
        databases[0].remove_at_replica("first");
        let surplus = NewString {
            bytes: b"v",
            raw: false,
        };
        databases[1]
            .at_replica("surplus", |db, key| {
                db.set_string(key, None, surplus, ExpiryUpdate::Clear, 0)
            })
            .expect("room");
        let [first, second] = &mut databases;
        tokio::join!(find_and_repair(first), find_and_repair(second));
    });
}

/// Compares a database in samples until its copy is equal, while a client takes and releases a
/// lock.
async fn find_and_repair(database: &mut Database) {
    let primary = Arc::clone(&database.primary);
    let replica = database.replica.process();
    let slot = database.slot;
    let comparing = async {
        loop {
            let mut sampler = KeySampler::new(&primary, replica, slot);
            while sampler.verify_next().await {}
        }
    };
    let mut is_locked = false;
    let writing = eventually("the copy is repaired", || {
        let is_repaired = database.is_in_sync() && database.is_equal();
        // The write is skipped if the next copy has paused the slot.
        database.client.try_line(if is_locked {
            "DEL lock"
        } else {
            "SET lock mine"
        });
        is_locked = !is_locked;
        is_repaired
    });
    tokio::select! {
        biased;
        () = writing => {}
        () = comparing => {}
    }
}
