//! Notices to clients after this node has lost slots: clients that wait for a key, that subscribe
//! to a shard channel, and that cache keys.
//!
//! A blocked command runs again, so its client gets MOVED. For a gateway client, the wait continues
//! on the new owner. Subscribers get `sunsubscribe`, and clients that cache keys get invalidations.
//!
//! There may be tens of thousands of them. So a task notifies them in small batches, after the
//! commands that waited for the new slot table have continued. The slots may be served here again
//! before all clients are notified. That is harmless: a client that retries, subscribes or reads
//! again has missed nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::sleep;

use crate::task_yield::yield_to_others;
use larder_base::lock::Mutex;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::tracking::SlotLoss;

/// Number of clients in a batch. A worker needs some 300 µs for their reactions.
const CLIENTS_PER_BATCH: usize = 64;
/// Pause after a batch.
const PAUSE: Duration = Duration::from_millis(1);

/// Slots whose clients [`run`] has to notify.
#[derive(Default)]
pub struct SlotLossNotifier {
    slots: Mutex<PendingSlots>,
    wake: Notify,
}

#[derive(Default)]
struct PendingSlots {
    lost: SlotSet,
    /// Slots that are served again after the pause of a migration.
    resumed: SlotSet,
}

impl SlotLossNotifier {
    /// Notifies the clients of lost slots. No command may run in these slots any more.
    pub(crate) fn notify_lost(&self, slots: &SlotSet) {
        let mut pending = self.slots.lock();
        pending.lost = pending.lost.union(slots);
        drop(pending);
        self.wake.notify_one();
    }

    /// Makes blocked clients retry: a push just before the pause of these slots may not have
    /// reached them.
    pub(crate) fn notify_resumed(&self, slots: &SlotSet) {
        let mut pending = self.slots.lock();
        pending.resumed = pending.resumed.union(slots);
        drop(pending);
        self.wake.notify_one();
    }
}

/// Notifies clients whenever `notifier` has slots.
pub async fn run(hub: Arc<Hub>, notifier: Arc<SlotLossNotifier>) {
    loop {
        notifier.wake.notified().await;
        let PendingSlots { lost, resumed } = std::mem::take(&mut *notifier.slots.lock());
        wake_blocked(&hub, |db, key| {
            let slot = hub.keyspace.map_of(db).slot_of(key);
            lost.contains(slot) || resumed.contains(slot)
        })
        .await;
        if !lost.is_empty() {
            end_subscriptions(&hub, &lost).await;
            let mut progress = SlotLoss::default();
            while hub.invalidate_lost_slots(|slot| lost.contains(slot), &mut progress) {
                yield_to_others().await;
            }
        }
    }
}

async fn wake_blocked(hub: &Hub, is_affected: impl Fn(usize, &[u8]) -> bool) {
    for batch in hub
        .clients
        .blocked
        .waiters_on_keys(is_affected)
        .chunks(CLIENTS_PER_BATCH)
    {
        for waiter in batch {
            waiter.request_retry();
        }
        sleep(PAUSE).await;
    }
}

async fn end_subscriptions(hub: &Hub, lost: &SlotSet) {
    let limits = hub.config.load().client_output_buffer_limit;
    let mut notified = 0;
    for (name, clients) in hub.pubsub.shard_channels(|slot| lost.contains(slot)) {
        for batch in clients.chunks(CLIENTS_PER_BATCH) {
            hub.pubsub
                .end_shard_subscriptions(&name, batch, &limits, hub.clock.unix_time());
            notified += batch.len();
            if notified >= CLIENTS_PER_BATCH {
                notified = 0;
                sleep(PAUSE).await;
            }
        }
    }
}
