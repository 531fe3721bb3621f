//! A node as the slot table lists it.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::TableVersion;
use crate::id::{NodeId, NodeProcess};
use larder_base::clock::UnixTime;

/// Network from which a client sees the cluster. It decides which addresses the client is given.
///
/// It follows from the port to which the client connected, not from the client's address, which NAT
/// may have changed. A client that reaches the external port of one node reaches those of all, if
/// the port mappings are set up alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientNetwork {
    /// The network of the nodes themselves.
    #[default]
    Internal,
    /// Another network, which reaches the nodes by mapped ports or translated addresses.
    External,
}

/// Addresses at which clients reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAddress {
    /// IP address, or the announced name if `hostname` is preferred; never empty.
    pub host: String,
    pub port: u16,
    /// Announced host name; empty for none.
    pub hostname: String,
    /// 0 without a gateway.
    pub gateway_port: u16,
    /// 0 without a Sentinel port.
    pub sentinel_port: u16,
    /// Address or name for external clients; empty if they use `host` and `port`.
    pub external_host: String,
    /// Valid only with an `external_host`.
    pub external_port: u16,
}

impl ClientAddress {
    /// Host and port for clients on that network.
    pub fn endpoint_for(&self, network: ClientNetwork) -> (&str, u16) {
        match network {
            ClientNetwork::External if !self.external_host.is_empty() => {
                (&self.external_host, self.external_port)
            }
            ClientNetwork::Internal | ClientNetwork::External => (&self.host, self.port),
        }
    }

    /// The announced host name, or else the host. Sentinel has only one field for both, and TLS
    /// needs the name.
    pub fn name_or_host(&self) -> &str {
        if self.hostname.is_empty() {
            &self.host
        } else {
            &self.hostname
        }
    }

    /// Announced host name, if it is valid on that network and differs from the host.
    pub fn hostname_for(&self, network: ClientNetwork) -> Option<&str> {
        let uses_host = self.endpoint_for(network).0 == self.host;
        let differs = uses_host && !self.hostname.is_empty() && self.hostname != self.host;
        differs.then_some(self.hostname.as_str())
    }
}

/// Whether a member receives slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipState {
    /// Owns its share of the slots.
    Active,
    /// Gives all its slots away, and will leave for good.
    Draining,
    /// Gives the slots with replicas away, and will return with its snapshot. Its share stays
    /// reserved.
    Restarting,
}

/// The time in which a member has no lease and gets none: it has stopped, crashed, or does not
/// answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    /// Table version that began it.
    pub version: TableVersion,
    /// Time of its begin, for operators.
    #[serde(rename = "since_ms")]
    pub since: UnixTime,
    /// Time for which the slots without another copy wait for the member; 0 after that time (R13).
    pub wait_s: u32,
    /// The table forgets the member after the wait, because another node or an operator has
    /// replaced it.
    pub is_replaced: bool,
    /// The leader has declared the member dead, because its lease had expired. Otherwise it has
    /// announced its stop.
    pub has_failed: bool,
}

impl Absence {
    /// [`Self::wait_s`] as a duration.
    pub fn wait(self) -> Duration {
        Duration::from_secs(self.wait_s.into())
    }
}

/// The reason why the leader has made a member [step aside](crate::sickness).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sickness {
    /// It answers much more slowly than the others. It delays their writes as their replica, too.
    Slow,
    /// It is at one end of a broken path.
    CutOff,
}

impl Sickness {
    /// The end of a sentence on the member, after "because".
    pub fn reason(self) -> &'static str {
        match self {
            Self::Slow => "it answered much more slowly than the other nodes",
            Self::CutOff => "one of its paths was broken",
        }
    }

    /// The word in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Slow => "slow",
            Self::CutOff => "cut_off",
        }
    }
}

/// Node in the slot table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    /// Number of this process of the node; a restart increases it.
    pub incarnation: u64,
    /// Name of its machine or container, and its client port, as in `cache-2:6379`.
    pub name: String,
    pub client_address: ClientAddress,
    /// Address for other nodes.
    pub peer_address: SocketAddr,
    /// Failure domain; empty for none.
    pub zone: String,
    /// Share of slots relative to the other members; 0 for none.
    pub weight: u64,
    pub state: MembershipState,
    /// Duration of its leases, under every leader: its `cluster-node-timeout`.
    pub lease_ms: u32,
    /// Whether it has a directory, and so can return after the end of its process.
    pub has_dir: bool,
    /// Table version at which this process joined, or returned from an absence. The table sets it.
    pub joined_at: TableVersion,
    /// `None` while the member is present. The table sets it.
    pub absence: Option<Absence>,
    /// The leader sets it. It outlasts an absence, but not the process.
    pub sickness: Option<Sickness>,
}

impl Member {
    /// An active member with a weight of 1. The other properties are empty.
    pub fn new(process: NodeProcess, peer_address: SocketAddr) -> Self {
        Self {
            id: process.id,
            incarnation: process.incarnation,
            name: String::new(),
            client_address: ClientAddress::default(),
            peer_address,
            zone: String::new(),
            weight: 1,
            state: MembershipState::Active,
            lease_ms: 0,
            has_dir: false,
            joined_at: TableVersion::NONE,
            absence: None,
            sickness: None,
        }
    }

    /// The process of the node that is the member.
    pub fn process(&self) -> NodeProcess {
        NodeProcess {
            id: self.id,
            incarnation: self.incarnation,
        }
    }

    /// Duration of its leases.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.into())
    }

    /// Whether it gets leases.
    #[inline]
    pub fn is_present(&self) -> bool {
        self.absence.is_none()
    }

    /// Whether it is absent, and its keys may still return.
    pub fn is_awaited(&self) -> bool {
        self.absence.is_some_and(|absence| absence.wait_s > 0)
    }

    /// Whether it is present and has no plan to stop.
    pub fn is_active(&self) -> bool {
        self.is_present() && self.state == MembershipState::Active
    }

    /// Whether it is about to stop for a restart, or is awaited after that.
    pub fn is_restarting(&self) -> bool {
        self.state == MembershipState::Restarting && (self.is_present() || self.is_awaited())
    }

    /// Whether it has had to step aside.
    pub fn is_sick(&self) -> bool {
        self.sickness.is_some()
    }

    /// Whether it has had to step aside because it is slow.
    pub fn is_slow(&self) -> bool {
        self.sickness == Some(Sickness::Slow)
    }

    /// Its weight in placements.
    pub(crate) fn share(&self) -> u64 {
        if self.is_sick() { 0 } else { self.weight }
    }

    /// Whether it receives slots of other members now, as their owner or replica.
    pub fn accepts_slots(&self) -> bool {
        self.is_active() && self.share() > 0
    }
}
