//! Transfer of a connection to another thread: one that replaces its own (`server::replacement`),
//! or that of another worker (`server::balance`).
//!
//! A connection is in a [`ConnectionSlot`], from which a command that runs on its thread can take
//! it. Socket, session, buffers and waits move to the other thread. Requests that other nodes have
//! not answered cannot move, because their upstreams belong to the old thread. The connection of
//! such a request closes.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tracing::warn;

use super::blocking::wait_timer;
use super::movable::MovableState;
use super::{Connection, ConnectionState};
use crate::connection::scratch::{ClientGuard, WorkerContext};
use crate::net::listener::{Handoff, HandoffOrigin};
use crate::net::socket::ClientSocket;
use larder_base::rng::Rng;
use larder_base::wait::Wait;
use larder_command::core::session::Session;
use larder_command::dispatch::execute::close_session;
use larder_gateway::Pipeline;
use larder_hub::clients::Client;
use larder_resp::reply::Reply;

/// A connection, or nothing after it has moved to another thread.
pub(crate) struct ConnectionSlot {
    pub client: Arc<Client>,
    /// Monotonic time at which the connection came from another worker.
    pub moved_ns: Option<u64>,
    /// The client's number of commands at the last [`Self::take_new_commands`].
    known_commands: Cell<u64>,
    context: Rc<WorkerContext>,
    /// Borrowed while the connection's task runs.
    connection: RefCell<Option<Connection>>,
}

/// When a connection leaves its thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandoffTiming {
    /// At once. Only clients that are blocked on another node stay.
    Now,
    /// As soon as no reply from another node is outstanding.
    WhenAnswered,
    /// Only if the client cannot notice it: it waits for nothing, and watches no keys of another
    /// node.
    Unnoticed,
}

impl ConnectionSlot {
    /// The slot of a new connection.
    pub(crate) fn new(connection: Connection, moved_ns: Option<u64>) -> Rc<Self> {
        let ClientGuard {
            client, context, ..
        } = &connection.guard;
        let client = Arc::clone(client);
        let context = Rc::clone(context);
        let known_commands = Cell::new(client.commands.get());
        Rc::new(Self {
            client,
            moved_ns,
            known_commands,
            context,
            connection: RefCell::new(Some(connection)),
        })
    }

    /// Number of the client's commands since the last call.
    pub(crate) fn take_new_commands(&self) -> u64 {
        let commands = self.client.commands.get();
        commands - self.known_commands.replace(commands)
    }

    /// Whether the connection is here, its task is not running, and `timing` lets it go.
    pub(crate) fn may_leave(&self, timing: HandoffTiming) -> bool {
        let Ok(held) = self.connection.try_borrow() else {
            return false;
        };
        let Some(connection) = held.as_ref() else {
            return false;
        };
        let MovableState {
            session, blocked, ..
        } = &connection.movable;
        match timing {
            HandoffTiming::Now => !connection.pipeline_is(Pipeline::is_blocked),
            HandoffTiming::WhenAnswered => !connection.awaits_remote_replies(),
            HandoffTiming::Unnoticed => {
                let is_remote = connection.pipeline_is(|pipeline| !pipeline.is_detached());
                !is_remote
                    && blocked.is_none()
                    && connection.pause.is_none()
                    && session.progress().is_none()
            }
        }
    }

    /// Takes the connection out for another thread, if it [may leave](Self::may_leave).
    pub(crate) fn take(&self, timing: HandoffTiming) -> Option<Handoff> {
        if !self.may_leave(timing) {
            return None;
        }
        self.connection.take()?.into_handoff()
    }

    /// Whether the connection has moved.
    pub(crate) fn is_empty(&self) -> bool {
        self.connection
            .try_borrow()
            .is_ok_and(|held| held.is_none())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let Some(connection) = self.connection.get_mut().take() else {
            return;
        };
        let Connection {
            socket,
            movable,
            batched,
            pipeline,
            guard,
            ..
        } = connection;
        if batched.is_some() {
            self.context.batch.release();
        }
        end_session(&guard, movable);
        drop((socket, pipeline));
        drop(guard);
        self.context.thread.on_connection_closed();
    }
}

/// The task of a connection.
pub(crate) struct ConnectionTask(pub Rc<ConnectionSlot>);

impl Future for ConnectionTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let slot = &self.0;
        let mut held = slot.connection.borrow_mut();
        let Some(connection) = held.as_mut() else {
            return Poll::Ready(());
        };
        slot.context.note_activity();
        let outcome = connection.poll(cx, &mut slot.context.scratch.borrow_mut());
        if outcome.is_ready() || !slot.context.thread.is_replaced() {
            return outcome;
        }
        // This connection ran the command that held the thread.
        drop(held);
        match slot.take(HandoffTiming::WhenAnswered) {
            Some(handoff) => {
                slot.context.thread.return_connection(handoff);
                Poll::Ready(())
            }
            None => Poll::Pending,
        }
    }
}

/// A connection on its way to another thread.
pub struct MovedConnection {
    /// A blocked request lacks its timer, which belongs to the old thread.
    movable: MovableState,
    wait: Option<Wait>,
}

impl MovedConnection {
    /// Closes the connection, because its new thread cannot use the socket.
    pub fn close(self, guard: &ClientGuard) {
        end_session(guard, self.movable);
    }
}

impl Connection {
    /// Separates the connection from this thread. `None` if that fails. The connection is then
    /// closed.
    fn into_handoff(mut self) -> Option<Handoff> {
        let context = Rc::clone(&self.guard.context);
        // The batch and the pipeline's upstreams belong to this thread, so the connection takes its
        // input and its replies out of them.
        if let Some(batched) = self.batched.take() {
            self.buffer_input(&context.batch.take(batched));
        }

        if let Some(pipeline) = self.pipeline.take()
            && pipeline.has_pending()
            && let Some(order) = self.movable.session.forwarded.take()
        {
            let mut replies = self
                .movable
                .unsent
                .take()
                .unwrap_or_else(|| Box::new(Reply::new(self.movable.protocol)));
            let has_all =
                pipeline.abandon(*order, &context.hub, &mut Rng::from_entropy(), &mut replies);
            if !has_all && self.movable.state == ConnectionState::Open {
                self.movable.state = ConnectionState::Closing;
            }
            self.movable.unsent = Some(replies).filter(|replies| !replies.is_empty());
        }

        let Self {
            socket,
            mut movable,
            mut guard,
            ..
        } = self;
        let socket = match socket.into_accepted() {
            Ok(socket) => socket,
            Err(error) => {
                warn!(
                    "closing {}: cannot move its socket to another thread: {error}",
                    guard.client.peer
                );
                end_session(&guard, movable);
                context.thread.on_connection_closed();
                return None;
            }
        };

        // The client stays connected, so the drop of the guard must not unregister it.
        guard.has_moved = true;
        if let Some(blocked) = &mut movable.blocked {
            blocked.timer = None;
        }

        let moved = MovedConnection {
            movable,
            wait: self.pause.as_ref().map(|pause| pause.wait),
        };
        let client = Arc::clone(&guard.client);
        Some(Handoff {
            socket,
            client,
            origin: HandoffOrigin::Moved(Box::new(moved)),
        })
    }

    /// Continues a connection on this thread.
    pub(crate) fn resume(guard: ClientGuard, socket: ClientSocket, moved: MovedConnection) -> Self {
        let now_ms = guard.context.hub.clock.wall_ms();
        let mut connection = Self::with_state(guard, socket, moved.movable);
        // A pause that still lasts starts again before the next request.
        if let Some(wait) = moved.wait {
            connection.pause_for(wait, Some(Duration::ZERO));
        }
        if let Some(blocked) = &mut connection.movable.blocked {
            blocked.timer = wait_timer(blocked.timer_end_ms(), now_ms);
        }
        connection
    }
}

/// Releases all that refers to the session of a closed connection.
fn end_session(guard: &ClientGuard, movable: MovableState) {
    let hub = &guard.context.hub;
    // In a wait the session is parked, and the connection has a placeholder.
    let mut session = movable
        .blocked
        .and_then(|blocked| blocked.abandon(hub))
        .unwrap_or(movable.session);
    release_session(guard, &mut session);
}

/// Ends the session's transaction, subscriptions, tracking and monitoring. A further call does
/// nothing.
pub(super) fn release_session(guard: &ClientGuard, session: &mut Session) {
    let hub = &guard.context.hub;
    guard.context.end_subscriptions(
        Arc::clone(&guard.client),
        mem::take(&mut session.subscriptions),
    );
    hub.clients.set_monitor(&guard.client, false);
    close_session(hub, session);
}
