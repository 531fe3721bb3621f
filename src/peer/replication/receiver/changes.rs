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
//! The next message is read only after the last one is applied. So only the socket buffers them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::atomic_batches::{Applier, AtomicBatch, BatchError, Pace};
use super::{Primary, ReplicaReceiver};
use crate::replication::changesets::{
    self, Acknowledgement, ChangesetPart, MISSING_MAX_BYTES, MessageHeader, PartialBatch,
    lost_bytes,
};
use crate::replication::primary_clock::PrimaryClock;
use crate::rpc::message;
use crate::slots::copies::CopiesOf;
use crate::transport::noise::DisconnectReason;
use crate::transport::peer_error::PeerError;
use crate::transport::stream_link::StreamLink;
use larder_base::slot::Slot;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_hub::memory::clients::ArrivingChange;
use larder_store::compression::{Dictionary, DictionaryName};
use larder_store::keyspace::Keyspace;
use larder_store::transfer::incoming::{ApplyError, LostKey};

/// Longest atomic batch: a value of the largest size, and the changes around it.
const ATOMIC_BATCH_MAX_BYTES: usize = 1 << 30;
/// Time between two requests for free memory.
const PRESSURE_PERIOD: Duration = Duration::from_millis(50);

/// What this node has received in one stream. It outlasts the stream's links.
#[derive(Default)]
pub(super) struct IncomingStream {
    attachment: u64,
    is_refused: bool,
    /// Number of applied messages since the attachment.
    messages: u64,
    clock: PrimaryClock,
    /// Revision of the copies at which this node last had all that it has promised.
    revision: Option<u64>,
    /// The copies at the last claim.
    copies: CopiesOf,
    dictionaries: StreamDictionaries,
    /// For each shard of the primary, the last applied changeset.
    applied: BTreeMap<u8, u64>,
    /// Changes of atomic batches that are incomplete, by shard.
    batches: BTreeMap<u8, PartialBatch>,
    /// Lost keys of which the primary may not know yet.
    missing: Vec<LostKey>,
    /// Number of the first of these keys within the stream, from 0.
    first_missing: u64,
    pace: Pace,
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

/// Reason to end a stream; `None` if this node has lost keys.
type Refusal = Option<PeerError>;

impl IncomingStream {
    /// Number of the attachment that has opened the stream; 0 before the first.
    pub(super) fn attachment(&self) -> u64 {
        self.attachment
    }

    /// For each shard of the primary, the last applied changeset.
    pub(super) fn applied(&self) -> impl Iterator<Item = (u8, u64)> {
        self.applied.iter().map(|(shard, number)| (*shard, *number))
    }

    /// Lost keys of which the primary may not know yet.
    pub(super) fn missing(&self) -> &[LostKey] {
        &self.missing
    }

    /// Begins anew after the applied changesets. The primary sends an incomplete atomic batch again
    /// from its first changeset.
    pub(super) fn open(&mut self, attachment: u64) {
        *self = Self {
            attachment,
            applied: std::mem::take(&mut self.applied),
            missing: std::mem::take(&mut self.missing),
            ..Self::default()
        };
    }
}

impl ReplicaReceiver {
    /// Serves the stream of one of a primary's senders until its link ends.
    pub(crate) async fn serve_stream(
        &self,
        from: NodeProcess,
        sender: usize,
        mut link: StreamLink,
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
                body = poll_fn(|cx| link.poll_receive(cx)) => messages.push(body?),
                // The primary should not learn of a lost copy only after its next heartbeat.
                Ok(()) = changes.changed() => {}
                // The primary of a full replica sends no changes, and must learn all the same when
                // there is room again.
                () = async { sleep(PRESSURE_PERIOD).await }, if lacks_room => {}
            }
            while let Some(body) = link.take_buffered()? {
                messages.push(body);
            }

            let is_asked = !messages.is_empty();
            let acknowledgement = self.receive_from(&primary, sender, messages).await?;
            if is_asked || lacks_room || acknowledgement.is_refused {
                lacks_room = acknowledgement.pressure_bytes > 0 || acknowledgement.is_full;
                link.enqueue(&message::encode(&acknowledgement, &[]))?;
                poll_fn(|cx| link.poll_flush(cx)).await?;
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
    ) -> Result<Acknowledgement, PeerError> {
        let primary = self.primary(from).ok_or(PeerError::OldStream)?;
        self.receive_from(&primary, sender, messages).await
    }

    async fn receive_from(
        &self,
        primary: &Arc<Primary>,
        sender: usize,
        messages: Vec<Vec<u8>>,
    ) -> Result<Acknowledgement, PeerError> {
        let streams = primary.streams.get();
        let stream = streams.and_then(|streams| streams.get(sender));
        let mut stream = stream.ok_or(PeerError::OldStream)?.lock().await;
        let from = primary.process.id;

        self.check_copies(primary, &mut stream)?;
        for body in messages {
            let body = Bytes::from(body);
            let (header, payload) =
                message::decode::<MessageHeader>(&body).ok_or(PeerError::Undecodable)?;
            // The last attachment has told the primary which changesets are applied, so it sends
            // these again.
            if header.attachment != stream.attachment || stream.is_refused {
                continue;
            }

            let payload = body.slice_ref(payload);
            if let Err(refusal) = self.apply(primary, &mut stream, header, payload).await {
                stream.is_refused = true;
                if let Some((error, address)) = refusal.zip(self.rpc.address(from)) {
                    self.rpc.pool().peer_errors().record(error, address);
                }
            }
        }

        Ok(Acknowledgement {
            attachment: stream.attachment,
            messages: stream.messages,
            missing: stream.missing.clone(),
            first_missing: stream.first_missing,
            pressure_bytes: self.hub.pressure_bytes(from),
            is_full: self.hub.is_full_as_replica(),
            is_refused: stream.is_refused,
            dictionary: stream.dictionaries.next_name(&self.hub.keyspace),
        })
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

    /// Applies the next message of a stream. It counts only if all its atomic batches are applied.
    async fn apply(
        &self,
        primary: &Primary,
        stream: &mut IncomingStream,
        header: MessageHeader,
        payload: Bytes,
    ) -> Result<(), Refusal> {
        // Later changes must not be applied without the earlier ones (R5).
        if header.sequence != stream.messages {
            return Err(Some(PeerError::MissingChangesets));
        }

        // The first parts of an atomic batch would be expanded with the wrong dictionary.
        let is_kept = header.dictionary == name_of(&stream.dictionaries.used);
        if !is_kept && !stream.batches.is_empty() || !stream.dictionaries.follow(header.dictionary)
        {
            return Err(Some(PeerError::Undecodable));
        }

        // An acknowledgement may be lost with its link, so lost keys are repeated until the primary
        // confirms that it knows them.
        let known = header.known_missing.saturating_sub(stream.first_missing) as usize;
        let known = known.min(stream.missing.len());
        stream.missing.drain(..known);
        stream.first_missing += known as u64;

        let batches = self.collect_batches(stream, header, &payload)?;
        let mut applier = Applier {
            hub: &self.hub,
            ownership: &self.ownership,
            primary: primary.process.id,
            copies: &mut stream.copies,
            dictionary: stream.dictionaries.used.as_ref(),
            pace: &mut stream.pace,
            applied: &mut stream.applied,
            lost_keys: Vec::new(),
        };
        let result = applier.apply(batches).await;
        let lost_keys = applier.lost_keys;

        // The batches before a failed one may have lost keys, too, so these are noted before the
        // result is checked.
        self.note_missing(stream, lost_keys)?;
        result.map_err(|error| self.refusal(primary, error))?;
        stream.messages += 1;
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
            } = part.ok_or(Some(PeerError::Undecodable))?;

            let begun = stream.batches.remove(&shard);
            if begun.as_ref().map_or(0, PartialBatch::bytes) + changes.len()
                > ATOMIC_BATCH_MAX_BYTES
            {
                return Err(Some(PeerError::ReplicationOverload));
            }

            let (memory, chunks) = match begun {
                // Most atomic batches fit into one part, and need no copy of their bytes.
                None if ends_batch => (ArrivingChange::default(), vec![payload.slice_ref(changes)]),
                begun => {
                    let mut batch = begun.unwrap_or_default();
                    batch.memory.add(&self.hub, changes.len());
                    batch.push(changes);
                    if !ends_batch {
                        stream.batches.insert(shard, batch);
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
        Ok(batches)
    }

    /// Notes the keys that the primary must send as a whole.
    ///
    /// # Errors
    /// They are too many, so the copies of some slots have ended.
    fn note_missing(
        &self,
        stream: &mut IncomingStream,
        lost_keys: Vec<LostKey>,
    ) -> Result<(), Refusal> {
        let mut bytes = lost_bytes(&stream.missing);
        let mut broken = Vec::new();
        for key in lost_keys {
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
        Err(None)
    }

    fn refusal(&self, primary: &Primary, error: BatchError) -> Refusal {
        match error {
            BatchError::Undecodable
            | BatchError::Apply(ApplyError::Malformed(_) | ApplyError::OutOfSequence) => {
                Some(PeerError::Undecodable)
            }
            BatchError::Apply(ApplyError::UnexpectedSlot(_)) => Some(PeerError::ForeignSlot),
            BatchError::Apply(ApplyError::OutOfMemory) => None,
            BatchError::Unclaimed(slots) => {
                // The primary may not know yet that a promised slot has a new owner.
                let complete = self.ownership.copies_of(primary.process.id).complete;
                let known = primary.promised.lock().union(&complete);
                let is_foreign = slots.iter().any(|slot| !known.contains(*slot));
                is_foreign.then_some(PeerError::ForeignSlot)
            }
        }
    }
}
