//! A blocking client for tests. It speaks RESP2 until a test switches to RESP3.
//!
//! It never retries or reconnects. A reply that takes longer than [`REPLY_LIMIT`] fails the test.
//! Push messages that arrive before a reply are kept in `pushes`, in order.

use super::frame::Frame;
use super::line;
use super::reply_schema;
use socket2::{Domain, SockRef, Socket, Type};
use std::collections::VecDeque;
use std::io::{BufReader, ErrorKind, Result, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

/// Longest wait for one reply.
pub const REPLY_LIMIT: Duration = Duration::from_secs(30);
/// Longest wait for a connection.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// The payload of a TCP segment in a packet of 1,500 bytes.
const ETHERNET_SEGMENT_BYTES: u32 = 1460;
const SMALL_BUFFER_BYTES: usize = 32 * 1024;

pub struct Client {
    stream: TcpStream,
    reader: BufReader<TcpStream>,
    raw: Vec<u8>,
    resp3: bool,
    /// Whether the server is known to be Larder. Each reply to [`cmd`](Self::cmd) must then have
    /// the reply schema that the command table declares.
    pub is_larder: bool,
    /// Push messages (RESP3) that arrived before a reply.
    pub pushes: VecDeque<Frame>,
}

impl Client {
    /// Connects; errors are those of the socket.
    pub fn connect(address: SocketAddr) -> Result<Client> {
        Self::over(TcpStream::connect_timeout(&address, CONNECT_LIMIT)?)
    }

    /// Connects with the segments of a real network, and a small buffer. Otherwise the kernel takes
    /// megabytes of replies at once, which then are no memory of the server.
    pub fn connect_with_small_segments(address: SocketAddr) -> Result<Client> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_tcp_mss(ETHERNET_SEGMENT_BYTES)?;
        socket.set_recv_buffer_size(SMALL_BUFFER_BYTES)?;
        socket.connect_timeout(&address.into(), CONNECT_LIMIT)?;
        Self::over(socket.into())
    }

    fn over(stream: TcpStream) -> Result<Client> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_LIMIT))?;
        stream.set_write_timeout(Some(REPLY_LIMIT))?;
        let reader = BufReader::with_capacity(64 * 1024, stream.try_clone()?);
        Ok(Client {
            stream,
            reader,
            raw: Vec::new(),
            resp3: false,
            is_larder: false,
            pushes: VecDeque::new(),
        })
    }

    /// Makes every later reply that takes longer than `limit` an error.
    pub fn limit_reading(&self, limit: Duration) {
        self.stream
            .set_read_timeout(Some(limit))
            .expect("set a read timeout");
    }

    /// Switches to RESP3 by HELLO. Panics if the server refuses.
    #[track_caller]
    pub fn hello3(mut self) -> Client {
        let reply = self.cmd(&["HELLO", "3"]);
        assert!(matches!(reply, Frame::Map(_)), "HELLO 3: {reply}");
        self
    }

    /// Whether the connection speaks RESP3.
    pub fn is_resp3(&self) -> bool {
        self.resp3
    }

    /// Sends one command and waits for its reply.
    #[track_caller]
    pub fn cmd<A: AsRef<[u8]>>(&mut self, arguments: &[A]) -> Frame {
        self.send(arguments);
        let reply = self.reply();
        self.follow(arguments, &reply);
        if self.is_larder {
            reply_schema::hold(arguments, &self.raw, self.resp3);
        }
        reply
    }

    /// Updates the protocol after HELLO or RESET.
    fn follow<A: AsRef<[u8]>>(&mut self, arguments: &[A], reply: &Frame) {
        let is = |at: usize, word: &[u8]| {
            arguments
                .get(at)
                .is_some_and(|argument| argument.as_ref().eq_ignore_ascii_case(word))
        };
        if is(0, b"HELLO") && arguments.len() > 1 && !reply.is_error() {
            self.resp3 = is(1, b"3");
        } else if is(0, b"RESET") && !reply.is_error() {
            self.resp3 = false;
        }
    }

    /// As [`cmd`](Self::cmd), with the command in one line; see [`line::split`].
    #[track_caller]
    pub fn line(&mut self, line: &str) -> Frame {
        self.cmd(&line::split(line))
    }

    /// Sends `line`; its reply must print as `expected`, see [`Frame`].
    #[track_caller]
    pub fn check(&mut self, line: &str, expected: &str) {
        let reply = self.line(line).to_string();
        assert!(
            reply == expected,
            "{line}\n  expected: {expected}\n  got:      {reply}"
        );
    }

    /// Runs [`check`](Self::check) on each line of `script` that contains ` => `. Spaces at the end
    /// of a reply are ignored, as are blank lines and lines that start with `#`.
    #[track_caller]
    pub fn check_all(&mut self, script: &str) {
        for row in script.lines().map(str::trim) {
            if row.is_empty() || row.starts_with('#') {
                continue;
            }
            let (line, expected) = row
                .split_once(" => ")
                .unwrap_or_else(|| panic!("no ` => ` in {row:?}"));
            let reply = self.line(line.trim()).to_string();
            assert!(reply.trim_end() == expected.trim(), "{row}\n  got: {reply}");
        }
    }

    /// Stops the clock by which the server's keys expire, and moves it forward. Redis has no such
    /// clock, so there this waits.
    #[track_caller]
    pub fn advance_clock(&mut self, ms: u64) {
        if self.is_larder {
            self.check(&format!("DEBUG ADVANCE-CLOCK {ms}"), "OK");
        } else {
            std::thread::sleep(Duration::from_millis(ms));
        }
    }

    /// Sends one command without reading the reply.
    #[track_caller]
    pub fn send<A: AsRef<[u8]>>(&mut self, arguments: &[A]) {
        self.send_raw(&encode(arguments));
    }

    /// Sends a line's command without reading the reply.
    #[track_caller]
    pub fn send_line(&mut self, line: &str) {
        self.send(&line::split(line));
    }

    /// The next reply must print as `expected`.
    #[track_caller]
    pub fn expect(&mut self, expected: &str) {
        let reply = self.reply().to_string();
        assert!(
            reply == expected,
            "expected: {expected}\n  got:      {reply}"
        );
    }

    #[track_caller]
    pub fn send_raw(&mut self, bytes: &[u8]) {
        if let Err(error) = self.try_send_raw(bytes) {
            panic!("cannot send: {error}");
        }
    }

    /// As [`send_raw`](Self::send_raw), for connections that the server may have closed.
    pub fn try_send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes)
    }

    /// The next reply that is not a push.
    #[track_caller]
    pub fn reply(&mut self) -> Frame {
        loop {
            match self.receive() {
                push @ Frame::Push(_) => self.pushes.push_back(push),
                frame => return frame,
            }
        }
    }

    /// The next frame of any kind.
    #[track_caller]
    pub fn receive(&mut self) -> Frame {
        match self.try_receive() {
            Ok(frame) => frame,
            Err(error) => panic!("no reply: {error}"),
        }
    }

    /// The next frame of any kind, or the socket's error; a closed connection is `UnexpectedEof`.
    pub fn try_receive(&mut self) -> Result<Frame> {
        self.raw.clear();
        Frame::read(&mut self.reader, &mut self.raw)
    }

    /// The bytes of the last frame received.
    pub fn last_raw(&self) -> &[u8] {
        &self.raw
    }

    /// Whether the server closes the connection within [`REPLY_LIMIT`]. Frames that arrive before
    /// are dropped.
    pub fn is_closed_by_server(&mut self) -> bool {
        loop {
            if let Err(error) = self.try_receive() {
                return is_close(&error);
            }
        }
    }

    /// The next frame; `None` if the server closes the connection instead.
    #[track_caller]
    pub fn reply_or_close(&mut self) -> Option<Frame> {
        match self.try_receive() {
            Ok(frame) => Some(frame),
            Err(error) if is_close(&error) => None,
            Err(error) => panic!("no reply: {error}"),
        }
    }

    /// Closes the sending side. Replies can still be read.
    pub fn shutdown_write(&self) {
        // An error means that the server closed the connection first.
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Ends the connection with a reset. Dropping the client ends it in the orderly way.
    pub fn reset(self) {
        SockRef::from(&self.stream)
            .set_linger(Some(Duration::ZERO))
            .expect("set a linger time");
    }
}

/// A command as an array of bulk strings.
pub fn encode<A: AsRef<[u8]>>(arguments: &[A]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        let bytes = argument.as_ref();
        out.extend_from_slice(format!("${}\r\n", bytes.len()).as_bytes());
        out.extend_from_slice(bytes);
        out.extend_from_slice(b"\r\n");
    }
    out
}

fn is_close(error: &std::io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}
