//! The differences of `tests/run nightly`: seeds are new, and promised times are asserted.
//!
//! The other runs decide whether a change may land. So they must give the same result each time,
//! also on a busy machine.

use std::env;
use std::io::{Write, stderr};
use std::time::Duration;

/// Whether this is the nightly run, in which each test has the machine to itself.
pub fn is_nightly() -> bool {
    env::var_os("LARDER_TEST_NIGHTLY").is_some()
}

/// The seed of a random test: `LARDER_TEST_SEED`, which the nightly run draws at random, or else a
/// fixed one.
pub fn seed() -> u64 {
    let Ok(text) = env::var("LARDER_TEST_SEED") else {
        return 1;
    };
    text.parse()
        .unwrap_or_else(|_| panic!("LARDER_TEST_SEED={text} is not a number"))
}

/// Reports a time. Only the nightly run fails if it exceeds `limit`.
#[track_caller]
pub fn assert_within(what: &str, took: Duration, limit: Duration) {
    // Not eprintln!, which the test runner hides for tests that pass.
    let _ = writeln!(
        stderr(),
        "measured: {what}: {took:.2?} (promised: {limit:?})"
    );
    assert!(
        !is_nightly() || took <= limit,
        "{what}: {took:?} is longer than {limit:?}"
    );
}

/// Asserts a lower bound on a time. It holds in all runs, because a busy machine is only slower.
#[track_caller]
pub fn assert_at_least(what: &str, took: Duration, least: Duration) {
    assert!(took >= least, "{what}: {took:?} is shorter than {least:?}");
}
