//! A second connection to the source of an import, which reads single keys. Its user needs more
//! permissions than a replica, so an import opens it only if it must.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{anyhow, bail};
use redis_protocol::resp2::types::OwnedFrame;

use super::source::connect;
use larder_base::clock::Clock;
use larder_rdb::value_dump::FOOTER_BYTES;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;
use larder_resp::args::{Args, OwnedArgs};

/// Attempts of a pipeline. The pause before each one is longer by this step.
const ATTEMPTS: u32 = 5;
const RETRY_STEP: Duration = Duration::from_millis(250);
/// The commands that read a key. The last one is exact, but needs Redis 7.
pub const VALUE_COMMANDS: [&str; 3] = ["DUMP", "PTTL", "PEXPIRETIME"];
const PERMISSIONS: &str = "~* +select +dump +pttl +pexpiretime +command|getkeys";

/// A database and a key.
pub type DbKey = (u64, Box<[u8]>);

/// The state of a key.
#[derive(Debug)]
pub struct FetchedValue {
    /// A DUMP payload without its footer.
    pub value: Vec<u8>,
    /// Unix ms.
    pub expires_at_ms: Option<u64>,
}

impl FetchedValue {
    /// Decodes the replies to [`VALUE_COMMANDS`]; `None` for a missing key.
    ///
    /// # Errors
    /// The error reply of the server.
    pub fn from_replies(replies: &[OwnedFrame], now_ms: u64) -> anyhow::Result<Option<Self>> {
        use OwnedFrame::{BulkString, Error, Integer, Null};
        let (payload, expires_at_ms) = match replies {
            [Error(text), ..] | [_, Error(text), _] => bail!("{}", text.escape_default()),
            [Null, ..] | [_, Integer(-2), _] | [_, _, Integer(-2)] => return Ok(None),
            [BulkString(payload), _, Integer(at_ms)] => (payload, u64::try_from(*at_ms).ok()),
            [BulkString(payload), Integer(ttl_ms), _] => (
                payload,
                u64::try_from(*ttl_ms).ok().map(|ttl_ms| now_ms + ttl_ms),
            ),
            _ => bail!("invalid reply to DUMP"),
        };
        let value = payload[..payload.len().saturating_sub(FOOTER_BYTES)].to_vec();
        Ok(Some(Self {
            value,
            expires_at_ms,
        }))
    }
}

/// Reads single keys of the source. It connects at the first use, and again after a connection was
/// lost.
pub struct KeyReader<'a> {
    source: &'a dyn Fn() -> anyhow::Result<ServerTarget>,
    is_cancelled: &'a AtomicBool,
    clock: &'a Clock,
    connection: Option<ServerConnection>,
}

/// The error for a refusal of the source.
fn refusal(text: &str) -> anyhow::Error {
    match text.starts_with("NOPERM") {
        true => {
            anyhow!(
                "keys must be copied by value, for which the source's user needs {PERMISSIONS} ({text})"
            )
        }
        false => anyhow!("the source refuses to read a key: {text}"),
    }
}

impl<'a> KeyReader<'a> {
    pub fn new(
        source: &'a dyn Fn() -> anyhow::Result<ServerTarget>,
        is_cancelled: &'a AtomicBool,
        clock: &'a Clock,
    ) -> Self {
        Self {
            source,
            is_cancelled,
            clock,
            connection: None,
        }
    }

    /// Runs a pipeline of commands that only read. Returns one reply for each.
    ///
    /// # Errors
    /// The source does not answer.
    pub fn run(&mut self, commands: &[OwnedArgs]) -> anyhow::Result<Vec<OwnedFrame>> {
        let mut pipeline = Vec::new();
        for command in commands {
            command.as_args().encode_into(&mut pipeline);
        }
        let mut result = self.run_once(&pipeline, commands.len());
        for attempt in 1..ATTEMPTS {
            if result.is_ok() || self.is_cancelled.load(Ordering::Acquire) {
                break;
            }
            // The source may only have closed an idle connection, so the second attempt does not
            // wait.
            thread::sleep(RETRY_STEP * (attempt - 1));
            result = self.run_once(&pipeline, commands.len());
        }
        result
    }

    fn run_once(&mut self, pipeline: &[u8], commands: usize) -> anyhow::Result<Vec<OwnedFrame>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let mut connection = connect((self.source)()?, self.is_cancelled)?;
                // Only a Larder cluster needs it. If that has refused it, SELECT fails.
                let _ = connection.announce_databases();
                connection
            }
        };
        connection.send(pipeline)?;
        let replies = (0..commands)
            .map(|_| connection.reply())
            .collect::<anyhow::Result<_>>()?;
        self.connection = Some(connection);
        Ok(replies)
    }

    /// Asks the source for the keys of a command that Larder does not know.
    ///
    /// # Errors
    /// The source does not answer, or refuses COMMAND GETKEYS.
    pub(crate) fn keys_of(&mut self, args: Args<'_>) -> anyhow::Result<Vec<Vec<u8>>> {
        let words: Vec<&[u8]> = [&b"COMMAND"[..], b"GETKEYS"]
            .into_iter()
            .chain(args.iter())
            .collect();
        match self.run(&[OwnedArgs::from_slices(&words)])?.pop() {
            Some(OwnedFrame::Array(keys)) => Ok(strings_of(keys)),
            Some(OwnedFrame::Error(text)) if text.contains("no key arguments") => Ok(Vec::new()),
            Some(OwnedFrame::Error(text)) => Err(refusal(&text.escape_default().to_string())),
            _ => bail!("invalid reply to COMMAND GETKEYS"),
        }
    }

    /// The current values of keys; `None` for a missing one.
    ///
    /// # Errors
    /// The source does not answer, or refuses a command.
    pub fn fetch(&mut self, keys: &[DbKey]) -> anyhow::Result<Vec<Option<FetchedValue>>> {
        let mut commands = Vec::new();
        for (db, key) in keys {
            commands.push(OwnedArgs::from_slices(&["SELECT", &db.to_string()]));
            commands
                .extend(VALUE_COMMANDS.map(|name| OwnedArgs::from_slices(&[name.as_bytes(), key])));
        }
        let replies = self.run(&commands)?;
        let now_ms = self.clock.wall_ms();
        let value = |((db, _), replies): (&DbKey, &[OwnedFrame])| match &replies[0] {
            // A connection begins in database 0, so a refusal to select that one does no harm.
            OwnedFrame::Error(text) if *db != 0 => Err(refusal(&text.escape_default().to_string())),
            _ => FetchedValue::from_replies(&replies[1..], now_ms)
                .map_err(|text| refusal(&text.to_string())),
        };
        keys.iter()
            .zip(replies.chunks(1 + VALUE_COMMANDS.len()))
            .map(value)
            .collect()
    }
}

/// The bulk strings among the elements of a reply.
pub fn strings_of(elements: Vec<OwnedFrame>) -> Vec<Vec<u8>> {
    let string = |element| {
        if let OwnedFrame::BulkString(string) = element {
            Some(string)
        } else {
            None
        }
    };
    elements.into_iter().filter_map(string).collect()
}
