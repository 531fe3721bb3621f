//! Execution context of a command handler: worker, session, reply, and the locked data.
//!
//! `data` and `reply` are separate fields, so a handler can copy a value straight into the reply:
//! `write_value(cx.reply, cx.data.db(&key), found)`. Handlers never lock, wait or access sockets.

use std::any::Any;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use crate::core::database::Data;
use crate::core::registry::{Command, RecentCommands};
use crate::core::session::Session;

use crate::core::wait::blocked::PendingWait;
use crate::dispatch::prefetch::Lookahead;
use larder_base::clock::{Clock, MonoTime, UnixTime};
use larder_base::rng::Rng;
use larder_base::slot::Slot;
use larder_cluster_rules::routing::ViewReader;
use larder_config::Config;
use larder_config::store::ConfigReader;
use larder_hub::Hub;
use larder_hub::cache::rules::RuleReader;
use larder_hub::clients::blocked::BlockedKey;
use larder_hub::clients::write_order::OVERDUE_AFTER;
use larder_hub::cluster::stalls::LeaseState;
use larder_hub::memory::resident::Turnover;
use larder_hub::stats::usage::Sampler;
use larder_hub::stats::workers::WorkerStats;
use larder_hub::tracking::PendingInvalidations;
use larder_resp::long_input::LongInput;
use larder_resp::reply::Reply;
use larder_store::key_observers::invalidation::ModifiedKeys;
use larder_store::shard_set::ShardSet;

const LONG_TURN_NS: u64 = OVERDUE_AFTER.as_nanos() as u64;
/// Time between two looks of a busy worker at the turns of the others, which are in other caches.
const STALL_CHECK_NS: u64 = LONG_TURN_NS / 5;

/// Longest time that clients wait for a thread because of another client's command. A lower
/// `busy-reply-threshold` comes first.
const CLIENT_HOLD_MAX_MS: u64 = 5000;

/// State of one worker thread, borrowed by every command that runs on it.
pub struct WorkerLocal {
    pub hub: Arc<Hub>,
    pub state: WorkerState,
    pub rules: RuleReader,
    pub lookahead: Lookahead,
}

/// Hands the clients that wait for this thread to others. If another thread then continues with the
/// worker's counters, it returns new ones for this thread.
pub type ClientRelease = dyn Fn() -> Option<Arc<WorkerStats>>;

/// The memory that the running request has added to the store.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    /// The sum of the checked requests and results.
    pub estimated_bytes: usize,
    /// The true change of the shards, once a transaction or script has begun to measure it.
    pub measured_bytes: Option<i64>,
    /// The memory that the ledger counts as data already, although the request has yet to add it.
    pub claimed_bytes: usize,
}

impl Growth {
    /// The best known value.
    #[inline]
    pub fn bytes(self) -> usize {
        self.measured_bytes
            .map_or(self.estimated_bytes, |bytes| bytes.max(0) as usize)
    }
}

/// State of a worker that no other thread accesses.
pub struct WorkerState {
    pub number: usize,
    /// Counters that only this worker writes.
    pub stats: Arc<WorkerStats>,
    pub clock: Clock,
    pub config: ConfigReader,
    pub routing: ViewReader,
    pub rng: Rng,
    pub sampler: Sampler,
    pub recent_commands: RecentCommands,
    /// Unix ms. All commands of a batch see the same time.
    pub now_ms: u64,
    pub is_cluster_member: bool,
    /// Whether commands must check the restrictions of `hub::persistence` and the replicas, as of
    /// the start of the batch.
    pub is_restricted: bool,
    /// Version of the users at the start of the batch.
    pub users_version: u64,
    /// Whether the node held its lease when the batch began.
    pub has_lease: bool,
    /// The node's count of failovers when the batch began.
    pub(crate) failovers: u32,
    /// Whether a command of the batch has touched data.
    pub touched_data: bool,
    /// Whether the running EXEC found memory full at its start, and nothing to evict.
    pub has_exec_found_no_room: bool,
    /// Only `command::data::growth` uses it.
    pub growth: Growth,
    /// The writes until this thread's next check of resident memory.
    pub turnover: Turnover,
    /// Wait of the last command, if that blocks. The caller of `execute` takes it.
    pub pending_wait: Option<PendingWait>,
    /// The blocked or offloaded command, and the slot of its keys.
    pub waiting_command: Option<(&'static Command, Option<Slot>)>,
    /// Changed keys that blocked clients wait for.
    pub ready_keys: VecDeque<BlockedKey>,
    /// Shards that a script has released. Commands that waited for them retry once no lock is held.
    pub released_shards: Option<ShardSet>,
    /// The key whose blocked clients are being served.
    pub serving_key: Option<Box<[u8]>>,
    /// Changed keys that tracking clients have cached, not yet sent.
    pub invalidations: PendingInvalidations,
    /// Reused buffer for collecting changed keys; empty between uses.
    pub modified_keys_buffer: ModifiedKeys,
    /// The buffer of the running requests, if it has a long one.
    pub long_input: Option<LongInput>,
    /// Monotonic ns at which the last command ended, or the batch began.
    pub last_end_ns: u64,
    /// Monotonic ns at which this worker next looks for stalled ones.
    next_stall_check_ns: u64,
    /// Interpreter for scripts, created by the first one; absent while a script runs. Only
    /// `command::scripting` knows its type.
    pub script_cache: Option<Box<dyn Any>>,
    /// Interpreter for functions, created with the first library; absent while a function runs.
    pub function_cache: Option<Box<dyn Any>>,
    /// Set by the thread that owns the state.
    pub client_release: Option<Rc<ClientRelease>>,
}

impl WorkerLocal {
    /// Creates the state of worker `number`.
    pub fn new(hub: Arc<Hub>, number: usize) -> Self {
        let stats = Arc::clone(&hub.stats.workers[number]);
        Self::build(hub, number, stats)
    }

    /// Creates the state of the thread that runs long scripts.
    pub fn for_script_thread(hub: Arc<Hub>) -> Self {
        let number = hub.stats.workers.len();
        let stats = Arc::clone(&hub.stats.script_thread);
        Self::build(hub, number, stats)
    }

    /// Creates the state of the thread that loads functions, or applies the commands of a primary.
    pub(crate) fn for_import_thread(hub: Arc<Hub>) -> Self {
        let number = hub.stats.workers.len() + 1;
        let stats = Arc::clone(&hub.stats.import_thread);
        Self::build(hub, number, stats)
    }

    fn build(hub: Arc<Hub>, number: usize, stats: Arc<WorkerStats>) -> Self {
        let clock = hub.clock.clone();
        let state = WorkerState {
            number,
            stats,
            config: hub.config.reader(),
            routing: ViewReader::default(),
            rng: Rng::from_entropy(),
            sampler: Sampler::default(),
            recent_commands: RecentCommands::default(),
            now_ms: clock.wall_ms(),
            is_cluster_member: hub.cluster.is_enabled(),
            is_restricted: false,
            users_version: hub.security.users.version(),
            has_lease: false,
            failovers: 0,
            touched_data: false,
            has_exec_found_no_room: false,
            growth: Growth::default(),
            turnover: Turnover::default(),
            pending_wait: None,
            waiting_command: None,
            ready_keys: VecDeque::new(),
            released_shards: None,
            serving_key: None,
            invalidations: PendingInvalidations::default(),
            modified_keys_buffer: ModifiedKeys::default(),
            long_input: None,
            last_end_ns: clock.mono_ns(),
            next_stall_check_ns: 0,
            script_cache: None,
            function_cache: None,
            client_release: None,
            clock,
        };
        Self {
            hub,
            state,
            rules: RuleReader::new(number),
            lookahead: Lookahead::default(),
        }
    }

    /// Reads the clock and the current configuration. Called once per batch of requests.
    #[inline]
    pub fn refresh_now(&mut self) {
        self.state.now_ms = self.state.clock.wall_ms();
        self.state.last_end_ns = self.state.clock.mono_ns();
        self.state.config.refresh();
        self.lookahead.clear();
        self.state.is_restricted = self.hub.persistence.is_restricted();
        if self.state.is_cluster_member {
            self.state.failovers = self.hub.replication.failovers();
            self.state.has_lease = self.is_leased();
            self.state.is_restricted |= self.state.config().required_replicas() > 0
                || self.hub.replication.lacks_room()
                || self.hub.replication.has_unresponsive();
            self.state.touched_data = false;
        }
        // This comes last, so that a batch with a new lease also has the users that came with it.
        self.state.users_version = self.hub.security.users.version();
    }

    /// Begins a turn of executing requests, after [`Self::refresh_now`]. Returns whether writes
    /// need a [ticket](larder_hub::clients::write_order).
    #[inline]
    pub fn begin_turn(&mut self) -> bool {
        let now_ns = self.state.last_end_ns;
        self.state.stats.turn_began_ns.set(now_ns);
        if now_ns >= self.state.next_stall_check_ns {
            self.look_for_stalls(now_ns);
        }
        self.hub.write_order.is_enforced()
    }

    /// A stalled worker cannot report itself before it is too late, so the others look.
    #[cold]
    fn look_for_stalls(&mut self, now_ns: u64) {
        self.state.next_stall_check_ns = now_ns + STALL_CHECK_NS;
        let is_stalled = |began_ns| began_ns != 0 && began_ns + LONG_TURN_NS < now_ns;
        let mut workers = self.hub.stats.workers.iter();
        if workers.any(|worker| is_stalled(worker.turn_began_ns.get())) {
            self.hub.write_order.note_stall();
        }
    }

    /// Ends the turn that has begun at `began_ns`.
    #[inline]
    pub fn end_turn(&self, began_ns: u64) {
        let took_ns = self.state.last_end_ns - began_ns;
        if took_ns > LONG_TURN_NS {
            self.hub.write_order.note_stall();
        }
        self.state.stats.turn_began_ns.set(0);
        self.state.stats.busy_ns.add(took_ns);
    }

    /// Ends a batch. If the lease has expired since its start, it may have used data that another
    /// node owns by now (R1). Its replies then wait for the next lease, as for a replica.
    #[inline]
    pub fn hold_replies_without_lease(&self, session: &mut Session) {
        if self.state.is_cluster_member && self.state.touched_data && !self.is_leased() {
            let writes = session.replicated_writes.get_or_insert_default();
            writes.await_lease(self.state.failovers);
        }
    }

    /// The state of the lease for a client. One that knows the cluster can go to another node, so
    /// it waits for only one `cluster-node-timeout`.
    pub fn lease_state(&self, session: &Session) -> LeaseState {
        let config = self.state.config();
        self.hub.lease_state(if session.serves_gateway() {
            config.gateway_hold()
        } else {
            config.node_timeout()
        })
    }

    /// Returns whether the node holds its lease now.
    #[inline]
    pub fn is_leased(&self) -> bool {
        self.hub
            .cluster
            .router
            .is_leased(self.state.clock.boot_time())
    }
}

impl WorkerState {
    /// Returns the configuration as of the last refresh.
    #[inline]
    pub fn config(&self) -> &Arc<Config> {
        self.config.snapshot()
    }

    /// [`Self::now_ms`] with the type of its clock.
    #[inline]
    pub fn unix_time(&self) -> UnixTime {
        UnixTime::from_millis(self.now_ms)
    }

    /// The time at which the last command ended, or the batch began.
    #[inline]
    pub fn mono_time(&self) -> MonoTime {
        MonoTime::from_nanos(self.last_end_ns)
    }

    /// Time in ms after which a command that still runs must call [`Self::release_clients`].
    pub(crate) fn client_hold_max_ms(&self) -> u64 {
        match self.config().busy_reply_threshold {
            0 => CLIENT_HOLD_MAX_MS,
            threshold_ms => threshold_ms.min(CLIENT_HOLD_MAX_MS),
        }
    }

    /// Adds to [`Self::released_shards`].
    pub(crate) fn note_released(&mut self, shards: ShardSet) {
        if !shards.is_empty() {
            *self.released_shards.get_or_insert_default() |= shards;
        }
    }

    /// Hands the clients that wait for this thread to others. The running command continues.
    #[cold]
    pub(crate) fn release_clients(&mut self) {
        let release = self.client_release.clone();
        if let Some(stats) = release.and_then(|release| release()) {
            self.stats = stats;
        }
    }
}

/// Context of a running command.
pub struct Cx<'a> {
    pub hub: &'a Hub,
    pub worker: &'a mut WorkerState,
    pub session: &'a mut Session,
    pub reply: &'a mut Reply,
    pub data: Data<'a>,
    /// The running command; within EXEC or a script, the inner one.
    pub command: &'static Command,
    /// Slot of the command's keys; `None` outside a cluster.
    pub slot: Option<Slot>,
    /// Set if the command blocks.
    pub pending_wait: Option<PendingWait>,
    /// The work that was done for the command before this call of its handler, such as earlier
    /// slices. The statistics add it to the time of this call.
    pub earlier_work_ns: u64,
    /// Unix ms, constant for a batch, transaction or script.
    pub now_ms: u64,
}

impl Cx<'_> {
    /// Whether a drop would find no lock to release and no memory to free.
    #[inline(always)]
    pub(crate) fn owns_nothing(&self) -> bool {
        self.pending_wait.is_none() && self.data.owns_nothing()
    }

    /// [`Self::now_ms`] with the type of its clock.
    #[inline]
    pub fn unix_time(&self) -> UnixTime {
        UnixTime::from_millis(self.now_ms)
    }

    /// Returns whether this connection sees a cluster. Clients of the gateway see a single server,
    /// also when another node runs their transaction or script.
    pub(crate) fn shows_cluster(&self) -> bool {
        self.hub.cluster.is_enabled() && !self.session.serves_gateway()
    }

    /// Returns whether the session has selected the database that a cluster spreads over its nodes.
    pub(crate) fn is_in_spread_database(&self) -> bool {
        self.session.db == self.hub.keyspace.spread().number()
    }

    /// Returns whether the client uses the cluster protocol, and so sees the spread database only.
    pub(crate) fn is_cluster_client(&self) -> bool {
        self.hub.cluster.is_enabled() && !self.session.knows_databases()
    }
}
