//! Blocked connections: the client waits in a blocking command, or for an offloaded script.
//!
//! The connection keeps reading, to notice when the client disconnects. It executes nothing until
//! the client is served, unblocked, or the timeout expires. If a gateway client's slot migrates,
//! the wait continues on the new owner.
//!
//! Session and request are parked in a `Waiter`, where the thread that changes a key runs the
//! request, or the script thread does. In that time the connection has a placeholder
//! session without rights, which no request uses.

pub(super) mod request;

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::{Connection, ConnectionState, NextStep, TurnBudget};
use crate::connection::blocking::request::BlockedRequest;
use crate::connection::held::hold;
use crate::connection::scratch::Scratch;
use crate::connection::write_order::WaitingWrites;
use larder_base::clock::UnixTime;
use larder_base::wait::{RetryReason, Wait};
use larder_cluster_rules::slot_set::SlotSet;
use larder_command::core::context::WorkerLocal;
use larder_command::core::gateway_link::REPLY_TOO_LARGE;
use larder_command::core::session::{Closing, ReplyMode};
use larder_command::core::wait::QueuePlace;
use larder_command::core::wait::blocked::TimeoutReply;
use larder_command::dispatch::blocking::{self, ParkedCommand};
use larder_command::dispatch::execute::{CommandOutcome, execute, record_timeout};
use larder_command::dispatch::write_targets::add_slots;
use larder_gateway::{RemoteBlockingCommand, reserve};
use larder_hub::clients::blocked::{UnblockReason, WaitState, Waiter};
use larder_resp::args::OwnedArgs;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// Maximum duration of a timer. Longer waits start another one.
const TIMER_MAX_MS: u64 = 365 * 24 * 3600 * 1000;

impl Connection {
    /// Blocks the client: parks its session and the request that was just executed.
    #[cold]
    pub(super) fn block(&mut self, worker: &mut WorkerLocal, reply: &Reply, args: OwnedArgs) {
        let wait = worker.state.pending_wait.take();
        let command = worker.state.waiting_command.take();
        let Some(wait) = wait else { return };
        let Some((entry, slot)) = command else { return };
        let Some(waiter) = wait.waiter else { return };

        let parked = Box::new(ParkedCommand {
            reply: self.late_reply(worker.state.config(), reply.proto()),
            session: self.movable.take_session(),
            args: wait.args.unwrap_or(args),
            command: entry,
            slot,
            on_timeout: wait.on_timeout,
        });
        worker.hub.clients.set_blocked(&self.guard.client, true);

        // A key may have changed since the command joined its queues. The waiter then hands the
        // request back, and `poll_blocked` runs it again.
        let retry = waiter
            .park(parked)
            .err()
            .and_then(|parked| parked.downcast().ok());
        if retry.is_some() {
            blocking::leave_queues(&worker.hub, &waiter);
        }

        let mut blocked = BlockedRequest {
            waiter,
            deadline_ms: wait.deadline_ms,
            timer: None,
            fill: wait.fill,
            retry,
            offloaded_slots: None,
        };
        blocked.timer = wait_timer(blocked.timer_end_ms(), worker.state.now_ms);
        self.movable.blocked = Some(blocked);
    }

    /// Hands the request that was just executed to the script thread, or replies with an error if
    /// that thread has ended.
    #[cold]
    pub(super) fn offload(&mut self, worker: &mut WorkerLocal, reply: &mut Reply, args: OwnedArgs) {
        let Some((entry, slot)) = worker.state.waiting_command.take() else {
            return;
        };

        let mut slots = SlotSet::default();
        add_slots(
            &worker.hub,
            Some(self.movable.session.db),
            entry,
            args.as_args(),
            &mut slots,
        );

        let waiter = Waiter::for_offload(&self.guard.client);

        let parked = Box::new(ParkedCommand {
            reply: self.late_reply(worker.state.config(), reply.proto()),
            session: self.movable.take_session(),
            args,
            command: entry,
            slot,
            on_timeout: TimeoutReply::Null,
        });

        // No other thread knows the waiter yet, so it cannot have missed a wake-up.
        if waiter.park(parked).is_ok() && worker.hub.scripting.running.offload(Arc::clone(&waiter))
        {
            worker.hub.clients.set_blocked(&self.guard.client, true);
            self.movable.blocked = Some(BlockedRequest::offloaded(waiter, slots));
            self.waiting
                .get_or_insert_with(|| WaitingWrites::new(&worker.hub));
            return;
        }

        if let WaitState::Waiting(parked) = waiter.take_state()
            && let Ok(parked) = parked.downcast::<ParkedCommand>()
        {
            self.movable.session = parked.session;
        }
        reply.error(&Error::Fixed(
            "ERR The script did not run, because the server is shutting down",
        ));
    }

    /// Checks whether the wait has ended, and otherwise keeps reading.
    pub(super) fn poll_blocked(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> NextStep {
        let is_leaving = self.is_leaving();
        let has_input = is_leaving || self.movable.consumed < self.movable.input.len();
        let Some(blocked) = &mut self.movable.blocked else {
            return NextStep::Continue;
        };

        if let Some(parked) = blocked.retry.take() {
            self.retry_request(cx, scratch, *parked);
            return NextStep::Continue;
        }

        let mut result = blocked.waiter.take_result();
        if result.is_none()
            && let Some(reason) = blocked.poll_end(cx, has_input)
        {
            // Another thread may have ended the wait since `take_result`, and then its result
            // counts.
            result = match blocked.waiter.take_state() {
                WaitState::Waiting(parked) => Some(WaitState::Unblocked(parked, reason)),
                other => Some(other),
            };
        }

        match result {
            Some(WaitState::Served(parked)) => self.unblock(cx, scratch, parked.downcast().ok()),
            Some(WaitState::Unblocked(parked, reason)) => {
                blocking::leave_queues(&scratch.worker.hub, &blocked.waiter);
                self.finish_unserved(cx, scratch, parked.downcast().ok(), reason);
            }
            _ => {
                // Reading also notices when the client disconnects.
                return if is_leaving && blocked.offloaded_slots.is_none() {
                    NextStep::Close
                } else {
                    self.read_while_waiting(cx, scratch, budget)
                };
            }
        }
        NextStep::Continue
    }

    fn finish_unserved(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        parked: Option<Box<ParkedCommand>>,
        reason: UnblockReason,
    ) {
        let Some(mut parked) = parked else { return };
        if reason == UnblockReason::Timeout
            && let Some(blocked) = self
                .movable
                .blocked
                .as_mut()
                .filter(|blocked| blocked.fill.is_some())
        {
            // With a deadline in the past, the read returns what it finds.
            blocked.deadline_ms = Some(0);
            return self.retry_request(cx, scratch, *parked);
        }

        // Without a lease the reply could not leave, and the connection might close. The command
        // waits for the lease instead, and can still get an error.
        let lacks_lease = parked.slot.is_some() && !scratch.worker.is_leased();
        match reason {
            UnblockReason::Timeout if lacks_lease => {
                return self.retry_request(cx, scratch, *parked);
            }
            UnblockReason::Timeout => parked.on_timeout.write(&mut parked.reply),
            UnblockReason::Error => parked.reply.error(&Error::Unblocked),
            UnblockReason::Retry => return self.retry_request(cx, scratch, *parked),
        }

        record_timeout(
            &mut scratch.worker,
            parked.command,
            reason == UnblockReason::Error,
        );
        self.unblock(cx, scratch, Some(parked));
    }

    /// Ends the wait, takes the session back and sends the reply.
    fn unblock(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        parked: Option<Box<ParkedCommand>>,
    ) {
        self.clear_blocked(&scratch.worker);
        let Some(mut parked) = parked else {
            self.movable.state = ConnectionState::Aborted;
            return;
        };

        reserve(
            &scratch.worker.hub,
            &mut parked.session,
            &mut parked.reply,
            parked.command,
            parked.args.as_args(),
            parked.slot,
        );

        let ParkedCommand { session, reply, .. } = *parked;
        self.movable.session = session;
        self.movable.session.caching.has_override = false;
        self.guard.client.commands.add(1);

        match self.movable.session.reply_mode {
            ReplyMode::On => self.append_late_reply(scratch, reply),
            ReplyMode::Skip => self.movable.session.reply_mode = ReplyMode::On,
            ReplyMode::Off | ReplyMode::SkipNext => {}
        }
        self.after_unblock(cx, scratch, true);
    }

    /// Runs the request again, with its original place in the queues.
    fn retry_request(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        parked: ParkedCommand,
    ) {
        let Some(blocked) = self.movable.blocked.take() else {
            return;
        };

        self.clear_blocked(&scratch.worker);
        scratch.worker.refresh_now();
        self.movable.session = parked.session;
        self.movable.session.waiting_mut().queue_place = Some(QueuePlace {
            ticket: blocked.waiter.ticket,
            deadline_ms: blocked.deadline_ms,
        });

        let mut reply = self.late_reply(scratch.worker.state.config(), parked.reply.proto());
        match execute(
            &mut scratch.worker,
            &mut self.movable.session,
            &mut reply,
            parked.args.as_args(),
        ) {
            CommandOutcome::Blocked => self.block(&mut scratch.worker, &reply, parked.args),
            CommandOutcome::Retry(reason) => {
                let session = self.movable.take_session();
                self.movable.blocked = Some(BlockedRequest {
                    retry: Some(Box::new(ParkedCommand { session, ..parked })),
                    ..blocked
                });
                self.pause(match reason {
                    RetryReason::Wait(wait) => wait,
                    RetryReason::LongReply { .. } | RetryReason::NextSlice { .. } => Wait::Memory,
                });
            }
            CommandOutcome::Remote(_) => {
                let command = RemoteBlockingCommand {
                    command: parked.command,
                    args: parked.args,
                    deadline: blocked.deadline_ms.map(UnixTime::from_millis),
                };
                self.block_remotely(scratch, parked.slot, command);
            }
            CommandOutcome::Offload => {
                self.offload(&mut scratch.worker, &mut reply, parked.args);
                if self.movable.blocked.is_none() {
                    self.append_late_reply(scratch, reply);
                    self.after_unblock(cx, scratch, true);
                }
            }
            CommandOutcome::Done => {
                reserve(
                    &scratch.worker.hub,
                    &mut self.movable.session,
                    &mut reply,
                    parked.command,
                    parked.args.as_args(),
                    parked.slot,
                );
                self.append_late_reply(scratch, reply);
                // A request that was refused for lack of a lease gets that reply.
                let touched_data = scratch.worker.state.touched_data;
                self.after_unblock(cx, scratch, touched_data);
            }
        }
    }

    fn clear_blocked(&mut self, worker: &WorkerLocal) {
        self.movable.blocked = None;
        worker.hub.clients.set_blocked(&self.guard.client, false);
    }

    fn append_late_reply(&mut self, scratch: &mut Scratch, reply: Reply) {
        let output = self.movable.reply_buffer(&mut scratch.output);
        if reply.exceeds_limit() {
            output.error(&REPLY_TOO_LARGE)
        } else {
            output.append(reply)
        }
    }

    fn after_unblock(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch, touched_data: bool) {
        let worker = &mut scratch.worker;
        worker.refresh_now();
        worker.state.touched_data = touched_data;
        worker.hold_replies_without_lease(&mut self.movable.session);

        let reply = self.movable.unsent.as_deref().unwrap_or(&scratch.output);
        hold(
            &mut self.movable.held,
            &mut self.movable.session,
            None,
            reply,
        );

        let reply_bytes = reply.pending_bytes();
        let limits = &worker.state.config().client_output_buffer_limit;
        let hard_bytes = self.guard.client.output_limit(limits).hard_bytes;
        self.check_output(worker, reply_bytes, hard_bytes);

        match self.movable.session.closing {
            None => {}
            Some(Closing::AfterReply) => self.movable.state = ConnectionState::Closing,
            Some(Closing::Now) => self.movable.state = ConnectionState::Aborted,
        }
        self.finish_batch(cx, scratch);
    }
}

/// Timer for a wait until this Unix time in ms.
pub(super) fn wait_timer(deadline_ms: Option<u64>, now_ms: u64) -> Option<Pin<Box<Sleep>>> {
    let left_ms = deadline_ms?.saturating_sub(now_ms);
    Some(Box::pin(sleep(Duration::from_millis(
        left_ms.min(TIMER_MAX_MS),
    ))))
}
