//! The handbook and the READMEs match the program: generated tables are current, links and names exist.
//!
//! `LARDER_TEST_WRITE_README=1 cargo test --profile checks --test docs` updates the tables.

#[path = "../support/mod.rs"]
mod support;

use larder::cli;
use larder::command::families;
use larder::config::redis::parameters::{self, Effect};
use larder::config::{Config, param};
use larder::monitor::METRICS;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::iter;
use std::path::Path;
use support::deployed::{self, string};
use support::pages::{self, FRONT_PAGE, all_pages, files, is_build, read};
use support::paths::in_repository;

/// Updates the tables instead of comparing them.
const UPDATE: &str = "LARDER_TEST_WRITE_README";

const ARCHITECTURE: &str = "docs/architecture.md";
const CHANGELOG: &str = "docs/CHANGELOG.md";

/// Maximum size of the front page in bytes, about three minutes read aloud.
const FRONT_PAGE_MAX_BYTES: usize = 7_000;

/// Names that look like parameters.
const NO_PARAMETERS: &[&str] = &[
    "allkeys-lfu",
    "allkeys-lru",
    "argv-mem",
    "multi-mem",
    "no-writes",
    "redis-benchmark",
    "redis-cli",
    "redis-sentinel",
    "redis-server",
    "redis-tools",
    "valkey-cli",
    "valkey-server",
    "x-environment",
];
/// Flags of other programs.
const NO_FLAGS: [&str; 3] = ["--force-conflicts", "--keep", "--corpora"];
/// Names that look like metrics.
const NO_METRICS: [&str; 1] = ["larder_version"];
/// Names that look like variables for parameters.
const NO_PARAMETER_VARIABLES: [&str; 7] = [
    "LARDER_",
    "LARDER_TEST_COMPRESS",
    "LARDER_TEST_SPILL",
    "LARDER_CONFIG",
    "LARDER_CPUS",
    "LARDER_MEMORY",
    "LARDER_METRICS_SERVICE_HOST",
];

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
    let text = read(page);
    let (start, found) = between(page, &text, part);
    if found == expected {
        return;
    }
    if env::var(UPDATE).is_ok() {
        let written = format!("{}{expected}{}", &text[..start], &text[start + found.len()..]);
        // Other tests may be reading the page, so it is replaced in one step.
        let new = in_repository(&format!("{page}.new"));
        let replaced = fs::write(&new, written).and_then(|()| fs::rename(&new, in_repository(page)));
        replaced.unwrap_or_else(|error| panic!("{page}: {error}"));
        return;
    }
    let differs = expected.lines().zip(found.lines()).find(|(a, b)| a != b);
    panic!(
        "{page}, {part}: the program differs; LARDER_TEST_WRITE_README=1 cargo test --test docs updates it.\n\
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
    hold("docs/reference/commands.md", "commands", &families::table().markdown());
}

/// One test for both tables, because two tests that update one page would undo each other's change.
#[test]
fn metrics_and_alerts_are_as_in_the_catalogue_and_the_rules() {
    hold("docs/reference/metrics.md", "metrics", &metrics_table());
    hold("docs/reference/metrics.md", "alerts", &alerts_table());
}

fn metrics_table() -> String {
    let mut text = "\n| metric | kind | labels | what it counts |\n|---|---|---|---|\n".to_owned();
    for metric in METRICS {
        let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let name = metric.name;
        let kind = metric.kind.name();
        let labels = labels.join(", ");
        text.push_str(&format!("| `{name}` | {kind} | {labels} | {} |\n", metric.help));
    }
    text.push('\n');
    text
}

fn alerts_table() -> String {
    let mut text = "\n| alert | severity | after | what is the matter |\n|---|---|---|---|\n".to_owned();
    for alert in deployed::alerts() {
        let of = |pointer: &str| string(&alert, pointer).to_owned();
        let after = if of("/for") == "0m" { "at once".to_owned() } else { of("/for") };
        let name = of("/alert");
        let severity = of("/labels/severity");
        text.push_str(&format!("| `{name}` | {severity} | {after} | {} |\n", of("/annotations/summary")));
    }
    text.push('\n');
    text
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
    let target =
        if file.is_empty() { in_repository(page) } else { in_repository("").join(folder).join(file) };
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

#[test]
fn the_map_of_the_sources_names_paths_that_exist() {
    let mut paths = code_spans(&read(ARCHITECTURE));
    paths.retain(|span| span.contains('/'));
    let dead: Vec<&String> = paths.iter().filter(|name| !in_repository(name).exists()).collect();
    assert!(paths.len() > 50 && dead.is_empty(), "{} paths, missing: {dead:#?}", paths.len());
}

/// The folders of `src` that are crates.
fn crates() -> Vec<String> {
    let manifests = files("src", "/Cargo.toml");
    let folders = manifests.iter().filter_map(|file| file.strip_prefix("src/")?.strip_suffix("/Cargo.toml"));
    folders.filter(|folder| !folder.contains('/')).map(str::to_owned).collect()
}

/// The row of a crate in the picture of the architecture, from the top. The text behind a bar is a caption.
fn row_of(picture: &str, name: &str) -> usize {
    let has_name = |line: &str| line.split(' ').take_while(|word| *word != "|").any(|word| word == name);
    picture.lines().position(has_name).unwrap_or_else(|| panic!("{ARCHITECTURE}: the picture lacks {name}"))
}

#[test]
fn the_architecture_shows_each_crate_above_those_that_it_uses() {
    let text = read(ARCHITECTURE);
    let picture = pages::blocks(&text, "text")[0];
    let names = crates();
    assert!(names.len() > 10, "{names:?}");
    for name in &names {
        assert!(text.contains(&format!("\n| `src/{name}` |")), "{ARCHITECTURE}: the table lacks {name}");
        let row = row_of(picture, name);
        let manifest = read(&format!("src/{name}/Cargo.toml"));
        for used in &names {
            let package = format!("larder-{used}");
            if manifest.lines().any(|line| line.split(['.', ' ']).next() == Some(package.as_str())) {
                assert!(row < row_of(picture, used), "{ARCHITECTURE}: {name} uses {used}");
            }
        }
    }
}

/// The pages that describe this version. The changelog also names things that were removed.
fn current_pages() -> Vec<String> {
    all_pages().into_iter().filter(|page| page != CHANGELOG).collect()
}

/// The help of the subcommands whose flags the pages name on their own.
fn subcommand_help() -> String {
    let mut help = String::new();
    for subcommand in ["cli", "top", "events", "import"] {
        let words = ["larder", subcommand, "--help"].into_iter().map(OsString::from);
        if let Ok(cli::Invocation::Print(text)) = cli::parse(words, iter::empty()) {
            help += &text;
        }
    }
    help
}

/// The kind of a name that the program does not have; `None` for other texts.
fn unknown(span: &str) -> Option<&'static str> {
    let is_name =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    let span = span.split('=').next().unwrap_or_default();
    if let Some(variable) = span.strip_prefix("LARDER_DEFAULT_").or(span.strip_prefix("LARDER_")) {
        let is_known = param::find(&variable.to_lowercase().replace('_', "-")).is_some();
        return (!is_known && !NO_PARAMETER_VARIABLES.contains(&span)).then_some("no variable");
    }
    if !span.bytes().all(is_name) || span.ends_with('-') {
        return None;
    }
    if span.starts_with('-') {
        let is_known = subcommand_help().split([' ', ',', '\n']).any(|word| word == span);
        return (!is_known && !NO_FLAGS.contains(&span)).then_some("no flag");
    }
    if span.starts_with("larder_") {
        let is_known = METRICS.iter().any(|metric| metric.name == span);
        return (!is_known && !NO_METRICS.contains(&span)).then_some("no metric");
    }
    let is_of_redis = parameters::effect(span, "") != Effect::Unchanged;
    let is_known = !span.contains('-') || param::find(span).is_some() || is_of_redis;
    (!is_known && !NO_PARAMETERS.contains(&span)).then_some("no parameter")
}

#[test]
fn names_in_the_text_are_those_of_the_program() {
    let mut wrong = Vec::new();
    for page in current_pages() {
        let spans = code_spans(&read(&page));
        let unknown =
            spans.iter().filter_map(|span| unknown(span).map(|why| format!("{page}: {span}: {why}")));
        wrong.extend(unknown);
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(
        ["cluster-seed", "larder_hits", "LARDER_PORTS", "--tsl"].map(|name| unknown(name).is_some()),
        [true; 4]
    );
}

/// Parses a command line of the program.
fn parse(line: &str) -> Result<(), String> {
    let words = line.split_whitespace().map(|word| match word {
        "redis.conf" | "larder.toml" => OsString::from("config/larder.toml"),
        word => OsString::from(word),
    });
    cli::parse(words, iter::empty()).map(drop).map_err(|why| format!("{line}: {why:#}"))
}

#[test]
fn command_lines_in_the_text_are_valid() {
    let lines = current_pages().iter().flat_map(|page| code_spans(&read(page))).collect::<Vec<_>>();
    let wrong: Vec<String> = lines
        .iter()
        .filter(|line| line.starts_with("larder "))
        .filter_map(|line| parse(line).err())
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(parse("larder cluster leave").is_err());
}

// ---- commands --------------------------------------------------------------------------------------------------

/// The files, test programs, variables and filters in a line that do not exist.
fn missing(line: &str, sources: &str) -> Vec<String> {
    let line = line.split(" #").next().unwrap_or_default();
    let exists = |word: &&str| match word.split_once('=') {
        Some((variable, _)) => sources.contains(variable),
        None if word.starts_with("target/") => true,
        None if word.contains('/') => in_repository(word).exists(),
        None => sources.contains(*word),
    };
    let is_named = |word: &&str| !word.starts_with('-') && word.parse::<u32>().is_err();
    let words = line.split_whitespace().filter(|word| !matches!(*word, "cargo" | "python3"));
    words.filter(is_named).filter(|word| !exists(word)).map(str::to_owned).collect()
}

#[test]
fn names_in_builds_exist() {
    let tests = files("tests", ".rs").into_iter().filter(|file| file != "tests/repo/docs.rs");
    let names: String = tests.map(|file| format!("{file}\n{}", read(&file))).collect();
    let sources = format!(
        "{UPDATE}{}{}{}{names}",
        read("Cargo.toml"),
        read("tests/bench/neighbour.py"),
        read("tests/run")
    );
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
