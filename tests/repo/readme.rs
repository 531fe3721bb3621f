//! The commands in the READMEs work.

mod guide;
#[path = "../support/mod.rs"]
mod support;

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use support::pages::{self, FRONT_PAGE, all_pages, is_build, read};
use support::port::ReservedPort;
use support::server::Server;
use support::tool;

/// Pages whose commands need one server.
const ON_A_SERVER: [&str; 6] = [
    "config/README.md",
    "config/observing/README.md",
    "config/security/README.md",
    "src/command/README.md",
    "src/command/cache/README.md",
    "tests/bench/README.md",
];
/// Pages whose commands run in this order, because the later ones use the cluster of the first.
const ON_A_CLUSTER: [&str; 3] = [FRONT_PAGE, "src/cluster/README.md", "src/server/gateway/README.md"];
/// The page whose commands start their own servers, a Redis among them.
const WITH_REDIS: [&str; 1] = ["src/persistence/README.md"];
/// Pages whose commands do not run here. tests/ops/containers runs those of the first, and the second has only builds.
const ELSEWHERE: [&str; 2] = ["docker/README.md", "tests/README.md"];

/// Start of each script: uses the port of the test's server, fails on the first error, and leaves no process.
const PREAMBLE: &str = r#"
redis-cli() { command redis-cli -e -p "$LARDER_PORT" "$@"; }
redis-benchmark() { command redis-benchmark -p "$LARDER_PORT" "$@"; }
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
set -ex
"#;
/// The command of the front page that stops its nodes.
const STOP: &str = "kill $(jobs -p)";
/// End of the script for clusters: the drained node must leave, and the others must stop.
const AFTER_THE_CLUSTER: &str = "
until redis-cli -p 7001 CLUSTER INFO | grep -q cluster_known_nodes:4; do sleep 0.1; done
kill $(jobs -p)
wait
";

#[test]
fn every_page_has_its_commands_run() {
    let mut found: Vec<String> = all_pages();
    found.retain(|page| page.ends_with("README.md"));
    found.sort();
    let mut run =
        [&ON_A_SERVER[..], &ON_A_CLUSTER[..], &WITH_REDIS[..], &[guide::PAGE], &ELSEWHERE[..]].concat();
    run.sort_unstable();
    assert_eq!(found, run, "add a new page to one of the lists");
    let only_builds = read(ELSEWHERE[1]);
    assert!(pages::shell_blocks(&only_builds).into_iter().all(is_build));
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

/// Runs the commands of some pages, and then `last`, in one shell. Returns their output.
fn run_pages(names: &[&str], last: &str) -> String {
    let texts: Vec<String> = names.iter().map(|page| read(page)).collect();
    let blocks = texts.iter().flat_map(|text| pages::shell_blocks(text)).filter(|block| !is_build(block));
    let script = with_reserve_ports(&blocks.chain([last]).collect::<Vec<_>>().join("\n"));

    // Like the repository after a build, and with a file to convert.
    let folder = tempfile::tempdir().expect("a folder");
    let programs = folder.path().join("target/release");
    fs::create_dir_all(&programs).expect("a folder");
    symlink(env!("CARGO_BIN_EXE_larder"), programs.join("larder")).expect("a link");
    fs::write(folder.path().join("redis.conf"), "maxmemory 100mb\n").expect("a file");

    let server = Server::start(&[]);
    let path = format!("{}:{}", programs.display(), env::var("PATH").unwrap_or_default());
    let mut command = Command::new("timeout");
    // `timeout` also ends the nodes that the shell has started.
    command.args(["--kill-after=5", "100", "bash", "-c", &format!("{PREAMBLE}{script}")]);
    command.current_dir(folder.path()).env("PATH", path);
    command.env("LARDER_PORT", server.port()).env("LARDER_METRICS_PORT", "0");
    let finished = tool::run(&mut command, b"");
    assert!(finished.status.success(), "{}", finished.all());
    finished.stdout
}

#[track_caller]
fn assert_printed(printed: &str, parts: &[&str]) {
    for part in parts {
        assert!(printed.contains(part), "no {part:?} in\n{printed}");
    }
}

#[test]
fn commands_on_a_server_work() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let printed = run_pages(&ON_A_SERVER, "cat larder.toml");
    assert_printed(&printed, &["PONG\n", "maxmemory = \"100mb\"\n", "grace\n95\n", "GET: "]);
}

#[test]
fn commands_of_the_caching_guide_work() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    assert_printed(&run_pages(&[guide::PAGE], ""), &["queue:\n", "lock:\n"]);
}

#[test]
fn commands_on_a_cluster_work() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    assert!(read(FRONT_PAGE).contains(&format!("`{STOP}`")) && AFTER_THE_CLUSTER.contains(STOP));
    let printed = run_pages(&ON_A_CLUSTER, AFTER_THE_CLUSTER);
    assert_printed(&printed, &["loading /home\n", "loading /news\n"]);
    let parts = ["3 nodes serve all slots\n", "hello\n", "[OK] All 16384 slots covered.", "1\n2\n3\n"];
    assert_printed(&printed, &parts);
}

#[test]
fn commands_for_snapshots_and_for_the_way_from_redis_work() {
    if !support::server::has_redis() {
        return;
    }
    let printed = run_pages(&WITH_REDIS, "");
    let parts =
        ["with 1 keys\nhello\n", "all 1 keys are equal", "ada\n", "imported 1 keys\n", "RDB looks OK"];
    assert_printed(&printed, &parts);
}
