//! Registry of the connected clients, with MONITOR and CLIENT PAUSE.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use tokio::sync::Notify;

use crate::clients::blocked::BlockedClients;
use crate::clients::memory::ClientMemory;
use crate::clients::sleepers::Sleepers;
use crate::clients::{Client, NewClient, OutputBufferLimit, flag, signal};
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;

/// Time after which a write checks the pause of a shutdown again. The end of the pause wakes it
/// earlier.
const SHUTDOWN_PAUSE: Duration = Duration::from_secs(1);

/// Commands that CLIENT PAUSE delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseKind {
    /// Commands that may write.
    Write,
    All,
}

/// All connected clients, the monitors among them, and CLIENT PAUSE.
#[derive(Default)]
pub struct Clients {
    by_id: DashMap<u64, Arc<Client>, ahash::RandomState>,
    last_id: AtomicU64,
    connected: AtomicUsize,
    accepted: AtomicU64,
    monitors: Mutex<Vec<Arc<Client>>>,
    monitor_count: AtomicUsize,
    paused: AtomicBool,
    pause: Mutex<Option<(PauseKind, UnixTime)>>,
    /// Changes only under the lock of `pause`.
    is_paused_for_shutdown: AtomicBool,
    /// Clients that wait in blocking commands.
    pub blocked: BlockedClients,
    blocked_count: AtomicUsize,
    pub sleepers: Sleepers,
    pub memory: ClientMemory,
    /// Notified when a client disconnects.
    client_left: Notify,
}

impl Clients {
    /// Lets the ids begin at a `random` multiple of 2^32, so that an id names one client in the
    /// whole cluster. They stay below 2^53, up to which JavaScript counts exactly.
    pub fn take_own_ids(&mut self, random: u64) {
        *self.last_id.get_mut() = random >> 44 << 32;
    }

    /// Registers a new client; `None` if `limit` clients are connected.
    pub fn register(&self, new: NewClient, limit: usize) -> Option<Arc<Client>> {
        self.accepted.fetch_add(1, Ordering::Relaxed);
        let add_one = |count| (count < limit).then_some(count + 1);
        self.connected
            .try_update(Ordering::AcqRel, Ordering::Relaxed, add_one)
            .ok()?;
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let client = Arc::new(Client::new(id, new, self.memory.messages.clone()));
        self.by_id.insert(id, Arc::clone(&client));
        Some(client)
    }

    /// Removes a client; repeated calls have no effect.
    pub fn unregister(&self, client: &Client) {
        if self.by_id.remove(&client.id).is_none() {
            return;
        }
        self.update_monitor(client, None);
        // Other threads may still hold the client, but no task empties its outbox any more.
        client.signals.fetch_or(signal::KILL, Ordering::AcqRel);
        client.clear_outbox();
        self.memory.release(client);
        self.set_blocked(client, false);
        self.connected.fetch_sub(1, Ordering::AcqRel);
        self.client_left.notify_waiters();
    }

    /// Waits until no client is connected.
    pub async fn wait_until_empty(&self) {
        loop {
            let left = self.client_left.notified();
            if self.connected() == 0 {
                return;
            }
            left.await;
        }
    }

    /// Marks a client as blocked or not.
    pub fn set_blocked(&self, client: &Client, on: bool) {
        if client.has(flag::BLOCKED) != on {
            client.set(flag::BLOCKED, on);
            if on {
                self.blocked_count.fetch_add(1, Ordering::Relaxed);
            } else {
                self.blocked_count.fetch_sub(1, Ordering::Relaxed);
                client.blocked_bytes.store(0, Ordering::Relaxed);
            }
        }
    }

    /// Number of clients blocked by a command, CLIENT PAUSE or an own script that runs for long.
    pub fn blocked_count(&self) -> usize {
        self.blocked_count.load(Ordering::Relaxed)
    }

    /// The client with this id; `None` once it is killed, even if its task still runs.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.by_id
            .get(&id)
            .map(|entry| Arc::clone(entry.value()))
            .filter(|client| !client.is_killed())
    }

    /// All clients that are not killed, oldest first.
    pub fn list(&self) -> Vec<Arc<Client>> {
        self.select(|client| !client.is_killed())
    }

    /// The clients that have not authenticated and are not killed, oldest first.
    pub(crate) fn strangers(&self) -> Vec<Arc<Client>> {
        self.select(|client| client.has(flag::STRANGER) && !client.is_killed())
    }

    /// The clients that are killed, and have not disconnected yet.
    pub(crate) fn killed(&self) -> Vec<Arc<Client>> {
        self.select(Client::is_killed)
    }

    /// The clients for which `is_wanted` is true, oldest first.
    fn select(&self, is_wanted: impl Fn(&Client) -> bool) -> Vec<Arc<Client>> {
        let found = self.by_id.iter().filter(|entry| is_wanted(entry.value()));
        let mut clients: Vec<_> = found.map(|entry| Arc::clone(entry.value())).collect();
        clients.sort_unstable_by_key(|client| client.id);
        clients
    }

    pub fn connected(&self) -> usize {
        self.connected.load(Ordering::Acquire)
    }

    /// Connections since the start, including rejected ones.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Resets the number of connections (CONFIG RESETSTAT).
    pub fn reset_counters(&self) {
        self.accepted.store(0, Ordering::Relaxed);
    }

    pub fn signal_all(&self, bits: u32) {
        for client in self.list() {
            client.signal(bits);
        }
    }

    /// Starts or stops MONITOR for `client`.
    pub fn set_monitor(&self, client: &Arc<Client>, on: bool) {
        self.update_monitor(client, on.then_some(client));
    }

    fn update_monitor(&self, client: &Client, add: Option<&Arc<Client>>) {
        if add.is_none() && !client.has(flag::MONITOR) {
            return;
        }
        let mut monitors = self.monitors.lock();
        monitors.retain(|other| other.id != client.id);
        if let Some(client) = add {
            monitors.push(Arc::clone(client));
        }
        self.monitor_count.store(monitors.len(), Ordering::Release);
        client.set(flag::MONITOR, add.is_some());
    }

    /// Whether any client uses MONITOR; one relaxed load.
    #[inline]
    pub fn has_monitors(&self) -> bool {
        self.monitor_count.load(Ordering::Relaxed) != 0
    }

    /// The clients that use MONITOR.
    pub fn monitors(&self) -> Vec<Arc<Client>> {
        self.monitors.lock().clone()
    }

    /// Number of clients that use MONITOR.
    #[cfg(test)]
    fn monitor_count(&self) -> usize {
        self.monitor_count.load(Ordering::Relaxed)
    }

    /// Queues one encoded line to every monitoring client.
    pub fn feed_monitors(&self, line: &Bytes, limit: OutputBufferLimit, now: UnixTime) {
        // Under the lock, so that a client gets no line after it has stopped monitoring.
        for monitor in self.monitors.lock().iter() {
            monitor.push(line.clone(), limit, now);
        }
    }

    /// CLIENT PAUSE: delays commands until `until`. An existing pause can only become longer and
    /// stricter.
    pub fn pause(&self, kind: PauseKind, until: UnixTime, now: UnixTime) {
        let mut pause = self.pause.lock();
        let merged = match *pause {
            Some((old_kind, old_until)) if old_until > now => {
                (kind.max(old_kind), until.max(old_until))
            }
            _ => (kind, until),
        };
        *pause = Some(merged);
        self.paused.store(true, Ordering::Release);
    }

    /// Ends the pause of CLIENT PAUSE and wakes the waiting clients.
    pub fn unpause(&self) {
        *self.pause.lock() = None;
        self.signal_all(signal::RESUME);
    }

    /// Begins or ends the pause of writes for the snapshot of a shutdown. CLIENT PAUSE and CLIENT
    /// UNPAUSE are independent of it.
    pub fn pause_for_shutdown(&self, is_on: bool) {
        {
            let _pause = self.pause.lock();
            self.is_paused_for_shutdown.store(is_on, Ordering::Relaxed);
            // The next check clears this if no pause is left.
            self.paused.store(true, Ordering::Release);
        }
        if !is_on {
            self.signal_all(signal::RESUME);
        }
    }

    /// The pause at `now` and its end; one relaxed load if there is none.
    #[inline]
    pub fn paused(&self, now: UnixTime) -> Option<(PauseKind, UnixTime)> {
        if self.paused.load(Ordering::Relaxed) {
            self.check_pause(now)
        } else {
            None
        }
    }

    #[cold]
    fn check_pause(&self, now: UnixTime) -> Option<(PauseKind, UnixTime)> {
        let mut pause = self.pause.lock();
        match *pause {
            Some((kind, until)) if until > now => Some((kind, until)),
            _ if self.is_paused_for_shutdown.load(Ordering::Relaxed) => {
                Some((PauseKind::Write, now + SHUTDOWN_PAUSE))
            }
            _ => {
                *pause = None;
                self.paused.store(false, Ordering::Release);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Clients, PauseKind};
    use crate::clients::{NewClient, OutputBufferLimit, flag};
    use bytes::Bytes;

    use larder_base::clock::UnixTime;

    fn newcomer() -> NewClient {
        NewClient {
            peer: "127.0.0.1:1".to_owned(),
            local: "127.0.0.1:2".to_owned(),
            unix: false,
            worker: 0,
            descriptor: 7,
            now: UnixTime::from_millis(1_000),
        }
    }

    const NO_LIMIT: OutputBufferLimit = OutputBufferLimit {
        hard_bytes: 0,
        soft_bytes: 0,
        soft_period: Duration::ZERO,
    };

    #[test]
    fn the_limit_counts_and_leaving_makes_room() {
        let clients = Clients::default();
        let first = clients.register(newcomer(), 1).expect("room for one");
        assert!(clients.register(newcomer(), 1).is_none());
        assert_eq!((clients.connected(), clients.accepted()), (1, 2));
        clients.unregister(&first);
        clients.unregister(&first);
        assert_eq!(clients.connected(), 0);
        let second = clients.register(newcomer(), 1).expect("room again");
        assert!(second.id > first.id);
        assert!(clients.get(first.id).is_none());
    }

    #[test]
    fn monitors_are_counted_and_leave_with_their_connection() {
        let clients = Clients::default();
        let client = clients.register(newcomer(), 10).expect("room");
        assert!(!clients.has_monitors());
        clients.set_monitor(&client, true);
        clients.set_monitor(&client, true);
        assert_eq!(clients.monitor_count(), 1);
        clients.feed_monitors(&Bytes::from_static(b"+x\r\n"), NO_LIMIT, UnixTime::ZERO);
        assert_eq!(client.outbox_len().0, 1);
        clients.unregister(&client);
        assert!(!clients.has_monitors() && !client.has(flag::MONITOR));
        assert!(!client.push(Bytes::from_static(b"+x\r\n"), NO_LIMIT, UnixTime::ZERO));
    }

    #[test]
    fn a_pause_grows_and_ends() {
        let clients = Clients::default();
        let at = UnixTime::from_millis;
        assert_eq!(clients.paused(at(0)), None);
        clients.pause(PauseKind::All, at(100), at(0));
        clients.pause(PauseKind::Write, at(200), at(0));
        assert_eq!(clients.paused(at(150)), Some((PauseKind::All, at(200))));
        assert_eq!(clients.paused(at(200)), None);
        clients.pause(PauseKind::Write, at(400), at(300));
        assert_eq!(clients.paused(at(350)), Some((PauseKind::Write, at(400))));
        clients.unpause();
        assert_eq!(clients.paused(at(350)), None);
    }

    #[test]
    fn the_pauses_of_a_client_and_of_a_shutdown_do_not_end_each_other() {
        let clients = Clients::default();
        let at = UnixTime::from_millis;
        clients.pause_for_shutdown(true);
        clients.unpause();
        assert!(matches!(clients.paused(at(0)), Some((PauseKind::Write, _))));

        clients.pause(PauseKind::Write, at(100), at(0));
        clients.pause_for_shutdown(false);
        assert_eq!(clients.paused(at(0)), Some((PauseKind::Write, at(100))));
        assert_eq!(clients.paused(at(100)), None);
    }
}
