//! Splits the replication stream of a source into commands and transactions, and counts their
//! offsets.

use crate::redis::replicaof::source::{ITEM_MAX_BYTES, StreamPosition};
use anyhow::{Context, bail};
use larder_base::num::parse_i64;
use larder_resp::args::OwnedArgs;
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// Longest command or transaction: the largest value, and the words around it.
const MESSAGE_MAX_BYTES: usize = 2 * ITEM_MAX_BYTES;
/// Memory of a command beyond its bytes.
const COMMAND_OVERHEAD_BYTES: usize = 64;

/// A part of the stream.
#[derive(Debug)]
pub enum StreamMessage {
    /// A command, or those of a transaction, each with its database.
    Commands(Vec<(u64, OwnedArgs)>),
    /// The source waits for an acknowledgement.
    AckRequest,
}

/// The state between two reads.
#[derive(Debug, Default)]
pub struct CommandStream {
    scanner: Scanner,
    input: Vec<u8>,
    used: usize,
    /// The end of the last message.
    position: StreamPosition,
    /// The same for the last command.
    offset: u64,
    db: u64,
    /// The commands since MULTI, and their memory.
    transaction: Option<(Vec<(u64, OwnedArgs)>, usize)>,
}

impl CommandStream {
    /// Begins at a position between two messages.
    pub fn new(position: StreamPosition) -> Self {
        Self {
            offset: position.offset,
            db: position.db,
            position,
            ..Self::default()
        }
    }

    /// The position after the last message, from which a new connection can continue.
    pub fn position(&self) -> &StreamPosition {
        &self.position
    }

    /// Adds the next bytes of the stream.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.input.drain(..std::mem::take(&mut self.used));
        self.input.extend_from_slice(bytes);
    }

    /// The next message; `None` if it is not complete yet.
    ///
    /// # Errors
    /// The stream is invalid, or the message is too long.
    pub fn next_message(&mut self) -> anyhow::Result<Option<StreamMessage>> {
        loop {
            let input = &self.input[self.used..];
            let held_bytes = self.transaction.as_ref().map_or(0, |(_, bytes)| *bytes);
            if input.len() + held_bytes > MESSAGE_MAX_BYTES {
                bail!(
                    "the source sends a command or transaction of more than {MESSAGE_MAX_BYTES} bytes"
                );
            }
            let scanned = if input.is_empty() {
                return Ok(None);
            } else {
                self.scanner
                    .scan(input, &RequestLimits::new(ITEM_MAX_BYTES, true))
            };
            let (length, command) = match scanned {
                Scan::Request { consumed_bytes } => {
                    (consumed_bytes, Some(self.scanner.args(input).to_owned()))
                }
                Scan::Nothing { consumed_bytes } => (consumed_bytes, None),
                Scan::Incomplete { .. } => return Ok(None),
                Scan::Error(_) => bail!("the source sends an invalid command"),
            };
            self.used += length;
            self.offset = self.offset.saturating_add(length as u64);
            let message = command
                .map(|command| self.accept(command, length))
                .transpose()?
                .flatten();
            if self.transaction.is_none() {
                self.position.offset = self.offset;
                self.position.db = self.db;
            }
            if message.is_some() {
                return Ok(message);
            }
        }
    }

    fn accept(
        &mut self,
        command: OwnedArgs,
        length: usize,
    ) -> anyhow::Result<Option<StreamMessage>> {
        let args = command.as_args();
        match args[0].to_ascii_lowercase().as_slice() {
            b"ping" => {}
            b"replconf" => return Ok(Some(StreamMessage::AckRequest)),
            b"select" => {
                let db = args
                    .get(1)
                    .and_then(parse_i64)
                    .and_then(|db| u32::try_from(db).ok());
                self.db = db.context("the source selects an invalid database")?.into();
            }
            b"multi" => _ = self.transaction.get_or_insert_default(),
            b"exec" => {
                return Ok(self
                    .transaction
                    .take()
                    .map(|(commands, _)| StreamMessage::Commands(commands)));
            }
            _ => match &mut self.transaction {
                Some((commands, bytes)) => {
                    commands.push((self.db, command));
                    *bytes += length + COMMAND_OVERHEAD_BYTES;
                }
                None => return Ok(Some(StreamMessage::Commands(vec![(self.db, command)]))),
            },
        }
        Ok(None)
    }
}
