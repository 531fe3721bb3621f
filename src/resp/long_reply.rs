//! One thread at a time builds a long reply. A reply is counted only when it is complete, so all threads together could otherwise
//! take the free memory many times.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::Duration;

use larder_base::os::{OS, OperatingSystem};

/// The holder may need a lock that a waiting thread has. So one of these takes the permit over after it has found the holder
/// blocked this often. A holder that only lacks a processor will go on with its reply, and must keep the permit.
const POLLS_OF_BLOCKED_MAX: u32 = 500;
/// The bound of all polls for one holder, which may have gone on to a script that never ends.
const POLLS_MAX: u32 = 10_000;
const POLL: Duration = Duration::from_micros(500);

/// Grows with each change of the holder, and is odd while there is one.
static STATE: AtomicU64 = AtomicU64::new(0);
/// The thread that took the permit last.
static HOLDER: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static THREAD_ID: u32 = OS.thread_id();
}

/// The right to build a long reply, until this value is dropped.
#[derive(Debug)]
pub struct LongReplyPermit(u64);

impl LongReplyPermit {
    pub(crate) fn wait() -> Self {
        let mut known = 0;
        let mut polls = 0;
        let mut polls_of_blocked = 0;
        loop {
            let state = STATE.load(Relaxed);
            if state != known {
                known = state;
                polls = 0;
                polls_of_blocked = 0;
            }
            let own = (state + 1) | 1;
            if (state.is_multiple_of(2) || polls_of_blocked >= POLLS_OF_BLOCKED_MAX || polls >= POLLS_MAX)
                && STATE.compare_exchange(state, own, Relaxed, Relaxed).is_ok()
            {
                HOLDER.store(THREAD_ID.with(|id| *id), Relaxed);
                return Self(own);
            }
            polls += 1;
            if !OS.is_thread_working(HOLDER.load(Relaxed)) {
                polls_of_blocked += 1;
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

#[cfg(test)]
mod tests {
    use std::thread;

    use larder_base::clock::Clock;
    use larder_base::os::{OS, OperatingSystem};

    use super::{LongReplyPermit, POLL, POLLS_OF_BLOCKED_MAX};

    #[test]
    fn the_permit_is_taken_over_once_its_holder_blocks() {
        let _permit = LongReplyPermit::wait();
        let clock = Clock::system();
        let end_ms = clock.mono_ms() + (4 * POLLS_OF_BLOCKED_MAX * POLL).as_millis() as u64;
        let knows_threads = OS.thread_id() != 0;
        let waiter = thread::spawn(LongReplyPermit::wait);
        while knows_threads && clock.mono_ms() < end_ms {
            assert!(!waiter.is_finished(), "the holder was working");
        }
        waiter.join().unwrap();
    }
}
