//! A real replica, a server and a cluster follow a source that runs random commands. All must end
//! equal.

use support::cluster::Cluster;
use support::data::{fill_strings, info};
use support::differential::{
    DATABASES, FieldTtls, Workload, assert_same, lasting_keys, wait_for_replicas,
};
use support::server::{Server, wait_until};
use support::transfer::{
    NO_DELAY, REPLICATION_LOGIN, REPLICATION_USER, RunningImport, replication_url, url,
};

use crate::e2e::persistence::database_transfers::{GATEWAY, gateway};

/// A real replica is the control. REPLICAOF and imports into a server and into a cluster share a
/// slow snapshot. All but the last have only the permissions of a replica.
fn follow_from(start: impl Fn(&[&str]) -> Option<Server>, field_ttls: FieldTtls) {
    let Some(source) = start(&NO_DELAY) else {
        return;
    };
    let mut admin = source.connect();
    let mut workload = Workload::new(&source, field_ttls);
    let cluster = Cluster::start(2, GATEWAY);
    let server = Server::start(&[]);
    admin.check(REPLICATION_USER, "OK");
    fill_strings(&mut admin, 100, 'v');
    workload.run();
    cluster.wait_ok();

    let port = source.port();
    let replica_flags = [&["--replicaof", "127.0.0.1", &port], &REPLICATION_LOGIN[..]].concat();
    let Some(control) = start(&replica_flags) else {
        return;
    };
    wait_for_replicas(&source, &[&control]);
    // The next snapshot waits for the three other followers.
    admin.check(
        "CONFIG SET repl-diskless-sync-delay 600 repl-diskless-sync-max-replicas 3",
        "OK",
    );
    admin.check("CONFIG SET rdb-key-save-delay 2000", "OK");
    let replica = Server::start(&replica_flags);
    let restricted = [
        &replication_url(source.address()),
        "--pause",
        "0",
        "--compare",
        "600",
    ];
    let mut imports = [
        RunningImport::start(server.address(), &restricted),
        RunningImport::start(
            cluster.address(0),
            &[&url(source.address()), "--compare", "600"],
        ),
    ];
    wait_until("the snapshot begins", || {
        info(&mut admin, "total_forks") == "2"
    });
    admin.check(
        "CONFIG SET repl-diskless-sync-delay 0 rdb-key-save-delay 0",
        "OK",
    );
    workload.run();
    for import in &mut imports {
        import.wait_for("following its changes");
    }
    workload.run();
    wait_for_replicas(&source, &[&control, &replica]);
    assert_eq!(info(&mut admin, "sync_full"), "4", "{}", replica.output());
    let [into_server, into_cluster] = imports;
    into_server.finish();
    into_cluster.finish();

    let mut expected = lasting_keys(&mut admin, DATABASES);
    assert_same(
        "REPLICAOF",
        &lasting_keys(&mut replica.connect(), DATABASES),
        &expected,
    );
    assert_same(
        "the server",
        &lasting_keys(&mut server.connect(), DATABASES),
        &expected,
    );
    assert_same(
        "the cluster",
        &lasting_keys(&mut gateway(&cluster), DATABASES),
        &expected,
    );
    expected.retain(|(db, _), _| *db == 0);
    // A replica of Redis 8.8 ignores HPERSIST for a field that has expired by its own clock, and so
    // loses the field.
    let mut found = lasting_keys(&mut control.connect(), 1);
    for keys in [&mut found, &mut expected] {
        keys.retain(|(_, key), _| field_ttls != FieldTtls::Any || !key.starts_with("hash"));
    }
    assert_same("the control", &found, &expected);
}

#[test]
#[ignore = "nightly"]
fn larder_follows_redis_as_its_replica_does() {
    follow_from(Server::start_redis, FieldTtls::Any);
}

#[test]
#[ignore = "nightly"]
fn larder_follows_valkey_as_its_replica_does() {
    follow_from(Server::start_valkey, FieldTtls::Lasting);
}
