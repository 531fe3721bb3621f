//! Receiver: the requests of each primary to this replica, and the copies that it has promised.
//!
//! - `changes`: reads, checks and acknowledges the messages of one stream
//! - `atomic_batches`: applies the atomic batches, or keeps them while a shard is locked

mod atomic_batches;
mod changes;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Mutex as AsyncMutex;
use tokio::time::sleep;

use self::changes::IncomingStream;
use crate::replication::changesets::{MISSING_MAX_BYTES, lost_bytes};
use crate::replication::checksum;
use crate::replication::error::RequestRefused;
use crate::replication::incoming_copy::IncomingCopy;
use crate::rpc::client::RpcClient;
use crate::rpc::message::{CopyRequest, RpcRequest, RpcResponse, SendTime};
use crate::rpc::numbers::{AttachmentNumber, CopyNumber, MessageNumber};
use crate::slots::ownership::SlotOwnership;
use larder_base::limits::SENDERS_MAX;
use larder_base::lock::{Mutex, OuterMutex};
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;

/// Time between two checks whether a primary still has links for its streams.
const LINK_CHECK: Duration = Duration::from_secs(10);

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
    /// One for each of its senders, from its first attachment on.
    streams: OnceLock<Box<[AsyncMutex<IncomingStream>]>>,
    /// A stream holds a clone while it has acknowledged changes that it has not applied.
    early_acknowledgements: Arc<()>,
    /// The task of each link holds a clone.
    links: Arc<()>,
    /// Slots of which the primary believes that this node has a copy. The lock is taken after those
    /// of the streams, and before that of the ownership.
    promised: OuterMutex<SlotSet>,
    incoming: AsyncMutex<Option<IncomingCopy>>,
    /// The latest first copy. A delayed request must not begin an earlier one. It changes only
    /// under the lock of `incoming`.
    last_copy: Mutex<Option<CopyNumber>>,
    /// Memory that the first copy in progress needs.
    expected_bytes: AtomicU64,
}

impl Primary {
    /// Waits until the streams have applied all that they have acknowledged so far.
    async fn wait_for_streams(&self) {
        for stream in self.streams.get().into_iter().flatten() {
            drop(stream.lock().await);
        }
    }
}

/// See [`RpcRequest::Attach`].
struct Attachment {
    number: AttachmentNumber,
    streams: usize,
    slots: SlotSet,
    kept: SlotSet,
    copy: Option<CopyNumber>,
}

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

        primaries.retain(|_, known| table.is_current(known.process));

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

        // The primary takes all acknowledged changes for applied, as when it compares checksums.
        if Arc::strong_count(&primary.early_acknowledgements) > 1 {
            primary.wait_for_streams().await;
        }

        let result = match request {
            // By its earlier table, this node would report the copies of slots that the primary has
            // just taken over as lost.
            RpcRequest::Attach { table, .. } if *table > self.ownership.table().full_version() => {
                Err("the replica has an earlier slot table".into())
            }
            RpcRequest::Attach {
                attachment,
                streams,
                slots,
                kept,
                copy,
                ..
            } => {
                let attachment = Attachment {
                    number: *attachment,
                    streams: usize::from(*streams),
                    slots: SlotSet::from_ranges(slots),
                    kept: SlotSet::from_ranges(kept),
                    copy: copy.non_zero(),
                };
                self.attach(&primary, &attachment).await
            }
            RpcRequest::PrepareCopy(request) => {
                // Most such requests have no offer, and the copy needs none.
                self.hub.keyspace.consider_offer(payload);
                self.prepare_copy(&primary, request).await
            }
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
            RpcRequest::OfferDictionary if self.hub.keyspace.consider_offer(payload) => {
                Ok(RpcResponse::Done)
            }
            _ => Ok(checksum::respond(&self.hub, request)
                .await
                .unwrap_or(RpcResponse::Malformed)),
        };
        result.unwrap_or_else(|RequestRefused(reason)| RpcResponse::Refused(reason))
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
        if request.copy.non_zero() <= *primary.last_copy.lock() {
            return Err("a later copy has begun".into());
        }
        *primary.last_copy.lock() = Some(request.copy);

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
        let dictionary = incoming.insert(copy).dictionary();
        Ok(RpcResponse::CopyPrepared { dictionary })
    }

    /// Ends the copies of a primary's slots except the `kept` ones. Does nothing once the process
    /// has left the table: a restarted node has the same id, and its copies must stay.
    fn release_copies(&self, primary: &Primary, kept: &SlotSet) {
        if self.ownership.table().is_current(primary.process) {
            self.ownership.release_copies(primary.process.id, kept);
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
        number: CopyNumber,
        sequence: MessageNumber,
        sent: SendTime,
        records: &[u8],
    ) -> Result<RpcResponse, RequestRefused> {
        let mut incoming = primary.incoming.lock().await;
        let copy = incoming
            .as_mut()
            .filter(|copy| copy.request.copy == number)
            .ok_or("the copy has ended")?;
        copy.apply(sequence, sent, records).await?;
        self.copy_progress.fetch_max(sequence.0, Ordering::Relaxed);
        Ok(RpcResponse::Done)
    }

    async fn complete_copy(
        &self,
        primary: &Primary,
        number: CopyNumber,
        end: MessageNumber,
    ) -> Result<RpcResponse, RequestRefused> {
        let mut incoming = primary.incoming.lock().await;
        let copy = incoming
            .take_if(|copy| copy.request.copy == number)
            .ok_or("the copy has ended")?;
        primary.expected_bytes.store(0, Ordering::Relaxed);
        let mut promised = primary.promised.lock();
        let slots = copy.slots.clone();
        let missing = copy.complete(end)?;
        if lost_bytes(&missing) > MISSING_MAX_BYTES {
            return Err("the replica has lost too many keys of the copy".into());
        }
        *promised = promised.union(&slots);
        self.copy_progress.store(0, Ordering::Relaxed);
        Ok(RpcResponse::CopyCompleted { missing })
    }

    /// Opens the streams of a primary, and gives up the copies that it does not name.
    async fn attach(
        self: &Arc<Self>,
        primary: &Arc<Primary>,
        attachment: &Attachment,
    ) -> Result<RpcResponse, RequestRefused> {
        let count = attachment.streams.clamp(1, SENDERS_MAX);
        let new_streams = || (0..count).map(|_| AsyncMutex::default()).collect();
        let all = primary.streams.get_or_init(new_streams);
        if all.len() != attachment.streams {
            return Err("the number of streams is invalid".into());
        }

        // This waits for the messages that are being applied.
        let mut streams = Vec::new();
        for stream in all {
            streams.push(stream.lock().await);
        }
        if attachment.number.non_zero() <= streams[0].attachment {
            return Err("a later attachment has opened the streams".into());
        }

        let from = primary.process.id;
        let mut promised = primary.promised.lock();
        let present = self.ownership.copies_of(from);
        let last_copy = *primary.last_copy.lock();
        let is_later = last_copy.is_some_and(|copy| copy.began_after(attachment.number));
        // An incomplete copy stays if the request names it, or if it began after the request was
        // sent.
        let copying = if last_copy == attachment.copy || is_later {
            present.replica_slots.without(&present.complete)
        } else {
            primary.expected_bytes.store(0, Ordering::Relaxed);
            SlotSet::default()
        };

        let named = attachment.slots.union(&attachment.kept);
        self.release_copies(primary, &named.union(&copying));
        *promised = attachment.slots.intersection(&present.complete);

        let mut changesets = Vec::new();
        let mut missing = Vec::new();
        for stream in &mut streams {
            stream.open(attachment.number);
            changesets.extend(stream.applied());
            missing.push(stream.missing.clone());
        }

        let ending = Arc::clone(self).end_unlinked_copies(Arc::clone(primary), attachment.number);
        self.rpc.pool().threads().receiving(from).spawn(ending);
        Ok(RpcResponse::Attached {
            slots: promised.to_ranges(),
            changesets,
            missing,
        })
    }

    /// Ends the copies of a primary that has had no link at two checks in a row, because it sends
    /// their changes no more. Runs until the next attachment.
    async fn end_unlinked_copies(
        self: Arc<Self>,
        primary: Arc<Primary>,
        attachment: AttachmentNumber,
    ) {
        let Some(first) = primary.streams.get().and_then(|streams| streams.first()) else {
            return;
        };

        let mut was_linked = true;
        loop {
            sleep(LINK_CHECK).await;
            // The lock keeps the next attachment out until the copies have ended.
            let stream = first.lock().await;
            if stream.attachment != Some(attachment) {
                return;
            }

            let is_linked = Arc::strong_count(&primary.links) > 1;
            if !is_linked && !was_linked {
                primary.expected_bytes.store(0, Ordering::Relaxed);
                return self.release_copies(&primary, &SlotSet::default());
            }
            was_linked = is_linked;
        }
    }
}
