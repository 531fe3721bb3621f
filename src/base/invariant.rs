//! Invariants that a release checks, too.

/// Aborts the process if an invariant of the node's own state is broken, so that its replicas take
/// over. A panic would end only one task, and the node would keep renewing its lease. Never use
/// this to validate a message, or another node could crash this one.
#[track_caller]
pub fn check(holds: bool, invariant: &str) {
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
