//! Lease grants: the Raft leader grants leases to the members of the cluster.
//!
//! The leader grants a lease if all of these hold:
//! - A quorum has confirmed, after the request arrived, that this node leads (R2).
//! - The slot table lists the process. If the process has another version, the response includes
//!   the table (R3).
//! - [`LeaseGrantor::begin_leadership`] has started the waiting time of a new leader (R4).
//! - The leader is not about to declare the process dead.
//!
//! Requests within a twentieth of a lease share a confirmation, in large clusters within a tenth.
//! With thirty nodes, one confirmation for each request was half of the leader's traffic.
//!
//! Members are declared dead only while a quorum keeps confirming this leader. Without a quorum no
//! member can renew its lease. After a pause of all machines or voters, the leader would otherwise
//! declare all healthy members dead.
//!
//! For the same reason the leader counts the timeouts on the clock that stops with it. Before it
//! declares a member dead, it answers the requests that arrived during a pause (R12).
//!
//! It also gets a [second opinion](second_opinion). If the voters hear a member that the leader
//! misses, the leader is at fault, and resigns.
//!
//! Without a confirmation for the length of a lease, the leadership becomes inactive. An operator
//! may have recovered the cluster without its voters, which would still confirm each other. It
//! becomes active again after
//! [`is_newest_generation`](crate::control::recovery::is_newest_generation) has ruled that out.

use std::iter::from_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::second_opinion::{self, Opinion};
use crate::rpc::client::RpcClient;
use crate::rpc::message::{LeaseRequest, RpcResponse, voters_digest};
use larder_base::clock::{BootTime, Clock, RunTime};
use larder_base::limits::CLUSTER_NODES_MAX;
use larder_base::lock::Mutex;
use larder_cluster_rules::generation::{Generation, Term};
use larder_cluster_rules::id::NodeProcess;
use larder_cluster_rules::lease::LeaseTable;
use larder_cluster_rules::slot_table::{Member, SlotTable};
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_raft::Consensus;

/// Maximum number of confirmations during the shortest lease.
const CONFIRMATIONS_PER_LEASE: u32 = 20;
/// The same from [`LARGE_CLUSTER_NODES`] on: requests arrive all the time, and each confirmation
/// goes to every voter.
const CONFIRMATIONS_PER_LEASE_LARGE: u32 = 10;
/// Number of members that makes a cluster large.
const LARGE_CLUSTER_NODES: usize = 12;

/// Grants leases while this node leads; see the module.
pub struct LeaseGrantor {
    hub: Arc<Hub>,
    clock: Clock,
    consensus: Consensus,
    lease: Duration,
    leadership: Mutex<Option<Leadership>>,
    confirmation_requests: mpsc::Sender<oneshot::Sender<bool>>,
}

/// Identifies a leadership. A term alone does not, because each generation has a Raft group of its
/// own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderTerm {
    generation: Generation,
    term: Term,
}

/// State of one leadership of this node. The confirmations are on the boot clock, because other
/// nodes may act while this one stands still.
struct Leadership {
    generation_and_term: LeaderTerm,
    leases: LeaseTable,
    /// Arrival of the last request after which a quorum confirmed the leadership.
    confirmed_at: BootTime,
    /// End of that confirmation. With a slow voter in the quorum, it is much later.
    answered_at: BootTime,
}

impl Leadership {
    /// Whether the last confirmation is recent enough to rule out an unknown later generation.
    fn is_active(&self, now: BootTime) -> bool {
        now.since(self.confirmed_at) <= self.leases.lease()
    }

    /// Whether the last confirmation is so recent that each member could have renewed its lease.
    fn has_quorum(&self, now: BootTime) -> bool {
        now.since(self.answered_at) <= self.leases.lease() / 2
    }

    /// Records that a quorum confirmed the leadership after `requested_at`. Returns false if the
    /// leadership is inactive. After a gap all members get a new timeout.
    fn record_confirmation(&mut self, requested_at: BootTime, hub: &Hub) -> bool {
        if !self.is_active(requested_at) {
            return false;
        }
        if !self.has_quorum(requested_at) {
            self.leases.restart_timeouts(hub.run_time());
        }

        let now = hub.clock.boot_time();
        self.confirmed_at = self.confirmed_at.max(requested_at);
        // A confirmation that took longer has spanned a pause, which must show as a gap.
        let answered_at = now.min(requested_at + self.leases.lease() / 2);
        self.answered_at = self.answered_at.max(answered_at);
        true
    }
}

impl LeaseGrantor {
    /// Creates the grantor, and starts the task that confirms the leadership.
    pub fn start(hub: Arc<Hub>, consensus: Consensus, lease: Duration) -> Arc<Self> {
        let (requests_sender, requests) = mpsc::channel(CLUSTER_NODES_MAX);
        tokio::spawn(run_confirmations(consensus.clone(), requests, lease));
        let clock = hub.clock.clone();
        Arc::new(Self {
            hub,
            clock,
            consensus,
            lease,
            leadership: Mutex::default(),
            confirmation_requests: requests_sender,
        })
    }

    /// Whether leases are granted under this leadership.
    pub fn is_active(&self, leadership: LeaderTerm) -> bool {
        let now = self.clock.boot_time();
        with_term(&mut self.leadership.lock(), leadership)
            .is_some_and(|current| current.is_active(now))
    }

    /// Starts or resumes a leadership. Each member may still hold a lease of the previous one.
    pub(crate) fn begin_leadership(&self, leadership: LeaderTerm, table: &Arc<SlotTable>) {
        let now = self.clock.boot_time();
        let run_time = self.hub.run_time();
        match &mut *self.leadership.lock() {
            Some(current) if current.generation_and_term == leadership => {
                current.leases.restart_timeouts(run_time);
                current.confirmed_at = now;
                current.answered_at = now;
            }
            current => {
                // The earlier leases have run out during a stall of this node, too.
                let age = now.since(self.consensus.earlier_leases(leadership.term));
                let mut leases = LeaseTable::begin(table, self.lease, run_time);
                leases.inherit(run_time - age, run_time);
                *current = Some(Leadership {
                    generation_and_term: leadership,
                    leases,
                    confirmed_at: now,
                    answered_at: now,
                });
                increment(&self.hub.cluster.counters.elections_won);
            }
        }
    }

    /// Confirms the leadership if no lease request did so recently, so that dead members can be
    /// detected.
    pub(crate) async fn confirm_leadership(&self) {
        let requested_at = self.clock.boot_time();
        let is_outdated =
            |current: &Leadership| requested_at.since(current.confirmed_at) > self.lease / 4;
        if self.leadership.lock().as_ref().is_some_and(is_outdated)
            && self.request_confirmation().await
        {
            self.record_confirmation(requested_at);
        }
    }

    /// Asks a quorum whether this node is the leader.
    async fn request_confirmation(&self) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.confirmation_requests.send(sender).await.is_ok() && receiver.await.unwrap_or(false)
    }

    fn record_confirmation(&self, requested_at: BootTime) {
        let leadership = generation_and_term(&self.consensus);
        if let Some(current) = with_term(&mut self.leadership.lock(), leadership) {
            current.record_confirmation(requested_at, &self.hub);
        }
    }

    /// Returns the members whose leases have certainly expired although they could have renewed
    /// them. They get no further lease.
    pub(crate) async fn expire(&self, rpc: &RpcClient, table: &Arc<SlotTable>) -> Vec<Member> {
        let checked_at = self.hub.run_time();
        let expired = self.expired_at(table, checked_at);
        let has_quorum = |current: &Leadership| current.has_quorum(self.clock.boot_time());
        if expired.is_empty() || !self.leadership.lock().as_ref().is_some_and(has_quorum) {
            return Vec::new();
        }

        let status = self.consensus.status().borrow().clone();
        let mut other_voters = status.voters;
        other_voters.retain(|voter| Some(*voter) != status.leader);
        // The runtime reads all sockets before this timer ends. So requests that arrived during a
        // pause are answered by the same confirmation, and their grants are recorded before this
        // task continues.
        let (opinion, ()) = tokio::join!(
            second_opinion::ask(rpc, &other_voters, &expired, self.lease),
            sleep(Duration::from_millis(1))
        );
        let requested_at = self.clock.boot_time();
        if !self.request_confirmation().await {
            return Vec::new();
        }
        yield_now().await;

        if let Opinion::Unconfirmed { objectors } = opinion {
            // A request that was only on its way has been granted by now.
            if self.expired_at(table, checked_at) == expired {
                // The next round repeats it if it fails.
                let _ = self.consensus.resign(&objectors).await;
            }
            return Vec::new();
        }

        let leadership = generation_and_term(&self.consensus);
        let mut current = self.leadership.lock();
        let Some(current) = with_term(&mut current, leadership) else {
            return Vec::new();
        };
        // A grant in the meantime may have ended an inherited lease, about which nobody was asked.
        let is_agreed = |member: &Member| expired.contains(&member.process());
        if current.record_confirmation(requested_at, &self.hub)
            && current.leases.expired(checked_at).all(is_agreed)
        {
            current.leases.expire(checked_at)
        } else {
            Vec::new()
        }
    }

    /// The members to declare dead, by the grants so far and the timeouts at `at`.
    fn expired_at(&self, table: &Arc<SlotTable>, at: RunTime) -> Vec<NodeProcess> {
        let mut leadership = self.leadership.lock();
        let Some(current) = leadership.as_mut() else {
            return Vec::new();
        };
        current.leases.update_table(table, at);
        if current.leases.should_expire(at) {
            current.leases.expired(at).map(Member::process).collect()
        } else {
            Vec::new()
        }
    }

    /// Time until the timeout of a further member ends, unless it renews its lease.
    pub(crate) fn until_next_expiry(&self) -> Option<Duration> {
        let now = self.hub.run_time();
        let expiry = self.leadership.lock().as_ref()?.leases.next_expiry(now)?;
        Some(expiry.since(now))
    }

    /// Grants or refuses a lease. The response includes the current table if the requester has
    /// another one.
    pub(crate) async fn grant(
        &self,
        request: LeaseRequest,
    ) -> (RpcResponse, Option<Arc<SlotTable>>) {
        let requested_at = self.clock.boot_time();
        if !self.request_confirmation().await {
            return (
                RpcResponse::NotLeader(self.consensus.status().borrow().leader),
                None,
            );
        }

        let leadership = generation_and_term(&self.consensus);
        let now = self.hub.run_time();
        let mut current = self.leadership.lock();
        // Read under the lock, so that no request is checked against an older table than the one
        // before.
        let table = Arc::clone(&self.consensus.table().borrow());
        let Some(member) = table.current_member(request.id, request.incarnation) else {
            return (RpcResponse::UnknownMember, Some(table));
        };

        let active = with_term(&mut current, leadership).and_then(|current| {
            let is_active = current.record_confirmation(requested_at, &self.hub);
            is_active.then_some(current)
        });
        let Some(Leadership { leases, .. }) = active else {
            let reason = "the leader was just elected or lost its quorum";
            return (RpcResponse::Refused(reason.to_owned()), None);
        };

        leases.update_table(&table, now);
        let newer = (request.table_version != table.full_version()).then(|| Arc::clone(&table));

        if request.table_version.generation != table.generation {
            (RpcResponse::StaleTable, newer)
        } else if leases.grant(member, now) {
            increment(&self.hub.cluster.counters.leases_issued);
            let voters = self.consensus.status().borrow().voters.clone();
            let unknown_voters =
                Some(voters).filter(|voters| voters_digest(voters) != request.voters_digest);
            let lease_ns = member.lease().as_nanos() as u64;
            let table_version = table.full_version();
            (
                RpcResponse::LeaseGranted {
                    lease_ns,
                    table_version,
                    voters: unknown_voters,
                },
                newer,
            )
        } else {
            (
                RpcResponse::Refused(
                    "the lease has expired and the node is being removed".to_owned(),
                ),
                None,
            )
        }
    }
}

/// The state of this node's last leadership, if that is the one of `term`.
fn with_term(last: &mut Option<Leadership>, term: LeaderTerm) -> Option<&mut Leadership> {
    last.as_mut()
        .filter(|last| last.generation_and_term == term)
}

/// Generation and term of the current leadership, of whichever node.
pub(crate) fn generation_and_term(consensus: &Consensus) -> LeaderTerm {
    let status = consensus.status();
    let status = status.borrow();
    LeaderTerm {
        generation: status.generation,
        term: status.term,
    }
}

/// Confirms the leadership in rounds, each for all waiting requests. Rounds are a fraction of the
/// shortest lease apart. A request that arrives during a round waits for the next one.
async fn run_confirmations(
    consensus: Consensus,
    mut requests: mpsc::Receiver<oneshot::Sender<bool>>,
    lease: Duration,
) {
    let mut round = Vec::new();
    let table = consensus.table();
    let mut pause = None;

    while let Some(first) = requests.recv().await {
        // The rest of the pause is only awaited now, so that its end wakes no idle leader.
        if let Some(pause) = pause.take() {
            pause.await;
        }

        round.push(first);
        round.extend(from_fn(|| requests.try_recv().ok()).take(CLUSTER_NODES_MAX));

        let (members, shortest) = {
            let table = table.borrow();
            let shortest = table
                .present()
                .map(Member::lease)
                .fold(lease, Duration::min);
            (table.members.len(), shortest)
        };
        let rounds = if members < LARGE_CLUSTER_NODES {
            CONFIRMATIONS_PER_LEASE
        } else {
            CONFIRMATIONS_PER_LEASE_LARGE
        };
        pause = Some(sleep(shortest / rounds));

        let is_leader = consensus.status().borrow().is_leader;
        let is_confirmed = is_leader && consensus.confirm().await.is_ok();
        for requester in round.drain(..) {
            // The requester may have stopped waiting.
            let _ = requester.send(is_confirmed);
        }
    }
}
