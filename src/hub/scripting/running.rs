//! Long-running scripts: their reserved shards, BUSY replies, and SCRIPT KILL.
//!
//! A short script holds the locks of its shards until it ends, and is not registered here. After a
//! while, a longer one releases the locks and reserves its shards instead
//! ([`Keyspace::reserve_shards`]), so that no thread blocks on a script. A command that locks a
//! reserved shard unlocks it again and retries later. Once the script exceeds
//! `busy-reply-threshold`, the command gets BUSY.
//!
//! The list's lock is a leaf. The thread that runs a script sets and clears its reservations under
//! the locks of the shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::clients::blocked::Waiter;
use larder_base::clock::MonoTime;
use larder_base::lock::Mutex;
use larder_resp::error::Error;
use larder_store::key::ShardMap;
use larder_store::keyspace::Keyspace;
use larder_store::shard_set::{AtomicShardSet, ShardSet};

/// Requests with scripts queued for the thread that runs long ones. Further requests are retried
/// later.
const OFFLOADED_SCRIPTS_MAX: usize = 4096;

/// Kind of a script; it decides between SCRIPT KILL and FUNCTION KILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptKind {
    /// A script of EVAL or EVALSHA.
    Script,
    /// A function of a library.
    Function,
}

/// The script has neither written nor been killed.
const UNDECIDED: u8 = 0;
/// The script has written, so it cannot be killed any more.
const HAS_WRITTEN: u8 = 1;
/// The script was killed, so it must not write any more.
const KILLED: u8 = 2;

/// A script or function that has been running for a while.
#[derive(Debug)]
pub struct RunningScript {
    pub kind: ScriptKind,
    /// Name of the function, or digest of the script.
    pub name: String,
    /// The request, as FUNCTION STATS shows it.
    pub command: Vec<Box<[u8]>>,
    pub started_at: MonoTime,
    /// Shards reserved without holding their locks.
    reserved_shards: AtomicShardSet,
    /// `UNDECIDED`, `HAS_WRITTEN` or `KILLED`; the first decision stands.
    decision: AtomicU8,
    over_threshold: AtomicBool,
}

impl RunningScript {
    /// A script that has just become long-running.
    pub fn new(
        kind: ScriptKind,
        name: String,
        command: Vec<Box<[u8]>>,
        started_at: MonoTime,
    ) -> Arc<Self> {
        Arc::new(Self {
            kind,
            name,
            command,
            started_at,
            reserved_shards: AtomicShardSet::default(),
            decision: AtomicU8::new(UNDECIDED),
            over_threshold: AtomicBool::new(false),
        })
    }

    /// Marks that the script is about to write, after which it cannot be killed. False if it was
    /// killed before.
    #[must_use]
    pub fn mark_write(&self) -> bool {
        self.decide(HAS_WRITTEN)
    }

    /// Whether the script must end.
    pub fn is_killed(&self) -> bool {
        self.decision.load(Ordering::Relaxed) == KILLED
    }

    fn has_written(&self) -> bool {
        self.decision.load(Ordering::Relaxed) == HAS_WRITTEN
    }

    fn kill(&self) -> Result<(), Error> {
        if self.decide(KILLED) {
            Ok(())
        } else {
            Err(Error::Unkillable)
        }
    }

    /// Decides between the first write and a kill, in one step. Returns whether `wanted` is the
    /// decision.
    fn decide(&self, wanted: u8) -> bool {
        let decided =
            self.decision
                .compare_exchange(UNDECIDED, wanted, Ordering::Relaxed, Ordering::Relaxed);
        decided.is_ok() || decided == Err(wanted)
    }
}

/// All long-running scripts, and the queue of the script thread.
#[derive(Default)]
pub struct RunningScripts {
    scripts: Mutex<Vec<Arc<RunningScript>>>,
    /// Number of scripts over `busy-reply-threshold`.
    over_threshold: AtomicUsize,
    offload_queue: Mutex<Option<Sender<Arc<Waiter>>>>,
    /// The requests in that queue, and the one that the script thread serves.
    offloaded: AtomicUsize,
}

impl RunningScripts {
    /// Opens the queue for [`offload`](Self::offload). The script thread receives the waiters,
    /// whose state holds session and request.
    pub fn open_offload_queue(&self) -> Receiver<Arc<Waiter>> {
        let (sender, receiver) = channel();
        *self.offload_queue.lock() = Some(sender);
        receiver
    }

    /// Closes the queue. The script thread ends after the queued requests.
    pub fn close_offload_queue(&self) {
        *self.offload_queue.lock() = None;
    }

    /// Whether a request may be [offloaded](Self::offload). Each worker can exceed the bound by one
    /// request.
    pub fn has_room_to_offload(&self) -> bool {
        self.offloaded.load(Ordering::Relaxed) < OFFLOADED_SCRIPTS_MAX
    }

    /// Queues a request for the script thread; false if the queue is closed.
    pub fn offload(&self, waiter: Arc<Waiter>) -> bool {
        self.offloaded.fetch_add(1, Ordering::Relaxed);
        self.offload_queue
            .lock()
            .as_ref()
            .is_some_and(|sender| sender.send(waiter).is_ok())
    }

    /// Whether the script thread has a request, which may not be registered yet.
    pub fn has_offloaded(&self) -> bool {
        self.offloaded.load(Ordering::Relaxed) != 0
    }

    /// Records that the script thread is done with a request.
    pub fn note_served(&self) {
        self.offloaded.fetch_sub(1, Ordering::Relaxed);
    }

    /// Lists a script for SCRIPT KILL, FUNCTION STATS and the BUSY error.
    pub fn register(&self, run: &Arc<RunningScript>) {
        self.scripts.lock().push(Arc::clone(run));
    }

    /// Reserves more shards for a script. The caller holds their locks, and none of them is
    /// reserved yet.
    pub fn reserve(&self, keyspace: &Keyspace, run: &RunningScript, shards: ShardSet) {
        keyspace.reserve_shards(shards);
        run.reserved_shards.add(shards);
    }

    /// Removes a script and its reservations. The caller holds the locks of its reserved shards.
    pub fn unregister(&self, keyspace: &Keyspace, run: &Arc<RunningScript>) {
        keyspace.end_reservation(run.reserved_shards.take(ShardSet::ALL));
        self.scripts.lock().retain(|other| !Arc::ptr_eq(other, run));
        if run.over_threshold.load(Ordering::Relaxed) {
            self.over_threshold.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Marks that a script has exceeded `busy-reply-threshold`.
    pub fn mark_over_threshold(&self, run: &RunningScript) {
        if !run.over_threshold.swap(true, Ordering::Relaxed) {
            self.over_threshold.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Number of scripts over `busy-reply-threshold`.
    pub fn over_threshold(&self) -> usize {
        self.over_threshold.load(Ordering::Relaxed)
    }

    /// Start of the oldest running script.
    pub fn oldest_start(&self) -> Option<MonoTime> {
        self.scripts.lock().iter().map(|run| run.started_at).min()
    }

    /// Whether a script is over `busy-reply-threshold`; one relaxed load.
    #[inline]
    pub fn any_over_threshold(&self) -> bool {
        self.over_threshold.load(Ordering::Relaxed) != 0
    }

    /// The BUSY error for a command that needs these shards, if a script over
    /// `busy-reply-threshold` has reserved one. With [`ShardSet::ALL`], any such script counts.
    pub fn busy_error(&self, shards: ShardSet) -> Option<Error> {
        self.busy_error_where(|reserved| shards == ShardSet::ALL || reserved.intersects(shards))
    }

    /// As [`Self::busy_error`], for any script in the shards of a database. A script without shards
    /// counts as one in the hash shards, because a script in a database slot has its shard from the
    /// start.
    pub fn busy_error_in(&self, database: &ShardMap) -> Option<Error> {
        let has_hash_slots = database.database_slot().is_none();
        self.busy_error_where(|reserved| {
            reserved.intersects(database.database_set()) || reserved.is_empty() && has_hash_slots
        })
    }

    fn busy_error_where(&self, is_meant: impl Fn(ShardSet) -> bool) -> Option<Error> {
        let runs = self.scripts.lock();
        let mut slow = runs
            .iter()
            .filter(|run| run.over_threshold.load(Ordering::Relaxed));
        let run = slow.find(|run| is_meant(run.reserved_shards.load()))?;
        Some(busy_error_for(run.kind))
    }

    /// Kills the scripts of this kind over `busy-reply-threshold`, or the oldest one if there is
    /// none.
    ///
    /// # Errors
    /// No script of this kind runs, or it has written already.
    pub fn kill(&self, kind: ScriptKind) -> Result<(), Error> {
        let runs = self.scripts.lock();
        let of_kind = || runs.iter().filter(|run| run.kind == kind);
        let slow = of_kind().filter(|run| run.over_threshold.load(Ordering::Relaxed));
        // Each of them is tried, and one success is enough.
        if let Some(outcome) = slow.map(|run| run.kill()).reduce(Result::or) {
            return outcome;
        }
        match of_kind().min_by_key(|run| run.started_at) {
            Some(run) => run.kill(),
            None => Err(runs.first().map_or(Error::NotBusy, |run| {
                if run.has_written() {
                    Error::Unkillable
                } else {
                    busy_error_for(run.kind)
                }
            })),
        }
    }

    /// The oldest running function.
    pub fn longest_running_function(&self) -> Option<Arc<RunningScript>> {
        let runs = self.scripts.lock();
        runs.iter()
            .filter(|run| run.kind == ScriptKind::Function)
            .min_by_key(|run| run.started_at)
            .map(Arc::clone)
    }
}

fn busy_error_for(kind: ScriptKind) -> Error {
    match kind {
        ScriptKind::Script => Error::BusyScript,
        ScriptKind::Function => Error::BusyFunction,
    }
}

#[cfg(test)]
mod tests {
    use super::{RunningScript, RunningScripts, ScriptKind};
    use larder_base::clock::MonoTime;
    use larder_cache_policy::eviction_policy::Policy;
    use larder_resp::error::Error;
    use larder_store::key::ShardMap;
    use larder_store::keyspace::Keyspace;
    use larder_store::shard_set::ShardSet;

    fn run(kind: ScriptKind, at_ns: u64) -> std::sync::Arc<RunningScript> {
        RunningScript::new(
            kind,
            "name".to_owned(),
            Vec::new(),
            MonoTime::from_nanos(at_ns),
        )
    }

    #[test]
    fn only_scripts_over_the_threshold_cause_busy() {
        let keyspace = Keyspace::new(ShardMap::new(3), Policy::NoEviction, 0, 1, 0);
        let running = RunningScripts::default();
        let script = run(ScriptKind::Script, 5);
        running.register(&script);
        running.reserve(&keyspace, &script, ShardSet::from_iter([0, 2]));
        assert_eq!(keyspace.reserved_shards(), ShardSet::from_iter([0, 2]));
        assert_eq!(
            (
                running.busy_error(ShardSet::of(2)),
                running.any_over_threshold()
            ),
            (None, false)
        );
        running.mark_over_threshold(&script);
        running.mark_over_threshold(&script);
        assert_eq!(running.busy_error(ShardSet::of(2)), Some(Error::BusyScript));
        assert_eq!(running.busy_error(ShardSet::of(1)), None);
        assert_eq!(running.busy_error(ShardSet::ALL), Some(Error::BusyScript));
        running.unregister(&keyspace, &script);
        assert_eq!(
            (keyspace.has_reservations(), running.any_over_threshold()),
            (false, false)
        );
    }

    #[test]
    fn a_script_either_writes_or_is_killed() {
        let keyspace = Keyspace::new(ShardMap::new(3), Policy::NoEviction, 0, 1, 0);
        let running = RunningScripts::default();
        assert_eq!(running.kill(ScriptKind::Script), Err(Error::NotBusy));
        let first = run(ScriptKind::Script, 1);
        let second = run(ScriptKind::Script, 2);
        running.register(&first);
        running.register(&second);
        assert_eq!(running.kill(ScriptKind::Function), Err(Error::BusyScript));
        assert_eq!(running.kill(ScriptKind::Script), Ok(()));
        assert!(
            first.is_killed() && !second.is_killed(),
            "the oldest script"
        );
        assert!(!first.mark_write());
        assert_eq!(first.kill(), Ok(()), "the rejected write does not count");
        assert!(second.mark_write());
        running.mark_over_threshold(&second);
        assert_eq!(
            running.kill(ScriptKind::Script),
            Err(Error::Unkillable),
            "scripts over the threshold come first"
        );
        running.unregister(&keyspace, &first);
        assert_eq!(
            running.kill(ScriptKind::Function),
            Err(Error::Unkillable),
            "as in Redis"
        );
    }
}
