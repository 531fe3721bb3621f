//! Git for Windows converts line ends by default, but a script with carriage returns does not run
//! in a container.

use super::{assert_none, repository};
use std::process::Command;

/// Runs git with the default of Windows, and returns its output.
fn git(arguments: &[&str]) -> Vec<u8> {
    let output = Command::new("git")
        .args(["-c", "core.autocrlf=true"])
        .args(arguments)
        .current_dir(repository())
        .output()
        .expect("git runs");
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[test]
fn a_clone_on_windows_has_no_carriage_returns_in_the_files_of_the_image() {
    // An archive of the sources has no repository.
    if !repository().join(".git").exists() {
        return;
    }
    let names = git(&["ls-files", "docker/build", "docker/image", "docker/outline"]);
    let names = String::from_utf8_lossy(&names);
    assert!(!names.is_empty(), "git knows no files of the image");
    // `--filters` prints a file as a checkout would write it.
    let found = names
        .lines()
        .filter(|name| git(&["cat-file", "--filters", &format!(":{name}")]).contains(&b'\r'))
        .map(str::to_owned)
        .collect();
    assert_none(".gitattributes must keep the line ends of:", found);
}
