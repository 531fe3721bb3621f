//! Slow log: the last commands that took longer than `slowlog-log-slower-than`.
//!
//! It has at most `slowlog-max-len` entries with [`ARGS_MAX`] arguments of [`ARG_BYTES_MAX`] bytes
//! each, as in Redis.

use std::collections::VecDeque;

use larder_base::lock::Mutex;

/// Maximum number of arguments of an entry. The last one then tells how many were omitted.
pub const ARGS_MAX: usize = 32;
/// Maximum number of bytes of an argument.
pub const ARG_BYTES_MAX: usize = 128;

/// A command that took longer than `slowlog-log-slower-than`.
#[derive(Clone, Debug)]
pub struct SlowlogEntry {
    /// Ascending since the start.
    pub id: u64,
    /// Unix time.
    pub at_seconds: u64,
    pub took_us: u64,
    /// Truncated to the module's limits.
    pub args: Vec<Vec<u8>>,
    /// The command and its first key, without any value, for the overview.
    pub summary: String,
    pub peer: String,
    /// As set by CLIENT SETNAME; may be empty.
    pub name: String,
}

/// The entries, newest last.
#[derive(Debug, Default)]
pub struct Slowlog {
    inner: Mutex<SlowlogState>,
}

#[derive(Debug, Default)]
struct SlowlogState {
    entries: VecDeque<SlowlogEntry>,
    next_id: u64,
}

impl Slowlog {
    /// Adds a command and assigns its id. Removes the oldest entries beyond `max`.
    pub fn push(&self, mut slow: SlowlogEntry, max: usize) {
        let mut inner = self.inner.lock();
        slow.id = inner.next_id;
        inner.next_id += 1;
        inner.entries.push_front(slow);
        inner.entries.truncate(max);
    }

    /// The newest `count` entries.
    pub fn newest(&self, count: usize) -> Vec<SlowlogEntry> {
        self.inner
            .lock()
            .entries
            .iter()
            .take(count)
            .cloned()
            .collect()
    }

    /// Number of entries.
    pub fn entries(&self) -> usize {
        self.inner.lock().entries.len()
    }

    pub fn reset(&self) {
        self.inner.lock().entries.clear();
    }
}
