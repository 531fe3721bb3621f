//! The messages of the streams: the request that opens one, the changesets, and the responses of
//! the replica.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::{ReplicaStreams, StreamsState};
use crate::replication::stream::Stream;
use crate::rpc::message::{self, RpcRequest, RpcResponse, SendTime};
use larder_base::clock::RunTime;
use larder_base::slot::Slot;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_set::SlotSet;
use larder_store::transfer::incoming::LostKey;

/// A stream without a response for this long is opened again, because messages were lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

impl ReplicaStreams {
    /// The signal that there may be changes to send. `None` once the stream has ended for good.
    pub(crate) fn wake_signal(&self, to: NodeProcess) -> Option<Arc<Notify>> {
        let state = self.state.lock();
        let (_, wake) = state
            .streams
            .get(&to.id)
            .filter(|(stream, _)| stream.incarnation == to.incarnation)?;
        Some(Arc::clone(wake))
    }

    /// Ends the present stream to a replica. Returns the request that opens the next one, and its
    /// number.
    pub fn reopen(&self, to: NodeProcess) -> Option<(u64, RpcRequest)> {
        let mut state = self.state.lock();
        let stream = state.next_number();
        let copy = state.copies.get(&to.id).copied().unwrap_or(0);
        let joining = state.joining.get(&to.id).cloned().unwrap_or_default();
        let table = self.hub.cluster.router.view().table.full_version();

        self.with_locked_stream(&mut state, to, |(current, ..)| {
            current.close();
            current.opening = stream;
            // The replica drops the copies that the request does not name. But a counted one may be
            // about to become in sync, and a joining one may be complete already.
            let kept = current.counted.union(&joining).to_ranges();
            (
                stream,
                RpcRequest::Attach {
                    stream,
                    slots: current.slots.to_ranges(),
                    kept,
                    copy,
                    table,
                },
            )
        })
    }

    /// Opens a stream if the replica has accepted the request. Returns whether it has.
    pub fn open(&self, to: NodeProcess, number: u64, response: &RpcResponse) -> bool {
        let RpcResponse::Attached {
            slots,
            changesets,
            credit,
            missing,
        } = response
        else {
            return false;
        };

        let slots = SlotSet::from_ranges(slots);
        let credit = *credit as usize;
        // Changesets do not count as applied before these keys have arrived.
        self.repair(to, missing);
        self.with_stream(to, |(stream, ..)| {
            // If the stream was closed since the request, its slots may have changed. The response
            // knows nothing of added ones, so they would count as lost.
            if stream.opening == number {
                stream.open(number, &slots, changesets, credit);
                stream.forget_unused_shards(&self.hub.keyspace);
                stream.known_missing = missing.len() as u64;
            }
        });

        self.end_unused_logs(&mut self.state.lock());
        self.publish_unresponsive();
        true
    }

    /// Ends the present stream to a replica. Its task opens the next one.
    pub fn close(&self, to: NodeProcess) {
        self.with_stream(to, |(stream, _, wake)| {
            stream.close();
            wake.notify_one();
        });
    }

    /// Number of the present stream to a replica; `None` while none is open.
    pub(crate) fn open_stream(&self, to: NodeProcess) -> Option<u64> {
        self.with_stream(to, |(stream, ..)| stream.is_open.then_some(stream.number))?
    }

    /// Replaces `out` with the next message for a replica. Returns false if there is none. A stream
    /// without responses is closed instead.
    pub(crate) fn next_message(&self, to: NodeProcess, out: &mut Vec<u8>) -> bool {
        let keyspace = &self.hub.keyspace;
        self.with_stream(to, |(stream, sealed, _)| {
            let now = self.hub.run_time();
            let is_overdue = |since: RunTime| now > since + RESPONSE_TIMEOUT;
            // A message or its response may have been lost. The next stream finds out where to
            // continue.
            if stream.awaits_response_since().is_some_and(is_overdue) {
                stream.close();
                return false;
            }

            let Stream {
                number,
                next_sequence: sequence,
                known_missing,
                ..
            } = *stream;
            let request = RpcRequest::Changesets {
                stream: number,
                sequence,
                sent: SendTime::now(&self.hub.clock),
                known_missing,
            };

            out.clear();
            out.extend(message::encode(&request, &[]));
            stream.next_message(keyspace, sealed, now, out)
        })
        .unwrap_or(false)
    }

    /// Handles [`RpcRequest::Applied`]. Other notifications are ignored.
    pub(crate) fn receive_applied(&self, from: NodeProcess, notification: &RpcRequest) {
        let RpcRequest::Applied {
            stream: number,
            missing,
            first_missing,
            ..
        } = notification
        else {
            return;
        };

        let known = self.with_stream(from, |(stream, ..)| {
            if !stream.is_open || stream.number != *number {
                return None;
            }
            // The replica repeats its lost keys until a message confirms them, and each must be
            // sent only once.
            let end = first_missing.saturating_add(missing.len() as u64);
            let known = stream.known_missing;
            stream.known_missing = known.max(end);
            Some(known.saturating_sub(*first_missing) as usize)
        });

        if let Some(known) = known.flatten() {
            // The messages do not count as applied before these keys have arrived.
            self.repair(from, missing.get(known..).unwrap_or_default());
            self.acknowledge(&mut self.state.lock(), from, notification);
        }
    }

    /// As [`Self::receive_applied`], but returns false instead of waiting for a lock.
    pub(crate) fn try_receive_applied(&self, from: NodeProcess, notification: &RpcRequest) -> bool {
        if let RpcRequest::Applied { missing, .. } = notification
            && missing.is_empty()
            && let Some(mut state) = self.state.try_lock()
        {
            self.acknowledge(&mut state, from, notification);
            return true;
        }
        false
    }

    /// Records an [`RpcRequest::Applied`] whose lost keys are in the log.
    fn acknowledge(&self, state: &mut StreamsState, from: NodeProcess, notification: &RpcRequest) {
        let RpcRequest::Applied {
            stream: number,
            messages,
            credit,
            pressure_bytes,
            is_full,
            is_refused,
            ..
        } = notification
        else {
            return;
        };

        let now = self.hub.run_time();
        self.with_locked_stream(state, from, |(stream, _, wake)| {
            // A later stream numbers its messages from 0 again, so this response would acknowledge
            // messages that have not arrived.
            if !stream.is_open || stream.number != *number {
                return;
            }
            self.hub.keyspace.ledger.add_pressure(*pressure_bytes);
            // Clients must be refused before the replies that wait for these messages make them
            // send more.
            self.hub.replication.set_full(from.id, *is_full);
            // The response to a heartbeat leaves nothing to send.
            if *is_refused || stream.has_changes_in_flight() {
                wake.notify_one();
            }
            if *is_refused {
                // The replica may have ended copies after it applied their changes. The next stream
                // shows which.
                stream.close();
            } else {
                stream.record_applied(*messages, *credit as usize, now);
            }
        });
    }

    /// Sends keys that a replica has lost as a whole. Until they arrive, changesets do not count as
    /// applied.
    pub fn repair(&self, to: NodeProcess, missing: &[LostKey]) {
        for lost in missing {
            let Some(slot) = Slot::new(lost.slot) else {
                continue;
            };
            let key = self.hub.keyspace.map_of(slot.database()).key(&lost.name);
            let mut shard = self.hub.keyspace.lock(key.shard);
            shard.log_key(&key);
            let changeset = shard.log_position().unwrap_or(0);
            drop(shard);
            self.with_stream(to, |(stream, ..)| stream.note_repair(key.shard, changeset));
        }
    }
}
