//! Glob patterns of KEYS, SCAN, PSUBSCRIBE and ACL rules.
//!
//! `*` matches any sequence, `?` any byte, `[abc]` `[a-z]` `[^x]` one byte of a class, and `\`
//! escapes the next byte. Patterns work on bytes, not characters. As in Redis, an unclosed class
//! extends to the end of the pattern, a range may be reversed, and an escaped byte inside a class
//! is case-sensitive. Unlike Redis, `**` matches the empty text, as `*` does.
//!
//! Matching is iterative and backtracks only to the last `*`. Naive backtracking takes
//! `pattern.len() × text.len()` steps on repetitive input. After `STEPS_A_BYTE` steps for each byte
//! of the text, `matches_runs` takes over: it compares 64 pattern elements at a time.

/// Backtracking steps for each byte of the text before the algorithm changes.
const STEPS_A_BYTE: usize = 16;
/// Backtracking steps that any text may take: preparing the other algorithm does not pay for short
/// texts.
const STEPS_MIN: usize = 1024;

/// Whether `pattern` matches all of `text`. With `nocase`, ASCII letters match in either case.
pub fn matches(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
    matches_counted(pattern, text, nocase).0
}

/// Whether `pattern` matches every text that starts with `prefix`: it matches the prefix, and ends
/// with a star.
pub fn matches_all_with_prefix(pattern: &[u8], prefix: &[u8]) -> bool {
    // The last byte may be an escaped star, or part of an unclosed class.
    let mut at = 0;
    while at + 1 < pattern.len() {
        at += element_bytes(pattern, at);
    }
    pattern.get(at) == Some(&b'*') && matches(pattern, prefix, false)
}

/// Like [`matches()`], and returns the steps spent on failed attempts.
#[inline(always)]
fn matches_counted(pattern: &[u8], text: &[u8], nocase: bool) -> (bool, usize) {
    let mut at = 0;
    let mut position = 0;
    // Where to resume when the present attempt fails: behind the last star, which then covers one
    // more byte.
    let mut retry: Option<(usize, usize)> = None;
    let mut steps = 0;

    while position < text.len() {
        if pattern.get(at) == Some(&b'*') {
            while pattern.get(at) == Some(&b'*') {
                at += 1;
            }
            if at == pattern.len() {
                return (true, steps);
            }
            retry = Some((at, position));
            continue;
        }

        if let Some(next) = match_one(pattern, at, text[position], nocase) {
            at = next;
            position += 1;
            continue;
        }

        let Some((star, from)) = retry else {
            return (false, steps);
        };

        // A comparison with a class may read all of the class, so it costs a step for each of its
        // bytes.
        steps += at - star
            + if pattern.get(at) == Some(&b'[') {
                element_bytes(pattern, at)
            } else {
                1
            };
        if steps > STEPS_MIN + STEPS_A_BYTE * position {
            return (
                matches_runs(pattern, star, text, from + 1, nocase, &mut steps),
                steps,
            );
        }

        retry = Some((star, from + 1));
        at = star;
        position = from + 1;
    }

    (pattern[at..].iter().all(|&byte| byte == b'*'), steps)
}

/// Whether the pattern from `at` on, which follows a star, matches the text from `from` or any
/// later byte on. The elements between two stars form a run. Each run is searched behind the
/// previous match.
#[cold]
fn matches_runs(
    pattern: &[u8],
    mut at: usize,
    text: &[u8],
    mut from: usize,
    nocase: bool,
    steps: &mut usize,
) -> bool {
    loop {
        let mut run = Vec::new();
        while at < pattern.len() && pattern[at] != b'*' {
            run.push(at);
            at += element_bytes(pattern, at);
        }
        let is_match =
            |element: usize, byte: u8| match_one(pattern, element, byte, nocase).is_some();

        let Some(last) = text
            .len()
            .checked_sub(run.len())
            .filter(|&last| last >= from)
        else {
            return false;
        };

        // No star follows the last run, so it can match only at the end of the text.
        if at == pattern.len() {
            return run
                .iter()
                .zip(&text[last..])
                .all(|(&element, &byte)| is_match(element, byte));
        }

        let Some(end) = find_run(&run, &text[from..], is_match, steps) else {
            return false;
        };
        from += end;
        while pattern.get(at) == Some(&b'*') {
            at += 1;
        }
    }
}

/// The end of the first match of a run in the text.
///
/// The Shift-And algorithm (Baeza-Yates and Gonnet, 1992): bit `i` of the state is set if the
/// elements up to `i` match the text up to the present byte. Each byte of the text takes one step
/// for 64 elements. Each distinct byte value takes one step for every element.
fn find_run(
    run: &[usize],
    text: &[u8],
    is_match: impl Fn(usize, u8) -> bool,
    steps: &mut usize,
) -> Option<usize> {
    // For each byte value, one bit for each element that matches it; built when the value first
    // occurs.
    let mut masks = vec![Vec::new(); 256];
    let mut state = vec![0u64; run.len().div_ceil(64)];
    let last_bit = 1 << ((run.len() - 1) % 64);

    for (position, &byte) in text.iter().enumerate() {
        let mask = &mut masks[usize::from(byte)];
        if mask.is_empty() {
            let bit = |&element: &usize| u64::from(is_match(element, byte));
            mask.extend(
                run.chunks(64)
                    .map(|part| part.iter().rev().fold(0, |word, at| word << 1 | bit(at))),
            );
            *steps += run.len();
        }

        let mut carry = 1;
        for (word, mask) in state.iter_mut().zip(mask.iter()) {
            let shifted = *word << 1 | carry;
            carry = *word >> 63;
            *word = shifted & mask;
        }
        *steps += state.len();

        if state[state.len() - 1] & last_bit != 0 {
            return Some(position + 1);
        }
    }
    None
}

/// Matches one byte against the pattern element at `at`, which is no star. Returns the position
/// behind the element.
fn match_one(pattern: &[u8], at: usize, byte: u8, nocase: bool) -> Option<usize> {
    let (matched, next) = match *pattern.get(at)? {
        b'?' => (true, at + 1),
        b'[' => match_class(pattern, at + 1, byte, nocase),
        b'\\' if at + 1 < pattern.len() => (equal(pattern[at + 1], byte, nocase), at + 2),
        literal => (equal(literal, byte, nocase), at + 1),
    };
    matched.then_some(next)
}

/// Length of the pattern element at `at`.
fn element_bytes(pattern: &[u8], at: usize) -> usize {
    match pattern[at] {
        b'[' => match_class(pattern, at + 1, 0, false).1 - at,
        b'\\' if at + 1 < pattern.len() => 2,
        _ => 1,
    }
}

/// Reads the class whose body starts at `at`: whether it contains `byte`, and the position behind
/// the class.
fn match_class(pattern: &[u8], mut at: usize, byte: u8, nocase: bool) -> (bool, usize) {
    let negated = pattern.get(at) == Some(&b'^');
    at += usize::from(negated);
    let mut found = false;
    loop {
        match pattern[at..] {
            [] => return (found != negated, at),
            [b'\\', escaped, ..] => {
                found |= escaped == byte;
                at += 2;
            }
            [b']', ..] => return (found != negated, at + 1),
            [first, b'-', last, ..] => {
                found |= in_range(first, last, byte, nocase);
                at += 3;
            }
            [literal, ..] => {
                found |= equal(literal, byte, nocase);
                at += 1;
            }
        }
    }
}

fn in_range(first: u8, last: u8, byte: u8, nocase: bool) -> bool {
    // As in Redis, the ends are ordered before their case is folded.
    let low = first.min(last);
    let high = first.max(last);
    if nocase {
        (low.to_ascii_lowercase()..=high.to_ascii_lowercase()).contains(&byte.to_ascii_lowercase())
    } else {
        (low..=high).contains(&byte)
    }
}

fn equal(left: u8, right: u8, nocase: bool) -> bool {
    left == right || (nocase && left.eq_ignore_ascii_case(&right))
}

#[cfg(test)]
mod tests {
    use super::{match_one, matches, matches_counted, matches_runs};
    use proptest::prelude::{any, prop_assert_eq, proptest};

    #[test]
    fn patterns_match_as_in_redis() {
        let cases: &[(&str, &str, bool)] = &[
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("*", "anything", true),
            ("a*", "a", true),
            ("*a", "bba", true),
            ("*a", "bab", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("a\\", "a\\", true),
            ("[abc", "b", true),
            ("[^abc", "b", false),
            ("[", "x", false),
            ("[^", "x", true),
            ("[a-", "-", true),
            ("[a-]", "b", false),
            ("[a-]", "^", true),
            ("[]a", "a", false),
            ("[\\]]", "]", true),
            ("[\\", "\\", true),
            ("a*b*c", "aXXbYYc", true),
            ("a*b*c", "aXXbYY", false),
            ("*?", "", false),
            ("user:*:name", "user:12:name", true),
        ];
        for &(pattern, text, expected) in cases {
            let found = matches(pattern.as_bytes(), text.as_bytes(), false);
            assert_eq!(found, expected, "{pattern:?} on {text:?}");
        }
    }

    #[test]
    fn nocase_ignores_the_case_of_letters() {
        assert!(matches(b"HeL*[A-C]", b"hello b", true));
        assert!(!matches(b"HeL*", b"hello", false));
        assert!(!matches(b"[\\A]", b"a", true));
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        let pattern = [b"a*".repeat(2000), b"b".to_vec()].concat();
        assert!(!matches(&pattern, &b"a".repeat(4000), false));
    }

    /// Repetitive patterns and texts, with the mismatch between two stars or at the end.
    #[test]
    fn steps_do_not_grow_with_the_product_of_both_lengths() {
        const LENGTH: usize = 8000;
        let text = b"a".repeat(LENGTH);
        for element in [&b"a"[..], b"?", b"[^b]"] {
            for end in [&b"b*"[..], b"b"] {
                let pattern = [b"*", &element.repeat(LENGTH / 2)[..], end].concat();
                let (matched, steps) = matches_counted(&pattern, &text, false);
                assert!(!matched);
                assert!(steps < LENGTH * LENGTH / 64, "{steps} steps");
            }
        }
    }

    /// A reference implementation that tries every length for every star.
    fn naive(pattern: &[u8], text: &[u8], nocase: bool) -> bool {
        match (pattern.first(), text.split_first()) {
            (None, rest) => rest.is_none(),
            (Some(b'*'), rest) => {
                naive(&pattern[1..], text, nocase)
                    || rest.is_some_and(|(_, rest)| naive(pattern, rest, nocase))
            }
            (Some(_), None) => false,
            (Some(_), Some((&byte, rest))) => match_one(pattern, 0, byte, nocase)
                .is_some_and(|next| naive(&pattern[next..], rest, nocase)),
        }
    }

    proptest! {
        #[test]
        fn equals_the_naive_model(
            pattern in r"[ab*?\[\]^\\A-]{0,10}",
            text in "[abA\\]-]{0,10}",
            nocase in any::<bool>(),
        ) {
            let pattern = pattern.as_bytes();
            let text = text.as_bytes();
            let expected = naive(pattern, text, nocase);
            prop_assert_eq!(matches(pattern, text, nocase), expected);
            let behind_star = pattern.iter().take_while(|&&byte| byte == b'*').count();
            if behind_star > 0 {
                prop_assert_eq!(matches_runs(pattern, behind_star, text, 0, nocase, &mut 0), expected);
            }
        }

        #[test]
        fn long_runs_match_at_any_position(before in 0..300_usize, run in 1..200_usize, behind in 0..9_usize) {
            let pattern = [b"*a?".to_vec(), b"[ab]".repeat(run), b"c*".to_vec()].concat();
            let text = |last: &[u8]| [&b"a".repeat(before + run + 2), last, &b"d".repeat(behind)].concat();
            for (text, expected) in [(text(b"c"), true), (text(b"d"), false)] {
                prop_assert_eq!(matches_runs(&pattern, 1, &text, 0, false, &mut 0), expected);
                prop_assert_eq!(matches(&pattern, &text, false), expected);
            }
        }
    }
}
