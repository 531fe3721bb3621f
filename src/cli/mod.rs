//! The command line: flags derived from the parameter table, and subcommands for probes and cluster
//! administration.
//!
//! Flags follow redis-server: `--name value`, several values for list parameters, a configuration file as the
//! first word. Each error is one line with the expected value.
//!
//! - [`args`]: the subcommands and their flags
//! - [`cluster`](mod@cluster): `larder cluster`
//! - [`health`]: the lines and the exit code of a verdict
//! - [`watch`]: the subcommands that show the overview
//! - [`json`]: JSON output
//! - [`table`]: tables of text
//! - [`probe`](mod@probe): `larder ping` and `larder healthcheck`
//! - [`transfer`]: `larder import`, `larder export` and `larder upgrade`
//! - [`redis_conf`]: `--import-config`, and `--check-config` for a `redis.conf`
//! - [`logging`]: the log of this process

pub mod args;
pub mod cluster;
pub mod health;
pub mod json;
pub mod logging;
pub mod probe;
pub mod redis_conf;
pub mod table;
pub mod transfer;
pub mod watch;

use crate::base::version;
use crate::cli::args::{ProbeArgs, STEP_SECONDS, ServerFlags, Task};
use crate::cli::cluster::ClusterCommand;
use crate::cli::probe::{Health, Probe};
use crate::cli::redis_conf::Imported;
use crate::cli::transfer::Transfer;
use crate::cli::watch::events::EventsArgs;
use crate::cli::watch::top::TopArgs;
use crate::client::endpoint::{Endpoint, ServerTarget};
use crate::config::file;
use crate::config::param::{self, Param, ValueKind};
use crate::config::params::{Config, PARAMS};
use crate::config::sources::{self, Environment, Setting};
use crate::config::store::ConfigStore;
use crate::config::tls::TlsFiles;
use crate::config::types::BindAddress;
use anyhow::{Context, anyhow, bail};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, Subcommand, value_parser};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Flags that are not parameters.
const OWN_FLAGS: [&str; 9] = [
    "config",
    "check-config",
    "import-config",
    "print-config",
    "print-formats",
    "print-parameters",
    "help",
    "help-all",
    "version",
];
/// Parameters in `--help`; `--help-all` lists all.
const COMMON: [&str; 13] = [
    "bind",
    "port",
    "requirepass",
    "maxmemory",
    "maxmemory-policy",
    "cluster-seeds",
    "cluster-bootstrap-expect",
    "cluster-secret",
    "dir",
    "gateway-port",
    "loglevel",
    "logfile",
    "metrics-port",
];
/// Names of other servers' programs, which the first word of the command line may repeat.
const REDIS_PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];
/// The variable from which redis-cli takes its password.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// The variables that apply where a subcommand has no flag.
struct Defaults {
    environment: Environment,
    /// From [`PASSWORD_VARIABLE`].
    password: Option<String>,
}

/// The action that the command line selects.
#[derive(Debug)]
pub enum Invocation {
    Serve(ConfigStore),
    /// Prints the text and exits.
    Print(String),
    /// Prints a converted configuration file, and its notes on the standard error.
    Import(Imported),
    Probe(Probe),
    /// Runs `larder status`.
    Status {
        target: ServerTarget,
        json: bool,
    },
    /// Runs `larder top`.
    Top(ServerTarget, TopArgs),
    /// Runs `larder advise`.
    Advise {
        target: ServerTarget,
        json: bool,
    },
    /// Runs `larder events`.
    Events(ServerTarget, EventsArgs),
    /// Runs a `larder cluster` subcommand.
    Cluster(ClusterCommand),
    /// Runs `larder import`, `export` or `upgrade` on this server.
    Transfer(ServerTarget, Transfer),
}

/// Parses the command line, which starts with the program's name, and the environment. The error is one line for
/// the user.
pub fn parse(
    arguments: impl Iterator<Item = OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> anyhow::Result<Invocation> {
    let mut words = arguments.map(text).collect::<anyhow::Result<Vec<String>>>()?;
    // The command in a compose file for Redis's image begins with the program.
    if words.get(1).is_some_and(|word| REDIS_PROGRAMS.contains(&word.as_str())) {
        words.remove(1);
    }
    let variables: Vec<(OsString, OsString)> = variables.collect();
    let password = variables.iter().find(|(name, value)| name == PASSWORD_VARIABLE && !value.is_empty());
    let password = password.map(|(_, value)| value.to_string_lossy().into_owned());
    let environment = environment(variables.into_iter())?;
    let is_subcommand = words.get(1).is_some_and(|word| word == "help" || Task::has_subcommand(word));
    let (words, ignored) = if is_subcommand { (words, Vec::new()) } else { join_flag_values(&words)? };
    let matches = match command().try_get_matches_from(words) {
        Ok(matches) => matches,
        Err(error) => {
            return match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                    Ok(Invocation::Print(error.to_string()))
                }
                _ => Err(anyhow!(one_line(&error.to_string()))),
            };
        }
    };
    if matches.subcommand().is_none() {
        return server(&matches, &environment, ignored);
    }
    let defaults = Defaults { environment, password };
    let target_of = |flags: &ServerFlags| anyhow::Ok(target(flags, &defaults)?.0);
    Ok(match Task::from_arg_matches(&matches)? {
        Task::Ping(args) => Invocation::Probe(Probe { health: None, ..healthcheck(&args, &defaults)? }),
        Task::Healthcheck(args) => Invocation::Probe(healthcheck(&args, &defaults)?),
        Task::Status { server, json } => Invocation::Status { target: target_of(&server)?, json },
        Task::Top { top, server } => Invocation::Top(target_of(&server)?, top),
        Task::Advise { server, json } => Invocation::Advise { target: target_of(&server)?, json },
        Task::Events { events, server } => Invocation::Events(target_of(&server)?, events),
        Task::Cluster(task) => {
            Invocation::Cluster(ClusterCommand { target: target_of(task.server())?, task })
        }
        Task::Import { import, server } => {
            let (target, config) = target(&server, &defaults)?;
            Invocation::Transfer(target, Transfer::import(&import, &config)?)
        }
        Task::Export { export, server } => {
            Invocation::Transfer(target_of(&server)?, Transfer::Export(export))
        }
        Task::Upgrade(server) => Invocation::Transfer(target_of(&server)?, Transfer::Upgrade),
    })
}

/// An error as one line for the user. If a server has asked for a password, the line says how to give one.
pub fn error_line(error: &anyhow::Error) -> String {
    let line = format!("{error:#}");
    if !line.contains("NOAUTH ") {
        return line;
    }
    let line = line.trim_end_matches('.');
    format!(
        "{line}; give the password with -a or in {PASSWORD_VARIABLE}, or in the URL for the source of an import"
    )
}

fn text(word: OsString) -> anyhow::Result<String> {
    word.into_string().map_err(|word| anyhow!("{}: not valid UTF-8", word.to_string_lossy()))
}

/// Reads Larder's variables. Others need not be valid UTF-8.
fn environment(variables: impl Iterator<Item = (OsString, OsString)>) -> anyhow::Result<Environment> {
    let mut ours = Vec::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with("LARDER_")) else {
            continue;
        };
        ours.push((String::from(name), text(value).with_context(|| name.to_owned())?));
    }
    Ok(sources::environment(ours.into_iter())?)
}

/// Joins each parameter's flag with its values, for example `--bind 127.0.0.1 -::1` to `--bind=127.0.0.1
/// --bind=-::1`. Values may then begin with a dash, and a list ends at the next flag. Also returns the flags that
/// only redis-server has.
fn join_flag_values(words: &[String]) -> anyhow::Result<(Vec<String>, Vec<Setting>)> {
    let mut result = Vec::with_capacity(words.len());
    let mut ignored = Vec::new();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) else {
            result.push(word.clone());
            continue;
        };
        let (name, given) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (flag, None),
        };
        if OWN_FLAGS.contains(&name) {
            result.push(word.clone());
            continue;
        }
        let param = param::find_for_start(name).with_context(|| format!("--{name}"))?;
        let mut values: Vec<&str> = given.into_iter().collect();
        let wanted = if given.is_some() {
            0
        } else if param.many {
            usize::MAX
        } else {
            1
        };
        while values.len() < wanted && given.is_none() {
            match words.next_if(|next| !next.starts_with("--")) {
                Some(value) => values.push(value),
                None => break,
            }
        }
        if values.is_empty() {
            match param.kind {
                ValueKind::Only { value: "", .. } => values.push(""),
                // As in Redis, this turns periodic snapshots off.
                _ if param.name == "save" => values.push(""),
                _ => {
                    bail!("--{}: missing value; expected {}", param.name, param.expects());
                }
            }
        }
        if param.name.is_empty() {
            ignored.push(Setting { param, text: values.join(" "), origin: format!("--{name}") });
        } else if param.separator() != " " {
            result.push(format!("--{}={}", param.name, values.join(" ")));
        } else {
            result.extend(values.iter().map(|value| format!("--{}={value}", param.name)));
        }
    }
    Ok((result, ignored))
}

/// clap's message in one line, without the usage.
fn one_line(message: &str) -> String {
    let talk = |line: &&str| !line.starts_with("Usage:") && !line.starts_with("For more information");
    let lines = message.lines().map(str::trim).take_while(talk);
    let kept: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    let line = kept.join("; ");
    format!("{}; `larder --help-all` lists all flags", line.strip_prefix("error: ").unwrap_or(&line))
}

fn command() -> Command {
    let file = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf)).help(help)
    };
    let print = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
    };
    // The subcommands come first, because they would replace the `about` text by the comment of their enum.
    Task::augment_subcommands(Command::new("larder"))
        .version(version::with_commit())
        .about("A cache server that speaks the Redis protocol")
        .after_help(
            "These are the most common parameters; --help-all lists all. Set them by flag, environment variable\n\
             (LARDER_MAXMEMORY=1gb) or in a TOML file, which --print-config creates.",
        )
        .after_long_help(
            "Each parameter can also be set by an environment variable (LARDER_MAXMEMORY=1gb) or in a TOML file.",
        )
        .args_conflicts_with_subcommands(true)
        .disable_help_flag(true)
        .arg(Arg::new("help").short('h').long("help").action(ArgAction::HelpShort).help("Print help"))
        .arg(
            Arg::new("help-all")
                .long("help-all")
                .action(ArgAction::HelpLong)
                .help("Print help with all parameters"),
        )
        .arg(
            Arg::new("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Configuration file (TOML), as the first argument")
                .conflicts_with("config"),
        )
        .arg(file("config", "Configuration file (TOML) [env: LARDER_CONFIG]"))
        .arg(file("check-config", "Check a configuration file or a redis.conf and exit"))
        .arg(file("import-config", "Convert a redis.conf to Larder's format, print it and exit"))
        .arg(print(
            "print-config",
            "Print the effective configuration as a file and exit",
        ))
        .arg(print("print-formats", "Print the format levels that this release reads and exit").hide_short_help(true))
        .arg(print("print-parameters", "Print the table of parameters in Markdown").hide(true))
        .args(PARAMS.iter().map(flag))
}

fn flag(param: &'static Param) -> Arg {
    let default = if param.default.is_empty() { "\"\"" } else { param.default };
    let first_sentence = param.doc().split(". ").next().unwrap_or_default().trim_end_matches('.');
    Arg::new(param.name)
        .long(param.name)
        .action(ArgAction::Append)
        .allow_hyphen_values(true)
        .value_name(if param.many { "VALUE ..." } else { "VALUE" })
        .help_heading(param.section)
        .hide_short_help(!COMMON.contains(&param.name))
        .help(format!("{first_sentence} [default: {default}]"))
        .long_help(format!("{} [default: {default}]", param.doc()))
}

/// The configuration file: that of the command line, or else that of the variable.
fn file_of(given: Option<&PathBuf>, environment: &Environment) -> Option<PathBuf> {
    given.cloned().or_else(|| environment.file.as_ref().map(PathBuf::from))
}

fn server(
    matches: &ArgMatches,
    environment: &Environment,
    ignored: Vec<Setting>,
) -> anyhow::Result<Invocation> {
    if matches.get_flag("print-parameters") {
        return Ok(Invocation::Print(Config::markdown()));
    }
    if let Some(path) = matches.get_one::<PathBuf>("check-config") {
        if path.extension().is_some_and(|extension| extension == "conf") {
            return redis_conf::check(path).map(Invocation::Print);
        }
        let settings = file::read(path)?;
        sources::configure(&settings)?;
        let mut lines: Vec<String> = settings.iter().filter_map(Setting::warning).collect();
        lines.push(format!("{}: correct\n", path.display()));
        return Ok(Invocation::Print(lines.join("\n")));
    }
    if let Some(path) = matches.get_one::<PathBuf>("import-config") {
        return redis_conf::read(path).map(Invocation::Import);
    }
    let path = file_of(matches.get_one("config").or(matches.get_one("FILE")), environment);
    let flags = flags(matches);
    let overridden: Vec<&str> =
        environment.settings.iter().chain(&flags).map(|setting| setting.param.name).collect();
    let mut settings = sources::gather(path.as_deref(), &environment.settings, &flags)?;
    settings.extend(ignored);
    let config = sources::configure(&settings)?;
    if matches.get_flag("print-config") {
        return Ok(Invocation::Print(file::render(&config, &overridden)));
    }
    if matches.get_flag("print-formats") {
        return Ok(Invocation::Print(format!("{}\n", config.format_levels())));
    }
    let explicit = settings.iter().map(|setting| setting.param.name).collect();
    let warnings = settings.iter().filter_map(Setting::warning).collect();
    let store = ConfigStore::new(config, path.as_deref().map(absolute));
    Ok(Invocation::Serve(store.with_explicit(explicit).with_overridden(overridden).with_warnings(warnings)))
}

/// Makes the path independent of later changes of the working directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

/// The parameters set by flags, each once: the last value, or all values of a list.
fn flags(matches: &ArgMatches) -> Vec<Setting> {
    let mut settings = Vec::new();
    for param in PARAMS {
        let Some(values) = matches.get_many::<String>(param.name) else {
            continue;
        };
        let values: Vec<&str> = values.map(String::as_str).collect();
        let text = match values.last() {
            Some(last) if !param.many => String::from(*last),
            _ => String::from(values.join(param.separator()).trim()),
        };
        settings.push(Setting { param, text, origin: format!("--{}", param.name) });
    }
    settings
}

fn healthcheck(args: &ProbeArgs, defaults: &Defaults) -> anyhow::Result<Probe> {
    let flags = &args.server;
    let (target, config) = target(flags, defaults)?;
    // The configuration describes the page of its own server, not that of a server named by flags.
    let is_named = flags.host.is_some() || flags.port.is_some() || flags.unixsocket.is_some();
    let readiness = match config.metrics_port {
        0 => None,
        _ if is_named => None,
        port if config.tls_metrics => Some(Endpoint::NodeTls(
            connectable_host(&config.metrics_bind),
            port,
            TlsFiles::read(&config)?.into(),
        )),
        port => Some(Endpoint::Tcp(connectable_host(&config.metrics_bind), port)),
    };
    let target = ServerTarget { timeout: Duration::from_secs(args.timeout), ..target };
    Ok(Probe { target, health: Some(Health { readiness }) })
}

/// The server named by flags or by the configuration.
fn target(flags: &ServerFlags, defaults: &Defaults) -> anyhow::Result<(ServerTarget, Config)> {
    let environment = &defaults.environment;
    let path = file_of(flags.config.as_ref(), environment);
    let config = sources::configure(&sources::gather(path.as_deref(), &environment.settings, &[])?)?;

    let host = flags.host.clone();
    let port = flags.port;
    let by_name = host.is_some() || port.is_some() || flags.tls;
    let socket = flags.unixsocket.clone().or_else(|| {
        Some(config.unixsocket.clone()).filter(|path| !path.is_empty() && config.port == 0 && !by_name)
    });
    let host = host.unwrap_or_else(|| connectable_host(&config.bind));
    let uses_tls = config.tls_cluster
        || config.tls_port != 0 && port.map_or(config.port == 0, |port| port == config.tls_port);
    let password = flags.password.as_ref().or(defaults.password.as_ref());
    let target = ServerTarget {
        endpoint: match socket {
            Some(path) => Endpoint::Unix(PathBuf::from(path)),
            None if flags.tls => {
                let own_port = if config.tls_port == 0 { config.port } else { config.tls_port };
                Endpoint::Tls(host, port.unwrap_or(own_port), Some(tls_files(flags, &config)?.into()))
            }
            None if uses_tls => {
                Endpoint::NodeTls(host, port.unwrap_or(config.tls_port), TlsFiles::read(&config)?.into())
            }
            None => Endpoint::Tcp(host, port.unwrap_or(config.port)),
        },
        user: flags.user.clone().unwrap_or_default(),
        password: password.map_or(config.requirepass.expose(), String::as_str).to_owned(),
        timeout: Duration::from_secs(STEP_SECONDS),
    };
    Ok((target, config))
}

/// The certificates for `--tls`: those of the flags, or else those of the configuration.
fn tls_files(flags: &ServerFlags, config: &Config) -> anyhow::Result<TlsFiles> {
    let mut config = config.clone();
    config.tls_ca_cert_file = flags.cacert.clone().unwrap_or(config.tls_ca_cert_file);
    config.tls_cert_file = flags.cert.clone().unwrap_or(config.tls_cert_file);
    config.tls_key_file = flags.key.clone().unwrap_or(config.tls_key_file);
    Ok(TlsFiles::read(&config)?)
}

/// An address to reach a local server that listens on `addresses`.
fn connectable_host(addresses: &[BindAddress]) -> String {
    let ip = match addresses.first().map(|address| address.ip) {
        None => IpAddr::V4(Ipv4Addr::LOCALHOST),
        Some(IpAddr::V4(ip)) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        Some(IpAddr::V6(ip)) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        Some(ip) => ip,
    };
    ip.to_string()
}

#[cfg(test)]
mod tests {
    use super::{COMMON, command};
    use crate::config::param;

    #[test]
    fn the_command_line_is_sound_and_common_parameters_exist() {
        command().debug_assert();
        for name in COMMON {
            assert!(param::find(name).is_some_and(|param| param.name == name), "{name}");
        }
    }
}
