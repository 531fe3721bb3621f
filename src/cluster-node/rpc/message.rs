//! Messages between nodes: a header in postcard, and a payload of bytes that are encoded already,
//! such as log entries, migrated records or a slot table.
//!
//! The sender is authenticated but may run another version. An undecodable request gets
//! [`RpcResponse::Malformed`] and never causes a panic. The transport limits the length of a
//! message.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::rpc::numbers::{AttachmentNumber, ChangesetId, CopyNumber, MessageNumber};
use larder_base::clock::Clock;
use larder_cluster_rules::absences::SnapshotProgress;
use larder_cluster_rules::bootstrap;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::sickness::{Finding, Measurement};
use larder_cluster_rules::slot_table::{ChangeResult, FullVersion, TableChange, TableVersion};
use larder_cluster_rules::snapshots::SavedSlots;
use larder_hub::pubsub::forward::Scope;
use larder_hub::pubsub::subscriber_counts::SubscriberNotice;
use larder_store::compression::DictionaryName;
use larder_store::replication::incoming::LostKey;
use larder_store::replication::journal::KeyNames;
use larder_store::replication::slot_journal::{JournalSpan, JournalTail};

/// First byte of an RPC message. Gossip messages have another one.
const MESSAGE_TAG: u8 = b'N';
/// Length of the tag and of the length field.
const HEADER_BYTES: usize = 5;

/// The clocks of a primary when it sends keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendTime {
    /// Unix time.
    pub wall_ms: u64,
    pub boot_ms: u64,
}

impl SendTime {
    /// Reads the clocks.
    pub fn now(clock: &Clock) -> Self {
        Self {
            wall_ms: clock.wall_ms(),
            boot_ms: clock.boot_time().as_nanos() / 1_000_000,
        }
    }
}

/// Request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    pub id: NodeId,
    pub incarnation: u64,
    /// Version of the requester's slot table.
    pub table_version: FullVersion,
    /// [`voters_digest`] of the voters that the requester knows.
    pub voters_digest: u32,
}

/// Order-independent digest of node ids. A collision is harmless: the requester then asks a wrong
/// node first.
pub(crate) fn voters_digest(nodes: &[NodeId]) -> u32 {
    let start = |node: &NodeId| u32::from_le_bytes([node.0[0], node.0[1], node.0[2], node.0[3]]);
    nodes.iter().map(start).fold(0, |all, one| all ^ one)
}

/// Says whether the sender's gateway wants the keyspace events of the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemandNotice {
    /// Higher for each later notice of the same process.
    pub number: u64,
    /// The version at which the receiver joined or returned. An absence voids the notice, because
    /// an absent member is not told of changes.
    pub receiver_joined_at: TableVersion,
    pub is_wanted: bool,
}

/// The round trips that a member has measured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathReport {
    pub from: NodeProcess,
    pub measurements: Vec<Measurement>,
}

/// Start of a first copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRequest {
    pub copy: CopyNumber,
    /// Ascending ranges: hash slots, or the slot of one database.
    pub slots: Vec<(u16, u16)>,
    /// Expected memory of the keys; 0 if the replica only lacks some changes.
    pub bytes: u64,
    /// Version of the sender's slot table.
    pub table: FullVersion,
}

/// Request to another node. Some are sent as notifications, without a response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RpcRequest {
    /// A Raft message, in the payload.
    Raft,
    /// A message of the bootstrap protocol.
    Bootstrap(bootstrap::BootstrapMessage),
    /// Request for a lease, to the leader or to a voter that relays it.
    RenewLease(LeaseRequest),
    /// A slot table change for the leader.
    Propose(TableChange),
    /// Request for the current voters.
    GetVoters,
    /// Request for a newer slot table.
    FetchTable { newer_than: FullVersion },
    /// A slot table, in the payload. As a notification it was just committed; as a request it comes
    /// from a new leader.
    TableUpdate,
    /// Published messages of the sender's clients, in the payload.
    Publish {
        /// Number of the batch, from 1; increases with each batch.
        number: u64,
        /// Number of messages in the payload.
        messages: u64,
        scope: Scope,
    },
    /// Opens the streams of changes from a primary to a replica, and ends the earlier ones.
    Attach {
        attachment: AttachmentNumber,
        /// Number of streams, one from each sender. It is the same in all requests of a process.
        streams: u8,
        /// Slots of the streams, as ascending ranges. The replica drops its copies of the primary's
        /// other slots.
        slots: Vec<(u16, u16)>,
        /// Slots whose copies the replica keeps, also without further changes, as ascending ranges.
        /// It may take them over with all acknowledged writes until the slot table shows that it is
        /// not in sync.
        kept: Vec<(u16, u16)>,
        /// Number of the first copy in progress, which the replica keeps; 0 for none.
        copy: CopyNumber,
        /// Version of the sender's slot table. The replica needs this one or a later one: it may
        /// own some of the slots by now, with the keys of its copies.
        table: FullVersion,
    },
    /// Start of a first copy: the replica prepares the slots. The payload may be that of
    /// [`Self::OfferDictionary`].
    PrepareCopy(CopyRequest),
    /// Request for the checkpoints in the receiver's journals of these slots.
    Checkpoints { slots: Vec<(u16, u16)> },
    /// The sender has paused these slots, and will propose the receiver as their owner.
    PrepareHandOver {
        slots: Vec<(u16, u16)>,
        table: FullVersion,
    },
    /// Request for the checksums of the replica's copies of these slots.
    Checksums { slots: Vec<(u16, u16)>, seed: u64 },
    /// Records of a first copy, in the payload.
    CopyRecords {
        copy: CopyNumber,
        sequence: MessageNumber,
        sent: SendTime,
    },
    /// End of the records of a first copy.
    CompleteCopy {
        copy: CopyNumber,
        /// The number after that of the last message with records.
        messages: MessageNumber,
    },
    /// A change from a node that cannot reach the leader. The receiver proposes it there (R11).
    RelayProposal(TableChange),
    /// A slot table in the payload, from any member. The response follows its installation.
    ShareTable,
    /// Request for the names of the next keys in the replica's copy of a slot, from a position of
    /// its scan on.
    SampleKeys { slot: u16, from: u64 },
    /// Request for the checksums of these keys in the replica's copy of a slot.
    KeyChecksums {
        slot: u16,
        names: Vec<Vec<u8>>,
        seed: u64,
    },
    /// Request for the node's [report](larder_hub::overview::report), which is the payload of the
    /// response.
    GetReport,
    /// The sender saves or loads a snapshot. This is a notification.
    Progress(SnapshotProgress),
    /// The response follows when the receiver records and sends its events accordingly.
    EventDemand(DemandNotice),
    /// Request for the names in the first sections of these parts of the receiver's journals.
    ChangedKeys { spans: Vec<JournalSpan> },
    /// Measures a round trip, and asks the receiver to probe the suspects. The payload is ignored.
    Probe { suspects: Vec<NodeId> },
    /// For the leader, or for a voter that relays it.
    ReportPaths(PathReport),
    /// The leader asks a voter which processes have sent it a lease request within this time.
    GetAlive { within_ns: u64 },
    /// The sender's dictionary for compression, in the payload. The receiver may take it.
    OfferDictionary,
    /// The leader asks which slots the receiver could restore from its snapshots.
    GetSavedSlots,
    /// The response follows when the receiver counts these subscribers of the sender.
    Subscribers(SubscriberNotice),
}

impl RpcRequest {
    /// Whether the Raft thread answers it. Its answer must never wait for a shard.
    pub(crate) fn is_for_raft_thread(&self) -> bool {
        matches!(
            self,
            Self::Raft
                | Self::RenewLease(_)
                | Self::Propose(_)
                | Self::RelayProposal(_)
                | Self::GetVoters
                | Self::GetSavedSlots
                | Self::GetAlive { .. }
                | Self::Probe { .. }
                | Self::ReportPaths(_)
                | Self::FetchTable { .. }
                | Self::TableUpdate
        )
    }

    /// Whether a replication thread answers it, because it works on the keys. `Attach`,
    /// `PrepareCopy` and `CompleteCopy` run on the control thread, although they may lock shards.
    pub(crate) fn works_on_keys(&self) -> bool {
        matches!(
            self,
            Self::Checkpoints { .. }
                | Self::ChangedKeys { .. }
                | Self::CopyRecords { .. }
                | Self::Checksums { .. }
                | Self::SampleKeys { .. }
                | Self::KeyChecksums { .. }
                | Self::EventDemand(_)
                | Self::OfferDictionary
        )
    }
}

/// Response to a [`RpcRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RpcResponse {
    /// A Raft response, in the payload.
    Raft,
    /// Success without further data.
    Done,
    /// The lease starts when the holder sent its request.
    LeaseGranted {
        /// Length of the lease, which the slot table has for each member.
        lease_ns: u64,
        /// The holder needs this slot table or a later one (R3). The payload has it, unless the
        /// holder does.
        table_version: FullVersion,
        /// The current voters, unless the holder knows them.
        voters: Option<Vec<NodeId>>,
    },
    /// The requester's slot table is of another generation. The payload is the current one.
    StaleTable,
    /// The slot table does not list this process, which has to join.
    UnknownMember,
    /// This node is not the leader. With the leader, if it knows one.
    NotLeader(Option<NodeId>),
    /// Result of a slot table change.
    Proposed(ChangeResult),
    Voters(Vec<NodeId>),
    /// A newer slot table, in the payload.
    Table,
    /// The request failed, for this reason.
    Refused(String),
    /// The request cannot be decoded, or is not allowed.
    Malformed,
    /// The replica has no memory for a first copy.
    NoRoom,
    /// The number of each requested slot that has keys, with its checkpoints.
    Checkpoints {
        slots: Vec<(u16, Vec<JournalTail>)>,
        /// The wall clock, in Unix ms.
        now_ms: u64,
    },
    /// A checksum for each requested slot or key.
    Checksums(Vec<u64>),
    /// The streams of changes are open.
    Attached {
        /// Slots of the streams of which the replica has a complete copy, as ascending ranges.
        slots: Vec<(u16, u16)>,
        /// For each shard of the primary, the last changeset that the replica has applied.
        changesets: Vec<ChangesetId>,
        /// For each stream its first lost keys, which the replica needs as a whole.
        missing: Vec<Vec<LostKey>>,
    },
    /// A first copy is complete, except for these keys, which the replica needs as a whole.
    CopyCompleted {
        missing: Vec<LostKey>,
    },
    /// Names of some keys of a slot.
    KeySample {
        names: Vec<Vec<u8>>,
        /// Position of the next sample; `None` at the slot's end.
        next: Option<u64>,
    },
    /// The names of each section; `None` if a journal no longer has one of them.
    ChangedKeys(Option<Vec<KeyNames>>),
    Finding(Finding),
    /// The voter itself, and the processes that have recently sent it a lease request.
    Alive(Vec<NodeProcess>),
    /// A first copy has begun. It may have the stored bytes of values with this dictionary.
    CopyPrepared {
        dictionary: Option<DictionaryName>,
    },
    SavedSlots(Vec<SavedSlots>),
}

/// Encodes a message from its header and payload.
pub fn encode(header: &impl Serialize, payload: &[u8]) -> Vec<u8> {
    let header = postcard::to_vec(header).unwrap_or_default();
    let mut message = Vec::with_capacity(HEADER_BYTES + header.len() + payload.len());
    message.push(MESSAGE_TAG);
    message.extend_from_slice(&(header.len() as u32).to_le_bytes());
    message.extend_from_slice(&header);
    message.extend_from_slice(payload);
    message
}

/// Splits a message into header and payload. Returns `None` if it is invalid.
pub fn decode<T: DeserializeOwned>(message: &[u8]) -> Option<(T, &[u8])> {
    let (length, rest) = message
        .strip_prefix(&[MESSAGE_TAG])?
        .split_first_chunk::<4>()?;
    let (header, payload) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((postcard::from_bytes(header).ok()?, payload))
}

#[cfg(test)]
mod tests {
    use super::{CopyNumber, MessageNumber, RpcRequest, RpcResponse, SendTime, decode, encode};

    #[test]
    fn messages_survive_a_round_trip() {
        let request = RpcRequest::CopyRecords {
            copy: CopyNumber(7),
            sequence: MessageNumber(9),
            sent: SendTime::default(),
        };
        let message = encode(&request, b"tail");
        assert_eq!(decode(&message), Some((request, &b"tail"[..])));
        for length in 0..message.len() - b"tail".len() {
            assert_eq!(
                decode::<RpcRequest>(&message[..length]),
                None,
                "cut to {length} bytes"
            );
        }
        assert_eq!(decode::<RpcResponse>(&[255; 40]), None);
    }
}
