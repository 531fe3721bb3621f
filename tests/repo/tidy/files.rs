//! Lengths of files, functions and folders, the heads of files, and the top level of the
//! repository.

use super::scan::functions;
use super::{Source, assert_none, repository, sources};
use std::collections::BTreeMap;
use std::fs;

/// Most lines of code in a function, from its `fn` line to its closing brace.
const FUNCTION_LINES_MAX: usize = 150;
/// Most lines of code in a file, including its tests.
const FILE_LINES_MAX: usize = 1000;
/// Largest number of source files in a folder of `src`, without those in sub-folders.
const FOLDER_FILES_MAX: usize = 15;

/// All names at the top of the repository. The last four are created locally and are not committed.
const TOP_LEVEL: &[&str] = &[
    ".cargo",
    ".ci",
    ".git-blame-ignore-revs",
    ".gitattributes",
    ".clippy.toml",
    ".deny.toml",
    ".dockerignore",
    ".github",
    ".gitignore",
    ".oxlintrc.json",
    ".python-version",
    ".ruff.toml",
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
    let found = sources().iter().flat_map(long_functions).collect();
    assert_none(
        &format!("functions with more than {FUNCTION_LINES_MAX} lines of code:"),
        found,
    );
}

fn long_functions(source: &Source) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().collect();
    let mut found = Vec::new();
    for (name, first, length) in functions(&source.code) {
        let count = lines[first - 1..][..length]
            .iter()
            .filter(|line| is_code(line))
            .count();
        if count > FUNCTION_LINES_MAX {
            found.push(format!("{}:{first} {name}: {count} lines", source.path));
        }
    }
    found
}

#[test]
fn files_are_short() {
    let found = sources().iter().filter_map(long_file).collect();
    assert_none(
        &format!("files with more than {FILE_LINES_MAX} lines of code:"),
        found,
    );
}

fn long_file(source: &Source) -> Option<String> {
    let count = source.text.lines().filter(|line| is_code(line)).count();
    (count > FILE_LINES_MAX).then(|| format!("{}: {count} lines", source.path))
}

/// Blank lines and comments do not count, so that no limit is a reason to leave them out.
fn is_code(line: &str) -> bool {
    let line = line.trim_start();
    !line.is_empty() && !line.starts_with("//")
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
    for source in sources
        .iter()
        .filter(|source| source.path.starts_with("src/"))
    {
        let folder = source
            .path
            .rsplit_once('/')
            .map_or("", |(folder, _)| folder);
        *files.entry(folder).or_default() += 1;
    }
    let large = files
        .into_iter()
        .filter(|(_, count)| *count > FOLDER_FILES_MAX);
    large
        .map(|(folder, count)| format!("{folder}: {count} files"))
        .collect()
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
fn types_of_one_crate_have_different_names() {
    let mut first_files = BTreeMap::new();
    let mut found = Vec::new();
    for source in &sources() {
        let Some(path) = source.path.strip_prefix("src/") else {
            continue;
        };
        if path.contains("tests") {
            continue;
        }

        let crate_name = path.split('/').next().unwrap_or_default();
        for name in source.code.lines().filter_map(defined_type) {
            let key = (crate_name.to_owned(), name.to_owned());
            if let Some(first) = first_files.insert(key, source.path.clone()) {
                found.push(format!("{name}: {first} and {}", source.path));
            }
        }
    }
    assert!(first_files.len() > 100);
    assert_none("types that share a name:", found);
}

/// The name of the struct, enum or trait that a line defines at the top level of its file.
fn defined_type(line: &str) -> Option<&str> {
    let line = match line.strip_prefix("pub") {
        Some(rest) => rest.split_once(' ')?.1,
        None => line,
    };
    let (keyword, rest) = line.split_once(' ')?;
    let name = rest.split(|c: char| !c.is_alphanumeric()).next();
    name.filter(|_| matches!(keyword, "struct" | "enum" | "trait"))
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
        (0..count)
            .map(|number| Source::new(&format!("{folder}/{number}.rs"), ""))
            .collect()
    };
    assert_eq!(
        large_folders(&files("src/store", 16)),
        ["src/store: 16 files"]
    );
    assert!(
        large_folders(&[files("src/store", 15), files("src/store/value", 15)].concat()).is_empty()
    );
    assert!(large_folders(&files("tests/commands", 16)).is_empty());

    let function = |code_lines: usize| {
        let body = "    // Why.\n    let a = '{';\n\n".repeat(code_lines - 2);
        let text = format!("impl A {{\nfn short() {{}}\nfn long(a: [u8; 2]) {{\n{body}}}\n}}");
        long_functions(&Source::new("src/a.rs", &text))
    };
    let too_many = FUNCTION_LINES_MAX + 1;
    assert!(function(FUNCTION_LINES_MAX).is_empty());
    assert_eq!(
        function(too_many),
        [format!("src/a.rs:3 long: {too_many} lines")]
    );

    let file =
        |code_lines: usize| Source::new("src/a.rs", &"/// A.\nmod a;\n\n".repeat(code_lines));
    assert!(long_file(&file(FILE_LINES_MAX)).is_none());
    assert!(long_file(&file(FILE_LINES_MAX + 1)).is_some());
}
