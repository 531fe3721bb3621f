//! The budget of writes, which bounds the wear of the disk: a token bucket that holds the bytes of one day.

use crate::ring::RECORD_BYTES_MAX;

const DAY_NS: u128 = 24 * 3600 * 1_000_000_000;
/// The budget counts as spent below this part of a day's bytes, so that the trickle of its refill does not change that.
const SPENT_DIVISOR: u64 = 64;

/// The default has no limit.
#[derive(Default)]
pub(crate) struct Budget {
    daily_bytes: u64,
    /// The bytes missing from a full bucket, times [`DAY_NS`], so that frequent refills lose no fractions.
    spent: u128,
    refilled_ns: u64,
}

impl Budget {
    pub(crate) fn daily_bytes(&self) -> u64 {
        self.daily_bytes
    }

    /// Spent bytes stay spent. A limit of 0 is no limit.
    pub(crate) fn set_daily_bytes(&mut self, bytes: u64, now_ns: u64) {
        self.refill(now_ns);
        self.daily_bytes = bytes;
        self.spent = self.spent.min(u128::from(bytes) * DAY_NS);
    }

    pub(crate) fn refill(&mut self, now_ns: u64) {
        let elapsed_ns = now_ns.saturating_sub(self.refilled_ns);
        self.refilled_ns += elapsed_ns;
        self.spent = self.spent.saturating_sub(u128::from(elapsed_ns) * u128::from(self.daily_bytes));
    }

    pub(crate) fn left_bytes(&self) -> u64 {
        self.daily_bytes - self.spent.div_ceil(DAY_NS) as u64
    }

    pub(crate) fn admits(&self, bytes: u64) -> bool {
        self.daily_bytes == 0 || self.left_bytes() >= bytes
    }

    /// Whether the budget counts as spent once these bytes are written.
    pub(crate) fn is_spent_after(&self, bytes: u64) -> bool {
        !self.admits(bytes + (self.daily_bytes / SPENT_DIVISOR).max(RECORD_BYTES_MAX as u64))
    }

    /// Takes bytes that [`Self::admits`] has allowed.
    pub(crate) fn spend(&mut self, bytes: u64) {
        if self.daily_bytes != 0 {
            self.spent += u128::from(bytes) * DAY_NS;
        }
    }
}
