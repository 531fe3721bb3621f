//! Listpacks: many short strings and integers in one byte string, in Redis's format byte for byte.
//!
//! [`Pack`] reads borrowed bytes; [`PackBuf`] owns and edits them. A pack is a header, the
//! elements, and a final 0xFF. The header holds the total bytes (u32) and the number of elements
//! (u16), both little-endian. An element is its encoding, its content, and the length of both in a
//! form that can be read backwards.
//!
//! Iteration never allocates. No input can cause a panic: iteration over invalid bytes ends early.
//!
//! A pack must stay within [`PACK_BYTES_MAX`]; callers check [`PackBuf::has_room`] where it could
//! grow beyond.

mod buffer;

pub use buffer::{Appender, PackBuf};

use crate::cpu;
use crate::value::compressed::CompressedElement;
use larder_base::num::{IntegerText, parse_f64, parse_i64};

/// Length of the header before the first element.
pub const HEADER_BYTES: usize = 6;
/// Largest pack in bytes, as in Redis.
pub(crate) const PACK_BYTES_MAX: usize = 1 << 30;
/// Count in the header of a pack with 65535 elements or more: the elements must be counted.
const COUNT_UNKNOWN: u16 = u16::MAX;
/// Byte behind the last element.
const END: u8 = 0xFF;
/// Bytes of the integers with the encodings from 0xF1 on.
const INTEGER_WIDTHS: [usize; 4] = [2, 3, 4, 8];
/// Most bytes that are prefetched for a search.
const PREFETCHED_BYTES_MAX: usize = 4096;
/// Longest backward length of an element.
const BACK_BYTES_MAX: usize = 5;

/// An element of a collection.
#[derive(Clone, Copy, Debug)]
pub enum Element<'a> {
    Bytes(&'a [u8]),
    /// A string that is the canonical decimal text of this number.
    Int(i64),
    /// Only a list or the table of a hash has this form. A listpack itself never returns it.
    Compressed(CompressedElement<'a>),
}

impl<'a> Element<'a> {
    /// Whether the element's text equals `text`.
    #[inline]
    pub(crate) fn eq_bytes(self, text: &[u8]) -> bool {
        match self {
            Self::Bytes(bytes) => bytes == text,
            Self::Int(value) => parse_i64(text) == Some(value),
            Self::Compressed(compressed) => compressed.equals(text),
        }
    }

    /// Calls `then` with the text. A number is formatted on the stack, and a compressed element
    /// is expanded into a buffer of the thread.
    #[inline]
    pub fn with_bytes<R>(self, then: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Self::Bytes(bytes) => then(bytes),
            Self::Int(value) => then(IntegerText::new().format(value)),
            Self::Compressed(compressed) => compressed.with_plain(then),
        }
    }

    /// Length of the text in bytes.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::Int(value) => integer_text_len(value),
            Self::Compressed(compressed) => compressed.plain_bytes(),
        }
    }

    /// Whether the text is empty.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Copies the text; integers are formatted.
    pub fn to_vec(self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }

    /// The integer, if the text is one in canonical form.
    #[inline]
    pub(crate) fn as_int(self) -> Option<i64> {
        match self {
            Self::Bytes(bytes) => parse_i64(bytes),
            Self::Int(value) => Some(value),
            Self::Compressed(compressed) => compressed.with_plain(parse_i64),
        }
    }

    /// The number, if the text is one by the rules of [`parse_f64`].
    #[inline]
    pub(crate) fn as_f64(self) -> Option<f64> {
        match self {
            Self::Bytes(bytes) => parse_f64(bytes),
            Self::Int(value) => Some(value as f64),
            Self::Compressed(compressed) => compressed.with_plain(parse_f64),
        }
    }
}

fn integer_text_len(value: i64) -> usize {
    let digits = value
        .unsigned_abs()
        .checked_ilog10()
        .map_or(1, |log| log as usize + 1);
    digits + usize::from(value < 0)
}

/// A search text, parsed as a number only once for many comparisons.
#[derive(Clone, Copy, Debug)]
pub struct Needle<'a> {
    text: &'a [u8],
    number: Option<i64>,
}

impl<'a> Needle<'a> {
    /// Prepares `text` for comparisons.
    #[inline]
    pub fn of(text: &'a [u8]) -> Self {
        let number = parse_i64(text);
        Self { text, number }
    }

    /// Whether the element's text equals the search text.
    #[inline]
    pub fn matches(&self, element: Element<'_>) -> bool {
        match element {
            // Many members have the same length and the same beginning, but few the same end. One
            // branch for both tests is rarely mispredicted.
            Element::Bytes(bytes) => {
                (bytes.len() == self.text.len()) & (bytes.last() == self.text.last())
                    && bytes == self.text
            }
            Element::Int(value) => self.number == Some(value),
            Element::Compressed(compressed) => compressed.equals(self.text),
        }
    }
}

/// Byte offset of an element. Valid until the pack changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackOffset(u32);

impl PackOffset {
    #[inline]
    fn of(offset: usize) -> Self {
        Self(offset as u32)
    }

    #[inline]
    fn offset(self) -> usize {
        self.0 as usize
    }
}

/// A borrowed listpack: Redis's packed sequence of strings and integers.
#[derive(Clone, Copy, Debug)]
pub struct Pack<'a>(&'a [u8]);

impl<'a> Pack<'a> {
    /// Wraps `bytes` without validation. Iteration over invalid bytes ends early.
    #[inline]
    pub(crate) fn from_trusted(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Validates the structure of an untrusted pack completely.
    pub(crate) fn from_untrusted(bytes: &'a [u8]) -> Option<Self> {
        let total = u32::from_le_bytes(bytes.get(..4)?.try_into().ok()?);
        let count = u16::from_le_bytes(bytes.get(4..HEADER_BYTES)?.try_into().ok()?);
        if total as usize != bytes.len()
            || bytes.len() > PACK_BYTES_MAX
            || bytes.len() <= HEADER_BYTES
        {
            return None;
        }
        let mut at = HEADER_BYTES;
        let mut found = 0usize;
        while at < bytes.len() - 1 {
            let (_, front) = read(bytes.get(at..bytes.len() - 1)?)?;
            let (back, back_len) = encode_back_len(front);
            if bytes.get(at + front..at + front + back_len)? != &back[..back_len] {
                return None;
            }
            at += front + back_len;
            found += 1;
        }
        let counted = count == COUNT_UNKNOWN || usize::from(count) == found;
        (at == bytes.len() - 1 && bytes[at] == END && counted).then_some(Self(bytes))
    }

    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Number of elements. Linear from 65535 elements on, where the header cannot hold the count.
    #[inline]
    pub fn len(self) -> usize {
        match self.count() {
            COUNT_UNKNOWN => self.iter().count(),
            count => usize::from(count),
        }
    }

    #[inline]
    fn count(self) -> u16 {
        match self.0 {
            [_, _, _, _, low, high, ..] => u16::from_le_bytes([*low, *high]),
            _ => 0,
        }
    }

    /// Whether there are no elements.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.len() <= HEADER_BYTES + 1
    }

    /// Offset of the final 0xFF.
    #[inline]
    fn end(self) -> usize {
        self.0.len().saturating_sub(1).max(HEADER_BYTES)
    }

    /// The encoded elements from this offset on.
    #[inline]
    fn encoded_from(self, offset: usize) -> &'a [u8] {
        self.0.get(offset..self.end()).unwrap_or_default()
    }

    /// Passes up to `count` elements from `at` on. Returns the offset behind them, and their
    /// number.
    #[inline]
    fn skip(self, at: PackOffset, count: usize) -> (usize, usize) {
        let mut to = at.offset();
        let mut skipped = 0;
        while skipped < count
            && let Some(len) = element_len(self.encoded_from(to))
        {
            to += len;
            skipped += 1;
        }
        (to.min(self.end()), skipped)
    }

    /// Offset of the first element.
    #[inline]
    pub fn first(self) -> Option<PackOffset> {
        (!self.is_empty()).then_some(PackOffset::of(HEADER_BYTES))
    }

    /// Offset of the last element.
    #[inline]
    pub fn last(self) -> Option<PackOffset> {
        self.before(self.end())
    }

    /// Offset of the next element.
    #[inline]
    pub fn next(self, at: PackOffset) -> Option<PackOffset> {
        let next = at.offset() + element_len(self.0.get(at.offset()..)?)?;
        (next < self.end()).then_some(PackOffset::of(next))
    }

    /// Offset of the previous element.
    #[inline]
    pub(crate) fn prev(self, at: PackOffset) -> Option<PackOffset> {
        self.before(at.offset())
    }

    #[inline]
    fn before(self, offset: usize) -> Option<PackOffset> {
        if offset <= HEADER_BYTES {
            return None;
        }
        let (front, back_len) = read_back(self.0.get(HEADER_BYTES..offset)?)?;
        let start = offset.checked_sub(front + back_len)?;
        (start >= HEADER_BYTES).then_some(PackOffset::of(start))
    }

    /// The element at `at`; an empty string if the offset is invalid.
    #[inline]
    pub fn get(self, at: PackOffset) -> Element<'a> {
        self.0
            .get(at.offset()..)
            .and_then(read)
            .map_or(Element::Bytes(b""), |(element, _)| element)
    }

    /// Offset of the element at `index`; negative indexes count from the end, -1 being the last.
    pub fn seek(self, index: i64) -> Option<PackOffset> {
        let known = (self.count() != COUNT_UNKNOWN).then(|| i64::from(self.count()));
        let index = match known {
            Some(count) if index >= count || index < -count => return None,
            // Walks from the nearer end.
            Some(count) if index >= 0 && index > count / 2 => index - count,
            Some(count) if index < 0 && -index > count / 2 => index + count,
            _ => index,
        };
        if index >= 0 {
            (0..index).try_fold(self.first()?, |at, _| self.next(at))
        } else {
            (index + 1..0).try_fold(self.last()?, |at, _| self.prev(at))
        }
    }

    /// All elements, from either end.
    #[inline]
    pub fn iter(self) -> PackIter<'a> {
        PackIter {
            bytes: self.0,
            front: HEADER_BYTES,
            back: self.end(),
        }
    }

    /// The elements from `at` on, from either end.
    #[inline]
    pub fn iter_from(self, at: PackOffset) -> PackIter<'a> {
        PackIter {
            bytes: self.0,
            front: at.offset(),
            back: self.end(),
        }
    }

    /// Calls `visit` for up to `count` elements, starting at `at`. Returns how many there were.
    #[inline]
    pub fn visit(self, at: PackOffset, count: usize, mut visit: impl FnMut(Element<'a>)) -> usize {
        let mut rest = self.encoded_from(at.offset());
        for visited in 0..count {
            let Some((element, front)) = read(rest) else {
                return visited;
            };
            rest = rest.get(front + back_len(front)..).unwrap_or_default();
            visit(element);
        }
        count
    }

    /// Finds the first element whose text equals `wanted`. Skips `skip` elements after each
    /// comparison, for example to compare only the fields of a hash.
    #[inline]
    pub fn find(self, wanted: &[u8], skip: usize) -> Option<PackOffset> {
        self.position(wanted, skip).map(|(_, at)| at)
    }

    /// As [`Self::find`], and also returns the number of failed comparisons.
    pub(crate) fn position(self, wanted: &[u8], skip: usize) -> Option<(usize, PackOffset)> {
        self.prefetch();
        let wanted = Needle::of(wanted);
        let elements = self.0.get(..self.end())?;

        let mut number = 0;
        let mut at = HEADER_BYTES;
        loop {
            let (element, front) = read(elements.get(at..)?)?;
            if wanted.matches(element) {
                return Some((number, PackOffset::of(at)));
            }

            number += 1;
            at += front + back_len(front);
            for _ in 0..skip {
                at += element_len(elements.get(at..)?)?;
            }
        }
    }

    /// The number of pairs of elements from `from` on for which `is_before` holds, and the offset
    /// of the next pair. It must hold for no later pair, and gets to see only a few.
    pub(crate) fn partition_pairs(
        self,
        from: Option<PackOffset>,
        is_before: impl Fn(Element<'a>, Element<'a>) -> bool,
    ) -> (usize, Option<PackOffset>) {
        let Some(mut at) = from else {
            return (0, None);
        };
        if from == self.first() {
            self.prefetch();
        }

        let mut count = 0;
        for stride in [16, 4, 1] {
            loop {
                let (last, _) = self.skip(at, 2 * (stride - 1));
                let mut pair = self.iter_from(PackOffset::of(last));
                match (pair.next(), pair.next()) {
                    (Some(first), Some(second)) if is_before(first, second) => {
                        count += stride;
                        at = PackOffset::of(pair.front);
                    }
                    _ => break,
                }
            }
        }
        (count, (at.offset() < self.end()).then_some(at))
    }

    /// Each element's length leads to the next one, so a walk would wait for each cache line.
    #[inline]
    fn prefetch(self) {
        cpu::prefetch(&self.0[..self.0.len().min(PREFETCHED_BYTES_MAX)]);
    }
}

/// Elements of a listpack in order, from either end.
#[derive(Clone, Debug)]
pub struct PackIter<'a> {
    bytes: &'a [u8],
    front: usize,
    back: usize,
}

impl<'a> Iterator for PackIter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        let (element, front) = read(self.bytes.get(self.front..self.back)?)?;
        self.front += front + back_len(front);
        Some(element)
    }
}

impl DoubleEndedIterator for PackIter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let (front, back_len) = read_back(self.bytes.get(self.front..self.back)?)?;
        let start = self.back.checked_sub(front + back_len)?;
        let (element, _) = read(self.bytes.get(start..self.back)?)?;
        self.back = start;
        Some(element)
    }
}

/// Decodes the element at the start of `bytes`. Returns it and the length of encoding and content.
#[inline]
fn read(bytes: &[u8]) -> Option<(Element<'_>, usize)> {
    let first = *bytes.first()?;
    if first < 0x80 {
        return Some((Element::Int(i64::from(first)), 1));
    }
    if first < 0xC0 {
        let end = 1 + usize::from(first & 0x3F);
        return Some((Element::Bytes(bytes.get(1..end)?), end));
    }
    let second = *bytes.get(1)?;
    if first < 0xE0 {
        // Sign-extends 13 bits: shifts them to the top of 16 and back.
        let raw = u16::from_be_bytes([first & 0x1F, second]) << 3;
        return Some((Element::Int(i64::from(raw as i16 >> 3)), 2));
    }
    if first < 0xF0 {
        let end = 2 + usize::from(u16::from_be_bytes([first & 0x0F, second]));
        return Some((Element::Bytes(bytes.get(2..end)?), end));
    }
    read_wide(bytes, first)
}

/// Decodes encodings from 0xF0 on: long strings and wide integers.
fn read_wide(bytes: &[u8], first: u8) -> Option<(Element<'_>, usize)> {
    let integer = |width: usize| Some((read_integer(bytes.get(1..=width)?), 1 + width));
    match first {
        0xF0 => {
            let end = 5 + u32::from_le_bytes(bytes.get(1..5)?.try_into().ok()?) as usize;
            Some((Element::Bytes(bytes.get(5..end)?), end))
        }
        0xF1 => integer(INTEGER_WIDTHS[0]),
        0xF2 => integer(INTEGER_WIDTHS[1]),
        0xF3 => integer(INTEGER_WIDTHS[2]),
        0xF4 => integer(INTEGER_WIDTHS[3]),
        _ => None,
    }
}

/// Decodes a signed little-endian integer of one to eight bytes.
#[inline]
pub(in crate::value) fn read_integer(bytes: &[u8]) -> Element<'static> {
    let mut wide = [0; 8];
    // Fills the high bytes, so that the arithmetic shift extends the sign.
    wide[8 - bytes.len()..].copy_from_slice(bytes);
    Element::Int(i64::from_le_bytes(wide) >> (64 - 8 * bytes.len()))
}

/// Total length of the element at the start of `bytes`, backward length included.
#[inline]
fn element_len(bytes: &[u8]) -> Option<usize> {
    let first = *bytes.first()?;
    let front = if first < 0x80 {
        1
    } else if first < 0xC0 {
        1 + usize::from(first & 0x3F)
    } else if first < 0xE0 {
        2
    } else if first < 0xF0 {
        2 + usize::from(u16::from_be_bytes([first & 0x0F, *bytes.get(1)?]))
    } else if first == 0xF0 {
        read_wide(bytes, first)?.1
    } else {
        1 + *INTEGER_WIDTHS.get(usize::from(first - 0xF1))?
    };
    Some(front + back_len(front))
}

/// Total length of the element for a string of `len` bytes that is no integer.
pub(in crate::value) fn string_element_bytes(len: usize) -> usize {
    let front = match len {
        0..64 => 1 + len,
        64..4096 => 2 + len,
        _ => 5 + len,
    };
    front + back_len(front)
}

/// Length of the backward length of an element with `front` bytes. The limits are Redis's; two of
/// them are one less than the encoding allows.
#[inline]
fn back_len(front: usize) -> usize {
    match front {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    }
}

/// Encodes the backward length: seven bits per byte, highest first. All bytes but the first have
/// the top bit set.
#[inline]
fn encode_back_len(front: usize) -> ([u8; BACK_BYTES_MAX], usize) {
    let len = back_len(front);
    let mut back = [0; BACK_BYTES_MAX];
    for (at, byte) in back[..len].iter_mut().enumerate() {
        let mark = if at == 0 { 0 } else { 0x80 };
        *byte = (front >> (7 * (len - 1 - at))) as u8 & 0x7F | mark;
    }
    (back, len)
}

/// Decodes the backward length at the end of `bytes`. Returns it and the number of bytes it takes
/// itself.
#[inline]
fn read_back(bytes: &[u8]) -> Option<(usize, usize)> {
    let mut front = 0;
    for (at, byte) in bytes.iter().rev().take(BACK_BYTES_MAX).enumerate() {
        front |= usize::from(byte & 0x7F) << (7 * at);
        if byte & 0x80 == 0 {
            return Some((front, at + 1));
        }
    }
    None
}

#[cfg(test)]
mod tests;
