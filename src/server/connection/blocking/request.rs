//! State of a connection whose client is blocked, or whose request another thread runs.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;

use tokio::time::Sleep;

use larder_cluster_rules::slot_set::SlotSet;
use larder_command::core::session::Session;
use larder_command::core::wait::blocked::FillWait;
use larder_command::dispatch::blocking::{self, ParkedCommand};
use larder_hub::Hub;
use larder_hub::clients::blocked::{UnblockReason, WaitState, Waiter};

/// State of a blocked connection.
pub(crate) struct BlockedRequest {
    pub waiter: Arc<Waiter>,
    pub deadline_ms: Option<u64>,
    pub timer: Option<Pin<Box<Sleep>>>,
    /// Present if the client waits for a fill.
    pub fill: Option<FillWait>,
    /// Request to run again at once, because a key changed before it was parked.
    pub retry: Option<Box<ParkedCommand>>,
    /// Present if the script thread runs the request: the slots that it may change. It must finish
    /// even if the client has closed its sending side.
    pub offloaded_slots: Option<Box<SlotSet>>,
}

impl BlockedRequest {
    /// State of a connection whose request another thread runs.
    pub(crate) fn offloaded(waiter: Arc<Waiter>, slots: SlotSet) -> Self {
        Self {
            waiter,
            deadline_ms: None,
            timer: None,
            fill: None,
            retry: None,
            offloaded_slots: Some(Box::new(slots)),
        }
    }

    /// Unix time at which the timer ends.
    pub(crate) fn timer_end_ms(&self) -> Option<u64> {
        self.fill.map(|fill| fill.recheck_ms).or(self.deadline_ms)
    }

    /// Returns the reason for which the connection itself ends the wait, if there is one.
    /// `has_input` is true if the client has sent more, or will send no more.
    pub(crate) fn poll_end(
        &mut self,
        cx: &mut Context<'_>,
        has_input: bool,
    ) -> Option<UnblockReason> {
        if has_input && self.fill.is_some_and(|fill| fill.ends_at_input) {
            return Some(UnblockReason::Timeout);
        }
        let has_fired = self
            .timer
            .as_mut()
            .is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
        has_fired.then_some(if self.fill.is_some() {
            UnblockReason::Retry
        } else {
            UnblockReason::Timeout
        })
    }

    /// Ends the wait when the connection closes. Returns the session, unless another thread runs
    /// the request.
    pub(crate) fn abandon(self, hub: &Hub) -> Option<Session> {
        let parked = match self.waiter.take_state() {
            WaitState::Waiting(parked)
            | WaitState::Served(parked)
            | WaitState::Unblocked(parked, _) => parked.downcast().ok(),
            _ => self.retry,
        };
        blocking::leave_queues(hub, &self.waiter);
        parked.map(|parked| parked.session)
    }
}
