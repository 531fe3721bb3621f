//! RENAME, RENAMENX and COPY between two slots: the requests of the steps, and the reply to the client.
//!
//! The source is watched, read, and written to the destination. Then a transaction removes the source, unless
//! it has changed. In that case all steps are repeated. So a value is never lost, and there is always at least
//! one of both keys. A copy is consistent, because its source must be unchanged after it was read.

use crate::base::num::parse_i64;
use crate::base::slot::{Slot, slot_of};
use crate::command::cluster::gateway::merge::read_bulk;
use crate::command::core::options::Options;
use crate::command::core::spec::rules::TransferRule;
use crate::resp::args::{Args, OwnedArgs};
use crate::resp::error::Error;

/// The value of a source key.
#[derive(Debug, PartialEq, Eq)]
pub struct SourceValue<'a> {
    /// DUMP payload.
    payload: &'a [u8],
    /// Unix time in ms; 0 without expiration.
    expires_at_ms: i64,
}

impl<'a> SourceValue<'a> {
    /// Reads the replies to [`KeyTransfer::read_requests`]. `None` if the key does not exist.
    pub fn parse(payload: &'a [u8], expires_at: &[u8]) -> Option<Self> {
        let expires_at_ms = parse_i64(expires_at.strip_prefix(b":")?.strip_suffix(b"\r\n")?)?;
        // -1 means no expiration, and -2 that the key has expired since.
        (expires_at_ms != -2).then_some(())?;
        Some(Self { payload: read_bulk(payload)?, expires_at_ms: expires_at_ms.max(0) })
    }

    /// Size of the payload.
    pub fn payload_bytes(&self) -> usize {
        self.payload.len()
    }
}

/// RENAME, RENAMENX or COPY with keys in different slots.
#[derive(Debug)]
pub struct KeyTransfer {
    rule: TransferRule,
    source: Box<[u8]>,
    destination: Box<[u8]>,
    /// An existing destination is replaced.
    replaces: bool,
}

impl KeyTransfer {
    /// Reads the arguments of the command.
    ///
    /// # Errors
    /// COPY has an invalid option.
    pub fn new(rule: TransferRule, args: Args<'_>) -> Result<Self, Error> {
        let mut replaces = rule == TransferRule::Rename;
        let mut options = Options::new(args.from_index(3));
        while let Some(name) = options.next_name() {
            match name.as_bytes() {
                b"replace" => replaces = true,
                b"db" => {
                    if options.integer()? != 0 {
                        return Err(Error::Fixed(
                            "ERR Copying to another database is not allowed in cluster mode",
                        ));
                    }
                }
                _ => return Err(Error::Syntax),
            }
        }
        Ok(Self { rule, source: args[1].into(), destination: args[2].into(), replaces })
    }

    pub fn source_slot(&self) -> Slot {
        slot_of(&self.source)
    }

    pub fn destination_slot(&self) -> Slot {
        slot_of(&self.destination)
    }

    /// Whether the source is removed at the end.
    pub fn removes_source(&self) -> bool {
        self.rule != TransferRule::Copy
    }

    /// Watches the source, then reads its value and its expiration.
    pub fn read_requests(&self) -> [Vec<u8>; 3] {
        [b"WATCH".as_slice(), b"DUMP", b"PEXPIRETIME"].map(|name| encode_requests(&[&[name, &self.source]]))
    }

    /// Writes the destination. `is_repeated` means that an earlier attempt has written it.
    pub fn write_request(&self, value: &SourceValue<'_>, is_repeated: bool) -> Vec<u8> {
        let expires_at = value.expires_at_ms.to_string();
        let mut words: Vec<&[u8]> =
            vec![b"RESTORE".as_slice(), &self.destination, expires_at.as_bytes(), value.payload, b"ABSTTL"];
        if self.replaces || is_repeated {
            words.push(b"REPLACE");
        }
        encode_requests(&[&words])
    }

    /// A transaction of three requests that fails if the source has changed since it was read. It removes the
    /// source, except for COPY.
    pub fn confirm_requests(&self) -> Vec<u8> {
        let name: &[u8] = if self.removes_source() { b"DEL" } else { b"EXISTS" };
        encode_requests(&[&[b"MULTI"], &[name, &self.source], &[b"EXEC"]])
    }

    /// The reply after all steps.
    pub fn success(&self) -> &'static [u8] {
        if self.rule == TransferRule::Rename { b"+OK\r\n" } else { b":1\r\n" }
    }

    /// The reply if the source does not exist.
    pub fn missing_source(&self) -> Vec<u8> {
        if self.removes_source() { format!("-{}\r\n", Error::NoSuchKey).into() } else { b":0\r\n".to_vec() }
    }

    /// The reply if the destination could not be written. An existing one is not an error.
    pub fn write_failure(&self, error: Vec<u8>) -> Vec<u8> {
        if error.starts_with(b"-BUSYKEY ") { b":0\r\n".to_vec() } else { error }
    }
}

fn encode_requests(requests: &[&[&[u8]]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for words in requests {
        OwnedArgs::from_slices(words).as_args().encode_into(&mut bytes);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::{KeyTransfer, SourceValue};
    use crate::command::core::spec::rules::TransferRule;
    use crate::resp::args::OwnedArgs;
    use crate::resp::error::Error;

    fn transfer(rule: TransferRule, line: &str) -> Result<KeyTransfer, Error> {
        KeyTransfer::new(rule, OwnedArgs::from_slices(&line.split(' ').collect::<Vec<_>>()).as_args())
    }

    #[test]
    fn the_destination_is_replaced_only_if_the_command_allows_it() {
        let value = SourceValue::parse(b"$3\r\nabc\r\n", b":-1\r\n").expect("a value");
        for (rule, line, replaces) in [
            (TransferRule::Rename, "RENAME a b", true),
            (TransferRule::RenameNx, "RENAMENX a b", false),
            (TransferRule::Copy, "COPY a b", false),
            (TransferRule::Copy, "COPY a b DB 0 replace", true),
        ] {
            let transfer = transfer(rule, line).expect("a valid command");
            for is_repeated in [false, true] {
                let request = transfer.write_request(&value, is_repeated);
                let request = String::from_utf8_lossy(&request);
                assert!(request.contains("$1\r\nb\r\n$1\r\n0\r\n$3\r\nabc\r\n$6\r\nABSTTL"), "{request}");
                assert_eq!(request.contains("REPLACE"), replaces || is_repeated, "{line}");
            }
        }
        for line in ["COPY a b DB", "COPY a b DB 1", "COPY a b DB x", "COPY a b NX"] {
            assert!(transfer(TransferRule::Copy, line).is_err(), "{line}");
        }
    }

    #[test]
    fn missing_and_expired_sources_have_no_value() {
        assert_eq!(SourceValue::parse(b"$-1\r\n", b":-2\r\n"), None);
        assert_eq!(SourceValue::parse(b"$-1\r\n", b":5\r\n"), None);
        assert_eq!(SourceValue::parse(b"$1\r\na\r\n", b":-2\r\n"), None);
        let value = SourceValue::parse(b"$1\r\na\r\n", b":5\r\n");
        assert_eq!(value, Some(SourceValue { payload: b"a", expires_at_ms: 5 }));
    }
}
