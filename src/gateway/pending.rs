//! Requests that wait for other nodes: their parts, the state of each, and the output that follows
//! them.

use std::cell::Cell;
use std::mem;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::account::{Account, Charge, PartReply};
use crate::call::{ReplyNotifier, UpstreamCall};
use crate::claims::Claim;
use crate::context::GatewayContext;
use crate::isolation::IsolatedRequest;
use crate::link::Caller;
use crate::plan::{Coverage, IsolatedSteps, MergeRule, PlannedPart};
use crate::upstream::Upstream;
use larder_base::clock::{BootTime, RunTime};
use larder_base::limits::REQUEST_MAX_BYTES;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::failure::RequestClass;
use larder_command::cluster::gateway::PartTarget;

use larder_command::core::gateway_link::reservation::{Effect, WRITE_AGE_MAX};
use larder_command::core::gateway_link::{LinkClient, LinkMessage};
use larder_command::core::registry::{self, Command};
use larder_config::choices::WriteAcks;
use larder_hub::Hub;

use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// Approximate size of the message that precedes a part whose keys are cached.
const TRACK_REQUEST_BYTES: usize = 80;
/// Memory of a part beside its request and its reply, also in its upstream.
const PART_BYTES: usize = 384;
/// The clocks of two nodes may differ by a tenth, so one may count a ninth more than the other.
const CLOCK_RATE_DIVISOR: u32 = 9;

/// What a part has at hand. The order decides when it starts.
pub(crate) enum PartState {
    Unsent,
    Sent(Rc<UpstreamCall>),
    Done(PartReply),
    /// Its node has failed or left, and the request goes on without it.
    Skipped,
}

impl PartState {
    /// The state of a part whose reply is this error.
    pub(crate) fn failed(error: &Error) -> Self {
        Self::Done(PartReply::short(format!("-{error}\r\n")))
    }
}

/// One or more requests to one node.
pub(crate) struct RequestPart {
    pub target: PartTarget,
    /// Address of the owner that a refusal has named.
    pub moved_to: Option<SocketAddr>,
    pub bytes: Bytes,
    /// Number of requests in `bytes`.
    pub requests: u32,
    pub state: PartState,
    /// The id of its client, if that caches its keys. The other node then tracks them.
    pub reader: Option<u64>,
    /// Its client, if the other node needs that: for scripts, and for commands that the audit log
    /// may cover.
    pub caller: Option<Rc<Caller>>,
    /// Its client, if the part may meet a fill lease.
    pub client: Option<LinkClient>,
    /// Its client, if the part may take a fill lease. The other node needs only the user.
    pub user: Option<Rc<Caller>>,
    /// Its last attempt has failed.
    pub has_failed: bool,
    /// A script or a reservation has held its slot, so it takes an upstream on which it can wait.
    pub meets_script: bool,
    /// Number of redirects that it has followed.
    pub redirects: u32,
    /// Time of the last attempt to send or run it.
    pub tried_at: Option<RunTime>,
    /// Time since which it waits for a node that executes it. Its deadline is
    /// `gateway-hold-timeout` later.
    pub held_since: Option<RunTime>,
}

impl From<PlannedPart> for RequestPart {
    fn from(part: PlannedPart) -> Self {
        Self::new(
            part.target,
            part.bytes.into_boxed_slice().into(),
            part.requests,
        )
    }
}

impl RequestPart {
    /// Creates an unsent part.
    pub(crate) fn new(target: PartTarget, bytes: Bytes, requests: u32) -> Self {
        Self {
            target,
            moved_to: None,
            bytes,
            requests,
            state: PartState::Unsent,
            reader: None,
            caller: None,
            client: None,
            user: None,
            has_failed: false,
            meets_script: false,
            redirects: 0,
            tried_at: None,
            held_since: None,
        }
    }

    /// Slot of its keys; `None` for a part that concerns a whole node.
    pub(crate) fn slot(&self) -> Option<Slot> {
        self.target.slot()
    }

    /// Sends the part over an upstream.
    #[inline(always)]
    pub(crate) fn send(&mut self, upstream: &Upstream, notifier: &Rc<ReplyNotifier>) {
        self.state = PartState::Sent(self.call(upstream, notifier));
    }

    /// As [`Self::send`], for a caller that follows the result itself.
    #[inline(always)]
    pub(crate) fn call(
        &self,
        upstream: &Upstream,
        notifier: &Rc<ReplyNotifier>,
    ) -> Rc<UpstreamCall> {
        if let Some(caller) = &self.caller {
            upstream.set_caller(caller);
        }
        if let Some(user) = &self.user {
            upstream.set_user(user);
        }
        upstream.set_client(self.client);

        let Some(message) = self.reader.and_then(|client| track_for(upstream, client)) else {
            return upstream.send(notifier, &self.bytes, self.requests);
        };
        // The message and the request are one call, so a refusal of either fails the part.
        let mut bytes = Vec::with_capacity(self.bytes.len() + TRACK_REQUEST_BYTES);
        message.encode_into(&mut bytes);
        bytes.extend_from_slice(&self.bytes);
        upstream.send(notifier, &bytes.into(), self.requests + 1)
    }

    /// Lets a part that is done run again.
    pub(crate) fn repeat(&mut self) {
        self.state = PartState::Unsent;
        self.held_since = None;
        if let Some(client) = &mut self.client {
            client.is_repeating = true;
        }
    }

    /// Passes its first command to `read`.
    pub(crate) fn with_command<T>(
        &self,
        mut read: impl FnMut(&'static Command, Args<'_>) -> T,
    ) -> Option<T> {
        find_in_requests(&self.bytes, |command, args| Some(read(command, args)))
    }

    /// See [`PartState::Skipped`].
    pub(crate) fn is_skipped(&self) -> bool {
        matches!(self.state, PartState::Skipped)
    }

    /// Reply of a completed part.
    pub(crate) fn reply(&self) -> Option<&[u8]> {
        match &self.state {
            PartState::Done(reply) => Some(&reply.bytes),
            _ => None,
        }
    }
}

/// The message that lets the node of an upstream track the keys of a client; `None` while the feed
/// from that node is not open.
fn track_for(upstream: &Upstream, client: u64) -> Option<LinkMessage<'static>> {
    let address = upstream.key.address;
    let view = upstream.hub.cluster.router.view();
    let own = view.table.member(view.node_id);
    let feed = if own.is_some_and(|own| own.peer_address == address) {
        client
    } else {
        upstream.hub.tracking.feeds.id_for_read(address)?
    };
    Some(LinkMessage::TrackFor { feed, client })
}

/// Kind of a request, which decides about its upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// On the shared upstream for reads.
    Read,
    /// On the shared upstream for writes, where replies wait for replicas. A read has this kind if
    /// it follows a pending write of its client.
    Write,
    /// WATCH on a dedicated upstream. After a failure it takes a new one, and EXEC reports the loss
    /// of earlier keys.
    Watch,
    /// EXEC on the upstream that watches the keys. If the slot or the upstream is lost, so are the
    /// watched keys.
    ExecAfterWatch,
    /// Script, transaction with one, WAIT, PURGE or KEYS, on a script upstream.
    Script,
    /// Blocking command on a dedicated upstream.
    Blocking,
}

impl RequestKind {
    /// The kind of a request that needs no dedicated upstream.
    pub(crate) fn of(is_script: bool, writes: bool) -> Self {
        if is_script {
            Self::Script
        } else if writes {
            Self::Write
        } else {
            Self::Read
        }
    }

    /// Whether all clients of the worker share its upstream.
    pub(crate) fn is_shared(self) -> bool {
        matches!(self, Self::Read | Self::Write)
    }
}

/// What shows whether a read of several slots may have seen a part of a write.
pub(crate) struct SplitRead {
    began: BootTime,
    /// The least age of an isolated write that the owners have reported.
    pub write_age: Duration,
}

impl SplitRead {
    pub(crate) fn new(now: BootTime) -> Box<Self> {
        Box::new(Self {
            began: now,
            write_age: WRITE_AGE_MAX,
        })
    }
}

/// Forwarded request of one client.
pub(crate) struct PendingRequest {
    pub parts: SmallVec<RequestPart, 1>,
    pub merge: MergeRule,
    /// Present for a command on all slots. The parts are those of its present round.
    pub coverage: Option<Box<Coverage>>,
    /// Present if it runs with its slots reserved. Its only part then stands for the whole.
    pub isolated: Option<Rc<IsolatedRequest>>,
    /// Present for a read of several slots, unless it is isolated.
    pub split_read: Option<Box<SplitRead>>,
    /// Present for a write, from its admission on.
    pub claim: Option<Claim>,
    /// Whether it may change data.
    pub writes: bool,
    /// Whether the client has asked to wait for a fill.
    pub asks_to_wait: bool,
    /// Set by CLIENT REPLY.
    pub suppress_reply: bool,
    pub kind: RequestKind,
    /// The client's protocol version when it sent the request.
    pub proto: Proto,
    /// Replies to later requests that ran on this node.
    deferred_output: Option<Box<Reply>>,
    /// All its memory except the replies to its present parts.
    pub charge: Charge,
}

impl PendingRequest {
    /// Creates a request from its parts.
    pub(crate) fn new(
        kind: RequestKind,
        parts: impl IntoIterator<Item: Into<RequestPart>>,
        merge: MergeRule,
        writes: bool,
    ) -> Self {
        let parts = parts.into_iter().map(Into::into).collect();
        Self::with_parts(kind, parts, merge, writes)
    }

    #[inline(always)]
    fn with_parts(
        kind: RequestKind,
        parts: SmallVec<RequestPart, 1>,
        merge: MergeRule,
        writes: bool,
    ) -> Self {
        Self {
            parts,
            merge,
            coverage: None,
            isolated: None,
            split_read: None,
            claim: None,
            writes,
            asks_to_wait: false,
            suppress_reply: false,
            kind,
            proto: Proto::Resp2,
            deferred_output: None,
            charge: Charge::default(),
        }
    }

    /// Creates a request with a single part, whose reply is passed on unchanged.
    #[inline(always)]
    pub(crate) fn single(kind: RequestKind, part: RequestPart, writes: bool) -> Self {
        Self::with_parts(kind, SmallVec::inline([part]), MergeRule::AsIs, writes)
    }

    /// Keeps what `append` writes behind this request's reply, and returns its length.
    pub(crate) fn defer(
        &mut self,
        account: &Rc<Account>,
        append: impl FnOnce(&mut Reply),
    ) -> usize {
        let new_output = || Box::new(Reply::new(self.proto));
        let output = self.deferred_output.get_or_insert_with(new_output);
        self.charge.add_output(account, output, append)
    }

    /// Lets its parts run with their slots reserved.
    pub(crate) fn isolate(&mut self, steps: IsolatedSteps, effect: Effect) {
        let mut slots = Vec::from_iter(self.parts.iter().filter_map(RequestPart::slot));
        if let IsolatedSteps::Transfer(transfer) = &steps {
            slots.push(transfer.destination_slot);
        }
        slots.sort_unstable();
        slots.dedup();

        let target = PartTarget::Slot(slots[0]);
        let whole = SmallVec::inline([RequestPart::new(target, Bytes::new(), 1)]);
        self.split_read = None;
        self.isolated = Some(Rc::new(IsolatedRequest {
            slots,
            effect,
            parts: mem::replace(&mut self.parts, whole).into_vec(),
            steps,
            merge_rule: mem::replace(&mut self.merge, MergeRule::AsIs),
            proto: self.proto,
            awaited: Cell::new(target),
        }));
    }

    /// The parts that have its requests.
    #[inline]
    pub(crate) fn own_parts(&self) -> &[RequestPart] {
        self.isolated
            .as_ref()
            .map_or(&self.parts, |isolated| &isolated.parts)
    }

    /// The slots that it may change, if it writes. A purge has none: it may take long, and a key
    /// that it removes late is only a miss.
    #[inline]
    pub(crate) fn slots(&self) -> SmallVec<Slot, 4> {
        match (&self.isolated, &self.coverage, &self.parts[..]) {
            (None, None, [part]) => part.slot().into_iter().collect(),
            (Some(isolated), ..) => isolated.slots.iter().copied().collect(),
            (_, Some(coverage), _) if self.merge == MergeRule::Flushed => {
                coverage.missing().iter().collect()
            }
            (.., parts) => parts.iter().filter_map(RequestPart::slot).collect(),
        }
    }

    /// Whether it is a read of several slots that is done, and may have seen only a part of a write
    /// over several slots.
    pub(crate) fn may_be_torn(&self, hub: &Hub) -> bool {
        let is_error = |part: &RequestPart| part.reply().is_some_and(|it| it.starts_with(b"-"));
        self.split_read.as_ref().is_some_and(|read| {
            let took = hub.clock.boot_time().since(read.began);
            read.write_age <= took + took / CLOCK_RATE_DIVISOR && !self.parts.iter().any(is_error)
        })
    }

    /// What a second run of one of its parts would do.
    pub(crate) fn class(&self, acks: WriteAcks) -> RequestClass {
        match self.kind {
            RequestKind::ExecAfterWatch => RequestClass::Watched {
                writes: self.writes,
            },
            _ if self.coverage.is_some() => RequestClass::AllSlots,
            _ if !self.writes => RequestClass::Read,
            // With `all`, each key is linearizable, so not even an element may vanish unnoticed.
            RequestKind::Blocking if acks != WriteAcks::All => RequestClass::BlockedWrite,
            _ => RequestClass::Write,
        }
    }

    /// Removes the parts for nodes that were skipped. Returns whether the others must run again.
    pub(crate) fn remove_skipped(&mut self) -> bool {
        let mut has_removed = false;
        while let Some(skipped) = self.parts.iter().find(|part| part.is_skipped()) {
            let target = skipped.target;
            self.parts.retain(|part| part.target != target);
            has_removed = true;
        }
        // The other nodes take over the keys of an absent node, and may have answered before they
        // did. Their replies would then leave these keys out.
        has_removed && matches!(self.merge, MergeRule::RandomKey | MergeRule::Keyspace)
    }

    /// Counts its parts for the client.
    #[inline(always)]
    pub(crate) fn charge_parts(&mut self, account: &Rc<Account>) {
        let sizes = self
            .own_parts()
            .iter()
            .map(|part| PART_BYTES + part.bytes.len());
        self.charge.add(account, sizes.sum());
    }

    /// Writes the merged reply and the output that follows it. All parts must be done. Returns the
    /// length of that output.
    pub(crate) fn write_reply(&mut self, rng: &mut Rng, out: &mut Reply) -> usize {
        assert!(
            self.parts.iter().all(|part| part.reply().is_some()),
            "a request replies when all its parts are done"
        );

        for part in &mut self.parts {
            if let PartState::Done(reply) = &mut part.state {
                reply.make_final();
            }
        }

        if !self.suppress_reply {
            match (
                &self.merge,
                self.parts.first_mut().map(|part| &mut part.state),
            ) {
                (MergeRule::AsIs, Some(PartState::Done(reply))) => {
                    out.relay_owned(mem::take(&mut reply.bytes))
                }
                _ => self.write_merged(rng, out),
            }
        }

        let Some(deferred) = self.deferred_output.take() else {
            return 0;
        };
        let deferred_bytes = deferred.pending_bytes();
        out.append(*deferred);
        deferred_bytes
    }

    fn write_merged(&self, rng: &mut Rng, out: &mut Reply) {
        if let Some(coverage) = &self.coverage {
            return coverage.write(&self.merge, rng, out);
        }
        let replies: Vec<&[u8]> = self.parts.iter().filter_map(RequestPart::reply).collect();
        self.merge.write(&replies, rng, out);
    }

    /// Ends a round of a command on all slots, whose parts must be done. Returns whether slots are
    /// missing, and the request has new parts to send for them.
    pub(crate) fn begin_next_round(
        &mut self,
        context: &GatewayContext<'_>,
        account: &Rc<Account>,
    ) -> bool {
        let Some(coverage) = &mut self.coverage else {
            return false;
        };
        assert!(
            self.parts.iter().all(|part| part.reply().is_some()),
            "a round ends when all its parts are done"
        );

        let hub = &context.worker.hub;
        let view = hub.cluster.router.view();
        let replies = self.parts.iter().filter_map(RequestPart::reply);
        let now = hub.run_time();
        let is_missing_slots = coverage.end_round(replies.clone(), &view, now, |hold| {
            hold.check_and_count(hub, now)
        });

        // The coverage has copied the results, so they go on counting for the client after the
        // parts are dropped.
        self.charge.add(account, replies.map(<[u8]>::len).sum());
        self.parts.clear();
        if !is_missing_slots {
            coverage.record_removal(hub, &context.session.client);
            return false;
        }

        self.parts = coverage
            .begin_round(&view)
            .into_iter()
            .map(RequestPart::from)
            .collect();
        true
    }
}

/// Calls `find` with each command among the encoded requests until it returns something. The
/// messages of the link are no commands.
pub(crate) fn find_in_requests<T>(
    mut rest: &[u8],
    mut find: impl FnMut(&'static Command, Args<'_>) -> Option<T>,
) -> Option<T> {
    let limits = RequestLimits::new(REQUEST_MAX_BYTES, true);
    let mut scanner = Scanner::new();
    while let Scan::Request { consumed_bytes } = scanner.scan(rest, &limits) {
        let args = scanner.args(rest);
        if let Ok(command) = registry::table().resolve(args)
            && let Some(found) = find(command, args)
        {
            return Some(found);
        }
        rest = &rest[consumed_bytes..];
    }
    None
}
