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
/// One request to a single server may take this *share* of the limit.
const SHARE_PERCENT: i64 = 50;
/// In a cluster, one request may take the limit divided by this. Every node must be able to pass it
/// on, also a full one with three copies for each key of its own.
const CLUSTER_REQUEST_DIVISOR: i64 = 4;
/// Ages count as equal within one part in this many,
const AGE_TOLERANCE_DIVISOR: u64 = 8;
/// and two steps of the access clock. Otherwise the noise among busy primaries would decide.
const AGE_TOLERANCE_MS: u64 = 200;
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
const DRAIN_DIVISOR: i64 = 4;
/// Ticks for which the writes of an [overdrawn](Budget::is_overdrawn) node wait for the evictions
/// of other primaries. Then they evict its own keys.
pub const OVERDRAWN_TICKS_MAX: u64 = 10;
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
    /// That of this node's own keys.
    pub own: Liability,
    /// Another primary would owe a part of an excess.
    pub has_other_debtor: bool,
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
    pub bytes: i64,
    /// The age of the oldest key that the primary may evict; `None` if it has none.
    pub oldest_age_ms: Option<u64>,
}

/// What a primary must do about the excess of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Liability {
    /// It owes `weight` of `all_weights` parts.
    pub weight: i64,
    pub all_weights: i64,
    /// It evicts no younger keys for that.
    pub spared_age_ms: u64,
}

impl Liability {
    /// That of a server that holds only its own keys.
    pub const WHOLE: Self = Self {
        weight: 1,
        all_weights: 1,
        spared_age_ms: 0,
    };

    /// The liability for each holding of a node. The primaries with the oldest keys owe its excess,
    /// each by the size of its holding.
    pub fn of_all(holdings: &[Holding]) -> Vec<Self> {
        let of_one = |(index, own): (usize, &Holding)| {
            let others = holdings.iter().enumerate().filter(|(at, _)| *at != index);
            let oldest_ms = others
                .filter_map(|(_, other)| other.oldest_age_ms)
                .max()
                .unwrap_or(0);
            let spared_age_ms =
                oldest_ms.saturating_sub(oldest_ms / AGE_TOLERANCE_DIVISOR + AGE_TOLERANCE_MS);
            let owes = own
                .oldest_age_ms
                .is_some_and(|age_ms| age_ms >= spared_age_ms);
            Self {
                weight: if owes { own.bytes.max(1) } else { 0 },
                all_weights: 0,
                spared_age_ms,
            }
        };

        let liabilities = Vec::from_iter(holdings.iter().enumerate().map(of_one));
        let all_weights = liabilities.iter().map(|own| own.weight).sum();
        liabilities
            .into_iter()
            .map(|own| Self { all_weights, ..own })
            .collect()
    }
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

    /// The size of the keys that may not be evicted from which a refusal of writes is near.
    pub fn pinned_warning(&self) -> i64 {
        self.limit - 2 * self.last_eighth()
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

    /// Whether a write may go on although this node can evict no key. The primaries will make room
    /// in the `evictable_copies`.
    pub fn admits_without_victim(&self, wanted: i64, evictable_copies: i64) -> bool {
        self.excess() + wanted <= evictable_copies && self.data + wanted <= self.ceiling()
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
    /// `evictable`, or nothing by its policy. The primaries evict with a delay, so only a part of
    /// the `evictable_copies` counts.
    pub fn is_full_as_replica(&self, evictable: Option<i64>, evictable_copies: i64) -> bool {
        let tolerated = self.overdraft() / 2 + evictable_copies.min(self.margin() / 4);
        self.excess() > evictable.map_or(0, |evictable| evictable + tolerated)
    }

    /// Whether most of the overdraft is used. The rest is for changes that cannot wait.
    pub fn is_overdrawn(&self) -> bool {
        self.excess() > self.overdraft() - self.overdraft() / 4
    }

    /// The part of the lasting excess that a primary must free.
    pub fn debt(&self, liability: Liability) -> i64 {
        let excess = (self.excess() - self.leaving).max(0);
        portion(excess, liability.weight, liability.all_weights)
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
            self.level.min(self.data).max(self.limit)
        } else {
            self.level_without_growth()
        };
        let overdraft = if situation.evicts {
            self.overdraft()
        } else {
            0
        };
        let own_debt = if situation.is_settled {
            self.debt(situation.own)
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
                let adjustment = budget.adjust(Situation { own: Liability::WHOLE, has_other_debtor: false, is_settled, evicts: true }, 0);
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
        fn the_primaries_with_the_oldest_keys_owe_the_whole_excess(
            budget in budgets(),
            parts in vec((0..1_i64 << 30, proptest::option::of(0..5000_u64)), 1..5),
        ) {
            let holdings = Vec::from_iter(parts.iter().map(|&(bytes, oldest_age_ms)| Holding { bytes, oldest_age_ms }));
            let liabilities = Liability::of_all(&holdings);
            let oldest_ms = parts.iter().filter_map(|part| part.1).max();
            let debts: i64 = liabilities.iter().map(|liability| budget.debt(*liability)).sum();
            let excess = oldest_ms.map_or(0, |_| budget.excess().max(0));
            prop_assert!((debts - excess).abs() <= parts.len() as i64);
            for (holding, liability) in holdings.iter().zip(liabilities) {
                let is_young = holding.oldest_age_ms.is_none_or(|age_ms| Some(2 * age_ms + 400) < oldest_ms);
                prop_assert!(!is_young || liability.weight == 0);
            }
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
