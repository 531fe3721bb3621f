//! Reasons why a first copy or a hand-over fails. The slots stay as they were, and the step can be
//! repeated.

use crate::rpc::client::RpcError;
use crate::rpc::message::RpcResponse;

/// A reason; its text is for the log.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error("a script, a transaction or another copy uses the slots")]
    SlotsInUse,
    #[error("clients change the slots faster than they can be sent")]
    ChangesTooFast,
    /// The slot table has changed.
    #[error("the slot table has changed")]
    Outdated,
    #[error("the other node did not apply the changes in time")]
    ReplicaBehind,
    /// The other node has dropped its copy, or the log has dropped changes that it needs.
    #[error("the other node has lost its copy")]
    CopyLost,
    #[error("a flush or too many writes have ended the record of the changed keys")]
    JournalLost,
    #[error("the other node is full; add a node or raise maxmemory")]
    NoRoom,
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("{0}")]
    Refused(String),
    #[error("the other node sent an unexpected response; run the same version on both nodes")]
    UnexpectedResponse,
}

/// The error for a response other than the expected one.
impl From<RpcResponse> for TransferError {
    fn from(response: RpcResponse) -> Self {
        match response {
            RpcResponse::Refused(reason) => Self::Refused(reason),
            RpcResponse::NoRoom => Self::NoRoom,
            _ => Self::UnexpectedResponse,
        }
    }
}

/// The reason why this node refuses a request of a primary, which logs it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RequestRefused(pub String);

impl From<&str> for RequestRefused {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}
