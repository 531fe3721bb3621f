//! What the state machines of the primary and of the replica have in common.

/// The state of one copy of one slot. Its default is that there is no copy.
pub trait StateMachine: Copy + Default + Ord {
    type Event: Copy;

    /// The state after an event. Most events concern only some states, and leave the others as they
    /// are.
    ///
    /// # Errors
    /// The node has done what this state does not allow.
    fn next(self, event: Self::Event) -> Result<Self, ForbiddenTransition<Self>>;

    /// The state that is safe after a forbidden transition and a cleanup.
    fn fallback(self) -> Self;

    /// Whether the node must get rid of what is left of the copy after this transition.
    fn needs_cleanup(self, event: Self::Event, next: Self) -> bool;
}

/// An event that must not occur in the state of its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForbiddenTransition<State> {
    pub from: State,
    /// The state that the event has asked for.
    pub to: State,
}
