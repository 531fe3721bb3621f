//! The commands and settings in use at a source that would not work with Larder.

use std::collections::{BTreeMap, BTreeSet};

use super::settings::SourceSetting;
use larder_base::text::{counted, printable};
use larder_command::core::spec::Spec;
use larder_command::core::spec::handling::{GatewayRule, MultiRule};
use larder_command::families;
use larder_config::redis::parameters::{Effect, effect};
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// The choice between a cluster's databases.
pub(super) const DATABASES: &str = "In the URL of a cluster, /1 behaves like one Redis. Use it for queues, rate limiters, and when\n\
    in doubt. /0 spreads a plain cache over all nodes. To keep all URLs as they are, form the\n\
    cluster with cluster-spread-database 15, which spreads /15 instead.\n";

/// The paragraphs on the commands that the servers have run since their start: those that Larder
/// lacks, and those that may need a database that is not spread.
///
/// # Errors
/// A server refuses to tell.
pub(super) fn commands(servers: &[ServerTarget]) -> anyhow::Result<String> {
    let mut lacking = String::new();
    let mut confined = String::new();
    for (name, calls) in calls_by_command(servers)? {
        let title = printable(name.to_uppercase().replace('|', " ").as_bytes());
        let line = format!("  {title}: {}\n", counted(calls, "call"));
        match families::table().find_full(name.as_bytes()) {
            None => lacking += &line,
            Some(command) if is_confined_to_one_slot(command.spec) => confined += &line,
            Some(_) => {}
        }
    }

    let lacking = if lacking.is_empty() {
        "Larder has all commands that the source has run. Their options are not checked.\n".into()
    } else {
        format!("Larder lacks these commands, which the source has run:\n{lacking}")
    };
    let confined = if confined.is_empty() {
        "The source has run no script, transaction or other command that may need its keys on one node.\n"
            .into()
    } else {
        format!(
            "The source has run these commands, which may need their keys on one node. In a cluster's spread\n\
             database, they are refused or are not atomic if their keys are in several slots:\n{confined}"
        )
    };
    Ok(format!("{lacking}\n{confined}"))
}

/// The calls of each command that the servers have run, by its name in `INFO commandstats`.
fn calls_by_command(servers: &[ServerTarget]) -> anyhow::Result<BTreeMap<String, u64>> {
    let mut sums: BTreeMap<String, u64> = BTreeMap::new();
    for server in servers {
        let fields = ServerConnection::open(server)?.call_fields(&["INFO", "commandstats"])?;
        for (field, line) in fields {
            let calls = line
                .split(',')
                .find_map(|part| part.strip_prefix("calls=")?.parse().ok());
            if let Some(name) = field.strip_prefix("cmdstat_")
                && let Some(calls @ 1..) = calls
            {
                let sum = sums.entry(name.to_owned()).or_default();
                *sum = sum.saturating_add(calls);
            }
        }
    }
    Ok(sums)
}

/// Whether a request can have several keys, and works as in Redis only if they share a slot.
fn is_confined_to_one_slot(spec: &Spec) -> bool {
    let has_several_keys = spec.has_keys() && spec.single_key == 0;
    matches!(spec.multi, MultiRule::Exec | MultiRule::Watch)
        || has_several_keys && spec.gateway == GatewayRule::SlotOwner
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
