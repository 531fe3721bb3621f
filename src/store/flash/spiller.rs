//! Moves the [hand](super::hand) through the shards, and spills the values that it finds.

use super::hand::Survey;
use super::tier::Tier;
use crate::db::Db;
use crate::entry::{self, FREQUENCY_MAX};
use crate::keyspace::Keyspace;
use crate::keyspace::guard::ShardGuard;
use crate::memory::arena::Handle;
use larder_flash::Refusal;

/// The highest debt, in laps. The hand needs so many to spill a value with the highest frequency.
const DEBT_LAPS: i64 = FREQUENCY_MAX as i64 + 1;
/// A slice ends after this many entries, or when it has freed these bytes.
const VISITS_PER_SLICE: i64 = 1024;
const FREED_BYTES_PER_SLICE: i64 = 64 << 10;

/// The work of the hand under one hold of a shard's lock.
#[derive(Default)]
struct Slice {
    wanted_bytes: i64,
    freed_bytes: i64,
    visits: i64,
    survey: Survey,
}

impl Slice {
    /// Moves the hand in a database. Returns whether it has completed the lap there.
    fn advance(&mut self, db: &mut Db, lap: u64) -> bool {
        while db.table.stubs.next_lap <= lap {
            if self.visits >= VISITS_PER_SLICE || self.freed_bytes >= self.wanted_bytes {
                return false;
            }
            self.visits += 1;
            let mut position = db.table.stubs.hand;
            if let Some(handle) = position.step(&db.table.arena)
                && !self.visit(db, handle)
            {
                return false;
            }
            if position.wrap(&db.table.arena) {
                db.table.stubs.next_lap = lap + 1;
            }
            db.table.stubs.hand = position;
        }
        true
    }

    /// Returns false if the hand must stay at the entry, because the disk is behind.
    fn visit(&mut self, db: &mut Db, handle: Handle) -> bool {
        let bytes = db.table.footprint(handle);
        let frequency = entry::frequency(db.table.arena.cell(handle));
        match db.is_spillable(handle) {
            Err(obstacle) => self.survey.bytes_by_obstacle[obstacle as usize] += bytes as i64,
            Ok(false) => {}
            // The hand uses up an access, so it rewards the entry as the policy would.
            Ok(true) if frequency > 0 => {
                db.has_changed = true;
                db.eviction.queues.keep(&mut db.table.arena, handle, bytes, frequency - 1);
            }
            Ok(true) => {
                match db.spill(handle) {
                    Ok(()) => {}
                    Err(Refusal::Behind) => return false,
                    // Otherwise the policy would evict many stubs for the memory of this one value.
                    Err(Refusal::Unable) => db.evict_entry(handle),
                }
                self.freed_bytes += bytes as i64;
            }
        }
        self.survey.all_bytes += bytes as i64;
        true
    }
}

impl Keyspace {
    /// Forgets the hand's debt, because a new policy or rule may let it spill other values.
    pub(crate) fn reset_hand(&self) {
        if let Some(tier) = self.flash.get() {
            tier.hand.lock().debt_bytes = 0;
        }
    }
}

impl Tier {
    /// Does one slice of work to free `bytes` for a write to the shard `own`. Returns about the bytes that it has freed, or `None`
    /// if the policy must evict. `lock` returns `None` for a busy shard, which then misses this lap.
    pub(crate) fn spill_slice<'a>(
        &self,
        keyspace: &'a Keyspace,
        own: usize,
        bytes: i64,
        lock: &dyn Fn(usize) -> Option<ShardGuard<'a>>,
    ) -> Option<i64> {
        let mut hand = self.hand.lock();
        let debt_max_bytes = DEBT_LAPS * keyspace.ledger.data_bytes();
        if hand.debt_bytes > debt_max_bytes {
            // A debt that a larger cache has left would take long to pay.
            hand.debt_bytes = hand.debt_bytes.min(debt_max_bytes + debt_max_bytes / DEBT_LAPS);
            return None;
        }
        let number = hand.next_shard(keyspace.all_shards(), own);
        let lap = hand.lap;
        drop(hand);
        let mut slice = Slice { wanted_bytes: bytes.min(FREED_BYTES_PER_SLICE), ..Slice::default() };
        let mut is_done = true;
        if let Some(mut shard) = lock(number).filter(|_| !keyspace.is_reserved(number)) {
            // The caller reads the totals next.
            shard.exact = true;
            if keyspace.ledger.is_fragmented() && shard.defrag_if_sparse() {
                return Some(0);
            }
            is_done = shard.dbs_mut().all(|db| slice.advance(db, lap));
        }
        let mut hand = self.hand.lock();
        if is_done && hand.lap == lap {
            hand.done.insert(number);
        }
        for (sum, bytes) in hand.survey.counts().zip(slice.survey.counts()) {
            *sum += *bytes;
        }
        hand.debt_bytes += slice.survey.all_bytes;
        hand.pay(slice.freed_bytes);
        Some(slice.freed_bytes)
    }

    /// Pays a part of the hand's debt with memory that the policy has freed.
    pub(crate) fn count_evicted(&self, bytes: i64) {
        self.hand.lock().pay(bytes);
    }
}
