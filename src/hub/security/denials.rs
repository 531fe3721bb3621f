//! ACL LOG: the latest wrong passwords and denied commands.

use std::collections::VecDeque;
use std::time::Duration;

use larder_base::clock::UnixTime;
use larder_base::lock::{Mutex, MutexGuard};

/// Equal denials within this time share an entry, as in Redis.
const GROUPING: Duration = Duration::from_secs(60);
/// Number of the latest entries that are searched for an equal one.
const GROUPING_ENTRIES: usize = 10;

/// The part of a request that was denied. A later one is more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DenialReason {
    Auth,
    Command,
    Key,
    Channel,
}

impl DenialReason {
    /// The name in ACL LOG.
    pub fn name(self) -> &'static str {
        ["auth", "command", "key", "channel"][self as usize]
    }
}

/// The fields by which denials are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub reason: DenialReason,
    /// `toplevel`, `multi`, `lua`, or `http` for the page.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: String,
    pub user: String,
}

/// An entry of ACL LOG.
#[derive(Clone, Debug)]
pub struct DenialEntry {
    pub denial: Denial,
    pub id: u64,
    pub count: u64,
    /// The last client's line of CLIENT LIST.
    pub client: String,
    pub created_at: UnixTime,
    pub updated_at: UnixTime,
}

/// The entries and their totals.
#[derive(Debug, Default)]
pub struct DenialLog {
    /// Newest first; at most `acllog-max-len`.
    pub entries: VecDeque<DenialEntry>,
    /// By [`DenialReason`].
    pub totals: [u64; 4],
    next_id: u64,
}

/// The shared log.
#[derive(Default)]
pub struct Denials(Mutex<DenialLog>);

impl Denials {
    pub fn lock(&self) -> MutexGuard<'_, DenialLog> {
        self.0.lock()
    }

    /// Adds a denial, and keeps at most `max` entries.
    pub fn record(&self, denial: Denial, client: String, now: UnixTime, max: usize) {
        let mut log = self.lock();
        log.totals[denial.reason as usize] += 1;
        let is_equal =
            |entry: &DenialEntry| entry.denial == denial && now < entry.updated_at + GROUPING;
        let equal = log.entries.iter().take(GROUPING_ENTRIES).position(is_equal);
        let entry = match equal.and_then(|at| log.entries.remove(at)) {
            Some(entry) => DenialEntry {
                count: entry.count + 1,
                client,
                updated_at: now,
                ..entry
            },
            None => {
                log.next_id += 1;
                DenialEntry {
                    denial,
                    id: log.next_id - 1,
                    count: 1,
                    client,
                    created_at: now,
                    updated_at: now,
                }
            }
        };
        log.entries.push_front(entry);
        log.entries.truncate(max);
    }
}
