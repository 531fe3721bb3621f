//! Payload of FUNCTION DUMP and FUNCTION RESTORE: each library's source behind its RDB opcode, then
//! the RDB footer.
//!
//! Input is untrusted: decoding never panics, and the decompressed sources share one limit,
//! [`DECOMPRESSED_MAX_BYTES`].

use crate::value_dump;
use larder_store::value::rdb::{DECOMPRESSED_MAX_BYTES, RdbReader, opcode, put_text};

/// Opcode of the format that only release candidates of Redis 7.0 wrote.
const LIBRARY_PRERELEASE: u8 = 246;
/// First RDB version with libraries.
const VERSION: u16 = 10;

/// Reason why a FUNCTION RESTORE payload is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidFunctionDump {
    /// The footer is missing or has a wrong checksum.
    Footer,
    /// A library is in the format of a release candidate.
    Prerelease,
    /// The payload holds something other than a library.
    UnexpectedType,
    /// A source is truncated or exceeds the decompression limit.
    Source,
}

/// Encodes library sources as a FUNCTION DUMP payload.
pub fn write<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for source in sources {
        payload.push(opcode::FUNCTION);
        put_text(&mut payload, source);
    }
    value_dump::append_footer(&mut payload, VERSION);
    payload
}

/// Decodes the library sources of a FUNCTION DUMP payload.
///
/// # Errors
/// [`InvalidFunctionDump`] if the footer, an opcode or a source is invalid.
pub fn read(payload: &[u8]) -> Result<Vec<Vec<u8>>, InvalidFunctionDump> {
    let (body, _) = value_dump::verify_footer(payload).map_err(|_| InvalidFunctionDump::Footer)?;
    let mut reader = RdbReader::new(body);
    let mut sources = Vec::new();
    let mut left_bytes = DECOMPRESSED_MAX_BYTES;
    while let Ok(kind) = reader.byte() {
        match kind {
            opcode::FUNCTION => {}
            LIBRARY_PRERELEASE => return Err(InvalidFunctionDump::Prerelease),
            _ => return Err(InvalidFunctionDump::UnexpectedType),
        }
        let source = reader.string().map_err(|_| InvalidFunctionDump::Source)?;
        left_bytes = left_bytes
            .checked_sub(source.len())
            .ok_or(InvalidFunctionDump::Source)?;
        sources.push(source.into_owned());
    }
    Ok(sources)
}

#[cfg(test)]
mod tests {
    use super::{InvalidFunctionDump, VERSION, read, write};
    use crate::value_dump;
    use proptest::{prop_assert_eq, proptest};

    /// FUNCTION DUMP of two libraries by redis-server 7.0.15.
    const DUMPED: &[u8] =
        b"\xf5@H#!lua name=a\nredis.register_function(\"f\",function(k,a) return {k,a} end)\xf5@H\
        #!lua name=b\nredis.register_function(\"h\",function(k,a) return {k,a} end)\xf5@H#!lua name=A\n\
        redis.register_function(\"g\",function(k,a) return {k,a} end)\n\x00a\x9bL\xb1U(\xf0_";

    #[test]
    fn a_dump_of_redis_is_read_and_written() {
        let sources = read(DUMPED).unwrap();
        assert_eq!(sources.len(), 3);
        assert!(sources[1].starts_with(b"#!lua name=b\nredis."));
        assert_eq!(write(sources.iter().map(Vec::as_slice)), DUMPED);
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        assert_eq!(read(b""), Err(InvalidFunctionDump::Footer));
        assert_eq!(read(&DUMPED[1..]), Err(InvalidFunctionDump::Footer));
        for (body, expected) in [
            (b"\xf6\x01a".as_slice(), InvalidFunctionDump::Prerelease),
            (b"\x00\x01a", InvalidFunctionDump::UnexpectedType),
            (b"\xf5\x02a", InvalidFunctionDump::Source),
            (b"\xf5", InvalidFunctionDump::Source),
        ] {
            let mut payload = body.to_vec();
            value_dump::append_footer(&mut payload, VERSION);
            assert_eq!(read(&payload), Err(expected), "{body:x?}");
        }
        let mut payload = Vec::new();
        value_dump::append_footer(&mut payload, VERSION);
        assert_eq!(read(&payload), Ok(Vec::new()));
    }

    proptest! {
        #[test]
        fn any_sources_survive_a_round_trip(sources: Vec<Vec<u8>>) {
            let payload = write(sources.iter().map(Vec::as_slice));
            prop_assert_eq!(read(&payload), Ok(sources));
        }
    }
}
