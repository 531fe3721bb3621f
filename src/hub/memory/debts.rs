//! Decides who frees the excess of a cluster node: the primaries of the slots that it holds, itself
//! included.
//!
//! Only the primary of a slot evicts its keys. So each one tells its replicas the age of the oldest
//! key that it may evict. When a node is above its limit, the primaries with the oldest keys have a
//! *debt*, which the node reports to them as *pressure*. The others spare their keys meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::futures::Notified;

use crate::Hub;
use larder_base::clock::MonoTime;
use larder_cache_policy::memory_budget::{Holding, Liability, Situation};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{FullVersion, SlotTable};
use larder_store::keyspace::BACKGROUND_LOCK_WAIT;

/// A primary that has been silent for so long will evict nothing. It outlasts two heartbeats.
const AGE_LIFETIME: Duration = Duration::from_secs(6);

/// After a change of the slot table, the ages may lack the keys that are between two primaries.
const MOVE_TIME: Duration = Duration::from_secs(3);
/// Meanwhile the oldest age falls by only one part in this many at each tick, so by half in a
/// second.
const AGE_DECAY_DIVISOR: u64 = 16;

/// The keys of this node at the last measurement. Sizes are in bytes.
#[derive(Debug, Default)]
struct Holdings {
    /// The keys of each other primary that has some here.
    copies: BTreeMap<NodeId, i64>,
    own_bytes: i64,
    evictable_bytes: i64,
    /// The slots of other primaries that have keys here.
    copied: SlotSet,
    /// The version of the view, the data and the limit at that time. An idle node need not measure
    /// again.
    basis: (u64, i64, i64),
}

/// The result of the last tick.
#[derive(Debug, Default)]
pub struct Debts {
    holdings: Holdings,
    /// That of each other primary.
    liabilities: BTreeMap<NodeId, Liability>,
    own: Liability,
    is_settled: bool,
    /// The age of the oldest key of any holding.
    oldest_ms: u64,
    /// The version of the view, and the time until which slots count as moving.
    version: u64,
    moving_until: MonoTime,
}

/// What a primary has last said of the oldest key that it may evict.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportedAge {
    age_ms: u64,
    at: MonoTime,
}

/// What a replica asks of a primary.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pressure {
    pub bytes: u64,
    /// See [`Liability::spared_age_ms`].
    pub spared_age_ms: u64,
}

/// The slots of which this node should be a replica.
#[derive(Debug)]
pub(crate) struct PlannedCopies {
    /// The slot table from which the plan follows.
    table: FullVersion,
    slots: SlotSet,
}

impl Hub {
    /// Records the slots of which this node should be a replica by the plan for `table`.
    pub fn set_planned_copies(&self, table: &SlotTable, slots: &SlotSet) {
        *self.process.planned_copies.write() = Some(PlannedCopies {
            table: table.full_version(),
            slots: slots.clone(),
        });
    }

    /// Whether some of the `copied` slots may be about to leave this node. A replica that moves
    /// arrives at one node before it leaves the other, so a node may have new and surplus copies at
    /// once.
    fn may_drop_copies(&self, table: &SlotTable, copied: &SlotSet) -> bool {
        let planned = self.process.planned_copies.read();
        planned.as_ref().is_some_and(|planned| {
            planned.table != table.full_version() || !copied.is_subset(&planned.slots)
        })
    }

    /// Records the age of the oldest key that a primary may evict, if it has one.
    pub fn set_oldest_age(&self, primary: NodeId, age_ms: Option<u64>) {
        let at = self.clock.mono_time();
        let mut ages = self.process.oldest_ages.lock();
        match age_ms {
            Some(age_ms) => ages.insert(primary, ReportedAge { age_ms, at }),
            None => ages.remove(&primary),
        };
    }

    /// Whether no node is missing, and no slot or copy is moving.
    pub fn is_settled(&self) -> bool {
        self.process.debts.read().is_settled
    }

    /// Ends at the next tick at which this node is above its limit.
    pub fn next_excess(&self) -> Notified<'_> {
        self.process.excess.notified()
    }

    /// Decides the debts again, and lets the ledger drain a part of its excess.
    pub(super) fn tick_ledger(&self) {
        let mut situation = Situation {
            own: Liability::WHOLE,
            has_other_debtor: false,
            is_settled: true,
            evicts: self.keyspace.evicts(),
        };

        if self.cluster.router.is_clustered() {
            let view = self.cluster.router.view();
            self.renew_holdings(&view);

            let table = &view.table;
            let copied = self.process.debts.read().holdings.copied.clone();
            let may_drop_copies = self.may_drop_copies(table, &copied);
            let mut debts = self.process.debts.write();
            debts.is_settled = table.is_placed()
                && !may_drop_copies
                && !table.awaits_node(self.clock.unix_time())
                && table.ranges.iter().all(|range| range.owner == range.target);
            self.assign_liabilities(&mut debts);
            situation.own = debts.own;
            situation.has_other_debtor = debts.liabilities.values().any(|other| other.weight > 0);
            situation.is_settled = debts.is_settled;
        }

        let ledger = &self.keyspace.ledger;
        let budget = ledger.budget();
        ledger.tick(budget, situation);
        if budget.excess() > 0 {
            self.process.excess.notify_waiters();
        }
    }

    fn renew_holdings(&self, view: &RoutingView) {
        // A measurement visits all slots. Far from the limit nobody has a debt, so a rough result
        // is enough.
        let budget = self.keyspace.ledger.budget();
        let step = if budget.is_nearly_full() {
            1
        } else {
            budget.allowance()
        };
        let version = self.cluster.router.view_version();
        let basis = (version, budget.data / step * step, budget.limit);

        let is_known = self.process.debts.read().holdings.basis == basis;
        if !is_known && let Some(holdings) = self.measure_holdings(view) {
            self.process.debts.write().holdings = Holdings { basis, ..holdings };
        }
    }

    fn assign_liabilities(&self, debts: &mut Debts) {
        let keyspace = &self.keyspace;
        let now = self.clock.mono_time();
        let version = self.cluster.router.view_version();
        if std::mem::replace(&mut debts.version, version) != version || !debts.is_settled {
            debts.moving_until = now + MOVE_TIME;
        }
        let is_moving = now < debts.moving_until;

        let mut ages = self.process.oldest_ages.lock();
        ages.retain(|_, reported| now.since(reported.at) < AGE_LIFETIME);
        let holding_of = |(primary, &bytes)| Holding {
            bytes,
            oldest_age_ms: ages.get(primary).map(|reported| {
                let passed_ms = now.since(reported.at).as_millis() as u64;
                reported.age_ms.saturating_add(passed_ms)
            }),
        };
        let mut holdings = Vec::from_iter(debts.holdings.copies.iter().map(holding_of));
        drop(ages);

        let evicting = holdings
            .iter()
            .filter(|other| is_moving || other.oldest_age_ms.is_some());
        let copies: i64 = evicting.map(|other| other.bytes).sum();
        let unpinned = keyspace
            .counted_bytes()
            .saturating_sub(keyspace.pinned_bytes());
        let others = unpinned.cast_signed() - debts.holdings.evictable_bytes;
        keyspace
            .ledger
            .set_evictable_copies(copies.min(others).max(0));

        holdings.push(Holding {
            bytes: debts.holdings.own_bytes,
            oldest_age_ms: keyspace.oldest_age_ms(keyspace.all_shards(), self.clock.wall_ms()),
        });
        let own = holdings.len() - 1;

        // The keys that are between two primaries are as old as before, and nobody can evict them.
        let fading_ms = debts.oldest_ms - debts.oldest_ms.div_ceil(AGE_DECAY_DIVISOR);
        if is_moving && fading_ms > 0 {
            holdings.push(Holding {
                bytes: 0,
                oldest_age_ms: Some(fading_ms),
            });
        }
        debts.oldest_ms = holdings
            .iter()
            .filter_map(|it| it.oldest_age_ms)
            .max()
            .unwrap_or(0);

        let liabilities = Liability::of_all(&holdings);
        debts.own = liabilities[own];
        debts.liabilities = debts
            .holdings
            .copies
            .keys()
            .copied()
            .zip(liabilities)
            .collect();
    }

    /// Estimates the holdings from the mean entry of each shard; `None` while a long command holds
    /// one.
    fn measure_holdings(&self, view: &RoutingView) -> Option<Holdings> {
        let keyspace = &self.keyspace;
        let members = &view.table.members;
        let owners = view.table.owners();
        let own = view.table.index_of(view.node_id)?;
        let mut held_bytes = vec![0; members.len()];
        let mut holdings = Holdings::default();
        let mut stray_bytes = 0;

        for number in 0..keyspace.shards() {
            let map = keyspace.shard_map().of_shard(number);
            let shard = keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
            let Some((_, db)) = shard.dbs().next() else {
                continue;
            };

            holdings.evictable_bytes += db.evictable_bytes() as i64;
            let entry_bytes = db.mean_entry_bytes();
            for local in map.local_slots() {
                let Some(slot) = map.slot_at(number, local) else {
                    continue;
                };
                let owner = owners
                    .get(usize::from(slot.number()))
                    .map_or(usize::MAX, |owner| usize::from(*owner));
                let bytes = (entry_bytes * db.stored_slot_entries(local)) as i64;
                let Some(held) = held_bytes
                    .get_mut(owner)
                    .filter(|_| owner == own || db.is_replica_slot(local))
                else {
                    stray_bytes += bytes;
                    continue;
                };

                if owner != own && bytes > 0 {
                    holdings.copied.insert(slot);
                }
                *held += bytes;
            }
        }

        holdings.own_bytes = std::mem::take(&mut held_bytes[own]);
        keyspace.ledger.set_stray(stray_bytes);
        keyspace.ledger.set_copies(held_bytes.iter().sum());
        let of_members = members.iter().map(|member| member.id).zip(held_bytes);
        holdings.copies = of_members.filter(|(_, bytes)| *bytes > 0).collect();
        Some(holdings)
    }

    /// What a primary should free for this node. A replica reports that at least ten times a second
    /// while there is any.
    pub fn pressure(&self, primary: NodeId) -> Pressure {
        let budget = self.keyspace.ledger.budget();
        if budget.excess() <= 0 || self.keyspace.is_making_room_by_compression() {
            return Pressure::default();
        }

        let debts = self.process.debts.read();
        let liability = debts.liabilities.get(&primary).copied().unwrap_or_default();
        let debt = budget.debt(liability);
        // While the excess may go away by itself, the least pressure stops the primary's growth,
        // and costs it no key. But a node that cannot pay with old keys of its own needs the room.
        let is_due = debts.is_settled
            || debts.holdings.evictable_bytes < budget.overdraft()
            || debts.own.weight == 0 && budget.excess() > budget.overdraft() / 2;
        Pressure {
            bytes: (if is_due { debt } else { debt.min(1) }).cast_unsigned(),
            spared_age_ms: liability.spared_age_ms,
        }
    }

    /// The sum of [`Self::pressure`] over all primaries.
    pub fn total_pressure_bytes(&self) -> u64 {
        self.cluster
            .router
            .view()
            .table
            .members
            .iter()
            .map(|member| self.pressure(member.id).bytes)
            .sum()
    }

    /// Whether this node would soon drop the copies that grow further, so that their primaries
    /// should refuse writes.
    pub fn is_full_as_replica(&self) -> bool {
        let budget = self.keyspace.ledger.budget();
        let is_full = budget.excess() > 0
            && budget.is_full_as_replica(
                self.keyspace
                    .evicts()
                    .then(|| self.process.debts.read().holdings.evictable_bytes),
                self.keyspace.ledger.evictable_copies(),
            );
        if !is_full {
            return false;
        }
        // Half of the overdraft gives compression the time to make room.
        let is_compressing =
            self.keyspace.hurry_sweep() || self.keyspace.is_making_room_by_compression();
        !is_compressing || budget.excess() > budget.overdraft() / 2
    }
}
