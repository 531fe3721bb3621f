//! Consensus on the slot table among 1, 3 or 5 voters: openraft behind an interface of our own.
//!
//! Every node opens one [`Consensus`], which is idle until the node becomes a voter. Messages of
//! other voters enter through [`Consensus::handle`] and leave through a [`RaftTransport`]. Changes
//! are proposed to the leader with [`Consensus::propose`]; [`Consensus::table`] publishes the
//! result. No other crate uses openraft.
//!
//! Public functions return boxed futures. The body of an `async fn` is compiled in the crate that
//! awaits it, and all of openraft would be compiled there again.
//!
//! Invariants:
//! - The state file contains each vote, log entry and snapshot before any other node learns of it.
//! - A leader confirms its leadership with a quorum after each request ([`Consensus::confirm`]),
//!   never by a clock.
//! - An election lasts as long as its writes. A voter takes no part in a pre-vote while it writes a
//!   vote, nor for an election timeout after that. So a further election can interrupt it only if a
//!   majority is not waiting for its disks.
//! - The log is bounded in bytes, and is never encoded as a whole on the thread of the runtime.
//! - Messages of one generation never reach the log of another (see [`Consensus::recover`]).
#![warn(unreachable_pub)]

mod compaction;
mod error;
mod handler;
mod latency;
mod leader_contacts;
pub mod limits;
mod network;
pub mod node_identity;
mod reconfigure;
mod state_file;
mod state_machine;
mod status;
mod storage;
mod types;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::{Config, LinearizerOption, ReadPolicy, SnapshotPolicy};
use tokio::sync::{Notify, watch};

use crate::limits::{RAFT_ENTRY_MAX_BYTES, RAFT_LOG_BATCH, RAFT_SNAPSHOT_ENTRIES};
use larder_base::clock::{BootTime, Clock, millis};
use larder_base::lock::{Mutex, RwLock};
use larder_base::rng::Rng;
use larder_cluster_rules::generation::{Generation, Term};
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_table::{ChangeError, ChangeResult, SlotTable, TableChange};

use crate::latency::RoundTrips;
use crate::leader_contacts::LeaderContacts;
use crate::state_file::encoded_bytes;
use crate::state_machine::TableStateMachine;
use network::PeerClientFactory;
use types::{Proposal, Raft, RaftRuntime};

pub use crate::reconfigure::ReconfigureOutcome;
pub use crate::state_file::{
    STATE_FILE, StateFileError, StoredState, check as check_state_file, read as read_state_file,
};
pub use error::ConsensusError;
pub use network::{RaftMessage, RaftReply, RaftTransport, TransportFuture, check as check_message};
pub use status::RaftStatus;
pub use storage::{RaftStorage, WriteMode};

/// Election timing, derived from the node timeout.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `cluster-node-timeout`; at least [`Timing::MIN`].
    pub node_timeout: Duration,
    /// Shortens a pause so that it ends when the node wakes for other work.
    pub align_pause: fn(Duration) -> Duration,
}

impl Timing {
    /// Shortest node timeout with which elections work.
    const MIN: Duration = Duration::from_millis(100);
    /// A short node timeout makes no disk faster.
    const COMMIT_TIMEOUT_MIN: Duration = Duration::from_secs(3);

    fn node_timeout(self) -> Duration {
        self.node_timeout.max(Self::MIN)
    }

    /// Time limit of a step that waits for the disks of the voters.
    fn commit_timeout(self) -> Duration {
        self.node_timeout().max(Self::COMMIT_TIMEOUT_MIN)
    }

    /// Longest time between two messages of a leader to each follower.
    fn heartbeat(self) -> Duration {
        self.node_timeout() / 10
    }

    fn heartbeat_pause(self) -> Duration {
        (self.align_pause)(self.heartbeat())
    }

    /// Time after its last message during which followers trust a leader and refuse other
    /// candidates.
    fn leader_stickiness(self) -> Duration {
        self.node_timeout() / 3
    }

    fn election_timeout_min(self) -> Duration {
        self.node_timeout() / 6
    }

    /// openraft lets a follower campaign after `leader_stickiness` (the longest election timeout)
    /// and one election timeout. That is 1/2 to 2/3 of a node timeout after the last heartbeat. A
    /// lease has 3/4 of it left at any time, so the other nodes get their next one without a gap.
    fn config(self) -> Config {
        let total = millis(self.node_timeout());
        Config {
            cluster_name: "larder".to_owned(),
            heartbeat_interval: millis(self.heartbeat()),
            election_timeout_min: millis(self.election_timeout_min()),
            election_timeout_max: millis(self.leader_stickiness()),
            install_snapshot_timeout: total,
            max_payload_entries: RAFT_LOG_BATCH as u64,
            replication_lag_threshold: 4 * RAFT_SNAPSHOT_ENTRIES,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(RAFT_SNAPSHOT_ENTRIES),
            max_in_snapshot_log_to_keep: RAFT_SNAPSHOT_ENTRIES / 4,
            // The task that watches the metrics sends the heartbeats.
            enable_tick: false,
            enable_pre_vote: Some(true),
            // A restarted leader does not know the leases that it granted. It must win an election
            // and wait.
            enable_leader_restore: Some(false),
            // A node whose directory was restored from a backup has a shorter log than it has
            // acknowledged.
            allow_log_reversion: Some(true),
            backoff: Some("50ms 100ms 200ms ...500ms".to_owned()),
            ..Config::default()
        }
    }
}

/// Reason that a proposed change is not known to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// The change was not proposed.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The leader changed or this voter stopped. The change may still be committed.
    Lost,
    /// No quorum responded in time, or the log stayed full. The change may still be committed.
    Timeout,
}

/// Reason that leadership was not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmError {
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// No quorum responded in time.
    NoQuorum,
}

/// A node's part in the consensus; clones share it.
#[derive(Clone)]
pub struct Consensus {
    shared: Arc<RaftInner>,
    core: Arc<RwLock<RaftCore>>,
}

/// The state that outlasts the generations. The tasks of each [`RaftCore`] share it.
struct RaftInner {
    id: NodeId,
    storage: RaftStorage,
    transport: Arc<dyn RaftTransport>,
    timing: Timing,
    rng: Mutex<Rng>,
    /// Held while Raft restarts in another generation.
    replace_lock: tokio::sync::Mutex<()>,
    /// Held while voters are replaced.
    reconfigure_lock: tokio::sync::Mutex<()>,
    /// Held while a change of settings is proposed, so that the next one finds it in the log.
    settings_lock: tokio::sync::Mutex<()>,
    /// Nodes that recently failed to catch up with the log.
    unreachable: Arc<Mutex<BTreeSet<NodeId>>>,
    table: watch::Sender<Arc<SlotTable>>,
    status: watch::Sender<RaftStatus>,
    /// Notified when a leader's message is accepted, and when a quorum has confirmed this node as
    /// the leader.
    contact: Notify,
    leader_contacts: LeaderContacts,
    round_trips: RoundTrips,
}

impl RaftInner {
    /// Starts openraft in the generation of the storage.
    async fn start_core(self: &Arc<Self>) -> Result<RaftCore, ConsensusError> {
        let seed = self.rng.lock().next_u64();
        let config = self.timing.config().validate();
        let config = Arc::new(config.map_err(ConsensusError::raft)?);
        let generation = self.storage.generation();
        let network = PeerClientFactory {
            shared: Arc::clone(self),
            generation,
        };
        let machine = TableStateMachine::new(self.storage.clone(), self.table.clone());

        let starting = Raft::new(self.id, config, network, self.storage.log(), machine);
        let started = RaftRuntime::scope(seed, starting).await;
        let raft = started.map_err(ConsensusError::raft)?;
        let watcher = status::watch_metrics(raft.clone(), generation, Arc::clone(self));
        Ok(RaftCore {
            raft,
            generation,
            watcher,
        })
    }
}

/// The openraft instance of one generation, and the task that watches its metrics.
struct RaftCore {
    raft: Raft,
    generation: Generation,
    watcher: tokio::task::AbortHandle,
}

impl Drop for RaftCore {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

impl Consensus {
    /// Resumes from `storage`. Call it within a tokio runtime, whose tasks do the work until
    /// [`Self::shutdown`].
    ///
    /// # Errors
    /// The stored state is inconsistent.
    pub fn open(
        storage: RaftStorage,
        transport: Arc<dyn RaftTransport>,
        timing: Timing,
        clock: Clock,
        rng: Rng,
    ) -> BoxFuture<'static, Result<Self, ConsensusError>> {
        Box::pin(async move {
            let (id, _) = storage.identity();
            let shared = Arc::new(RaftInner {
                id,
                storage,
                transport,
                timing,
                rng: Mutex::new(rng),
                replace_lock: tokio::sync::Mutex::new(()),
                reconfigure_lock: tokio::sync::Mutex::new(()),
                settings_lock: tokio::sync::Mutex::new(()),
                unreachable: Arc::default(),
                table: watch::Sender::default(),
                status: watch::Sender::default(),
                contact: Notify::new(),
                leader_contacts: LeaderContacts::new(clock),
                round_trips: RoundTrips::default(),
            });
            let core = Arc::new(RwLock::new(shared.start_core().await?));
            Ok(Self { shared, core })
        })
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.shared.id
    }

    /// The committed table, as far as this node has applied it. Versions never go back. A node that
    /// is neither voter nor learner keeps its last table, or an empty one.
    pub fn table(&self) -> watch::Receiver<Arc<SlotTable>> {
        self.shared.table.subscribe()
    }

    /// Leader, voters and this node's role.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.subscribe()
    }

    /// Whether this node was ever a voter or learner in the current generation.
    pub fn is_initialised(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let raft = self.raft();
            self.with_rng_seed(raft.is_initialized())
                .await
                .unwrap_or(false)
        })
    }

    /// Starts the consensus with `voters`, including this node, unless it has started already. One
    /// of them becomes the leader, which first commits [`TableChange::Bootstrap`]. The other voters
    /// only need an open [`Consensus`].
    ///
    /// # Errors
    /// The state of this node cannot be written.
    pub fn initialize<'a>(
        &'a self,
        voters: &'a [NodeId],
    ) -> BoxFuture<'a, Result<(), ConsensusError>> {
        Box::pin(async move {
            let raft = self.raft();
            let voters: BTreeSet<NodeId> = voters.iter().copied().collect();
            match self.with_rng_seed(raft.initialize(voters)).await {
                // "Not allowed" means that the consensus has started already.
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(error) => Err(ConsensusError::raft(error)),
            }
        })
    }

    async fn wait_until_leader(&self, generation: Generation) -> Result<(), ConsensusError> {
        let mut status = self.status();
        let is_decided = |status: &RaftStatus| status.is_leader || status.generation > generation;
        let decided = status.wait_for(is_decided);
        match tokio::time::timeout(2 * self.shared.timing.commit_timeout(), decided).await {
            Ok(Ok(status)) if status.generation > generation => {
                Err(ConsensusError::AlreadyRecovered)
            }
            Ok(Ok(_)) => Ok(()),
            _ => Err(ConsensusError::NotElected),
        }
    }

    /// Commits a change. Only the leader can. Returns the result after the change is applied on
    /// this node.
    ///
    /// # Errors
    /// See [`ProposeError`]. A change with an unknown outcome may be proposed again.
    pub fn propose(
        &self,
        change: TableChange,
    ) -> BoxFuture<'_, Result<ChangeResult, ProposeError>> {
        Box::pin(async move {
            let commit =
                tokio::time::timeout(self.shared.timing.commit_timeout(), self.commit(change));
            commit.await.unwrap_or(Err(ProposeError::Timeout))
        })
    }

    async fn commit(&self, change: TableChange) -> Result<ChangeResult, ProposeError> {
        let _proposing = match change {
            TableChange::SetSettings(_) if encoded_bytes(&change) > RAFT_ENTRY_MAX_BYTES => {
                return Ok(Err(ChangeError::SettingsTooLarge));
            }
            TableChange::SetSettings(_) => Some(self.shared.settings_lock.lock().await),
            _ => None,
        };
        if !self.wait_for_room(&change).await {
            return Err(ProposeError::Timeout);
        }
        let raft = self.raft();
        match self
            .with_rng_seed(raft.client_write(Proposal(change)))
            .await
        {
            Ok(response) => response.data.0.ok_or(ProposeError::Lost),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(ProposeError::NotLeader {
                    leader: self.unless_self(forward.leader_id),
                })
            }
            Err(_) => Err(ProposeError::Lost),
        }
    }

    /// Confirms with a quorum, after this call, that this node leads (rule R2). All entries
    /// committed before the call are then applied here. Costs one heartbeat to each voter.
    ///
    /// # Errors
    /// See [`ConfirmError`]. The caller must not grant a lease then.
    pub fn confirm(&self) -> BoxFuture<'_, Result<(), ConfirmError>> {
        Box::pin(async move {
            let raft = self.raft();
            // If the status lags, the contact counts as one of an earlier leadership, which is
            // safe.
            let term = self.shared.status.borrow().term;
            self.shared.leader_contacts.record((term, self.id()));
            let limit = self.shared.timing.node_timeout();
            let read = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(limit / 2);
            let ensure = self.with_rng_seed(raft.ensure_linearizable(read));
            match tokio::time::timeout(limit, ensure).await {
                Ok(Ok(_)) => {
                    self.shared.contact.notify_one();
                    Ok(())
                }
                Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                    Err(ConfirmError::NotLeader {
                        leader: self.unless_self(forward.leader_id),
                    })
                }
                Ok(Err(_)) | Err(_) => Err(ConfirmError::NoQuorum),
            }
        })
    }

    /// For the leader of `term`: no lease of an earlier leader began after this time (rule R4).
    pub fn earlier_leases(&self, term: Term) -> BootTime {
        self.shared.leader_contacts.latest_except((term, self.id()))
    }

    /// Moves [that time](Self::earlier_leases) to the present, because no vote tells of the
    /// leases of another generation.
    pub fn assume_earlier_leases(&self) {
        self.shared.leader_contacts.record_age(Duration::ZERO);
    }

    /// Transfers leadership to the most up-to-date of these voters, and waits until another node
    /// leads. Does nothing on a follower.
    ///
    /// # Errors
    /// No other voter is up to date, or the transfer timed out.
    pub fn resign<'a>(&'a self, voters: &'a [NodeId]) -> BoxFuture<'a, Result<(), ConsensusError>> {
        Box::pin(async move {
            if !self.status().borrow().is_leader {
                return Ok(());
            }
            let to = self.successor(voters).ok_or(ConsensusError::NoSuccessor)?;
            self.transfer_leadership(to).await
        })
    }

    /// Stops Raft on this node, which sends, answers and writes nothing after that.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let raft = self.raft();
            self.core.read().watcher.abort();
            let _ = self.with_rng_seed(raft.shutdown()).await;
            self.shared.status.send_modify(|status| {
                *status = RaftStatus {
                    failure: status.failure.take(),
                    ..RaftStatus::default()
                }
            });
        })
    }

    /// `CLUSTER RECOVER FORCE`: continues from `table` in a new generation, with this node as the
    /// only voter. Returns the generation.
    ///
    /// It is the operator's last resort when the majority of the voters is lost for good. Run it on
    /// one surviving node, with the newest table of all survivors. Changes that only the lost
    /// voters know are lost. If old voters come back, their messages are refused. They join the new
    /// generation when they learn of it ([`Self::join_generation`]).
    ///
    /// The caller first has to rule out another leader, by its leases. A leader without a quorum
    /// may still be heard by the nodes that it tried to add as voters.
    ///
    /// # Errors
    /// This node leads, the table belongs to no cluster, a later generation exists, or the state
    /// cannot be written.
    pub fn recover(&self, table: SlotTable) -> BoxFuture<'_, Result<Generation, ConsensusError>> {
        Box::pin(async move {
            if self.status().borrow().is_leader {
                return Err(ConsensusError::IsLeader);
            }
            if !table.cluster.is_bootstrapped() {
                return Err(ConsensusError::NoCluster);
            }
            table
                .validate()
                .map_err(|error| ConsensusError::InvalidTable(error.to_string()))?;

            let before = self.generation();
            let replacing = self.shared.replace_lock.lock().await;
            if self.generation() != before {
                return Err(ConsensusError::AlreadyRecovered);
            }

            let latest = before.max(table.generation);
            let generation = latest
                .next(self.id())
                .ok_or(ConsensusError::TooManyRecoveries)?;
            let mut recovered = SlotTable::default();
            let change = TableChange::Recover {
                generation,
                table: Box::new(table),
            };
            recovered.apply(&change).map_err(ConsensusError::Rejected)?;

            self.replace_core(generation, Some(recovered)).await?;
            drop(replacing);
            self.wait_until_leader(generation).await?;
            Ok(generation)
        })
    }

    /// Discards an unfinished bootstrap whose voters are lost for good. This node then counts as
    /// one that never took part. Allowed only before the first commit.
    ///
    /// # Errors
    /// The cluster is bootstrapped, or the state of this node cannot be written.
    pub fn reset(&self) -> BoxFuture<'_, Result<(), ConsensusError>> {
        Box::pin(async move {
            if self.table().borrow().cluster.is_bootstrapped() {
                return Err(ConsensusError::AlreadyBootstrapped);
            }
            let _replacing = self.shared.replace_lock.lock().await;
            self.replace_core(self.generation(), None).await
        })
    }

    /// Stops Raft and restarts it in `generation`: with a table as the only voter, otherwise
    /// without any state. The caller holds `replace_lock`.
    async fn replace_core(
        &self,
        generation: Generation,
        table: Option<SlotTable>,
    ) -> Result<(), ConsensusError> {
        let shared = &self.shared;
        debug_assert!(
            shared.replace_lock.try_lock().is_err(),
            "two restarts must not overlap"
        );

        let old = self.raft();
        // The watcher would report the shutdown as a failure, so it ends first.
        self.core.read().watcher.abort();
        shared.status.send_modify(|status| {
            status.is_leader = false;
            status.leader = None;
        });
        let _ = self.with_rng_seed(old.shutdown()).await;

        let failed = |error: ConsensusError| {
            shared
                .status
                .send_modify(|status| status.failure = Some(error.to_string()));
            error
        };
        shared.storage.begin_generation(generation, table).await;
        // The voters of the old generation take no part in the next election, so their contacts
        // stay unknown.
        self.assume_earlier_leases();

        let core = shared.start_core().await.map_err(failed)?;

        let before = self.generation();
        *self.core.write() = core;
        if generation > before {
            tracing::debug!(
                "raft restarted after recovery number {}",
                generation.recoveries()
            );
        }
        Ok(())
    }

    fn raft(&self) -> Raft {
        self.core.read().raft.clone()
    }

    fn generation(&self) -> Generation {
        self.core.read().generation
    }

    /// Runs a future of openraft with a seed of its own, which election timeouts need.
    fn with_rng_seed<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        RaftRuntime::scope(self.shared.rng.lock().next_u64(), future)
    }

    fn unless_self(&self, leader: Option<NodeId>) -> Option<NodeId> {
        leader.filter(|leader| *leader != self.shared.id)
    }
}
