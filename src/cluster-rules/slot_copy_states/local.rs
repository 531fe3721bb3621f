//! The state of this node's own copy of a slot, as a replica or as the target of a migration.
//! `src/cluster-rules/README.md` has a drawing.
//!
//! The state decides whether the node may take the slot over with its keys.
//! `tests/cluster/model/local_copies.rs` explores it.

use std::fmt;

use super::machine::{ForbiddenTransition, StateMachine};

/// The state of this node's copy of another node's slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LocalCopy {
    /// There is none. The node may own the slot, or still purge its keys.
    #[default]
    NoCopy,
    /// The node has given the slot back for lack of a copy, and has not copied it since (R18).
    GivenBack,
    /// A first copy is under way.
    Partial,
    /// Its first copy has ended, and the stream brings the rest.
    Complete,
    /// It is complete, and its primary is handing the slot over to this node.
    Arriving,
    /// It has missed changes. A later copy needs only the difference.
    Outdated,
}

/// Its name in the drawing.
impl fmt::Display for LocalCopy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

/// Something that the replica has seen or done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalEvent {
    /// A new slot table has the same epoch. It may still give a reason to hand the slot over to
    /// this node.
    SameEpoch {
        is_expected: bool,
    },
    /// A new table has another epoch. It is *continued* if it begins with the keys of the last one,
    /// and names this node as the owner or as in sync.
    NewEpoch {
        is_continued: bool,
        was_owner: bool,
    },
    BeginCopy,
    EndCopy,
    /// The keys come from a snapshot, or the database is new and so has none.
    Adopt {
        is_complete: bool,
    },
    ExpectHandOver,
    /// No primary sends its changes any more.
    Release {
        is_in_sync: bool,
    },
    /// The copy is damaged, or does not fit into memory.
    Discard,
    /// The node does not expect another copy of the slot.
    Purge,
    /// The keys become the node's own.
    TakeOver,
    /// A slot that the node has withheld has another owner.
    GiveBack,
}

impl LocalCopy {
    /// Whether it belongs to the owner and the epoch of the current slot table.
    pub fn is_current(self) -> bool {
        self == Self::Partial || self.is_complete()
    }

    /// Whether the node could take the slot over with it.
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Complete | Self::Arriving)
    }

    /// Whether the node keeps the keys of the copy, be they current or outdated.
    pub fn is_stored(self) -> bool {
        self == Self::Outdated || self.is_current()
    }
}

impl StateMachine for LocalCopy {
    type Event = LocalEvent;

    fn next(self, event: LocalEvent) -> Result<Self, ForbiddenTransition<Self>> {
        Ok(match (self, event) {
            (Self::Arriving, LocalEvent::SameEpoch { is_expected: false }) => Self::Complete,
            // After a hand-over, the keys of the former owner are a complete copy (R16). The new
            // owner continues no partial one.
            (
                _,
                LocalEvent::NewEpoch {
                    is_continued: true,
                    was_owner,
                },
            ) if was_owner || self.is_complete() => Self::Complete,
            // A copy belongs to one epoch (R5).
            (_, LocalEvent::NewEpoch { was_owner, .. }) if was_owner || self.is_current() => {
                Self::Outdated
            }
            (_, LocalEvent::BeginCopy) => Self::Partial,
            // In any other state, a new table has ended the copy since its last record.
            (Self::Partial, LocalEvent::EndCopy) => Self::Complete,
            (_, LocalEvent::Adopt { is_complete: true }) => Self::Complete,
            (_, LocalEvent::Adopt { is_complete: false }) => Self::Outdated,
            (Self::Complete, LocalEvent::ExpectHandOver) => Self::Arriving,
            // A copy stays while its node may still become the owner.
            (Self::Partial | Self::Complete, LocalEvent::Release { is_in_sync: false }) => {
                Self::Outdated
            }
            (_, LocalEvent::Discard) if self.is_current() => Self::NoCopy,
            (Self::Outdated, LocalEvent::Purge) => Self::NoCopy,
            (Self::Partial | Self::Outdated, LocalEvent::TakeOver) => {
                return Err(ForbiddenTransition {
                    from: self,
                    to: Self::Complete,
                });
            }
            (_, LocalEvent::TakeOver) => Self::NoCopy,
            (Self::NoCopy, LocalEvent::GiveBack) => Self::GivenBack,
            _ => self,
        })
    }

    fn fallback(self) -> Self {
        Self::NoCopy
    }

    /// The keys must be purged.
    fn needs_cleanup(self, event: LocalEvent, next: Self) -> bool {
        self.is_stored() && !next.is_stored() && event != LocalEvent::TakeOver
    }
}
