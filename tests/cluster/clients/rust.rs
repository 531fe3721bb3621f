//! redis-rs and fred against clusters of server processes.
//!
//! They write and read one key in each of the 16384 slots. No caller may see an error, and the
//! tests do not retry.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use crate::clients::callers::{SLOTS, load_blocking, one_key_per_slot, redis_rs, value};
use fred::interfaces::{ClientLike, KeysInterface};
use fred::types::RespVersion;
use fred::types::config::{Config, ReconnectPolicy, ServerConfig};
use redis::caching::CacheConfig;
use redis::cluster::{ClusterClient, cluster_pipe};
use redis::cluster_async::ClusterConnection;
use redis::{Commands, ProtocolVersion};
use support::client::REPLY_LIMIT;
use support::cluster::{Cluster, LINGER};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// Cluster sizes that every client is tested against.
const SIZES: [usize; 2] = [3, 5];
/// Keys in one batch.
const BATCH: usize = 512;
/// Connections that fred tries for one command.
const ATTEMPTS: u32 = 1_000;
/// Redirections that fred follows for one command, and its pause before each. Together they last
/// 2 s.
const REDIRECTIONS: u32 = 1_000;
const SLOTS_DELAY: Duration = Duration::from_millis(2);
/// Longest wait until the load has written all its keys.
const FILL_LIMIT: Duration = Duration::from_secs(60);
/// Reads of each key from a client's cache.
const READS: usize = 20;

fn cluster_of(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes, &[]);
    cluster.wait_ok();
    cluster
}

fn fred_client(address: SocketAddr, version: RespVersion) -> fred::clients::Client {
    let server = ServerConfig::new_clustered(vec![(address.ip().to_string(), address.port())]);
    let config = Config {
        server,
        version,
        ..Config::default()
    };
    let mut builder = fred::types::Builder::from_config(config);
    builder.set_policy(ReconnectPolicy::new_constant(0, 100));
    // By default fred fails a command after three connections, which many small migrations can
    // exhaust. After MOVED, fred ignores the address and asks any node for the slots. That node may
    // get the new table later.
    builder.with_connection_config(|connection| {
        connection.max_command_attempts = ATTEMPTS;
        connection.max_redirections = REDIRECTIONS;
        connection.cluster_cache_update_delay = SLOTS_DELAY;
    });
    builder.build().expect("a client")
}

/// The operations of an asynchronous client that the tests need.
trait Asynchronous: Clone + Send + 'static {
    fn set(self, key: String, value: String) -> impl Future<Output = ()> + Send;
    fn get(self, key: String) -> impl Future<Output = Option<String>> + Send;
}

impl Asynchronous for ClusterConnection {
    async fn set(mut self, key: String, value: String) {
        redis::AsyncCommands::set(&mut self, key, value)
            .await
            .expect("an answer")
    }

    async fn get(mut self, key: String) -> Option<String> {
        redis::AsyncCommands::get(&mut self, key)
            .await
            .expect("an answer")
    }
}

impl Asynchronous for fred::clients::Client {
    async fn set(self, key: String, value: String) {
        KeysInterface::set(&self, key, value, None, None, false)
            .await
            .expect("an answer")
    }

    async fn get(self, key: String) -> Option<String> {
        KeysInterface::get(&self, key).await.expect("an answer")
    }
}

/// Writes a batch of keys concurrently, then reads it concurrently.
async fn exchange(client: &impl Asynchronous, keys: &[String]) {
    let mut writes = JoinSet::new();
    for key in keys {
        writes.spawn(client.clone().set(key.clone(), value(key)));
    }
    writes.join_all().await;
    check(client, keys).await;
}

async fn check(client: &impl Asynchronous, keys: &[String]) {
    let mut reads = JoinSet::new();
    for key in keys {
        let client = client.clone();
        let key = key.clone();
        reads.spawn(async move { (client.get(key.clone()).await, value(&key)) });
    }
    for (found, expected) in reads.join_all().await {
        assert_eq!(found, Some(expected));
    }
}

/// Reads and writes until `is_over`, then checks every key. Reports through `filled` when all keys
/// are written.
async fn load(client: impl Asynchronous, filled: Sender<()>, is_over: Arc<AtomicBool>) {
    let keys = one_key_per_slot();
    for batch in keys.chunks(BATCH) {
        exchange(&client, batch).await;
    }
    filled.send(()).expect("the test waits");
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        for _ in 0..200 {
            number = (number + 7919) % SLOTS;
            let key = &keys[number];
            assert_eq!(client.clone().get(key.clone()).await, Some(value(key)));
            client.clone().set(key.clone(), value(key)).await;
        }
        exchange(&client, &keys[number..(number + BATCH).min(SLOTS)]).await;
    }
    for batch in keys.chunks(BATCH) {
        check(&client, batch).await;
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(work)
}

#[test]
fn redis_rs_works_with_all_slots() {
    let keys = one_key_per_slot();
    for (nodes, protocol) in SIZES
        .into_iter()
        .zip([ProtocolVersion::RESP2, ProtocolVersion::RESP3])
    {
        let cluster = cluster_of(nodes);
        let client = redis_rs(cluster.address(0), protocol);
        let mut link = client.get_connection().expect("a connection");
        for batch in keys.chunks(BATCH) {
            let mut pipe = cluster_pipe();
            for key in batch {
                pipe.cmd("SET").arg(key).arg(value(key));
            }
            let replies: Vec<String> = pipe.query(&mut link).expect("answers");
            assert!(replies.iter().all(|reply| reply == "OK"), "{replies:?}");
        }
        assert_eq!(cluster.key_count(), SLOTS as i64);
        for key in keys.iter().step_by(10) {
            assert_eq!(link.get::<_, String>(key).expect("an answer"), value(key));
        }
        // A sample over many slots, and so over all nodes.
        let some: Vec<&String> = keys.iter().step_by(100).collect();
        let values: Vec<String> = link.mget(&some).expect("an answer");
        assert_eq!(
            values,
            some.iter().map(|key| value(key)).collect::<Vec<_>>()
        );
        assert_eq!(link.del::<_, usize>(&some).expect("an answer"), some.len());
    }
}

#[test]
#[ignore = "nightly"]
fn redis_rs_asynchronous_works_with_all_slots() {
    let keys = one_key_per_slot();
    for (nodes, protocol) in SIZES
        .into_iter()
        .zip([ProtocolVersion::RESP3, ProtocolVersion::RESP2])
    {
        let cluster = cluster_of(nodes);
        block_on(async {
            let client = redis_rs(cluster.address(0), protocol);
            let mut link = client.get_async_connection().await.expect("a connection");
            for batch in keys.chunks(BATCH) {
                exchange(&link, batch).await;
            }
            let mut pipe = redis::pipe();
            pipe.atomic()
                .set("{t}1", 1)
                .ignore()
                .incr("{t}1", 1)
                .ignore()
                .get("{t}1")
                .del("{t}1");
            let replies: (String, i64) = pipe.query_async(&mut link).await.expect("an answer");
            assert_eq!(replies, ("2".to_owned(), 1));
        });
        assert_eq!(cluster.key_count(), SLOTS as i64);
    }
}

/// Reads until the value is `wanted`: the invalidation may arrive a moment later.
async fn await_value(link: &mut ClusterConnection, key: &str, wanted: Option<&str>) {
    let deadline = Instant::now() + REPLY_LIMIT;
    loop {
        let found: Option<String> = redis::AsyncCommands::get(link, key)
            .await
            .expect("an answer");
        if found.as_deref() == wanted {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "{key} is {found:?}, not {wanted:?}"
        );
    }
}

#[test]
#[ignore = "nightly"]
fn redis_rs_caches_values_and_drops_stale_ones() {
    let keys: Vec<String> = one_key_per_slot().into_iter().step_by(400).collect();
    let cluster = cluster_of(3);
    let address = cluster.address(0);
    block_on(async {
        let builder = ClusterClient::builder(vec![format!("redis://{address}")]);
        let caching = builder
            .use_protocol(ProtocolVersion::RESP3)
            .cache_config(CacheConfig::default())
            .build();
        let mut link = caching
            .expect("a client")
            .get_async_connection()
            .await
            .expect("a connection");
        let other = redis_rs(address, ProtocolVersion::RESP2);
        let mut other = other.get_async_connection().await.expect("a connection");
        exchange(&other, &keys).await;
        for _ in 0..READS {
            for key in &keys {
                let found: String = redis::AsyncCommands::get(&mut link, key)
                    .await
                    .expect("an answer");
                assert_eq!(found, value(key));
            }
        }
        let counted = link.get_cache_statistics().expect("a cache");
        assert_eq!(
            (counted.miss, counted.hit),
            (keys.len(), keys.len() * (READS - 1))
        );

        for key in &keys {
            let _: () = redis::AsyncCommands::set(&mut other, key, "changed")
                .await
                .expect("an answer");
        }
        for key in &keys {
            await_value(&mut link, key, Some("changed")).await;
        }
        let _: usize = redis::AsyncCommands::del(&mut other, &keys)
            .await
            .expect("an answer");
        for key in &keys {
            await_value(&mut link, key, None).await;
        }
    });
}

#[test]
#[ignore = "nightly"]
fn fred_works_with_all_slots() {
    let keys = one_key_per_slot();
    for (nodes, version) in SIZES
        .into_iter()
        .zip([RespVersion::RESP3, RespVersion::RESP2])
    {
        let cluster = cluster_of(nodes);
        block_on(async {
            let client = fred_client(cluster.address(0), version);
            client.init().await.expect("a connection");
            for batch in keys.chunks(BATCH) {
                exchange(&client, batch).await;
            }
            client.quit().await.expect("the end");
        });
        assert_eq!(cluster.key_count(), SLOTS as i64);
    }
}

/// The asynchronous client of redis-rs 1.8 is excluded. It sometimes waits forever after a node has
/// left, although every node has answered all its requests.
#[test]
#[ignore = "nightly"]
fn no_caller_notices_nodes_that_join_leave_and_restart() {
    let mut cluster = Cluster::start(3, LINGER);
    cluster.wait_ok();
    let address = cluster.address(0);
    let is_over = Arc::new(AtomicBool::new(false));
    let (filled, is_filled) = channel();
    let sender = filled.clone();
    let over = Arc::clone(&is_over);
    let redis_rs = thread::spawn(move || load_blocking(address, sender, &over));
    let over = Arc::clone(&is_over);
    let fred = thread::spawn(move || {
        block_on(async {
            let client = fred_client(address, RespVersion::RESP3);
            client.init().await.expect("a connection");
            load(client, filled, over).await;
        });
    });
    for _ in 0..2 {
        is_filled
            .recv_timeout(FILL_LIMIT)
            .expect("both clients write all keys");
    }
    cluster.join();
    println!("a fourth node serves after {:?}", cluster.wait_ok());
    assert_eq!(cluster.stop(1), Some(0), "{}", cluster.output());
    cluster.wait_ok();
    cluster.restart_in_turn();
    is_over.store(true, Ordering::Relaxed);
    redis_rs.join().expect("redis-rs sees no error");
    fred.join().expect("fred sees no error");
    assert_eq!(cluster.key_count(), SLOTS as i64);
}
