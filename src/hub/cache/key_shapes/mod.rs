//! The knowledge of GUARD on this node: for which shapes of keys it pays to wait for a fill.
//!
//! Many keys are absent by nature, such as revoked tokens. They differ for each user, so only their
//! shape says something about the next one. [`fold`] finds the shape of a key, and `record` decides
//! from the experience with it.
//!
//! Names and titles cannot be folded, so each such key is a shape of its own. Therefore the first
//! experience with a shape also counts for its [families](fold::Family), which decide for the
//! shapes without any.
//!
//! Bound: `BUCKETS` times `WAYS` entries, about 1 MB. A new entry replaces the least used one of
//! its bucket and starts from nothing, so a flood of new shapes mostly replaces itself. The table
//! is empty without GUARD.

pub(crate) mod fold;
mod record;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ahash::RandomState;

use crate::cache::key_shapes::fold::{families_of, shape_of};
pub use crate::cache::key_shapes::record::WAIT_MAX;
use crate::cache::key_shapes::record::{
    NARROW_TIMED_OUT_SHAPE_CREDIT, Record, TIMED_OUT_KEY_CREDIT, TIMED_OUT_SHAPE_CREDIT,
};
use crate::stats::top::Name;
use crate::stats::usage::prefix_of;
use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;
use larder_base::sort::ColdSort;

const BUCKETS: usize = 256;
const WAYS: usize = 16;
/// A miss is one use of a shape. Knowledge from a wait is much dearer to lose, so that counts as
/// this many.
const USES_PER_WAIT: u64 = 256;
/// The uses of an entry are halved for each such time without one.
const HALF_LIFE: Duration = Duration::from_secs(3600);
/// Shapes that a prefix names as stopped.
pub const STOPPED_SHAPES_MAX: usize = 3;

/// The waits for keys with a prefix, since PREFIX RESETSTAT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitCounts {
    pub waits: u64,
    /// Those that have ended without a fill, and the sum of their lengths.
    pub wait_timeouts: u64,
    pub timed_out_wait_ms: u64,
}

/// The work of GUARD for a prefix.
#[derive(Clone, Debug, Default)]
pub struct PrefixWaits {
    pub db: usize,
    pub prefix: Name,
    pub counts: WaitCounts,
    /// The most used shapes and families whose readers do not wait.
    pub stopped_shapes: Vec<Name>,
}

/// The end of a reader's wait.
#[derive(Clone, Copy, Debug)]
pub struct EndedWait {
    /// `None` if the key was filled.
    pub timed_out_ms: Option<u64>,
    /// Whether the shape learns from it. Many readers of one key say no more than one.
    pub is_evidence: bool,
}

/// A key of a request, and the time of that.
#[derive(Clone, Copy, Debug)]
pub struct KeyAt<'a> {
    pub db: usize,
    /// The user who has missed it first. Each user has knowledge of its own, so that none can end
    /// the protection of another.
    pub user: u64,
    pub key: &'a [u8],
    pub now: UnixTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Schema,
    Family,
    /// Such an entry only counts the waits.
    Prefix,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct EntryName {
    user: u64,
    db: usize,
    kind: Kind,
    text: Name,
}

impl KeyAt<'_> {
    fn name(self, kind: Kind, text: Name) -> EntryName {
        // The counts of a prefix are those of all users.
        let user = if kind == Kind::Prefix { 0 } else { self.user };
        EntryName {
            user,
            db: self.db,
            kind,
            text,
        }
    }

    fn shape(self) -> EntryName {
        self.name(Kind::Schema, shape_of(self.key))
    }
}

#[derive(Clone, Debug)]
struct Entry {
    hash: u64,
    name: EntryName,
    uses: u64,
    used_at: UnixTime,
    record: Record,
    counts: WaitCounts,
}

impl Entry {
    fn uses_at(&self, now: UnixTime) -> u64 {
        let halvings = now.since(self.used_at).as_secs() / HALF_LIFE.as_secs();
        self.uses
            .unbounded_shr(u32::try_from(halvings).unwrap_or(u32::MAX))
    }
}

/// The table; see the module. Its locks come after those of the shards, and only one is held at a
/// time.
#[derive(Debug)]
pub struct KeyShapes {
    buckets: Box<[Mutex<Vec<Entry>>]>,
    hasher: RandomState,
    /// Until a family has stopped, no miss needs to look at its families.
    has_stopped_family: AtomicBool,
}

impl Default for KeyShapes {
    fn default() -> Self {
        Self {
            buckets: (0..BUCKETS).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
            has_stopped_family: AtomicBool::new(false),
        }
    }
}

impl KeyShapes {
    /// Counts the first miss of a key. Returns the time in ms for which later readers should wait,
    /// which may be 0.
    pub fn record_miss(&self, at: KeyAt<'_>) -> u64 {
        let shape = at.shape();
        let record = self.update(&shape, 1, at.now, |entry| {
            entry.record.add_miss(at.now);
            entry.record
        });
        let has_stopped = record.has_stopped(at.now)
            || !record.is_tried() && self.is_in_stopped_family(at, &shape);
        if has_stopped { 0 } else { record.wait_ms() }
    }

    /// Counts the first fill of a key, `cost_ms` after its first miss. It `is_contended` if it had
    /// a second reader.
    pub fn record_fill(&self, at: KeyAt<'_>, cost_ms: u64, is_contended: bool) {
        self.update(&at.shape(), 0, at.now, |entry| {
            entry.record.add_fill(cost_ms, is_contended)
        });
    }

    /// Counts a key that several clients have loaded, where one would have done if the others had
    /// waited.
    pub fn record_needless_load(&self, at: KeyAt<'_>) {
        self.learn(at, &at.shape(), |record, _| record.add_needless_load());
    }

    /// Counts a wait for the prefix of its key, and learns from it.
    pub fn record_wait(&self, at: KeyAt<'_>, wait: EndedWait) {
        let shape = at.shape();
        if wait.is_evidence {
            self.learn(at, &shape, |record, credit| match wait.timed_out_ms {
                Some(_) => record.add_wait_timeout(credit),
                None => record.add_paid_wait(),
            });
        }
        self.update(
            &at.name(Kind::Prefix, prefix_of(&shape.text)),
            USES_PER_WAIT,
            at.now,
            |prefix| {
                prefix.counts.waits += 1;
                prefix.counts.wait_timeouts += u64::from(wait.timed_out_ms.is_some());
                prefix.counts.timed_out_wait_ms += wait.timed_out_ms.unwrap_or(0);
            },
        );
    }

    /// The prefixes that have had waits or have stopped shapes, those with the most time lost in
    /// wait timeouts first.
    pub fn prefixes(&self, now: UnixTime) -> Vec<PrefixWaits> {
        let matters = |entry: &&Entry| entry.counts.waits > 0 || entry.record.has_stopped(now);
        let mut entries = Vec::new();
        for bucket in &self.buckets {
            entries.extend(bucket.lock().iter().filter(matters).cloned());
        }
        entries.cold_sort_by_key(|entry| std::cmp::Reverse(entry.uses));
        let mut rows: BTreeMap<(usize, Name), PrefixWaits> = BTreeMap::new();
        for Entry {
            name,
            record,
            counts,
            ..
        } in entries
        {
            let prefix = prefix_of(&name.text);
            let empty = PrefixWaits {
                db: name.db,
                prefix: prefix.clone(),
                ..PrefixWaits::default()
            };
            let row = rows.entry((name.db, prefix)).or_insert(empty);
            if name.kind == Kind::Prefix {
                row.counts = counts;
            }
            let has_room = row.stopped_shapes.len() < STOPPED_SHAPES_MAX;
            if record.has_stopped(now) && has_room && !row.stopped_shapes.contains(&name.text) {
                row.stopped_shapes.push(name.text);
            }
        }
        let mut rows: Vec<PrefixWaits> = rows.into_values().collect();
        rows.cold_sort_by_key(|row| {
            std::cmp::Reverse((row.counts.timed_out_wait_ms, row.stopped_shapes.len()))
        });
        rows
    }

    /// Sets the counts to zero. The knowledge stays.
    pub fn reset_counts(&self) {
        for bucket in &self.buckets {
            for entry in bucket.lock().iter_mut() {
                entry.counts = WaitCounts::default();
            }
        }
    }

    /// Adds an experience to the record of a shape, and its first one also to those of its
    /// families. `add` gets the credit that a wait timeout would cost the record.
    fn learn(&self, at: KeyAt<'_>, shape: &EntryName, add: impl Fn(&mut Record, u8)) {
        let was_tried = self.update(shape, USES_PER_WAIT, at.now, |entry| {
            let was_tried = entry.record.is_tried();
            add(&mut entry.record, TIMED_OUT_KEY_CREDIT);
            was_tried
        });
        if was_tried {
            return;
        }
        for family in families_of(&shape.text) {
            let credit = if family.is_narrow {
                NARROW_TIMED_OUT_SHAPE_CREDIT
            } else {
                TIMED_OUT_SHAPE_CREDIT
            };
            self.update(
                &at.name(Kind::Family, family.text),
                USES_PER_WAIT,
                at.now,
                |entry| {
                    add(&mut entry.record, credit);
                    self.has_stopped_family
                        .fetch_or(entry.record.has_stopped(at.now), Ordering::Relaxed);
                },
            );
        }
    }

    fn is_in_stopped_family(&self, at: KeyAt<'_>, shape: &EntryName) -> bool {
        if !self.has_stopped_family.load(Ordering::Relaxed) {
            return false;
        }
        families_of(&shape.text).into_iter().any(|family| {
            let hash = self.hasher.hash_one(at.name(Kind::Family, family.text));
            let mut bucket = self.buckets[hash as usize % BUCKETS].lock();
            let Some(entry) = bucket.iter_mut().find(|entry| entry.hash == hash) else {
                return false;
            };
            // A family that decides is in use, and must not age.
            entry.used_at = at.now;
            entry.record.has_stopped(at.now)
        })
    }

    /// Adds `uses` to the entry with this name, which may be new, and edits it.
    fn update<T>(
        &self,
        name: &EntryName,
        uses: u64,
        now: UnixTime,
        edit: impl FnOnce(&mut Entry) -> T,
    ) -> T {
        // Two names with the same hash would only share their experience.
        let hash = self.hasher.hash_one(name);
        let mut bucket = self.buckets[hash as usize % BUCKETS].lock();
        let at = bucket
            .iter()
            .position(|entry| entry.hash == hash)
            .unwrap_or_else(|| {
                if bucket.len() == WAYS {
                    // Of equally used entries this is the oldest, so a new one gets the time to be
                    // used again.
                    let least_used = (0..WAYS)
                        .min_by_key(|&at| bucket[at].uses_at(now))
                        .unwrap_or(0);
                    bucket.remove(least_used);
                }
                bucket.push(Entry {
                    hash,
                    name: name.clone(),
                    uses: 0,
                    used_at: now,
                    record: Record::default(),
                    counts: WaitCounts::default(),
                });
                bucket.len() - 1
            });
        let entry = &mut bucket[at];
        entry.uses = entry.uses_at(now) + uses;
        entry.used_at = now;
        edit(entry)
    }
}
