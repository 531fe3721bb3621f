//! Departure: a node hands its slots over, leaves or stops, and redirects clients for a while.
//!
//! The state in the slot table starts the hand-overs, so it makes no difference which node got the
//! request for a drain. A drain and a restart differ only in the slots without a replica. A
//! draining node copies them and then leaves the cluster. A restarting node stops as a member, and
//! they wait for its return (R13). So does a node that shuts down and cannot finish its drain. With
//! `cluster-drain-after`, a restart becomes a drain if other nodes stay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::control::controller::configured_grace;
use crate::control::linger::Linger;
use crate::node::Node;
use crate::rpc::message::{RpcRequest, RpcResponse};
use crate::table_client::SubmitError;
use crate::tick;
use larder_base::clock::BootTime;
use larder_base::limits::DEMOTION_TIMEOUT;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::{
    ChangeError, Member, MembershipState, NewAbsence, SlotTable, TableChange, TableVersion,
};
use larder_hub::cluster::AdminError;

/// Maximum time between two checks whether this node has to leave.
const CHECK: Duration = Duration::from_secs(1);
/// Pause before a retry.
const RETRY: Duration = Duration::from_millis(20);
/// Time without progress after which a restart ends its hand-overs. The slots that are left wait
/// for the node, or fail over.
const HAND_OVER: Duration = Duration::from_secs(5);
/// Part of `cluster-drain-timeout` that a node keeps for its stop.
const STOP: Duration = Duration::from_millis(500);
/// Time limit for an unfinished departure, and for the table that shows it, before the node joins
/// again.
const REJOIN: Duration = DEMOTION_TIMEOUT.saturating_add(Duration::from_secs(5));
/// Time for which a change is submitted again if no leader responds.
const SUBMIT_RETRY: Duration = Duration::from_secs(5);

/// Starts the drain of a member. An absent one is forgotten, and the slots that wait for it start
/// empty.
pub(crate) async fn drain(node: &Arc<Node>, id: NodeId) -> Result<(), AdminError> {
    let table = node.ownership().table();
    let member = table.member(id).ok_or(AdminError::NotAMember)?;
    if !table.has_successor_for(id) {
        return Err(AdminError::NoDrainTarget);
    }
    match member.absence.filter(|_| id != node.id()) {
        Some(absence) => {
            let change = TableChange::EndWait {
                id,
                absence: absence.version,
                forgets: true,
            };
            node.tables().submit(change).await?;
        }
        None => {
            submit_state(node, member.process(), MembershipState::Draining).await?;
        }
    }
    Ok(())
}

/// Departs for the requested shutdown, with this state. Returns early if the shutdown is aborted.
pub(crate) async fn shut_down(node: &Arc<Node>, state: MembershipState) {
    let hub = node.hub();
    let mut departed = node.local().departed();
    let state = tokio::select! {
        biased;
        () = hub.shutdown_signal.wait_aborted() => return,
        _ = departed.wait_for(|departed| *departed) => return,
        state = hand_over(node, state) => state,
    };
    // The absence must not be recorded while this process can serve again.
    if hub.shutdown_signal.forbid_abort() {
        stop_as_member(node, state).await;
        let mut linger = Linger::new(node.boot_time());
        while !linger.advance(node, Some(deadline(node))) {
            sleep(RETRY).await;
        }
    }
}

/// Announces the state, and gives the slots away. Returns the state in which the node stops.
async fn hand_over(node: &Arc<Node>, mut state: MembershipState) -> MembershipState {
    if state == MembershipState::Restarting {
        tokio::select! {
            biased;
            drains = must_drain_instead(node) => if drains {
                tracing::info!("other nodes keep running after cluster-drain-after; draining");
                state = MembershipState::Draining;
            },
            () = keep_state(node, state) => {}
        }
    }
    tokio::select! {
        biased;
        () = until_handed_over(node, state) => {}
        () = keep_state(node, state) => {}
    }
    state
}

/// Waits for up to `cluster-drain-after` until all other nodes are stopping, too. Returns true if
/// some stay.
///
/// If all nodes drained, the last ones would have to hold all keys. A restart copies no slot, so
/// the wait evicts no key.
async fn must_drain_instead(node: &Node) -> bool {
    let wait = Duration::from_secs(node.hub().config.load().cluster_drain_after);
    if wait.is_zero() {
        return false;
    }
    let until = (deadline(node) - STOP).min(node.boot_time() + wait);
    while node.ownership().table().has_successor_for(node.id()) {
        if node.boot_time() >= until {
            return true;
        }
        sleep(RETRY).await;
    }
    false
}

/// Keeps this state in the slot table, even if an operator cancels the drain at another node. Never
/// returns.
async fn keep_state(node: &Arc<Node>, state: MembershipState) {
    loop {
        // A process that the table does not list now registers with this state.
        node.local().set_state(state);
        if node.listed().is_some_and(|own| own.state != state) {
            // The next round repeats it.
            let _ = submit_state(node, node.process(), state).await;
        }
        sleep(RETRY).await;
    }
}

/// Waits until this node can give no further slot away. A drain that succeeds ends in
/// [`leave_when_drained`] instead.
async fn until_handed_over(node: &Node, state: MembershipState) {
    let is_restart = state == MembershipState::Restarting;
    let signal = &node.hub().shutdown_signal;
    let mut progress = Progress::default();
    let mut progress_at = node.boot_time();
    // Without a leader for so long, the other nodes have probably stopped, too.
    let patience = 2 * node.local().patience();
    let mut leased_at = node.boot_time();
    loop {
        let table = node.ownership().table();
        let now = node.boot_time();
        if progress.advance(&table, &signal.longest_copy_bytes) {
            progress_at = now;
            signal.record_progress(now);
        }
        if now + STOP >= deadline(node)
            || now >= leased_at + patience
            || is_restart && now >= progress_at + HAND_OVER
        {
            return;
        }

        let owned = table.owned_slots(node.id());
        let is_done = match is_restart {
            true => !owned.intersects(&table.slots_with_successor()),
            false => !owned.is_empty() && !table.has_successor_for(node.id()),
        };
        if !table.cluster.is_bootstrapped()
            || is_done && node.listed().is_some_and(|own| own.state == state)
        {
            return;
        }
        if node.is_leased() {
            leased_at = node.boot_time();
        }
        sleep(RETRY).await;
    }
}

/// The time at which a shutdown goes on without the departure, unless that makes progress before.
fn deadline(node: &Node) -> BootTime {
    let hub = node.hub();
    hub.shutdown_signal.drain_deadline(&hub.config.load())
}

/// What the cluster has reached during a hand-over. The copies of all nodes count, because a
/// successor may have to complete them before it takes slots. A step that is undone and repeated
/// counts once, so a shutdown ends even in a cluster that never settles.
#[derive(Default)]
struct Progress {
    table_version: TableVersion,
    /// The slots that each member has owned, and those of which it has had an in-sync copy.
    reached: BTreeMap<NodeId, [SlotSet; 2]>,
    copy_bytes: u64,
}

impl Progress {
    /// Returns whether a slot has a new owner or copy, or a copy from this node has got further.
    fn advance(&mut self, table: &SlotTable, longest_copy_bytes: &AtomicU64) -> bool {
        let mut has_new_slots = false;
        if table.version != self.table_version {
            self.table_version = table.version;
            for member in &table.members {
                let present = [table.owned_slots(member.id), table.in_sync_slots(member.id)];
                let reached = self.reached.entry(member.id).or_default();
                for (reached, present) in reached.iter_mut().zip(&present) {
                    has_new_slots |= !present.is_subset(reached);
                    *reached = reached.union(present);
                }
            }
        }
        if has_new_slots {
            longest_copy_bytes.store(0, Ordering::Relaxed);
        }

        let copy_bytes = longest_copy_bytes.load(Ordering::Relaxed);
        let is_copying = copy_bytes > self.copy_bytes;
        self.copy_bytes = copy_bytes;
        has_new_slots || is_copying
    }
}

/// Stops serving, which starts the snapshot, and tells the others whether to wait for this node.
async fn stop_as_member(node: &Arc<Node>, state: MembershipState) {
    node.local().set_left(true);
    node.ownership().stop();

    let keeps_keys = node.hub().keeps_keys_at_shutdown();
    let table = node.ownership().table();
    match table.owned_slots(node.id()).len() {
        0 => {}
        slots if keeps_keys => {
            tracing::info!("{slots} slots stay with this node, and are not served until it returns")
        }
        // The end of a whole cluster is no fault.
        _ if !table.has_successor_for(node.id()) => {
            tracing::info!("no slots are handed over: {}", AdminError::NoDrainTarget)
        }
        slots => tracing::warn!("no other node has taken {slots} slots over; their keys are lost"),
    }

    let Some(own) = node.listed().filter(|_| node.is_leased()) else {
        return;
    };

    let wait_s = if keeps_keys {
        configured_grace(node).with_snapshot_s()
    } else {
        0
    };
    let absence = NewAbsence {
        id: own.id,
        joined_at: own.joined_at,
        state,
        since: node.clock().unix_time(),
        wait_s,
        has_failed: false,
    };

    // Without it, the leader records the absence when the lease has expired.
    if node
        .tables()
        .submit(TableChange::SetAbsent(vec![absence]))
        .await
        .is_ok()
    {
        // It stays a voter, unless it is the only one.
        until_not_needed(node, |voters| voters != [node.id()]).await;
    }
}

/// Cancels the drain of a node, which gets its share of the slots again. If this node has left
/// already, it joins again.
pub(crate) async fn undrain(node: &Arc<Node>, id: NodeId) -> Result<(), AdminError> {
    if id != node.id() {
        let member = node
            .ownership()
            .table()
            .member(id)
            .ok_or(AdminError::NotAMember)?
            .process();
        return submit_state(node, member, MembershipState::Active)
            .await
            .map(drop);
    }

    if node.local().has_left() {
        let rejoined = timeout(REJOIN, rejoin(node)).await;
        return rejoined.unwrap_or(Err(AdminError::NoLeader));
    }

    match submit_state(node, node.process(), MembershipState::Active).await {
        // With an earlier table, `leave_when_drained` would set the state back to draining.
        Ok(Some(version)) => node.tables().wait_for_version(version).await,
        Ok(None) => {}
        // The slot table does not list this process now. It joins as active.
        Err(AdminError::Rejected(ChangeError::Stale)) if !is_superseded(node) => {}
        Err(error) => return Err(error),
    }
    node.local().set_state(MembershipState::Active);
    Ok(())
}

/// Joins the cluster again after the node has left it.
async fn rejoin(node: &Arc<Node>) -> Result<(), AdminError> {
    node.local()
        .departed()
        .wait_for(|departed| *departed)
        .await
        .map_err(|_| AdminError::Stopping)?;
    // A table from before the departure would show this node as a draining member.
    while node.listed().is_some() {
        node.tables().refresh().await;
    }
    node.local().rejoin();
    Ok(())
}

/// Submits a new state for a process. Returns the table version with the change, or `None` if it
/// has that state already.
///
/// Without a response the change may still be committed, for instance when the leader is replaced.
/// So the slot table counts as the response, and the change is submitted again for
/// [`SUBMIT_RETRY`].
async fn submit_state(
    node: &Arc<Node>,
    NodeProcess { id, incarnation }: NodeProcess,
    state: MembershipState,
) -> Result<Option<TableVersion>, AdminError> {
    let has_state = || {
        let table = node.ownership().table();
        table
            .current_member(id, incarnation)
            .is_some_and(|member| member.state == state)
    };

    let until = node.boot_time() + SUBMIT_RETRY;
    loop {
        let change = TableChange::SetMemberState {
            id,
            incarnation,
            state,
        };
        match node.tables().ensure(change).await {
            Err(SubmitError::NoLeader) if has_state() => return Ok(None),
            Err(SubmitError::NoLeader) if node.boot_time() < until => sleep(RETRY).await,
            result => return Ok(result?),
        }
    }
}

/// Whether the slot table lists a later process of this node, so that this one cannot join again.
fn is_superseded(node: &Arc<Node>) -> bool {
    node.ownership()
        .table()
        .member(node.id())
        .is_some_and(|known| known.incarnation > node.incarnation())
}

/// Leaves the cluster after a drain, when this node has no slots and its [`Linger`] is over. After
/// `CLUSTER UNDRAIN` the node may join and drain again.
pub(crate) async fn leave_when_drained(node: Arc<Node>) {
    let mut tables = node.ownership().subscribe();
    let mut linger = None;
    let mut has_drained = false;

    loop {
        let table = tables.borrow_and_update().clone();
        let state = table
            .current_member(node.id(), node.incarnation())
            .map(|member| member.state);
        let is_draining = state == Some(MembershipState::Draining);
        if is_draining {
            node.local().set_state(MembershipState::Draining);
        } else if has_drained && state == Some(MembershipState::Active) {
            // An operator has cancelled the drain at another node.
            node.local().set_state(MembershipState::Active);
        }
        has_drained = is_draining;

        let now = node.boot_time();
        // Only the drain of a shutdown has a time limit.
        let deadline = node
            .hub()
            .shutdown_signal
            .requested()
            .map(|_| deadline(&node));
        let is_empty = is_draining && table.owned_slots(node.id()).is_empty();
        linger = is_empty.then(|| linger.unwrap_or_else(|| Linger::new(now)));

        if linger
            .as_mut()
            .is_some_and(|linger| linger.advance(&node, deadline))
            && leave(&node).await
        {
            node.local().set_departed();
            if node
                .local()
                .departed()
                .wait_for(|departed| !*departed)
                .await
                .is_err()
            {
                return;
            }
            linger = None;
            has_drained = false;
            continue;
        }

        let pause = if linger.is_some() { RETRY } else { CHECK };
        if let Some(Err(_)) = tick::wait_for(pause, tables.changed()).await {
            return;
        }
    }
}

/// Removes this node from the slot table, and waits a little until another node votes in its place.
/// Returns false if the node has received slots again.
async fn leave(node: &Arc<Node>) -> bool {
    node.local().set_left(true);
    let may_return = node.hub().shutdown_signal.requested().is_some();
    let change = TableChange::Leave {
        id: node.id(),
        incarnation: node.incarnation(),
        may_return,
    };
    loop {
        match node.tables().submit(change.clone()).await {
            Err(SubmitError::NoLeader) => sleep(RETRY).await,
            Err(SubmitError::Rejected(ChangeError::OwnsSlots)) => {
                node.local()
                    .set_left(node.hub().cluster.router.is_stopped());
                return false;
            }
            Ok(_) | Err(SubmitError::Rejected(_)) => break,
        }
    }
    tracing::info!("migrated all slots; this node has left the cluster");
    until_not_needed(node, |voters| !voters.contains(&node.id())).await;
    true
}

/// Waits a little until another node leads and reports voters that `are_enough` without this node,
/// or until all others are about to stop, too. Raft does not inform a former voter.
async fn until_not_needed(node: &Node, are_enough: impl Fn(&[NodeId]) -> bool) {
    let is_active = |member: &Member| member.id != node.id() && member.is_active();
    let wait = async {
        while node.ownership().table().members.iter().any(is_active) {
            if let Some(leader) = node
                .tables()
                .probable_leader()
                .filter(|leader| *leader != node.id())
            {
                match node.rpc().ask(leader, &RpcRequest::GetVoters, CHECK).await {
                    Ok(RpcResponse::Voters(voters))
                        if !voters.is_empty() && are_enough(&voters) =>
                    {
                        return;
                    }
                    Ok(_) => {}
                    Err(_) => node.tables().leader_hint.set_leader(leader, None),
                }
            }
            sleep(RETRY).await;
        }
    };

    if timeout(DEMOTION_TIMEOUT, wait).await.is_err() {
        tracing::warn!("no other node has taken over this node's part in the consensus in time");
    }
}

#[cfg(test)]
mod tests {
    use super::{AtomicU64, Ordering, Progress};
    use larder_cluster_rules::slot_table::TableVersion;
    use larder_cluster_rules::slot_table::examples::{replicated, table_of};

    #[test]
    fn new_owners_and_copies_are_progress_but_repetitions_are_not() {
        let mut progress = Progress::default();
        let longest_copy_bytes = AtomicU64::new(0);
        let steps = [
            (table_of(2), 0, true),
            (table_of(2), 0, false),
            (table_of(2), 500, true),
            (table_of(2), 400, false),
            (replicated(2, 1), 0, true),
            (replicated(2, 1), 100, true),
            (table_of(2), 0, false),
            (replicated(2, 1), 0, false),
            (table_of(1), 0, true),
        ];
        for (version, (mut table, sent_bytes, expected)) in (1..).zip(steps) {
            table.version = TableVersion(version);
            longest_copy_bytes.fetch_max(sent_bytes, Ordering::Relaxed);
            let has_advanced = progress.advance(&table, &longest_copy_bytes);
            assert_eq!(has_advanced, expected, "step {version}");
        }
    }
}
