//! Comments are no wider than the code. rustfmt does not wrap them.

use super::scan::texts;
use super::{Source, assert_none, sources};

/// rustfmt's default width.
pub const COLUMNS_MAX: usize = 100;

#[test]
fn comments_are_wrapped() {
    let found = sources().iter().flat_map(wide_comments).collect();
    assert_none(
        &format!("wrap these comments at {COLUMNS_MAX} columns:"),
        found,
    );
}

#[test]
fn violations_are_found() {
    let wide = |text: String| wide_comments(&Source::new("src/a.rs", &text));
    let words = " µ".repeat(COLUMNS_MAX / 2 - 1);
    assert!(wide(format!("//{words}")).is_empty());
    assert_eq!(wide(format!("/// A.\n///{words}")), ["src/a.rs:2"]);
    assert_eq!(wide(format!("f(); //{words}")), ["src/a.rs:1"]);
    assert_eq!(
        wide(format!("//! ```\n//!{words}\n//! ```\n//!{words}")),
        ["src/a.rs:4"]
    );
    assert!(wide(format!("f(\"\n///{words}\");")).is_empty());
    assert!(wide(format!("/// |{words}\n/// #{words}")).is_empty());
    assert!(wide(format!("/// [a]: {}", "b".repeat(COLUMNS_MAX))).is_empty());
}

fn wide_comments(source: &Source) -> Vec<String> {
    let lines: Vec<&str> = source.text.lines().collect();
    let mut found = Vec::new();
    for comment in texts(&source.text).iter().filter(|text| text.is_comment) {
        let mut is_code_block = false;
        for (number, text) in (comment.line..).zip(comment.text.lines()) {
            is_code_block ^= text.trim_start().starts_with("```");
            let is_wide = lines[number - 1].chars().count() > COLUMNS_MAX;
            if is_wide && !is_code_block && can_be_wrapped(text) {
                found.push(format!("{}:{number}", source.path));
            }
        }
    }
    found
}

/// False for indented code, the row of a table, a heading, a link's definition and a single word.
fn can_be_wrapped(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        [] | [_] => false,
        [label, _] if label.ends_with("]:") => false,
        [first, ..] => !first.starts_with(['|', '#']) && !line.starts_with("     "),
    }
}
