//! CONFIG REWRITE of a `redis.conf`. It replaces only the lines of some parameters, so the file
//! keeps its comments and the settings that Larder ignores, and Redis can still read it.

use std::fmt::Write;
use std::path::Path;

use crate::error::SettingError;
use crate::file;
use crate::param::{self, Param};
use crate::redis::parameters::{Effect, effect};

/// The new lines of a parameter.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub param: &'static Param,
    /// One value for each line, in the words of CONFIG SET.
    pub values: Vec<String>,
}

/// Writes the replacements into the file at `path`, whose contents are `old`.
///
/// # Errors
/// Those of the system. The file is unchanged.
pub(crate) fn rewrite(
    path: &Path,
    old: &[u8],
    replacements: &[Replacement],
) -> Result<(), SettingError> {
    let mut lines: Vec<Vec<u8>> = old
        .split_inclusive(|byte| *byte == b'\n')
        .map(<[u8]>::to_vec)
        .collect();
    if let Some(last) = lines.last_mut().filter(|last| !last.ends_with(b"\n")) {
        last.push(b'\n');
    }
    for replacement in replacements {
        replace(&mut lines, replacement);
    }
    let has_secrets = replacements
        .iter()
        .any(|new| new.param.secret && !new.values.concat().is_empty());
    file::replace(path, lines.concat(), has_secrets)
        .map_err(|error| SettingError(error.to_string()))
}

/// Puts the new lines in the place of the last old one, and removes the others.
fn replace(lines: &mut Vec<Vec<u8>>, replacement: &Replacement) {
    let Replacement { param, values } = replacement;
    let is_old = |line: &Vec<u8>| param.is_named(&name_in(line));
    let last_include = lines.iter().rposition(|line| name_in(line) == "include");
    let mut new: Vec<Vec<u8>> = values.iter().map(|value| line_of(param, value)).collect();
    if param.name == "save" && last_include.is_some() && !values.concat().is_empty() {
        // The points of an included file would add to these.
        new.insert(0, line_of(param, ""));
    }
    // An included file would override the lines before it.
    let last_old = lines
        .iter()
        .rposition(is_old)
        .filter(|at| Some(*at) > last_include);
    let rest = lines.split_off(last_old.map_or(lines.len(), |at| at + 1));
    lines.retain(|line| !is_old(line));
    lines.extend(new.into_iter().chain(rest));
}

/// The name of the parameter that a line sets. For a comment it is no valid name.
fn name_in(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line).replace(['"', '\''], "");
    let (name, text) = line
        .trim()
        .split_once(char::is_whitespace)
        .unwrap_or((line.trim(), ""));
    match effect(name, text.trim()) {
        Effect::Replaced { name, .. } => name.to_owned(),
        _ => name.to_ascii_lowercase(),
    }
}

fn line_of(param: &Param, value: &str) -> Vec<u8> {
    let words: Vec<String> = if param.many {
        value.split(' ').map(quoted).collect()
    } else {
        vec![quoted(value)]
    };
    format!("{} {}\n", param.name, words.join(" ")).into_bytes()
}

/// A word as Redis reads it, with quotes and escapes if it needs them.
fn quoted(word: &str) -> String {
    let is_safe = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_safe) {
        return word.to_owned();
    }
    let mut text = String::from('"');
    for byte in word.bytes() {
        if is_safe(byte) || byte == b' ' {
            text.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text + "\""
}

impl Replacement {
    /// The lines of the parameter `name`, which must exist.
    pub(crate) fn of(name: &str, values: Vec<String>) -> Self {
        Self {
            param: param::find(name).expect("a parameter of Larder"),
            values,
        }
    }
}
