//! Running purges, which all workers advance in short slices between their clients' requests.
//!
//! A purge has a cursor for each shard. A step holds one shard's lock, and the next step takes
//! another shard, so a command waits for one step at most. Replicas, tracking clients, subscribers
//! and WATCH see ordinary deletions.
//!
//! As for any write, a step checks under the lock that this node serves the slot. The purge notes
//! the slots that it had to skip, and they do not count as covered.
//!
//! A purge stands still during CLIENT PAUSE, in the shards of a long script, and while a replica
//! lags. Without the last rule, its deletions could overflow the backlog. A purge that is in the
//! queue ends even if its client leaves.

use std::collections::VecDeque;
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::Hub;
use crate::clients::{Client, signal};
use crate::pubsub::keyspace_events::{EventClass, KeyspaceEvent};
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;
use larder_cluster_rules::slot_set::SlotSet;
use larder_store::index::purge::{PurgeCursor, PurgeTarget, PurgeVisitor};
use larder_store::keyspace::BACKGROUND_LOCK_WAIT;
use larder_store::local_slot::LocalSlot;

/// Purges of one kind that may be in the queue. So walks over all keys cannot keep out purges by
/// tag.
pub const PURGES_MAX: usize = 128;
/// Time after which a thread turns from a purge to its clients.
const SLICE: Duration = Duration::from_micros(100);

/// One purge on this node.
#[derive(Debug)]
pub struct Purge {
    target: PurgeTarget,
    db: usize,
    slots: SlotSet,
    /// Woken at the end.
    client: Arc<Client>,
    /// For each shard of the database; `None` at its end. The thread that works on a shard holds
    /// its cursor.
    cursors: Box<[Mutex<Option<PurgeCursor>>]>,
    /// Number of attempted steps, which selects the next shard.
    turn: AtomicUsize,
    shards_left: AtomicUsize,
    removed: AtomicU64,
    work_ns: AtomicU64,
    /// Those of `slots` that this node did not serve when it was their turn.
    skipped: Mutex<SlotSet>,
}

/// The outcome of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeProgress {
    Finished,
    /// The slice has ended, and the next one can follow.
    Advanced,
    /// No shard can take a step now.
    Stalled,
}

impl Purge {
    /// Creates a purge of a client's database in these slots.
    pub fn new(
        hub: &Hub,
        client: &Arc<Client>,
        db: usize,
        slots: SlotSet,
        target: PurgeTarget,
    ) -> Self {
        let shards = hub.keyspace.map_of(db).database_shards().len();
        Self {
            target,
            db,
            slots,
            client: Arc::clone(client),
            cursors: (0..shards)
                .map(|_| Mutex::new(Some(PurgeCursor::default())))
                .collect(),
            turn: AtomicUsize::new(0),
            shards_left: AtomicUsize::new(shards),
            removed: AtomicU64::new(0),
            work_ns: AtomicU64::new(0),
            skipped: Mutex::default(),
        }
    }

    /// Number of keys removed so far.
    pub fn removed(&self) -> u64 {
        self.removed.load(Ordering::Relaxed)
    }

    /// The time of its steps so far, on all workers together.
    pub fn work_ns(&self) -> u64 {
        self.work_ns.load(Ordering::Relaxed)
    }

    /// The slots without matching keys, after the end.
    pub fn purged_slots(&self) -> SlotSet {
        self.slots.without(&self.skipped.lock())
    }

    /// Whether some of its slots may still have matching keys after the end.
    pub fn has_skipped_slots(&self) -> bool {
        !self.skipped.lock().is_empty()
    }

    fn is_finished(&self) -> bool {
        self.shards_left.load(Ordering::Acquire) == 0
    }

    /// Takes steps for up to `SLICE`. The caller must hold no shard lock.
    pub fn run_slice(&self, hub: &Hub) -> PurgeProgress {
        let now = hub.clock.unix_time();
        let mut step_began = hub.clock.mono_time();
        let end = step_began + SLICE;
        let must_wait = hub.clients.paused(now).is_some() || hub.replication.is_lagging();
        let shards = self.cursors.len();
        let mut failed_attempts = 0;
        while !self.is_finished() {
            if must_wait || failed_attempts == shards {
                return PurgeProgress::Stalled;
            }
            if !self.step(hub, self.turn.fetch_add(1, Ordering::Relaxed) % shards, now) {
                failed_attempts += 1;
                continue;
            }
            failed_attempts = 0;

            let step_ended = hub.clock.mono_time();
            let step_ns = step_ended.since(step_began).as_nanos() as u64;
            self.work_ns.fetch_add(step_ns, Ordering::Relaxed);
            step_began = step_ended;
            if step_ended >= end && !self.is_finished() {
                return PurgeProgress::Advanced;
            }
        }
        PurgeProgress::Finished
    }

    /// Takes one step in the shard of a cursor. Returns false if the shard is finished or busy.
    fn step(&self, hub: &Hub, index: usize, now: UnixTime) -> bool {
        let number = hub.keyspace.map_of(self.db).database_shards().start + index;
        let Some(mut cursor) = self.cursors[index].try_lock() else {
            return false;
        };
        let Some(from) = *cursor else { return false };
        let Some(mut shard) = hub.keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT) else {
            return false;
        };
        if hub.keyspace.is_reserved(number) {
            return false;
        }

        let has_listeners = hub.keyspace_events.enabled_classes() & EventClass::Generic as u32 != 0;
        let mut events = Vec::new();
        let mut removed = 0;
        let visitor = PurgeVisitor {
            enter_slot: |slot| self.enter_slot(hub, number, slot),
            on_removed: |key: &[u8]| {
                removed += 1;
                if has_listeners {
                    events.push(KeyspaceEvent {
                        class: EventClass::Generic,
                        name: "del",
                        db: self.db,
                        key: key.into(),
                    });
                }
            },
        };

        let mut db = shard.existing_db_mut(self.db);
        if let Some(db) = db.as_mut().filter(|_| from == PurgeCursor::default()) {
            self.target.revoke_fills(db);
        }
        *cursor = db.and_then(|db| self.target.purge_step(db, from, now.as_millis(), visitor));

        if events.is_empty() {
            drop(shard);
        } else {
            hub.keyspace_events.unlock_and_publish(shard, events);
        }

        // The sum is raised before `shards_left` falls, so a thread that sees the end of the purge
        // also sees all its removals.
        if removed > 0 {
            self.removed.fetch_add(removed, Ordering::Relaxed);
            hub.purges.removed.fetch_add(removed, Ordering::Relaxed);
        }

        hub.send_background_invalidations(now);
        if cursor.is_none() {
            self.shards_left.fetch_sub(1, Ordering::Release);
        }
        true
    }

    /// Returns whether the keys of a slot may be removed. Its shard must be locked.
    fn enter_slot(&self, hub: &Hub, shard: usize, slot: LocalSlot) -> bool {
        let slot = hub.keyspace.shard_map().slot_at(shard, slot);
        let Some(slot) = slot.filter(|&slot| self.slots.contains(slot)) else {
            return false;
        };
        let is_served = hub.cluster.router.serves(slot);
        if !is_served {
            self.skipped.lock().insert(slot);
        }
        is_served
    }
}

/// The purges that need more than one slice. They take turns.
#[derive(Debug, Default)]
pub struct PurgeQueue {
    purges: Mutex<VecDeque<Arc<Purge>>>,
    additions: watch::Sender<()>,
    /// Keys that all purges have removed, also those that were never in the queue.
    pub removed: AtomicU64,
}

impl PurgeQueue {
    /// Returns whether another purge of this kind may start. Each worker may exceed [`PURGES_MAX`]
    /// by one.
    pub fn has_room(&self, target: &PurgeTarget) -> bool {
        let purges = self.purges.lock();
        purges
            .iter()
            .filter(|purge| discriminant(&purge.target) == discriminant(target))
            .count()
            < PURGES_MAX
    }

    /// Hands a purge to all workers.
    pub fn push(&self, purge: Arc<Purge>) {
        self.purges.lock().push_back(purge);
        self.additions.send_replace(());
    }

    /// Returns a receiver that sees a change after each [`Self::push`].
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.additions.subscribe()
    }

    /// Runs a slice of the first purge that can advance. Returns `Finished` if the queue is empty.
    /// The caller must hold no shard lock.
    pub fn run_slice(&self, hub: &Hub) -> PurgeProgress {
        let count = self.purges.lock().len();
        for _ in 0..count {
            let Some(purge) = self.next_in_turn() else {
                break;
            };
            match purge.run_slice(hub) {
                PurgeProgress::Stalled => continue,
                PurgeProgress::Advanced => {}
                PurgeProgress::Finished => {
                    self.purges
                        .lock()
                        .retain(|other| !Arc::ptr_eq(other, &purge));
                    purge.client.signal(signal::RESUME);
                }
            }
            return PurgeProgress::Advanced;
        }
        if self.purges.lock().is_empty() {
            PurgeProgress::Finished
        } else {
            PurgeProgress::Stalled
        }
    }

    fn next_in_turn(&self) -> Option<Arc<Purge>> {
        let mut purges = self.purges.lock();
        let purge = purges.pop_front()?;
        purges.push_back(Arc::clone(&purge));
        Some(purge)
    }
}
