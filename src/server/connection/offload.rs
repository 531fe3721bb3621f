//! Offloaded scripts: the connection parks the session and a long-running script. The script thread
//! runs it and returns both with the reply.

use std::mem;
use std::sync::Arc;

use super::Connection;
use crate::connection::blocked_request::BlockedRequest;
use larder_command::core::context::WorkerLocal;
use larder_command::core::pending_wait::TimeoutReply;
use larder_command::core::session::Session;
use larder_command::dispatch::blocking::ParkedCommand;
use larder_hub::clients::blocked::{WaitState, Waiter};
use larder_resp::args::OwnedArgs;
use larder_resp::error::Error;
use larder_resp::reply::Reply;

impl Connection {
    /// Hands the request that was just executed to the script thread, or replies with an error if
    /// that thread has ended.
    #[cold]
    pub(super) fn offload(&mut self, worker: &mut WorkerLocal, reply: &mut Reply, args: OwnedArgs) {
        let Some((entry, slot)) = worker.state.waiting_command.take() else {
            return;
        };
        let waiter = Waiter::for_offload(&self.guard.client);
        let placeholder = Session::new(Arc::clone(&self.guard.client), false);
        let own_reply = self.late_reply(worker.state.config(), reply.proto());
        let parked = Box::new(ParkedCommand {
            session: mem::replace(&mut self.movable.session, placeholder),
            reply: own_reply,
            args,
            command: entry,
            slot,
            on_timeout: TimeoutReply::Null,
        });
        // No other thread knows the waiter yet, so it cannot have missed a wake-up.
        if waiter.park(parked).is_ok() && worker.hub.scripting.running.offload(Arc::clone(&waiter))
        {
            worker.hub.clients.set_blocked(&self.guard.client, true);
            self.movable.blocked = Some(BlockedRequest::offloaded(waiter));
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
}
