//! Seeds: configured names, which are resolved repeatedly into addresses of possible nodes.
//!
//! A seed is an address or a host name (A and AAAA records, `/etc/hosts`), with or without a port,
//! or an SRV name that starts with `_`. Names are resolved every few seconds until the node belongs
//! to a cluster, and every minute after that. Addresses are never stored on disk. A name that fails
//! keeps its last addresses, and the next attempt follows after a growing pause. [`SeedStatus`] has
//! the reason, and the log has it once a minute. An address is only a place to look for nodes.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::transport::net::BoxFuture;
use larder_base::clock::{Clock, MonoTime};
use larder_base::limits::{
    PEER_LOG_PERIOD, SEED_ADDRESSES_MAX, SEEDS_BACKOFF, SEEDS_JOINED, SEEDS_JOINING, SEEDS_MAX,
    SEEDS_RESOLVE,
};
use larder_client::dns;

/// An entry of `cluster-seeds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    Address(SocketAddr),
    Name(String, u16),
    /// An SRV name, whose records have the ports.
    Service(String),
}

/// Reason that a configured seed is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    #[error("seed '{seed}': invalid port '{port}'")]
    InvalidPort { seed: String, port: String },
    #[error("seed '{seed}' is neither an address nor a name")]
    InvalidName { seed: String },
}

/// Reason that a name has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    #[error("the lookup timed out")]
    Timeout,
    /// The lookup succeeded, but found no address.
    #[error("the name has no address")]
    NoAddress,
    /// The lookup failed, for this reason.
    #[error("{0}")]
    Failed(String),
}

impl ResolveError {
    fn failed(error: impl fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Seed {
    /// Parses `host`, `host:port`, `_service._tcp.name`, or an address with or without a port. An
    /// IPv6 address with a port needs brackets.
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
        if host.starts_with('_') {
            return Ok(Self::Service(host.to_owned()));
        }
        Ok(Self::Name(host.to_owned(), port))
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(addr) => addr.fmt(f),
            Self::Name(name, port) => write!(f, "{name}:{port}"),
            Self::Service(name) => f.write_str(name),
        }
    }
}

/// Resolves names to addresses.
pub trait Resolver: Send + Sync + 'static {
    /// Returns the addresses of a host, or the reason that there are none.
    fn resolve_host<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>>;

    /// Returns the hosts and ports of a service.
    fn resolve_service<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<(String, u16)>, ResolveError>>;
}

/// Resolver of the operating system: `/etc/hosts` and the servers in `/etc/resolv.conf`.
pub struct SystemResolver;

impl Resolver for SystemResolver {
    fn resolve_host<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
        Box::pin(async move {
            let mut found = dns::resolve_host(name)
                .await
                .map_err(ResolveError::failed)?;
            found.truncate(SEED_ADDRESSES_MAX);
            Ok(found)
        })
    }

    fn resolve_service<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Vec<(String, u16)>, ResolveError>> {
        Box::pin(async move {
            let mut found = dns::resolve_service(name)
                .await
                .map_err(ResolveError::failed)?;
            found.truncate(SEEDS_MAX);
            Ok(found)
        })
    }
}

/// Status of the name resolution.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedStatus {
    /// Whether each name was tried at least once.
    pub tried: bool,
    pub addresses: usize,
    /// Names that have never resolved. Updated after the addresses: a reader that checks this
    /// number first and then the addresses misses none.
    pub unresolved_names: usize,
    /// Names that failed in the last attempt, with the reason.
    pub errors: Vec<String>,
}

/// Addresses of the seeds, which a task keeps up to date.
pub struct Seeds {
    addresses: watch::Receiver<Vec<SocketAddr>>,
    status: watch::Receiver<SeedStatus>,
}

impl Seeds {
    /// Starts to resolve `seeds` in a task, which ends with the last receiver of the addresses.
    /// `joined` says whether the node belongs to a cluster.
    pub fn start(
        seeds: Vec<Seed>,
        resolver: Arc<dyn Resolver>,
        joined: watch::Receiver<bool>,
        clock: Clock,
    ) -> Self {
        let names = seeds.into_iter().take(SEEDS_MAX).map(|seed| match seed {
            Seed::Address(addr) => ResolvedSeed {
                seed,
                addresses: vec![addr],
            },
            _ => ResolvedSeed {
                seed,
                addresses: Vec::new(),
            },
        });
        let names: Vec<ResolvedSeed> = names.collect();
        let (address_sender, addresses) = watch::channel(known_addresses(&names));
        let beginning = SeedStatus {
            unresolved_names: count_unresolved(&names),
            ..SeedStatus::default()
        };
        let (status_sender, status) = watch::channel(beginning);
        let rounds = ResolveLoop {
            seeds: names,
            resolver,
            addresses: address_sender,
            status: status_sender,
            clock,
            logged_at: None,
        };
        tokio::spawn(rounds.run(joined));
        Self { addresses, status }
    }

    /// Follows the addresses, sorted and without duplicates.
    pub fn addresses(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.addresses.clone()
    }

    /// Follows the status of the name resolution.
    pub fn status(&self) -> watch::Receiver<SeedStatus> {
        self.status.clone()
    }
}

struct ResolvedSeed {
    seed: Seed,
    /// Addresses of the last successful lookup.
    addresses: Vec<SocketAddr>,
}

struct ResolveLoop {
    seeds: Vec<ResolvedSeed>,
    resolver: Arc<dyn Resolver>,
    addresses: watch::Sender<Vec<SocketAddr>>,
    status: watch::Sender<SeedStatus>,
    clock: Clock,
    logged_at: Option<MonoTime>,
}

/// All current addresses, sorted and without duplicates.
fn known_addresses(names: &[ResolvedSeed]) -> Vec<SocketAddr> {
    let all: BTreeSet<SocketAddr> = names
        .iter()
        .flat_map(|name| name.addresses.iter().copied())
        .collect();
    all.into_iter().take(SEED_ADDRESSES_MAX).collect()
}

/// Number of names that have never resolved.
fn count_unresolved(names: &[ResolvedSeed]) -> usize {
    names
        .iter()
        .filter(|name| name.addresses.is_empty())
        .count()
}

impl ResolveLoop {
    async fn run(mut self, mut joined: watch::Receiver<bool>) {
        let mut backoff = *SEEDS_BACKOFF.start();
        loop {
            let errors = self.resolve_all().await;
            let has_joined = *joined.borrow_and_update();
            let period = if has_joined {
                SEEDS_JOINED
            } else {
                SEEDS_JOINING
            };
            let pause = if errors.is_empty() {
                period
            } else {
                backoff.min(period)
            };
            backoff = match errors.is_empty() {
                true => *SEEDS_BACKOFF.start(),
                false => (backoff * 2).min(*SEEDS_BACKOFF.end()),
            };
            self.publish(errors);
            // A node that lost its cluster resolves the names at once.
            let left = async {
                if joined.wait_for(|has_joined| !has_joined).await.is_err() || !has_joined {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                _ = timeout(pause, left) => {}
                () = self.addresses.closed() => return,
            }
        }
    }

    /// Resolves each name. A name that fails keeps its addresses.
    async fn resolve_all(&mut self) -> Vec<String> {
        let mut errors = Vec::new();
        for name in &mut self.seeds {
            let resolving = resolve(&*self.resolver, &name.seed);
            match timeout(SEEDS_RESOLVE, resolving)
                .await
                .unwrap_or(Err(ResolveError::Timeout))
            {
                Ok(found) => name.addresses = found,
                Err(error) => errors.push(format!("{}: {error}", name.seed)),
            }
        }
        errors
    }

    fn publish(&mut self, errors: Vec<String>) {
        let all = known_addresses(&self.seeds);
        let now = self.clock.mono_time();
        let is_due = self
            .logged_at
            .is_none_or(|last| now.since(last) >= PEER_LOG_PERIOD);
        if !errors.is_empty() && is_due {
            self.logged_at = Some(now);
            warn!("cannot resolve seeds: {}", errors.join("; "));
        } else if errors.is_empty() && self.logged_at.take().is_some() {
            info!("all seeds resolve now");
        }
        let addresses = all.len();
        let unresolved = count_unresolved(&self.seeds);
        self.addresses.send_if_modified(|shown| {
            let is_new = *shown != all;
            *shown = all;
            is_new
        });
        self.status.send_replace(SeedStatus {
            tried: true,
            addresses,
            unresolved_names: unresolved,
            errors,
        });
    }
}

/// Returns the current addresses of a seed.
///
/// # Errors
/// The reason that there is no address.
pub async fn resolve(
    resolver: &dyn Resolver,
    seed: &Seed,
) -> Result<Vec<SocketAddr>, ResolveError> {
    let hosts = match seed {
        Seed::Address(addr) => return Ok(vec![*addr]),
        Seed::Name(name, port) => vec![(name.clone(), *port)],
        Seed::Service(name) => resolver.resolve_service(name).await?,
    };
    let mut found = Vec::new();
    let mut failed = None;
    for (host, port) in hosts.iter().take(SEEDS_MAX) {
        match resolver.resolve_host(host).await {
            Ok(ips) => found.extend(ips.into_iter().map(|ip| SocketAddr::new(ip, *port))),
            Err(error) => failed = Some(error),
        }
    }
    // Some targets of a service may be gone.
    match failed {
        Some(error) if found.is_empty() => Err(error),
        _ if found.is_empty() => Err(ResolveError::NoAddress),
        _ => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::{ResolveError, Resolver, Seed, Seeds};
    use crate::transport::net::BoxFuture;
    use larder_base::clock::Clock;
    use larder_base::lock::Mutex;
    use std::collections::HashMap;
    use std::net::{IpAddr, SocketAddr};
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::sync::watch;

    #[derive(Default)]
    struct Names {
        hosts: Mutex<HashMap<String, Vec<IpAddr>>>,
    }

    impl Resolver for Names {
        fn resolve_host<'a>(
            &'a self,
            name: &'a str,
        ) -> BoxFuture<'a, Result<Vec<IpAddr>, ResolveError>> {
            let found = self
                .hosts
                .lock()
                .get(name)
                .cloned()
                .ok_or(ResolveError::Failed("no such name".to_owned()));
            Box::pin(async move { found })
        }

        fn resolve_service<'a>(
            &'a self,
            _name: &'a str,
        ) -> BoxFuture<'a, Result<Vec<(String, u16)>, ResolveError>> {
            Box::pin(async { Ok(vec![("a".to_owned(), 1), ("gone".to_owned(), 2)]) })
        }
    }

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
            (
                "_peer._tcp.larder",
                Some(Seed::Service("_peer._tcp.larder".to_owned())),
            ),
            ("larder:port", None),
            ("a b", None),
            ("", None),
        ] {
            assert_eq!(Seed::parse(text, 7).ok(), seed, "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn names_are_resolved_repeatedly() {
        let names = Arc::new(Names::default());
        names
            .hosts
            .lock()
            .insert("a".to_owned(), vec![[10, 0, 0, 1].into()]);
        let seeds = ["a", "b:5", "10.0.0.9:9", "_x._tcp.a"];
        let seeds = seeds
            .iter()
            .filter_map(|seed| Seed::parse(seed, 7).ok())
            .collect();
        let joined = watch::Sender::new(false);
        let seeds = Seeds::start(seeds, names.clone(), joined.subscribe(), Clock::system());
        let mut addresses = seeds.addresses();
        let status = seeds.status();
        assert_eq!(
            *addresses.borrow_and_update(),
            [addr("10.0.0.9:9")],
            "an address needs no resolver"
        );
        assert_eq!(
            status.borrow().unresolved_names,
            3,
            "the names are not resolved yet"
        );
        assert!(addresses.changed().await.is_ok());
        let first = ["10.0.0.1:1", "10.0.0.1:7", "10.0.0.9:9"].map(addr);
        assert_eq!(*addresses.borrow_and_update(), first);
        assert_eq!(status.borrow().errors, ["b:5: no such name"]);
        assert_eq!(status.borrow().unresolved_names, 1);

        names
            .hosts
            .lock()
            .insert("b".to_owned(), vec![[10, 0, 0, 2].into()]);
        names.hosts.lock().remove("a");
        assert!(
            tokio::time::timeout(Duration::from_secs(1), addresses.changed())
                .await
                .is_ok()
        );
        assert_eq!(
            addresses.borrow_and_update().len(),
            4,
            "a name that fails keeps its addresses"
        );
        assert_eq!(
            status.borrow().unresolved_names,
            0,
            "each name has resolved once"
        );
        names
            .hosts
            .lock()
            .insert("a".to_owned(), vec![[10, 0, 0, 3].into()]);
        assert!(
            tokio::time::timeout(Duration::from_secs(6), addresses.changed())
                .await
                .is_ok()
        );
        assert!(addresses.borrow_and_update().contains(&addr("10.0.0.3:7")));
        assert!(status.borrow().errors.is_empty());
        joined.send_replace(true);
        names
            .hosts
            .lock()
            .insert("a".to_owned(), vec![[10, 0, 0, 4].into()]);
        assert!(
            tokio::time::timeout(Duration::from_secs(66), addresses.changed())
                .await
                .is_ok()
        );
    }
}
