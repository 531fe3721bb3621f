//! The published configuration. Readers check one atomic and never block; CONFIG SET replaces the whole snapshot.
//!
//! A change is a transaction. All pairs are parsed into a copy, then the listeners apply it, and it is published
//! only if all succeed. An error leaves everything unchanged.

use crate::base::glob;
use crate::base::lock::{Mutex, RwLock};
use crate::config::error::{InvalidValue, SettingError};
use crate::config::file;
use crate::config::param::{self, Param};
use crate::config::params::{Config, PARAMS};
use crate::config::redis::disk;
use crate::config::secret::HIDDEN;
use crate::config::sources::Startup;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Called with the old and the new snapshot before the new one is published.
///
/// An error rejects the whole change; it names the parameter and the reason. The listener must not call the store.
pub type ChangeListener = Box<dyn Fn(&Config, &Config) -> Result<(), (&'static str, String)> + Send + Sync>;

/// Called with the old and the new snapshot after the new one is published. It must not change the configuration.
pub type ChangeObserver = Box<dyn Fn(&Config, &Config) + Send + Sync>;

/// Reason why CONFIG SET or CONFIG REWRITE failed, with Redis's error text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("ERR Unknown option or number of arguments for CONFIG SET - '{0}'")]
    Unknown(String),
    /// The parameter is immutable, or the value is invalid.
    #[error("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")]
    Refused {
        /// Name as the client wrote it.
        name: String,
        why: String,
    },
    /// CONFIG REWRITE without a configuration file.
    #[error("ERR The server is running without a config file")]
    NoFile,
    /// The file could not be written; the old one is unchanged.
    #[error("ERR Rewriting config file: {0}")]
    Rewrite(String),
}

/// A parameter that CONFIG SET has changed. Its values are in the words of that command, also secret ones.
#[derive(Serialize, Deserialize)]
pub struct ChangedParameter {
    pub name: String,
    /// The value from file, environment and flags.
    pub configured: String,
    pub current: String,
}

/// The current configuration, shared by all threads.
pub struct ConfigStore {
    version: AtomicU64,
    current: RwLock<Arc<Config>>,
    /// Locked during a whole change, so that changes are serialised.
    listeners: Mutex<Vec<ChangeListener>>,
    observers: Mutex<Vec<ChangeObserver>>,
    file: Option<PathBuf>,
    /// Parameters that file, environment or flags define.
    explicit: Vec<&'static str>,
    /// Parameters that environment or flags define, so that the file does not decide them.
    overridden: Vec<&'static str>,
    /// The values that a restart would give to the mutable parameters, unless the operator has edited their sources.
    configured: Mutex<BTreeMap<&'static str, String>>,
    warnings: Vec<String>,
    notes: Vec<String>,
    /// Whether the start has asked for an append-only file. In Redis, that stays whatever `save` becomes.
    is_append_only: bool,
}

impl fmt::Debug for ConfigStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("ConfigStore")
            .field("version", &self.version())
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

impl ConfigStore {
    /// Publishes `config`. CONFIG REWRITE writes to `file`.
    pub fn new(config: Config, file: Option<PathBuf>) -> Self {
        Self {
            configured: Mutex::new(mutable_values(&config).collect()),
            overridden: Vec::new(),
            version: AtomicU64::new(1),
            current: RwLock::new(Arc::new(config)),
            listeners: Mutex::new(Vec::new()),
            observers: Mutex::new(Vec::new()),
            file,
            explicit: Vec::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
            is_append_only: false,
        }
    }

    /// Publishes the configuration of a start. CONFIG REWRITE writes to `file`.
    pub fn of_startup(startup: Startup, file: Option<PathBuf>) -> Self {
        let Startup { config, explicit, overridden, warnings, other_defaults, without_effect, append_only } =
            startup;
        let notes = other_defaults.into_iter().chain(without_effect).collect();
        Self {
            explicit,
            overridden,
            warnings,
            notes,
            is_append_only: append_only.is_some(),
            ..Self::new(config, file)
        }
    }

    /// The warnings to log at the start.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The lines to log at the start that need no action.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Whether file, environment or flags define the parameter, even with its default.
    pub fn is_explicit(&self, name: &str) -> bool {
        self.explicit.contains(&name)
    }

    /// Starts at 1 and grows by one with each published change.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The current snapshot. Takes a short read lock; hot paths use a [`ConfigReader`].
    pub fn load(&self) -> Arc<Config> {
        Arc::clone(&self.current.read())
    }

    /// A reader that caches the snapshot until the version changes.
    pub fn reader(self: &Arc<Self>) -> ConfigReader {
        let version = self.version();
        ConfigReader { snapshot: self.load(), store: Arc::clone(self), version }
    }

    /// The file that CONFIG REWRITE writes; `None` if the server started without one.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Adds a listener for later changes.
    pub fn on_change(&self, listener: ChangeListener) {
        self.listeners.lock().push(listener);
    }

    /// Adds an observer, for an effect that could not be undone if a listener rejected the change.
    pub fn after_change(&self, observer: ChangeObserver) {
        self.observers.lock().push(observer);
    }

    /// CONFIG GET: names and values of the parameters that match any pattern, in the table's order, each name
    /// once.
    ///
    /// Matching ignores case. A name without wildcards is returned as the client wrote it.
    pub fn get(&self, patterns: &[&[u8]]) -> Vec<(String, String)> {
        let config = self.load();
        let mut found = Vec::new();
        for param in PARAMS {
            for name in param.names() {
                let matching = patterns.iter().find(|pattern| glob::matches(pattern, name.as_bytes(), true));
                let Some(pattern) = matching else { continue };
                let shown = match std::str::from_utf8(pattern) {
                    Ok(typed) if typed.eq_ignore_ascii_case(name) => typed,
                    _ => name,
                };
                found.push((String::from(shown), shown_value(param, &config)));
            }
        }
        found
    }

    /// CONFIG SET: changes all of the pairs or none.
    pub fn set(&self, pairs: &[(&[u8], &[u8])]) -> Result<(), ConfigError> {
        self.change(|new| self.assign_pairs(new, pairs))
    }

    /// The configuration that [`set`](Self::set) would publish, unless a listener rejects it. Changes nothing.
    pub fn preview(&self, pairs: &[(&[u8], &[u8])]) -> Result<Config, ConfigError> {
        let mut new = Config::clone(&self.load());
        self.assign_pairs(&mut new, pairs)?;
        Ok(new)
    }

    fn assign_pairs(&self, config: &mut Config, pairs: &[(&[u8], &[u8])]) -> Result<(), ConfigError> {
        let had_save_points = !config.save.0.is_empty();
        let changes = resolve_pairs(pairs)?;
        let sets_shutdown = changes.iter().any(|change| change.param.name == "save-on-shutdown");
        for change in changes {
            change
                .apply(config)
                .map_err(|InvalidValue(why)| ConfigError::Refused { name: change.name, why })?;
        }
        if self.is_append_only {
            disk::replace_append_only(config);
        } else if had_save_points == config.save.0.is_empty() && !sets_shutdown {
            // In Redis, `save` also decides whether a shutdown saves.
            config.save_on_shutdown = !had_save_points;
        }
        Ok(())
    }

    /// Publishes the present contents of the files with passwords, if they have changed.
    ///
    /// # Errors
    /// A file is unreadable or empty.
    pub fn reload_passwords(&self) -> Result<(), SettingError> {
        let old = self.load();
        let mut new = Config::clone(&old);
        new.read_password_files()?;
        if new == *old {
            return Ok(());
        }
        let read =
            |new: &mut Config| new.read_password_files().map_err(|error| ConfigError::Rewrite(error.0));
        self.change(read).map_err(|_| SettingError::new("a file with a password has changed again"))?;
        tracing::info!("loaded a new password from its file");
        Ok(())
    }

    fn change(&self, edit: impl FnOnce(&mut Config) -> Result<(), ConfigError>) -> Result<(), ConfigError> {
        let listeners = self.listeners.lock();
        let old = self.load();
        let mut new = Config::clone(&old);
        edit(&mut new)?;
        for (applied, listener) in listeners.iter().enumerate() {
            if let Err((name, why)) = listener(&old, &new) {
                for earlier in listeners.iter().take(applied) {
                    // Restores values that were valid before, so an error cannot be handled further.
                    let _ = earlier(&new, &old);
                }
                let name = String::from(name);
                return Err(ConfigError::Refused { name, why });
            }
        }
        let new = Arc::new(new);
        *self.current.write() = Arc::clone(&new);
        self.version.fetch_add(1, Ordering::Release);
        for observer in self.observers.lock().iter() {
            observer(&old, &new);
        }
        Ok(())
    }

    /// CONFIG REWRITE: writes the current values into the file and keeps its comments and order.
    pub fn rewrite(&self) -> Result<(), ConfigError> {
        let path = self.file.as_deref().ok_or(ConfigError::NoFile)?;
        let _one_at_a_time = self.listeners.lock();
        let config = self.load();
        file::rewrite(path, &config, &self.overridden).map_err(|error| ConfigError::Rewrite(error.0))?;
        self.configured
            .lock()
            .extend(mutable_values(&config).filter(|(name, _)| !self.overridden.contains(name)));
        Ok(())
    }

    /// The parameters whose values a restart would lose.
    pub fn changed_parameters(&self) -> Vec<ChangedParameter> {
        let config = self.load();
        let values = self.configured.lock();
        let changed = |(name, current): (&str, String)| {
            let configured = values.get(name).filter(|configured| **configured != current)?.clone();
            Some(ChangedParameter { name: name.to_owned(), configured, current })
        };
        mutable_values(&config).filter_map(changed).collect()
    }
}

/// Names and values of the parameters that CONFIG SET can change.
fn mutable_values(config: &Config) -> impl Iterator<Item = (&'static str, String)> {
    PARAMS.iter().filter(|param| param.mutable).map(|param| (param.name, param.print(config)))
}

/// A value for CONFIG GET.
fn shown_value(param: &Param, config: &Config) -> String {
    let value = param.print(config);
    let has_file =
        || param::find(&format!("{}-file", param.name)).is_some_and(|file| !file.print(config).is_empty());
    if param.secret && (!value.is_empty() || has_file()) { HIDDEN.to_owned() } else { value }
}

/// One valid pair of CONFIG SET.
struct ParamChange<'a> {
    param: &'static Param,
    /// Name as the client wrote it.
    name: String,
    value: &'a [u8],
}

impl ParamChange<'_> {
    fn apply(&self, config: &mut Config) -> Result<(), InvalidValue> {
        let text =
            std::str::from_utf8(self.value).map_err(|_| InvalidValue::new("argument must be UTF-8 text"))?;
        self.param.assign(config, text)
    }
}

/// Redis's words for a parameter that CONFIG SET cannot change.
const IMMUTABLE: &str = "can't set immutable config";
/// Such parameters whose effect another command changes in a running server.
const CHANGED_BY_COMMAND: [(&str, &str); 4] = [
    ("guard", "PREFIX SET \"\" GUARD yes|no"),
    ("prefix-rule", "PREFIX SET"),
    ("user", "ACL SETUSER"),
    ("cluster-replicas", "CLUSTER SET-REPLICAS"),
];

/// Looks up the names in `pairs`. The first mistake decides the error, as in Redis.
fn resolve_pairs<'a>(pairs: &[(&[u8], &'a [u8])]) -> Result<Vec<ParamChange<'a>>, ConfigError> {
    let mut changes: Vec<ParamChange<'a>> = Vec::with_capacity(pairs.len());
    for &(name, value) in pairs {
        let name = String::from_utf8_lossy(name).into_owned();
        let Some(param) = param::find(&name) else {
            return Err(ConfigError::Unknown(name));
        };
        let why = if !param.mutable {
            match CHANGED_BY_COMMAND.iter().find(|(name, _)| *name == param.name) {
                Some((_, command)) => &format!("{IMMUTABLE}; use {command}"),
                None => IMMUTABLE,
            }
        } else if changes.iter().any(|known| known.param.name == param.name) {
            "duplicate parameter"
        } else {
            changes.push(ParamChange { param, name, value });
            continue;
        };
        let why = String::from(why);
        return Err(ConfigError::Refused { name, why });
    }
    Ok(changes)
}

/// One thread's cached snapshot. [`refresh`](Self::refresh) costs one atomic load while nothing changes.
#[derive(Debug)]
pub struct ConfigReader {
    store: Arc<ConfigStore>,
    snapshot: Arc<Config>,
    version: u64,
}

impl ConfigReader {
    /// The configuration as of the last [`refresh`](Self::refresh).
    #[inline]
    pub fn snapshot(&self) -> &Arc<Config> {
        &self.snapshot
    }

    /// Updates the snapshot if the version has changed; returns whether it did.
    #[inline(always)]
    pub fn refresh(&mut self) -> bool {
        let version = self.store.version();
        if version == self.version {
            return false;
        }
        self.reload(version);
        true
    }

    /// The version was read first, so a concurrent change is seen at the next refresh at the latest.
    #[cold]
    fn reload(&mut self, version: u64) {
        self.snapshot = self.store.load();
        self.version = version;
    }
}

#[cfg(test)]
mod tests {
    use super::{ConfigError, ConfigStore};
    use crate::config::params::Config;
    use std::sync::Arc;

    fn store() -> Arc<ConfigStore> {
        Arc::new(ConfigStore::new(Config::default(), None))
    }

    fn set(store: &ConfigStore, words: &[&str]) -> Result<(), String> {
        let pairs: Vec<(&[u8], &[u8])> =
            words.chunks_exact(2).map(|pair| (pair[0].as_bytes(), pair[1].as_bytes())).collect();
        store.set(&pairs).map_err(|error| error.to_string())
    }

    fn get(store: &ConfigStore, name: &str) -> String {
        store.get(&[name.as_bytes()]).remove(0).1
    }

    #[test]
    fn a_change_is_seen_by_readers_and_only_then() {
        let store = store();
        let mut reader = store.reader();
        assert!(!reader.refresh());
        set(&store, &["hz", "50", "MAXMEMORY", "1mb"]).expect("two values");
        assert!(reader.refresh());
        assert_eq!(reader.snapshot().hz, 50);
        assert_eq!(reader.snapshot().maxmemory.bytes(), 1 << 20);
        assert!(!reader.refresh());
    }

    #[test]
    fn a_wrong_pair_changes_nothing() {
        let store = store();
        for (words, text) in [
            (
                ["hz", "20", "nosuch", "1"],
                "ERR Unknown option or number of arguments for CONFIG SET - 'nosuch'",
            ),
            (
                ["hz", "20", "databases", "1"],
                "ERR CONFIG SET failed (possibly related to argument 'databases') - can't set immutable config",
            ),
            (
                ["hz", "20", "HZ", "30"],
                "ERR CONFIG SET failed (possibly related to argument 'HZ') - duplicate parameter",
            ),
            (
                ["hz", "20", "maxmemory-samples", "0"],
                "ERR CONFIG SET failed (possibly related to argument 'maxmemory-samples') - argument must be between 1 and 2147483647 inclusive",
            ),
            (
                ["hash-max-listpack-entries", "1", "hash-max-ziplist-entries", "2"],
                "ERR CONFIG SET failed (possibly related to argument 'hash-max-ziplist-entries') - duplicate parameter",
            ),
        ] {
            assert_eq!(set(&store, &words), Err(String::from(text)));
        }
        assert_eq!((store.version(), get(&store, "hz")), (1, String::from("10")));
        let binary = store.set(&[(b"requirepass", b"\xff")]);
        assert!(matches!(binary, Err(ConfigError::Refused { .. })));
    }

    #[test]
    fn a_rejected_change_is_reverted_in_earlier_listeners() {
        let store = store();
        let seen = Arc::new(crate::base::lock::Mutex::new(Vec::new()));
        let log = Arc::clone(&seen);
        store.on_change(Box::new(move |old, new| {
            log.lock().push((old.hz, new.hz));
            Ok(())
        }));
        store.on_change(Box::new(|_, new| match new.hz {
            13 => Err(("hz", String::from("unlucky"))),
            _ => Ok(()),
        }));
        assert_eq!(
            set(&store, &["hz", "13"]),
            Err(String::from("ERR CONFIG SET failed (possibly related to argument 'hz') - unlucky"))
        );
        assert_eq!(get(&store, "hz"), "10");
        set(&store, &["hz", "14"]).expect("a lucky number");
        assert_eq!(*seen.lock(), [(10, 13), (13, 10), (10, 14)]);
    }

    #[test]
    fn get_takes_patterns_and_names_each_parameter_once() {
        let store = store();
        let found = store.get(&[b"maxmemory", b"MAXMEMORY*", b"nosuch", b"Hz", b"*of"]);
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(
            names,
            [
                "maxmemory",
                "maxmemory-clients",
                "maxmemory-policy",
                "replicaof",
                "slaveof",
                "maxmemory-samples",
                "maxmemory-eviction-tenacity",
                "Hz"
            ]
        );
    }

    #[test]
    fn rewrite_needs_a_file() {
        assert_eq!(store().rewrite(), Err(ConfigError::NoFile));
    }
}
