//! Slot routing: the check before each command whether this node serves the slot and holds a valid
//! lease.
//!
//! The hot path reads two atomics, the slot's bit and the end of the lease. To stop serving a slot,
//! a task clears the bit and then acquires and releases the lock of its shard once. Commands read
//! the bit under that lock, so none is still running on the slot afterwards. All else, such as the
//! owner of a remote slot, is in [`SlotRouter::view`], behind a lock. Workers that need it for each
//! request keep it in a [`ViewReader`].
//!
//! A slot is *paused* if its bit is clear while the view names this node as the owner. Its commands
//! wait until it is served here or by another node.

use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::id::NodeId;
use crate::slot_set::{SharedSlotSet, SlotSet};
use crate::slot_table::{ClientAddress, Member, SlotTable};
use larder_base::clock::BootTime;
use larder_base::lock::RwLock;
use larder_base::slot::Slot;

/// Replies that are cached for each table, by command, protocol version and client network.
pub const CACHED_REPLY_KINDS: usize = 16;

/// Slot table as seen by this node, with replies derived from it.
#[derive(Debug)]
pub struct RoutingView {
    pub table: Arc<SlotTable>,
    pub node_id: NodeId,
    owners: Vec<u16>,
    /// Filled by the first command that needs them.
    pub cached_replies: [OnceLock<Bytes>; CACHED_REPLY_KINDS],
}

impl RoutingView {
    /// Creates the view that this node has of a table. Expands the ranges to one entry per slot.
    pub fn new(table: Arc<SlotTable>, node_id: NodeId) -> Self {
        let owners = table.owners();
        Self {
            table,
            node_id,
            owners,
            cached_replies: Default::default(),
        }
    }

    /// Owner of a slot, or `None` if it has none.
    #[inline]
    pub fn owner(&self, slot: Slot) -> Option<&Member> {
        let at = self.owners.get(usize::from(slot.number()))?;
        self.table.member_at(*at)
    }

    /// Whether this node owns the slot by the table. It may be paused all the same.
    pub fn is_local(&self, slot: Slot) -> bool {
        self.owner(slot)
            .is_some_and(|owner| owner.id == self.node_id)
    }
}

/// One thread's reference to a view.
#[derive(Debug)]
pub struct VersionedView {
    /// The view may be later than its [version](SlotRouter::view_version), but never earlier.
    pub version: u64,
    view: Arc<RoutingView>,
}

impl Deref for VersionedView {
    type Target = RoutingView;

    #[inline]
    fn deref(&self) -> &RoutingView {
        &self.view
    }
}

/// Gives one thread the current view, without a write to memory that other threads use.
#[derive(Debug, Default)]
pub struct ViewReader(Option<Rc<VersionedView>>);

impl ViewReader {
    /// The newest installed view. While it does not change, this costs one atomic load.
    #[inline]
    pub fn current(&mut self, router: &SlotRouter) -> &Rc<VersionedView> {
        let version = router.view_version();
        if self
            .0
            .as_ref()
            .is_some_and(|known| known.version != version)
        {
            self.0 = None;
        }
        self.0.get_or_insert_with(|| {
            Rc::new(VersionedView {
                version,
                view: router.view(),
            })
        })
    }
}

/// Where a client's command on a slot must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotLocation<'a> {
    Local,
    /// The owner is about to change. The command must wait.
    Paused,
    /// Another node owns the slot, and has this address.
    Remote(&'a ClientAddress),
    /// The slot has no owner, or its owner has stopped or failed.
    Unassigned,
    /// The slot is that of an unused database. The command must ask for its placement, and wait.
    Unplaced,
}

/// Slots that this node serves, its lease, and its view of the cluster.
#[derive(Debug)]
pub struct SlotRouter {
    clustered: bool,
    served: SharedSlotSet,
    /// Slots whose keys have all arrived, while the table still names the source as the owner.
    arriving: SharedSlotSet,
    /// Slots of which this node is an in-sync replica.
    copied: SharedSlotSet,
    /// A [`BootTime`], which includes suspension; `u64::MAX` without a cluster.
    lease_until_ns: AtomicU64,
    /// Whether some slots of this node are paused.
    has_paused_slots: AtomicBool,
    is_stopped: AtomicBool,
    view: RwLock<Arc<RoutingView>>,
    /// Number of installed views, starting at 1.
    view_version: AtomicU64,
}

impl SlotRouter {
    /// Creates the router of a server outside any cluster. It serves all slots forever.
    pub fn standalone() -> Self {
        let router = Self::new(false, u64::MAX);
        router.serve(&SlotSet::hash_slots());
        router
    }

    /// Creates the router of a node that has not joined yet. It serves no slot.
    pub fn clustered() -> Self {
        Self::new(true, 0)
    }

    fn new(clustered: bool, lease_until_ns: u64) -> Self {
        Self {
            clustered,
            served: SharedSlotSet::default(),
            arriving: SharedSlotSet::default(),
            copied: SharedSlotSet::default(),
            lease_until_ns: AtomicU64::new(lease_until_ns),
            has_paused_slots: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            view: RwLock::new(Arc::new(RoutingView::new(
                Arc::default(),
                NodeId::default(),
            ))),
            view_version: AtomicU64::new(1),
        }
    }

    /// Whether the server runs in cluster mode.
    #[inline]
    pub fn is_clustered(&self) -> bool {
        self.clustered
    }

    /// Whether this node serves the slot. Call it under the lock of the slot's shard.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.served.contains(slot)
    }

    /// Whether this node has a copy of the slot from which clients may read, if outdated values are
    /// acceptable. Call it under the lock of the slot's shard.
    pub fn has_copy(&self, slot: Slot) -> bool {
        self.copied.contains(slot)
    }

    /// Replaces the set of slots from whose copies clients may read. Before the keys of other slots
    /// are changed otherwise than by the stream of their primary, the locks of their shards must be
    /// acquired.
    pub fn set_copies(&self, slots: &SlotSet) {
        self.copied.store(slots);
    }

    /// Ends the reads from the copies of all other slots than these.
    pub fn retain_copies(&self, slots: &SlotSet) {
        self.copied.retain(slots);
    }

    /// Whether the lease is valid at `now`.
    #[inline]
    pub fn is_leased(&self, now: BootTime) -> bool {
        now < self.lease_until()
    }

    /// Whether slots are changing their owner: a migration from this node is paused, or slots are
    /// [arriving](Self::set_arriving). A command on all keys of the node must wait. Otherwise its
    /// change could be lost between the two owners, or affect keys of the new one. Call it under
    /// the locks of all shards.
    pub fn is_ownership_changing(&self) -> bool {
        self.has_paused_slots.load(Ordering::Acquire)
            || self.is_stopped()
            || !self.arriving.is_empty()
    }

    /// Records whether slots are paused. Set it before the slots
    /// [stop being served](Self::stop_serving).
    pub fn set_has_paused_slots(&self, paused: bool) {
        self.has_paused_slots.store(paused, Ordering::Release);
    }

    /// Whether this process has stopped serving for good. It still redirects clients, also without
    /// a lease.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    /// Records that this process will never serve again. Set it before the slots
    /// [stop being served](Self::stop_serving).
    pub fn set_stopped(&self) {
        self.is_stopped.store(true, Ordering::Release);
    }

    /// End of the lease.
    #[inline]
    pub fn lease_until(&self) -> BootTime {
        BootTime::from_nanos(self.lease_until_ns.load(Ordering::Acquire))
    }

    /// Extends the lease. Only [`Self::end_lease`] shortens it.
    pub fn extend_lease(&self, until: BootTime) {
        self.lease_until_ns
            .fetch_max(until.as_nanos(), Ordering::AcqRel);
    }

    /// Ends the lease at once.
    pub fn end_lease(&self) {
        self.lease_until_ns.store(0, Ordering::Release);
    }

    /// Newest installed view of the slot table.
    pub fn view(&self) -> Arc<RoutingView> {
        Arc::clone(&self.view.read())
    }

    /// Number of the current view, at least 1. A caller that reads it before the view may get a
    /// later view, never an earlier one. Slots that a view assigns to this node are
    /// [served](Self::serves) only once its number is current.
    #[inline]
    pub fn view_version(&self) -> u64 {
        self.view_version.load(Ordering::Acquire)
    }

    /// Finds where a command on the slot must run. `view` must be the current one.
    #[inline]
    pub fn locate<'a>(&self, view: &'a RoutingView, slot: Slot) -> SlotLocation<'a> {
        if self.serves(slot) {
            return SlotLocation::Local;
        }
        if self.arriving.contains(slot) {
            // The owner may already redirect here. Redirecting back would send the client in
            // circles.
            return SlotLocation::Paused;
        }
        match view.owner(slot).filter(|owner| owner.is_present()) {
            None if view.table.is_unused_database(slot) => SlotLocation::Unplaced,
            // The leader is about to name the next owner.
            None if view.table.unplaced_since.is_some() => SlotLocation::Paused,
            None => SlotLocation::Unassigned,
            Some(owner) if owner.id == view.node_id && self.is_stopped() => {
                SlotLocation::Unassigned
            }
            Some(owner) if owner.id == view.node_id => SlotLocation::Paused,
            Some(owner) => SlotLocation::Remote(&owner.client_address),
        }
    }

    /// Installs the view of another table. Slots that it takes from this node must have
    /// [stopped being served](Self::stop_serving), with no command still running on them.
    pub fn install_view(&self, view: Arc<RoutingView>) {
        // The version changes under the lock. So once any thread has seen the view, no reader keeps
        // the old one.
        let mut installed = self.view.write();
        *installed = view;
        self.view_version.fetch_add(1, Ordering::AcqRel);
    }

    /// Serves these slots from now on. Their keys must be in place.
    pub fn serve(&self, slots: &SlotSet) {
        self.served.insert_all(slots);
    }

    /// Stops serving these slots. The caller must then acquire and release the locks of their
    /// shards.
    pub fn stop_serving(&self, slots: &SlotSet) {
        self.served.remove_all(slots);
    }

    /// Pauses commands on slots that are about to be served here, or ends that pause.
    pub fn set_arriving(&self, slots: &SlotSet, is_arriving: bool) {
        if is_arriving {
            self.arriving.insert_all(slots);
        } else {
            self.arriving.remove_all(slots);
        }
    }

    /// Copy of the set of served slots.
    pub fn served(&self) -> SlotSet {
        self.served.load()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{BootTime, RoutingView, SlotLocation, SlotRouter, SlotSet, ViewReader};
    use crate::slot_table::examples::{member, table_of};
    use larder_base::slot::{SLOT_COUNT, Slot};

    fn slot(number: u16) -> Slot {
        Slot::new(number).expect("a slot")
    }

    #[test]
    fn a_standalone_server_serves_all_slots_forever() {
        let router = SlotRouter::standalone();
        assert!(router.serves(slot(0)) && router.serves(slot(16383)));
        assert!(router.is_leased(BootTime::from_nanos(u64::MAX - 1)));
        assert_eq!(router.served().len(), SLOT_COUNT);
    }

    #[test]
    fn a_slot_set_iterates_in_ascending_order() {
        let numbers = [0, 1, 62, 63, 64, 127, 5000, 16_319, 16_320, 16_383];
        let mut set = SlotSet::default();
        for number in numbers.iter().rev() {
            set.insert(slot(*number));
        }
        assert!(set.iter().map(Slot::number).eq(numbers));
        assert!(
            SlotSet::hash_slots()
                .iter()
                .map(Slot::number)
                .eq(0..SLOT_COUNT as u16)
        );
        assert_eq!(SlotSet::default().iter().next(), None);
    }

    #[test]
    fn a_slot_is_paused_until_it_is_served_here_or_remotely() {
        let router = SlotRouter::clustered();
        let mut views = ViewReader::default();
        assert_eq!(
            router.locate(views.current(&router), slot(1)),
            SlotLocation::Unassigned
        );
        let table = Arc::new(table_of(2));
        let local = table.merged_ranges(member(0).id)[0].0;
        let other = table.merged_ranges(member(1).id)[0].0;
        router.install_view(Arc::new(RoutingView::new(table, member(0).id)));
        assert_eq!(
            router.locate(views.current(&router), slot(local)),
            SlotLocation::Paused
        );
        assert_eq!(
            router.locate(views.current(&router), slot(other)),
            SlotLocation::Remote(&member(1).client_address)
        );
        let mut slots = SlotSet::default();
        let mut arrived = SlotSet::default();
        arrived.insert(slot(other));
        router.set_arriving(&arrived, true);
        assert_eq!(
            router.locate(views.current(&router), slot(other)),
            SlotLocation::Paused,
            "its keys have arrived"
        );
        router.set_arriving(&arrived, false);
        assert_eq!(
            router.locate(views.current(&router), slot(other)),
            SlotLocation::Remote(&member(1).client_address)
        );
        slots.insert(slot(local));
        router.serve(&slots);
        assert_eq!(
            router.locate(views.current(&router), slot(local)),
            SlotLocation::Local
        );
        router.stop_serving(&slots);
        assert_eq!(
            router.locate(views.current(&router), slot(local)),
            SlotLocation::Paused
        );
        assert!(!router.is_leased(BootTime::ZERO), "no lease was granted");
        router.extend_lease(BootTime::from_nanos(10));
        router.extend_lease(BootTime::from_nanos(5));
        assert!(
            router.is_leased(BootTime::from_nanos(9))
                && !router.is_leased(BootTime::from_nanos(10))
        );
    }

    #[test]
    fn ownership_changes_from_the_pause_to_the_commit() {
        let router = SlotRouter::clustered();
        assert!(!router.is_ownership_changing());
        router.set_has_paused_slots(true);
        assert!(router.is_ownership_changing(), "at the source");
        router.set_has_paused_slots(false);
        let mut arrived = SlotSet::default();
        arrived.insert(slot(16383));
        router.set_arriving(&arrived, true);
        assert!(router.is_ownership_changing(), "at the target");
        router.set_arriving(&arrived, false);
        assert!(!router.is_ownership_changing());
    }

    #[test]
    fn a_slot_set_contains_what_was_inserted() {
        let mut slots = SlotSet::default();
        for number in [0, 63, 64, 16383] {
            slots.insert(slot(number));
        }
        slots.remove(slot(64));
        let numbers: Vec<u16> = slots.iter().map(Slot::number).collect();
        assert_eq!(numbers, [0, 63, 16383]);
        assert!(!slots.is_empty() && slots.len() == 3);
    }
}
