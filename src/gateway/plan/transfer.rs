//! RENAME, RENAMENX, COPY and MOVE between two slots: the requests of the steps, and the reply to
//! the client.
//!
//! With both slots reserved, the source is read, written to the destination, and then removed. So
//! there is always at least one of both keys, even if a node fails.
//!
//! The times in a value are those of the source's clock. The destination converts them by
//! [`ClockReadings`].

use super::merge::read_bulk;
use super::{PlannedPart, part};
use larder_base::num::{parse_i64, parse_u64};
use larder_base::slot::{Slot, SpreadDatabase};
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::gateway_link::{ClockReadings, LinkMessage};
use larder_command::core::options::Options;
use larder_command::core::spec::handling::TransferRule;
use larder_command::data::keyspace::parse_database_number;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_framing::split_elements;

/// The value of a source key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SourceValue<'a> {
    /// DUMP payload.
    pub payload: &'a [u8],
    /// Unix time in ms; 0 without expiration.
    expires_at_ms: i64,
}

impl<'a> SourceValue<'a> {
    /// Reads the replies to [`KeyTransfer::read_source`]. `None` if the key does not exist.
    pub(crate) fn parse(payload: &'a [u8], expires_at: &[u8]) -> Option<Self> {
        let expires_at_ms = parse_i64(expires_at.strip_prefix(b":")?.strip_suffix(b"\r\n")?)?;
        // -1 means no expiration, and -2 that the key has expired since.
        if expires_at_ms == -2 {
            return None;
        }
        Some(Self {
            payload: read_bulk(payload)?,
            expires_at_ms: expires_at_ms.max(0),
        })
    }
}

/// RENAME, RENAMENX, COPY or MOVE with keys in different slots.
#[derive(Debug)]
pub(crate) struct KeyTransfer {
    rule: TransferRule,
    source: Box<[u8]>,
    pub source_slot: Slot,
    destination: Box<[u8]>,
    pub destination_slot: Slot,
    /// An existing destination is replaced.
    replaces: bool,
}

impl KeyTransfer {
    /// Reads the arguments of a command in the database `source_db`. `find_database` checks the
    /// number of another one.
    ///
    /// # Errors
    /// An option or database is invalid, or source and destination are the same.
    pub(crate) fn new(
        rule: TransferRule,
        args: Args<'_>,
        source_db: usize,
        spread: SpreadDatabase,
        find_database: impl Fn(i64) -> Result<usize, Error>,
    ) -> Result<Self, Error> {
        let source = &args[1];
        let mut destination = &args[2];
        let mut destination_db = source_db;
        let mut replaces = rule == TransferRule::Rename;
        if rule == TransferRule::Move {
            destination = source;
            destination_db = find_database(parse_database_number(&args[2])?)?;
        }

        let mut options = Options::new(args.from_index(3));
        while let Some(name) = options.next_name() {
            match name.as_bytes() {
                b"replace" => replaces = true,
                b"db" => destination_db = find_database(parse_database_number(options.value()?)?)?,
                _ => return Err(Error::Syntax),
            }
        }

        if source_db == destination_db && source == destination {
            return Err(Error::SameObject);
        }
        Ok(Self {
            rule,
            source: source.into(),
            source_slot: spread.slot_in(source_db, source),
            destination: destination.into(),
            destination_slot: spread.slot_in(destination_db, destination),
            replaces,
        })
    }

    fn at_source(&self, words: &[&[u8]]) -> PlannedPart {
        part(PartTarget::Slot(self.source_slot), None, words)
    }

    /// Asks for the size of the source, and for the time at the destination.
    pub(crate) fn survey(&self) -> [PlannedPart; 2] {
        [
            self.at_source(&[b"MEMORY", b"USAGE", &self.source]),
            part(PartTarget::Slot(self.destination_slot), None, &[b"TIME"]),
        ]
    }

    /// Reads the value, its expiration, and the time at the source.
    pub(crate) fn read_source(&self) -> [PlannedPart; 3] {
        [
            self.at_source(&[b"DUMP", &self.source]),
            self.at_source(&[b"PEXPIRETIME", &self.source]),
            self.at_source(&[b"TIME"]),
        ]
    }

    /// Stores the value under its new name.
    pub(crate) fn write_destination(
        &self,
        value: &SourceValue<'_>,
        clocks: ClockReadings,
    ) -> PlannedPart {
        let expires_at = value.expires_at_ms.to_string();
        let mut words: Vec<&[u8]> = vec![
            b"RESTORE".as_slice(),
            &self.destination,
            expires_at.as_bytes(),
            value.payload,
            b"ABSTTL",
        ];
        if self.replaces {
            words.push(b"REPLACE");
        }
        let target = PartTarget::Slot(self.destination_slot);
        part(target, Some(LinkMessage::Clocks(clocks)), &words)
    }

    /// `None` for COPY.
    pub(crate) fn remove_source(&self) -> Option<PlannedPart> {
        (self.rule != TransferRule::Copy).then(|| self.at_source(&[b"DEL", &self.source]))
    }

    /// The reply after all steps.
    pub(crate) fn success(&self) -> &'static [u8] {
        if self.rule == TransferRule::Rename {
            b"+OK\r\n"
        } else {
            b":1\r\n"
        }
    }

    /// The reply if the source does not exist.
    pub(crate) fn missing_source(&self) -> Vec<u8> {
        match self.rule {
            TransferRule::Rename | TransferRule::RenameNx => {
                format!("-{}\r\n", Error::NoSuchKey).into()
            }
            TransferRule::Copy | TransferRule::Move => b":0\r\n".to_vec(),
        }
    }

    /// The reply if the destination could not be written. An existing one is not an error.
    pub(crate) fn write_failure(&self, error: Vec<u8>) -> Vec<u8> {
        if error.starts_with(b"-BUSYKEY ") {
            b":0\r\n".to_vec()
        } else {
            error
        }
    }
}

/// Returns the Unix ms in a reply to TIME.
pub(crate) fn read_time_ms(reply: &[u8]) -> Option<u64> {
    let [seconds, microseconds] = split_elements(reply)?[..] else {
        return None;
    };
    let number = |element: &[u8]| parse_u64(read_bulk(element)?);
    number(seconds)?
        .checked_mul(1000)?
        .checked_add(number(microseconds)? / 1000)
}

#[cfg(test)]
mod tests {
    use super::{ClockReadings, KeyTransfer, SourceValue};
    use larder_command::core::spec::handling::TransferRule;
    use larder_resp::args::OwnedArgs;
    use larder_resp::error::Error;

    fn transfer(rule: TransferRule, line: &str) -> Result<KeyTransfer, Error> {
        let args = OwnedArgs::from_slices(&line.split(' ').collect::<Vec<_>>());
        KeyTransfer::new(rule, args.as_args(), 0, Default::default(), |number| {
            usize::try_from(number).or(Err(Error::DbOutOfRange))
        })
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
            let clocks = ClockReadings {
                destination_ms: 1,
                source_ms: 1,
            };
            let request = transfer.write_destination(&value, clocks).bytes;
            let request = String::from_utf8_lossy(&request);
            assert!(
                request.contains("$1\r\nb\r\n$1\r\n0\r\n$3\r\nabc\r\n$6\r\nABSTTL"),
                "{request}"
            );
            assert_eq!(request.contains("REPLACE"), replaces, "{line}");
        }
        for line in [
            "COPY a b DB",
            "COPY a b DB -1",
            "COPY a a DB 0",
            "COPY a b DB x",
            "COPY a b NX",
        ] {
            assert!(transfer(TransferRule::Copy, line).is_err(), "{line}");
        }
    }

    #[test]
    fn missing_and_expired_sources_have_no_value() {
        assert_eq!(SourceValue::parse(b"$-1\r\n", b":-2\r\n"), None);
        assert_eq!(SourceValue::parse(b"$-1\r\n", b":5\r\n"), None);
        assert_eq!(SourceValue::parse(b"$1\r\na\r\n", b":-2\r\n"), None);
        let value = SourceValue::parse(b"$1\r\na\r\n", b":5\r\n");
        assert_eq!(
            value,
            Some(SourceValue {
                payload: b"a",
                expires_at_ms: 5
            })
        );
    }
}
