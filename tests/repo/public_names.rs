//! No public name disappears without an upgrade step in the changelog.
//!
//! `public-names.txt` has each name that main has ever had. `LARDER_TEST_WRITE_README=1` adds the
//! new ones, and nothing removes one.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::process::Command;

use larder::cli::help;
use larder::command::families;
use larder::config::params::PARAMS;
use larder::monitor::METRICS;
use support::deployed::{self, string};
use support::files::write;
use support::formats::in_formats;
use support::pages::{code_spans, read};
use support::paths::in_repository;
use support::program::larder_path;
use support::tool;

const LIST: &str = "tests/repo/public-names.txt";
const STEPS_HEADING: &str = "### Upgrade steps";

/// Each name after its kind, as in `flag larder cli --raw`.
fn present_names() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for param in PARAMS {
        let all = [param.name]
            .into_iter()
            .chain(param.aliases.iter().copied());
        names.extend(all.map(|name| format!("parameter {name}")));
    }
    for command in families::table().all() {
        let name = command.full_name.to_uppercase().replace('|', " ");
        names.insert(format!("command {name}"));
    }
    for metric in METRICS {
        names.insert(format!("metric {}", metric.name));
    }
    for alert in deployed::alerts() {
        names.insert(format!("alert {}", string(&alert, "/alert")));
    }
    add_command_line(&mut names, "larder", &help::command());
    names
}

/// Adds the flags and subcommands. The flags for parameters count as parameters.
fn add_command_line(names: &mut BTreeSet<String>, words: &str, command: &clap::Command) {
    for arg in command.get_arguments() {
        let longs = arg
            .get_long()
            .into_iter()
            .chain(arg.get_all_aliases().unwrap_or_default());
        let longs =
            longs.filter(|name| words != "larder" || !names.contains(&format!("parameter {name}")));
        let shorts = arg
            .get_short()
            .into_iter()
            .chain(arg.get_all_short_aliases().unwrap_or_default());
        let flags = longs
            .map(|name| format!("--{name}"))
            .chain(shorts.map(|name| format!("-{name}")));
        let flags = Vec::from_iter(flags.map(|flag| format!("flag {words} {flag}")));
        names.extend(flags);
    }

    for inner in command.get_subcommands() {
        for name in [inner.get_name()]
            .into_iter()
            .chain(inner.get_all_aliases())
        {
            names.insert(format!("subcommand {words} {name}"));
        }
        add_command_line(names, &format!("{words} {}", inner.get_name()), inner);
    }
}

fn listed_names() -> BTreeSet<String> {
    read(LIST).lines().map(str::to_owned).collect()
}

/// The names that main no longer has, without their kinds.
pub fn former_names() -> Vec<String> {
    let former = &listed_names() - &present_names();
    let without_kind = |line: &String| line.split_once(' ').expect("a kind").1.to_owned();
    former.iter().map(without_kind).collect()
}

/// The names that no upgrade step has in a code span.
fn without_step<'a>(names: &'a [String], changelog: &str) -> Vec<&'a String> {
    let sections = changelog.split(STEPS_HEADING).skip(1);
    let steps = sections.map(|rest| rest.split("\n#").next().unwrap_or_default());
    let spans = Vec::from_iter(steps.flat_map(code_spans));
    names.iter().filter(|name| !spans.contains(name)).collect()
}

#[test]
fn each_public_name_is_listed() {
    let listed = listed_names();
    let all = &listed | &present_names();
    if env::var_os("LARDER_TEST_WRITE_README").is_some() {
        let lines = all.iter().map(|name| format!("{name}\n"));
        return fs::write(in_repository(LIST), String::from_iter(lines)).expect("a file");
    }

    let new = &all - &listed;
    assert!(
        new.is_empty(),
        "LARDER_TEST_WRITE_README=1 cargo test --test integration docs:: adds these names to {LIST}: {new:#?}"
    );
}

#[test]
fn each_former_name_has_an_upgrade_step() {
    let former = former_names();
    let missing = without_step(&former, &read("docs/CHANGELOG.md"));
    assert!(
        missing.is_empty(),
        "Restore these names, or give each a step under `{STEPS_HEADING}` in the changelog: {missing:#?}"
    );

    let changelog = format!("`a`\n{STEPS_HEADING}\n\n- `b` or `c-d`\n\n### Other\n\n`e`");
    let names = ["a", "b", "c", "e"].map(String::from);
    assert_eq!(without_step(&names, &changelog), ["a", "c", "e"]);
}

#[test]
fn an_earlier_sample_configuration_works_after_the_upgrade_steps() {
    let former = former_names();
    let is_kept = |line: &&str| {
        !former
            .iter()
            .any(|name| line.starts_with(&format!("{name} = ")))
    };

    for commit in ["4dc75336", "60717232"] {
        let text = fs::read_to_string(in_formats(&format!("samples/{commit}/larder.toml")));
        let text = text.expect("a file");
        let folder = tempfile::tempdir().expect("a folder");
        let kept = Vec::from_iter(text.lines().filter(is_kept)).join("\n");
        let path = write(folder.path(), "larder.toml", &kept);

        let checked = tool::run(
            Command::new(larder_path()).args(["--check-config", &path]),
            b"",
        );
        assert!(checked.status.success(), "{commit}: {}", checked.all());
    }
}
