//! Opens the flash tier, and applies the changes of its budget.

use std::sync::Arc;

use anyhow::Context;
use tracing::{info, warn};

use larder_base::file::create_directory;
use larder_base::text::human_memory;
use larder_config::Config;
use larder_config::choices::EvictionPolicy;
use larder_hub::Hub;
use larder_store::flash::Options;

/// Opens the tier, if the configuration has one. No client may be served yet.
///
/// # Errors
/// The file is in use, is not Larder's, or cannot be allocated.
pub(crate) fn open(hub: &Hub, config: &Config) -> anyhow::Result<()> {
    let Some(path) = config.flash_path() else { return Ok(()) };
    let dir = path.parent().unwrap_or(&path);
    create_directory(dir).with_context(|| format!("cannot create {} for the flash file", dir.display()))?;
    let options = Options {
        path: path.clone(),
        size_bytes: config.flash_size,
        daily_bytes: config.flash_daily_bytes(),
        memory_bytes: config.maxmemory.bytes(),
        clock: hub.clock.clone(),
        bypasses_buffers: config.debug_spill_all,
    };
    hub.keyspace.open_flash(options)?;
    let keyspace = Arc::clone(&hub.keyspace);
    hub.config.on_change(Box::new(move |_: &Config, after: &Config| {
        keyspace.set_flash_daily_bytes(after.flash_daily_bytes());
        Ok(())
    }));
    if config.maxmemory.bytes() == 0 {
        warn!("the flash tier stays idle, because memory has no limit; set maxmemory");
    } else if config.maxmemory_policy == EvictionPolicy::NoEviction {
        warn!(
            "the flash tier stays idle, because it takes only values that may be evicted; set maxmemory-policy to allkeys-lru"
        );
    } else {
        let ttl = if config.maxmemory_policy.is_volatile() { "a TTL of" } else { "no TTL or one of" };
        info!(
            "cold values go to {} ({}), if they are strings or compressed hashes of at least 512 bytes, with {ttl} more than a minute",
            path.display(),
            human_memory(config.flash_size)
        );
    }
    Ok(())
}
