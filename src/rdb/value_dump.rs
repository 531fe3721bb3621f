//! Payload of DUMP and RESTORE: a value in RDB format, the RDB version (2 bytes) and a CRC-64 of
//! both (8 bytes), all little-endian.
//!
//! As in a file, a value of any version is read if its type is known. The version only says whether
//! Redis or Valkey has defined the number of that type.
//!
//! A string's attributes follow its value, as the same auxiliary field as in a file. Redis and
//! Valkey read only the value.

use crate::item::{Vendor, read_attributes};
use crate::skip;
use larder_base::crc64::crc64;
use larder_store::snapshot::records::ATTRIBUTES_FIELD;
use larder_store::string_attributes::Attributes;
use larder_store::value::rdb::{self, Dialect, MalformedValue, RdbReader, kind, opcode};
use larder_store::value::{Thresholds, Value, ValueRef};

/// RDB version and checksum.
pub const FOOTER_BYTES: usize = 10;
const CHECKSUM_BYTES: usize = 8;
/// The reply of RESTORE for [`InvalidDump::Malformed`].
pub const MALFORMED_ERROR: &str = "ERR Bad data format";
/// The reply of RESTORE to a part of a collection whose earlier parts the server lacks.
pub const MISSING_PART_ERROR: &str = "ERR the part before this one is missing, as after a failover or a pause of 30 seconds; \
    send all parts again";

/// Reason why a RESTORE payload is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidDump {
    /// The footer is missing or has a wrong checksum.
    Footer,
    /// The body is not a valid value.
    Malformed,
}

impl From<MalformedValue> for InvalidDump {
    fn from(_: MalformedValue) -> Self {
        Self::Malformed
    }
}

/// Encodes a value as a DUMP payload. Redis 7.0 and Valkey can restore it. A stream with consumers
/// needs Redis 7.2, and a hash with field TTLs Redis 7.4.
pub fn write(value: ValueRef<'_>) -> Vec<u8> {
    let mut payload = body(value);
    close_body(&mut payload);
    payload
}

/// Encodes a value without the footer, which [`close_body`] appends.
pub fn body(value: ValueRef<'_>) -> Vec<u8> {
    let mut payload = Vec::new();
    // The format of Redis 7.0 lacks the time at which a consumer was last active. Nodes use that of
    // Redis 7.2.
    let has_consumers = matches!(value, ValueRef::Stream(stream) if stream.groups().any(|(_, group)| group.consumers_len() > 0));
    let dialect = if has_consumers {
        Dialect::Internal
    } else {
        Dialect::Redis
    };
    rdb::encode(value, dialect, &mut payload);
    payload
}

/// Appends the footer to the body of a value. The version is the lowest that can load the value.
pub fn close_body(body: &mut Vec<u8>) {
    let version = rdb::version_of(body);
    append_footer(body, version);
}

/// Appends an RDB version and the checksum of all bytes before it.
pub fn append_footer(payload: &mut Vec<u8>, version: u16) {
    payload.extend_from_slice(&version.to_le_bytes());
    let sum = crc64(payload);
    payload.extend_from_slice(&sum.to_le_bytes());
}

/// Verifies the footer and returns the body before it, and the vendor of its version.
///
/// # Errors
/// [`InvalidDump::Footer`] if the payload is too short or the checksum wrong.
pub(crate) fn verify_footer(payload: &[u8]) -> Result<(&[u8], Vendor), InvalidDump> {
    let body = payload
        .len()
        .checked_sub(FOOTER_BYTES)
        .ok_or(InvalidDump::Footer)?;
    let (summed, sum) = payload.split_at(payload.len() - CHECKSUM_BYTES);
    if crc64(summed).to_le_bytes() != sum {
        return Err(InvalidDump::Footer);
    }

    let version = u16::from_le_bytes([summed[body], summed[body + 1]]);
    let vendor = if version < rdb::VALKEY_VERSION {
        Vendor::Redis
    } else {
        Vendor::Valkey
    };
    Ok((&payload[..body], vendor))
}

/// Decodes the value and the attributes of a DUMP payload.
///
/// # Errors
/// [`InvalidDump`] if the footer, the value or the attributes are invalid.
pub fn read<'a>(
    payload: &'a [u8],
    thresholds: &Thresholds,
) -> Result<(Value, Attributes<'a>), InvalidDump> {
    let (body, vendor) = verify_footer(payload)?;
    if !skip::is_known(RdbReader::new(body).byte()?, vendor) {
        return Err(InvalidDump::Malformed);
    }
    Ok(read_body(body, thresholds)?)
}

/// As [`read`], for a payload without its footer.
///
/// # Errors
/// The value or the attributes are invalid.
pub fn read_body<'a>(
    body: &'a [u8],
    thresholds: &Thresholds,
) -> Result<(Value, Attributes<'a>), MalformedValue> {
    let mut reader = RdbReader::new(body);
    let mut value = body;
    let mut attributes = Attributes::default();
    if reader.byte()? == kind::STRING {
        reader.skip_string()?;
        value = &body[..body.len() - reader.rest().len()];
        if reader.byte() == Ok(opcode::AUX) && reader.string()? == ATTRIBUTES_FIELD {
            attributes = read_attributes(&mut reader)?;
        }
        if value.len() < body.len() && (attributes.is_empty() || !reader.rest().is_empty()) {
            return Err(MalformedValue);
        }
    }
    Ok((rdb::decode(value, thresholds)?, attributes))
}

#[cfg(test)]
mod tests {
    use super::{InvalidDump, read, write};
    use larder_store::value::{Thresholds, Value, ValueRef};

    #[test]
    fn payloads_match_redis() {
        // DUMP of "bar" by redis-server 7.0.
        let expected = b"\x00\x03bar\x0a\x00";
        let payload = write(ValueRef::Str(b"bar"));
        assert_eq!(&payload[..7], expected);
        let (value, _) = read(&payload, &Thresholds::default()).unwrap();
        assert!(matches!(value, Value::Str(bytes) if bytes == "bar"));
        for at in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert_eq!(
                read(&damaged, &Thresholds::default()).err(),
                Some(InvalidDump::Footer)
            );
            assert_eq!(
                read(&payload[..at], &Thresholds::default()).err(),
                Some(InvalidDump::Footer)
            );
        }
    }
}
