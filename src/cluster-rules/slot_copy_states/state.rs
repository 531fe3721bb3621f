//! The state of one replica's copy of one slot, as its primary knows it.
//! `src/cluster-rules/README.md` has a drawing.
//!
//! The state decides whether a reply waits for the replica, and so whether an acknowledged write
//! survives a crash. `tests/cluster/model/copies.rs` explores [`CopyState::next`].

use std::fmt;

use super::machine::{ForbiddenTransition, StateMachine};

/// The state of a copy; see the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CopyState {
    /// There is no copy that matters. A first copy may be under way.
    #[default]
    NoCopy,
    /// The stream has the slot, and replies wait for the replica (R7).
    Counted,
    /// The primary waits until the replica has the writes from before it was counted.
    CatchingUp,
    /// The replica has every acknowledged write.
    Ready,
    /// A proposal to add it to the in-sync members has an unknown result.
    Proposed,
    /// The table lists a copy that this process has not proposed: after a hand-over, or the restart
    /// of either node.
    Inherited,
    /// The table lists it, and replies wait for it, also if its stream is lost (R6).
    InSync,
    /// The table lists it, but it gets no changes because of a stop. Replies to writes wait until
    /// it has left this state and the following ones.
    Detached,
    /// Both nodes run again, and the stream has the slot. The copy may have keys that the primary
    /// has evicted.
    Resumed,
    /// A repair removes such differences.
    Comparing,
    /// It cannot be compared, and must leave the in-sync members, unless its member stops again.
    Unusable,
    /// A write has missed it, so it must leave the in-sync members.
    Missed,
}

/// Its name in the drawing.
impl fmt::Display for CopyState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

/// What a new slot table says about a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableFacts {
    /// This process owns the slot, and the replica's process is an in-sync member.
    pub is_listed: bool,
    /// This process has owned the slot since the last table, in the same epoch.
    pub is_same_epoch: bool,
    /// The slot has had no decision since the primary's last proposal.
    pub is_undecided: bool,
    /// The replica's process is a present member.
    pub is_present: bool,
}

/// Whether the process of a replica takes changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    Running,
    /// It has announced a restart.
    Stopping,
    /// It is absent, or has announced a restart and no longer responds. Its snapshot has the copy.
    Stopped,
}

/// Something that the primary has seen or done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyEvent {
    /// It is followed by `Member` and `Stream` before any reply depends on it.
    Table(TableFacts),
    /// The condition of the replica. The stream has an *attached* slot, or continues it after a
    /// hand-over.
    Member {
        liveness: Liveness,
        is_in_stream: bool,
        is_taken_over: bool,
    },
    /// The condition of its stream, and whether the plan wants a new copy there.
    Stream {
        is_in_stream: bool,
        is_stalled: bool,
        is_planned: bool,
    },
    /// The primary has noted the present end of its logs.
    LogsMarked,
    /// The replica has applied the logs up to that mark.
    MarkReached,
    /// The primary proposes the replica as an in-sync member.
    Propose,
    /// A command has written to the slot while it had a detached copy.
    Write,
    /// The primary puts the slot back into the stream.
    Resume,
    /// The copy is about to leave the in-sync members, so its comparison would be in vain.
    Suspend,
    /// The replica is stopping or has stopped.
    Stop,
    /// The replica has lost a detached copy, cannot be reached, or could not be repaired.
    Loss,
    BeginComparison,
    EndComparison {
        is_equal: bool,
    },
}

impl CopyState {
    /// Whether replies wait until the replica has their writes.
    pub fn is_counted(self) -> bool {
        matches!(
            self,
            Self::Counted | Self::CatchingUp | Self::Ready | Self::Proposed | Self::InSync
        )
    }

    /// Whether it is in sync, and not detached.
    pub fn is_in_sync(self) -> bool {
        matches!(self, Self::Inherited | Self::InSync)
    }

    /// Whether it is [in sync](Self::is_in_sync), or may become so at any moment.
    pub fn may_be_in_sync(self) -> bool {
        self.is_in_sync() || self == Self::Proposed
    }

    /// Whether it is [`Self::Detached`], or in one of the following states.
    pub fn is_detached(self) -> bool {
        self == Self::Detached || self.is_resumed() || self.is_ending()
    }

    /// Whether it is detached, and the stream has its slot.
    pub fn is_resumed(self) -> bool {
        matches!(self, Self::Resumed | Self::Comparing)
    }

    /// Whether it is detached, and must leave the in-sync members.
    pub fn is_ending(self) -> bool {
        matches!(self, Self::Unusable | Self::Missed)
    }

    /// Whether the primary may propose it as a new in-sync member.
    pub fn may_be_proposed(self) -> bool {
        matches!(self, Self::Ready | Self::Proposed)
    }

    /// Whether a first copy may replace its keys. That of an in-sync member must be able to take
    /// over.
    pub fn may_be_replaced(self) -> bool {
        !self.may_be_in_sync() && !self.is_detached()
    }

    fn after_table(self, table: TableFacts) -> Self {
        let TableFacts {
            is_listed,
            is_same_epoch,
            is_undecided,
            is_present,
        } = table;
        match self {
            // A comparison is void once its member has stopped again.
            Self::Resumed | Self::Comparing if is_listed && is_same_epoch && !is_present => {
                Self::Detached
            }
            _ if is_listed && is_same_epoch && self.is_detached() => self,
            _ if is_listed && self.is_counted() => Self::InSync,
            _ if is_listed => Self::Inherited,
            // A copy belongs to one epoch (R5).
            _ if !is_same_epoch || !is_present => Self::NoCopy,
            // Any later decision on the slot voids the proposal. Until then it may still add the
            // replica.
            Self::Proposed if !is_undecided => Self::Ready,
            Self::Counted | Self::CatchingUp | Self::Ready | Self::Proposed => self,
            _ => Self::NoCopy,
        }
    }
}

impl StateMachine for CopyState {
    type Event = CopyEvent;

    fn next(self, event: CopyEvent) -> Result<Self, ForbiddenTransition<Self>> {
        let forbidden = |to| Err(ForbiddenTransition { from: self, to });
        Ok(match (self, event) {
            (Self::Counted | Self::CatchingUp | Self::Ready, CopyEvent::Table(table))
                if table.is_listed && table.is_same_epoch =>
            {
                return forbidden(Self::InSync);
            }
            (_, CopyEvent::Table(table)) => self.after_table(table),

            (
                Self::Inherited | Self::InSync,
                CopyEvent::Member {
                    liveness,
                    is_in_stream,
                    is_taken_over,
                },
            ) => {
                let detaches = match liveness {
                    Liveness::Stopped => true,
                    Liveness::Stopping => !is_in_stream,
                    // One of the two nodes has returned. A counted copy without a stream has lost
                    // it instead, and may lack writes.
                    Liveness::Running => self == Self::Inherited && !is_in_stream && is_taken_over,
                };
                if detaches { Self::Detached } else { self }
            }

            (Self::Inherited, CopyEvent::Stream { .. }) => Self::InSync,
            // A stalled replica will not be proposed, and would only delay the replies. It starts
            // again afterwards, because it may lack a write that was acknowledged in between.
            (
                Self::NoCopy | Self::Counted | Self::CatchingUp | Self::Ready,
                CopyEvent::Stream {
                    is_in_stream,
                    is_stalled,
                    is_planned,
                },
            ) if !is_in_stream || is_stalled || !is_planned => Self::NoCopy,
            (Self::NoCopy, CopyEvent::Stream { .. }) => Self::Counted,
            (Self::Counted, CopyEvent::LogsMarked) => Self::CatchingUp,
            (Self::CatchingUp, CopyEvent::MarkReached) => Self::Ready,
            (_, CopyEvent::Propose) if self.may_be_proposed() => Self::Proposed,
            // This tells the table that a copy has been compared.
            (Self::InSync, CopyEvent::Propose) => self,
            (_, CopyEvent::Propose) => return forbidden(Self::Proposed),

            (_, CopyEvent::Write) if self.is_detached() => Self::Missed,
            (Self::Detached, CopyEvent::Resume) => Self::Resumed,
            (_, CopyEvent::Resume) => return forbidden(Self::Resumed),
            (Self::Resumed | Self::Comparing, CopyEvent::Suspend) => Self::Detached,
            // A member that has stopped reports no copies, although its snapshot has them.
            (Self::Resumed | Self::Comparing | Self::Unusable, CopyEvent::Stop) => Self::Detached,
            (Self::Detached | Self::Resumed | Self::Comparing, CopyEvent::Loss) => Self::Unusable,
            (Self::Resumed, CopyEvent::BeginComparison) => Self::Comparing,
            (_, CopyEvent::BeginComparison) => return forbidden(Self::Comparing),
            (Self::Comparing, CopyEvent::EndComparison { is_equal: true }) => Self::InSync,
            (Self::Comparing, CopyEvent::EndComparison { is_equal: false }) => Self::Resumed,
            _ => self,
        })
    }

    /// Replies wait until the table has removed the copy, which is then made anew.
    fn fallback(self) -> Self {
        if self.is_detached() {
            Self::Missed
        } else {
            Self::Proposed
        }
    }

    /// The slot must leave the stream. A copy that was not compared would pass for a complete first
    /// copy there.
    fn needs_cleanup(self, _: CopyEvent, next: Self) -> bool {
        self.is_resumed() && !next.is_resumed() && next != Self::InSync
    }
}
