//! A server or cluster as the target of an import. Requests go to the owners of their slots, in one
//! pipeline for each node.
//!
//! During a live import, each connection makes its node keep expired keys. That guarantee ends for
//! a slot when the connection is lost, or the slot moves.
//!
//! The whole databases of a cluster are slots like the others, except that they have no owner
//! until their first use.

use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use redis_protocol::resp2::types::OwnedFrame;

use crate::redis::replicaof::target::{ImportTarget, Request};
use larder_base::slot::{ALL_SLOTS_COUNT, Slot, SpreadDatabase};
use larder_redis_client::connection::{ServerConnection, text_of};
use larder_redis_client::endpoint::ServerTarget;
use larder_redis_client::topology::Topology;
use larder_resp::args::OwnedArgs;

/// Attempts of a request, and the pause between two. Together they outlast a failover.
const ATTEMPTS: usize = 300;
const RETRY: Duration = Duration::from_millis(100);
/// Beginnings of errors after which another attempt may succeed. `LOST` stands for a broken
/// connection.
const TEMPORARY: [&str; 5] = ["MOVED", "CLUSTERDOWN", "TRYAGAIN", "LOADING", "LOST"];

/// The connections to the primaries of the target.
pub struct NetworkTarget {
    seed: ServerTarget,
    topology: Topology,
    /// For each primary, with the selected database.
    links: Vec<Option<(ServerConnection, u64)>>,
    databases: u64,
    /// Whether commands follow the snapshot, which need the expired keys.
    is_live: bool,
    /// For each slot, whether its owners have kept expired keys so far.
    keeps_expired: Vec<bool>,
}

impl NetworkTarget {
    /// Connects to a server, or to any node of a cluster. `is_live` says that commands will follow
    /// the snapshot.
    ///
    /// # Errors
    /// One line for the user.
    pub fn open(seed: &ServerTarget, is_live: bool) -> anyhow::Result<Self> {
        let mut link = ServerConnection::open(seed)?;
        // A cluster that refuses it shows one database, so the keys of the others count as skipped.
        let _ = link.announce_databases();
        let OwnedFrame::Array(pair) = link.call(&["CONFIG", "GET", "databases"])? else {
            bail!("invalid reply to CONFIG GET");
        };
        let databases = pair
            .get(1)
            .and_then(text_of)
            .and_then(|count| count.parse().ok())
            .unwrap_or(1);
        // Requests are pipelined behind their SELECT. If that were refused, they would change
        // another database.
        if databases > 1 {
            link.call_status(&["SELECT", "0"])
                .context("the target refuses SELECT")?;
        }
        let topology = discover(std::slice::from_ref(seed), databases)?;
        let links = topology.primaries.iter().map(|_| None).collect();
        let keeps_expired = vec![true; ALL_SLOTS_COUNT];
        Ok(Self {
            seed: seed.clone(),
            links,
            topology,
            databases,
            is_live,
            keeps_expired,
        })
    }

    /// Runs `with` on the connection to a primary. After an error the connection is dropped.
    fn with_link<R>(
        &mut self,
        node: usize,
        with: impl FnOnce(&mut ServerConnection, &mut u64) -> anyhow::Result<R>,
    ) -> anyhow::Result<R> {
        let result = self.use_link(node, with);
        if result.is_err() {
            self.note_expiry(node);
        }
        result
    }

    fn use_link<R>(
        &mut self,
        node: usize,
        with: impl FnOnce(&mut ServerConnection, &mut u64) -> anyhow::Result<R>,
    ) -> anyhow::Result<R> {
        let (mut link, mut db) = match self.links[node].take() {
            Some(open) => open,
            None => (self.connect(node)?, 0),
        };
        let result = with(&mut link, &mut db)?;
        self.links[node] = Some((link, db));
        Ok(result)
    }

    fn connect(&mut self, node: usize) -> anyhow::Result<ServerConnection> {
        let mut link = ServerConnection::open(&self.topology.primaries[node])?;
        if self.topology.is_cluster && self.databases > 1 {
            link.announce_databases()?;
        }
        if self.is_live {
            link.send_command(&["CLIENT", "IMPORT-SOURCE", "ON"])?;
            // The gateway refuses it, and so do other servers.
            if let OwnedFrame::Error(_) = link.reply()? {
                self.note_expiry(node);
            }
        }
        Ok(link)
    }

    /// Notes that a primary may remove expired keys.
    fn note_expiry(&mut self, node: usize) {
        for (keeps_expired, owner) in self.keeps_expired.iter_mut().zip(&self.topology.owners) {
            *keeps_expired &= *owner != node;
        }
    }

    /// Runs the requests with these numbers once, and stores their replies. An error of any node
    /// counts.
    fn run_once(&mut self, requests: &[Request], numbers: &[usize], replies: &mut [OwnedFrame]) {
        for number in numbers {
            replies[*number] = OwnedFrame::Null;
        }
        for node in 0..self.topology.primaries.len() {
            let is_own = |number: &usize| match requests[*number].slot {
                Some(slot) => self.topology.owners[usize::from(slot.number())] == node,
                // All nodes share their libraries. A second node would repeat earlier changes after
                // later ones.
                None => node == 0 || !changes_libraries(&requests[*number]),
            };
            let own: Vec<usize> = numbers.iter().copied().filter(is_own).collect();
            let batch: Vec<&Request> = own.iter().map(|number| &requests[*number]).collect();
            let received = if own.is_empty() {
                Ok(Vec::new())
            } else {
                self.with_link(node, |link, db| exchange(link, db, &batch))
            };
            let received = received.unwrap_or_else(|reason| {
                vec![OwnedFrame::Error(format!("LOST {reason:#}")); own.len()]
            });
            for (number, reply) in own.into_iter().zip(received) {
                if !matches!(replies[number], OwnedFrame::Error(_)) {
                    replies[number] = reply;
                }
            }
        }
    }

    /// Reads the owners of the slots again. The next attempt shows if no node has answered.
    fn refresh(&mut self) {
        let seeds = [
            &self.topology.primaries[..],
            std::slice::from_ref(&self.seed),
        ]
        .concat();
        let Ok(topology) = discover(&seeds, self.databases) else {
            return;
        };
        let earlier = std::mem::replace(&mut self.topology, topology);
        let earlier_node = |primary| earlier.primaries.iter().position(|known| known == primary);
        let earlier_nodes: Vec<Option<usize>> =
            self.topology.primaries.iter().map(earlier_node).collect();
        // The connections to the remaining primaries stay open, so that they keep their expired
        // keys.
        self.links = earlier_nodes
            .iter()
            .map(|node| self.links[(*node)?].take())
            .collect();
        for (slot, keeps_expired) in self.keeps_expired.iter_mut().enumerate() {
            let has_stayed =
                earlier_nodes[self.topology.owners[slot]] == Some(earlier.owners[slot]);
            // The first owner of a database has lost no keys.
            *keeps_expired &=
                has_stayed || Slot::new(slot as u16).is_some_and(|slot| is_unused(&earlier, slot));
        }
    }

    /// Makes a cluster choose owners for the unused databases among the requests. A request that
    /// must not be repeated would otherwise fail with a redirect.
    fn place_databases(&mut self, requests: &[Request]) -> anyhow::Result<()> {
        for request in requests {
            if request
                .slot
                .is_some_and(|slot| is_unused(&self.topology, slot))
            {
                let commands = vec![OwnedArgs::from_slices(&["DBSIZE"])];
                let first_use = Request {
                    db: request.db,
                    slot: request.slot,
                    commands,
                    is_repeatable: true,
                };
                if let [OwnedFrame::Error(text)] = &self.run_with_retries(&[first_use])?[..] {
                    bail!("the target refuses DBSIZE: {text}");
                }
                self.refresh();
            }
        }
        Ok(())
    }

    fn run_with_retries(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>> {
        let mut replies = vec![OwnedFrame::Null; requests.len()];
        let mut open = Vec::from_iter(0..requests.len());
        for _ in 0..ATTEMPTS {
            self.run_once(requests, &open, &mut replies);
            open.retain(|number| temporary_error(&replies[*number]).is_some());
            if !open.is_empty() {
                thread::sleep(RETRY);
                self.refresh();
            }
            open.retain(|number| requests[*number].is_repeatable);
            if open.is_empty() {
                return Ok(replies);
            }
        }
        let reason = temporary_error(&replies[open[0]]).unwrap_or_default();
        Err(anyhow!(
            "the target does not accept keys: {}",
            reason.trim_start_matches("LOST ")
        ))
    }
}

/// The owners of all slots of a target with this number of databases.
fn discover(seeds: &[ServerTarget], databases: u64) -> anyhow::Result<Topology> {
    if databases > 1 {
        Topology::discover_with_databases(seeds)
    } else {
        Topology::discover(seeds)
    }
}

/// Whether the slot is that of a database which a cluster has not placed yet.
fn is_unused(topology: &Topology, slot: Slot) -> bool {
    topology.is_cluster && !slot.is_hash_slot() && !topology.used_databases.contains(&slot)
}

fn changes_libraries(request: &Request) -> bool {
    request
        .commands
        .iter()
        .any(|command| command.as_args()[0].eq_ignore_ascii_case(b"function"))
}

/// Sends a pipeline, and returns the first error of each request, or else its last reply.
fn exchange(
    link: &mut ServerConnection,
    db: &mut u64,
    requests: &[&Request],
) -> anyhow::Result<Vec<OwnedFrame>> {
    let mut pipeline = Vec::new();
    let mut counts = Vec::new();
    for request in requests {
        let is_other_db = std::mem::replace(db, request.db) != request.db;
        let select =
            is_other_db.then(|| OwnedArgs::from_slices(&["SELECT", &request.db.to_string()]));
        for command in select.iter().chain(&request.commands) {
            command.as_args().encode_into(&mut pipeline);
        }
        counts.push(usize::from(is_other_db) + request.commands.len());
    }
    link.send(&pipeline)?;
    let mut replies = Vec::new();
    for count in counts {
        let mut result = OwnedFrame::Null;
        for _ in 0..count {
            let reply = link.reply()?;
            if !matches!(result, OwnedFrame::Error(_)) {
                result = reply;
            }
        }
        replies.push(result);
    }
    Ok(replies)
}

fn temporary_error(reply: &OwnedFrame) -> Option<&str> {
    let OwnedFrame::Error(text) = reply else {
        return None;
    };
    TEMPORARY
        .iter()
        .any(|code| text.starts_with(code))
        .then_some(text)
}

impl ImportTarget for NetworkTarget {
    fn is_cluster(&self) -> bool {
        self.topology.is_cluster
    }

    fn is_replica(&self) -> bool {
        false
    }

    fn keeps_expired(&self, slot: Slot) -> bool {
        self.keeps_expired[usize::from(slot.number())]
    }

    fn databases(&self) -> u64 {
        self.databases
    }

    fn spread(&self) -> SpreadDatabase {
        self.topology.spread
    }

    fn run(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>> {
        self.place_databases(requests)?;
        self.run_with_retries(requests)
    }

    fn evicted_keys(&mut self) -> u64 {
        let nodes = 0..self.topology.primaries.len();
        let of_node = |node| {
            // A node that has left evicts no more, and the next request finds its successors.
            let stats = self
                .with_link(node, |link, _| link.call_fields(&["INFO", "stats"]))
                .unwrap_or_default();
            stats
                .get("evicted_keys")
                .and_then(|count| count.parse::<u64>().ok())
                .unwrap_or(0)
        };
        nodes.map(of_node).sum()
    }

    fn begin_snapshot(&mut self, is_first: bool) -> anyhow::Result<()> {
        let advice = "the source cannot continue after a lost connection; raise its repl-backlog-size and the \
            client-output-buffer-limit of replicas, flush the target and import again";
        if is_first {
            Ok(())
        } else {
            Err(anyhow!(advice))
        }
    }
}
