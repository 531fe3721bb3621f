//! Reads that wait for the fill of a key on another node: under GUARD, and GETLEASE with WAIT.
//!
//! The other node must not block its link, which many clients share. It answers at once, and marks the reply as
//! [provisional](PROVISIONAL). The gateway keeps that reply and repeats the read, until it gets another reply or the
//! wait ends. Only the client's last request is repeated, so it overtakes none.
//!
//! The wait also ends at CLIENT UNBLOCK, and when the client leaves. A repetition could otherwise take a lease that
//! no client fills.
//!
//! A dedicated upstream would wake the client sooner, but a stampede would open a link for each of its clients.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::Pipeline;
use crate::command::cache::guard::GUARD_WAIT_MS;
use crate::command::core::link::PROVISIONAL;
use crate::hub::clients::blocked::UnblockReason;
use crate::resp::error::Error;
use crate::resp::reply::Proto;
use crate::server::gateway::context::GatewayContext;
use crate::server::gateway::pending::{PartState, RequestPart};
use crate::server::gateway::remote_blocking::RemoteWaiter;

/// Pause before the first repetition. Each further one is twice as long, up to the maximum.
const PAUSE_MIN_MS: u64 = 2;
const PAUSE_MAX_MS: u64 = 16;

/// The wait of the first pending request.
pub(super) struct FillPoll {
    /// Unix time.
    deadline_ms: u64,
    pause_ms: u64,
    timer: Pin<Box<Sleep>>,
    waiter: RemoteWaiter,
}

impl Pipeline {
    /// Sets whether the client has closed its side or the server shuts down. No read waits for a fill then.
    pub fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
    }

    /// Returns whether the first pending request, whose parts are done, goes on waiting for a fill.
    pub(super) fn awaits_fill(
        &mut self,
        cx: &mut Context<'_>,
        context: &mut GatewayContext<'_>,
        proto: Proto,
    ) -> bool {
        let is_last = self.pending.len() == 1 && !self.has_later_request;
        let Some(front) = self.pending.front_mut() else { return false };
        if self.is_leaving || !front.parts.iter().any(is_provisional) {
            return false;
        }
        let wait_ms = match front.fill_wait_ms {
            // A barrier delays the later requests.
            Some(wait_ms) => wait_ms,
            None if is_last => GUARD_WAIT_MS,
            None => return false,
        };
        let now_ms = context.worker.state.clock.wall_ms();
        let poll = self.fill_poll.get_or_insert_with(|| FillPoll {
            deadline_ms: now_ms + wait_ms,
            pause_ms: PAUSE_MIN_MS,
            timer: Box::pin(sleep(Duration::from_millis(PAUSE_MIN_MS))),
            waiter: RemoteWaiter::register(&context.worker.hub, &context.session.client),
        });
        let unblock = poll.waiter.take_unblock();
        if unblock == Some(UnblockReason::Error) {
            for part in &mut front.parts {
                part.state = PartState::Done(format!("-{}\r\n", Error::Unblocked).into_bytes());
            }
        }
        if unblock.is_some() || now_ms >= poll.deadline_ms {
            return false;
        }
        if poll.timer.as_mut().poll(cx).is_ready() {
            poll.pause_ms = (2 * poll.pause_ms).min(PAUSE_MAX_MS);
            poll.timer = Box::pin(sleep(Duration::from_millis(poll.pause_ms)));
            self.repeat_read(context, proto);
        }
        true
    }

    /// Sends the parts of the first pending request again that have a provisional reply.
    fn repeat_read(&mut self, context: &mut GatewayContext<'_>, proto: Proto) {
        let Some(mut request) = self.pending.pop_front() else { return };
        context.worker.refresh_now();
        let view = context.worker.hub.cluster.router.view();
        for part in request.parts.iter_mut().filter(|part| is_provisional(part)) {
            part.state = PartState::Unsent;
            if let Some(client) = &mut part.client {
                client.is_repeating = true;
            }
            if !self.send_part(context, &view, proto, &mut request.kind, part) {
                self.retry_unsent();
            }
        }
        self.pending.push_front(request);
        self.lease_expired |= !context.worker.may_send_replies();
        // A part that has run on this node is done already.
        self.notifier.wake();
    }
}

fn is_provisional(part: &RequestPart) -> bool {
    part.reply().is_some_and(|reply| reply.starts_with(PROVISIONAL))
}
