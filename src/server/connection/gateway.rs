//! Gateway connections: collect the replies of other nodes in order, and delay requests that must
//! wait for them.

use std::task::{Context, Waker};

use super::{Connection, ConnectionState, NextStep, TurnBudget};
use crate::connection::held::hold;
use crate::connection::scratch::{ClientGuard, Scratch, reply_buffer};
use larder_base::slot::Slot;

use larder_gateway::{GatewayContext, Pipeline, RemoteBlockingCommand};
use larder_hub::clients::flag;

/// Creates the pipeline of a connection. The connection has its waker from the first poll on.
#[cold]
pub(super) fn new_pipeline(waker: Option<&Waker>, guard: &ClientGuard) -> Box<Pipeline> {
    Box::new(Pipeline::new(
        waker.unwrap_or(Waker::noop()).clone(),
        &guard.context.hub,
        &guard.client,
    ))
}

impl Connection {
    /// Whether the connection has a pipeline for which `test` holds.
    #[inline(always)]
    pub(super) fn pipeline_is(&self, test: impl FnOnce(&Pipeline) -> bool) -> bool {
        self.pipeline.as_deref().is_some_and(test)
    }

    /// Writes the replies that have arrived from other nodes.
    pub(super) fn collect_remote_replies(&mut self, cx: &mut Context<'_>, scratch: &mut Scratch) {
        let is_leaving = self.is_leaving();
        let Some(pipeline) = &mut self.pipeline else {
            return;
        };
        pipeline.set_leaving(is_leaving);

        let Scratch { worker, output, .. } = scratch;
        let reply = reply_buffer(&mut self.movable.unsent, output, self.movable.protocol);
        let start = reply.mark();
        let mut context = GatewayContext {
            upstreams: &self.guard.context.upstreams,
            worker,
            session: &mut self.movable.session,
            view_before_wait: self.waiting.as_ref().map(|waiting| &*waiting.view),
        };
        pipeline.collect_replies(cx, &mut context, reply);
        hold(
            &mut self.movable.held,
            &mut self.movable.session,
            Some(start),
            reply,
        );

        let order = self.movable.session.forwarded.as_ref();
        if order.is_some_and(|order| order.must_close())
            && self.movable.state == ConnectionState::Open
        {
            self.movable.state = ConnectionState::Closing;
        }

        if !pipeline.has_pending() && !self.guard.client.has(flag::GATEWAY) {
            self.pipeline = None;
        }

        if self.movable.unsent.is_none()
            && self.movable.state != ConnectionState::Aborted
            && !scratch.output.is_empty()
        {
            self.send(cx, scratch);
        }
        if self.guard.client.outbox_bytes() != 0 {
            self.write_outbox(cx, scratch);
        }
    }

    /// Puts back the elements that the gateway of a closed link has not taken.
    pub(super) fn return_reserved(&mut self) {
        if let Some(popped) = self
            .movable
            .session
            .link_mut()
            .and_then(|link| link.popped.take())
        {
            larder_gateway::give_back(&self.guard.context.upstreams, *popped);
        }
    }

    /// Whether replies of other nodes are pending, also those that the client will not get.
    pub(super) fn awaits_remote_replies(&self) -> bool {
        self.pipeline_is(|pipeline| pipeline.has_pending() || pipeline.has_claims())
    }

    /// Keeps the messages of a client that caches keys behind the pending replies. Returns false if
    /// they must be written now.
    pub(super) fn defer_invalidations(&mut self) -> bool {
        let client = &self.guard.client;
        client.has(flag::TRACKING)
            && self
                .pipeline
                .as_mut()
                .is_some_and(|pipeline| pipeline.defer_messages(client))
    }

    /// Keeps reading while the next request waits for other nodes, or the client is blocked there.
    /// Returns `None` if neither holds.
    pub(super) fn wait_for_remote(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
        budget: &mut TurnBudget,
    ) -> Option<NextStep> {
        let pipeline = self.pipeline.as_ref()?;
        let is_blocked = pipeline.is_blocked();
        if !is_blocked && !pipeline.is_stalled(&self.movable.session) {
            return None;
        }
        // A command that was sent a moment ago may have its element, so the owner's answer counts.
        if self.movable.input_ended && pipeline.has_been_blocked(&scratch.worker.hub) {
            return Some(NextStep::Close);
        }
        // Reading also notices when the client disconnects.
        Some(self.read_while_waiting(cx, scratch, budget))
    }

    /// Continues a blocking command on another node, after its slot has migrated there.
    pub(super) fn block_remotely(
        &mut self,
        scratch: &mut Scratch,
        slot: Option<Slot>,
        command: RemoteBlockingCommand,
    ) {
        let (Some(pipeline), Some(slot)) = (&mut self.pipeline, slot) else {
            return;
        };
        let Scratch { worker, output, .. } = scratch;
        let reply = reply_buffer(&mut self.movable.unsent, output, self.movable.protocol);
        let mut context = GatewayContext {
            upstreams: &self.guard.context.upstreams,
            worker,
            session: &mut self.movable.session,
            view_before_wait: self.waiting.as_ref().map(|waiting| &*waiting.view),
        };
        pipeline.block_remotely(&mut context, reply, slot, command);
        self.guard.client.commands.add(1);
    }
}
