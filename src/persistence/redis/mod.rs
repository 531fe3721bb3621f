//! Redis's replication protocol (PSYNC), in both directions. The nodes of a cluster do not use it:
//! see `cluster-node/replication`.
//!
//! ```text
//! replicaof/       copies the keys of a Redis and its changes, for REPLICAOF and `larder import`
//! serve            sends a snapshot and later changes to a Redis, or to `redis-cli --rdb`
//! update_commands  these changes as commands
//! stream_commands  those for a large stream
//! append_only      checks at the start that a Redis has left no changes in an append-only file
//! ```

pub mod append_only;
pub mod replicaof;
pub(crate) mod serve;
mod stream_commands;
mod update_commands;

use larder_resp::reply::Reply;

/// Appends a command for a replica.
fn push_command(out: &mut Reply, words: &[&[u8]]) {
    out.array(words.len());
    for word in words {
        out.bulk(word);
    }
}
