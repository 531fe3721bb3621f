//! The arguments of a request, as ranges of the bytes that carried them.
//!
//! [`Args`] borrows the read buffer while a command runs. [`OwnedArgs`] outlives it, for example in
//! the queue of MULTI. Owned arguments are copied at their exact size, because a slice of the read
//! buffer would keep all of it allocated.
//!
//! Arguments are arbitrary bytes; nothing here interprets them.

use larder_base::num::IntegerText;
use smallvec::SmallVec;
use std::fmt;
use std::ops::Index;

/// Arguments whose ranges fit an [`OwnedArgs`] without another allocation.
const OWNED_RANGES_INLINE: usize = 6;
/// Room behind an encoded argument, for the short ones that usually follow.
const TAIL_BYTES: usize = 128;

/// Position of an argument in its buffer, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range32 {
    pub start: u32,
    pub len: u32,
}

/// The arguments of a request. `args[0]` is the command name as sent.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    buf: &'a [u8],
    ranges: &'a [Range32],
}

impl<'a> Args<'a> {
    /// Creates arguments from ranges of `buf`.
    ///
    /// # Panics
    /// Access to an argument panics if its range exceeds `buf`.
    #[inline]
    pub fn new(buf: &'a [u8], ranges: &'a [Range32]) -> Self {
        Self { buf, ranges }
    }

    /// Number of arguments, including the command name.
    #[inline]
    pub fn len(self) -> usize {
        self.ranges.len()
    }

    /// Whether there are no arguments.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.ranges.is_empty()
    }

    /// The argument at `index`. Unlike an indexed argument, it lives as long as the buffer.
    #[inline]
    pub fn get(self, index: usize) -> Option<&'a [u8]> {
        self.ranges.get(index).map(|range| self.slice(*range))
    }

    /// All arguments in order.
    #[inline]
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + Clone {
        self.ranges.iter().map(move |range| self.slice(*range))
    }

    /// The arguments from `index` on; empty if there are fewer.
    #[inline]
    pub fn from_index(self, index: usize) -> Self {
        Self {
            buf: self.buf,
            ranges: self.ranges.get(index..).unwrap_or(&[]),
        }
    }

    /// The first `count` arguments, or all if there are fewer.
    #[inline]
    pub fn up_to(self, count: usize) -> Self {
        Self {
            buf: self.buf,
            ranges: self.ranges.get(..count).unwrap_or(self.ranges),
        }
    }

    /// Total length of the arguments in bytes.
    pub fn total_bytes(self) -> usize {
        self.ranges.iter().map(|range| range.len as usize).sum()
    }

    /// Bytes from the first argument to the end of the last one: [`Args::total_bytes`] and the few
    /// between them, without a loop.
    #[inline]
    pub fn span_bytes(self) -> usize {
        let (Some(first), Some(last)) = (self.ranges.first(), self.ranges.last()) else {
            return 0;
        };
        (last.start as usize + last.len as usize).saturating_sub(first.start as usize)
    }

    /// Encodes the arguments as a RESP request.
    pub fn encode_into(self, out: &mut Vec<u8>) {
        let mut number = IntegerText::new();
        let mut head = |out: &mut Vec<u8>, kind: u8, count: usize| {
            out.push(kind);
            out.extend_from_slice(number.format(count as i64));
            out.extend_from_slice(b"\r\n");
        };
        head(out, b'*', self.len());
        for argument in self.iter() {
            head(out, b'$', argument.len());
            // Otherwise the line end would move a long argument into a buffer of twice its size.
            out.reserve(argument.len() + TAIL_BYTES);
            out.extend_from_slice(argument);
            out.extend_from_slice(b"\r\n");
        }
    }

    /// Copies the arguments without the rest of the buffer. Takes one allocation for up to six
    /// arguments, two for more.
    #[allow(clippy::wrong_self_convention)]
    pub fn to_owned(self) -> OwnedArgs {
        let mut bytes = Vec::with_capacity(self.total_bytes());
        let mut ranges = SmallVec::with_capacity(self.ranges.len());
        for argument in self.iter() {
            // Both casts are lossless: the ranges of a request do not overlap, and its buffer is at
            // most 4 GiB long.
            ranges.push(Range32 {
                start: bytes.len() as u32,
                len: argument.len() as u32,
            });
            bytes.extend_from_slice(argument);
        }
        OwnedArgs {
            bytes: bytes.into_boxed_slice(),
            ranges,
        }
    }

    #[inline]
    fn slice(self, range: Range32) -> &'a [u8] {
        let start = range.start as usize;
        &self.buf[start..start + range.len as usize]
    }
}

impl Index<usize> for Args<'_> {
    type Output = [u8];

    /// The argument at `index`.
    ///
    /// # Panics
    /// If it does not exist. The arity is checked before a handler runs.
    #[inline]
    fn index(&self, index: usize) -> &[u8] {
        self.slice(self.ranges[index])
    }
}

impl PartialEq for Args<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Args<'_> {}

impl fmt::Debug for Args<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_list()
            .entries(self.iter().map(<[u8]>::escape_ascii))
            .finish()
    }
}

/// Arguments with their own copy of the bytes.
#[derive(Clone, Debug)]
pub struct OwnedArgs {
    bytes: Box<[u8]>,
    ranges: SmallVec<Range32, OWNED_RANGES_INLINE>,
}

impl OwnedArgs {
    /// Creates a request from `arguments`.
    ///
    /// # Panics
    /// If their total length exceeds 4 GiB.
    pub fn from_slices<A: AsRef<[u8]>>(arguments: &[A]) -> Self {
        let mut bytes = Vec::with_capacity(arguments.iter().map(|one| one.as_ref().len()).sum());
        let mut ranges = SmallVec::with_capacity(arguments.len());
        for argument in arguments {
            let start = u32::try_from(bytes.len()).expect("arguments below 4 GiB");
            bytes.extend_from_slice(argument.as_ref());
            let end = u32::try_from(bytes.len()).expect("arguments below 4 GiB");
            ranges.push(Range32 {
                start,
                len: end - start,
            });
        }
        Self {
            bytes: bytes.into_boxed_slice(),
            ranges,
        }
    }

    #[inline]
    pub fn as_args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::{Args, OwnedArgs, Range32};

    #[test]
    fn arguments_are_slices_of_the_buffer() {
        let ranges = [
            Range32 { start: 4, len: 3 },
            Range32 { start: 9, len: 0 },
            Range32 { start: 1, len: 2 },
        ];
        let args = Args::new(b"0123SET789", &ranges);
        assert_eq!(args.len(), 3);
        assert_eq!(&args[0], b"SET");
        assert_eq!(args.get(1), Some(&b""[..]));
        assert_eq!(args.get(3), None);
        assert_eq!(
            args.from_index(1).iter().collect::<Vec<_>>(),
            [&b""[..], b"12"]
        );
        assert!(args.from_index(4).is_empty());
        assert_eq!(args.up_to(1).iter().collect::<Vec<_>>(), [b"SET"]);
        assert_eq!((args.up_to(0).len(), args.up_to(4).len()), (0, 3));
        assert_eq!(args.total_bytes(), 5);
    }

    #[test]
    fn a_copy_holds_only_the_arguments() {
        let ranges: Vec<Range32> = (0..8).map(|start| Range32 { start, len: 2 }).collect();
        let owned = Args::new(b"abcdefghijkl", &ranges).from_index(1).to_owned();
        let expected: [&[u8]; 7] = [b"bc", b"cd", b"de", b"ef", b"fg", b"gh", b"hi"];
        assert_eq!(owned.as_args().iter().collect::<Vec<_>>(), expected);
        assert_eq!(owned.bytes.len(), 14);
        let rebuilt = OwnedArgs::from_slices(&expected);
        assert_eq!(rebuilt.as_args().iter().collect::<Vec<_>>(), expected);
    }
}
