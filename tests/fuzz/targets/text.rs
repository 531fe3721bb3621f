//! Fuzz target: numbers and glob patterns, which commands read from their arguments.
//!
//! An accepted number prints as it was written. Matching a pattern takes bounded time, and simple
//! patterns have the expected result.

use larder::base::{glob, num};

pub fn run(input: &[u8]) {
    if let Some(number) = num::parse_i64(input) {
        assert_eq!(number.to_string().as_bytes(), input);
    }
    if let Some(number) = num::parse_u64(input) {
        assert_eq!(number.to_string().as_bytes(), input);
    }
    if let Some(number) = num::parse_f64(input) {
        assert!(
            !input.first().is_some_and(u8::is_ascii_whitespace),
            "{number}"
        );
    }

    let (pattern, text) = input.split_at(input.len() / 2);
    // Classes are excluded: as in Redis, a range such as [ -`] contains other letters when case is
    // ignored.
    if glob::matches(pattern, text, false) && !pattern.contains(&b'[') {
        assert!(
            glob::matches(pattern, text, true),
            "a match failed when case was ignored"
        );
    }
    assert!(glob::matches(b"*", text, false));
    let literal: Vec<u8> = text.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert!(
        glob::matches(&literal, text, false),
        "an escaped text matches itself"
    );
}
