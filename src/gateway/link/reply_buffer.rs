//! Input of an upstream: splits it into replies, and drops a reply that its client has no room for
//! while it arrives.

use std::borrow::Cow;
use std::io;

use crate::limits::{GATEWAY_READ_BYTES, GATEWAY_REPLY_MAX_BYTES};
use larder_command::core::gateway_link::REPLY_TOO_LARGE;
use larder_resp::reply_framing::ReplyFramer;

/// Input that does not contain a complete reply yet.
pub(crate) struct ReplyBuffer {
    pub bytes: Vec<u8>,
    framer: ReplyFramer,
    /// The start of the incomplete reply was dropped.
    is_dropping: bool,
}

impl ReplyBuffer {
    pub(crate) fn new() -> Self {
        Self {
            bytes: Vec::new(),
            framer: ReplyFramer::with_long_lines(),
            is_dropping: false,
        }
    }

    /// Frees an empty buffer, unless all clients of the worker share its link. Other links may be
    /// as many as the clients.
    pub(crate) fn release_if_idle(&mut self, is_shared: bool) {
        if !is_shared && self.bytes.is_empty() {
            self.bytes = Vec::new();
        }
    }

    /// Passes each complete reply to `complete`. An error takes the place of a dropped one.
    pub(crate) fn take_replies(
        &mut self,
        mut complete: impl FnMut(Cow<'_, [u8]>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut at = 0;
        while at < self.bytes.len() {
            let end = self
                .framer
                .find_end(&self.bytes[at..])
                .map_err(|_| io::ErrorKind::InvalidData)?;
            let Some(length) = end else { break };
            if std::mem::take(&mut self.is_dropping) {
                complete(format!("-{REPLY_TOO_LARGE}\r\n").into_bytes().into())?;
                at += length;
            } else if at == 0 && length > 2 * GATEWAY_READ_BYTES {
                // The buffer has grown for this long reply, so the reply takes it over and is not
                // copied.
                let rest = self.bytes.split_off(length);
                complete(std::mem::replace(&mut self.bytes, rest).into())?;
            } else {
                complete(self.bytes[at..at + length].into())?;
                at += length;
            }
        }

        self.bytes.drain(..at);
        if self.bytes.is_empty() {
            self.bytes.shrink_to(2 * GATEWAY_READ_BYTES);
        }
        if self.bytes.len() > GATEWAY_REPLY_MAX_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(())
    }

    /// Drops the incomplete reply unless `is_kept` accepts its length, as far as that is known. The
    /// first bytes belong to the upstream's own buffer, so no refusal is ever dropped.
    pub(crate) fn limit_incomplete(&mut self, is_kept: impl FnOnce(usize) -> bool) {
        if !self.is_dropping && self.bytes.len() <= GATEWAY_READ_BYTES {
            return;
        }
        let known_bytes = self
            .framer
            .known_bytes()
            .clamp(self.bytes.len(), GATEWAY_REPLY_MAX_BYTES);
        if !self.is_dropping && is_kept(known_bytes) {
            // Growth needs the old and the new buffer at once, so a long string gets its room in
            // one step.
            self.bytes
                .reserve(known_bytes - self.bytes.len() + GATEWAY_READ_BYTES);
            return;
        }
        self.is_dropping = true;
        self.framer.drop_scanned(&mut self.bytes);
        self.bytes.shrink_to(2 * GATEWAY_READ_BYTES);
    }
}
