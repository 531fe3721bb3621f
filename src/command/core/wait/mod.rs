//! The reasons for which a request waits in its connection's input, and the rule for each.
//!
//! Such a request has changed nothing, and runs again from its start. If it has begun work that
//! goes on meanwhile, the session keeps its [`Progress`](super::session::Progress). A command that
//! blocks on keys, such as BLPOP, has [queues of its own](crate::dispatch::blocking).

pub mod pending;

use larder_hub::clients::sleepers::WakeEvent;

/// What a request waits for, and until when at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The end of CLIENT PAUSE.
    ClientPause,
    /// The end of the delay after wrong passwords.
    Login,
    /// The replicas that WAIT asks for, until its timeout.
    Replicas,
    /// A slot that changes its owner or lacks its replica, for `MIGRATION_PAUSE_MAX`.
    Slot,
    /// At a gateway, a node that can run it, for `gateway-hold-timeout`.
    Outage,
    /// The next lease of this node, until the node gives that up.
    Lease,
    /// The users and settings of the cluster that this node is joining, for a few seconds.
    Joining,
    /// Its turn in the [order of writes](larder_hub::clients::write_order), until a script that it
    /// waits for is over `busy-reply-threshold`.
    Turn,
    /// The replies to the earlier requests that the gateway has forwarded.
    Forwarded,
    /// The end of a long script, until that is over `busy-reply-threshold`.
    Script,
    /// Room in the queue of the script thread, or that thread's start of a script.
    ScriptThread,
    /// Memory, which the training of a dictionary may free without an eviction.
    Memory,
    /// A running snapshot that lags behind the writes, for `WRITE_DELAY_MAX`.
    SnapshotLag,
    /// The end of the snapshot of SAVE or SHUTDOWN.
    Save,
    /// The end of its purge.
    Purge,
    /// The cluster's decision on a change, until no leader can be found.
    Proposal,
    /// A new overview of the cluster.
    Overview,
    /// The other nodes' promise to send their keyspace events.
    KeyspaceEvents,
}

/// What becomes of a waiting request, and of those behind it, when its client leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// They run and reply, because the client may have closed only its sending side. Later writes
    /// of other clients wait for their writes.
    Runs,
    /// The connection closes without running them.
    Dropped,
}

/// How a connection treats a request that waits.
#[derive(Clone, Copy, Debug)]
pub struct WaitRule {
    /// The event that wakes the request. It also runs again after each
    /// [`RETRY_INTERVAL`](larder_base::limits::RETRY_INTERVAL), to check its deadline, and because
    /// the event may have come just before its client was listed for it.
    pub event: Option<WakeEvent>,
    pub fate: Fate,
}

impl Wait {
    /// The row of this reason.
    pub const fn rule(self) -> WaitRule {
        use Fate::{Dropped, Runs};
        use WakeEvent::{
            EventsConfirmed, OverviewPublished, ProposalEnded, SaveEnded, ScriptEnded,
            SlotsChanged, TurnCame,
        };

        let (event, fate) = match self {
            // Redis, too, forgets a client that leaves while it is paused or in WAIT.
            Self::ClientPause | Self::Replicas => (None, Dropped),
            // Nobody shall guess passwords without waiting for the replies.
            Self::Login => (None, Dropped),
            // The client may have written again at another node, which knows nothing of this write.
            Self::Slot | Self::Outage => (Some(SlotsChanged), Dropped),

            Self::Lease | Self::Joining => (Some(SlotsChanged), Runs),
            Self::Turn => (Some(TurnCame), Runs),
            Self::Script | Self::ScriptThread => (Some(ScriptEnded), Runs),
            Self::Save => (Some(SaveEnded), Runs),
            Self::Proposal => (Some(ProposalEnded), Runs),
            Self::Overview => (Some(OverviewPublished), Runs),
            Self::KeyspaceEvents => (Some(EventsConfirmed), Runs),
            Self::Forwarded | Self::Memory | Self::SnapshotLag | Self::Purge => (None, Runs),
        };
        WaitRule { event, fate }
    }
}
