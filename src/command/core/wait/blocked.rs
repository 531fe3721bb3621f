//! State of a blocked command.

use std::sync::Arc;

use larder_hub::clients::blocked::Waiter;
use larder_resp::args::OwnedArgs;
use larder_resp::reply::Reply;

/// Reply to a command whose timeout expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeoutReply {
    Null,
    NullArray,
}

impl TimeoutReply {
    pub fn write(self, reply: &mut Reply) {
        match self {
            Self::Null => reply.null(),
            Self::NullArray => reply.null_array(),
        }
    }
}

/// Details of a wait for a fill. Such a wait has no reply of its own: when it ends, the read runs
/// again.
#[derive(Clone, Copy, Debug)]
pub struct FillWait {
    /// Unix time at which the read runs again although its key has not changed.
    pub recheck_ms: u64,
    /// The client has not asked for the wait, so its next request ends it.
    pub ends_at_input: bool,
}

/// A wait that a handler has started.
pub struct PendingWait {
    /// Entry in the queues; `None` if the client was in them before.
    pub waiter: Option<Arc<Waiter>>,
    /// Unix time; `None` waits forever.
    pub deadline_ms: Option<u64>,
    pub on_timeout: TimeoutReply,
    /// Replaces the request when it runs again.
    pub args: Option<OwnedArgs>,
    pub fill: Option<FillWait>,
}
