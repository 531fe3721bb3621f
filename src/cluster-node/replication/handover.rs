//! Hand-over: makes an in-sync replica the owner of slots. Each migration ends with it, and a node
//! that is about to stop hands over all slots that have such a replica.
//!
//! Commands on the slots wait until all replicas have the last changes, which takes some
//! milliseconds. All copies are equal then, so they stay in sync with the new owner (R16). Once the
//! change is proposed, only a decision in the slot table ends the pause: until then this node
//! cannot know whether it still owns the slots.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::replication::error::TransferError;
use crate::replication::journals::checkpoints::add_checkpoints;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::slots::pause::Pause;
use crate::table_client::SubmitError;
use larder_base::text::counted;
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::owner_ages::OwnerAges;
use larder_cluster_rules::rebalance;
use larder_cluster_rules::reservations::Sharing;
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{SlotTable, TableChange};
use larder_hub::cluster::counters::increment;
use larder_hub::cluster::reservations::SlotReservation;

/// Longest pause before the change is proposed.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(400);
/// Longest wait for the replicas before the pause.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// Longest pause at a sick node. Its round trips are long, and its replicas may catch up only while
/// its clients wait.
const SICK_PAUSE_MAX: Duration = Duration::from_secs(3);
/// While first copies run, a hand-over waits until it has this many slots.
const STEP_SLOTS: usize = 1024;
/// Pause before a retry of one step.
const RETRY: Duration = Duration::from_millis(20);
/// Pause between two tests whether the slots are still reserved.
const RESERVATION_POLL: Duration = Duration::from_millis(1);
/// Time between two attempts, in which clients are served.
const ATTEMPT: Duration = Duration::from_millis(100);

/// Hands slots over whenever the slot table calls for it.
pub(crate) async fn run(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut ages = OwnerAges::default();
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let delay = Duration::from_secs(node.hub().config.load().cluster_join_delay);
        ages.update(&table, delay, node.boot_time());

        let own = table
            .current_member(node.id(), node.incarnation())
            .filter(|_| table.is_placed());
        let newcomers = ages.newcomers(&table, delay, node.boot_time());
        let hand_overs = own
            .map(|own| rebalance::hand_overs(&table, own, &newcomers))
            .unwrap_or_default();
        // A failed attempt is repeated, and newcomers become known, without a new table.
        let is_pending = !hand_overs.is_empty() || !table.migrations().is_empty();

        for (to, slots) in hand_overs {
            // A slot that is not served, for example during the pause of a copy, cannot be paused
            // and would fail the attempt for all others.
            let slots = slots.intersection(&node.hub().cluster.router.served());
            if !slots.is_empty() && !waits_for_copies(&node, &table, &slots) {
                HandOver {
                    node: &node,
                    table: &table,
                    to,
                    slots,
                }
                .attempt()
                .await;
            }
        }

        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = sleep(ATTEMPT), if is_pending => {}
        }
    }
}

/// Whether a hand-over that only serves the balance should wait. Slots get their replicas first,
/// and then move in a few large steps, because each one pauses clients and makes a new table.
fn waits_for_copies(node: &Node, table: &SlotTable, slots: &SlotSet) -> bool {
    let is_urgent = !node.listed().is_some_and(|own| own.accepts_slots());
    // A single slot is a database, or the first one of a newcomer, which tells clients of it.
    if is_urgent || slots.len() == 1 || !node.streams().copy_work().is_running {
        return false;
    }
    slots.len() < STEP_SLOTS
        || table
            .under_replicated_slots()
            .intersects(&table.owned_slots(node.id()))
}

/// Hands the [withheld](crate::slots::ownership::SlotOwnership::withheld) slots to in-sync members.
/// They have had no write here, so they need no pause.
pub(crate) async fn give_back(node: Arc<Node>) {
    let mut changes = node.ownership().subscribe_to_changes();
    let NodeProcess { id, incarnation } = node.process();
    loop {
        // The signal is cleared before the state is read, so that a change in between ends the wait
        // below.
        changes.mark_unchanged();
        let withheld = node.ownership().withheld();
        let table = node.ownership().table();

        // A member that is stopping may take no slot over any more. The slot would return with its
        // absence, and start empty.
        let staying = table.present().filter(|member| !member.is_restarting());
        let holders = staying.filter(|member| table.in_sync_slots(member.id).intersects(&withheld));
        // The next member in a circle: if it lacks the keys, too, each other one gets its turn.
        let Some(to) = holders
            .map(|member| member.id)
            .min_by_key(|other| (*other < id, *other))
        else {
            // There is no such slot, or its members are stopping or have stopped.
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        };

        let slots = table.in_sync_slots(to).intersection(&withheld);
        let change = TableChange::HandOver {
            id,
            incarnation,
            to,
            slots: slots.to_ranges(),
            known: table.version,
        };

        if let Ok(version) = node.tables().submit(change).await {
            tracing::warn!(
                "gave {} back to node {}, because this node had lost its copy before it took over",
                counted(slots.len() as u64, "slot"),
                to.short()
            );
            node.tables().wait_for_version(version).await;
            continue;
        }
        node.tables().refresh().await;
    }
}

/// A hand-over of slots to one replica.
struct HandOver<'a> {
    node: &'a Node,
    /// The table that calls for it.
    table: &'a SlotTable,
    to: NodeProcess,
    slots: SlotSet,
}

impl HandOver<'_> {
    async fn attempt(&self) {
        let counters = &self.node.hub().cluster.counters;
        match self.execute().await {
            Ok(()) => increment(&counters.migrations_committed),
            Err(error) => {
                increment(&counters.migrations_cancelled);
                tracing::debug!(
                    "cannot hand {} slots to node {} yet: {error}",
                    self.slots.len(),
                    self.to.id.short()
                );
            }
        }
    }

    /// After an error, this node serves the slots that it still owns.
    async fn execute(&self) -> Result<(), TransferError> {
        // A new replica needs a checkpoint in common with those that may leave after the hand-over.
        add_checkpoints(self.node, false).await;

        let longest_pause = if self.node.listed().is_some_and(|own| own.is_slow()) {
            SICK_PAUSE_MAX
        } else {
            // The pause is short only if the replicas have almost all changes before it.
            let caught_up = timeout(CATCH_UP_MAX, self.wait_for_replicas()).await;
            caught_up.map_err(|_| TransferError::ReplicaBehind)??;
            PAUSE_MAX
        };

        let _reservation = self.wait_for_reservations().await?;
        let _pause =
            Pause::begin(self.node.ownership(), &self.slots).ok_or(TransferError::SlotsInUse)?;
        let prepared = timeout(longest_pause, self.prepare(longest_pause)).await;
        prepared.map_err(|_| TransferError::ReplicaBehind)??;
        self.commit().await
    }

    /// Waits for the requests that have reserved some of the slots, because a reservation does not
    /// move with its slot. Later ones wait until the result is dropped.
    async fn wait_for_reservations(&self) -> Result<SlotReservation, TransferError> {
        let reservations = &self.node.hub().cluster.reservations;
        let reservation = reservations.join(self.slots.iter().collect(), Sharing::Shared, None);

        // The limit also ends a deadlock with a request that copies a key between two databases of
        // this node, which it reserves one after the other.
        let granted = async {
            while !reservation.is_granted(self.node.run_time()) {
                sleep(RESERVATION_POLL).await;
            }
        };
        let waited = timeout(PAUSE_MAX, granted).await;
        waited.map_err(|_| TransferError::SlotsInUse)?;
        Ok(reservation)
    }

    /// Waits until all replicas have every change, and the next owner is ready to serve the slots.
    async fn prepare(&self, limit: Duration) -> Result<(), TransferError> {
        self.wait_for_replicas().await?;
        let request = RpcRequest::PrepareHandOver {
            slots: self.slots.to_ranges(),
            table: self.table.full_version(),
        };
        match self.node.rpc().ask(self.to.id, &request, limit).await? {
            RpcResponse::Done => Ok(()),
            other => Err(other.into()),
        }
    }

    /// Waits until the next owner and all replicas that may be in sync have the changes until now.
    async fn wait_for_replicas(&self) -> Result<(), TransferError> {
        let streams = self.node.streams();
        let positions = streams.log_positions(&self.slots);
        loop {
            // The wait begins before the checks, so progress in between is not missed.
            let progress = streams.progress();
            if !self.slots.is_subset(&streams.slots(self.to)) {
                return Err(TransferError::CopyLost);
            }
            // All in-sync members stay in sync with the next owner (R16), so each must have every
            // write. A detached copy that a write has missed must leave first: the next owner would
            // not know of that write.
            if streams.has_applied(self.to, &positions)
                && streams.counted_have_applied(&self.slots, &positions)
                && !self.node.hub().replication.missed().intersects(&self.slots)
                && self.are_present_copies_attached()
            {
                return Ok(());
            }
            streams.flush();
            // The slot table may also release a replica.
            let _ = timeout(RETRY, progress).await;
        }
    }

    /// Whether no present member has a detached copy. The next owner would take it as equal to its
    /// own keys.
    fn are_present_copies_attached(&self) -> bool {
        let table = self.node.ownership().table();
        table.present().all(|member| {
            let copies = table.in_sync_slots(member.id).intersection(&self.slots);
            copies.is_subset(&self.node.streams().counted_slots(member.process()))
        })
    }

    /// Proposes the change until the slot table shows a decision.
    async fn commit(&self) -> Result<(), TransferError> {
        let NodeProcess { id, incarnation } = self.node.process();
        let known = self.table.version;
        let change = TableChange::HandOver {
            id,
            incarnation,
            to: self.to.id,
            slots: self.slots.to_ranges(),
            known,
        };

        let ownership = self.node.ownership();
        let tables = self.node.tables();
        // Any later decision on a slot voids the proposal for it.
        let is_open = |table: &SlotTable| {
            self.slots
                .intersects(&table.slots_where(|range| range.decided_at <= known))
        };
        // Without this, the loss of the slots would count as a failover, and close the connections
        // with held replies.
        ownership.note_replicated(&self.slots);

        // This loop has no timeout. A proposal without a response may still be accepted, and two
        // nodes would serve the slots if the pause ended before that is known.
        while is_open(&ownership.table()) {
            match tables.submit(change.clone()).await {
                Ok(version) => tables.wait_for_version(version).await,
                // There was another decision, which the slot table will show.
                Err(SubmitError::Rejected(_)) => tables.refresh().await,
                Err(SubmitError::NoLeader) => sleep(RETRY).await,
            }
        }

        let has_arrived = self
            .slots
            .is_subset(&ownership.table().owned_slots(self.to.id));
        if has_arrived {
            Ok(())
        } else {
            Err(TransferError::Outdated)
        }
    }
}
