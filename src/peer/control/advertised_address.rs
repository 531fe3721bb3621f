//! Detection of the node's advertised address where none is configured: at startup, and again when
//! it changes. A container, for instance, gets a new address when it is reconnected to its network.
//!
//! The address is the local end of the route to other nodes: to the seeds at startup, and to the
//! members after that. DNS answers are not used, because they may name this machine's address in
//! another network. An isolated node keeps its address, whatever other routes it has. Only a node
//! whose lease is renewed is known to reach others.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::gossip::seeds::{self, Resolver, Seed};
use crate::node::Node;
use crate::tick;
use crate::transport::net::Net;
use larder_base::clock::BootTime;
use larder_base::limits::{
    ADVERTISED_ADDRESS_CHECK, ADVERTISED_ADDRESS_PEERS_MAX, ADVERTISED_ADDRESS_START, SEEDS_BACKOFF,
};

/// Reserved for documentation (RFC 5737), so no host has it. Its route is the default route.
const PROBE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// Returns the local address of the route to the first seed that resolves, or else that of the
/// default route.
pub async fn detect(net: &dyn Net, resolver: &dyn Resolver, seeds: &[Seed]) -> Option<IpAddr> {
    let towards_seeds = async {
        loop {
            for seed in seeds {
                let found = seeds::resolve(resolver, seed).await.unwrap_or_default();
                if let Some(ip) = found.into_iter().find_map(|to| net.local_ip_for(to)) {
                    return ip;
                }
            }
            sleep(*SEEDS_BACKOFF.start()).await;
        }
    };
    let limit = if seeds.is_empty() {
        Duration::ZERO
    } else {
        ADVERTISED_ADDRESS_START
    };
    timeout(limit, towards_seeds)
        .await
        .ok()
        .or_else(|| net.local_ip_for(PROBE_ADDRESS))
}

/// Changes the advertised address when the local one has changed and other nodes are reachable from
/// it.
pub(crate) async fn track_changes(node: Arc<Node>, net: Arc<dyn Net>) {
    // A candidate, and the end of the lease when it was found.
    let mut found: Option<(IpAddr, BootTime)> = None;
    loop {
        let before = node.local().peer_address().ip();
        let lease_end = node.hub().cluster.router.lease_until();
        // The members come from the slot table, not from gossip. If another node has taken this
        // node's old address, replies to gossip go there, and gossip sees no node until the address
        // is changed.
        let table = node.ownership().table();
        let others = table
            .members
            .iter()
            .filter(|member| member.id != node.id())
            .map(|member| member.peer_address);
        found = match (changed_address(&*net, before, others), found) {
            (Some(ip), Some((known, since))) if ip == known => {
                if lease_end > since {
                    tracing::warn!("advertised address changed from {before} to {ip}");
                    node.change_address(ip);
                }
                found
            }
            (Some(ip), _) => Some((ip, lease_end)),
            (None, _) => None,
        };
        tick::within(ADVERTISED_ADDRESS_CHECK).await;
    }
}

/// Returns the local address of the route to most other nodes, if it differs from `before`.
fn changed_address(
    net: &dyn Net,
    before: IpAddr,
    others: impl Iterator<Item = SocketAddr>,
) -> Option<IpAddr> {
    let alike = others.filter(|other| other.is_ipv4() == before.is_ipv4());
    let mut sources: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for ip in alike
        .take(ADVERTISED_ADDRESS_PEERS_MAX)
        .filter_map(|other| net.local_ip_for(other))
    {
        *sources.entry(ip).or_default() += 1;
    }
    let (most, _) = sources
        .into_iter()
        .max_by_key(|&(ip, count)| (count, ip == before))?;
    (most != before).then_some(most)
}

#[cfg(test)]
mod tests {
    use super::{PROBE_ADDRESS, changed_address, detect};
    use crate::gossip::seeds::{ResolveError, Resolver, Seed};
    use crate::transport::net::{AsyncSocket, BoxFuture, Net, PeerListener};
    use std::io;
    use std::net::{IpAddr, SocketAddr};

    /// Local addresses by the first three bytes of a destination.
    struct Routes(Vec<([u8; 3], IpAddr)>);

    impl Net for Routes {
        fn connect(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn AsyncSocket>>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn PeerListener>>> {
            Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
        }

        fn local_ip_for(&self, to: SocketAddr) -> Option<IpAddr> {
            let IpAddr::V4(to) = to.ip() else { return None };
            self.0
                .iter()
                .find(|(net, _)| to.octets().starts_with(net))
                .map(|(_, source)| *source)
        }
    }

    /// Resolves a single name.
    struct One;

    impl Resolver for One {
        fn resolve_host<'a>(
            &'a self,
            name: &'a str,
        ) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
            let found = if name == "larder" {
                Ok(vec![ip("10.0.1.7")])
            } else {
                Err(ResolveError::NoAddress)
            };
            Box::pin(async move { found })
        }

        fn resolve_service<'a>(
            &'a self,
            _: &'a str,
        ) -> BoxFuture<'a, Result<Vec<(String, u16)>, ResolveError>> {
            Box::pin(async { Err(ResolveError::NoAddress) })
        }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap_or_else(|_| panic!("{text}"))
    }

    fn routes() -> Routes {
        Routes(vec![
            ([10, 0, 1], ip("10.0.1.2")),
            ([10, 0, 2], ip("10.0.2.2")),
            ([192, 0, 2], ip("10.0.3.2")),
        ])
    }

    #[tokio::test(start_paused = true)]
    async fn the_route_to_a_seed_gives_the_address() {
        let found = async |names: &[&str]| {
            let seeds: Vec<Seed> = names
                .iter()
                .filter_map(|name| Seed::parse(name, 1).ok())
                .collect();
            detect(&routes(), &One, &seeds).await
        };
        assert_eq!(found(&["unknown", "larder"]).await, Some(ip("10.0.1.2")));
        assert_eq!(found(&["10.0.2.9:1"]).await, Some(ip("10.0.2.2")));
        assert_eq!(
            found(&["unknown"]).await,
            Some(ip("10.0.3.2")),
            "the default route"
        );
        assert_eq!(found(&[]).await, Some(ip("10.0.3.2")));
        assert_eq!(detect(&Routes(Vec::new()), &One, &[]).await, None);
        assert!(PROBE_ADDRESS.ip().is_ipv4());
    }

    #[test]
    fn the_route_to_most_members_gives_the_new_address() {
        let others = |texts: &[&str]| {
            texts
                .iter()
                .map(|text| SocketAddr::new(ip(text), 1))
                .collect::<Vec<_>>()
        };
        let new_address = |before: &str, to: &[&str]| {
            changed_address(&routes(), ip(before), others(to).into_iter())
        };
        assert_eq!(new_address("10.0.1.2", &["10.0.2.9", "10.0.1.9"]), None);
        assert_eq!(
            new_address("10.0.1.2", &["10.0.2.9", "10.0.2.8", "10.0.1.9"]),
            Some(ip("10.0.2.2"))
        );
        assert_eq!(new_address("10.0.9.9", &["10.0.1.9"]), Some(ip("10.0.1.2")));
        assert_eq!(
            new_address("10.0.9.9", &["10.0.8.8", "::1"]),
            None,
            "no route"
        );
        assert_eq!(new_address("10.0.9.9", &[]), None);
    }
}
