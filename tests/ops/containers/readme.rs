//! The commands of docs/guides/compose.md, unchanged and in order.

use std::process::Command;
use std::time::Duration;
use support::cluster::PATIENT_TIMEOUT_MS;
use support::docker::{Engine, IMAGE, build_options, compose_program, with_engine};
use support::pages;
use support::paths::in_repository;
use support::tool::{self, Finished};

/// Longest run of a block. One of them replaces three containers, which takes minutes on a busy
/// machine.
const BLOCK_LIMIT: Duration = Duration::from_secs(420);
/// The image with the HAProxy of this machine.
const HAPROXY_IMAGE: &str = "haproxy-under-test";

/// Runs a block of commands, with the image and the project of this test.
fn run(engine: &Engine, block: &str) -> Finished {
    let block = block.replace(
        "docker/build",
        &format!("docker/build {}", build_options().join(" ")),
    );
    let compose = compose_program().expect("it was there before").join(" ");
    let mut command = Command::new("bash");
    command
        .args(["-exc", &block.replace("docker compose", &compose)])
        .current_dir(in_repository(""));
    command
        .env("LARDER_IMAGE", IMAGE)
        .env("LARDER_CLUSTER_NODE_TIMEOUT", PATIENT_TIMEOUT_MS);
    command
        .env("HAPROXY_IMAGE", HAPROXY_IMAGE)
        .env("HAPROXY_CHECK_TIMEOUT", PATIENT_TIMEOUT_MS);
    command.env(
        "COMPOSE_PROJECT_NAME",
        format!("larder-test-{}", std::process::id()),
    );
    let mut command = engine.at(command);
    // A shell would keep these from the first block.
    command
        .env("LARDER_REQUIREPASS", "hush")
        .env("REDISCLI_AUTH", "hush");
    tool::run_for(&mut command, b"", BLOCK_LIMIT)
        .unwrap_or_else(|partial| panic!("{block} still runs after {BLOCK_LIMIT:?}:\n{partial}"))
}

#[test]
#[ignore = "nightly"]
fn its_commands_work() {
    if !tool::is_installed("redis-cli", &["--version"]) || !tool::is_installed("haproxy", &["-v"]) {
        return;
    }
    with_engine(|engine| {
        let made = run(
            engine,
            &format!("tests/ops/containers/haproxy-image {HAPROXY_IMAGE}"),
        );
        assert!(made.status.success(), "{}", made.all());
        let page = pages::read("docs/guides/compose.md");
        let mut printed = String::new();
        let mut failed = None;
        // Continue after a failure, because the last blocks remove the containers.
        for block in pages::shell_blocks(&page) {
            let finished = run(engine, block);
            if !finished.status.success() {
                failed.get_or_insert(finished.all());
            }
            printed.push_str(&finished.stdout);
        }
        assert_eq!(failed, None, "{printed}");
        for part in [
            "5 nodes serve all slots",
            "health   ok",
            "nodes are replaced",
            "3 nodes serve",
            "OK\n",
        ] {
            assert!(printed.contains(part), "no {part:?} in\n{printed}");
        }
        // The one address has the key after the scaling and after the upgrade.
        assert_eq!(printed.matches("hello\n").count(), 2, "{printed}");
    });
}
