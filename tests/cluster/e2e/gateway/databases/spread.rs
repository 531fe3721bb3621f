//! With `cluster-spread-database 15`, database 0 behaves like one Redis, and each database keeps
//! its number everywhere.

use super::super::gateway;
use super::{CROSSSLOT, Cluster, connect, connect_to, key_of, start};
use support::data::{assert_equal, contents, fill_all_types, larder, pipeline, start_loaded};
use support::files::directory;
use support::server::Server;
use support::transfer::{RunningImport, url};

const SPREAD_15: [&str; 2] = ["--cluster-spread-database", "15"];

#[test]
fn no_two_numbers_name_the_same_keys() {
    let cluster = start(&SPREAD_15);
    for number in 0..3 {
        let mut client = connect(&cluster, number);
        assert!(client.line("CLIENT INFO").text().contains(" db=0 "));
        client.check_all(&format!(
            r#"
            MSETNX a 0 b 0                      => 1
            EVAL "return redis.call('DBSIZE')" 0 => 2
            COPY a c DB 0                       => 1
            MOVE a 15                           => 1
            COPY b b DB 15                      => 1
            SELECT 15                           => OK
            SET b 15                            => OK
            SINTER a b                          => {CROSSSLOT}
            DBSIZE                              => 2
            MOVE a 0                            => 1
            GET b                               => "15"
            FLUSHDB                             => OK
            RESET                               => RESET
            MGET a b c                          => ["0", "0", "0"]
            FLUSHALL                            => OK
            DBSIZE                              => 0
            "#
        ));
    }

    let target = cluster.id(0);
    let mut node = cluster.connect(0);
    let refusal = node.cmd(&["CLUSTER", "MOVE-DATABASE", "15", &target]);
    assert!(
        refusal.to_string().contains("not 15, which is spread"),
        "{refusal}"
    );
    node.check(&format!("CLUSTER MOVE-DATABASE 0 {target}"), "OK");
}

#[test]
fn cluster_clients_see_only_the_spread_database() {
    let cluster = start(&[&SPREAD_15[..], &["--notify-keyspace-events", "E$"]].concat());
    let target = cluster.id(0);
    cluster
        .connect(0)
        .check(&format!("CLUSTER MOVE-DATABASE 0 {target}"), "OK");
    let key = key_of(&cluster, 0);
    let mut subscribers = [cluster.connect(0), connect(&cluster, 0)];
    for subscriber in &mut subscribers {
        subscriber.line("PSUBSCRIBE __keyevent@*__:set");
    }

    let mut whole = connect(&cluster, 0);
    whole.check("SET job 1", "OK");
    let mut node = cluster.connect(0);
    node.check_all(&format!(
        r#"
        SELECT 0                      => OK
        SET {key} 15                  => OK
        COPY {key} {{{key}}}2 DB 0    => 1
        DEL {{{key}}}2                => 1
        DBSIZE                        => 1
        KEYS *                        => ["{key}"]
        RESET                         => RESET
        GET {key}                     => "15"
        "#
    ));
    assert!(node.line("SELECT 15").is_error());
    connect_to(&cluster, 1, 15).check(&format!("GET {key}"), r#""15""#);

    let event = |db: usize, key: &str| {
        format!(r#"["pmessage", "__keyevent@*__:set", "__keyevent@{db}__:set", "{key}"]"#)
    };
    let [at_node, at_gateway] = &mut subscribers;
    at_node.expect(&event(0, &key));
    at_gateway.expect(&event(0, "job"));
    at_gateway.expect(&event(15, &key));

    node.check_all("FLUSHALL => OK\nDBSIZE => 0");
    whole.check("KEYS *", r#"["job"]"#);
}

/// Laravel has its jobs in database 0, and its cache in database 1.
#[test]
fn a_redis_moves_in_and_out_with_the_same_numbers() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut source = redis.connect();
    pipeline(&mut source, (0..500).map(|job| format!("RPUSH jobs {job}")));
    source.check("SET both 0", "OK");
    for db in [1, 15] {
        source.check_all(&format!("SELECT {db} => OK\nSET both {db} => OK"));
        source.check("FUNCTION FLUSH", "OK");
        fill_all_types(&mut source);
    }
    let expected = contents(&mut source, 16);

    let cluster = start(&SPREAD_15);
    for target in [cluster.address(0), gateway(&cluster, 1)] {
        let mut client = connect(&cluster, 2);
        client.check("FLUSHALL", "OK");
        let mut import = RunningImport::start(target, &[&url(redis.address())]);
        import.wait_for("Enter");
        import.finish();
        assert_equal(&contents(&mut client, 16), &expected);
    }

    let (_dir, dir) = directory();
    let exported = larder(
        gateway(&cluster, 0),
        &["export", &format!("{dir}/dump.rdb")],
    );
    assert!(exported.status.success(), "{}", exported.all());
    assert_equal(
        &contents(&mut start_loaded(&["--dir", &dir]).connect(), 16),
        &expected,
    );
    let returned = Server::start_redis(&["--dir", &dir]).expect("Redis is installed");
    let mut returned = returned.connect();
    cluster.wait("Redis has loaded the file", || {
        !returned.line("DBSIZE").is_error()
    });
    assert_equal(&contents(&mut returned, 16), &expected);

    connect_to(&cluster, 0, 1).check("FLUSHDB", "OK");
    connect(&cluster, 0).check_all("LLEN jobs => 500\nFLUSHDB => OK");
    connect_to(&cluster, 0, 15).check("GET both", r#""15""#);
}

#[test]
fn an_import_repeats_a_flush_and_a_function_on_all_nodes() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut source = redis.connect();
    for db in [0, 1, 15] {
        source.check(&format!("SELECT {db}"), "OK");
        pipeline(&mut source, (0..20).map(|key| format!("SET {key} {db}")));
    }

    let cluster = start(&SPREAD_15);
    let mut import = RunningImport::start(cluster.address(0), &[&url(redis.address())]);
    import.wait_for("Enter");
    source.check("FLUSHALL", "OK");
    let library = "#!lua name=late\nredis.register_function('one', function() return 1 end)";
    source.cmd(&["FUNCTION", "LOAD", library]);
    import.finish();

    for db in [0, 1, 15] {
        connect_to(&cluster, 0, db).check("DBSIZE", "0");
    }
    for number in 0..3 {
        cluster.connect(number).check("FCALL one 0", "1");
    }
}

#[test]
fn nodes_with_different_values_form_no_cluster_until_they_agree() {
    let mut cluster = Cluster::prepare(&["--dir", "{dir}"]);
    let nodes = [(); 3].map(|()| cluster.add_address());
    for (number, value) in nodes.into_iter().zip(["0", "15", "15"]) {
        cluster.run_with_flags(number, 3, &["--cluster-spread-database", value]);
    }
    cluster.wait("a node names the difference", || {
        cluster.output().contains("give all nodes the same value")
    });

    cluster.kill(0);
    cluster.run_with_flags(0, 3, &SPREAD_15);
    cluster.wait_ok();
    assert_eq!(cluster.info(0, "cluster_spread_database"), "15");
}

/// Starts a node with another value, which must end with an error that names the right one.
#[track_caller]
fn assert_refused(cluster: &mut Cluster, number: usize) {
    let said = "is 0 on this node, but its cluster was formed with 15";
    let before = cluster.output().matches(said).count();
    cluster.run_with_flags(number, 3, &["--cluster-spread-database", "0"]);
    assert_eq!(cluster.wait_exit(number), Some(1));
    assert!(
        cluster.output().matches(said).count() > before,
        "{}",
        cluster.output()
    );
}

#[test]
fn a_node_with_another_value_exits_and_keeps_its_keys() {
    let mut cluster = start(&[&SPREAD_15[..], &["--dir", "{dir}"]].concat());
    for db in [0, 15] {
        let mut client = connect_to(&cluster, 0, db);
        pipeline(&mut client, (0..100).map(|key| format!("SET {key} {db}")));
    }
    let expected = contents(&mut connect(&cluster, 0), 16);

    let newcomer = cluster.add_address();
    assert_refused(&mut cluster, newcomer);

    // Each node now has a snapshot.
    cluster.stop_together(&[0, 1, 2]);
    assert_refused(&mut cluster, 0);
    for number in 0..3 {
        cluster.run(number, 3);
    }
    cluster.wait_ok();
    assert_equal(&contents(&mut connect(&cluster, 0), 16), &expected);

    // After a crash, a node has only its slot table.
    cluster.kill(1);
    assert_refused(&mut cluster, 1);
    cluster.run(1, 3);
    cluster.wait_ok();
    assert_equal(&contents(&mut connect(&cluster, 0), 16), &expected);
}
