//! Fuzz target: the records of a slot migration.
//!
//! No input may cause a panic. Accepted records encode to the same bytes and write only to slots of
//! the migration. A cancelled migration leaves no data behind.

use larder::base::slot::slot_of;
use larder::cache_policy::eviction_policy::Policy;
use larder::store::key::ShardMap;
use larder::store::keyspace::Keyspace;
use larder::store::replication::incoming::IncomingSlots;
use larder::store::replication::record::Record;
use std::sync::OnceLock;

const NOW_MS: u64 = 1_800_000_000_000;
const LIMIT_BYTES: u64 = 16 << 20;

static KEYSPACE: OnceLock<Keyspace> = OnceLock::new();

pub fn run(input: &[u8]) {
    let keyspace = KEYSPACE.get_or_init(|| {
        // A cluster node has an extra slot and shard for each of the databases 1 to 15, and the
        // input may name them.
        Keyspace::new(
            ShardMap::seeded(0, 1).with_databases(Default::default()),
            Policy::AllkeysLru,
            LIMIT_BYTES,
            1,
            NOW_MS,
        )
    });
    let slots = [slot_of(b""), slot_of(b"a")];
    let mut arrival = IncomingSlots::begin(keyspace, &slots);
    let mut rest = input;
    while let Ok((record, length)) = Record::decode(rest) {
        let mut again = Vec::new();
        record.encode_into(&mut again);
        assert_eq!(&rest[..length], again);
        rest = &rest[length..];
    }
    apply(&mut arrival, keyspace, input);
    // The second migration completes what the first one has left.
    arrival = IncomingSlots::begin(keyspace, &slots);
    apply(&mut arrival, keyspace, input);
    assert_eq!(keyspace.entries(0), 0, "incoming keys are hidden");
    for slot in slots {
        while !keyspace.purge_slot(slot, usize::MAX) {}
        keyspace.show_slots([slot]);
    }
    assert_eq!(keyspace.entries(0), 0);
}

fn apply(arrival: &mut IncomingSlots, keyspace: &Keyspace, mut records: &[u8]) {
    while !records.is_empty() {
        match arrival.apply(keyspace, records, NOW_MS) {
            Ok(done) => records = &records[done..],
            Err(_) => break,
        }
    }
}
