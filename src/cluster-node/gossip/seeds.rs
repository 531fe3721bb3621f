//! Seeds: configured names, which are resolved repeatedly into addresses of possible nodes.
//!
//! A seed is an address or a host name, with or without a port. The C library resolves the names:
//! every few seconds until the node belongs to a cluster, and every minute after that. Addresses
//! are never stored on disk. A name that fails keeps its last addresses, and the next attempt
//! follows after a growing pause. Each name has its own task, so a slow lookup delays no other one.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::thread;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::limits::{SEED_ADDRESSES_MAX, SEEDS_BACKOFF, SEEDS_JOINED, SEEDS_JOINING, SEEDS_MAX};
use larder_cluster_rules::bootstrap::seeds::ResolvedSeed;

/// The seeds with their current addresses, in the order of the configuration.
pub type Seeds = watch::Receiver<Vec<ResolvedSeed>>;

/// An entry of `cluster-seeds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    Address(SocketAddr),
    Name(String, u16),
}

/// Reason that a configured seed is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    #[error("seed '{seed}': invalid port '{port}'")]
    InvalidPort { seed: String, port: String },
    #[error("seed '{seed}' is neither an address nor a name")]
    InvalidName { seed: String },
}

impl Seed {
    /// Parses a host name or an address, with or without a port. An IPv6 address with a port needs
    /// brackets.
    pub fn parse(text: &str, default_port: u16) -> Result<Self, SeedError> {
        let text = text.trim_ascii();
        if let Ok(addr) = text.parse::<SocketAddr>() {
            return Ok(Self::Address(addr));
        }
        if let Ok(ip) = text
            .trim_start_matches('[')
            .trim_end_matches(']')
            .parse::<IpAddr>()
        {
            return Ok(Self::Address(SocketAddr::new(ip, default_port)));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => {
                let invalid = |_| SeedError::InvalidPort {
                    seed: text.to_owned(),
                    port: port.to_owned(),
                };
                (host, port.parse().map_err(invalid)?)
            }
            None => (text, default_port),
        };
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if host.is_empty() || host.len() > 253 || !host.bytes().all(is_name) {
            return Err(SeedError::InvalidName {
                seed: text.to_owned(),
            });
        }
        Ok(Self::Name(host.to_owned(), port))
    }
}

/// Starts to resolve `seeds` in tasks, which end with the last receiver. `joined` says whether the
/// node belongs to a cluster.
pub(crate) fn resolve_repeatedly(seeds: Vec<Seed>, joined: &watch::Receiver<bool>) -> Seeds {
    let (sender, resolved) = watch::channel(Vec::new());
    for (index, seed) in seeds.into_iter().take(SEEDS_MAX).enumerate() {
        match seed {
            Seed::Address(address) => sender.send_modify(|all| all.push(address.into())),
            Seed::Name(host, port) => {
                let unresolved = ResolvedSeed {
                    name: format!("{host}:{port}"),
                    ..ResolvedSeed::default()
                };
                sender.send_modify(|all| all.push(unresolved));
                tokio::spawn(follow_name(sender.clone(), index, joined.clone()));
            }
        }
    }
    resolved
}

/// The addresses of all seeds, sorted and without duplicates.
pub(crate) fn addresses(seeds: &Seeds) -> BTreeSet<SocketAddr> {
    let seeds = seeds.borrow();
    seeds
        .iter()
        .flat_map(|seed| &seed.addresses)
        .copied()
        .collect()
}

/// Keeps the addresses of the seed at `index` up to date.
async fn follow_name(
    seeds: watch::Sender<Vec<ResolvedSeed>>,
    index: usize,
    joined: watch::Receiver<bool>,
) {
    let mut seed = seeds.borrow()[index].clone();
    let mut backoff = *SEEDS_BACKOFF.start();
    while !seeds.is_closed() {
        let found = look_up(seed.name.clone()).await;
        let mut pause = if *joined.borrow() {
            SEEDS_JOINED
        } else {
            SEEDS_JOINING
        };

        match found {
            Ok(addresses) => {
                seed.addresses = addresses.into_iter().take(SEED_ADDRESSES_MAX).collect();
                backoff = *SEEDS_BACKOFF.start();
                if seed.failure.take().is_some() {
                    info!("the seed {} resolves now", seed.name);
                }
            }
            Err(error) => {
                pause = pause.min(backoff);
                backoff = (backoff * 2).min(*SEEDS_BACKOFF.end());
                if seed.failure.replace(error.to_string()).is_none() {
                    warn!(
                        "{}; trying again",
                        seed.describe_failure().unwrap_or_default()
                    );
                }
            }
        }

        seeds.send_modify(|all| all[index] = seed.clone());
        sleep(pause).await;
    }
}

/// The addresses of `host:port`. A lookup takes as long as the system's resolver allows, and cannot
/// be interrupted. So it has a thread of its own: a runtime would wait for its blocking threads
/// when the node stops.
pub(crate) async fn look_up(name: String) -> io::Result<BTreeSet<SocketAddr>> {
    let (report, found) = oneshot::channel();
    thread::Builder::new().spawn(move || drop(report.send(name.to_socket_addrs())))?;
    Ok(found.await.map_err(io::Error::other)??.collect())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::Seed;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap_or_else(|_| panic!("{text}"))
    }

    #[test]
    fn only_ascii_blanks_are_trimmed() {
        assert!(Seed::parse("\u{a0}larder", 1).is_err());
        assert_eq!(Seed::parse(" larder\t", 1), Seed::parse("larder", 1));
    }

    #[test]
    fn seeds_are_parsed() {
        for (text, seed) in [
            ("10.0.0.1", Some(Seed::Address(addr("10.0.0.1:7")))),
            ("10.0.0.1:99", Some(Seed::Address(addr("10.0.0.1:99")))),
            ("::1", Some(Seed::Address(addr("[::1]:7")))),
            ("[::1]", Some(Seed::Address(addr("[::1]:7")))),
            ("[::1]:99", Some(Seed::Address(addr("[::1]:99")))),
            (
                "larder-0.larder",
                Some(Seed::Name("larder-0.larder".to_owned(), 7)),
            ),
            ("larder:99", Some(Seed::Name("larder".to_owned(), 99))),
            ("shop_cache", Some(Seed::Name("shop_cache".to_owned(), 7))),
            ("larder:port", None),
            ("a b", None),
            ("", None),
        ] {
            assert_eq!(Seed::parse(text, 7).ok(), seed, "{text}");
        }
    }
}
