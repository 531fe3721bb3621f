//! Under the names `redis-server` and `valkey-server`, the program does what those do, or it
//! refuses to start.

mod append_only;
mod config;
mod passwords;
mod snapshots;
mod variables;

use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool::{self, Finished};
use tempfile::TempDir;

/// Longest time of a run that must end without a signal. It only ends a server that has wrongly
/// started.
const RUN_LIMIT: Duration = Duration::from_secs(30);

/// A folder with the program under test by all its names. It is the working directory of its
/// servers.
struct Installation(TempDir);

impl Installation {
    fn new() -> Self {
        let installation = Self(TempDir::new().expect("a folder"));
        fs::create_dir(installation.path("bin")).expect("a folder");
        for name in ["larder", "redis-cli", "redis-server", "valkey-server"] {
            symlink(larder_path(), installation.path("bin").join(name)).expect("a link");
        }
        installation
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a file");
    }

    /// A script that runs a line of the shell, such as `A=1 redis-server a.conf`, with its own
    /// arguments behind it.
    fn script(&self, line: &str) -> PathBuf {
        let folder = self.0.path().display();
        let path = self.path("start");
        tool::write_script(
            &path,
            &format!("#!/bin/sh\ncd {folder}\nexec env -i PATH={folder}/bin {line} \"$@\"\n"),
        );
        path
    }

    /// Starts the server of a line, and waits for the end of its load.
    #[track_caller]
    fn start(&self, line: &str) -> Server {
        let server = Server::start_program(
            &self.script(line).to_string_lossy(),
            &["--bind", "127.0.0.1"],
        );
        wait_until("the keys are loaded", || {
            !server
                .connect()
                .line("PING")
                .to_string()
                .contains("LOADING")
        });
        server
    }

    #[track_caller]
    fn run(&self, line: &str, flags: &[&str]) -> Finished {
        let finished = tool::run_for(Command::new(self.script(line)).args(flags), b"", RUN_LIMIT);
        finished.unwrap_or_else(|output| panic!("`{line}` does not end:\n{output}"))
    }

    /// The error with which the server of a line refuses to start.
    #[track_caller]
    fn refusal(&self, line: &str) -> String {
        let finished = self.run(
            line,
            &["--bind", "127.0.0.1", "--port", &reserve_port().to_string()],
        );
        assert_eq!(
            (finished.status.code(), finished.stderr.lines().count()),
            (Some(1), 1),
            "{}",
            finished.all()
        );
        finished.stderr
    }
}

#[test]
fn the_version_text_and_the_ready_line_are_those_of_the_name() {
    let installation = Installation::new();
    for (line, beginning) in [
        ("redis-server --version", "Redis server v=7.4.1 sha="),
        ("valkey-server -v", "Valkey server v=7.4.1 sha="),
        (
            "larder valkey-server --version",
            "Valkey server v=7.4.1 sha=",
        ),
        (
            "LARDER_REDIS_VERSION=8.0.2 REDIS_PASSWORD_FILE=none redis-server --version",
            "Redis server v=8.0.2 ",
        ),
        ("larder --version", "larder "),
    ] {
        let finished = installation.run(line, &[]);
        assert!(
            finished.stdout.starts_with(beginning),
            "{line}: {}",
            finished.all()
        );
    }
    for name in ["redis-server", "valkey-server"] {
        let server = installation.start(&format!("{name} --unixsocket {name}.sock"));
        let count = |kind| {
            server
                .output()
                .matches(&format!(" * Ready to accept connections {kind}\n"))
                .count()
        };
        wait_until("the log has the lines", || count("unix") == 1);
        assert_eq!((count("tcp"), count("tls")), (1, 0));
    }
}

#[test]
fn a_parameter_sets_the_reported_version() {
    let installation = Installation::new();
    let server = installation.start("larder --redis-version 8.2.3");
    let mut client = server.connect();
    assert!(
        client
            .line("INFO server")
            .text()
            .contains("redis_version:8.2.3\r\n")
    );
    assert_eq!(client.line("HELLO").items()[3].text(), "8.2.3");
    client.check("EVAL \"return redis.REDIS_VERSION\" 0", "\"8.2.3\"");
    client.check(
        "EVAL \"return redis.REDIS_VERSION_NUM\" 0",
        &0x08_02_03.to_string(),
    );
    let library = "#!lua name=l\nlocal at_load = redis.REDIS_VERSION\n\
                   redis.register_function('f', function() return at_load .. ' ' .. redis.REDIS_VERSION end)";
    client.cmd(&["FUNCTION", "LOAD", library]);
    client.check("FCALL f 0", "\"8.2.3 8.2.3\"");
    for wrong in ["8", "8.0.256", "8.0.0.1"] {
        assert!(
            installation
                .refusal(&format!("larder --redis-version {wrong}"))
                .contains("three numbers")
        );
    }
}

#[test]
fn no_command_runs_in_another_database_after_the_select_of_a_promised_one() {
    let server = Installation::new().start("redis-server --databases 64 --save ''");
    let mut client = server.connect();
    client.check("SET key kept", "OK");
    for lines in [
        &[
            "SELECT 17",
            "FLUSHDB",
            "GET key",
            "EVAL \"return redis.call('DEL', 'key')\" 0",
        ][..],
        &["SELECT 16", "SELECT 64", "SELECT x", "DEL key"],
        &["EVAL \"redis.pcall('SELECT', 63) return redis.call('FLUSHDB')\" 0"],
    ] {
        let mut client = server.connect();
        for line in lines {
            assert!(client.line(line).is_error(), "{line}");
        }
        client.check_all("PING => PONG\nSELECT 0 => OK\nGET key => \"kept\"");
    }
    client.check("MULTI", "OK");
    for line in ["SELECT 17", "FLUSHDB", "EXEC", "FLUSHDB"] {
        assert!(client.line(line).is_error(), "{line}");
    }
    client.check_all("RESET => RESET\nEVAL \"redis.pcall('SELECT', 17)\" 0 => nil");
    // Redis refuses this one, too, and stays in its database.
    assert!(client.line("SELECT 64").is_error());
    client.check("GET key", "\"kept\"");
    if tool::is_installed("redis-cli", &["--version"]) {
        tool::run(
            Command::new("redis-cli").args(["-p", &server.port(), "-n", "17", "FLUSHDB"]),
            b"",
        );
        client.check("GET key", "\"kept\"");
    }
}

#[test]
fn port_zero_is_no_free_port() {
    let finished = Installation::new().run("redis-server --bind 127.0.0.1 --port 0", &[]);
    assert!(
        finished
            .stderr
            .contains("--port: with 0, the server would listen nowhere"),
        "{}",
        finished.all()
    );
}

#[test]
fn the_ports_are_those_of_redis_and_its_exporter_runs_beside_it() {
    let namespaces = [
        "--user",
        "--map-root-user",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
    ];
    if !tool::is_installed("unshare", &[&namespaces[..], &["ip", "link"]].concat())
        || !tool::is_installed("prometheus-redis-exporter", &["--version"])
        || !tool::is_installed("python3", &["--version"])
    {
        return;
    }
    let installation = Installation::new();
    let mut command = Command::new("unshare");
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/server/redis_names/sidecar.py"
    );
    command
        .args(namespaces)
        .args(["python3", script])
        .arg(installation.script("redis-server"));
    let finished = tool::run(&mut command, b"");
    assert!(finished.status.success(), "{}", finished.all());
}

#[test]
fn pytest_redis_works_with_its_defaults() {
    let python = env::var("LARDER_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned());
    if !tool::is_installed(&python, &["-c", "import pytest_redis"]) {
        return;
    }
    let installation = Installation::new();
    installation.write(
        "test_it.py",
        "def test_write(redisdb):\n    assert redisdb.set('a', 1) and 'larder_version' in redisdb.info()\n\
         def test_is_empty_again(redisdb):\n    assert redisdb.dbsize() == 0\n",
    );
    let path = format!(
        "{}:{}",
        installation.path("bin").display(),
        env::var("PATH").unwrap_or_default()
    );
    let mut command = Command::new(python);
    command
        .args(["-m", "pytest", "--basetemp", "tmp"])
        .current_dir(installation.path(""))
        .env("PATH", path);
    let finished = tool::run(&mut command, b"");
    assert!(
        finished.status.success() && finished.stdout.contains("2 passed"),
        "{}",
        finished.all()
    );
}

#[test]
fn the_client_ignores_mistakes_in_the_variables_of_the_server() {
    let installation = Installation::new();
    let server = installation.start("redis-server");
    let finished = installation.run(
        "LARDER_MISTAKE=1 redis-cli",
        &["-p", &server.port(), "PING"],
    );
    assert_eq!(finished.stdout, "PONG\n", "{}", finished.all());
}
