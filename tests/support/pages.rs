//! The pages of the documentation as tests read them: their text and the commands in it.

use super::paths::in_repository;
use std::fs;
use std::iter;

pub const FRONT_PAGE: &str = "README.md";

/// The text of a file of the repository.
#[track_caller]
pub fn read(page: &str) -> String {
    fs::read_to_string(in_repository(page)).unwrap_or_else(|error| panic!("{page}: {error}"))
}

/// The `sh` blocks of a page, each as one script.
pub fn shell_blocks(text: &str) -> Vec<&str> {
    blocks(text, "sh")
}

/// The blocks of a page with code in `language`.
pub fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    text.split(&format!("```{language}\n"))
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .collect()
}

/// The paths of all files in a folder of the repository whose names end with `ending`.
pub fn files(folder: &str, ending: &str) -> Vec<String> {
    let entries =
        fs::read_dir(in_repository(folder)).unwrap_or_else(|error| panic!("{folder}: {error}"));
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
pub fn all_pages() -> Vec<String> {
    let folders = ["config", "docker", "docs", "src", "tests"];
    iter::once(FRONT_PAGE.to_owned())
        .chain(folders.iter().flat_map(|folder| files(folder, ".md")))
        .collect()
}

/// Whether a block builds, tests or measures. That takes minutes, so only the names in it are
/// checked.
pub fn is_build(block: &str) -> bool {
    let first = block
        .split_whitespace()
        .find(|word| !word.contains('='))
        .unwrap_or_default();
    matches!(first, "cargo" | "python3") || first.starts_with("tests/") || first.starts_with(".ci/")
}

/// The text without its generated tables and its blocks of code.
pub fn prose(text: &str) -> String {
    let parts = text
        .split(": begin (")
        .map(|part| part.split_once(": end -->").map_or(part, |(_, rest)| rest));
    parts.collect::<String>().split("```").step_by(2).collect()
}

/// The texts between single backticks.
pub fn code_spans(text: &str) -> Vec<String> {
    let lines = prose(text);
    lines
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .map(str::to_owned)
        .collect()
}
