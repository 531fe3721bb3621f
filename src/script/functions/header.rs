//! Parses a library's first line: `#!<engine> name=<name>`. Words and quotes follow the rules of
//! inline requests.

use larder_resp::args::Args;
use larder_resp::inline;

/// Redis's error for an invalid name of a library or function.
const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at \
    least one character long";

/// Longest first line: the limit of an inline request.
const LINE_MAX_BYTES: usize = 64 * 1024;

/// The reason why a library cannot be loaded, in Redis's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LibraryError(pub String);

impl From<&str> for LibraryError {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

/// A library's source, divided into its header and its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryHeader<'a> {
    pub engine: String,
    pub name: String,
    /// The source from the end of the first line on, so that line numbers stay correct.
    pub code: &'a [u8],
}

/// Parses a library's first line.
///
/// # Errors
/// The line is missing or invalid; the text is Redis's.
pub fn parse(source: &[u8]) -> Result<LibraryHeader<'_>, LibraryError> {
    const INVALID: &str = "Invalid library metadata";
    if !source.starts_with(b"#!") {
        return Err("Missing library metadata".into());
    }
    // As in C, a NUL ends the text.
    let end = memchr::memchr2(b'\n', 0, source)
        .filter(|end| source[*end] == b'\n' && *end <= LINE_MAX_BYTES);
    let (line, code) = source.split_at(end.ok_or(INVALID)?);
    let mut bytes = Vec::new();
    let mut ranges = Vec::new();
    inline::split(line, &mut bytes, &mut ranges).map_err(|_| INVALID)?;
    let words = Args::new(&bytes, &ranges);
    let engine = words.get(0).and_then(|word| word.get(2..)).ok_or(INVALID)?;
    let mut name = None;
    for word in words.from_index(1).iter() {
        match word.get(..5) {
            Some(key) if key.eq_ignore_ascii_case(b"name=") => {
                if name.replace(&word[5..]).is_some() {
                    return Err(
                        "Invalid metadata value, name argument was given multiple times".into(),
                    );
                }
            }
            _ => {
                return Err(LibraryError(format!(
                    "Invalid metadata value given: {}",
                    String::from_utf8_lossy(word)
                )));
            }
        }
    }
    let name = checked_name(name.ok_or("Library name was not given")?)?;
    Ok(LibraryHeader {
        engine: String::from_utf8_lossy(engine).into_owned(),
        name,
        code,
    })
}

/// Checks the name of a library or function.
///
/// # Errors
/// [`BAD_NAME`]
pub(crate) fn checked_name(name: &[u8]) -> Result<String, &'static str> {
    let is_right = !name.is_empty()
        && name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    if !is_right {
        return Err(BAD_NAME);
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}

#[cfg(test)]
mod tests {
    use super::{BAD_NAME, parse};
    use proptest::proptest;

    #[test]
    fn headers_are_parsed_as_in_redis() {
        for line in [
            "#!lua name=a_1",
            "#!LUA nAme=\"a_1\"",
            "#!lua\tname='a_1'\r",
            "  #!lua name=a_1",
        ] {
            let source = format!("{line}\nreturn");
            match parse(source.as_bytes()) {
                Ok(read) => {
                    assert_eq!(
                        (read.name.as_str(), read.code),
                        ("a_1", b"\nreturn".as_slice()),
                        "{line}"
                    );
                    assert!(read.engine.eq_ignore_ascii_case("lua"));
                }
                Err(error) => assert_eq!(
                    (error.0.as_str(), &line[..1]),
                    ("Missing library metadata", " ")
                ),
            }
        }
        for (source, expected) in [
            ("", "Missing library metadata"),
            ("lua name=a\n", "Missing library metadata"),
            ("#!lua name=a", "Invalid library metadata"),
            ("#!lua\0 name=a\n", "Invalid library metadata"),
            ("#!lua name=\"a\n", "Invalid library metadata"),
            ("#!lua\n", "Library name was not given"),
            ("#!lua name=\n", BAD_NAME),
            ("#!lua name=a-b\n", BAD_NAME),
            (
                "#!lua name=a name=b\n",
                "Invalid metadata value, name argument was given multiple times",
            ),
            (
                "#!lua name=a foo=bar\n",
                "Invalid metadata value given: foo=bar",
            ),
            ("#!lua name\n", "Invalid metadata value given: name"),
        ] {
            assert_eq!(
                parse(source.as_bytes()).unwrap_err().0,
                expected,
                "{source:?}"
            );
        }
        assert_eq!(parse(b"#! name=a\n").unwrap().engine, "");
    }

    proptest! {
        #[test]
        fn any_line_is_read_or_refused(line: Vec<u8>) {
            let _ = parse(&[b"#!", &line[..], b"\n"].concat());
        }
    }
}
