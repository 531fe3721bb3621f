//! Fuzz target: the changes that a primary sends to a replica.
//!
//! No input may cause a panic. Accepted parts and changes encode to the same bytes. Their records
//! write only to slots that this node replicates, and ended copies leave no data behind.

use larder::base::slot::slot_of;
use larder::cache_policy::eviction_policy::Policy;
use larder::cluster_node::replication::changesets::{changes, parts, put_change};
use larder::store::key::ShardMap;
use larder::store::keyspace::Keyspace;
use larder::store::replication::incoming::IncomingSlots;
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
    let mut incoming = IncomingSlots::begin(keyspace, &slots);
    let mut batch = Vec::new();
    let mut again = Vec::new();
    for part in parts(input) {
        let Some(part) = part else { break };
        part.encode_into(&mut again);
        batch.extend_from_slice(part.changes);
        if part.ends_batch {
            apply(&mut incoming, keyspace, &batch);
            batch.clear();
        }
    }
    assert!(input.starts_with(&again));
    // Random input rarely has valid parts.
    apply(&mut incoming, keyspace, input);
    assert_eq!(keyspace.entries(0), 0, "copies are hidden");
    for slot in slots {
        while !keyspace.purge_slot(slot, usize::MAX) {}
        keyspace.show_slots([slot]);
    }
    assert_eq!(keyspace.entries(0), 0);
}

fn apply(incoming: &mut IncomingSlots, keyspace: &Keyspace, batch: &[u8]) {
    let mut again = Vec::new();
    for change in changes(batch) {
        let Some((slot, mut records)) = change else {
            break;
        };
        put_change(slot, records, &mut again);
        while !records.is_empty() {
            match incoming.apply(keyspace, records, NOW_MS) {
                Ok(done) => records = &records[done..],
                Err(_) => break,
            }
        }
    }
    assert!(batch.starts_with(&again));
}
