//! The MessagePack reader behind `cmsgpack.unpack`: returns one item at a time, knows no Lua, and
//! allocates nothing. The caller tracks the nesting of arrays and maps. The announced length of a
//! container may exceed the input.

/// An error in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MsgpackError {
    /// The input ends within an item.
    #[error("Missing bytes in input.")]
    UnexpectedEnd,
    /// The input has a byte that starts no item, or an extension type.
    #[error("Bad data format in input.")]
    UnknownType,
}

/// One item. The items of a container follow it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum MsgpackItem<'a> {
    Nil,
    Boolean(bool),
    /// Unsigned integers above `i64::MAX` wrap, as in Redis.
    Integer(i64),
    Number(f64),
    Text(&'a [u8]),
    /// Number of items.
    Array(u32),
    /// Number of pairs.
    Map(u32),
}

/// Reads items from bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MsgpackReader<'a> {
    rest: &'a [u8],
}

impl<'a> MsgpackReader<'a> {
    /// Starts at the first byte of `bytes`, which must begin an item.
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Number of bytes behind the last item.
    pub(crate) fn remaining_bytes(&self) -> usize {
        self.rest.len()
    }

    /// The next item.
    ///
    /// # Errors
    /// See [`MsgpackError`]. Do not continue after an error.
    pub(crate) fn next_item(&mut self) -> Result<MsgpackItem<'a>, MsgpackError> {
        let [first] = self.array()?;

        Ok(match first {
            0x00..=0x7f | 0xe0..=0xff => MsgpackItem::Integer(i64::from(first.cast_signed())),
            0x80..=0x8f => MsgpackItem::Map(u32::from(first & 0x0f)),
            0x90..=0x9f => MsgpackItem::Array(u32::from(first & 0x0f)),
            0xa0..=0xbf => self.text(usize::from(first & 0x1f))?,
            0xc2 => MsgpackItem::Boolean(false),
            0xc3 => MsgpackItem::Boolean(true),
            0xca => MsgpackItem::Number(f64::from(f32::from_be_bytes(self.array()?))),
            0xcb => MsgpackItem::Number(f64::from_be_bytes(self.array()?)),
            0xcc => MsgpackItem::Integer(i64::from(u8::from_be_bytes(self.array()?))),
            0xcd => MsgpackItem::Integer(i64::from(u16::from_be_bytes(self.array()?))),
            0xce => MsgpackItem::Integer(i64::from(u32::from_be_bytes(self.array()?))),
            0xcf | 0xd3 => MsgpackItem::Integer(i64::from_be_bytes(self.array()?)),
            0xd0 => MsgpackItem::Integer(i64::from(i8::from_be_bytes(self.array()?))),
            0xd1 => MsgpackItem::Integer(i64::from(i16::from_be_bytes(self.array()?))),
            0xd2 => MsgpackItem::Integer(i64::from(i32::from_be_bytes(self.array()?))),
            0xd9 => {
                let length = u8::from_be_bytes(self.array()?);
                self.text(usize::from(length))?
            }
            0xda => {
                let length = u16::from_be_bytes(self.array()?);
                self.text(usize::from(length))?
            }
            0xdb => {
                let length = u32::from_be_bytes(self.array()?);
                self.text(usize::try_from(length).map_err(|_| MsgpackError::UnexpectedEnd)?)?
            }
            0xdc => MsgpackItem::Array(u32::from(u16::from_be_bytes(self.array()?))),
            0xdd => MsgpackItem::Array(u32::from_be_bytes(self.array()?)),
            0xde => MsgpackItem::Map(u32::from(u16::from_be_bytes(self.array()?))),
            0xdf => MsgpackItem::Map(u32::from_be_bytes(self.array()?)),
            0xc0 => MsgpackItem::Nil,
            // Binary data, extensions, and the reserved byte.
            0xc1 | 0xc4..=0xc9 | 0xd4..=0xd8 => return Err(MsgpackError::UnknownType),
        })
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], MsgpackError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(count)
            .ok_or(MsgpackError::UnexpectedEnd)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MsgpackError> {
        self.take(N)?
            .try_into()
            .map_err(|_| MsgpackError::UnexpectedEnd)
    }

    fn text(&mut self, length: usize) -> Result<MsgpackItem<'a>, MsgpackError> {
        self.take(length).map(MsgpackItem::Text)
    }
}

#[cfg(test)]
mod tests {
    use super::{MsgpackError, MsgpackItem, MsgpackReader};
    use proptest::{prop_assert, proptest};

    #[test]
    fn every_kind_of_item_is_read() {
        for (bytes, expected) in [
            (b"\x7f".as_slice(), MsgpackItem::Integer(127)),
            (b"\xe0", MsgpackItem::Integer(-32)),
            (b"\xcc\xff", MsgpackItem::Integer(255)),
            (b"\xcd\x01\x00", MsgpackItem::Integer(256)),
            (b"\xce\xff\xff\xff\xff", MsgpackItem::Integer(4_294_967_295)),
            (
                b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
                MsgpackItem::Integer(-1),
            ),
            (b"\xd0\x80", MsgpackItem::Integer(-128)),
            (b"\xd1\x80\x00", MsgpackItem::Integer(-32768)),
            (
                b"\xd2\x80\x00\x00\x00",
                MsgpackItem::Integer(-2_147_483_648),
            ),
            (
                b"\xd3\x80\x00\x00\x00\x00\x00\x00\x00",
                MsgpackItem::Integer(i64::MIN),
            ),
            (b"\xc0", MsgpackItem::Nil),
            (b"\xc2", MsgpackItem::Boolean(false)),
            (b"\xc3", MsgpackItem::Boolean(true)),
            (b"\xca\x3f\x00\x00\x00", MsgpackItem::Number(0.5)),
            (
                b"\xcb\x3f\xe0\x00\x00\x00\x00\x00\x00",
                MsgpackItem::Number(0.5),
            ),
            (b"\xa2hi", MsgpackItem::Text(b"hi")),
            (b"\xd9\x02hi", MsgpackItem::Text(b"hi")),
            (b"\xda\x00\x02hi", MsgpackItem::Text(b"hi")),
            (b"\xdb\x00\x00\x00\x02hi", MsgpackItem::Text(b"hi")),
            (b"\x93", MsgpackItem::Array(3)),
            (b"\xdc\x00\x10", MsgpackItem::Array(16)),
            (b"\xdd\xff\xff\xff\xff", MsgpackItem::Array(u32::MAX)),
            (b"\x83", MsgpackItem::Map(3)),
            (b"\xde\x00\x10", MsgpackItem::Map(16)),
            (b"\xdf\x00\x00\x00\x10", MsgpackItem::Map(16)),
        ] {
            let mut reader = MsgpackReader::new(bytes);
            assert_eq!(reader.next_item(), Ok(expected), "{bytes:x?}");
            assert_eq!(reader.remaining_bytes(), 0);
            for end in 0..bytes.len() {
                assert_eq!(
                    MsgpackReader::new(&bytes[..end]).next_item(),
                    Err(MsgpackError::UnexpectedEnd),
                    "{bytes:x?} up to {end}"
                );
            }
        }
        for unknown in [0xc1, 0xc4, 0xc9, 0xd4, 0xd8] {
            assert_eq!(
                MsgpackReader::new(&[unknown]).next_item(),
                Err(MsgpackError::UnknownType),
                "{unknown:x}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_bytes_end(bytes: Vec<u8>) {
            let mut reader = MsgpackReader::new(&bytes);
            let mut left = reader.remaining_bytes();
            while reader.next_item().is_ok() {
                prop_assert!(reader.remaining_bytes() < left);
                left = reader.remaining_bytes();
            }
        }
    }
}
