//! Execution context of a command handler: worker, session, reply, and the locked data.
//!
//! `data` and `reply` are separate fields, so a handler can copy a value straight into the reply:
//! `cx.reply.bulk(cx.data.db(&key).string(found))`. Handlers never lock, wait or access sockets.

use std::any::Any;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use crate::base::clock::Clock;
use crate::base::rng::Rng;
use crate::base::rules::lookup::Rule;
use crate::base::slot::Slot;
use crate::command::core::pending_wait::PendingWait;
use crate::command::core::registry::{Command, LastCommand};
use crate::command::core::session::Session;
use crate::command::core::shard_guards::ShardGuards;
use crate::command::dispatch::prefetch::Lookahead;
use crate::config::Config;
use crate::config::store::ConfigReader;
use crate::hub::Hub;
use crate::hub::clients::blocked::BlockedKey;
use crate::hub::clients::flag;
use crate::hub::pubsub::keyspace_events::{EventClass, KeyspaceEvent};
use crate::hub::rules::RuleReader;
use crate::hub::stats::usage::Sampler;
use crate::hub::tracking::PendingInvalidations;
use crate::metrics::workers::WorkerStats;
use crate::resp::reply::Reply;
use crate::store::curve::SampledKey;
use crate::store::db::{ACCESS_CLOCK_PERIOD_MS, Db, Found};
use crate::store::index::prefetch::PrefetchTarget;
use crate::store::key::{Key, ShardMap};
use crate::store::keyspace::{Keyspace, ShardGuard};
use crate::store::memory::stats::RemovalStats;
use crate::store::observe::invalidation::ModifiedKeys;
use crate::store::shard::Shard;

/// Longest time that clients wait for a thread because of another client's command. A lower `busy-reply-threshold`
/// comes first.
const CLIENT_HOLD_MAX_MS: u64 = 5000;

/// State of one worker thread, borrowed by every command that runs on it.
pub struct WorkerLocal {
    pub hub: Arc<Hub>,
    pub state: WorkerState,
    pub rules: RuleReader,
    pub lookahead: Lookahead,
}

/// Hands the clients that wait for this thread to others. If another thread then continues with the worker's
/// counters, it returns new ones for this thread.
pub type ClientRelease = dyn Fn() -> Option<Arc<WorkerStats>>;

/// State of a worker that no other thread accesses.
pub struct WorkerState {
    pub number: usize,
    /// Counters that only this worker writes.
    pub stats: Arc<WorkerStats>,
    pub clock: Clock,
    pub config: ConfigReader,
    pub rng: Rng,
    pub sampler: Sampler,
    /// Cache for the lookup of the next request's command.
    pub last_command: LastCommand,
    /// Unix ms. All commands of a batch see the same time.
    pub now_ms: u64,
    pub is_cluster_member: bool,
    /// Whether commands must check the restrictions of `hub::persistence`, as of the start of the batch.
    pub is_restricted: bool,
    /// Version of the users at the start of the batch.
    pub users_version: u64,
    /// Whether the node held its lease when the batch began.
    pub has_lease: bool,
    /// Whether a command of the batch has touched data.
    pub touched_data: bool,
    /// Whether the running EXEC found memory full at its start, and nothing to evict.
    pub has_exec_found_no_room: bool,
    /// Wait of the last command, if that blocks. The caller of `execute` takes it.
    pub pending_wait: Option<PendingWait>,
    /// The blocked or offloaded command, and the slot of its keys.
    pub waiting_command: Option<(&'static Command, Option<Slot>)>,
    /// Changed keys that blocked clients wait for.
    pub ready_keys: VecDeque<BlockedKey>,
    /// Shards that a script has released. Commands that waited for them retry once no lock is held.
    pub released_shards: u64,
    /// The key whose blocked clients are being served.
    pub serving_key: Option<Box<[u8]>>,
    /// Changed keys that tracking clients have cached, not yet sent.
    pub invalidations: PendingInvalidations,
    /// Reused buffer for collecting changed keys; empty between uses.
    pub modified_keys_buffer: ModifiedKeys,
    /// Monotonic ns at which the last command ended, or the batch began.
    pub last_end_ns: u64,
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
    pub fn for_import_thread(hub: Arc<Hub>) -> Self {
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
            rng: Rng::from_entropy(),
            sampler: Sampler::default(),
            last_command: LastCommand::default(),
            now_ms: clock.wall_ms(),
            is_cluster_member: hub.cluster.is_enabled(),
            is_restricted: false,
            users_version: hub.security.users.version(),
            has_lease: false,
            touched_data: false,
            has_exec_found_no_room: false,
            pending_wait: None,
            waiting_command: None,
            ready_keys: VecDeque::new(),
            released_shards: 0,
            serving_key: None,
            invalidations: PendingInvalidations::default(),
            modified_keys_buffer: ModifiedKeys::default(),
            last_end_ns: clock.mono_ns(),
            script_cache: None,
            function_cache: None,
            client_release: None,
            clock,
        };
        Self { hub, state, rules: RuleReader::new(number), lookahead: Lookahead::default() }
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
            self.state.has_lease = self.is_leased();
            self.state.touched_data = false;
        }
        // This comes last, so that a batch with a new lease also has the users that came with it.
        self.state.users_version = self.hub.security.users.version();
    }

    /// Returns whether the batch's replies may be sent. If the process was suspended for longer than its
    /// lease, the batch may have used data that another node owns by now.
    #[inline]
    pub fn may_send_replies(&self) -> bool {
        !self.state.is_cluster_member || !self.state.touched_data || self.is_leased()
    }

    /// Returns whether the node holds its lease now.
    #[inline]
    pub fn is_leased(&self) -> bool {
        self.hub.cluster.router.is_leased(self.state.clock.boot_ns())
    }
}

impl WorkerState {
    /// Returns the configuration as of the last refresh.
    #[inline]
    pub fn config(&self) -> &Arc<Config> {
        self.config.snapshot()
    }

    /// Time in ms after which a command that still runs must call [`Self::release_clients`].
    pub fn client_hold_max_ms(&self) -> u64 {
        match self.config().busy_reply_threshold {
            0 => CLIENT_HOLD_MAX_MS,
            threshold_ms => threshold_ms.min(CLIENT_HOLD_MAX_MS),
        }
    }

    /// Hands the clients that wait for this thread to others. The running command continues.
    #[cold]
    pub fn release_clients(&mut self) {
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
    /// The command changed nothing and must be retried, because its slot is paused.
    pub must_retry: bool,
    /// Set if the command blocks.
    pub pending_wait: Option<PendingWait>,
    /// The script changed nothing and must run on the thread for long scripts.
    pub must_offload: bool,
    /// Unix ms, constant for a batch, transaction or script.
    pub now_ms: u64,
}

impl Cx<'_> {
    /// Returns whether this connection sees a cluster. Clients of the gateway see a single server.
    pub fn shows_cluster(&self) -> bool {
        self.hub.cluster.is_enabled() && !self.session.via_gateway()
    }

    /// Returns whether the client uses the cluster protocol, and so sees database 0 only.
    pub fn is_cluster_client(&self) -> bool {
        let session = &self.session;
        let knows_databases =
            session.link().is_some() || session.is_internal() || session.client.has(flag::KNOWS_DATABASES);
        self.shows_cluster() && !knows_databases
    }
}

/// Shards locked for a command.
#[derive(Debug)]
pub enum LockedShards<'a> {
    None,
    One(ShardGuard<'a>),
    Many(ShardGuards<'a>),
}

/// A command's view of the data: the session's database in the locked shards.
#[derive(Debug)]
pub struct Data<'a> {
    pub(in crate::command) keyspace: &'a Keyspace,
    locked: LockedShards<'a>,
    /// Shards reserved by a long script, which then needs no locks between its commands.
    reserved_shards: u64,
    /// The command's only key, hashed before it was locked.
    hashed_key: Option<Key<'a>>,
    /// The same for a command with several keys.
    pub(in crate::command) hashed_keys: &'a [PrefetchTarget],
    /// EXEC or a script holds the locks across several commands.
    pub keeps_locks: bool,
    pub db: usize,
    /// The prefix rules as of the start of the command, transaction or script; `None` if there are none.
    pub rules: Option<&'a RuleReader>,
    now_ms: u64,
    /// False for CLIENT NO-TOUCH: reads do not update the access time.
    counts_access: bool,
    /// Expired entries are skipped, not removed, because CLIENT PAUSE forbids changes or an import may need them.
    pub keeps_expired: bool,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Changed keys, counted as for INFO's `rdb_changes_since_last_save`.
    pub dirty: u64,
    /// Event classes with subscribers, as bits of `notify-keyspace-events`.
    pub(in crate::command) event_classes: u32,
    pub(in crate::command) events: Vec<KeyspaceEvent>,
}

impl<'a> Data<'a> {
    /// Creates a view without locks.
    pub fn new(keyspace: &'a Keyspace, db: usize, now_ms: u64, counts_access: bool) -> Self {
        Self {
            keyspace,
            locked: LockedShards::None,
            reserved_shards: 0,
            hashed_key: None,
            hashed_keys: &[],
            keeps_locks: false,
            db,
            rules: None,
            now_ms,
            counts_access,
            keeps_expired: false,
            hits: 0,
            misses: 0,
            dirty: 0,
            event_classes: 0,
            events: Vec::new(),
        }
    }

    /// The time by which keys and hash fields have expired, in Unix ms. A TTL begins at [`Cx::now_ms`].
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The prefix rule of a key in the session's database.
    #[inline]
    pub fn rule(&self, key: &[u8]) -> Option<&'a Rule> {
        self.rules?.find(self.db, key)
    }

    /// Makes expired keys and hash fields count as present.
    pub fn ignore_expiry(&mut self) {
        // This time lies in 1970, and has the same access clock as the present.
        self.now_ms %= ACCESS_CLOCK_PERIOD_MS;
    }

    /// Returns the session's database in the key's shard, if the shard is locked and the database exists.
    pub fn existing_db(&self, key: &Key<'_>) -> Option<&Db> {
        let guard = match &self.locked {
            LockedShards::None => None,
            LockedShards::One(guard) => Some(guard),
            LockedShards::Many(guards) => guards.get(key.shard),
        };
        guard.filter(|guard| guard.number() == key.shard)?.existing_db(self.db)
    }

    /// Locks the shard of a command's only key.
    #[inline]
    pub fn lock_key(&mut self, key: Key<'a>) {
        self.locked = LockedShards::One(self.keyspace.lock(key.shard));
        self.hashed_key = Some(key);
    }

    /// Locks the shard of the only key that a script declares. The script may lock more shards later.
    pub fn lock_declared(&mut self, key: Key<'a>) {
        self.lock_shards(1 << key.shard);
        self.hashed_key = Some(key);
    }

    /// Locks the shards whose bits are set, in ascending order.
    pub fn lock_shards(&mut self, mask: u64) {
        self.locked = LockedShards::Many(ShardGuards::lock(self.keyspace, mask));
    }

    /// Returns a mask of the locked shards.
    pub fn locked_mask(&self) -> u64 {
        match &self.locked {
            LockedShards::None => 0,
            LockedShards::One(guard) => 1 << guard.number(),
            LockedShards::Many(guards) => guards.mask(),
        }
    }

    /// Returns a mask of the reserved shards.
    pub fn reserved_shards(&self) -> u64 {
        self.reserved_shards
    }

    /// Reserves more shards, whose locks must be held.
    pub(in crate::command) fn reserve_shards(&mut self, mask: u64) {
        self.reserved_shards |= mask;
    }

    /// Ends the reservation, and returns its shards.
    pub(in crate::command) fn release_reserved(&mut self) -> u64 {
        std::mem::take(&mut self.reserved_shards)
    }

    /// Locks the reserved shards, unless locks are held.
    pub(in crate::command) fn relock_reserved(&mut self) {
        if self.reserved_shards != 0 && matches!(self.locked, LockedShards::None) {
            self.lock_shards(self.reserved_shards);
        }
    }

    /// Locks one more shard without waiting. Returns false if it is locked or reserved by others.
    pub(in crate::command) fn try_lock_shard(&mut self, shard: usize) -> bool {
        if self.locked_mask() >> shard & 1 != 0 {
            return true;
        }
        let Some(guard) = self.keyspace.try_lock(shard) else { return false };
        if self.keyspace.reserved_shards() >> shard & 1 != 0 {
            return false;
        }
        let mut guards = ShardGuards::default();
        match std::mem::replace(&mut self.locked, LockedShards::None) {
            LockedShards::None => {}
            LockedShards::One(held) => guards.insert(held),
            LockedShards::Many(held) => guards = held,
        }
        guards.insert(guard);
        self.locked = LockedShards::Many(guards);
        true
    }

    /// Moves the changed keys that clients wait for to `into`: shard by shard, each in the order of change.
    pub fn take_ready_keys(&mut self, into: &mut VecDeque<BlockedKey>) {
        self.for_each_locked(|_, shard| shard.take_ready_keys(into));
    }

    /// Visits the locked shards and their numbers in ascending order.
    #[inline]
    pub(in crate::command) fn for_each_locked(&mut self, mut visit: impl FnMut(usize, &mut ShardGuard<'a>)) {
        match &mut self.locked {
            LockedShards::None => {}
            LockedShards::One(guard) => visit(guard.number(), guard),
            LockedShards::Many(guards) => {
                for guard in guards.all_mut() {
                    visit(guard.number(), guard);
                }
            }
        }
    }

    #[inline]
    pub fn unlock(&mut self) {
        self.locked = LockedShards::None;
    }

    pub fn shard_mask(&self, slot: Slot) -> u64 {
        1 << self.keyspace.shard_map().shard_of(slot)
    }

    /// Returns a mask of the shards of all databases.
    pub fn all_shards_mask(&self) -> u64 {
        self.keyspace.all_shards()
    }

    /// Returns the map of the session's database.
    #[inline]
    pub fn shard_map(&self) -> &'a ShardMap {
        self.keyspace.map_of(self.db)
    }

    /// Returns the hash of the command's only key; `None` for other commands, and in a transaction or script.
    #[inline]
    pub fn only_hash(&self) -> Option<u64> {
        self.hashed_key.as_ref().filter(|_| !self.keeps_locks).map(|key| key.hashed.hash)
    }

    /// Returns slot, shard and hash of a key.
    #[inline(always)]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        match &self.hashed_key {
            Some(known) if std::ptr::eq(known.bytes, bytes) => known.with_bytes(bytes),
            _ => self.other_key(bytes),
        }
    }

    #[inline(never)]
    fn other_key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        match &self.hashed_key {
            // Commands of a script use a copy of the declared key.
            Some(known) if known.bytes == bytes => known.with_bytes(bytes),
            _ => PrefetchTarget::find(self.hashed_keys, self.db, bytes)
                .unwrap_or_else(|| self.shard_map().key(bytes)),
        }
    }

    /// Returns the session's database in the key's shard.
    ///
    /// # Panics
    /// If the shard is not locked, because the command's spec does not declare the key.
    #[inline(always)]
    pub fn db(&mut self, key: &Key<'_>) -> &mut Db {
        self.db_by_number(key, self.db)
    }

    /// Returns another database in the key's shard.
    ///
    /// # Panics
    /// As [`Data::db`].
    #[inline(always)]
    pub fn db_by_number(&mut self, key: &Key<'_>, number: usize) -> &mut Db {
        self.guard(key.shard).expect("a command uses only keys that its spec declares").db(number)
    }

    /// Returns the guard of a shard, if it is locked.
    #[inline(always)]
    fn guard(&mut self, shard: usize) -> Option<&mut ShardGuard<'a>> {
        match &mut self.locked {
            LockedShards::One(guard) if guard.number() == shard => Some(guard),
            LockedShards::Many(guards) => guards.get_mut(shard),
            _ => None,
        }
    }

    /// Finds a key to read its value. Counts a hit or miss, and an access.
    #[inline]
    pub fn get(&mut self, key: &Key<'_>) -> Option<Found> {
        let now_ms = self.now_ms;
        let counts_access = self.counts_access;
        let keeps_expired = self.keeps_expired;
        let db = self.db(key);
        let found = if keeps_expired { db.peek_live(key, now_ms) } else { db.find(key, now_ms) };
        match found {
            Some(found) => {
                if counts_access {
                    db.touch(found, now_ms);
                }
                self.hits += 1;
            }
            None => {
                db.recent_misses.note(key.hashed.hash, now_ms);
                self.misses += 1;
                self.notify(EventClass::Miss, "keymiss", key.bytes);
            }
        }
        if let Some(rules) = self.rules {
            rules.count_read(self.db, key.bytes, found.is_some());
        }
        if self.keyspace.curve.samples(key.hashed.hash) {
            self.simulate_read(key, found, counts_access);
        }
        found
    }

    /// Finds a key to read its metadata. Counts a hit or miss, but no access.
    #[inline]
    pub fn get_untouched(&mut self, key: &Key<'_>) -> Option<Found> {
        let found = self.find(key);
        match found {
            Some(_) => self.hits += 1,
            None => self.misses += 1,
        }
        if self.keyspace.curve.samples(key.hashed.hash) {
            self.simulate_read(key, found, false);
        }
        found
    }

    /// Reports the read of a sampled key to the [simulations](crate::store::curve).
    #[cold]
    fn simulate_read(&mut self, key: &Key<'_>, found: Option<Found>, counts_access: bool) {
        let sampled = SampledKey { db: self.db, hash: key.hashed.hash, now_ms: self.now_ms };
        let keyspace = self.keyspace;
        keyspace.curve.read(sampled, self.db(key), found, counts_access);
    }

    /// As [`Data::find`], to change or delete the key. A stale entry is removed, because it is outdated from now on.
    #[inline]
    pub fn find_for_update(&mut self, key: &Key<'_>) -> Option<Found> {
        let now_ms = self.now_ms;
        let keeps_expired = self.keeps_expired;
        let db = self.db(key);
        if keeps_expired {
            return db.peek_live(key, now_ms);
        }
        let found = db.find(key, now_ms);
        if found.is_none() {
            db.remove_stale(key);
        }
        found
    }

    /// Finds a key. Counts neither a hit or miss nor an access.
    #[inline]
    pub fn find(&mut self, key: &Key<'_>) -> Option<Found> {
        let now_ms = self.now_ms;
        let keeps_expired = self.keeps_expired;
        let db = self.db(key);
        if keeps_expired { db.peek_live(key, now_ms) } else { db.find(key, now_ms) }
    }

    /// Returns the numbers of expired and evicted entries since the start.
    pub fn removal_stats(&mut self) -> RemovalStats {
        let mut sum = RemovalStats::default();
        self.for_each_shard(|_, shard| sum = sum + shard.removals());
        sum
    }

    /// Visits the parts of the session's database that exist, with the numbers of their shards. It locks them as
    /// [`Data::for_each_shard`] does.
    pub fn for_each_part(&mut self, mut visit: impl FnMut(usize, &mut Db)) {
        let db = self.db;
        for number in self.shard_map().database_shards() {
            self.with_shard(number, |shard| shard.existing_db_mut(db).map(|part| visit(number, part)));
        }
    }

    /// Visits the shards of all databases in ascending order. Each shard that is not locked yet is locked during its visit.
    pub fn for_each_shard(&mut self, mut visit: impl FnMut(usize, &mut Shard)) {
        for number in 0..self.keyspace.shards() {
            self.with_shard(number, |shard| visit(number, shard));
        }
    }

    /// Visits one shard, which is locked during the visit unless it is already.
    pub fn with_shard<R>(&mut self, number: usize, visit: impl FnOnce(&mut Shard) -> R) -> R {
        match self.guard(number) {
            Some(guard) => visit(guard),
            None => {
                debug_assert!(!self.keeps_locks, "the spec of this command needs .all_shards()");
                visit(&mut self.keyspace.lock(number))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    use super::Data;
    use crate::store::eviction::policy::Policy;
    use crate::store::key::ShardMap;
    use crate::store::keyspace::Keyspace;

    #[test]
    fn a_locked_shard_is_not_locked_twice() {
        let (visited, is_visited) = channel();
        thread::spawn(move || {
            let keyspace = Keyspace::new(ShardMap::new(1), Policy::NoEviction, 0, 1, 0);
            let key = keyspace.shard_map().key(b"k");
            let mut data = Data::new(&keyspace, 0, 0, true);
            data.lock_key(key);
            data.with_shard(key.shard, |_| visited.send("the only one")).expect("the test waits");
            data.unlock();
            data.lock_shards(0b11);
            data.with_shard(key.shard, |_| visited.send("one of several")).expect("the test waits");
        });
        for expected in ["the only one", "one of several"] {
            assert_eq!(
                is_visited.recv_timeout(Duration::from_secs(30)),
                Ok(expected),
                "the shard is locked twice"
            );
        }
    }
}
