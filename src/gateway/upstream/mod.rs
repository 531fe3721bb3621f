//! Upstream: a pipelined link to another node. Requests of many gateway clients are sent
//! together, and each reply is handed unchanged to the request that it belongs to.
//!
//! All of it runs on one worker. Connections append requests to the upstream's buffer, and the
//! upstream's own task writes and reads. When it fails, each pending request learns whether any of
//! its bytes were sent. If not, it may be sent again. Otherwise its result is unknown.
//!
//! A request is not written into a link that may be dead: the task reads before it writes, and
//! writes nothing while the link is [silent](GATEWAY_SILENCE). So the requests for a suspended
//! node stay unsent, except for the first ones.
//!
//! Requests of a slot keep their order even if the slot leaves the other node and returns. After a
//! refusal, that node also refuses all later requests of the slot until this side acknowledges the
//! refusal ([`LinkMessage::AcknowledgeRefusals`]). The upstream acknowledges it at once, and
//! takes a new [`LinkId`].
//!
//! No timer ends an upstream to a member, because a command may run or block there for any time. It
//! ends with the lease of one of the two nodes (see `UpstreamPool::close_stale`).
//!
//! Bounds: `Config::backpressure_bytes` and [`GATEWAY_UPSTREAM_REQUESTS`] pending, and the room of
//! its client for a reply (see `account`).

mod task;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{HashSet, VecDeque};
use std::io::ErrorKind::UnexpectedEof;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::task::spawn_local;

use crate::account::PartReply;
use crate::call::{CallOutcome, ReplyNotifier, UpstreamCall};
use crate::limits::{
    GATEWAY_IDLE, GATEWAY_READ_BYTES, GATEWAY_REMOVED_NODE_TIMEOUT, GATEWAY_RETRY,
    GATEWAY_SCRIPT_SLOW, GATEWAY_SCRIPTS_PER_UPSTREAM, GATEWAY_SILENCE, GATEWAY_SYNCED_SCRIPTS_MAX,
    GATEWAY_UPSTREAM_REQUESTS,
};
use crate::link::reply_buffer::ReplyBuffer;
use crate::link::socket::LinkSocket;
use crate::link::{Caller, encode_message, encode_request, unexpected};
use larder_base::clock::MonoTime;
use larder_base::limits::{SHARED_REPLY_MIN, WRITE_SLICES, YIELD_AFTER_READS};
use larder_cluster_rules::gateway_request_order::LinkId;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_table::Member;
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::gateway_link::{LinkClient, LinkMessage, Refusal};
use larder_hub::Hub;
use larder_hub::cluster::fencing::Fence;
use larder_hub::scripting::script_cache::ScriptDigest;
use larder_socket::yield_task::yield_task;

use larder_resp::output::Output;
use larder_resp::reply::Proto;

const HELLO_3: &[u8] = b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n";
const UNWATCH: &[u8] = b"*1\r\n$7\r\nUNWATCH\r\n";

/// The properties of an upstream that never change.
///
/// Each database has upstreams of its own, because its writes wait for replicas and it pauses as a
/// whole. That must not delay the requests of other databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct UpstreamKey {
    /// Peer address of the other node.
    pub address: SocketAddr,
    pub proto: Proto,
    /// The database that the upstream selects at its start.
    pub database: usize,
}

impl UpstreamKey {
    /// The key of an upstream to the node of `target`; `None` unless that is present.
    pub(crate) fn of(view: &RoutingView, target: PartTarget, proto: Proto) -> Option<Self> {
        let member = target.member(view).filter(|member| member.is_present())?;
        Some(Self {
            address: member.peer_address,
            proto,
            database: target.database(view.table.spread),
        })
    }
}

/// Key of a script that was sent to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ScriptKey {
    /// Number of SCRIPT FLUSH calls before it was loaded.
    pub flushes: u64,
    pub digest: ScriptDigest,
}

/// Sent requests whose replies are still missing.
struct InFlight {
    /// `None` for the upstream's own requests.
    call: Option<Rc<UpstreamCall>>,
    /// Position of the first byte among all bytes for the link.
    start: u64,
    bytes: usize,
    /// Number of missing replies. The last one is the result, unless an earlier one is a refusal.
    replies: u32,
    refusal: Option<Refusal>,
    /// Whether the request only acknowledges a refusal.
    is_refusal_ack: bool,
}

/// Use of an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Requests that are answered at once.
    #[default]
    Requests,
    /// Requests that may wait at the other node: blocking commands, scripts, and requests that wait
    /// for a script.
    Waits,
    /// Watched keys or reserved slots of one client. An idle connection is still in use.
    Lent,
}

#[derive(Default)]
struct UpstreamState {
    purpose: Purpose,
    /// Requests that were not written yet. Long ones share their bytes with their parts.
    output: Output,
    /// Position of the start of `output` among all bytes for the link.
    written_bytes: u64,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    waker: Option<Waker>,
    /// Time of the last write or read. The end of the upstream counts as a use.
    last_used: MonoTime,
    last_heard: MonoTime,
    /// The last check that has found its node to be a member.
    last_member: MonoTime,
    /// Scripts that the other node has received.
    synced_scripts: HashSet<ScriptKey>,
    /// The client that the other node knows.
    caller: Option<Rc<Caller>>,
    client: Option<LinkClient>,
    /// An acknowledgement was sent and not answered yet.
    refusal_ack_pending: bool,
    /// See [`Upstream::link_id`].
    link_id: u64,
    /// The process at the other end, once it is known.
    peer: Option<NodeProcess>,
    is_connected: bool,
    closed: bool,
}

/// Pipelined connection to another node. The module documentation has its protocol and bounds.
pub(crate) struct Upstream {
    pub hub: Arc<Hub>,
    /// Its node, protocol version and database.
    pub key: UpstreamKey,
    fence: Fence,
    state: RefCell<UpstreamState>,
}

impl Upstream {
    /// Opens a connection. Requests can be sent at once, and wait until it is established.
    pub(crate) fn open(hub: &Arc<Hub>, key: UpstreamKey, purpose: Purpose) -> Rc<Self> {
        let now = hub.clock.mono_time();
        let mut state = UpstreamState {
            purpose,
            link_id: next_link_id(),
            last_used: now,
            last_heard: now,
            ..UpstreamState::default()
        };

        if key.proto == Proto::Resp3 {
            state.push(None, &Bytes::from_static(HELLO_3), 1);
        }
        if key.database != 0 {
            let select = encode_request(&["SELECT", &key.database.to_string()]);
            state.push(None, &select.into(), 1);
        }
        if purpose == Purpose::Requests {
            state.push_message(LinkMessage::Share);
        }

        let upstream = Rc::new(Self {
            hub: Arc::clone(hub),
            key,
            fence: hub.cluster.fences.own(),
            state: RefCell::new(state),
        });
        hub.cluster
            .gateway_upstreams
            .fetch_add(1, Ordering::Relaxed);
        spawn_local(task::run(Rc::clone(&upstream)));
        upstream
    }

    /// Whether this member is at the other end. A machine that loses power closes no link, and its
    /// next process has the same address.
    pub(crate) fn leads_to(&self, member: &Member) -> bool {
        // A link can reach a new process before the table lists it.
        let is_current =
            |peer: NodeProcess| peer.id == member.id && peer.incarnation >= member.incarnation;
        member.peer_address == self.key.address && self.state.borrow().peer.is_none_or(is_current)
    }

    /// Its present name in the order of a client's requests.
    pub(crate) fn link_id(&self) -> LinkId {
        LinkId(self.state.borrow().link_id)
    }

    /// Whether its handshake has succeeded.
    pub(crate) fn is_connected(&self) -> bool {
        self.state.borrow().is_connected
    }

    /// Whether the upstream has failed or was closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.borrow().closed
    }

    /// Whether the upstream has been closed for so long that a new one should be tried. Without
    /// this pause, the held requests of many clients would dial a dead node all the time.
    pub(crate) fn needs_successor(&self) -> bool {
        let state = self.state.borrow();
        state.closed && self.hub.clock.mono_time() >= state.last_used + GATEWAY_RETRY
    }

    /// Whether requests have been waiting for [`GATEWAY_SILENCE`] without any input.
    pub(crate) fn is_silent(&self, now: MonoTime) -> bool {
        self.state.borrow().is_silent(now)
    }

    /// Whether the limits for pending requests are reached. The last request may exceed
    /// `max_bytes`.
    pub(crate) fn is_full(&self, max_bytes: usize) -> bool {
        let state = self.state.borrow();
        state.in_flight_bytes > max_bytes || state.in_flight.len() >= GATEWAY_UPSTREAM_REQUESTS
    }

    /// Whether another client may send a script behind the pending ones: they are few, and the last
    /// reply, or the first of them, is recent.
    pub(crate) fn is_responsive(&self, now: MonoTime) -> bool {
        let state = self.state.borrow();
        state.in_flight.is_empty()
            || state.in_flight.len() < GATEWAY_SCRIPTS_PER_UPSTREAM
                && now < state.last_heard + GATEWAY_SCRIPT_SLOW
    }

    /// Number of pending requests.
    pub(crate) fn in_flight(&self) -> usize {
        self.state.borrow().in_flight.len()
    }

    /// Whether requests other than its own messages are pending.
    pub(crate) fn has_calls(&self) -> bool {
        let state = self.state.borrow();
        state.in_flight.iter().any(|sent| sent.call.is_some())
    }

    /// Sends `replies` complete requests. If the upstream is closed, they fail at once.
    pub(crate) fn send(
        &self,
        notifier: &Rc<ReplyNotifier>,
        bytes: &Bytes,
        replies: u32,
    ) -> Rc<UpstreamCall> {
        let call = UpstreamCall::new(notifier);
        self.push(Some(Rc::clone(&call)), bytes, replies);
        call
    }

    /// Queues requests, and wakes the upstream's task. Without a `call`, their reply is not passed
    /// on.
    #[inline]
    fn push(&self, call: Option<Rc<UpstreamCall>>, bytes: &Bytes, replies: u32) {
        let mut state = self.state.borrow_mut();
        if state.closed {
            drop(state);
            if let Some(call) = call {
                call.complete(CallOutcome::Unsent);
            }
            return;
        }
        let was_idle = state.output.is_empty();
        state.push(call, bytes, replies);
        // Silence counts from the first pending request, and not from the last reply before an idle
        // time.
        if state.in_flight.len() == 1 {
            state.last_heard = self.hub.clock.mono_time();
        }
        // With earlier output, the task has been woken already, or waits for the socket or a reply.
        let waker = if was_idle { state.waker.take() } else { None };
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Its present use.
    pub(crate) fn purpose(&self) -> Purpose {
        self.state.borrow().purpose
    }

    /// Changes its use.
    pub(crate) fn set_purpose(&self, purpose: Purpose) {
        self.state.borrow_mut().purpose = purpose;
    }

    /// Names the client of the requests that follow.
    pub(crate) fn set_caller(&self, caller: &Rc<Caller>) {
        let known = self.state.borrow_mut().caller.replace(Rc::clone(caller));
        if !known.is_some_and(|known| Rc::ptr_eq(&known, caller)) {
            self.push(None, &caller.message, 1);
        }
    }

    /// As [`Self::set_caller`], for requests that need only the right user. Most clients have the
    /// same one.
    pub(crate) fn set_user(&self, caller: &Rc<Caller>) {
        let known_id = self
            .state
            .borrow()
            .caller
            .as_ref()
            .map_or(0, |known| known.user_id);
        if known_id != caller.user_id {
            self.set_caller(caller);
        }
    }

    /// Names the connection of the requests that follow, for fill leases. With `None`, the last
    /// name stays, but the requests are no repetitions, whose reads would not be counted.
    pub(crate) fn set_client(&self, client: Option<LinkClient>) {
        let last = || {
            self.state.borrow().client.map(|last| LinkClient {
                is_repeating: false,
                ..last
            })
        };
        let Some(client) = client.or_else(last) else {
            return;
        };
        if self.state.borrow_mut().client.replace(client) != Some(client) {
            self.send_message(LinkMessage::Client(client));
        }
    }

    /// Sends a message whose reply is OK.
    #[inline(never)]
    pub(crate) fn send_message(&self, message: LinkMessage<'_>) {
        self.push(None, &encode_message(message), 1);
    }

    /// Ends the watch of all keys. From then on the upstream is closed when it is idle.
    pub(crate) fn unwatch(&self) {
        self.set_purpose(Purpose::Requests);
        self.push(None, &Bytes::from_static(UNWATCH), 1);
    }

    /// Whether the script was sent over this upstream.
    pub(crate) fn has_script(&self, key: &ScriptKey) -> bool {
        self.state.borrow().synced_scripts.contains(key)
    }

    /// Sends a script. Its reply is ignored: requests that need it report a failure.
    pub(crate) fn send_script(&self, notifier: &Rc<ReplyNotifier>, key: ScriptKey, body: &[u8]) {
        let request = encode_request(&[&b"SCRIPT"[..], b"LOAD", body]);
        drop(self.send(notifier, &request.into(), 1));
        let synced = &mut self.state.borrow_mut().synced_scripts;
        if synced.len() >= GATEWAY_SYNCED_SCRIPTS_MAX {
            synced.clear();
        }
        synced.insert(key);
    }

    /// Closes the connection. Pending requests fail at once, before any is sent over another
    /// upstream.
    pub(crate) fn close(&self) {
        self.fail_pending(false);
        let waker = self.state.borrow_mut().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Whether the upstream should be closed, because it is idle, or because its node is no longer
    /// a `member` and has had the time to redirect its slots.
    pub(crate) fn is_stale(&self, now: MonoTime, member: bool) -> bool {
        self.state.borrow_mut().is_stale(now, member)
    }

    /// Completes when the upstream is closed.
    fn poll_closed(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.borrow_mut();
        state.waker = Some(cx.waker().clone());
        if state.closed {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Reads and writes as far as the socket allows, within the limits of a poll. Completes only
    /// with an error.
    fn poll(
        &self,
        socket: &mut LinkSocket,
        input: &mut ReplyBuffer,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state.borrow_mut();
        if state.closed || self.fence.is_closed() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if !state
            .waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            state.waker = Some(cx.waker().clone());
        }

        // Reading comes first, to notice a closed link. Requests that are not written yet can then
        // be sent again.
        self.read(&mut state, socket, input, cx)?;
        if !state.output.is_empty() {
            let now = self.hub.clock.mono_time();
            state.last_used = now;
            // A silent link gets no further requests, because their results would be unknown if it
            // is dead. But the first one must be written completely, or no reply could end the
            // silence. That reply wakes this task.
            let is_first_written = state
                .in_flight
                .front()
                .is_some_and(|first| first.start + first.bytes as u64 <= state.written_bytes);
            if !is_first_written || !state.is_silent(now) {
                state.write(socket, cx)?;
            }
        }

        let _ = Pin::new(&mut *socket).poll_flush(cx)?;
        Poll::Pending
    }

    /// Takes the replies that have arrived.
    fn read(
        &self,
        state: &mut UpstreamState,
        socket: &mut LinkSocket,
        input: &mut ReplyBuffer,
        cx: &mut Context<'_>,
    ) -> io::Result<()> {
        for _ in 0..YIELD_AFTER_READS {
            input.bytes.reserve(GATEWAY_READ_BYTES);
            match pin!(socket.read_buf(&mut input.bytes)).poll(cx)? {
                Poll::Pending => {
                    input.release_if_idle(state.purpose == Purpose::Requests);
                    return Ok(());
                }
                Poll::Ready(0) => return Err(UnexpectedEof.into()),
                Poll::Ready(_) => {}
            }

            state.last_heard = self.hub.clock.mono_time();
            state.receive(input)?;
        }
        yield_task(cx);
        Ok(())
    }

    /// Fails all pending requests, depending on whether they were sent.
    fn fail_pending(&self, is_closed_by_peer: bool) {
        let mut state = self.state.borrow_mut();
        if state.closed {
            return;
        }

        state.closed = true;
        state.last_used = self.hub.clock.mono_time();
        state.output = Output::default();
        let in_flight = std::mem::take(&mut state.in_flight);
        let sent = state.written_bytes;
        drop(state);
        self.hub
            .cluster
            .gateway_upstreams
            .fetch_sub(1, Ordering::Relaxed);

        let view = self.hub.cluster.router.view();
        let may_still_run =
            !is_closed_by_peer && view.table.present().any(|member| self.leads_to(member));
        for InFlight { call, start, .. } in in_flight {
            let Some(call) = call else { continue };
            // A part may consist of several requests, and its first ones may have run before the
            // rest is written. So one written byte is enough to count as sent.
            call.complete(if start >= sent {
                CallOutcome::Unsent
            } else if may_still_run {
                CallOutcome::MayStillRun
            } else {
                CallOutcome::Lost
            });
        }
    }
}

impl UpstreamState {
    /// Writes the output as far as the socket accepts it.
    fn write(&mut self, socket: &mut LinkSocket, cx: &mut Context<'_>) -> io::Result<()> {
        while !self.output.is_empty() {
            let mut slices = [IoSlice::new(&[]); WRITE_SLICES];
            let filled = self.output.slices(&mut slices);
            let length = match Pin::new(&mut *socket).poll_write_vectored(cx, &slices[..filled])? {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(length) => length,
                Poll::Pending => break,
            };
            self.output.advance(length);
            self.written_bytes += length as u64;
        }
        Ok(())
    }

    fn is_silent(&self, now: MonoTime) -> bool {
        !self.in_flight.is_empty() && now >= self.last_heard + GATEWAY_SILENCE
    }

    fn is_stale(&mut self, now: MonoTime, member: bool) -> bool {
        let is_idle = self.in_flight.is_empty();
        if !member {
            let last_sign = self.last_heard.max(self.last_member);
            return is_idle || now > last_sign + GATEWAY_REMOVED_NODE_TIMEOUT;
        }

        self.last_member = now;
        // An idle upstream may still watch keys.
        is_idle && self.purpose != Purpose::Lent && now > self.last_used + GATEWAY_IDLE
    }

    fn push(&mut self, call: Option<Rc<UpstreamCall>>, bytes: &Bytes, replies: u32) {
        debug_assert!(
            replies > 0,
            "a request without a reply would take that of the next one"
        );
        let start = self.written_bytes + self.output.pending_bytes() as u64;
        if bytes.len() < SHARED_REPLY_MIN {
            self.output.extend(bytes);
        } else {
            self.output.append_shared(bytes.clone());
        }
        self.in_flight_bytes += bytes.len();
        self.in_flight.push_back(InFlight {
            call,
            start,
            bytes: bytes.len(),
            replies,
            refusal: None,
            is_refusal_ack: false,
        });
    }

    /// Queues a message, whose reply is not passed on.
    fn push_message(&mut self, message: LinkMessage<'_>) {
        self.push(None, &encode_message(message), 1);
        if let Some(last) = self.in_flight.back_mut() {
            last.is_refusal_ack = message == LinkMessage::AcknowledgeRefusals;
        }
    }

    /// Acknowledges a refusal. One acknowledgement covers all refusals until it is answered.
    #[cold]
    fn acknowledge_refusal(&mut self) {
        if !self.refusal_ack_pending {
            self.refusal_ack_pending = true;
            self.link_id = next_link_id();
            self.push_message(LinkMessage::AcknowledgeRefusals);
        }
    }

    /// Hands each complete reply to its request, and counts an incomplete one for its client.
    fn receive(&mut self, input: &mut ReplyBuffer) -> io::Result<()> {
        input.take_replies(|reply| self.complete_next(reply))?;
        let call = self.in_flight.front().and_then(|front| front.call.as_ref());
        input.limit_incomplete(|bytes| call.is_some_and(|call| call.count_arrived(bytes)));
        Ok(())
    }

    /// Handles one reply, which belongs to the oldest pending request.
    fn complete_next(&mut self, reply: Cow<'_, [u8]>) -> io::Result<()> {
        let Some(front) = self.in_flight.front_mut() else {
            // Unexpected reply, for example an error about a request that is too large.
            return Err(unexpected(&reply));
        };

        front.replies -= 1;
        let is_last = front.replies == 0;
        if let Some(refusal) = Refusal::decode(&reply) {
            front.refusal.get_or_insert(refusal);
            // The refused request may have been the load of a script, or other clients may have
            // removed a script. So no script counts as sent any more.
            self.synced_scripts.clear();
            // After a refusal of a slot, the other node refuses all its later requests until this
            // acknowledgement.
            if refusal != Refusal::NoScript {
                self.acknowledge_refusal();
            }
        }
        if !is_last {
            return Ok(());
        }

        let Some(done) = self.in_flight.pop_front() else {
            return Ok(());
        };
        self.in_flight_bytes -= done.bytes;
        debug_assert!(
            !self.in_flight.is_empty() || self.in_flight_bytes == 0,
            "each reply frees the room of its request"
        );
        self.refusal_ack_pending &= !done.is_refusal_ack;

        match (done.call, done.refusal) {
            (Some(call), None) => call.complete_with(reply),
            // `sync_needed` sends a script ahead of its request. So this node lacks the script,
            // too, or it was removed there since. NOSCRIPT makes the client send it again.
            (Some(call), Some(refusal @ Refusal::NoScript)) => {
                call.complete(CallOutcome::Reply(PartReply::short(refusal.client_reply())))
            }
            (Some(call), Some(refusal)) => call.complete(CallOutcome::Refused(refusal)),
            (None, None) if !reply.starts_with(b"-") => {}
            // A request of the upstream itself has failed, such as SELECT. Later ones would run in
            // the wrong database or for the wrong user.
            (None, _) => return Err(unexpected(&reply)),
        }
        Ok(())
    }
}

/// A number that no other link of this process has had, and that is not [`LinkId::NONE`].
fn next_link_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::{GATEWAY_IDLE, GATEWAY_REMOVED_NODE_TIMEOUT, MonoTime, Purpose, UpstreamState};

    #[test]
    fn an_upstream_ends_when_it_is_unused_or_its_node_has_left() {
        let late = MonoTime::ZERO + 2 * GATEWAY_IDLE;
        for (purpose, ends_idle) in [(Purpose::Requests, true), (Purpose::Lent, false)] {
            let mut state = UpstreamState {
                purpose,
                ..UpstreamState::default()
            };
            assert!(!state.is_stale(MonoTime::ZERO, true));
            assert_eq!(state.is_stale(late, true), ends_idle, "{purpose:?}");

            state.push(None, &"x".into(), 1);
            assert!(!state.is_stale(late, true), "a member may be silent");
            assert!(!state.is_stale(late + GATEWAY_REMOVED_NODE_TIMEOUT, false));
            assert!(state.is_stale(late + 2 * GATEWAY_REMOVED_NODE_TIMEOUT, false));
        }
    }
}
