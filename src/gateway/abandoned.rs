//! Delivers the invalidations of clients that have left, as soon as their slots have an owner.
//!
//! Replicas answer reads during a failover, so an application gets as far as its commit. If it then
//! gave up its DEL, and the gateway dropped that, the old value would stay for good. The stamp
//! keeps such a write from undoing a later one.
//!
//! Bound: [`GATEWAY_ABANDONED_BYTES`] for each worker. Beyond half of that, only the keys are kept,
//! to be evicted. Beyond all of it, writes are dropped, which is allowed because none of them was
//! acknowledged.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use crate::account::Account;
use crate::call::{CallOutcome, ReplyNotifier, UpstreamCall};
use crate::pending::PART_BYTES;
use crate::pool::UpstreamPool;
use crate::transfer::upstream_key;
use larder_base::limits::{GATEWAY_ABANDONED_BYTES, GATEWAY_RETRY_MS};
use larder_base::slot::Slot;
use larder_command::core::link::stamp::Stamp;
use larder_config::choices::WriteAcks;
use larder_hub::clients::Client;
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::fencing::Fence;
use larder_resp::args::OwnedArgs;
use larder_store::write_order::Wait;

/// Least time between two warnings of a worker that it drops writes.
const WARNING_PERIOD_MS: u64 = 60_000;

/// An invalidation of keys in one slot.
pub(crate) struct AbandonedWrite {
    pub bytes: Bytes,
    /// Number of requests in `bytes`.
    pub requests: u32,
    pub stamp: Stamp,
    /// The attempt that is under way, which may be the one for its client.
    pub call: Option<Rc<UpstreamCall>>,
    /// An attempt has had an unknown result.
    pub may_have_written: bool,
    pub fence: Fence,
}

impl AbandonedWrite {
    /// Replaces the write by the eviction of these keys.
    pub(crate) fn evict(&mut self, keys: &[Vec<u8>]) {
        let mut words = vec![&b"UNLINK"[..]];
        words.extend(keys.iter().map(Vec::as_slice));
        let mut bytes = Vec::new();
        OwnedArgs::from_slices(&words)
            .as_args()
            .encode_into(&mut bytes);
        self.bytes = bytes.into();
        self.requests = 1;
        self.stamp.wait = Wait::Eviction;
    }

    fn memory_bytes(&self) -> usize {
        PART_BYTES + self.bytes.len()
    }

    /// Takes the result of the last attempt, and makes the next one if it `is_due`. Returns whether
    /// none is needed.
    fn advance(
        &mut self,
        pool: &UpstreamPool,
        slot: Slot,
        notifier: &Rc<ReplyNotifier>,
        is_due: bool,
    ) -> bool {
        let config = pool.hub.config.load();
        if let Some(call) = &self.call {
            match call.take() {
                CallOutcome::Pending => return false,
                CallOutcome::Reply(_) => return true,
                outcome if outcome.is_unknown() => {
                    // As for a client that waits, a write is repeated at most once.
                    if self.may_have_written || config.cluster_write_acks == WriteAcks::All {
                        return true;
                    }
                    self.may_have_written = true;
                }
                _ => {}
            }
            self.call = None;
        }
        if is_due && let Ok(key) = upstream_key(pool, &self.fence, slot) {
            let upstream = pool.shared_upstream(key);
            if !upstream.is_full(config.backlog_bytes()) {
                upstream.set_stamp(Stamp {
                    sent_ms: pool.hub.clock.mono_ms(),
                    ..self.stamp
                });
                self.call = Some(upstream.send(notifier, &self.bytes, self.requests));
            }
        }
        self.fence.is_closed()
    }
}

#[derive(Default)]
struct Queues {
    /// The writes of a slot are delivered one after another.
    by_slot: BTreeMap<Slot, VecDeque<AbandonedWrite>>,
    bytes: usize,
    /// The time on the monotonic clock from which a dropped write is logged again.
    next_warning_ms: u64,
}

/// The abandoned invalidations of one worker.
#[derive(Default)]
pub(crate) struct AbandonedWrites {
    queues: RefCell<Queues>,
    has_new: Notify,
}

impl AbandonedWrites {
    /// Adds a write of these keys. Returns false if there is no room, and the write is dropped.
    pub(crate) fn add(
        &self,
        slot: Slot,
        mut write: AbandonedWrite,
        keys: &[Vec<u8>],
        now_ms: u64,
    ) -> bool {
        let queues = &mut *self.queues.borrow_mut();
        if queues.bytes + write.memory_bytes() > GATEWAY_ABANDONED_BYTES / 2 {
            write.evict(keys);
        }

        if queues.bytes + write.memory_bytes() <= GATEWAY_ABANDONED_BYTES {
            queues.bytes += write.memory_bytes();
            queues.by_slot.entry(slot).or_default().push_back(write);
            self.has_new.notify_one();
            return true;
        }

        if now_ms >= queues.next_warning_ms {
            queues.next_warning_ms = now_ms + WARNING_PERIOD_MS;
            warn!(
                "clients have abandoned more invalidations than the gateway can keep: it drops the rest, whose keys may \
                 keep their old values; let clients read their replies before they disconnect, or raise their timeout"
            );
        }
        false
    }
}

impl Queues {
    /// Advances the first write of each slot. Those that have failed are sent again only if that
    /// `is_due`.
    fn advance(&mut self, pool: &UpstreamPool, notifier: &Rc<ReplyNotifier>, is_due: bool) {
        self.by_slot.retain(|slot, writes| {
            let mut is_due = is_due;
            while let Some(write) = writes.front_mut()
                && write.advance(pool, *slot, notifier, is_due)
            {
                self.bytes -= write.memory_bytes();
                increment(&pool.hub.cluster.gateway.abandoned_writes);
                writes.pop_front();
                is_due = true;
            }
            !writes.is_empty()
        });
    }
}

/// Delivers the writes of a worker, as long as that runs.
pub(crate) async fn deliver(pool: &UpstreamPool) {
    let hub = &pool.hub;
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let notifier = ReplyNotifier::new(waker, Account::new(hub, &Client::detached(0)));
    loop {
        pool.abandoned.has_new.notified().await;
        let mut retries = interval(Duration::from_millis(GATEWAY_RETRY_MS));
        retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The new owner serves the old values until these writes arrive, so they do not wait for
        // the next retry.
        let mut resumed = pin!(hub.cluster.resumed());
        poll_fn(|cx| {
            let mut is_due = false;
            while retries.poll_tick(cx).is_ready() {
                is_due = true;
            }
            while resumed.as_mut().poll(cx).is_ready() {
                resumed.set(hub.cluster.resumed());
                is_due = true;
            }
            let mut queues = pool.abandoned.queues.borrow_mut();
            queues.advance(pool, &notifier, is_due);
            if queues.by_slot.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}
