//! Replies that wait for the replicas of a slot. A list holds the writes that do not wait, so that
//! a new one needs a decision.

use larder::cluster_rules::id::{NODE_ID_BYTES, NodeId};
use larder::command::core::spec::handling::AckRule;
use larder::command::families;
use larder::config::Config;
use larder::config::choices::WriteAcks;
use larder::resp::args::OwnedArgs;
use larder::store::replication::changeset::ChangesetNumber;
use support::embedded::EmbeddedServer;

const REPLICA: NodeId = NodeId([1; NODE_ID_BYTES]);

/// Writes that only store a value, at least without options, or change only a fill lease.
const STORING: [&str; 7] = [
    "getlease", "mset", "msetex", "psetex", "set", "setex", "unlease",
];

#[test]
fn only_writes_that_store_a_value_do_not_wait() {
    let commands = families::table().all().iter();
    let not_held = commands.filter(|command| !matches!(command.spec.acks, AckRule::Held));
    let mut names: Vec<&str> = not_held.map(|command| command.full_name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, STORING);
}

#[test]
fn some_replies_wait_only_with_certain_options() {
    for (request, waits) in [
        ("set k v", false),
        ("set k nx", false),
        ("set k v ex 10 keepttl", false),
        ("set k v px 10 nx", true),
        ("set k v XX", true),
        ("set k v ifeq w", true),
        ("set k v get", true),
        ("set k v ifne w", true),
        ("mset k nx", false),
        ("msetex 1 k nx ex 10", false),
        ("msetex 1 k v nx", true),
    ] {
        let args = OwnedArgs::from_slices(&request.split(' ').collect::<Vec<_>>());
        let entry = families::table()
            .resolve(args.as_args())
            .expect("a valid request");
        assert_eq!(entry.spec.acks.waits(args.as_args()), waits, "{request}");
    }
}

/// A server whose slots all have a replica, which has applied nothing since.
fn replicated_server(mode: WriteAcks) -> EmbeddedServer {
    let server = EmbeddedServer::with_manual_clock(Config {
        cluster_write_acks: mode,
        ..Config::default()
    });
    let keyspace = &server.hub.keyspace;
    let replication = &server.hub.replication;
    replication.set_active(true);
    for shard in 0..keyspace.shards() {
        let slots: Vec<_> = keyspace.shard_map().local_slots().collect();
        let first_changeset = keyspace.lock(shard).log_slots(&slots);
        for slot in slots
            .iter()
            .filter_map(|&slot| keyspace.shard_map().slot_at(shard, slot))
        {
            replication.set_replicas(slot, &[REPLICA]);
        }
        replication.record_applied(REPLICA, shard as u8, first_changeset.previous());
    }
    server
}

/// Runs commands, and returns whether the last reply waits for the replica.
fn waits(server: &mut EmbeddedServer, row: &str) -> bool {
    let mut awaited = Vec::new();
    for command in row.split("; ") {
        let request = OwnedArgs::from_slices(&command.split(' ').collect::<Vec<_>>());
        assert!(!server.run(&request), "{command} failed");
        let writes = server
            .session
            .replicated_writes
            .as_mut()
            .and_then(|writes| writes.take_awaited());
        awaited = writes.map(|awaited| awaited.writes).unwrap_or_default();
        server.hub.replication.drop_applied(&mut awaited);
    }
    !awaited.is_empty()
}

#[test]
fn replies_wait_by_command_and_mode() {
    for (row, auto, all) in [
        ("GET missing", false, false),
        ("SET a v", false, true),
        ("SET b v; GET b", false, true),
        ("SET c v NX", true, true),
        ("SET d v; SET d w NX", true, true),
        ("LPOP missing", false, false),
        ("RPUSH e x; LPOP e", true, true),
        ("MULTI; SET f v; EXEC", true, true),
        ("SET g v; MULTI; GET g; EXEC", false, true),
        ("EVAL return(redis.call('SET',KEYS[1],'v')) 1 h", true, true),
        (
            "SET i v; EVAL return(redis.call('GET',KEYS[1])) 1 i",
            false,
            true,
        ),
        ("FLUSHALL", true, true),
        ("SET q v; PURGE PREFIX q", true, true),
        ("SET j v; DEL j", true, true),
        // The key may have expired here, and not yet on the replica.
        ("DEL missing", true, true),
        ("GETLEASE missing", false, false),
        ("SET k v; PEXPIRE k 60000", true, true),
        ("SET l v EX 60; GETEX l PERSIST", true, true),
        ("HSET m f v", true, true),
        ("HSET n f v; HEXPIRE n 60 FIELDS 1 f", true, true),
        ("RPUSH o x", true, true),
        ("DEL p; GET p", false, true),
        ("PING", false, false),
    ] {
        for (mode, expected) in [
            (WriteAcks::Auto, auto),
            (WriteAcks::All, all),
            (WriteAcks::None, false),
        ] {
            assert_eq!(
                waits(&mut replicated_server(mode), row),
                expected,
                "{row} with {mode:?}"
            );
        }
    }
}

#[test]
fn an_applied_write_is_not_awaited() {
    let mut server = replicated_server(WriteAcks::Auto);
    assert!(waits(&mut server, "INCR k"));
    for shard in 0..server.hub.keyspace.shards() {
        server
            .hub
            .replication
            .record_applied(REPLICA, shard as u8, ChangesetNumber(u64::MAX));
    }
    assert!(
        !waits(&mut server, "SET k v NX"),
        "the replica has the last change of the slot"
    );
}

#[test]
fn unconditional_sets_wait_while_a_replica_lags() {
    for (mode, expected) in [(WriteAcks::Auto, true), (WriteAcks::None, false)] {
        let mut server = replicated_server(mode);
        server.hub.replication.set_lagging(0, true);
        assert_eq!(waits(&mut server, "SET k v"), expected, "{mode:?}");
        assert!(!waits(&mut server, "GET k"), "{mode:?}");
    }
}
