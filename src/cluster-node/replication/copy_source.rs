//! First copy at the primary: sends the keys of some slots to a node, until the stream of changes
//! can take over.
//!
//! In the slots that the node still has, it gets only the keys that the [journals](super::journals)
//! name. Clients go on writing, and their changes follow in rounds. After a small round
//! the log takes over, shard by shard. The stream holds the changesets behind that point until the
//! node has the copy.
//!
//! Commands on the slots wait if clients write faster than the changes can be sent, because the
//! copy would otherwise never end. They also wait briefly if the log cannot take a shard over at
//! once.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::replication::error::TransferError;
use crate::replication::handover::PAUSE_MAX;
use crate::replication::journals::differences::Differences;
use crate::rpc::client::{RpcError, RpcReply};
use crate::rpc::message::{CopyRequest, RpcRequest, RpcResponse, SendTime};
use crate::rpc::numbers::{CopyNumber, MessageNumber};
use crate::slots::pause::Pause;
use crate::task_yield::{wait_for_shards, yield_to_others};
use crate::transport::threads::task_result;
use larder_base::limits::MIGRATION_PAUSE_MAX;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{Member, SlotTable};
use larder_store::replication::export::SlotExport;
use larder_store::replication::send_buffer::SendBuffer;
use larder_store::shard_set::ShardSet;

/// Approximate length of a message.
const MESSAGE_BYTES: usize = 256 * 1024;
/// Timeout of a message.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit until a stream to the node is open, and no other copy uses the slots.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The log takes over after a round of this size at most. It takes some milliseconds.
const LAST_ROUND_MAX_BYTES: u64 = 512 * 1024;
/// Rounds with more than half of the smallest earlier one, until the rounds count as stalled.
const STALLED_ROUNDS_MAX: u32 = 4;
/// Time limit for the last step. The stream holds the changes of other slots for as long.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Changes from which the scan waits until they are sent. The set of dirty keys has room for many
/// more.
const WAITING_CHANGES_MAX: usize = 8_192;
/// Such changes are sent in portions of this size.
const CHANGES_PER_PORTION: usize = 2_048;
/// The slots are paused unless each portion reduces the waiting changes by this many on average.
const GAIN_PER_PORTION_MIN: usize = CHANGES_PER_PORTION / 4;
/// Time between two such pauses, in which the waiting commands run.
const BETWEEN_PAUSES: Duration = Duration::from_millis(20);
/// Longest pause for the rest of a copy whose rounds do not shrink.
const LONG_PAUSE_MAX: Duration = Duration::from_secs(4);
// Paused clients wait no longer than this.
const _: () = assert!(
    LONG_PAUSE_MAX.as_millis() + 2 * PAUSE_MAX.as_millis() < MIGRATION_PAUSE_MAX.as_millis()
);
/// Part of the backlog that changed long strings may take when the log takes over.
const DEFERRED_SHARE: usize = 4;
/// Messages that may await their response. So both nodes work at the same time, and the round trip
/// does not set the pace.
const IN_FLIGHT_MAX: usize = 4;
/// Pause while a script runs.
const SCRIPT_WAIT: Duration = Duration::from_millis(20);
/// Pause while the stream opens or catches up.
const RETRY: Duration = Duration::from_millis(1);

/// How the rounds of a copy have ended.
enum RoundsOutcome {
    /// Little is left, and no script runs in the slots.
    Converged,
    /// The rounds no longer shrink, and the smallest one takes this time.
    Stalled { smallest_takes: Duration },
}

/// A first copy in progress. If it is dropped before it has joined the stream, the next attachment
/// makes the other node's part outdated. Its keys stay until a purge or the next copy.
pub(crate) struct FirstCopy<'a> {
    node: &'a Node,
    to: NodeProcess,
    slots: SlotSet,
    /// Shards of the slots, as bits.
    shards: ShardSet,
    /// The slot table at the begin.
    table: Arc<SlotTable>,
    number: CopyNumber,
    export: SlotExport,
    send_buffer: SendBuffer,
    buffer: Vec<u8>,
    /// The tasks begin in order, because they share the thread of the copy.
    in_flight: JoinSet<Result<RpcReply, RpcError>>,
    sent_messages: u64,
    sent_bytes: u64,
    sent_keys: u64,
    /// The node keeps its keys in some slots, and gets only those that have changed.
    keeps_keys: bool,
    has_joined: bool,
    _turn: OwnedMutexGuard<()>,
}

impl<'a> FirstCopy<'a> {
    /// Waits for earlier copies to the node, prepares it, and sends what it has missed in the
    /// slots that it still has. `bytes` is [`CopyRequest::bytes`].
    ///
    /// # Errors
    /// The node is unreachable or full, or the slots have another owner.
    pub(crate) async fn begin(
        node: &'a Node,
        to: NodeProcess,
        slots: SlotSet,
        bytes: u64,
    ) -> Result<Self, TransferError> {
        let streams = node.streams();
        let table = node.ownership().table();
        let turn = streams.copy_turn(to.id).lock_owned().await;
        // Some slots may have joined the stream during the wait for the turn.
        let slots = slots.without(&streams.slots(to));
        let list: Vec<Slot> = slots.iter().collect();

        let deadline = node.run_time() + BEGIN_TIMEOUT;
        let export = loop {
            let is_open = streams.attachment(to).is_some();
            // A slot that is not served yet may have stale keys.
            let is_ready = is_open && slots.is_subset(&node.hub().cluster.router.served());
            if is_ready && let Some(export) = SlotExport::begin(&node.hub().keyspace, &list) {
                break export;
            }

            if !is_current(node, to, &slots, &table) {
                return Err(TransferError::Outdated);
            }
            if node.run_time() >= deadline {
                return Err(if is_open {
                    TransferError::SlotsInUse
                } else {
                    TransferError::ReplicaBehind
                });
            }
            sleep(RETRY).await;
        };

        let mut copy = Self {
            node,
            to,
            shards: node.hub().keyspace.shard_map().shards_of(slots.iter()),
            slots,
            table,
            number: streams.begin_copy(to),
            export,
            send_buffer: SendBuffer::default(),
            buffer: Vec::new(),
            in_flight: JoinSet::new(),
            sent_messages: 0,
            sent_bytes: 0,
            sent_keys: 0,
            keeps_keys: false,
            has_joined: false,
            _turn: turn,
        };
        copy.export
            .defer_long_strings(node.hub().keyspace.backlog_bytes_max() / DEFERRED_SHARE);

        // Once the node is prepared, only this copy changes the slots there. So the differences are
        // found after that.
        copy.prepare(bytes).await?;
        copy.send_differences().await?;
        Ok(copy)
    }

    /// Sends the copy, and adds the slots to the stream.
    ///
    /// # Errors
    /// A message failed, or clients write too fast.
    pub(crate) async fn send(mut self) -> Result<(), TransferError> {
        // If the rounds shrink, the copy ends without a pause. Otherwise clients write as fast as
        // their changes are sent, and only a pause can end it.
        let RoundsOutcome::Stalled { smallest_takes } = self.send_rounds().await? else {
            return self.join().await;
        };
        if 2 * smallest_takes > LONG_PAUSE_MAX {
            // The rest would not fit into the longest pause. The log may still keep up, even if the
            // rounds do not shrink.
            return self.join().await;
        }
        let slots = self.slots.clone();
        let _pause =
            Pause::begin(self.node.ownership(), &slots).ok_or(TransferError::SlotsInUse)?;
        let rest = async {
            self.send_rounds().await?;
            self.join().await
        };
        timeout(LONG_PAUSE_MAX, rest)
            .await
            .map_err(|_| TransferError::ChangesTooFast)?
    }

    async fn prepare(&mut self, bytes: u64) -> Result<(), TransferError> {
        let request = RpcRequest::PrepareCopy(CopyRequest {
            copy: self.number,
            slots: self.slots.to_ranges(),
            bytes,
            table: self.node.ownership().table().full_version(),
        });

        // A node that has returned empty needs a dictionary before the first keys.
        let offer = match self.node.streams().dictionary_of(self.to) {
            None => self.node.hub().keyspace.make_offer().unwrap_or_default(),
            Some(_) => Vec::new(),
        };
        match self.call(&request, &offer).await? {
            RpcResponse::CopyPrepared { dictionary } => self.send_buffer.dictionary = dictionary,
            other => return Err(other.into()),
        }
        Ok(())
    }

    /// Sends the keys that the journals name, and clears the slots in which the node has old keys
    /// that no journal explains (R14). By now, only this copy changes the slots there.
    async fn send_differences(&mut self) -> Result<(), TransferError> {
        let node = self.node;
        let keyspace = &node.hub().keyspace;
        let mut differences = Differences::find(node, self.to, &self.slots).await?;
        self.keeps_keys = !differences.known.is_empty();
        self.export
            .skip_slots(|slot| differences.known.contains_key(&slot));
        for slot in differences.unknown.iter() {
            self.send_buffer.push_clear(slot);
        }

        while let Some(names) = differences.next_names().await? {
            wait_for_shards(keyspace, self.shards).await;
            for (_, name) in &names {
                self.export.add_changed_key(keyspace, name);
            }
            match self.export.changes_left(keyspace) {
                changes @ WAITING_CHANGES_MAX.. => self.catch_up(changes).await?,
                changes => self.send_changes(changes).await?,
            }
        }
        Ok(())
    }

    /// Sends the keys and their changes in rounds, until these converge or stall.
    ///
    /// # Errors
    /// A message failed.
    async fn send_rounds(&mut self) -> Result<RoundsOutcome, TransferError> {
        let began = self.node.clock().mono_time();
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
                // The log cannot take over in the middle of a script. No message may be sent during
                // this wait, so no call would notice a new table.
                self.check_current()?;
                sleep(SCRIPT_WAIT).await;
            } else {
                return Ok(RoundsOutcome::Converged);
            }
        }

        let took = self.node.clock().mono_time().since(began);
        let share = smallest as f64 / (self.sent_bytes - bytes_before).max(1) as f64;
        Ok(RoundsOutcome::Stalled {
            smallest_takes: took.mul_f64(share),
        })
    }

    /// Sends the rest of the scan, and the keys that changed until its end.
    async fn send_round(&mut self) -> Result<(), TransferError> {
        let keyspace = &self.node.hub().keyspace;
        loop {
            wait_for_shards(keyspace, self.shards).await;
            let changes = self.export.changes_left(keyspace);
            let was_scanning = self.export.is_scanning();
            if changes >= WAITING_CHANGES_MAX {
                self.catch_up(changes).await?;
            } else if was_scanning {
                self.scan(1).await?;
            } else {
                self.send_changes(changes).await?;
            }
            if !was_scanning {
                // The changes may include large collections, which are sent in parts.
                self.scan(u64::MAX).await?;
                return self.send_rest().await;
            }
        }
    }

    /// Continues the scan for this number of messages, or to its end.
    async fn scan(&mut self, messages: u64) -> Result<(), TransferError> {
        let keyspace = &self.node.hub().keyspace;
        let until = self.sent_messages.saturating_add(messages);
        while self.export.is_scanning() && self.sent_messages < until {
            wait_for_shards(keyspace, self.shards).await;
            self.export
                .scan_step(keyspace, self.node.clock().wall_ms(), &mut self.send_buffer);
            yield_to_others().await;
            self.send_messages(MESSAGE_BYTES).await?;
        }
        Ok(())
    }

    /// Sends changes that have piled up. Clients go on while their number falls, as it does after a
    /// delay.
    async fn catch_up(&mut self, mut tolerated: usize) -> Result<(), TransferError> {
        let keyspace = &self.node.hub().keyspace;
        loop {
            self.send_changes(CHANGES_PER_PORTION).await?;
            tolerated = tolerated.saturating_sub(GAIN_PER_PORTION_MIN);
            wait_for_shards(keyspace, self.shards).await;
            let changes = self.export.changes_left(keyspace);
            if changes < WAITING_CHANGES_MAX {
                // Otherwise the next changes could keep the scan waiting for good.
                return self.scan(1).await;
            }
            if changes > tolerated {
                return self.hold_back_writers(changes).await;
            }
        }
    }

    /// Sends changes that have piled up in short pauses, because their overflow would start the
    /// scan again. The scan gets as many messages, so that it ends however fast clients write.
    async fn hold_back_writers(&mut self, changes: usize) -> Result<(), TransferError> {
        let node = self.node;
        let slots = self.slots.clone();
        let mut sending = pin!(async {
            let before = self.sent_messages;
            self.send_changes(changes).await?;
            self.scan(1 + self.sent_messages - before).await
        });
        loop {
            let pause = Pause::begin(node.ownership(), &slots);
            if let Ok(result) = timeout(PAUSE_MAX, &mut sending).await {
                return result;
            }
            drop(pause);
            if let Ok(result) = timeout(BETWEEN_PAUSES, &mut sending).await {
                return result;
            }
        }
    }

    /// Sends about this many changes, or all if there are fewer.
    async fn send_changes(&mut self, mut left: usize) -> Result<(), TransferError> {
        let keyspace = &self.node.hub().keyspace;
        while left > 0 {
            wait_for_shards(keyspace, self.shards).await;
            let taken = self.export.dirty_keys_step(
                keyspace,
                self.node.clock().wall_ms(),
                &mut self.send_buffer,
            );
            left = if taken == 0 {
                0
            } else {
                left.saturating_sub(taken)
            };
            yield_to_others().await;
            self.send_messages(MESSAGE_BYTES).await?;
        }
        Ok(())
    }

    /// Sends messages while at least `least` bytes are buffered.
    async fn send_messages(&mut self, least: usize) -> Result<(), TransferError> {
        loop {
            self.send_buffer.fill(&mut self.buffer, MESSAGE_BYTES);
            if self.buffer.len() < least {
                return Ok(());
            }
            self.await_responses(IN_FLIGHT_MAX - 1).await?;

            let request = RpcRequest::CopyRecords {
                copy: self.number,
                sequence: MessageNumber(self.sent_messages),
                sent: SendTime::now(self.node.clock()),
            };
            self.record_sent();
            let records = std::mem::take(&mut self.buffer);
            let rpc = Arc::clone(self.node.rpc());
            let to = self.to.id;
            self.in_flight.spawn(async move {
                rpc.call_bulk(to, &request, &records, RESPONSE_TIMEOUT)
                    .await
            });
        }
    }

    /// Sends all that is buffered, and waits until the node has applied it.
    async fn send_rest(&mut self) -> Result<(), TransferError> {
        self.send_messages(1).await?;
        self.await_responses(0).await
    }

    /// Waits until at most `left` messages have no response.
    async fn await_responses(&mut self, left: usize) -> Result<(), TransferError> {
        self.check_current()?;
        while self.in_flight.len() > left {
            let ended = self
                .node
                .while_member(self.to, self.in_flight.join_next())
                .await;
            match task_result(ended.flatten().ok_or(TransferError::Outdated)?)
                .await?
                .response
            {
                RpcResponse::Done => {}
                other => return Err(other.into()),
            }
        }
        Ok(())
    }

    fn record_sent(&mut self) {
        let keys = self.send_buffer.entries() - self.sent_keys;
        let bytes = self.buffer.len() as u64;
        self.sent_messages += 1;
        self.sent_keys += keys;
        self.sent_bytes += bytes;
        let counters = &self.node.hub().cluster.counters;
        counters.migrated_keys.fetch_add(keys, Relaxed);
        counters.migrated_bytes.fetch_add(bytes, Relaxed);
        let signal = &self.node.hub().shutdown_signal;
        signal
            .longest_copy_bytes
            .fetch_max(self.sent_bytes, Relaxed);
    }

    /// Sends the last changes, and adds the slots to the stream.
    ///
    /// # Errors
    /// A message failed, or the step took too long.
    async fn join(&mut self) -> Result<(), TransferError> {
        let joined = timeout(JOIN_TIMEOUT, self.switch_to_log()).await;
        joined.unwrap_or(Err(TransferError::ReplicaBehind))
    }

    async fn switch_to_log(&mut self) -> Result<(), TransferError> {
        let hub = self.node.hub();
        let streams = self.node.streams();
        let shards = self.shards;
        let slots = self.slots.clone();
        let mut pause = None;
        for shard in shards {
            loop {
                wait_for_shards(&hub.keyspace, ShardSet::of(shard)).await;
                self.check_current()?;
                let now_ms = hub.clock.wall_ms();
                let hand_to_log = || {
                    self.export
                        .hand_to_log(&hub.keyspace, shard, now_ms, &mut self.send_buffer)
                };
                if streams.hold(self.to, &slots, shard, hand_to_log) {
                    break;
                }

                // Otherwise, busy clients would leave too many changes after each round.
                if pause.is_none() {
                    pause = Pause::begin(self.node.ownership(), &slots);
                }
                sleep(RETRY).await;
                self.send_round().await?;
            }
        }

        // The log has all further changes, so clients need not wait for the rest. Only a pause that
        // `send` has begun lasts until the join.
        drop(pause);
        self.send_rest().await?;

        // The number is read before the request. A replica that is attached anew in between may
        // drop the copy, and `join` must check that.
        let attachment = streams.attachment(self.to);
        let request = RpcRequest::CompleteCopy {
            copy: self.number,
            messages: MessageNumber(self.sent_messages),
        };
        match self.call(&request, &[]).await? {
            RpcResponse::CopyCompleted { missing } => streams.repair(self.to, &missing),
            other => return Err(other.into()),
        }

        loop {
            self.has_joined =
                streams.join(self.to, attachment, &self.slots, || self.check_current())?;
            if self.has_joined {
                if self.keeps_keys {
                    self.node.hub().keyspace.replicate_next_reads();
                }
                return Ok(());
            }
            sleep(RETRY).await;
        }
    }

    async fn call(
        &self,
        request: &RpcRequest,
        payload: &[u8],
    ) -> Result<RpcResponse, TransferError> {
        self.check_current()?;
        let calling = self
            .node
            .rpc()
            .call_bulk(self.to.id, request, payload, RESPONSE_TIMEOUT);
        Ok(self
            .node
            .while_member(self.to, calling)
            .await
            .ok_or(TransferError::Outdated)??
            .response)
    }

    fn check_current(&self) -> Result<(), TransferError> {
        if is_current(self.node, self.to, &self.slots, &self.table) {
            Ok(())
        } else {
            Err(TransferError::Outdated)
        }
    }
}

impl Drop for FirstCopy<'_> {
    fn drop(&mut self) {
        std::mem::take(&mut self.export).end(&self.node.hub().keyspace);
        self.node.streams().end_copy(self.to, self.has_joined);
    }
}

/// Whether a copy that began with the table `began` may go on.
fn is_current(node: &Node, to: NodeProcess, slots: &SlotSet, began: &SlotTable) -> bool {
    let table = node.ownership().table();
    // The slots may have left and returned since, with other keys.
    let changed = table.slots_where(|range| range.epoch > began.version);
    table
        .current_member(to.id, to.incarnation)
        .is_some_and(Member::accepts_slots)
        && slots.is_subset(&table.owned_slots(node.id()).without(&changed))
}
