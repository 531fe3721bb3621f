//! Divides the limit of a cluster node among the primaries of the slots that it holds, itself
//! included.
//!
//! Only the primary of a slot evicts its keys. So when a node is above its limit, each primary that
//! has more than its grant there has a debt, which the node reports to it as *pressure*. Thus a
//! node with many writes displaces its own keys, and not those of its neighbours.
//!
//! While its slots come or go, a node may be full of copies and own little more than a database.
//! Its few keys are then no sample of the cache, and the oldest of them may be in constant use. So
//! its own keys have a least grant, below which it leaves all eviction to the other primaries.

use std::collections::BTreeMap;

use crate::Hub;
use larder_cache_policy::memory_budget::{Holding, LEAST_GRANT_DIVISOR, Situation};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::routing::RoutingView;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{FullVersion, SlotTable};
use larder_store::keyspace::BACKGROUND_LOCK_WAIT;

/// The result of the last division. Sizes are in bytes.
#[derive(Debug, Default)]
pub struct Grants {
    /// The surplus of each other primary.
    surpluses: BTreeMap<NodeId, i64>,
    own_surplus: i64,
    all_surpluses: i64,
    evictable_bytes: i64,
    /// The slots of other primaries that have keys here.
    copied: SlotSet,
    is_settled: bool,
    /// The version of the view, the data and the limit that were divided. An idle node need not do
    /// it again.
    basis: (u64, i64, i64),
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

    /// Divides the limit again, and lets the ledger drain a part of its excess.
    pub(super) fn tick_ledger(&self) {
        let ledger = &self.keyspace.ledger;
        let mut budget = ledger.budget();
        let mut situation = Situation {
            own_surplus: budget.excess(),
            all_surpluses: budget.excess(),
            is_settled: true,
            evicts: self.keyspace.evicts(),
        };

        if self.cluster.router.is_clustered() {
            let view = self.cluster.router.view();
            // A division visits all slots. Far from the limit nobody has a debt, so a rough result
            // is enough.
            let step = if budget.is_nearly_full() {
                1
            } else {
                budget.allowance()
            };
            let basis = (
                self.cluster.router.view_version(),
                budget.data / step * step,
                budget.limit,
            );

            let is_known = self.process.grants.read().basis == basis;
            let divided = if is_known { None } else { self.divide(&view) };
            if let Some(divided) = divided {
                *self.process.grants.write() = Grants { basis, ..divided };
                // The division has set the copies and the stray bytes in the ledger, so the earlier
                // budget is outdated.
                budget = ledger.budget();
            }

            let table = &view.table;
            let copied = self.process.grants.read().copied.clone();
            let may_drop_copies = self.may_drop_copies(table, &copied);
            let mut grants = self.process.grants.write();
            grants.is_settled = table.is_placed()
                && !may_drop_copies
                && !table.awaits_node(self.clock.unix_time())
                && table.ranges.iter().all(|range| range.owner == range.target);
            situation = Situation {
                own_surplus: grants.own_surplus,
                all_surpluses: grants.all_surpluses,
                is_settled: grants.is_settled,
                ..situation
            };
        }

        ledger.tick(budget, situation);
    }

    /// Estimates the holdings from the mean entry of each shard; `None` while a long command holds
    /// one.
    fn divide(&self, view: &RoutingView) -> Option<Grants> {
        let keyspace = &self.keyspace;
        let members = &view.table.members;
        let owners = view.table.owners();
        let own = view.table.index_of(view.node_id)?;
        let mut holdings = vec![Holding::default(); members.len()];
        let mut grants = Grants::default();
        let mut stray_bytes = 0;

        for number in 0..keyspace.shards() {
            let map = keyspace.shard_map().of_shard(number);
            let shard = keyspace.try_lock_for(number, BACKGROUND_LOCK_WAIT)?;
            let Some((_, db)) = shard.dbs().next() else {
                continue;
            };

            grants.evictable_bytes += db.evictable_bytes() as i64;
            let entry_bytes = db.mean_entry_bytes();
            for local in map.local_slots() {
                let Some(slot) = map.slot_at(number, local) else {
                    continue;
                };
                let owner = owners
                    .get(usize::from(slot.number()))
                    .map_or(usize::MAX, |owner| usize::from(*owner));
                let bytes = (entry_bytes * db.stored_slot_entries(local)) as i64;
                let Some(holding) = holdings
                    .get_mut(owner)
                    .filter(|_| owner == own || db.is_replica_slot(local))
                else {
                    stray_bytes += bytes;
                    continue;
                };

                if owner != own && bytes > 0 {
                    grants.copied.insert(slot);
                }
                if slot.is_hash_slot() {
                    holding.hash_slots += 1;
                    holding.hash_bytes += bytes;
                } else {
                    holding.database_bytes += bytes;
                }
            }
        }

        let bytes = |holding: &Holding| holding.hash_bytes + holding.database_bytes;
        keyspace.ledger.set_stray(stray_bytes);
        keyspace
            .ledger
            .set_copies(holdings.iter().map(bytes).sum::<i64>() - bytes(&holdings[own]));

        let held_slots: i64 = holdings.iter().map(|holding| holding.hash_slots).sum();
        let least_slots = held_slots / LEAST_GRANT_DIVISOR;
        let has_few_slots = holdings[own].hash_slots < least_slots;
        if has_few_slots {
            holdings[own].hash_slots = least_slots;
        }

        grants.surpluses = members
            .iter()
            .map(|member| member.id)
            .zip(keyspace.ledger.budget().surpluses(&holdings))
            .collect();
        grants.all_surpluses = grants
            .surpluses
            .values()
            .map(|surplus| surplus.max(&0))
            .sum();
        grants.own_surplus = grants.surpluses.remove(&view.node_id)?;

        // Few slots may have so many keys that they exceed the least grant. And without eviction,
        // no other primary would make room.
        let is_spared = keyspace.evicts() && !(has_few_slots && grants.own_surplus > 0);
        keyspace
            .ledger
            .set_granted_slots(if is_spared { least_slots } else { 0 });
        Some(grants)
    }

    /// The bytes that a primary should free for this node. A replica reports them at least ten
    /// times a second while there are any.
    pub fn pressure_bytes(&self, primary: NodeId) -> u64 {
        let budget = self.keyspace.ledger.budget();
        if budget.excess() <= 0 || self.keyspace.is_making_room_by_compression() {
            return 0;
        }
        let grants = self.process.grants.read();
        let debt = budget.debt(
            grants.surpluses.get(&primary).copied().unwrap_or(0),
            grants.all_surpluses,
        );
        // While the excess may go away by itself, the least pressure stops the primary's growth,
        // and costs it no key. But a node that evicts nothing itself needs the room at once.
        let is_due = grants.is_settled
            || self.keyspace.ledger.is_below_grant()
            || grants.evictable_bytes < budget.overdraft();
        (if is_due { debt } else { debt.min(1) }).cast_unsigned()
    }

    /// The sum of [`Self::pressure_bytes`] over all primaries.
    pub fn total_pressure_bytes(&self) -> u64 {
        self.cluster
            .router
            .view()
            .table
            .members
            .iter()
            .map(|member| self.pressure_bytes(member.id))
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
                    .then(|| self.process.grants.read().evictable_bytes),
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
