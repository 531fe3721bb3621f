//! Upstreams of one worker. They are opened on demand, and closed when they are idle or when one
//! of the two nodes has lost its lease.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use ahash::RandomState;
use tokio::sync::{Notify, Semaphore};

use crate::limits::{GATEWAY_SCRIPT_UPSTREAMS, GATEWAY_SPARE_UPSTREAMS, GATEWAY_TRANSFER_BYTES};
use crate::upstream::{Purpose, Upstream, UpstreamKey};
use larder_cluster_rules::slot_table::Member;
use larder_hub::Hub;
use larder_hub::cluster::stalls::LeaseState;

/// Upstreams that all clients of the worker share.
#[derive(Default)]
struct SharedUpstreams {
    by_key: HashMap<UpstreamKey, Rc<Upstream>, RandomState>,
    /// The last one that was asked for. A request asks twice: for room, and to be sent.
    last: Weak<Upstream>,
}

/// The worker's links to other nodes.
pub struct UpstreamPool {
    pub(super) hub: Arc<Hub>,
    /// A link answers in order, and the reply to a write may wait for a slow replica. So reads have
    /// links of their own.
    for_reads: RefCell<SharedUpstreams>,
    for_writes: RefCell<SharedUpstreams>,
    /// Upstreams for scripts. A slow script delays only those that were sent after it before it was
    /// known to be slow, or when all [`GATEWAY_SCRIPT_UPSTREAMS`] are in use.
    for_scripts: RefCell<HashMap<UpstreamKey, Vec<Rc<Upstream>>>>,
    /// Upstreams of a single client: for blocking commands, and the lent ones.
    dedicated: RefCell<Vec<Weak<Upstream>>>,
    /// Those of them that no client uses now, for the next [`LentUpstream`].
    spare: RefCell<Vec<Rc<Upstream>>>,
    /// 0 once another thread has taken the clients over.
    spare_max: Cell<usize>,
    opened: Notify,
    last_reservation: Cell<u64>,
    /// One permit for each byte of the large values that this worker copies between slots.
    pub(super) transfer_bytes: Semaphore,
}

impl UpstreamPool {
    /// Creates an empty pool.
    pub fn new(hub: &Arc<Hub>) -> Self {
        Self {
            hub: Arc::clone(hub),
            for_reads: RefCell::default(),
            for_writes: RefCell::default(),
            for_scripts: RefCell::default(),
            dedicated: RefCell::default(),
            spare: RefCell::default(),
            spare_max: Cell::new(GATEWAY_SPARE_UPSTREAMS),
            opened: Notify::new(),
            last_reservation: Cell::new(0),
            transfer_bytes: Semaphore::new(GATEWAY_TRANSFER_BYTES),
        }
    }

    /// A number that no reservation on these upstreams has had.
    pub(crate) fn next_reservation(&self) -> u64 {
        self.last_reservation.update(|last| last + 1);
        self.last_reservation.get()
    }

    fn open(&self, key: UpstreamKey, purpose: Purpose) -> Rc<Upstream> {
        self.opened.notify_waiters();
        Upstream::open(&self.hub, key, purpose)
    }

    /// Returns the shared upstream for reads, and opens it if necessary. Right after a failure it
    /// is closed.
    pub(crate) fn read_upstream(&self, key: UpstreamKey) -> Rc<Upstream> {
        self.find_or_open(&mut self.for_reads.borrow_mut(), key)
    }

    /// As [`Self::read_upstream`], for writes.
    pub(crate) fn write_upstream(&self, key: UpstreamKey) -> Rc<Upstream> {
        self.find_or_open(&mut self.for_writes.borrow_mut(), key)
    }

    fn shared(&self) -> [&RefCell<SharedUpstreams>; 2] {
        [&self.for_reads, &self.for_writes]
    }

    fn find_or_open(&self, shared: &mut SharedUpstreams, key: UpstreamKey) -> Rc<Upstream> {
        if let Some(last) = shared.last.upgrade()
            && last.key == key
            && !last.is_closed()
        {
            return last;
        }

        let upstream = match shared.by_key.get(&key) {
            Some(upstream) if !upstream.needs_successor() => Rc::clone(upstream),
            _ => {
                let upstream = self.open(key, Purpose::Requests);
                shared.by_key.insert(key, Rc::clone(&upstream));
                upstream
            }
        };
        shared.last = Rc::downgrade(&upstream);
        upstream
    }

    /// Returns an upstream for scripts that responds quickly. If there can be no more, it is the
    /// one with the fewest requests.
    pub(crate) fn script_upstream(&self, key: UpstreamKey) -> Rc<Upstream> {
        let mut upstreams = self.for_scripts.borrow_mut();
        let upstreams = upstreams.entry(key).or_default();
        upstreams.retain(|upstream| !upstream.is_closed());
        let now = self.hub.clock.mono_time();
        if let Some(upstream) = upstreams
            .iter()
            .find(|upstream| upstream.is_responsive(now))
        {
            return Rc::clone(upstream);
        }
        if upstreams.len() >= GATEWAY_SCRIPT_UPSTREAMS
            && let Some(upstream) = upstreams.iter().min_by_key(|upstream| upstream.in_flight())
        {
            return Rc::clone(upstream);
        }
        let upstream = self.open(key, Purpose::Waits);
        upstreams.push(Rc::clone(&upstream));
        upstream
    }

    /// Opens an upstream for a single client.
    pub(crate) fn dedicated_upstream(&self, key: UpstreamKey, purpose: Purpose) -> Rc<Upstream> {
        let upstream = self.open(key, purpose);
        self.dedicated.borrow_mut().push(Rc::downgrade(&upstream));
        upstream
    }

    /// Returns an upstream on which a single client can watch keys or wait for a reservation: a
    /// spare one, or else a new one.
    pub(crate) fn lend(self: &Rc<Self>, key: UpstreamKey) -> LentUpstream {
        let mut spare = self.spare.borrow_mut();
        spare.retain(|upstream| !upstream.is_closed());
        let upstream = match spare.iter().rposition(|upstream| upstream.key == key) {
            Some(at) => spare.remove(at),
            None => self.dedicated_upstream(key, Purpose::Lent),
        };
        upstream.set_purpose(Purpose::Lent);
        LentUpstream {
            pool: Rc::clone(self),
            upstream,
        }
    }

    /// Closes the upstreams that several clients share, and the spare ones. Their pending requests
    /// fail.
    pub fn close_shared(&self) {
        let shared = self.shared().map(RefCell::take);
        let for_scripts = self.for_scripts.take();
        for upstream in shared
            .iter()
            .flat_map(|shared| shared.by_key.values())
            .chain(for_scripts.values().flatten())
        {
            upstream.close();
        }
        self.spare_max.set(0);
        for upstream in self.spare.take() {
            upstream.close();
        }
    }

    /// Waits until the pool has an upstream.
    pub(crate) async fn wait_until_used(&self) {
        let is_empty = self
            .shared()
            .iter()
            .all(|upstreams| upstreams.borrow().by_key.is_empty())
            && self.for_scripts.borrow().is_empty()
            && self.dedicated.borrow().is_empty();
        if is_empty {
            self.opened.notified().await;
        }
    }

    /// Whether an upstream is silent. That of a blocking command does not count, because it is
    /// meant to wait.
    pub(crate) fn has_silent_upstream(&self) -> bool {
        let now = self.hub.clock.mono_time();
        let is_silent = |upstream: &Rc<Upstream>| upstream.is_silent(now);
        let shared = self.shared().map(RefCell::borrow);
        let dedicated = self.dedicated.borrow();
        shared
            .iter()
            .any(|shared| shared.by_key.values().any(is_silent))
            || self.for_scripts.borrow().values().flatten().any(is_silent)
            || dedicated
                .iter()
                .filter_map(Weak::upgrade)
                .any(|upstream| upstream.purpose() == Purpose::Lent && is_silent(&upstream))
    }

    /// Closes upstreams that are unused, or whose node has failed, restarted or left the cluster.
    pub(crate) fn close_stale(&self) {
        let hub = &self.hub;
        let view = hub.cluster.router.view();
        let now = hub.clock.mono_time();
        // A node that is cut off gets no table, and so would never learn what became of the others.
        // Once it has given up its lease, it therefore takes a silent node for unreachable.
        let lease = hub.lease_state(hub.config.load().gateway_hold());
        let is_cut_off = !hub.may_forward_writes(lease != LeaseState::GivenUp);

        let is_usable = |upstream: &Upstream| {
            // A member that this node cannot reach will not answer, so it is treated like one that
            // has left.
            let is_unreachable = hub
                .cluster
                .gateway_links
                .is_unreachable(upstream.key.address)
                || is_cut_off && upstream.is_silent(now);
            let is_member =
                !is_unreachable && view.table.present().any(|member| upstream.leads_to(member));

            // A node that has left gets some time to redirect its requests, but a dead one will
            // not.
            let is_dead = |member: &Member| {
                upstream.leads_to(member) && view.table.lists_as_dead(member.process())
            };
            let waits_for_dead = !is_member
                && (upstream.is_silent(now) || !upstream.is_connected())
                && view.table.members.iter().any(is_dead);

            if upstream.is_stale(now, is_member) || waits_for_dead {
                upstream.close();
            }
            !upstream.is_closed()
        };

        for upstreams in self.shared() {
            upstreams
                .borrow_mut()
                .by_key
                .retain(|_, upstream| is_usable(upstream));
        }
        self.for_scripts.borrow_mut().retain(|_, upstreams| {
            upstreams.retain(|upstream| is_usable(upstream));
            !upstreams.is_empty()
        });
        self.dedicated.borrow_mut().retain(|upstream| {
            upstream
                .upgrade()
                .is_some_and(|upstream| is_usable(&upstream))
        });
    }
}

/// An upstream that one client has for a while. Dropping it ends its watch, and fails its pending
/// requests.
pub(crate) struct LentUpstream {
    pool: Rc<UpstreamPool>,
    upstream: Rc<Upstream>,
}

impl Deref for LentUpstream {
    type Target = Rc<Upstream>;

    fn deref(&self) -> &Rc<Upstream> {
        &self.upstream
    }
}

impl Drop for LentUpstream {
    fn drop(&mut self) {
        let mut spare = self.pool.spare.borrow_mut();
        if self.is_closed() || self.has_calls() || spare.len() >= self.pool.spare_max.get() {
            return self.close();
        }
        self.unwatch();
        spare.push(Rc::clone(&self.upstream));
    }
}
