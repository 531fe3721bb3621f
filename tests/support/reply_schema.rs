//! Checks a reply against the reply schema that the command table declares.
//!
//! This is the only module here that reads the crate under test.

use larder::base::num;
use larder::command::data::long_double;
use larder::command::families;
use larder::resp::args::OwnedArgs;
use larder::resp::reply::Proto;
use larder::resp::reply_framing::split_elements;
use larder::resp::reply_schema::Schema;

/// Panics if `raw`, the reply to `command`, does not have the declared schema. Errors, `QUEUED` and
/// replies to unknown commands always pass.
#[track_caller]
pub fn hold<A: AsRef<[u8]>>(command: &[A], raw: &[u8], resp3: bool) {
    if raw == b"+QUEUED\r\n" || command.is_empty() {
        return;
    }
    let arguments = OwnedArgs::from_slices(command);
    let Ok(entry) = families::table().resolve(arguments.as_args()) else {
        return;
    };
    let proto = if resp3 { Proto::Resp3 } else { Proto::Resp2 };
    let Some(schema) = entry.spec.reply else {
        panic!(
            "{} answers, but the command table declares no reply",
            entry.full_name
        );
    };
    assert!(
        allows(&schema, raw, proto),
        "{}: the reply differs from the command table: expected {schema:?} under {proto:?}, got {}",
        entry.full_name,
        raw.escape_ascii()
    );
}

/// Whether `reply`, one complete reply in version `proto`, has this schema. Every schema allows
/// errors.
pub fn allows(schema: &Schema, reply: &[u8], proto: Proto) -> bool {
    reply.starts_with(b"-") || fits(schema, reply, proto)
}

fn fits(schema: &Schema, reply: &[u8], proto: Proto) -> bool {
    let Some((&kind, line)) = reply.strip_suffix(b"\r\n").and_then(<[u8]>::split_first) else {
        return false;
    };
    let is_null = matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n");
    let resp3 = proto == Proto::Resp3;
    // The type byte of a type that RESP2 lacks and replaces.
    let is_kind = |in_resp3: u8, in_resp2: u8| kind == if resp3 { in_resp3 } else { in_resp2 };
    match schema {
        Schema::Any => true,
        Schema::Nothing => false,
        Schema::Ok => reply == b"+OK\r\n",
        Schema::Simple => kind == b'+',
        Schema::Exactly(expected) => kind == b'+' && line == expected.as_bytes(),
        Schema::Integer => kind == b':',
        Schema::Null => is_null,
        Schema::Bulk => kind == b'$' && !is_null,
        Schema::BulkOrNull => kind == b'$' || is_null,
        Schema::Array(each) => kind == b'*' && all_fit(&[**each], reply, proto),
        Schema::ArrayOrNull(each) => is_null || fits(&Schema::Array(each), reply, proto),
        Schema::Tuple(schemas) => kind == b'*' && each_fits(schemas, reply, proto),
        Schema::Map(key, value) => is_kind(b'%', b'*') && all_fit(&[**key, **value], reply, proto),
        Schema::Set(each) => is_kind(b'~', b'*') && all_fit(&[**each], reply, proto),
        Schema::Push(schemas) => is_kind(b'>', b'*') && each_fits(schemas, reply, proto),
        Schema::Double => {
            is_kind(b',', b'$') && is_double(if resp3 { line } else { bulk_text(line) })
        }
        Schema::DoubleOrNull => is_null || fits(&Schema::Double, reply, proto),
        Schema::Boolean if resp3 => matches!(reply, b"#t\r\n" | b"#f\r\n"),
        Schema::Boolean => matches!(reply, b":0\r\n" | b":1\r\n"),
        Schema::Verbatim => is_kind(b'=', b'$') && !is_null,
        Schema::OneOf(schemas) => schemas.iter().any(|schema| fits(schema, reply, proto)),
    }
}

/// Whether the elements are any number of repetitions of `schemas`.
fn all_fit(schemas: &[Schema], reply: &[u8], proto: Proto) -> bool {
    split_elements(reply).is_some_and(|elements| {
        elements.len().is_multiple_of(schemas.len())
            && elements
                .iter()
                .zip(schemas.iter().cycle())
                .all(|(element, schema)| fits(schema, element, proto))
    })
}

fn each_fits(schemas: &[Schema], reply: &[u8], proto: Proto) -> bool {
    split_elements(reply).is_some_and(|elements| {
        elements.len() == schemas.len()
            && elements
                .iter()
                .zip(schemas)
                .all(|(element, schema)| fits(schema, element, proto))
    })
}

/// The text of a bulk string, behind the line with its length.
fn bulk_text(body: &[u8]) -> &[u8] {
    let length = body.iter().position(|byte| *byte == b'\n');
    length.map_or(&[], |length| &body[length + 1..])
}

fn is_double(text: &[u8]) -> bool {
    // The numbers of INCREX may exceed the range of a double.
    text == b"nan" || num::parse_f64(text).is_some() || long_double::parse(text).is_some()
}
