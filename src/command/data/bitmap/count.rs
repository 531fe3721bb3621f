//! BITCOUNT and BITPOS: commands on ranges of bits, which are given in bytes or in bits.
//!
//! All arguments are checked before the key is looked up, as in Redis since 7.2. The commands do
//! not allocate.

use multiversion::multiversion;

use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::READONLY;
use crate::core::spec::key_spec::{ACCESS, RO};
use crate::core::spec::{CommandGroup, Handler, Spec, SpecBuilder};
use crate::data::access::KEY;
use crate::data::string::{get_string, string_bytes};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    range_row("bitcount", bitcount)
        .arity(-2)
        .since("2.6.0")
        .summary("Counts the set bits in a string, or in a range of it.")
        .args(&[Arg::key("key", 0), RANGE])
        .finish(),
    range_row("bitpos", bitpos)
        .arity(-3)
        .since("2.8.7")
        .summary("Finds the first set or clear bit in a string, or in a range of it.")
        .args(&[Arg::key("key", 0), Arg::integer("bit"), RANGE])
        .finish(),
];

const RANGE: Arg = Arg::block(
    "range",
    &[
        Arg::integer("start"),
        Arg::block("end-unit-block", &[Arg::integer("end"), UNIT]).optional(),
    ],
)
.optional();
const UNIT: Arg = Arg::one_of(
    "unit",
    &[Arg::flag("byte", "BYTE"), Arg::flag("bit", "BIT")],
)
.optional()
.since("7.0.0");

/// Starts the row of a command that reads a range of bits.
const fn range_row(name: &'static str, handler: Handler) -> SpecBuilder {
    Spec::new(name, handler)
        .flags(READONLY)
        .keys(const { &[KEY.flags(RO | ACCESS)] })
        .group(CommandGroup::Bitmap)
        .complexity("O(N) where N is the number of bytes read.")
        .history(&[("7.0.0", "Added the `BYTE` and `BIT` options.")])
        .reply(Schema::Integer)
}

/// The unit of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RangeUnit {
    Byte,
    Bit,
}

impl RangeUnit {
    fn parse(word: Option<&[u8]>) -> Result<Self, Error> {
        match word {
            None => Ok(Self::Byte),
            Some(word) if word.eq_ignore_ascii_case(b"byte") => Ok(Self::Byte),
            Some(word) if word.eq_ignore_ascii_case(b"bit") => Ok(Self::Bit),
            Some(_) => Err(Error::Syntax),
        }
    }
}

/// A range as given in a request: both ends are included, and negative numbers count from the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BitRange {
    start: i64,
    end: i64,
    unit: RangeUnit,
}

impl BitRange {
    const WHOLE: Self = Self {
        start: 0,
        end: -1,
        unit: RangeUnit::Byte,
    };

    /// Returns the first bit of the range and the bit after its last one, in a string of `length`
    /// bytes. `None` if the range is empty.
    fn resolve(self, length: usize) -> Option<(u64, u64)> {
        let units = match self.unit {
            RangeUnit::Byte => length as i64,
            RangeUnit::Bit => (length as i64).saturating_mul(8),
        };
        let absolute = |at: i64| {
            if at < 0 {
                units.saturating_add(at).max(0)
            } else {
                at
            }
        };
        let start = absolute(self.start);
        let end = absolute(self.end).min(units - 1);
        if start > end {
            return None;
        }
        let bits = if self.unit == RangeUnit::Byte { 8 } else { 1 };
        Some((start as u64 * bits, (end as u64 + 1) * bits))
    }
}

fn bitcount(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let range = match args.len() {
        2 => BitRange::WHOLE,
        3 => BitRange {
            start: parse_i64(&args[2]).ok_or(Error::NotAnInteger)?,
            ..BitRange::WHOLE
        },
        4 | 5 => BitRange {
            start: parse_i64(&args[2]).ok_or(Error::NotAnInteger)?,
            end: parse_i64(&args[3]).ok_or(Error::NotAnInteger)?,
            unit: RangeUnit::parse(args.get(4))?,
        },
        _ => return Err(Error::Syntax),
    };
    let key = cx.data.key(&args[1]);
    let found = get_string(cx, &key)?;
    let bytes = &*string_bytes(cx.data.db(&key), found);
    // Two negative ends in the wrong order would otherwise both resolve to the first byte.
    let empty = range.start < 0 && range.end < 0 && range.start > range.end;
    let within = if empty {
        None
    } else {
        range.resolve(bytes.len())
    };
    let count = within.map_or(0, |(from, to)| count_bits(bytes, from, to));
    cx.reply.integer(count as i64);
    Ok(())
}

fn bitpos(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let bit = match parse_i64(&args[2]).ok_or(Error::NotAnInteger)? {
        0 => false,
        1 => true,
        _ => return Err(Error::Fixed("ERR The bit argument must be 1 or 0.")),
    };
    let mut range = BitRange::WHOLE;
    if let Some(start) = args.get(3) {
        range.start = parse_i64(start).ok_or(Error::NotAnInteger)?;
    }
    if args.len() > 6 {
        return Err(Error::Syntax);
    }
    range.unit = RangeUnit::parse(args.get(5))?;
    let end_given = args.len() > 4;
    if let Some(end) = args.get(4) {
        range.end = parse_i64(end).ok_or(Error::NotAnInteger)?;
    }
    let key = cx.data.key(&args[1]);
    let position = match get_string(cx, &key)? {
        // A missing value is an endless sequence of zeros.
        None if bit => -1,
        None => 0,
        Some(found) => {
            let bytes = &*string_bytes(cx.data.db(&key), Some(found));
            match range.resolve(bytes.len()) {
                None => -1,
                Some((from, to)) => match find_bit(bytes, from, to, bit) {
                    Some(at) => at as i64,
                    // Zeros also follow a value, unless the range ends before them.
                    None if !bit && !end_given => to as i64,
                    None => -1,
                },
            }
        }
    };
    cx.reply.integer(position);
    Ok(())
}

/// Counts the set bits in `from..to`, which must end within `bytes`.
fn count_bits(bytes: &[u8], from: u64, to: u64) -> u64 {
    let first = (from / 8) as usize;
    let last = (to / 8) as usize;
    let head = u64::from((bytes[first] & !(0xFFu8 >> (from % 8))).count_ones());
    let tail = if to.is_multiple_of(8) {
        0
    } else {
        (bytes[last] & !(0xFFu8 >> (to % 8))).count_ones()
    };
    count_ones(&bytes[first..last]) + u64::from(tail) - head
}

#[multiversion(targets("x86_64+avx512vpopcntdq", "x86_64+avx2+popcnt", "x86_64+popcnt"))]
fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let mut count = 0;
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    for byte in rest {
        count += u64::from(byte.count_ones());
    }
    count
}

/// Finds the first bit with this value in `from..to`, which must end within `bytes`.
fn find_bit(bytes: &[u8], from: u64, to: u64, bit: bool) -> Option<u64> {
    // Inverts the bytes if necessary, so that the search is always for a set bit.
    let flip: u8 = if bit { 0 } else { 0xFF };
    let first = (from / 8) as usize;
    let end = to.div_ceil(8) as usize;
    let head = (bytes[first] ^ flip) & (0xFFu8 >> (from % 8));
    let at = if head != 0 {
        first as u64 * 8 + u64::from(head.leading_zeros())
    } else {
        let rest = &bytes[first + 1..end];
        let skipped = leading_run(rest, flip);
        let byte = rest.get(skipped)? ^ flip;
        (first + 1 + skipped) as u64 * 8 + u64::from(byte.leading_zeros())
    };
    (at < to).then_some(at)
}

/// Counts the equal bytes at the beginning.
fn leading_run(bytes: &[u8], byte: u8) -> usize {
    const WIDTH: usize = 32;
    let wide = [byte; WIDTH];
    let (chunks, _) = bytes.as_chunks();
    let skipped = chunks.iter().take_while(|chunk| **chunk == wide).count() * WIDTH;
    skipped
        + bytes[skipped..]
            .iter()
            .take_while(|other| **other == byte)
            .count()
}

#[cfg(test)]
mod tests {
    use super::{BitRange, RangeUnit, count_bits, find_bit};
    use larder_base::rng::Rng;

    fn bit(bytes: &[u8], at: u64) -> bool {
        bytes[(at / 8) as usize] & (0x80u8 >> (at % 8)) != 0
    }

    #[test]
    fn ranges_of_bits_are_counted_and_searched() {
        let mut rng = Rng::seeded(7);
        for round in 0..2000 {
            let length = 1 + rng.below(80);
            // Mostly one value, so that a search goes far.
            let fill = if round % 2 == 0 { 0 } else { 0xFF };
            let mut bytes = vec![fill; length as usize];
            for _ in 0..rng.below(3) {
                bytes[rng.below(length) as usize] = rng.next_u64() as u8;
            }
            let from = rng.below(length * 8);
            let to = from + 1 + rng.below(length * 8 - from);
            let expected = (from..to).filter(|at| bit(&bytes, *at)).count() as u64;
            assert_eq!(
                count_bits(&bytes, from, to),
                expected,
                "{bytes:x?} {from}..{to}"
            );
            for wanted in [false, true] {
                let expected = (from..to).find(|at| bit(&bytes, *at) == wanted);
                assert_eq!(
                    find_bit(&bytes, from, to, wanted),
                    expected,
                    "{bytes:x?} {from}..{to}"
                );
            }
        }
    }

    #[test]
    fn ranges_are_cut_to_the_string() {
        let range = |start, end, unit| BitRange { start, end, unit };
        let cases = [
            (BitRange::WHOLE, Some((0, 24))),
            (range(1, 1, RangeUnit::Byte), Some((8, 16))),
            (range(-2, -1, RangeUnit::Byte), Some((8, 24))),
            (range(-9, 9, RangeUnit::Byte), Some((0, 24))),
            (range(3, 9, RangeUnit::Byte), None),
            (range(2, 1, RangeUnit::Byte), None),
            (range(5, 7, RangeUnit::Bit), Some((5, 8))),
            (range(-1, -1, RangeUnit::Bit), Some((23, 24))),
            (range(0, i64::MAX, RangeUnit::Bit), Some((0, 24))),
            (range(i64::MIN, i64::MIN, RangeUnit::Bit), Some((0, 1))),
            (range(i64::MAX, i64::MIN, RangeUnit::Byte), None),
        ];
        for (range, expected) in cases {
            assert_eq!(range.resolve(3), expected, "{range:?}");
            assert_eq!(range.resolve(0), None);
        }
    }
}
