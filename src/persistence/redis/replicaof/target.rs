//! The interface of the server or cluster that receives an import.

use redis_protocol::resp2::types::OwnedFrame;

use larder_base::slot::{Slot, SpreadDatabase};
use larder_resp::args::OwnedArgs;

/// Commands that run one after the other on one node.
#[derive(Debug)]
pub struct Request {
    pub db: u64,
    /// The slot of the first key or of the database; `None` for commands that all nodes need.
    pub slot: Option<Slot>,
    /// One command, or a transaction from MULTI to EXEC.
    pub commands: Vec<OwnedArgs>,
    /// Whether a second run does no harm, so that it may be retried after a redirect or a lost
    /// connection.
    pub is_repeatable: bool,
}

impl Request {
    /// A command on one key whose second run does no harm. `words` has its name, and then the key.
    pub fn for_key(spread: SpreadDatabase, db: u64, words: &[&[u8]]) -> Self {
        let slot = Some(spread.slot_in(db as usize, words[1]));
        Self {
            db,
            slot,
            commands: vec![OwnedArgs::from_slices(words)],
            is_repeatable: true,
        }
    }
}

/// A server or cluster. Errors are one line for the operator, and end the import.
pub trait ImportTarget {
    /// Whether the keys of a request must share a slot.
    fn is_cluster(&self) -> bool;

    /// Whether it is a replica of the source: it gets its published messages, and a new snapshot
    /// replaces its keys.
    fn is_replica(&self) -> bool;

    fn databases(&self) -> u64;

    /// The database whose keys have hash slots in a cluster.
    fn spread(&self) -> SpreadDatabase {
        SpreadDatabase::default()
    }

    /// Whether it has kept the expired keys of a slot so far. If not, it may lack a key that the
    /// stream still uses.
    fn keeps_expired(&self, slot: Slot) -> bool;

    /// Runs requests in order. Returns the last reply of each; a request that failed on its way
    /// gets an error reply.
    fn run(&mut self, requests: &[Request]) -> anyhow::Result<Vec<OwnedFrame>>;

    /// Number of keys that the target has evicted since its start.
    fn evicted_keys(&mut self) -> u64;

    /// Prepares for the keys of a snapshot. If it is not the first, the target has outdated keys.
    fn begin_snapshot(&mut self, is_first: bool) -> anyhow::Result<()>;

    fn end_snapshot(&mut self) {}

    /// Learns whether the source has refused the last request for its changes.
    fn set_refused(&mut self, _is_refused: bool) {}
}
