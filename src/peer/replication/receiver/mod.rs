//! Receiver: checks the changes of each primary, applies them in order and acknowledges them.
//!
//! A message is refused if it belongs to an earlier stream, if messages before it are missing, if
//! it is more than the replica had allowed, or if it has changes of a slot that this node's own
//! slot table does not assign to the sender (R5). The primary then opens another stream, and
//! continues after the changesets that were applied.
//!
//! Changes are applied in atomic batches, so that a replica never takes a slot over with half of a
//! transaction. An atomic batch that fails halfway ends the copies of its slots. The primary copies
//! them again.
//!
//! - `atomic_batches`: applies the atomic batches of some messages, on several threads

mod atomic_batches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex as AsyncMutex, Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{sleep, timeout};

use self::atomic_batches::{Applier, AtomicBatch, BatchError};
use crate::replication::changesets::{self, ChangesetPart, PartialBatch};
use crate::replication::checksum;
use crate::replication::copy_target::IncomingCopy;
use crate::replication::error::RequestRefused;
use crate::replication::primary_clock::PrimaryClock;
use crate::replication::stream::MESSAGE_BYTES;
use crate::rpc::client::RpcClient;
use crate::rpc::message::{self, CopyRequest, RpcRequest, RpcResponse, SendTime};
use crate::slots::ownership::SlotOwnership;
use crate::slots::replica_slots::CopiesOf;
use crate::transport::frame::PeerHello;
use crate::transport::peer_error::PeerError;
use larder_base::lock::Mutex;
use larder_base::slot::Slot;
use larder_cluster::id::{NodeId, NodeProcess};
use larder_cluster::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::memory::clients::ArrivingChange;
use larder_store::transfer::incoming::{ApplyError, LostKey};

/// Bytes that a primary may send before they are applied. One message may exceed them.
const CREDIT_BYTES: usize = 4 * 1024 * 1024;
/// Messages of a primary that await their application.
const QUEUE_MAX: usize = 1024;
/// Longest atomic batch: a value of the largest size, and the changes around it.
const ATOMIC_BATCH_MAX_BYTES: usize = 1 << 30;
/// Time between two requests for free memory.
const PRESSURE_PERIOD: Duration = Duration::from_millis(50);
/// Bytes of lost keys that are reported at a time. The copies of slots with further ones end.
const MISSING_MAX_BYTES: usize = 64 * 1024;
/// A stream without messages for this long has ended. An idle primary sends heartbeats.
const STREAM_IDLE: Duration = Duration::from_secs(10);
/// Longest time for which a request for the next response waits.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_secs(1);

/// The copies that this node has as a replica, by primary.
pub struct ReplicaReceiver {
    hub: Arc<Hub>,
    ownership: Arc<SlotOwnership>,
    rpc: Arc<RpcClient>,
    primaries: Mutex<BTreeMap<NodeId, Arc<Primary>>>,
    /// See [`Self::copy_progress`].
    copy_progress: AtomicU64,
}

/// A node whose slots this one replicates.
#[derive(Default)]
struct Primary {
    process: NodeProcess,
    queue: Mutex<Option<StreamQueue>>,
    copies: AsyncMutex<Copies>,
    incoming: AsyncMutex<Option<IncomingCopy>>,
    /// Number of the latest first copy. A delayed request must not begin an earlier one.
    last_copy: AtomicU64,
    /// Memory that the first copy in progress needs.
    expected_bytes: AtomicU64,
    /// The last response to its changes, until it is fetched.
    response: Mutex<Option<RpcRequest>>,
    has_responded: Notify,
}

/// Queue of the messages of the present stream.
struct StreamQueue {
    stream: u64,
    messages: mpsc::Sender<QueuedChangesets>,
    room: Arc<Semaphore>,
}

struct QueuedChangesets {
    sequence: u64,
    sent: SendTime,
    known_missing: u64,
    payload: Bytes,
    _room: OwnedSemaphorePermit,
}

/// Copies of the slots of one primary.
#[derive(Default)]
struct Copies {
    stream: u64,
    /// Number of applied messages of the stream.
    messages: u64,
    clock: PrimaryClock,
    present: CopiesOf,
    /// Slots of which the primary believes that this node has a copy.
    promised: SlotSet,
    /// For each shard of the primary, the last applied changeset.
    applied: BTreeMap<u8, u64>,
    /// Changes of atomic batches that are incomplete, by shard.
    batches: BTreeMap<u8, PartialBatch>,
    /// Lost keys of which the primary may not know yet.
    missing: Vec<LostKey>,
    /// Number of the first of these keys within the stream, from 0.
    first_missing: u64,
}

/// Reason to end a stream; `None` if this node has lost keys.
type Refusal = Option<PeerError>;

impl ReplicaReceiver {
    /// Creates the state of a node that replicates no slots.
    pub fn new(hub: Arc<Hub>, ownership: Arc<SlotOwnership>, rpc: Arc<RpcClient>) -> Self {
        Self {
            hub,
            ownership,
            rpc,
            primaries: Mutex::default(),
            copy_progress: AtomicU64::new(0),
        }
    }

    /// The most messages that a first copy has had since the last one was completed. It grows
    /// during the copy of a large slot, but not if that copy fails again and again.
    pub(crate) fn copy_progress(&self) -> u64 {
        self.copy_progress.load(Ordering::Relaxed)
    }

    /// The state of a primary. `None` if the process is no member.
    fn primary(&self, process: NodeProcess) -> Option<Arc<Primary>> {
        let mut primaries = self.primaries.lock();
        // An earlier table could lack a primary that another thread has added since.
        let table = self.ownership.table();
        table.current_member(process.id, process.incarnation)?;

        primaries.retain(|_, known| {
            let is_current = table
                .current_member(known.process.id, known.process.incarnation)
                .is_some();
            if !is_current {
                *known.queue.lock() = None;
            }
            is_current
        });

        if let Some(known) = primaries.get(&process.id) {
            return Some(Arc::clone(known));
        }
        let primary = Arc::new(Primary {
            process,
            ..Primary::default()
        });
        primaries.insert(process.id, Arc::clone(&primary));
        Some(primary)
    }

    /// Handles the requests of a primary.
    pub async fn handle(
        self: &Arc<Self>,
        from: NodeProcess,
        request: &RpcRequest,
        payload: &[u8],
    ) -> RpcResponse {
        let Some(primary) = self.primary(from) else {
            return RpcResponse::Refused("the replica does not know this process yet".to_owned());
        };
        let result = match request {
            // By its earlier table, this node would report the copies of slots that the primary has
            // just taken over as lost.
            RpcRequest::Attach { table, .. } if *table > self.ownership.table().full_version() => {
                Err("the replica has an earlier slot table".into())
            }
            RpcRequest::Attach {
                stream,
                slots,
                kept,
                copy,
                ..
            } => self.attach(&primary, *stream, *copy, slots, kept).await,
            RpcRequest::PrepareCopy(request) => self.prepare_copy(&primary, request).await,
            RpcRequest::CopyRecords {
                copy,
                sequence,
                sent,
            } => {
                self.continue_copy(&primary, *copy, *sequence, *sent, payload)
                    .await
            }
            RpcRequest::CompleteCopy { copy, messages } => {
                self.complete_copy(&primary, *copy, *messages).await
            }
            RpcRequest::PrepareHandOver { slots, .. } => self.prepare_hand_over(from.id, slots),
            _ => Ok(checksum::respond(&self.hub, request)
                .await
                .unwrap_or(RpcResponse::Malformed)),
        };
        result.unwrap_or_else(|RequestRefused(reason)| RpcResponse::Refused(reason))
    }

    /// Waits for the next [`RpcRequest::Applied`] for a primary that this node cannot reach, and
    /// encodes it. `None` if there is none soon.
    pub(crate) async fn next_response(&self, from: NodeProcess) -> Option<Vec<u8>> {
        let primary = self.primary(from)?;
        timeout(RESPONSE_WAIT, primary.has_responded.notified())
            .await
            .ok()?;
        let response = primary.response.lock().take()?;
        Some(message::encode(&response, &[]))
    }

    fn prepare_hand_over(
        &self,
        primary: NodeId,
        slots: &[(u16, u16)],
    ) -> Result<RpcResponse, RequestRefused> {
        let now = self.hub.clock.boot_time();
        if !self.hub.cluster.router.is_leased(now) {
            return Err("the new owner has no lease".into());
        }
        // Its own announcement may still be on its way. Nodes that stop together keep their slots.
        if self.hub.shutdown_signal.requested().is_some() {
            return Err("the new owner is shutting down".into());
        }
        match self
            .ownership
            .expect_hand_over(primary, &SlotSet::from_ranges(slots))
        {
            true => Ok(RpcResponse::Done),
            false => Err("the new owner has lost its copy, or has another slot table".into()),
        }
    }

    async fn prepare_copy(
        &self,
        primary: &Primary,
        request: &CopyRequest,
    ) -> Result<RpcResponse, RequestRefused> {
        let mut incoming = primary.incoming.lock().await;
        if primary.last_copy.fetch_max(request.copy, Ordering::Relaxed) >= request.copy {
            return Err("a later copy has begun".into());
        }
        // A primary sends one copy at a time, so an incomplete earlier one has failed. Its slots
        // are released.
        *incoming = None;
        primary.expected_bytes.store(0, Ordering::Relaxed);
        let from = primary.process.id;
        self.release_copies(primary, &self.ownership.copies_of(from).complete);
        let slots = SlotSet::from_ranges(&request.slots);
        let growth_bytes = self.ownership.copy_growth_bytes(&slots, request.bytes);
        // The copies from other primaries count, too, or each of them would be admitted into the
        // same free memory.
        if growth_bytes > 0
            && !self
                .ownership
                .admits_copies(&slots, growth_bytes.saturating_add(self.expected_bytes()))
        {
            return Ok(RpcResponse::NoRoom);
        }
        let copy = IncomingCopy::begin(
            Arc::clone(&self.hub),
            Arc::clone(&self.ownership),
            from,
            request.clone(),
        )?;
        primary
            .expected_bytes
            .store(growth_bytes, Ordering::Relaxed);
        *incoming = Some(copy);
        Ok(RpcResponse::Done)
    }

    /// Ends the copies of a primary's slots except the `kept` ones. Does nothing once the process
    /// has left the table: a restarted node has the same id, and its copies must stay.
    fn release_copies(&self, primary: &Primary, kept: &SlotSet) {
        let NodeProcess { id, incarnation } = primary.process;
        if self
            .ownership
            .table()
            .current_member(id, incarnation)
            .is_some()
        {
            self.ownership.release_copies(id, kept);
        }
    }

    /// Memory that the first copies in progress will need.
    fn expected_bytes(&self) -> u64 {
        let primaries = self.primaries.lock();
        primaries
            .values()
            .map(|primary| primary.expected_bytes.load(Ordering::Relaxed))
            .fold(0, u64::saturating_add)
    }

    async fn continue_copy(
        &self,
        primary: &Primary,
        number: u64,
        sequence: u64,
        sent: SendTime,
        records: &[u8],
    ) -> Result<RpcResponse, RequestRefused> {
        let mut incoming = primary.incoming.lock().await;
        let copy = incoming
            .as_mut()
            .filter(|copy| copy.request.copy == number)
            .ok_or("the copy has ended")?;
        copy.apply(sequence, sent, records).await?;
        self.copy_progress.fetch_max(sequence, Ordering::Relaxed);
        Ok(RpcResponse::Done)
    }

    async fn complete_copy(
        &self,
        primary: &Primary,
        number: u64,
        messages: u64,
    ) -> Result<RpcResponse, RequestRefused> {
        let mut incoming = primary.incoming.lock().await;
        let copy = incoming
            .take_if(|copy| copy.request.copy == number)
            .ok_or("the copy has ended")?;
        primary.expected_bytes.store(0, Ordering::Relaxed);
        let mut copies = primary.copies.lock().await;
        let slots = copy.slots.clone();
        let missing = copy.complete(messages)?;
        if name_bytes(&missing) > MISSING_MAX_BYTES {
            return Err("the replica has lost too many keys of the copy".into());
        }
        copies.promised = copies.promised.union(&slots);
        self.copy_progress.store(0, Ordering::Relaxed);
        Ok(RpcResponse::CopyCompleted { missing })
    }

    /// Opens a stream, whose messages go to a task of their own.
    async fn attach(
        self: &Arc<Self>,
        primary: &Arc<Primary>,
        stream: u64,
        copy: u64,
        slots: &[(u16, u16)],
        kept: &[(u16, u16)],
    ) -> Result<RpcResponse, RequestRefused> {
        // Waits until the messages of the earlier stream are applied, or end with it.
        let mut copies = primary.copies.lock().await;
        if stream <= copies.stream {
            return Err("a later stream is open".into());
        }

        copies.stream = stream;
        copies.messages = 0;
        copies.clock = PrimaryClock::default();
        copies.first_missing = 0;
        // The primary sends an incomplete atomic batch again from its first changeset.
        copies.batches.clear();

        let wanted = SlotSet::from_ranges(slots);
        let kept = SlotSet::from_ranges(kept);
        let from = primary.process.id;
        let present = self.ownership.copies_of(from);
        let last_copy = primary.last_copy.load(Ordering::Relaxed);
        // An incomplete copy stays if the request names it, or if it began after the request was
        // sent. Streams and copies share their numbers, which shows the latter.
        let copying = if last_copy == copy || last_copy > stream {
            present.replica_slots.without(&present.complete)
        } else {
            primary.expected_bytes.store(0, Ordering::Relaxed);
            SlotSet::default()
        };
        self.release_copies(primary, &wanted.union(&kept).union(&copying));
        copies.promised = wanted.intersection(&present.complete);

        let (messages, queue) = mpsc::channel(QUEUE_MAX);
        // The primary checks its credit before it builds a message, so the last one may exceed it.
        let room = Arc::new(Semaphore::new(CREDIT_BYTES + 4 * MESSAGE_BYTES));
        *primary.queue.lock() = Some(StreamQueue {
            stream,
            messages,
            room,
        });
        let applying = Arc::clone(self).apply_stream(Arc::clone(primary), stream, queue);
        self.rpc.pool().threads().receiving(from).spawn(applying);

        Ok(RpcResponse::Attached {
            slots: copies.promised.to_ranges(),
            changesets: copies
                .applied
                .iter()
                .map(|(shard, number)| (*shard, *number))
                .collect(),
            credit: CREDIT_BYTES as u32,
            missing: copies.missing.clone(),
        })
    }

    /// Notes the complete copies that this node has by the current slot table.
    ///
    /// # Errors
    /// This node has lost a copy. The primary learns of it from the next stream.
    fn update_slots(&self, copies: &mut Copies, from: NodeId) -> Result<(), Refusal> {
        if copies.present.revision == self.ownership.copies_revision() {
            return Ok(());
        }
        copies.present = self.ownership.copies_of(from);
        // A copy that has ended because its slot has another owner is no loss for this primary.
        let needed = copies
            .promised
            .intersection(&self.ownership.table().owned_slots(from));
        if needed.is_subset(&copies.present.complete) {
            Ok(())
        } else {
            Err(None)
        }
    }

    /// Queues [`RpcRequest::Changesets`] for the task of its stream.
    ///
    /// # Errors
    /// The message was refused.
    pub fn receive(
        &self,
        from: &PeerHello,
        request: &RpcRequest,
        payload: Bytes,
    ) -> Result<(), PeerError> {
        let RpcRequest::Changesets {
            stream,
            sequence,
            sent,
            known_missing,
        } = *request
        else {
            return Err(PeerError::Undecodable);
        };

        let primary = self.primaries.lock().get(&from.node_id).map(Arc::clone);
        let primary = primary.filter(|primary| primary.process.incarnation == from.incarnation);
        let primary = primary.ok_or(PeerError::OldStream)?;
        let mut queue = primary.queue.lock();
        let open = queue
            .as_ref()
            .filter(|queue| queue.stream == stream)
            .ok_or(PeerError::OldStream)?;

        let room = Arc::clone(&open.room).try_acquire_many_owned(payload.len() as u32);
        let is_queued = match room {
            Ok(room) => {
                let changesets = QueuedChangesets {
                    sequence,
                    sent,
                    known_missing,
                    payload,
                    _room: room,
                };
                open.messages.try_send(changesets).is_ok()
            }
            Err(_) => false,
        };
        if !is_queued {
            // The task answers after it has applied the earlier messages.
            *queue = None;
            return Err(PeerError::ReplicationOverload);
        }
        Ok(())
    }

    /// Applies the messages of a stream until it ends.
    async fn apply_stream(
        self: Arc<Self>,
        primary: Arc<Primary>,
        stream: u64,
        mut queue: mpsc::Receiver<QueuedChangesets>,
    ) {
        let from = primary.process.id;
        let mut changes = self.ownership.subscribe_to_changes();
        // A long message may have the changes of one shard only, so each thread needs one.
        let batch_max = self.rpc.pool().threads().count();
        let mut idle = Duration::ZERO;
        let mut pressure_bytes = 0;
        let mut is_full = self.hub.is_full_as_replica();

        loop {
            // The primary of a full replica sends no changes, and must learn all the same when
            // there is room again.
            let wait = if pressure_bytes > 0 || is_full {
                PRESSURE_PERIOD
            } else {
                // A stall of this node ends one wait, which must not end the stream.
                STREAM_IDLE / 2
            };

            let mut messages = Vec::new();
            let receiving = timeout(wait, queue.recv_many(&mut messages, batch_max));
            let has_timed_out = tokio::select! {
                biased;
                received = receiving => received.is_err(),
                () = self.wait_for_loss(&primary, stream, &mut changes) => false,
            };

            let mut copies = primary.copies.lock().await;
            // A later stream has opened. It has told the primary which changesets are applied, so
            // these messages will be sent again.
            if copies.stream != stream {
                return;
            }

            idle = if has_timed_out {
                idle + wait
            } else {
                Duration::ZERO
            };
            // Without messages, a short timeout only reports the free memory again. In all other
            // cases the stream has ended: it was idle for too long, its queue has overflowed, or a
            // copy is lost.
            let result = if !messages.is_empty() {
                self.apply_messages(&mut copies, from, &messages).await
            } else if has_timed_out && idle < STREAM_IDLE {
                Ok(())
            } else {
                Err(None)
            };
            // The response allows further messages, which need the room of these.
            drop(messages);

            if let Err(Some(error)) = result {
                let address = self.rpc.address(from);
                if let Some(peer) = address {
                    self.rpc.pool().peer_errors().record(error, peer);
                }
            }

            pressure_bytes = self.hub.pressure_bytes(from);
            is_full = self.hub.is_full_as_replica();
            let is_refused = result.is_err();
            let response = RpcRequest::Applied {
                stream,
                messages: copies.messages,
                credit: CREDIT_BYTES as u32,
                missing: copies.missing.clone(),
                first_missing: copies.first_missing,
                pressure_bytes,
                is_full,
                is_refused,
            };
            drop(copies);

            // If it is lost, the next one has the same, or the primary opens another stream.
            self.rpc.notify(from, &response, &[]);
            // The primary fetches the response if this node cannot connect to it.
            *primary.response.lock() = Some(response);
            primary.has_responded.notify_one();

            if is_refused {
                // The lock of the copies is free, so the next stream may have its queue in place
                // already.
                drop(primary.queue.lock().take_if(|queue| queue.stream == stream));
                return self.end_idle_copies(&primary, stream).await;
            }
        }
    }

    /// Waits until a stream has lost a copy or has been replaced. Its primary should not learn of a
    /// loss only from the response to its next heartbeat.
    async fn wait_for_loss(
        &self,
        primary: &Primary,
        stream: u64,
        changes: &mut watch::Receiver<()>,
    ) {
        while changes.changed().await.is_ok() {
            let mut copies = primary.copies.lock().await;
            if copies.stream != stream
                || self.update_slots(&mut copies, primary.process.id).is_err()
            {
                return;
            }
        }
    }

    /// Ends copies without a stream of changes, unless the primary opens another one in time.
    async fn end_idle_copies(&self, primary: &Primary, stream: u64) {
        sleep(STREAM_IDLE).await;
        // The lock keeps the next stream from opening before the copies have ended.
        let copies = primary.copies.lock().await;
        if copies.stream == stream {
            primary.expected_bytes.store(0, Ordering::Relaxed);
            self.release_copies(primary, &SlotSet::default());
        }
    }

    /// Notes the keys that the primary must send as a whole.
    ///
    /// # Errors
    /// They are too many, so the copies of some slots have ended.
    fn note_missing(&self, copies: &mut Copies, lost_keys: Vec<LostKey>) -> Result<(), Refusal> {
        let mut bytes = name_bytes(&copies.missing);
        let mut broken = SlotSet::default();
        for key in lost_keys {
            bytes += key.name.len();
            if bytes <= MISSING_MAX_BYTES {
                copies.missing.push(key);
            } else if let Some(slot) = Slot::new(key.slot) {
                broken.insert(slot);
            }
        }
        debug_assert!(
            name_bytes(&copies.missing) <= MISSING_MAX_BYTES,
            "a response has a bounded list of lost keys"
        );

        if broken.is_empty() {
            return Ok(());
        }
        self.ownership.discard_copies(&broken);
        Err(None)
    }

    /// Applies the next messages of a stream. They count only if all their atomic batches are
    /// applied.
    async fn apply_messages(
        &self,
        copies: &mut Copies,
        from: NodeId,
        messages: &[QueuedChangesets],
    ) -> Result<(), Refusal> {
        let mut batches = Vec::new();
        for (message, sequence) in messages.iter().zip(copies.messages..) {
            // Messages are lost when a connection breaks, and later changes must not be applied
            // without them (R5).
            if message.sequence != sequence {
                return Err(Some(PeerError::MissingChangesets));
            }
            self.collect_batches(copies, message, &mut batches)?;
        }

        let applier = Applier {
            hub: Arc::clone(&self.hub),
            ownership: Arc::clone(&self.ownership),
            primary: from,
        };
        let mut result = Ok(());
        for outcome in applier.apply(self.rpc.pool().threads(), batches).await {
            // Each group has made progress of its own, which the next stream must not repeat.
            copies.applied.extend(outcome.applied);
            result = result.and(self.note_missing(copies, outcome.lost_keys));
            if let Some(error) = outcome.error {
                result = result.and(Err(self.refusal(copies, from, error)));
            }
        }
        result?;

        copies.messages += messages.len() as u64;
        self.update_slots(copies, from)
    }

    /// Appends the atomic batches that end in a message.
    fn collect_batches(
        &self,
        copies: &mut Copies,
        message: &QueuedChangesets,
        batches: &mut Vec<AtomicBatch>,
    ) -> Result<(), Refusal> {
        // A response may be lost, so lost keys are repeated until the primary confirms that it
        // knows them.
        let known = message.known_missing.saturating_sub(copies.first_missing) as usize;
        copies.first_missing += copies
            .missing
            .drain(..known.min(copies.missing.len()))
            .count() as u64;

        let primary_ms = copies
            .clock
            .wall_ms(message.sent, self.hub.clock.boot_time());
        let received_ms = self.hub.clock.wall_ms();
        for part in changesets::parts(&message.payload) {
            let ChangesetPart {
                shard,
                ends_batch,
                number,
                changes,
            } = part.ok_or(Some(PeerError::Undecodable))?;

            let begun = copies.batches.remove(&shard);
            if begun.as_ref().map_or(0, PartialBatch::bytes) + changes.len()
                > ATOMIC_BATCH_MAX_BYTES
            {
                return Err(Some(PeerError::ReplicationOverload));
            }

            let (memory, chunks) = match begun {
                // Most atomic batches fit into one part, and need no copy of their bytes.
                None if ends_batch => (
                    ArrivingChange::default(),
                    vec![message.payload.slice_ref(changes)],
                ),
                begun => {
                    let mut batch = begun.unwrap_or_default();
                    batch.memory.add(&self.hub, changes.len());
                    batch.push(changes);
                    if !ends_batch {
                        copies.batches.insert(shard, batch);
                        continue;
                    }
                    (std::mem::take(&mut batch.memory), batch.into_chunks())
                }
            };

            batches.push(AtomicBatch {
                shard,
                changeset: number,
                chunks,
                _memory: memory,
                primary_ms,
                received_ms,
            });
        }
        Ok(())
    }

    fn refusal(&self, copies: &Copies, from: NodeId, error: BatchError) -> Refusal {
        match error {
            BatchError::Undecodable
            | BatchError::Apply(ApplyError::Malformed(_) | ApplyError::OutOfSequence) => {
                Some(PeerError::Undecodable)
            }
            BatchError::Apply(ApplyError::UnexpectedSlot(_)) => Some(PeerError::ForeignSlot),
            BatchError::Apply(ApplyError::OutOfMemory) => None,
            BatchError::Unclaimed(slots) => {
                // The primary may not know yet that a promised slot has a new owner.
                let known = copies
                    .promised
                    .union(&self.ownership.copies_of(from).complete);
                (!slots.is_subset(&known)).then_some(PeerError::ForeignSlot)
            }
        }
    }
}

fn name_bytes(keys: &[LostKey]) -> usize {
    keys.iter().map(|key| key.name.len()).sum()
}
