//! From the file, the environment and the flags to the configuration of a server.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use anyhow::bail;

use crate::flags;
use crate::redis_conf::{self, Imported};
use larder_base::version::RedisVersion;
use larder_command::acl::protection;
use larder_command::families;
use larder_config::environment::Environment;
use larder_config::file;
use larder_config::redis::Dialect;
use larder_config::sources::{self, Setting, Startup};
use larder_config::types::BindAddress;

/// The sources of a configuration.
pub(crate) struct Sources {
    /// A TOML file or a `redis.conf`.
    pub file: Option<PathBuf>,
    /// From the environment and the flags.
    pub settings: Vec<Setting>,
    environment: Environment,
}

impl Sources {
    /// The environment, with the file of the command line, or else that of the variable.
    pub(crate) fn new(file: Option<&PathBuf>, environment: &Environment) -> Self {
        Self {
            file: file
                .cloned()
                .or_else(|| environment.file.as_ref().map(PathBuf::from)),
            settings: environment.settings.clone(),
            environment: environment.clone(),
        }
    }

    /// Reads the files, and checks all settings. The error has one line for each mistake.
    pub(crate) fn configure(&self) -> anyhow::Result<Startup> {
        let (mut settings, dialect) = self.read()?;
        for setting in &mut settings {
            resolve_host_names(setting)?;
        }

        let variables = &self.environment.of_images;
        if !self.applies_image_variables(dialect) {
            let mut startup = sources::configure(&settings, dialect)?;
            startup.access.warning = variables.warning_if_set();
            for variable in variables.flags().into_keys() {
                startup.warnings.push(format!(
                    "{variable} is ignored under the name larder; put its flags on the command line"
                ));
            }
            return Ok(startup);
        }

        let added = variables.password_settings(&settings)?;
        settings.extend_from_slice(&added);
        let mut startup = sources::configure(&settings, dialect)?;
        startup.password_origin = added
            .last()
            .map(|setting| format!("{} sets the password", setting.origin));
        startup.access.objection = variables.objection();
        startup.access.warning = variables.warning_if_empty();
        startup.warnings.extend(variables.warning_of_ignored());
        Ok(startup)
    }

    /// Whether `REDIS_PASSWORD`, `REDIS_ARGS` and their like are meant for this server.
    fn applies_image_variables(&self, dialect: Dialect) -> bool {
        dialect == Dialect::Redis || self.environment.is_in_image
    }

    /// As [`configure`](Self::configure), for a server. It also fails if that would be open against
    /// its settings.
    pub(crate) fn configure_server(&self) -> anyhow::Result<Startup> {
        let mut startup = self.configure()?;
        // The rules of users name commands, so the table must be installed.
        families::table();
        protection::check(&mut startup)?;
        Ok(startup)
    }

    /// The value of `redis-version`, whatever mistakes the other settings have.
    pub(crate) fn reported_version(&self) -> anyhow::Result<RedisVersion> {
        let (mut settings, _) = self.read()?;
        settings.retain(|setting| setting.is_named("redis-version"));
        Ok(sources::configure(&settings, Dialect::Larder)?
            .config
            .redis_version)
    }

    /// The settings of all sources. With a `redis.conf` they are for Redis, whatever the program's
    /// name is.
    fn read(&self) -> anyhow::Result<(Vec<Setting>, Dialect)> {
        let mut settings = Vec::new();
        let mut dialect = self.environment.dialect;
        if let Some(path) = &self.file {
            let name = path.display().to_string();
            let bytes = file::bytes(path)?;
            if file::is_redis_conf(path, &String::from_utf8_lossy(&bytes)) {
                dialect = Dialect::Redis;
                settings = redis_conf::parse(&name, &bytes)?;
            } else {
                settings = file::parse(&name, &file::contents(path)?)?;
            }
        }
        // These flags come first, so that the command line overrides them.
        if self.applies_image_variables(dialect) {
            for (variable, words) in self.environment.of_images.flags() {
                settings.extend(flags::of_variable(variable, &words)?);
            }
        }
        settings.extend_from_slice(&self.settings);
        Ok((redis_conf::include(settings)?, dialect))
    }
}

/// Replaces the host names in `bind` and its like by their addresses.
fn resolve_host_names(setting: &mut Setting) -> anyhow::Result<()> {
    if !["bind", "cluster-bind", "metrics-bind"]
        .iter()
        .any(|name| setting.is_named(name))
    {
        return Ok(());
    }

    let mut words = Vec::new();
    for word in setting.text.split_whitespace() {
        let host = word.trim_start_matches('-');
        // An invalid address stays, for the error of the parameter.
        let is_name = host.contains(|letter: char| letter.is_ascii_alphabetic());
        if !is_name || host.contains(':') {
            words.push(word.to_owned());
            continue;
        }

        let is_optional = host != word;
        let found: BTreeSet<IpAddr> = match (host, 0).to_socket_addrs() {
            Ok(addresses) => addresses.map(|address| address.ip()).collect(),
            Err(_) if is_optional => continue,
            Err(why) => bail!(
                "{}: cannot resolve {host}; use an address: {why}",
                setting.place()
            ),
        };

        let has_ipv4 = found.iter().any(|ip| ip.is_ipv4());
        for ip in found {
            // Many machines have an IPv6 address for a name, and no IPv6. So that address is
            // optional if the name also has one of IPv4.
            words.push(
                BindAddress {
                    ip,
                    optional: is_optional || has_ipv4 && ip.is_ipv6(),
                }
                .to_string(),
            );
        }
    }
    setting.text = words.join(" ");
    Ok(())
}

/// Checks one file without the environment, and converts it to TOML. The error has one line for
/// each mistake.
pub(crate) fn examine(path: &Path) -> anyhow::Result<Imported> {
    let mut sources = Sources::new(Some(&path.to_owned()), &Environment::default());
    let (settings, dialect) = sources.read()?;
    let mut notes = Vec::new();
    // The files of Linux distributions have this line, and their units for systemd override it.
    let daemonize = settings
        .iter()
        .rfind(|setting| setting.is_named("daemonize") && dialect == Dialect::Redis);
    if let Some(setting) = daemonize.filter(|setting| setting.text.eq_ignore_ascii_case("yes")) {
        notes.push(format!(
            "{}: Larder runs in the foreground; remove the line, or add `--daemonize no`",
            setting.place()
        ));
        sources.settings.push(Setting::flag("daemonize", "no"));
    }
    let startup = sources.configure_server()?;
    let toml = redis_conf::convert(&startup);
    notes.extend(startup.warnings);
    notes.extend(startup.without_effect);
    Ok(Imported { toml, notes })
}
