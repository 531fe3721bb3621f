//! All errors that clients can receive, with the exact text of Redis 7.4 wherever Redis has the
//! error.
//!
//! A text is the error line without the leading `-` and the line end. Its first word is the code
//! that INFO errorstats counts. The reply writer replaces CR and LF by blanks. A handler that
//! returns an error has changed nothing and written no reply.

use crate::args::Args;
use larder_base::wait::{RetryReason, Wait};
use std::borrow::Cow;
use std::fmt;

/// Most bytes of a request that an error quotes, as in Redis.
const QUOTED_MAX_BYTES: usize = 128;
/// Longest code of an error.
const CODE_MAX_BYTES: usize = 30;

/// Declares the errors with a fixed text.
macro_rules! errors {
    ($($(#[$doc:meta])* $name:ident => $text:literal,)*) => {
        /// An error reply, or the reason why a request has no reply yet. `Display` formats its
        /// line.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Error {
            $(#[doc = concat!("`", $text, "`")] $name,)*
            /// `ERR wrong number of arguments for '<command>' command`, with `client|kill` for a
            /// subcommand.
            WrongArity(Cow<'static, str>),
            /// `ERR invalid expire time in '<command>' command`
            InvalidExpireTime(Cow<'static, str>),
            /// `MOVED <slot> <host>:<port>`; see [`Error::moved`].
            Moved { slot: u16, line: String },
            /// `CLUSTERDOWN … waits for …`: the gateway has given up holding the request.
            HoldEnded(String),
            /// The request was invalid. The connection is closed after the reply.
            Protocol(ProtocolError),
            /// A fixed line that only one command returns, including the code.
            Fixed(&'static str),
            /// A formatted line, including the code.
            Custom(String),
            /// No reply: the request must run again.
            Retry(RetryReason),
            /// No reply: the script must start again on the thread for long scripts.
            Offload,
        }

        impl Error {
            /// The line of an error with a fixed text.
            const fn fixed_text(&self) -> Option<&'static str> {
                match self {
                    $(Self::$name => Some($text),)*
                    Self::Fixed(text) => Some(text),
                    Self::Retry(_) | Self::Offload => Some("TRYAGAIN the command cannot wait here"),
                    _ => None,
                }
            }
        }
    };
}

errors! {
    Syntax => "ERR syntax error",
    WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value",
    NotAnInteger => "ERR value is not an integer or out of range",
    NotAFloat => "ERR value is not a valid float",
    OutOfRange => "ERR value is out of range",
    MustBePositive => "ERR value is out of range, must be positive",
    NoSuchKey => "ERR no such key",
    IndexOutOfRange => "ERR index out of range",
    OffsetOutOfRange => "ERR offset is out of range",
    BitOffset => "ERR bit offset is not an integer or out of range",
    StringTooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
    IncrementOverflow => "ERR increment or decrement would overflow",
    DecrementOverflow => "ERR decrement would overflow",
    IncrementNotFinite => "ERR increment would produce NaN or Infinity",
    TimeoutNotAFloat => "ERR timeout is not a float or out of range",
    TimeoutNotAnInteger => "ERR timeout is not an integer or out of range",
    TimeoutOutOfRange => "ERR timeout is out of range",
    Unblocked => "UNBLOCKED client unblocked via CLIENT UNBLOCK",
    TimeoutNegative => "ERR timeout is negative",
    InvalidCursor => "ERR invalid cursor",
    SameObject => "ERR source and destination objects are the same",
    KeyspaceOptions => "ERR NX and XX, GT or LT options at the same time are not compatible",
    GreaterAndLess => "ERR GT and LT options at the same time are not compatible",
    LcsOptions => "ERR If you want both the length and indexes, please just use IDX.",
    LcsTypes => "ERR The specified keys must contain string values",
    NotLfu => "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
        switching between policies at runtime LRU and LFU data will take some time to adjust.",
    IsLfu => "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching \
        between policies at runtime LRU and LFU data will take some time to adjust.",

    OutOfMemory => "OOM command not allowed when used memory > 'maxmemory'.",
    ReplicaOutOfMemory => "OOM command not allowed when the replica of its key has no room. Delete keys, raise \
        'maxmemory' or add a node.",
    NoReplicas => "NOREPLICAS Not enough good replicas to write.",
    ReadOnly => "READONLY You can't write against a read only replica.",
    Loading => "LOADING Redis is loading the dataset in memory",
    BusyScript => "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    BusyFunction => "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
    NotBusy => "NOTBUSY No scripts in execution right now.",
    Unkillable => "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either \
        wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
    BusyKey => "BUSYKEY Target key name already exists.",
    NoScript => "NOSCRIPT No matching script. Please use EVAL.",

    NoAuth => "NOAUTH Authentication required.",
    NoAuthHello => "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
        AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
        the same time",
    WrongPass => "WRONGPASS invalid username-password pair or user is disabled.",
    AuthNotConfigured => "ERR AUTH <password> called without any password configured for the default user. Are you \
        sure your configuration is correct?",
    NoPermissionKey => "NOPERM No permissions to access a key",
    NoPermissionChannel => "NOPERM No permissions to access a channel",
    NoProto => "NOPROTO unsupported protocol version",
    ProtoNotAnInteger => "ERR Protocol version is not an integer or out of range",

    ExecAbort => "EXECABORT Transaction discarded because of previous errors.",
    NestedMulti => "ERR MULTI calls can not be nested",
    ExecWithoutMulti => "ERR EXEC without MULTI",
    DiscardWithoutMulti => "ERR DISCARD without MULTI",
    WatchInsideMulti => "ERR WATCH inside MULTI is not allowed",
    NotInTransaction => "ERR Command not allowed inside a transaction",
    NotFromScript => "ERR This Redis command is not allowed from script",

    DbOutOfRange => "ERR DB index is out of range",
    InvalidFirstDb => "ERR invalid first DB index",
    InvalidSecondDb => "ERR invalid second DB index",
    SelectInCluster => "ERR SELECT is not allowed in cluster mode. For other databases, connect to the gateway at gateway-port",
    SwapdbInCluster => "ERR SWAPDB is not allowed in cluster mode",
    GatewaySwapdb => "ERR SWAPDB is not supported: the databases of a cluster are on different nodes. Use RENAME or MOVE",
    SelectOtherNode => "ERR SELECT of another database is not allowed in a transaction or script: it may be on another \
        node. Select the database first",
    KeyToOtherNode => "ERR MOVE or COPY to another database is not allowed in a transaction or script: it may be on \
        another node. Send the command on its own",
    CrossSlot => "CROSSSLOT Keys in request don't hash to the same slot",
    GatewayCrossSlot => "CROSSSLOT Keys in request don't hash to the same slot. Give them a common \
        hash tag, such as {x}, or use another database",
    ClusterDown => "CLUSTERDOWN The cluster is down",
    SlotNotServed => "CLUSTERDOWN Hash slot not served",
    DatabaseNotPlaced => "CLUSTERDOWN The cluster could not place the new database on a node; see larder cluster status",
    SlotBusy => "CLUSTERDOWN Slot is locked by a running script",
    ClusterDisabled => "ERR This instance has cluster support disabled",

    NoSuchClient => "ERR No such client",
    ClientName => "ERR Client names cannot contain spaces, newlines or special characters.",
    InvalidCommand => "ERR Invalid command specified",
    NoKeyArguments => "ERR The command has no key arguments",
    InvalidCommandArity => "ERR Invalid number of arguments specified for command",
    InvalidCommandArguments => "ERR Invalid arguments specified for command",
    NumkeysNotPositive => "ERR numkeys should be greater than 0",
    DebugRefused => "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can \
        run it from a local connection, otherwise you need to set this option in the configuration file, and then \
        restart the server.",
}

impl Error {
    /// Lets the request wait and run again.
    pub const fn wait(wait: Wait) -> Self {
        Self::Retry(RetryReason::Wait(wait))
    }

    /// Whether the request has not failed, but runs again.
    pub const fn runs_again(&self) -> bool {
        matches!(self, Self::Retry(_) | Self::Offload)
    }

    /// The reply to an EXEC that runs nothing because of `cause`.
    pub fn exec_aborted_by(cause: &Self) -> Self {
        let cause = cause.to_string();
        let cause = cause.strip_prefix("ERR ").unwrap_or(&cause);
        Self::Custom(format!(
            "EXECABORT Transaction discarded because of: {cause}"
        ))
    }

    /// Adds the way out for a gateway's client to an error about keys of different slots.
    #[must_use]
    pub fn with_hash_tag_hint(&self) -> Self {
        let text = self.to_string();
        Self::Custom(format!(
            "{}. Give the keys a common hash tag, such as {{x}}, or use another database",
            text.trim_end_matches('.')
        ))
    }

    /// Wrong number of arguments for a command or `container|subcommand`.
    pub fn wrong_arity(command: impl Into<Cow<'static, str>>) -> Self {
        Self::WrongArity(command.into())
    }

    /// A TTL that is zero, negative or too large.
    pub fn invalid_expire_time(command: impl Into<Cow<'static, str>>) -> Self {
        Self::InvalidExpireTime(command.into())
    }

    /// The command `args[0]` does not exist. Quotes up to 128 bytes of its name, and of its
    /// arguments together.
    pub fn unknown_command(args: Args<'_>) -> Self {
        let mut quoted = String::new();
        for argument in args.from_index(1).iter() {
            if quoted.len() >= QUOTED_MAX_BYTES {
                break;
            }
            let text = quote(argument, QUOTED_MAX_BYTES - quoted.len());
            quoted.push('\'');
            quoted.push_str(&text);
            quoted.push_str("' ");
        }
        let name = quote(args.get(0).unwrap_or_default(), QUOTED_MAX_BYTES);
        Self::Custom(format!(
            "ERR unknown command '{name}', with args beginning with: {quoted}"
        ))
    }

    /// The command has no subcommand of this name.
    pub fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Self {
        Self::Custom(format!(
            "ERR unknown subcommand '{}'. Try {} HELP.",
            quote(subcommand, QUOTED_MAX_BYTES),
            command.to_ascii_uppercase()
        ))
    }

    /// The subcommand exists, but not with these arguments.
    pub fn bad_subcommand(command: &str, subcommand: &[u8]) -> Self {
        Self::Custom(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
            quote(subcommand, QUOTED_MAX_BYTES),
            command.to_ascii_uppercase()
        ))
    }

    /// The ACL rules of `user` do not allow `command`.
    pub fn no_permission_for_command(user: &str, command: &str) -> Self {
        Self::Custom(format!(
            "NOPERM User {user} has no permissions to run the '{command}' command"
        ))
    }

    /// Another node owns the slot permanently.
    pub fn moved(slot: u16, host: &str, port: u16) -> Self {
        Self::Moved {
            slot,
            line: format!("MOVED {slot} {host}:{port}"),
        }
    }

    /// Formats an error with the code `ERR`.
    pub fn err(text: impl fmt::Display) -> Self {
        Self::Custom(format!("ERR {text}"))
    }
}

/// The code of an error line, which is its first word. As in Redis, a line of a script without a
/// space near its start has the code `ERR`.
pub fn code_of(line: &[u8]) -> Cow<'_, str> {
    let start = &line[..line.len().min(CODE_MAX_BYTES + 1)];
    // In a reply, spaces replace line ends.
    match start
        .iter()
        .position(|byte| matches!(byte, b' ' | b'\r' | b'\n'))
    {
        Some(end) => String::from_utf8_lossy(&start[..end]),
        None => Cow::Borrowed("ERR"),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongArity(command) => {
                write!(
                    formatter,
                    "ERR wrong number of arguments for '{command}' command"
                )
            }
            Self::InvalidExpireTime(command) => {
                write!(formatter, "ERR invalid expire time in '{command}' command")
            }
            Self::Protocol(error) => write!(formatter, "ERR {error}"),
            Self::HoldEnded(line) | Self::Moved { line, .. } | Self::Custom(line) => {
                formatter.write_str(line)
            }
            fixed => formatter.write_str(fixed.fixed_text().unwrap_or("ERR")),
        }
    }
}

impl std::error::Error for Error {}

impl From<ProtocolError> for Error {
    fn from(error: ProtocolError) -> Self {
        Self::Protocol(error)
    }
}

/// Quotes up to `max` bytes of a request, up to the first NUL as in C.
fn quote(bytes: &[u8], max: usize) -> Cow<'_, str> {
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len()).min(max);
    String::from_utf8_lossy(&bytes[..end])
}

/// Reason why input is not a valid request. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The count line has no valid number, or exceeds the limit.
    #[error("Protocol error: invalid multibulk length")]
    InvalidCount,
    /// A length line has no valid number, a negative one, or exceeds the limit.
    #[error("Protocol error: invalid bulk length")]
    InvalidLength,
    /// A bulk string begins with this byte instead of `$`.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.0))]
    ExpectedBulk(u8),
    /// The count line exceeds its maximum length.
    #[error("Protocol error: too big mbulk count string")]
    TooBigCount,
    /// A length line exceeds its maximum length.
    #[error("Protocol error: too big bulk count string")]
    TooBigLength,
    /// An inline request exceeds its maximum length.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// The request exceeds [`REQUEST_MAX_BYTES`](larder_base::limits::REQUEST_MAX_BYTES).
    #[error("Protocol error: too big request")]
    TooBigRequest,
    /// The received requests exceed `client-query-buffer-limit`.
    #[error(
        "Protocol error: unprocessed requests exceed the maximum size (client-query-buffer-limit)"
    )]
    TooMuchInput,
    /// Too many arguments before authentication.
    #[error("Protocol error: unauthenticated multibulk length")]
    UnauthenticatedCount,
    /// A too long argument before authentication.
    #[error("Protocol error: unauthenticated bulk length")]
    UnauthenticatedLength,
    /// An inline request has an unclosed quote.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// An inline request contains a NUL byte.
    #[error("Protocol error: NUL byte in inline request")]
    NulInInline,
    /// A count or length line has a CR without LF.
    #[error("Protocol error: expected LF after CR")]
    LineWithoutLf,
    /// A bulk string is not followed by CR LF.
    #[error("Protocol error: expected CRLF after bulk")]
    BulkWithoutCrlf,
}

#[cfg(test)]
mod tests {
    use super::{Error, ProtocolError};
    use crate::args::OwnedArgs;

    #[test]
    fn formatted_lines_match_redis() {
        let cases = [
            (
                Error::wrong_arity("get"),
                "ERR wrong number of arguments for 'get' command",
            ),
            (
                Error::invalid_expire_time("set"),
                "ERR invalid expire time in 'set' command",
            ),
            (
                Error::unknown_subcommand("client", b"foo"),
                "ERR unknown subcommand 'foo'. Try CLIENT HELP.",
            ),
            (
                Error::no_permission_for_command("bob", "client|kill"),
                "NOPERM User bob has no permissions to run the 'client|kill' command",
            ),
            (
                Error::moved(3999, "10.0.0.1", 6379),
                "MOVED 3999 10.0.0.1:6379",
            ),
            (
                Error::from(ProtocolError::ExpectedBulk(b'x')),
                "ERR Protocol error: expected '$', got 'x'",
            ),
            (
                Error::OutOfMemory,
                "OOM command not allowed when used memory > 'maxmemory'.",
            ),
            (Error::err("custom text"), "ERR custom text"),
        ];
        for (error, line) in cases {
            assert_eq!(error.to_string(), line);
        }
    }

    #[test]
    fn an_unknown_command_quotes_at_most_128_bytes_of_arguments() {
        let line = |arguments: &[&[u8]]| {
            Error::unknown_command(OwnedArgs::from_slices(arguments).as_args()).to_string()
        };
        assert_eq!(
            line(&[b"foo"]),
            "ERR unknown command 'foo', with args beginning with: "
        );
        assert_eq!(
            line(&[b"foo", b"a", b"b\0c"]),
            "ERR unknown command 'foo', with args beginning with: 'a' 'b' "
        );
        let long = [b'x'; 200];
        let name = "x".repeat(128);
        assert_eq!(
            line(&[&long, &long, b"more"]),
            format!("ERR unknown command '{name}', with args beginning with: '{name}' ")
        );
        let half = "x".repeat(100);
        assert_eq!(
            line(&[b"f", &long[..100], &long[..100], b"more"]),
            format!(
                "ERR unknown command 'f', with args beginning with: '{half}' '{}' ",
                "x".repeat(25)
            )
        );
    }
}
