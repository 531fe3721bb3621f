//! Replication and migration: records, the changesets around them, and the checksums by which nodes
//! compare their copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use larder::base::slot::{Slot, slot_of};
use larder::cluster_node::replication::changesets::{self, ChangesetPart};
use larder::cluster_node::replication::checksum::key_checksums;
use larder::config::Config;
use larder::store::entry::Queue;
use larder::store::replication::changeset::{ChangesetNumber, ChangesetReader};
use larder::store::replication::export::SlotExport;
use larder::store::replication::incoming::IncomingSlots;
use larder::store::replication::journal::Checkpoint;
use larder::store::replication::record::{BodyKind, EntryMeta, Record, RecordError};
use larder::store::replication::send_buffer::SendBuffer;
use larder::store::string_attributes::{AttributesBuf, CacheTag};
use support::embedded::EmbeddedServer;
use support::sample_data::{create_keys, describe_key, key_names};

use crate::persistence::formats::{PROTOCOL_ADVICE, block_on, check_messages};

fn new_server() -> EmbeddedServer {
    EmbeddedServer::with_manual_clock(Config {
        shards: 1,
        ..Config::default()
    })
}

fn encode(record: &Record<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.encode_into(&mut bytes);
    bytes
}

fn meaning(bytes: &[u8]) -> Option<String> {
    let (record, length) = Record::decode(bytes).ok()?;
    (length == bytes.len()).then(|| format!("{record:?}"))
}

/// All records that an export has to send now.
fn exported(server: &EmbeddedServer, export: &mut SlotExport) -> Vec<u8> {
    let keyspace = &server.hub.keyspace;
    let now_ms = server.hub.clock.wall_ms();
    let mut buffer = SendBuffer::default();
    while export.scan_step(keyspace, now_ms, &mut buffer) {}
    while export.dirty_keys_step(keyspace, now_ms, &mut buffer) > 0 {}
    let mut records = Vec::new();
    buffer.fill(&mut records, usize::MAX);
    records
}

fn begin_export(server: &EmbeddedServer, key: &str) -> SlotExport {
    SlotExport::begin(&server.hub.keyspace, &[slot_of(key.as_bytes())]).expect("room for an export")
}

#[test]
fn all_kinds_of_records_are_frozen() {
    let slot = Slot::new(0x0102).expect("a slot");
    let attributes = AttributesBuf::new(60, 70, CacheTag::new(b"red").into_iter());
    let attributes = attributes.as_attributes();
    let meta = EntryMeta {
        body: BodyKind::String,
        raw: true,
        expires_at_ms: Some(4_000_000_000_000),
        queue: Queue::Main,
        frequency: 1,
        accessed_ms: 1_800_000_000_000,
    };
    let simple = EntryMeta {
        raw: false,
        expires_at_ms: None,
        queue: Queue::Small,
        ..meta
    };
    let records = [
        Record::Entry {
            meta: simple,
            attributes: Default::default(),
            key: b"k",
            value: b"vv",
        },
        Record::Entry {
            meta,
            attributes,
            key: b"k",
            value: b"vv",
        },
        Record::Absent { key: b"k" },
        Record::Clear { slot },
        Record::FirstPart {
            meta,
            attributes,
            slot,
            key_bytes: 1,
            value_bytes: 300_000,
            part: b"kv",
        },
        Record::Part { part: b"v" },
        Record::Checkpoint {
            slot,
            checkpoint: Checkpoint {
                id: 7,
                wall_ms: meta.accessed_ms,
            },
            trims: true,
        },
        Record::Copy {
            key: b"k",
            new_key: b"n",
            bytes: 200,
        },
        Record::Expiry {
            key: b"k",
            expires_at_ms: meta.expires_at_ms,
            accessed_ms: meta.accessed_ms,
        },
        Record::Expiry {
            key: b"k",
            expires_at_ms: None,
            accessed_ms: meta.accessed_ms,
        },
        Record::Access {
            key: b"k",
            accessed_ms: meta.accessed_ms,
        },
        Record::Rename {
            key: b"k",
            new_key: b"n",
        },
    ];
    let mut written = Vec::from_iter(records.iter().map(encode));

    // The decoder tells which kinds of records exist, by their first byte, and which kinds of
    // bodies, by the third.
    let kinds =
        (0..=u8::MAX).filter(|kind| Record::decode(&[*kind]) == Err(RecordError::Truncated));
    let sampled = BTreeSet::from_iter(written.iter().map(|record| record[0]));
    assert_eq!(
        BTreeSet::from_iter(kinds),
        sampled,
        "a kind of record has no sample in this test\n{PROTOCOL_ADVICE}"
    );
    let mut entry = written[0].clone();
    for body in 1..=u8::MAX {
        entry[2] = body;
        written.extend(Record::decode(&entry).map(|(record, _)| encode(&record)));
    }
    check_messages("record", &written, meaning);
}

#[test]
fn copies_of_keys_and_their_checksums_are_frozen() {
    let mut source = new_server();
    create_keys(|line| source.line(line));
    let mut written = Vec::new();
    for key in key_names() {
        let mut export = begin_export(&source, key);
        written.push(exported(&source, &mut export));
        export.end(&source.hub.keyspace);
    }
    check_messages("copy", &written, |bytes| {
        let (Record::Entry { key, .. }, _) = Record::decode(bytes).ok()? else {
            return None;
        };
        let mut target = new_server();
        let hub = &target.hub;
        let slot = slot_of(key);
        IncomingSlots::begin(&hub.keyspace, &[slot])
            .apply(&hub.keyspace, bytes, hub.clock.wall_ms())
            .ok()?;
        hub.keyspace.show_slots([slot]);
        let checksum = block_on(key_checksums(hub, slot, &[key.to_vec()], 1)).sums[0];
        let description = describe_key(str::from_utf8(key).ok()?, |line| target.line(line));
        Some(format!("{description}, checksum {checksum}"))
    });
}

/// A collection that was copied in parts is not sent again after a change, but only its changed
/// elements.
#[test]
fn changes_of_large_collections_are_frozen() {
    let mut written = Vec::new();
    for (add, remove) in [
        ("RPUSH k @", "LPOP k"),
        ("SADD k @", "SREM k first"),
        ("HSET k @ 1", "HDEL k first"),
        ("ZADD k 1 @", "ZREM k first"),
        ("XADD k * @ 1", "XDEL k 1800000000000-0"),
    ] {
        let mut server = new_server();
        // Lists and streams send whole nodes. A long element fills one, which keeps those at the
        // ends small.
        let long = (0..100).map(|number| format!("{number:09000}"));
        for element in ["first", "second"]
            .map(String::from)
            .into_iter()
            .chain(long)
            .chain(["end".to_owned()])
        {
            server.line(&add.replace('@', &element));
        }
        let mut export = begin_export(&server, "k");
        exported(&server, &mut export);
        for change in [&add.replace('@', "last"), remove] {
            assert!(!server.line(change).is_error(), "{change}");
            written.push(exported(&server, &mut export));
        }
    }
    check_messages("delta", &written, meaning);
}

#[test]
fn edits_are_frozen() {
    const COMMANDS: &str = "\
        SET k 0123456789; SETRANGE k 2 ab; APPEND k c; DEL k; PFADD k a; PFADD k b; DEL k;\
        RPUSH k a b c d e f g h; LPUSH k x y; RPOP k; LPOP k 2; LTRIM k 1 4; LSET k -1 z;\
        LINSERT k AFTER c w; LREM k -1 w; DEL k;\
        SADD k a; SADD k b; SREM k a; DEL k;\
        ZADD k 1 a 2 b; ZINCRBY k 0.5 c; ZREM k a; ZPOPMIN k; DEL k;\
        HSET k a 1; HSET k b 2; HINCRBY k a 1; HPEXPIRE k 9000 FIELDS 1 a;\
        HSETEX k PX 5000 FIELDS 1 c 3; HDEL k b; DEL k;\
        XADD k 1 a 1; XADD k 2 a 2; XADD k MAXLEN 2 3 a 3; XGROUP CREATE k g 0;\
        XREADGROUP GROUP g c COUNT 1 STREAMS k >; XACK k g 2; XDEL k 2; XSETID k 9;\
        XGROUP DELCONSUMER k g c; XGROUP DESTROY k g";

    let mut server = new_server();
    let hub = Arc::clone(&server.hub);
    let key = hub.keyspace.shard_map().key(b"k");
    hub.keyspace.lock(key.shard).log_slots(&[key.hashed.slot]);

    let mut written = Vec::new();
    for command in COMMANDS.split(';').map(str::trim) {
        assert!(!server.line(command).is_error(), "{command}");
        let changeset = hub.keyspace.lock(key.shard).seal().expect("a change");
        let mut reader = ChangesetReader::new(changeset, None, hub.keyspace.shard_map());
        reader.read(Some, |_, record| {
            if let Ok((Record::Entry { meta, value, .. }, _)) = Record::decode(record)
                && matches!(meta.body, BodyKind::Edit { .. })
            {
                written.push(value.to_vec());
            }
            true
        });
    }
    check_messages("edit", &written, |edit| {
        Some(edit.escape_ascii().to_string())
    });
}

#[test]
fn changesets_are_frozen() {
    let mut changes = Vec::new();
    changesets::put_change(
        Slot::new(0x0102).expect("a slot"),
        &encode(&Record::Absent { key: b"k" }),
        &mut changes,
    );
    let written = [false, true].map(|ends_batch| {
        let mut payload = Vec::new();
        ChangesetPart {
            shard: 3,
            ends_batch,
            number: ChangesetNumber(0x0405),
            changes: &changes,
        }
        .encode_into(&mut payload);
        payload
    });
    check_messages("changeset", &written, |payload| {
        let ChangesetPart {
            shard,
            ends_batch,
            number: ChangesetNumber(number),
            changes,
        } = changesets::parts(payload).next()??;
        let (slot, record) = changesets::changes(changes).next()??;
        Some(format!(
            "shard {shard}, changeset {number}, ends batch: {ends_batch}, {slot:?}, {}",
            meaning(record)?
        ))
    });
}
