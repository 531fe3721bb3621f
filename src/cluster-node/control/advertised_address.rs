//! Detection of the node's advertised address where none is configured: at startup, and again when
//! it changes. A container, for instance, gets a new address when it is reconnected to its network.
//!
//! The address is the local end of the route to other nodes: to the seeds at startup, and to the
//! members after that. DNS answers are not used, because they may name this machine's address in
//! another network. An isolated node keeps its address, whatever other routes it has. Only a node
//! whose lease is renewed is known to reach others. Loopback is the last choice, because a route
//! to it says nothing: many systems resolve their own name to a loopback address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use tokio::time::timeout;

use crate::gossip::seeds::{self, Seeds};
use crate::limits::{
    ADVERTISED_ADDRESS_CHECK, ADVERTISED_ADDRESS_PEERS_MAX, ADVERTISED_ADDRESS_START,
};
use crate::node::Node;
use crate::tick;
use crate::transport::net::Net;
use larder_base::clock::BootTime;
use larder_cluster_rules::bootstrap::seeds::ResolvedSeed;

/// Reserved for documentation (RFC 5737 and RFC 3849), so no host has them. Their routes are the
/// default routes.
const PROBE_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Returns the local address of the route to most seeds, or else that of the default route, or else
/// loopback. It is of the family of one of the `wildcards`, on which the node listens. They are in
/// the order of preference.
pub(crate) async fn detect(net: &dyn Net, wildcards: &[IpAddr], mut seeds: Seeds) -> IpAddr {
    let towards = |targets: &[SocketAddr]| {
        wildcards
            .iter()
            .find_map(|any| source_for(net, *any, targets.iter().copied()))
    };
    let towards_seeds = |seeds: &[ResolvedSeed]| {
        let addresses = seeds.iter().flat_map(|seed| &seed.addresses);
        towards(&addresses.copied().collect::<Vec<_>>())
    };

    // The names of nodes that start at the same time may appear in DNS a moment later.
    let is_enough = |seeds: &Vec<ResolvedSeed>| {
        let mut unresolved = seeds.iter().filter(|seed| seed.addresses.is_empty());
        let has_route = towards_seeds(seeds).is_some();
        unresolved.all(|seed| has_route && seed.failure.is_some())
    };
    drop(timeout(ADVERTISED_ADDRESS_START, seeds.wait_for(is_enough)).await);

    let loopback = match wildcards.first() {
        Some(IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    towards_seeds(&seeds.borrow())
        .or_else(|| towards(&PROBE_ADDRESSES.map(|ip| SocketAddr::new(ip, 9))))
        .unwrap_or(loopback)
}

/// Changes the advertised address when the local one has changed and other nodes are reachable from
/// it.
pub(crate) async fn track_changes(node: Arc<Node>, net: Arc<dyn Net>, seeds: Seeds) {
    // A candidate, and the end of the lease when it was found.
    let mut found: Option<(IpAddr, BootTime)> = None;
    loop {
        let before = node.local().peer_address().ip();
        let lease_end = node.hub().cluster.router.lease_until();
        // The members come from the slot table, not from gossip. If another node has taken this
        // node's old address, replies to gossip go there, and gossip sees no node until the address
        // is changed.
        let table = node.ownership().table();
        let mut others: Vec<SocketAddr> = table
            .members
            .iter()
            .filter(|member| member.id != node.id())
            .map(|member| member.peer_address)
            .collect();
        // The names of the seeds may have resolved only after the start.
        let is_discovering = !table.cluster.is_bootstrapped();
        if is_discovering {
            others.extend(seeds::addresses(&seeds));
        }

        let changed = source_for(&*net, before, others.into_iter()).filter(|ip| *ip != before);
        found = match (changed, found) {
            (Some(ip), Some((known, since))) if ip == known => {
                if is_discovering || lease_end > since {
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

/// Returns the local address of the route to most of the `targets` that are of the family of
/// `current`, which wins a tie. It is never a loopback address.
fn source_for(
    net: &dyn Net,
    current: IpAddr,
    targets: impl Iterator<Item = SocketAddr>,
) -> Option<IpAddr> {
    let alike = targets.filter(|target| target.is_ipv4() == current.is_ipv4());
    let mut sources: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for ip in alike
        .filter_map(|target| net.local_ip_for(target))
        .filter(|ip| is_usable_by_others(*ip))
        .take(ADVERTISED_ADDRESS_PEERS_MAX)
    {
        *sources.entry(ip).or_default() += 1;
    }
    let most = sources
        .into_iter()
        .max_by_key(|&(ip, count)| (count, ip == current));
    Some(most?.0)
}

/// Whether other machines can connect to a local address as it is.
pub fn is_usable_by_others(ip: IpAddr) -> bool {
    // A link-local address of IPv6 needs the name of an interface.
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !ip.is_loopback() && !ip.is_unspecified() && !is_link_local
}

#[cfg(test)]
mod tests {
    use super::{detect, source_for};
    use crate::transport::net::{AsyncSocket, BoxFuture, Net, PeerListener};
    use std::io;
    use std::net::{IpAddr, SocketAddr};
    use tokio::sync::watch;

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

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap_or_else(|_| panic!("{text}"))
    }

    fn routes() -> Routes {
        Routes(vec![
            ([10, 0, 1], ip("10.0.1.2")),
            ([10, 0, 2], ip("10.0.2.2")),
            ([192, 0, 2], ip("10.0.3.2")),
            ([127, 0, 1], ip("127.0.0.1")),
        ])
    }

    #[tokio::test(start_paused = true)]
    async fn the_route_to_a_seed_gives_the_address() {
        let found = async |routes: Routes, wildcard: &str, seeds: &[&str]| {
            let seeds = seeds.iter().map(|seed| SocketAddr::new(ip(seed), 1).into());
            let (_sender, seeds) = watch::channel(seeds.collect());
            detect(&routes, &[ip(wildcard)], seeds).await.to_string()
        };
        for (seeds, expected) in [
            (&["10.0.2.9"][..], "10.0.2.2"),
            (&["127.0.1.1", "10.0.1.7"], "10.0.1.2"),
            (&["10.0.2.2", "10.0.1.7", "10.0.1.8"], "10.0.1.2"),
            (&["127.0.1.1"], "10.0.3.2"),
            (&[], "10.0.3.2"),
        ] {
            assert_eq!(found(routes(), "0.0.0.0", seeds).await, expected);
        }
        assert_eq!(found(Routes(Vec::new()), "0.0.0.0", &[]).await, "127.0.0.1");
        assert_eq!(found(routes(), "::", &["10.0.2.9"]).await, "::1");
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
            source_for(&routes(), ip(before), others(to).into_iter())
                .filter(|new| *new != ip(before))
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
