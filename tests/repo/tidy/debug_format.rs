//! Texts for users do not contain Rust's debug format.

use super::scan::{test_items, texts};
use super::{Source, assert_none, sources};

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
const FILES_FOR_TESTS: &[&str] = &["src/resp/reply_schema.rs"];

#[test]
fn users_see_no_debug_format() {
    let found = sources().iter().flat_map(debug_faults).collect();
    assert_none("{:?} in texts for users; write a Display text:", found);
}

#[test]
fn violations_are_found() {
    let debug = |text: &str| debug_faults(&Source::new("src/a.rs", text)).len();
    assert_eq!(debug("fn f() { warn!(\"lost: {why:?}\"); }"), 1);
    assert_eq!(debug("fn f() { write!(out, \"{:#?}\", why) }"), 1);
    assert_eq!(
        debug("fn f() { info!(\n    reason = ?why,\n    \"lost\"\n); }"),
        1
    );
    assert_eq!(
        debug("fn f() { debug!(?why, \"lost {why:?}\"); panic!(\n    \"{why:?}\"\n); }"),
        0
    );
    assert_eq!(
        debug("#[cfg(test)]\nmod tests { fn f() { format!(\"{why:?}\"); } }"),
        0
    );
    assert_eq!(
        debug_faults(&Source::new(
            "src/a/tests.rs",
            "fn f() { format!(\"{why:?}\"); }"
        ))
        .len(),
        0
    );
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
    let strings = texts(&source.text)
        .into_iter()
        .filter(|text| !text.is_comment && text.text.contains("?}"));
    let strings = strings
        .map(|text| text.at)
        .filter(|at| !is_within(*at, MACROS_FOR_DEVELOPERS));
    let fields = source.code.match_indices('?').map(|(at, _)| at);
    let fields = fields.filter(|at| source.code[..*at].trim_end().ends_with(['=', ',', '(']));
    let fields = fields.filter(|at| is_within(*at, LOG_MACROS));
    strings
        .chain(fields)
        .filter(|at| !tests.iter().any(|item| item.contains(at)))
        .map(|at| {
            format!(
                "{}:{}",
                source.path,
                source.code[..at].matches('\n').count() + 1
            )
        })
        .collect()
}

/// The innermost macro whose arguments contain the position `at`.
fn macro_around(code: &str, at: usize) -> Option<&str> {
    let mut depth = 0;
    for (index, byte) in code
        .bytes()
        .enumerate()
        .take(at)
        .collect::<Vec<_>>()
        .into_iter()
        .rev()
    {
        match byte {
            b')' | b']' | b'}' => depth += 1,
            b'(' | b'[' | b'{' if depth > 0 => depth -= 1,
            b'(' | b'[' | b'{' => {
                let head = code[..index]
                    .trim_end()
                    .strip_suffix('!')
                    .unwrap_or_default();
                let name = head
                    .rsplit(|c: char| !c.is_alphanumeric() && c != '_')
                    .next()
                    .unwrap_or_default();
                if !name.is_empty() {
                    return Some(name);
                }
            }
            _ => {}
        }
    }
    None
}
