//! Each builder gets through the Dockerfile and reuses its layer of dependencies, and
//! `.dockerignore` leaves in what cargo needs. The compilation itself pulls an image and takes
//! long, so only the public workflow runs it.

use std::process::Command;
use support::docker::{IMAGE, build_with, with_engine};
use support::paths::in_repository;

#[test]
#[ignore = "nightly: slow, and only one test at a time can use Docker"]
fn cargo_loads_the_workspace_from_the_context() {
    with_engine(|engine| {
        // The classic builder, and then the default one, which is BuildKit where that is installed.
        for buildkit in ["0", ""] {
            let script = Command::new(in_repository("tests/ops/containers/build-context"));
            let mut command = engine.at(script);
            command
                .arg(IMAGE)
                .env("DOCKER_BUILDKIT", buildkit)
                .current_dir(in_repository(""));
            build_with(&mut command);
        }
    });
}
