//! The JSON reader behind `cjson.decode`: returns one event at a time and knows no Lua.
//!
//! It keeps one byte for each open container, and allocates no more than the longest string in the
//! text. It accepts what lua-cjson accepts, which is more than JSON: all numbers that C's `strtod`
//! reads, if invalid numbers are allowed, and strings that are not UTF-8. A NUL ends the text.

use smallvec::SmallVec;

use super::find_byte;
use crate::convert::number_parse;

/// An error in the text. Positions are in bytes, as in lua-cjson.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JsonError {
    #[error("Expected {expected} but found {found} at character {at}")]
    Unexpected {
        expected: &'static str,
        found: &'static str,
        /// Counted from 1.
        at: usize,
    },
    /// Containers nest deeper than allowed.
    #[error("Found too many nested data structures ({depth}) at character {at}")]
    TooDeep {
        depth: usize,
        /// Number of bytes read.
        at: usize,
    },
    /// One of the first two bytes is NUL, as in UTF-16 and UTF-32.
    #[error("JSON parser does not support UTF-16 or UTF-32")]
    WideEncoding,
}

/// The next element of a text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum JsonEvent {
    Null,
    Boolean(bool),
    Number(f64),
    /// A string, available from [`JsonReader::text`].
    Text,
    /// A key in an object, available from [`JsonReader::text`]. Its value follows.
    Key,
    /// Begins an array; [`Self::End`] ends it.
    Array,
    /// Begins an object; [`Self::End`] ends it.
    Object,
    End,
    /// End of the text.
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum JsonToken {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Text,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Fault(&'static str),
}

impl JsonToken {
    /// The token's name in lua-cjson's errors.
    fn name(self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Text => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Fault(text) => text,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Container {
    Array,
    Object,
}

/// The reader's position between two events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReaderState {
    /// A value must follow: at the start, or after a colon.
    BeforeValue,
    /// After `[` or `{`: the container may end at once.
    ContainerStart(Container),
    AfterValue,
}

/// Reads one JSON text.
pub(crate) struct JsonReader<'a> {
    text: &'a [u8],
    at: usize,
    /// Start of the last token, or the position of the error in it.
    token_at: usize,
    /// The last string, if it has no escapes. Otherwise it is in `unescaped`.
    plain: Option<&'a [u8]>,
    unescaped: Vec<u8>,
    open: SmallVec<Container, 16>,
    state: ReaderState,
    allows_invalid_numbers: bool,
    depth_max: usize,
}

impl<'a> JsonReader<'a> {
    /// Creates a reader.
    ///
    /// # Errors
    /// [`JsonError::WideEncoding`]
    pub(crate) fn new(
        text: &'a [u8],
        allows_invalid_numbers: bool,
        depth_max: usize,
    ) -> Result<Self, JsonError> {
        if let [first, second, ..] = text
            && (*first == 0 || *second == 0)
        {
            return Err(JsonError::WideEncoding);
        }
        Ok(Self {
            text,
            at: 0,
            token_at: 0,
            plain: None,
            unescaped: Vec::new(),
            open: SmallVec::new(),
            state: ReaderState::BeforeValue,
            allows_invalid_numbers,
            depth_max,
        })
    }

    /// The string or key of the last event.
    pub(crate) fn text(&self) -> &[u8] {
        self.plain.unwrap_or(&self.unescaped)
    }

    /// The next event. Do not call again after [`JsonEvent::Done`].
    ///
    /// # Errors
    /// See [`JsonError`].
    pub(crate) fn next_event(&mut self) -> Result<JsonEvent, JsonError> {
        match self.state {
            ReaderState::BeforeValue => {
                let token = self.token();
                self.value(token)
            }
            ReaderState::ContainerStart(Container::Array) => match self.token() {
                JsonToken::ArrayEnd => Ok(self.end_container()),
                token => self.value(token),
            },
            ReaderState::ContainerStart(Container::Object) => match self.token() {
                JsonToken::ObjectEnd => Ok(self.end_container()),
                token => self.key(token),
            },
            ReaderState::AfterValue => self.after_value(),
        }
    }

    fn unexpected(&self, expected: &'static str, token: JsonToken) -> JsonError {
        JsonError::Unexpected {
            expected,
            found: token.name(),
            at: self.token_at + 1,
        }
    }

    fn value(&mut self, token: JsonToken) -> Result<JsonEvent, JsonError> {
        let event = match token {
            JsonToken::Text => JsonEvent::Text,
            JsonToken::Number(number) => JsonEvent::Number(number),
            JsonToken::Boolean(is_true) => JsonEvent::Boolean(is_true),
            JsonToken::Null => JsonEvent::Null,
            JsonToken::ArrayBegin => return self.begin_container(Container::Array),
            JsonToken::ObjectBegin => return self.begin_container(Container::Object),
            _ => return Err(self.unexpected("value", token)),
        };
        self.state = ReaderState::AfterValue;
        Ok(event)
    }

    fn begin_container(&mut self, container: Container) -> Result<JsonEvent, JsonError> {
        if self.open.len() >= self.depth_max {
            return Err(JsonError::TooDeep {
                depth: self.open.len() + 1,
                at: self.at,
            });
        }
        self.open.push(container);
        self.state = ReaderState::ContainerStart(container);
        Ok(if container == Container::Array {
            JsonEvent::Array
        } else {
            JsonEvent::Object
        })
    }

    fn end_container(&mut self) -> JsonEvent {
        self.open.pop();
        self.state = ReaderState::AfterValue;
        JsonEvent::End
    }

    fn key(&mut self, token: JsonToken) -> Result<JsonEvent, JsonError> {
        if token != JsonToken::Text {
            return Err(self.unexpected("object key string", token));
        }
        match self.token() {
            JsonToken::Colon => {
                self.state = ReaderState::BeforeValue;
                Ok(JsonEvent::Key)
            }
            other => Err(self.unexpected("colon", other)),
        }
    }

    fn after_value(&mut self) -> Result<JsonEvent, JsonError> {
        let Some(container) = self.open.last().copied() else {
            return match self.token() {
                JsonToken::End => Ok(JsonEvent::Done),
                token => Err(self.unexpected("the end", token)),
            };
        };
        match (self.token(), container) {
            (JsonToken::ArrayEnd, Container::Array) | (JsonToken::ObjectEnd, Container::Object) => {
                Ok(self.end_container())
            }
            (JsonToken::Comma, Container::Array) => {
                let token = self.token();
                self.value(token)
            }
            (JsonToken::Comma, Container::Object) => {
                let token = self.token();
                self.key(token)
            }
            (token, Container::Array) => Err(self.unexpected("comma or array end", token)),
            (token, Container::Object) => Err(self.unexpected("comma or object end", token)),
        }
    }

    // ---- tokens ----

    /// The byte `ahead` bytes further on, or NUL behind the end.
    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn rest(&self) -> &'a [u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn fault(&mut self, text: &'static str) -> JsonToken {
        self.token_at = self.at;
        JsonToken::Fault(text)
    }

    fn token(&mut self) -> JsonToken {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let single = match self.peek(0) {
            b'{' => JsonToken::ObjectBegin,
            b'}' => JsonToken::ObjectEnd,
            b'[' => JsonToken::ArrayBegin,
            b']' => JsonToken::ArrayEnd,
            b',' => JsonToken::Comma,
            b':' => JsonToken::Colon,
            0 => return JsonToken::End,
            _ => return self.long_token(),
        };
        self.at += 1;
        single
    }

    fn long_token(&mut self) -> JsonToken {
        let rest = self.rest();
        match self.peek(0) {
            b'"' => return self.string_token(),
            b'-' | b'0'..=b'9' => {
                if !self.allows_invalid_numbers && is_invalid_number(rest) {
                    return self.fault("invalid number");
                }
                return self.number_token();
            }
            b'f' | b'i' | b'I' | b'n' | b'N' | b't' | b'+' => {}
            _ => return self.fault("invalid token"),
        }

        for (word, token) in [
            ("true", JsonToken::Boolean(true)),
            ("false", JsonToken::Boolean(false)),
            ("null", JsonToken::Null),
        ] {
            if rest.starts_with(word.as_bytes()) {
                self.at += word.len();
                return token;
            }
        }

        if self.allows_invalid_numbers && is_invalid_number(rest) {
            return self.number_token();
        }
        self.fault("invalid token")
    }

    fn number_token(&mut self) -> JsonToken {
        match number_parse::parse_prefix(self.rest()) {
            Some((value, length)) => {
                self.at += length;
                JsonToken::Number(value)
            }
            None => self.fault("invalid number"),
        }
    }

    fn string_token(&mut self) -> JsonToken {
        self.at += 1;
        self.unescaped.clear();
        loop {
            let rest = self.rest();
            let is_special = |byte| (byte == b'"') | (byte == b'\\') | (byte == 0);
            let part = &rest[..find_byte(rest, is_special).unwrap_or(rest.len())];
            self.at += part.len();

            let is_whole = self.unescaped.is_empty() && self.peek(0) == b'"';
            self.plain = is_whole.then_some(part);
            if !is_whole {
                self.unescaped.extend_from_slice(part);
            }

            match self.peek(0) {
                b'"' => {
                    self.at += 1;
                    return JsonToken::Text;
                }
                b'\\' => {}
                _ => return self.fault("unexpected end of string"),
            }

            let byte = match self.peek(1) {
                byte @ (b'"' | b'\\' | b'/') => byte,
                b'b' => 8,
                b't' => b'\t',
                b'n' => b'\n',
                b'f' => 12,
                b'r' => b'\r',
                b'u' => {
                    let Some((code, length)) = self.code_point() else {
                        return self.fault("invalid unicode escape code");
                    };
                    self.unescaped
                        .extend_from_slice(code.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += length;
                    continue;
                }
                _ => return self.fault("invalid escape code"),
            };
            self.unescaped.push(byte);
            self.at += 2;
        }
    }

    /// The character of the `\u` escape at the current position, surrogate pairs included, and the
    /// escape's length.
    fn code_point(&self) -> Option<(char, usize)> {
        let first = self.four_digits(2)?;
        if first & 0xF800 != 0xD800 {
            return Some((char::from_u32(first)?, 6));
        }
        if first & 0x400 != 0 || self.peek(6) != b'\\' || self.peek(7) != b'u' {
            return None;
        }
        let second = self.four_digits(8)?;
        if second & 0xFC00 != 0xDC00 {
            return None;
        }
        let code = ((first & 0x3FF) << 10 | second & 0x3FF) + 0x10000;
        Some((char::from_u32(code)?, 12))
    }

    fn four_digits(&self, ahead: usize) -> Option<u32> {
        (ahead..ahead + 4).try_fold(0, |sum, at| {
            Some(sum << 4 | char::from(self.peek(at)).to_digit(16)?)
        })
    }
}

/// Whether the text starts like a number that `strtod` accepts and JSON does not. It may still not
/// be a number.
fn is_invalid_number(text: &[u8]) -> bool {
    let text = match text.first() {
        Some(b'+') => return true,
        Some(b'-') => &text[1..],
        _ => text,
    };
    match text.first() {
        Some(b'0') => text
            .get(1)
            .is_some_and(|second| second | 0x20 == b'x' || second.is_ascii_digit()),
        Some(first) if *first > b'9' => text.get(..3).is_some_and(|word| {
            word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{JsonError, JsonEvent, JsonReader};
    use proptest::{prop_assert, proptest};

    fn events(text: &[u8], strict: bool, depth_max: usize) -> Result<Vec<String>, JsonError> {
        let mut reader = JsonReader::new(text, !strict, depth_max)?;
        let mut events = Vec::new();
        loop {
            let event = reader.next_event()?;
            events.push(match event {
                JsonEvent::Done => return Ok(events),
                JsonEvent::Text | JsonEvent::Key => {
                    format!("{event:?} {:?}", String::from_utf8_lossy(reader.text()))
                }
                _ => format!("{event:?}"),
            });
        }
    }

    #[test]
    fn texts_become_events() {
        let found = events(br#" {"a":[1,-2.5e1,true,null],"b":{},"c":[]} "#, true, 2).unwrap();
        let expected = "Object|Key \"a\"|Array|Number(1.0)|Number(-25.0)|Boolean(true)|Null|End|Key \"b\"|Object|End|\
            Key \"c\"|Array|End|End";
        assert_eq!(found.join("|"), expected);
        assert_eq!(
            events(br#""\u00e9\ud83d\ude00\n\/\u0000""#, true, 1).unwrap(),
            ["Text \"é😀\\n/\\0\""]
        );
        assert_eq!(events(b" 1\0 rest", true, 1).unwrap(), ["Number(1.0)"]);
    }

    #[test]
    fn errors_name_their_position() {
        for (text, expected) in [
            ("", "Expected value but found T_END at character 1"),
            ("x", "Expected value but found invalid token at character 1"),
            (
                "nul",
                "Expected value but found invalid token at character 1",
            ),
            (
                "[1",
                "Expected comma or array end but found T_END at character 3",
            ),
            ("[1,]", "Expected value but found T_ARR_END at character 4"),
            (
                "[1}",
                "Expected comma or array end but found T_OBJ_END at character 3",
            ),
            (
                "{1:2}",
                "Expected object key string but found T_NUMBER at character 2",
            ),
            (
                "{\"a\" 1}",
                "Expected colon but found T_NUMBER at character 6",
            ),
            (
                "{\"a\":1,}",
                "Expected object key string but found T_OBJ_END at character 8",
            ),
            (
                "{\"a\":1:",
                "Expected comma or object end but found T_COLON at character 7",
            ),
            ("1 2", "Expected the end but found T_NUMBER at character 3"),
            (
                "\"abc",
                "Expected value but found unexpected end of string at character 5",
            ),
            (
                "\"a\\x\"",
                "Expected value but found invalid escape code at character 3",
            ),
            (
                "\"\\ud800\"",
                "Expected value but found invalid unicode escape code at character 2",
            ),
            (
                "\"\\u12\"",
                "Expected value but found invalid unicode escape code at character 2",
            ),
            (
                "-",
                "Expected value but found invalid number at character 1",
            ),
            (
                "[[[",
                "Found too many nested data structures (3) at character 3",
            ),
        ] {
            assert_eq!(
                events(text.as_bytes(), false, 2).unwrap_err().to_string(),
                expected,
                "{text}"
            );
        }
        assert_eq!(events(b"\0\0", false, 2), Err(JsonError::WideEncoding));
    }

    #[test]
    fn invalid_numbers_are_read_if_allowed() {
        for text in ["0x1F", "-0x1f", "+1", "01", "Infinity", "-inf", "NaN"] {
            assert!(events(text.as_bytes(), false, 1).is_ok(), "{text}");
            assert!(events(text.as_bytes(), true, 1).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_end(text: Vec<u8>, strict: bool) {
            if let Ok(events) = events(&text, strict, 8) {
                prop_assert!(events.len() <= text.len());
            }
        }
    }
}
