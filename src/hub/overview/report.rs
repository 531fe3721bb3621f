//! The report of one node: its part of the overview, which it sends to the node that a viewer has
//! asked.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::events::Event;
use crate::overview::keys::KeyUsage;
use crate::overview::model::{
    BusyClient, CompressionEffect, Condition, Load, Series, SlowCommand, WaitRow,
};
use larder_cluster_rules::health::Health;
use larder_cluster_rules::id::NodeId;

/// See the module. All its lists are bounded, to about 100 KB in all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Zero for a single server.
    pub id: NodeId,
    /// Identifies the process.
    pub run_id: String,
    pub name: String,
    pub zone: String,
    pub version: String,
    /// Unix time.
    pub started_ms: u64,
    pub condition: Condition,
    /// As in [`NodeRow`](super::model::NodeRow).
    pub waits_for: String,
    /// A problem that the other nodes cannot see, such as a failed snapshot.
    pub problem: Option<Health>,
    pub load: Load,
    pub saved_loads: u64,
    pub recent: Series,
    pub hour: Series,
    pub events: Vec<Event>,
    pub usage: KeyUsage,
    pub slow_commands: Vec<SlowCommand>,
    pub clients: Vec<BusyClient>,
    pub setup: Setup,
    pub waits: Vec<WaitRow>,
    pub storage: Storage,
}

impl Report {
    /// The report as it travels between nodes.
    pub fn encode(&self) -> Vec<u8> {
        // Encoding simple fields into memory cannot fail.
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Reads the result of [`Self::encode`]; `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// A node's statistics of compression, and the disk space for its next snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Storage {
    pub compression: CompressionEffect,
    pub gain: Gain,
    /// The memory for which exempt values wait to become plain.
    pub lacking_bytes: u64,
    /// Whether compression is on, and a user may read only some of the keys.
    pub mixes_users: bool,
    /// `None` unless the node saves snapshots without a command.
    pub disk: Option<DiskRoom>,
}

/// The memory that a node would save with compression if that is off, and otherwise the memory that
/// does not shrink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gain {
    /// The node is less than half full and compresses nothing, or has too few values.
    #[default]
    Unknown,
    /// Its first estimate is under way.
    Pending,
    Estimated {
        used_bytes: u64,
        saved_bytes: u64,
    },
    /// See [`Obstacles`](larder_store::compression::obstacles::Obstacles).
    Limited {
        used_bytes: u64,
        large_bytes: u64,
        long_bytes: u64,
        random_bytes: u64,
        exempt_bytes: u64,
    },
}

/// The estimated size of a node's next snapshot, and the free space on the disk of `dir`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRoom {
    pub needed_bytes: u64,
    pub free_bytes: u64,
}

/// One node's part of the checks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The parameters that should be equal on all nodes, by their name.
    pub settings: BTreeMap<String, String>,
    /// `None` without `dir`.
    pub snapshot: Option<Snapshot>,
    /// The certificate that expires first; `None` without TLS.
    pub certificate: Option<Certificate>,
    /// `None` if there have been none.
    pub refusals: Option<Refusals>,
}

/// The requests that a node has refused since its start, because their keys were in several slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusals {
    pub count: u64,
    /// The Unix time of the last one, to within a second.
    pub last_ms: u64,
}

/// The last snapshot of a node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Unix time; `None` if this process has saved none.
    pub saved_ms: Option<u64>,
    /// Whether the last attempt has failed.
    pub has_failed: bool,
}

/// A certificate that a node uses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    /// The parameter with its file.
    pub parameter: String,
    /// Unix time.
    pub expires_ms: u64,
}
