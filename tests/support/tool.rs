//! Runs other programs that tests need, with a time limit, and keeps their output.
//!
//! A test that lacks a program in the [right version](super::versions) says which, and how to
//! install it. With `CI=true` it fails, because `.ci/run` installs them all. Otherwise it is
//! skipped.

use std::env;
use std::fs::File;
use std::io::{Read, Write, stderr};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::versions;

/// Longest run of one program. It only ends a hang: on a busy machine, a client needs over two
/// minutes to visit all slots.
pub const TOOL_LIMIT: Duration = Duration::from_secs(480);
/// Pause between two checks of a running program.
const POLL_PAUSE: Duration = Duration::from_millis(5);

/// How to install what a test needs, by a word of the command that looks for it. The first match
/// counts.
const INSTALL: &[(&str, &str)] = &[
    (
        "redis-shake",
        "build https://github.com/tair-opensource/RedisShake, and put it on PATH",
    ),
    (
        "redis-exporter",
        "apt-get install prometheus-redis-exporter",
    ),
    ("import pytest_redis", "pip install pytest-redis"),
    (
        "redis-",
        "micromamba install -c conda-forge redis-server=8.8",
    ),
    (
        "valkey-",
        "micromamba install -c conda-forge valkey-server=9.1",
    ),
    ("actionlint", "micromamba install -c conda-forge actionlint"),
    ("shellcheck", "apt-get install shellcheck"),
    ("haproxy", "apt-get install haproxy"),
    ("mmdebstrap", "apt-get install mmdebstrap"),
    ("systemd-", "apt-get install systemd systemd-container"),
    ("cargo-deny", "cargo install --locked cargo-deny"),
    ("helm", "micromamba install -c conda-forge kubernetes-helm"),
    ("import redis", "pip install --upgrade redis"),
    ("import glide", "pip install valkey-glide"),
    (
        "import kubernetes_validate",
        "pip install kubernetes-validate",
    ),
    ("ioredis", "npm install redis ioredis, and set NODE_PATH"),
    (
        "playwright-core",
        "npm install playwright-core, and set NODE_PATH",
    ),
    ("chromium", "apt-get install chromium"),
    ("RedisCluster", "apt-get install php-cli php-redis"),
    ("frameworks/run", "tests/bench/frameworks/run --install"),
    ("applications/", "tests/suites/applications/run --install"),
    ("job-queue", "tests/suites/job-queue --install"),
    ("--is-installed", "tests/suites/run SUITE --install"),
    ("docker-compose", "apt-get install docker-compose"),
    ("docker", "apt-get install docker.io"),
    ("go version", "install Go 1.27 or later"),
    ("javac", "install a JDK of Java 25 or later"),
    ("nsenter", "apt-get install util-linux"),
    ("openssl", "apt-get install openssl"),
    ("prom", "apt-get install prometheus"),
    ("python3", "apt-get install python3"),
    ("script --version", "apt-get install bsdutils"),
    ("stdbuf", "apt-get install coreutils"),
    ("strace", "apt-get install strace"),
    ("stunnel", "apt-get install stunnel4"),
    (
        "unshare",
        "apt-get install util-linux, and run the test as root",
    ),
    ("valgrind", "apt-get install valgrind"),
];

pub struct Finished {
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Finished {
    /// Both outputs, for messages.
    pub fn all(&self) -> String {
        format!("{}\n{}{}", self.status, self.stdout, self.stderr)
    }
}

/// Whether `program` runs with the arguments `probe`, and has a version that suits the tests. If
/// not, calls [`skip`].
#[track_caller]
pub fn is_installed(program: &str, probe: &[&str]) -> bool {
    let found = Command::new(program)
        .args(probe)
        .stdin(Stdio::null())
        .output()
        .is_ok_and(|output| output.status.success());
    let command = format!("{program} {}", probe.join(" "));
    let objection = if found {
        versions::objection(program, &command)
    } else {
        Some(format!("`{command}` does not run"))
    };
    let Some(reason) = objection else { return true };
    let known = INSTALL.iter().find(|(word, _)| command.contains(word));
    skip(&reason, known.map_or(".ci/run", |(_, install)| install));
    false
}

/// Reports that the test cannot run and what to do about it, or fails with `CI=true`. The caller
/// then returns.
#[track_caller]
pub fn skip(reason: &str, remedy: &str) {
    let line = format!("{reason}. To get it: {remedy}\n");
    assert!(
        !env::var("CI").is_ok_and(|value| value == "true"),
        "CI=true skips no test: {line}"
    );
    // Test runners hide the output of tests that pass, so tests/run names a file and prints that at
    // its end.
    let written = match env::var_os("LARDER_TEST_SKIPPED") {
        Some(path) => File::options()
            .append(true)
            .open(path)
            .and_then(|mut file| file.write_all(line.as_bytes())),
        None => write!(stderr(), "SKIPPED: {line}"),
    };
    written.expect("the list of skipped tests is writable");
}

/// Runs `command` with `input` on its standard input until it ends. Panics after [`TOOL_LIMIT`].
#[track_caller]
pub fn run(command: &mut Command, input: &[u8]) -> Finished {
    run_for(command, input, TOOL_LIMIT).unwrap_or_else(|partial| {
        panic!("{command:?} still runs after {TOOL_LIMIT:?}:\n{partial}");
    })
}

/// Runs `command` and stops it after `limit`. `Err` then holds the output so far.
#[track_caller]
pub fn run_for(command: &mut Command, input: &[u8], limit: Duration) -> Result<Finished, String> {
    let deadline = Instant::now() + limit;
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let writer = feed(&mut child, input.to_vec());
    let stdout = drain(child.stdout.take());
    let stderr = drain(child.stderr.take());
    let status = loop {
        match child.try_wait() {
            Ok(Some(status)) => break Some(status),
            Ok(None) if Instant::now() < deadline => thread::sleep(POLL_PAUSE),
            _ => {
                // Fails only if the program has just ended.
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
        }
    };
    let join = |thread: JoinHandle<String>| thread.join().unwrap_or_default();
    let stdout = join(stdout);
    let stderr = join(stderr);
    let _ = writer.join();
    match status {
        Some(status) => Ok(Finished {
            status,
            stdout,
            stderr,
        }),
        None => Err(format!("{stdout}{stderr}")),
    }
}

/// Writes an executable script. Another process writes it: if this one did, a child of another
/// thread could inherit the open file, and the script would fail to start with ETXTBSY.
#[track_caller]
pub fn write_script(path: &Path, text: &str) {
    let mut command = Command::new("sh");
    let finished = run(
        command
            .args(["-c", "cat >\"$0\" && chmod 755 \"$0\""])
            .arg(path),
        text.as_bytes(),
    );
    assert!(finished.status.success(), "{}", finished.all());
}

/// A program that runs until this value is dropped.
pub struct Background(pub Child);

impl Background {
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        Self(
            command
                .spawn()
                .unwrap_or_else(|error| panic!("cannot run {command:?}: {error}")),
        )
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Both fail only if the program has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn feed(child: &mut Child, input: Vec<u8>) -> JoinHandle<()> {
    let pipe = child.stdin.take();
    thread::spawn(move || {
        if let Some(mut pipe) = pipe {
            // A program that ends without reading all input is judged by its exit status.
            let _ = pipe.write_all(&input);
        }
    })
}

fn drain(pipe: Option<impl Read + Send + 'static>) -> JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}
