//! The prose of the pages is wrapped like the comments. This module is also the formatter:
//!
//! ```text
//! LARDER_TEST_WRITE_README=1 cargo test -p larder-tidy prose
//! ```
//!
//! It fills paragraphs and list items, and changes nothing but the spaces between their words. It
//! knows only the Markdown that the pages use, so no block quotes and no forced line breaks.

use super::assert_none;
use super::comments::COLUMNS_MAX;
use super::pages::{all_pages, files, read};
use super::paths::in_repository;
use std::{env, fs};

/// Rewrites the pages instead of checking them.
const UPDATE: &str = "LARDER_TEST_WRITE_README";

#[test]
fn pages_are_wrapped() {
    let mut found = Vec::new();
    for page in [all_pages(), files(".github", ".md")].concat() {
        let text = read(&page);
        let wrapped = wrap(&text, COLUMNS_MAX);
        if wrapped == text {
            continue;
        }
        if env::var(UPDATE).is_err() {
            found.push(page);
            continue;
        }

        // Other tests may be reading the page, so it is replaced in one step.
        let new = in_repository(&format!("{page}.new"));
        fs::write(&new, wrapped)
            .and_then(|()| fs::rename(&new, in_repository(&page)))
            .unwrap_or_else(|error| panic!("{page}: {error}"));
    }
    assert_none(
        &format!("wrap these pages with {UPDATE}=1 cargo test -p larder-tidy prose"),
        found,
    );
}

#[test]
fn paragraphs_and_items_are_filled() {
    for (text, wrapped) in [
        ("a\nb µµµµµµ c\n\nd\n", "a b µµµµµµ\nc\n\nd\n"),
        (
            "- one two three\n  - four five\n10. six seven\n",
            "- one two\n  three\n  - four\n    five\n10. six\n    seven\n",
        ),
        (
            "1. a\n\n   one two three\n",
            "1. a\n\n   one two\n   three\n",
        ),
        ("see (`a  b c d e`) f\n", "see\n(`a  b c d e`)\nf\n"),
    ] {
        assert_eq!(wrap(text, 10), wrapped);
        assert_eq!(wrap(wrapped, 10), wrapped);
    }
}

#[test]
fn no_line_begins_with_markup() {
    for word in ["-", "+", "*", "7.", "7)", "#", ">", "|", "<b>", "==", "~~~"] {
        assert_eq!(
            wrap(&format!("three four {word} x\n"), 10),
            format!("three\nfour {word} x\n")
        );
    }
}

#[test]
fn all_but_prose_is_kept() {
    for text in [
        "# one two three\na\n",
        "| one two three |\n|---|\n",
        "![one two three](a)\n",
        "- a\n  ```sh\n  one two three\n  b\n  ```\n",
        "<!-- a: begin (made from b) -->\n- one two three\n<!-- a: end -->\n",
    ] {
        assert_eq!(wrap(text, 10), text);
    }
}

/// A paragraph or a list item.
struct Paragraph<'a> {
    /// The indentation of the first line, and the marker of an item.
    prefix: &'a str,
    text: String,
}

fn wrap(page: &str, columns: usize) -> String {
    let mut wrapped = String::new();
    let mut paragraph: Option<Paragraph> = None;
    // The text that ends the block which is being copied.
    let mut block_end = None;
    for line in page.lines() {
        let content = line.trim_start();
        let is_prose = block_end.is_none() && is_prose(content);
        let marker_bytes = content
            .split_once(' ')
            .filter(|(word, _)| is_list_marker(word))
            .map_or(0, |(word, _)| word.len() + 1);
        if let Some(ended) = paragraph.take_if(|_| !is_prose || marker_bytes > 0) {
            wrapped += &fill(&ended, columns);
        }

        if is_prose {
            let (prefix, text) = line.split_at(line.len() - content.len() + marker_bytes);
            let open = paragraph.get_or_insert(Paragraph {
                prefix,
                text: String::new(),
            });
            open.text += &format!("{text} ");
        } else {
            wrapped += &format!("{line}\n");
            block_end = match block_end {
                Some(end) => (!line.contains(end)).then_some(end),
                None => end_of_block(content),
            };
        }
    }
    wrapped.extend(paragraph.map(|last| fill(&last, columns)));
    wrapped
}

/// False for an empty line, a heading, the row of a table, a fence, a comment and a picture.
fn is_prose(line: &str) -> bool {
    let others = ["#", "|", "```", "<!--", "!["];
    !line.is_empty() && !others.iter().any(|start| line.starts_with(start))
}

/// The end of the block that `line` begins, if that must stay as it is. Those are code, and the
/// sections that `tests/repo/docs.rs` compares with the program byte by byte.
fn end_of_block(line: &str) -> Option<&'static str> {
    if line.starts_with("```") {
        return Some("```");
    }
    line.contains(": begin (made from").then_some(": end -->")
}

fn is_list_marker(word: &str) -> bool {
    let number = word.strip_suffix(['.', ')']);
    matches!(word, "-" | "+" | "*") || number.is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Whether Markdown could take a line that begins with `word` for the start of another block, or
/// for the line below a heading.
fn is_markup(word: &str) -> bool {
    !is_prose(word)
        || is_list_marker(word)
        || word.starts_with(['>', '<', '~'])
        || word.chars().all(|c| matches!(c, '-' | '=' | '*' | '_'))
}

/// The pieces between which a line may end. A code span stays whole, because the checks of names
/// read it from one line. Markup stays with the word before it.
fn pieces(text: &str) -> Vec<String> {
    let mut is_code = false;
    let words = text.split(|c| {
        is_code ^= c == '`';
        c == ' ' && !is_code
    });

    let mut pieces: Vec<String> = Vec::new();
    for word in words.map(str::trim_end).filter(|word| !word.is_empty()) {
        match pieces.last_mut() {
            Some(last) if is_markup(word) => *last += &format!(" {word}"),
            _ => pieces.push(word.to_owned()),
        }
    }
    pieces
}

fn fill(paragraph: &Paragraph, columns: usize) -> String {
    let indent = " ".repeat(paragraph.prefix.len());
    let mut lines: Vec<String> = Vec::new();
    for piece in pieces(&paragraph.text) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + piece.chars().count() <= columns => {
                *line += &format!(" {piece}");
            }
            Some(_) => lines.push(format!("{indent}{piece}")),
            None => lines.push(format!("{}{piece}", paragraph.prefix)),
        }
    }
    lines.join("\n") + "\n"
}
