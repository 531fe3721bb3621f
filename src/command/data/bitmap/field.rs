//! BITFIELD and BITFIELD_RO: integers of 1 to 64 bits at any offset of a string.
//!
//! All operations are parsed before the first one runs. The value grows once, as far as the
//! furthest write reaches. Each operation then changes at most nine bytes.

use smallvec::SmallVec;

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{DENYOOM, FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, KeyFlags, RO, RW, UPDATE, VARIABLE_FLAGS};
use crate::core::spec::{CommandGroup, Spec};
use crate::data::access::KEY;
use crate::data::bitmap::{bit_offset, find_for_growth, write_at};
use crate::data::parse::{parse_choice, parse_integer};
use crate::data::string::{find_string, get_string, string_bytes, string_length};
use larder_base::num::parse_i64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::db::Found;
use larder_store::key::Key;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("bitfield", bitfield)
        .arity(-2)
        .flags(WRITE | DENYOOM)
        .expansion(longest_gap_bytes)
        .keys(&[KEY
            .flags(RW | ACCESS | UPDATE | VARIABLE_FLAGS)
            .notes("If all operations are GET, the key is only read.")])
        .key_finder(bitfield_keys)
        .group(CommandGroup::Bitmap)
        .since("3.2.0")
        .complexity("O(1) for each operation.")
        .summary("Reads, sets and increments integers of any width at any offset of a string.")
        .args(&[
            Arg::key("key", 0),
            Arg::one_of(
                "operation",
                &[
                    Arg::block("get-block", GET_ARGS).token("GET"),
                    Arg::block(
                        "write",
                        &[
                            Arg::one_of(
                                "overflow-block",
                                &[
                                    Arg::flag("wrap", "WRAP"),
                                    Arg::flag("sat", "SAT"),
                                    Arg::flag("fail", "FAIL"),
                                ],
                            )
                            .token("OVERFLOW")
                            .optional(),
                            Arg::one_of(
                                "write-operation",
                                &[
                                    Arg::block("set-block", SET_ARGS).token("SET"),
                                    Arg::block("incrby-block", INCRBY_ARGS).token("INCRBY"),
                                ],
                            ),
                        ],
                    ),
                ],
            )
            .multiple()
            .optional(),
        ])
        .reply(Schema::Array(&Schema::OneOf(&[
            Schema::Integer,
            Schema::Null,
        ])))
        .finish(),
    Spec::new("bitfield_ro", bitfield_ro)
        .arity(-2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .group(CommandGroup::Bitmap)
        .since("6.0.0")
        .complexity("O(1) for each operation.")
        .summary("Reads integers of any width at any offset of a string.")
        .args(&[
            Arg::key("key", 0),
            Arg::block("get-block", GET_ARGS)
                .token("GET")
                .multiple_token()
                .optional(),
        ])
        .reply(Schema::Array(&Schema::Integer))
        .finish(),
];

const GET_ARGS: &[Arg] = &[Arg::string("encoding"), Arg::integer("offset")];
const SET_ARGS: &[Arg] = &[
    Arg::string("encoding"),
    Arg::integer("offset"),
    Arg::integer("value"),
];
const INCRBY_ARGS: &[Arg] = &[
    Arg::string("encoding"),
    Arg::integer("offset"),
    Arg::integer("increment"),
];

/// Operations of a request that need no allocation.
const OPERATIONS_INLINE: usize = 4;
/// Maximum number of bytes that a field of 64 bits touches.
const WINDOW_BYTES: usize = 9;

/// Visits BITFIELD's key, which is only read if no operation writes.
fn bitfield_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    let mut words = args.from_index(2).iter();
    let mut writes = false;
    while let Some(word) = words.next() {
        let skipped = if word.eq_ignore_ascii_case(b"get") && words.len() >= 2 {
            2
        } else if word.eq_ignore_ascii_case(b"overflow") && words.len() >= 1 {
            1
        } else {
            writes = true;
            break;
        };
        words.nth(skipped - 1);
    }
    visit(
        1,
        if writes {
            RW | ACCESS | UPDATE
        } else {
            RO | ACCESS
        },
    );
    true
}

/// The handling of an integer that does not fit its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OverflowPolicy {
    /// Only its lowest bits are written.
    Wrap,
    /// The nearest integer that fits is written.
    Saturate,
    /// The field stays unchanged, and the reply is null.
    Fail,
}

impl OverflowPolicy {
    fn parse(word: &[u8]) -> Result<Self, Error> {
        let names = [
            ("wrap", Self::Wrap),
            ("sat", Self::Saturate),
            ("fail", Self::Fail),
        ];
        parse_choice(word, &names).ok_or(Error::Fixed("ERR Invalid OVERFLOW type specified"))
    }
}

/// The type of a field, such as `i16` or `u8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IntegerType {
    signed: bool,
    /// 1 to 64, or 1 to 63 if unsigned.
    bits: u32,
}

impl IntegerType {
    fn parse(text: &[u8]) -> Result<Self, Error> {
        let parsed = match text {
            [b'i', bits @ ..] => Some((true, bits, 64)),
            [b'u', bits @ ..] => Some((false, bits, 63)),
            _ => None,
        };
        parsed
            .and_then(|(signed, bits, most)| {
                let bits = parse_i64(bits).filter(|bits| (1..=most).contains(bits))?;
                Some(Self { signed, bits: bits as u32 })
            })
            .ok_or(Error::Fixed(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            ))
    }

    /// Returns the integer that these bits represent.
    fn decode(self, raw: u64) -> i128 {
        let unused = 64 - self.bits;
        if self.signed {
            i128::from((raw << unused) as i64 >> unused)
        } else {
            i128::from(raw)
        }
    }

    /// Returns the smallest and the largest integer that fit.
    fn limits(self) -> (i128, i128) {
        if self.signed {
            let half = 1i128 << (self.bits - 1);
            (-half, half - 1)
        } else {
            (0, (1i128 << self.bits) - 1)
        }
    }

    /// Returns the integer to write for `wanted`, or `None` if it does not fit and the policy is to
    /// fail.
    fn apply_overflow(self, wanted: i128, overflow: OverflowPolicy) -> Option<i128> {
        let (least, most) = self.limits();
        if (least..=most).contains(&wanted) {
            return Some(wanted);
        }
        match overflow {
            OverflowPolicy::Wrap => Some(self.decode(wanted as u64 & mask(self.bits))),
            OverflowPolicy::Saturate => Some(wanted.clamp(least, most)),
            OverflowPolicy::Fail => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldAction {
    Get,
    Set(i64),
    Increment(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FieldOperation {
    action: FieldAction,
    encoding: IntegerType,
    /// Position of the first bit.
    offset: u64,
    overflow: OverflowPolicy,
}

impl FieldOperation {
    /// Returns the number of bytes from the beginning of the value to the end of the field.
    fn end(&self) -> usize {
        ((self.offset + u64::from(self.encoding.bits)).div_ceil(8)) as usize
    }

    /// Returns the reply and the new bits, given the field's current bits. Both are `None` if the
    /// integer does not fit.
    fn apply(&self, raw: u64) -> (Option<i64>, Option<u64>) {
        let present = self.encoding.decode(raw);
        let (wanted, replies_new) = match self.action {
            FieldAction::Get => return (Some(present as i64), None),
            // As in Redis, an unsigned field reinterprets the bits of a negative number.
            FieldAction::Set(value) if !self.encoding.signed => (i128::from(value as u64), false),
            // Redis computes the distance to the maximum in 64 bits, which overflows: the lowest
            // numbers become the maximum.
            FieldAction::Set(value)
                if self.overflow == OverflowPolicy::Saturate
                    && self.encoding.bits < 64
                    && i128::from(value) < self.encoding.limits().1 - i128::from(i64::MAX) =>
            {
                (self.encoding.limits().1, false)
            }
            FieldAction::Set(value) => (i128::from(value), false),
            FieldAction::Increment(by) => (present + i128::from(by), true),
        };
        let Some(new) = self.encoding.apply_overflow(wanted, self.overflow) else {
            return (None, None);
        };
        let replied = if replies_new { new } else { present };
        (
            Some(replied as i64),
            Some(new as u64 & mask(self.encoding.bits)),
        )
    }
}

type FieldOperations = SmallVec<FieldOperation, OPERATIONS_INLINE>;

fn parse_operations(cx: &mut Cx<'_>, words: Args<'_>) -> Result<FieldOperations, Error> {
    let mut operations = FieldOperations::new();
    let mut overflow = OverflowPolicy::Wrap;
    let mut words = Options::new(words);
    while let Some(name) = words.next_name() {
        let values = match name.as_bytes() {
            b"overflow" => {
                overflow = OverflowPolicy::parse(words.value()?)?;
                continue;
            }
            b"get" => words.values(2)?,
            b"set" | b"incrby" => words.values(3)?,
            _ => return Err(Error::Syntax),
        };
        let encoding = IntegerType::parse(&values[0])?;
        let offset = bit_offset(cx, &values[1], Some(encoding.bits))?;
        let action = match name.as_bytes() {
            b"get" => FieldAction::Get,
            b"set" => FieldAction::Set(parse_integer(&values[2])?),
            _ => FieldAction::Increment(parse_integer(&values[2])?),
        };
        operations.push(FieldOperation {
            action,
            encoding,
            offset,
            overflow,
        });
    }
    Ok(operations)
}

/// The bytes up to the highest offset that a request writes. An offset with `#` counts fields of at
/// most eight bytes.
fn longest_gap_bytes(args: Args<'_>) -> usize {
    let mut longest = 0;
    for (word, offset) in args.iter().zip(args.iter().skip(2)) {
        if word.eq_ignore_ascii_case(b"set") || word.eq_ignore_ascii_case(b"incrby") {
            let bytes = match offset.strip_prefix(b"#") {
                Some(fields) => parse_i64(fields).map(|fields| fields.saturating_mul(8)),
                None => parse_i64(offset).map(|bits| bits / 8),
            };
            longest = longest.max(bytes.unwrap_or(0));
        }
    }
    longest as usize
}

fn bitfield(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let operations = parse_operations(cx, args.from_index(2))?;
    let key = cx.data.key(&args[1]);
    let writes = operations
        .iter()
        .filter(|operation| operation.action != FieldAction::Get);
    match writes.map(FieldOperation::end).max() {
        None => read_all(cx, &key, &operations),
        Some(length) => {
            let mark = cx.reply.mark();
            run_all(cx, &key, &operations, length).inspect_err(|_| cx.reply.truncate_to(mark))
        }
    }
}

fn bitfield_ro(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let operations = parse_operations(cx, args.from_index(2))?;
    if operations
        .iter()
        .any(|operation| operation.action != FieldAction::Get)
    {
        return Err(Error::Fixed(
            "ERR BITFIELD_RO only supports the GET subcommand",
        ));
    }
    let key = cx.data.key(&args[1]);
    read_all(cx, &key, &operations)
}

fn read_all(cx: &mut Cx<'_>, key: &Key<'_>, operations: &[FieldOperation]) -> Result<(), Error> {
    let found = get_string(cx, key)?;
    let db = cx.data.db(key);
    let bytes = &*string_bytes(db, found);
    cx.reply.array(operations.len());
    for operation in operations {
        let raw = read_bits(bytes, operation.offset, operation.encoding.bits);
        cx.reply.integer(operation.encoding.decode(raw) as i64);
    }
    Ok(())
}

/// Runs operations of which at least one writes. The value grows to at least `length` bytes.
fn run_all(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    operations: &[FieldOperation],
    length: usize,
) -> Result<(), Error> {
    let mut found = find_for_growth(cx, key, length)?;
    let grows = string_length(cx.data.db(key), found) < length;
    if grows {
        write_at(cx, key, found, length - 1, &[0])?;
        found = find_string(cx, key)?;
    }
    let mut changes = 0;
    cx.reply.array(operations.len());
    for operation in operations {
        let bytes = &*string_bytes(cx.data.db(key), found);
        let raw = read_bits(bytes, operation.offset, operation.encoding.bits);
        let (reply, written) = operation.apply(raw);
        match reply {
            Some(integer) => cx.reply.integer(integer),
            None => cx.reply.null(),
        }
        let Some(new) = written else { continue };
        if new != raw {
            write_field(cx, key, found, operation, new)?;
        }
        changes += u64::from(grows || new != raw);
    }
    if let Some(found) = found {
        cx.data.db(key).mark_raw(found);
    }
    if changes > 0 {
        cx.data.notify(EventClass::String, "setbit", key.bytes);
    }
    cx.data.dirty += changes;
    Ok(())
}

/// Writes the bits of a field that lies within the value.
fn write_field(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    found: Option<Found>,
    operation: &FieldOperation,
    new: u64,
) -> Result<(), Error> {
    let first = (operation.offset / 8) as usize;
    let touched = operation.end() - first;
    let mut window = window_at(&string_bytes(cx.data.db(key), found), first);
    write_bits(
        &mut window,
        (operation.offset % 8) as u32,
        operation.encoding.bits,
        new,
    );
    write_at(cx, key, found, first, &window[..touched])
}

/// Returns a mask of the lowest `bits` bits, 1 to 64.
fn mask(bits: u32) -> u64 {
    u64::MAX >> (64 - bits)
}

/// Returns the bits of a field. Bits beyond the end of `bytes` are 0.
fn read_bits(bytes: &[u8], offset: u64, bits: u32) -> u64 {
    let window = window_at(bytes, (offset / 8) as usize);
    let shift = 72 - (offset % 8) as u32 - bits;
    (read_window(&window) >> shift) as u64 & mask(bits)
}

/// Returns the bytes from `first` on. Bytes beyond the end are 0.
#[inline]
fn window_at(bytes: &[u8], first: usize) -> [u8; WINDOW_BYTES] {
    let rest = bytes.get(first..).unwrap_or_default();
    rest.first_chunk().copied().unwrap_or_else(|| {
        let mut window = [0; WINDOW_BYTES];
        for (to, from) in window.iter_mut().zip(rest) {
            *to = *from;
        }
        window
    })
}

/// Replaces the bits of a field within the surrounding bytes.
fn write_bits(window: &mut [u8; WINDOW_BYTES], offset: u32, bits: u32, new: u64) {
    let shift = 72 - offset - bits;
    let others = read_window(window) & !(u128::from(mask(bits)) << shift);
    let all = others | u128::from(new) << shift;
    window.copy_from_slice(&all.to_be_bytes()[16 - WINDOW_BYTES..]);
}

#[inline]
fn read_window(window: &[u8; WINDOW_BYTES]) -> u128 {
    let mut wide = [0; 16];
    wide[16 - WINDOW_BYTES..].copy_from_slice(window);
    u128::from_be_bytes(wide)
}

#[cfg(test)]
mod tests {
    use super::{
        FieldAction, FieldOperation, IntegerType, OverflowPolicy, WINDOW_BYTES, mask, read_bits,
        write_bits,
    };
    use larder_base::rng::Rng;

    #[test]
    fn writes_change_only_the_bits_of_their_field() {
        let mut rng = Rng::seeded(3);
        for _ in 0..5000 {
            let mut window = [0; WINDOW_BYTES];
            for byte in &mut window {
                *byte = rng.next_u64() as u8;
            }
            let before = window;
            let offset = rng.below(8) as u32;
            let bits = 1 + rng.below(64) as u32;
            let new = rng.next_u64() & mask(bits);
            write_bits(&mut window, offset, bits, new);
            assert_eq!(read_bits(&window, u64::from(offset), bits), new);
            for at in (0..u64::from(offset)).chain(u64::from(offset + bits)..72) {
                assert_eq!(
                    read_bits(&window, at, 1),
                    read_bits(&before, at, 1),
                    "bit {at}"
                );
            }
        }
        assert_eq!(read_bits(b"\xFF", 4, 8), 0xF0);
        assert_eq!(read_bits(b"", 1 << 40, 64), 0);
    }

    #[test]
    fn integers_that_do_not_fit_follow_the_overflow_policy() {
        let apply = |encoding: &str, raw: u64, action: FieldAction, overflow: OverflowPolicy| {
            let encoding = IntegerType::parse(encoding.as_bytes()).expect("an encoding");
            let (reply, written) = FieldOperation {
                action,
                encoding,
                offset: 0,
                overflow,
            }
            .apply(raw);
            (reply, written)
        };
        use FieldAction::{Increment, Set};
        use OverflowPolicy::{Fail, Saturate, Wrap};
        let max = i64::MAX;
        let cases = [
            ("u8", 100, Increment(257), Wrap, (Some(101), Some(101))),
            ("u8", 100, Increment(257), Saturate, (Some(255), Some(255))),
            ("u8", 100, Increment(-257), Saturate, (Some(0), Some(0))),
            ("u8", 100, Increment(156), Fail, (None, None)),
            ("u8", 100, Set(-1), Saturate, (Some(100), Some(255))),
            ("u63", 0, Set(i64::MIN), Wrap, (Some(0), Some(0))),
            ("i8", 0x7F, Increment(1), Wrap, (Some(-128), Some(0x80))),
            (
                "i8",
                0x80,
                Increment(-1),
                Saturate,
                (Some(-128), Some(0x80)),
            ),
            ("i8", 0, Set(255), Wrap, (Some(0), Some(0xFF))),
            (
                "i64",
                max as u64,
                Increment(1),
                Wrap,
                (Some(i64::MIN), Some(1 << 63)),
            ),
            (
                "i64",
                max as u64,
                Increment(max),
                Saturate,
                (Some(max), Some(max as u64)),
            ),
            (
                "i64",
                1 << 63,
                Increment(i64::MIN),
                Wrap,
                (Some(0), Some(0)),
            ),
            ("i8", 0, Set(i64::MIN), Saturate, (Some(0), Some(0x7F))),
            (
                "i8",
                0,
                Set(i64::MIN + 200),
                Saturate,
                (Some(0), Some(0x80)),
            ),
            ("i64", 0, Set(i64::MIN), Saturate, (Some(0), Some(1 << 63))),
            ("i1", 1, Increment(-1), Wrap, (Some(0), Some(0))),
        ];
        for (encoding, raw, action, overflow, expected) in cases {
            assert_eq!(
                apply(encoding, raw, action, overflow),
                expected,
                "{encoding} {action:?} {overflow:?}"
            );
        }
        for bad in ["", "i", "u", "i0", "i65", "u64", "I8", "8", "i+8", "i08"] {
            assert!(IntegerType::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
