//! Counts the nodes that the seeds stand for.
//!
//! A seed is the node that answers at its address, so a node with several addresses counts once. An
//! address without an answer may be a node that has not started or is cut off, so it counts as a
//! missing one.
//!
//! The IPv4 and the IPv6 addresses of a name are usually the same machines, and nodes often listen
//! in only one family. So no node is missing if the family with more nodes is complete. A majority
//! must also outnumber the addresses of the other family, because it has fewer than all expected
//! nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::id::NodeId;

/// An entry of `cluster-seeds`, with the result of its lookups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedSeed {
    /// The host and the port, as in `cache-1:16379`.
    pub name: String,
    /// The addresses of the last successful lookup, without duplicates; empty before the first one.
    pub addresses: Vec<SocketAddr>,
    /// The reason why the last lookup has failed.
    pub failure: Option<String>,
}

impl ResolvedSeed {
    /// Says for operators why the last lookup has given no address; `None` if it has given one.
    pub fn describe_failure(&self) -> Option<String> {
        let why = match &self.failure {
            Some(why) => why,
            None if self.addresses.is_empty() => "the name server has not answered yet",
            None => return None,
        };
        Some(format!("cannot resolve the seed {}: {why}", self.name))
    }
}

impl From<SocketAddr> for ResolvedSeed {
    fn from(address: SocketAddr) -> Self {
        Self {
            name: address.to_string(),
            addresses: vec![address],
            failure: None,
        }
    }
}

/// The nodes that seeds stand for.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SeedNodes {
    /// The nodes that were found at the addresses.
    pub found: BTreeSet<NodeId>,
    /// The number of further nodes that there may be. A name that has never resolved counts as one.
    pub missing: usize,
    /// The same if each address without an answer is another node.
    pub missing_at_most: usize,
}

impl SeedNodes {
    /// Counts the nodes of `seeds`. `node_at` gives the node at an address, if it is known.
    pub fn count(seeds: &[ResolvedSeed], node_at: impl Fn(SocketAddr) -> Option<NodeId>) -> Self {
        let mut all = Self::default();
        for seed in seeds {
            let mut ipv4 = Self::default();
            let mut ipv6 = Self::default();
            for &address in &seed.addresses {
                let family = if address.is_ipv4() {
                    &mut ipv4
                } else {
                    &mut ipv6
                };
                match node_at(address) {
                    Some(node) => _ = family.found.insert(node),
                    None => family.missing += 1,
                }
            }

            let expected = ipv4.total().max(ipv6.total()).max(1);
            let found = &ipv4.found | &ipv6.found;
            all.missing += expected.saturating_sub(found.len());
            all.missing_at_most +=
                ipv4.missing + ipv6.missing + usize::from(seed.addresses.is_empty());
            all.found.extend(found);
        }
        all
    }

    /// Whether so many of the found nodes are certainly a majority of the seeds.
    pub fn is_majority(&self, nodes: usize) -> bool {
        2 * nodes > self.found.len() + self.missing_at_most
    }

    /// The number of all seeds, found or missing.
    pub fn total(&self) -> usize {
        self.found.len() + self.missing
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{ResolvedSeed, SeedNodes};
    use crate::id::NodeId;

    /// The numbers of found and of missing nodes. A name is a list of addresses, in which `=N`
    /// follows each address at which node N answers.
    fn count(names: &[&str]) -> (usize, usize) {
        let mut seeds = Vec::new();
        let mut answers = Vec::new();
        for name in names {
            let mut seed = ResolvedSeed::default();
            for word in name.split_whitespace() {
                let (ip, node) = word.split_once('=').unwrap_or((word, ""));
                let address = SocketAddr::new(ip.parse().expect("an address"), 1);
                seed.addresses.push(address);
                answers.extend(node.parse().map(|node: u8| (address, NodeId([node; 20]))));
            }
            seeds.push(seed);
        }

        let node_at = |address| answers.iter().find(|(at, _)| *at == address);
        let nodes = SeedNodes::count(&seeds, |address| Some(node_at(address)?.1));
        (nodes.found.len(), nodes.missing)
    }

    #[test]
    fn a_node_counts_once_however_many_addresses_it_has() {
        assert_eq!(count(&["10.0.0.1=1 10.1.0.1=1 fd00::1=1"]), (1, 0));
        assert_eq!(count(&["10.0.0.1=1", "127.0.1.1=1", "10.0.0.2=2"]), (2, 0));
    }

    #[test]
    fn a_node_need_not_listen_in_both_families() {
        assert_eq!(count(&["127.0.0.1=1 ::1"]), (1, 0));
        assert_eq!(count(&["10.0.0.1=1 10.0.0.2 fd00::1 fd00::2=2"]), (2, 0));
    }

    #[test]
    fn an_address_without_an_answer_may_be_another_node() {
        assert_eq!(count(&["10.0.0.1=1 10.0.0.2 fd00::1=1 fd00::2"]), (1, 1));
        assert_eq!(count(&["10.0.0.1=1 fd00::1=1 fd00::2 fd00::3"]), (1, 2));
        assert_eq!(count(&["10.0.0.1=1", "fd00::2", ""]), (1, 2));
    }
}
