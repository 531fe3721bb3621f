//! Attaches a replica: the request that opens its streams, their links, and their end.

use std::sync::Arc;

use tokio::sync::Notify;

use super::share::log_lost_key;
use super::{Replica, ReplicaStreams};
use crate::replication::stream::Stream;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::rpc::numbers::AttachmentNumber;
use crate::transport::stream_link::StreamLink;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::replication::incoming::LostKey;

/// What the attempts to attach a replica have found out about it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    #[default]
    Connected,
    Disconnected,
    /// Its port refuses connections.
    Gone,
}

impl ReplicaStreams {
    /// The signal that a stream to a replica has closed. `None` once they have ended for good.
    pub(crate) fn close_signal(&self, to: NodeProcess) -> Option<Arc<Notify>> {
        self.with_replica(to, |replica| Arc::clone(&replica.closed))
    }

    /// Closes the streams to a replica. Returns the request that attaches it anew, and its number.
    pub(crate) fn reopen(&self, to: NodeProcess) -> Option<(AttachmentNumber, RpcRequest)> {
        self.remove_lost_slots(to);

        let mut state = self.state.lock();
        let attachment = AttachmentNumber(state.next_number());
        let copy = state.copies.get(&to.id).copied().unwrap_or_default();
        let joining = state.joining.get(&to.id).cloned().unwrap_or_default();
        let replica = state.replica(to)?;
        self.close_streams(replica);
        replica.opening = Some(attachment);

        let request = RpcRequest::Attach {
            attachment,
            streams: self.share_count() as u8,
            slots: replica.slots.to_ranges(),
            // The replica drops the copies that the request does not name. But a counted one may be
            // about to become in sync, and a joining one may be complete already.
            kept: replica.counted.union(&joining).to_ranges(),
            copy,
            table: self.hub.cluster.router.view().table.full_version(),
        };
        Some((attachment, request))
    }

    /// Removes the slots whose changesets a log has dropped before the replica had them.
    ///
    /// The slots of one shard are not adjacent, and would split the slot table into thousands of
    /// ranges. So all slots of its database leave; their next copy is only the difference.
    fn remove_lost_slots(&self, to: NodeProcess) {
        let mut lost_shards = Vec::new();
        self.with_replica(to, |replica| {
            self.change_streams(replica, |stream| {
                lost_shards.extend(stream.lost_shard.take());
            });
        });

        for shard in lost_shards {
            let is_lost = |slot: &Slot| {
                let shard_map = self.hub.keyspace.map_of_slot(*slot);
                shard_map.database_shards().contains(&shard)
            };
            self.remove_slots(to, &self.slots(to).iter().filter(is_lost).collect());
        }
    }

    /// The numbers of the shares whose streams to a replica have no link.
    pub(crate) fn unlinked_shares(&self, to: NodeProcess) -> Vec<usize> {
        let shares = self.each_share().enumerate();
        let unlinked = shares.filter(|(_, share)| !share.has_link(to.id));
        unlinked.map(|(number, _)| number).collect()
    }

    /// Gives the stream of a share to a replica its link.
    pub(crate) fn set_link(&self, to: NodeProcess, share: usize, link: StreamLink) {
        self.with_replica(to, |_| self.shares[share].0.lock().set_link(to.id, link));
    }

    /// Opens the streams to a replica that has accepted the attachment. Returns whether it has.
    pub(crate) fn open(
        &self,
        to: NodeProcess,
        attachment: AttachmentNumber,
        response: &RpcResponse,
    ) -> bool {
        let RpcResponse::Attached {
            slots,
            changesets,
            missing,
        } = response
        else {
            return false;
        };

        // Changesets do not count as applied before these keys have arrived.
        for lost_keys in missing {
            self.repair(to, lost_keys);
        }

        let mut state = self.state.lock();
        // If the streams were closed since the request, the slots may have changed. The response
        // knows nothing of added ones, so they would count as lost.
        if let Some(replica) = state.replica(to)
            && replica.opening == Some(attachment)
        {
            replica.reach = Reach::Connected;
            replica.slots = replica.slots.intersection(&SlotSet::from_ranges(slots));
            let slots = self.stream_slots(replica);
            for (number, mut share) in self.each_share().enumerate() {
                let has_link = share.has_link(to.id);
                share.change_stream(to.id, |stream| {
                    // The slots come first. No changeset may count where a counted copy is lost.
                    stream.set_slots(slots.clone());
                    if has_link {
                        stream.open(attachment, changesets);
                        stream.known_missing = missing.get(number).map_or(0, Vec::len) as u64;
                    }
                });
            }
        }
        self.end_unused_logs(&mut state);
        drop(state);

        self.publish_unresponsive();
        true
    }

    /// Closes the streams to a replica, which is then attached anew.
    pub fn close(&self, to: NodeProcess) {
        self.with_replica(to, |replica| self.close_streams(replica));
    }

    pub(super) fn close_streams(&self, replica: &mut Replica) {
        replica.opening = None;
        self.change_streams(replica, Stream::close);
        replica.closed.notify_one();
    }

    /// As [`Self::close`], and the next streams get new links.
    pub(crate) fn disconnect(&self, to: NodeProcess) {
        self.with_replica(to, |_| {
            for mut share in self.each_share() {
                share.disconnect(to.id);
            }
        });
    }

    /// Number of the attachment of a replica; `None` unless all its streams are open.
    pub(crate) fn attachment(&self, to: NodeProcess) -> Option<AttachmentNumber> {
        self.with_replica(to, |replica| {
            let is_open = self.all_streams(replica, Stream::is_open);
            replica.opening.filter(|_| is_open)
        })?
    }

    /// Whether the port of a replica refuses connections, or it has no streams.
    pub(crate) fn is_gone(&self, to: NodeProcess) -> bool {
        self.with_replica(to, |replica| replica.reach == Reach::Gone)
            .unwrap_or(true)
    }

    /// Records why a replica is not attached.
    pub(crate) fn set_reach(&self, to: NodeProcess, reach: Reach) {
        self.with_replica(to, |replica| replica.reach = replica.reach.max(reach));
        self.publish_unresponsive();
    }

    /// Sends keys that a replica has lost as a whole. Until they arrive, changesets do not count as
    /// applied.
    pub fn repair(&self, to: NodeProcess, lost_keys: &[LostKey]) {
        for lost in lost_keys {
            if let Some(repair) = log_lost_key(&self.hub.keyspace, lost) {
                self.with_replica(to, |_| {
                    self.share_of(usize::from(repair.shard))
                        .change_stream(to.id, |stream| stream.note_repair(repair));
                });
            }
        }
    }
}
