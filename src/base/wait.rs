//! The reasons for which a request waits in its connection's input, and the rule for each.
//!
//! Such a request has changed nothing, and runs again from its start. Its handler returns the
//! reason in place of an error. A command that blocks on keys, such as BLPOP, has queues of its
//! own.

/// Interval at which a request in a queue checks what it waits for.
const QUEUE_CHECK_MS: u32 = 250;

/// Why a request must run again, and so what its connection does in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryReason {
    /// The request waits, and runs again as the [rule](Wait::rule) of this reason says.
    Wait(Wait),
    /// The reply was only measured. The request runs again at once, after the connection has
    /// reserved this much memory.
    LongReply { needed_bytes: usize },
    /// The request has done a slice of its work. It goes on after the worker's other clients, and
    /// after the connection has reserved the memory, if any, for the next slice.
    NextSlice { needed_bytes: Option<usize> },
}

/// Something on this node that lets waiting requests or replies go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeEvent {
    /// The node has got or lost its lease, or what it may do with a slot has changed.
    SlotsChanged,
    /// A long script has released its shards or the script lock.
    ScriptEnded,
    /// All workers have finished a round of the order of writes.
    RoundEnded,
    /// An attempt to save a snapshot has ended.
    SaveEnded,
    /// A change of the cluster or of its agreed settings has been accepted or refused.
    ProposalEnded,
    /// There is a new overview of the cluster.
    OverviewPublished,
    /// The other nodes know of further changes of this node's subscriptions.
    SubscribersAnnounced,
    /// Another node has confirmed that it sends its keyspace events.
    EventsConfirmed,
}

/// What a request waits for, and until when at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The end of CLIENT PAUSE.
    ClientPause { left_ms: u32 },
    /// The end of the delay after wrong passwords.
    Login { left_ms: u32 },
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
    /// The end of its round in the order of writes.
    Round,
    /// The writes of clients that have left, until a script is over `busy-reply-threshold`.
    Turn,
    /// The replies to the earlier requests that the gateway has forwarded.
    Forwarded,
    /// The end of a long script, until that is over `busy-reply-threshold`.
    Script,
    /// The end of the requests over several slots that have reserved its slot before it came.
    Reservation,
    /// Room in the queue of the script thread, or that thread's start of a script.
    ScriptThread,
    /// Memory, which the training of a dictionary may free, or the evictions of another node.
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

/// When a waiting request runs again although nothing has woken it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    /// Never, unless the server shuts down.
    Never,
    /// At its deadline, in so many milliseconds.
    Deadline(u32),
    /// After each [`RETRY_INTERVAL`](crate::limits::RETRY_INTERVAL). Each attempt checks the
    /// deadline that its [`Wait`] names.
    Polls,
}

/// How a connection treats a request that waits.
#[derive(Clone, Copy, Debug)]
pub struct WaitRule {
    /// The event that wakes the request.
    pub event: Option<WakeEvent>,
    pub timer: Timer,
    pub fate: Fate,
}

impl Wait {
    /// The row of this reason.
    pub const fn rule(self) -> WaitRule {
        use Fate::{Dropped, Runs};
        use Timer::{Deadline, Never, Polls};
        use WakeEvent::{
            EventsConfirmed, OverviewPublished, ProposalEnded, RoundEnded, SaveEnded, ScriptEnded,
            SlotsChanged,
        };

        let (event, timer, fate) = match self {
            // CLIENT UNPAUSE wakes all clients. Redis, too, forgets a paused client that leaves.
            Self::ClientPause { left_ms } => (None, Deadline(left_ms), Dropped),
            // Nobody shall guess passwords without waiting for the replies.
            Self::Login { left_ms } => (None, Deadline(left_ms), Dropped),
            // A node's acknowledgment wakes the client, but that of a Redis replica does not.
            // Redis, too, forgets a client that leaves in WAIT.
            Self::Replicas => (None, Polls, Dropped),
            // These deadlines are on a clock that stops in a stall, which no timer does. A client
            // that has left may have written again at a node that knows nothing of this write.
            Self::Slot | Self::Outage => (Some(SlotsChanged), Polls, Dropped),

            // These deadlines are on that clock, too, and CONFIG SET may move some of them.
            Self::Lease | Self::Joining => (Some(SlotsChanged), Polls, Runs),
            Self::Round => (Some(RoundEnded), Polls, Runs),
            Self::Script => (Some(ScriptEnded), Polls, Runs),
            // No event says that the script thread has taken a request from its queue.
            Self::ScriptThread => (Some(ScriptEnded), Polls, Runs),
            // Each write and each step of a snapshot would have to test for these waiters.
            Self::Memory | Self::SnapshotLag => (None, Polls, Runs),
            // No event follows a proposal that was outdated, or whose task has ended early.
            Self::Proposal => (Some(ProposalEnded), Polls, Runs),
            // The demand for the events lapses unless an attempt renews it.
            Self::KeyspaceEvents => (Some(EventsConfirmed), Polls, Runs),

            Self::Save => (Some(SaveEnded), Never, Runs),
            Self::Overview => (Some(OverviewPublished), Never, Runs),
            // The worker that ends a purge wakes its client.
            Self::Purge => (None, Never, Runs),
            // So does the request before it in these queues, which may be long. The timer only
            // finds one that lasts too long.
            Self::Reservation | Self::Turn => (None, Deadline(QUEUE_CHECK_MS), Runs),
            // While replies are missing, the gateway holds the request and their arrival wakes it.
            // So the connection only sees this wait when it is over.
            Self::Forwarded => (None, Deadline(0), Runs),
        };
        WaitRule { event, timer, fate }
    }
}

/// The `left_ms` of a wait. One that is too long for it begins again at its end.
pub fn left_ms(now_ms: u64, end_ms: u64) -> u32 {
    u32::try_from(end_ms.saturating_sub(now_ms)).unwrap_or(u32::MAX)
}
