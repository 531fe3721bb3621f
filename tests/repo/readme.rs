//! The READMEs match the program: generated tables are current, commands run, links and names exist.
//!
//! `LARDER_TEST_WRITE_README=1 cargo test --profile checks --test readme` updates the tables.

#[path = "../support/mod.rs"]
mod support;

use larder::cli;
use larder::command::families;
use larder::config::{Config, param};
use larder::metrics::catalog::METRICS;
use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsString;
use std::fs;
use std::iter;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use support::deployed::{self, string};
use support::docker::path;
use support::pages;
use support::server::{Server, free_port};
use support::tool;

/// Updates the tables instead of comparing them.
const UPDATE: &str = "LARDER_TEST_WRITE_README";

const FRONT_PAGE: &str = "README.md";
/// Maximum size of the front page in bytes, about three minutes read aloud.
const FRONT_PAGE_MAX_BYTES: usize = 7_000;

/// Pages whose commands need one server.
const ON_A_SERVER: [&str; 4] =
    ["config/README.md", "config/security/README.md", "src/command/README.md", "tests/bench/README.md"];
/// Pages whose commands run in this order, because the later ones use the cluster of the first.
const ON_A_CLUSTER: [&str; 3] = [FRONT_PAGE, "src/cluster/README.md", "src/server/gateway/README.md"];
/// The page whose commands start their own servers, a Redis among them.
const WITH_REDIS: [&str; 1] = ["src/persistence/README.md"];
/// Pages whose commands do not run here. tests/ops/containers runs those of the first, and the second has only builds.
const ELSEWHERE: [&str; 2] = ["docker/README.md", "tests/README.md"];

/// Names that look like parameters.
const NO_PARAMETERS: [&str; 7] =
    ["allkeys-lfu", "allkeys-lru", "argv-mem", "multi-mem", "redis-benchmark", "redis-cli", "redis-tools"];
/// Names that look like metrics.
const NO_METRICS: [&str; 1] = ["larder_version"];
/// Names that look like variables for parameters.
const NO_PARAMETER_VARIABLES: [&str; 1] = ["LARDER_CONFIG"];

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

/// Held while a page is read or written, because the tests run in parallel.
static PAGES: Mutex<()> = Mutex::new(());

fn read(page: &str) -> String {
    let _alone = PAGES.lock().unwrap_or_else(PoisonError::into_inner);
    pages::read(page)
}

/// The paths of all files in a folder of the repository whose names end with `ending`.
fn files(folder: &str, ending: &str) -> Vec<String> {
    let entries = fs::read_dir(path(folder)).unwrap_or_else(|error| panic!("{folder}: {error}"));
    let mut found = Vec::new();
    for entry in entries.filter_map(Result::ok) {
        let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() && !name.ends_with("/target") {
            found.extend(files(&name, ending));
        } else if name.ends_with(ending) {
            found.push(name);
        }
    }
    found
}

/// All pages of the documentation.
fn all_pages() -> Vec<String> {
    let folders = ["config", "docker", "src", "tests"];
    iter::once(FRONT_PAGE.to_owned()).chain(folders.iter().flat_map(|folder| files(folder, ".md"))).collect()
}

// ---- generated tables ------------------------------------------------------------------------------------------

/// The text between the two markers of `part`, with its place in `text`.
fn between<'a>(page: &str, text: &'a str, part: &str) -> (usize, &'a str) {
    let begin = format!("<!-- {part}: begin");
    let end = format!("<!-- {part}: end -->");
    let opening = text.find(&begin).unwrap_or_else(|| panic!("{page} has no {begin}"));
    let start = opening + text[opening..].find('\n').map_or(0, |line| line + 1);
    let length = text[start..].find(&end).unwrap_or_else(|| panic!("{page} has no {end}"));
    (start, &text[start..start + length])
}

#[track_caller]
fn hold(page: &str, part: &str, expected: &str) {
    let _alone = PAGES.lock().unwrap_or_else(PoisonError::into_inner);
    let text = pages::read(page);
    let (start, found) = between(page, &text, part);
    if found == expected {
        return;
    }
    if env::var(UPDATE).is_ok() {
        let written = format!("{}{expected}{}", &text[..start], &text[start + found.len()..]);
        fs::write(path(page), written).unwrap_or_else(|error| panic!("{page}: {error}"));
        return;
    }
    let differs = expected.lines().zip(found.lines()).find(|(a, b)| a != b);
    panic!(
        "{page}, {part}: the program differs; LARDER_TEST_WRITE_README=1 cargo test --test readme updates it.\n\
         first difference (program, page): {differs:#?}"
    );
}

#[test]
fn parameters_are_as_in_the_table() {
    // Their headings are one level higher on the page.
    hold("config/README.md", "parameters", &Config::markdown().replace("\n#### ", "\n### "));
}

#[test]
fn commands_are_as_in_the_table() {
    hold("src/command/README.md", "commands", &families::table().markdown());
}

#[test]
fn metrics_are_as_in_the_catalogue() {
    let mut text = "\n| metric | kind | labels | what it counts |\n|---|---|---|---|\n".to_owned();
    for metric in METRICS {
        let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let name = metric.name;
        let kind = metric.kind.name();
        let labels = labels.join(", ");
        text.push_str(&format!("| `{name}` | {kind} | {labels} | {} |\n", metric.help));
    }
    text.push('\n');
    hold("docker/README.md", "metrics", &text);
}

#[test]
fn alerts_are_as_in_the_rules() {
    let mut text = "\n| alert | severity | after | what is the matter |\n|---|---|---|---|\n".to_owned();
    for alert in deployed::alerts() {
        let of = |pointer: &str| string(&alert, pointer).to_owned();
        let after = if of("/for") == "0m" { "at once".to_owned() } else { of("/for") };
        let name = of("/alert");
        let severity = of("/labels/severity");
        text.push_str(&format!("| `{name}` | {severity} | {after} | {} |\n", of("/annotations/summary")));
    }
    text.push('\n');
    hold("docker/README.md", "alerts", &text);
}

// ---- text ------------------------------------------------------------------------------------------------------

/// The text without its generated tables and its blocks of code.
fn prose(text: &str) -> String {
    let parts =
        text.split(": begin (").map(|part| part.split_once(": end -->").map_or(part, |(_, rest)| rest));
    parts.collect::<String>().split("```").step_by(2).collect()
}

/// The texts between single backticks.
fn code_spans(text: &str) -> Vec<String> {
    let lines = prose(text);
    lines.lines().flat_map(|line| line.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

#[test]
fn the_front_page_is_short() {
    let bytes = read(FRONT_PAGE).len();
    assert!(bytes <= FRONT_PAGE_MAX_BYTES, "{bytes} bytes: move something to another page");
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c.to_ascii_lowercase() }).collect()
}

/// Whether the target of a link exists: a file or folder, and the heading if the link names one.
fn has_target(page: &str, link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let folder = Path::new(page).parent().unwrap_or(Path::new(""));
    let target = if file.is_empty() { path(page) } else { path("").join(folder).join(file) };
    if heading.is_empty() {
        return target.exists();
    }
    let Ok(text) = fs::read_to_string(&target) else { return false };
    let headings = prose(&text);
    headings
        .lines()
        .filter(|line| line.starts_with('#'))
        .any(|line| anchor(line.trim_matches('#')) == heading)
}

#[test]
fn links_have_targets() {
    let mut dead = Vec::new();
    let mut checked = 0;
    for page in all_pages() {
        let text = prose(&read(&page));
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("http")) {
            checked += 1;
            if !has_target(&page, link) {
                dead.push(format!("{page}: {link}"));
            }
        }
    }
    assert!(checked > 20 && dead.is_empty(), "{checked} links, without a target: {dead:#?}");
    assert!(!has_target(FRONT_PAGE, "no/such/file") && !has_target(FRONT_PAGE, "#no-such-heading"));
}

/// The kind of a name that the program does not have; `None` for other texts.
fn unknown(span: &str) -> Option<&'static str> {
    let is_name =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    let span = span.split('=').next().unwrap_or_default();
    if let Some(variable) = span.strip_prefix("LARDER_") {
        let is_known = param::find(&variable.to_lowercase().replace('_', "-")).is_some();
        return (!is_known && !NO_PARAMETER_VARIABLES.contains(&span)).then_some("no variable");
    }
    if !span.bytes().all(is_name) || span.ends_with('-') {
        return None;
    }
    if span.starts_with("larder_") {
        let is_known = METRICS.iter().any(|metric| metric.name == span);
        return (!is_known && !NO_METRICS.contains(&span)).then_some("no metric");
    }
    let is_known = !span.contains('-') || param::find(span).is_some();
    (!is_known && !NO_PARAMETERS.contains(&span)).then_some("no parameter")
}

#[test]
fn names_in_the_text_are_those_of_the_program() {
    let mut wrong = Vec::new();
    for page in all_pages().into_iter().filter(|page| page.ends_with("README.md")) {
        let spans = code_spans(&read(&page));
        let unknown =
            spans.iter().filter_map(|span| unknown(span).map(|why| format!("{page}: {span}: {why}")));
        wrong.extend(unknown);
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(
        ["cluster-seed", "larder_hits", "LARDER_PORTS"].map(|name| unknown(name).is_some()),
        [true; 3]
    );
}

/// Parses a command line of the program.
fn parse(line: &str) -> Result<(), String> {
    let words = line.split_whitespace().map(|word| match word {
        "redis.conf" => OsString::from("/dev/null"),
        "larder.toml" => OsString::from("config/larder.toml"),
        word => OsString::from(word),
    });
    cli::parse(words, iter::empty()).map(drop).map_err(|why| format!("{line}: {why:#}"))
}

#[test]
fn command_lines_in_the_text_are_valid() {
    let lines = all_pages().iter().flat_map(|page| code_spans(&read(page))).collect::<Vec<_>>();
    let wrong: Vec<String> = lines
        .iter()
        .filter(|line| line.starts_with("larder "))
        .filter_map(|line| parse(line).err())
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(parse("larder cluster leave").is_err());
}

// ---- commands --------------------------------------------------------------------------------------------------

/// Whether a block builds, tests or measures. That takes minutes, so only the names in it are checked.
fn is_build(block: &str) -> bool {
    let first = block.split_whitespace().find(|word| !word.contains('=')).unwrap_or_default();
    matches!(first, "cargo" | "python3") || first.starts_with("tests/") || first.starts_with(".ci/")
}

#[test]
fn every_page_has_its_commands_run() {
    let mut found: Vec<String> = all_pages();
    found.retain(|page| page.ends_with("README.md"));
    found.sort();
    let mut run = [&ON_A_SERVER[..], &ON_A_CLUSTER[..], &WITH_REDIS[..], &ELSEWHERE[..]].concat();
    run.sort_unstable();
    assert_eq!(found, run, "add a new page to one of the lists");
    let only_builds = read(ELSEWHERE[1]);
    assert!(pages::shell_blocks(&only_builds).into_iter().all(is_build));
}

/// The files, test programs, variables and filters in a line that do not exist.
fn missing(line: &str, sources: &str) -> Vec<String> {
    let line = line.split(" #").next().unwrap_or_default();
    let exists = |word: &&str| match word.split_once('=') {
        Some((variable, _)) => sources.contains(variable),
        None if word.starts_with("target/") => true,
        None if word.contains('/') => path(word).exists(),
        None => sources.contains(*word),
    };
    let is_named = |word: &&str| !word.starts_with('-') && word.parse::<u32>().is_err();
    let words = line.split_whitespace().filter(|word| !matches!(*word, "cargo" | "python3"));
    words.filter(is_named).filter(|word| !exists(word)).map(str::to_owned).collect()
}

#[test]
fn names_in_builds_exist() {
    let tests = files("tests", ".rs").into_iter().filter(|file| file != "tests/repo/readme.rs");
    let names: String = tests.map(|file| format!("{file}\n{}", pages::read(&file))).collect();
    let sources =
        format!("{UPDATE}{}{}{names}", pages::read("Cargo.toml"), pages::read("tests/bench/neighbour.py"));
    let mut wrong = Vec::new();
    for page in all_pages() {
        let text = read(&page);
        for line in
            pages::shell_blocks(&text).into_iter().filter(|block| is_build(block)).flat_map(str::lines)
        {
            let missing = missing(line, &sources);
            wrong.extend(missing.into_iter().map(|name| format!("{page}: {line}: no {name}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(missing("LARDER_NO=1 cargo test --test no_such tests/no", &sources).len(), 3);
}

/// A free client port whose cluster port, 10000 above it, is free too. Both are below the ephemeral range, in which
/// another socket could take one before the script does.
fn port_pair() -> u16 {
    // Scripts run in parallel, and bind their ports later.
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (0..1000)
        .map(|_| 12_000 + free_port() % 10_000)
        .find(|port| taken.insert(*port) && is_free(*port) && is_free(port + 10_000))
        .unwrap_or_else(|| panic!("no free ports"))
}

/// `script` with free ports instead of 7000 to 7999 and of the cluster ports 10000 above them.
fn with_free_ports(script: &str) -> String {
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
        let port = ports.get(name).copied().unwrap_or_else(port_pair);
        ports.insert(name, port);
        replaced.push_str(&format!("{}{}", port + above, &word[digits.len()..]));
    }
    replaced
}

/// Runs the commands of some pages, and then `last`, in one shell. Returns their output.
fn run_pages(names: &[&str], last: &str) -> String {
    let texts: Vec<String> = names.iter().map(|page| read(page)).collect();
    let blocks = texts.iter().flat_map(|text| pages::shell_blocks(text)).filter(|block| !is_build(block));
    let script = with_free_ports(&blocks.chain([last]).collect::<Vec<_>>().join("\n"));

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
fn commands_on_a_cluster_work() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    assert!(read(FRONT_PAGE).contains(&format!("`{STOP}`")) && AFTER_THE_CLUSTER.contains(STOP));
    let printed = run_pages(&ON_A_CLUSTER, AFTER_THE_CLUSTER);
    let parts = ["3 nodes serve all slots\n", "hello\n", "[OK] All 16384 slots covered.", "1\n2\n3\n"];
    assert_printed(&printed, &parts);
}

#[test]
fn commands_for_snapshots_and_for_the_way_from_redis_work() {
    if !tool::is_installed("redis-server", &["--version"]) {
        return;
    }
    let printed = run_pages(&WITH_REDIS, "");
    let parts =
        ["with 1 keys\nhello\n", "random keys are equal", "ada\n", "imported 1 keys\n", "RDB looks OK"];
    assert_printed(&printed, &parts);
}
