//! Fixed bounds of the gateway. Those that other crates need, too, are in [`larder_base::limits`].

use std::time::Duration;

/// Requests of one gateway connection that await replies of other nodes.
pub(crate) const GATEWAY_PENDING_MAX: usize = 512;
/// Requests of one gateway connection that may be in flight whatever the expected size of their
/// replies.
pub(crate) const GATEWAY_PENDING_MIN: usize = 4;
/// Least expected size of a reply at the beginning of a pipeline, because earlier pipelines say
/// little about it.
pub(crate) const GATEWAY_REPLY_RESET_BYTES: usize = 16 * 1024;
/// Least room in `maxmemory-clients` that a request in flight takes, because a large reply may
/// follow many small ones. It is also the expected size of a connection's first reply.
pub(crate) const GATEWAY_REPLY_ROOM_BYTES: usize = 32 * 1024;
/// Links for scripts from one worker to one node, for each protocol. Beyond that, scripts share
/// links.
pub(crate) const GATEWAY_SCRIPT_UPSTREAMS: usize = 32;
/// Scripts that share a link as long as it answers, so that short ones are sent together.
pub(crate) const GATEWAY_SCRIPTS_PER_UPSTREAM: usize = 16;
/// A script link that has been silent for this long gets further scripts only if all links are
/// silent.
pub(crate) const GATEWAY_SCRIPT_SLOW: Duration = Duration::from_millis(1);
/// Scripts and libraries that a link remembers as loaded. Beyond that, it forgets them all and
/// loads them again.
pub(crate) const GATEWAY_SYNCED_SCRIPTS_MAX: usize = 4096;
/// Requests queued on one upstream link.
pub(crate) const GATEWAY_UPSTREAM_REQUESTS: usize = 65_536;
/// Longest reply that the gateway accepts from another node.
pub(crate) const GATEWAY_REPLY_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// Size of the large values that one worker copies between slots at the same time. A larger one is
/// copied alone.
pub(crate) const GATEWAY_TRANSFER_BYTES: usize = 4 * 1024 * 1024;
/// Retry interval of a request whose slot has no owner.
pub const GATEWAY_RETRY: Duration = Duration::from_millis(20);
/// A link is silent if a request has been waiting for this long without any input. It sends no
/// further request then.
pub const GATEWAY_SILENCE: Duration = Duration::from_millis(50);
/// MOVED redirects that a request follows at once. It pauses before each further one.
pub(crate) const GATEWAY_REDIRECTS_MAX: u32 = 5;
/// A blocking command that has had no reply for this long has been blocked at its node.
pub(crate) const GATEWAY_BLOCKED_MIN: Duration = Duration::from_millis(500);
/// Upstreams that a worker keeps for the next client that needs one of its own, without a
/// handshake.
pub(crate) const GATEWAY_SPARE_UPSTREAMS: usize = 64;
/// A link for invalidations is opened anew after this long without a sign of life.
pub(crate) const GATEWAY_FEED_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a node that has left the cluster may still answer on its links.
pub(crate) const GATEWAY_REMOVED_NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// An upstream link is closed after this long without use.
pub(crate) const GATEWAY_IDLE: Duration = Duration::from_secs(60);
/// Interval at which a worker checks its upstream links.
pub(crate) const GATEWAY_TICK: Duration = Duration::from_millis(100);
/// Size of a read from an upstream link.
pub(crate) const GATEWAY_READ_BYTES: usize = 64 * 1024;
