//! The memory of a read's reply. Its size is known only afterwards, so a read that finds no room is taken back. Its connection then
//! [waits for the memory](larder_hub::memory::admission), and repeats it.
//!
//! A long request waits in the same way for the memory of its copies, before it runs.

use std::sync::atomic::Ordering::Relaxed;

use crate::core::context::Cx;
use crate::core::registry;
use crate::core::session::{ReplyMemory, Session};
use crate::core::spec::rules::MultiRule;
use larder_base::limits::{READ_BYTES, READ_MIN_BYTES};
use larder_config::Config;
use larder_hub::Hub;
use larder_hub::clients::flag;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::output::OutputMark;

const NO_ROOM: Error = Error::Fixed(
    "OOM the reply would exceed 'maxmemory-clients'. Read less with one command, or raise that limit or 'maxmemory'.",
);

impl Session {
    /// Asks for the memory of the copies that a long request, or the EXEC of a long transaction, will make. Returns
    /// [`ReplyMemory::Unasked`] if it may run now.
    #[cold]
    pub fn claim_copies(&mut self, hub: &Hub, config: &Config, args: Args<'_>) -> ReplyMemory {
        let Ok(command) = registry::table().resolve(args) else { return ReplyMemory::Unasked };
        let spec = command.spec;
        let (bytes, copies) = if spec.multi == MultiRule::Exec {
            (self.client.queued_bytes.load(Relaxed), usize::from(self.via_gateway()))
        } else {
            // The copy that a write stores is data, for which it makes room itself. A script gets no arguments beyond its limit.
            let bytes = args.span_bytes();
            let is_kept = self.transaction.is_some() || self.via_gateway();
            let enters_heap = spec.script.is_some() && bytes as u64 <= config.lua_limit_bytes();
            (bytes, usize::from(is_kept) + usize::from(enters_heap))
        };
        let max_bytes = hub.client_bounds(config).request_max as usize;
        let wanted_bytes = (copies * bytes).min(max_bytes);
        if wanted_bytes <= READ_BYTES.max(self.client.reserved_bytes.load(Relaxed)) {
            return ReplyMemory::Unasked;
        }
        if bytes > max_bytes && !self.client.has(flag::NO_EVICT | flag::LINK) {
            return ReplyMemory::Refused;
        }
        if self.reply_memory != ReplyMemory::Refused {
            self.reply_memory = ReplyMemory::Awaited(wanted_bytes);
        }
        self.reply_memory
    }
}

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
