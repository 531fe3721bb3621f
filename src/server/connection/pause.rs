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
use larder_base::wait::{Fate, Timer, Wait};

/// The wait of a connection's next request.
pub(super) struct Pause {
    pub(super) wait: Wait,
    /// At its end the request runs again, even if nothing has woken it.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Connection {
    /// Delays the next request until the event or the timer of its rule.
    #[cold]
    pub(super) fn pause(&mut self, wait: Wait) {
        let duration = match wait.rule().timer {
            Timer::Never => None,
            Timer::Deadline(left_ms) => Some(Duration::from_millis(left_ms.into())),
            Timer::Polls => Some(RETRY_INTERVAL),
        };
        self.pause_for(wait, duration);
    }

    /// As [`Self::pause`], with this timer.
    pub(super) fn pause_for(&mut self, wait: Wait, mut duration: Option<Duration>) {
        let hub = &self.guard.context.hub;
        let rule = wait.rule();
        hub.clients.set_blocked(&self.guard.client, true);
        // The event may have come between the attempt and this listing, so another attempt follows.
        if let Some(event) = rule.event
            && hub.clients.sleepers.add(event, &self.guard.client)
            && rule.timer != Timer::Polls
        {
            duration = Some(Duration::ZERO);
        }

        let timer = duration.map(|duration| Box::pin(sleep(duration)));
        self.pause = Some(Pause { wait, timer });
        if rule.fate == Fate::Runs {
            self.waiting.get_or_insert_with(|| WaitingWrites::new(hub));
        }
    }

    /// Whether a pause still delays the next request.
    pub(super) fn is_paused(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(pause) = &mut self.pause else {
            return false;
        };
        // In a shutdown, the task that would wake the request may have ended.
        if self.movable.draining {
            pause
                .timer
                .get_or_insert_with(|| Box::pin(sleep(RETRY_INTERVAL)));
        }
        let timer = pause.timer.as_mut();
        if timer.is_none_or(|timer| timer.as_mut().poll(cx).is_pending()) {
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

    /// Gives up the request's turn in a reserved slot, unless that is what it waits for. Other
    /// clients wait behind it, and this one may never read its replies.
    #[cold]
    pub(super) fn leave_unawaited_reservation(&mut self) {
        let pause = self.pause.as_ref();
        if pause.is_some_and(|pause| pause.wait == Wait::Reservation) {
            return;
        }

        self.movable.session.take_reservation();
        let blocked = self.movable.blocked.as_mut();
        if let Some(parked) = blocked.and_then(|blocked| blocked.retry.as_mut()) {
            parked.session.take_reservation();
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

        if self.is_unauthenticated() {
            NextStep::Wait
        } else {
            self.read_while_waiting(cx, scratch, budget)
        }
    }
}
