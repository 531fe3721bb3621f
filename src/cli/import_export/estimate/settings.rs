//! The settings of a running source.

use anyhow::bail;
use redis_protocol::resp2::types::OwnedFrame;

use larder_config::{Config, param};
use larder_hub::thresholds::thresholds;
use larder_redis_client::connection::{ServerConnection, text_of};
use larder_redis_client::endpoint::ServerTarget;

/// The beginnings of the parameters that decide how a value is encoded.
const THRESHOLD_PREFIXES: [&str; 5] = [
    "hash-max-",
    "list-max-",
    "set-max-",
    "zset-max-",
    "stream-node-max-",
];

/// A parameter that one of the servers has set.
pub(super) struct SourceSetting {
    pub name: String,
    pub value: String,
}

/// Reads the settings of all servers.
///
/// # Errors
/// A server does not answer, or refuses CONFIG GET.
pub(super) fn read(servers: &[ServerTarget]) -> anyhow::Result<Vec<SourceSetting>> {
    let mut settings = Vec::new();
    for server in servers {
        let OwnedFrame::Array(words) =
            ServerConnection::open(server)?.call(&["CONFIG", "GET", "*"])?
        else {
            bail!("invalid reply to CONFIG GET");
        };
        for [name, value] in words.as_chunks().0 {
            // An empty value means that the parameter is not set.
            if let (Some(name), Some(value)) = (text_of(name), text_of(value))
                && !value.is_empty()
            {
                settings.push(SourceSetting { name, value });
            }
        }
    }
    Ok(settings)
}

/// Gives `config` the source's limits of the packed encodings, such as `zset-max-listpack-entries`.
/// Returns a sentence for each one that has changed. If the servers differ, the last one counts.
pub(super) fn adopt_thresholds(settings: &[SourceSetting], config: &mut Config) -> Vec<String> {
    let mut notes = Vec::new();
    for param in param::effective().filter(|param| {
        THRESHOLD_PREFIXES
            .iter()
            .any(|prefix| param.name.starts_with(prefix))
    }) {
        let before = thresholds(config);
        if let Some(setting) = settings
            .iter()
            .rfind(|setting| param.is_named(&setting.name))
            && param.assign(config, &setting.value).is_ok()
            && thresholds(config) != before
        {
            notes.push(format!(
                "The estimate is for `{} {}`, as at the source.",
                param.name,
                param.print(config)
            ));
        }
    }
    notes
}
