//! The messages of one stream at its replica. One task reads them, applies them and acknowledges
//! them, on a replication thread. So a busy worker here holds up no other node.
//!
//! A message is refused if it belongs to an earlier attachment, if messages before it are missing,
//! or if it has changes of a slot that this node's own slot table does not assign to the sender
//! (R5). The primary then attaches this node anew, and continues after the changesets that were
//! applied.
//!
//! Changes are applied in atomic batches, so that a replica never takes a slot over with half of a
//! transaction. An atomic batch that fails halfway ends the copies of its slots. The primary copies
//! them again.
//!
//! The next message is read only after the last one is applied, so only the socket buffers them.
//! But while a slow command has locked a shard, messages are read and acknowledged, and
//! [wait](super::atomic_batches). So that command holds up no other node either. Bound: the waiting
//! changes of all streams take at most the margin of the memory, and `WAITING_MAX_BYTES`.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::atomic_batches::{Applied, AtomicBatch, BatchError, BatchQueue, BatchSlots, QueueState};
use super::{Primary, ReplicaReceiver};
use crate::replication::changesets::{
    self, Acknowledgement, ChangesetPart, MISSING_MAX_BYTES, MessageHeader, lost_bytes,
};
use crate::replication::primary_clock::PrimaryClock;
use crate::rpc::message;
use crate::rpc::numbers::{AttachmentNumber, ChangesetId, MessageNumber};
use crate::slots::copies::{CopiesOf, Revision};
use crate::task_yield::LOCK_WAIT;
use crate::transport::noise::DisconnectReason;
use crate::transport::peer_error::PeerError;
use crate::transport::stream_link::StreamLink;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::cluster::counters::increment;
use larder_hub::memory::clients::ArrivingChange;
use larder_store::compression::{Dictionary, DictionaryName};
use larder_store::keyspace::Keyspace;
use larder_store::replication::incoming::{ApplyError, LostKey};

/// Longest atomic batch: a value of the largest size, and the changes around it.
const ATOMIC_BATCH_MAX_BYTES: usize = 1 << 30;
/// The most bytes of changes that wait for locked shards, however large the node is.
const WAITING_MAX_BYTES: usize = 256 << 20;
/// Time between two requests for free memory.
const PRESSURE_PERIOD: Duration = Duration::from_millis(50);

/// What this node has received in one stream. It outlasts the stream's links.
#[derive(Default)]
pub(super) struct IncomingStream {
    /// The attachment that has opened the stream; `None` before the first.
    pub(super) attachment: Option<AttachmentNumber>,
    is_refused: bool,
    /// The message that must come next. All earlier ones since the attachment are accepted.
    next_sequence: MessageNumber,
    clock: PrimaryClock,
    /// Revision of the copies at which this node last had all that it has promised.
    revision: Option<Revision>,
    /// The copies at the last claim.
    copies: CopiesOf,
    dictionaries: StreamDictionaries,
    applied: Applied,
    /// Changes of atomic batches that are incomplete, by shard.
    batches: BTreeMap<u8, PartialBatch>,
    /// Lost keys of which the primary may not know yet.
    pub(super) missing: Vec<LostKey>,
    /// Number of the first of these keys within the stream, from 0.
    first_missing: u64,
}

/// The changes of an atomic batch that arrives in several parts.
#[derive(Default)]
struct PartialBatch {
    chunks: VecDeque<Bytes>,
    memory: ArrivingChange,
}

/// The dictionaries in which a stream may have values. This node keeps each from its first
/// acknowledgement with that name until the primary uses another one.
#[derive(Default)]
struct StreamDictionaries {
    /// That of the primary's last message.
    used: Option<Arc<Dictionary>>,
    /// That of the last acknowledgement.
    named: Option<Arc<Dictionary>>,
}

impl StreamDictionaries {
    /// Follows a message. Returns false if this node has not named its dictionary.
    fn follow(&mut self, name: Option<DictionaryName>) -> bool {
        if name != name_of(&self.used) && name == name_of(&self.named) {
            self.used.clone_from(&self.named);
        }
        name == name_of(&self.used)
    }

    /// The name for the next acknowledgement.
    fn next_name(&mut self, keyspace: &Keyspace) -> Option<DictionaryName> {
        // Until the primary uses the last one, a message with it may be on its way.
        if self.used == self.named && name_of(&self.named) != keyspace.dictionary_name() {
            self.named = keyspace.dictionary();
        }
        name_of(&self.named)
    }
}

fn name_of(dictionary: &Option<Arc<Dictionary>>) -> Option<DictionaryName> {
    Some(dictionary.as_ref()?.name)
}

/// The reason to end a stream.
enum Refusal {
    /// The primary has sent what it must not. That counts as its error.
    Invalid(PeerError),
    /// This node has no copy of some slots any more, which is no fault of the primary.
    CopyEnded,
}

impl IncomingStream {
    /// For each shard of the primary, the last applied changeset.
    pub(super) fn applied(&self) -> impl Iterator<Item = ChangesetId> {
        let changesets = self.applied.changesets.iter();
        changesets.map(|(&shard, &number)| ChangesetId { shard, number })
    }

    /// Checks that a message continues the stream, and takes what its header says.
    fn follow(&mut self, header: MessageHeader) -> Result<(), Refusal> {
        // Later changes must not be applied without the earlier ones (R5).
        if header.sequence != self.next_sequence {
            return Err(Refusal::Invalid(PeerError::MissingChangesets));
        }

        // The first parts of an atomic batch would be expanded with the wrong dictionary.
        let is_kept = header.dictionary == name_of(&self.dictionaries.used);
        if !is_kept && !self.batches.is_empty() || !self.dictionaries.follow(header.dictionary) {
            return Err(Refusal::Invalid(PeerError::Undecodable));
        }

        // An acknowledgement may be lost with its link, so lost keys are repeated until the primary
        // confirms that it knows them.
        let known = header.known_missing.saturating_sub(self.first_missing) as usize;
        let known = known.min(self.missing.len());
        self.missing.drain(..known);
        self.first_missing += known as u64;
        Ok(())
    }

    /// Begins anew after the applied changesets. The primary sends an incomplete atomic batch again
    /// from its first changeset.
    pub(super) fn open(&mut self, attachment: AttachmentNumber) {
        debug_assert!(self.attachment < Some(attachment), "streams open in order");
        *self = Self {
            attachment: Some(attachment),
            applied: std::mem::take(&mut self.applied),
            missing: std::mem::take(&mut self.missing),
            ..Self::default()
        };
    }
}

impl ReplicaReceiver {
    /// Serves the stream of one of a primary's senders until its link ends, or the sender of
    /// `dismissal` is dropped.
    ///
    /// The future must not be cancelled, because it may have acknowledged changes that wait.
    pub(crate) async fn serve_stream(
        &self,
        from: NodeProcess,
        sender: usize,
        mut link: StreamLink,
        mut dismissal: oneshot::Receiver<Infallible>,
    ) -> Result<Infallible, DisconnectReason> {
        let primary = self.primary(from).ok_or(DisconnectReason::Closed)?;
        let _linked = Arc::clone(&primary.links);
        let mut changes = self.ownership.subscribe_to_changes();
        // A copy may have been lost since the attachment.
        changes.mark_changed();
        let mut lacks_room = false;

        loop {
            let mut messages = Vec::new();
            tokio::select! {
                biased;
                _ = &mut dismissal => return Err(DisconnectReason::Closed),
                body = poll_fn(|cx| link.poll_receive(cx)) => messages.push(body?),
                // The primary should not learn of a lost copy only after its next heartbeat.
                Ok(()) = changes.changed() => {}
                // The primary of a full replica sends no changes, and must learn all the same when
                // there is room again.
                () = async { sleep(PRESSURE_PERIOD).await }, if lacks_room => {}
                // An idle primary may have the oldest keys.
                () = self.hub.next_excess(), if !lacks_room => {
                    lacks_room = self.hub.pressure(from.id).bytes > 0;
                }
            }
            while let Some(body) = link.take_buffered()? {
                messages.push(body);
            }

            let is_asked = !messages.is_empty();
            let acknowledgement = self
                .receive_from(&primary, sender, messages, Some(&mut link))
                .await?;
            if is_asked || lacks_room || acknowledgement.is_refused {
                lacks_room = acknowledgement.pressure_bytes > 0 || acknowledgement.is_full;
                link.enqueue(&message::encode(&acknowledgement, &[]))?;
                tokio::select! {
                    biased;
                    flushed = poll_fn(|cx| link.poll_flush(cx)) => flushed?,
                    _ = &mut dismissal => return Err(DisconnectReason::Closed),
                }
            }
        }
    }

    /// Applies the next messages of a stream, and returns their acknowledgement.
    ///
    /// # Errors
    /// The process is no member, or has no such stream.
    pub async fn receive(
        &self,
        from: NodeProcess,
        sender: usize,
        messages: Vec<Vec<u8>>,
    ) -> Result<Acknowledgement, DisconnectReason> {
        let primary = self.primary(from).ok_or(PeerError::OldStream)?;
        self.receive_from(&primary, sender, messages, None).await
    }

    /// Returns when all accepted messages are applied. While they wait for a shard, it takes
    /// further ones from `link`.
    async fn receive_from(
        &self,
        primary: &Arc<Primary>,
        sender: usize,
        messages: Vec<Vec<u8>>,
        mut link: Option<&mut StreamLink>,
    ) -> Result<Acknowledgement, DisconnectReason> {
        let streams = primary.streams.get();
        let stream = streams.and_then(|streams| streams.get(sender));
        let mut stream = stream.ok_or(PeerError::OldStream)?.lock().await;
        self.check_copies(primary, &mut stream)?;

        let mut queue = BatchQueue::new(&self.hub, &self.ownership);
        // The link's end is reported only when the queue is empty.
        let mut link_state = Ok(());
        for body in messages {
            link_state =
                link_state.and_then(|()| self.accept(primary, &mut stream, &mut queue, body));
        }

        let mut has_news = true;
        let mut early_mark = None;
        while self.apply(primary, &mut stream, &mut queue).await == QueueState::ShardLocked {
            early_mark.get_or_insert_with(|| Arc::clone(&primary.early_acknowledgements));
            let usable = link.as_deref_mut().filter(|_| link_state.is_ok());
            let Some(link) = usable.filter(|_| queue.commit()) else {
                sleep(LOCK_WAIT).await;
                continue;
            };

            let acknowledgement = has_news.then(|| self.acknowledgement(primary, &mut stream));
            let received = tokio::select! {
                biased;
                received = self.exchange(link, acknowledgement) => Some(received),
                () = sleep(LOCK_WAIT) => None,
            };
            has_news = received.is_some();
            if let Some(received) = received {
                link_state =
                    received.and_then(|body| self.accept(primary, &mut stream, &mut queue, body));
            }
        }

        drop(queue);
        link_state.map(|()| self.acknowledgement(primary, &mut stream))
    }

    /// Sends an acknowledgement, and reads the next message if there is room for it. It loses
    /// nothing if it is cancelled after its first poll.
    async fn exchange(
        &self,
        link: &mut StreamLink,
        acknowledgement: Option<Acknowledgement>,
    ) -> Result<Vec<u8>, DisconnectReason> {
        if let Some(acknowledgement) = acknowledgement {
            link.enqueue(&message::encode(&acknowledgement, &[]))?;
        }
        poll_fn(|cx| link.poll_flush(cx)).await?;

        let margin_bytes = self.hub.keyspace.ledger.budget().margin() as usize;
        if self.hub.arriving_bytes() >= margin_bytes.min(WAITING_MAX_BYTES) {
            pending::<()>().await;
        }
        poll_fn(|cx| link.poll_receive(cx)).await
    }

    fn acknowledgement(&self, primary: &Primary, stream: &mut IncomingStream) -> Acknowledgement {
        let pressure = self.hub.pressure(primary.process.id);
        Acknowledgement {
            attachment: stream.attachment.unwrap_or_default(),
            messages: stream.next_sequence,
            missing: stream.missing.clone(),
            first_missing: stream.first_missing,
            pressure_bytes: pressure.bytes,
            spared_age_ms: pressure.spared_age_ms,
            is_full: self.hub.is_full_as_replica(),
            is_refused: stream.is_refused,
            dictionary: stream.dictionaries.next_name(&self.hub.keyspace),
        }
    }

    /// Puts the atomic batches of a message into the queue, unless it is outdated or refused.
    fn accept(
        &self,
        primary: &Primary,
        stream: &mut IncomingStream,
        queue: &mut BatchQueue<'_>,
        body: Vec<u8>,
    ) -> Result<(), DisconnectReason> {
        let body = Bytes::from(body);
        let (header, payload) =
            message::decode::<MessageHeader>(&body).ok_or(PeerError::Undecodable)?;
        // The last attachment has told the primary which changesets are applied, so it sends these
        // again.
        if header.attachment.non_zero() != stream.attachment || stream.is_refused {
            return Ok(());
        }

        self.hub
            .set_oldest_age(primary.process.id, header.oldest_age_ms);
        let accepted = stream.follow(header).and_then(|()| {
            let batches = self.collect_batches(stream, header, &body.slice_ref(payload))?;
            let pushed = queue.push(primary.process.id, &mut stream.copies, batches);
            pushed.map_err(|error| self.refusal(primary, error))
        });
        match accepted {
            Ok(()) => stream.next_sequence = header.sequence.next(),
            Err(refusal) => self.refuse(primary, stream, refusal),
        }
        Ok(())
    }

    /// Applies the queue as far as possible. A failure refuses the stream.
    async fn apply(
        &self,
        primary: &Primary,
        stream: &mut IncomingStream,
        queue: &mut BatchQueue<'_>,
    ) -> QueueState {
        let result = queue.apply(&mut stream.applied).await;
        // The batches before a failed one may have lost keys, too.
        if let Err(refusal) = self.note_missing(stream) {
            self.refuse(primary, stream, refusal);
        }
        result.unwrap_or_else(|error| {
            self.refuse(primary, stream, self.refusal(primary, error));
            QueueState::Done
        })
    }

    fn refuse(&self, primary: &Primary, stream: &mut IncomingStream, refusal: Refusal) {
        stream.is_refused = true;
        if let Refusal::Invalid(error) = refusal
            && let Some(address) = self.rpc.address(primary.process.id)
        {
            self.rpc.pool().peer_errors().record(error, address);
        }
    }

    /// Refuses a stream if this node has lost a copy. The next attachment tells the primary which.
    ///
    /// # Errors
    /// The process has left the slot table since it was attached. Another process of its node may
    /// have copies here by now.
    fn check_copies(
        &self,
        primary: &Arc<Primary>,
        stream: &mut IncomingStream,
    ) -> Result<(), PeerError> {
        if stream.revision == Some(self.ownership.copies_revision()) {
            return Ok(());
        }

        let from = primary.process.id;
        let promised = primary.promised.lock();
        let present = self.ownership.copies_of(from);
        // A copy that has ended because its slot has another owner is no loss for this primary.
        let needed = promised.intersection(&self.ownership.table().owned_slots(from));
        drop(promised);
        stream.is_refused |= !needed.is_subset(&present.complete);

        let current = self.primary(primary.process);
        if !current.is_some_and(|current| Arc::ptr_eq(&current, primary)) {
            return Err(PeerError::OldStream);
        }
        stream.revision = Some(present.revision);
        Ok(())
    }

    /// The atomic batches that end in a message.
    fn collect_batches(
        &self,
        stream: &mut IncomingStream,
        header: MessageHeader,
        payload: &Bytes,
    ) -> Result<Vec<AtomicBatch>, Refusal> {
        let clock = &self.hub.clock;
        let primary_ms = stream.clock.wall_ms(header.sent, clock.boot_time());
        let received_ms = clock.wall_ms();

        let mut batches = Vec::new();
        for part in changesets::parts(payload) {
            let ChangesetPart {
                shard,
                ends_batch,
                number,
                changes,
            } = part.ok_or(Refusal::Invalid(PeerError::Undecodable))?;

            let begun = stream.batches.remove(&shard);
            let is_split = begun.is_some() || !ends_batch;
            let mut batch = begun.unwrap_or_default();
            if is_split {
                // The part keeps its whole message in memory.
                batch.memory.add(&self.hub, payload.len());
            }
            if batch.memory.bytes() > ATOMIC_BATCH_MAX_BYTES {
                return Err(Refusal::Invalid(PeerError::ReplicationOverload));
            }

            batch.chunks.push_back(payload.slice_ref(changes));
            if !ends_batch {
                stream.batches.insert(shard, batch);
                continue;
            }
            batches.push(AtomicBatch {
                last: ChangesetId { shard, number },
                slots: BatchSlots::of(&batch.chunks)
                    .ok_or(Refusal::Invalid(PeerError::Undecodable))?,
                chunks: batch.chunks,
                memory: batch.memory,
                dictionary: stream.dictionaries.used.clone(),
                primary_ms,
                received_ms,
            });
        }
        Ok(batches)
    }

    /// Notes the keys that the primary must send as a whole.
    ///
    /// # Errors
    /// They are too many, so the copies of some slots have ended.
    fn note_missing(&self, stream: &mut IncomingStream) -> Result<(), Refusal> {
        let mut bytes = lost_bytes(&stream.missing);
        let mut broken = Vec::new();
        for key in stream.applied.lost_keys.drain(..) {
            // Each further edit misses the key, too. The primary confirms a lost key before it
            // sends it, so its repair will have this edit.
            if stream.missing.contains(&key) {
                continue;
            }

            increment(&self.hub.cluster.counters.unfit_changes);
            bytes += lost_bytes(std::slice::from_ref(&key));
            if bytes <= MISSING_MAX_BYTES {
                stream.missing.push(key);
            } else {
                broken.extend(Slot::new(key.slot));
            }
        }

        if broken.is_empty() {
            return Ok(());
        }
        self.ownership.discard_copies(&SlotSet::from_iter(broken));
        Err(Refusal::CopyEnded)
    }

    fn refusal(&self, primary: &Primary, error: BatchError) -> Refusal {
        match error {
            BatchError::Apply(ApplyError::Malformed(_) | ApplyError::OutOfSequence) => {
                Refusal::Invalid(PeerError::Undecodable)
            }
            BatchError::Apply(ApplyError::UnexpectedSlot(_)) => {
                Refusal::Invalid(PeerError::ForeignSlot)
            }
            BatchError::Apply(ApplyError::OutOfMemory) => Refusal::CopyEnded,
            BatchError::Unclaimed(slots) => {
                // The primary may not know yet that a promised slot has a new owner.
                let complete = self.ownership.copies_of(primary.process.id).complete;
                let known = primary.promised.lock().union(&complete);
                if slots.iter().all(|slot| known.contains(*slot)) {
                    Refusal::CopyEnded
                } else {
                    Refusal::Invalid(PeerError::ForeignSlot)
                }
            }
        }
    }
}
