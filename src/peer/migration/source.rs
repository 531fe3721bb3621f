//! Slot migration, source side: pre-copy, delta rounds, a bounded pause, and the commit.
//!
//! Keys are copied while clients continue. Changes follow in rounds, each shorter than the last. After a
//! small round the slots are paused until the target has everything, for at most `PAUSE_MAX_MS` plus the time
//! of one message. If that is not enough, the slots are served again for several times the length of the
//! pause, and the last steps are repeated.
//!
//! Rounds do not shrink if clients change a collection of many megabytes faster than it can be sent. Then
//! clients wait once for as long as the transfer takes, up to `LONG_PAUSE_MAX_MS`. Slots that need more are
//! not migrated.
//!
//! Once the commit is proposed, the slots stay paused until the slot table shows the result. Until then this
//! node cannot know whether it still owns them. A command that has waited for `MIGRATION_PAUSE_MAX_MS` fails.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::base::limits::MIGRATION_PAUSE_MAX_MS;
use crate::base::slot::Slot;
use crate::cluster::routing::SlotSet;
use crate::cluster::slot_table::{SlotMigration, TableChange};
use crate::hub::Hub;
use crate::hub::cluster::counters::increment;
use crate::peer::cpu_yield::yield_to_others;
use crate::peer::node::Node;
use crate::peer::rpc::client::RpcError;
use crate::peer::rpc::message::{RpcRequest, RpcResponse};
use crate::peer::table_client::SubmitError;
use crate::store::migration::export::SlotExport;
use crate::store::migration::send_buffer::SendBuffer;

/// Approximate length of a message with records.
const MESSAGE_BYTES: usize = 256 * 1024;
/// Timeout of a message with records.
const RESPONSE_TIMEOUT_MS: u64 = 10_000;
/// Maximum pause of the slots before the commit is proposed.
const PAUSE_MAX_MS: u64 = 200;
/// The same if clients change the slots faster than they can be sent.
const LONG_PAUSE_MAX_MS: u64 = 4_000;
/// The slots are paused after a round of this size at most. It takes some milliseconds, and the next round is
/// about as large.
const FINAL_ROUND_MAX_BYTES: u64 = 512 * 1024;
/// Rounds with more than half of the smallest earlier one, until the rounds count as stalled.
const STALLED_ROUNDS_MAX: u32 = 4;
/// Maximum number of pauses.
const PAUSES_MAX: usize = 10;
/// Time between two pauses, in lengths of the last one, and its maximum. The migration occupies both nodes in
/// that time, and delays all others.
const SERVING_PER_PAUSE: u32 = 10;
const SERVING_MAX_MS: u64 = 2_000;
/// Extra time for the message that is on its way when the pause ends.
const LAST_MESSAGE_MS: u64 = 500;
// Paused clients wait no longer than this.
const _: () = assert!(LONG_PAUSE_MAX_MS + LAST_MESSAGE_MS < MIGRATION_PAUSE_MAX_MS);
/// Time limit until the changes of the slots can be recorded.
const BEGIN_TIMEOUT_MS: u64 = 1_000;
/// Time limit for the preparation of the target.
const PREPARE_TIMEOUT_MS: u64 = 10_000;
/// Pause before a retry.
const RETRY_MS: u64 = 20;

/// Reason that a migration was cancelled.
#[derive(Debug)]
enum MigrationError {
    /// Other migrations use the same shard.
    ShardBusy,
    /// This node does not serve the slots.
    NotServed,
    ScriptsRunning,
    /// Clients change so many bytes faster than they can be sent.
    ChangesTooFast(u64),
    /// The target did not have all changes after a pause of this length.
    PauseTooShort(Duration),
    /// An earlier message got no response, so the state of the target is unknown.
    MessageLost,
    Rpc(RpcError),
    Refused(String),
    UnexpectedResponse,
    /// The cluster cancelled the migration, for instance as the target is down.
    Cancelled,
}

impl fmt::Display for MigrationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ShardBusy => f.write_str("too many migrations from the same shard"),
            Self::NotServed => f.write_str("this node does not serve the slots"),
            Self::ScriptsRunning => f.write_str("scripts kept running in the slots"),
            Self::ChangesTooFast(bytes) => {
                write!(f, "clients change {bytes} bytes faster than they can be sent")
            }
            Self::PauseTooShort(limit) => {
                write!(f, "the target did not have all changes after {} ms", limit.as_millis())
            }
            Self::MessageLost => f.write_str("a message to the target was lost"),
            Self::Rpc(error) => error.fmt(f),
            Self::Refused(reason) => f.write_str(reason),
            Self::UnexpectedResponse => {
                f.write_str("the target sent an unexpected response; run the same version on both nodes")
            }
            Self::Cancelled => f.write_str("the cluster cancelled it"),
        }
    }
}

impl From<RpcError> for MigrationError {
    fn from(error: RpcError) -> Self {
        Self::Rpc(error)
    }
}

/// Performs the migrations from this node that the slot table lists.
pub async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    loop {
        let table = tables.borrow_and_update().clone();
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

/// Performs a migration from start to end.
async fn migrate(node: Arc<Node>, migration: SlotMigration) {
    let slots: Vec<Slot> = (migration.start..=migration.end).filter_map(Slot::new).collect();
    let mut set = SlotSet::default();
    slots.iter().for_each(|slot| set.insert(*slot));
    let counters = &node.hub().cluster.counters;
    match transfer(&node, &migration, &slots, &set).await {
        Ok(()) => increment(&counters.migrations_committed),
        Err(error) => {
            increment(&counters.migrations_cancelled);
            tracing::info!(
                "migration of slots {}-{} to node {} cancelled: {error}",
                migration.start,
                migration.end,
                migration.target.short()
            );
            cancel(&node, migration.id).await;
        }
    }
    // The entry stays until the slot table no longer lists the migration, so that it does not start twice.
    let mut tables = node.ownership().subscribe();
    while is_active(&node, migration.id) && tables.changed().await.is_ok() {}
    node.exports().end(migration.id);
}

fn is_active(node: &Node, id: u64) -> bool {
    node.ownership().table().migrations.iter().any(|migration| migration.id == id)
}

async fn cancel(node: &Arc<Node>, id: u64) {
    while is_active(node, id) {
        if node.tables().submit(TableChange::CancelMigration { id }).await != Err(SubmitError::NoLeader) {
            return;
        }
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
}

async fn transfer(
    node: &Arc<Node>,
    migration: &SlotMigration,
    slots: &[Slot],
    set: &SlotSet,
) -> Result<(), MigrationError> {
    let keyspace = &node.hub().keyspace;
    let deadline_ns = node.clock().boot_ns() + BEGIN_TIMEOUT_MS * 1_000_000;
    // Begins first: the target may keep its old keys only if all changes since are known.
    let mut export = loop {
        match SlotExport::begin(keyspace, slots) {
            Some(export) => break export,
            // A first copy of the slots for a replica ends when it notices the migration.
            None if node.clock().boot_ns() < deadline_ns => sleep(Duration::from_millis(RETRY_MS)).await,
            None => return Err(MigrationError::ShardBusy),
        }
    };
    let mut sender = MigrationSender {
        node,
        migration,
        send_buffer: SendBuffer::default(),
        buffer: Vec::new(),
        sent_messages: 0,
        sent_bytes: 0,
        is_broken: false,
        paused_at_ns: 0,
    };
    let result = migrate_prepared(&mut sender, &mut export, set).await;
    export.end(keyspace);
    result
}

async fn migrate_prepared(
    sender: &mut MigrationSender<'_>,
    export: &mut SlotExport,
    set: &SlotSet,
) -> Result<(), MigrationError> {
    prepare_target(sender.node, sender.migration, export.completes_copy()).await?;
    copy_then_pause(sender, export, set).await?;
    commit(sender, set).await
}

/// Waits until the target has prepared the slots. The target may learn of the migration later than this node.
async fn prepare_target(
    node: &Arc<Node>,
    migration: &SlotMigration,
    completes_copy: bool,
) -> Result<(), MigrationError> {
    let deadline_ns = node.clock().boot_ns() + PREPARE_TIMEOUT_MS * 1_000_000;
    let request = RpcRequest::PrepareImport { id: migration.id, completes_copy };
    loop {
        let timeout = Duration::from_millis(RESPONSE_TIMEOUT_MS);
        let reply = node.rpc().call_bulk(migration.target, &request, &[], timeout).await;
        let error = match reply.map(|reply| reply.response) {
            Ok(RpcResponse::Done) => return Ok(()),
            Ok(RpcResponse::Refused(reason)) => MigrationError::Refused(reason),
            Ok(_) => MigrationError::UnexpectedResponse,
            Err(error) => error.into(),
        };
        if node.clock().boot_ns() >= deadline_ns || !is_active(node, migration.id) {
            return Err(error);
        }
        sleep(Duration::from_millis(RETRY_MS)).await;
    }
}

/// Copies the slots. After success they are paused, and the target has all their keys.
async fn copy_then_pause(
    sender: &mut MigrationSender<'_>,
    export: &mut SlotExport,
    set: &SlotSet,
) -> Result<(), MigrationError> {
    let node = sender.node;
    let mut last_error = MigrationError::ScriptsRunning;
    for _ in 0..PAUSES_MAX {
        let limit = sender.pre_copy(export).await?;
        // A running script finishes first. Commands on other keys continue.
        while has_running_script(node, set) && is_active(node, sender.migration.id) {
            sleep(Duration::from_millis(RETRY_MS)).await;
        }
        if !node.ownership().pause(set) {
            return Err(MigrationError::NotServed);
        }
        sender.paused_at_ns = node.clock().mono_ns();
        if has_running_script(node, set) {
            sender.resume(set);
            continue;
        }
        let longest = limit + Duration::from_millis(LAST_MESSAGE_MS);
        match timeout(longest, sender.send_final_changes(export, limit)).await {
            Ok(Ok(true)) => return Ok(()),
            Ok(Ok(false)) | Err(_) => last_error = MigrationError::PauseTooShort(limit),
            Ok(Err(error)) => last_error = error,
        }
        let paused = sender.resume(set);
        if sender.is_broken || limit > Duration::from_millis(PAUSE_MAX_MS) {
            return Err(last_error);
        }
        sleep((paused * SERVING_PER_PAUSE).min(Duration::from_millis(SERVING_MAX_MS))).await;
    }
    Err(last_error)
}

/// Whether a script runs in a shard of these slots without holding its lock.
pub fn has_running_script(node: &Node, set: &SlotSet) -> bool {
    let keyspace = &node.hub().keyspace;
    let reserved = keyspace.reserved_shards();
    reserved != 0 && set.iter().any(|slot| reserved >> keyspace.shard_map().shard_of(slot) & 1 != 0)
}

/// Proposes the commit until the slot table shows the result. The slots stay paused.
async fn commit(sender: &MigrationSender<'_>, set: &SlotSet) -> Result<(), MigrationError> {
    let MigrationSender { node, migration, .. } = *sender;
    while is_active(node, migration.id) {
        match node.tables().submit(TableChange::CommitMigration { id: migration.id }).await {
            Ok(version) => node.tables().wait_for_version(version).await,
            // The migration has ended. The slot table will show how.
            Err(SubmitError::Rejected(_)) => node.tables().refresh().await,
            Err(SubmitError::NoLeader) => sleep(Duration::from_millis(RETRY_MS)).await,
        }
    }
    let table = node.ownership().table();
    let last_migration = table.range_containing(migration.start).map(|range| range.migration_id);
    sender.resume(set);
    if last_migration == Some(migration.id) { Ok(()) } else { Err(MigrationError::Cancelled) }
}

/// Sends records to the target, in order.
struct MigrationSender<'a> {
    node: &'a Arc<Node>,
    migration: &'a SlotMigration,
    send_buffer: SendBuffer,
    buffer: Vec<u8>,
    sent_messages: u64,
    sent_bytes: u64,
    /// A message got no response, so the state of the target is unknown.
    is_broken: bool,
    /// Start of the pause, on the monotonic clock.
    paused_at_ns: u64,
}

impl MigrationSender<'_> {
    /// Ends the pause of the slots. Returns and records its length.
    fn resume(&self, set: &SlotSet) -> Duration {
        let paused_ns = self.node.clock().mono_ns().saturating_sub(self.paused_at_ns);
        self.node.ownership().resume(set);
        self.node.hub().cluster.record_pause(paused_ns);
        Duration::from_nanos(paused_ns)
    }

    /// Copies the slots and their changes until little is left or the rounds stall. Returns the allowed
    /// length of the pause.
    async fn pre_copy(&mut self, export: &mut SlotExport) -> Result<Duration, MigrationError> {
        let clock = self.node.clock().clone();
        let (began_ns, bytes_before) = (clock.mono_ns(), self.sent_bytes);
        let (mut smallest, mut stalled) = (u64::MAX, 0);
        while stalled < STALLED_ROUNDS_MAX {
            let before = self.sent_bytes;
            self.send_round(export).await?;
            let round = self.sent_bytes - before + export.take_restarted_bytes();
            if round <= FINAL_ROUND_MAX_BYTES {
                return Ok(Duration::from_millis(PAUSE_MAX_MS));
            }
            stalled += u32::from(round > smallest / 2);
            smallest = smallest.min(round);
        }
        let took = Duration::from_nanos(clock.mono_ns().saturating_sub(began_ns));
        let bytes_per_s = (self.sent_bytes - bytes_before) as f64 / took.as_secs_f64().max(f64::MIN_POSITIVE);
        // Twice the time that the smallest round would take.
        let limit_ms = (2_000.0 * smallest as f64 / bytes_per_s) as u64;
        if limit_ms > LONG_PAUSE_MAX_MS {
            return Err(MigrationError::ChangesTooFast(smallest));
        }
        Ok(Duration::from_millis(limit_ms.max(PAUSE_MAX_MS)))
    }

    /// Sends the rest of the scan, and the keys that changed before this round.
    async fn send_round(&mut self, export: &mut SlotExport) -> Result<(), MigrationError> {
        let hub = Arc::clone(self.node.hub());
        let keyspace = &hub.keyspace;
        let mut left = export.changes_left(keyspace);
        loop {
            let now_ms = hub.clock.wall_ms();
            if export.is_scanning() {
                export.scan_step(keyspace, now_ms, &mut self.send_buffer);
            } else if left > 0 {
                let taken = export.dirty_keys_step(keyspace, now_ms, &mut self.send_buffer);
                left = if taken == 0 { 0 } else { left.saturating_sub(taken) };
            } else {
                return self.send_messages(export, 1).await.map(drop);
            }
            yield_to_others().await;
            self.send_messages(export, MESSAGE_BYTES).await?;
        }
    }

    /// Sends the last changes of the paused slots and completes the import. Returns false if that takes
    /// longer than `limit`.
    async fn send_final_changes(
        &mut self,
        export: &mut SlotExport,
        limit: Duration,
    ) -> Result<bool, MigrationError> {
        let hub = Arc::clone(self.node.hub());
        let keyspace = &hub.keyspace;
        loop {
            let now_ms = hub.clock.wall_ms();
            let has_changes = export.dirty_keys_step(keyspace, now_ms, &mut self.send_buffer) > 0;
            let is_scanning = export.is_scanning();
            if is_scanning {
                export.scan_step(keyspace, now_ms, &mut self.send_buffer);
            }
            let least = if has_changes || is_scanning { MESSAGE_BYTES } else { 1 };
            let is_incomplete = self.send_messages(export, least).await?;
            if !has_changes && !is_scanning && !is_incomplete {
                break;
            }
            if hub.clock.mono_ns().saturating_sub(self.paused_at_ns) > limit.as_nanos() as u64 {
                return Ok(false);
            }
        }
        let request = RpcRequest::CompleteImport { id: self.migration.id, messages: self.sent_messages };
        self.call(export, &request, &[]).await?;
        Ok(true)
    }

    /// Sends messages while at least `least` bytes are buffered. Returns whether some collections must be
    /// sent again.
    async fn send_messages(&mut self, export: &mut SlotExport, least: usize) -> Result<bool, MigrationError> {
        let mut is_incomplete = false;
        loop {
            let has_more = self.send_buffer.fill(&mut self.buffer, MESSAGE_BYTES);
            if self.buffer.len() < least || self.buffer.is_empty() {
                return Ok(is_incomplete);
            }
            let records = std::mem::take(&mut self.buffer);
            let request = RpcRequest::ImportRecords {
                id: self.migration.id,
                sequence: self.sent_messages,
                now_ms: self.node.clock().wall_ms(),
            };
            is_incomplete |= self.call(export, &request, &records).await?;
            self.sent_messages += 1;
            self.sent_bytes += records.len() as u64;
            self.record_progress(records.len() as u64);
            self.buffer = records;
            self.buffer.clear();
            if !has_more && self.send_buffer.is_empty() {
                return Ok(is_incomplete);
            }
        }
    }

    /// Sends a message. Returns whether some collections must be sent again.
    async fn call(
        &mut self,
        export: &mut SlotExport,
        request: &RpcRequest,
        payload: &[u8],
    ) -> Result<bool, MigrationError> {
        // Until the response arrives, the state of the target is unknown.
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(MigrationError::MessageLost);
        }
        let timeout = Duration::from_millis(RESPONSE_TIMEOUT_MS);
        let reply = self.node.rpc().call_bulk(self.migration.target, request, payload, timeout).await?;
        match reply.response {
            RpcResponse::Done => {
                self.is_broken = false;
                Ok(false)
            }
            RpcResponse::MissingCollections(slots) => {
                self.is_broken = false;
                let Hub { keyspace, clock, .. } = &**self.node.hub();
                let mut resend = |slot| export.resend_collections(keyspace, slot, clock.wall_ms());
                Ok(slots.into_iter().filter_map(Slot::new).filter(|slot| resend(*slot)).count() > 0)
            }
            RpcResponse::Refused(reason) => Err(MigrationError::Refused(reason)),
            _ => Err(MigrationError::UnexpectedResponse),
        }
    }

    fn record_progress(&self, bytes: u64) {
        let counters = &self.node.hub().cluster.counters;
        let keys = self.node.exports().record(self.migration.id, self.send_buffer.entries(), bytes);
        counters.migrated_bytes.fetch_add(bytes, Relaxed);
        counters.migrated_keys.fetch_add(keys, Relaxed);
    }
}
