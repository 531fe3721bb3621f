//! Runs other programs that tests need, with a time limit, and keeps their output.
//!
//! If a program is missing, the test prints `SKIPPED` on standard error. With `CI=true` it fails instead,
//! because `.ci/run` installs them all.

use std::env;
use std::io::{Read, Write, stderr};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Longest run of one program.
pub const TOOL_LIMIT: Duration = Duration::from_secs(120);
/// Pause between two checks of a running program.
const POLL_PAUSE: Duration = Duration::from_millis(5);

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

/// Whether `program` runs with the arguments `probe`. If not, prints `SKIPPED`, or fails with `CI=true`.
#[track_caller]
pub fn is_installed(program: &str, probe: &[&str]) -> bool {
    let found = Command::new(program)
        .args(probe)
        .stdin(Stdio::null())
        .output()
        .is_ok_and(|output| output.status.success());
    if !found {
        assert!(
            !env::var("CI").is_ok_and(|value| value == "true"),
            "{program} {probe:?} does not run, and CI=true requires it"
        );
        // Not eprintln!, which the test runner hides for tests that pass.
        let _ = writeln!(stderr(), "SKIPPED: {program} {probe:?} does not run here");
    }
    found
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
        Some(status) => Ok(Finished { status, stdout, stderr }),
        None => Err(format!("{stdout}{stderr}")),
    }
}

/// A program that runs until this value is dropped.
pub struct Background(pub Child);

impl Background {
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}")))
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
