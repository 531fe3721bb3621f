//! Fixed bounds of the listeners, the workers and their connections. Those that other crates need,
//! too, are in [`larder_base::limits`].

use larder_base::limits::{BACKPRESSURE_MAX_BYTES, READ_BYTES, READ_MIN_BYTES};

/// Unread input that is discarded before a connection is closed, so that the client receives the
/// last reply.
pub(crate) const CLOSE_DISCARD_MAX: usize = 64 * 1024;
/// Least growth of a connection's own input buffer.
pub(crate) const READ_GROWTH_BYTES: usize = 16 * 1024;
/// Requests of one connection that run before its worker serves others.
pub(crate) const YIELD_AFTER_REQUESTS: usize = 256;
/// Yields of a connection with a long pipeline between two maintenance ticks. Both together take
/// about as long as a tick.
pub(crate) const YIELDS_PER_TICK: usize = 4;
/// Consecutive writes of one connection before its worker serves others.
pub(crate) const YIELD_AFTER_WRITES: usize = 8;
/// Request bytes of a worker's connections that are gathered before any is executed: some two
/// hundred look-ups. With more, the first prefetched lines would leave the cache again.
pub(crate) const BATCHING_BYTES: usize = 8 * 1024;
/// Longest input that is gathered. Longer input is a pipeline, or a request for which prefetching
/// does not matter.
pub(crate) const BATCHING_REQUEST_MAX_BYTES: usize = 512;
/// Requests that must have arrived together before the worker gathers the next ones.
pub(crate) const BATCHING_REQUESTS_MIN: usize = 3;
/// Reads after which the worker checks again whether requests arrive together.
pub(crate) const BATCHING_RETRY_READS: u32 = 31;
/// A client that writes its pipeline before it reads the replies blocks at this bound.
/// If then neither side makes progress for this long, the server reads the rest of the pipeline.
pub(crate) const DEADLOCK_MS: u64 = 1000;
/// Unsent replies above which nothing is read from a client that has not authenticated. Otherwise
/// anyone could fill the memory by not reading the errors.
pub(crate) const UNAUTHENTICATED_OUTPUT_BYTES: u64 = 16 * 1024;
/// Batches of a connection's replies that wait for replicas one by one. Further ones join the last.
pub(crate) const HELD_BATCHES_MAX: usize = 64;
/// Clients that this task wakes before its worker polls its sockets.
pub(crate) const WAKE_BATCH: usize = 32;
/// Subscriptions that a closing connection removes in one step.
pub(crate) const UNSUBSCRIBE_BATCH: usize = 1024;
/// Interval at which a worker checks a share of its connections for timeouts and limits.
pub(crate) const CLIENT_CHECK_PERIOD_MS: u64 = 100;
/// Connections to `admin-port`. A further one displaces the oldest.
pub(crate) const ADMIN_CLIENTS_MAX: usize = 8;
/// Checks that together cover every connection once.
pub(crate) const CLIENT_CHECK_SLICES: usize = 10;

const _: () = assert!(
    READ_MIN_BYTES <= READ_GROWTH_BYTES
        && READ_GROWTH_BYTES <= READ_BYTES
        && READ_BYTES <= BACKPRESSURE_MAX_BYTES
);

/// File descriptors reserved for listeners, log, probes and metrics.
pub(crate) const DESCRIPTORS_RESERVED: u64 = 32;
/// File descriptors of the runtime of one thread.
pub(crate) const DESCRIPTORS_PER_RUNTIME: u64 = 4;
/// Published messages that a worker delivers before it serves other connections.
pub(crate) const PUBSUB_DELIVERY_MESSAGES: usize = 64;
/// Subscribers that receive these messages before that. Those of the last message may exceed the
/// bound.
pub(crate) const PUBSUB_DELIVERY_SUBSCRIBERS: usize = 2048;
/// Links of gateways that a node accepts beyond `maxclients`.
pub(crate) const GATEWAY_LINKS_MAX: usize = 65_536;
