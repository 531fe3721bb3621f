//! Host names, by `/etc/hosts` and `/etc/resolv.conf`. A static binary cannot use the resolver of
//! the C library.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::pin::Pin;

use anyhow::anyhow;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::LookupIpStrategy;
use hickory_resolver::proto::rr::RData;
use tokio::runtime::Builder;
use tokio::time::timeout;

use larder_base::limits::SEEDS_RESOLVE;

/// A running look-up, which ends with the records or with the reason that there are none. The box
/// keeps the resolver's code in this crate: the body of an `async fn` is compiled in the crate that
/// awaits it.
pub type Lookup<'a, T> = Pin<Box<dyn Future<Output = anyhow::Result<Vec<T>>> + Send + 'a>>;

/// Creates a resolver for one lookup, so that changes of those files apply and no answer comes from
/// a cache.
fn new_resolver() -> anyhow::Result<TokioResolver> {
    let mut builder = TokioResolver::builder_tokio().map_err(without_causes)?;
    let options = builder.options_mut();
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    options.cache_size = 0;
    builder.build().map_err(without_causes)
}

/// The addresses of a name. The look-up has no time limit of its own.
pub fn resolve_host(name: &str) -> Lookup<'_, IpAddr> {
    Box::pin(async move {
        let found = new_resolver()?
            .lookup_ip(name)
            .await
            .map_err(without_causes)?;
        Ok(found.iter().collect())
    })
}

/// The hosts and ports in the SRV records of a name. The look-up has no time limit of its own.
pub fn resolve_service(name: &str) -> Lookup<'_, (String, u16)> {
    Box::pin(async move {
        let found = new_resolver()?
            .srv_lookup(name)
            .await
            .map_err(without_causes)?;
        let mut targets = Vec::new();
        for record in found.answers() {
            if let RData::SRV(service) = &record.data {
                targets.push((service.target.to_utf8(), service.port));
            }
        }
        Ok(targets)
    })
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
    let runtime = Builder::new_current_thread()
        .enable_io()
        .enable_time()
        .build()?;
    runtime.block_on(async {
        let found = timeout(SEEDS_RESOLVE, resolve_host(host)).await;
        found.map_err(|_| anyhow!("no answer from the name servers"))?
    })
}

/// The resolver's messages include their causes, which a printed chain would repeat.
fn without_causes(error: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("{error}")
}
