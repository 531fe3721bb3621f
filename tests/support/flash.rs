//! The mode in which a server spills every string to its flash tier.

use std::env;

/// Flags of a server that spills the strings of each command. Its file is in `dir`, or else in its working directory.
pub const SPILL_ALL: &[&str] =
    &["--flash-size", "64mb", "--flash-daily-writes", "1024gb", "--debug-spill-all", "yes"];
/// Puts the file into the working directory, which each server of the harness has for itself.
pub const OWN_DIR: &[&str] = &["--flash-dir", "."];

/// The flags that a harness adds to those of a test. With `LARDER_TEST_SPILL=1`, a single server spills every string, unless
/// the test has a tier of its own.
pub fn flags(of_test: &[&str]) -> Vec<&'static str> {
    let is_forced = env::var("LARDER_TEST_SPILL").is_ok_and(|value| value == "1");
    let is_exempt = of_test.iter().any(|flag| flag.starts_with("--flash-") || flag.starts_with("--cluster-"));
    match (is_forced && !is_exempt, of_test.contains(&"--dir")) {
        (false, _) => Vec::new(),
        (true, true) => SPILL_ALL.to_vec(),
        (true, false) => [SPILL_ALL, OWN_DIR].concat(),
    }
}
