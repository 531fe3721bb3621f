//! Fixed bounds of the links between nodes, of gossip and of the discovery of seeds. Those that
//! other crates need, too, are in [`larder_base::limits`].

use std::time::Duration;

use larder_base::limits::{
    CLUSTER_NODES_MAX, PEER_CONTROL_MAX_BYTES, PEER_PUBLISH_MAX_BYTES, SENDERS_MAX,
};

/// Longest message with migrated keys, without its header.
pub const PEER_BULK_MAX_BYTES: usize = 4 * 1024 * 1024;
/// Longest introduction (HELLO) with which a node opens a link.
pub const PEER_HELLO_MAX_BYTES: usize = 512;
/// Longest message with changes for a replica, without its header.
pub(crate) const PEER_REPLICATION_MAX_BYTES: usize = 1024 * 1024;
/// Most outgoing links in the pool: one of each class to every node.
pub(crate) const PEER_OUTBOUND_MAX: usize = 3 * CLUSTER_NODES_MAX;
/// Most incoming links: one of each class from every node, and one from each of its senders.
pub(crate) const PEER_INBOUND_MAX: usize = (3 + SENDERS_MAX) * CLUSTER_NODES_MAX;
/// Concurrent handshakes of accepted links. A further one displaces the oldest.
pub(crate) const PEER_HANDSHAKES_MAX: usize = 256;
/// Longest time for which a start waits to learn the protocol version of the other nodes.
pub(crate) const PROTOCOL_CHECK: Duration = Duration::from_secs(2);
/// Timeout of a handshake.
pub(crate) const PEER_HANDSHAKE: Duration = Duration::from_secs(3);
/// Timeout of a connection attempt to a node.
pub const PEER_CONNECT: Duration = Duration::from_secs(1);
/// Backlog of the port for cluster links.
pub(crate) const PEER_BACKLOG: u32 = 256;
/// TCP keepalive interval of an idle link.
pub(crate) const PEER_KEEPALIVE: Duration = Duration::from_secs(15);
/// Interval at which links are checked for timeouts.
pub const PEER_TICK: Duration = Duration::from_millis(500);
/// A link without replies sends a probe after this long without traffic from its peer.
pub const PEER_PROBE_AFTER: Duration = Duration::from_secs(5);
/// A link is closed if a probe remains unanswered for this long.
pub const PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// An outgoing link is closed after this long without use.
pub(crate) const PEER_IDLE: Duration = Duration::from_secs(60);
/// An incoming link is closed after this long without traffic.
pub(crate) const PEER_INBOUND_IDLE: Duration = Duration::from_secs(90);
/// Messages queued for one link.
pub(crate) const PEER_QUEUE_MAX: usize = 1024;
/// Bytes of messages queued for one link.
pub(crate) const PEER_QUEUE_BYTES: usize = 16 * 1024 * 1024;
/// Requests of one link that await their replies.
pub(crate) const PEER_CALLS_MAX: usize = 4096;
/// Bytes of requests and replies in progress for one link. Further requests are answered as busy.
pub(crate) const PEER_INFLIGHT_BYTES: usize = 16 * 1024 * 1024;
/// Least size that a request counts in [`PEER_INFLIGHT_BYTES`], which bounds the number of
/// requests.
pub(crate) const PEER_INFLIGHT_MIN_BYTES: usize = 32 * 1024;
/// Size of a read within a message. Longer buffers are released after it.
pub(crate) const PEER_LONG_READ_BYTES: usize = 64 * 1024;
/// Encrypted bytes of one write to a link. At most one further frame is buffered.
pub(crate) const PEER_WRITE_BYTES: usize = 128 * 1024;
/// A link error explains a missing cluster for this long: several connection attempts fit into it.
pub(crate) const PEER_FAULT_RECENT: Duration = Duration::from_secs(10);
/// Shortest interval between two log lines about link errors.
pub(crate) const PEER_LOG_PERIOD: Duration = Duration::from_secs(60);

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

/// Batches of published messages queued for one node.
pub(crate) const PUBSUB_PEER_QUEUE_MAX: usize = 32_768;
/// Queued batches after which new messages are gathered into larger ones.
pub(crate) const PUBSUB_COALESCE_AFTER: usize = 4;
/// Time for which messages are gathered.
pub(crate) const PUBSUB_COALESCE: Duration = Duration::from_millis(1);
/// Bytes of published messages queued for one node. Batches in several queues share their memory.
pub(crate) const PUBSUB_PEER_QUEUE_BYTES: usize = 32 * 1024 * 1024;

const _: () = assert!(
    PEER_PUBLISH_MAX_BYTES <= PEER_QUEUE_BYTES && PEER_PUBLISH_MAX_BYTES <= PUBSUB_PEER_QUEUE_BYTES
);

/// Longest gossip message: chitchat's fit into a datagram.
pub(crate) const GOSSIP_MESSAGE_MAX_BYTES: usize = 64 * 1024;
/// Compressed blocks of chitchat in a gossip message; each expands to at most 64 KiB.
pub(crate) const GOSSIP_BLOCKS_MAX: usize = 64;
/// Received gossip messages that await processing.
pub(crate) const GOSSIP_INBOX_MAX: usize = 256;
/// Interval of gossip rounds. A round wakes an idle node about six times.
pub(crate) const GOSSIP_PERIOD: Duration = Duration::from_millis(384);
/// In clusters larger than this, each node contacts fewer peers a round, so that a node's traffic
/// stays constant.
pub(crate) const GOSSIP_FULL_NODES: u64 = 20;
/// A silent node is forgotten after this long, and no longer gossiped about after half of it. Every
/// restart of a node without a disk leaves one dead entry, which counts towards the node limit.
pub(crate) const GOSSIP_DEAD_RETENTION: Duration = Duration::from_secs(600);
/// Seeds contacted at once while no other node is known.
pub(crate) const GOSSIP_SEEDS_TRIED: usize = 16;
/// Silent members of the slot table that are contacted at the same interval, in turns.
pub(crate) const GOSSIP_RECONNECTS_MAX: usize = 4;
/// Most configured seed names.
pub(crate) const SEEDS_MAX: usize = 64;
/// Most addresses of one seed, and most that a bootstrap asks for their nodes.
pub(crate) const SEED_ADDRESSES_MAX: usize = CLUSTER_NODES_MAX;
/// Interval of seed resolution before the node has joined a cluster.
pub(crate) const SEEDS_JOINING: Duration = Duration::from_secs(5);
/// Interval of seed resolution afterwards.
pub(crate) const SEEDS_JOINED: Duration = Duration::from_secs(60);
/// Shortest and longest pause after a seed failed to resolve.
pub(crate) const SEEDS_BACKOFF: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(500)..=Duration::from_secs(30);
/// Interval at which a node checks whether its own address changed.
pub(crate) const ADVERTISED_ADDRESS_CHECK: Duration = Duration::from_secs(1);
/// Longest wait at startup for a seed through which a node can detect its own address.
pub(crate) const ADVERTISED_ADDRESS_START: Duration = Duration::from_secs(3);
/// Peers used to detect the node's own address.
pub(crate) const ADVERTISED_ADDRESS_PEERS_MAX: usize = 8;
/// Queued bootstrap messages. Further ones are dropped, and sent again by their nodes.
pub(crate) const BOOTSTRAP_MESSAGES_MAX: usize = 1024;
/// Concurrent handshakes of the gateway with one node. More would delay leases, and displace other
/// handshakes there.
pub(crate) const GATEWAY_DIALS_MAX: usize = 8;
