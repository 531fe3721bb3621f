//! The rules of memory, as pure functions of one ledger, one limit and one ceiling.
//! `docs/memory.md` explains the model.
//!
//! This file has all constants of these rules. Sizes are in bytes, and signed so that they can be
//! subtracted freely.

use std::time::Duration;

/// The *margin* between the limit and the ceiling is the limit divided by this,
const MARGIN_DIVISOR: i64 = 8;
/// and this much more.
const MARGIN_BYTES: i64 = 12 << 20;
/// The resident pages of the program itself.
const PROGRAM_BYTES: u64 = 8 << 20;
/// The *allowance* for growth that must not fail is the limit divided by this,
const ALLOWANCE_DIVISOR: i64 = 32;
/// and at least this.
const ALLOWANCE_MIN_BYTES: i64 = 256 << 10;
/// Pinned keys, the whole databases of a node, and one request to a single server may each take
/// this *share* of the limit.
pub const SHARE_PERCENT: i64 = 50;
/// In a cluster, one request may take the limit divided by this. Every node must be able to pass it
/// on, also a full one with three copies for each key of its own.
const CLUSTER_REQUEST_DIVISOR: i64 = 4;
/// A node's own *grant* is at least that of the hash slots that it holds divided by this. That is
/// half of what it owns with the most replicas, so only a node whose slots come or go has fewer.
pub const LEAST_GRANT_DIVISOR: i64 = 8;
/// Free cells count as available up to the limit divided by this. Beyond that, writers defragment.
const FREE_CELLS_DIVISOR: i64 = 64;
/// One part in this many of the allocator's slabs may be free. Defragmentation works this many
/// bytes for each byte of further growth.
pub const WASTE_SHARE: u64 = 32;
/// Less waste is not worth a pass, however little data there is.
pub const WASTE_MIN_BYTES: u64 = 2 << 20;
/// A smaller write does not ask for memory first. The next write frees it.
pub const SMALL_WRITE_BYTES: usize = 4096;
/// Each tick of the timer drains the excess divided by this. More would overshoot, because replicas
/// follow with a delay.
const DRAIN_DIVISOR: i64 = 8;
/// Buffers come and go, so the data of a full node dips by up to its allowance divided by this.
const DIP_DIVISOR: i64 = 8;
/// A full node refuses new copies for this time, in which the nodes drop their surplus ones. Then
/// it evicts for them.
pub const COPY_WAIT: Duration = Duration::from_secs(30);
/// A missing node is expected back for this time. No key is evicted to replace its copies.
pub const MISSING_NODE_WAIT: Duration = Duration::from_secs(5 * 60);
/// The kernel needs the memory of a container divided by this, for page tables and sockets.
const KERNEL_DIVISOR: u64 = 16;

/// Stands for no limit. Sums of it do not overflow.
pub const UNLIMITED: i64 = i64::MAX >> 4;

/// The largest limit with which the promised bound on resident memory fits into a container or
/// machine.
///
/// That bound is the limit, twice the margin and the program. If no limit is safe, a quarter of the
/// memory is the best guess.
pub fn safe_limit_bytes(container_bytes: u64) -> u64 {
    let usable_bytes = container_bytes - container_bytes / KERNEL_DIVISOR;
    let parts = MARGIN_DIVISOR.cast_unsigned();
    let limit_bytes = usable_bytes.saturating_sub(2 * MARGIN_BYTES.cast_unsigned() + PROGRAM_BYTES)
        / (parts + 2)
        * parts;
    limit_bytes.max(container_bytes / 4)
}

/// `whole` × `part` ÷ `parts`.
fn portion(whole: i64, part: i64, parts: i64) -> i64 {
    (i128::from(whole) * i128::from(part) / i128::from(parts.max(1))) as i64
}

/// The ledger at one moment, and all decisions that follow from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// `maxmemory`, or [`UNLIMITED`].
    pub limit: i64,
    /// The size of the data above which a client's write evicts. It differs from the limit only
    /// while there is an excess, here or at a replica.
    pub level: i64,
    /// Keys, copies, the replication backlog and dictionaries.
    pub data: i64,
    /// The part of the data that only other nodes may evict.
    pub copies: i64,
    /// The part of the data that goes away without an eviction: sparse slabs, and slots that are
    /// being purged.
    pub leaving: i64,
    /// The buffers of clients, held requests, Lua and the plain copies of hot values.
    pub clients: i64,
    /// The part of `clients` for which keys are evicted: the requests and replies of clients that
    /// have authenticated.
    pub in_flight: i64,
}

/// What the timer knows beyond the ledger.
#[derive(Clone, Copy, Debug, Default)]
pub struct Situation {
    /// The [surplus](Budget::surpluses) of this node's own slots.
    pub own_surplus: i64,
    /// The sum of all positive surpluses.
    pub all_surpluses: i64,
    /// No node is missing, and no slot or copy is moving, so an excess will not go away by itself.
    pub is_settled: bool,
    /// The policy evicts keys.
    pub evicts: bool,
}

/// The decisions of one tick of the timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Adjustment {
    /// The next [`Budget::level`].
    pub level: i64,
    /// The bytes that maintenance evicts until the next tick.
    pub drain: i64,
}

/// The data that a node holds for one primary, which may be the node itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct Holding {
    pub hash_slots: i64,
    pub hash_bytes: i64,
    /// In the whole databases.
    pub database_bytes: i64,
}

impl Budget {
    /// The budget of an empty server with this `maxmemory`; 0 for no limit.
    #[inline]
    pub fn of(maxmemory_bytes: u64) -> Self {
        let limit = match maxmemory_bytes {
            0 => UNLIMITED,
            bytes => bytes.min(UNLIMITED.cast_unsigned()).cast_signed(),
        };
        Self {
            limit,
            level: limit,
            ..Self::default()
        }
    }

    /// The room above the limit. Clients together may always have this much.
    #[inline]
    pub fn margin(&self) -> i64 {
        self.limit / MARGIN_DIVISOR + MARGIN_BYTES
    }

    /// The bound on the whole ledger.
    #[inline]
    pub fn ceiling(&self) -> i64 {
        self.limit + self.margin()
    }

    /// The bytes that the second copy of a large value may take for a short time.
    pub fn room_for_copy(&self) -> usize {
        (self.margin() - self.excess().min(0)) as usize
    }

    /// The part of the margin that replication, loads and sweeps may use without an eviction. The
    /// rest is for clients.
    #[inline]
    pub fn overdraft(&self) -> i64 {
        (self.margin() / 2).min(self.last_eighth())
    }

    /// The bytes that a transaction or script may add whatever other clients do, so that it does
    /// not fail halfway.
    #[inline]
    pub fn allowance(&self) -> i64 {
        (self.limit / ALLOWANCE_DIVISOR).max(ALLOWANCE_MIN_BYTES)
    }

    /// See [`SHARE_PERCENT`].
    #[inline]
    pub fn share(&self) -> i64 {
        self.limit / 100 * SHARE_PERCENT
    }

    /// The most data that requests and replies in flight may displace: the share of what this node
    /// can evict.
    #[inline]
    fn displaceable(&self) -> i64 {
        (self.limit - self.copies).max(0) / 100 * SHARE_PERCENT
    }

    /// The last eighth of the limit. A cache that leaves less free counts as full.
    #[inline]
    pub fn last_eighth(&self) -> i64 {
        self.limit / MARGIN_DIVISOR
    }

    /// The free cells that count as available.
    #[inline]
    pub fn free_cells_max(&self) -> i64 {
        self.limit / FREE_CELLS_DIVISOR
    }

    /// The data above the limit; negative if there is room.
    #[inline]
    pub fn excess(&self) -> i64 {
        self.data - self.limit
    }

    /// Whether the data alone exceeds the ceiling. It gets there only by allowances, if no key can
    /// be evicted.
    pub fn is_above_ceiling(&self) -> bool {
        self.data > self.ceiling()
    }

    /// Whether the data reaches into the [last eighth](Self::last_eighth).
    pub fn is_nearly_full(&self) -> bool {
        self.excess() >= -self.last_eighth()
    }

    /// The size above which data is evicted at once, whoever has added it. Of the memory of
    /// clients, only requests and replies in flight can push it below the limit.
    #[inline]
    pub fn data_max(&self) -> i64 {
        let clients = self
            .clients
            .min(self.margin() + self.in_flight.min(self.displaceable()));
        (self.limit + self.overdraft()).min(self.ceiling() - clients)
    }

    /// The size to which a client's write evicts before it adds `wanted`. It frees as much as it
    /// adds and what a small write before it may have left, but not the excess of others.
    #[inline]
    pub fn goal_before_write(&self, wanted: i64) -> i64 {
        let level = self
            .level
            .max(self.data - SMALL_WRITE_BYTES as i64)
            .min(self.limit + self.overdraft());
        (level - wanted).min(self.data_max())
    }

    /// The size to which a request evicts after it has added more than it had asked for.
    pub fn goal_after_write(&self, added: i64) -> i64 {
        self.level.max(self.data - added).min(self.data_max())
    }

    /// Whether a client's write may go on although no key can be evicted. Under a policy for all
    /// keys, the primaries of the copies will make room.
    pub fn admits_without_victim(&self, wanted: i64, evicts_any_key: bool) -> bool {
        let lasting = if evicts_any_key {
            self.data - self.copies
        } else {
            self.data
        };
        lasting + wanted <= self.limit && self.data + wanted <= self.ceiling()
    }

    /// The bytes that a write may add under its locks, where it cannot evict. Its transaction or
    /// script has added `earlier`.
    pub fn room_for_write(&self, earlier: i64, is_script: bool) -> i64 {
        // The heap of a script may grow after its writes, so half of the margin stays free for it.
        let heap = if is_script { self.margin() / 2 } else { 0 };
        let taken = self.data + heap + (self.clients - self.margin() / 2).max(0);
        // A result that is larger than the limit could never stay.
        (self.ceiling() - taken)
            .min(self.limit)
            .max(self.allowance() - earlier)
            .max(0)
    }

    /// The level after a load or a new copy has added `wanted`, so that clients' writes do not
    /// evict for it.
    pub fn level_after_load(&self, wanted: i64) -> i64 {
        (self.level.min(self.data) + wanted)
            .min(self.limit + self.overdraft())
            .max(self.level)
    }

    /// The level of a node that is [at its level](Self::is_at_level), after a primary's change has
    /// added `growth` to the copies; negative if they have shrunk. So the node's own keys keep
    /// their room, until the timer decides whose debt the excess is.
    pub fn level_after_change(&self, growth: i64) -> i64 {
        // Only pressure holds a node below its limit. Any other one may use the room at once.
        let floor = if self.level < self.limit {
            0
        } else {
            self.limit
        };
        (self.level + growth).clamp(floor, self.limit + self.overdraft())
    }

    /// Whether a new copy fits without an eviction. It may use the overdraft only if all `planned`
    /// copies fit into half of that.
    pub fn admits_copy(&self, bytes: i64, planned: i64) -> bool {
        // The data of a full node dips now and then. Copies that filled each dip would displace its
        // keys little by little.
        bytes + self.allowance() <= -self.excess()
            || bytes.max(planned) <= self.overdraft() / 2 - self.excess()
    }

    /// Whether the copies would soon be dropped if they grew further. This node may evict
    /// `evictable`, or nothing by its policy.
    pub fn is_full_as_replica(&self, evictable: Option<i64>) -> bool {
        self.excess() > evictable.map_or(0, |evictable| evictable + self.overdraft() / 2)
    }

    /// The bytes by which each holding exceeds its *grant*; negative if it is below. Databases get
    /// what they have, up to their share, and each hash slot gets an equal part of the rest. The
    /// surpluses add up to the lasting excess, apart from rounding.
    pub fn surpluses(&self, holdings: &[Holding]) -> Vec<i64> {
        let sum = |part: fn(&Holding) -> i64| holdings.iter().map(part).sum::<i64>();
        let slots = sum(|holding| holding.hash_slots);
        let databases = sum(|holding| holding.database_bytes);
        let available =
            sum(|holding| holding.hash_bytes) + databases - (self.excess() - self.leaving);
        let for_databases = if slots == 0 {
            available
        } else {
            databases.min(self.share())
        };
        let surplus = |holding: &Holding| {
            let grant = portion(for_databases, holding.database_bytes, databases)
                + portion(available - for_databases, holding.hash_slots, slots);
            holding.hash_bytes + holding.database_bytes - grant
        };
        holdings.iter().map(surplus).collect()
    }

    /// The part of the lasting excess that a primary with this surplus must free. The positive ones
    /// add up to `all_surpluses`.
    pub fn debt(&self, surplus: i64, all_surpluses: i64) -> i64 {
        portion(
            (self.excess() - self.leaving).max(0),
            surplus.max(0),
            all_surpluses,
        )
    }

    /// Whether the data has reached the level, apart from a dip.
    pub fn is_at_level(&self) -> bool {
        self.level - self.data <= self.allowance() / DIP_DIVISOR
    }

    /// The level at which the data stops growing. It does not follow a mere dip, or each one would
    /// cost keys for as long as a replica reports pressure.
    pub fn level_without_growth(&self) -> i64 {
        if self.is_at_level() {
            self.level
        } else {
            self.data
        }
    }

    /// One tick of the timer. `pressure` is the largest debt that a replica has reported since the
    /// last one.
    pub fn adjust(&self, situation: Situation, pressure: i64) -> Adjustment {
        let level = if pressure == 0 {
            // A node below its own grant exceeds its limit by the allowance, which the primaries of
            // its copies then free.
            let granted = (self.data - situation.own_surplus)
                .min(self.data.max(self.limit + self.allowance()));
            self.level.min(self.data).max(self.limit).max(granted)
        } else {
            self.level_without_growth()
        };
        let overdraft = if situation.evicts {
            self.overdraft()
        } else {
            0
        };
        let own_debt = if situation.is_settled {
            self.debt(situation.own_surplus, situation.all_surpluses)
        } else {
            0
        };
        Adjustment {
            level: level.min(self.limit + overdraft),
            drain: (own_debt + DRAIN_DIVISOR - 1).max(pressure) / DRAIN_DIVISOR,
        }
    }

    /// The most memory of one request, or of one reply. It follows from the limit alone, so all
    /// nodes with the same limit agree on it.
    #[inline]
    pub fn request_max(&self, is_clustered: bool) -> i64 {
        let part = if is_clustered {
            self.limit / CLUSTER_REQUEST_DIVISOR
        } else {
            self.share()
        };
        part.max(self.margin())
    }

    /// The limit for the Lua heap of a script. A running script can neither wait nor evict, so it
    /// may pass the ceiling by half of the margin.
    #[inline]
    pub fn heap_max(&self) -> i64 {
        let room = (self.ceiling() - self.data - self.clients).max(0);
        (room + self.margin() / 2).min(self.margin())
    }

    /// The most memory of all clients together without an eviction. It includes memory that the
    /// data leaves free.
    #[inline]
    pub fn clients_max(&self) -> i64 {
        (self.ceiling() - self.data).clamp(self.margin(), self.clients_max_by_eviction())
    }

    /// The most memory of all clients together if keys are evicted for them.
    #[inline]
    pub fn clients_max_by_eviction(&self) -> i64 {
        self.margin() + self.displaceable()
    }

    /// The bytes that clients may take until connections stop reading ahead. The last half of the
    /// margin is for memory that cannot wait, such as messages and the replies of writes.
    #[inline]
    pub fn room_for_clients(&self) -> i64 {
        // The replies of writes are built without asking, so most of the free memory stays free for
        // that.
        self.margin() / 2 + self.free() / 4 - self.clients
    }

    /// The part of the limit that the data does not take.
    #[inline]
    fn free(&self) -> i64 {
        (self.limit - self.data).max(0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Limits from 1 MB to 1 TB, with each account anywhere up to the ceiling.
    fn budgets() -> impl Strategy<Value = Budget> {
        (20..40_u32, 0..1_u64 << 20, vec(0..=1000_i64, 5)).prop_map(|(bits, odd, permille)| {
            let empty = Budget::of((1 << bits) + odd);
            let data = empty.ceiling() * permille[0] / 1000;
            Budget {
                level: empty.limit + empty.overdraft() * permille[1] / 1000,
                data,
                copies: data * permille[2] / 1000,
                clients: empty.ceiling() * permille[3] / 1000,
                in_flight: empty.ceiling() * permille[3].min(permille[4]) / 1000,
                ..empty
            }
        })
    }

    proptest! {
        #[test]
        fn the_ledger_stays_below_the_ceiling_if_each_taker_keeps_its_bound(budget in budgets()) {
            let budget = Budget { data: budget.data.min(budget.data_max()), ..budget };
            prop_assert!(budget.data + budget.clients.min(budget.clients_max()) <= budget.ceiling());
        }

        #[test]
        fn only_requests_in_flight_evict_below_the_limit(budget in budgets()) {
            let evictable = (budget.limit - budget.copies).max(0);
            prop_assert!(budget.data_max() >= budget.limit - budget.in_flight.min(evictable / 2));
        }

        #[test]
        fn a_full_node_has_room_for_the_largest_request(budget in budgets(), replicas in 0..=3_i64) {
            let copies = budget.limit / (replicas + 1) * replicas;
            let budget = Budget { data: budget.limit, copies, ..budget };
            prop_assert!(budget.request_max(replicas > 0) <= budget.clients_max_by_eviction());
        }

        #[test]
        fn a_write_frees_what_it_adds_and_no_more(budget in budgets(), wanted in 0..1_i64 << 20) {
            let budget = Budget { data: budget.data.min(budget.data_max()), ..budget };
            let goal = budget.goal_before_write(wanted);
            prop_assert!(budget.data - goal <= wanted + SMALL_WRITE_BYTES as i64);
            prop_assert!(goal + wanted <= budget.level.max(budget.data));
        }

        #[test]
        fn a_load_evicts_nothing_and_leaves_room_for_clients(budget in budgets(), wanted in 0..1_i64 << 30) {
            let mut budget = Budget { data: budget.data.min(budget.level), clients: 0, in_flight: 0, ..budget };
            let wanted = wanted.min(budget.data_max() - budget.data);
            budget.level = budget.level_after_load(wanted);
            budget.data += wanted;
            prop_assert!(budget.goal_before_write(0) >= budget.data);
            prop_assert!(budget.room_for_clients() >= budget.margin() / 2);
        }

        #[test]
        fn the_timer_drains_exactly_the_excess_once_the_table_is_settled(mut budget in budgets(), is_settled: bool) {
            let before = budget.data;
            for _ in 0..300 {
                let adjustment = budget.adjust(Situation { own_surplus: budget.excess(), all_surpluses: budget.excess(), is_settled, evicts: true }, 0);
                budget.level = adjustment.level;
                budget.data -= adjustment.drain;
            }
            prop_assert_eq!(budget.data, if is_settled { before.min(budget.limit) } else { before });
            prop_assert!((budget.limit..=budget.limit.max(budget.data)).contains(&budget.level));
        }

        #[test]
        fn the_least_pressure_costs_a_full_node_no_memory(limit in 1_i64 << 20..1 << 40, dips in vec(1..16_384_i64, 100)) {
            let mut budget = Budget::of(limit.cast_unsigned());
            for dip in dips {
                budget.data = budget.level - dip;
                let adjustment = budget.adjust(Situation { evicts: true, ..Situation::default() }, 1);
                prop_assert_eq!((adjustment.level, adjustment.drain), (limit, 0));
                budget.level = adjustment.level;
            }
        }

        #[test]
        fn the_debts_of_the_primaries_add_up_to_the_excess(
            budget in budgets(),
            parts in vec((1..5000_i64, 0..100_i64, 0..100_i64), 1..5),
        ) {
            let holding = |&(hash_slots, hashed, database): &(i64, i64, i64)| Holding {
                hash_slots,
                hash_bytes: budget.data * hashed / 800,
                database_bytes: budget.data * database / 800,
            };
            let surpluses = budget.surpluses(&parts.iter().map(holding).collect::<Vec<_>>());
            let rounding = 2 * parts.len() as i64;
            prop_assert!((surpluses.iter().sum::<i64>() - budget.excess()).abs() <= rounding);
            let all = surpluses.iter().map(|surplus| surplus.max(&0)).sum();
            let debts: i64 = surpluses.iter().map(|surplus| budget.debt(*surplus, all)).sum();
            prop_assert!((debts - budget.excess().max(0)).abs() <= rounding);
        }

        #[test]
        fn the_promised_bound_fits_into_any_container(bits in 27..40_u32, odd in 0..1_u64 << 27) {
            let container_bytes = (1 << bits) + odd;
            let limit_bytes = safe_limit_bytes(container_bytes);
            prop_assert!(limit_bytes + limit_bytes / 4 + (32 << 20) < container_bytes);
            prop_assert!(limit_bytes > container_bytes / 2);
        }
    }
}
