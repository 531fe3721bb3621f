//! Reads Rust source as text: code without literals, comments, paths and functions.

use std::ops::Range;

pub fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line))
}

pub fn is_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

pub fn has_word(text: &str, word: &str) -> bool {
    word_positions(text, word).next().is_some()
}

/// The words that occur in `text`, also within other words. That is much faster than a search in
/// each line.
pub fn occurring<'a>(text: &str, words: &[&'a str]) -> Vec<&'a str> {
    let occurs = |word: &&str| text.contains(*word);
    words.iter().copied().filter(occurs).collect()
}

/// The positions of `word` without a letter, digit or underscore next to it.
pub fn word_positions<'a>(text: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let bytes = text.as_bytes();
    text.match_indices(word)
        .map(|(at, _)| at)
        .filter(move |at| {
            let before = at.checked_sub(1).map(|index| bytes[index]);
            let after = bytes.get(at + word.len()).copied();
            let ends_open = word.as_bytes().last().copied().is_some_and(is_name);
            !(before.is_some_and(is_name) || ends_open && after.is_some_and(is_name))
        })
}

/// Every imported path, and every path written out from a crate root, with its line. Groups are
/// split.
pub fn paths(code: &str) -> Vec<(usize, String)> {
    paths_from(code, &["crate::", "larder::"])
}

/// As [`paths`], with other starts of paths that are written out.
pub fn paths_from(code: &str, starts: &[&str]) -> Vec<(usize, String)> {
    let line_at = |at: usize| code[..at].matches('\n').count() + 1;
    let mut found = Vec::new();
    for at in word_positions(code, "use") {
        let rest = &code[at + 3..];
        let mut flat = Vec::new();
        flatten(
            "",
            &without_renames(&rest[..rest.find(';').unwrap_or(0)]),
            &mut flat,
        );
        found.extend(flat.into_iter().map(|path| (line_at(at), path)));
    }
    for start in starts {
        for at in word_positions(code, start).filter(|at| !code[..*at].ends_with(':')) {
            let path = |byte: &u8| is_name(*byte) || *byte == b':';
            let length = code.as_bytes()[at..]
                .iter()
                .take_while(|byte| path(byte))
                .count();
            if !code[at..at + length].ends_with(':') {
                found.push((line_at(at), code[at..at + length].to_owned()));
            }
        }
    }
    found.sort();
    found.dedup();
    found
}

/// An import without white space and without `as NAME`.
fn without_renames(tree: &str) -> String {
    let mut words = tree.split_whitespace();
    let mut kept = String::new();
    while let Some(word) = words.next() {
        if word == "as" {
            let name = words.next().unwrap_or_default();
            kept.push_str(name.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_'));
        } else {
            kept.push_str(word);
        }
    }
    kept
}

fn flatten(prefix: &str, tree: &str, flat: &mut Vec<String>) {
    let Some((head, group)) = tree.split_once('{') else {
        flat.push(format!("{prefix}{tree}"));
        return;
    };
    let prefix = format!("{prefix}{head}");
    let mut depth = 0;
    let mut start = 0;
    let group = group.strip_suffix('}').unwrap_or(group);
    for (at, byte) in group.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' if depth == 0 => {
                flatten(&prefix, &group[start..at], flat);
                start = at + 1;
            }
            _ => {}
        }
    }
    if start < group.len() {
        flatten(&prefix, &group[start..], flat);
    }
}

/// The name, first line and length in lines of every function with a body.
pub fn functions(code: &str) -> Vec<(String, usize, usize)> {
    let mut found = Vec::new();
    for at in word_positions(code, "fn") {
        let name: String = code[at + 2..]
            .trim_start()
            .chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect();
        if name.is_empty() {
            continue;
        }
        if let Some(end) = body_end(code.as_bytes(), at) {
            let line = code[..at].matches('\n').count() + 1;
            found.push((name, line, code[at..end].matches('\n').count() + 1));
        }
    }
    found
}

/// The end of the next braces after `start`; `None` for a declaration without a body.
fn body_end(code: &[u8], start: usize) -> Option<usize> {
    let mut brackets = 0;
    let mut braces = 0;
    for (at, byte) in code.iter().enumerate().skip(start) {
        match byte {
            b'(' | b'[' => brackets += 1,
            b')' | b']' => brackets -= 1,
            b';' if brackets == 0 && braces == 0 => return None,
            b'{' => braces += 1,
            b'}' => {
                braces -= 1;
                if braces == 0 {
                    return Some(at + 1);
                }
            }
            _ => {}
        }
    }
    None
}

/// The byte ranges of all items behind `#[cfg(test)]`.
pub fn test_items(code: &str) -> Vec<Range<usize>> {
    let end = |at: usize| {
        let declaration = || {
            code[at..]
                .find(';')
                .map_or(code.len(), |length| at + length + 1)
        };
        body_end(code.as_bytes(), at).unwrap_or_else(declaration)
    };
    code.match_indices("#[cfg(test)]")
        .map(|(at, _)| at..end(at))
        .collect()
}

/// A comment or a string literal.
pub struct Text {
    /// Byte position of its start.
    pub at: usize,
    /// Line of its start.
    pub line: usize,
    pub text: String,
    pub is_comment: bool,
}

/// All comments and string literals. Comments on consecutive lines are one text, without their
/// marks.
pub fn texts(source: &str) -> Vec<Text> {
    let bytes = source.as_bytes();
    let mut found: Vec<Text> = Vec::new();
    let mut at = 0;
    let mut line = 1;
    let mut last_comment_line = 0;
    while at < bytes.len() {
        let Some(end) = literal_end(bytes, at) else {
            if bytes[at] == b'\n' {
                line += 1;
            }
            at += 1;
            continue;
        };
        let literal = source.get(at..end).unwrap_or_default();
        if let Some(comment) = literal.strip_prefix("//") {
            let comment = comment.trim_start_matches(['/', '!']);
            match found.last_mut() {
                Some(last) if last.is_comment && last_comment_line + 1 == line => {
                    last.text.push('\n');
                    last.text.push_str(comment);
                }
                _ => found.push(Text {
                    at,
                    line,
                    text: comment.to_owned(),
                    is_comment: true,
                }),
            }
            last_comment_line = line;
        } else if literal.len() > 1 && !literal.starts_with('\'') {
            let is_comment = literal.starts_with("/*");
            found.push(Text {
                at,
                line,
                text: literal.replace("\\\n", "\n"),
                is_comment,
            });
        }
        line += literal.matches('\n').count();
        at = end;
    }
    found
}

/// `text` with spaces for comments, strings and character literals.
pub fn blank(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = bytes.to_vec();
    let blanked = out.as_mut_slice();
    let mut at = 0;
    while at < bytes.len() {
        let Some(end) = literal_end(bytes, at) else {
            at += 1;
            continue;
        };
        while at < end {
            if blanked[at] != b'\n' {
                blanked[at] = b' ';
            }
            at += 1;
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// The end of the comment or literal that starts at `at`; `None` if none does.
fn literal_end(bytes: &[u8], at: usize) -> Option<usize> {
    // This runs for each byte of the repository, in a program that is not optimized.
    if !matches!(bytes[at], b'/' | b'"' | b'r' | b'\'') {
        return None;
    }
    let rest = &bytes[at..];
    let line = |rest: &[u8]| {
        rest.iter()
            .position(|byte| *byte == b'\n')
            .unwrap_or(rest.len())
    };
    match rest[0] {
        b'/' if rest.starts_with(b"//") => Some(at + line(rest)),
        b'/' if rest.starts_with(b"/*") => Some(block_comment_end(bytes, at)),
        b'"' => Some(escaped_end(bytes, at + 1, b'"')),
        b'r' => {
            let prefix = at.checked_sub(1).map(|before| bytes[before]);
            let hashes = rest[1..].iter().take_while(|byte| **byte == b'#').count();
            let opens = rest.get(1 + hashes) == Some(&b'"');
            let inside_name =
                prefix.is_some_and(|byte| is_name(byte) && byte != b'b' && byte != b'c');
            (opens && !inside_name).then(|| raw_end(bytes, at + 2 + hashes, hashes))
        }
        b'\'' if rest.get(1) == Some(&b'\\') => Some(escaped_end(bytes, at + 1, b'\'')),
        b'\'' => {
            let width = rest
                .iter()
                .skip(2)
                .take_while(|byte| **byte & 0xC0 == 0x80)
                .count();
            (rest.get(2 + width) == Some(&b'\'')).then_some(at + 3 + width)
        }
        _ => None,
    }
}

fn block_comment_end(bytes: &[u8], start: usize) -> usize {
    let mut depth = 0;
    let mut at = start;
    while at < bytes.len() {
        if bytes[at..].starts_with(b"/*") {
            depth += 1;
            at += 2;
        } else if bytes[at..].starts_with(b"*/") {
            depth -= 1;
            at += 2;
            if depth == 0 {
                break;
            }
        } else {
            at += 1;
        }
    }
    at.min(bytes.len())
}

fn escaped_end(bytes: &[u8], start: usize, quote: u8) -> usize {
    let mut at = start;
    while at < bytes.len() && bytes[at] != quote {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(bytes.len())
}

fn raw_end(bytes: &[u8], start: usize, hashes: usize) -> usize {
    let closing = format!("\"{}", "#".repeat(hashes));
    let length = bytes[start..]
        .windows(closing.len())
        .position(|window| window == closing.as_bytes());
    length.map_or(bytes.len(), |length| start + length + closing.len())
}

#[test]
fn blanking_keeps_only_code() {
    for (text, code) in [
        ("a // b\nc", "a     \nc"),
        ("a /* b /* c */ d */ e", "a                   e"),
        (r#"a("b\"c") d"#, "a(      ) d"),
        (r###"a(r#"b"c"#) d"###, "a(        ) d"),
        (r"a('\'', 'b', '{') &'c d", "a(    ,    ,    ) &'c d"),
    ] {
        assert_eq!(blank(text), code);
    }
}

#[test]
fn texts_are_comments_and_strings() {
    let found = texts("//! a\n//! b\n\nf(\"c\", 'd'); // e\n");
    let shown: Vec<_> = found
        .iter()
        .map(|text| (text.line, text.text.as_str(), text.is_comment))
        .collect();
    assert_eq!(
        shown,
        [(1, " a\n b", true), (4, "\"c\"", false), (4, " e", true)]
    );
}

#[test]
fn paths_are_complete() {
    let found =
        |code: &str| -> Vec<String> { paths(code).into_iter().map(|(_, path)| path).collect() };
    assert_eq!(
        found("use crate::a::{b as c, d::{self, e}};"),
        ["crate::a::b", "crate::a::d::e", "crate::a::d::self"]
    );
    assert_eq!(found("fn f() { crate::a::b(); }"), ["crate::a::b"]);
}
