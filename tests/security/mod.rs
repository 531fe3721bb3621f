//! Users, TLS, secrets and the bounds on hostile clients, with real processes.

mod audit;
mod bounds;
mod certificate_kinds;
mod doubling;
mod files;
mod limits;
mod page;
mod restarts;
mod sandbox;
mod scripts;
mod secrets;
mod tls;
mod tools;
mod users;

use support::program::larder_path;

/// The output of a start that must fail.
fn refused_start(flags: &[&str]) -> String {
    let mut command = std::process::Command::new(larder_path());
    let finished = support::tool::run(
        command
            .args(["--port", "0", "--metrics-port", "0"])
            .args(flags),
        b"",
    );
    assert_eq!(finished.status.code(), Some(1), "{}", finished.all());
    finished.all()
}
