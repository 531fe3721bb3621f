//! Parameters from the file, the environment, flags and CONFIG SET, with their precedence and error
//! messages.

use std::ffi::OsString;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

use larder::base::version::LARDER_VERSION;
use larder::cli::{self, Invocation, logging};
use larder::config::param::{self, Param, ValueKind};
use larder::config::params::{Config, PARAMS};
use larder::config::redis::Dialect;
use larder::config::store::ConfigStore;
use larder::config::{file, sources};
use support::program::larder_path;

/// A valid value that differs from the default.
fn other_value(param: &Param) -> String {
    let chosen = match param.name {
        "bind" | "metrics-bind" | "cluster-bind" => "127.0.0.2 -::",
        "unixsocket" => "/run/larder.sock",
        "unixsocketperm" => "700",
        "requirepass" | "masterauth" | "cluster-secret-accepted" => "-p \"ss# word",
        "maxmemory" | "maxmemory-clients" => "7340033",
        "maxmemory-policy" => "volatile-ttl",
        "compression" => "yes",
        "redis-version" => "8.0.2",
        "loglevel" => "verbose",
        "logformat" => "json",
        "logfile" => "/var/log/larder.log",
        "client-output-buffer-limit" => "normal 1 2 3 slave 4096 5 6 pubsub 7 8 9",
        "latency-tracking-info-percentiles" => "0 12.5 100",
        "notify-keyspace-events" => "g$KE",
        "enable-debug-command" => "local",
        "cluster-write-acks" => "all",
        "cluster-seeds" => "10.0.0.1:17000 larder.cache.svc",
        "cluster-name" | "cluster-secret" | "cluster-zone" => "one of ours",
        "sentinel-master-name" | "node-name" => "cache",
        "cluster-announce-ip" => "10.0.0.1",
        "cluster-announce-hostname" => "cache-0.cache",
        "cluster-announce-external-host" => "cache.example.net",
        "dir" => "/var/lib/larder",
        "dbfilename" | "masteruser" | "aclfile" | "tls-cert-file" | "tls-key-file"
        | "tls-ca-cert-file" => "other",
        // The start reads these files.
        name if name.ends_with("-file") => "LICENSE",
        "user" => "ann on nopass",
        "prefix-rule" => "queue: DB 0 EVICT no",
        "tls-auth-clients-user" => "CN",
        "tls-protocols" => "TLSv1.3",
        "acl-pubsub-default" => "allchannels",
        "save" => "60 1 10 100",
        "replicaof" => "redis.example.net 6380",
        _ => "",
    };
    if !chosen.is_empty() {
        return String::from(chosen);
    }
    match (param.kind, param.default) {
        (ValueKind::Integer { max, .. }, default) => {
            let default: i64 = default.parse().expect("an integer");
            let other = if default == max {
                default - 1
            } else {
                default + 1
            };
            other.to_string()
        }
        (ValueKind::Memory { .. }, _) => String::from("3145728"),
        (ValueKind::Only { value, .. }, _) => String::from(value),
        (ValueKind::Typed, "yes") => String::from("no"),
        (ValueKind::Typed, "no") => String::from("yes"),
        (ValueKind::Typed, default) => {
            panic!("{}: give a value other than {default:?}", param.name)
        }
    }
}

fn words(list: &[&str]) -> impl Iterator<Item = OsString> {
    let list: Vec<OsString> = std::iter::once("larder")
        .chain(list.iter().copied())
        .map(OsString::from)
        .collect();
    list.into_iter()
}

fn variables(list: &[(&str, &str)]) -> impl Iterator<Item = (OsString, OsString)> {
    let list: Vec<(OsString, OsString)> = list
        .iter()
        .map(|&(name, value)| (name.into(), value.into()))
        .collect();
    list.into_iter()
}

/// The configuration that results from these arguments and variables.
pub fn served(arguments: &[&str], environment: &[(&str, &str)]) -> Result<ConfigStore, String> {
    match cli::parse(words(arguments), variables(environment))
        .map_err(|error| format!("{error:#}"))?
    {
        Invocation::Serve(store) => Ok(*store),
        _ => panic!("{arguments:?} does not serve"),
    }
}

pub fn value(store: &ConfigStore, name: &str) -> String {
    let mut found = store.get(&[name.as_bytes()]);
    assert_eq!(found.len(), 1, "CONFIG GET {name}");
    let secret = PARAMS
        .iter()
        .find(|param| param.name == name && param.secret);
    secret.map_or(found.remove(0).1, |param| param.print(&store.load()))
}

/// Runs the program without LARDER_ variables of the developer's shell.
pub fn larder(arguments: &[&str]) -> Output {
    let mut command = Command::new(larder_path());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("LARDER_") {
            command.env_remove(name);
        }
    }
    command.args(arguments).output().expect("the program runs")
}

#[test]
fn every_parameter_works_in_all_sources() {
    let folder = tempfile::tempdir().expect("a folder");
    // These are valid only with other parameters; tests/security and tests/cluster have them.
    let dependent = ["tls-cluster", "sentinel-port", "min-replicas-to-write"];
    for param in param::effective().filter(|param| !dependent.contains(&param.name)) {
        let other = other_value(param);
        let name = param.name;

        let by_flag = served(&[&format!("--{name}={other}")], &[]).expect(name);
        assert_eq!(value(&by_flag, name), other, "--{name}");

        let by_variable = served(&[], &[(&param.variable(), &other)]).expect(name);
        assert_eq!(value(&by_variable, name), other, "{}", param.variable());

        let path = folder.path().join("larder.toml");
        fs::write(&path, format!("{name} = {}\n", param.toml(&by_flag.load()))).expect("a file");
        let by_file = served(&[path.to_str().expect("UTF-8")], &[]).expect(name);
        assert_eq!(value(&by_file, name), other, "{name} in a file");
        assert_eq!(*by_file.load(), *by_flag.load(), "{name}");

        let by_set = ConfigStore::new(Config::default(), None);
        let set = by_set.set(&[(name.as_bytes(), other.as_bytes())]);
        assert_eq!(set.is_ok(), param.mutable, "CONFIG SET {name}: {set:?}");
        if param.mutable {
            // At the start, `save` also chooses a `dir`.
            let expected = Config {
                dir: String::new(),
                ..Config::clone(&by_flag.load())
            };
            assert_eq!(*by_set.load(), expected, "CONFIG SET {name}");
        }
    }
}

#[test]
fn config_set_accepts_the_output_of_config_get() {
    let store = ConfigStore::new(Config::default(), None);
    for param in PARAMS
        .iter()
        .filter(|param| param.mutable && param.name != "maxmemory")
    {
        let shown = value(&store, param.name);
        store
            .set(&[(param.name.as_bytes(), shown.as_bytes())])
            .expect(param.name);
    }
    assert_eq!(*store.load(), Config::default());
}

#[test]
fn flags_override_environment_file_and_default() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("larder.toml");
    fs::write(&path, "hz = 20\ntimeout = 21\nmaxclients = 22\n").expect("a file");
    let path = path.to_str().expect("UTF-8");
    let environment = [
        ("LARDER_HZ", "30"),
        ("LARDER_TIMEOUT", "31"),
        ("LARDER_CONFIG", path),
    ];
    let store = served(&["--hz", "40"], &environment).expect("three sources");
    let all = ["hz", "timeout", "maxclients", "databases"].map(|name| value(&store, name));
    assert_eq!(all, ["40", "31", "22", "16"]);
    assert_eq!(store.file(), Some(Path::new(path)));
}

#[test]
fn a_file_on_the_command_line_does_not_replace_that_of_the_variable() {
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(
        folder.path().join("secret.toml"),
        "requirepass = \"hush\"\n",
    )
    .expect("a file");
    fs::write(folder.path().join("other.conf"), "timeout 5\n").expect("a file");
    let run = |words: &[&str]| {
        let mut command = Command::new(larder_path());
        command
            .current_dir(&folder)
            .env("LARDER_CONFIG", "secret.toml");
        support::tool::run(command.args(words).arg("--print-config"), b"")
    };

    for words in [
        &["other.conf"][..],
        &["--config", "other.conf"],
        &["redis-server", "other.conf"],
    ] {
        let ended = run(words);
        assert_eq!(ended.status.code(), Some(1), "{words:?}");
        assert!(
            ended.all().contains("LARDER_CONFIG names secret.toml"),
            "{}",
            ended.all()
        );
    }
    assert!(run(&["./secret.toml"]).status.success());
}

#[test]
fn flags_work_as_in_redis_server() {
    let line = "--port 7000 --maxmemory 64mb --maxmemory-policy allkeys-lru --threads 2 --bind 127.0.0.1 -::1 \
                --slowlog-log-slower-than -1 --client-output-buffer-limit normal 1 2 3 pubsub 4 5 6 \
                --client-output-buffer-limit slave 7 8 9 --HZ 1 --hz 50 --hash-max-ziplist-entries 9";
    let mut arguments: Vec<&str> = line.split_whitespace().collect();
    arguments.extend(["--save", "", "--appendonly", "no", "--requirepass", "-x"]);
    let store = served(&arguments, &[]).expect("all of them");
    for (name, expected) in [
        ("port", "7000"),
        ("maxmemory", "67108864"),
        ("bind", "127.0.0.1 -::1"),
        ("slowlog-log-slower-than", "-1"),
        (
            "client-output-buffer-limit",
            "normal 1 2 3 slave 7 8 9 pubsub 4 5 6",
        ),
        ("hz", "50"),
        ("hash-max-listpack-entries", "9"),
        ("save", ""),
        ("requirepass", "-x"),
    ] {
        assert_eq!(value(&store, name), expected, "{name}");
    }
    assert!(served(&["--save", "--hz", "20"], &[]).is_ok());
}

#[test]
fn the_sample_configuration_is_up_to_date() {
    let printed = larder(&["--print-config"]);
    assert!(printed.status.success());
    let kept = fs::read_to_string("config/larder.toml").expect("config/larder.toml");
    let printed = String::from_utf8(printed.stdout).expect("UTF-8");
    assert!(
        printed == kept,
        "run: cargo run -- --print-config > config/larder.toml"
    );
    let settings = file::parse("larder.toml", &kept).expect("our own file");
    let startup = sources::configure(&settings, Dialect::Larder).expect("our own values");
    assert_eq!(
        (startup.config, startup.without_effect),
        (Config::default(), None)
    );
    let checked = larder(&["--check-config", "config/larder.toml"]);
    assert!(checked.status.success());
}

#[test]
fn errors_are_one_line_with_exit_status_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("wrong.toml");
    fs::write(
        &path,
        "# first\nhz = 10\nmaxmemory-polcy = \"allkeys-lru\"\n",
    )
    .expect("a file");
    let wrong = path.to_str().expect("UTF-8");
    let cases: [(&[&str], &str); 17] = [
        (
            &["--check-config", wrong],
            "wrong.toml:3: unknown parameter 'maxmemory-polcy'; did you mean 'maxmemory-policy'?",
        ),
        (&[wrong], "wrong.toml:3: unknown parameter"),
        (
            &["--config", wrong, "--port", "1"],
            "wrong.toml:3: unknown parameter",
        ),
        (
            &["--prot", "1"],
            "--prot: unknown parameter 'prot'; did you mean 'port'?",
        ),
        (
            &["--port", "x"],
            "--port: expected an integer from 0 to 65535, got 'x'",
        ),
        (
            &["--port"],
            "--port: missing value; expected an integer from 0 to 65535",
        ),
        (
            &["--maxmemory", "1x"],
            "--maxmemory: expected `auto`, a memory size",
        ),
        (&["--requirepass"], "--requirepass: missing value"),
        (
            &["/nonexistent.toml"],
            "cannot read the configuration file /nonexistent.toml",
        ),
        (&["--hz", "5", "6"], "--hz: expected one value, got 2"),
        (
            &["stauts"],
            "unknown command 'stauts'; did you mean 'status'?",
        ),
        (
            &["ping", "-p", "1"],
            "unknown command 'ping'; use `larder cli PING`",
        ),
        (
            &["version"],
            "unknown command 'version'; use `larder --version`",
        ),
        (&["--print-config", "status"], "status"),
        (
            &["import", "127.0.0.1:6379"],
            "write it as redis://host:port",
        ),
        (
            &["cluster", "drain"],
            "were not provided: <NODE>; see `larder help cluster`",
        ),
        (&["-q"], "unexpected argument '-q'"),
    ];
    for (arguments, expected) in cases {
        let output = larder(arguments);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {said}");
        assert!(said.contains(expected), "{arguments:?}: {said}");
        assert_eq!(said.lines().count(), 1, "{arguments:?}: {said}");
        assert!(output.stdout.is_empty());
    }
    let why = served(&[], &[("LARDER_DATABASES", "0")]).expect_err("out of range");
    assert_eq!(
        why,
        "LARDER_DATABASES: expected an integer from 1 to 16, got '0'"
    );
}

#[test]
fn a_wrong_password_value_is_never_shown() {
    let why = served(&[], &[("LARDER_REQUIREPASS", "hush")])
        .map(|store| format!("{:?} {:?}", store, store.load()));
    assert!(!why.expect("a password").contains("hush"));
}

#[test]
fn help_lists_every_flag() {
    let printed = |flag: &str| String::from_utf8_lossy(&larder(&[flag]).stdout).into_owned();
    for flag in ["--version", "-v"] {
        // A release build adds its commit in parentheses.
        let line = printed(flag);
        let version = line.trim_end().split(" (").next();
        assert_eq!(version, Some(&*format!("larder {LARDER_VERSION}")));
    }
    let text = printed("--help");
    let all = printed("--help-all");
    for param in PARAMS {
        assert_eq!(
            all.contains(&format!("--{} ", param.name)),
            param.listed,
            "{}",
            param.name
        );
    }
    assert_eq!(text, printed("-h"));
    assert!(
        text.lines().count() <= 64 && text.contains("--help-all"),
        "{text}"
    );
    assert!(
        text.contains("--maxmemory ") && !text.contains("No effect"),
        "{text}"
    );
    assert!(!all.contains("--print-parameters"), "{all}");
}

#[test]
fn each_subcommand_has_its_help_its_completions_and_its_part_of_the_manual() {
    let printed = |words: &[&str]| {
        let output = larder(words);
        assert!(
            output.status.success(),
            "{words:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let manual = printed(&["man"]);
    let completions = printed(&["completions", "bash"]);
    let mut commands = vec![(Vec::new(), cli::help::command())];
    while let Some((path, command)) = commands.pop() {
        let words: Vec<&str> = path.iter().map(String::as_str).collect();
        let name = [&["larder"], &words[..]].concat().join(" ");
        assert!(
            printed(&[&words[..], &["--help"]].concat()).contains(&format!("Usage: {name}")),
            "{name}"
        );
        assert!(
            command.has_subcommands() || manual.contains(&format!(".SS \"{name}\"")),
            "{name}"
        );
        for below in command.get_subcommands() {
            assert!(
                completions.contains(&format!(",{})", below.get_name())),
                "{name}"
            );
            commands.push((
                [&path[..], &[below.get_name().to_owned()]].concat(),
                below.clone(),
            ));
        }
    }
    assert!(manual.contains("maxmemory\\-policy") && completions.contains("--maxmemory-policy"));
}

/// The only test here that starts the log, of which a process has one.
#[test]
fn config_set_loglevel_changes_the_running_log() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("log");
    let path = path.to_str().expect("UTF-8");
    let store = served(
        &[
            "--loglevel",
            "warning",
            "--logformat",
            "json",
            "--logfile",
            path,
        ],
        &[],
    )
    .expect("flags");
    let log = logging::start(&store.load()).expect("a log");
    store.on_change(log.listener());
    let level = |name: &str| {
        store
            .set(&[(b"loglevel", name.as_bytes())])
            .expect("a level")
    };
    tracing::info!("first");
    level("notice");
    tracing::info!(number = 2, "second");
    level("nothing");
    tracing::error!("third");
    level("debug");
    tracing::trace!("fourth");
    let text = fs::read_to_string(path).expect("lines");
    // The log is that of the whole process, so the embedded servers of other tests write to it,
    // too.
    let messages =
        ["first", "second", "third", "fourth"].map(|word| format!("\"message\":\"{word}\""));
    let is_own = |line: &&str| messages.iter().any(|message| line.contains(message));
    let lines: Vec<&str> = text.lines().filter(is_own).collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(
        lines[0].contains("\"message\":\"second\",\"number\":2"),
        "{text}"
    );
    assert!(
        lines[1].contains("\"level\":\"TRACE\"") && lines[1].contains("fourth"),
        "{text}"
    );
}

#[test]
fn ping_and_healthcheck_return_an_exit_status() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let port = listener
        .local_addr()
        .expect("an address")
        .port()
        .to_string();
    let server = std::thread::spawn(move || {
        for _ in 0..2 {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut request = [0; 64];
            let read = stream.read(&mut request).expect("a request");
            assert_eq!(&request[..read], b"*1\r\n$4\r\nPING\r\n");
            let replies = b"+PONG\r\n-ERR This instance has cluster support disabled\r\n$0\r\n\r\n";
            stream.write_all(replies).expect("replies");
        }
    });
    let pong = larder(&["cli", "-h", "127.0.0.1", "-p", &port, "PING"]);
    assert_eq!(
        (pong.status.code(), pong.stdout.as_slice()),
        (Some(0), b"PONG\n".as_slice())
    );
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("larder.toml");
    fs::write(&path, format!("port = {port}\nmetrics-port = 0\n")).expect("a file");
    let healthy = larder(&["healthcheck", "--config", path.to_str().expect("UTF-8")]);
    assert_eq!(
        (healthy.status.code(), healthy.stdout.as_slice()),
        (Some(0), b"".as_slice())
    );
    server.join().expect("two clients");
    let gone = larder(&["healthcheck", "--port", &port]);
    assert_eq!(gone.status.code(), Some(1));
    assert_eq!(String::from_utf8_lossy(&gone.stderr).lines().count(), 1);
}
