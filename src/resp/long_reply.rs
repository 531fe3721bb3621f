//! One thread at a time builds a long reply. A reply is counted only when it is complete, so all threads together could otherwise
//! take the free memory many times.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The holder may need a lock that a waiting thread has. So one of these takes the permit over after this many polls.
const POLLS_MAX: usize = 500;
const POLL: Duration = Duration::from_micros(500);

/// Grows with each change of the holder, and is odd while there is one.
static STATE: AtomicU64 = AtomicU64::new(0);

/// The right to build a long reply, until this value is dropped.
#[derive(Debug)]
pub struct LongReplyPermit(u64);

impl LongReplyPermit {
    pub(crate) fn wait() -> Self {
        let mut known = 0;
        let mut polls = 0;
        loop {
            let state = STATE.load(Relaxed);
            polls = if std::mem::replace(&mut known, state) == state { polls + 1 } else { 0 };
            let own = (state + 1) | 1;
            if (state.is_multiple_of(2) || polls >= POLLS_MAX)
                && STATE.compare_exchange(state, own, Relaxed, Relaxed).is_ok()
            {
                return Self(own);
            }
            std::thread::sleep(POLL);
        }
    }
}

impl Drop for LongReplyPermit {
    fn drop(&mut self) {
        // This fails if another thread has taken over.
        let _ = STATE.compare_exchange(self.0, self.0 + 1, Relaxed, Relaxed);
    }
}
