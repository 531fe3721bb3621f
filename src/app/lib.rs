//! Composes the server from the other crates and runs it.
//!
//! - [`cluster`]: starts the cluster node, and keeps its files in `dir`
//! - `security`: loads users and certificates, and reloads them
//! - `systemd`: tells systemd when the server is ready, and what it waits for
#![warn(unreachable_pub)]

mod cluster;
mod security;
mod systemd;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;

use crate::cluster::snapshot::ProgressReports;
use larder_base::clock::Clock;
use larder_base::rng::Rng;
use larder_base::text::human_memory;
use larder_base::version;
use larder_cache_policy::memory_budget::safe_limit_bytes;
use larder_cluster_rules::routing::SlotRouter;
use larder_command::cache::rule_sources;
use larder_command::families;
use larder_command::new_settings::NewSettings;
use larder_config::Config;
use larder_config::choices::Compression;
use larder_config::container;
use larder_config::redis::Dialect;
use larder_config::store::ConfigStore;
use larder_hub::Hub;
use larder_hub::cache::rules::Rules;
use larder_hub::clients::Clients;
use larder_hub::clients::write_order::WriteOrder;
use larder_hub::cluster::ClusterHandle;
use larder_hub::cluster::sentinel::Sentinel;
use larder_hub::mailboxes::persistence::Restriction;
use larder_hub::memory::allocator;
use larder_hub::process::ProcessState;
use larder_hub::pubsub::keyspace_events::EventDispatcher;
use larder_hub::pubsub::keyspace_notifications;
use larder_hub::replication::Replication;
use larder_hub::security::Security;
use larder_hub::security::users::Users;
use larder_hub::stats::Stats;
use larder_hub::tracking::Tracking;
use larder_monitor::{HttpServer, start_overview};
use larder_persistence::dir_owner;
use larder_persistence::jobs::JobRunner;
use larder_persistence::redis::append_only;
use larder_persistence::restart;
use larder_server::net::listener::BoundListener;
use larder_server::{Server, shutdown};
use larder_store::compression::Mode;
use larder_store::key::ShardMap;
use larder_store::keyspace::Keyspace;

/// Runs the server until shutdown; SIGHUP calls `reopen_log`, and reloads users and certificates.
/// The error is one line with the reason why the start failed, or why the process had to stop.
pub fn run(store: Arc<ConfigStore>, reopen_log: impl Fn() + Send + 'static) -> anyhow::Result<()> {
    // The append-only file is checked before the warnings are logged, because one of them advises
    // removing that file.
    let new_hub = |config, clock| {
        build_with(
            Arc::new(ConfigStore::new(config, None)),
            clock,
            Rng::from_entropy(),
        )
    };
    append_only::check_keys(store.append_only(), &store.load(), new_hub)?;

    for warning in store.warnings() {
        tracing::warn!("{warning}");
    }
    for note in store.notes() {
        tracing::info!("{note}");
    }
    warn_of_maxmemory(&store.load());

    let hub = build(store);
    let config = hub.config.load();
    rule_sources::load(&hub)?;
    let reload = security::start(&hub)?;

    // The request fails if one is pending, or if there is nothing to reload.
    let on_hangup = move || {
        reopen_log();
        let _ = reload.try_send(());
    };
    shutdown::handle_signals(&hub, on_hangup).context("cannot install signal handlers")?;

    // Commands get LOADING only once the snapshot is found, so this precedes the start of the
    // server.
    let snapshot = restart::find_snapshot(&hub, &config)?;
    hub.persistence.set_primary(config.replicaof.0.clone());
    // This measures the empty server, before a snapshot or a client adds keys.
    hub.check_memory();

    // Binds before clients are served, so that a configured port in use fails the start.
    let http_port = http_port(&hub.config, &config)?;
    let server = Server::start(Arc::clone(&hub), &config)?;
    // A start that finds its port in use must not take `dir` from the server that has the port.
    dir_owner::take(&hub);

    start_overview(&hub, server.local_addrs()).context("cannot start a thread")?;
    let http = HttpServer::start(&hub, http_port)?;
    hub.record_start();
    systemd::start(&hub).context("cannot start a thread")?;

    let node = if config.is_clustered() {
        let saved = snapshot.as_ref().and_then(|snapshot| snapshot.node.clone());
        let settings = cluster::prepare(&hub, &config, server.local_addrs(), saved.as_ref())?;
        let reports =
            saved.and_then(|saved| ProgressReports::of_load(&hub, server.local_addrs(), saved));
        let restored = restart::load(&hub, snapshot)?;
        drop(reports);
        // After a shutdown during the load, the node does not join, so its snapshot stays valid.
        let start = || cluster::start(&hub, &config, settings, restored);
        let node = (!hub.shutdown_signal.commit()).then(start).transpose()?;
        node.inspect(|_| announce(&hub, server.local_addrs(), http.as_ref()))
    } else {
        announce(&hub, server.local_addrs(), http.as_ref());
        restart::load(&hub, snapshot)?;
        None
    };
    restart::end_load(&hub);

    let jobs = JobRunner::start(&hub)?;
    // This thread now sleeps until the shutdown. A failure only leaves some of the start's memory
    // in use.
    let _ = allocator::flush_cache_of_thread();
    systemd::report_ready();
    announce_as_redis(&hub);

    let stopped = node
        .as_ref()
        .and_then(cluster::NodeThread::wait_until_stopped);
    let saved = stopped.as_ref().map(|(saved, _)| saved.clone());
    let _reports =
        saved.and_then(|saved| ProgressReports::of_save(&hub, server.local_addrs(), saved));

    let wait_for_clients = || {
        server.wait();
        systemd::report_stopping();
        if let Some(node) = node {
            node.end();
        }
    };
    let ended = restart::end(&hub, stopped, jobs, wait_for_clients);

    drop(http);
    hub.record_floods(true);
    tracing::info!("stopped ({})", hub.shutdown_signal.source());
    hub.shutdown_signal
        .failure()
        .map_or(ended, |reason| Err(anyhow::Error::msg(reason)))
}

/// Logs the settings that matter to an operator at the start.
fn announce(hub: &Hub, clients: &[SocketAddr], http: Option<&HttpServer>) {
    let config = hub.config.load();
    let addresses: Vec<String> = clients.iter().map(SocketAddr::to_string).collect();
    let page = match http.and_then(|http| http.local_addrs().first()) {
        Some(address) if config.tls_metrics => format!("https://{address}/"),
        Some(address) => format!("http://{address}/"),
        None => "none".to_owned(),
    };

    let maxmemory = match hub.keyspace.limit_bytes() {
        0 => "none".to_owned(),
        bytes => human_memory(bytes),
    };
    let keys = match config.snapshot_paths() {
        Some(paths) if config.saves_unasked() => format!("snapshots go to {}", paths.rdb.display()),
        Some(_) => "keys are kept in memory only, unless a client sends SAVE".to_owned(),
        None => "keys are kept in memory only: set --dir to keep them over a restart".to_owned(),
    };

    // A cluster node logs that it is ready when it has joined.
    let state = if config.is_clustered() {
        "looking for the cluster"
    } else {
        "ready to serve"
    };
    tracing::info!(
        version = %version::with_commit(),
        addresses = %addresses.join(","),
        gateway_port = Some(config.gateway_port).filter(|port| *port != 0),
        cluster_port = cluster::peer_port(&config, clients).ok().filter(|_| config.is_clustered()),
        %page,
        threads = hub.stats.workers.len(),
        shards = hub.keyspace.shard_map().hash_shards(),
        %maxmemory,
        "{state}; {keys}"
    );
}

/// Logs the line for which scripts and test libraries wait when they start a Redis. Some of them
/// need its `*`, too.
fn announce_as_redis(hub: &Hub) {
    if hub.config.dialect() != Dialect::Redis {
        return;
    }
    let config = hub.config.load();
    for (kind, is_open) in [
        ("tcp", config.port != 0),
        ("unix", !config.unixsocket.is_empty()),
        ("tls", config.tls_port != 0),
    ] {
        if is_open {
            tracing::info!("* Ready to accept connections {kind}");
        }
    }
}

/// A warning if `maxmemory` is implausible for this much available memory.
fn maxmemory_warning(maxmemory_bytes: u64, available_bytes: Option<u64>) -> Option<String> {
    /// A smaller limit probably lacks a unit. Redis warns at the same threshold.
    const PLAUSIBLE_BYTES: u64 = 1 << 20;
    if (1..PLAUSIBLE_BYTES).contains(&maxmemory_bytes) {
        return Some(format!(
            "maxmemory is only {maxmemory_bytes} bytes; add a unit, as in 64mb"
        ));
    }
    let available_bytes =
        available_bytes.filter(|available| safe_limit_bytes(*available) < maxmemory_bytes)?;
    Some(format!(
        "maxmemory is {}, but only {} is available, and the process needs more than its data: the kernel may kill it; \
         lower maxmemory to {}mb, or set it to auto",
        human_memory(maxmemory_bytes),
        human_memory(available_bytes),
        safe_limit_bytes(available_bytes) >> 20
    ))
}

fn warn_of_maxmemory(config: &Config) {
    if let Some(warning) = maxmemory_warning(config.maxmemory.bytes(), container::memory_bytes()) {
        tracing::warn!("{warning}");
    }
}

/// Binds the HTTP port. If the port is in use and `metrics-port` has its default, the start
/// continues without it, as for a second server on one machine.
fn http_port(store: &ConfigStore, config: &Config) -> anyhow::Result<Vec<BoundListener>> {
    HttpServer::bind(config).or_else(|why| {
        if store.is_explicit("metrics-port") {
            return Err(why);
        }
        tracing::warn!(
            "{why:#}; the page, /metrics, /healthz and /readyz are disabled: set --metrics-port to a free port"
        );
        Ok(Vec::new())
    })
}

/// The shared services for a configuration, with the listeners that apply its changes.
pub fn build(store: Arc<ConfigStore>) -> Arc<Hub> {
    build_with(store, Clock::system(), Rng::from_entropy())
}

/// [`build`] with an injected clock and random generator, for tests.
pub fn build_with(store: Arc<ConfigStore>, clock: Clock, mut rng: Rng) -> Arc<Hub> {
    let config = store.load();
    let layout = ShardMap::new(config.shard_count().ilog2());
    let layout = if config.is_clustered() {
        layout.with_databases(config.spread_database())
    } else {
        layout
    };
    let policy = config.maxmemory_policy;
    let limit_bytes = config.maxmemory.bytes();
    let seed = rng.next_u64();
    let keyspace = Arc::new(Keyspace::new(
        layout,
        policy,
        limit_bytes,
        seed,
        clock.wall_ms(),
    ));
    keyspace.set_compression(compression_of(&config));

    let events = Arc::new(EventDispatcher::default());
    events.configure(&keyspace, config.notify_keyspace_events);
    apply_config_changes(&store, &keyspace, &events);
    let pubsub = keyspace_notifications::create_pubsub(
        &store,
        &keyspace,
        &events,
        &clock,
        config.worker_count(),
    );

    let tracking = Tracking::new(keyspace.shards());
    let replication = Replication::new(keyspace.shard_map(), Arc::clone(&keyspace.log_signals));
    let run_id = (0..5)
        .map(|_| format!("{:08x}", rng.next_u64() as u32))
        .collect();
    let users = Users::new(config.requirepass.expose());
    // The thread for long scripts follows the workers.
    let rules = Rules::new(
        config.rules(),
        config.worker_count() + 1,
        Arc::clone(&keyspace),
    );

    let mut clients = Clients::default();
    let mut router = SlotRouter::standalone();
    if config.is_clustered() {
        clients.take_own_ids(rng.next_u64());
        router = SlotRouter::clustered();
        pubsub.subscriber_counts.enable();
    }

    let hub = Arc::new(Hub {
        staging: Default::default(),
        config: store,
        keyspace,
        keyspace_events: events,
        rules,
        clients,
        write_order: WriteOrder::new(config.worker_count()),
        pubsub,
        tracking,
        scripting: Default::default(),
        key_shapes: Default::default(),
        purges: Default::default(),
        overviews: Default::default(),
        cluster: ClusterHandle::new(router, clock.clone()),
        settings_installer: &NewSettings,
        sentinel: Sentinel::default(),
        replication,
        persistence: Default::default(),
        security: Security {
            users,
            ..Security::default()
        },
        stats: Stats::new(config.worker_count(), families::table().count()),
        events: Default::default(),
        process: ProcessState::new(run_id, clock.unix_time()),
        shutdown_signal: Default::default(),
        clock,
    });

    hub.persistence.set(
        Restriction::MissingDatabases,
        hub.config.promised_databases() != 0,
    );
    security::follow_config(&hub);
    hub
}

fn apply_config_changes(
    store: &ConfigStore,
    keyspace: &Arc<Keyspace>,
    events: &Arc<EventDispatcher>,
) {
    let keyspace = Arc::clone(keyspace);
    let events = Arc::clone(events);
    store.on_change(Box::new(move |before: &Config, after: &Config| {
        if before.maxmemory != after.maxmemory {
            keyspace.set_limit_bytes(after.maxmemory.bytes());
            warn_of_maxmemory(after);
        }
        if before.maxmemory_policy != after.maxmemory_policy {
            keyspace.set_policy(after.maxmemory_policy);
        }
        if compression_of(before) != compression_of(after) {
            keyspace.set_compression(compression_of(after));
        }
        if before.notify_keyspace_events != after.notify_keyspace_events {
            events.configure(&keyspace, after.notify_keyspace_events);
        }
        Ok(())
    }));
}

/// The store's mode of compression for a configuration.
fn compression_of(config: &Config) -> Mode {
    match config.compression {
        _ if config.debug_compress_all => Mode::Always,
        Compression::No => Mode::No,
        Compression::Auto => Mode::Auto,
        Compression::Yes => Mode::Yes,
    }
}

#[cfg(test)]
mod tests {
    use super::{build, http_port, maxmemory_warning};
    use larder_command::core::context::WorkerLocal;
    use larder_command::core::session::Session;
    use larder_command::dispatch::execute::{CommandOutcome, execute};
    use larder_config::Config;
    use larder_config::sources::Startup;
    use larder_config::store::ConfigStore;
    use larder_hub::clients::NewClient;
    use larder_resp::args::OwnedArgs;
    use larder_resp::reply::{Proto, Reply};
    use std::io::IoSlice;
    use std::net::TcpListener;
    use std::sync::Arc;

    #[test]
    fn a_full_store_refuses_to_move_a_value_and_keeps_it() {
        let hub = build(Arc::new(ConfigStore::new(
            Config {
                shards: 1,
                ..Config::default()
            },
            None,
        )));
        let new = NewClient {
            peer: String::new(),
            local: String::new(),
            unix: false,
            worker: 0,
            descriptor: 0,
            now: hub.clock.unix_time(),
        };
        let mut session = Session::new(
            hub.clients.register(new, 1).expect("a free client slot"),
            true,
        );
        let mut worker = WorkerLocal::new(Arc::clone(&hub), 0);
        let mut check = |words: &[&str], expected: &str| {
            worker.refresh_now();
            let mut reply = Reply::new(Proto::Resp2);
            let request = OwnedArgs::from_slices(words);
            assert_eq!(
                execute(&mut worker, &mut session, &mut reply, request.as_args()),
                CommandOutcome::Done
            );
            let mut slices = [IoSlice::new(&[]); 8];
            let filled = reply.slices(&mut slices);
            let text: Vec<u8> = slices[..filled]
                .iter()
                .flat_map(|slice| slice.to_vec())
                .collect();
            assert!(
                text.starts_with(expected.as_bytes()),
                "{words:?}: {}",
                text.escape_ascii()
            );
        };
        check(&["SET", "k", "v"], "+OK");
        for number in 0..2 {
            hub.keyspace.lock(0).db(number).exhaust();
        }
        // Keys of this length do not fit into the index slot.
        let long = "k".repeat(1000);
        check(&["RENAME", "k", &long], "-OOM");
        check(&["GET", "k"], "$1\r\nv");
        check(&["MOVE", "k", "1"], "-OOM");
        check(&["GET", "k"], "$1\r\nv");
    }

    #[test]
    fn an_implausible_maxmemory_causes_a_warning() {
        let machine = Some(8 << 30);
        assert!(maxmemory_warning(64, machine).is_some_and(|text| text.contains("64 bytes")));
        assert!(
            maxmemory_warning(100 << 30, machine)
                .is_some_and(|text| text.contains("100.00G") && text.contains("8.00G"))
        );
        assert!(maxmemory_warning(7 << 30, machine).is_some_and(|text| text.contains("to 6118mb")));
        for sound in [
            (0, machine),
            (64 << 20, machine),
            (6118 << 20, machine),
            (100 << 30, None),
        ] {
            assert_eq!(maxmemory_warning(sound.0, sound.1), None, "{sound:?}");
        }
    }

    #[test]
    fn a_metrics_port_in_use_is_an_error_only_where_it_was_given() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let metrics_port = taken.local_addr().expect("an address").port();
        let store = ConfigStore::new(
            Config {
                metrics_port,
                ..Config::default()
            },
            None,
        );
        assert!(http_port(&store, &store.load()).is_ok_and(|bound| bound.is_empty()));
        let config = Config::clone(&store.load());
        let startup = Startup {
            config,
            explicit: vec!["metrics-port"],
            ..Startup::default()
        };
        let store = ConfigStore::of_startup(startup, None);
        let why = http_port(&store, &store.load())
            .expect_err("it is in use")
            .to_string();
        assert!(why.contains(&metrics_port.to_string()), "{why}");
    }
}
