//! Replies of a node according to its slot table: redirections, keys in different slots, an expired
//! lease, a paused slot. The test writes the table; there is no network.

use crate::in_process::nodes::{bootstrapped_table, declare_dead, migrate};
use larder::app;
use larder::base::clock::BootTime;
use larder::base::slot::{Slot, slot_of};
use larder::cluster_rules::id::{NodeId, NodeProcess};
use larder::cluster_rules::routing::RoutingView;
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::{ClientAddress, Member, SlotTable};
use larder::command::core::context::WorkerLocal;
use larder::command::core::session::Session;
use larder::command::dispatch::execute::{CommandOutcome, execute};
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::hub::Hub;
use larder::rdb::value_dump;
use larder::resp::args::OwnedArgs;
use larder::resp::reply::{Proto, Reply};
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::shard::Shard;
use larder::store::shard_set::ShardSet;
use larder::store::value::set::Set;
use larder::store::value::{Thresholds, Value};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};
use support::compression;
use support::embedded::client_of;

/// Longest wait for another thread.
const LIMIT: Duration = Duration::from_secs(30);
/// Attempts to observe a running command. On a busy machine, the observing thread may come too
/// late.
const ATTEMPTS: usize = 10;

fn member(number: u8) -> Member {
    let process = NodeProcess {
        id: NodeId([number; 20]),
        incarnation: 1,
    };
    Member {
        name: format!("node-{number}"),
        client_address: ClientAddress {
            host: format!("10.0.0.{number}"),
            port: 7000 + u16::from(number),
            ..Default::default()
        },
        ..Member::new(process, ([10, 0, 0, number], 17000).into())
    }
}

/// Node 1 of three, with one client.
struct Node {
    hub: Arc<Hub>,
    table: SlotTable,
    worker: WorkerLocal,
    session: Session,
}

impl Node {
    fn new(config: Config) -> Self {
        let config = Config {
            cluster_enabled: true,
            shards: 2,
            ..config
        };
        let hub = app::build(Arc::new(ConfigStore::new(
            compression::configure(config),
            None,
        )));
        let table = bootstrapped_table((1..=3).map(member).collect());
        let client = client_of(&hub);
        let worker = WorkerLocal::new(Arc::clone(&hub), 0);
        Self {
            hub,
            table,
            worker,
            session: Session::new(client, true),
        }
    }

    /// A node that serves its slots under a lease.
    fn serving() -> Self {
        Self::serving_with(Config::default())
    }

    fn serving_with(config: Config) -> Self {
        let node = Self::new(config);
        let view = Arc::new(RoutingView::new(Arc::new(node.table.clone()), member(1).id));
        let routes = &node.hub.cluster.router;
        routes.install_view(Arc::clone(&view));
        let mut mine = SlotSet::default();
        for slot in (0..16384)
            .filter_map(Slot::new)
            .filter(|slot| view.is_local(*slot))
        {
            mine.insert(slot);
        }
        routes.serve(&mine);
        routes.extend_lease(BootTime::MAX);
        node
    }

    fn owner(&self, key: &str) -> NodeId {
        self.table
            .owner(slot_of(key.as_bytes()).number())
            .expect("an owner")
            .id
    }

    /// A key in a slot of node `number`.
    fn key_of(&self, number: u8) -> String {
        let owned = |key: &String| self.owner(key) == member(number).id;
        (0..)
            .map(|index| format!("key:{index}"))
            .find(owned)
            .expect("every node owns some")
    }

    /// The reply to a command; `None` if the command is paused or blocked.
    fn reply_to<W: AsRef<[u8]>>(&mut self, words: &[W]) -> Option<String> {
        self.worker.refresh_now();
        let mut reply = Reply::new(Proto::Resp2);
        let request = OwnedArgs::from_slices(words);
        let progress = execute(
            &mut self.worker,
            &mut self.session,
            &mut reply,
            request.as_args(),
        );
        let mut slices = [std::io::IoSlice::new(&[]); 8];
        let filled = reply.slices(&mut slices);
        let text: String = slices[..filled]
            .iter()
            .map(|slice| String::from_utf8_lossy(slice))
            .collect();
        match progress {
            CommandOutcome::Done => Some(text),
            CommandOutcome::Retry(_)
            | CommandOutcome::Remote(_)
            | CommandOutcome::Blocked
            | CommandOutcome::Offload => {
                assert!(
                    text.is_empty(),
                    "a paused command has no reply, but this one got {text}"
                );
                None
            }
        }
    }

    fn assert_reply(&mut self, words: &[&str], expected: &str) {
        assert_eq!(self.reply_to(words).as_deref(), Some(expected), "{words:?}");
    }
}

fn slot_set_of(key: &str) -> SlotSet {
    let mut slots = SlotSet::default();
    slots.insert(slot_of(key.as_bytes()));
    slots
}

#[test]
fn a_foreign_key_is_redirected_to_its_owner() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let other = node.key_of(2);
    let slot = slot_of(other.as_bytes()).number();
    node.assert_reply(&["SET", &mine, "v"], "+OK\r\n");
    node.assert_reply(&["GET", &mine], "$1\r\nv\r\n");
    let moved = format!("-MOVED {slot} 10.0.0.2:7002\r\n");
    node.assert_reply(&["GET", &other], &moved);
    node.assert_reply(&["SET", &other, "v"], &moved);
    node.assert_reply(&["MGET", &other, &format!("{{{other}}}2")], &moved);
    node.assert_reply(&["PING"], "+PONG\r\n");
}

#[test]
fn keys_in_different_slots_are_refused() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let refused = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
    node.assert_reply(&["MSET", &mine, "1", "another", "2"], refused);
    node.assert_reply(&["DEL", "a", "b"], refused);
    node.assert_reply(
        &["MSET", &mine, "1", &format!("{{{mine}}}x"), "2"],
        "+OK\r\n",
    );
}

#[test]
fn data_commands_fail_without_a_lease() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    node.assert_reply(&["SET", &mine, "v"], "+OK\r\n");
    node.hub.cluster.router.end_lease();
    let refused = "-CLUSTERDOWN The cluster is down\r\n";
    for words in [
        &["GET", &mine][..],
        &["SET", &mine, "w"],
        &["DBSIZE"],
        &["SCAN", "0"],
        &["FLUSHALL"],
        &["SSUBSCRIBE", &mine],
        &["SPUBLISH", &mine, "m"],
        &["PUBLISH", &mine, "m"],
    ] {
        node.assert_reply(words, refused);
    }
    node.assert_reply(&["PING"], "+PONG\r\n");
}

#[test]
fn a_slot_without_an_owner_returns_clusterdown() {
    let mut node = Node::new(Config::default());
    node.hub.cluster.router.extend_lease(BootTime::MAX);
    node.assert_reply(&["GET", "k"], "-CLUSTERDOWN Hash slot not served\r\n");
}

#[test]
fn commands_for_a_paused_slot_wait() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let other = (0..)
        .map(|index| format!("other:{index}"))
        .find(|key| {
            node.owner(key) == member(1).id && slot_of(key.as_bytes()) != slot_of(mine.as_bytes())
        })
        .expect("more slots than one");
    node.assert_reply(&["SET", &mine, "v"], "+OK\r\n");
    node.hub.cluster.router.stop_serving(&slot_set_of(&mine));
    assert_eq!(node.reply_to(&["GET", &mine]), None);
    assert_eq!(
        node.reply_to(&["GET", &mine]),
        None,
        "the command still waits"
    );
    assert_eq!(
        node.reply_to(&["SSUBSCRIBE", &mine]),
        None,
        "subscriptions are paused while the slot migrates"
    );
    assert_eq!(node.reply_to(&["SPUBLISH", &mine, "m"]), None);
    node.assert_reply(&["SET", &other, "w"], "+OK\r\n");
    node.hub.cluster.router.serve(&slot_set_of(&mine));
    node.assert_reply(&["GET", &mine], "$1\r\nv\r\n");
}

#[test]
fn a_transaction_is_redirected_as_a_whole() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let other = node.key_of(3);
    let slot = slot_of(other.as_bytes()).number();
    let moved = format!("-MOVED {slot} 10.0.0.3:7003\r\n");
    node.assert_reply(&["MULTI"], "+OK\r\n");
    node.assert_reply(&["SET", &mine, "v"], "+QUEUED\r\n");
    node.assert_reply(&["SET", &other, "v"], &moved);
    node.assert_reply(
        &["EXEC"],
        "-EXECABORT Transaction discarded because of previous errors.\r\n",
    );

    node.assert_reply(&["MULTI"], "+OK\r\n");
    node.assert_reply(&["SET", &mine, "v"], "+QUEUED\r\n");
    node.hub.cluster.router.stop_serving(&slot_set_of(&mine));
    assert_eq!(
        node.reply_to(&["EXEC"]),
        None,
        "the whole transaction is paused"
    );
    let mut table = node.table.clone();
    let number = slot_of(mine.as_bytes()).number();
    migrate(&mut table, &[(number, number)], member(3).id);
    node.hub
        .cluster
        .router
        .install_view(Arc::new(RoutingView::new(Arc::new(table), member(1).id)));
    node.assert_reply(&["EXEC"], &format!("-MOVED {number} 10.0.0.3:7003\r\n"));
    node.assert_reply(&["EXEC"], "-ERR EXEC without MULTI\r\n");
    node.assert_reply(&["DISCARD"], "-ERR DISCARD without MULTI\r\n");
}

/// CONFIG SET releases the locks of the transaction while the slot table of a failover arrives. The
/// changes of the transaction are lost with the slot, so the client repeats all of it at the new
/// owner.
#[test]
fn a_transaction_is_redirected_if_its_slot_is_lost_in_between() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let mut table = node.table.clone();
    declare_dead(&mut table, member(1).id, 0);
    let slot = slot_of(mine.as_bytes()).number();
    let address = table.owner(slot).expect("an owner").client_address.clone();
    let router = Arc::clone(&node.hub.cluster.router);
    let table = Arc::new(table);
    node.hub.config.on_change(Box::new(move |_, _| {
        router.stop_serving(&router.served());
        router.install_view(Arc::new(RoutingView::new(Arc::clone(&table), member(1).id)));
        Ok(())
    }));
    node.assert_reply(&["MULTI"], "+OK\r\n");
    for words in [
        &["SET", &mine, "1"][..],
        &["CONFIG", "SET", "hz", "20"],
        &["SET", &mine, "2"],
    ] {
        node.assert_reply(words, "+QUEUED\r\n");
    }
    node.assert_reply(
        &["EXEC"],
        &format!("-MOVED {slot} {}:{}\r\n", address.host, address.port),
    );
    node.assert_reply(&["EXEC"], "-ERR EXEC without MULTI\r\n");
}

#[test]
fn a_transaction_over_two_slots_is_refused() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let other = (0..)
        .map(|index| format!("other:{index}"))
        .find(|key| {
            node.owner(key) == member(1).id && slot_of(key.as_bytes()) != slot_of(mine.as_bytes())
        })
        .expect("more slots than one");
    node.assert_reply(&["MULTI"], "+OK\r\n");
    node.assert_reply(&["SET", &mine, "v"], "+QUEUED\r\n");
    node.assert_reply(&["SET", &other, "v"], "+QUEUED\r\n");
    node.assert_reply(
        &["EXEC"],
        "-CROSSSLOT Keys in request don't hash to the same slot\r\n",
    );
    node.assert_reply(&["GET", &mine], "$-1\r\n");
}

/// Runs a command that unlocks its key's shard for a while, to evict or to decode a payload.
/// `enter` runs in that gap, under the shard's lock.
fn run_in_gap<W: AsRef<[u8]>>(
    node: &mut Node,
    key: &str,
    words: &[W],
    enter: impl Fn(&Hub, &mut Shard) + Sync,
) -> Option<String> {
    (0..ATTEMPTS)
        .find_map(|_| try_in_gap(node, key, words, &enter))
        .expect("the command unlocks its shard")
}

/// One attempt of [`run_in_gap`]. Returns `None` if the command ended before `enter` could run.
fn try_in_gap<W: AsRef<[u8]>>(
    node: &mut Node,
    key: &str,
    words: &[W],
    enter: &(impl Fn(&Hub, &mut Shard) + Sync),
) -> Option<Option<String>> {
    let hub = Arc::clone(&node.hub);
    let layout = hub.keyspace.shard_map();
    let own = layout.key(key.as_bytes());
    let other = 1 - layout.key(key.as_bytes()).shard;
    // The command removes this expired entry before it evicts, which tells the other thread that it
    // has started.
    node.assert_reply(&["SET", key, "v", "PX", "1"], "+OK\r\n");
    hub.clock.stop_and_advance_wall_ms(2);
    let (locked, is_locked) = mpsc::channel();
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let keyspace = &hub.keyspace;
        let has_entered = scope.spawn(|| {
            // No eviction can happen while this lock is held.
            let _victim = keyspace.lock(other);
            locked.send(()).expect("the test waits");
            let deadline = Instant::now() + LIMIT;
            while !has_ended.load(Ordering::Acquire) {
                let mut shard = keyspace.lock(own.shard);
                if shard.db(0).peek(&own).is_none() {
                    enter(&hub, &mut shard);
                    return true;
                }
                assert!(
                    Instant::now() < deadline,
                    "the command never looks at its key"
                );
                drop(shard);
                thread::yield_now();
            }
            false
        });
        is_locked
            .recv_timeout(LIMIT)
            .expect("the other thread locks a shard");
        let reply = node.reply_to(words);
        has_ended.store(true, Ordering::Release);
        has_entered
            .join()
            .expect("the other thread")
            .then_some(reply)
    })
}

#[test]
fn a_write_checks_slot_ownership_again_after_eviction() {
    // A write that waits for a dictionary has no reply either, which would hide the cause that this
    // test looks for.
    let mut node = Node::serving_with(compression::with(Config::default(), compression::NEVER));
    node.assert_reply(&["CONFIG", "SET", "maxmemory", "8mb"], "+OK\r\n");
    let mine = node.key_of(1);
    let shard = |key: &str| node.hub.keyspace.shard_map().key(key.as_bytes()).shard;
    let own = shard(&mine);
    let value = "v".repeat(100_000);
    let is_beside = |key: &String| shard(key) != own && node.owner(key) == member(1).id;
    let fillers: Vec<String> = (0..)
        .map(|index| format!("filler:{index}"))
        .filter(is_beside)
        .take(70)
        .collect();
    for words in [
        &["SETRANGE", &mine, "4000000", "x"][..],
        &["SETBIT", &mine, "32000000", "1"],
        &["BITFIELD", &mine, "SET", "u8", "32000000", "1"],
    ] {
        for key in &fillers {
            node.assert_reply(&["SET", key, &value], "+OK\r\n");
        }
        let withdrawn = run_in_gap(&mut node, &mine, words, |hub, _| {
            hub.cluster.router.stop_serving(&slot_set_of(&mine))
        });
        assert_eq!(withdrawn, None, "{words:?} while the slot is paused");
        node.hub.cluster.router.serve(&slot_set_of(&mine));
        node.assert_reply(&["EXISTS", &mine], ":0\r\n");

        for key in &fillers {
            node.assert_reply(&["SET", key, &value], "+OK\r\n");
        }
        let reserved = run_in_gap(&mut node, &mine, words, |hub, _| {
            hub.keyspace.reserve_shards(ShardSet::of(own))
        });
        assert_eq!(reserved, None, "{words:?} while a script keeps the shard");
        node.hub.keyspace.end_reservation(ShardSet::of(own));
        node.assert_reply(&["EXISTS", &mine], ":0\r\n");
        assert!(
            node.reply_to(words)
                .is_some_and(|reply| !reply.starts_with('-')),
            "{words:?}"
        );
        node.assert_reply(&["DEL", &mine], ":1\r\n");
    }
}

#[test]
fn a_transaction_that_changes_the_configuration_is_atomic() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let refused = Arc::new(AtomicUsize::new(0));
    let hub = Arc::clone(&node.hub);
    let client = Arc::clone(&node.session.client);
    let table = node.table.clone();
    let key = mine.clone();
    let count = Arc::clone(&refused);
    node.hub.config.on_change(Box::new(move |_, _| {
        let hub = Arc::clone(&hub);
        let table = table.clone();
        let worker = WorkerLocal::new(Arc::clone(&hub), 0);
        let mut other = Node {
            hub,
            table,
            worker,
            session: Session::new(Arc::clone(&client), true),
        };
        count.fetch_add(
            usize::from(other.reply_to(&["GET", &key]).is_none()),
            Ordering::Relaxed,
        );
        Ok(())
    }));
    node.assert_reply(&["MULTI"], "+OK\r\n");
    for words in [
        &["SET", &mine, "1"][..],
        &["CONFIG", "SET", "maxmemory", "8mb"],
        &["INCR", &mine],
    ] {
        node.assert_reply(words, "+QUEUED\r\n");
    }
    node.assert_reply(&["EXEC"], "*3\r\n+OK\r\n+OK\r\n:2\r\n");
    assert_eq!(
        refused.load(Ordering::Relaxed),
        1,
        "another client saw half of the transaction"
    );
    node.assert_reply(&["GET", &mine], "$1\r\n2\r\n");
}

#[test]
fn restore_decodes_payloads_without_a_lock() {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let thresholds = Thresholds::default();
    let mut set = Set::default();
    for number in 0..500_000 {
        set.add(format!("member:{number}").as_bytes(), &thresholds);
    }
    let payload = value_dump::write(Value::Set(set).as_ref());
    let words = [&b"RESTORE"[..], mine.as_bytes(), b"0", &payload];
    let withdrawn = run_in_gap(&mut node, &mine, &words, |hub, _| {
        hub.cluster.router.stop_serving(&slot_set_of(&mine))
    });
    assert_eq!(withdrawn, None, "the slot is paused");
    node.hub.cluster.router.serve(&slot_set_of(&mine));
    node.assert_reply(&["EXISTS", &mine], ":0\r\n");
    let taken = run_in_gap(&mut node, &mine, &words, |hub, shard| {
        let key = hub.keyspace.shard_map().key(mine.as_bytes());
        let new = NewString {
            bytes: b"another client's",
            raw: false,
        };
        shard
            .db(0)
            .set_string(&key, None, new, ExpiryUpdate::Clear, 0)
            .expect("room");
    });
    assert_eq!(
        taken.as_deref(),
        Some("-BUSYKEY Target key name already exists.\r\n")
    );
}

#[test]
#[ignore = "nightly: it compares wall times"]
fn long_computations_run_without_a_lock() {
    assert!(
        locked_share_of_lcs() < 0.5,
        "the shard is locked for most of the time"
    );
}

/// The share of a long LCS command's time after which another thread gets the lock of its shard.
fn locked_share_of_lcs() -> f64 {
    let mut node = Node::serving();
    let mine = node.key_of(1);
    let other = format!("{{{mine}}}2");
    // The longest result that the default `proto-max-bulk-len` allows.
    node.assert_reply(&["SET", &mine, &"ab".repeat(5_700)], "+OK\r\n");
    node.assert_reply(&["SET", &other, &"ba".repeat(5_700)], "+OK\r\n");
    let hub = Arc::clone(&node.hub);
    let key = hub.keyspace.shard_map().key(mine.as_bytes());
    // Each read of an entry raises its counter.
    let is_read = || {
        let mut shard = hub.keyspace.lock(key.shard);
        let db = shard.db(0);
        db.peek(&key).is_some_and(|found| db.frequency(found) > 0)
    };
    assert!(!is_read());
    let began = Instant::now();
    thread::scope(|scope| {
        let unlocked = scope.spawn(|| {
            while !is_read() {
                assert!(
                    Instant::now() < began + LIMIT,
                    "the command never reads its key"
                );
                thread::yield_now();
            }
            began.elapsed()
        });
        node.assert_reply(&["LCS", &mine, &other, "LEN"], ":11399\r\n");
        let took = began.elapsed();
        unlocked
            .join()
            .expect("the other thread")
            .div_duration_f64(took)
    })
}
