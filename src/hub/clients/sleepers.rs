//! Clients that wait for an event on this node, in one list for each event.
//!
//! Bound: one entry for each client and event. The locks are leaves.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;

use super::{Client, signal};
use larder_base::lock::Mutex;
use larder_base::wait::WakeEvent;

/// The number of events.
const EVENTS: usize = WakeEvent::EventsConfirmed as usize + 1;

/// See the module.
#[derive(Debug, Default)]
pub struct Sleepers([Mutex<HashMap<u64, Arc<Client>>>; EVENTS]);

impl Sleepers {
    /// Wakes the client once, at the next such event. Returns whether it was not listed yet. A
    /// caller that does not poll must then test its condition again, or it could miss the event.
    pub fn add(&self, event: WakeEvent, client: &Arc<Client>) -> bool {
        let mut clients = self.0[event as usize].lock();
        clients.insert(client.id, Arc::clone(client)).is_none()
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
