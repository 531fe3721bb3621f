//! A build without the programs that it needs ends at once, and says what to install.
//! The Dockerfile and the pages name the version of Rust that it needs.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use super::pages::read;
use super::repository;

fn find(program: &str) -> PathBuf {
    let folders = env::var_os("PATH").expect("a PATH");
    let mut paths = env::split_paths(&folders).map(|folder| folder.join(program));
    paths.find(|path| path.exists()).expect(program)
}

/// Checks this package, which has no dependencies, with only the programs in `folder` on `PATH`.
fn check_with(folder: &Path) -> Output {
    Command::new(env!("CARGO"))
        .args(["check", "--offline", "--package", "larder-tidy", "--tests"])
        .env("PATH", folder)
        .env("CARGO_TARGET_DIR", folder.join("target"))
        .env_remove("RUSTC_WRAPPER")
        .current_dir(repository())
        .output()
        .expect("cargo runs")
}

#[test]
fn a_build_names_each_missing_program_until_it_is_installed() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("build-tools");
    // An earlier run may have left it.
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).expect("a folder");
    let install = |program| symlink(find(program), folder.join(program)).expect("a link");
    install("bash");
    install("rustc");

    for program in ["cc", "make"] {
        let output = check_with(&folder);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{printed}");
        assert!(
            printed.contains(&format!("no program '{program}'. Install them with")),
            "{printed}"
        );
        install(program);
    }
    let output = check_with(&folder);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_image_and_the_pages_name_the_rust_version() {
    let version = env!("CARGO_PKG_RUST_VERSION");
    assert!(read("docker/Dockerfile").contains(&format!("RUST_IMAGE=rust:{version}-")));

    let requirement = format!(" {version} or newer");
    for page in [
        "README.md",
        "docs/CONTRIBUTING.md",
        "docs/guides/install.md",
    ] {
        let text = read(page).replace('\n', " ");
        assert!(text.contains(&requirement), "{page} lacks '{requirement}'");
    }
}
