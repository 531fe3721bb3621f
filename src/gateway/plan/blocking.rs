//! Blocking commands that the gateway forwards to another node, rewritten when their slot moves.
//!
//! The command keeps its deadline, so each forwarding sends the remaining time. XREAD's `$` means
//! the last ID at arrival. The command's own link may have to be opened, so the gateway first reads
//! that ID on a shared one.

use std::fmt::Write;
use std::time::Duration;

use super::transaction::in_transaction;
use super::{PlannedPart, merge};
use crate::link::encode_request;
use larder_base::clock::{UnixTime, millis};
use larder_base::num::parse_u64;
use larder_base::slot::Slot;
use larder_command::cluster::gateway::may_have_effects;
use larder_command::core::registry::Command;
use larder_command::core::spec::handling::TimeoutArg;
use larder_command::data::stream::read;
use larder_command::dispatch::block_client;
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::reply_framing::{parse_array_header, split_elements};

/// Shortest timeout that is sent, because 0 means no timeout.
const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// Asks a node for the ID of this connection.
pub(crate) const CLIENT_ID_REQUEST: &[u8] = b"*2\r\n$6\r\nCLIENT\r\n$2\r\nID\r\n";

/// Encodes CLIENT UNBLOCK for the connection `id`; `why` is TIMEOUT or ERROR.
pub(crate) fn unblock_request(id: u64, why: &str) -> Vec<u8> {
    encode_request(&["CLIENT", "UNBLOCK", &id.to_string(), why])
}

/// A blocking command that waits on another node.
pub struct RemoteBlockingCommand {
    /// The entry of the command.
    pub command: &'static Command,
    /// The request as the client sent it.
    pub args: OwnedArgs,
    /// When the wait ends, or `None` if it has no timeout.
    pub deadline: Option<UnixTime>,
}

impl RemoteBlockingCommand {
    /// Prepares a command that has just arrived.
    pub(crate) fn new(command: &'static Command, args: Args<'_>, now: UnixTime) -> Self {
        let timeout = command.spec.blocking.map(|rule| rule.timeout);
        let text = timeout.and_then(|timeout| args.get(timeout.position(args)?));
        // An invalid timeout counts as none here, because the other node replies with the error.
        let timeout_ms = text.and_then(|text| match timeout {
            Some(TimeoutArg::Option(_)) => parse_u64(text).filter(|timeout_ms| *timeout_ms > 0),
            _ => block_client::parse_timeout(text).ok().flatten(),
        });
        let deadline = timeout_ms.map(|timeout_ms| now + Duration::from_millis(timeout_ms));
        Self {
            command,
            args: args.to_owned(),
            deadline,
        }
    }

    pub(crate) fn args(&self) -> Args<'_> {
        self.args.as_args()
    }

    /// Whether the command is one that waits for `kind`.
    pub(crate) fn waits_for(&self, kind: WaitKind) -> bool {
        let rule = self.command.spec.blocking;
        rule.is_some_and(|rule| rule.waits_for == kind)
    }

    /// Returns whether the command may write when it unblocks.
    pub(crate) fn writes(&self) -> bool {
        may_have_effects(self.command)
    }

    /// Encodes the request with the time that remains at `now`.
    pub(crate) fn request(&self, now: UnixTime) -> Vec<u8> {
        let args = self.args.as_args();
        let mut words: Vec<&[u8]> = args.iter().collect();
        let mut left = String::new();
        if let Some(deadline) = self.deadline
            && let Some(rule) = self.command.spec.blocking
            && let Some(place) = rule.timeout.position(args).and_then(|at| words.get_mut(at))
        {
            let left_ms = millis(deadline.since(now).max(TIMEOUT_MIN));
            let written = match rule.timeout {
                TimeoutArg::Option(_) => write!(left, "{left_ms}"),
                TimeoutArg::First | TimeoutArg::Last => {
                    write!(left, "{}.{:03}", left_ms / 1000, left_ms % 1000)
                }
            };
            // Writing to a string cannot fail.
            debug_assert!(written.is_ok());
            *place = left.as_bytes();
        }
        encode_request(&words)
    }

    /// The position of each `$`, with the name of its stream.
    fn dollar_signs(&self) -> Vec<(usize, &[u8])> {
        let args = self.args.as_args();
        // XREADGROUP has no `$`.
        let is_xread = self.waits_for(WaitKind::Stream);
        let Some(layout) = is_xread.then(|| read::layout(args)).flatten() else {
            return Vec::new();
        };
        let keys = layout.keys_at..layout.keys_at + layout.streams;
        let pairs = keys.map(|at| (at + layout.streams, args.get(at).unwrap_or_default()));
        pairs
            .filter(|(at, _)| args.get(*at) == Some(b"$"))
            .collect()
    }

    /// The request for the last ID of each stream with a `$`; `None` if there is none.
    pub(crate) fn last_ids_request(&self, slot: Slot) -> Option<PlannedPart> {
        let last_entry = |(_, key)| {
            OwnedArgs::from_slices(&[b"XREVRANGE".as_slice(), key, b"+", b"-", b"COUNT", b"1"])
        };
        let requests = Vec::from_iter(self.dollar_signs().into_iter().map(last_entry));
        let requests = requests.iter().map(OwnedArgs::as_args);
        (requests.len() > 0).then(|| in_transaction(slot, requests))
    }

    /// Replaces each `$` by the reply to [`Self::last_ids_request`]: with the last ID, or with
    /// `0-0` for an empty stream. After an error it stays.
    pub(crate) fn resolve_last_ids(&mut self, reply: &[u8]) {
        let mut words: Vec<&[u8]> = self.args.as_args().iter().collect();
        let entries = split_elements(reply).unwrap_or_default();
        for ((at, _), entry) in self.dollar_signs().into_iter().zip(entries) {
            words[at] = last_id(entry).unwrap_or(b"$");
        }
        self.args = OwnedArgs::from_slices(&words);
    }
}

/// Returns the ID of the first entry in a reply to XREVRANGE.
fn last_id(reply: &[u8]) -> Option<&[u8]> {
    match parse_array_header(reply)? {
        (0, _) => Some(b"0-0"),
        (_, at) => {
            let entry = reply.get(at..)?;
            let (_, at) = parse_array_header(entry)?;
            merge::read_bulk(merge::take_element(&mut entry.get(at..)?)?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{RemoteBlockingCommand, unblock_request};
    use larder_base::clock::UnixTime;
    use larder_base::slot::Slot;
    use larder_command::families;
    use larder_resp::args::OwnedArgs;

    fn command_at(line: &str, now_ms: u64) -> RemoteBlockingCommand {
        let args = OwnedArgs::from_slices(&line.split(' ').collect::<Vec<_>>());
        let command = families::table()
            .resolve(args.as_args())
            .expect("a command");
        RemoteBlockingCommand::new(command, args.as_args(), UnixTime::from_millis(now_ms))
    }

    fn sent(line: &str) -> String {
        let words = line.split(' ');
        let head = format!("*{}\r\n", words.clone().count());
        words.fold(head, |text, word| {
            format!("{text}${}\r\n{word}\r\n", word.len())
        })
    }

    #[test]
    fn the_remaining_timeout_is_sent() {
        for (line, later) in [
            ("BLPOP a b 10", "BLPOP a b 7.500"),
            ("BRPOP a 0", "BRPOP a 0"),
            ("BLMOVE a b LEFT RIGHT 2.6", "BLMOVE a b LEFT RIGHT 0.100"),
            ("BRPOPLPUSH a b 1", "BRPOPLPUSH a b 0.001"),
            ("BLMPOP 3 2 a b LEFT", "BLMPOP 0.500 2 a b LEFT"),
            ("BZPOPMIN a 1e1", "BZPOPMIN a 7.500"),
            ("BZMPOP 3 1 a MIN COUNT 5", "BZMPOP 0.500 1 a MIN COUNT 5"),
            (
                "XREAD COUNT 1 BLOCK 3000 STREAMS block 0",
                "XREAD COUNT 1 BLOCK 500 STREAMS block 0",
            ),
            ("XREAD BLOCK 0 STREAMS s 0", "XREAD BLOCK 0 STREAMS s 0"),
            (
                "XREADGROUP GROUP block block BLOCK 2600 STREAMS s >",
                "XREADGROUP GROUP block block BLOCK 100 STREAMS s >",
            ),
            ("XREAD STREAMS block 0", "XREAD STREAMS block 0"),
            ("BLPOP a nonsense", "BLPOP a nonsense"),
            ("BLPOP a -1", "BLPOP a -1"),
            ("XREAD BLOCK x STREAMS s 0", "XREAD BLOCK x STREAMS s 0"),
        ] {
            let request = command_at(line, 1_000_000).request(UnixTime::from_millis(1_002_500));
            assert_eq!(String::from_utf8_lossy(&request), sent(later), "{line}");
        }
        assert_eq!(
            unblock_request(7, "ERROR"),
            sent("CLIENT UNBLOCK 7 ERROR").into_bytes()
        );
    }

    #[test]
    fn last_ids_replace_dollar_signs() {
        let mut command = command_at("XREAD BLOCK 0 STREAMS a b c d $ 5 $ $", 0);
        let request = command.last_ids_request(Slot::FIRST).expect("a request");
        let reads = ["a", "c", "d"].map(|key| sent(&format!("XREVRANGE {key} + - COUNT 1")));
        assert_eq!(
            String::from_utf8_lossy(&request.bytes),
            sent("MULTI") + &reads.concat() + &sent("EXEC")
        );

        let entry = "*1\r\n*2\r\n$3\r\n7-1\r\n*2\r\n$1\r\nf\r\n$1\r\nv\r\n";
        let reply = format!("*3\r\n-WRONGTYPE it is none\r\n{entry}*0\r\n");
        command.resolve_last_ids(reply.as_bytes());
        assert_eq!(
            String::from_utf8_lossy(&command.request(UnixTime::ZERO)),
            sent("XREAD BLOCK 0 STREAMS a b c d $ 5 7-1 0-0")
        );

        let command = command_at("XREAD BLOCK 0 STREAMS a 5", 0);
        assert!(command.last_ids_request(Slot::FIRST).is_none());
    }
}
