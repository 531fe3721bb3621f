//! Clients that wait for an event on this node, in one list for each event.
//!
//! Bound: one entry for each client and event. The locks are leaves.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;

use super::{Client, signal};
use larder_base::lock::Mutex;

/// Something on this node that lets waiting requests or replies go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeEvent {
    /// The node has got or lost its lease, or what it may do with a slot has changed.
    SlotsChanged,
    /// A long script has released its shards or the script lock.
    ScriptEnded,
    /// The [order of writes](super::write_order) lets further writes run.
    TurnCame,
    /// An attempt to save a snapshot has ended.
    SaveEnded,
    /// A change of the cluster or of its agreed settings has been accepted or refused.
    ProposalEnded,
    /// There is a new overview of the cluster.
    OverviewPublished,
    /// Another node has confirmed that it sends its keyspace events.
    EventsConfirmed,
}

/// The number of events.
const EVENTS: usize = WakeEvent::EventsConfirmed as usize + 1;

/// See the module.
#[derive(Debug, Default)]
pub struct Sleepers([Mutex<HashMap<u64, Arc<Client>>>; EVENTS]);

impl Sleepers {
    /// Wakes the client once, at the next such event. A caller that does not poll must test its
    /// condition after this call, or it could miss the event.
    pub fn add(&self, event: WakeEvent, client: &Arc<Client>) {
        let mut clients = self.0[event as usize].lock();
        clients.insert(client.id, Arc::clone(client));
    }

    /// Forgets a client that has disconnected.
    pub fn remove(&self, client: &Client) {
        for clients in &self.0 {
            clients.lock().remove(&client.id);
        }
    }

    /// Signals [`signal::RESUME`] to the clients that wait for this event.
    pub fn wake(&self, event: WakeEvent) {
        let clients = mem::take(&mut *self.0[event as usize].lock());
        for client in clients.values() {
            client.signal(signal::RESUME);
        }
    }
}
