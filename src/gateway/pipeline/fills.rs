//! Reads that wait for the fill of a key on another node: under GUARD, and GETLEASE with WAIT.
//!
//! The other node must not block its link, which many clients share. It answers at once, and marks
//! the reply as [provisional](PROVISIONAL). GETLEASE then goes on like any blocking command, on a
//! dedicated upstream.
//!
//! A wait under GUARD is too short for a link of its own, and MGET may wait for several nodes. So
//! the gateway repeats the read, for at most [`WAIT_MAX`]. The wait also ends at the client's
//! next request, at CLIENT UNBLOCK, and when the client leaves. The reply is that of a last
//! repetition, and no later request starts before it.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::Pipeline;
use super::retries::denial;
use crate::context::GatewayContext;
use crate::pending::{PartState, RequestKind, RequestPart};
use crate::plan::RemoteBlockingCommand;
use crate::remote_blocking::{RemoteBlock, RemoteWaiter};
use larder_base::clock::UnixTime;
use larder_command::core::gateway_link::PROVISIONAL;
use larder_hub::cache::key_shapes::WAIT_MAX;
use larder_hub::clients::blocked::UnblockReason;
use larder_resp::error::Error;

/// Pause before the first repetition. Each further one is twice as long, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(16);
/// Bound of the traffic of one wait. A long key, or a large value beside the missing one, makes the
/// pauses longer.
const REPEATED_BYTES_PER_MS: usize = 256;

/// The wait of the first pending request under GUARD.
pub(super) struct FillPoll {
    deadline: UnixTime,
    pause: Duration,
    timer: Pin<Box<Sleep>>,
    waiter: RemoteWaiter,
    /// The wait is over, and the last repetition was sent.
    has_ended: bool,
}

impl Pipeline {
    /// Sets whether the client has closed its side or the server shuts down. No read waits for a
    /// fill then.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.notifier.is_leaving.set(is_leaving);
    }

    /// Returns whether the first pending request, whose parts are done, goes on waiting for a fill.
    pub(super) fn awaits_fill(
        &mut self,
        cx: &mut Context<'_>,
        context: &mut GatewayContext<'_>,
    ) -> bool {
        let is_last = self.pending.len() == 1 && !self.has_later_request;
        let front = &mut self.pending[0];

        let may_wait = front.parts.iter().any(is_provisional) && !self.notifier.is_leaving.get();
        if front.asks_to_wait {
            return may_wait && self.block_for_fill(context);
        }

        // The client has not asked for a wait under GUARD, so that wait must not delay its later
        // requests.
        let may_wait = may_wait && is_last;
        if !may_wait && self.fill_poll.is_none() {
            return false;
        }

        context.worker.refresh_now();
        let now = context.worker.state.unix_time();
        // A later write must not run before the last repetition, which would return its value.
        context.order().drain();

        let repeated = front.parts.iter().filter(|part| is_provisional(part));
        let repeated_bytes: usize = repeated
            .map(|part| part.bytes.len() + part.reply().map_or(0, <[u8]>::len))
            .sum();
        let timer = |pause: Duration, left: Duration| {
            let for_traffic =
                Duration::from_millis((repeated_bytes / REPEATED_BYTES_PER_MS) as u64);
            Box::pin(sleep(pause.max(for_traffic).min(left)))
        };
        let poll = self.fill_poll.get_or_insert_with(|| FillPoll {
            deadline: now + WAIT_MAX,
            pause: PAUSE_MIN,
            timer: timer(PAUSE_MIN, WAIT_MAX),
            waiter: RemoteWaiter::register(&context.worker.hub, &context.session.client),
            has_ended: false,
        });

        let unblock = poll.waiter.take_unblock();
        let unblock_error = (unblock == Some(UnblockReason::Error)).then_some(Error::Unblocked);
        if let Some(error) =
            unblock_error.or_else(|| front.parts.iter().find_map(|part| denial(context, part)))
        {
            for part in &mut front.parts {
                part.state = PartState::failed(&error);
            }
            return false;
        }

        // The reply of a single part that is no longer provisional has only just arrived, so it
        // needs no last repetition.
        if poll.has_ended || matches!(&front.parts[..], [part] if !is_provisional(part)) {
            return false;
        }
        if !may_wait || unblock.is_some() || now >= poll.deadline {
            // A part that has not waited has its reply from before the wait, and its keys may have
            // changed since. So the last repetition reads all parts.
            poll.has_ended = true;
            self.repeat_parts(context, |_| true);
        } else if poll.timer.as_mut().poll(cx).is_ready() {
            poll.pause = (2 * poll.pause).min(PAUSE_MAX);
            poll.timer = timer(poll.pause, poll.deadline.since(now));
            self.repeat_parts(context, is_provisional);
        }
        true
    }

    /// Turns the first pending request into a blocking command. Returns false if it is none.
    fn block_for_fill(&mut self, context: &mut GatewayContext<'_>) -> bool {
        let front = &mut self.pending[0];
        let Some(part) = front.parts.first_mut() else {
            return false;
        };
        context.worker.refresh_now();
        let now = context.worker.state.unix_time();
        let command =
            part.with_command(|command, args| RemoteBlockingCommand::new(command, args, now));
        let Some(command) = command else { return false };
        // The other node blocks only a request that names no client.
        part.client = None;
        front.kind = RequestKind::Blocking;
        front.asks_to_wait = false;
        self.remote_block = Some(RemoteBlock::begin(context, command));
        self.repeat_parts(context, is_provisional);
        true
    }
}

fn is_provisional(part: &RequestPart) -> bool {
    part.reply()
        .is_some_and(|reply| reply.starts_with(PROVISIONAL))
}
