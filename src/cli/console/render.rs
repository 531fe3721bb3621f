//! Replies of RESP2 and RESP3 as text, exactly as redis-cli prints them, because scripts parse
//! that.
//!
//! All functions take a complete reply whose nesting is bounded.

use crate::output::{print, print_raw};
use larder_resp::reply_framing::split_elements;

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
    /// One line with all elements, whatever their nesting.
    Csv,
    Json,
    /// JSON whose strings have the escapes of [`Style::Typed`].
    QuotedJson,
}

/// Prints replies in the form that the flags have chosen.
#[derive(Debug)]
pub(super) struct Printer {
    pub style: Style,
    /// Both delimiters are for [`Style::Raw`].
    pub element_delimiter: Vec<u8>,
    pub reply_delimiter: Vec<u8>,
    /// Whether push messages that arrive before a reply are printed.
    pub shows_pushes: bool,
    /// Set at a terminal. Scripts, and users who ask for `--raw`, get each byte of a reply.
    pub escapes_controls: bool,
}

impl Printer {
    /// Prints a text that is made of replies.
    pub(crate) fn print(&self, text: &[u8]) -> anyhow::Result<()> {
        if self.escapes_controls {
            print(text)
        } else {
            print_raw(text)
        }
    }

    /// Prints a reply to the command `words`.
    pub(crate) fn reply(&self, reply: &[u8], words: &[Vec<u8>]) -> anyhow::Result<()> {
        let is_meant = |names: &&[&str]| {
            names.len() <= words.len()
                && names
                    .iter()
                    .zip(words)
                    .all(|(name, word)| word.eq_ignore_ascii_case(name.as_bytes()))
        };
        let mut text = Vec::new();
        match self.style {
            _ if TEXT_COMMANDS.iter().any(is_meant) => {
                raw(reply, &self.element_delimiter, &mut text)
            }
            Style::Typed => typed(reply, 0, &mut text),
            Style::Raw => {
                raw(reply, &self.element_delimiter, &mut text);
                text.extend_from_slice(&self.reply_delimiter);
            }
            Style::Csv => {
                csv(reply, &mut text);
                text.push(b'\n');
            }
            Style::Json | Style::QuotedJson => {
                json(reply, self.style, &mut text);
                text.push(b'\n');
            }
        }
        self.print(&text)
    }

    /// Prints a push message that has arrived before a reply.
    pub(crate) fn push(&self, message: &[u8]) -> anyhow::Result<()> {
        if !self.shows_pushes {
            return Ok(());
        }
        if self.style == Style::Typed
            && let Some(&[kind, keys]) = split_elements(message).as_deref()
            && contents(kind) == b"invalidate"
            && let Some(keys) = split_elements(keys)
        {
            let keys: Vec<Vec<u8>> = keys
                .iter()
                .map(|key| [b"'", contents(key), b"'"].concat())
                .collect();
            return self.print(&[b"-> invalidate: ", &keys.join(&b", "[..])[..], b"\n"].concat());
        }
        self.reply(message, &[])
    }
}

/// The text of an error reply; `None` for other replies.
pub(super) fn error_text(reply: &[u8]) -> Option<String> {
    is_error(reply).then(|| String::from_utf8_lossy(contents(reply)).into_owned())
}

fn is_error(reply: &[u8]) -> bool {
    matches!(reply[0], b'-' | b'!')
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
        b'=' => behind_header
            .get(VERBATIM_FORMAT_BYTES..)
            .unwrap_or_default(),
        _ if is_null(reply) => &[],
        _ => line,
    }
}

/// The text for a boolean of RESP3.
fn boolean(reply: &[u8]) -> &'static [u8] {
    if contents(reply) == b"t" {
        b"(true)"
    } else {
        b"(false)"
    }
}

fn raw(reply: &[u8], delimiter: &[u8], text: &mut Vec<u8>) {
    let Some(elements) = split_elements(reply) else {
        text.extend_from_slice(if reply[0] == b'#' {
            boolean(reply)
        } else {
            contents(reply)
        });
        if is_error(reply) {
            text.push(b'\n');
        }
        return;
    };
    for (at, element) in elements.iter().enumerate() {
        let is_map_value = reply[0] == b'%' && at % 2 == 1;
        if at > 0 {
            text.extend_from_slice(if is_map_value { b" " } else { delimiter });
        }
        raw(element, delimiter, text);
    }
}

/// The text of a number or a boolean in CSV and JSON; `None` for other types.
fn literal(reply: &[u8]) -> Option<&[u8]> {
    match reply[0] {
        b':' | b',' | b'(' => Some(contents(reply)),
        b'#' if contents(reply) == b"t" => Some(b"true"),
        b'#' => Some(b"false"),
        _ => None,
    }
}

fn csv(reply: &[u8], text: &mut Vec<u8>) {
    if let Some(elements) = split_elements(reply) {
        for (at, element) in elements.iter().enumerate() {
            if at > 0 {
                text.push(b',');
            }
            csv(element, text);
        }
    } else if is_null(reply) {
        text.extend_from_slice(b"NULL");
    } else if let Some(literal) = literal(reply) {
        text.extend_from_slice(literal);
    } else {
        if is_error(reply) {
            text.extend_from_slice(b"ERROR,");
        }
        text.extend_from_slice(quoted(contents(reply)).as_bytes());
    }
}

/// As in redis-cli, some replies give no valid JSON: errors, infinite numbers, and strings that are
/// not UTF-8.
fn json(reply: &[u8], style: Style, text: &mut Vec<u8>) {
    if let Some(elements) = split_elements(reply) {
        let is_map = reply[0] == b'%';
        text.push(if is_map { b'{' } else { b'[' });
        for (at, element) in elements.iter().enumerate() {
            let is_key = is_map && at % 2 == 0;
            if at > 0 {
                text.push(if is_map && !is_key { b':' } else { b',' });
            }
            let needs_quotes = is_key && (is_null(element) || !b"+-$=!".contains(&element[0]));
            text.extend(needs_quotes.then_some(b'"'));
            json(element, style, text);
            text.extend(needs_quotes.then_some(b'"'));
        }
        text.push(if is_map { b'}' } else { b']' });
    } else if is_null(reply) {
        text.extend_from_slice(b"null");
    } else if let Some(literal) = literal(reply) {
        text.extend_from_slice(literal);
    } else {
        if is_error(reply) {
            text.extend_from_slice(b"error:");
        }
        match style {
            Style::QuotedJson => {
                text.extend(quoted(contents(reply)).replace('\\', "\\\\").into_bytes())
            }
            _ => json_string(contents(reply), text),
        }
    }
}

fn json_string(bytes: &[u8], text: &mut Vec<u8>) {
    text.push(b'"');
    for &byte in bytes {
        match byte {
            b'"' | b'\\' | b'\n' | b'\r' | b'\t' => text.extend(byte.escape_ascii()),
            0x08 => text.extend_from_slice(b"\\b"),
            0x0c => text.extend_from_slice(b"\\f"),
            ..b' ' => text.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => text.push(byte),
        }
    }
    text.push(b'"');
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
        None if reply[0] == b'$' => text.extend_from_slice(quoted(contents(reply)).as_bytes()),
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

/// A string in quotes, with the escapes that the prompt reads.
pub(super) fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for &byte in bytes {
        match byte {
            b'\'' => text.push('\''),
            0x07 => text.push_str("\\a"),
            0x08 => text.push_str("\\b"),
            _ => text.extend(byte.escape_ascii().map(char::from)),
        }
    }
    text + "\""
}
