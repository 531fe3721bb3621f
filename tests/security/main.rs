//! Users, TLS, secrets and the bounds on hostile clients, with real processes.

mod audit;
mod bounds;
mod certificate_kinds;
mod doubling;
mod files;
mod limits;
mod links;
mod page;
mod restarts;
mod rotation;
mod sandbox;
mod scripts;
mod secrets;
mod settings;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod tls_clients;
mod tools;
mod users;

use std::fs;
use std::path::Path;
use support::paths::LARDER;

/// Replaces a file in one step, and returns its path.
fn write(dir: &Path, name: &str, text: &str) -> String {
    let temporary = dir.join("temporary");
    let path = dir.join(name);
    fs::write(&temporary, text).and_then(|()| fs::rename(&temporary, &path)).expect("a file");
    path.display().to_string()
}

/// The output of a start that must fail.
fn refused_start(flags: &[&str]) -> String {
    let mut command = std::process::Command::new(LARDER);
    let finished = support::tool::run(command.args(["--port", "0", "--metrics-port", "0"]).args(flags), b"");
    assert_eq!(finished.status.code(), Some(1), "{}", finished.all());
    finished.all()
}
