//! Lengths of files, functions and folders, the heads of files, and the top level of the repository.

use super::scan::functions;
use super::{Source, assert_none, repository, sources};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// Longest function, from its `fn` line to its closing brace.
const FUNCTION_LINES_MAX: usize = 100;
/// Longest file, including tests.
const FILE_LINES_MAX: usize = 700;
/// Largest number of source files in a folder of `src`, without those in sub-folders.
const FOLDER_FILES_MAX: usize = 15;

/// Exceptions for functions: file, name, length.
const LONG_FUNCTIONS: &[(&str, &str, usize)] = &[];
/// Exceptions for files: file, length.
const LONG_FILES: &[(&str, usize)] = &[];

/// All names at the top of the repository. The last four are created locally and are not committed.
const TOP_LEVEL: &[&str] = &[
    ".cargo",
    ".ci",
    ".rustfmt.toml",
    ".clippy.toml",
    ".deny.toml",
    ".dockerignore",
    ".github",
    ".gitignore",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "config",
    "docker",
    "docs",
    "src",
    "tests",
    ".git",
    ".venv",
    "target",
];

#[test]
fn functions_are_short() {
    let mut found = Vec::new();
    let mut excused = BTreeSet::new();
    for source in sources() {
        for (name, line, lines) in functions(&source.code) {
            if lines <= FUNCTION_LINES_MAX {
                continue;
            }
            let exception = (source.path.as_str(), name.as_str(), lines);
            if LONG_FUNCTIONS.contains(&exception) {
                excused.insert((source.path.clone(), name));
            } else {
                found.push(format!("{}:{line} {name}: {lines} lines", source.path));
            }
        }
    }
    assert_none("functions of more than 100 lines:", found);
    assert_eq!(excused.len(), LONG_FUNCTIONS.len(), "LONG_FUNCTIONS has an unnecessary exception");
}

#[test]
fn files_are_short() {
    let mut found = Vec::new();
    let mut excused = 0;
    for source in sources() {
        let lines = source.text.lines().count();
        if LONG_FILES.contains(&(source.path.as_str(), lines)) {
            excused += 1;
        } else if lines > FILE_LINES_MAX {
            found.push(format!("{}: {lines} lines", source.path));
        }
    }
    assert_none("files of more than 700 lines:", found);
    assert_eq!(excused, LONG_FILES.len(), "LONG_FILES has an unnecessary exception");
}

#[test]
fn folders_have_few_files() {
    assert_none(
        "folders of src with more than 15 files; group them in sub-folders:",
        large_folders(&sources()),
    );
}

fn large_folders(sources: &[Source]) -> Vec<String> {
    let mut files: BTreeMap<&str, usize> = BTreeMap::new();
    for source in sources.iter().filter(|source| source.path.starts_with("src/")) {
        let folder = source.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        *files.entry(folder).or_default() += 1;
    }
    let large = files.into_iter().filter(|(_, count)| *count > FOLDER_FILES_MAX);
    large.map(|(folder, count)| format!("{folder}: {count} files")).collect()
}

#[test]
fn every_file_starts_with_a_description() {
    let found = sources()
        .iter()
        .filter(|source| !source.text.starts_with("//! "))
        .map(|source| source.path.clone())
        .collect();
    assert_none("files that do not start with `//!`:", found);
}

#[test]
fn the_top_level_of_the_repository_has_no_other_names() {
    let entries = fs::read_dir(repository()).unwrap_or_else(|error| panic!("{error}"));
    let found = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| !TOP_LEVEL.contains(&name.as_str()))
        .collect();
    assert_none("names that do not belong at the top level:", found);
}

#[test]
fn violations_are_found() {
    let files = |folder: &str, count: usize| -> Vec<Source> {
        (0..count).map(|number| Source::new(&format!("{folder}/{number}.rs"), "")).collect()
    };
    assert_eq!(large_folders(&files("src/store", 16)), ["src/store: 16 files"]);
    assert!(large_folders(&[files("src/store", 15), files("src/store/value", 15)].concat()).is_empty());
    assert!(large_folders(&files("tests/commands", 16)).is_empty());

    let body = "    let a = '{';\n".repeat(80);
    let long = format!("impl A {{\nfn short() {{}}\nfn long(a: [u8; 2]) -> u8 {{\n{body}}}\n}}");
    let lengths: Vec<_> = functions(&Source::new("src/a.rs", &long).code)
        .into_iter()
        .map(|(name, _, lines)| (name, lines))
        .collect();
    assert_eq!(lengths, [("short".to_owned(), 1), ("long".to_owned(), 82)]);
}
