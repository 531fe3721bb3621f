//! Fixed bounds that several crates share. Relations between them are checked at compile time.
//!
//! Other bounds stand beside the code that enforces them, or in the `limits.rs` of their crate.
//! Parameters that an operator may change live in `config`.

use std::time::Duration;

/// Replies at least this long are appended to the output by reference, not copied.
pub const SHARED_REPLY_MIN: usize = 16 * 1024;
/// Longest inline (non-RESP) request line, as in Redis.
pub const INLINE_MAX: usize = 64 * 1024;
/// Most arguments of a request, as in Redis. A count reserves no memory:
/// `client-query-buffer-limit` bounds what arrives, and the positions of the arguments take up to
/// three times as much.
pub const ARGS_MAX: usize = i32::MAX as usize;
/// Most shards: replication names a shard by one byte.
pub const SHARDS_MAX: usize = 256;
/// Logical databases: Redis's default.
pub const DATABASES_MAX: usize = 16;
/// Longest request: offsets within one are 32 bits wide.
pub const REQUEST_MAX_BYTES: usize = u32::MAX as usize;
/// Lowest value of `proto-max-bulk-len` and of `client-query-buffer-limit`, as in Redis.
pub const BULK_LIMIT_MIN: u64 = 1 << 20;

const _: () = assert!(INLINE_MAX < REQUEST_MAX_BYTES);

/// Accepted sockets queued for one worker. Further connections wait in the kernel's backlog.
pub const HANDOFF_MAX: usize = 1024;
/// Shortest and longest pause after `accept` failed for lack of descriptors or memory.
pub const ACCEPT_BACKOFF_MS: std::ops::RangeInclusive<u64> = 5..=1000;
/// Size of a read. A connection without an unfinished request reads into its worker's shared buffer
/// of this size. A request that has arrived in it as a whole is not copied before it runs.
pub const READ_BYTES: usize = 128 * 1024;
/// A connection's own input buffer grows if less than this is free before a read.
pub const READ_MIN_BYTES: usize = 4 * 1024;
/// Execution time after which a connection yields to others. It may be exceeded by the requests of
/// one prefetch batch. Simple requests reach the bound on their number first.
pub const YIELD_AFTER_NS: u64 = 250_000;
/// Reads of one connection before its worker serves others.
pub const YIELD_AFTER_READS: usize = 8;
/// Highest value of `Config::backpressure_bytes`.
pub const BACKPRESSURE_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Buffers in one vectored write.
pub const WRITE_SLICES: usize = 32;
/// Concurrent connections to the HTTP port. A further one displaces the oldest.
pub const HTTP_CONNECTIONS_MAX: usize = 128;
/// Most nodes of a cluster.
pub const CLUSTER_NODES_MAX: usize = 1024;
/// Most nodes of a cluster that is tested. A larger one gets a warning.
pub const CLUSTER_NODES_SUPPORTED: usize = 32;
/// Most replicas of a slot.
pub const REPLICAS_MAX: usize = 3;
/// Longest pause of a command during a migration's commit. The command then fails.
pub const MIGRATION_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Retry interval of a waiting request whose rule says that it polls.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Threads that were replaced because a command held them for longer than `busy-reply-threshold`,
/// and have not ended.
pub const REPLACED_THREADS_MAX: usize = SHARDS_MAX;
/// Longest control message between nodes, without its header.
pub const PEER_CONTROL_MAX_BYTES: usize = 1024 * 1024;
/// Longest cluster name, which is part of the introduction.
pub const CLUSTER_NAME_MAX_BYTES: usize = 255;
/// Longest message with published messages, without its header.
pub const PEER_PUBLISH_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Most workers of a node that send changes to its replicas. Each has a link to each replica.
pub const SENDERS_MAX: usize = 16;
/// Shortest and longest pause before the next connection attempt to an unreachable node.
pub const PEER_BACKOFF: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);
/// Size of a read at the start of a message: there are many links, and most are idle.
pub const PEER_READ_BYTES: usize = 4 * 1024;
/// Longest wait of a departing node until the others do without its vote and its leadership.
pub const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest value of a node's gossip state.
pub const GOSSIP_VALUE_MAX_BYTES: usize = 255;
/// Interval at which a seed is contacted once other nodes are known, so that separated parts find
/// each other.
pub const GOSSIP_SEED_PERIOD: Duration = Duration::from_secs(2);
