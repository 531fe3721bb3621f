//! Decodes ziplists and zipmaps, the packed encodings that Redis used before listpacks.

use super::read::{MalformedValue, RdbReader, require};
use crate::value::listpack::{Element, read_integer};

/// Header of a ziplist: total length, offset of the last entry, number of entries.
const HEADER_BYTES: usize = 10;
/// Count of a ziplist with 65535 entries or more.
const COUNT_UNKNOWN: u16 = u16::MAX;
const END: u8 = 0xFF;
/// First byte of a length that takes four more bytes.
const LONG: u8 = 0xFE;
/// From this count on, a zipmap's fields must be counted.
const ZIPMAP_COUNT_MAX: u8 = 254;

/// Decodes all elements of a ziplist and validates its structure.
///
/// # Errors
/// [`MalformedValue`] if the bytes are not a ziplist.
pub(crate) fn elements(bytes: &[u8]) -> Result<Vec<Element<'_>>, MalformedValue> {
    let mut reader = RdbReader::new(bytes.strip_suffix(&[END]).ok_or(MalformedValue)?);
    let total = u32::from_le_bytes(reader.array()?) as usize;
    let last = u32::from_le_bytes(reader.array()?) as usize;
    let count = u16::from_le_bytes(reader.array()?);
    require(total == bytes.len())?;

    let mut found = Vec::new();
    let mut before = HEADER_BYTES;
    let mut length_before = 0;
    while let left @ 1.. = reader.left() {
        require(length(&mut reader)? == length_before)?;
        found.push(entry(&mut reader)?);
        before += length_before;
        length_before = left - reader.left();
    }
    let counted = count == COUNT_UNKNOWN || usize::from(count) == found.len();
    require(counted && last == before)?;
    Ok(found)
}

/// Decodes the length of a ziplist's previous entry, or of a string in a zipmap.
fn length(reader: &mut RdbReader<'_>) -> Result<usize, MalformedValue> {
    match reader.byte()? {
        LONG => Ok(u32::from_le_bytes(reader.array()?) as usize),
        END => Err(MalformedValue),
        length => Ok(usize::from(length)),
    }
}

/// Decodes the element behind the length of the previous entry.
fn entry<'a>(reader: &mut RdbReader<'a>) -> Result<Element<'a>, MalformedValue> {
    let first = reader.byte()?;
    let text_bytes = match first {
        0x00..0x40 => usize::from(first),
        0x40..0x80 => usize::from(first & 0x3F) << 8 | usize::from(reader.byte()?),
        0x80 => u32::from_be_bytes(reader.array()?) as usize,
        0xC0 => return reader.take(2).map(read_integer),
        0xD0 => return reader.take(4).map(read_integer),
        0xE0 => return reader.take(8).map(read_integer),
        0xF0 => return reader.take(3).map(read_integer),
        0xFE => return reader.take(1).map(read_integer),
        0xF1..=0xFD => return Ok(Element::Int(i64::from(first & 0x0F) - 1)),
        _ => return Err(MalformedValue),
    };
    reader.take(text_bytes).map(Element::Bytes)
}

/// Decodes a zipmap to alternating fields and values.
///
/// # Errors
/// [`MalformedValue`] if the bytes are not a zipmap.
pub(crate) fn zipmap(bytes: &[u8]) -> Result<Vec<Element<'_>>, MalformedValue> {
    let mut reader = RdbReader::new(bytes.strip_suffix(&[END]).ok_or(MalformedValue)?);
    let count = reader.byte()?;
    let mut found = Vec::new();
    while !reader.is_empty() {
        let field_bytes = length(&mut reader)?;
        found.push(Element::Bytes(reader.take(field_bytes)?));
        // A value may be followed by free space.
        let value_bytes = length(&mut reader)?;
        let free_bytes = usize::from(reader.byte()?);
        found.push(Element::Bytes(reader.take(value_bytes)?));
        reader.skip(free_bytes)?;
    }
    require(count >= ZIPMAP_COUNT_MAX || usize::from(count) * 2 == found.len())?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::{elements, zipmap};
    use crate::value::listpack::Element;

    fn texts(found: Vec<Element<'_>>) -> Vec<Vec<u8>> {
        found.into_iter().map(Element::to_vec).collect()
    }

    #[test]
    fn ziplists_are_decoded() {
        // "2", "5", "Hello World", 1024 and -1. The first two are the example in Redis's
        // description of the format.
        let bytes =
            b"\x24\0\0\0\x20\0\0\0\x05\0\x00\xf3\x02\xf6\x02\x0bHello World\x0d\xc0\x00\x04\x04\xfe\xff";
        let mut bytes = bytes.to_vec();
        bytes.push(0xFF);
        let total = bytes.len() as u32;
        bytes[..4].copy_from_slice(&total.to_le_bytes());
        bytes[4..8].copy_from_slice(&(total - 4).to_le_bytes());
        let found = texts(elements(&bytes).unwrap());
        assert_eq!(found, [&b"2"[..], b"5", b"Hello World", b"1024", b"-1"]);
        for at in 0..bytes.len() {
            let mut broken = bytes.clone();
            broken.truncate(at);
            assert!(elements(&broken).is_err());
        }
        bytes[12] = 3;
        assert!(elements(&bytes).is_err());
        assert_eq!(elements(b"\x0b\0\0\0\x0a\0\0\0\0\0\xff").unwrap().len(), 0);
    }

    #[test]
    fn zipmaps_are_decoded() {
        let bytes = b"\x02\x03foo\x03\x00bar\x05hello\x05\x02world??\xff";
        assert_eq!(
            texts(zipmap(bytes).unwrap()),
            [&b"foo"[..], b"bar", b"hello", b"world"]
        );
        for at in 0..bytes.len() {
            assert!(zipmap(&bytes[..at]).is_err());
        }
        assert!(zipmap(b"\x01\xff").is_err());
        assert_eq!(zipmap(b"\x00\xff").unwrap().len(), 0);
    }
}
