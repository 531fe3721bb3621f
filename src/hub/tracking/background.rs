//! Invalidations that no command sends: those of a worker's maintenance, of lost slots, and of
//! changes on other nodes.

use std::sync::Arc;

use crate::Hub;
use crate::clients::Client;
use crate::tracking::other_nodes::FeedKind;
use crate::tracking::{DeliveryContext, PendingInvalidations, SlotLoss};
use larder_base::clock::UnixTime;
use larder_base::slot::Slot;
use larder_resp::reply::Reply;

impl Hub {
    /// Follows the maintenance of a worker's shards: publishes its events, and does that worker's
    /// share of the work for client tracking.
    ///
    /// Costs almost nothing while no client subscribes to events or tracks. The caller holds no
    /// lock.
    pub fn finish_maintenance(&self, worker: usize, now: UnixTime) {
        if self.keyspace.has_events() {
            self.keyspace_events.publish_store_events(&self.keyspace);
        }
        if !self.tracking.needs_maintenance() {
            return;
        }
        let max_keys = self.config.load().tracking_table_max_keys;
        let mut pending = PendingInvalidations::default();
        self.tracking.collect_pending(&self.keyspace, &mut pending);
        self.tracking.maintain(
            &self.keyspace,
            worker,
            self.stats.workers.len(),
            usize::try_from(max_keys).unwrap_or(usize::MAX),
            &mut pending,
        );
        self.send_pending(&mut pending, now);
    }

    /// Sends the invalidations of keys that were changed outside of commands. The caller holds no
    /// lock.
    pub(crate) fn send_background_invalidations(&self, now: UnixTime) {
        if self.keyspace.has_modified_keys() {
            let mut pending = PendingInvalidations::default();
            self.tracking.collect_pending(&self.keyspace, &mut pending);
            self.send_pending(&mut pending, now);
        }
    }

    /// Performs one bounded step of the invalidations after a slot loss; returns whether more steps
    /// follow.
    ///
    /// Start only when no command runs on these slots any more. The caller holds no shard lock.
    pub fn invalidate_lost_slots(
        &self,
        is_lost: impl Fn(Slot) -> bool,
        progress: &mut SlotLoss,
    ) -> bool {
        if self.tracking.take_lost_keys(is_lost, progress) {
            return true;
        }
        let mut delivery = self.delivery(self.clock.unix_time());
        self.tracking.notify_slot_loss(progress, &mut delivery)
    }

    /// Invalidates all keys of all tracking clients, because this node may miss later changes.
    pub fn invalidate_all_caches(&self) {
        if self.tracking.any() {
            let mut delivery = self.delivery(self.clock.unix_time());
            self.tracking.invalidate_all(&mut delivery);
        }
    }

    /// Invalidates keys that have changed on another node, for clients of the gateway.
    pub fn relay_invalidations(&self, kind: FeedKind, keys: &[&[u8]]) {
        let mut delivery = self.delivery(self.clock.unix_time());
        self.tracking
            .relay(&self.keyspace, kind, keys, &mut delivery);
    }

    /// Invalidates keys for one client, or all its keys for `None`, and leaves the table as it is.
    /// Messages for the client itself are appended to `reply`.
    pub fn invalidate_for_client(
        &self,
        client: &Arc<Client>,
        keys: Option<&[Arc<[u8]>]>,
        reply: &mut Reply,
    ) {
        let mut delivery = self.delivery(self.clock.unix_time());
        delivery.current_client = Some((client.id, reply));
        match keys {
            Some(keys) => delivery.invalidate_keys(client, keys),
            None => delivery.invalidate_all(client),
        }
    }

    /// Invalidates all keys of the gateway clients that depend on feeds of this kind.
    pub fn invalidate_for_feeds(&self, kind: FeedKind) {
        let mut delivery = self.delivery(self.clock.unix_time());
        self.tracking.invalidate_all_of(kind, &mut delivery);
    }

    fn send_pending(&self, pending: &mut PendingInvalidations, now: UnixTime) {
        self.tracking
            .send_invalidations(pending, None, &mut self.delivery(now));
    }

    fn delivery(&self, now: UnixTime) -> DeliveryContext<'_> {
        DeliveryContext {
            clients: &self.clients,
            users: &self.security.users,
            limits: self.config.load().client_output_buffer_limit,
            now,
            current_client: None,
        }
    }
}
