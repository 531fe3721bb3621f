//! Requests that wait for other nodes: their parts, the state of each, and the output that follows
//! them.

use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::account::{Account, Charge, PartReply};
use crate::call::{ReplyNotifier, UpstreamCall};
use crate::context::GatewayContext;
use crate::link::Caller;
use crate::plan::{Coverage, MergeRule, PlannedPart};
use crate::upstream::Upstream;
use larder_base::clock::RunTime;
use larder_base::limits::REQUEST_MAX_BYTES;
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::failure::{KeyUse, RequestClass};
use larder_command::cluster::gateway::PartTarget;

use larder_command::core::gateway_link::{LinkClient, LinkMessage, PROVISIONAL};
use larder_command::core::key_positions::for_each_key;
use larder_command::core::registry::{self, Command};
use larder_command::core::replicated_writes::AwaitedWrites;
use larder_command::core::spec::key_spec::ACCESS;
use larder_config::choices::WriteAcks;

use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};
use larder_resp::request::{RequestLimits, Scan, Scanner};

/// Approximate size of the message that precedes a part whose keys are cached.
const TRACK_REQUEST_BYTES: usize = 80;
/// Memory of a part beside its request and its reply, also in its upstream.
const PART_BYTES: usize = 384;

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
    /// Its last attempt has failed.
    pub has_failed: bool,
    /// A script has held its slot, so it takes an upstream on which it can wait.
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
            awaited: None,
            is_cached: false,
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
        if let Some(caller) = &self.caller {
            upstream.set_caller(caller);
        }
        if let Some(user) = &self.user {
            upstream.set_user(user);
        }
        upstream.set_client(self.client);

        let feed = if self.is_cached {
            upstream
                .hub
                .tracking
                .feeds
                .id_for_read(upstream.key.address)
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
        find_in_requests(&self.bytes, |command, args| Some(read(command, args)))
    }

    /// The keys of its command, which `writes` or only reads.
    pub(crate) fn key_use(&self, writes: bool) -> KeyUse {
        let mut keys = KeyUse::default();
        let has_all_keys = self.with_command(|command, args| {
            let visited = for_each_key(command.spec, args, |at, flags| {
                if !writes || flags & ACCESS != 0 {
                    keys.read.insert(args[at].to_vec());
                }
                if writes {
                    keys.written.insert(args[at].to_vec());
                }
            });
            visited.is_ok() && command.spec.has_keys() && command.spec.hidden_keys.is_none()
        });
        keys.reads_any = has_all_keys != Some(true);
        keys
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

/// Forwarded request of one client.
pub(crate) struct PendingRequest {
    pub parts: SmallVec<RequestPart, 1>,
    pub merge: MergeRule,
    /// Present for a command on all slots. The parts are those of its present round.
    pub coverage: Option<Box<Coverage>>,
    /// Present for a copy between two slots. Its part names only the slot of the source.
    pub destination_slot: Option<Slot>,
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
            destination_slot: None,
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

    /// What a second run of one of its parts would do.
    pub(crate) fn class_of(&self, part: &RequestPart, acks: WriteAcks) -> RequestClass {
        let is_idempotent = |command: &Command, args: Args<'_>| (command.spec.is_idempotent)(args);
        match self.kind {
            RequestKind::ExecAfterWatch => RequestClass::Watched {
                writes: self.writes,
            },
            _ if self.coverage.is_some() => RequestClass::AllSlots,
            _ if !self.writes => RequestClass::Read,
            // With this setting, each key is linearizable. A write that runs twice would break
            // that, because another client may write between the two runs.
            _ if acks == WriteAcks::All => RequestClass::Unrepeatable,
            RequestKind::Blocking => RequestClass::BlockedWrite,
            _ if part.with_command(is_idempotent) == Some(true) => RequestClass::IdempotentWrite,
            _ => RequestClass::Unrepeatable,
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

    /// Counts its parts for the client, and those that will be sent `later`.
    #[inline(always)]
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

    /// Writes the merged reply and the output that follows it. All parts must be done. Returns the
    /// length of that output.
    pub(crate) fn write_reply(&mut self, rng: &mut Rng, out: &mut Reply) -> usize {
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

    /// Whether a part has been sent to another node, and has no result yet.
    pub(crate) fn is_in_flight(&self) -> bool {
        let mut states = self.parts.iter().map(|part| &part.state);
        states.any(|state| matches!(state, PartState::Sent(call) if call.is_pending()))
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
