//! Wire format between nodes: the greeting before encryption, and the messages after it. Pure: no
//! sockets.
//!
//! A message has a header of [`HEADER_BYTES`] (kind, id, length) and a body. It is split into
//! fragments of at most [`FRAGMENT_MAX_BYTES`], and each fragment is encrypted as one Noise
//! message. The first fragment starts with the header. Fragments of two messages never mix. So a
//! reader holds at most one incomplete message, of the length that its link class allows, and it
//! allocates memory only for bytes that have arrived.
//!
//! The first message of each side is its [`PeerHello`]. A node sends it again when its identity
//! changes.

use std::net::SocketAddr;

use blake2::{Blake2s256, Digest};
use serde::{Deserialize, Serialize};

use crate::limits::{PEER_BULK_MAX_BYTES, PEER_HELLO_MAX_BYTES, PEER_REPLICATION_MAX_BYTES};
use crate::transport::peer_error::PeerError;
use larder_base::limits::{PEER_CONTROL_MAX_BYTES, PEER_PUBLISH_MAX_BYTES};
use larder_cluster_rules::id::{ClusterId, NodeId, NodeProcess};

/// Length of the greeting before encryption.
pub const GREETING_BYTES: usize = 16;
/// Length of a message header: kind, id and body length.
pub const HEADER_BYTES: usize = 9;
/// Maximum length of a fragment: a Noise message (65,535 bytes) without its tag.
pub(crate) const FRAGMENT_MAX_BYTES: usize = 65_535 - 16;

const MAGIC: &[u8; 6] = b"larder";

const _: () = assert!(HEADER_BYTES + PEER_HELLO_MAX_BYTES <= FRAGMENT_MAX_BYTES);
const _: () = assert!(PEER_PUBLISH_MAX_BYTES <= u32::MAX as usize);

/// Purpose of a connection. Each class has its own connections, so that bulk data never delays
/// control messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LinkClass {
    /// Gossip, Raft and leases: small and urgent.
    Control,
    /// Keys of slot migrations, and first copies for replicas.
    Bulk,
    /// Messages that clients publish.
    Publish,
    /// The stream of changes from the sender with this number, and its acknowledgements. After the
    /// hellos, such a link leaves the pool.
    Replication(u8),
    /// Requests that a gateway forwards. After the hellos, such a link leaves the pool and has no
    /// messages.
    Gateway,
}

impl LinkClass {
    pub const ALL: [Self; 5] = [
        Self::Control,
        Self::Bulk,
        Self::Publish,
        Self::Replication(0),
        Self::Gateway,
    ];

    /// Whether the replication threads serve the connections that this node accepts.
    pub(crate) fn carries_client_data(self) -> bool {
        matches!(self, Self::Bulk | Self::Publish | Self::Replication(_))
    }

    /// Maximum length of a message body.
    pub fn body_max_bytes(self) -> usize {
        match self {
            Self::Control => PEER_CONTROL_MAX_BYTES,
            Self::Bulk => PEER_BULK_MAX_BYTES,
            Self::Publish => PEER_PUBLISH_MAX_BYTES,
            Self::Replication(_) => PEER_REPLICATION_MAX_BYTES,
            Self::Gateway => 0,
        }
    }
}

/// The port of [`PeerHello::dialed_addr`] if the initiator only wants the responder's hello. Such a
/// connection replaces no other one.
pub(crate) const IDENTIFY_PORT: u16 = 0;

/// Identity of a node, sent after the Noise handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHello {
    /// Both ends send the same class.
    pub class: LinkClass,
    pub node_id: NodeId,
    /// Higher at each later start of the node.
    pub incarnation: u64,
    /// Not bootstrapped while the node belongs to no cluster.
    pub cluster: ClusterId,
    pub peer_addr: SocketAddr,
    /// The address that the initiator connected to. The responder sends its own address, or
    /// repeats one with [`IDENTIFY_PORT`] if its machine has that.
    pub dialed_addr: SocketAddr,
    pub cluster_name: String,
}

impl PeerHello {
    /// The process at the other end.
    pub fn process(&self) -> NodeProcess {
        NodeProcess {
            id: self.node_id,
            incarnation: self.incarnation,
        }
    }

    /// Encodes the hello as a message body.
    pub fn encode(&self) -> Vec<u8> {
        // Encoding simple fields into memory cannot fail. An empty body would be rejected as
        // malformed.
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Decodes a message body.
    pub fn decode(body: &[u8]) -> Result<Self, PeerError> {
        if body.len() > PEER_HELLO_MAX_BYTES {
            return Err(PeerError::Oversized);
        }
        postcard::from_bytes(body).map_err(|_| PeerError::Malformed)
    }
}

/// Builds the greeting: the protocol's name and version, and a short hash of the cluster name.
///
/// With it a peer can tell a wrong name from a wrong secret. It is sent unencrypted, and the
/// handshake authenticates it.
pub fn greeting(cluster_name: &str, protocol: u16) -> [u8; GREETING_BYTES] {
    let hash = Blake2s256::new_with_prefix(b"larder cluster-name\0")
        .chain_update(cluster_name)
        .finalize();
    let mut greeting = [0; GREETING_BYTES];
    greeting[..6].copy_from_slice(MAGIC);
    greeting[6..8].copy_from_slice(&protocol.to_be_bytes());
    greeting[8..].copy_from_slice(&hash[..8]);
    greeting
}

/// Compares the greeting of a peer with this node's own.
pub fn check_greeting(
    theirs: &[u8; GREETING_BYTES],
    ours: &[u8; GREETING_BYTES],
) -> Result<(), PeerError> {
    if theirs[..6] != ours[..6] {
        Err(PeerError::UnknownProtocol)
    } else if theirs[8..] != ours[8..] {
        Err(PeerError::WrongClusterName)
    } else if theirs != ours {
        Err(PeerError::WrongVersion)
    } else {
        Ok(())
    }
}

/// Type of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    /// Carries a [`PeerHello`].
    Hello,
    /// A request, which expects a reply with the same id.
    Call,
    Reply,
    /// Takes the place of a reply when too many requests are in progress.
    Busy,
    /// A message without a reply.
    Notification,
    /// Expects a [`MessageKind::Pong`].
    Ping,
    Pong,
}

impl MessageKind {
    fn from_byte(byte: u8) -> Option<Self> {
        const ALL: [MessageKind; 7] = [
            MessageKind::Hello,
            MessageKind::Call,
            MessageKind::Reply,
            MessageKind::Busy,
            MessageKind::Notification,
            MessageKind::Ping,
            MessageKind::Pong,
        ];
        ALL.get(usize::from(byte)).copied()
    }

    fn body_max_bytes(self, class: LinkClass) -> usize {
        match self {
            Self::Hello => PEER_HELLO_MAX_BYTES,
            Self::Call | Self::Reply | Self::Notification => class.body_max_bytes(),
            Self::Busy | Self::Ping | Self::Pong => 0,
        }
    }
}

/// A message, reassembled from its fragments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireMessage {
    pub kind: MessageKind,
    /// Matches a reply to its request; 0 for messages without a reply.
    pub id: u32,
    pub body: Vec<u8>,
}

/// Splits a message into fragments. Only the first has a header; header and body part are encrypted
/// together.
pub fn fragments(
    kind: MessageKind,
    id: u32,
    body: &[u8],
) -> impl Iterator<Item = (Option<[u8; HEADER_BYTES]>, &[u8])> {
    let mut header = [0; HEADER_BYTES];
    header[0] = kind as u8;
    header[1..5].copy_from_slice(&id.to_be_bytes());
    header[5..].copy_from_slice(&(body.len() as u32).to_be_bytes());
    let (first, rest) = body.split_at(body.len().min(FRAGMENT_MAX_BYTES - HEADER_BYTES));
    let rest = rest
        .chunks(FRAGMENT_MAX_BYTES)
        .map(|fragment| (None, fragment));
    std::iter::once((Some(header), first)).chain(rest)
}

/// Joins fragments into messages.
#[derive(Debug)]
pub struct Reassembler {
    class: LinkClass,
    unfinished: Option<(WireMessage, usize)>,
}

impl Reassembler {
    /// Creates a reassembler for a connection of `class`.
    pub fn new(class: LinkClass) -> Self {
        Self {
            class,
            unfinished: None,
        }
    }

    /// Whether a message has started and is incomplete.
    pub fn is_incomplete(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Adds the next fragment. Returns the message when it is complete.
    pub fn push(&mut self, fragment: &[u8]) -> Result<Option<WireMessage>, PeerError> {
        let (mut message, length) = match self.unfinished.take() {
            Some(_) if fragment.is_empty() => return Err(PeerError::Malformed),
            Some((mut message, length)) => {
                message.body.extend_from_slice(fragment);
                (message, length)
            }
            None => self.start_message(fragment)?,
        };
        if message.body.len() > length {
            return Err(PeerError::Malformed);
        }
        if message.body.len() == length {
            message.body.shrink_to_fit();
            return Ok(Some(message));
        }
        self.unfinished = Some((message, length));
        Ok(None)
    }

    fn start_message(&self, fragment: &[u8]) -> Result<(WireMessage, usize), PeerError> {
        let Some((header, start)) = fragment.split_first_chunk::<HEADER_BYTES>() else {
            return Err(PeerError::Malformed);
        };
        let [kind, id @ .., l0, l1, l2, l3] = *header;
        let kind = MessageKind::from_byte(kind).ok_or(PeerError::Malformed)?;
        let length = u32::from_be_bytes([l0, l1, l2, l3]) as usize;
        if length > kind.body_max_bytes(self.class) {
            return Err(PeerError::Oversized);
        }
        Ok((
            WireMessage {
                kind,
                id: u32::from_be_bytes(id),
                body: start.to_vec(),
            },
            length,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{LinkClass, PeerHello};
    use crate::limits::PEER_HELLO_MAX_BYTES;
    use larder_base::limits::CLUSTER_NAME_MAX_BYTES;
    use larder_cluster_rules::id::{ClusterId, NodeId};

    #[test]
    fn the_longest_hello_fits() {
        let addr = ([u16::MAX; 8], u16::MAX).into();
        let hello = PeerHello {
            class: LinkClass::Publish,
            node_id: NodeId([u8::MAX; 20]),
            incarnation: u64::MAX,
            cluster: ClusterId(u128::MAX),
            peer_addr: addr,
            dialed_addr: addr,
            cluster_name: "n".repeat(CLUSTER_NAME_MAX_BYTES),
        };
        assert!(hello.encode().len() <= PEER_HELLO_MAX_BYTES);
        assert_eq!(PeerHello::decode(&hello.encode()), Ok(hello));
    }
}
