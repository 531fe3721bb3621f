//! Blocking connection to a server. Each step has a timeout and replies have a size limit. It never
//! retries.

use std::collections::HashMap;
use std::io::{self, Read};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use socket2::SockRef;

use crate::endpoint::{BlockingSocket, ServerTarget};
use crate::tls;
use larder_resp::args::OwnedArgs;
use larder_resp::reply_framing::{ReplyFramer, is_nesting_within};

/// Maximum size of a reply: the DUMP of the largest value that RESTORE accepts by default, and some
/// more.
const REPLY_BYTES_MAX: usize = 513 * 1024 * 1024;
/// Maximum size of the reply to a command of a handshake.
const STATUS_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of lines in an array. A decoded element takes about 50 bytes, however short it
/// is.
const ARRAY_LINES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 64 * 1024;
/// Maximum nesting of a reply, since `redis-protocol` decodes recursively. Redis's replies stay
/// below ten levels.
const REPLY_LEVELS_MAX: usize = 16;
/// The first byte of a TLS record with an alert, which a TLS port sends in answer to an unencrypted
/// request.
const TLS_ALERT: u8 = 21;
const INVALID_REPLY: &str = "invalid reply: is this a Redis-protocol port?";

/// Values of `field:value` lines, by field.
pub type Fields = HashMap<String, String>;

/// A blocking connection to a client port. As a reader, it gives the bytes after the last reply.
pub struct ServerConnection {
    socket: Box<dyn BlockingSocket>,
    /// It keeps its length between reads, so that a read need not zero its space again.
    received: Vec<u8>,
    /// Bytes of `received` that were used.
    used: usize,
    /// Bytes of `received` that came from the server. The rest is space for the next read.
    filled: usize,
    framer: ReplyFramer,
}

impl ServerConnection {
    /// Connects, and authenticates if there is a password. The error is one line for the user, as
    /// for all methods.
    pub fn open(target: &ServerTarget) -> anyhow::Result<Self> {
        let mut link = Self::open_without_login(target)?;
        if let Some(words) = target.auth_command() {
            link.call_status(&words).context("authentication failed")?;
        }
        Ok(link)
    }

    /// Connects, and sends nothing.
    pub fn open_without_login(target: &ServerTarget) -> anyhow::Result<Self> {
        let socket = target.endpoint.connect(target.timeout)?;
        Ok(Self {
            socket,
            received: Vec::new(),
            used: 0,
            filled: 0,
            framer: ReplyFramer::default(),
        })
    }

    /// Sends a command and reads its reply. An error reply becomes an `Err`.
    pub fn call<W: AsRef<[u8]>>(&mut self, words: &[W]) -> anyhow::Result<OwnedFrame> {
        self.call_within(words, REPLY_BYTES_MAX)
    }

    /// [`call`](Self::call) for a command that replies with one short line.
    pub fn call_status(&mut self, words: &[&str]) -> anyhow::Result<()> {
        self.call_within(words, STATUS_BYTES_MAX).map(drop)
    }

    fn call_within<W: AsRef<[u8]>>(
        &mut self,
        words: &[W],
        max_bytes: usize,
    ) -> anyhow::Result<OwnedFrame> {
        self.send_command(words)?;
        match self.reply_within(max_bytes)? {
            OwnedFrame::Error(line) => Err(anyhow!(line)),
            frame => Ok(frame),
        }
    }

    /// [`call`](Self::call) for a command that replies with text.
    pub fn call_text(&mut self, words: &[&str]) -> anyhow::Result<String> {
        text_of(&self.call(words)?).context("unexpected reply type from the server")
    }

    /// [`call`](Self::call) for a command that replies with `field:value` lines.
    pub fn call_fields(&mut self, words: &[&str]) -> anyhow::Result<Fields> {
        self.call_text(words).map(|text| fields_of(&text))
    }

    /// Allows SELECT at a node of a Larder cluster, which then serves the databases that it owns.
    pub fn announce_databases(&mut self) -> anyhow::Result<()> {
        self.call_status(&["CLIENT", "CAPA", "databases"])
    }

    /// Sends a command without reading a reply.
    pub fn send_command<W: AsRef<[u8]>>(&mut self, words: &[W]) -> anyhow::Result<()> {
        self.send_commands(&[words])
    }

    /// Sends commands in one write, without reading their replies.
    pub fn send_commands<W: AsRef<[u8]>>(
        &mut self,
        commands: &[impl AsRef<[W]>],
    ) -> anyhow::Result<()> {
        let mut requests = Vec::new();
        for words in commands {
            OwnedArgs::from_slices(words.as_ref())
                .as_args()
                .encode_into(&mut requests);
        }
        self.send(&requests)
    }

    /// Sends encoded requests.
    pub fn send(&mut self, requests: &[u8]) -> anyhow::Result<()> {
        let sent = self
            .socket
            .write_all(requests)
            .and_then(|()| self.socket.flush());
        sent.context("cannot send to the server")
    }

    /// Reads the next reply, which may be an error reply.
    pub fn reply(&mut self) -> anyhow::Result<OwnedFrame> {
        self.reply_within(REPLY_BYTES_MAX)
    }

    /// Reads the next reply or push message in RESP2 or RESP3, and does not decode it. Its nesting
    /// is bounded.
    pub fn encoded_reply(&mut self) -> anyhow::Result<&[u8]> {
        let reply = self.receive(REPLY_BYTES_MAX)?;
        if is_nesting_within(reply, REPLY_LEVELS_MAX) {
            Ok(reply)
        } else {
            bail!(INVALID_REPLY)
        }
    }

    fn reply_within(&mut self, max_bytes: usize) -> anyhow::Result<OwnedFrame> {
        let reply = self.receive(max_bytes)?;
        if reply[0] != b'$' && memchr::memchr_iter(b'\n', reply).count() > ARRAY_LINES_MAX {
            bail!("the reply exceeds {ARRAY_LINES_MAX} lines");
        }
        decode_reply(reply).context(INVALID_REPLY)
    }

    fn receive(&mut self, max_bytes: usize) -> anyhow::Result<&[u8]> {
        self.try_receive(max_bytes)?
            .context("no reply from the server in time")
    }

    /// Returns `None` if a read has timed out or would block. The next call goes on with the same
    /// reply.
    fn try_receive(&mut self, max_bytes: usize) -> anyhow::Result<Option<&[u8]>> {
        loop {
            let unused = &self.received[self.used..self.filled];
            if unused.first() == Some(&TLS_ALERT) {
                bail!(
                    "this port uses TLS; connect with --tls and --cacert FILE, or with a rediss:// URL"
                );
            }
            match self.framer.find_end(unused) {
                Ok(Some(length)) => {
                    self.used += length;
                    return Ok(Some(&self.received[self.used - length..self.used]));
                }
                Ok(None) if unused.len() < max_bytes => {}
                Ok(None) => bail!("the reply exceeds {max_bytes} bytes"),
                Err(_) => bail!(INVALID_REPLY),
            }
            match self.read_more() {
                Ok(0) => bail!("the server closed the connection"),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    bail!("no reply from the server: {error}{}", tls::advice(&error));
                }
                _ => {}
            }
        }
    }

    /// Drops the used bytes, and reads once. Returns the number of new bytes.
    fn read_more(&mut self) -> io::Result<usize> {
        if self.used > 0 {
            self.received.copy_within(self.used..self.filled, 0);
            self.filled -= self.used;
            self.used = 0;
        }
        let end = self.filled + READ_BYTES;
        if self.received.len() < end {
            self.received.resize(end, 0);
        }
        let read = self.socket.read(&mut self.received[self.filled..end])?;
        self.filled += read;
        Ok(read)
    }

    /// Turns this into a connection that never waits.
    pub fn into_duplex(self) -> anyhow::Result<Duplex> {
        SockRef::from(&self.socket).set_nonblocking(true)?;
        Ok(Duplex(self))
    }

    /// Makes these bytes the next ones to be read.
    pub fn unread(&mut self, bytes: Vec<u8>) {
        self.filled = self.filled - self.used + bytes.len();
        self.received
            .splice(..std::mem::take(&mut self.used), bytes);
    }

    /// Sets the time after which a read fails. It must be at least a microsecond.
    pub fn limit_reads(&self, timeout: Duration) -> anyhow::Result<()> {
        Ok(SockRef::from(&self.socket).set_read_timeout(Some(timeout))?)
    }
}

impl Read for ServerConnection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.received[self.used..self.filled] {
            [] => self.socket.read(buffer),
            mut unused => {
                let read = unused.read(buffer)?;
                self.used += read;
                Ok(read)
            }
        }
    }
}

/// A connection that never waits, for any number of requests. A server stops reading
/// while its replies are not read, so a client that waited in a write would wait for ever.
pub struct Duplex(ServerConnection);

impl Duplex {
    /// Sends as many of these bytes as the socket takes now, and returns their number. With TLS, a
    /// later call sends the last of them, so call it without bytes, too.
    pub fn send_some(&mut self, bytes: &[u8]) -> anyhow::Result<usize> {
        let socket = &mut self.0.socket;
        let sent = socket.flush().and_then(|()| match bytes {
            [] => Ok(0),
            _ => socket.write(bytes),
        });
        match sent.as_ref().map_err(io::Error::kind) {
            Err(io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(0),
            _ => sent.context("cannot send to the server"),
        }
    }

    /// The next reply, not decoded; `None` if it has not arrived in full.
    pub fn arrived_reply(&mut self) -> anyhow::Result<Option<&[u8]>> {
        self.0.try_receive(REPLY_BYTES_MAX)
    }
}

/// The `field:value` lines of a text, as of INFO.
pub fn fields_of(text: &str) -> Fields {
    let pairs = text
        .lines()
        .filter_map(|line| line.trim_end().split_once(':'));
    pairs
        .map(|(field, value)| (field.to_owned(), value.to_owned()))
        .collect()
}

/// The value of a field as a number; `None` if it is missing or no number.
pub fn number_in(fields: &Fields, name: &str) -> Option<u64> {
    fields.get(name)?.parse().ok()
}

/// Decodes a complete RESP2 reply. Returns `None` if it is invalid or nested too deeply.
pub fn decode_reply(reply: &[u8]) -> Option<OwnedFrame> {
    if !is_nesting_within(reply, REPLY_LEVELS_MAX) {
        return None;
    }
    decode(reply).ok().flatten().map(|(frame, _)| frame)
}

/// The text of a string reply; `None` for other types.
pub fn text_of(frame: &OwnedFrame) -> Option<String> {
    match frame {
        OwnedFrame::SimpleString(text) | OwnedFrame::BulkString(text) => {
            Some(String::from_utf8_lossy(text).into_owned())
        }
        OwnedFrame::Integer(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{REPLY_LEVELS_MAX, decode_reply};
    use redis_protocol::resp2::types::OwnedFrame;

    #[test]
    fn deeply_nested_replies_are_rejected() {
        let nested = |levels: usize| [b"*1\r\n".repeat(levels), b":1\r\n".to_vec()].concat();
        assert_eq!(
            decode_reply(&nested(1)),
            Some(OwnedFrame::Array(vec![OwnedFrame::Integer(1)]))
        );
        assert!(decode_reply(&nested(REPLY_LEVELS_MAX)).is_some());
        assert_eq!(decode_reply(&nested(REPLY_LEVELS_MAX + 1)), None);
    }
}
