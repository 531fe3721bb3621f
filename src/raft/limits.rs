//! Fixed bounds of Raft's log, messages and files. Those that other crates need, too, are in
//! [`larder_base::limits`].

use std::time::Duration;

use larder_base::limits::{DEMOTION_TIMEOUT, PEER_CONTROL_MAX_BYTES};

/// Longest wait of the leader until former voters know of their demotion.
pub(crate) const DEMOTION_NOTICE_MAX: Duration = Duration::from_secs(2);

// The voters cannot change during that wait. If the only voter departed in that time, the cluster
// would lose its quorum.
const _: () = assert!(2 * DEMOTION_NOTICE_MAX.as_millis() < DEMOTION_TIMEOUT.as_millis());

/// Raft log entries after which a snapshot is saved and the log truncated.
pub(crate) const RAFT_SNAPSHOT_ENTRIES: u64 = 64;
/// Size of the Raft log at which that happens, too. Changes of settings wait until the log is
/// shorter.
pub const RAFT_SNAPSHOT_BYTES: usize = 256 * 1024;
/// Largest Raft log entry.
pub const RAFT_ENTRY_MAX_BYTES: usize = 768 * 1024;
/// Size of the Raft log at which all changes wait. Settings cannot fill its last part.
pub const RAFT_LOG_FULL_BYTES: usize = RAFT_SNAPSHOT_BYTES + RAFT_ENTRY_MAX_BYTES + 256 * 1024;
/// Raft log entries in one message.
pub(crate) const RAFT_LOG_BATCH: usize = 32;
/// Size of the Raft log entries in one message. A larger entry is sent alone.
pub(crate) const RAFT_LOG_BATCH_BYTES: usize = 64 * 1024;
/// Raft log entries read from a file.
pub(crate) const RAFT_LOG_MAX: usize = 65_536;
/// Longest Raft message. The largest possible slot table is much shorter.
pub(crate) const RAFT_MESSAGE_MAX_BYTES: usize = PEER_CONTROL_MAX_BYTES;

const _: () = assert!(RAFT_ENTRY_MAX_BYTES < RAFT_MESSAGE_MAX_BYTES);
