//! What a request keeps between its attempts. [`larder_base::wait`] has the reasons for which it
//! waits, and the rule for each.

pub mod blocked;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use larder_base::clock::{RunTime, UnixTime};
use larder_cluster_rules::slot_set::SlotSet;
use larder_cluster_rules::slot_table::TableVersion;
use larder_hub::cache::purge::Purge;
use larder_hub::clients::Client;
use larder_hub::cluster::AdminOutcome;
use larder_hub::cluster::reservations::SlotReservation;
use larder_store::index::scan::BucketCursor;

/// The state of a request that has not ended with its first attempt.
#[derive(Default)]
pub struct WaitingRequest {
    /// The start of a wait that has a time limit.
    pub(crate) since: Option<RunTime>,
    pub progress: Option<Progress>,
    /// The audit log has the beginning of the command.
    pub(crate) is_audited: bool,
    /// The connection could not reserve the memory that the request has asked for. So this attempt
    /// fails if it needs that memory again.
    pub lacks_reply_memory: bool,
    pub queue_place: Option<QueuePlace>,
    /// Its place behind the requests that have reserved its slots.
    pub(crate) reservation: Option<SlotReservation>,
}

/// What a blocking command keeps while it is outside the queues of its keys.
#[derive(Clone, Copy, Debug)]
pub struct QueuePlace {
    /// Its position in those queues.
    pub ticket: u64,
    /// In Unix ms.
    pub deadline_ms: Option<u64>,
}

/// Work that the next request has begun, and that its next attempt continues.
pub enum Progress {
    /// SAVE waits until this number of attempts has ended.
    Save {
        attempts: u64,
    },
    /// SHUTDOWN waits for its snapshot.
    Shutdown,
    /// WAIT waits until a Redis replica has the writes of this ticket.
    RedisReplica {
        ticket: u64,
    },
    /// A change of the agreed settings waits for that of another command. The number is the node's
    /// count of submissions without a leader when the wait began.
    BehindProposal {
        submissions_without_leader: u64,
    },
    Proposal(Box<Proposal>),
    Purge(Box<RunningPurge>),
    Listing(Box<KeyListing>),
}

/// A change of the cluster or of its agreed settings, for which a command waits.
#[derive(Debug)]
pub struct Proposal {
    pub outcome: AdminOutcome,
    /// Number of the settings that the command sets or removes.
    pub entries: usize,
    /// ID of the command.
    pub command: usize,
}

/// A purge for whose end a command waits.
#[derive(Debug)]
pub struct RunningPurge {
    pub purge: Arc<Purge>,
    /// Version of the slot table at the start, if the reply must name the covered slots.
    pub table_version: Option<TableVersion>,
    pub began: UnixTime,
}

/// A KEYS between two of its slices.
pub struct KeyListing {
    /// Its `listed_bytes` count the chunks until the listing is dropped.
    pub(crate) client: Arc<Client>,
    /// The slots to cover for a gateway.
    pub(crate) slots: Option<SlotSet>,
    /// Version of the slot table at the start, if there are slots to cover.
    pub(crate) table_version: TableVersion,
    /// The shards that are not done.
    pub(crate) shards: Range<usize>,
    /// The position in the first of them.
    pub(crate) next: BucketCursor,
    /// The matching names as bulk strings.
    pub(crate) chunks: Vec<Bytes>,
    pub(crate) count: usize,
    /// The slots of these names.
    pub(crate) listed_slots: SlotSet,
    /// The time of the slices so far, without the waits between them.
    pub(crate) work_ns: u64,
}

impl Drop for KeyListing {
    fn drop(&mut self) {
        self.client.listed_bytes.store(0, Ordering::Relaxed);
    }
}
