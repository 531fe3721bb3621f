//! Replies of RESP2 and RESP3 as text, exactly as redis-cli prints them, because scripts parse that.
//!
//! All functions take a complete reply whose nesting is bounded.

use crate::resp::reply_framing::split_elements;

/// Commands whose reply is a text for people. It is printed as it is.
const TEXT_COMMANDS: [&[&str]; 10] = [
    &["info"],
    &["lolwut"],
    &["client", "info"],
    &["client", "list"],
    &["cluster", "info"],
    &["cluster", "nodes"],
    &["latency", "doctor"],
    &["latency", "graph"],
    &["memory", "doctor"],
    &["memory", "malloc-stats"],
];
/// The format of a verbatim string precedes its text, as in `txt:`.
const VERBATIM_FORMAT_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Style {
    /// With types, quotes and numbered elements, for a terminal.
    Typed,
    /// One line for each element, for scripts.
    Raw,
}

/// The text for a reply to the command `words`.
pub(super) fn reply(reply: &[u8], style: Style, words: &[Vec<u8>]) -> Vec<u8> {
    let is_meant = |names: &&[&str]| {
        names.len() <= words.len()
            && names.iter().zip(words).all(|(name, word)| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut text = Vec::new();
    if matches!(reply[0], b'$' | b'=') && TEXT_COMMANDS.iter().any(is_meant) {
        raw(reply, &mut text);
    } else if style == Style::Raw {
        raw(reply, &mut text);
        text.push(b'\n');
    } else {
        typed(reply, 0, &mut text);
    }
    text
}

/// The text of an error reply; `None` for other replies.
pub(super) fn error_text(reply: &[u8]) -> Option<String> {
    matches!(reply[0], b'-' | b'!').then(|| String::from_utf8_lossy(contents(reply)).into_owned())
}

fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"_\r\n" | b"$-1\r\n" | b"*-1\r\n")
}

/// The bytes of a string, a number or an error.
pub(super) fn contents(reply: &[u8]) -> &[u8] {
    let line = &reply[1..reply.len() - 2];
    let behind_header = memchr::memchr(b'\n', line).map_or(&[][..], |end| &line[end + 1..]);
    match reply[0] {
        b'$' | b'!' => behind_header,
        b'=' => behind_header.get(VERBATIM_FORMAT_BYTES..).unwrap_or_default(),
        _ if is_null(reply) => &[],
        _ => line,
    }
}

/// The text for a boolean of RESP3.
fn boolean(reply: &[u8]) -> &'static [u8] {
    if contents(reply) == b"t" { b"(true)" } else { b"(false)" }
}

fn raw(reply: &[u8], text: &mut Vec<u8>) {
    let Some(elements) = split_elements(reply) else {
        text.extend_from_slice(if reply[0] == b'#' { boolean(reply) } else { contents(reply) });
        if error_text(reply).is_some() {
            text.push(b'\n');
        }
        return;
    };
    for (at, element) in elements.iter().enumerate() {
        let is_map_value = reply[0] == b'%' && at % 2 == 1;
        if at > 0 {
            text.push(if is_map_value { b' ' } else { b'\n' });
        }
        raw(element, text);
    }
}

/// Appends the lines of a reply. All but the first begin with `indent` spaces.
fn typed(reply: &[u8], indent: usize, text: &mut Vec<u8>) {
    match split_elements(reply) {
        Some(elements) if !elements.is_empty() => return list(reply[0], &elements, indent, text),
        Some(_) => text.extend_from_slice(match reply[0] {
            b'%' => b"(empty hash)",
            b'~' => b"(empty set)",
            _ => b"(empty array)",
        }),
        None if is_null(reply) => text.extend_from_slice(b"(nil)"),
        None if reply[0] == b'$' => quote(contents(reply), text),
        None if reply[0] == b'#' => text.extend_from_slice(boolean(reply)),
        None => {
            text.extend_from_slice(match reply[0] {
                b'-' | b'!' => b"(error) ",
                b':' => b"(integer) ",
                b',' => b"(double) ",
                b'(' => b"(big number) ",
                _ => b"",
            });
            text.extend_from_slice(contents(reply));
        }
    }
    text.push(b'\n');
}

/// Appends the numbered elements of an array, a set or a map with the type byte `kind`.
fn list(kind: u8, elements: &[&[u8]], indent: usize, text: &mut Vec<u8>) {
    let (per_item, mark) = match kind {
        b'%' => (2, '#'),
        b'~' => (1, '~'),
        _ => (1, ')'),
    };
    let digits = (elements.len() / per_item).to_string().len();
    let inner_indent = indent + digits + 2;
    for (at, item) in elements.chunks(per_item).enumerate() {
        let margin = if at == 0 { 0 } else { indent };
        text.extend_from_slice(format!("{:margin$}{:digits$}{mark} ", "", at + 1).as_bytes());
        typed(item[0], inner_indent, text);
        if let Some(value) = item.get(1) {
            text.pop();
            text.extend_from_slice(b" => ");
            if has_several_lines(value) {
                text.extend_from_slice(format!("\n{:inner_indent$}", "").as_bytes());
            }
            typed(value, inner_indent, text);
        }
    }
}

fn has_several_lines(reply: &[u8]) -> bool {
    let per_item = if reply[0] == b'%' { 2 } else { 1 };
    split_elements(reply).is_some_and(|elements| {
        elements.len() > per_item || elements.last().is_some_and(|last| has_several_lines(last))
    })
}

/// Appends a string in quotes, with the escapes that the prompt reads.
fn quote(bytes: &[u8], text: &mut Vec<u8>) {
    text.push(b'"');
    for &byte in bytes {
        match byte {
            b'\'' => text.push(byte),
            0x07 => text.extend_from_slice(b"\\a"),
            0x08 => text.extend_from_slice(b"\\b"),
            _ => text.extend(byte.escape_ascii()),
        }
    }
    text.push(b'"');
}
