//! Upstreams of one worker. They are opened on demand, and closed when they are idle or when their node is
//! silent or has left the cluster.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use crate::base::limits::GATEWAY_SCRIPT_UPSTREAMS;
use crate::cluster::routing::RoutingView;
use crate::cluster::slot_table::Member;
use crate::hub::Hub;
use crate::resp::reply::Proto;
use crate::server::gateway::upstream::{Purpose, Upstream};

/// Address, and whether the upstream uses RESP3.
type UpstreamKey = (SocketAddr, bool);

/// The worker's connections to the client ports of other nodes.
pub struct UpstreamPool {
    pub(super) hub: Arc<Hub>,
    shared: RefCell<HashMap<UpstreamKey, Rc<Upstream>>>,
    /// Upstreams for scripts. A slow script delays only those that were sent after it before it was known to be
    /// slow, or when all [`GATEWAY_SCRIPT_UPSTREAMS`] are in use.
    for_scripts: RefCell<HashMap<UpstreamKey, Vec<Rc<Upstream>>>>,
    /// Upstreams of a single client: at most one to watch keys and one for blocking commands.
    dedicated: RefCell<Vec<Weak<Upstream>>>,
}

impl UpstreamPool {
    /// Creates an empty pool.
    pub fn new(hub: &Arc<Hub>) -> Self {
        Self {
            hub: Arc::clone(hub),
            shared: RefCell::default(),
            for_scripts: RefCell::default(),
            dedicated: RefCell::default(),
        }
    }

    /// Returns the shared upstream to this address, and opens it if necessary.
    pub fn shared_upstream(&self, address: SocketAddr, proto: Proto) -> Rc<Upstream> {
        let mut upstreams = self.shared.borrow_mut();
        let key = (address, proto == Proto::Resp3);
        match upstreams.get(&key) {
            Some(upstream) if !upstream.is_closed() => Rc::clone(upstream),
            _ => {
                let upstream = Upstream::open(&self.hub, address, proto, Purpose::Requests);
                upstreams.insert(key, Rc::clone(&upstream));
                upstream
            }
        }
    }

    /// Returns an upstream for scripts that responds quickly. If there can be no more, it is the one with the
    /// fewest requests.
    pub fn script_upstream(&self, address: SocketAddr, proto: Proto) -> Rc<Upstream> {
        let mut upstreams = self.for_scripts.borrow_mut();
        let upstreams = upstreams.entry((address, proto == Proto::Resp3)).or_default();
        upstreams.retain(|upstream| !upstream.is_closed());
        let now_ns = self.hub.clock.mono_ns();
        if let Some(upstream) = upstreams.iter().find(|upstream| upstream.is_responsive(now_ns)) {
            return Rc::clone(upstream);
        }
        if upstreams.len() >= GATEWAY_SCRIPT_UPSTREAMS
            && let Some(upstream) = upstreams.iter().min_by_key(|upstream| upstream.in_flight())
        {
            return Rc::clone(upstream);
        }
        let upstream = Upstream::open(&self.hub, address, proto, Purpose::Scripts);
        upstreams.push(Rc::clone(&upstream));
        upstream
    }

    /// Opens an upstream for a single client.
    pub fn dedicated_upstream(&self, address: SocketAddr, proto: Proto, purpose: Purpose) -> Rc<Upstream> {
        let upstream = Upstream::open(&self.hub, address, proto, purpose);
        self.dedicated.borrow_mut().push(Rc::downgrade(&upstream));
        upstream
    }

    /// Closes the upstreams that several clients share. Their pending requests fail.
    pub fn close_shared(&self) {
        let shared = self.shared.take();
        let for_scripts = self.for_scripts.take();
        for upstream in shared.values().chain(for_scripts.values().flatten()) {
            upstream.close();
        }
    }

    /// Closes upstreams that are unused, or whose node is silent or has left the cluster.
    pub fn close_stale(&self) {
        let is_empty = self.shared.borrow().is_empty()
            && self.for_scripts.borrow().is_empty()
            && self.dedicated.borrow().is_empty();
        if is_empty {
            return;
        }
        let view = self.hub.cluster.router.view();
        let now_ns = self.hub.clock.mono_ns();
        let is_usable = |upstream: &Upstream| {
            let is_same_address = |member: &Member| client_address(member) == upstream.address();
            let is_unusable = match upstream.awaited_slot() {
                Some(slot) => upstream.is_wait_overdue(now_ns, view.owner(slot).is_some_and(is_same_address)),
                None => upstream.is_stale(now_ns, view.table.present().any(is_same_address)),
            };
            if is_unusable {
                upstream.close();
            }
            !upstream.is_closed()
        };
        self.shared.borrow_mut().retain(|_, upstream| is_usable(upstream));
        self.for_scripts.borrow_mut().retain(|_, upstreams| {
            upstreams.retain(|upstream| is_usable(upstream));
            !upstreams.is_empty()
        });
        self.dedicated
            .borrow_mut()
            .retain(|upstream| upstream.upgrade().is_some_and(|upstream| is_usable(&upstream)));
    }
}

/// Address of a node's client port. If it announces a host name, the IP address for other nodes is used
/// instead.
pub fn client_address(member: &Member) -> SocketAddr {
    let ip = member.client_address.host.parse::<IpAddr>().unwrap_or_else(|_| member.peer_address.ip());
    SocketAddr::new(ip, member.client_address.port)
}

/// Address in a MOVED reply.
pub fn redirect_address(view: &RoutingView, reply: &[u8]) -> Option<SocketAddr> {
    let line = str::from_utf8(reply).ok()?.trim_end();
    let (host, port) = line.rsplit(' ').next()?.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    let member = view
        .table
        .members
        .iter()
        .find(|member| member.client_address.host == host && member.client_address.port == port);
    match member {
        Some(member) => Some(client_address(member)),
        None => host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, port)),
    }
}
