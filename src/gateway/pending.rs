//! Requests that wait for other nodes: their parts, the state of each, and the output that follows
//! them.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use crate::account::{Account, Charge, PartReply};
use crate::call::{ReplyNotifier, UpstreamCall};
use crate::link::Caller;
use crate::plan::{Coverage, MergeRule, PlannedPart};
use crate::retry::check_hold;
use crate::upstream::Upstream;
use larder_base::clock::RunTime;
use larder_base::limits::REQUEST_MAX_BYTES;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_command::cluster::gateway::PartTarget;
use larder_command::core::context::WorkerLocal;
use larder_command::core::link::{LinkClient, LinkMessage, PROVISIONAL};
use larder_command::core::registry::{self, Command};
use larder_command::core::replicated_writes::AwaitedWrites;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// Approximate size of the message that precedes a part whose keys are cached.
const TRACK_REQUEST_BYTES: usize = 80;
/// Memory of a part beside its request and its reply, also in its upstream.
const PART_BYTES: usize = 384;

/// State of a part.
pub(crate) enum PartState {
    Unsent,
    /// Waits for an earlier request of the same slot before it is sent again.
    Deferred,
    Sent(Rc<UpstreamCall>),
    Done(PartReply),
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
    /// If it ran on this node, the writes for which the reply of another node would have waited.
    pub awaited: Option<Box<AwaitedWrites>>,
    /// The client caches its keys, so the other node tracks them.
    pub is_cached: bool,
    /// Its client, if the other node needs that: for scripts, and for commands that the audit log
    /// may cover.
    pub caller: Option<Rc<Caller>>,
    /// Its client, if the part may meet a fill lease.
    pub client: Option<LinkClient>,
    /// Its client, if the part may take a fill lease. The other node needs only the user.
    pub user: Option<Rc<Caller>>,
    /// An attempt has failed for lack of a node or a lease, and not only because the slot was
    /// migrating.
    pub has_met_outage: bool,
    /// It is a write, and an attempt has had an unknown result.
    pub may_have_written: bool,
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
        let state = PartState::Unsent;
        Self {
            target,
            moved_to: None,
            bytes,
            requests,
            state,
            awaited: None,
            is_cached: false,
            caller: None,
            client: None,
            user: None,
            has_met_outage: false,
            may_have_written: false,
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
    pub(crate) fn send(&mut self, hub: &Hub, upstream: &Upstream, notifier: &Rc<ReplyNotifier>) {
        if let Some(caller) = &self.caller {
            upstream.set_caller(caller);
        }
        if let Some(user) = &self.user {
            upstream.set_user(user);
        }
        upstream.set_client(self.client);

        let feed = if self.is_cached {
            hub.tracking.feeds.id_for_read(upstream.address())
        } else {
            None
        };
        let call = match feed {
            None => upstream.send(notifier, &self.bytes, self.requests),
            Some(id) => {
                // The message and the request are one call, so a refusal of either fails the part.
                let mut bytes = Vec::with_capacity(self.bytes.len() + TRACK_REQUEST_BYTES);
                LinkMessage::TrackFor(id).encode_into(&mut bytes);
                bytes.extend_from_slice(&self.bytes);
                upstream.send(notifier, &bytes.into(), self.requests + 1)
            }
        };
        self.state = PartState::Sent(call);
    }

    /// Passes its first command to `read`.
    pub(crate) fn with_command<T>(
        &self,
        mut read: impl FnMut(&'static Command, Args<'_>) -> T,
    ) -> Option<T> {
        self.find_in_commands(|command, args| Some(read(command, args)))
    }

    /// Passes its commands to `find`, until that has a result. The messages of the link are no
    /// commands.
    pub(crate) fn find_in_commands<T>(
        &self,
        mut find: impl FnMut(&'static Command, Args<'_>) -> Option<T>,
    ) -> Option<T> {
        let limits = RequestLimits::new(REQUEST_MAX_BYTES, true);
        let mut scanner = Scanner::new();
        let mut rest = &self.bytes[..];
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

    /// Reply of a completed part.
    pub(crate) fn reply(&self) -> Option<&[u8]> {
        match &self.state {
            PartState::Done(reply) => Some(&reply.bytes),
            _ => None,
        }
    }
}

/// Kind of a request, which decides about its upstream and its retries.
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

/// Forwarded request of one client.
pub(crate) struct PendingRequest {
    pub parts: SmallVec<[RequestPart; 1]>,
    pub merge: MergeRule,
    /// Present for a command on all slots. The parts are those of its present round.
    pub coverage: Option<Box<Coverage>>,
    /// Whether it may change data.
    pub writes: bool,
    /// Whether the client has asked to wait for a fill.
    pub asks_to_wait: bool,
    /// Set by CLIENT REPLY.
    pub suppress_reply: bool,
    pub kind: RequestKind,
    /// Replies to later requests that ran on this node.
    pub deferred_output: Reply,
    /// All its memory except the replies to its present parts.
    pub charge: Charge,
}

impl PendingRequest {
    /// Creates a request from its parts.
    pub(crate) fn new(
        kind: RequestKind,
        parts: SmallVec<[RequestPart; 1]>,
        merge: MergeRule,
        writes: bool,
    ) -> Self {
        Self {
            parts,
            merge,
            coverage: None,
            writes,
            asks_to_wait: false,
            suppress_reply: false,
            kind,
            deferred_output: Reply::default(),
            charge: Charge::default(),
        }
    }

    /// Creates a request with a single part, whose reply is passed on unchanged.
    pub(crate) fn single(kind: RequestKind, part: RequestPart, writes: bool) -> Self {
        Self::new(kind, smallvec![part], MergeRule::AsIs, writes)
    }

    /// The parts whose last attempt has an unknown result, until that outcome is taken.
    pub(crate) fn lost_parts(&self) -> impl Iterator<Item = &RequestPart> {
        self.parts
            .iter()
            .filter(|part| matches!(&part.state, PartState::Sent(call) if call.is_lost()))
    }

    /// Whether a part waits for its next attempt after an outage, in which its client may have
    /// given up.
    pub(crate) fn is_held(&self) -> bool {
        self.parts.iter().any(|part| {
            part.has_met_outage && matches!(part.state, PartState::Unsent | PartState::Deferred)
        })
    }

    /// Whether the repetition of a write has got an error, although its first attempt may have run.
    /// The client would take that error to mean that the write has had no effect.
    ///
    /// A blocking command does not count. What its first attempt has popped is lost whatever the
    /// reply, and its client must get the error of CLIENT UNBLOCK.
    pub(crate) fn has_misleading_error(&self) -> bool {
        let is_misleading = |part: &RequestPart| {
            part.may_have_written && part.reply().is_some_and(|reply| reply.starts_with(b"-"))
        };
        self.kind != RequestKind::Blocking && self.parts.iter().any(is_misleading)
    }

    /// Counts its parts for the client, and those that will be sent `later`.
    pub(crate) fn charge_parts<'a>(
        &mut self,
        account: &Rc<Account>,
        later: impl Iterator<Item = &'a PlannedPart>,
    ) {
        let lengths = self
            .parts
            .iter()
            .map(|part| part.bytes.len())
            .chain(later.map(|part| part.bytes.len()));
        self.charge
            .add(account, lengths.map(|length| PART_BYTES + length).sum());
    }

    /// Writes the merged reply and the output that follows it. All parts must be done.
    pub(crate) fn write_reply(mut self, rng: &mut Rng, out: &mut Reply) {
        assert!(
            self.parts.iter().all(|part| part.reply().is_some()),
            "a request replies when all its parts are done"
        );

        // The mark of a provisional reply is for the gateway only, and no client could parse it.
        for part in &mut self.parts {
            if let PartState::Done(reply) = &mut part.state
                && reply.starts_with(PROVISIONAL)
            {
                reply.bytes.drain(..PROVISIONAL.len());
            }
        }

        if !self.suppress_reply {
            match (
                &self.merge,
                self.parts.first_mut().map(|part| &mut part.state),
            ) {
                (MergeRule::AsIs, Some(PartState::Done(reply))) => {
                    out.relay_owned(std::mem::take(&mut reply.bytes))
                }
                _ => self.write_merged(rng, out),
            }
        }
        if !self.deferred_output.is_empty() {
            out.append(self.deferred_output);
        }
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
        worker: &WorkerLocal,
        client: &Client,
        account: &Rc<Account>,
    ) -> bool {
        let Some(coverage) = &mut self.coverage else {
            return false;
        };
        assert!(
            self.parts.iter().all(|part| part.reply().is_some()),
            "a round ends when all its parts are done"
        );

        let view = worker.hub.cluster.router.view();
        let replies = self.parts.iter().filter_map(RequestPart::reply);
        let now = worker.hub.run_time();
        let is_missing_slots = coverage.end_round(replies.clone(), &view, now, |hold| {
            check_hold(&worker.hub, hold, now)
        });

        // The coverage has copied the results, so they go on counting for the client after the
        // parts are dropped.
        self.charge.add(account, replies.map(<[u8]>::len).sum());
        self.parts.clear();
        if !is_missing_slots {
            coverage.record_removal(&worker.hub, client);
            return false;
        }

        self.parts = coverage
            .begin_round(&view)
            .into_iter()
            .map(RequestPart::from)
            .collect();
        true
    }

    /// Collects the ordinary replies of its parts. Returns whether all parts are done.
    pub(crate) fn collect_replies(&mut self) -> bool {
        let mut done = true;
        for part in &mut self.parts {
            match &part.state {
                PartState::Done(_) => {}
                PartState::Unsent | PartState::Deferred => done = false,
                // A failure stays in the call, where `retry_or_fail` finds it.
                PartState::Sent(call) => match call.take_reply() {
                    Some(reply) => part.state = PartState::Done(reply),
                    None => done = false,
                },
            }
        }
        done
    }
}
