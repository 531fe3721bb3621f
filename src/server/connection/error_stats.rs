//! Counts errors for INFO, the overview and the metrics, at the moment at which they leave for a
//! client.
//!
//! So the code that writes an error counts nothing, and need not know whether a client will get it.
//! An error that passes a link counts once, at the node of the gateway. One that the gateway
//! absorbs, or that CLIENT REPLY drops, does not count.
//!
//! Two kinds of errors pass no connection. The listener counts those with which it rejects one, and
//! a script counts those that it catches, as in Redis.

use larder_command::core::context::WorkerLocal;
use larder_hub::clients::{Client, flag};
use larder_hub::cluster::counters::increment;
use larder_resp::error::code_of;
use larder_resp::reply::Reply;

/// Counts the new errors in the output that is about to be sent to `client`.
#[cold]
pub(super) fn count_errors(worker: &WorkerLocal, client: &Client, reply: &mut Reply) {
    if client.has(flag::LINK) {
        return reply.take_errors(|_| {});
    }
    let stats = &worker.state.stats;
    let cluster = &worker.hub.cluster.counters;
    reply.take_errors(|line| {
        let code = code_of(line);
        stats.count_errors(&code, 1);
        match &*code {
            "MOVED" => stats.redirects.add(1),
            "CLUSTERDOWN" => increment(&cluster.clusterdown_errors),
            "CROSSSLOT" => increment(&cluster.crossslot_errors),
            _ => {}
        }
    });
}
