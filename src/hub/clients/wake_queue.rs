//! Wakes many clients in small steps: one queue per worker, for clients with frames in their
//! outbox.
//!
//! A message to 1,000 subscribers causes 1,000 writes. If all their tasks were woken at once, the
//! worker would serve no other client before the last write. So each worker wakes a few, then polls
//! its sockets. Later messages are added to the outboxes and leave in the same write, so the cost
//! per message falls with the load.
//!
//! A client is in the queue at most once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::clients::Client;
use larder_base::lock::Mutex;

/// Clients of one worker that other threads have woken.
#[derive(Default)]
pub struct WakeQueue(Mutex<PendingWakes>);

#[derive(Default)]
struct PendingWakes {
    clients: VecDeque<Arc<Client>>,
    /// Wakes the worker's task when the queue is no longer empty.
    waker: Option<Waker>,
}

impl WakeQueue {
    /// Adds all clients of `batch`.
    pub fn push(&self, batch: Vec<Arc<Client>>) {
        let mut queue = self.0.lock();
        queue.clients.extend(batch);
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Wakes at most `most` clients; pending while the queue is empty. For the worker's task.
    pub fn poll_wake(&self, cx: &Context<'_>, max_clients: usize) -> Poll<()> {
        let mut queue = self.0.lock();
        if queue.clients.is_empty() {
            queue.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = queue.clients.len().min(max_clients);
        let batch: Vec<Arc<Client>> = queue.clients.drain(..count).collect();
        drop(queue);
        for client in &batch {
            client.wake_for_outbox();
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::WakeQueue;
    use crate::clients::{Client, PushOutcome, signal};
    use bytes::Bytes;
    use larder_base::clock::UnixTime;
    use larder_config::types::OutputLimit;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Wake, Waker};

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn clients_are_queued_once_and_woken_in_steps() {
        let limit = OutputLimit::default().into();
        let queue = WakeQueue::default();
        let worker_wakes = Arc::new(Woken::default());
        let client_wakes = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&worker_wakes));
        let cx = Context::from_waker(&waker);
        assert_eq!(queue.poll_wake(&cx, 2), Poll::Pending);
        let clients: Vec<_> = (0..3).map(|_| Client::detached(UnixTime::ZERO)).collect();
        for client in &clients {
            client.set_waker(Waker::from(Arc::clone(&client_wakes)));
            let message = || Bytes::from_static(b"x");
            assert_eq!(
                client.push_without_wake(|_| message(), limit, UnixTime::ZERO),
                PushOutcome::NeedsWake
            );
            assert_eq!(
                client.push_without_wake(|_| message(), limit, UnixTime::ZERO),
                PushOutcome::Queued
            );
            // The client's task has emptied its outbox, and more frames follow.
            assert_eq!(client.take_signals(), signal::OUTBOX);
            client.clear_outbox();
            assert_eq!(
                client.push_without_wake(|_| message(), limit, UnixTime::ZERO),
                PushOutcome::Queued
            );
            queue.push(vec![Arc::clone(client)]);
        }
        assert_eq!(
            worker_wakes.0.load(Ordering::Relaxed),
            1,
            "the worker is woken once"
        );
        assert_eq!(queue.poll_wake(&cx, 2), Poll::Ready(()));
        assert_eq!(client_wakes.0.load(Ordering::Relaxed), 2);
        assert_eq!(queue.poll_wake(&cx, 2), Poll::Ready(()));
        assert_eq!(client_wakes.0.load(Ordering::Relaxed), 3);
        assert_eq!(queue.poll_wake(&cx, 2), Poll::Pending);
        assert_eq!(clients[0].take_signals(), signal::OUTBOX);
    }

    #[test]
    fn a_large_outbox_wakes_its_owner_immediately() {
        let limit = OutputLimit::default().into();
        let client = Client::detached(UnixTime::ZERO);
        let client_wakes = Arc::new(Woken::default());
        client.set_waker(Waker::from(Arc::clone(&client_wakes)));
        let large = || Bytes::from(vec![0; 10_000]);
        assert_eq!(
            client.push_without_wake(|_| large(), limit, UnixTime::ZERO),
            PushOutcome::NeedsWake
        );
        assert_eq!(client_wakes.0.load(Ordering::Relaxed), 0);
        assert_eq!(
            client.push_without_wake(|_| large(), limit, UnixTime::ZERO),
            PushOutcome::Queued
        );
        assert_eq!(
            client.push_without_wake(|_| large(), limit, UnixTime::ZERO),
            PushOutcome::Queued
        );
        assert_eq!(client_wakes.0.load(Ordering::Relaxed), 1);
    }
}
