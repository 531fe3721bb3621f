//! The program under test.

use std::env;
use std::path::PathBuf;
use std::sync::LazyLock;

/// The absolute path of the program under test: `LARDER_TEST_PROGRAM`, or else the program that
/// cargo has built together with the running test.
pub fn larder_path() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| env::var("LARDER_TEST_PROGRAM").unwrap_or_else(|_| built_by_cargo()));
    &PATH
}

/// Cargo's folder for the files that tests keep between runs, by default `target/tmp`.
pub fn kept_files() -> PathBuf {
    profile_folder().with_file_name("tmp")
}

fn built_by_cargo() -> String {
    // Cargo builds only the program of the test's own package. The other one may be outdated.
    let name = match env::var("CARGO_PKG_NAME").as_deref() {
        Ok("larder-system-tests") => "larder-under-test",
        _ => "larder",
    };
    profile_folder().join(name).display().to_string()
}

/// The folder with the programs, such as `target/debug`. The tests are in its subfolder `deps`.
fn profile_folder() -> PathBuf {
    let test = env::current_exe().expect("the path of this test program");
    test.ancestors()
        .nth(2)
        .expect("cargo has built this test program")
        .to_owned()
}
