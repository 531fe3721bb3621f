//! The memory of a read's reply. Its size is known only afterwards, and no key can be evicted under
//! the read's locks. So a long reply is only measured at first. Its connection then makes room, and
//! repeats the read.

use std::sync::atomic::Ordering::Relaxed;

use crate::core::context::Cx;
use crate::core::session::ReplyMemory;
use larder_base::limits::READ_MIN_BYTES;
use larder_resp::error::Error;
use larder_resp::output::OutputMark;

pub(crate) const NO_ROOM: Error = Error::Fixed(
    "OOM the reply would exceed 'maxmemory-clients'. Read less with one command, or raise that limit or 'maxmemory'.",
);

impl Cx<'_> {
    /// Takes back the truncated reply that begins at `start`, if it is that of a read.
    ///
    /// # Errors
    /// The reply is removed. The request is marked for a retry, unless it can never fit.
    #[cold]
    pub(crate) fn claim_reply_memory(&mut self, start: OutputMark) -> Result<(), Error> {
        if !self.reply.is_repeatable() {
            return Ok(());
        }
        let bytes = self.reply.take_back(start) + READ_MIN_BYTES;
        self.reply.shrink();

        let reserved_bytes = self.session.client.reserved_bytes.load(Relaxed);
        let was_refused = std::mem::take(&mut self.session.reply_memory) == ReplyMemory::Refused;
        let max_bytes = self.hub.client_bounds(self.worker.config()).request_max as usize;
        if bytes <= max_bytes && !was_refused {
            // A reply that has outgrown its reservation may do so again, so the number of attempts
            // is kept small.
            let bytes = if reserved_bytes != 0 && bytes > reserved_bytes {
                bytes + bytes / 2
            } else {
                bytes
            };
            self.session.reply_memory = ReplyMemory::Awaited(bytes.min(max_bytes));
            self.must_retry = true;
            self.data.hits.set(0);
            self.data.misses.set(0);
        }
        Err(NO_ROOM)
    }
}
