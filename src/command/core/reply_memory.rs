//! The memory of a read's reply. Its size is known only afterwards, so a read that finds no room is taken back. Its connection then
//! [waits for the memory](larder_hub::memory::admission), and repeats it.

use std::sync::atomic::Ordering::Relaxed;

use crate::core::context::Cx;
use crate::core::session::ReplyMemory;
use larder_base::limits::{READ_BYTES, READ_MIN_BYTES};
use larder_resp::error::Error;
use larder_resp::output::OutputMark;

const NO_ROOM: Error = Error::Fixed(
    "OOM the reply would exceed 'maxmemory-clients'. Read less with one command, or raise that limit or 'maxmemory'.",
);

impl Cx<'_> {
    /// Checks the reply of a read, which begins at `start` and has made the output grow.
    ///
    /// # Errors
    /// The reply has no room, and is removed. The request is marked for a retry, unless it can never fit.
    #[cold]
    pub(crate) fn claim_reply_memory(&mut self, start: OutputMark) -> Result<(), Error> {
        self.reply.accept_growth();
        let is_truncated = self.reply.is_truncated();
        // A read that blocks has no reply yet, and must not be repeated.
        let is_small = self.reply.memory_bytes() <= READ_BYTES || self.reply.mark() == start;
        if !self.reply.is_repeatable() || !is_truncated && is_small {
            return Ok(());
        }
        let client = &self.session.client;
        let bounds = self.hub.client_bounds(self.worker.config());
        let reserved_bytes = client.reserved_bytes.load(Relaxed);
        let taken_bytes = client.output_memory_bytes.load(Relaxed) + reserved_bytes;
        if !is_truncated && self.reply.memory_bytes() <= taken_bytes + bounds.room.max(0) as usize {
            return Ok(());
        }
        let bytes = self.reply.take_back(start) + READ_MIN_BYTES;
        self.reply.shrink();
        let was_refused = std::mem::take(&mut self.session.reply_memory) == ReplyMemory::Refused;
        let max_bytes = bounds.request_max as usize;
        if bytes <= max_bytes && !was_refused {
            // A reply that has outgrown its reservation may do so again, so the number of attempts is kept small.
            let bytes = if reserved_bytes != 0 && bytes > reserved_bytes { bytes + bytes / 2 } else { bytes };
            self.session.reply_memory = ReplyMemory::Awaited(bytes.min(max_bytes));
            self.must_retry = true;
            self.data.hits.set(0);
            self.data.misses.set(0);
        }
        Err(NO_ROOM)
    }
}
