//! Slot migration, source side: copies the slots that the target does not replicate yet, and hands them over.
//!
//! Clients may change a large collection faster than it can be sent. Then they wait once for as long as the transfer
//! takes, up to `LONG_PAUSE_MAX_MS`. Slots that need more are not migrated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::base::limits::MIGRATION_PAUSE_MAX_MS;
use crate::cluster::id::NodeProcess;
use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::{SlotMigration, SlotTable, TableChange};
use crate::hub::cluster::counters::increment;
use crate::peer::node::Node;
use crate::peer::replication::copy_source::FirstCopy;
use crate::peer::replication::error::TransferError;
use crate::peer::replication::handover::{HandOver, PAUSE_MAX_MS};
use crate::peer::slots::pause::Pause;
use crate::peer::table_client::SubmitError;

/// Longest pause for the rest of a copy whose rounds do not shrink.
const LONG_PAUSE_MAX_MS: u64 = 4_000;
// Paused clients wait no longer than this.
const _: () = assert!(LONG_PAUSE_MAX_MS + 2 * PAUSE_MAX_MS < MIGRATION_PAUSE_MAX_MS);
/// Attempts to hand the slots over.
const PAUSES_MAX: usize = 10;
/// Time between two attempts, in which clients are served.
const SERVING_MS: u64 = 500;
/// Pause before a retry.
const RETRY_MS: u64 = 20;

/// Performs the migrations from this node that the slot table lists.
pub async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    loop {
        let table = tables.borrow_and_update().clone();
        node.exports().remove_ended(&table);
        node.receiver().imports().remove_ended(&table);
        let is_own = |migration: &&SlotMigration| {
            migration.source == node.id() && migration.source_incarnation == node.incarnation()
        };
        for migration in table.migrations.iter().filter(is_own) {
            if node.exports().begin(migration.id, node.clock().wall_ms()) {
                tokio::spawn(migrate(Arc::clone(&node), *migration));
            }
        }
        if tables.changed().await.is_err() {
            return;
        }
    }
}

async fn migrate(node: Arc<Node>, migration: SlotMigration) {
    let SlotMigration { id, start, end, target, .. } = migration;
    let counters = &node.hub().cluster.counters;
    let Err(error) = transfer(&node, &migration).await else {
        return increment(&counters.migrations_committed);
    };
    increment(&counters.migrations_cancelled);
    tracing::info!("migration of slots {start}-{end} to node {} cancelled: {error}", target.short());
    while node.ownership().table().has_migration(id)
        && node.tables().submit(TableChange::CancelMigration { id }).await == Err(SubmitError::NoLeader)
    {
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
}

async fn transfer(node: &Arc<Node>, migration: &SlotMigration) -> Result<(), TransferError> {
    let slots = SlotSet::from_ranges(&[(migration.start, migration.end)]);
    let target = NodeProcess { id: migration.target, incarnation: migration.target_incarnation };
    let hand_over = HandOver::new(node, BTreeMap::from([(target, slots.clone())]));
    let mut pause = None;
    let mut completes_copy = false;
    let missing = slots.without(&node.streams().slots(target));
    if !missing.is_empty() {
        let mut copy = FirstCopy::begin(node, target, missing, Some(*migration)).await?;
        completes_copy = copy.completes_copy();
        pause = send_copy(node, &mut copy, &slots).await?;
    }
    let pause = match pause {
        Some(pause) => hand_over.prepare(pause).await?,
        None => pause_when_ready(node, migration.id, &hand_over).await?,
    };
    // Without the record, this node does not notice deletions of keys that only the target has (R14).
    let has_removals = |slot| node.hub().keyspace.with_slot(slot, |db, number| db.has_all_removals(number));
    if completes_copy && !slots.iter().all(has_removals) {
        return Err(TransferError::TooManyRemovals);
    }
    let has_ended = |table: &SlotTable| !table.has_migration(migration.id);
    hand_over.commit(pause, TableChange::CommitMigration { id: migration.id }, has_ended).await
}

/// Sends a copy. Returns the pause of the slots if that was necessary.
async fn send_copy<'a>(
    node: &'a Node,
    copy: &mut FirstCopy<'_>,
    slots: &'a SlotSet,
) -> Result<Option<Pause<'a>>, TransferError> {
    let Some(round) = copy.send_rounds().await? else {
        return copy.join().await.map(|()| None);
    };
    let longest = Duration::from_millis(LONG_PAUSE_MAX_MS);
    if 2 * round > longest {
        return Err(TransferError::ChangesTooFast);
    }
    let pause = Pause::begin(node.ownership(), slots).ok_or(TransferError::SlotsInUse)?;
    let rest = async {
        copy.send_rounds().await?;
        copy.join().await
    };
    timeout(longest, rest).await.map_err(|_| TransferError::ChangesTooFast)??;
    Ok(Some(pause))
}

/// Pauses the slots when no script runs in them and the replicas keep up.
async fn pause_when_ready<'a>(
    node: &Node,
    id: u64,
    hand_over: &'a HandOver<'_>,
) -> Result<Pause<'a>, TransferError> {
    let mut attempts = 0;
    while node.ownership().table().has_migration(id) {
        if node.ownership().has_running_script(hand_over.slots()) {
            sleep(Duration::from_millis(RETRY_MS)).await;
            continue;
        }
        attempts += 1;
        let wait_ms = match hand_over.pause().await {
            Err(TransferError::SlotsInUse) if attempts < PAUSES_MAX => RETRY_MS,
            Err(TransferError::ReplicaBehind) if attempts < PAUSES_MAX => SERVING_MS,
            result => return result,
        };
        sleep(Duration::from_millis(wait_ms)).await;
    }
    Err(TransferError::Outdated)
}
