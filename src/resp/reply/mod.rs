//! Reply writer of a connection, for RESP2 and RESP3.
//!
//! Small replies are copied into one reusable buffer, without an allocation in the steady state.
//! Values of at least [`SHARED_REPLY_MIN`] bytes are shared
//! instead of copied. Pending output is read as slices for a vectored write, and removed by
//! [`Reply::advance`].
//!
//! The writer does not count elements: after `array(3)`, the caller must write three replies. The
//! server compares [`Reply::pending_bytes`] with the output-buffer limits, and [`Reply::set_limit`]
//! bounds a single reply. It never writes blob errors (`!`), because clients fail on them.
//!
//! The writer remembers its errors until the connection [takes](Reply::take_errors) them for the
//! statistics. So an error must be written by [`Reply::error`], [`Reply::error_line`] or
//! [`Reply::relay`], and never by [`Reply::raw`].

use crate::error::Error;
use crate::limits::REPLY_RETAINED_BYTES;
use crate::output::{Output, OutputMark};
use crate::reply_framing::find_errors;
use bytes::Bytes;
use larder_base::limits::SHARED_REPLY_MIN;
use larder_base::num::{DoubleText, IntegerText};
use std::fmt::{self, Write};
use std::io::{IoSlice, Write as _};

/// Longest header: a type byte, 20 digits, CR LF.
const HEADER_MAX: usize = 23;
/// Longest value for [`Reply::short_bulk`]: its length has two digits, and two moves of 32 bytes
/// copy it.
const SHORT_MAX: usize = 64;

/// The protocol version chosen by HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Proto {
    #[default]
    Resp2,
    Resp3,
}

/// The replies of a connection.
#[derive(Debug, Default)]
pub struct Reply {
    proto: Proto,
    out: Output,
}

impl Reply {
    /// Creates an empty output without allocating.
    pub fn new(proto: Proto) -> Self {
        Self {
            proto,
            ..Self::default()
        }
    }

    /// The protocol version for the next reply.
    #[inline]
    pub fn proto(&self) -> Proto {
        self.proto
    }

    /// Changes the protocol version for the next replies.
    pub fn set_proto(&mut self, proto: Proto) {
        self.proto = proto;
    }

    /// Bounds the copied bytes; 0 for no limit. Strings beyond it are left out, and the output is
    /// [truncated](Self::is_truncated).
    #[inline]
    pub fn set_limit(&mut self, bytes: usize) {
        self.out.limit_bytes = bytes;
    }

    /// Sets a lower limit for [reads](Self::set_is_read), which the connection can repeat with more
    /// memory; 0 if it cannot.
    #[inline]
    pub fn set_read_limit(&mut self, bytes: usize) {
        self.out.read_limit_bytes = bytes;
    }

    /// Sets whether the next replies are those of a request that has changed nothing if they are
    /// truncated.
    #[inline]
    pub fn set_is_read(&mut self, is_read: bool) {
        self.out.is_read = is_read;
    }

    /// Whether the [limit for reads](Self::set_read_limit) holds now.
    #[inline]
    pub fn is_repeatable(&self) -> bool {
        self.out.is_read && self.out.read_limit_bytes != 0
    }

    /// The [limit](Self::set_limit), if there is one.
    pub fn limit_bytes(&self) -> Option<usize> {
        Some(self.out.limit_bytes).filter(|bytes| *bytes != 0)
    }

    /// Whether output is missing because of the limit. The caller must then
    /// [take back](Self::take_back) the incomplete reply.
    #[inline]
    pub fn is_truncated(&self) -> bool {
        self.out.is_truncated
    }

    /// Whether about this many bytes may follow, for a command that has yet to build them. If not,
    /// the output is truncated as if they had been written.
    pub fn admits(&mut self, bytes: usize) -> bool {
        self.out.room_for(bytes).is_some()
    }

    /// Whether the output is truncated, or longer than the limit together with its shared values.
    #[inline]
    pub fn exceeds_limit(&self) -> bool {
        self.is_truncated()
            || self.out.limit_bytes != 0 && self.pending_bytes() > self.out.limit_bytes
    }

    /// Removes the output since `mark` if it exceeds the limit. The output is truncated then.
    /// Returns whether the output was kept.
    #[inline]
    pub fn enforce_limit(&mut self, mark: OutputMark) -> bool {
        let is_exceeded = self.exceeds_limit();
        if is_exceeded {
            self.out.omitted_bytes = self.take_back(mark);
            self.out.is_truncated = true;
        }
        !is_exceeded
    }

    /// Removes the output since `mark` if it is truncated, and returns whether it was. The output
    /// before `mark` must be complete.
    #[inline]
    pub fn undo_truncation(&mut self, mark: OutputMark) -> bool {
        let was_truncated = self.is_truncated();
        if was_truncated {
            self.take_back(mark);
        }
        was_truncated
    }

    /// Removes the output since `mark`, and its truncation. Returns about the memory that all of it
    /// would take.
    #[cold]
    pub fn take_back(&mut self, mark: OutputMark) -> usize {
        let bytes = self.memory_bytes() + std::mem::take(&mut self.out.omitted_bytes);
        self.truncate_to(mark);
        self.out.is_truncated = false;
        bytes - self.memory_bytes()
    }

    /// Frees the capacity beyond the present output.
    pub fn shrink(&mut self) {
        self.out.tail().shrink_to(REPLY_RETAINED_BYTES);
    }

    /// See [`Output::lend_stored`].
    pub fn lend_stored(&mut self, lend: impl FnMut(Bytes) -> Bytes) {
        self.out.lend_stored(lend);
    }

    /// Drops all pending output with its memory. Earlier marks are invalid.
    #[cold]
    pub fn discard(&mut self) {
        let limit_bytes = std::mem::take(&mut self.out).limit_bytes;
        self.set_limit(limit_bytes);
    }

    #[inline]
    fn is_resp3(&self) -> bool {
        self.proto == Proto::Resp3
    }

    /// `+OK`
    #[inline]
    pub fn ok(&mut self) {
        self.out.extend(b"+OK\r\n");
    }

    /// `+text`, which must not contain CR or LF.
    pub fn simple(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']));
        self.out.extend(b"+");
        self.out.extend(text.as_bytes());
        self.out.extend(b"\r\n");
    }

    /// `-line`. Replaces CR and LF, which quoted input may contain, by blanks.
    #[cold]
    pub fn error(&mut self, error: &Error) {
        self.out.note_error(0);
        let mut line = OneLine(self.out.tail());
        // Writing to memory cannot fail.
        let _ = write!(line, "-{error}");
        self.out.extend(b"\r\n");
    }

    /// `-line`, for a line that need not be UTF-8. It must not contain CR or LF.
    pub fn error_line(&mut self, line: &[u8]) {
        self.out.note_error(0);
        self.out.extend(b"-");
        self.out.extend(line);
        self.out.extend(b"\r\n");
    }

    /// `:value`
    #[inline]
    pub fn integer(&mut self, value: i64) {
        self.header(b':', value);
    }

    /// `$length` and a copy of the bytes.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.bulk_inline(bytes);
    }

    /// As [`Self::bulk`], without a call; for the values of GET and MGET.
    #[inline(always)]
    pub fn bulk_inline(&mut self, bytes: &[u8]) {
        if bytes.len() <= SHORT_MAX {
            self.short_bulk(bytes);
        } else {
            self.long_bulk(bytes);
        }
    }

    /// Inside a handler, the compiler would take these three copies for rare, and make a call for
    /// each.
    #[inline(never)]
    fn long_bulk(&mut self, bytes: &[u8]) {
        if !self.out.make_room(HEADER_MAX + bytes.len() + 2) {
            return;
        }
        self.header(b'$', bytes.len() as i64);
        self.out.extend(bytes);
        self.out.extend(b"\r\n");
    }

    /// Writes a short bulk string with moves of fixed length. Takes a third of the instructions.
    #[inline]
    fn short_bulk(&mut self, bytes: &[u8]) {
        if !self.out.make_room(HEADER_MAX + SHORT_MAX) {
            // The string itself is far shorter than the room for its moves.
            self.out.omitted_bytes -= HEADER_MAX + SHORT_MAX - bytes.len() - b"$00\r\n\r\n".len();
            return;
        }
        let buffer = self.out.tail();
        let length = bytes.len();
        let tens = b'0' + (length / 10) as u8;
        let ones = b'0' + (length % 10) as u8;
        if length < 10 {
            buffer.extend_from_slice(&[b'$', ones, b'\r', b'\n']);
        } else {
            buffer.extend_from_slice(&[b'$', tens, ones, b'\r', b'\n']);
        }
        extend_short(buffer, bytes);
        buffer.extend_from_slice(b"\r\n");
    }

    /// A bulk string of `length` bytes, which `append` adds to the buffer. If that returns false,
    /// the reply is null instead.
    #[inline]
    pub fn bulk_with(&mut self, length: usize, append: impl FnOnce(&mut Vec<u8>) -> bool) {
        if !self.out.make_room(HEADER_MAX + length + 2) {
            return;
        }
        let start = self.out.tail().len();
        self.header(b'$', length as i64);
        if append(self.out.tail()) {
            self.out.extend(b"\r\n");
        } else {
            self.out.tail().truncate(start);
            self.null();
        }
    }

    /// `$length` and the text.
    #[inline]
    pub fn bulk_str(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    /// `$length` and the decimal text of `value`.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(IntegerText::new().format(value));
    }

    /// `$length` and the bytes, shared if there are many.
    pub fn bulk_shared(&mut self, bytes: Bytes) {
        self.bulk_by(bytes, Output::append_shared);
    }

    /// As [`Self::bulk_shared`], for a whole value of the store. It does not count as
    /// [memory](Self::memory_bytes) of the reply.
    pub fn bulk_stored(&mut self, bytes: Bytes) {
        self.bulk_by(bytes, Output::append_stored);
    }

    fn bulk_by(&mut self, bytes: Bytes, append: impl FnOnce(&mut Output, Bytes)) {
        if bytes.len() < SHARED_REPLY_MIN {
            return self.bulk(&bytes);
        }
        self.header(b'$', bytes.len() as i64);
        append(&mut self.out, bytes);
        self.out.extend(b"\r\n");
    }

    /// `$length` and the text of `value`.
    pub fn bulk_display(&mut self, value: impl fmt::Display) {
        let mark = self.mark();
        // Writing to memory cannot fail.
        let _ = write!(self.out.tail(), "{value}");
        let header = Header::new(b'$', self.bytes_since(mark) as i64);
        self.out.insert_header(mark, header.as_bytes());
        self.out.extend(b"\r\n");
    }

    /// A missing value: `$-1`, or `_` in RESP3.
    #[inline]
    pub fn null(&mut self) {
        let text: &[u8] = if self.is_resp3() {
            b"_\r\n"
        } else {
            b"$-1\r\n"
        };
        self.out.extend(text);
    }

    /// A missing array: `*-1`, or `_` in RESP3.
    pub fn null_array(&mut self) {
        let text: &[u8] = if self.is_resp3() {
            b"_\r\n"
        } else {
            b"*-1\r\n"
        };
        self.out.extend(text);
    }

    /// Header of an array. `elements` replies must follow.
    #[inline]
    pub fn array(&mut self, elements: usize) {
        self.header(b'*', elements as i64);
    }

    /// Header of a map, a flat array in RESP2. `pairs` alternating keys and values must follow.
    pub fn map(&mut self, pairs: usize) {
        let header = self.map_header(pairs);
        self.out.extend(header.as_bytes());
    }

    /// Header of a set, an array in RESP2. `elements` replies must follow.
    pub fn set(&mut self, elements: usize) {
        let kind = if self.is_resp3() { b'~' } else { b'*' };
        self.header(kind, elements as i64);
    }

    /// Header of a push message, an array in RESP2. `elements` replies must follow.
    pub fn push(&mut self, elements: usize) {
        let kind = if self.is_resp3() { b'>' } else { b'*' };
        self.header(kind, elements as i64);
    }

    /// `,value`, or a bulk string in RESP2.
    pub fn double(&mut self, value: f64) {
        self.double_text(DoubleText::new().format(value));
    }

    /// Like [`double`](Self::double), for a value that is already formatted.
    pub fn double_text(&mut self, text: &[u8]) {
        if self.is_resp3() {
            self.out.extend(b",");
            self.out.extend(text);
            self.out.extend(b"\r\n");
        } else {
            self.bulk(text);
        }
    }

    /// `#t` or `#f`; `:1` or `:0` in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match (self.is_resp3(), value) {
            (true, true) => self.out.extend(b"#t\r\n"),
            (true, false) => self.out.extend(b"#f\r\n"),
            (false, value) => self.integer(i64::from(value)),
        }
    }

    /// Text with a format of three letters (`txt`, `mkd`); a bulk string in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        debug_assert_eq!(format.len(), 3);
        if !self.is_resp3() {
            return self.bulk(text);
        }
        self.header(b'=', text.len() as i64 + 4);
        self.out.extend(format.as_bytes());
        self.out.extend(b":");
        self.out.extend(text);
        self.out.extend(b"\r\n");
    }

    /// Whether so many further bytes fit the [limit](Self::set_limit). If not, the output counts as
    /// truncated, and the caller leaves them out.
    pub fn make_room(&mut self, bytes: usize) -> bool {
        self.out.make_room(bytes)
    }

    /// Copies a complete reply of another node, which may be an error or contain some.
    #[inline]
    pub fn relay(&mut self, encoded: &[u8]) {
        find_errors(encoded, |at| self.out.note_error(at));
        self.out.extend(encoded);
    }

    /// As [`Self::relay`], but shares the bytes if there are many.
    pub fn relay_owned(&mut self, encoded: Vec<u8>) {
        if encoded.len() < SHARED_REPLY_MIN {
            return self.relay(&encoded);
        }
        let mut has_errors = false;
        find_errors(&encoded, |_| has_errors = true);
        if has_errors {
            self.relay(&encoded)
        } else {
            self.out.append_shared(encoded.into())
        }
    }

    /// See [`Output::has_errors`].
    #[inline]
    pub fn has_errors(&self) -> bool {
        self.out.has_errors()
    }

    /// See [`Output::take_errors`].
    pub fn take_errors(&mut self, visit: impl FnMut(&[u8])) {
        self.out.take_errors(visit);
    }

    /// Copies replies that are already encoded, and have no error.
    pub fn raw(&mut self, encoded: &[u8]) {
        self.out.extend(encoded);
    }

    /// Appends encoded replies. Shares the bytes if there are many.
    pub fn raw_shared(&mut self, encoded: Bytes) {
        self.raw_by(encoded, Output::append_shared);
    }

    /// As [`Self::raw_shared`], for a whole reply that the server keeps for all clients. It counts
    /// as [a value of the store](Self::bulk_stored) does.
    pub fn raw_stored(&mut self, encoded: Bytes) {
        self.raw_by(encoded, Output::append_stored);
    }

    /// As [`Self::raw_shared`], for a frame from the client's outbox. That has counted a long one,
    /// so it is no [memory](Self::memory_bytes) of the reply.
    pub fn raw_message(&mut self, frame: Bytes) {
        self.raw_by(frame, Output::append_message);
    }

    #[inline]
    fn raw_by(&mut self, encoded: Bytes, append: impl FnOnce(&mut Output, Bytes)) {
        if encoded.len() < SHARED_REPLY_MIN {
            self.raw(&encoded);
        } else {
            append(&mut self.out, encoded);
        }
    }

    /// Starts an aggregate of unknown length. End it with [`close_array`](Self::close_array),
    /// [`close_map`](Self::close_map) or [`close_set`](Self::close_set).
    pub fn deferred_array(&mut self) -> OutputMark {
        self.mark()
    }

    /// Ends a deferred array with the `elements` replies since `mark`.
    pub fn close_array(&mut self, mark: OutputMark, elements: usize) {
        let header = Header::new(b'*', elements as i64);
        self.out.insert_header(mark, header.as_bytes());
    }

    /// Ends a deferred map with the `pairs` keys and values since `mark`.
    pub fn close_map(&mut self, mark: OutputMark, pairs: usize) {
        let header = self.map_header(pairs);
        self.out.insert_header(mark, header.as_bytes());
    }

    /// Ends a deferred set with the `elements` replies since `mark`.
    pub fn close_set(&mut self, mark: OutputMark, elements: usize) {
        let kind = if self.is_resp3() { b'~' } else { b'*' };
        let header = Header::new(kind, elements as i64);
        self.out.insert_header(mark, header.as_bytes());
    }

    /// See [`Output::start`].
    pub fn start(&self) -> OutputMark {
        self.out.start()
    }

    /// See [`Output::mark`].
    #[inline]
    pub fn mark(&self) -> OutputMark {
        self.out.mark()
    }

    /// See [`Output::truncate_to`].
    ///
    /// # Panics
    /// If [`Reply::advance`] has passed `mark`.
    pub fn truncate_to(&mut self, mark: OutputMark) {
        self.out.truncate_to(mark);
    }

    /// See [`Output::split_off`].
    ///
    /// # Panics
    /// If [`Reply::advance`] has passed `mark`.
    pub fn split_off(&mut self, mark: OutputMark) -> Self {
        Self {
            proto: self.proto,
            out: self.out.split_off(mark),
        }
    }

    /// See [`Output::append`].
    #[inline]
    pub fn append(&mut self, other: Self) {
        self.out.append(other.out);
    }

    /// See [`Output::bytes_since`].
    #[inline]
    pub fn bytes_since(&self, mark: OutputMark) -> usize {
        self.out.bytes_since(mark)
    }

    /// See [`Output::pending_bytes`].
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        self.out.pending_bytes()
    }

    /// See [`Output::is_empty`].
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    /// See [`Output::memory_bytes`].
    pub fn memory_bytes(&self) -> usize {
        self.out.memory_bytes()
    }

    /// See [`Output::allocated_bytes`].
    #[cfg(test)]
    pub(crate) fn allocated_bytes(&self) -> usize {
        self.out.allocated_bytes()
    }

    /// See [`Output::slices`].
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        self.out.slices(slices)
    }

    /// See [`Output::contiguous`].
    #[inline]
    pub fn contiguous(&self) -> Option<&[u8]> {
        self.out.contiguous()
    }

    /// See [`Output::slices_within`].
    #[inline]
    pub fn slices_within<'a>(&'a self, max_bytes: usize, slices: &mut [IoSlice<'a>]) -> usize {
        self.out.slices_within(max_bytes, slices)
    }

    /// See [`Output::advance`].
    ///
    /// # Panics
    /// If fewer bytes are pending.
    #[inline]
    pub fn advance(&mut self, sent: usize) {
        self.out.advance(sent);
    }

    /// See [`Output::take_into`].
    #[inline]
    pub fn take_into(&mut self, into: &mut Vec<u8>) {
        self.out.take_into(into);
    }

    /// See [`Output::release`].
    pub fn release(&mut self) {
        self.out.release();
    }

    #[inline(always)]
    fn header(&mut self, kind: u8, value: i64) {
        // Unsigned divisions of 32 bits take half as many instructions.
        let digit = |unit: u32| b'0' + (value as u32 / unit % 10) as u8;
        match value {
            0..10 => self.out.extend(&[kind, digit(1), b'\r', b'\n']),
            10..100 => {
                let header = [kind, digit(10), digit(1), b'\r', b'\n'];
                self.out.extend(&header);
            }
            100..1000 => {
                let [hundreds, tens, ones] = THREE_DIGITS[value as usize - 100];
                self.out.extend(&[kind, hundreds, tens, ones, b'\r', b'\n']);
            }
            _ => self.long_header(kind, value),
        }
    }

    #[inline(never)]
    fn long_header(&mut self, kind: u8, value: i64) {
        self.out.extend(Header::new(kind, value).as_bytes());
    }

    fn map_header(&self, pairs: usize) -> Header {
        if self.is_resp3() {
            Header::new(b'%', pairs as i64)
        } else {
            Header::new(b'*', pairs as i64 * 2)
        }
    }
}

/// The digits of the numbers from 100 to 999, which are the lengths of many values.
static THREE_DIGITS: [[u8; 3]; 900] = {
    let mut digits = [[0; 3]; 900];
    let mut at = 0;
    while at < digits.len() {
        digits[at] = [
            b'1' + (at / 100) as u8,
            b'0' + (at / 10 % 10) as u8,
            b'0' + (at % 10) as u8,
        ];
        at += 1;
    }
    digits
};

/// Appends at most [`SHORT_MAX`] bytes with two moves of fixed length. The second move overlaps the
/// first one.
#[inline]
fn extend_short(buffer: &mut Vec<u8>, bytes: &[u8]) {
    let end = buffer.len() + bytes.len();
    if let (Some(first), Some(last)) = (bytes.first_chunk::<32>(), bytes.last_chunk::<32>()) {
        buffer.extend_from_slice(first);
        buffer.truncate(end - 32);
        buffer.extend_from_slice(last);
    } else if let (Some(first), Some(last)) = (bytes.first_chunk::<16>(), bytes.last_chunk::<16>())
    {
        buffer.extend_from_slice(first);
        buffer.truncate(end - 16);
        buffer.extend_from_slice(last);
    } else if let (Some(first), Some(last)) = (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
        buffer.extend_from_slice(first);
        buffer.truncate(end - 8);
        buffer.extend_from_slice(last);
    } else {
        for byte in bytes {
            buffer.push(*byte);
        }
    }
}

/// `<kind><value>\r\n` on the stack.
struct Header {
    bytes: [u8; HEADER_MAX],
    len: usize,
}

impl Header {
    #[inline]
    fn new(kind: u8, value: i64) -> Self {
        let mut bytes = [0; HEADER_MAX];
        bytes[0] = kind;
        let mut text = IntegerText::new();
        let digits = text.format(value);
        let end = 1 + digits.len();
        bytes[1..end].copy_from_slice(digits);
        bytes[end] = b'\r';
        bytes[end + 1] = b'\n';
        Self {
            bytes,
            len: end + 2,
        }
    }

    #[inline]
    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Appends text with CR and LF replaced by blanks.
struct OneLine<'a>(&'a mut Vec<u8>);

impl Write for OneLine<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.extend(text.bytes().map(|byte| match byte {
            b'\r' | b'\n' => b' ',
            other => other,
        }));
        Ok(())
    }
}

#[cfg(test)]
mod tests;
