//! The budget of writes, which bounds the wear of the disk: a token bucket that holds the bytes of one day.

const DAY_NS: u128 = 24 * 3600 * 1_000_000_000;
/// The budget is short below this part of a day's bytes.
const SHORT_DIVISOR: u64 = 4;

/// The claim of a record to the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Worth {
    /// The value was never read. It is refused when the budget is short.
    Unread,
    /// The value was read. It is admitted while any budget is left.
    Read,
}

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

    pub(crate) fn admits(&self, bytes: u64, worth: Worth) -> bool {
        let needed_bytes = match worth {
            Worth::Unread => bytes.max(self.daily_bytes / SHORT_DIVISOR),
            Worth::Read => bytes,
        };
        self.daily_bytes == 0 || self.left_bytes() >= needed_bytes
    }

    /// Takes bytes that [`Self::admits`] has allowed.
    pub(crate) fn spend(&mut self, bytes: u64) {
        if self.daily_bytes != 0 {
            self.spent += u128::from(bytes) * DAY_NS;
        }
    }
}
