//! The commands in the `sh` blocks of the handbook and the READMEs work.

mod guide;

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;
use support::pages::{self, FRONT_PAGE, all_pages, is_build, read};
use support::port::ReservedPort;
use support::program::larder_path;
use support::server::{Server, reserve_port};
use support::tool;

/// Pages whose commands need one server.
const ON_A_SERVER: [&str; 10] = [
    "config/README.md",
    "docs/guides/size.md",
    "docs/guides/monitor.md",
    "docs/guides/troubleshoot.md",
    "docs/reference/cache-commands.md",
    "docs/reference/limits.md",
    "docs/reference/cli.md",
    "docs/reference/commands.md",
    "tests/bench/README.md",
    guide::PAGE,
];
/// Its first block forms the cluster from which other pages continue.
const CLUSTER: &str = "docs/guides/cluster.md";
/// Pages that continue from that block, and leave its nodes running.
const ON_A_CLUSTER: [&str; 5] = [
    "docs/guides/clients.md",
    "docs/guides/upgrade.md",
    "docs/guides/backup.md",
    "docs/reference/gateway.md",
    "docs/reference/cluster.md",
];
const FAILURES: &str = "docs/guides/failures.md";
const REDIS: &str = "docs/guides/redis.md";
const SECURITY: &str = "docs/guides/security.md";
/// Pages whose commands the tests in tests/ops run.
const ELSEWHERE: [&str; 5] = [
    "docs/guides/compose.md",
    "docs/guides/install.md",
    "docs/guides/kubernetes.md",
    "docs/guides/systemd.md",
    "docker/README.md",
];

/// Start of each script: uses the port of the test's server, fails on the first error, and leaves
/// no process.
const PREAMBLE: &str = r#"
redis-benchmark() { command redis-benchmark -p "$LARDER_PORT" "$@"; }
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
set -ex
"#;
/// A `cluster-node-timeout` with which a busy machine causes no failover.
const PATIENT_MS: u32 = 30_000;
/// One for a page that waits for failovers.
const IMPATIENT_MS: u32 = 4_000;
/// Ends a script that hangs.
const SCRIPT_LIMIT: Duration = Duration::from_secs(300);

#[test]
fn every_page_has_its_commands_run() {
    let own = [FRONT_PAGE, CLUSTER, FAILURES, REDIS, SECURITY];
    let listed = [&ON_A_SERVER[..], &ON_A_CLUSTER, &own, &ELSEWHERE].concat();
    let mut others = all_pages();
    others.retain(|page| !listed.contains(&page.as_str()) && !commands(&[page]).is_empty());
    assert!(
        others.is_empty(),
        "add these pages to one of the lists: {others:?}"
    );
    assert!(ELSEWHERE.iter().all(|page| !read(page).is_empty()));
}

/// The blocks of the pages that a script here can run.
fn commands(names: &[&str]) -> Vec<String> {
    let texts: Vec<String> = names.iter().map(|page| read(page)).collect();
    let blocks = texts.iter().flat_map(|text| pages::shell_blocks(text));
    blocks
        .filter(|block| !is_build(block))
        .map(str::to_owned)
        .collect()
}

/// The block that forms a cluster, and then those of the pages.
fn on_a_cluster(names: &[&str]) -> Vec<String> {
    [&commands(&[CLUSTER])[..1], &commands(names)].concat()
}

/// Reserves a client port and its cluster port, which is 10000 above it. Returns the client port.
fn reserve_port_pair() -> u16 {
    for _ in 0..1000 {
        let client_port = ReservedPort::any();
        if let Some(number) = client_port.number.checked_add(10_000)
            && let Ok(cluster_port) = ReservedPort::at(number)
        {
            cluster_port.keep();
            return client_port.keep();
        }
    }
    panic!("no free ports");
}

/// `script` with free ports instead of 7000 to 7999 and of the cluster ports 10000 above them.
fn with_reserve_ports(script: &str) -> String {
    let mut ports = BTreeMap::new();
    let mut replaced = String::new();
    for word in script.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let digits = word.trim_end_matches(|c: char| !c.is_ascii_digit());
        let (name, above) = match digits.len() {
            5 => (digits.strip_prefix('1').unwrap_or_default(), 10_000),
            _ => (digits, 0),
        };
        if name.len() != 4 || !name.starts_with('7') {
            replaced.push_str(word);
            continue;
        }
        let port = ports.get(name).copied().unwrap_or_else(reserve_port_pair);
        ports.insert(name, port);
        replaced.push_str(&format!("{}{}", port + above, &word[digits.len()..]));
    }
    replaced
}

/// Runs the blocks in one shell, beside a single server. Returns their output.
fn run(blocks: &[String], node_timeout_ms: u32) -> String {
    let script = with_reserve_ports(&blocks.join("\n"));

    // Like the repository after a build.
    let folder = tempfile::tempdir().expect("a folder");
    let programs = folder.path().join("target/release");
    fs::create_dir_all(&programs).expect("a folder");
    symlink(larder_path(), programs.join("larder")).expect("a link");

    let server = Server::start(&[]);
    let path = format!(
        "{}:{}",
        programs.display(),
        env::var("PATH").unwrap_or_default()
    );
    let mut command = Command::new("timeout");
    // `timeout` also ends the nodes that the shell has started.
    command.args(["--kill-after=5", &SCRIPT_LIMIT.as_secs().to_string()]);
    command.args(["bash", "-c", &format!("{PREAMBLE}{script}")]);
    command.current_dir(folder.path()).env("PATH", path);
    command
        .env("LARDER_PORT", server.port())
        .env("LARDER_METRICS_PORT", "0");
    command.env("LARDER_CLUSTER_NODE_TIMEOUT", node_timeout_ms.to_string());
    // No page depends on these waits, and they would double the time.
    command
        .env("LARDER_CLUSTER_JOIN_DELAY", "0")
        .env("LARDER_CLUSTER_LINGER", "0");
    command.env("LARDER_CLUSTER_FAILURE_GRACE", "1");
    let finished = tool::run_for(&mut command, b"", SCRIPT_LIMIT * 2)
        .unwrap_or_else(|output| panic!("the script has not ended:\n{output}"));
    assert!(finished.status.success(), "{}", finished.all());
    finished.stdout
}

#[track_caller]
fn assert_printed(printed: &str, parts: &[&str]) {
    for part in parts {
        assert!(printed.contains(part), "no {part:?} in\n{printed}");
    }
}

/// The later sections are run by tests/ops/monitoring/discovery.rs and tests/cluster/e2e/demo.rs.
#[test]
fn the_quick_start_prints_what_the_readme_shows() {
    let has = |program| tool::is_installed(program, &["--version"]);
    if !has("redis-cli") || !has("curl") {
        return;
    }
    let readme = read(FRONT_PAGE);
    let (_, rest) = readme.split_once("## Quick start\n").expect("a heading");
    let (on_a_server, rest) = rest
        .split_once("### A cluster in containers\n")
        .expect("a heading");
    let (_, rest) = rest.split_once("\n##").expect("a heading");
    assert_eq!(
        pages::shell_blocks(rest),
        ["target/release/larder cluster demo\n"]
    );

    let metrics_port = reserve_port().to_string();
    let server = Server::start(&["--metrics-port", &metrics_port]);
    // With `--no-raw`, redis-cli prints as it does in a terminal.
    let script = pages::shell_blocks(on_a_server)
        .concat()
        .replace("9121", &metrics_port)
        .replace(
            "redis-cli",
            &format!("redis-cli --no-raw -p {}", server.port()),
        );
    let mut shell = Command::new("bash");
    let finished = tool::run(shell.args(["-ec", &script]).env("no_proxy", "*"), b"");
    assert!(finished.status.success(), "{}", finished.all());
    assert_eq!(finished.stdout, pages::blocks(on_a_server, "text").concat());
}

#[test]
fn commands_on_a_server_work() {
    if !tool::is_installed("redis-benchmark", &["--version"]) {
        return;
    }
    let printed = run(&commands(&ON_A_SERVER), PATIENT_MS);
    assert_printed(
        &printed,
        &[
            "loading /home\n",
            "loading /news\n",
            "mem_bytes_per_entry:",
            "PONG\n",
        ],
    );
    assert_printed(
        &printed,
        &["1\nhello\ngreeting\n", "grace\n95\n", "GET: ", "session:\n"],
    );
    assert_printed(&printed, &["\nstale\n1.08\n", "OOM command not allowed"]);
}

#[test]
fn commands_that_operate_a_cluster_work() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let printed = run(&commands(&[CLUSTER]), PATIENT_MS);
    let parts = [
        "4 nodes serve all slots\n",
        "hello\n",
        "changed at 3 nodes",
        "[OK] All 16384 slots covered.",
    ];
    assert_printed(&printed, &parts);
}

#[test]
fn commands_for_clients_upgrades_and_backups_work() {
    let printed = run(&on_a_cluster(&ON_A_CLUSTER), PATIENT_MS);
    assert_printed(
        &printed,
        &[
            "1\n2\n3\n",
            "urgent\njob:1\n",
            "imported 4 keys\nhello\n",
            "ada\n",
        ],
    );
    assert_printed(&printed, &["QUEUED\n1\n1\n", "maxmemory-policy\n"]);
    assert_printed(&printed, &["kept\n"]);
}

#[test]
fn commands_after_failures_work() {
    let printed = run(&on_a_cluster(&[FAILURES]), IMPATIENT_MS);
    assert_printed(&printed, &["went down", "recovering the cluster"]);
}

#[test]
fn commands_for_the_way_from_redis_and_back_work() {
    if !support::server::has_redis() || !tool::is_installed("valkey-server", &["--version"]) {
        return;
    }
    let printed = run(&commands(&[REDIS]), PATIENT_MS);
    assert_printed(&printed, &["example.conf: correct\n", " equal", "ada\n"]);
    // Redis, Valkey, and Redis with an append-only file.
    assert_eq!(printed.matches("goodbye\n").count(), 3, "{printed}");
}

#[test]
fn commands_that_secure_a_server_work() {
    if !tool::is_installed("openssl", &["version"]) {
        return;
    }
    let printed = run(&commands(&[SECURITY]), PATIENT_MS);
    assert_printed(
        &printed,
        &["User shop has no permissions to run the 'flushall' command"],
    );
}
