//! The command line: flags derived from the parameter table, and subcommands for probes and cluster
//! administration.
//!
//! Flags follow redis-server: `--name value`, several values for list parameters, a configuration file as the
//! first word. Each error is one line with the expected value.
//!
//! - [`cluster`](mod@cluster): `larder cluster`
//! - [`probe`](mod@probe): `larder ping` and `larder healthcheck`
//! - [`transfer`]: `larder import`, `larder export` and `larder upgrade`
//! - [`redis_conf`]: `--import-config`, and `--check-config` for a `redis.conf`
//! - [`logging`]: the log of this process

pub mod cluster;
pub mod logging;
pub mod probe;
pub mod redis_conf;
pub mod transfer;

use crate::base::limits::{CLUSTER_NODES_MAX, REPLICAS_MAX};
use crate::base::version;
use crate::cli::cluster::{ClusterCommand, ClusterTask};
use crate::cli::probe::{Health, Probe};
use crate::cli::redis_conf::Imported;
use crate::cli::transfer::Transfer;
use crate::client::endpoint::{Endpoint, ServerTarget};
use crate::config::file;
use crate::config::param::{self, Param, ValueKind};
use crate::config::params::{Config, PARAMS};
use crate::config::sources::{self, Environment, Setting};
use crate::config::store::ConfigStore;
use crate::config::tls::TlsFiles;
use crate::config::types::BindAddress;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Flags that are not parameters.
const OWN_FLAGS: [&str; 8] = [
    "config",
    "check-config",
    "import-config",
    "print-config",
    "print-parameters",
    "help",
    "help-all",
    "version",
];
/// Parameters in `--help`; `--help-all` lists all.
const COMMON: [&str; 15] = [
    "bind",
    "port",
    "requirepass",
    "threads",
    "maxmemory",
    "maxmemory-policy",
    "cluster-seeds",
    "cluster-bootstrap-expect",
    "cluster-secret",
    "cluster-port",
    "dir",
    "gateway-port",
    "loglevel",
    "logfile",
    "metrics-port",
];
/// Names of other servers' programs, which the first word of the command line may repeat.
const REDIS_PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];
/// Subcommands; they have their own flags.
const SUBCOMMANDS: [&str; 7] = ["ping", "healthcheck", "cluster", "import", "export", "upgrade", "help"];

/// Default timeout of a subcommand's steps.
const STEP_SECONDS: u64 = 5;

/// The action that the command line selects.
#[derive(Debug)]
pub enum Invocation {
    Serve(ConfigStore),
    /// Prints the text and exits.
    Print(String),
    /// Prints a converted configuration file, and its notes on the standard error.
    Import(Imported),
    Probe(Probe),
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
) -> Result<Invocation, String> {
    let mut words = arguments.map(text).collect::<Result<Vec<String>, String>>()?;
    // The command in a compose file for Redis's image begins with the program.
    if words.get(1).is_some_and(|word| REDIS_PROGRAMS.contains(&word.as_str())) {
        words.remove(1);
    }
    let environment = environment(variables)?;
    let is_subcommand = words.get(1).is_some_and(|word| SUBCOMMANDS.contains(&word.as_str()));
    let (words, ignored) = if is_subcommand { (words, Vec::new()) } else { join_flag_values(&words)? };
    let matches = match command().try_get_matches_from(words) {
        Ok(matches) => matches,
        Err(error) => {
            return match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
                    Ok(Invocation::Print(error.to_string()))
                }
                _ => Err(one_line(&error.to_string())),
            };
        }
    };
    match matches.subcommand() {
        Some(("cluster", matches)) => cluster_call(matches, &environment).map(Invocation::Cluster),
        Some((name @ ("import" | "export" | "upgrade"), matches)) => {
            Ok(Invocation::Transfer(target(matches, &environment)?.0, Transfer::parse(name, matches)?))
        }
        Some((name, matches)) => probe(name, matches, &environment).map(Invocation::Probe),
        None => server(&matches, &environment, ignored),
    }
}

fn text(word: OsString) -> Result<String, String> {
    word.into_string().map_err(|word| format!("{}: not valid UTF-8", word.to_string_lossy()))
}

/// Reads Larder's variables. Others need not be valid UTF-8.
fn environment(variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Environment, String> {
    let mut ours = Vec::new();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with("LARDER_")) else {
            continue;
        };
        ours.push((String::from(name), text(value).map_err(|why| format!("{name}: {why}"))?));
    }
    sources::environment(ours.into_iter())
}

/// Joins each parameter's flag with its values, for example `--bind 127.0.0.1 -::1` to `--bind=127.0.0.1
/// --bind=-::1`. Values may then begin with a dash, and a list ends at the next flag. Also returns the flags that
/// only redis-server has.
fn join_flag_values(words: &[String]) -> Result<(Vec<String>, Vec<Setting>), String> {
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
        let param = param::find_for_start(name).map_err(|why| format!("--{name}: {why}"))?;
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
                    return Err(format!("--{}: missing value; expected {}", param.name, param.expects()));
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
    Command::new("larder")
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
        .arg(print("print-parameters", "Print the table of parameters in Markdown").hide(true))
        .args(PARAMS.iter().map(flag))
        .subcommand(probe_command("ping", "Send PING to a running server"))
        .subcommand(probe_command(
            "healthcheck",
            "Exit with status 0 if a running server is ready, otherwise 1",
        ))
        .subcommand(cluster_command())
        .subcommands(transfer::commands().map(with_connection_flags))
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

fn probe_command(name: &'static str, about: &'static str) -> Command {
    with_connection_flags(Command::new(name).about(about)).arg(
        Arg::new("timeout")
            .long("timeout")
            .help("Timeout in seconds for connecting and for each reply")
            .value_parser(value_parser!(u64).range(1..=3600))
            .default_value("5"),
    )
}

fn cluster_command() -> Command {
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print one JSON object");
    let node = Arg::new("NODE").required(true).help("Node id, unique prefix of it, or host:port");
    let of_undrain =
        Arg::new("NODE").help("Node id, unique prefix of it, or host:port [default: the contacted node]");
    let drain_force = Arg::new("force")
        .long("force")
        .action(ArgAction::SetTrue)
        .help("Drain the node even if some of its keys do not fit into the others");
    let force = Arg::new("force")
        .long("force")
        .required(true)
        .action(ArgAction::SetTrue)
        .help("Confirm that most voters are permanently lost; data on them is discarded");
    let replicas = Arg::new("COUNT")
        .required(true)
        .value_parser(value_parser!(u64).range(0..=REPLICAS_MAX as u64))
        .help("Number of nodes that have a copy of each slot, besides its owner; 0 for none");
    let size = Arg::new("size")
        .long("size")
        .value_name("N")
        .value_parser(value_parser!(u64).range(1..=CLUSTER_NODES_MAX as u64))
        .default_value("1")
        .help("Minimum number of nodes");
    let limit = Arg::new("timeout")
        .long("timeout")
        .value_name("SECONDS")
        .value_parser(value_parser!(u64).range(1..=86_400))
        .default_value("60")
        .help("Timeout in seconds for the whole wait");
    Command::new("cluster")
        .about("Administer a cluster through one of its nodes")
        .subcommand_required(true)
        .subcommand(
            with_connection_flags(
                Command::new("status").about("Show nodes, slots, migrations, leader and voters"),
            )
            .arg(json),
        )
        .subcommand(
            with_connection_flags(
                Command::new("drain").about("Migrate a node's slots to the others, then remove the node"),
            )
            .arg(node)
            .arg(drain_force),
        )
        .subcommand(
            with_connection_flags(
                Command::new("undrain").about("Cancel a drain; a node that has left joins again"),
            )
            .arg(of_undrain),
        )
        .subcommand(
            with_connection_flags(
                Command::new("recover").about("Recover from quorum loss with the slot table of one node"),
            )
            .arg(force),
        )
        .subcommand(
            with_connection_flags(Command::new("replicas").about("Set the number of replicas of each slot"))
                .arg(replicas),
        )
        .subcommand(
            with_connection_flags(
                Command::new("wait").about("Wait until all nodes serve and slots are balanced"),
            )
            .arg(size)
            .arg(limit),
        )
}

/// Adds the flags for a connection; the short ones match redis-cli.
fn with_connection_flags(command: Command) -> Command {
    let option = |short: char, name: &'static str, help: &'static str| {
        Arg::new(name).short(short).long(name).help(help)
    };
    let host = "Server host [default: from the configuration]";
    let port = "Server port [default: from the configuration]";
    let password =
        "Password, visible to other users in `ps` [default: from the configuration or LARDER_REQUIREPASS]";
    command
        .disable_help_flag(true)
        .arg(Arg::new("help").long("help").action(ArgAction::Help).help("Print help"))
        .arg(option('h', "host", host))
        .arg(option('p', "port", port).value_parser(value_parser!(u16)))
        .arg(option('s', "unixsocket", "Unix socket, instead of host and port"))
        .arg(option('u', "user", "ACL user [default: default]"))
        .arg(option('a', "password", password).allow_hyphen_values(true))
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Configuration file of the server"),
        )
}

/// The configuration file: from the flag, the first argument or the variable, in this order.
fn file_of(matches: &ArgMatches, environment: &Environment) -> Option<PathBuf> {
    let flag = matches.get_one::<PathBuf>("config");
    let word = matches.try_get_one::<PathBuf>("FILE").ok().flatten();
    flag.or(word).cloned().or_else(|| environment.file.as_ref().map(PathBuf::from))
}

fn server(
    matches: &ArgMatches,
    environment: &Environment,
    ignored: Vec<Setting>,
) -> Result<Invocation, String> {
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
    let path = file_of(matches, environment);
    let mut settings = sources::gather(path.as_deref(), &environment.settings, &flags(matches))?;
    settings.extend(ignored);
    let config = sources::configure(&settings)?;
    if matches.get_flag("print-config") {
        return Ok(Invocation::Print(file::render(&config)));
    }
    let explicit = settings.iter().map(|setting| setting.param.name).collect();
    let warnings = settings.iter().filter_map(Setting::warning).collect();
    let store = ConfigStore::new(config, path.as_deref().map(absolute));
    Ok(Invocation::Serve(store.with_explicit(explicit).with_warnings(warnings)))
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

fn probe(name: &str, matches: &ArgMatches, environment: &Environment) -> Result<Probe, String> {
    let (target, config) = target(matches, environment)?;
    // The configuration describes the page of its own server, not that of a server named by flags.
    let is_named = ["host", "port", "unixsocket"].iter().any(|flag| matches.contains_id(flag));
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
    let seconds = matches.get_one::<u64>("timeout").copied().unwrap_or(STEP_SECONDS);
    Ok(Probe {
        endpoint: target.endpoint,
        user: target.user,
        password: target.password,
        timeout: Duration::from_secs(seconds),
        health: (name != "ping").then_some(Health { readiness }),
    })
}

fn cluster_call(matches: &ArgMatches, environment: &Environment) -> Result<ClusterCommand, String> {
    let Some((name, matches)) = matches.subcommand() else {
        return Err(String::from(
            "cluster: missing subcommand; expected status, drain, undrain, recover, replicas or wait",
        ));
    };
    let (target, _) = target(matches, environment)?;
    let number = |name: &str| matches.get_one::<u64>(name).copied().unwrap_or(1);
    let task = match name {
        "drain" => ClusterTask::Drain {
            node: matches.get_one::<String>("NODE").cloned().unwrap_or_default(),
            force: matches.get_flag("force"),
        },
        "undrain" => ClusterTask::Undrain { node: matches.get_one::<String>("NODE").cloned() },
        "recover" => ClusterTask::Recover,
        "replicas" => ClusterTask::SetReplicas { count: number("COUNT") },
        "wait" => {
            ClusterTask::Wait { size: number("size") as usize, limit: Duration::from_secs(number("timeout")) }
        }
        _ => ClusterTask::Status { json: matches.get_flag("json") },
    };
    Ok(ClusterCommand { target, task })
}

/// The server named by flags or by the configuration.
fn target(matches: &ArgMatches, environment: &Environment) -> Result<(ServerTarget, Config), String> {
    let path = file_of(matches, environment);
    let config = sources::configure(&sources::gather(path.as_deref(), &environment.settings, &[])?)?;
    let given = |name: &str| matches.get_one::<String>(name).cloned();
    let host = given("host");
    let port = matches.get_one::<u16>("port").copied();
    let by_name = host.is_some() || port.is_some();
    let socket = given("unixsocket").or_else(|| {
        Some(config.unixsocket.clone()).filter(|path| !path.is_empty() && config.port == 0 && !by_name)
    });
    let host = host.unwrap_or_else(|| connectable_host(&config.bind));
    let uses_tls = config.tls_cluster
        || config.tls_port != 0 && port.map_or(config.port == 0, |port| port == config.tls_port);
    let target = ServerTarget {
        endpoint: match socket {
            Some(path) => Endpoint::Unix(PathBuf::from(path)),
            None if uses_tls => {
                Endpoint::NodeTls(host, port.unwrap_or(config.tls_port), TlsFiles::read(&config)?.into())
            }
            None => Endpoint::Tcp(host, port.unwrap_or(config.port)),
        },
        user: given("user").unwrap_or_default(),
        password: given("password").unwrap_or_else(|| String::from(config.requirepass.expose())),
        timeout: Duration::from_secs(STEP_SECONDS),
    };
    Ok((target, config))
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
