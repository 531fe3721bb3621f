//! Patterns that need more than a word to be found: squeezed code, errors as strings, and bounds on
//! wall time.

use super::scan::word_positions;
use super::{Source, assert_none, sources};

/// Tests that may compare durations: the harness with its limits for hangs, benchmarks, and tests
/// in virtual time.
const MAY_COMPARE_TIMES: &[&str] = &[
    "tests/support/",
    "tests/bench/",
    "tests/cluster/simulation/",
    "tests/cluster/raft/",
];

#[test]
fn each_value_has_its_own_let() {
    let found = sources().iter().flat_map(tuple_assignments).collect();
    assert_none("write one let or assignment for each value:", found);
}

#[test]
fn no_parameter_is_a_tuple() {
    let found = sources().iter().flat_map(tuple_parameters).collect();
    assert_none(
        "use separate parameters, or a named struct for values that travel together:",
        found,
    );
}

#[test]
fn public_functions_have_error_types() {
    let found = sources().iter().flat_map(string_errors).collect();
    assert_none(
        "return an error type or anyhow::Error instead of a String:",
        found,
    );
}

#[test]
fn no_test_bounds_the_wall_time() {
    let found = sources().iter().flat_map(compared_times).collect();
    assert_none(
        "wait for a condition, or use support::nightly::assert_within:",
        found,
    );
}

#[test]
fn violations_are_found() {
    let in_src = |text: &str| Source::new("src/a.rs", text);
    let assignments = |text: &str| tuple_assignments(&in_src(text)).len();
    assert_eq!(assignments("let (a, mut b) =\n    (f(1, 2), 2);"), 1);
    assert_eq!(assignments("let (a, b): (u8, u8) = (1, 2);"), 1);
    assert_eq!(assignments("match x { 1 => (self.a, b) = (1, 2), }"), 1);
    assert_eq!(
        assignments("let (a, b) = pair(); let (c, d) = (x + 1).split(2, 3); let e = (1, 2);"),
        0
    );
    assert_eq!(
        assignments("let (Some(a), Some(b)) = (x, y) else { return };"),
        0
    );
    assert_eq!(
        assignments("if let (1, Some(b)) = (x, y) {} *f(a, b) = (1, 2); (a, b) == (1, 2);"),
        0
    );

    let parameters = |text: &str| tuple_parameters(&in_src(text)).len();
    assert_eq!(parameters("fn f(a: u8, (b, c): Pair) {}"), 1);
    assert_eq!(parameters("fn f<T: Fn(u8)>(&self, pair: (u8, u8)) {}"), 1);
    assert_eq!(
        parameters(
            "fn f(a: Map<u8, (u8, u8)>, b: impl Fn(u8, (u8, u8)) -> (u8, u8)) -> (u8, u8) {}"
        ),
        0
    );

    let errors = |text: &str| string_errors(&in_src(text)).len();
    assert_eq!(
        errors("pub(crate) async fn f() -> Result<Vec<u8>, String> {}"),
        1
    );
    assert_eq!(
        errors("fn f() -> Result<(), String> {} pub fn g() -> Result<Map<u8, String>, Error> {}"),
        0
    );

    let times = |text: &str| compared_times(&Source::new("tests/server/a.rs", text)).len();
    assert_eq!(
        times("assert!(began.elapsed() < LIMIT); assert!(began.elapsed().as_millis() <= 5);"),
        2
    );
    assert_eq!(times("assert_within(what, began.elapsed(), LIMIT);"), 0);
}

fn place(source: &Source, at: usize) -> String {
    format!(
        "{}:{}",
        source.path,
        source.code[..at].matches('\n').count() + 1
    )
}

/// Splits the list in the brackets at the start of `code` at its commas. Returns the items and the
/// code behind it.
fn split_list(code: &str) -> Option<(Vec<&str>, &str)> {
    let mut items = Vec::new();
    let mut depth = 0;
    let mut start = 1;
    for (at, byte) in code.bytes().enumerate() {
        // rustfmt puts a space before `<` and `>` where they are operators.
        let is_operator = code.as_bytes()[..at]
            .last()
            .is_some_and(|before| b" -=".contains(before));
        match byte {
            b'<' | b'>' if is_operator => {}
            b'(' | b'[' | b'{' | b'<' => depth += 1,
            b')' | b']' | b'}' | b'>' => depth -= 1,
            _ => {}
        }
        if depth == 0 || depth == 1 && byte == b',' {
            items.push(code.get(start..at)?.trim());
            start = at + 1;
        }
        if depth == 0 {
            items.retain(|item| !item.is_empty());
            return Some((items, code[start..].trim_start()));
        }
    }
    None
}

/// The code behind the tuple at the start of `code`; `None` if there is no tuple.
fn behind_tuple(code: &str) -> Option<&str> {
    let code = code.trim_start();
    if !code.starts_with('(') {
        return None;
    }
    let (items, rest) = split_list(code)?;
    (items.len() > 1).then_some(rest)
}

/// `let (a, b) = (x, y);` and `(a, b) = (x, y);`. A pattern that can fail, with `if` or `else`, is
/// a match.
fn tuple_assignments(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in source.code.match_indices('(') {
        let before = source.code[..at].trim_end();
        if !["let", ";", "{", "}", "=>"]
            .iter()
            .any(|start| before.ends_with(start))
        {
            continue;
        }
        let Some(rest) = behind_tuple(&source.code[at..]) else {
            continue;
        };
        let rest = rest
            .strip_prefix(':')
            .and_then(behind_tuple)
            .unwrap_or(rest);
        let end = rest.strip_prefix('=').and_then(behind_tuple);
        if end.is_some_and(|end| end.starts_with([';', ',', '}'])) {
            found.push(place(source, at));
        }
    }
    found
}

/// The parameters of the function whose `fn` is at the start of `code`, and the code behind them.
fn parameters(code: &str) -> Option<(Vec<&str>, &str)> {
    let rest = &code[code.find(['<', '('])?..];
    let rest = if rest.starts_with('<') {
        split_list(rest)?.1
    } else {
        rest
    };
    split_list(rest)
}

fn tuple_parameters(source: &Source) -> Vec<String> {
    let is_tuple = |parameter: &&str| {
        let of_type = parameter
            .split_once(':')
            .and_then(|(_, kind)| behind_tuple(kind));
        // In `proptest!`, a pattern takes the value of a strategy: `(a, b) in pairs()`.
        behind_tuple(parameter).is_some_and(|rest| rest.starts_with(':')) || of_type.is_some()
    };
    word_positions(&source.code, "fn ")
        .filter(|at| {
            parameters(&source.code[*at..]).is_some_and(|(list, _)| list.iter().any(is_tuple))
        })
        .map(|at| place(source, at))
        .collect()
}

fn string_errors(source: &Source) -> Vec<String> {
    if !source.path.starts_with("src/") {
        return Vec::new();
    }
    let mut found = Vec::new();
    for at in word_positions(&source.code, "fn ") {
        let is_public = source.code[..at].rsplit('\n').next().is_some_and(|line| {
            line.rsplit(['}', ';'])
                .next()
                .is_some_and(|item| item.trim_start().starts_with("pub"))
        });
        let result =
            parameters(&source.code[at..]).and_then(|(_, rest)| rest.strip_prefix("-> Result"));
        if is_public
            && result
                .and_then(split_list)
                .is_some_and(|(types, _)| types.get(1) == Some(&"String"))
        {
            found.push(place(source, at));
        }
    }
    found
}

fn compared_times(source: &Source) -> Vec<String> {
    let is_exempt = MAY_COMPARE_TIMES
        .iter()
        .any(|folder| source.path.starts_with(folder));
    if is_exempt || !source.path.starts_with("tests/") {
        return Vec::new();
    }
    let is_compared = |at: &usize| {
        let mut words = source.code[*at..].split_whitespace();
        let is_argument = words.next().is_some_and(|call| call.ends_with([',', ';']));
        !is_argument
            && words
                .next()
                .is_some_and(|next| ["<", "<=", ">", ">="].contains(&next))
    };
    word_positions(&source.code, "elapsed()")
        .filter(is_compared)
        .map(|at| place(source, at))
        .collect()
}
