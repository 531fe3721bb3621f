//! Parts of the test suites of two applications, with one server. `tests/suites/run` runs them whole.
//!
//! `.ci/run` installs the suites.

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
    // `timeout` terminates the runner, which then stops its server. A killed runner would leave it behind.
    let mut command = Command::new("timeout");
    command.args([&LIMIT.as_secs().to_string(), runner, suite, "--on", "node", "-k", expression]);
    command.args(["--larder", env!("CARGO_BIN_EXE_larder")]);
    let finished = tool::run_for(&mut command, b"", LIMIT + STOP_LIMIT);
    let finished = finished.unwrap_or_else(|partial| panic!("{suite} still runs:\n{partial}"));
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
