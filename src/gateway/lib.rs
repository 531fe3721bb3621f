//! Gateway: a cluster proxy for clients without cluster support. `docs/reference/gateway.md`
//! defines its behaviour.
//!
//! If this node has all keys of a request, the connection that read it executes it in place, as
//! fast as on the client port. Other requests go to a [`Pipeline`], which keeps the order of the
//! replies.
//!
//! Each worker has an [`UpstreamPool`] with two pipelined links per node, protocol version and
//! database in use, its *upstreams*: one for reads and one for writes. Its gateway clients share
//! them, so many requests leave in one packet.
//!
//! WATCH, blocking commands and requests that wait for a reservation use upstreams of their own. A
//! bounded number of further upstreams serves scripts, which are mostly short.
//!
//! Links are authenticated and encrypted with the cluster's secret (`peer::transport::gateway`).
//! Their protocol is in `command::core::link`.
//!
//! Invariants:
//! - A write with an unknown result never gets an error. Its connection closes.
//! - No client sees a part of a write over several slots, unless a node has failed in its middle.
//! - Every other request that finds no node is held, until `command::cluster::gateway::Hold` ends
//!   its wait or its client leaves.
//! - No reply overtakes an earlier one.
//! - Commands of one connection on one slot keep their order, also while the slot migrates.
//!
//! Modules:
//! - `plan`: splits commands by slot or node, and merges their replies.
//! - `pipeline`: the forwarded requests of one client.
//!   [`larder_cluster_rules::gateway_request_order`] decides their order.
//! - `pending`: one forwarded request and its parts.
//! - `isolation`: runs a request over several slots with these slots reserved.
//! - `claims`: the slots that a client's writes may still change.
//! - `account`: the memory that the gateway holds for a client.
//! - `local`: parts that run on this node.
//! - `remote_blocking`: blocking commands on other nodes.
//! - `link`, `upstream`, `pool`: connections to other nodes.
//! - `context`, `call`: access to the worker, and the result of a request.
//! - `script_sync`: scripts that other nodes lack.
//! - `feeds`: invalidations of other nodes, for clients that cache keys.
#![warn(unreachable_pub)]

mod account;
mod call;
mod claims;
mod context;
mod feeds;
mod isolation;
pub mod limits;
mod link;
mod local;
mod pending;
mod pipeline;
mod plan;
mod pool;
mod remote_blocking;
mod script_sync;
mod upstream;

use std::sync::Arc;

use tokio::task::spawn_local;
use tokio::time::sleep;

pub use crate::context::GatewayContext;
use crate::feeds::maintain_feeds;
use crate::limits::{GATEWAY_RETRY, GATEWAY_TICK};
pub use crate::link::socket::LinkSocket;
pub use crate::pipeline::Pipeline;
pub use crate::plan::RemoteBlockingCommand;
pub use crate::pool::UpstreamPool;
pub use crate::remote_blocking::popped_elements::{give_back, reserve};
use larder_hub::clients::write_order::Overdue;

/// Does the background work of a worker, as long as that runs. One worker of a node with a gateway
/// also receives the invalidations of other nodes.
pub async fn maintain(pool: &UpstreamPool, receives_invalidations: bool) {
    if receives_invalidations {
        spawn_local(maintain_feeds(Arc::clone(&pool.hub)));
    }

    let mut overdue = None;
    loop {
        // This waits only while the pool is empty. No upstream is silent then, so `overdue` is
        // `None` and delays no write.
        pool.wait_until_used().await;
        // The requests for a suspended node must move on as soon as the table has it as absent.
        let is_silent = overdue.is_some();
        sleep(if is_silent {
            GATEWAY_RETRY
        } else {
            GATEWAY_TICK
        })
        .await;

        pool.close_stale();
        // The client of a request in a silent upstream may leave at any moment, and write again.
        // While an `Overdue` exists, that write waits for the old one (see `write_order`).
        overdue = pool
            .has_silent_upstream()
            .then(|| overdue.unwrap_or_else(|| Overdue::new(&pool.hub)));
    }
}
