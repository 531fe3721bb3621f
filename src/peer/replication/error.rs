//! Reasons why a first copy or a hand-over fails. The slots stay as they were, and the step can be repeated.

use std::fmt;

use crate::peer::rpc::client::RpcError;
use crate::peer::rpc::message::RpcResponse;

/// A reason; its text is for the log.
#[derive(Debug)]
pub enum TransferError {
    SlotsInUse,
    ChangesTooFast,
    TooManyRemovals,
    /// The slot table has changed.
    Outdated,
    ReplicaBehind,
    /// The other node has dropped its copy, or the log has dropped changes that it needs.
    CopyLost,
    NoRoom,
    Rpc(RpcError),
    Refused(String),
    UnexpectedResponse,
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SlotsInUse => "a script or another copy uses the slots",
            Self::ChangesTooFast => "clients change the slots faster than they can be sent",
            Self::TooManyRemovals => "too many keys were removed to keep the old copy of the target",
            Self::Outdated => "the slot table has changed",
            Self::ReplicaBehind => "the other node did not apply the changes in time",
            Self::CopyLost => "the other node has lost its copy",
            Self::NoRoom => "the other node is full; add a node or raise maxmemory",
            Self::Rpc(error) => return error.fmt(f),
            Self::Refused(reason) => reason,
            Self::UnexpectedResponse => {
                "the other node sent an unexpected response; run the same version on both nodes"
            }
        })
    }
}

impl From<RpcError> for TransferError {
    fn from(error: RpcError) -> Self {
        Self::Rpc(error)
    }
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
