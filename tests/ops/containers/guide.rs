//! The commands of docs/guides/compose.md, in order.

use support::cluster::PATIENT_TIMEOUT_MS;
use support::docker::{Project, with_engine};
use support::files::directory;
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
        let (_home, home) = directory();
        let commands = pages::shell_blocks(&page).concat();
        let printed = project.run_commands(&commands.replace("~/", &format!("{home}/")));
        for part in ["5 nodes serve all slots", "health   ok", "imported 1 key\n"] {
            assert!(printed.contains(part), "no {part:?} in\n{printed}");
        }
        // The one address has the key after the scaling, the upgrade and the restore.
        assert_eq!(printed.matches("hello\n").count(), 3, "{printed}");
    });
}
