//! The ways from a running Redis or Redis Cluster into a cluster.

use std::net::SocketAddr;
use std::process::Command;

use support::client::Client;
use support::cluster::Cluster;
use support::data::{
    Contents, assert_equal, contents, field_ttls, fill_field_ttls, fill_strings, larder,
};
use support::files::directory;
use support::server::{Server, has_redis, reserve_port};
use support::tool;
use support::transfer::{
    NO_DELAY, RunningImport, assert_fails, import_under_load, migrate_all, peers, url,
};

/// The keys of all nodes.
pub fn cluster_contents(cluster: &Cluster) -> Contents {
    cluster
        .running()
        .into_iter()
        .flat_map(|node| contents(&mut cluster.connect(node), 1))
        .collect()
}

#[test]
#[ignore = "nightly"]
fn a_cluster_gets_commands_on_several_slots_while_a_node_joins() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let mut cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let expected = import_under_load(&redis, cluster.address(0), || _ = cluster.join());
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
}

#[test]
#[ignore = "nightly"]
fn all_primaries_of_a_redis_cluster_are_imported() {
    if !tool::is_installed("redis-server", &["--version"]) {
        return;
    }
    let redis = Cluster::start_redis(None);
    let server = Server::start(&[]);
    redis.fill((0..3_000).map(|number| (format!("key:{number}"), number.to_string())));
    let unreachable = format!("redis://127.0.0.1:{}", reserve_port());
    let output = larder(
        server.address(),
        &["import", &unreachable, &url(redis.address(4)), "--cut-over"],
    );
    assert!(
        output.all().contains("imported 3,000 keys"),
        "{}",
        output.all()
    );
    server.connect().check("DBSIZE", "3000");
}

#[test]
#[ignore = "nightly"]
fn redis_cli_imports_into_a_cluster() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    fill_strings(&mut redis.connect(), 500, 'a');
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let target = cluster.address(0).to_string();
    let source = redis.address().to_string();
    let words = [
        "--cluster",
        "import",
        &target,
        "--cluster-from",
        &source,
        "--cluster-copy",
    ];
    let finished = tool::run(Command::new("redis-cli").args(words), b"");
    assert!(finished.status.success(), "{}", finished.all());
    assert_equal(
        &cluster_contents(&cluster),
        &contents(&mut redis.connect(), 1),
    );
}

/// Uses the settings in `docs/guides/redis.md`.
#[test]
#[ignore = "release: it needs redis-shake, which no package registry has"]
fn redis_shake_copies_through_the_gateway() {
    if !tool::is_installed("which", &["redis-shake"]) {
        return;
    }
    let Some(redis) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    fill_strings(&mut redis.connect(), 5_000, 'a');
    let cluster = Cluster::start(2, &["--gateway-port", "6380"]);
    let (_dir, dir) = directory();
    cluster.wait_ok();
    let page = support::pages::read("docs/guides/redis.md");
    let settings = page
        .split("```toml\n")
        .find(|block| block.starts_with("[sync_reader]"))
        .expect("the settings");
    let settings = settings
        .split("```")
        .next()
        .unwrap_or_default()
        .replace("SOURCE:6379", &redis.address().to_string());
    let gateway = format!("{}:6380", cluster.address(0).ip());
    std::fs::write(
        format!("{dir}/shake.toml"),
        settings.replace("LARDER:GATEWAY_PORT", &gateway),
    )
    .expect("a file");
    let _shake = tool::Background::start(
        Command::new("redis-shake")
            .arg("shake.toml")
            .current_dir(&dir),
    );
    cluster.wait("the keys arrive", || cluster.key_count() == 5_000);
    redis
        .connect()
        .check_all("DEL key:1 => 1\nRPUSH list a b => 2");
    cluster.wait("the changes arrive", || {
        cluster_contents(&cluster) == contents(&mut redis.connect(), 1)
    });
}

#[test]
#[ignore = "nightly"]
fn an_import_fails_if_the_source_cluster_changes() {
    if !has_redis() {
        return;
    }
    let source = Cluster::start_redis(None);
    let server = Server::start(&[]);
    let follow = || {
        let mut import = RunningImport::start(server.address(), &[&url(source.address(0))]);
        import.wait_for("press Enter");
        import
    };
    let role = |node| source.connect(node).line("ROLE").items()[0].text();

    // The first primary owns slot 0.
    let import = follow();
    source.connect(0).check(
        &format!("CLUSTER SETSLOT 0 MIGRATING {}", source.id(1)),
        "OK",
    );
    assert_fails(&import.cut_over(), "has moved slots or failed over");
    assert_fails(
        &larder(
            server.address(),
            &["import", &url(source.address(1)), "--cut-over"],
        ),
        "is moving slots",
    );
    source.connect(0).check("CLUSTER SETSLOT 0 STABLE", "OK");

    let import = follow();
    source.connect(5).check("CLUSTER FAILOVER TAKEOVER", "OK");
    source.wait("a primary steps down", || {
        (0..3).any(|node| role(node) == "slave")
    });
    assert_fails(&import.cut_over(), "has moved slots or failed over");
}

#[test]
#[ignore = "nightly"]
fn migrate_sends_keys_to_their_node_and_through_the_gateway() {
    let cluster = Cluster::start(2, &["--gateway-port", "6380"]);
    cluster.wait_ok();
    let gateway = SocketAddr::new(cluster.address(0).ip(), 6380);
    let mut target = Client::connect(gateway).expect("a connection");
    for peer in peers() {
        let mut source = peer.connect();
        for number in 0..20 {
            source.check(&format!("SET key:{number} value"), "OK");
        }
        fill_field_ttls(&mut source, "ttl");
        target.check("FLUSHALL", "OK");
        assert_eq!(migrate_all(&mut source, gateway, ""), "OK");
        assert_equal(&cluster_contents(&cluster), &contents(&mut source, 1));
        assert_eq!(
            field_ttls(&mut target, "ttl"),
            field_ttls(&mut source, "ttl")
        );

        // Each node takes its own keys, and MIGRATE reports the others.
        target.check("FLUSHALL", "OK");
        for node in 0..2 {
            let reply = migrate_all(&mut source, cluster.address(node), "");
            assert!(reply.contains("MOVED"), "{reply}");
        }
        assert_equal(&cluster_contents(&cluster), &contents(&mut source, 1));
    }
}
