//! The target of a slot migration that is aborted and restarted while it still applies records.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use larder::app;
use larder::base::clock::{BootTime, Clock};
use larder::base::rng::Rng;
use larder::base::slot::{Slot, slot_of};
use larder::cluster_node::replication::incoming_copy::IncomingCopy;
use larder::cluster_node::rpc::message::{CopyRequest, SendTime};
use larder::cluster_node::rpc::numbers::MessageNumber;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::TableChange;
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::hub::Hub;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::replication::export::SlotExport;
use larder::store::replication::send_buffer::SendBuffer;
use tokio::runtime::Builder;

use crate::in_process::nodes::{bootstrapped_table, commit, member, migrate};
use support::compression;

const NOW_MS: u64 = 1_790_000_000_000;
/// More keys than the target applies without yielding.
const KEYS: usize = 2_000;

/// The state of a cluster node with a manual clock.
pub fn hub() -> Arc<Hub> {
    // The thread of the test is the only worker.
    let config = Config {
        cluster_enabled: true,
        threads: 1,
        ..Config::default()
    };
    let store = ConfigStore::new(compression::configure(config), None);
    app::build_with(Arc::new(store), Clock::manual(NOW_MS), Rng::seeded(1))
}

fn key(number: usize) -> String {
    format!("{{moved}}{number}")
}

/// A source with [`KEYS`] keys in one slot.
fn source_with_keys() -> Arc<Hub> {
    let source = hub();
    for name in (0..KEYS).map(key) {
        let key = source.keyspace.shard_map().key(name.as_bytes());
        let value = NewString {
            bytes: b"value",
            raw: false,
        };
        source
            .keyspace
            .lock(key.shard)
            .db(0)
            .set_string(&key, None, value, ExpiryUpdate::Clear, NOW_MS)
            .expect("room");
    }
    source
}

/// Begins a full copy of a slot without a network. Returns the copy at the target and its records.
pub fn begin_copy(
    id: NodeId,
    source: &Hub,
    target: &Arc<Hub>,
    ownership: &Arc<SlotOwnership>,
    slot: Slot,
) -> (IncomingCopy, Vec<u8>) {
    let keyspace = &source.keyspace;
    let now_ms = source.clock.wall_ms();
    let mut export = SlotExport::begin(keyspace, &[slot]).expect("the slot does not migrate yet");
    let slots = vec![(slot.number(), slot.number())];
    let request = CopyRequest {
        slots,
        ..CopyRequest::default()
    };
    let copy = IncomingCopy::begin(Arc::clone(target), Arc::clone(ownership), id, request)
        .expect("the source owns the slot");
    let mut buffer = SendBuffer::default();
    let mut records = Vec::new();
    if target.keyspace.slot_len(slot) > 0 {
        buffer.push_clear(slot);
    }
    while export.scan_step(keyspace, now_ms, &mut buffer) {}
    while export.dirty_keys_step(keyspace, now_ms, &mut buffer) > 0 {}
    while buffer.fill(&mut records, usize::MAX) {}
    export.end(keyspace);
    (copy, records)
}

/// Copies a slot without a network.
pub fn copy_slot(
    id: NodeId,
    source: &Hub,
    target: &Arc<Hub>,
    ownership: &Arc<SlotOwnership>,
    slot: Slot,
) {
    let (mut copy, records) = begin_copy(id, source, target, ownership, slot);
    finish(copy.apply(MessageNumber(0), SendTime::now(&source.clock), &records))
        .expect("valid records");
    assert_eq!(copy.complete(MessageNumber(1)), Ok(Vec::new()));
}

/// Runs a future to its end. It needs a timer, because it sleeps while another thread holds a
/// shard's lock.
pub fn finish<T>(future: impl Future<Output = T>) -> T {
    Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime")
        .block_on(future)
}

/// The aborted migration must not write into slots of the next one: deleted keys would come back.
#[test]
fn records_of_an_aborted_migration_do_not_reach_the_next_one() {
    let slot = slot_of(b"{moved}");
    let source = member(1, 7001);
    let me = member(2, 7002);
    let empty = hub();
    let hub = hub();
    hub.cluster.router.extend_lease(BootTime::MAX);
    let ownership = Arc::new(SlotOwnership::new(
        Arc::clone(&hub),
        NodeProcess {
            id: me.id,
            incarnation: 1,
        },
        ClusterId::default(),
    ));
    let mut table = bootstrapped_table(vec![source.clone()]);
    commit(&mut table, &TableChange::Join(me.clone()));
    ownership.install(Arc::new(table.clone()));
    let (mut copy, records) = begin_copy(source.id, &source_with_keys(), &hub, &ownership, slot);
    let mut taking = pin!(copy.apply(MessageNumber(0), SendTime::now(&hub.clock), &records));
    let begun = taking
        .as_mut()
        .poll(&mut Context::from_waker(Waker::noop()));
    assert!(
        begun.is_pending(),
        "the target yields before it has applied all records"
    );
    ownership.release_copies(source.id, &SlotSet::default());
    let has_begun = ownership.begin_copies(source.id, &SlotSet::from_iter([slot]));
    assert!(
        !has_begun,
        "another thread may be amid a step of the first migration"
    );
    assert!(finish(taking).is_err(), "its migration is over");
    // The source has no keys left.
    copy_slot(source.id, &empty, &hub, &ownership, slot);
    migrate(&mut table, &[(slot.number(), slot.number())], me.id);
    ownership.install(Arc::new(table));
    assert!(hub.cluster.router.serves(slot));
    assert_eq!(
        hub.keyspace.entries(0),
        0,
        "records of the first migration were applied"
    );
}
