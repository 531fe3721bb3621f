//! Replicas: the changes that they accept, and the slots that they take over.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder::app;
use larder::base::clock::{BootTime, Clock};
use larder::base::rng::Rng;
use larder::base::slot::{Slot, slot_of};
use larder::cache_policy::eviction_policy::Policy;
use larder::cluster_node::node::Node;
use larder::cluster_node::replication::anti_entropy;
use larder::cluster_node::replication::changesets::{
    Acknowledgement, ChangesetPart, MessageHeader, put_change,
};
use larder::cluster_node::replication::replica::ReplicaReceiver;
use larder::cluster_node::replication::stream::MESSAGE_BYTES;
use larder::cluster_node::rpc::message::{self, RpcRequest, RpcResponse, SendTime};
use larder::cluster_node::rpc::numbers::{AttachmentNumber, CopyNumber, MessageNumber};
use larder::cluster_node::slots::claim::Claim;
use larder::cluster_node::slots::copies::CopiesOf;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_node::start::{NodeConfig, start};
use larder::cluster_node::transport::net::TcpNet;
use larder::cluster_node::transport::noise::DisconnectReason;
use larder::cluster_node::transport::peer_error::PeerError;
use larder::cluster_node::transport::threads::NodeThreads;
use larder::cluster_rules::id::{ClusterId, NodeProcess};
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::{
    ClientAddress, FullVersion, Member, SlotTable, TableChange, TableVersion,
};
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::raft::WriteMode;
use larder::store::compression::DictionaryName;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::replication::changeset::ChangesetNumber;
use larder::store::shard_set::ShardSet;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use crate::in_process::migration_target::copy_slot;
use crate::in_process::nodes;
use support::compression;
use support::documents::noise;
use support::server::reserve_port;

pub const LIMIT: Duration = Duration::from_secs(30);

pub async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, waiting)
        .await
        .unwrap_or_else(|_| panic!("not within {LIMIT:?}: {what}"));
}

/// Two nodes that replicate each other's slots, over loopback. They have no ports for clients, and
/// different numbers of shards and workers. All their threads are the thread of the test.
pub struct Pair {
    pub nodes: [Arc<Node>; 2],
    /// Expected values of the keys of the first node.
    keys: BTreeMap<String, String>,
}

impl Pair {
    pub async fn new() -> Self {
        let ports = [reserve_port(), reserve_port()];
        let seeds = ports.map(|port| format!("127.0.0.1:{port}"));
        let [first, second] =
            [0, 1].map(|number| Self::start(number, ports[number], seeds.to_vec()));
        let nodes = [first.await, second.await];
        let pair = Self {
            nodes,
            keys: BTreeMap::new(),
        };
        eventually("both nodes are in sync", || {
            let table = pair.nodes[0].ownership().table();
            table.members.len() == 2
                && table.is_placed()
                && table.misplaced_slots().is_empty()
                && table.under_replicated() == 0
        })
        .await;
        pair
    }

    async fn start(number: usize, port: u16, seeds: Vec<String>) -> Arc<Node> {
        let config = Config {
            cluster_enabled: true,
            threads: 2 - number as u64 % 2,
            shards: 2 << number,
            cluster_replicas: 1,
            ..Config::default()
        };
        let rng = Rng::seeded(number as u64);
        let hub = app::build_with(
            Arc::new(ConfigStore::new(compression::configure(config), None)),
            Clock::system(),
            Rng::seeded(number as u64),
        );
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let settings = NodeConfig {
            name: format!("node-{number}"),
            saved: None,
            cluster_name: "pair".to_owned(),
            cluster_secret: b"a secret".to_vec(),
            accepted_secret: None,
            seeds,
            expected_nodes: 2,
            node_timeout: Duration::from_secs(2),
            listen: vec![address],
            peer_address: address,
            client_address: ClientAddress {
                host: "127.0.0.1".to_owned(),
                port,
                ..ClientAddress::default()
            },
            zone: String::new(),
            weight: 1,
            dir: None,
            write_mode: WriteMode::Blocking(Arc::default()),
        };
        let threads = NodeThreads::new(vec![Handle::current(); 2]);
        for worker in 0..hub.stats.workers.len() {
            let hub = Arc::clone(&hub);
            tokio::spawn(async move { hub.replication.run_sender(worker).await });
        }
        start(hub, settings, Arc::new(TcpNet), threads, rng)
            .await
            .expect("the port is free")
    }

    /// Writes keys of the first node.
    pub fn write(&mut self, prefix: &str, count: usize) {
        for node in self.nodes.iter().filter(|_| compression::is_forced()) {
            compression::change_dictionary(node.hub());
        }
        let [primary, _] = &self.nodes;
        let hub = primary.hub();
        let table = primary.ownership().table();
        for number in 0..count {
            let name = format!("{prefix}{number}");
            let key = hub.keyspace.shard_map().key(name.as_bytes());
            if table
                .owner(key.slot.number())
                .is_none_or(|owner| owner.id != primary.id())
            {
                continue;
            }
            let value = NewString {
                bytes: name.as_bytes(),
                raw: false,
            };
            let mut shard = hub.keyspace.lock(key.shard);
            let db = shard.db(0);
            let found = db.peek(&key);
            let now_ms = hub.clock.wall_ms();
            db.set_string(&key, found, value, ExpiryUpdate::Clear, now_ms)
                .expect("room");
            self.keys.insert(name.clone(), name);
        }
    }

    /// Whether the second node has the same keys.
    fn is_equal(&self) -> bool {
        let keyspace = &self.nodes[1].hub().keyspace;
        self.keys.iter().all(|(name, value)| {
            let key = keyspace.shard_map().key(name.as_bytes());
            let mut shard = keyspace.lock(key.shard);
            let db = shard.db(0);
            db.peek(&key)
                .is_some_and(|found| db.plain_string(found).as_deref() == Some(value.as_bytes()))
        })
    }

    pub async fn wait_until_equal(&self) {
        eventually("the replica has all keys", || self.is_equal()).await;
    }

    fn errors(&self, error: PeerError) -> u64 {
        self.nodes[1].rpc().pool().peer_errors().get(error)
    }

    /// Attaches the second node in the place of the first one, and returns the number of that.
    async fn attach(&self) -> AttachmentNumber {
        let [primary, replica] = &self.nodes;
        let attachment = AttachmentNumber(primary.streams().next_number());
        let slots = vec![(0, 16_383)];
        let table = primary.ownership().table().full_version();
        let request = RpcRequest::Attach {
            attachment,
            streams: 2,
            slots,
            kept: Vec::new(),
            copy: CopyNumber(0),
            table,
        };
        let from = primary.process();
        let response = replica.receiver().handle(from, &request, &[]).await;
        assert!(
            matches!(response, RpcResponse::Attached { .. }),
            "{response:?}"
        );
        attachment
    }

    /// Gives the second node a message in the name of the first one.
    async fn send(
        &self,
        attachment: AttachmentNumber,
        sequence: u64,
        dictionary: Option<DictionaryName>,
        payload: &[u8],
    ) -> Acknowledgement {
        let [primary, replica] = &self.nodes;
        let header = MessageHeader {
            attachment,
            sequence: MessageNumber(sequence),
            sent: SendTime::now(&replica.hub().clock),
            known_missing: 0,
            oldest_age_ms: None,
            dictionary,
        };
        let messages = vec![message::encode(&header, payload)];
        let receiving = replica.receiver().receive(primary.process(), 0, messages);
        receiving.await.expect("the stream exists")
    }
}

pub fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(test);
}

#[test]
fn a_replica_has_the_keys_of_its_primary() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 20_000);
        assert!(
            pair.keys.len() > 5_000,
            "the first node owns half of the slots"
        );
        pair.wait_until_equal().await;
        assert_eq!(
            pair.nodes[1].hub().keyspace.entries(0),
            0,
            "copies are hidden"
        );
        // A value that is longer than a message.
        let name = pair.keys.keys().next().expect("a key").clone();
        let value = "v".repeat(3 * MESSAGE_BYTES);
        let hub = pair.nodes[0].hub();
        let key = hub.keyspace.shard_map().key(name.as_bytes());
        let mut shard = hub.keyspace.lock(key.shard);
        let found = shard.db(0).peek(&key);
        let new = NewString {
            bytes: value.as_bytes(),
            raw: false,
        };
        shard
            .db(0)
            .set_string(&key, found, new, ExpiryUpdate::Clear, 0)
            .expect("room");
        drop(shard);
        pair.keys.insert(name, value);
        pair.wait_until_equal().await;
    });
}

/// FLUSHALL at the replica removes its copies. The stream of changes is never idle.
#[test]
fn a_flushed_replica_gets_its_copies_again() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 5_000);
        pair.wait_until_equal().await;
        let keyspace = &pair.nodes[1].hub().keyspace;
        for shard in 0..keyspace.shards() {
            keyspace.lock(shard).take_db(0);
        }
        assert!(!pair.is_equal());
        eventually("the copies are back", || {
            pair.write("busy", 100);
            pair.is_equal()
        })
        .await;
    });
}

#[test]
fn a_diverged_replica_is_reported_and_repaired() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 5_000);
        pair.wait_until_equal().await;
        let [primary, replica] = &pair.nodes;
        let diverged = || {
            primary
                .hub()
                .cluster
                .counters
                .diverged_slots
                .load(Ordering::Relaxed)
        };
        let process = replica.process();
        anti_entropy::verify(primary, process, &SlotSet::all()).await;
        assert_eq!(diverged(), 0);
        let keyspace = &replica.hub().keyspace;
        let key = keyspace
            .shard_map()
            .key(pair.keys.keys().next().expect("a key").as_bytes());
        let wrong = NewString {
            bytes: b"wrong",
            raw: false,
        };
        keyspace
            .with_slot(key.slot, |db, _| {
                db.set_string(&key, db.peek(&key), wrong, ExpiryUpdate::Clear, 0)
            })
            .expect("room");
        let finding = async {
            while diverged() == 0 {
                anti_entropy::verify(primary, process, &SlotSet::all()).await;
            }
        };
        timeout(LIMIT, finding).await.expect("the checksums differ");
        let is_in_sync = || {
            primary
                .ownership()
                .table()
                .in_sync_slots(process.id)
                .contains(key.slot)
        };
        eventually("the replica cannot be promoted", || !is_in_sync()).await;
        eventually("the replica is in sync again", is_in_sync).await;
        assert!(pair.is_equal() && diverged() == 1);
    });
}

/// Runs rounds of the comparison without their pauses, until one asks for twice the pause of an
/// empty cache.
pub async fn expect_long_pause(primary: &Node) {
    let mut rounds = anti_entropy::Rounds::new(primary);
    let comparing = async { while rounds.run_next().await < Duration::from_secs(8) {} };
    timeout(LIMIT, comparing).await.expect("a longer pause");
}

#[test]
fn a_large_value_lengthens_the_pause_of_the_comparison() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 100);
        let keyspace = &pair.nodes[0].hub().keyspace;
        let (name, value) = pair.keys.iter_mut().next().expect("a key");
        *value = "v".repeat(8 << 20);
        let key = keyspace.shard_map().key(name.as_bytes());
        let large = NewString {
            bytes: value.as_bytes(),
            raw: false,
        };
        keyspace
            .with_slot(key.slot, |db, _| {
                db.set_string(&key, db.peek(&key), large, ExpiryUpdate::Clear, 0)
            })
            .expect("room");
        pair.wait_until_equal().await;

        expect_long_pause(&pair.nodes[0]).await;
    });
}

/// By the later slot table, the replica may own slots with the keys of its copies.
#[test]
fn a_replica_drops_no_copies_before_it_has_the_slot_table() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 1_000);
        pair.wait_until_equal().await;
        let [primary, replica] = &pair.nodes;
        let table = primary.ownership().table().full_version();
        let table = FullVersion {
            version: TableVersion(table.version.0 + 100),
            ..table
        };
        let none = Vec::new();
        let request = RpcRequest::Attach {
            attachment: AttachmentNumber(primary.streams().next_number()),
            streams: 2,
            slots: none.clone(),
            kept: none,
            copy: CopyNumber(0),
            table,
        };
        let from = primary.process();
        let response = replica.receiver().handle(from, &request, &[]).await;
        assert!(matches!(response, RpcResponse::Refused(_)), "{response:?}");
        assert!(pair.is_equal());
    });
}

/// Each message ends its stream. The primary opens another one, and no change is lost.
#[test]
fn invalid_messages_are_counted_and_change_nothing() {
    run(async {
        let mut pair = Pair::new().await;
        let own = pair.nodes[1]
            .ownership()
            .table()
            .owned_ranges(pair.nodes[1].id())
            .next()
            .copied();
        let foreign = Slot::new(own.expect("it owns slots").start).expect("a slot");
        let mut change = Vec::new();
        put_change(foreign, b"records", &mut change);
        let mut foreign = Vec::new();
        ChangesetPart {
            shard: 0,
            ends_batch: true,
            number: ChangesetNumber(1),
            changes: &change,
        }
        .encode_into(&mut foreign);
        let truncated = foreign[..foreign.len() - 1].to_vec();
        // The replica has named no dictionary with this name.
        let (unnamed, _) = message::decode(&message::encode(&7u64, &[])).expect("a name");
        let cases = [
            (PeerError::MissingChangesets, 1, None, Vec::new()),
            (PeerError::ForeignSlot, 0, None, foreign),
            (PeerError::Undecodable, 0, None, truncated),
            (PeerError::Undecodable, 0, Some(unnamed), Vec::new()),
        ];
        for (number, (error, sequence, dictionary, payload)) in cases.into_iter().enumerate() {
            let before = pair.errors(error);
            let attachment = pair.attach().await;
            let acknowledgement = pair.send(attachment, sequence, dictionary, &payload).await;
            assert!(acknowledgement.is_refused);
            assert!(pair.errors(error) > before);
            pair.write(&format!("after{number}:"), 1_000);
            pair.wait_until_equal().await;
        }

        let attachment = pair.attach().await;
        let outdated = pair
            .send(AttachmentNumber(attachment.0 - 1), 0, None, &[])
            .await;
        assert_eq!(outdated.messages.0, 0, "the message is ignored");
        let [primary, replica] = &pair.nodes;
        let unknown = replica.receiver().receive(primary.process(), 2, Vec::new());
        assert!(matches!(
            unknown.await,
            Err(DisconnectReason::PeerError(PeerError::OldStream))
        ));
        pair.write("last", 1_000);
        pair.wait_until_equal().await;
    });
}

/// The first node has two shards and two workers. Its first worker also has the shards of some
/// databases.
#[test]
fn a_long_command_delays_only_the_changes_of_its_shard() {
    run(async {
        let mut pair = Pair::new().await;
        pair.write("key", 1_000);
        let hub = Arc::clone(pair.nodes[0].hub());
        let shard_of = |name: &String| hub.keyspace.shard_map().key(name.as_bytes()).shard;
        let all = pair.keys.clone();

        hub.keyspace.reserve_shards(ShardSet::of(0));
        pair.keys.retain(|name, _| shard_of(name) != 0);
        pair.wait_until_equal().await;
        pair.keys = all;
        assert!(!pair.is_equal(), "a script may be under way");

        hub.keyspace.end_reservation(ShardSet::of(0));
        pair.wait_until_equal().await;
    });
}

/// Otherwise the senders would wake themselves, and the control thread, for good.
#[test]
fn the_streams_rest_when_the_replica_has_all_changes() {
    run(async {
        let mut pair = Pair::new().await;
        let mut activity = pair.nodes[0].streams().subscribe_to_activity();
        pair.write("key", 1_000);
        pair.wait_until_equal().await;
        let resting = timeout(LIMIT, activity.wait_for(|is_active| !is_active));
        assert!(resting.await.is_ok());
    });
}

/// A primary and its replica without a network. The test writes the slot table and copies a slot.
struct Copied {
    table: SlotTable,
    replica: nodes::Node,
    ownership: Arc<SlotOwnership>,
    primary: nodes::Node,
    key: String,
    slot: Slot,
}

impl Copied {
    fn new() -> Self {
        let primary = nodes::start_node(0);
        let replica = nodes::start_node(1);
        let members = [(0, &primary), (1, &replica)];
        let members = members.map(|(number, node)| nodes::member(number, node.address.port()));
        let table = nodes::bootstrapped_table(members.to_vec());
        let ownership = Arc::new(SlotOwnership::new(
            Arc::clone(&replica.hub),
            NodeProcess {
                id: replica.id,
                incarnation: 1,
            },
            ClusterId::default(),
        ));
        replica
            .hub
            .cluster
            .router
            .extend_lease(BootTime::from_nanos(u64::MAX - 1));
        primary.follow(&Arc::new(table.clone()));
        let is_own = |key: &String| {
            table
                .owner(slot_of(key.as_bytes()).number())
                .is_some_and(|owner| owner.id == primary.id)
        };
        let key = (0..)
            .map(|number| format!("key{number}"))
            .find(is_own)
            .expect("it owns slots");
        let slot = slot_of(key.as_bytes());
        let copied = Self {
            table,
            replica,
            ownership,
            primary,
            key,
            slot,
        };
        copied.install();
        copied
    }

    fn install(&self) {
        self.ownership.install(Arc::new(self.table.clone()));
        while self.ownership.purge_dirty_some() {}
    }

    fn change(&mut self, change: &TableChange) {
        nodes::commit(&mut self.table, change);
        self.install();
    }

    /// Writes the key, and copies its slot.
    fn copy(&self) {
        assert_eq!(
            self.primary
                .connect(false)
                .cmd(&["SET", &self.key, "value"])
                .text(),
            "OK"
        );
        copy_slot(
            self.primary.id,
            &self.primary.hub,
            &self.replica.hub,
            &self.ownership,
            self.slot,
        );
        assert_eq!(
            self.replica.hub.keyspace.entries(0),
            0,
            "the copy is hidden"
        );
    }

    /// Claims the copy, as a replication thread does before it applies changes.
    fn claim<'a>(&self, ownership: &'a SlotOwnership) -> Claim<'a> {
        let is_complete = |copies: &CopiesOf, _: &[Slot]| copies.complete.contains(self.slot);
        let copies = &mut ownership.copies_of(self.primary.id);
        let claim = ownership.claim(self.primary.id, copies, vec![self.slot], is_complete);
        claim.expect("the copy is complete")
    }

    fn set_in_sync(&mut self) {
        let number = self.slot.number();
        nodes::add_replica(&mut self.table, &[(number, number)], self.replica.id);
        self.install();
    }

    fn declare_dead(&mut self) {
        nodes::declare_dead(&mut self.table, self.primary.id, 0);
        self.install();
    }

    #[track_caller]
    fn check(&self, value: &str) {
        let mut client = self.replica.connect(false);
        assert_eq!(client.cmd(&["GET", &self.key]).to_string(), value);
        assert_eq!(client.cmd(&["SET", &self.key, "later"]).text(), "OK");
    }
}

#[test]
fn an_in_sync_replica_takes_over_with_the_keys() {
    let mut copied = Copied::new();
    copied.copy();
    copied.set_in_sync();
    copied.declare_dead();
    copied.check("\"value\"");
}

/// The stream of the earlier process times out some seconds after the restart.
#[test]
fn the_copies_of_a_restarted_primary_outlive_its_earlier_stream() {
    let mut copied = Copied::new();
    let id = copied.primary.id;
    let ownership = Arc::clone(&copied.ownership);
    run(async {
        let rpc = Arc::clone(Pair::start(2, reserve_port(), Vec::new()).await.rpc());
        let receiver =
            ReplicaReceiver::new(Arc::clone(&copied.replica.hub), Arc::clone(&ownership), rpc);
        let table = copied.table.full_version();
        let attach = RpcRequest::Attach {
            attachment: AttachmentNumber(1),
            streams: 1,
            slots: Vec::new(),
            kept: Vec::new(),
            copy: CopyNumber(0),
            table,
        };
        let response = Arc::new(receiver)
            .handle(NodeProcess { id, incarnation: 1 }, &attach, &[])
            .await;
        assert!(
            matches!(response, RpcResponse::Attached { .. }),
            "{response:?}"
        );

        copied.declare_dead();
        copied.change(&TableChange::Join(Member {
            incarnation: 2,
            ..nodes::member(0, 1)
        }));
        let number = copied.slot.number();
        nodes::migrate(&mut copied.table, &[(number, number)], id);
        copied.install();
        let slots = SlotSet::from_iter([copied.slot]);
        assert!(
            ownership.begin_copies(id, &slots),
            "the new process owns the slot"
        );
        ownership.complete_copies(&slots);

        tokio::time::pause();
        sleep(LIMIT).await;
        assert!(
            ownership.copies_of(id).complete == slots,
            "the copy has ended"
        );
    });
}

/// The new owner dies at once, and the former one learns of both events from one table.
#[test]
fn a_former_owner_that_missed_its_hand_over_takes_over_with_the_keys() {
    let mut copied = Copied::new();
    copied.copy();
    copied.set_in_sync();
    copied.change(&TableChange::SetReplicas(1));
    let slot = copied.slot.number();
    let first = copied.primary.id;
    let second = copied.replica.id;
    let hand_over = |id, to| TableChange::HandOver {
        id,
        incarnation: 1,
        to,
        slots: vec![(slot, slot)],
        known: TableVersion::MAX,
    };
    copied.change(&hand_over(first, second));
    copied
        .table
        .apply(&hand_over(second, first))
        .expect("the former owner is in sync");
    copied.declare_dead();
    copied.check("\"value\"");
}

/// It may lack acknowledged writes. An old value must not return.
#[test]
fn a_replica_that_is_not_in_sync_takes_over_without_keys() {
    let mut copied = Copied::new();
    copied.copy();
    copied.declare_dead();
    copied.check("nil");
}

/// The restarted primary has another epoch, and none of the keys.
#[test]
fn a_copy_ends_with_the_epoch_of_its_primary() {
    let mut copied = Copied::new();
    copied.copy();

    assert!(
        copied
            .ownership
            .copies_of(copied.primary.id)
            .complete
            .contains(copied.slot)
    );
    let restarted = nodes::member(0, copied.primary.address.port());
    let restarted = Member {
        incarnation: 2,
        ..restarted
    };
    copied.change(&TableChange::Join(restarted));
    assert!(
        !copied
            .ownership
            .copies_of(copied.primary.id)
            .complete
            .contains(copied.slot)
    );
}

/// Half of a transaction must not be visible.
#[test]
fn a_slot_is_not_served_within_an_atomic_batch() {
    let mut copied = Copied::new();
    copied.copy();
    copied.set_in_sync();
    let ownership = Arc::clone(&copied.ownership);
    let claim = copied.claim(&ownership);
    copied.declare_dead();
    let router = Arc::clone(&copied.replica.hub.cluster.router);
    assert!(!router.serves(copied.slot));
    drop(claim);
    assert!(router.serves(copied.slot));
    copied.check("\"value\"");
}

/// A stream claims its slots without the lock, by the copies that it has seen earlier.
#[test]
fn a_slot_that_was_taken_over_cannot_be_claimed_with_older_copies() {
    let mut copied = Copied::new();
    copied.copy();
    copied.set_in_sync();
    let mut copies = copied.ownership.copies_of(copied.primary.id);
    let slot = copied.slot;
    let is_complete = |copies: &CopiesOf, _: &[Slot]| copies.complete.contains(slot);
    assert!(is_complete(&copies, &[]));

    copied.declare_dead();
    let ownership = &copied.ownership;
    let claim = ownership.claim(copied.primary.id, &mut copies, vec![slot], is_complete);
    assert!(claim.is_none());
}

/// The snapshot must not be saved while a replication thread changes its keys.
#[test]
fn a_node_stops_after_its_last_claim() {
    let mut copied = Copied::new();
    copied.copy();
    copied.set_in_sync();
    let ownership = Arc::clone(&copied.ownership);
    let mut claim = copied.claim(&ownership);
    copied.ownership.stop();
    let slots = SlotSet::from_iter([copied.slot]);
    assert!(
        !claim.hide(&[copied.slot]),
        "it would leave half of a batch if it failed"
    );
    run(async {
        tokio::time::pause();
        assert!(timeout(LIMIT, copied.ownership.stopped()).await.is_err());
        drop(claim);
        let (saved, _) = copied.ownership.stopped().await.expect("it has stopped");
        assert_eq!(
            saved.complete,
            slots.union(&saved.table.owned_slots(saved.id)).to_ranges()
        );
    });
}

/// The rest of the atomic batch would bring keys back that the primary has deleted since.
#[test]
fn a_copy_waits_for_the_end_of_an_atomic_batch() {
    let copied = Copied::new();
    copied.copy();
    let batch = SlotSet::from_iter([copied.slot]);
    let ownership = Arc::clone(&copied.ownership);
    let claim = copied.claim(&ownership);
    assert!(!copied.ownership.begin_copies(copied.primary.id, &batch));
    drop(claim);
    assert!(copied.ownership.begin_copies(copied.primary.id, &batch));
}

/// A full node is in this state after a restart with its snapshot.
#[test]
fn a_full_replica_can_resync_its_outdated_copies() {
    let mut copied = Copied::new();
    let hubs = [&copied.primary.hub, &copied.replica.hub].map(Arc::clone);
    let ownership = Arc::clone(&copied.ownership);
    let slots: SlotSet = copied
        .table
        .owned_slots(copied.primary.id)
        .iter()
        .take(100)
        .collect();
    copied.change(&TableChange::SetReplicas(1));
    ownership.set_planned_copies(&copied.table, &slots);
    let mut client = copied.primary.connect(false);
    let keys = (0..)
        .map(|number| format!("key{number}"))
        .filter(|key| slots.contains(slot_of(key.as_bytes())));
    for (number, key) in keys.take(10_000).enumerate() {
        assert_eq!(
            client.cmd(&["SET", &key, &noise(number, 1_000)]).text(),
            "OK"
        );
    }
    for slot in slots.iter() {
        copy_slot(copied.primary.id, &hubs[0], &hubs[1], &ownership, slot);
    }
    ownership.release_copies(copied.primary.id, &SlotSet::default());
    let keyspace = &hubs[1].keyspace;
    // With this policy, no part of the limit is reserved for the allocator.
    keyspace.set_policy(Policy::NoEviction);
    keyspace.set_limit_bytes(keyspace.counted_bytes());

    let first: SlotSet = slots.iter().take(10).collect();
    let bytes: u64 = first
        .iter()
        .map(|slot| hubs[0].keyspace.slots_bytes([slot]))
        .sum();
    let growth_bytes = ownership.copy_growth_bytes(&first, bytes);
    assert!(
        growth_bytes < bytes / 100,
        "{growth_bytes} of {bytes} bytes: the copies replace its keys"
    );
    assert!(
        ownership.admits_copies(&first, bytes),
        "it has had these slots before"
    );
    let others: SlotSet = copied
        .table
        .owned_slots(copied.primary.id)
        .without(&slots)
        .iter()
        .take(10)
        .collect();
    assert!(
        !ownership.admits_copies(&others, bytes),
        "further copies would displace keys"
    );
    while ownership.purge_dirty_some() {}
    assert!(
        slots.iter().all(|slot| keyspace.slot_len(slot) > 0),
        "it needs all these copies again"
    );
}

#[test]
fn a_flush_keeps_the_copies_of_other_nodes() {
    let mut copied = Copied::new();
    copied.copy();
    copied.set_in_sync();
    let mut client = copied.replica.connect(false);
    assert!(
        (0..100)
            .filter(|number| !client.line(&format!("SET own{number} v")).is_error())
            .count()
            > 10
    );
    client.check("FLUSHALL", "OK");
    client.check("DBSIZE", "0");
    copied.declare_dead();
    copied.check("\"value\"");
}

/// The slots were lost empty, and then migrated. The paused node did not see the tables in between.
#[test]
fn a_migration_after_a_failover_does_not_hide_it() {
    let mut copied = Copied::new();
    let own = copied.replica.id;
    let ranges = copied.table.merged_ranges(own);
    let slots = SlotSet::from_ranges(&ranges);
    assert!(copied.ownership.pause(&slots));
    let replication = &copied.replica.hub.replication;
    let failovers = replication.failovers();
    let later = nodes::member(2, copied.primary.address.port());
    let target = later.id;
    nodes::declare_dead(&mut copied.table, own, 0);
    nodes::commit(&mut copied.table, &TableChange::Join(later));
    nodes::migrate(&mut copied.table, &ranges, target);
    copied.install();
    assert_eq!(replication.failovers(), failovers + 1);
}
