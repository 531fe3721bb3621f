//! The page `/metrics`, in Prometheus's text format. Each request reads all metrics again; no
//! command pays for them.
//!
//! - `catalog`: one row for each metric, with its reader; add a metric there
//! - `scrape`: the numbers that several readers share
//! - `series`: the results of readers
//! - `evictions`: the evicted keys by policy
//! - `recorder`: gives the series to the library that renders the page

pub(crate) mod catalog;
mod evictions;
mod recorder;
mod scrape;
mod series;

use std::sync::Arc;

use crate::exporter::catalog::METRICS;
use crate::exporter::evictions::EvictionsByPolicy;
use crate::exporter::scrape::Scrape;
use larder_base::lock::Mutex;
use larder_config::Config;
use larder_hub::Hub;

/// Renders the metrics of one server.
pub struct Exporter {
    hub: Arc<Hub>,
    evictions: Arc<Mutex<EvictionsByPolicy>>,
}

impl Exporter {
    /// An exporter that follows the changes of `maxmemory-policy` from now on.
    pub fn new(hub: &Arc<Hub>) -> Self {
        let evictions = Arc::new(Mutex::new(EvictionsByPolicy::default()));
        let keyspace = Arc::clone(&hub.keyspace);
        let for_changes = Arc::clone(&evictions);
        hub.config
            .on_change(Box::new(move |before: &Config, after: &Config| {
                if before.maxmemory_policy != after.maxmemory_policy {
                    for_changes
                        .lock()
                        .attribute(keyspace.removals().evicted, before.maxmemory_policy);
                }
                Ok(())
            }));
        Self {
            hub: Arc::clone(hub),
            evictions,
        }
    }

    /// The present page. It waits for the lock of each shard.
    pub fn render(&self) -> String {
        let scrape = Scrape::new(&self.hub, &self.evictions);
        recorder::render(
            METRICS
                .iter()
                .filter_map(|metric| Some((metric, metric.read(&scrape)?))),
        )
    }
}
