//! Parts of the test suites of two applications, with one server. `tests/suites/run` runs them whole.
//! Also cache frameworks with GUARD, which `tests/bench/frameworks/run` measures.
//!
//! `.ci/run` installs the suites and the frameworks.

#[path = "../support/mod.rs"]
mod support;

use std::process::Command;
use std::time::Duration;
use support::tool;

/// Longest run of one part. It takes some seconds, but minutes on a machine with many other processes.
const LIMIT: Duration = Duration::from_secs(300);
/// Time for the runner to stop its server after [`LIMIT`].
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// Runs the tests of `suite` that match `expression`. The runner starts the server and judges the results.
fn run_part(suite: &str, expression: &str) {
    let runner = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suites/run");
    let namespace = ["--user", "--map-root-user", "--net", "true"];
    if !tool::is_installed(runner, &[suite, "--is-installed"]) || !tool::is_installed("unshare", &namespace) {
        return;
    }
    succeed(runner, &[suite, "--on", "node", "-k", expression, "--larder", env!("CARGO_BIN_EXE_larder")]);
}

#[track_caller]
fn succeed(runner: &str, arguments: &[&str]) {
    // `timeout` terminates the runner and its servers. A killed runner would leave them behind.
    let mut command = Command::new("timeout");
    command.args([&LIMIT.as_secs().to_string(), runner]).args(arguments);
    let finished = tool::run_for(&mut command, b"", LIMIT + STOP_LIMIT);
    let finished = finished.unwrap_or_else(|partial| panic!("{runner} still runs:\n{partial}"));
    assert!(finished.status.success(), "{}", finished.all());
}

#[test]
fn kombu_sends_and_receives_messages() {
    run_part("kombu", "BasicFunctionality");
}

#[test]
fn rq_queues_jobs() {
    run_part("rq", "test_queue.py and enqueue");
}

#[test]
fn unchanged_frameworks_load_a_cold_key_once() {
    let runner = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bench/frameworks/run");
    if tool::is_installed(runner, &["--is-installed"]) {
        let server = env!("CARGO_BIN_EXE_larder");
        succeed(runner, &["--server", server, "--check", "Django", "cache-manager", "go-redis/cache"]);
    }
}
