//! Values of the store that unsent replies share. They cost their readers nothing, because the
//! store has counted them.
//!
//! But a reply keeps its value alive after the key has changed. To notice that, all replies share
//! one reference to each value. When no other one is left, the value is an *orphan*, and counts
//! once as memory of the clients.
//!
//! Long messages are kept in the same way. The store never had them, so they are orphans at once.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Weak};

use bytes::Bytes;

use larder_base::lock::Mutex;

/// Values that one search for orphans visits at most.
const VISITED_MAX: usize = 256;

/// The lent values; see the module.
#[derive(Clone, Debug, Default)]
pub struct LentValues(Arc<Registry>);

#[derive(Debug, Default)]
struct Registry {
    /// By the address of their bytes. No loan may be dropped under this lock.
    loans: Mutex<BTreeMap<usize, Weak<Loan>>>,
    /// The address behind which the next search begins.
    cursor: AtomicUsize,
    orphaned_bytes: AtomicUsize,
}

#[derive(Debug)]
struct Loan {
    value: Bytes,
    is_orphan: AtomicBool,
    registry: Arc<Registry>,
}

/// The reference of one reply.
struct Borrowed(Arc<Loan>);

impl AsRef<[u8]> for Borrowed {
    fn as_ref(&self) -> &[u8] {
        &self.0.value
    }
}

impl Loan {
    fn count_as_orphan(&self) {
        if !self.is_orphan.swap(true, Relaxed) {
            self.registry
                .orphaned_bytes
                .fetch_add(self.value.len(), Relaxed);
        }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if *self.is_orphan.get_mut() {
            self.registry
                .orphaned_bytes
                .fetch_sub(self.value.len(), Relaxed);
        }
        let address = self.value.as_ptr().addr();
        let mut loans = self.registry.loans.lock();
        // Another reply may have borrowed the value anew.
        if loans
            .get(&address)
            .is_some_and(|loan| loan.strong_count() == 0)
        {
            loans.remove(&address);
        }
    }
}

impl LentValues {
    /// Exchanges a reply's reference to a whole value for one that is watched.
    pub fn lend(&self, value: Bytes) -> Bytes {
        Bytes::from_owner(Borrowed(self.loan_of(value)))
    }

    /// As [`Self::lend`], for bytes that nothing else has counted.
    #[cold]
    pub(crate) fn lend_orphan(&self, value: Bytes) -> Bytes {
        let loan = self.loan_of(value);
        loan.count_as_orphan();
        Bytes::from_owner(Borrowed(loan))
    }

    fn loan_of(&self, value: Bytes) -> Arc<Loan> {
        let mut loans = self.0.loans.lock();
        let known = loans.entry(value.as_ptr().addr()).or_default();
        let loan = known.upgrade().unwrap_or_else(|| {
            Arc::new(Loan {
                value,
                is_orphan: AtomicBool::new(false),
                registry: Arc::clone(&self.0),
            })
        });
        *known = Arc::downgrade(&loan);
        loan
    }

    pub(crate) fn orphaned_bytes(&self) -> usize {
        self.0.orphaned_bytes.load(Relaxed)
    }

    /// Checks the next values.
    pub(crate) fn find_orphans(&self) {
        // Each loan has a reference to the registry.
        if Arc::strong_count(&self.0) == 1 {
            return;
        }
        let cursor = self.0.cursor.load(Relaxed);
        let loans = self.0.loans.lock();
        let in_turn = loans
            .range((Excluded(cursor), Unbounded))
            .chain(loans.range(..=cursor));
        let visited: Vec<Arc<Loan>> = in_turn
            .take(VISITED_MAX)
            .filter_map(|(_, loan)| loan.upgrade())
            .collect();
        drop(loans);
        for loan in visited {
            self.0.cursor.store(loan.value.as_ptr().addr(), Relaxed);
            if loan.value.is_unique() {
                loan.count_as_orphan();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_counts_once_from_the_end_of_its_key_to_that_of_its_last_reply() {
        let values = LentValues::default();
        let counted = || {
            values.find_orphans();
            values.orphaned_bytes()
        };
        let stored = Bytes::from(vec![7; 1000]);
        let first = values.lend(stored.clone());
        let second = values.lend(stored.clone());
        assert_eq!((counted(), &first), (0, &stored));
        drop(stored);
        assert_eq!(counted(), 1000);
        drop(first);
        assert_eq!(counted(), 1000);
        drop(second);
        assert_eq!((counted(), values.0.loans.lock().len()), (0, 0));
    }
}
