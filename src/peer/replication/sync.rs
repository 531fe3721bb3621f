//! First copy: sends all keys of some slots to a new replica, until the stream of changes can take over.
//!
//! Clients go on writing. As in a migration, the changes follow in rounds. After a small round, the log takes
//! over shard by shard: the last changes are sent under the lock of the shard, and all later ones are in its
//! log. The stream holds the blocks behind that point until the replica has the copy. Then the slots join the
//! stream. No command waits.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::slot::Slot;
use crate::peer::cpu_yield::yield_to_others;
use crate::peer::node::Node;
use crate::peer::replication::slot_sets::{to_ranges, to_set};
use crate::peer::replication::streams::Process;
use crate::peer::rpc::client::RpcError;
use crate::peer::rpc::message::{RpcRequest, RpcResponse};
use crate::store::migration::export::SlotExport;
use crate::store::migration::send_buffer::SendBuffer;

/// Approximate length of a message with records.
const MESSAGE_BYTES: usize = 256 * 1024;
/// Timeout of a message with records.
const RESPONSE_TIMEOUT_MS: u64 = 10_000;
/// Time limit for the preparation of the replica.
const PREPARE_TIMEOUT_MS: u64 = 5_000;
/// The log takes over after a round of this size at most.
const LAST_ROUND_MAX_BYTES: u64 = 512 * 1024;
/// Number of rounds after which the copy fails, because clients write faster than it can send.
const ROUNDS_MAX: u32 = 100;
/// Time limit for the last step, and for its messages. The stream holds the changes of other slots in these
/// shards for as long.
const JOIN_TIMEOUT_MS: u64 = 500;
/// Pause before a retry.
const RETRY_MS: u64 = 20;
/// Pause while the replica applies earlier changes.
const JOIN_RETRY_MS: u64 = 1;

/// Reason that a first copy failed.
#[derive(Debug)]
pub enum CopyError {
    /// A migration, or the copy for another replica, uses the same slots.
    SlotsBusy,
    /// Clients change the slots faster than they can be sent.
    ChangesTooFast,
    /// The owner or the replicas of the slots have changed.
    Outdated,
    /// The stream of changes ended, or the replica did not apply its blocks in time.
    StreamEnded,
    Rpc(RpcError),
    Refused(String),
    UnexpectedResponse,
}

impl fmt::Display for CopyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SlotsBusy => f.write_str("the slots are being migrated or copied to another node"),
            Self::ChangesTooFast => f.write_str("clients change the slots faster than they can be sent"),
            Self::Outdated => f.write_str("the slots have another owner or replica now"),
            Self::StreamEnded => f.write_str("the replica did not follow the changes in time"),
            Self::Rpc(error) => error.fmt(f),
            Self::Refused(reason) => f.write_str(reason),
            Self::UnexpectedResponse => {
                f.write_str("the replica sent an unexpected response; run the same version on both nodes")
            }
        }
    }
}

impl From<RpcError> for CopyError {
    fn from(error: RpcError) -> Self {
        Self::Rpc(error)
    }
}

/// Copies slots to a replica and adds them to its stream of changes.
///
/// # Errors
/// The replica has no usable copy. The copy can begin again.
pub async fn copy_slots(node: &Arc<Node>, to: Process, slots: &[Slot]) -> Result<(), CopyError> {
    let keyspace = &node.hub().keyspace;
    let mut export = SlotExport::begin(keyspace, slots).ok_or(CopyError::SlotsBusy)?;
    let mut copy = FirstCopy {
        node,
        to,
        slots,
        number: node.streams().begin_copy(to),
        send_buffer: SendBuffer::default(),
        buffer: Vec::new(),
        sent_messages: 0,
        sent_bytes: 0,
        response_timeout_ms: RESPONSE_TIMEOUT_MS,
    };
    let result = copy.run(&mut export).await;
    export.end(keyspace);
    node.streams().end_copy(to, result.is_ok());
    result
}

struct FirstCopy<'a> {
    node: &'a Arc<Node>,
    to: Process,
    slots: &'a [Slot],
    number: u64,
    send_buffer: SendBuffer,
    buffer: Vec<u8>,
    sent_messages: u64,
    sent_bytes: u64,
    response_timeout_ms: u64,
}

impl FirstCopy<'_> {
    async fn run(&mut self, export: &mut SlotExport) -> Result<(), CopyError> {
        self.prepare().await?;
        for _ in 0..ROUNDS_MAX {
            let before = self.sent_bytes;
            self.send_round(export).await?;
            if self.sent_bytes - before + export.take_restarted_bytes() <= LAST_ROUND_MAX_BYTES {
                return self.join(export).await;
            }
        }
        Err(CopyError::ChangesTooFast)
    }

    /// Waits until the replica has prepared the slots. It may learn of a new owner later than this node.
    async fn prepare(&self) -> Result<(), CopyError> {
        let (clock, keyspace) = (self.node.clock(), &self.node.hub().keyspace);
        let deadline_ns = clock.boot_ns() + PREPARE_TIMEOUT_MS * 1_000_000;
        let table = self.node.ownership().table();
        let owned_ranges = table.owned_ranges(self.node.id());
        let owned = owned_ranges.fold(0, |sum, range| sum + u64::from(range.end - range.start) + 1);
        // This node has about as many copies of other slots for each replica.
        let stored = owned.max(1) * (1 + u64::from(table.replicas));
        let request = RpcRequest::PrepareCopy {
            copy: self.number,
            slots: to_ranges(&to_set(self.slots.iter().copied())),
            bytes: keyspace.used_bytes() / stored * self.slots.len() as u64,
        };
        loop {
            match self.call(&request, &[]).await {
                Err(error @ (CopyError::Refused(_) | CopyError::Rpc(_))) => {
                    if clock.boot_ns() >= deadline_ns {
                        return Err(error);
                    }
                }
                result => return result.map(drop),
            }
            sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }

    /// Sends the rest of the scan, and the keys that changed before this round.
    async fn send_round(&mut self, export: &mut SlotExport) -> Result<(), CopyError> {
        let node = self.node;
        let (keyspace, clock) = (&node.hub().keyspace, node.clock());
        let mut left = export.changes_left(keyspace);
        while export.is_scanning() || left > 0 {
            let now_ms = clock.wall_ms();
            if export.is_scanning() {
                export.scan_step(keyspace, now_ms, &mut self.send_buffer);
            } else {
                let taken = export.dirty_keys_step(keyspace, now_ms, &mut self.send_buffer);
                left = if taken == 0 { 0 } else { left.saturating_sub(taken) };
            }
            yield_to_others().await;
            self.send_messages(MESSAGE_BYTES).await?;
        }
        self.send_messages(1).await
    }

    /// Sends messages while at least `least` bytes are buffered.
    async fn send_messages(&mut self, least: usize) -> Result<(), CopyError> {
        loop {
            let has_more = self.send_buffer.fill(&mut self.buffer, MESSAGE_BYTES);
            if self.buffer.len() < least || self.buffer.is_empty() {
                return Ok(());
            }
            let mut records = std::mem::take(&mut self.buffer);
            let (copy, sequence) = (self.number, self.sent_messages);
            let request = RpcRequest::CopyRecords { copy, sequence, now_ms: self.node.clock().wall_ms() };
            self.call(&request, &records).await?;
            self.sent_messages += 1;
            self.sent_bytes += records.len() as u64;
            records.clear();
            self.buffer = records;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Sends the last changes, and adds the slots to the stream.
    async fn join(&mut self, export: &mut SlotExport) -> Result<(), CopyError> {
        let node = self.node;
        let (keyspace, clock, streams) = (&node.hub().keyspace, node.clock(), node.streams());
        self.response_timeout_ms = JOIN_TIMEOUT_MS;
        node.hub().replication.set_active(true);
        let deadline_ns = clock.boot_ns() + JOIN_TIMEOUT_MS * 1_000_000;
        let check_time = || if clock.boot_ns() < deadline_ns { Ok(()) } else { Err(CopyError::StreamEnded) };
        let shard_map = keyspace.shard_map();
        let shards = self.slots.iter().fold(0u64, |shards, slot| shards | 1 << shard_map.shard_of(*slot));
        for shard in (0..shard_map.shards()).filter(|shard| shards >> shard & 1 != 0) {
            loop {
                let now_ms = clock.wall_ms();
                if let Some(first) = export.hand_to_log(keyspace, shard, now_ms, &mut self.send_buffer) {
                    streams.hold(self.to, self.slots, (shard, first));
                    break;
                }
                check_time()?;
                self.send_round(export).await?;
                sleep(Duration::from_millis(JOIN_RETRY_MS)).await;
            }
        }
        self.send_messages(1).await?;
        // Another stream would end the copy from here on.
        let stream = loop {
            match streams.open_stream(self.to) {
                Some(stream) => break stream,
                None => check_time()?,
            }
            sleep(Duration::from_millis(JOIN_RETRY_MS)).await;
        };
        let request = RpcRequest::CompleteCopy { copy: self.number, messages: self.sent_messages };
        let RpcResponse::CopyCompleted { missing } = self.call(&request, &[]).await? else {
            return Err(CopyError::UnexpectedResponse);
        };
        streams.repair(self.to, &missing);
        while !streams.join(self.to, stream, self.slots).ok_or(CopyError::StreamEnded)? {
            check_time()?;
            sleep(Duration::from_millis(JOIN_RETRY_MS)).await;
        }
        Ok(())
    }

    /// Sends a message, unless the copy is outdated.
    async fn call(&self, request: &RpcRequest, payload: &[u8]) -> Result<RpcResponse, CopyError> {
        if !self.is_current() {
            return Err(CopyError::Outdated);
        }
        let timeout = Duration::from_millis(self.response_timeout_ms);
        let reply = self.node.rpc().call_bulk(self.to.0, request, payload, timeout).await?;
        match reply.response {
            RpcResponse::Refused(reason) => Err(CopyError::Refused(reason)),
            response @ (RpcResponse::Done | RpcResponse::CopyCompleted { .. }) => Ok(response),
            _ => Err(CopyError::UnexpectedResponse),
        }
    }

    /// Whether this node still owns all slots, none of them migrates, and the replica is the same process.
    fn is_current(&self) -> bool {
        let table = self.node.ownership().table();
        let is_migrating = |slot: u16| {
            table.migrations.iter().any(|migration| (migration.start..=migration.end).contains(&slot))
        };
        let is_own = |slot: u16| table.owner(slot).is_some_and(|owner| owner.id == self.node.id());
        table.current_member(self.to.0, self.to.1).is_some()
            && self.slots.iter().all(|slot| is_own(slot.number()) && !is_migrating(slot.number()))
    }
}
