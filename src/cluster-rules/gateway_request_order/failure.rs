//! The table that maps a failure and the class of a request to the gateway's action.
//!
//! A failure must reach a client in a form that it knows from Redis: as a delay, or as a closed
//! connection. Libraries recover from both, and take an `ERR` for a bug.

use crate::id::NodeId;

/// The reason why an attempt has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// The request has not run, because this other node owns the slot.
    Moved(NodeId),
    /// It has not run, because a script holds the slot.
    Busy,
    /// It has not run, because no node serves the slot now, or the owner is unreachable.
    NotServed,
    /// It may have run, and will not run later.
    Lost,
    /// It may have run, or may still be waiting at a node that is alive.
    MayStillRun,
}

impl Failure {
    /// Whether the request may have run.
    pub fn is_unknown(self) -> bool {
        matches!(self, Self::Lost | Self::MayStillRun)
    }
}

/// What a second run of a request would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    Read,
    /// A pop that waits for an element. One that it has just taken is lost either way, and its
    /// client would send it again.
    BlockedWrite,
    /// Any other write. Even an overwrite or a deletion could undo what another client has written
    /// between the two runs.
    Write,
    /// A transaction after WATCH. On another link it would run without its watch.
    Watched {
        writes: bool,
    },
    /// A command that covers all slots in rounds. A second flush or purge causes no more than
    /// misses.
    AllSlots,
}

/// What the gateway does with the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sends it to this node at once.
    Redirect(NodeId),
    /// Sends it on a link for scripts, where it can wait for the slot.
    AwaitScript,
    /// Tries again until `gateway-hold-timeout` has passed.
    Hold,
    /// Leaves the slots to the next round, which asks the owners that they have by then.
    NextRound,
    /// Replies nil, as after a change of a watched key.
    AbortTransaction,
    /// Sends the earlier replies and closes the connection.
    Close,
}

/// The table. `tests/cluster/model/retries.rs` explores it.
pub fn action(failure: Failure, class: RequestClass) -> Action {
    use Failure::{Busy, Lost, MayStillRun, Moved, NotServed};
    use RequestClass::{AllSlots, BlockedWrite, Watched, Write};
    match (failure, class) {
        (Lost | MayStillRun, Write | Watched { writes: true }) => Action::Close,
        // The first attempt could run after the second one, and after the client's next writes.
        (MayStillRun, BlockedWrite) => Action::Close,
        (_, Watched { .. }) => Action::AbortTransaction,
        (Moved(owner), _) => Action::Redirect(owner),
        (Busy, _) => Action::AwaitScript,
        (NotServed | Lost | MayStillRun, AllSlots) => Action::NextRound,
        (NotServed | Lost | MayStillRun, _) => Action::Hold,
    }
}
