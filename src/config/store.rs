//! The published configuration. Readers check one atomic and never block; CONFIG SET replaces the
//! whole snapshot.
//!
//! A change is a transaction. All pairs are parsed into a copy, then the listeners apply it, and it
//! is published only if all succeed. An error leaves everything unchanged.

use crate::error::{InvalidValue, SettingError};
use crate::file;
use crate::param::{self, Param};
use crate::params::{Config, PARAMS};
use crate::redis::Dialect;
use crate::redis::disk::{self, AppendOnly};
use crate::redis::parameters::{Effect, effect};
use crate::redis::rewrite::{self, Replacement};
use crate::secret::HIDDEN;
use crate::sources::{Setting, Startup};
use larder_base::glob;
use larder_base::lock::{Mutex, RwLock};

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Most lines that one CONFIG SET writes to the log.
const WARNINGS_MAX: usize = 32;

/// Called with the old and the new snapshot before the new one is published.
///
/// An error rejects the whole change; it names the parameter and the reason. The listener must not
/// call the store.
pub type ChangeListener =
    Box<dyn Fn(&Config, &Config) -> Result<(), (&'static str, String)> + Send + Sync>;

/// Called with the old and the new snapshot after the new one is published. It must not change the
/// configuration.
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

impl ConfigError {
    fn refused(name: &str, why: impl Into<String>) -> Self {
        Self::Refused {
            name: name.to_owned(),
            why: why.into(),
        }
    }
}

/// The settings that other commands than CONFIG SET change. As in Redis, CONFIG REWRITE writes them
/// into a `redis.conf`.
#[derive(Debug, Default)]
pub struct CommandSettings {
    /// The value of `user` for each user, if they differ from those of the configuration.
    pub users: Option<Vec<String>>,
    /// The value of `replicaof`, if the server is a replica.
    pub primary: Option<String>,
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
    /// The values that a restart would give to the mutable parameters, unless the operator has
    /// edited their sources.
    configured: Mutex<BTreeMap<&'static str, String>>,
    warnings: Vec<String>,
    notes: Vec<String>,
    /// In Redis, the request for an append-only file stays whatever `save` becomes.
    append_only: AppendOnly,
    promised_databases: u64,
    dialect: Dialect,
    /// The place of a `user` that is not in the file itself, if there is one.
    foreign_user: Option<String>,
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
        let startup = Startup {
            config,
            ..Startup::default()
        };
        Self::of_startup(startup, file)
    }

    /// Publishes the configuration of a start. CONFIG REWRITE writes to `file`.
    pub fn of_startup(startup: Startup, file: Option<PathBuf>) -> Self {
        let is_in_file = |setting: &&Setting| {
            let named = setting
                .origin
                .rsplit_once(':')
                .and_then(|(name, _)| std::path::absolute(name).ok());
            named.is_some() && named == file
        };
        let mut users = startup
            .access
            .settings
            .iter()
            .filter(|setting| setting.is_named("user"));
        Self {
            foreign_user: users.find(|user| !is_in_file(user)).map(Setting::place),
            explicit: startup.explicit,
            overridden: startup.overridden,
            warnings: startup.warnings,
            notes: startup
                .password_origin
                .into_iter()
                .chain(startup.without_effect)
                .collect(),
            append_only: startup.append_only,
            promised_databases: startup.promised_databases,
            dialect: startup.dialect,
            configured: Mutex::new(mutable_values(&startup.config).collect()),
            version: AtomicU64::new(1),
            current: RwLock::new(Arc::new(startup.config)),
            listeners: Mutex::new(Vec::new()),
            observers: Mutex::new(Vec::new()),
            file,
        }
    }

    /// The server for which the settings were written.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// The settings for Redis's append-only file.
    pub fn append_only(&self) -> &AppendOnly {
        &self.append_only
    }

    /// The number of databases that the settings ask for, if the server has fewer; otherwise 0.
    pub fn promised_databases(&self) -> u64 {
        self.promised_databases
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
    #[inline]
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
        ConfigReader {
            snapshot: self.load(),
            store: Arc::clone(self),
            version,
        }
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

    /// CONFIG GET: names and values of the parameters that match any pattern, in the table's order,
    /// each name once.
    ///
    /// Matching ignores case. A name without wildcards is returned as the client wrote it.
    pub fn get(&self, patterns: &[&[u8]]) -> Vec<(String, String)> {
        let config = self.load();
        let mut found = Vec::new();
        let mut add = |name: &str, param, pattern| {
            let shown = match std::str::from_utf8(pattern) {
                Ok(typed) if typed.eq_ignore_ascii_case(name) => typed,
                _ => name,
            };
            found.push((String::from(shown), shown_value(param, &config)));
        };

        // Clients mostly ask for one name.
        if let [pattern] = patterns
            && let Ok(name) = std::str::from_utf8(pattern)
            && let Some(param) = crate::param::find(name)
        {
            add(name, param, pattern);
            return found;
        }

        for param in PARAMS {
            for name in param.names() {
                let is_matching = |pattern: &&&[u8]| glob::matches(pattern, name.as_bytes(), true);
                if let Some(pattern) = patterns.iter().find(is_matching) {
                    add(name, param, pattern);
                }
            }
        }
        found
    }

    /// CONFIG SET: changes all of the pairs or none.
    pub fn set(&self, pairs: &[(&[u8], &[u8])]) -> Result<(), ConfigError> {
        let resolved = resolve_pairs(pairs)?;
        self.change(|new| self.assign(new, &resolved.changes))?;
        for warning in resolved.warnings.iter().take(WARNINGS_MAX) {
            tracing::warn!("CONFIG SET {warning}");
        }
        Ok(())
    }

    /// The configuration that [`set`](Self::set) would publish, unless a listener rejects it.
    /// Changes nothing.
    pub fn preview(&self, pairs: &[(&[u8], &[u8])]) -> Result<Config, ConfigError> {
        let mut new = Config::clone(&self.load());
        self.assign(&mut new, &resolve_pairs(pairs)?.changes)?;
        Ok(new)
    }

    fn assign(&self, config: &mut Config, changes: &[ParamChange<'_>]) -> Result<(), ConfigError> {
        let had_save_points = !config.save.0.is_empty();
        let sets_shutdown = changes
            .iter()
            .any(|change| change.param.name == "save-on-shutdown");

        for change in changes {
            change
                .apply(config)
                .map_err(|InvalidValue(why)| ConfigError::refused(&change.name, why))?;
        }

        if let Some(why) = config.min_replicas_mistake() {
            return Err(ConfigError::refused("min-replicas-to-write", why));
        }

        if self.append_only.request.is_some() {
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
        let read = |new: &mut Config| {
            new.read_password_files()
                .map_err(|error| ConfigError::Rewrite(error.0))
        };
        self.change(read)
            .map_err(|_| SettingError::new("a file with a password has changed again"))?;
        tracing::info!("loaded a new password from its file");
        Ok(())
    }

    fn change(
        &self,
        edit: impl FnOnce(&mut Config) -> Result<(), ConfigError>,
    ) -> Result<(), ConfigError> {
        let listeners = self.listeners.lock();
        let old = self.load();
        let mut new = Config::clone(&old);
        edit(&mut new)?;

        for (applied, listener) in listeners.iter().enumerate() {
            if let Err((name, why)) = listener(&old, &new) {
                for earlier in listeners.iter().take(applied) {
                    // Restores values that were valid before, so an error cannot be handled
                    // further.
                    let _ = earlier(&new, &old);
                }
                return Err(ConfigError::refused(name, why));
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
    /// Returns whether it has written `commands`, which a TOML file does not get.
    pub fn rewrite(&self, commands: &CommandSettings) -> Result<bool, ConfigError> {
        let path = self.file.as_deref().ok_or(ConfigError::NoFile)?;
        let _one_at_a_time = self.listeners.lock();
        let config = self.load();
        let failed = |error: SettingError| ConfigError::Rewrite(error.0);
        let old = file::bytes(path).map_err(failed)?;
        let is_redis_conf = file::is_redis_conf(path, &String::from_utf8_lossy(&old));
        if is_redis_conf {
            rewrite::rewrite(path, &old, &self.replacements(&config, commands)?).map_err(failed)?;
        } else {
            file::rewrite(path, &config, &self.still_overridden(), self.dialect).map_err(failed)?;
        }
        self.configured
            .lock()
            .extend(mutable_values(&config).filter(|(name, _)| !self.overridden.contains(name)));
        Ok(is_redis_conf)
    }

    /// The parameters that have the value of a variable or a flag. A password from CONFIG SET
    /// exists nowhere else, so the file must get it.
    fn still_overridden(&self) -> Vec<&'static str> {
        let changed = self.changed_parameters();
        self.overridden
            .iter()
            .copied()
            .filter(|name| !changed.contains(name))
            .collect()
    }

    /// The lines that a `redis.conf` needs to result in `config` and `commands`.
    fn replacements(
        &self,
        config: &Config,
        commands: &CommandSettings,
    ) -> Result<Vec<Replacement>, ConfigError> {
        let changed = self.changed_parameters();
        let is_changed = |name: &str| changed.contains(&name);
        let mut replacements = Vec::new();

        let still_overridden = self.still_overridden();
        for param in PARAMS
            .iter()
            .filter(|param| !file::is_withheld(param, &still_overridden))
        {
            // At the next start, a flag that adds to the file's value would add to its own.
            let is_from_flag = self.overridden.contains(&param.name) && !param.adds_up();
            let value = if is_from_flag && param.name == "databases" {
                self.promised_databases.max(config.databases).to_string()
            } else if is_changed(param.name) || is_from_flag {
                written_value(param, config)
            } else {
                continue;
            };
            replacements.push(Replacement::of(param.name, vec![value]));
        }

        if is_changed("save") || is_changed("save-on-shutdown") {
            // Redis does not know this parameter, so it gets a line only if `save` does not imply
            // its value.
            let is_implied = config.save_on_shutdown != config.save.0.is_empty()
                && !self.is_explicit("save-on-shutdown");
            let value = String::from(if config.save_on_shutdown { "yes" } else { "no" });
            let values = if is_implied { Vec::new() } else { vec![value] };
            replacements.push(Replacement::of("save-on-shutdown", values));
        }

        // The line that has made this server a replica may be in an included file.
        let ended = config.replicaof.0.as_ref().map(|_| "no one".to_owned());
        replacements.push(Replacement::of(
            "replicaof",
            Vec::from_iter(commands.primary.clone().or(ended)),
        ));

        if let Some(users) = &commands.users {
            if let Some(place) = &self.foreign_user {
                return Err(ConfigError::Rewrite(format!(
                    "the users have changed, and {place} would still define some; move all users into the file"
                )));
            }
            replacements.push(Replacement::of("user", users.clone()));
        }
        Ok(replacements)
    }

    /// The parameters whose values a restart would lose.
    fn changed_parameters(&self) -> Vec<&'static str> {
        let config = self.load();
        let configured = self.configured.lock();
        mutable_values(&config)
            .filter(|(name, current)| configured.get(name).is_some_and(|value| value != current))
            .map(|(name, _)| name)
            .collect()
    }
}

/// Names and values of the parameters that CONFIG SET can change.
fn mutable_values(config: &Config) -> impl Iterator<Item = (&'static str, String)> {
    PARAMS
        .iter()
        .filter(|param| param.mutable)
        .map(|param| (param.name, param.print(config)))
}

/// A value for a `redis.conf`. Paths are absolute, because relative ones would begin in `dir`
/// there.
fn written_value(param: &Param, config: &Config) -> String {
    let value = param.print(config);
    if !param.names_file() && param.name != "dir" {
        return value;
    }
    std::path::absolute(&value).map_or(value, |path| path.display().to_string())
}

/// A value for CONFIG GET.
fn shown_value(param: &Param, config: &Config) -> String {
    let value = param.print(config);
    let has_file = || {
        param::find(&format!("{}-file", param.name))
            .is_some_and(|file| !file.print(config).is_empty())
    };
    if param.secret && (!value.is_empty() || has_file()) {
        HIDDEN.to_owned()
    } else {
        value
    }
}

/// One valid pair of CONFIG SET.
struct ParamChange<'a> {
    param: &'static Param,
    /// Name as the client wrote it.
    name: String,
    value: Cow<'a, [u8]>,
}

/// The meaning of the pairs of one CONFIG SET.
#[derive(Default)]
struct Resolved<'a> {
    changes: Vec<ParamChange<'a>>,
    /// One line for each pair whose effect differs from that in Redis.
    warnings: Vec<String>,
}

impl ParamChange<'_> {
    fn apply(&self, config: &mut Config) -> Result<(), InvalidValue> {
        let text = std::str::from_utf8(&self.value)
            .map_err(|_| InvalidValue::new("argument must be UTF-8 text"))?;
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

/// Looks up the names in `pairs`, and treats Redis's parameters as a start does. The first mistake
/// decides the error, as in Redis.
fn resolve_pairs<'a>(pairs: &[(&[u8], &'a [u8])]) -> Result<Resolved<'a>, ConfigError> {
    let mut resolved = Resolved::default();
    for &(name, value) in pairs {
        let name = String::from_utf8_lossy(name).into_owned();
        let mut param = param::find(&name);
        let mut value = Cow::Borrowed(value);
        let mut warning = None;

        let found = effect(&name, &String::from_utf8_lossy(&value));
        match found {
            Effect::Unchanged if param.is_none() => return Err(ConfigError::Unknown(name)),
            Effect::Refused(why) if param.is_none() => {
                return Err(ConfigError::refused(&name, why));
            }
            Effect::Unchanged | Effect::Refused(_) | Effect::None => {}
            Effect::Ignored(why) => warning = Some(format!("{name} is ignored: {why}")),
            Effect::Replaced {
                name: own,
                text,
                caveat,
            } => {
                warning =
                    caveat.map(|caveat| format!("{name} is taken as another value; {caveat}"));
                param = param::find(own);
                value = Cow::Owned(text.into_bytes());
            }
        }

        resolved.warnings.extend(warning);
        let Some(param) = param else { continue };

        if !param.mutable {
            let command = CHANGED_BY_COMMAND
                .iter()
                .find(|(name, _)| *name == param.name);
            let why = match command {
                Some((_, command)) => &format!("{IMMUTABLE}; use {command}"),
                None => IMMUTABLE,
            };
            return Err(ConfigError::refused(&name, why));
        }
        let changes = &mut resolved.changes;
        if changes.iter().any(|known| known.param.name == param.name) {
            return Err(ConfigError::refused(&name, "duplicate parameter"));
        }
        changes.push(ParamChange { param, name, value });
    }
    Ok(resolved)
}

/// One thread's cached snapshot. [`refresh`](Self::refresh) costs one atomic load while nothing
/// changes.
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

    /// The version was read first, so a concurrent change is seen at the next refresh at the
    /// latest.
    #[cold]
    fn reload(&mut self, version: u64) {
        self.snapshot = self.store.load();
        self.version = version;
    }
}

#[cfg(test)]
mod tests {
    use super::{CommandSettings, ConfigError, ConfigStore};
    use crate::params::Config;
    use std::sync::Arc;

    fn store() -> Arc<ConfigStore> {
        Arc::new(ConfigStore::new(Config::default(), None))
    }

    fn set(store: &ConfigStore, words: &[&str]) -> Result<(), String> {
        let pairs: Vec<(&[u8], &[u8])> = words
            .as_chunks()
            .0
            .iter()
            .map(|[name, value]| (name.as_bytes(), value.as_bytes()))
            .collect();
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
                [
                    "hash-max-listpack-entries",
                    "1",
                    "hash-max-ziplist-entries",
                    "2",
                ],
                "ERR CONFIG SET failed (possibly related to argument 'hash-max-ziplist-entries') - duplicate parameter",
            ),
        ] {
            assert_eq!(set(&store, &words), Err(String::from(text)));
        }
        assert_eq!(
            (store.version(), get(&store, "hz")),
            (1, String::from("10"))
        );
        let binary = store.set(&[(b"requirepass", b"\xff")]);
        assert!(matches!(binary, Err(ConfigError::Refused { .. })));
    }

    #[test]
    fn a_rejected_change_is_reverted_in_earlier_listeners() {
        let store = store();
        let seen = Arc::new(larder_base::lock::Mutex::new(Vec::new()));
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
            Err(String::from(
                "ERR CONFIG SET failed (possibly related to argument 'hz') - unlucky"
            ))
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
        assert_eq!(
            store().rewrite(&CommandSettings::default()),
            Err(ConfigError::NoFile)
        );
    }
}
