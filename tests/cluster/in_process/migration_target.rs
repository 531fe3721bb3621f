//! The target of a slot migration that is aborted and restarted while it still applies records.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use larder::app;
use larder::base::clock::Clock;
use larder::base::rng::Rng;
use larder::base::slot::{Slot, slot_of};
use larder::cluster::id::{ClusterId, NodeId};
use larder::cluster::slot_table::{ClientAddress, Member, MembershipState, SlotTable, TableChange};
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::hub::Hub;
use larder::peer::migration::target::ImportRegistry;
use larder::peer::rpc::message::RpcResponse;
use larder::peer::slots::ownership::SlotOwnership;
use larder::store::db::{ExpiryUpdate, NewString};
use larder::store::migration::export::SlotExport;
use larder::store::migration::send_buffer::SendBuffer;

const NOW_MS: u64 = 1_790_000_000_000;
/// More keys than the target applies without yielding.
const KEYS: usize = 2_000;

fn hub() -> Arc<Hub> {
    let config = Config { cluster_enabled: true, threads: 1, ..Config::default() };
    app::build_with(Arc::new(ConfigStore::new(config, None)), Clock::manual(NOW_MS), Rng::seeded(1))
}

fn member(number: u8) -> Member {
    Member {
        id: NodeId([number; 20]),
        incarnation: 1,
        client_address: ClientAddress {
            host: "127.0.0.1".to_owned(),
            port: 7000,
            ..ClientAddress::default()
        },
        peer_address: ([127, 0, 0, 1], 17000).into(),
        zone: String::new(),
        weight: 1,
        state: MembershipState::Active,
        lease_ms: 2_000,
    }
}

fn key(number: usize) -> String {
    format!("{{moved}}{number}")
}

/// The records that a source sends for a slot with [`KEYS`] keys.
fn records(slot: Slot) -> Vec<u8> {
    let source = hub();
    let keyspace = &source.keyspace;
    for number in 0..KEYS {
        let name = key(number);
        let key = keyspace.shard_map().key(name.as_bytes());
        let value = NewString { bytes: b"value", raw: false };
        keyspace
            .lock(key.shard)
            .db(0)
            .set_string(&key, None, value, ExpiryUpdate::Clear, NOW_MS)
            .expect("room");
    }
    let mut departure = SlotExport::begin(keyspace, &[slot]).expect("no feed is open");
    let (mut export, mut records) = (SendBuffer::default(), Vec::new());
    while departure.scan_step(keyspace, NOW_MS, &mut export) {}
    while export.fill(&mut records, usize::MAX) {}
    departure.end(keyspace);
    records
}

/// The result of a future that only yields.
pub fn finish<T>(mut future: std::pin::Pin<&mut impl Future<Output = T>>) -> T {
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return done;
        }
    }
}

/// The aborted migration must not write into slots of the next one: deleted keys would come back.
#[test]
fn records_of_an_aborted_migration_do_not_reach_the_next_one() {
    let slot = slot_of(b"{moved}");
    let (source, me) = (member(1), member(2));
    let hub = hub();
    hub.cluster.router.extend_lease(u64::MAX);
    let ground = Arc::new(SlotOwnership::new(Arc::clone(&hub), (me.id, 1), ClusterId::default()));
    let arrivals = ImportRegistry::new(Arc::clone(&hub), Arc::clone(&ground));
    let mut table = SlotTable::default();
    let mut change = |change: TableChange| {
        let version = table.apply(&change).expect("a change that fits");
        ground.install(Arc::new(table.clone()));
        version
    };
    change(TableChange::Bootstrap { cluster: ClusterId(7), members: vec![source.clone()], replicas: 0 });
    change(TableChange::Join(me.clone()));
    let (start, end) = (slot.number(), slot.number());
    let begin = TableChange::StartMigration { start, end, source: source.id, target: me.id };
    let first = change(begin.clone());
    assert_eq!(finish(pin!(arrivals.prepare((first, source.id), false))), RpcResponse::Done);

    let records = records(slot);
    let mut taking = pin!(arrivals.apply_records((first, source.id), (0, NOW_MS), &records));
    let begun = taking.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(begun.is_pending(), "the target yields before it has applied all records");
    change(TableChange::CancelMigration { id: first });
    let second = change(begin);
    assert_eq!(finish(pin!(arrivals.prepare((second, source.id), false))), RpcResponse::Done);
    assert!(matches!(finish(taking), RpcResponse::Refused(_)), "its migration is over");

    // The source has no keys left.
    assert_eq!(finish(pin!(arrivals.complete(second, source.id, 0))), RpcResponse::Done);
    change(TableChange::CommitMigration { id: second });
    assert!(hub.cluster.router.serves(slot));
    assert_eq!(hub.keyspace.entries(0), 0, "records of the first migration were applied");
}
