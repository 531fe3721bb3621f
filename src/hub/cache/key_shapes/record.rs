//! The experience with one shape or family, and the decision that follows from it: whether its
//! readers wait, and how long.

use std::time::Duration;

use larder_base::clock::UnixTime;

/// Longest time after a miss until which other readers wait. Rails times out after a second.
pub const WAIT_MAX: Duration = Duration::from_millis(500);
/// Costs and waits are whole milliseconds, as in the fill leases of the store.
const WAIT_MAX_MS: u64 = WAIT_MAX.as_millis() as u64;
/// Readers wait for this many times the usual cost of a load, and a margin for a busy machine.
const WAITED_COSTS: u64 = 3;
const WAIT_MARGIN_MS: u64 = 50;
/// Each faster load lowers the usual cost by this part. A slower one raises it at once.
const COST_DECAY_PARTS: u64 = 8;

/// Each key whose wait has paid adds one to the credit, and waiting stops when that is used up.
const FIRST_CREDIT: u8 = 8;
const CREDIT_MAX: u8 = 24;
/// The credit that a key with wait timeouts costs its shape. So a new shape stops after two such
/// keys, and waiting goes on only while four of five keys are filled in time.
pub(super) const TIMED_OUT_KEY_CREDIT: u8 = 4;
/// The credit that a new shape with wait timeouts costs each of its families. A narrow one stops
/// first, which spares the other keys of the wide one.
pub(super) const TIMED_OUT_SHAPE_CREDIT: u8 = 1;
pub(super) const NARROW_TIMED_OUT_SHAPE_CREDIT: u8 = 2;
/// Waiting begins again after 2^n keys with needless loads, if it has stopped n times.
const STOPS_MAX: u8 = 8;

/// Misses are almost never filled if there are this many, and a further number for each fill.
const UNFILLED_MISSES_MIN: u64 = 16;
const MISSES_PER_FILL_MIN: u64 = 32;

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    /// Zero while waiting has stopped.
    credit: u8,
    /// The times that waiting has stopped since the credit was last full.
    stops: u8,
    /// Keys with needless loads since waiting has stopped.
    needless_loads: u16,
    /// Whether a wait or a needless load has been seen. That outweighs the mere number of fills.
    is_tried: bool,
    misses: u64,
    fills: u64,
    /// Time since which the misses are almost never filled.
    unfilled_since: Option<UnixTime>,
    /// The usual cost of all loads, and of those with a second reader. A shape may have many cheap
    /// keys, and a few popular ones that are expensive.
    cost_ms: u64,
    contended_cost_ms: u64,
}

impl Default for Record {
    fn default() -> Self {
        Self {
            credit: FIRST_CREDIT,
            stops: 0,
            needless_loads: 0,
            is_tried: false,
            misses: 0,
            fills: 0,
            unfilled_since: None,
            cost_ms: (WAIT_MAX_MS - WAIT_MARGIN_MS) / WAITED_COSTS,
            contended_cost_ms: 0,
        }
    }
}

impl Record {
    pub(super) fn is_tried(&self) -> bool {
        self.is_tried
    }

    /// Whether readers do not wait.
    pub(super) fn has_stopped(&self, now: UnixTime) -> bool {
        // At a cold start, many keys are missed before the first load ends.
        let is_unfilled = self
            .unfilled_since
            .is_some_and(|since| since + WAIT_MAX <= now);
        self.credit == 0 || !self.is_tried && is_unfilled
    }

    /// The time after a miss until which other readers wait, unless that has stopped.
    pub(super) fn wait_ms(&self) -> u64 {
        (WAITED_COSTS * self.cost_ms.max(self.contended_cost_ms) + WAIT_MARGIN_MS).min(WAIT_MAX_MS)
    }

    pub(super) fn add_miss(&mut self, now: UnixTime) {
        self.misses += 1;
        if self.is_almost_never_filled() {
            self.unfilled_since.get_or_insert(now);
        }
    }

    pub(super) fn add_fill(&mut self, cost_ms: u64, is_contended: bool) {
        self.fills += 1;
        if !self.is_almost_never_filled() {
            self.unfilled_since = None;
        }
        let updated = |usual_ms: u64| {
            cost_ms
                .min(WAIT_MAX_MS)
                .max(usual_ms - usual_ms.div_ceil(COST_DECAY_PARTS))
        };
        self.cost_ms = updated(self.cost_ms);
        if is_contended {
            self.contended_cost_ms = updated(self.contended_cost_ms);
        }
    }

    fn is_almost_never_filled(&self) -> bool {
        self.misses >= UNFILLED_MISSES_MIN + MISSES_PER_FILL_MIN * self.fills
    }

    pub(super) fn add_paid_wait(&mut self) {
        self.is_tried = true;
        // The wait may have begun before the stop.
        if self.credit > 0 {
            self.credit = (self.credit + 1).min(CREDIT_MAX);
        }
        if self.credit == CREDIT_MAX {
            self.stops = 0;
        }
    }

    pub(super) fn add_wait_timeout(&mut self, credit: u8) {
        self.is_tried = true;
        if (1..=credit).contains(&self.credit) {
            self.stops = (self.stops + 1).min(STOPS_MAX);
        }
        self.credit = self.credit.saturating_sub(credit);
    }

    /// Counts a key that several clients have loaded, where one would have done if the others had
    /// waited.
    pub(super) fn add_needless_load(&mut self) {
        self.is_tried = true;
        if self.credit > 0 {
            return;
        }
        self.needless_loads += 1;
        if self.needless_loads >= 1 << self.stops {
            self.needless_loads = 0;
            self.credit = FIRST_CREDIT;
        }
    }
}
