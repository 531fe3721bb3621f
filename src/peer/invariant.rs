//! Invariants that a release checks, too.

/// Ends the process unless an invariant of the node's own state holds. A panic would end only one task, and the node would keep its
/// lease without that task's work. After its end, replicas take over. It is not for the input of other nodes.
#[track_caller]
pub(crate) fn check(holds: bool, invariant: &str) {
    debug_assert!(holds, "{invariant}");
    if !holds {
        // The log has a thread of its own, which would not get to this line.
        eprintln!(
            "larder: an invariant is broken at {}: {invariant}; please report this",
            std::panic::Location::caller()
        );
        std::process::abort();
    }
}
