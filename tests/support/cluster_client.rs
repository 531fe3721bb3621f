//! A cluster client for tests.

use super::client::Client;
use super::cluster::{LIMIT, PAUSE};
use super::frame::Frame;
use larder::base::slot::slot_of;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::thread;
use std::time::Instant;

/// A client that follows MOVED, remembers the owners of slots, and retries while a node is down.
pub struct ClusterClient {
    seeds: Vec<SocketAddr>,
    links: HashMap<SocketAddr, Client>,
    slots: HashMap<u16, SocketAddr>,
    /// Number of redirections followed.
    pub moved: u64,
    /// Nodes that did not answer, or answered CLUSTERDOWN, with the reason.
    pub failures: Vec<String>,
}

impl ClusterClient {
    /// A client that first asks these nodes.
    pub fn new(seeds: Vec<SocketAddr>) -> ClusterClient {
        ClusterClient {
            seeds,
            links: HashMap::new(),
            slots: HashMap::new(),
            moved: 0,
            failures: Vec::new(),
        }
    }

    /// Sends a command, follows redirections and retries for [`LIMIT`] at most.
    #[track_caller]
    pub fn cmd(&mut self, words: &[&str]) -> Frame {
        let began = Instant::now();
        loop {
            if let Some(reply) = self.try_cmd(words) {
                return reply;
            }
            assert!(began.elapsed() < LIMIT, "{words:?} is not answered");
            thread::sleep(PAUSE);
        }
    }

    /// Sends a command and follows redirections, without retries. `None` if no node answered with
    /// data.
    pub fn try_cmd(&mut self, words: &[&str]) -> Option<Frame> {
        let key = words.get(1).copied().unwrap_or_default();
        let slot = slot_of(key.as_bytes()).number();
        let any = self.seeds[self.failures.len() % self.seeds.len()];
        let mut to = self.slots.get(&slot).copied().unwrap_or(any);
        for _ in 0..16 {
            let Some(reply) = self.ask(to, words) else {
                self.failures
                    .push(format!("{to} does not answer {words:?}"));
                self.links.remove(&to);
                self.slots.retain(|_, address| *address != to);
                return None;
            };
            match &reply {
                Frame::Error(text) if text.starts_with("MOVED ") => {
                    self.moved += 1;
                    to = text
                        .rsplit(' ')
                        .next()
                        .and_then(|address| address.parse().ok())
                        .expect("an address");
                    self.slots.insert(slot, to);
                }
                Frame::Error(text) if text.starts_with("CLUSTERDOWN") => {
                    self.failures.push(format!("{to} says {text}"));
                    self.slots.remove(&slot);
                    return None;
                }
                _ => return Some(reply),
            }
        }
        panic!("{words:?} is redirected in circles");
    }

    fn ask(&mut self, to: SocketAddr, words: &[&str]) -> Option<Frame> {
        let link = match self.links.entry(to) {
            Entry::Occupied(link) => link.into_mut(),
            Entry::Vacant(place) => place.insert(Client::connect(to).ok()?),
        };
        link.try_send_raw(&super::client::encode(words)).ok()?;
        link.try_receive().ok()
    }
}
