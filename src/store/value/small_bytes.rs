//! Byte strings of fixed length in 24 bytes: members of sets and sorted sets, and records of a
//! hash.
//!
//! Up to [`INLINE_MAX`] bytes are stored inline, without an allocation or a second cache line.
//! Longer strings take one allocation of exactly their length.

use std::fmt;
use std::ops::{Deref, DerefMut};

use crate::memory::size_class::size_class;
use crate::value::relocator::Relocator;

/// Longest string that needs no allocation.
pub const INLINE_MAX: usize = 22;

const _: () = assert!(size_of::<SmallBytes>() == 24 && size_of::<Option<SmallBytes>>() == 24);

/// An owned byte string. Its content can change, its length cannot.
#[derive(Clone)]
pub struct SmallBytes(SmallBytesRepr);

#[derive(Clone)]
enum SmallBytesRepr {
    Inline { len: u8, bytes: [u8; INLINE_MAX] },
    Heap(Box<[u8]>),
}

impl SmallBytes {
    pub fn concat(parts: &[&[u8]]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        if len > INLINE_MAX {
            let mut heap = Vec::with_capacity(len);
            for part in parts {
                heap.extend_from_slice(part);
            }
            return Self(SmallBytesRepr::Heap(heap.into_boxed_slice()));
        }
        let mut bytes = [0; INLINE_MAX];
        let mut rest = &mut bytes[..];
        for part in parts {
            let (head, tail) = rest.split_at_mut(part.len());
            head.copy_from_slice(part);
            rest = tail;
        }
        Self(SmallBytesRepr::Inline {
            len: len as u8,
            bytes,
        })
    }

    /// Heap memory of the string; 0 if it is inline.
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            SmallBytesRepr::Inline { .. } => 0,
            SmallBytesRepr::Heap(bytes) => size_class(bytes.len()),
        }
    }

    /// Moves the bytes to new memory.
    pub(crate) fn relocate(&mut self, relocator: &mut Relocator<'_>) {
        if let SmallBytesRepr::Heap(bytes) = &mut self.0 {
            relocator.slice(bytes);
        }
    }
}

impl From<&[u8]> for SmallBytes {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        Self::concat(&[bytes])
    }
}

impl Default for SmallBytes {
    fn default() -> Self {
        Self::concat(&[])
    }
}

impl Deref for SmallBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            SmallBytesRepr::Inline { len, bytes } => {
                bytes.get(..usize::from(*len)).unwrap_or(bytes)
            }
            SmallBytesRepr::Heap(bytes) => bytes,
        }
    }
}

impl DerefMut for SmallBytes {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            SmallBytesRepr::Inline { len, bytes } => {
                &mut bytes[..usize::from(*len).min(INLINE_MAX)]
            }
            SmallBytesRepr::Heap(bytes) => bytes,
        }
    }
}

impl PartialEq for SmallBytes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for SmallBytes {}

impl fmt::Debug for SmallBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::{INLINE_MAX, SmallBytes};

    #[test]
    fn every_length_survives_a_round_trip() {
        for len in 0..200 {
            let bytes: Vec<u8> = (0..len).map(|at| at as u8).collect();
            let mut text = SmallBytes::from(&bytes[..]);
            assert_eq!(*text, bytes[..]);
            assert_eq!(text.heap_bytes() > 0, len > INLINE_MAX);
            assert_eq!(text.clone(), text);
            let (head, tail) = bytes.split_at(len / 3);
            assert_eq!(SmallBytes::concat(&[head, &[], tail]), text);
            for byte in text.iter_mut() {
                *byte = !*byte;
            }
            assert!(text.iter().zip(&bytes).all(|(new, old)| *new == !old));
        }
        assert_eq!(SmallBytes::default().len(), 0);
        assert_eq!(
            format!("{:?}", SmallBytes::from(&b"a\"\xff"[..])),
            r#""a\"\xff""#
        );
    }
}
