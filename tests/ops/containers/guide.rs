//! The commands of docs/guides/compose.md, in order.

use support::cluster::PATIENT_TIMEOUT_MS;
use support::docker::{Project, with_engine};
use support::{pages, tool};

#[test]
#[ignore = "nightly"]
fn its_commands_work() {
    if !tool::is_installed("redis-cli", &["--version"]) || !tool::is_installed("haproxy", &["-v"]) {
        return;
    }
    with_engine(|engine| {
        let patient = [("LARDER_CLUSTER_NODE_TIMEOUT", PATIENT_TIMEOUT_MS)];
        let project = Project::new(engine, "docker/compose.yml", &patient).with_haproxy();
        let page = pages::read("docs/guides/compose.md");
        let printed = project.run_commands(&pages::shell_blocks(&page).concat());
        for part in ["5 nodes serve all slots", "health   ok", "OK\n"] {
            assert!(printed.contains(part), "no {part:?} in\n{printed}");
        }
        // The one address has the key after the scaling and after the upgrade.
        assert_eq!(printed.matches("hello\n").count(), 2, "{printed}");
    });
}
