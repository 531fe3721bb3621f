//! One publisher and one subscriber on every node. Publishers count upwards. Messages may be lost,
//! but arrive at most once and in order.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use larder::base::rng::Rng;
use larder::hub::pubsub::forward::Records;

use crate::host::Host;

/// Largest number of messages in one burst.
const BURST_MAX: u64 = 20;

/// A process: the name of its machine and the number of its start.
type Process = (String, u64);

/// All publishers and subscribers together.
pub struct Publishers {
    next: u64,
    rng: Rng,
    /// The last number received, by subscriber and publisher.
    heard: BTreeMap<(Process, Process), u64>,
    /// Number of messages received.
    pub delivered: u64,
}

impl Publishers {
    /// Publishers that have sent nothing yet.
    pub fn new(seed: u64) -> Self {
        Self {
            next: 0,
            rng: Rng::seeded(seed),
            heard: BTreeMap::new(),
            delivered: 0,
        }
    }

    /// Publishes on one node and reads on all of them.
    pub fn act(&mut self, hosts: &[Host]) {
        let any = self.rng.below(hosts.len() as u64) as usize;
        for _ in 0..self.rng.below(BURST_MAX) {
            self.publish(&hosts[any]);
        }
        for host in hosts {
            self.listen(host);
        }
    }

    fn publish(&mut self, host: &Host) {
        let Some(node) = host.node() else { return };
        self.next += 1;
        let message = format!("{} {} {}", host.name, node.incarnation(), self.next);
        node.hub()
            .pubsub
            .forward
            .publish(b"channel", message.as_bytes());
    }

    fn listen(&mut self, host: &Host) {
        let Some(node) = host.node() else { return };
        let listener = (host.name.clone(), node.incarnation());
        // The messages of a node wait for one of its workers.
        let forward = &node.hub().pubsub.forward;
        let workers = 0..node.hub().stats.workers.len();
        while let Some((_, records)) = workers
            .clone()
            .find_map(|at| now(forward.next_incoming(at)))
        {
            let mut read = Records::new(&records);
            for (channel, message) in &mut read {
                assert_eq!(channel, b"channel");
                let text = std::str::from_utf8(message).expect("messages are text");
                let mut words = text.split(' ');
                let name = words.next().expect("a name").to_owned();
                let mut number = || {
                    words
                        .next()
                        .and_then(|word| word.parse::<u64>().ok())
                        .expect("a number")
                };
                let publisher = (name, number());
                let number = number();
                let last = self
                    .heard
                    .entry((listener.clone(), publisher.clone()))
                    .or_default();
                assert!(
                    number > *last,
                    "S8: {listener:?} heard {number} of {publisher:?} after {last}"
                );
                *last = number;
                self.delivered += 1;
            }
            assert!(read.rest().is_empty(), "a record is cut");
        }
    }

    /// Publishes on every node and returns whether all others received it. Call it again until they
    /// have.
    pub fn reach_all_nodes(&mut self, hosts: &[Host], since: u64) -> bool {
        let up = || hosts.iter().filter(|host| host.node().is_some());
        for host in up() {
            self.publish(host);
        }
        for host in up() {
            self.listen(host);
        }
        up().all(|listener| {
            up().filter(|publisher| publisher.name != listener.name)
                .all(|publisher| {
                    let heard = self
                        .heard
                        .iter()
                        .filter(|((by, of), _)| by.0 == listener.name && of.0 == publisher.name);
                    heard
                        .map(|(_, number)| *number)
                        .max()
                        .is_some_and(|number| number > since)
                })
        })
    }

    pub fn published(&self) -> u64 {
        self.next
    }
}

/// The result of a future if it is ready.
fn now<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}
