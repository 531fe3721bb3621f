//! First copy at the primary: sends the keys of some slots to a node, until the stream of changes can take over.
//!
//! The node first lists the keys that it still has in these slots, with digests, and receives only the difference.
//! Clients go on writing, and their changes follow in rounds. After a small round the log takes over, shard by shard.
//! The stream holds the blocks behind that point until the node has the copy. No command waits.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use crate::base::slot::Slot;
use crate::cluster::id::NodeProcess;
use crate::cluster::slot_set::SlotSet;
use crate::cluster::slot_table::{SlotMigration, SlotTable};
use crate::peer::node::Node;
use crate::peer::replication::checksum::digest_seed;
use crate::peer::replication::error::TransferError;
use crate::peer::replication::stream::MESSAGE_BYTES;
use crate::peer::rpc::message::{CopyRequest, RpcRequest, RpcResponse};
use crate::peer::task_yield::{wait_for_shards, yield_to_others};
use crate::store::transfer::export::SlotExport;
use crate::store::transfer::send_buffer::SendBuffer;

/// Timeout of a message.
const RESPONSE_TIMEOUT_MS: u64 = 10_000;
/// Time limit until a stream to the node is open, and no other copy uses the slots.
const BEGIN_TIMEOUT_MS: u64 = 5_000;
/// The log takes over after a round of this size at most. It takes some milliseconds.
const LAST_ROUND_MAX_BYTES: u64 = 512 * 1024;
/// Rounds with more than half of the smallest earlier one, until the rounds count as stalled.
const STALLED_ROUNDS_MAX: u32 = 4;
/// Time limit for the last step. The stream holds the changes of other slots for as long.
const JOIN_TIMEOUT_MS: u64 = 1_000;
/// Part of the backlog that changed long strings may take when the log takes over.
const DEFERRED_SHARE: usize = 4;
/// Old keys that are compared without a pause.
const COMPARED_PER_STEP: usize = 64;
/// Pause while a script runs.
const SCRIPT_WAIT_MS: u64 = 20;
/// Pause while the stream opens or catches up.
const RETRY_MS: u64 = 1;

/// A first copy in progress. If it is dropped before it has joined the stream, the other node drops its part.
pub struct FirstCopy<'a> {
    node: &'a Node,
    to: NodeProcess,
    slots: SlotSet,
    migration: Option<SlotMigration>,
    /// The slot table at the begin.
    table: Arc<SlotTable>,
    number: u64,
    export: SlotExport,
    send_buffer: SendBuffer,
    buffer: Vec<u8>,
    sent_messages: u64,
    sent_bytes: u64,
    sent_keys: u64,
    has_joined: bool,
    _turn: OwnedMutexGuard<()>,
}

impl<'a> FirstCopy<'a> {
    /// Waits for earlier copies to the node, prepares it, and compares the keys that it has.
    ///
    /// # Errors
    /// The node is unreachable or full, or the slots have another owner.
    pub async fn begin(
        node: &'a Node,
        to: NodeProcess,
        slots: SlotSet,
        migration: Option<SlotMigration>,
    ) -> Result<Self, TransferError> {
        let streams = node.streams();
        let table = node.ownership().table();
        let turn = streams.copy_turn(to.id).lock_owned().await;
        let slots = slots.without(&streams.slots(to));
        let list: Vec<Slot> = slots.iter().collect();
        let deadline_ns = node.clock().boot_ns() + BEGIN_TIMEOUT_MS * 1_000_000;
        let export = loop {
            let is_open = streams.open_stream(to).is_some();
            // A slot that is not served yet may have stale keys.
            let is_ready = is_open && slots.is_subset(&node.hub().cluster.router.served());
            match is_ready.then(|| SlotExport::begin(&node.hub().keyspace, &list)).flatten() {
                Some(export) => break export,
                None if !is_current(node, to, &slots, migration, &table) => {
                    return Err(TransferError::Outdated);
                }
                None if node.clock().boot_ns() < deadline_ns => sleep(Duration::from_millis(RETRY_MS)).await,
                None if is_open => return Err(TransferError::SlotsInUse),
                None => return Err(TransferError::ReplicaBehind),
            }
        };
        let mut copy = Self {
            node,
            to,
            slots,
            migration,
            table,
            number: streams.begin_copy(to),
            export,
            send_buffer: SendBuffer::default(),
            buffer: Vec::new(),
            sent_messages: 0,
            sent_bytes: 0,
            sent_keys: 0,
            has_joined: false,
            _turn: turn,
        };
        copy.export.defer_long_strings(node.hub().keyspace.backlog_bytes_max() / DEFERRED_SHARE);
        copy.prepare().await?;
        Ok(copy)
    }

    /// Whether the other node may keep an old copy with keys that this node lacks.
    pub fn completes_copy(&self) -> bool {
        self.migration.is_some_and(|migration| migration.completes_copy) && self.export.completes_copy()
    }

    async fn prepare(&mut self) -> Result<(), TransferError> {
        let keyspace = &self.node.hub().keyspace;
        let seed = digest_seed(self.node.id(), self.node.incarnation());
        let mut request = RpcRequest::PrepareCopy(CopyRequest {
            copy: self.number,
            slots: self.slots.to_ranges(),
            bytes: self.slots.iter().map(|slot| keyspace.slot_bytes(slot)).sum(),
            migration: self.migration.map(|migration| migration.id),
            completes_copy: self.completes_copy(),
            table: self.node.ownership().table().full_version(),
        });
        loop {
            let (keys, has_more) = match self.call(&request, &[]).await? {
                RpcResponse::OldKeys { keys, has_more } => (keys, has_more),
                other => return Err(other.into()),
            };
            for keys in keys.chunks(COMPARED_PER_STEP) {
                let now_ms = self.node.clock().wall_ms();
                for (name, digest) in keys {
                    self.export.compare(keyspace, name, *digest, seed, now_ms, &mut self.send_buffer);
                }
                yield_to_others().await;
            }
            if !has_more {
                return Ok(());
            }
            self.send_messages(MESSAGE_BYTES).await?;
            request = RpcRequest::ListOldKeys { copy: self.number, seed };
        }
    }

    /// Sends the keys and their changes until little is left and no script runs in the slots. If the rounds stall
    /// before that, returns the time that the smallest one needs.
    ///
    /// # Errors
    /// A message failed.
    pub async fn send_rounds(&mut self) -> Result<Option<Duration>, TransferError> {
        let began_ns = self.node.clock().mono_ns();
        let bytes_before = self.sent_bytes;
        let mut smallest = u64::MAX;
        let mut stalled = 0;
        while stalled < STALLED_ROUNDS_MAX {
            let before = self.sent_bytes;
            self.send_round().await?;
            let round = self.sent_bytes - before + self.export.take_restarted_bytes();
            if round > LAST_ROUND_MAX_BYTES {
                stalled += u32::from(round > smallest / 2);
                smallest = smallest.min(round);
            } else if self.node.ownership().has_running_script(&self.slots) {
                self.check_current()?;
                sleep(Duration::from_millis(SCRIPT_WAIT_MS)).await;
            } else {
                return Ok(None);
            }
        }
        let took_ns = self.node.clock().mono_ns().saturating_sub(began_ns);
        let share = smallest as f64 / (self.sent_bytes - bytes_before).max(1) as f64;
        Ok(Some(Duration::from_nanos((took_ns as f64 * share) as u64)))
    }

    /// Sends the rest of the scan, and the keys that changed before this round.
    async fn send_round(&mut self) -> Result<(), TransferError> {
        let keyspace = &self.node.hub().keyspace;
        let clock = self.node.clock();
        let shards = keyspace.shard_map().shards_of(self.slots.iter());
        wait_for_shards(keyspace, shards).await;
        let mut left = self.export.changes_left(keyspace);
        while self.export.is_scanning() || left > 0 {
            if self.export.is_scanning() && self.migration.is_none() {
                self.node.ownership().wait_for_hand_overs().await;
            }
            wait_for_shards(keyspace, shards).await;
            let now_ms = clock.wall_ms();
            if self.export.is_scanning() {
                self.export.scan_step(keyspace, now_ms, &mut self.send_buffer);
            } else {
                let taken = self.export.dirty_keys_step(keyspace, now_ms, &mut self.send_buffer);
                left = if taken == 0 { 0 } else { left.saturating_sub(taken) };
            }
            yield_to_others().await;
            self.send_messages(MESSAGE_BYTES).await?;
        }
        self.send_messages(1).await
    }

    /// Sends messages while at least `least` bytes are buffered.
    async fn send_messages(&mut self, least: usize) -> Result<(), TransferError> {
        loop {
            self.send_buffer.fill(&mut self.buffer, MESSAGE_BYTES);
            if self.buffer.len() < least {
                return Ok(());
            }
            let copy = self.number;
            let sequence = self.sent_messages;
            let request = RpcRequest::CopyRecords { copy, sequence, now_ms: self.node.clock().wall_ms() };
            match self.call(&request, &self.buffer).await? {
                RpcResponse::Done => self.record_sent(),
                other => return Err(other.into()),
            }
        }
    }

    fn record_sent(&mut self) {
        let keys = self.send_buffer.entries() - self.sent_keys;
        let bytes = self.buffer.len() as u64;
        self.buffer.clear();
        self.sent_messages += 1;
        self.sent_keys += keys;
        self.sent_bytes += bytes;
        let counters = &self.node.hub().cluster.counters;
        counters.migrated_keys.fetch_add(keys, Relaxed);
        counters.migrated_bytes.fetch_add(bytes, Relaxed);
        if let Some(migration) = self.migration {
            self.node.exports().record(migration.id, keys, bytes);
        }
    }

    /// Sends the last changes, and adds the slots to the stream.
    ///
    /// # Errors
    /// A message failed, or the step took too long.
    pub async fn join(&mut self) -> Result<(), TransferError> {
        let joined = tokio::time::timeout(Duration::from_millis(JOIN_TIMEOUT_MS), self.switch_to_log()).await;
        joined.unwrap_or(Err(TransferError::ReplicaBehind))
    }

    async fn switch_to_log(&mut self) -> Result<(), TransferError> {
        let hub = self.node.hub();
        let streams = self.node.streams();
        let shards = hub.keyspace.shard_map().shards_of(self.slots.iter());
        for shard in (0..hub.keyspace.shards()).filter(|shard| shards >> shard & 1 != 0) {
            loop {
                wait_for_shards(&hub.keyspace, 1 << shard).await;
                self.check_current()?;
                let now_ms = hub.clock.wall_ms();
                if let Some(first) =
                    self.export.hand_to_log(&hub.keyspace, shard, now_ms, &mut self.send_buffer)
                {
                    break streams.hold(self.to, &self.slots, shard, first);
                }
                sleep(Duration::from_millis(RETRY_MS)).await;
                self.send_round().await?;
            }
        }
        self.send_messages(1).await?;
        let stream = streams.open_stream(self.to);
        let request = RpcRequest::CompleteCopy { copy: self.number, messages: self.sent_messages };
        match self.call(&request, &[]).await? {
            RpcResponse::CopyCompleted { missing } => streams.repair(self.to, &missing),
            other => return Err(other.into()),
        }
        loop {
            self.check_current()?;
            self.has_joined = streams.join(self.to, stream, &self.slots).ok_or(TransferError::CopyLost)?;
            if self.has_joined {
                return Ok(());
            }
            sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }

    async fn call(&self, request: &RpcRequest, payload: &[u8]) -> Result<RpcResponse, TransferError> {
        self.check_current()?;
        let timeout = Duration::from_millis(RESPONSE_TIMEOUT_MS);
        let mut tables = self.node.ownership().subscribe();
        // A dead node does not respond, and the slots are needed for another copy.
        let has_left =
            |table: &Arc<SlotTable>| table.current_member(self.to.id, self.to.incarnation).is_none();
        tokio::select! {
            biased;
            reply = self.node.rpc().call_bulk(self.to.id, request, payload, timeout) => Ok(reply?.response),
            _ = tables.wait_for(has_left) => Err(TransferError::Outdated),
        }
    }

    fn check_current(&self) -> Result<(), TransferError> {
        is_current(self.node, self.to, &self.slots, self.migration, &self.table)
            .then_some(())
            .ok_or(TransferError::Outdated)
    }
}

impl Drop for FirstCopy<'_> {
    fn drop(&mut self) {
        std::mem::take(&mut self.export).end(&self.node.hub().keyspace);
        self.node.streams().end_copy(self.to, self.has_joined);
    }
}

/// Whether a copy that began with the table `began` may go on. A copy for a replica gives way to a migration.
fn is_current(
    node: &Node,
    to: NodeProcess,
    slots: &SlotSet,
    migration: Option<SlotMigration>,
    began: &SlotTable,
) -> bool {
    let table = node.ownership().table();
    if let Some(migration) = migration {
        return table.has_migration(migration.id);
    }
    let changed =
        table.slots_where(|range| range.epoch > began.version).union(&table.migrating_slots(|_| true));
    table.current_member(to.id, to.incarnation).is_some()
        && slots.is_subset(&table.owned_slots(node.id()).without(&changed))
}
