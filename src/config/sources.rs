//! Settings from all sources, their precedence, and the configuration that results from them.
//!
//! Parsing the command line and a `redis.conf` belongs to `cli`; here they are already
//! [`Setting`]s.

use std::collections::HashMap;

use crate::error::{InvalidValue, SettingError};
use crate::param::{self, Param, ValueKind};
use crate::params::Config;
use crate::redis::disk::{self, AppendOnly};
use crate::redis::parameters::{Effect, effect};
use crate::redis::{Dialect, network_defaults};
use larder_base::limits::DATABASES_MAX;
use larder_base::sort::ColdSort;

/// The kind of place of a setting. A later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A variable that changes a default.
    Default,
    Toml,
    RedisConf,
    Environment,
    Flag,
}

/// A name and a value, as the operator has written them.
#[derive(Clone, Debug)]
pub struct Setting {
    pub name: String,
    /// The value in the words of CONFIG SET.
    pub text: String,
    /// For messages: `larder.toml:3`, `LARDER_PORT` or `--port`.
    pub origin: String,
    pub source: Source,
}

impl Setting {
    /// The setting of the flag `--name`.
    pub fn flag(name: &str, text: &str) -> Self {
        Self {
            name: name.to_owned(),
            text: text.to_owned(),
            origin: format!("--{name}"),
            source: Source::Flag,
        }
    }

    /// Whether it has this name, ignoring case.
    pub fn is_named(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }

    /// The origin, and the name unless the origin contains it.
    pub fn place(&self) -> String {
        let is_in_file = matches!(self.source, Source::Toml | Source::RedisConf);
        if is_in_file {
            format!("{}: {}", self.origin, self.name)
        } else {
            self.origin.clone()
        }
    }

    /// Whether Redis would add its value to that of an earlier setting, as for the lines of `save`
    /// and `user`.
    fn continues(&self, earlier: &Self) -> bool {
        let is_like_redis =
            |setting: &Self| matches!(setting.source, Source::RedisConf | Source::Flag);
        is_like_redis(self) && is_like_redis(earlier)
    }
}

/// The configuration of a start, with all that the operator should know about it.
#[derive(Debug, Default)]
pub struct Startup {
    pub config: Config,
    /// The parameters that the settings define, in their order.
    pub explicit: Vec<&'static str>,
    /// Those of them that the environment or flags define.
    pub overridden: Vec<&'static str>,
    /// One line for each setting whose effect differs from that in Redis, or that exposes a secret.
    pub warnings: Vec<String>,
    /// One line that names `REDIS_PASSWORD` or its like, if that sets the password.
    pub password_origin: Option<String>,
    /// One line with the names of the settings that change nothing, if there are any.
    pub without_effect: Option<String>,
    pub append_only: AppendOnly,
    /// The value of `databases` if it exceeds the databases of a single server; otherwise 0.
    pub promised_databases: u64,
    pub dialect: Dialect,
    pub access: Access,
}

/// The settings that decide who may connect. `command/acl/protection.rs` checks them against the
/// resulting users.
#[derive(Debug, Default)]
pub struct Access {
    /// Those for the password and the users, in the order of their precedence. Replaced ones are
    /// included.
    pub settings: Vec<Setting>,
    /// The error, if the server is open although a variable that sets no parameter asks for a
    /// password.
    pub objection: Option<String>,
    /// The warning, if the server is open.
    pub warning: Option<String>,
}

/// The parameters of [`Access`].
const ACCESS_PARAMETERS: [&str; 4] = ["requirepass", "requirepass-file", "user", "aclfile"];

/// The state while settings are applied.
#[derive(Default)]
struct Builder<'a> {
    startup: Startup,
    /// The last setting of each parameter that has one, and its value with those that it continues.
    applied: Vec<(&'static str, &'a Setting, String)>,
    without_effect: Vec<String>,
}

impl<'a> Builder<'a> {
    /// Applies one setting. `is_final` says that no later one has the same name.
    fn apply(&mut self, setting: &'a Setting, is_final: bool) -> Result<(), SettingError> {
        let place = setting.place();
        match effect(&setting.name, &setting.text) {
            Effect::Unchanged => {
                let Some(param) = param::find(&setting.name) else {
                    return Err(SettingError(param::unknown(&setting.name)).at(&setting.origin));
                };
                self.store(param, setting, &setting.text)?;
            }
            Effect::Replaced { name, text, caveat } => {
                self.store(
                    param::find(name).expect("a parameter of Larder"),
                    setting,
                    &text,
                )?;
                if is_final && let Some(caveat) = caveat {
                    self.startup
                        .warnings
                        .push(format!("{place} is taken as `{name} {text}`; {caveat}"));
                }
            }
            // A later setting has replaced this one, as `--daemonize no` does for a line of a file.
            _ if !is_final => {}
            Effect::None => self.note_without_effect(setting),
            Effect::Ignored(why) => self
                .startup
                .warnings
                .push(format!("{place} is ignored: {why}")),
            Effect::Refused(why) => {
                return Err(SettingError(format!("{place} is not supported: {why}")));
            }
        }
        Ok(())
    }

    fn note_without_effect(&mut self, setting: &Setting) {
        let name = setting.name.to_ascii_lowercase();
        if !self.without_effect.contains(&name) {
            self.without_effect.push(name);
        }
    }

    /// Stores a value. The error is one line with the place and the expected value.
    fn store(
        &mut self,
        param: &'static Param,
        setting: &'a Setting,
        text: &str,
    ) -> Result<(), SettingError> {
        let earlier = self.applied.iter().rfind(|(name, ..)| *name == param.name);
        let whole = match earlier {
            Some((_, earlier, before))
                if param.adds_up() && setting.continues(earlier) && !text.is_empty() =>
            {
                [before, text].join(param.separator())
            }
            _ => text.to_owned(),
        };

        param
            .assign(&mut self.startup.config, &whole)
            .map_err(|why| invalid(param, setting, &why))?;
        self.applied.retain(|(name, ..)| *name != param.name);
        self.applied.push((param.name, setting, whole));
        if !param.effective {
            self.note_without_effect(setting);
        }

        // Flags may also come from a variable, or from a file that `--include` names.
        let is_on_command_line = setting.origin.starts_with("--");
        if param.secret && is_on_command_line && !text.is_empty() {
            let warning = format!(
                "{} is visible to all users in the process list; use a file or the environment",
                setting.origin
            );
            if !self.startup.warnings.contains(&warning) {
                self.startup.warnings.push(warning);
            }
        }
        Ok(())
    }

    /// Derives the values that depend on several settings, and checks those.
    fn finish(self, dialect: Dialect, append_only: AppendOnly) -> Result<Startup, SettingError> {
        let mut startup = self.startup;
        let setting_of = |wanted| {
            self.applied
                .iter()
                .find(|(name, ..)| *name == wanted)
                .map(|found| found.1)
        };

        for &(name, setting, _) in &self.applied {
            if setting.source > Source::Default {
                startup.explicit.push(name);
            }
            if setting.source >= Source::Environment {
                startup.overridden.push(name);
            }
        }

        let config = &mut startup.config;
        config.reconcile();
        disk::complete(
            config,
            dialect,
            &startup.explicit,
            append_only.request.is_some(),
        );
        check(config)?;

        let has_other_listener = config.tls_port != 0 || !config.unixsocket.is_empty();
        if dialect == Dialect::Redis
            && config.port == 0
            && !has_other_listener
            && let Some(port) = setting_of("port")
        {
            let why = "with 0, the server would listen nowhere; name a port, or set unixsocket or tls-port";
            return Err(SettingError::new(why).at(port.place()));
        }

        if let Some(file) = setting_of("requirepass-file") {
            config
                .requirepass
                .read(&config.requirepass_file)
                .map_err(|why| why.at(file.place()))?;
        }

        // `config.databases` is capped at `DATABASES_MAX`, so the requested number comes from the
        // text of the setting.
        if !config.is_clustered()
            && let Some(databases) = setting_of("databases")
        {
            let count = databases
                .text
                .parse()
                .ok()
                .filter(|count| *count > DATABASES_MAX as u64);
            startup.promised_databases = count.unwrap_or(0);
        }
        config.read_cluster_secret_files()?;
        config.read_password_files()?;

        startup.warnings.extend(append_only.warning(config));
        if !self.without_effect.is_empty() {
            let names = self.without_effect.join(", ");
            startup.without_effect = Some(format!(
                "Larder needs none of these settings, and ignores them: {names}"
            ));
        }

        Ok(Startup {
            append_only,
            dialect,
            ..startup
        })
    }
}

/// The error for a value that its parameter does not take.
fn invalid(param: &Param, setting: &Setting, why: &InvalidValue) -> SettingError {
    // A password may be in a URL, or behind a forgotten quote or dash.
    let may_be_secret = param.secret || setting.text.contains(['@', ' ']);
    let got = if may_be_secret {
        "something else".to_owned()
    } else {
        format!("'{}'", setting.text)
    };
    // Redis's texts for CONFIG SET only repeat the expected value.
    let is_usual = ["argument", "Invalid"]
        .iter()
        .any(|usual| why.0.starts_with(usual));
    let reason = match param.kind {
        ValueKind::Only { why, .. } => format!(": {why}"),
        _ if is_usual => String::new(),
        _ => format!(" ({why})"),
    };
    SettingError(format!(
        "{}: expected {}, got {got}{reason}",
        setting.place(),
        param.expects()
    ))
}

/// The last settings for an append-only file.
fn append_only(settings: &[&Setting]) -> AppendOnly {
    let last = |name: &str| settings.iter().rfind(|setting| setting.is_named(name));
    let text = |name, default: &str| {
        last(name)
            .map_or(default, |setting| &setting.text)
            .to_owned()
    };
    AppendOnly {
        request: last("appendonly")
            .filter(|setting| is_append_only(setting))
            .map(|setting| setting.place()),
        directory: text("appenddirname", "appendonlydir"),
        file: text("appendfilename", "appendonly.aof"),
    }
}

fn is_append_only(setting: &Setting) -> bool {
    setting.is_named("appendonly") && setting.text.eq_ignore_ascii_case("yes")
}

/// The configuration that results from `settings`. Among those of one source, the last one counts.
///
/// # Errors
/// One line for each mistake.
pub fn configure(settings: &[Setting], dialect: Dialect) -> Result<Startup, SettingError> {
    let defaults = if dialect == Dialect::Redis {
        network_defaults(settings)
    } else {
        Vec::new()
    };

    let mut settings: Vec<&Setting> = defaults.iter().chain(settings).collect();
    settings.cold_sort_by_key(|setting| setting.source);
    let lower_names = settings
        .iter()
        .map(|setting| setting.name.to_ascii_lowercase());
    let last_places: HashMap<String, usize> = lower_names.zip(0..).collect();

    let mut builder = Builder::default();
    builder.startup.config = dialect.defaults();
    let mut mistakes = Vec::new();
    for (at, setting) in settings
        .iter()
        .enumerate()
        .filter(|(_, setting)| !is_append_only(setting))
    {
        let is_final = last_places[&setting.name.to_ascii_lowercase()] == at;
        if let Err(mistake) = builder.apply(setting, is_final) {
            mistakes.push(mistake.0);
        }
    }
    if !mistakes.is_empty() {
        return Err(SettingError(mistakes.join("\n")));
    }

    let decides_access =
        |setting: &&Setting| ACCESS_PARAMETERS.iter().any(|name| setting.is_named(name));
    builder.startup.access.settings = settings
        .iter()
        .copied()
        .filter(decides_access)
        .cloned()
        .collect();
    builder.finish(dialect, append_only(&settings))
}

/// Checks the parameters that depend on each other.
fn check(config: &Config) -> Result<(), SettingError> {
    if let Some(why) = config.min_replicas_mistake() {
        return Err(SettingError(format!("min-replicas-to-write: {why}")));
    }
    let mistake = if config.is_clustered() && config.replicaof.0.is_some() {
        "replicaof: a cluster node cannot replicate another server; use `larder import`"
    } else if !config.user.0.is_empty() && !config.aclfile.is_empty() {
        "user: cannot be combined with aclfile; move the users into that file"
    } else if config.tls_cluster && config.tls_port == 0 {
        "tls-cluster: requires tls-port"
    } else if config.is_clustered()
        && config.tls_port != 0
        && config.port == 0
        && !config.tls_cluster
    {
        "port 0: a cluster node with only tls-port requires tls-cluster"
    } else if config.sentinel_port != 0 && (!config.is_clustered() || config.gateway_port == 0) {
        "sentinel-port: requires a cluster and gateway-port"
    } else {
        return config.check_rules();
    };
    Err(SettingError::new(mistake))
}

#[cfg(test)]
mod tests {
    use super::{Dialect, Setting, Source, configure};
    use crate::choices::Compression;

    fn from(source: Source, name: &str, text: &str) -> Setting {
        Setting {
            origin: "here".to_owned(),
            source,
            ..Setting::flag(name, text)
        }
    }

    #[test]
    fn an_unknown_name_and_a_wrong_value_are_named() {
        let settings = [
            from(Source::Environment, "maxmemry", "1"),
            Setting::flag("timeout", "soon"),
        ];
        assert_eq!(
            configure(&settings, Dialect::Larder)
                .expect_err("two mistakes")
                .0,
            "here: unknown parameter 'maxmemry'; did you mean 'maxmemory'?\n\
             --timeout: expected an integer of at least 0, got 'soon'"
        );
    }

    #[test]
    fn a_file_overrides_the_defaults_of_an_image() {
        let settings = [
            from(Source::RedisConf, "protected-mode", "yes"),
            from(Source::Default, "protected-mode", "no"),
        ];
        assert!(
            configure(&settings, Dialect::Redis)
                .expect("valid")
                .config
                .protected_mode
        );
        assert!(
            !configure(&settings[1..], Dialect::Redis)
                .expect("valid")
                .config
                .protected_mode
        );
    }

    #[test]
    fn settings_for_redis_compress_only_on_request() {
        let compression = |settings: &[Setting], dialect| {
            configure(settings, dialect)
                .expect("valid")
                .config
                .compression
        };
        assert_eq!(compression(&[], Dialect::Larder), Compression::Auto);
        assert_eq!(compression(&[], Dialect::Redis), Compression::No);
        let request = [from(Source::RedisConf, "compression", "auto")];
        assert_eq!(compression(&request, Dialect::Redis), Compression::Auto);
    }

    #[test]
    fn users_add_up_and_addresses_do_not() {
        let settings = [
            from(Source::RedisConf, "user", "default off"),
            from(Source::RedisConf, "bind", "0.0.0.0"),
            Setting::flag("user", "ann on"),
            Setting::flag("bind", "127.0.0.1"),
        ];
        let config = configure(&settings, Dialect::Redis).expect("valid").config;
        assert_eq!(config.user.0, ["default off", "ann on"]);
        assert_eq!(config.bind.len(), 1);
    }
}
