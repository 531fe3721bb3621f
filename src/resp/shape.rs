//! Declared reply shapes: the possible replies of a command, as `const` data in its specification. Tests check
//! every reply against them.
//!
//! One shape covers both protocol versions. In RESP2, a map is a flat array, a set an array, a double its text, a
//! boolean 0 or 1, and verbatim text a bulk string. Errors are always allowed and not part of a shape.

use crate::reply::Proto;
use crate::reply_framing::split_elements;
use larder_base::num::{self, long_double};

/// The shape of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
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
    /// Any number of elements of one shape.
    Array(&'static Shape),
    ArrayOrNull(&'static Shape),
    /// Exactly these elements.
    Tuple(&'static [Shape]),
    /// Keys and values; a flat array in RESP2.
    Map(&'static Shape, &'static Shape),
    /// An array in RESP2.
    Set(&'static Shape),
    /// A push message of exactly these elements; an array in RESP2.
    Push(&'static [Shape]),
    /// Its text in RESP2.
    Double,
    DoubleOrNull,
    /// 0 or 1 in RESP2.
    Boolean,
    /// A bulk string in RESP2.
    Verbatim,
    OneOf(&'static [Shape]),
    Any,
    /// The command returns only errors.
    Nothing,
}

/// A reply that does not have its shape. The text has the expected and the actual reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ShapeMismatch(pub String);

impl Shape {
    /// Checks whether `reply`, one complete reply in version `proto`, has this shape. Errors match every shape.
    ///
    /// # Errors
    /// A message with the expected and the actual reply.
    pub fn check(&self, reply: &[u8], proto: Proto) -> Result<(), ShapeMismatch> {
        if reply.starts_with(b"-") || self.fits(reply, proto) {
            return Ok(());
        }
        Err(ShapeMismatch(format!("expected {self:?} under {proto:?}, got {}", reply.escape_ascii())))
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
            Self::Tuple(shapes) => kind == b'*' && each_fits(shapes, reply, proto),
            Self::Map(key, value) => is_kind(b'%', b'*') && all_fit(&[**key, **value], reply, proto),
            Self::Set(each) => is_kind(b'~', b'*') && all_fit(&[**each], reply, proto),
            Self::Push(shapes) => is_kind(b'>', b'*') && each_fits(shapes, reply, proto),
            Self::Double => is_kind(b',', b'$') && is_double(if resp3 { line } else { bulk_text(line) }),
            Self::DoubleOrNull => is_null || Self::Double.fits(reply, proto),
            Self::Boolean if resp3 => matches!(reply, b"#t\r\n" | b"#f\r\n"),
            Self::Boolean => matches!(reply, b":0\r\n" | b":1\r\n"),
            Self::Verbatim => is_kind(b'=', b'$') && !is_null,
            Self::OneOf(shapes) => shapes.iter().any(|shape| shape.fits(reply, proto)),
        }
    }
}

/// Whether the elements are any number of repetitions of `shapes`.
fn all_fit(shapes: &[Shape], reply: &[u8], proto: Proto) -> bool {
    split_elements(reply).is_some_and(|elements| {
        elements.len().is_multiple_of(shapes.len())
            && elements.iter().zip(shapes.iter().cycle()).all(|(element, shape)| shape.fits(element, proto))
    })
}

fn each_fits(shapes: &[Shape], reply: &[u8], proto: Proto) -> bool {
    split_elements(reply).is_some_and(|elements| {
        elements.len() == shapes.len()
            && elements.iter().zip(shapes).all(|(element, shape)| shape.fits(element, proto))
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
    use super::Shape;
    use crate::reply::Proto::{self, Resp2, Resp3};

    fn fits(shape: &Shape, bytes: &[u8], proto: Proto) -> bool {
        shape.check(bytes, proto).is_ok()
    }

    #[test]
    fn shapes_differ_by_protocol() {
        const COUNTS: Shape = Shape::Map(&Shape::Bulk, &Shape::Integer);
        let cases: &[(&Shape, &[u8], bool, bool)] = &[
            (&Shape::Ok, b"+OK\r\n", true, true),
            (&Shape::Ok, b"+QUEUED\r\n", false, false),
            (&Shape::Ok, b"-ERR no\r\n", true, true),
            (&Shape::Exactly("PONG"), b"+PONG\r\n", true, true),
            (&COUNTS, b"*2\r\n$1\r\na\r\n:1\r\n", true, false),
            (&COUNTS, b"%1\r\n$1\r\na\r\n:1\r\n", false, true),
            (&COUNTS, b"*1\r\n$1\r\na\r\n", false, false),
            (&Shape::Double, b"$3\r\n1.5\r\n", true, false),
            (&Shape::Double, b",1.5\r\n", false, true),
            (&Shape::Boolean, b":1\r\n", true, false),
            (&Shape::Boolean, b":2\r\n", false, false),
            (&Shape::Verbatim, b"=5\r\ntxt:a\r\n", false, true),
            (&Shape::Set(&Shape::Bulk), b"~0\r\n", false, true),
            (&Shape::BulkOrNull, b"$-1\r\n", true, true),
            (&Shape::Bulk, b"_\r\n", false, false),
            (
                &Shape::Tuple(&[Shape::Bulk, Shape::Array(&Shape::Integer)]),
                b"*2\r\n$0\r\n\r\n*1\r\n:1\r\n",
                true,
                true,
            ),
            (&Shape::OneOf(&[Shape::Integer, Shape::Null]), b":1\r\n", true, true),
            (&Shape::Nothing, b":1\r\n", false, false),
        ];
        for (shape, bytes, resp2, resp3) in cases {
            let name = format!("{shape:?} {}", bytes.escape_ascii());
            assert_eq!(fits(shape, bytes, Resp2), *resp2, "{name} in RESP2");
            assert_eq!(fits(shape, bytes, Resp3), *resp3, "{name} in RESP3");
        }
    }
}
