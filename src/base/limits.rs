//! Fixed bounds of loops, queues, buffers and tables. Relations between them are checked at compile
//! time. Other bounds stand beside the code that enforces them.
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
/// Most arguments before authentication, as in Redis.
pub const ARGS_MAX_UNAUTHENTICATED: usize = 10;
/// Longest bulk string before authentication, as in Redis.
pub const BULK_MAX_UNAUTHENTICATED: usize = 16_384;
/// Most shards: replication names a shard by one byte.
pub const SHARDS_MAX: usize = 256;
/// Most shards for the hash slots of a cluster node, which has another shard for each of the
/// databases 1 to 15.
pub const CLUSTER_HASH_SHARDS_MAX: usize = SHARDS_MAX / 2;
/// Logical databases: Redis's default.
pub const DATABASES_MAX: usize = 16;
/// Longest request: offsets within one are 32 bits wide.
pub const REQUEST_MAX_BYTES: usize = u32::MAX as usize;
/// Argument positions (8 bytes each) that a connection's buffer keeps between requests.
pub const ARGS_RETAINED_MAX: usize = 1024;
/// Lowest value of `proto-max-bulk-len` and of `client-query-buffer-limit`, as in Redis.
pub const BULK_LIMIT_MIN: u64 = 1 << 20;
/// Bytes of inline words that a connection's buffer keeps between requests.
pub const INLINE_WORDS_RETAINED_BYTES: usize = 1024;
/// Output buffer that a connection keeps once its replies are sent.
pub const REPLY_RETAINED_BYTES: usize = 64 * 1024;
/// Replies of unknown length get their header as a segment of its own from this length on. Shorter
/// ones are moved up to make room for it.
pub const REPLY_MOVE_MAX_BYTES: usize = 16 * 1024;

const _: () = assert!(INLINE_MAX < REQUEST_MAX_BYTES);
const _: () =
    assert!(ARGS_MAX_UNAUTHENTICATED <= ARGS_RETAINED_MAX && ARGS_RETAINED_MAX <= ARGS_MAX);
/// Unread input that is discarded before a connection is closed, so that the client receives the
/// last reply.
pub const CLOSE_DISCARD_MAX: usize = 64 * 1024;
/// Accepted sockets queued for one worker. Further connections wait in the kernel's backlog.
pub const HANDOFF_MAX: usize = 1024;
/// Shortest and longest pause after `accept` failed for lack of descriptors or memory.
pub const ACCEPT_BACKOFF_MS: std::ops::RangeInclusive<u64> = 5..=1000;
/// Size of a read. A connection without an unfinished request reads into its worker's shared buffer
/// of this size. A request that has arrived in it as a whole is not copied before it runs.
pub const READ_BYTES: usize = 128 * 1024;
/// A connection's own input buffer grows if less than this is free before a read.
pub const READ_MIN_BYTES: usize = 4 * 1024;
/// Least growth of a connection's own input buffer.
pub const READ_GROWTH_BYTES: usize = 16 * 1024;
/// Requests of one connection that run before its worker serves others.
pub const YIELD_AFTER_REQUESTS: usize = 256;
/// Execution time after which a connection yields to others. It may be exceeded by the requests of
/// one prefetch batch. [`YIELD_AFTER_REQUESTS`] simple requests take less.
pub const YIELD_AFTER_NS: u64 = 250_000;
/// Yields of a connection with a long pipeline between two maintenance ticks. Both together take
/// about as long as a tick.
pub const YIELDS_PER_TICK: usize = 4;
/// Reads of one connection before its worker serves others.
pub const YIELD_AFTER_READS: usize = 8;
/// Consecutive writes of one connection before its worker serves others.
pub const YIELD_AFTER_WRITES: usize = 8;
/// Request bytes of a worker's connections that are gathered before any is executed: some two
/// hundred look-ups. With more, the first prefetched lines would leave the cache again.
pub const BATCHING_BYTES: usize = 8 * 1024;
/// Longest input that is gathered. Longer input is a pipeline, or a request for which prefetching
/// does not matter.
pub const BATCHING_REQUEST_MAX_BYTES: usize = 512;
/// Requests that must have arrived together before the worker gathers the next ones.
pub const BATCHING_REQUESTS_MIN: usize = 3;
/// Reads after which the worker checks again whether requests arrive together.
pub const BATCHING_RETRY_READS: u32 = 31;
/// Highest value of `Config::backpressure_bytes`.
pub const BACKPRESSURE_MAX_BYTES: usize = 16 * 1024 * 1024;
/// A client that writes its pipeline before it reads the replies blocks at this bound.
/// If then neither side makes progress for this long, the server reads the rest of the pipeline.
pub const DEADLOCK_MS: u64 = 1000;
/// Unsent replies above which nothing is read from a client that has not authenticated. Otherwise
/// anyone could fill the memory by not reading the errors.
pub const UNAUTHENTICATED_OUTPUT_BYTES: u64 = 16 * 1024;
/// Unsent bytes that `client-output-buffer-limit` does not count: the size of Redis's static reply
/// buffer. So an operator can undo a limit that is too low.
pub const OUTPUT_UNCOUNTED_BYTES: u64 = 16 * 1024;
/// Buffers in one vectored write.
pub const WRITE_SLICES: usize = 32;
/// Batches of a connection's replies that wait for replicas one by one. Further ones join the last.
pub const HELD_BATCHES_MAX: usize = 64;
/// Capacity in frames that a client's empty outbox keeps.
pub const OUTBOX_RETAINED_FRAMES: usize = 16;
/// Outbox size that wakes the owning connection at once.
pub const OUTBOX_WAKE_BYTES: usize = 16 * 1024;
/// Subscribers of a message that are woken at once. A task of their worker wakes the others.
pub const WAKE_DIRECT_MAX: usize = 8;
/// Clients that this task wakes before its worker polls its sockets.
pub const WAKE_BATCH: usize = 32;
/// Subscriptions that a closing connection removes in one step.
pub const UNSUBSCRIBE_BATCH: usize = 1024;
/// A closing connection is cut off if its peer reads nothing for this long.
pub const CLOSE_LINGER: Duration = Duration::from_secs(10);
/// Longest name of a client or of its library.
pub const LABEL_MAX_BYTES: usize = 4096;
/// Interval at which a worker checks a share of its connections for timeouts and limits.
pub const CLIENT_CHECK_PERIOD_MS: u64 = 100;
/// Connections to `admin-port`. A further one displaces the oldest.
pub const ADMIN_CLIENTS_MAX: usize = 8;
/// Most mentions of one key in a command that reads its whole value for each. Also the most GET
/// options of SORT.
pub const REPEATS_MAX: usize = 128;
/// Longest glob pattern of a client. Matching takes time in proportion to it, for each name.
pub const PATTERN_MAX_BYTES: usize = 4096;
/// Checks that together cover every connection once.
pub const CLIENT_CHECK_SLICES: usize = 10;

const _: () = assert!(
    READ_MIN_BYTES <= READ_GROWTH_BYTES
        && READ_GROWTH_BYTES <= READ_BYTES
        && READ_BYTES <= BACKPRESSURE_MAX_BYTES
);
/// Concurrent connections to the HTTP port. A further one displaces the oldest.
pub const HTTP_CONNECTIONS_MAX: usize = 128;
/// Backlog of the HTTP port.
pub const HTTP_BACKLOG: i32 = 128;
/// Longest request line and headers of an HTTP request.
pub const HTTP_HEADER_MAX_BYTES: usize = 16 * 1024;
/// Most header lines of an HTTP request.
pub const HTTP_HEADERS_MAX: usize = 64;
/// Longest lifetime of an HTTP connection.
pub const HTTP_CONNECTION_MAX_MS: u64 = 30_000;
/// File descriptors reserved for listeners, log, probes and metrics.
pub const DESCRIPTORS_RESERVED: u64 = 32;
/// File descriptors of the runtime of one thread.
pub const DESCRIPTORS_PER_RUNTIME: u64 = 4;
/// Most nodes of a cluster.
pub const CLUSTER_NODES_MAX: usize = 1024;
/// Most nodes of a cluster that is tested. A larger one gets a warning.
pub const CLUSTER_NODES_SUPPORTED: usize = 32;
/// Most replicas of a slot.
pub const REPLICAS_MAX: usize = 3;
/// Keys that FLUSHALL removes one by one at a node with copies of other nodes' slots, in about
/// 10 ms. With more keys it drops the copies, too, in constant time.
pub const FLUSHED_IN_PLACE_MAX: usize = 100_000;
/// Longest pause of a command during a migration's commit. The command then fails.
pub const MIGRATION_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Retry interval of a waiting request whose rule says that it polls.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Requests with scripts queued for the thread that runs long ones. Further requests are retried
/// later.
pub const OFFLOADED_SCRIPTS_MAX: usize = 4096;
/// Threads that were replaced because a command held them for longer than `busy-reply-threshold`,
/// and have not ended.
pub const REPLACED_THREADS_MAX: usize = SHARDS_MAX;
/// Total size of all function libraries.
pub const LIBRARIES_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Longest time to load a function library.
pub const LIBRARY_LOAD_MAX_MS: u64 = 500;
/// Queued administrative requests to the cluster.
pub const ADMIN_REQUESTS_MAX: usize = 16;
/// Longest control message between nodes, without its header.
pub const PEER_CONTROL_MAX_BYTES: usize = 1024 * 1024;
/// Longest message with migrated keys, without its header.
pub const PEER_BULK_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Longest introduction (HELLO) with which a node opens a link.
pub const PEER_HELLO_MAX_BYTES: usize = 512;
/// Longest cluster name, which is part of the introduction.
pub const CLUSTER_NAME_MAX_BYTES: usize = 255;
/// Longest message with published messages, without its header.
pub const PEER_PUBLISH_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Longest message with changes for a replica, without its header.
pub const PEER_REPLICATION_MAX_BYTES: usize = 1024 * 1024;
/// Most workers of a node that send changes to its replicas. Each has a link to each replica.
pub const SENDERS_MAX: usize = 16;
/// Most outgoing links in the pool: one of each class to every node.
pub const PEER_OUTBOUND_MAX: usize = 3 * CLUSTER_NODES_MAX;
/// Most incoming links: one of each class from every node, and one from each of its senders.
pub const PEER_INBOUND_MAX: usize = (3 + SENDERS_MAX) * CLUSTER_NODES_MAX;
/// Concurrent handshakes of accepted links. A further one displaces the oldest.
pub const PEER_HANDSHAKES_MAX: usize = 256;
/// Timeout of a handshake.
pub const PEER_HANDSHAKE: Duration = Duration::from_secs(3);
/// Timeout of a connection attempt to a node.
pub const PEER_CONNECT: Duration = Duration::from_secs(1);
/// Backlog of the port for cluster links.
pub const PEER_BACKLOG: u32 = 256;
/// TCP keepalive interval of an idle link.
pub const PEER_KEEPALIVE: Duration = Duration::from_secs(15);
/// Shortest and longest pause before the next connection attempt to an unreachable node.
pub const PEER_BACKOFF: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(1);
/// Interval at which links are checked for timeouts.
pub const PEER_TICK: Duration = Duration::from_millis(500);
/// A link without replies sends a probe after this long without traffic from its peer.
pub const PEER_PROBE_AFTER: Duration = Duration::from_secs(5);
/// A link is closed if a probe remains unanswered for this long.
pub const PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// An outgoing link is closed after this long without use.
pub const PEER_IDLE: Duration = Duration::from_secs(60);
/// An incoming link is closed after this long without traffic.
pub const PEER_INBOUND_IDLE: Duration = Duration::from_secs(90);
/// Messages queued for one link.
pub const PEER_QUEUE_MAX: usize = 1024;
/// Bytes of messages queued for one link.
pub const PEER_QUEUE_BYTES: usize = 16 * 1024 * 1024;
/// Requests of one link that await their replies.
pub const PEER_CALLS_MAX: usize = 4096;
/// Bytes of requests and replies in progress for one link. Further requests are answered as busy.
pub const PEER_INFLIGHT_BYTES: usize = 16 * 1024 * 1024;
/// Least size that a request counts in [`PEER_INFLIGHT_BYTES`], which bounds the number of
/// requests.
pub const PEER_INFLIGHT_MIN_BYTES: usize = 32 * 1024;
/// Size of a read at the start of a message: there are many links, and most are idle.
pub const PEER_READ_BYTES: usize = 4 * 1024;
/// Size of a read within a message. Longer buffers are released after it.
pub const PEER_LONG_READ_BYTES: usize = 64 * 1024;
/// Encrypted bytes of one write to a link. At most one further frame is buffered.
pub const PEER_WRITE_BYTES: usize = 128 * 1024;
/// A link error explains a missing cluster for this long: several connection attempts fit into it.
pub const PEER_FAULT_RECENT: Duration = Duration::from_secs(10);
/// Shortest interval between two log lines about link errors.
pub const PEER_LOG_PERIOD: Duration = Duration::from_secs(60);

const _: () = assert!(
    PEER_CONTROL_MAX_BYTES <= PEER_BULK_MAX_BYTES && PEER_BULK_MAX_BYTES <= PEER_QUEUE_BYTES
);
const _: () = assert!(
    PEER_BULK_MAX_BYTES <= PEER_INFLIGHT_BYTES && PEER_INFLIGHT_MIN_BYTES <= PEER_INFLIGHT_BYTES
);
const _: () = assert!(
    PEER_TICK.as_millis() < PEER_PROBE_TIMEOUT.as_millis()
        && PEER_IDLE.as_millis() < PEER_INBOUND_IDLE.as_millis()
);
const _: () =
    assert!(PEER_PROBE_AFTER.as_millis() + PEER_PROBE_TIMEOUT.as_millis() < PEER_IDLE.as_millis());
/// Longest published message, channel included, that is sent to other nodes. The rest is reserved
/// for headers.
pub const PUBSUB_MESSAGE_MAX_BYTES: usize = PEER_PUBLISH_MAX_BYTES - 1024;
/// Published messages sent in one batch. A longer message is sent alone.
pub const PUBSUB_BATCH_BYTES: usize = 64 * 1024;
/// Published messages queued for sending, or for delivery by one worker.
pub const PUBSUB_QUEUE_BYTES: usize = 64 * 1024 * 1024;
/// Batches of published messages queued for one node.
pub const PUBSUB_PEER_QUEUE_MAX: usize = 32_768;
/// Queued batches after which new messages are gathered into larger ones.
pub const PUBSUB_COALESCE_AFTER: usize = 4;
/// Time for which messages are gathered.
pub const PUBSUB_COALESCE: Duration = Duration::from_millis(1);
/// Bytes of published messages queued for one node. Batches in several queues share their memory.
pub const PUBSUB_PEER_QUEUE_BYTES: usize = 32 * 1024 * 1024;
/// Published messages that a worker delivers before it serves other connections.
pub const PUBSUB_DELIVERY_MESSAGES: usize = 64;
/// Subscribers that receive these messages before that. Those of the last message may exceed the
/// bound.
pub const PUBSUB_DELIVERY_SUBSCRIBERS: usize = 2048;

const _: () = assert!(
    PEER_PUBLISH_MAX_BYTES <= PEER_QUEUE_BYTES && PEER_PUBLISH_MAX_BYTES <= PUBSUB_PEER_QUEUE_BYTES
);
const _: () = assert!(
    PUBSUB_BATCH_BYTES < PUBSUB_MESSAGE_MAX_BYTES && PUBSUB_MESSAGE_MAX_BYTES <= PUBSUB_QUEUE_BYTES
);
/// Longest wait of a departing node until the others do without its vote and its leadership.
pub const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait of the leader until former voters know of their demotion.
pub const DEMOTION_NOTICE_MAX: Duration = Duration::from_secs(2);
// The voters cannot change during that wait. If the only voter departed in that time, the cluster
// would lose its quorum.
const _: () = assert!(2 * DEMOTION_NOTICE_MAX.as_millis() < DEMOTION_TIMEOUT.as_millis());
/// Raft log entries after which a snapshot is saved and the log truncated.
pub const RAFT_SNAPSHOT_ENTRIES: u64 = 64;
/// Size of the Raft log at which that happens, too. Changes of settings wait until the log is
/// shorter.
pub const RAFT_SNAPSHOT_BYTES: usize = 256 * 1024;
/// Largest Raft log entry.
pub const RAFT_ENTRY_MAX_BYTES: usize = 768 * 1024;
/// Size of the Raft log at which all changes wait. Settings cannot fill its last part.
pub const RAFT_LOG_FULL_BYTES: usize = RAFT_SNAPSHOT_BYTES + RAFT_ENTRY_MAX_BYTES + 256 * 1024;
/// Raft log entries in one message.
pub const RAFT_LOG_BATCH: usize = 32;
/// Size of the Raft log entries in one message. A larger entry is sent alone.
pub const RAFT_LOG_BATCH_BYTES: usize = 64 * 1024;
/// Raft log entries read from a file.
pub const RAFT_LOG_MAX: usize = 65_536;
/// Longest Raft message. The largest possible slot table is much shorter.
pub const RAFT_MESSAGE_MAX_BYTES: usize = PEER_CONTROL_MAX_BYTES;
const _: () = assert!(RAFT_ENTRY_MAX_BYTES < RAFT_MESSAGE_MAX_BYTES);
/// Largest Raft state file that is read.
pub const RAFT_STATE_MAX_BYTES: usize = 64 * 1024 * 1024;
/// Longest gossip message: chitchat's fit into a datagram.
pub const GOSSIP_MESSAGE_MAX_BYTES: usize = 64 * 1024;
/// Compressed blocks of chitchat in a gossip message; each expands to at most 64 KiB.
pub const GOSSIP_BLOCKS_MAX: usize = 64;
/// Received gossip messages that await processing.
pub const GOSSIP_INBOX_MAX: usize = 256;
/// Interval of gossip rounds. A round wakes an idle node about six times.
pub const GOSSIP_PERIOD: Duration = Duration::from_millis(384);
/// In clusters larger than this, each node contacts fewer peers a round, so that a node's traffic
/// stays constant.
pub const GOSSIP_FULL_NODES: u64 = 20;
/// A silent node is forgotten after this long, and no longer gossiped about after half of it. Every
/// restart of a node without a disk leaves one dead entry, which counts towards the node limit.
pub const GOSSIP_DEAD_RETENTION: Duration = Duration::from_secs(600);
/// Longest value of a node's gossip state.
pub const GOSSIP_VALUE_MAX_BYTES: usize = 255;
/// Seeds contacted at once while no other node is known.
pub const GOSSIP_SEEDS_TRIED: usize = 16;
/// Interval at which a seed is contacted once other nodes are known, so that separated parts find
/// each other.
pub const GOSSIP_SEED_PERIOD: Duration = Duration::from_secs(2);
/// Silent members of the slot table that are contacted at the same interval, in turns.
pub const GOSSIP_RECONNECTS_MAX: usize = 4;
/// Most configured seed names.
pub const SEEDS_MAX: usize = 64;
/// Most addresses of one seed, and most that a bootstrap asks for their nodes.
pub const SEED_ADDRESSES_MAX: usize = CLUSTER_NODES_MAX;
/// Interval of seed resolution before the node has joined a cluster.
pub const SEEDS_JOINING: Duration = Duration::from_secs(5);
/// Interval of seed resolution afterwards.
pub const SEEDS_JOINED: Duration = Duration::from_secs(60);
/// Shortest and longest pause after a seed failed to resolve.
pub const SEEDS_BACKOFF: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(500)..=Duration::from_secs(30);
/// Interval at which a node checks whether its own address changed.
pub const ADVERTISED_ADDRESS_CHECK: Duration = Duration::from_secs(1);
/// Longest wait at startup for a seed through which a node can detect its own address.
pub const ADVERTISED_ADDRESS_START: Duration = Duration::from_secs(3);
/// Peers used to detect the node's own address.
pub const ADVERTISED_ADDRESS_PEERS_MAX: usize = 8;
/// Queued bootstrap messages. Further ones are dropped, and sent again by their nodes.
pub const BOOTSTRAP_MESSAGES_MAX: usize = 1024;
/// Requests of one gateway connection that await replies of other nodes.
pub const GATEWAY_PENDING_MAX: usize = 512;
/// Requests of one gateway connection that may be in flight whatever the expected size of their
/// replies.
pub const GATEWAY_PENDING_MIN: usize = 4;
/// Least expected size of a reply at the beginning of a pipeline, because earlier pipelines say
/// little about it.
pub const GATEWAY_REPLY_RESET_BYTES: usize = 16 * 1024;
/// Least room in `maxmemory-clients` that a request in flight takes, because a large reply may
/// follow many small ones. It is also the expected size of a connection's first reply.
pub const GATEWAY_REPLY_ROOM_BYTES: usize = 32 * 1024;
/// Links for scripts from one worker to one node, for each protocol. Beyond that, scripts share
/// links.
pub const GATEWAY_SCRIPT_UPSTREAMS: usize = 32;
/// Scripts that share a link as long as it answers, so that short ones are sent together.
pub const GATEWAY_SCRIPTS_PER_UPSTREAM: usize = 16;
/// A script link that has been silent for this long gets further scripts only if all links are
/// silent.
pub const GATEWAY_SCRIPT_SLOW: Duration = Duration::from_millis(1);
/// Scripts and libraries that a link remembers as loaded. Beyond that, it forgets them all and
/// loads them again.
pub const GATEWAY_SYNCED_SCRIPTS_MAX: usize = 4096;
/// Requests queued on one upstream link.
pub const GATEWAY_UPSTREAM_REQUESTS: usize = 65_536;
/// Longest reply that the gateway accepts from another node.
pub const GATEWAY_REPLY_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// Size of the large values that one worker copies between slots at the same time. A larger one is
/// copied alone.
pub const GATEWAY_TRANSFER_BYTES: usize = 4 * 1024 * 1024;
/// Retry interval of a request whose slot has no owner.
pub const GATEWAY_RETRY: Duration = Duration::from_millis(20);
/// A link is silent if a request has been waiting for this long without any input. It sends no
/// further request then.
pub const GATEWAY_SILENCE: Duration = Duration::from_millis(50);
/// MOVED redirects that a request follows at once. It pauses before each further one.
pub const GATEWAY_REDIRECTS_MAX: u32 = 5;
/// Concurrent handshakes of the gateway with one node. More would delay leases, and displace other
/// handshakes there.
pub const GATEWAY_DIALS_MAX: usize = 8;
/// Links of gateways that a node accepts beyond `maxclients`.
pub const GATEWAY_LINKS_MAX: usize = 65_536;
/// Upstreams that a worker keeps for the next WATCH, which then needs no handshake.
pub const GATEWAY_SPARE_UPSTREAMS: usize = 64;
/// A link for invalidations is opened anew after this long without a sign of life.
pub const GATEWAY_FEED_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a node that has left the cluster may still answer on its links.
pub const GATEWAY_REMOVED_NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// An upstream link is closed after this long without use.
pub const GATEWAY_IDLE: Duration = Duration::from_secs(60);
/// Interval at which a worker checks its upstream links.
pub const GATEWAY_TICK: Duration = Duration::from_millis(100);
/// Size of a read from an upstream link.
pub const GATEWAY_READ_BYTES: usize = 64 * 1024;
