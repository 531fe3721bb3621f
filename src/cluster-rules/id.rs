//! Ids of nodes and clusters.
//!
//! A node id has 20 random bytes and is shown as 40 hex digits, as in Redis. It lives as long as
//! the node's data directory, or as long as the process if there is none. A cluster id is drawn
//! once, at bootstrap, and never changes: two clusters never merge.

use std::fmt;

use serde::{Deserialize, Serialize};

use larder_base::rng::Rng;

/// Length of a node id in bytes. Its text has twice as many hex digits.
pub const NODE_ID_BYTES: usize = 20;

/// One process of a node. A restarted node keeps its id and has a higher incarnation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeProcess {
    pub id: NodeId,
    pub incarnation: u64,
}

/// The process that listens at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occupant {
    Process(NodeProcess),
    /// The process has answered, but the address is not its own. A load balancer may lead other
    /// nodes to another process.
    Forwarded(NodeProcess),
    /// The port is closed, or belongs to no node of this cluster.
    None,
    /// There was no answer: the machine is gone or unreachable, or the process is suspended.
    Unknown,
}

/// Id of a node, ordered by its bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; NODE_ID_BYTES]);

impl NodeId {
    /// Draws a random id.
    pub fn random(rng: &mut Rng) -> Self {
        let mut bytes = [0; NODE_ID_BYTES];
        for chunk in bytes.chunks_mut(8) {
            let random = rng.next_u64().to_le_bytes();
            chunk.copy_from_slice(&random[..chunk.len()]);
        }
        Self(bytes)
    }

    /// Parses 40 hex digits, or returns `None`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut bytes = [0; NODE_ID_BYTES];
        if text.len() != 2 * NODE_ID_BYTES {
            return None;
        }
        for (byte, &[high, low]) in bytes.iter_mut().zip(text.as_chunks().0) {
            let high = char::from(high).to_digit(16)?;
            let low = char::from(low).to_digit(16)?;
            *byte = (high << 4 | low) as u8;
        }
        Some(Self(bytes))
    }

    /// First eight hex digits, enough to tell nodes apart in a log line.
    pub fn short(self) -> String {
        self.to_string()[..8].to_owned()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Id of a cluster; 0 before bootstrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Draws a random id, never 0.
    pub fn random(rng: &mut Rng) -> Self {
        Self(u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()) | 1)
    }

    /// Whether the cluster exists, that is, whether the id is not 0.
    pub fn is_bootstrapped(self) -> bool {
        self.0 != 0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{NODE_ID_BYTES, NodeId};
    use larder_base::rng::Rng;

    #[test]
    fn an_id_is_shown_as_forty_hex_digits() {
        let id = NodeId::random(&mut Rng::seeded(1));
        let text = id.to_string();
        assert_eq!(text.len(), 2 * NODE_ID_BYTES);
        assert_eq!(NodeId::parse(text.as_bytes()), Some(id));
        assert_eq!(NodeId::parse(&text.as_bytes()[1..]), None);
        assert_eq!(NodeId::parse("g".repeat(40).as_bytes()), None);
        assert_eq!(id.short(), text[..8]);
    }
}
