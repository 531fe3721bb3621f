//! Says to operators why there is no cluster yet.

use std::net::SocketAddr;
use std::slice;

use super::seeds::{ResolvedSeed, SeedNodes};
use super::{Bootstrap, BootstrapView};
use crate::id::Occupant;

impl Bootstrap {
    /// Describes in one line what the bootstrap is waiting for.
    pub fn describe_progress(&self, view: &BootstrapView) -> String {
        let expected = self.config.expected_nodes.max(1);
        let mut parts = vec![format!("{} of {expected} nodes seen", view.peers.len() + 1)];

        for seed in &view.seeds {
            parts.extend(self.describe_missing(view, seed));
        }
        let seeds = self.seeds(view);
        if seeds.missing > 0 && !self.config.durable {
            parts.push("without dir, all seeds must take part".to_owned());
        }

        // Gossip answers to the announced address, so a wrong one hides all other nodes.
        let is_seen = |id| id == self.config.id || view.peers.iter().any(|peer| peer.id == id);
        if !seeds.found.into_iter().all(is_seen) {
            parts.push(format!(
                "some seeds answer, but have not yet reached this node at {}, which it announces",
                self.config.address
            ));
        }
        for peer in &view.peers {
            match view.occupants.get(&peer.address) {
                Some(Occupant::Process(process)) if process.id == peer.id => {}
                Some(_) => parts.push(format!(
                    "node {} does not answer at {}, which it announces",
                    peer.id.short(),
                    peer.address
                )),
                None => {}
            }
        }

        match (&self.promises, self.persisted.promise) {
            (Some(promises), _) => parts.push(format!("{} promises received", promises.len() + 1)),
            (None, Some(promise)) => parts.push(format!(
                "waiting for node {} at {}",
                promise.proposer.short(),
                promise.address
            )),
            (None, None) => {}
        }

        parts.join("; ")
    }

    /// The reason why a seed lacks a node; `None` if it lacks none.
    fn describe_missing(&self, view: &BootstrapView, seed: &ResolvedSeed) -> Option<String> {
        let node_at = |address| self.node_at(view, address);
        if SeedNodes::count(slice::from_ref(seed), node_at).missing == 0 {
            return None;
        }
        if seed.addresses.is_empty() {
            return seed.describe_failure();
        }

        let describe = |address: &SocketAddr| match view.occupants.get(address) {
            Some(Occupant::None) => format!("no node of this cluster listens at {address}"),
            Some(Occupant::Forwarded(_)) => {
                format!("{address} is a proxy, and no node announces it")
            }
            _ => format!("no answer from {address}"),
        };
        let silent = seed
            .addresses
            .iter()
            .filter(|address| node_at(**address).is_none());
        let reasons: Vec<String> = silent.map(describe).collect();
        Some(format!(
            "unreachable seed {}: {}",
            seed.name,
            reasons.join(", ")
        ))
    }
}
