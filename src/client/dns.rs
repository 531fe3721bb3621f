//! Host names, by `/etc/hosts` and `/etc/resolv.conf`. A static binary cannot use the resolver of the C library.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::anyhow;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::LookupIpStrategy;
use tokio::runtime::Builder;
use tokio::time::timeout;

use larder_base::limits::SEEDS_RESOLVE_MS;

/// Creates a resolver for one lookup, so that changes of those files apply and no answer comes from a cache.
///
/// # Errors
/// The configuration cannot be read.
pub fn new_resolver() -> anyhow::Result<TokioResolver> {
    let mut builder = TokioResolver::builder_tokio().map_err(without_causes)?;
    let options = builder.options_mut();
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    options.cache_size = 0;
    builder.build().map_err(without_causes)
}

/// The addresses of a name or of a literal address. Call it outside any runtime.
///
/// # Errors
/// The reason that there is no address.
pub fn resolve_blocking(host: &str) -> anyhow::Result<Vec<IpAddr>> {
    if let Ok(ip) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![ip]);
    }
    // This name must work on a machine without `/etc/resolv.conf`, too.
    if host.eq_ignore_ascii_case("localhost") {
        return Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
    }
    let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
    runtime.block_on(async {
        let found = timeout(Duration::from_millis(SEEDS_RESOLVE_MS), new_resolver()?.lookup_ip(host)).await;
        let found = found.map_err(|_| anyhow!("no answer from the name servers"))?.map_err(without_causes)?;
        Ok(found.iter().collect())
    })
}

/// The resolver's messages include their causes, which a printed chain would repeat.
fn without_causes(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("{error}")
}
