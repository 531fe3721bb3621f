//! Reply schemas: the possible replies of a command, as `const` data in its specification. Tests
//! check every reply against them.
//!
//! One schema covers both protocol versions. In RESP2, a map is a flat array, a set an array, a
//! double its text, a boolean 0 or 1, and verbatim text a bulk string. Errors are always allowed
//! and not part of a schema.

use crate::reply::Proto;
use crate::reply_framing::split_elements;
use larder_base::num::{self, long_double};

/// The schema of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schema {
    /// `+OK`
    Ok,
    /// Any simple string.
    Simple,
    /// A particular simple string.
    Exactly(&'static str),
    Integer,
    Bulk,
    BulkOrNull,
    /// Null of any type.
    Null,
    /// Any number of elements of one schema.
    Array(&'static Schema),
    ArrayOrNull(&'static Schema),
    /// Exactly these elements.
    Tuple(&'static [Schema]),
    /// Keys and values; a flat array in RESP2.
    Map(&'static Schema, &'static Schema),
    /// An array in RESP2.
    Set(&'static Schema),
    /// A push message of exactly these elements; an array in RESP2.
    Push(&'static [Schema]),
    /// Its text in RESP2.
    Double,
    DoubleOrNull,
    /// 0 or 1 in RESP2.
    Boolean,
    /// A bulk string in RESP2.
    Verbatim,
    OneOf(&'static [Schema]),
    Any,
    /// The command returns only errors.
    Nothing,
}

/// A reply that does not have its schema. The text has the expected and the actual reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SchemaMismatch(pub String);

impl Schema {
    /// Checks whether `reply`, one complete reply in version `proto`, has this schema. Errors match
    /// every schema.
    ///
    /// # Errors
    /// A message with the expected and the actual reply.
    pub fn check(&self, reply: &[u8], proto: Proto) -> Result<(), SchemaMismatch> {
        if reply.starts_with(b"-") || self.fits(reply, proto) {
            return Ok(());
        }
        Err(SchemaMismatch(format!(
            "expected {self:?} under {proto:?}, got {}",
            reply.escape_ascii()
        )))
    }

    fn fits(&self, reply: &[u8], proto: Proto) -> bool {
        let Some((&kind, line)) = reply.strip_suffix(b"\r\n").and_then(<[u8]>::split_first) else {
            return false;
        };
        let is_null = matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n");
        let resp3 = proto == Proto::Resp3;
        // The type byte of a type that RESP2 lacks and replaces.
        let is_kind = |in_resp3: u8, in_resp2: u8| kind == if resp3 { in_resp3 } else { in_resp2 };
        match self {
            Self::Any => true,
            Self::Nothing => false,
            Self::Ok => reply == b"+OK\r\n",
            Self::Simple => kind == b'+',
            Self::Exactly(expected) => kind == b'+' && line == expected.as_bytes(),
            Self::Integer => kind == b':',
            Self::Null => is_null,
            Self::Bulk => kind == b'$' && !is_null,
            Self::BulkOrNull => kind == b'$' || is_null,
            Self::Array(each) => kind == b'*' && all_fit(&[**each], reply, proto),
            Self::ArrayOrNull(each) => is_null || Self::Array(each).fits(reply, proto),
            Self::Tuple(schemas) => kind == b'*' && each_fits(schemas, reply, proto),
            Self::Map(key, value) => {
                is_kind(b'%', b'*') && all_fit(&[**key, **value], reply, proto)
            }
            Self::Set(each) => is_kind(b'~', b'*') && all_fit(&[**each], reply, proto),
            Self::Push(schemas) => is_kind(b'>', b'*') && each_fits(schemas, reply, proto),
            Self::Double => {
                is_kind(b',', b'$') && is_double(if resp3 { line } else { bulk_text(line) })
            }
            Self::DoubleOrNull => is_null || Self::Double.fits(reply, proto),
            Self::Boolean if resp3 => matches!(reply, b"#t\r\n" | b"#f\r\n"),
            Self::Boolean => matches!(reply, b":0\r\n" | b":1\r\n"),
            Self::Verbatim => is_kind(b'=', b'$') && !is_null,
            Self::OneOf(schemas) => schemas.iter().any(|schema| schema.fits(reply, proto)),
        }
    }
}

/// Whether the elements are any number of repetitions of `schemas`.
fn all_fit(schemas: &[Schema], reply: &[u8], proto: Proto) -> bool {
    split_elements(reply).is_some_and(|elements| {
        elements.len().is_multiple_of(schemas.len())
            && elements
                .iter()
                .zip(schemas.iter().cycle())
                .all(|(element, schema)| schema.fits(element, proto))
    })
}

fn each_fits(schemas: &[Schema], reply: &[u8], proto: Proto) -> bool {
    split_elements(reply).is_some_and(|elements| {
        elements.len() == schemas.len()
            && elements
                .iter()
                .zip(schemas)
                .all(|(element, schema)| schema.fits(element, proto))
    })
}

/// The text of a bulk string, behind the line with its length.
fn bulk_text(body: &[u8]) -> &[u8] {
    memchr::memchr(b'\n', body).map_or(&[], |length| &body[length + 1..])
}

fn is_double(text: &[u8]) -> bool {
    // The numbers of INCREX may exceed the range of a double.
    text == b"nan" || num::parse_f64(text).is_some() || long_double::parse(text).is_some()
}

#[cfg(test)]
mod tests {
    use super::Schema;
    use crate::reply::Proto::{self, Resp2, Resp3};

    fn fits(schema: &Schema, bytes: &[u8], proto: Proto) -> bool {
        schema.check(bytes, proto).is_ok()
    }

    #[test]
    fn schemas_differ_by_protocol() {
        const COUNTS: Schema = Schema::Map(&Schema::Bulk, &Schema::Integer);
        let cases: &[(&Schema, &[u8], bool, bool)] = &[
            (&Schema::Ok, b"+OK\r\n", true, true),
            (&Schema::Ok, b"+QUEUED\r\n", false, false),
            (&Schema::Ok, b"-ERR no\r\n", true, true),
            (&Schema::Exactly("PONG"), b"+PONG\r\n", true, true),
            (&COUNTS, b"*2\r\n$1\r\na\r\n:1\r\n", true, false),
            (&COUNTS, b"%1\r\n$1\r\na\r\n:1\r\n", false, true),
            (&COUNTS, b"*1\r\n$1\r\na\r\n", false, false),
            (&Schema::Double, b"$3\r\n1.5\r\n", true, false),
            (&Schema::Double, b",1.5\r\n", false, true),
            (&Schema::Boolean, b":1\r\n", true, false),
            (&Schema::Boolean, b":2\r\n", false, false),
            (&Schema::Verbatim, b"=5\r\ntxt:a\r\n", false, true),
            (&Schema::Set(&Schema::Bulk), b"~0\r\n", false, true),
            (&Schema::BulkOrNull, b"$-1\r\n", true, true),
            (&Schema::Bulk, b"_\r\n", false, false),
            (
                &Schema::Tuple(&[Schema::Bulk, Schema::Array(&Schema::Integer)]),
                b"*2\r\n$0\r\n\r\n*1\r\n:1\r\n",
                true,
                true,
            ),
            (
                &Schema::OneOf(&[Schema::Integer, Schema::Null]),
                b":1\r\n",
                true,
                true,
            ),
            (&Schema::Nothing, b":1\r\n", false, false),
        ];
        for (schema, bytes, resp2, resp3) in cases {
            let name = format!("{schema:?} {}", bytes.escape_ascii());
            assert_eq!(fits(schema, bytes, Resp2), *resp2, "{name} in RESP2");
            assert_eq!(fits(schema, bytes, Resp3), *resp3, "{name} in RESP3");
        }
    }
}
