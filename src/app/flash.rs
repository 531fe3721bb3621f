//! Opens the flash tier, and applies the changes of its budget.

use std::sync::Arc;

use anyhow::Context;

use larder_base::file::create_directory;
use larder_base::text::human_memory;
use larder_config::Config;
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
    };
    hub.keyspace.open_flash(options, config.debug_spill_all)?;
    let keyspace = Arc::clone(&hub.keyspace);
    hub.config.on_change(Box::new(move |_: &Config, after: &Config| {
        keyspace.set_flash_daily_bytes(after.flash_daily_bytes());
        Ok(())
    }));
    tracing::info!("cold values go to {} ({})", path.display(), human_memory(config.flash_size));
    Ok(())
}
