//! The handbook and the READMEs match the program: generated tables are current, and names exist.
//! `tidy` checks links.
//!
//! `LARDER_TEST_WRITE_README=1 cargo test --test integration docs::` updates the tables.

#[path = "public_names.rs"]
mod public_names;

use larder::cli;
use larder::command::core::registry::Command;
use larder::command::core::spec::CommandGroup;
use larder::command::families;
use larder::config::redis::parameters::{self, Effect};
use larder::config::{Config, param};
use larder::monitor::METRICS;
use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::iter;
use support::deployed::{self, string};
use support::pages::{all_pages, code_spans, read};
use support::paths::in_repository;

/// Updates the tables instead of comparing them.
const UPDATE: &str = "LARDER_TEST_WRITE_README";

/// Names that look like parameters.
const NO_PARAMETERS: &[&str] = &[
    "allkeys-lfu",
    "allkeys-lru",
    "volatile-lfu",
    "volatile-lru",
    "volatile-or-string-lru",
    "volatile-ttl",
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
const NO_PARAMETER_VARIABLES: [&str; 6] = [
    "LARDER_",
    "LARDER_TEST_COMPRESS",
    "LARDER_CONFIG",
    "LARDER_CPUS",
    "LARDER_MEMORY",
    "LARDER_METRICS_SERVICE_HOST",
];

// ---- generated tables ---------------------------------------------------------------------------

/// The text between the two markers of `part`, with its place in `text`.
fn between<'a>(page: &str, text: &'a str, part: &str) -> (usize, &'a str) {
    let begin = format!("<!-- {part}: begin");
    let end = format!("<!-- {part}: end -->");
    let opening = text
        .find(&begin)
        .unwrap_or_else(|| panic!("{page} has no {begin}"));
    let start = opening + text[opening..].find('\n').map_or(0, |line| line + 1);
    let length = text[start..]
        .find(&end)
        .unwrap_or_else(|| panic!("{page} has no {end}"));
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
        let written = format!(
            "{}{expected}{}",
            &text[..start],
            &text[start + found.len()..]
        );
        // Other tests may be reading the page, so it is replaced in one step.
        let new = in_repository(&format!("{page}.new"));
        let replaced =
            fs::write(&new, written).and_then(|()| fs::rename(&new, in_repository(page)));
        replaced.unwrap_or_else(|error| panic!("{page}: {error}"));
        return;
    }
    let differs = expected.lines().zip(found.lines()).find(|(a, b)| a != b);
    panic!(
        "{page}, {part}: the program differs; LARDER_TEST_WRITE_README=1 cargo test --test integration docs:: updates it.\n\
         first difference (program, page): {differs:#?}"
    );
}

#[test]
fn parameters_are_as_in_the_table() {
    // Their headings are one level higher on the page.
    hold(
        "config/README.md",
        "parameters",
        &Config::markdown().replace("\n#### ", "\n### "),
    );
}

#[test]
fn commands_are_as_in_the_table() {
    hold("docs/reference/commands.md", "commands", &command_list());
}

#[test]
fn the_documentation_lists_every_command_once() {
    let page = command_list();
    let lines: Vec<&str> = page.lines().filter(|line| line.starts_with("- ")).collect();
    let named: Vec<String> = families::table()
        .all()
        .iter()
        .filter_map(Command::syntax)
        .collect();
    assert_eq!(lines.len(), named.len());
    for syntax in named {
        assert_eq!(
            page.matches(&format!("- `{syntax}`: ")).count(),
            1,
            "{syntax}"
        );
    }
}

/// The reference's list of commands, by group.
fn command_list() -> String {
    let mut groups: BTreeMap<CommandGroup, String> = BTreeMap::new();
    for command in families::table().all() {
        let lines = groups.entry(command.spec.group).or_default();
        if let Some(syntax) = command.syntax() {
            lines.push_str(&format!("- `{syntax}`: {}\n", command.spec.summary));
        }
    }

    let sections: Vec<String> = groups
        .into_iter()
        .map(|(group, lines)| format!("### {}\n\n{lines}", title(group)))
        .collect();
    sections.join("\n")
}

/// The heading of a group in the reference.
fn title(group: CommandGroup) -> &'static str {
    match group {
        CommandGroup::Generic => "Keys",
        CommandGroup::String => "Strings",
        CommandGroup::Bitmap => "Bitmaps",
        CommandGroup::List => "Lists",
        CommandGroup::Hash => "Hashes",
        CommandGroup::Set => "Sets",
        CommandGroup::SortedSet => "Sorted sets",
        CommandGroup::Stream => "Streams",
        CommandGroup::Geo => "Geospatial indexes",
        CommandGroup::HyperLogLog => "HyperLogLogs",
        CommandGroup::PubSub => "Publish and subscribe",
        CommandGroup::Transactions => "Transactions",
        CommandGroup::Scripting => "Scripts",
        CommandGroup::Connection => "Connections",
        CommandGroup::Server => "Server",
        CommandGroup::Cluster => "Cluster",
    }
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
        let labels: Vec<String> = metric
            .labels
            .iter()
            .map(|label| format!("`{label}`"))
            .collect();
        let name = metric.name;
        let kind = metric.kind.name();
        let labels = labels.join(", ");
        text.push_str(&format!(
            "| `{name}` | {kind} | {labels} | {} |\n",
            metric.help
        ));
    }
    text.push('\n');
    text
}

fn alerts_table() -> String {
    let mut text =
        "\n| alert | severity | after | what is the matter |\n|---|---|---|---|\n".to_owned();
    for alert in deployed::alerts() {
        let of = |pointer: &str| string(&alert, pointer).to_owned();
        let after = if of("/for") == "0m" {
            "at once".to_owned()
        } else {
            of("/for")
        };
        let name = of("/alert");
        let severity = of("/labels/severity");
        text.push_str(&format!(
            "| `{name}` | {severity} | {after} | {} |\n",
            of("/annotations/summary")
        ));
    }
    text.push('\n');
    text
}

// ---- text ---------------------------------------------------------------------------------------

/// The help of the subcommands whose flags the pages name on their own.
fn subcommand_help() -> String {
    let mut help = String::new();
    for subcommand in ["cli", "events", "import"] {
        let words = ["larder", subcommand, "--help"]
            .into_iter()
            .map(OsString::from);
        if let Ok(cli::Invocation::Print(text)) = cli::parse(words, iter::empty()) {
            help += &text;
        }
    }
    help
}

/// The kind of a name that the program does not have; `None` for other texts.
fn unknown(span: &str) -> Option<&'static str> {
    let is_name = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_')
    };
    let span = span.split('=').next().unwrap_or_default();
    if let Some(variable) = span
        .strip_prefix("LARDER_DEFAULT_")
        .or(span.strip_prefix("LARDER_"))
    {
        let is_known = param::find(&variable.to_lowercase().replace('_', "-")).is_some();
        return (!is_known && !NO_PARAMETER_VARIABLES.contains(&span)).then_some("no variable");
    }
    if !span.bytes().all(is_name) || span.ends_with('-') {
        return None;
    }
    if span.starts_with('-') {
        let is_known = subcommand_help()
            .split([' ', ',', '\n'])
            .any(|word| word == span);
        return (!is_known && !NO_FLAGS.contains(&span)).then_some("no flag");
    }
    if span.starts_with("larder_") {
        let is_known = METRICS.iter().any(|metric| metric.name == span);
        return (!is_known && !NO_METRICS.contains(&span)).then_some("no metric");
    }
    let is_of_redis = parameters::effect(span, "") != Effect::Unchanged;
    let is_known = !span.contains('-') || param::find(span).is_some() || is_of_redis;
    let is_crate = in_repository(&format!("src/{span}/Cargo.toml")).exists();
    (!is_known && !is_crate && !NO_PARAMETERS.contains(&span)).then_some("no parameter")
}

#[test]
fn names_in_the_text_are_those_of_the_program() {
    let mut wrong = Vec::new();
    for page in all_pages() {
        let mut spans = code_spans(&read(&page));
        if page == "docs/CHANGELOG.md" {
            let former = public_names::former_names();
            spans.retain(|span| !former.contains(span));
        }
        let unknown = spans
            .iter()
            .filter_map(|span| unknown(span).map(|why| format!("{page}: {span}: {why}")));
        wrong.extend(unknown);
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(
        ["cluster-seed", "larder_hits", "LARDER_PORTS", "--tsl"]
            .map(|name| unknown(name).is_some()),
        [true; 4]
    );
}

/// Parses a command line of the program.
fn parse(line: &str) -> Result<(), String> {
    let words = line.split_whitespace().map(|word| match word {
        "redis.conf" | "larder.toml" => OsString::from("config/larder.toml"),
        word => OsString::from(word),
    });
    cli::parse(words, iter::empty())
        .map(drop)
        .map_err(|why| format!("{line}: {why:#}"))
}

#[test]
fn command_lines_in_the_text_are_valid() {
    let lines = all_pages()
        .iter()
        .flat_map(|page| code_spans(&read(page)))
        .collect::<Vec<_>>();
    let wrong: Vec<String> = lines
        .iter()
        .filter(|line| line.starts_with("larder "))
        .filter_map(|line| parse(line).err())
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(parse("larder cluster leave").is_err());
}
