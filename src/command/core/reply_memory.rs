//! The memory of a reply. Its size is known only afterwards, and no key can be evicted under the
//! command's locks. So a long reply is only measured at first. Its connection then makes room, and
//! repeats the request.
//!
//! That is possible as long as the request has changed nothing. So a command that returns what it
//! removes writes its reply first, and removes nothing unless the reply has fitted.

use std::sync::atomic::Ordering::Relaxed;

use crate::core::context::Cx;
use crate::core::gateway_link::REPLY_TOO_LARGE;
use crate::core::registry;
use crate::core::spec::flags::{READONLY, WRITE};
use crate::core::spec::handling::MultiRule;
use larder_base::limits::READ_MIN_BYTES;
use larder_base::wait::RetryReason;
use larder_hub::clients::{Client, flag};
use larder_resp::error::Error;
use larder_resp::output::OutputMark;

pub(crate) const NO_ROOM: Error = Error::Fixed(
    "OOM the reply would exceed 'maxmemory-clients'. Read less with one command, or raise that limit or 'maxmemory'.",
);

/// Whether the last command of a client may have removed what it has returned.
pub fn may_have_removed(client: &Client) -> bool {
    let id = client.last_command.load(Relaxed) as usize;
    registry::table().all().get(id).is_some_and(|command| {
        let spec = command.spec;
        spec.has(WRITE) || spec.script.is_some() || spec.multi == MultiRule::Exec
    })
}

impl Cx<'_> {
    /// Begins the reply of a command that removes the elements which it returns, and returns its
    /// start. The command must change nothing unless
    /// [`enforce_limit`](larder_resp::reply::Reply::enforce_limit) keeps the reply.
    #[inline]
    pub(crate) fn begin_removal(&mut self) -> OutputMark {
        // A transaction or script cannot be repeated for one of its commands.
        self.reply.set_is_read(!self.data.keeps_locks);
        self.reply.mark()
    }

    /// The error in place of a reply that does not fit. Before its command, the request had made
    /// `earlier_changes`.
    pub(crate) fn reply_error(&self, earlier_changes: u64) -> Error {
        if self.data.dirty == earlier_changes {
            NO_ROOM
        } else {
            REPLY_TOO_LARGE
        }
    }

    /// Takes back the truncated reply that begins at `start`, and returns the error for it. That
    /// is a retry if the request can be repeated, unless it can never fit.
    #[cold]
    pub(crate) fn claim_reply_memory(&mut self, start: OutputMark) -> Error {
        let bytes = self.reply.take_back(start) + READ_MIN_BYTES;
        self.reply.shrink();
        if !self.reply.is_repeatable() {
            return self.reply_error(0);
        }

        let reserved_bytes = self.session.client.reserved_bytes.load(Relaxed);
        let was_refused = self.session.lacks_reply_memory();
        let max_bytes = self.hub.client_bounds(self.worker.config()).request_max as usize;
        if bytes <= max_bytes && !was_refused {
            // A reply that has outgrown its reservation may do so again, so the number of attempts
            // is kept small.
            let bytes = if reserved_bytes != 0 && bytes > reserved_bytes {
                bytes + bytes / 2
            } else {
                bytes
            };

            if !self.command.spec.has(READONLY) {
                self.session.client.set(flag::AWAITS_REMOVED, true);
            }

            // The next attempt counts its hits and misses again.
            self.data.hits.set(0);
            self.data.misses.set(0);
            return Error::Retry(RetryReason::LongReply {
                needed_bytes: bytes.min(max_bytes),
            });
        }
        NO_ROOM
    }
}
