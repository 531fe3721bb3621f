//! Connection state as commands see it. It is only data: [`transaction`](crate::transaction) and
//! [`pubsub`](crate::pubsub) change it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::core::gateway_link::LinkSession;
use crate::core::gateway_session::GatewaySession;
use crate::core::registry::Command;
use crate::core::replicated_writes::ReplicatedWrites;
use crate::core::spec::Spec;
use crate::core::subscriptions::Subscriptions;
use crate::core::wait::{Progress, QueuePlace, WaitingRequest};
use larder_base::clock::RunTime;
use larder_base::slot::Slot;
use larder_cluster_rules::gateway_request_order::Order;
use larder_cluster_rules::slot_table::ClientNetwork;
use larder_config::Config;
use larder_hub::clients::{Client, flag};
use larder_hub::cluster::reservations::SlotReservation;
use larder_hub::security::user::{User, user_id};
use larder_rdb::version::RdbVersion;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_store::key_observers::fill_leases::ConnectionId;

/// When to close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// After all replies are written.
    AfterReply,
    /// At once, without pending replies.
    Now,
}

/// Mode set by CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Skip the reply to the next command.
    SkipNext,
    /// Skip the reply to the running command.
    Skip,
}

/// Commands queued by MULTI.
#[derive(Default)]
pub struct Transaction {
    pub queue: Vec<(&'static Command, OwnedArgs)>,
    /// A command was rejected, so EXEC will fail.
    pub aborted: bool,
    /// On a link, the first rejection. EXEC names it, because the gateway passes on no other reply.
    pub rejection: Option<Box<Error>>,
}

impl Transaction {
    /// Whether a queued command is of some kind.
    pub(crate) fn has_any(&self, kind: impl Fn(&Spec) -> bool) -> bool {
        self.queue.iter().any(|(command, _)| kind(command.spec))
    }
}

/// A key watched by the session.
#[derive(Debug)]
pub struct WatchedKey {
    pub db: usize,
    pub key: Box<[u8]>,
    /// The key existed when WATCH ran. Its expiry then counts as a change.
    pub existed: bool,
    /// How often the key's slot had left this node when WATCH ran. A further loss counts as a
    /// change.
    pub slot_losses: u32,
}

/// Keys that CLIENT TRACKING remembers in default mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum CachingMode {
    #[default]
    All,
    /// Keys read after CLIENT CACHING YES.
    OptIn,
    /// Keys read, except after CLIENT CACHING NO.
    OptOut,
}

/// State of CLIENT TRACKING and CLIENT CACHING.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct CachingState {
    /// Tracking is on in default mode, so the server remembers the keys read.
    pub on: bool,
    pub mode: CachingMode,
    /// CLIENT CACHING applies to the next command or transaction.
    pub has_override: bool,
    /// The client's ID in `hub::tracking`.
    pub tracking_id: u32,
}

impl CachingState {
    /// Returns whether tracking remembers the keys of the current command.
    pub fn applies(&self) -> bool {
        match self.mode {
            CachingMode::All => true,
            CachingMode::OptIn => self.has_override,
            CachingMode::OptOut => !self.has_override,
        }
    }
}

/// State of a client that receives snapshots.
#[derive(Debug, Default)]
pub struct SnapshotSession {
    /// The client can read a snapshot whose length is unknown at its start (REPLCONF CAPA EOF).
    pub reads_end_mark: bool,
    /// The client wants no changes after the snapshot (REPLCONF RDB-ONLY).
    pub is_snapshot_only: bool,
    /// From REPLCONF LISTENING-PORT.
    pub port: u16,
    /// The latest RDB version that the client reads, if REPLCONF has shown it.
    pub rdb_version: Option<RdbVersion>,
}

/// The user of a session.
#[derive(Debug, Default)]
pub struct Login {
    /// `None` for the server's own sessions, which may do everything.
    pub user: Option<Arc<User>>,
    /// Version of the users at which `user` was looked up.
    pub version: u64,
    /// Version of the users at which the session was found to need no checks; 0 for none.
    pub unrestricted_version: u64,
    /// Number of wrong passwords.
    pub failures: u8,
    /// Unix time before which AUTH waits.
    pub next_attempt_ms: u64,
}

/// Where the requests of a session come from.
// An explicit tag makes the test for a variant one comparison, which every request needs.
#[derive(Debug)]
#[repr(u8)]
pub enum Origin {
    /// A connection on a port that serves the keys of this node.
    Client,
    /// A connection on the gateway port, which serves the keys of all nodes.
    Gateway(GatewaySession),
    /// A link from a node's gateway, or a part of a request that the gateway of this node runs in
    /// place.
    Link(LinkSession),
    /// The server itself, which applies a snapshot or the commands of a primary on a thread of its
    /// own. No restriction holds for it.
    Internal,
}

/// How the current request of a session is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunMode {
    /// By the owner of the session.
    Direct,
    /// By another client, whose write runs this client's blocking command again.
    Rerun,
    /// By the thread for long scripts.
    Offloaded,
}

/// State of one connection, owned by its task.
pub struct Session {
    /// The part that other connections can access.
    pub client: Arc<Client>,
    pub db: usize,
    /// The last SELECT has named a database that the configuration asks for, and that the server
    /// lacks.
    pub lacks_database: bool,
    pub authenticated: bool,
    pub login: Login,
    pub closing: Option<Closing>,
    pub reply_mode: ReplyMode,
    /// Reads do not update a key's access time (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// Reads may return outdated values from a replica (READONLY).
    pub reads_replicas: bool,
    /// Present between MULTI and EXEC.
    pub transaction: Option<Transaction>,
    pub watched: Vec<WatchedKey>,
    /// Present from the first wait of a request to its end.
    pub waiting: Option<Box<WaitingRequest>>,
    pub origin: Origin,
    /// The order of the requests that were forwarded to other nodes. Present after the first one.
    pub forwarded: Option<Box<Order>>,
    pub network: ClientNetwork,
    pub run_mode: RunMode,
    /// A script runs the current command.
    pub in_script: bool,
    /// That script has run for longer than `busy-reply-threshold`.
    pub is_script_busy: bool,
    pub subscriptions: Subscriptions,
    /// Push messages written while CLIENT REPLY suppresses the reply.
    pub pending_pushes: Option<Box<Reply>>,
    /// Set when a watched key changes.
    pub watch_flag: Arc<AtomicBool>,
    pub caching: CachingState,
    /// Present after the first command on a replicated slot.
    pub replicated_writes: Option<Box<ReplicatedWrites>>,
    /// Present after REPLCONF.
    pub snapshots: Option<Box<SnapshotSession>>,
}

impl Session {
    pub fn new(client: Arc<Client>, authenticated: bool) -> Self {
        Self {
            client,
            db: 0,
            lacks_database: false,
            authenticated,
            login: Login::default(),
            closing: None,
            reply_mode: ReplyMode::On,
            no_touch: false,
            reads_replicas: false,
            transaction: None,
            watched: Vec::new(),
            waiting: None,
            origin: Origin::Client,
            forwarded: None,
            network: ClientNetwork::Internal,
            run_mode: RunMode::Direct,
            in_script: false,
            is_script_busy: false,
            subscriptions: Subscriptions::default(),
            pending_pushes: None,
            watch_flag: Arc::new(AtomicBool::new(false)),
            caching: CachingState::default(),
            replicated_writes: None,
            snapshots: None,
        }
    }

    /// A session without rights, which stands in for this one while another thread has it.
    #[must_use]
    pub fn placeholder(&self) -> Self {
        Self {
            db: self.db,
            ..Self::new(Arc::clone(&self.client), false)
        }
    }

    /// Creates the session of a link, which needs no password.
    pub fn for_link(client: Arc<Client>) -> Self {
        Self {
            origin: Origin::Link(LinkSession::default()),
            ..Self::new(client, true)
        }
    }

    /// Whether the client would see each database of a cluster by its own number. Any other client
    /// sees only the spread database, as database 0.
    pub(crate) fn knows_databases(&self) -> bool {
        self.serves_gateway() || self.is_internal() || self.client.has(flag::KNOWS_DATABASES)
    }

    /// The database in which the session starts, and for which the number 0 stands.
    pub fn default_database(&self, config: &Config) -> usize {
        if self.knows_databases() {
            0
        } else {
            config.spread_database().number()
        }
    }

    /// Selects an existing database.
    pub fn select(&mut self, db: usize) {
        self.db = db;
        self.lacks_database = false;
        self.client.database.store(db as u32, Ordering::Relaxed);
    }

    /// The state of a link; `None` for other origins.
    #[inline]
    pub fn link(&self) -> Option<&LinkSession> {
        if let Origin::Link(link) = &self.origin {
            Some(link)
        } else {
            None
        }
    }

    /// As [`Self::link`], for changes.
    #[inline]
    pub fn link_mut(&mut self) -> Option<&mut LinkSession> {
        if let Origin::Link(link) = &mut self.origin {
            Some(link)
        } else {
            None
        }
    }

    /// The connection of the client that has sent the current request. On a link, it is one of the
    /// gateway's.
    pub(crate) fn connection_id(&self) -> ConnectionId {
        if let Some(link) = self.link()
            && let Some(client) = link.client
        {
            return ConnectionId {
                node: link.gateway_node,
                client: client.id,
            };
        }
        ConnectionId {
            node: 0,
            client: self.client.id,
        }
    }

    /// The [id](user_id) of the user who has sent the current request. On a link, it is the one
    /// that the gateway has named.
    pub fn user_id(&self) -> u64 {
        match self.link() {
            Some(link) => link.user_id,
            None => self
                .login
                .user
                .as_ref()
                .map_or(0, |user| user_id(&user.name)),
        }
    }

    /// Returns whether the client uses the gateway.
    #[inline]
    pub fn via_gateway(&self) -> bool {
        matches!(self.origin, Origin::Gateway(_))
    }

    /// Returns whether the requests are those of a gateway's client, on this node or another.
    pub fn serves_gateway(&self) -> bool {
        matches!(self.origin, Origin::Gateway(_) | Origin::Link(_))
    }

    /// Returns whether the server itself sends the requests.
    #[inline]
    pub(crate) fn is_internal(&self) -> bool {
        matches!(self.origin, Origin::Internal)
    }

    /// Returns whether only commands for subscribers are allowed. RESP2 clients cannot tell other
    /// replies from messages.
    #[inline]
    pub(crate) fn subscriber_only(&self) -> bool {
        self.client.has(flag::PUBSUB) && self.client.protocol.load(Ordering::Relaxed) != 3
    }

    /// The requests that MULTI has queued; none outside a transaction.
    pub(crate) fn queued(&self) -> impl Iterator<Item = (&'static Command, Args<'_>)> {
        let queue = self.transaction.iter().flat_map(|open| &open.queue);
        queue.map(|(command, args)| (*command, args.as_args()))
    }

    /// Returns whether a watched key has changed.
    pub(crate) fn watch_broken(&self) -> bool {
        self.watch_flag.load(Ordering::Relaxed)
    }

    /// The state of a gateway's client. The placeholder that a connection has while its session is
    /// parked has none.
    #[inline]
    pub fn gateway_mut(&mut self) -> Option<&mut GatewaySession> {
        if let Origin::Gateway(gateway) = &mut self.origin {
            Some(gateway)
        } else {
            None
        }
    }

    /// Whether forwarded requests are pending.
    #[inline]
    pub(crate) fn has_forwarded(&self) -> bool {
        self.forwarded
            .as_ref()
            .is_some_and(|order| !order.is_empty())
    }

    /// Whether one of the pending requests writes, or has done so.
    #[inline]
    pub fn has_pending_writes(&self) -> bool {
        self.forwarded
            .as_ref()
            .is_some_and(|order| order.has_writes())
    }

    /// See [`GatewaySession::remote_watched_slot`]; `None` for other origins.
    #[inline]
    pub fn remote_watched_slot(&self) -> Option<Slot> {
        if let Origin::Gateway(gateway) = &self.origin {
            gateway.remote_watched_slot
        } else {
            None
        }
    }

    /// The state of the current request, which is created at its first use.
    pub fn waiting_mut(&mut self) -> &mut WaitingRequest {
        self.waiting.get_or_insert_default()
    }

    /// The work that the current request has begun.
    pub fn progress(&self) -> Option<&Progress> {
        self.waiting.as_ref()?.progress.as_ref()
    }

    pub(crate) fn take_progress(&mut self) -> Option<Progress> {
        self.waiting.as_mut()?.progress.take()
    }

    pub(crate) fn queue_place(&self) -> Option<QueuePlace> {
        self.waiting.as_ref()?.queue_place
    }

    pub(crate) fn reservation(&self) -> Option<&SlotReservation> {
        self.waiting.as_ref()?.reservation.as_ref()
    }

    /// Takes the current request's place in the queues of reserved slots. Others wait behind it, so
    /// it must be dropped as soon as the request waits for anything else.
    pub fn take_reservation(&mut self) -> Option<SlotReservation> {
        self.waiting.as_mut()?.reservation.take()
    }

    pub(crate) fn lacks_reply_memory(&self) -> bool {
        let waiting = self.waiting.as_ref();
        waiting.is_some_and(|waiting| waiting.lacks_reply_memory)
    }

    /// The time of the first [`Self::note_retry`] of the current request.
    pub(crate) fn retrying_since(&self) -> Option<RunTime> {
        self.waiting.as_ref()?.since
    }

    /// Records that the current request retries. Returns the time since its first attempt.
    pub(crate) fn note_retry(&mut self, now: RunTime) -> Duration {
        now.since(*self.waiting_mut().since.get_or_insert(now))
    }

    /// Forgets the waits of a request that has ended, so that no later request takes its outcome.
    #[inline]
    pub(crate) fn end_request(&mut self) {
        if self.waiting.is_some() {
            self.forget_waits();
        }
    }

    #[cold]
    #[inline(never)]
    fn forget_waits(&mut self) {
        self.waiting = None;
    }
}
