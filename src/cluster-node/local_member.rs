//! This node as a member of the cluster: the properties that it registers in the slot table, and
//! its departure.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use larder_base::lock::{Mutex, RwLock};
use larder_cluster_rules::slot_table::{Member, MembershipState, TableVersion};

/// The process of this node as a member; see the module.
pub struct LocalMember {
    properties: RwLock<Member>,
    status_reason: Mutex<String>,
    /// [`Member::joined_at`] of the earlier process that is known to serve no more.
    replaceable: Mutex<Option<TableVersion>>,
    has_left: AtomicBool,
    /// Whether the node has left, and the others no longer need its vote.
    departed: watch::Sender<bool>,
    registration_requested: Notify,
}

impl LocalMember {
    /// Creates a member that has yet to be registered.
    pub fn new(properties: Member) -> Self {
        Self {
            properties: RwLock::new(properties),
            status_reason: Mutex::default(),
            replaceable: Mutex::default(),
            has_left: AtomicBool::new(false),
            departed: watch::Sender::new(false),
            registration_requested: Notify::new(),
        }
    }

    /// The properties to register.
    pub fn properties(&self) -> Member {
        self.properties.read().clone()
    }

    /// The advertised address for other nodes.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        self.properties.read().peer_address
    }

    /// Length of this node's leases.
    pub(crate) fn lease(&self) -> Duration {
        self.properties.read().lease()
    }

    /// The longest delay to expect of a node that is busy but alive. It grows with a long lease,
    /// but a short lease makes no node faster.
    pub(crate) fn patience(&self) -> Duration {
        const PATIENCE_MIN: Duration = Duration::from_secs(2);
        self.lease().max(PATIENCE_MIN)
    }

    /// Sets the state with which the node registers if the slot table does not list it.
    pub(crate) fn set_state(&self, state: MembershipState) {
        self.properties.write().state = state;
    }

    /// Sets the share of the slots relative to other nodes.
    pub fn set_weight(&self, weight: u64) {
        self.properties.write().weight = weight;
    }

    /// Sets the advertised address, and returns the one for other nodes. Clients get the new one if
    /// they shared the old.
    pub fn set_ip(&self, ip: IpAddr) -> SocketAddr {
        let mut properties = self.properties.write();
        if properties.client_address.host == properties.peer_address.ip().to_string() {
            properties.client_address.host = ip.to_string();
        }
        properties.peer_address.set_ip(ip);
        properties.peer_address
    }

    /// The reason that the node does not serve, for `CLUSTER INFO`. Empty if there is none.
    pub fn status_reason(&self) -> String {
        self.status_reason.lock().clone()
    }

    /// Sets the reason that the node does not serve.
    pub(crate) fn set_status_reason(&self, reason: String) {
        *self.status_reason.lock() = reason;
    }

    /// Asks for a registration of the current properties.
    pub(crate) fn request_registration(&self) {
        self.registration_requested.notify_one();
    }

    /// Waits for a call of [`Self::request_registration`].
    pub(crate) async fn registration_requested(&self) {
        self.registration_requested.notified().await;
    }

    /// Whether this process may register in the place of another one of its node.
    pub(crate) fn may_replace(&self, member: &Member) -> bool {
        *self.replaceable.lock() == Some(member.joined_at)
    }

    /// Records that an earlier process of this node serves no more.
    pub(crate) fn allow_replacement(&self, member: &Member) {
        *self.replaceable.lock() = Some(member.joined_at);
        self.request_registration();
    }

    /// Whether the node has left the cluster or stopped on request, and must not register.
    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Acquire)
    }

    /// Sets whether the node has left or stopped.
    pub(crate) fn set_left(&self, has_left: bool) {
        self.has_left.store(has_left, Ordering::Release);
    }

    /// Becomes true after the node has left, and the others no longer need its vote.
    pub fn departed(&self) -> watch::Receiver<bool> {
        self.departed.subscribe()
    }

    /// Marks the departure as complete.
    pub(crate) fn set_departed(&self) {
        self.departed.send_replace(true);
    }

    /// Allows a node that has left to register again.
    pub fn rejoin(&self) {
        self.set_state(MembershipState::Active);
        self.set_status_reason(String::new());
        self.set_left(false);
        self.departed.send_replace(false);
        self.request_registration();
    }
}
