//! Rules that no compiler checks: import cycles within a crate, lengths, style, banned calls, and
//! the links and the wrapping of the pages.
//!
//! Every rule reads raw text and knows neither macros nor types.
//! Each rule also has a test with a violation that it must find.

mod bans;
mod build_tools;
mod comments;
mod debug_format;
mod features;
mod files;
mod graph;
mod handbook;
mod line_ends;
mod lint;
#[allow(dead_code, reason = "other test programs use the rest")]
#[path = "../../support/pages.rs"]
mod pages;
#[allow(dead_code, reason = "other test programs use the rest")]
#[path = "../../support/paths.rs"]
mod paths;
mod prose;
mod scan;
mod style;

use paths::repository;
use std::fs;
use std::path::{Path, PathBuf};

/// A Rust file of the repository.
#[derive(Clone)]
struct Source {
    /// Relative to the repository, with `/`.
    path: String,
    text: String,
    /// The text with spaces for comments, strings and character literals.
    code: String,
}

impl Source {
    fn new(path: &str, text: &str) -> Source {
        Source {
            path: path.to_owned(),
            text: text.to_owned(),
            code: scan::blank(text),
        }
    }
}

fn sources() -> Vec<Source> {
    let mut files = Vec::new();
    for top in ["src", "tests"] {
        collect(&repository().join(top), &mut files);
    }
    files.sort();
    assert!(files.len() > 5, "only {} source files found", files.len());
    files.iter().map(|file| read(file)).collect()
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    for path in entries.filter_map(|entry| entry.ok().map(|entry| entry.path())) {
        if path.is_dir() && !path.ends_with("target") {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

fn read(file: &Path) -> Source {
    let text =
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let path = file
        .strip_prefix(repository())
        .unwrap_or(file)
        .to_string_lossy()
        .replace('\\', "/");
    Source::new(&path, &text)
}

#[track_caller]
fn assert_none(rule: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{rule}\n  {}", found.join("\n  "));
}
