//! Parts of the test suites of two applications, on one server and in a cluster. `tests/suites/run`
//! runs them whole. Also a job queue, whole applications and HAProxy while nodes fail, and two
//! tests of GUARD: cache frameworks gain by it, and whole applications take no harm.
//!
//! `.ci/run nightly` installs the suites, the frameworks and the applications.

use std::process::Command;
use std::time::Duration;
use support::paths::in_repository;
use support::program::larder_path;
use support::server::has_redis;
use support::tool;

/// Longest run of one part. Most take some seconds, but minutes on a machine with many other
/// processes.
const LIMIT: Duration = Duration::from_secs(600);
/// Time for the runner to stop its server after [`LIMIT`].
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// Whether a test can make a network namespace for the servers.
fn has_namespaces() -> bool {
    tool::is_installed("unshare", &["--user", "--map-root-user", "--net", "true"])
}

/// Runs the tests of `suite` that match `expression`. The runner starts the server `kind` and
/// judges the results.
fn run_part(suite: &str, kind: &str, expression: &str) {
    let runner = &in_repository("tests/suites/run").display().to_string();
    if tool::is_installed(runner, &[suite, "--is-installed"]) && has_namespaces() {
        let server = larder_path();
        succeed(
            runner,
            &[suite, "--on", kind, "-k", expression, "--larder", server],
        );
    }
}

#[track_caller]
fn succeed(runner: &str, arguments: &[&str]) {
    // `timeout` terminates the runner and its servers. A killed runner would leave them behind.
    let mut command = Command::new("timeout");
    command
        .args([&LIMIT.as_secs().to_string(), runner])
        .args(arguments);
    let finished = tool::run_for(&mut command, b"", LIMIT + STOP_LIMIT);
    let finished = finished.unwrap_or_else(|partial| panic!("{runner} still runs:\n{partial}"));
    assert!(finished.status.success(), "{}", finished.all());
}

#[test]
#[ignore = "nightly"]
fn kombu_sends_and_receives_messages() {
    // These tests wait only one second for a message, which is too short for three nodes on a busy
    // machine.
    run_part("kombu", "node", "BasicFunctionality");
}

#[test]
#[ignore = "nightly"]
fn rq_queues_jobs_in_a_database_of_a_cluster() {
    run_part("rq", "whole", "test_queue.py and enqueue");
}

#[test]
#[ignore = "nightly: with the default node timeout, a stalled replica and a kill would be two failures"]
fn a_job_queue_survives_the_crash_of_each_node() {
    let runner = &in_repository("tests/suites/job-queue")
        .display()
        .to_string();
    if tool::is_installed(runner, &["--is-installed"]) && has_namespaces() {
        succeed(runner, &["10000", "--larder", larder_path()]);
    }
}

#[test]
#[ignore = "nightly"]
fn unchanged_frameworks_load_a_cold_key_once() {
    let runner = &in_repository("tests/bench/frameworks/run")
        .display()
        .to_string();
    if tool::is_installed(runner, &["--is-installed"]) {
        let server = larder_path();
        succeed(
            runner,
            &[
                "--server",
                server,
                "--check",
                "Django",
                "cache-manager",
                "go-redis/cache",
            ],
        );
    }
}

/// Runs the applications on the server `kind`. The runner judges the results.
fn run_applications(kind: &str, options: &[&str]) {
    let runner = &in_repository("tests/suites/applications/run")
        .display()
        .to_string();
    if tool::is_installed(runner, &["--is-installed"]) && has_namespaces() {
        succeed(
            runner,
            &[options, &["--on", kind, "--larder", larder_path()]].concat(),
        );
    }
}

#[test]
#[ignore = "nightly"]
fn applications_have_the_expected_outcomes_on_redis() {
    if has_redis() {
        run_applications("redis", &["--rounds", "1", "--pause", "0"]);
    }
}

#[test]
#[ignore = "nightly: it pauses for a minute on each server"]
fn guard_does_not_harm_applications_after_a_pause() {
    for kind in ["node", "gateway"] {
        run_applications(kind, &[]);
    }
}

#[test]
#[ignore = "nightly: it takes minutes"]
fn all_applications_fare_no_worse_than_on_redis_in_caches_that_turn_over() {
    if has_redis() {
        run_applications("gateway", &["--on", "node", "--evict", "--rounds", "3"]);
    }
}

#[test]
#[ignore = "nightly"]
fn haproxy_closes_only_the_connections_of_failed_nodes() {
    if tool::is_installed("haproxy", &["-v"]) {
        succeed(
            &in_repository("tests/suites/haproxy").display().to_string(),
            &[larder_path()],
        );
    }
}

/// Runs the applications through failures of nodes. The runner judges the results.
fn run_failures(options: &[&str]) {
    let runner = &in_repository("tests/suites/applications/failures")
        .display()
        .to_string();
    if tool::is_installed(runner, &[options, &["--is-installed"]].concat())
        && tool::is_installed("haproxy", &["-v"])
    {
        succeed(runner, &[options, &["--larder", larder_path()]].concat());
    }
}

#[test]
fn celery_survives_a_crash() {
    run_failures(&[
        "Celery",
        "--fault",
        "kill -9",
        "--victim",
        "leader",
        "--with",
        "database",
        "--no-control",
    ]);
}

#[test]
#[ignore = "nightly: it has 14 failovers, each with new applications"]
fn applications_fare_no_worse_than_with_sentinel() {
    if has_redis() {
        for fault in ["kill -9", "SIGSTOP"] {
            run_failures(&["--fault", fault]);
        }
    }
}
