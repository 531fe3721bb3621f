//! Pauses: the next request waits in the input, and is tried again.
//!
//! The [rule](Wait::rule) of its reason says what wakes it. Meanwhile the connection reads on, to
//! notice when the client leaves. The rule also says whether the request runs then.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::{Connection, NextStep, TurnBudget};
use crate::connection::scratch::Scratch;
use crate::connection::write_order::WaitingWrites;
use larder_base::limits::RETRY_INTERVAL;
use larder_command::core::wait::{Fate, Wait};

/// The wait of a connection's next request.
pub(super) struct Pause {
    pub(super) wait: Wait,
    /// At its end the request runs again, even if nothing has woken it.
    timer: Pin<Box<Sleep>>,
}

impl Connection {
    /// Delays the next request until the event of its rule, and at most for `RETRY_INTERVAL`.
    #[cold]
    pub(super) fn pause(&mut self, wait: Wait) {
        self.pause_for(wait, RETRY_INTERVAL);
    }

    /// As [`Self::pause`], for at most this time.
    pub(super) fn pause_for(&mut self, wait: Wait, duration: Duration) {
        let timer = Box::pin(sleep(duration));
        self.pause = Some(Pause { wait, timer });

        let hub = &self.guard.context.hub;
        let rule = wait.rule();
        hub.clients.set_blocked(&self.guard.client, true);
        if let Some(event) = rule.event {
            hub.clients.sleepers.add(event, &self.guard.client);
        }
        if rule.fate == Fate::Runs {
            self.waiting.get_or_insert_with(|| WaitingWrites::new(hub));
        }
    }

    /// Whether a pause still delays the next request.
    pub(super) fn is_paused(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(pause) = &mut self.pause else {
            return false;
        };
        if pause.timer.as_mut().poll(cx).is_pending() {
            return true;
        }
        // CLIENT PAUSE may have been extended. That is checked before the request is executed.
        self.end_pause();
        false
    }

    pub(super) fn end_pause(&mut self) {
        if self.pause.take().is_some() {
            let hub = &self.guard.context.hub;
            hub.clients.set_blocked(&self.guard.client, false);
        }
    }

    /// Whether the request that waits, and those behind it, are dropped if the client leaves. A
    /// blocked command such as BLPOP always is, or it would pop an element that nobody receives.
    pub(super) fn drops_requests(&self) -> bool {
        let is_blocked = self.movable.blocked.is_some() && self.offloaded_slots().is_none();
        let pause = self.pause.as_ref();
        is_blocked || pause.is_some_and(|pause| pause.wait.rule().fate == Fate::Dropped)
    }

    /// Reads on while a request waits for its retry, to notice when the client leaves.
    #[cold]
    pub(super) fn read_while_paused(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        if self.is_leaving() && self.drops_requests() {
            return NextStep::Close;
        }
        // The writes of a client that has left go first.
        let wait = self.pause.as_ref().map(|pause| pause.wait);
        if self.movable.input_ended && wait == Some(Wait::Turn) {
            self.end_pause();
            return NextStep::Continue;
        }

        if self.is_unauthenticated() {
            NextStep::Wait
        } else {
            self.read_while_waiting(cx, scratch, budget)
        }
    }
}
