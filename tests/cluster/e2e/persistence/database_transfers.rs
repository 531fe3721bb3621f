//! The databases of a cluster on the ways from a Redis and back to one.

use std::net::SocketAddr;

use support::client::Client;
use support::cluster::Cluster;
use support::data::{
    assert_equal, contents, fill_strings, larder, pipeline, start_loaded, wait_for_info,
};
use support::files::directory;
use support::server::{Server, wait_until};
use support::transfer::{NO_DELAY, REPLICATION_USER, RunningImport, follow, replication_url, url};

/// The flags that [`gateway`] needs.
pub const GATEWAY: &[&str] = &["--gateway-port", "6380"];
/// The tests use the databases below this number.
const DATABASES: usize = 4;

fn gateway_address(cluster: &Cluster) -> SocketAddr {
    SocketAddr::new(cluster.address(0).ip(), 6380)
}

/// A connection to the gateway of the first node.
pub fn gateway(cluster: &Cluster) -> Client {
    Client::connect(gateway_address(cluster)).expect("a connection")
}

fn start_cluster() -> Cluster {
    let cluster = Cluster::start(2, GATEWAY);
    cluster.wait_ok();
    cluster
}

/// Runs commands that semicolons separate.
fn run(client: &mut Client, commands: &str) {
    pipeline(
        client,
        commands.split(';').map(|command| command.trim().to_owned()),
    );
}

/// The source's user may not read keys, so the import fails if it does not replay a command.
#[test]
#[ignore = "nightly"]
fn an_import_replays_commands_on_any_keys_of_a_database() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let cluster = start_cluster();
    let mut source = redis.connect();
    source.check(REPLICATION_USER, "OK");
    run(&mut source, "SET a 0; SELECT 1; SET a 1; SET flushed 1");
    let mut import = RunningImport::start(
        cluster.address(0),
        &[&replication_url(redis.address()), "--pause", "0"],
    );
    import.wait_for("following its changes");
    // The stream is the first to use these two databases, and each node gets one of them.
    for db in [2, 3] {
        run(
            &mut source,
            &format!(
                "SELECT {db}; RPUSH a 1 2 {db}; MULTI; LMOVE a b LEFT LEFT; INCR c; EXEC; RENAME c d"
            ),
        );
    }
    run(
        &mut source,
        "SELECT 0; FLUSHDB; SET b 0; SELECT 1; FLUSHDB; SET b 1",
    );
    import.finish();
    assert_equal(
        &contents(&mut gateway(&cluster), DATABASES),
        &contents(&mut source, DATABASES),
    );
}

#[test]
#[ignore = "nightly"]
fn an_import_follows_commands_on_several_databases_or_says_why_not() {
    let Some(redis) = Server::start_redis(&[&NO_DELAY[..], &["--databases", "20"]].concat()) else {
        return;
    };
    let cluster = start_cluster();
    let mut source = redis.connect();
    run(
        &mut source,
        "SET flushed 0; SELECT 1; SET flushed 1; SELECT 2; SET flushed 2",
    );
    let start_import = || {
        let mut import =
            RunningImport::start(cluster.address(0), &[&url(redis.address()), "--pause", "0"]);
        import.wait_for("following its changes");
        import
    };
    let import = start_import();
    run(
        &mut source,
        "FLUSHALL; SELECT 0; MSET a 1 b 2 c 3; MOVE a 1; COPY b copy DB 2; MOVE c 17;
        MULTI; INCR b; SELECT 1; INCR a; SELECT 3; SET d 4; EXEC; MOVE d 0",
    );
    let output = import.cut_over();
    assert_eq!(output.status.code(), Some(2), "{}", output.all());
    assert!(
        output
            .stdout
            .contains("skipped keys: 1 (database 17, which the target lacks)"),
        "{}",
        output.all()
    );
    assert_equal(
        &contents(&mut gateway(&cluster), DATABASES),
        &contents(&mut source, DATABASES),
    );
    let used = cluster.connect(0).line("CLUSTER DATABASES");
    assert_eq!(used.items().len(), DATABASES - 1, "{used}");

    let import = start_import();
    source.check("SWAPDB 1 2", "OK");
    let output = import.cut_over();
    assert!(
        !output.status.success() && output.stderr.contains("the source ran SWAPDB"),
        "{}",
        output.all()
    );
}

#[test]
fn databases_go_from_a_file_into_a_cluster_and_back_to_redis() {
    let (_source_dir, source_dir) = directory();
    let Some(redis) = Server::start_redis(&["--dir", &source_dir]) else {
        return;
    };
    let cluster = start_cluster();
    let mut source = redis.connect();
    run(
        &mut source,
        "MSET a 0 b 0; SELECT 1; MSET a 1 b 1; SELECT 3; RPUSH a 1 2; HSET b f 3; EXPIRE b 100000",
    );
    source.check("SAVE", "OK");
    let expected = contents(&mut source, DATABASES);
    let imported = larder(
        cluster.address(0),
        &["import", &format!("{source_dir}/dump.rdb")],
    );
    assert!(imported.status.success(), "{}", imported.all());
    assert_equal(&contents(&mut gateway(&cluster), DATABASES), &expected);

    let (_dir, dir) = directory();
    let exported = larder(cluster.address(1), &["export", &format!("{dir}/dump.rdb")]);
    assert!(exported.status.success(), "{}", exported.all());
    let Some(loaded) = Server::start_redis(&["--dir", &dir]) else {
        return;
    };
    wait_for_info(&mut loaded.connect(), "loading", "0");
    assert_equal(&contents(&mut loaded.connect(), DATABASES), &expected);

    // Each replica has the slots and the database that its node owns.
    let mut replicas = [
        follow(&redis, cluster.address(0)),
        follow(&loaded, cluster.address(1)),
    ];
    let mut client = gateway(&cluster);
    run(
        &mut client,
        "SET a new; SELECT 1; DEL a; SET c new; SELECT 3; SET d new",
    );
    let expected = contents(&mut client, DATABASES);
    wait_until("the replicas have each key once", || {
        let mut found = Vec::from_iter(
            replicas
                .iter_mut()
                .flat_map(|replica| contents(replica, DATABASES)),
        );
        found.sort();
        found == Vec::from_iter(expected.clone())
    });
}

#[test]
fn a_gateway_does_not_pass_the_keys_of_its_node_off_as_all_keys() {
    let cluster = Cluster::start(1, &[GATEWAY, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    let mut client = gateway(&cluster);
    let assert_refused = |client: &mut Client, line: &str| {
        let reply = client.line(line);
        assert!(
            reply.is_error() && reply.to_string().contains("`larder export FILE`"),
            "{line}: {reply}"
        );
    };

    for db in 0..2 {
        client.check(&format!("SELECT {db}"), "OK");
        for line in [
            "SAVE",
            "BGSAVE",
            "BGSAVE SCHEDULE",
            "DEBUG DIGEST",
            "DEBUG RELOAD",
        ] {
            assert_refused(&mut client, line);
            client.check("MULTI", "OK");
            assert_refused(&mut client, line);
            assert!(client.line("EXEC").to_string().starts_with("-EXECABORT"));
        }
    }
    assert_refused(&mut client, "SYNC");
    assert_refused(&mut client, "PSYNC ? -1");
    assert!(!cluster.dir(0).join("dump.rdb").exists());
    cluster.connect(0).check("SAVE", "OK");
}

#[test]
fn an_export_at_a_gateway_has_all_keys_of_all_databases() {
    let cluster = start_cluster();
    let mut client = gateway(&cluster);
    for db in 0..DATABASES {
        client.check(&format!("SELECT {db}"), "OK");
        fill_strings(&mut client, 100 + db, 'x');
    }

    let (_dir, dir) = directory();
    let file = format!("{dir}/dump.rdb");
    let exported = larder(gateway_address(&cluster), &["export", &file]);
    assert!(exported.status.success(), "{}", exported.all());
    let single = start_loaded(&["--dir", &dir]);
    assert_equal(
        &contents(&mut single.connect(), DATABASES),
        &contents(&mut gateway(&cluster), DATABASES),
    );

    let imported = larder(gateway_address(&cluster), &["import", &file]);
    assert!(
        imported.status.success() && imported.stderr.contains("may miss the evictions"),
        "{}",
        imported.all()
    );
}
