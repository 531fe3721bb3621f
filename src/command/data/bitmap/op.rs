//! BITOP: bitwise operations on several strings.
//!
//! The sources are combined one after the other, so that only the result is held in memory.

use multiversion::multiversion;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeySpec, OW, RO, UPDATE};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::elements::check_repeats;
use crate::data::growth;
use crate::data::parse::parse_choice;
use crate::data::string::{get_string, string_bytes};
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::put::NewValue;
use larder_store::entry::Metadata;
use larder_store::value::Value;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[Spec::new("bitop", bitop)
    .arity(-4)
    .flags(WRITE | DENYOOM)
    .keys(&[
        KeySpec::at(2).flags(OW | UPDATE),
        KeySpec::range(3, -1, 1).flags(RO | ACCESS),
    ])
    .group(CommandGroup::Bitmap)
    .since("2.6.0")
    .complexity("O(N) where N is the number of bytes in all strings.")
    .summary("Performs a bitwise operation on strings, stores the result and returns its length.")
    .args(&[
        Arg::one_of(
            "operation",
            &[
                Arg::flag("and", "AND"),
                Arg::flag("or", "OR"),
                Arg::flag("xor", "XOR"),
                Arg::flag("not", "NOT"),
            ],
        ),
        Arg::key("destkey", 0),
        Arg::key("key", 1).multiple(),
    ])
    .reply(Schema::Integer)
    .finish()];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitOperation {
    And,
    Or,
    Xor,
    Not,
}

impl BitOperation {
    fn parse(word: &[u8]) -> Option<Self> {
        let names = [
            ("and", Self::And),
            ("or", Self::Or),
            ("xor", Self::Xor),
            ("not", Self::Not),
        ];
        parse_choice(word, &names)
    }

    /// Combines the result so far with one more source. Zeros extend the shorter of both.
    fn combine(self, result: &mut Vec<u8>, source: &[u8]) {
        // The caller pads the result of AND with zeros, once.
        let length = if self == Self::And {
            result.len().min(source.len())
        } else {
            result.len().max(source.len())
        };
        result.resize(length, 0);

        apply(self, result, source);
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn apply(operation: BitOperation, result: &mut [u8], source: &[u8]) {
    let pairs = result.iter_mut().zip(source);
    match operation {
        BitOperation::And => {
            for (byte, other) in pairs {
                *byte &= other;
            }
        }
        BitOperation::Or => {
            for (byte, other) in pairs {
                *byte |= other;
            }
        }
        BitOperation::Xor => {
            for (byte, other) in pairs {
                *byte ^= other;
            }
        }
        BitOperation::Not => {
            for (byte, other) in pairs {
                *byte = !other;
            }
        }
    }
}

fn bitop(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let operation = BitOperation::parse(&args[1]).ok_or(Error::Syntax)?;
    if operation == BitOperation::Not && args.len() != 4 {
        return Err(Error::Fixed(
            "ERR BITOP NOT must be called with a single source key.",
        ));
    }
    check_repeats(args.from_index(3).iter())?;

    let room_bytes = growth::room_bytes(cx);
    let mut result = Vec::new();
    let mut length = 0;
    for (number, source) in args.from_index(3).iter().enumerate() {
        let key = cx.data.key(source);
        let found = get_string(cx, &key)?;
        let bytes = &*string_bytes(cx.data.db(&key), found);
        length = bytes.len().max(length);
        if length > room_bytes {
            return Err(Error::OutOfMemory);
        }

        if number == 0 && operation != BitOperation::Not {
            result.extend_from_slice(bytes);
        } else {
            operation.combine(&mut result, bytes);
        }
    }

    let key = cx.data.key(&args[2]);
    result.resize(length, 0);
    if length == 0 {
        cx.delete_key(&key);
    } else {
        let value = Value::Str(result.into());
        let found = cx.data.find_for_update(&key);
        growth::check_value(cx, &key, found, &value)?;

        // Clients read and edit single bits of the result, so it stays plain.
        let metadata = Metadata {
            raw: true,
            ..Metadata::default()
        };
        let now_ms = cx.now_ms;
        let db = cx.data.db(&key);
        let stored = db.put(&key, found, NewValue::Decoded(value), metadata, now_ms);
        stored.map_err(|_| Error::OutOfMemory)?;

        cx.data.dirty += 1;
        cx.data.notify(EventClass::String, "set", key.bytes);
    }

    cx.reply.integer(length as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::BitOperation;

    #[test]
    fn shorter_sources_are_extended_with_zeros() {
        type Case = (BitOperation, &'static [u8], &'static [u8], &'static [u8]);
        let cases: [Case; 7] = [
            (
                BitOperation::And,
                b"\xFF\x0F\x01",
                b"\xAA\xFF",
                b"\xAA\x0F\x00",
            ),
            (BitOperation::And, b"\xFF", b"\xAA\xFF", b"\xAA\x00"),
            (BitOperation::Or, b"\x01", b"\x80\x7F", b"\x81\x7F"),
            (BitOperation::Or, b"\x01\x02", b"\x80", b"\x81\x02"),
            (BitOperation::Xor, b"\xFF\x01", b"\x0F", b"\xF0\x01"),
            (BitOperation::Xor, b"", b"\x0F", b"\x0F"),
            (BitOperation::Not, b"", b"\x0F\x00", b"\xF0\xFF"),
        ];
        for (operation, first, second, expected) in cases {
            let mut result = first.to_vec();
            operation.combine(&mut result, second);
            result.resize(first.len().max(second.len()), 0);
            assert_eq!(result, expected, "{operation:?} {first:x?} {second:x?}");
        }
    }
}
