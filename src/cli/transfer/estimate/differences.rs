//! The commands and settings in use at a source that would not work with Larder.

use std::collections::{BTreeMap, BTreeSet};

use super::settings::SourceSetting;
use larder_base::text::{counted, printable};
use larder_client::connection::ServerConnection;
use larder_client::endpoint::ServerTarget;
use larder_command::families;
use larder_config::redis::parameters::{Effect, effect};

/// The paragraph on a cluster's databases. No source can tell whether its clients need database 1.
pub(super) const DATABASES: &str = "In the URL of a cluster, caches use /0, queues use /1. Database 0 is spread over the nodes,\n\
    so it refuses the scripts and blocking commands with several keys that job queues need.\n";

/// The paragraph on the commands that the servers have run since their start.
///
/// # Errors
/// A server refuses to tell.
pub(super) fn commands(servers: &[ServerTarget]) -> anyhow::Result<String> {
    let mut lacking: BTreeMap<String, u64> = BTreeMap::new();
    for server in servers {
        for (field, line) in
            ServerConnection::open(server)?.call_fields(&["INFO", "commandstats"])?
        {
            let Some(name) = field.strip_prefix("cmdstat_") else {
                continue;
            };
            let calls = line
                .split(',')
                .find_map(|part| part.strip_prefix("calls=")?.parse().ok())
                .unwrap_or(0);
            if calls > 0 && families::table().find_full(name.as_bytes()).is_none() {
                let sum = lacking
                    .entry(printable(name.to_uppercase().replace('|', " ").as_bytes()))
                    .or_default();
                *sum = sum.saturating_add(calls);
            }
        }
    }
    if lacking.is_empty() {
        return Ok(
            "Larder has all commands that the source has run. Their options are not checked.\n"
                .to_owned(),
        );
    }
    let mut text = "Larder lacks these commands, which the source has run:\n".to_owned();
    for (name, calls) in lacking {
        text += &format!("  {name}: {}\n", counted(calls, "call"));
    }
    Ok(text)
}

/// The paragraph on the settings of the servers. It has no values, because some are passwords.
pub(super) fn settings(settings: &[SourceSetting]) -> String {
    let mut lines = BTreeSet::new();
    for SourceSetting { name, value } in settings {
        if let Some(difference) = difference(name, value) {
            lines.insert(format!("  {} {difference}\n", printable(name.as_bytes())));
        }
    }
    if lines.is_empty() {
        return "Larder accepts the settings of the source.\n".to_owned();
    }
    format!(
        "These settings of the source would not work in the same way:\n{}",
        String::from_iter(lines)
    )
}

fn difference(name: &str, value: &str) -> Option<String> {
    // At a start, the effect of this one depends on the other settings for the disk.
    if name == "appendonly" && value == "yes" {
        return Some(
            "is replaced by snapshots: a crash of a single server undoes the changes since the last one"
                .to_owned(),
        );
    }
    if name == "maxmemory-policy" && value == "noeviction" {
        return Some(
            "must be set if no key may be evicted, because Larder evicts by default".to_owned(),
        );
    }
    match effect(name, value) {
        Effect::Refused(why) => Some(format!("is refused: {why}")),
        Effect::Ignored(why) => Some(format!("is ignored: {why}")),
        Effect::Replaced { caveat, .. } => caveat.map(|caveat| format!("differs: {caveat}")),
        Effect::Unchanged | Effect::None => None,
    }
}
