//! `larder --import-config redis.conf`: converts a Redis configuration file to Larder's format.
//!
//! Supported parameters are kept in their order. Each omitted line gets a note. Invalid or unsupported values are
//! no error, since the file was written for another server.

use crate::config::error::SettingError;
use crate::config::file;
use crate::config::param::{self, Param};
use crate::config::params::Config;
use crate::config::sources::Setting;
use crate::resp::args::Args;
use crate::resp::inline;
use std::path::Path;

/// A `redis.conf` as TOML, with the directives that have no equivalent.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The configuration file for Larder.
    pub toml: String,
    /// One line per omitted directive.
    pub notes: Vec<String>,
}

/// Converts the file at `path`.
pub fn read(path: &Path) -> anyhow::Result<Imported> {
    Ok(convert(&path.display().to_string(), &file::contents(path)?))
}

/// Says line by line which directives of the file at `path` have no meaning here.
pub fn check(path: &Path) -> anyhow::Result<String> {
    let Imported { toml, mut notes } = read(path)?;
    let name = path.display();
    let kept = toml.lines().count();
    notes.push(format!(
        "{name}: {kept} parameters apply here; `larder --import-config {name}` converts the file\n"
    ));
    Ok(notes.join("\n"))
}

/// Converts `text`. Notes call the file `name`.
fn convert(name: &str, text: &str) -> Imported {
    let mut config = Config::default();
    let mut kept = Vec::<&Param>::new();
    let mut notes = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let origin = format!("{name}:{}", index + 1);
        match setting(line, origin).and_then(|found| match found {
            // Each `save` line of a file adds a condition, and each `user` line a user.
            Some(mut setting)
                if matches!(setting.param.name, "save" | "user") && !setting.text.is_empty() =>
            {
                setting.text = [setting.param.print(&config), setting.text].join(setting.param.separator());
                setting.store(&mut config).map(|()| Some(setting.param))
            }
            Some(setting) => setting.store(&mut config).map(|()| Some(setting.param)),
            None => Ok(None),
        }) {
            Ok(Some(param)) if kept.iter().all(|known| known.name != param.name) => kept.push(param),
            Ok(_) => {}
            Err(note) => notes.push(note.to_string()),
        }
    }
    if kept.iter().all(|param| param.name != "maxmemory-policy") {
        notes.push(format!(
            "{name}: maxmemory-policy is not set: when maxmemory is reached, Redis rejects writes (noeviction), \
             Larder evicts keys ({})",
            config.maxmemory_policy.name()
        ));
    }
    let lines = kept.iter().map(|param| format!("{} = {}\n", param.name, param.toml(&config)));
    Imported { toml: lines.collect(), notes }
}

/// Parses a line; `None` for a comment or an empty line. The error is the note for an omitted directive.
fn setting(line: &str, origin: String) -> Result<Option<Setting>, SettingError> {
    let line = line.trim();
    if line.starts_with('#') {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    let mut ranges = Vec::new();
    inline::split(line.as_bytes(), &mut bytes, &mut ranges)
        .map_err(|_| SettingError(format!("{origin}: unbalanced quotes; omitted")))?;
    let words: Vec<_> = Args::new(&bytes, &ranges).iter().map(String::from_utf8_lossy).collect();
    let Some((name, values)) = words.split_first() else {
        return Ok(None);
    };
    match param::find(name) {
        None => Err(SettingError(format!("{origin}: {name} is not supported; omitted"))),
        Some(param) if !param.effective => {
            Err(SettingError(format!("{origin}: {name} is omitted. {}", param.doc())))
        }
        Some(param) => Ok(Some(Setting { param, text: values.join(" "), origin })),
    }
}

#[cfg(test)]
mod tests {
    use super::convert;
    use crate::config::file;
    use crate::config::params::Config;
    use crate::config::sources;

    #[test]
    fn supported_parameters_are_kept_and_others_noted() {
        let text = "# a comment\n\nbind 127.0.0.1 -::1\nport 7000\nPORT 7001\nrequirepass \"a b\"\nsave 900 1\n\
                    appendonly yes\nmaxmemory 100mb\nclient-output-buffer-limit normal 1 2 3\n\
                    client-output-buffer-limit pubsub 4 5 6\npidfile /run/redis.pid\ntimeout soon\nbad \"quote\n";
        let imported = convert("redis.conf", text);
        assert_eq!(
            imported.toml,
            "bind = [\"127.0.0.1\", \"-::1\"]\nport = 7001\nrequirepass = \"a b\"\nsave = \"900 1\"\nmaxmemory = \"100mb\"\n\
             client-output-buffer-limit = [\"normal 1 2 3\", \"replica 256mb 64mb 60\", \"pubsub 4 5 6\"]\n"
        );
        let beginnings = [
            "redis.conf:8: appendonly is omitted. Always `no`",
            "redis.conf:12: pidfile is not supported",
            "redis.conf:13: timeout: expected an integer",
            "redis.conf:14: unbalanced quotes",
            "redis.conf: maxmemory-policy is not set",
        ];
        assert_eq!(imported.notes.len(), beginnings.len(), "{:#?}", imported.notes);
        for (note, beginning) in imported.notes.iter().zip(beginnings) {
            assert!(note.starts_with(beginning), "{note}");
        }
        let settings = file::parse("larder.toml", &imported.toml).expect("our own file");
        sources::apply(&mut Config::default(), &settings).expect("our own values");
    }
}
