//! The replication protocol of the source of an import.
//!
//! The source is untrusted. A value or a command may have [`ITEM_MAX_BYTES`], and only one is held
//! at a time.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};

use larder_rdb::reader::{Batch, BatchReader};
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// Longest value or command. RESTORE accepts no more by default.
pub const ITEM_MAX_BYTES: usize = 512 << 20;
/// Time after which a read returns without bytes, so that the import can acknowledge and end.
const POLL: Duration = Duration::from_millis(50);
/// Polls without a byte after which the source counts as lost: `repl-timeout` of Redis.
const SILENT_POLLS_MAX: u32 = 1200;
const LINE_MAX_BYTES: usize = 1024;
const COPY_BYTES: usize = 64 * 1024;
/// Length of the mark after a snapshot without a length.
const END_MARK_BYTES: u64 = 40;
/// Parts of the errors by which Redis and Larder only postpone a replica.
const POSTPONEMENTS: [&str; 3] = ["-LOADING ", "Can't SYNC while", "try again later"];

/// The source has answered PSYNC with this error, and will do so until an operator acts.
#[derive(Debug, thiserror::Error)]
#[error("the source refuses PSYNC: {0}")]
pub struct Refusal(String);

/// A place in the replication stream of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamPosition {
    /// The source's replication ID.
    pub id: String,
    pub offset: u64,
    /// The selected database.
    pub db: u64,
}

/// Connects to the source and logs in. Another thread does the work, because the lookup of a host
/// name cannot be interrupted, and a cancellation must not wait for a silent name server.
pub(super) fn connect(
    source: ServerTarget,
    is_cancelled: &AtomicBool,
) -> anyhow::Result<ServerConnection> {
    let (report, opened) = mpsc::channel();
    thread::Builder::new().spawn(move || drop(report.send(ServerConnection::open(&source))))?;

    loop {
        match opened.recv_timeout(POLL) {
            Err(RecvTimeoutError::Timeout) if !is_cancelled.load(Ordering::Acquire) => {}
            result => return result.context("the connection was cancelled")?,
        }
    }
}

/// A connection on which the source treats this process as its replica.
pub struct ReplicationLink<'a> {
    connection: ServerConnection,
    is_cancelled: &'a AtomicBool,
    silent_polls: u32,
}

impl<'a> ReplicationLink<'a> {
    /// Connects and describes this replica. `port` is its own, if it has one.
    ///
    /// # Errors
    /// One line for the operator, as for all methods.
    pub fn open(
        source: &ServerTarget,
        port: Option<u16>,
        is_cancelled: &'a AtomicBool,
    ) -> anyhow::Result<Self> {
        let mut connection = connect(source.clone(), is_cancelled)?;
        connection.call_status(&["PING"])?;
        // Older servers know none of these options. Valkey 9 sends hashes with field TTLs only to
        // its own version.
        if let Some(port) = port {
            let _ = connection.call_status(&["REPLCONF", "listening-port", &port.to_string()]);
        }
        let _ = connection.call_status(&["REPLCONF", "capa", "eof", "capa", "psync2"]);
        let _ = connection.call_status(&["REPLCONF", "version", "9.0.0"]);
        Self::over(connection, is_cancelled)
    }

    /// Uses a connection that has logged in, and has sent its REPLCONF options.
    pub fn over(
        connection: ServerConnection,
        is_cancelled: &'a AtomicBool,
    ) -> anyhow::Result<Self> {
        connection.limit_reads(POLL)?;
        Ok(Self {
            connection,
            is_cancelled,
            silent_polls: 0,
        })
    }

    /// Asks for the stream after `known`. Returns its position, and whether a snapshot comes first.
    /// The error may be a [`Refusal`].
    pub fn synchronize(
        &mut self,
        known: Option<&StreamPosition>,
    ) -> anyhow::Result<(StreamPosition, bool)> {
        let (id, offset) = known.map_or(("?", "-1".to_owned()), |known| {
            (&known.id, known.offset.saturating_add(1).to_string())
        });
        self.connection.send_command(&["PSYNC", id, &offset])?;

        let line = self.line()?;
        match (&line.split(' ').collect::<Vec<_>>()[..], known.cloned()) {
            (["+FULLRESYNC", id, offset, ..], _) => {
                let offset = offset
                    .parse()
                    .map_err(|_| anyhow!("invalid reply to PSYNC"))?;
                Ok((
                    StreamPosition {
                        id: (*id).to_owned(),
                        offset,
                        db: 0,
                    },
                    true,
                ))
            }
            (["+CONTINUE", id], Some(known)) => Ok((
                StreamPosition {
                    id: (*id).to_owned(),
                    ..known
                },
                false,
            )),
            (["+CONTINUE"], Some(known)) => Ok((known, false)),
            _ => {
                let reply = line.trim_start_matches('-').escape_default().to_string();
                if POSTPONEMENTS.iter().any(|part| line.contains(part)) {
                    bail!("the source postpones PSYNC: {reply}");
                }
                Err(Refusal(reply).into())
            }
        }
    }

    /// Asks for a snapshot without later changes.
    pub fn request_snapshot(&mut self) -> anyhow::Result<()> {
        // Redis refuses SYNC while a reply is unsent.
        self.connection
            .send_command(&["REPLCONF", "rdb-only", "1"])?;
        self.line()?;
        self.connection.send_command(&["SYNC"])
    }

    /// Passes the batches of the snapshot that comes next to `visit`. An error of `visit` is
    /// returned as the inner one.
    pub fn read_snapshot(
        &mut self,
        mut visit: impl FnMut(&Batch) -> anyhow::Result<()>,
    ) -> anyhow::Result<anyhow::Result<()>> {
        let length = self.snapshot_header()?;
        let unreadable = "cannot read the snapshot";
        let mut reader = BatchReader::open(&mut *self, ITEM_MAX_BYTES).context(unreadable)?;
        while let Some(batch) = reader.next_batch().context(unreadable)? {
            if let Err(reason) = visit(&batch) {
                return Ok(Err(reason));
            }
        }
        let position = reader.position();
        let surplus = reader.into_surplus();
        self.connection.unread(surplus);
        let rest = length
            .parse::<u64>()
            .map_or(END_MARK_BYTES, |length| length.saturating_sub(position));
        io::copy(&mut self.take(rest), &mut io::sink()).context(unreadable)?;
        Ok(Ok(()))
    }

    /// Copies the snapshot of [`Self::request_snapshot`] without decoding it, and returns its size.
    pub fn copy_snapshot(&mut self, sink: &mut impl Write) -> anyhow::Result<u64> {
        let header = self.snapshot_header()?;
        let Some(mark) = header.strip_prefix("EOF:") else {
            let length = header
                .parse()
                .map_err(|_| anyhow!("the snapshot has an invalid length"))?;
            return Ok(io::copy(&mut self.take(length), sink)?);
        };
        let mut buffer = vec![0; COPY_BYTES];
        let mut held = 0;
        let mut copied = 0;
        while buffer[..held] != *mark.as_bytes() {
            held += self.read(&mut buffer[held..])?;
            // The last bytes stay, because they may be the mark.
            let ready = held.saturating_sub(mark.len());
            sink.write_all(&buffer[..ready])?;
            buffer.copy_within(ready..held, 0);
            held -= ready;
            copied += ready as u64;
        }
        Ok(copied)
    }

    /// Reads the line before a snapshot: its length, or `EOF:` and the mark at its end.
    fn snapshot_header(&mut self) -> anyhow::Result<String> {
        let line = self.line()?;
        let header = line.strip_prefix('$').map(str::to_owned);
        header.with_context(|| format!("the source sends no snapshot: {}", line.escape_default()))
    }

    /// Reads a line. The source sends empty ones while it prepares a snapshot.
    fn line(&mut self) -> anyhow::Result<String> {
        let mut line = Vec::new();
        let mut byte = [0];
        while line.len() < LINE_MAX_BYTES && (byte != *b"\n" || line.is_empty()) {
            self.read_exact(&mut byte)
                .context("no reply from the source")?;
            line.extend(byte.into_iter().filter(|byte| !b"\r\n".contains(byte)));
        }
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Tells the source the offset up to which the target has its changes.
    pub fn acknowledge(&mut self, offset: u64) -> anyhow::Result<()> {
        self.connection
            .send_command(&["REPLCONF", "ACK", &offset.to_string()])
    }

    /// Reads once. Returns 0 if no bytes have come within a short time.
    ///
    /// # Errors
    /// The connection has ended or has been silent for long, or the import is cancelled.
    pub fn poll(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_cancelled.load(Ordering::Acquire) {
            return Err(io::Error::other("the import was cancelled"));
        }
        match self.connection.read(buffer) {
            Ok(0) => Err(io::Error::other("the source closed the connection")),
            Ok(read) => {
                self.silent_polls = 0;
                Ok(read)
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) =>
            {
                self.silent_polls += 1;
                if self.silent_polls < SILENT_POLLS_MAX {
                    Ok(0)
                } else {
                    Err(io::ErrorKind::TimedOut.into())
                }
            }
            Err(error) => Err(error),
        }
    }
}

impl Read for ReplicationLink<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let read @ 1.. = self.poll(buffer)? {
                return Ok(read);
            }
        }
    }
}
