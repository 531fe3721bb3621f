//! Commands that delete absent keys while another node has an old copy of their slots: the copy must lose these keys.

use crate::support::embedded::EmbeddedServer;
use larder::base::slot::{SLOT_COUNT, Slot};
use larder::config::Config;
use larder::resp::args::OwnedArgs;
use larder::store::transfer::export::SlotExport;
use larder::store::transfer::record::Record;
use larder::store::transfer::send_buffer::SendBuffer;
use std::collections::BTreeSet;

/// Commands after which KEY is absent.
const REMOVALS: &[&str] = &[
    // The key does not exist.
    "DEL KEY",
    "UNLINK other KEY",
    "GETDEL KEY",
    "SET KEY v XX",
    "LREM KEY 0 a",
    "HDEL KEY f",
    "SREM KEY a",
    "XTRIM KEY MAXLEN 1",
    "ZADD KEY XX 1 a",
    "GEOADD KEY XX 1 1 a",
    "SORT none STORE KEY",
    "BITOP AND KEY none",
    "SUNIONSTORE KEY none",
    "ZRANGESTORE KEY none 0 1",
    "GEOSEARCHSTORE KEY none FROMLONLAT 1 1 BYRADIUS 1 km",
    "EVAL return(redis.call('DEL',KEYS[1])) 1 KEY",
    "MULTI; DEL KEY; EXEC",
    // The command removes the key.
    "SET KEY v; DEL KEY",
    "SET KEY v; EXPIRE KEY -1",
    "SET KEY v; RENAME KEY other",
    "SET KEY v; SUNIONSTORE KEY none",
    "RPUSH KEY a; RPOP KEY",
    "HSET KEY f v; HPEXPIRE KEY 0 FIELDS 1 f",
];

/// Commands that delete nothing, or leave KEY present.
const OTHERS: &[&str] = &[
    "GET KEY",
    "GETEX KEY PERSIST",
    "EXPIRE KEY 10",
    "LPOP KEY",
    "RPUSHX KEY a",
    "SMOVE KEY other a",
    "ZPOPMIN KEY",
    "EVAL return(redis.call('RPOP',KEYS[1])) 1 KEY",
    "WATCH KEY; UNWATCH",
    "PFCOUNT KEY",
    "EVAL_RO return(redis.call('GET',KEYS[1])) 1 KEY",
    "SUNIONSTORE other KEY",
    "COPY KEY other",
    "SET KEY v",
    "DEL KEY; SET KEY v",
];

/// Runs each row on a key of its own, and returns the keys.
fn run(server: &mut EmbeddedServer, rows: &[&str], prefix: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for (number, row) in rows.iter().enumerate() {
        let key = format!("{prefix}:{number}");
        for command in row.split("; ") {
            let words = command.split(' ').map(|word| if word == "KEY" { key.as_str() } else { word });
            let request = OwnedArgs::from_slices(&words.collect::<Vec<&str>>());
            assert!(!server.run(&request), "{command} failed");
        }
        keys.insert(key);
    }
    keys
}

/// The keys that a migration removes from the old copy.
fn removed_keys(server: &EmbeddedServer) -> BTreeSet<String> {
    let keyspace = &server.hub.keyspace;
    let now_ms = server.hub.clock.wall_ms();
    let slots: Vec<Slot> = all_slots().collect();
    let mut export = SlotExport::begin(keyspace, &slots).expect("no migration is in progress");
    assert!(export.completes_copy());
    let mut buffer = SendBuffer::default();
    let mut records = Vec::new();
    while export.dirty_keys_step(keyspace, now_ms, &mut buffer) > 0 {}
    export.end(keyspace);
    while buffer.fill(&mut records, usize::MAX) {}
    let mut rest = &records[..];
    let mut removed = BTreeSet::new();
    while !rest.is_empty() {
        let (record, length) = Record::decode(rest).expect("a valid record");
        if let Record::Absent { key } = record {
            removed.insert(String::from_utf8_lossy(key).into_owned());
        }
        rest = &rest[length..];
    }
    removed
}

fn all_slots() -> impl Iterator<Item = Slot> {
    (0..SLOT_COUNT as u16).filter_map(Slot::new)
}

#[test]
fn a_missed_delete_is_recorded() {
    let mut server = EmbeddedServer::new(Config::default());
    for slot in all_slots() {
        server.hub.keyspace.record_removals(slot);
    }
    let expected = run(&mut server, REMOVALS, "removed");
    let others = run(&mut server, OTHERS, "present");
    let removed = removed_keys(&server);
    let missing: Vec<&String> = expected.difference(&removed).collect();
    assert!(missing.is_empty(), "not recorded: {missing:?}");
    assert!(removed.is_disjoint(&others), "{removed:?}");
}
