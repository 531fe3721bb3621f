//! Random commands with short TTLs run on a source during its snapshot and its stream. A real
//! replica and Larder follow it, and must end equal. The same holds for real replicas that follow
//! Larder.
//!
//! `LARDER_TEST_ROUNDS` makes the workload longer.

use support::data::wait_for_info;
use support::differential::{DATABASES, FieldTtls, Workload, assert_same, lasting_keys};
use support::server::{Server, wait_until};
use support::transfer::{NO_DELAY, RunningImport, url};

#[test]
fn an_import_stays_right_while_both_sides_close_its_connections() {
    let Some(source) =
        Server::start_redis(&[&NO_DELAY[..], &["--repl-backlog-size", "64mb"]].concat())
    else {
        return;
    };
    let server = Server::start(&[]);
    let mut import = RunningImport::start(
        server.address(),
        &[&url(source.address()), "--compare", "600"],
    );
    let mut workload = Workload::new(&source, FieldTtls::Any);
    import.wait_for("following its changes");
    workload.run();
    source.connect().check("CLIENT KILL TYPE replica", "1");
    // The commands wait in the backlog, and their keys expire at the target.
    workload.run();
    server.connect().line("CLIENT KILL TYPE normal");
    import.wait_for("following its changes");
    workload.run();
    workload.client.line("CLIENT KILL TYPE normal");
    workload.run();
    import.finish();
    let expected = lasting_keys(&mut source.connect(), DATABASES);
    assert_same(
        "the server",
        &lasting_keys(&mut server.connect(), DATABASES),
        &expected,
    );
}

fn follow_larder(replica: &Server, field_ttls: FieldTtls) {
    let source = Server::start(&[]);
    let mut client = replica.connect();
    let mut workload = Workload::new(&source, field_ttls);
    workload.run();
    client.check(&format!("REPLICAOF 127.0.0.1 {}", source.port()), "OK");
    workload.run();
    wait_for_info(&mut client, "master_link_status", "up");
    workload.run();
    let expected = lasting_keys(&mut source.connect(), DATABASES);
    // Larder sends changed keys in any order, so no single key shows that all have arrived.
    wait_until("the replica has the same keys", || {
        lasting_keys(&mut client, DATABASES) == expected
    });
    let mut admin = source.connect();
    wait_until("the replica has removed the expired keys", || {
        client.line("DBSIZE") == admin.line("DBSIZE")
    });
}

#[test]
fn redis_follows_larder() {
    if let Some(replica) = Server::start_redis(&[]) {
        follow_larder(&replica, FieldTtls::Any);
    }
}

#[test]
fn valkey_follows_larder() {
    if let Some(replica) = Server::start_valkey(&[]) {
        follow_larder(&replica, FieldTtls::Lasting);
    }
}
