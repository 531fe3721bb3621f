//! Comments and texts for users: the words and forms that a reader has to decode.

use super::scan::{has_word, test_items, texts};
use super::{Source, assert_none, sources};

/// Words that must not start a sentence in a comment. A sentence starts with its subject, a noun.
const OPENERS: &[&str] =
    &["What", "Who", "Whom", "Whose", "Whoever", "Whatever", "Nobody", "Nothing", "Has", "Have", "Lets"];

/// Words banned in comments and strings.
const PHRASES: &[&str] = &[
    "anew",
    "by itself",
    "given up",
    "gives up",
    "lets go of",
    "is told",
    "takes in",
    "taken in",
    "is due",
    "whoever",
    "whom",
    "nobody",
    "somebody",
    "everybody",
    "meanwhile",
    "lest",
];

/// This file has to name the banned words.
const OWN_PATH: &str = "tests/repo/tidy/prose.rs";

/// Macros whose texts may contain `{:?}`: their readers are developers.
const MACROS_FOR_DEVELOPERS: &[&str] = &[
    "debug",
    "trace",
    "panic",
    "unreachable",
    "assert",
    "assert_eq",
    "assert_ne",
    "debug_assert",
    "debug_assert_eq",
    "debug_assert_ne",
];

/// Log macros for operators.
const LOG_MACROS: &[&str] = &["info", "warn", "error"];

/// Files whose texts appear only in tests.
const FILES_FOR_TESTS: &[&str] = &["src/resp/shape.rs"];

#[test]
fn sentences_start_with_their_subject() {
    let found = sources().iter().flat_map(opener_faults).collect();
    assert_none("comments with a sentence that does not start with its subject:", found);
}

#[test]
fn texts_use_plain_words() {
    let found = sources().iter().flat_map(phrase_faults).collect();
    assert_none("banned words in comments and strings:", found);
}

#[test]
fn users_see_no_debug_format() {
    let found = sources().iter().flat_map(debug_faults).collect();
    assert_none("{:?} in texts for users; write a Display text:", found);
}

#[test]
fn violations_are_found() {
    let openers = |text: &str| opener_faults(&Source::new("src/a.rs", text)).len();
    assert_eq!(openers("/// What it holds.\n"), 1);
    assert_eq!(openers("//! A table. Who asks, waits.\n//!\n//! - Nobody waits.\n"), 2);
    assert_eq!(openers("// The node that asks. It says what it wants.\nlet text = \"What is it?\";\n"), 0);
    assert_eq!(openers("//! Run:\n//! ```text\n//! Has a flag\n//! ```\n"), 0);

    let phrases = |text: &str| phrase_faults(&Source::new("tests/a.rs", text)).len();
    assert_eq!(phrases("// A node is given\n// up.\n"), 1);
    assert_eq!(phrases("warn!(\"Nobody answers\");\n"), 1);
    assert_eq!(phrases("// The nobodylike.\nlet nobody = 1;\n"), 0);

    let debug = |text: &str| debug_faults(&Source::new("src/a.rs", text)).len();
    assert_eq!(debug("fn f() { warn!(\"lost: {why:?}\"); }"), 1);
    assert_eq!(debug("fn f() { write!(out, \"{:#?}\", why) }"), 1);
    assert_eq!(debug("fn f() { info!(\n    reason = ?why,\n    \"lost\"\n); }"), 1);
    assert_eq!(debug("fn f() { debug!(?why, \"lost {why:?}\"); panic!(\n    \"{why:?}\"\n); }"), 0);
    assert_eq!(debug("#[cfg(test)]\nmod tests { fn f() { format!(\"{why:?}\"); } }"), 0);
    assert_eq!(debug_faults(&Source::new("src/a/tests.rs", "fn f() { format!(\"{why:?}\"); }")).len(), 0);
}

fn opener_faults(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for comment in texts(&source.text).iter().filter(|text| text.is_comment) {
        let openers = first_words(&comment.text).into_iter().filter(|word| OPENERS.contains(word));
        found.extend(openers.map(|word| format!("{}:{} {word} …", source.path, comment.line)));
    }
    found
}

/// The first word of every sentence, without code blocks and tables.
fn first_words(comment: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut is_first = true;
    let mut is_code = false;
    for line in comment.lines().map(str::trim) {
        if line.starts_with("```") {
            is_code = !is_code;
        }
        if is_code || line.is_empty() || line.starts_with(['`', '|']) && line.ends_with(['`', '|']) {
            is_first = true;
            continue;
        }
        for word in line.split_whitespace() {
            if is_first {
                let bare = word.trim_start_matches(['(', '"', '*']);
                found.push(bare.split(|c: char| !c.is_alphabetic()).next().unwrap_or_default());
            }
            is_first = word == "-" || word.trim_end_matches([')', '"', '*']).ends_with(['.', '!', '?']);
        }
    }
    found
}

fn phrase_faults(source: &Source) -> Vec<String> {
    if source.path == OWN_PATH {
        return Vec::new();
    }
    let mut found = Vec::new();
    for text in texts(&source.text) {
        let words: Vec<&str> = text.text.split_whitespace().collect();
        let flat = words.join(" ").to_lowercase();
        let used = PHRASES.iter().filter(|phrase| has_word(&flat, phrase));
        found.extend(used.map(|phrase| format!("{}:{} {phrase}", source.path, text.line)));
    }
    found
}

/// Rust's debug format in strings outside of tests, unless only developers read them.
fn debug_faults(source: &Source) -> Vec<String> {
    let is_for_tests = source.path.ends_with("/tests.rs")
        || source.path.contains("/tests/")
        || FILES_FOR_TESTS.contains(&source.path.as_str());
    if is_for_tests || !source.path.starts_with("src/") {
        return Vec::new();
    }
    let tests = test_items(&source.code);
    let is_within = |at: usize, macros: &[&str]| {
        macro_around(&source.code, at).is_some_and(|name| macros.contains(&name))
    };
    let strings = texts(&source.text).into_iter().filter(|text| !text.is_comment && text.text.contains("?}"));
    let strings = strings.map(|text| text.at).filter(|at| !is_within(*at, MACROS_FOR_DEVELOPERS));
    let fields = source.code.match_indices('?').map(|(at, _)| at);
    let fields = fields.filter(|at| source.code[..*at].trim_end().ends_with(['=', ',', '(']));
    let fields = fields.filter(|at| is_within(*at, LOG_MACROS));
    strings
        .chain(fields)
        .filter(|at| !tests.iter().any(|item| item.contains(at)))
        .map(|at| format!("{}:{}", source.path, source.code[..at].matches('\n').count() + 1))
        .collect()
}

/// The innermost macro whose arguments contain the position `at`.
fn macro_around(code: &str, at: usize) -> Option<&str> {
    let mut depth = 0;
    for (index, byte) in code.bytes().enumerate().take(at).collect::<Vec<_>>().into_iter().rev() {
        match byte {
            b')' | b']' | b'}' => depth += 1,
            b'(' | b'[' | b'{' if depth > 0 => depth -= 1,
            b'(' | b'[' | b'{' => {
                let head = code[..index].trim_end().strip_suffix('!').unwrap_or_default();
                let name = head.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
                if !name.is_empty() {
                    return Some(name);
                }
            }
            _ => {}
        }
    }
    None
}
