//! Reasons to reject a peer's connection or message, with a counter each and at most one log line a
//! minute.
//!
//! A log line has the address of the peer and the reason, but no data that the peer sent.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;

use crate::limits::{PEER_FAULT_RECENT, PEER_LOG_PERIOD};
use larder_base::clock::{Clock, MonoTime};
use larder_base::lock::Mutex;

/// Reason that a connection or message of a peer was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The first bytes are not those of a Larder node.
    #[error(
        "not the protocol between nodes; cluster-seeds needs a node's cluster-port (by default port + 10000), and a client needs its port"
    )]
    UnknownProtocol,
    /// The cluster's name is the same, but the versions of the protocol differ.
    #[error(
        "different version of the protocol between nodes; stop all nodes, and start the new version of Larder on each"
    )]
    WrongVersion,
    #[error("different cluster-name")]
    WrongClusterName,
    #[error("different cluster-secret")]
    WrongSecret,
    /// Name and secret match, but the cluster was bootstrapped separately.
    #[error("different cluster with the same name")]
    WrongClusterId,
    /// The peer has the id of a member whose process is another one.
    #[error("another process has the same node id; one of them has a copy of the other's dir")]
    DuplicateNode,
    #[error("handshake timed out")]
    HandshakeTimeout,
    /// The connection ended within a message.
    #[error("connection ended within a message")]
    Truncated,
    /// A message is longer than its link class allows.
    #[error("message too long")]
    Oversized,
    /// A frame fails authentication: it was modified, replayed or left out.
    #[error("frame modified, replayed or missing")]
    Tampered,
    /// An authentic frame has invalid content.
    #[error("malformed message")]
    Malformed,
    /// This node has too many connections or handshakes.
    #[error("too many connections")]
    TooManyConnections,
    /// The peer does not respond to pings.
    #[error("no response to pings")]
    Unresponsive,
    /// The peer is this node.
    #[error("connection to itself")]
    SelfConnection,
    /// A newer connection of the same peer took its place.
    #[error("replaced by a newer connection")]
    Replaced,
    /// A notification cannot be decoded. The connection stays open.
    #[error("undecodable message")]
    Undecodable,
    /// A gossip message cannot be decoded. The connection stays open.
    #[error("undecodable gossip message")]
    UndecodableGossip,
    /// The gossiped metadata of a node cannot be decoded. The node is ignored.
    #[error("undecodable metadata")]
    InvalidMetadata,
    /// The gossip queue is full. The connection stays open.
    #[error("gossip queue full")]
    GossipOverload,
    /// A process sent changes although it is no member, or has not attached this node.
    #[error("outdated stream of changes")]
    OldStream,
    /// Changes for a replica are missing before these. Their primary sends them again.
    #[error("earlier changes are missing")]
    MissingChangesets,
    /// A node sent changes of a slot that this node does not replicate from it.
    #[error("changes of a slot that this node does not replicate from the sender")]
    ForeignSlot,
    /// A primary sent a longer atomic batch than this node allows.
    #[error("more changes than allowed")]
    ReplicationOverload,
}

impl PeerError {
    /// All reasons, in the order of their counters.
    pub const ALL: [Self; 23] = [
        Self::UnknownProtocol,
        Self::WrongVersion,
        Self::WrongClusterName,
        Self::WrongSecret,
        Self::WrongClusterId,
        Self::DuplicateNode,
        Self::HandshakeTimeout,
        Self::Truncated,
        Self::Oversized,
        Self::Tampered,
        Self::Malformed,
        Self::TooManyConnections,
        Self::Unresponsive,
        Self::SelfConnection,
        Self::Replaced,
        Self::Undecodable,
        Self::UndecodableGossip,
        Self::InvalidMetadata,
        Self::GossipOverload,
        Self::OldStream,
        Self::MissingChangesets,
        Self::ForeignSlot,
        Self::ReplicationOverload,
    ];

    /// Label of the reason in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::UnknownProtocol => "unknown_protocol",
            Self::WrongVersion => "wrong_version",
            Self::WrongClusterName => "wrong_cluster_name",
            Self::WrongSecret => "wrong_secret",
            Self::WrongClusterId => "wrong_cluster",
            Self::DuplicateNode => "duplicate_node",
            Self::HandshakeTimeout => "handshake_timeout",
            Self::Truncated => "truncated",
            Self::Oversized => "oversized",
            Self::Tampered => "tampered",
            Self::Malformed => "malformed",
            Self::TooManyConnections => "too_many_connections",
            Self::Unresponsive => "unresponsive",
            Self::SelfConnection => "self_connection",
            Self::Replaced => "replaced",
            Self::Undecodable => "undecodable",
            Self::UndecodableGossip => "undecodable_gossip",
            Self::InvalidMetadata => "invalid_metadata",
            Self::GossipOverload => "gossip_overload",
            Self::OldStream => "old_stream",
            Self::MissingChangesets => "missing_changesets",
            Self::ForeignSlot => "foreign_slot",
            Self::ReplicationOverload => "replication_overload",
        }
    }

    /// Whether the error occurs in normal operation: it is counted, but not logged.
    fn is_expected(self) -> bool {
        matches!(
            self,
            Self::Unresponsive
                | Self::SelfConnection
                | Self::Replaced
                | Self::GossipOverload
                | Self::OldStream
        )
    }

    /// Consequence of the error, for the log.
    fn consequence(self) -> &'static str {
        match self {
            Self::Undecodable
            | Self::UndecodableGossip
            | Self::GossipOverload
            | Self::OldStream
            | Self::MissingChangesets
            | Self::ForeignSlot
            | Self::ReplicationOverload => "dropped a peer message",
            Self::InvalidMetadata => "ignored a peer",
            _ => "rejected a peer connection",
        }
    }
}

impl From<PeerError> for io::Error {
    fn from(error: PeerError) -> Self {
        Self::other(error)
    }
}

/// Counters of rejected connections and messages, by reason.
#[derive(Debug)]
pub struct PeerErrorCounters {
    clock: Clock,
    counters: [PeerErrorCounter; PeerError::ALL.len()],
}

#[derive(Debug, Default)]
struct PeerErrorCounter {
    count: AtomicU64,
    /// Time of the last error, as a [`MonoTime`].
    seen_at: AtomicU64,
    /// Time of the last log line, and the count then.
    logged: Mutex<Option<(MonoTime, u64)>>,
}

impl PeerErrorCounters {
    /// Creates counters at zero.
    pub fn new(clock: Clock) -> Self {
        Self {
            clock,
            counters: std::array::from_fn(|_| PeerErrorCounter::default()),
        }
    }

    /// Counts an error of `peer`, and logs it unless the reason was logged within
    /// [`PEER_LOG_PERIOD`].
    pub fn record(&self, error: PeerError, peer: SocketAddr) {
        let counter = &self.counters[error as usize];
        let count = counter.count.fetch_add(1, Ordering::Relaxed) + 1;
        let now = self.clock.mono_time();
        counter.seen_at.store(now.as_nanos(), Ordering::Relaxed);
        if error.is_expected() {
            return;
        }
        let mut logged = counter.logged.lock();
        let (logged_at, last_count) = logged.unwrap_or_default();
        if logged.is_none() || now.since(logged_at) >= PEER_LOG_PERIOD {
            *logged = Some((now, count));
            let times = count - last_count;
            warn!(%peer, reason = error.name(), times, "{}: {error}", error.consequence());
        }
    }

    /// Returns the current reason to reject peers, if it is their configuration or version.
    pub(crate) fn misconfigured(&self) -> Option<PeerError> {
        let now = self.clock.mono_time();
        let is_recent = |error: &PeerError| {
            let seen_at = self.counters[*error as usize]
                .seen_at
                .load(Ordering::Relaxed);
            self.get(*error) > 0 && now.since(MonoTime::from_nanos(seen_at)) < PEER_FAULT_RECENT
        };
        [
            PeerError::WrongSecret,
            PeerError::WrongClusterName,
            PeerError::WrongVersion,
            PeerError::WrongClusterId,
        ]
        .into_iter()
        .find(is_recent)
    }

    /// Number of errors with this reason.
    pub fn get(&self, error: PeerError) -> u64 {
        self.counters[error as usize].count.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::{PeerError, PeerErrorCounters};
    use crate::limits::PEER_FAULT_RECENT;
    use larder_base::clock::{Clock, millis};

    #[test]
    fn a_misconfiguration_expires_when_it_is_no_longer_seen() {
        let clock = Clock::manual(1_000_000);
        let errors = PeerErrorCounters::new(clock.clone());
        assert_eq!(errors.misconfigured(), None);
        let peer = ([127, 0, 0, 1], 1).into();
        errors.record(PeerError::Unresponsive, peer);
        assert_eq!(errors.misconfigured(), None);
        errors.record(PeerError::WrongSecret, peer);
        assert_eq!(errors.misconfigured(), Some(PeerError::WrongSecret));
        clock.advance_ms(millis(PEER_FAULT_RECENT));
        assert_eq!(errors.misconfigured(), None);
    }

    #[test]
    fn counters_match_the_order_of_reasons() {
        for (index, error) in PeerError::ALL.into_iter().enumerate() {
            assert_eq!(error as usize, index, "{error}");
        }
    }
}
