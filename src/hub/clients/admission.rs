//! Admission of requests with large values: they get their whole size in the order of their arrival, so that half-read
//! ones never block each other.
//!
//! Admitted requests together stay within `maxmemory-clients`, beside the sum of `memory`, which does not count them. Only the
//! oldest request may have any size. So one value is always accepted, and requests that grow cannot all wait for each other.
//!
//! Bounds: a client has at most one entry. While others wait, a request loses its admission unless 1/`PROGRESS_DIVISOR` of it
//! arrives in each `PROGRESS_PERIOD_NS`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::clients::{Client, flag, signal};
use larder_base::lock::Mutex;

/// Time in which an admitted request must make progress while others wait.
const PROGRESS_PERIOD_NS: u64 = 3_000_000_000;
/// The part of the request that must arrive in that time. A fixed amount would let a large request trickle for hours.
const PROGRESS_DIVISOR: usize = 32;

/// The requests that are admitted or wait for it.
#[derive(Debug, Default)]
pub struct Admissions(Arc<Mutex<Queue>>);

#[derive(Debug, Default)]
struct Queue {
    /// By the numbers of their tickets. The admitted requests come first.
    entries: BTreeMap<u64, Entry>,
    next_number: u64,
    /// `maxmemory-clients` at the last [`Ticket::ask`]; 0 for no limit.
    limit_bytes: u64,
}

#[derive(Debug)]
struct Entry {
    client: Arc<Client>,
    /// The known size of the request. The client waits while it exceeds [`Client::admitted_bytes`].
    wanted_bytes: usize,
    /// The start of the period in which the request must make progress.
    period: Option<PeriodStart>,
}

#[derive(Clone, Copy, Debug)]
struct PeriodStart {
    mono_ns: u64,
    input_bytes: u64,
}

/// A request's place in the queue. Dropping it ends the admission.
#[derive(Debug)]
pub struct Ticket {
    queue: Arc<Mutex<Queue>>,
    number: u64,
}

impl Admissions {
    /// Puts a request of `wanted_bytes` at the end of the queue. The client must have no other ticket.
    pub fn join(&self, client: &Arc<Client>, wanted_bytes: usize) -> Ticket {
        let mut queue = self.0.lock();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.entries.insert(number, Entry { client: Arc::clone(client), wanted_bytes, period: None });
        Ticket { queue: Arc::clone(&self.0), number }
    }

    /// The bytes of all admitted requests that have arrived.
    pub fn arrived_bytes(&self) -> usize {
        self.0.lock().admitted().map(|entry| entry.client.admitted_input_bytes()).sum()
    }
}

impl Ticket {
    /// Asks for admission with the request's size so far. Returns false if the client must wait. It then gets
    /// [`signal::RESUME`] at its turn, and must ask again from time to time, which removes stalled requests.
    pub fn ask(&self, request_bytes: usize, limit_bytes: u64, mono_ns: u64) -> bool {
        let mut queue = self.queue.lock();
        queue.limit_bytes = limit_bytes;
        let Some(entry) = queue.entries.get_mut(&self.number) else { return true };
        entry.wanted_bytes = request_bytes;
        queue.admit_next(self.number);
        if queue.is_waiting(self.number) {
            queue.remove_stalled(mono_ns);
        }
        !queue.is_waiting(self.number)
    }

    /// Whether the request has lost its admission, because it stalled while others waited.
    pub fn is_lost(&self) -> bool {
        !self.queue.lock().entries.contains_key(&self.number)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.lock().remove(self.number);
    }
}

impl Queue {
    fn admitted(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().take_while(|entry| entry.client.admitted_bytes() != 0)
    }

    fn is_waiting(&self, number: u64) -> bool {
        self.entries.get(&number).is_some_and(Entry::is_waiting)
    }

    /// Admits waiting requests until one does not fit, and wakes all but the one with the number `running`.
    fn admit_next(&self, running: u64) {
        let mut total_bytes: usize = self.admitted().map(|entry| entry.client.admitted_bytes()).sum();
        for (place, (number, entry)) in self.entries.iter().enumerate() {
            if !entry.is_waiting() {
                continue;
            }
            total_bytes += entry.wanted_bytes - entry.client.admitted_bytes();
            if place > 0 && self.limit_bytes != 0 && total_bytes as u64 > self.limit_bytes {
                return;
            }
            entry.client.admitted_bytes.store(entry.wanted_bytes, Ordering::Relaxed);
            if *number != running {
                entry.client.signal(signal::RESUME);
            }
        }
    }

    /// Removes the admitted requests that have made too little progress, and wakes their clients.
    fn remove_stalled(&mut self, mono_ns: u64) {
        let mut stalled = Vec::new();
        for (number, entry) in &mut self.entries {
            if entry.client.admitted_bytes() == 0 {
                break;
            }
            if entry.check_stall(mono_ns) {
                stalled.push((*number, Arc::clone(&entry.client)));
            }
        }
        for (number, client) in stalled {
            self.remove(number);
            client.signal(signal::RESUME);
        }
    }

    fn remove(&mut self, number: u64) {
        if let Some(entry) = self.entries.remove(&number) {
            entry.client.admitted_bytes.store(0, Ordering::Relaxed);
            self.admit_next(number);
        }
    }
}

impl Entry {
    fn is_waiting(&self) -> bool {
        self.wanted_bytes > self.client.admitted_bytes()
    }

    /// Returns whether a period has ended with too little progress. Starts the next period if necessary.
    fn check_stall(&mut self, mono_ns: u64) -> bool {
        // The server holds this request back, for example during CLIENT PAUSE.
        if self.is_waiting() || self.client.has(flag::BLOCKED) {
            self.period = None;
            return false;
        }
        let now = PeriodStart { mono_ns, input_bytes: self.client.net_input_bytes.get() };
        let start = *self.period.get_or_insert(now);
        if mono_ns.saturating_sub(start.mono_ns) < PROGRESS_PERIOD_NS {
            return false;
        }
        self.period = Some(now);
        now.input_bytes.saturating_sub(start.input_bytes) < (self.wanted_bytes / PROGRESS_DIVISOR) as u64
    }
}

impl Client {
    fn admitted_bytes(&self) -> usize {
        self.admitted_bytes.load(Ordering::Relaxed)
    }

    /// The part of the client's memory that its admission covers: its input, or the request that the gateway has forwarded.
    pub(super) fn admitted_input_bytes(&self) -> usize {
        let bytes = self.query_bytes.load(Ordering::Relaxed) + self.gateway_bytes.load(Ordering::Relaxed);
        bytes.min(self.admitted_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::{Admissions, PROGRESS_DIVISOR, PROGRESS_PERIOD_NS};
    use crate::clients::{Client, flag, signal};

    const LIMIT_BYTES: u64 = 1000;

    #[test]
    fn requests_are_admitted_in_order_and_the_oldest_has_any_size() {
        let admissions = Admissions::default();
        let clients = [(); 3].map(|()| Client::detached(0));
        let first = admissions.join(&clients[0], 600);
        let second = admissions.join(&clients[1], 5000);
        let third = admissions.join(&clients[2], 100);
        assert!(first.ask(600, LIMIT_BYTES, 0));
        assert!(!second.ask(5000, LIMIT_BYTES, 0));
        assert!(!third.ask(100, LIMIT_BYTES, 0), "it would fit, but it came later");
        drop(first);
        assert_eq!(clients[1].take_signals(), signal::RESUME);
        assert!(second.ask(5000, LIMIT_BYTES, 0));
        assert!(!third.ask(100, LIMIT_BYTES, 0));
        drop(second);
        assert!(third.ask(100, LIMIT_BYTES, 0));
    }

    #[test]
    fn growing_requests_do_not_block_each_other() {
        let admissions = Admissions::default();
        let [first, second] = [(); 2].map(|()| admissions.join(&Client::detached(0), 500));
        assert!(first.ask(500, LIMIT_BYTES, 0) && second.ask(500, LIMIT_BYTES, 0));
        assert!(!second.ask(1000, LIMIT_BYTES, 0));
        assert!(first.ask(1000, LIMIT_BYTES, 0));
        drop(first);
        assert!(second.ask(1000, LIMIT_BYTES, 0));
    }

    #[test]
    fn a_request_loses_its_admission_only_if_its_client_stalls() {
        let admissions = Admissions::default();
        let client = Client::detached(0);
        let slow = admissions.join(&client, 1000);
        assert!(slow.ask(1000, LIMIT_BYTES, 0));
        let waiting = admissions.join(&Client::detached(0), 1);
        let is_admitted = |periods: u64| waiting.ask(1, LIMIT_BYTES, periods * PROGRESS_PERIOD_NS);
        assert!(!is_admitted(0));
        client.net_input_bytes.add((1000 / PROGRESS_DIVISOR) as u64);
        assert!(!is_admitted(1));
        client.set(flag::BLOCKED, true);
        assert!(!is_admitted(2));
        client.set(flag::BLOCKED, false);
        assert!(!is_admitted(3) && !slow.is_lost());
        client.net_input_bytes.add(1);
        assert!(is_admitted(4) && slow.is_lost());
    }
}
