//! Replies that wait for the replicas of a slot. Every command that may write is in one of two lists, so that a new
//! one needs a decision.

use crate::support::embedded::EmbeddedServer;
use crate::table::report;
use larder::cluster::id::{NODE_ID_BYTES, NodeId};
use larder::command::core::spec::flags::WRITE;
use larder::command::core::spec::rules::{AckRule, MultiRule};
use larder::command::families;
use larder::config::Config;
use larder::config::choices::WriteAcks;
use larder::resp::args::OwnedArgs;

const REPLICA: NodeId = NodeId([1; NODE_ID_BYTES]);

/// Replies that only confirm a change.
const CONFIRMING: &str = "
    append bitop copy del expire expireat flushall flushdb function|delete function|flush function|load
    function|restore geoadd georadius georadiusbymember geosearchstore getex hdel hexpire hexpireat hgetex
    hmset hpersist hpexpire hpexpireat hset linsert lpush lpushx lrem lset ltrim migrate move mset persist
    pexpire pexpireat pfadd pfdebug pfmerge psetex restore restore-asking rpush rpushx sadd sdiffstore setbit
    setex setrange sinterstore sort srem sunionstore swapdb unlink xack xadd xdel xgroup|create
    xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid xsetid xtrim zdiffstore zinterstore
    zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore
";

/// Replies that can give the client something exclusive: a lock, an element, or the next number of a counter.
const EXCLUSIVE: &str = "
    bitfield blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin decr decrby eval evalsha exec fcall
    getdel getset hgetdel hincrby hincrbyfloat hsetex hsetnx incr incrby incrbyfloat lmove lmpop lpop msetnx
    rename renamenx rpop rpoplpush set setnx smove spop xautoclaim xclaim xreadgroup zadd zincrby zmpop
    zpopmax zpopmin
";

#[test]
fn each_write_command_has_a_considered_rule() {
    let is_listed = |list: &str, name: &str| list.split_whitespace().any(|known| known == name);
    let mut bad = Vec::new();
    for entry in families::table().all().iter().filter(|entry| entry.spec.handler.is_some()) {
        let spec = entry.spec;
        let name = entry.full_name.as_str();
        let writes = spec.has(WRITE) || spec.script.is_some() || spec.multi == MultiRule::Exec;
        let waits = !matches!(spec.acks, AckRule::Async);
        if waits != is_listed(EXCLUSIVE, name) && !name.ends_with("_ro") {
            bad.push(format!("{name}: its rule and the list EXCLUSIVE differ"));
        }
        if (writes && !waits) != is_listed(CONFIRMING, name) {
            bad.push(format!("{name}: decide whether its reply waits, or remove it from CONFIRMING"));
        }
    }
    for name in CONFIRMING.split_whitespace().chain(EXCLUSIVE.split_whitespace()) {
        if families::table().find_full(name.as_bytes()).is_none() {
            bad.push(format!("{name}: there is no such command"));
        }
    }
    report(bad);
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
        ("hsetex k ex 10 fields 1 fnx v", false),
        ("hsetex k ex 10 fnx fields 1 f v", true),
        ("hsetex k fxx fields 1 f v", true),
        ("zadd k 1 nx", false),
        ("zadd k gt ch 1 m", false),
        ("zadd k nx 1 m", true),
        ("zadd k xx incr 1 m", true),
        ("bitfield k set u8 0 1", false),
        ("bitfield k overflow fail incrby u8 0 1", true),
        ("incr k", true),
        ("get k", false),
    ] {
        let args = OwnedArgs::from_slices(&request.split(' ').collect::<Vec<_>>());
        let entry = families::table().resolve(args.as_args()).expect("a valid request");
        assert_eq!(entry.spec.acks.waits(args.as_args()), waits, "{request}");
    }
}

/// A server whose slots all have a replica, which has applied nothing since.
fn replicated_server(mode: WriteAcks) -> EmbeddedServer {
    let server = EmbeddedServer::new(Config { cluster_write_acks: mode, ..Config::default() });
    let keyspace = &server.hub.keyspace;
    let replication = &server.hub.replication;
    replication.set_active(true);
    for shard in 0..keyspace.shards() {
        let slots: Vec<_> = keyspace.shard_map().local_slots().collect();
        let first_block = keyspace.lock(shard).log_slots(&slots);
        for slot in slots.iter().filter_map(|&slot| keyspace.shard_map().slot_at(shard, slot)) {
            replication.set_replicas(slot, &[REPLICA]);
        }
        replication.record_applied(REPLICA, shard as u8, first_block - 1);
    }
    server
}

/// Runs commands, and returns whether the last reply waits for the replica.
fn waits(server: &mut EmbeddedServer, row: &str) -> bool {
    let mut awaited = Vec::new();
    for command in row.split("; ") {
        let request = OwnedArgs::from_slices(&command.split(' ').collect::<Vec<_>>());
        assert!(!server.run(&request), "{command} failed");
        let writes = server.session.replicated_writes.as_mut().and_then(|writes| writes.take_awaited());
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
        ("SET i v; EVAL return(redis.call('GET',KEYS[1])) 1 i", false, true),
        ("FLUSHALL", false, true),
        ("PING", false, false),
    ] {
        for (mode, expected) in [(WriteAcks::Auto, auto), (WriteAcks::All, all), (WriteAcks::None, false)] {
            assert_eq!(waits(&mut replicated_server(mode), row), expected, "{row} with {mode:?}");
        }
    }
}

#[test]
fn an_applied_write_is_not_awaited() {
    let mut server = replicated_server(WriteAcks::Auto);
    assert!(waits(&mut server, "INCR k"));
    for shard in 0..server.hub.keyspace.shards() {
        server.hub.replication.record_applied(REPLICA, shard as u8, u64::MAX);
    }
    assert!(!waits(&mut server, "SET k v NX"), "the replica has the last change of the slot");
}
