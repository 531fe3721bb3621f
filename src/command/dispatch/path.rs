//! The fast path: what a batch tests once, so that its requests need not.
//!
//! Most conditions on the way of a request are rare: a transaction, a subscription, a restricted
//! user or node. Only a session's own commands can bring them about within a batch, and no
//! [plain](crate::core::spec::Spec::is_plain) command does. So [`is_plain`] tests them when a batch
//! begins, and after each other command.
//!
//! The functions on that way take a [`Path`] and are inlined. The compiler so makes two copies from
//! one source, and the fast one lacks each test that stands in [`Path::meets`].
//!
//! What another client can change is still tested for each request: a pause, MONITOR, tracking,
//! blocked clients, rules and keyspace events. Its reply promises that the change is in effect.

use crate::acl;
use crate::core::context::WorkerState;
use crate::core::registry::Command;
use crate::core::session::{Origin, ReplyMode, RunMode, Session};
use larder_resp::args::Args;

/// The way that a request takes.
#[derive(Clone, Copy)]
pub enum Path {
    /// This plain command of a plain session.
    Fast(&'static Command),
    General,
}

impl Path {
    /// The fast path for a request of a [plain](is_plain) session, if its command is plain and has
    /// run recently.
    #[inline(always)]
    pub fn fast(worker: &WorkerState, args: &Args<'_>) -> Option<Self> {
        let command = worker.recent_commands.find(args)?;
        command.spec.is_plain.then_some(Self::Fast(command))
    }

    /// Tests a condition that never holds on the fast path.
    #[inline(always)]
    pub fn meets(self, condition: impl FnOnce() -> bool) -> bool {
        match self {
            Self::Fast(_) => {
                debug_assert!(!condition(), "the fast path has skipped a test");
                false
            }
            Self::General => condition(),
        }
    }
}

/// Whether the plain commands of a session may take the fast path.
#[inline]
pub fn is_plain(worker: &WorkerState, session: &Session) -> bool {
    session.transaction.is_none()
        && matches!(session.origin, Origin::Client)
        && session.authenticated
        && acl::check::is_unrestricted(worker, session)
        && session.reply_mode == ReplyMode::On
        && session.run_mode != RunMode::Rerun
        && !session.caching.on
        && !session.caching.has_override
        && !session.subscriber_only()
        && !worker.is_restricted
        && worker.config().latency_monitor_threshold == 0
}
