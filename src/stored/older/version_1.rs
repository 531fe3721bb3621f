//! The types of version 1. They never change: postcard reads them by their order, and version 2 has
//! their names. The program's types of the same names explain the fields.
//!
//! `Spread` and `Lost` are the types of two fields that the earlier layouts lack.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, Serialize};

type NodeId = [u8; 20];
type SlotRanges = Vec<(u16, u16)>;

/// A field that a layout lacks. It takes no bytes, and gets its default.
#[derive(Serialize)]
pub(super) struct Missing<T>(T);

impl<'de, T: Default> Deserialize<'de> for Missing<T> {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Ok(Self(T::default()))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredState<Spread, Lost> {
    node: NodeId,
    incarnation: u64,
    generation: u32,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    log: Vec<Entry<Spread, Lost>>,
    snapshot: Option<StoredSnapshot<Spread, Lost>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SavedNode<Spread, Lost> {
    id: NodeId,
    incarnation: u64,
    table: SlotTable<Spread, Lost>,
    complete: SlotRanges,
    outdated: SlotRanges,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PersistedState {
    promise: Option<Promise>,
    has_revoked_promise: bool,
}

#[derive(Serialize, Deserialize)]
struct Promise {
    proposer: NodeId,
    incarnation: u64,
    round: u64,
    address: SocketAddr,
    durable: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct AgreedUsers {
    version: FullVersion,
    rules: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
struct FullVersion {
    generation: u32,
    version: u64,
}

// ---- Raft, as openraft 0.10 defines it ----------------------------------------------------------

#[derive(Serialize, Deserialize)]
struct LeaderId {
    term: u64,
    node_id: NodeId,
}

#[derive(Serialize, Deserialize)]
struct Vote {
    leader_id: LeaderId,
    committed: bool,
}

#[derive(Serialize, Deserialize)]
struct LogId {
    leader_id: LeaderId,
    index: u64,
}

#[derive(Serialize, Deserialize)]
struct Entry<Spread, Lost> {
    log_id: LogId,
    payload: EntryPayload<Spread, Lost>,
}

#[derive(Serialize, Deserialize)]
enum EntryPayload<Spread, Lost> {
    Blank,
    Normal(Box<TableChange<Spread, Lost>>),
    Membership(Membership),
}

#[derive(Serialize, Deserialize)]
struct Membership {
    configs: Vec<Vec<NodeId>>,
    nodes: BTreeMap<NodeId, EmptyNode>,
}

#[derive(Serialize, Deserialize)]
struct EmptyNode {}

#[derive(Serialize, Deserialize)]
struct StoredMembership {
    log_id: Option<LogId>,
    membership: Membership,
}

#[derive(Serialize, Deserialize)]
struct SnapshotMeta {
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSnapshot<Spread, Lost> {
    meta: SnapshotMeta,
    table: SlotTable<Spread, Lost>,
}

// ---- the slot table -----------------------------------------------------------------------------

#[derive(Serialize, Deserialize)]
struct SlotTable<Spread, Lost> {
    #[serde(skip_serializing)]
    _format_level: u16,
    generation: u32,
    version: u64,
    cluster: u128,
    spread: Spread,
    members: Vec<Member>,
    size: ClusterSize,
    ranges: Vec<SlotRange<Lost>>,
    unplaced_since: Option<u64>,
    replicas: u8,
    broken_since: BTreeMap<NodePath, u64>,
    sickness_version: u64,
    settings: BTreeMap<String, AgreedSettings>,
}

#[derive(Serialize, Deserialize)]
struct Member {
    id: NodeId,
    incarnation: u64,
    name: String,
    client_address: ClientAddress,
    peer_address: SocketAddr,
    zone: String,
    weight: u64,
    state: MembershipState,
    lease_ms: u32,
    has_dir: bool,
    #[serde(skip_serializing)]
    _format_levels: (u16, u16),
    joined_at: u64,
    absence: Option<Absence>,
    sickness: Option<Sickness>,
}

#[derive(Serialize, Deserialize)]
struct ClientAddress {
    host: String,
    port: u16,
    hostname: String,
    gateway_port: u16,
    sentinel_port: u16,
    external_host: String,
    external_port: u16,
}

#[derive(Serialize, Deserialize)]
enum MembershipState {
    Active,
    Draining,
    Restarting,
}

#[derive(Serialize, Deserialize)]
struct Absence {
    version: u64,
    since_ms: u64,
    wait_s: u32,
    is_replaced: bool,
    has_failed: bool,
}

#[derive(Serialize, Deserialize)]
enum Sickness {
    Slow,
    CutOff,
}

#[derive(Serialize, Deserialize)]
struct ClusterSize {
    active: u16,
    expected: u16,
    missing_since_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct SlotRange<Lost> {
    start: u16,
    end: u16,
    owner: u16,
    target: u16,
    epoch: u64,
    continues: u64,
    /// It only causes the report of a loss, so `false` is right for one that lies in the past.
    has_lost_keys: Lost,
    in_sync: [u16; 3],
    decided_at: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct NodePath {
    from: NodeId,
    to: NodeId,
}

#[derive(Serialize, Deserialize)]
struct AgreedSettings {
    version: u64,
    entries: BTreeMap<String, Vec<u8>>,
}

// ---- changes of the slot table ------------------------------------------------------------------

#[derive(Serialize, Deserialize)]
enum TableChange<Spread, Lost> {
    Bootstrap {
        cluster: u128,
        members: Vec<Member>,
        replicas: u8,
        spread: Spread,
    },
    Join(Member),
    Resume {
        member: Member,
        predecessor: u64,
    },
    Leave {
        id: NodeId,
        incarnation: u64,
        may_return: bool,
    },
    SetMemberState {
        id: NodeId,
        incarnation: u64,
        state: MembershipState,
    },
    SetAbsent(Vec<NewAbsence>),
    EndWait {
        id: NodeId,
        absence: u64,
        forgets: bool,
    },
    Place(Placement),
    SetReplicas(u8),
    SetInSync {
        id: NodeId,
        incarnation: u64,
        changes: Vec<ReplicaChange>,
        known: u64,
    },
    HandOver {
        id: NodeId,
        incarnation: u64,
        to: NodeId,
        slots: SlotRanges,
        known: u64,
    },
    Recover {
        generation: u32,
        table: SlotTable<Spread, Lost>,
    },
    SetSettings(SettingChanges),
    /// It only keeps the places of the other variants. No cluster of version 1 has proposed it.
    RaiseLevel(u16),
    PlaceDatabase(NewDatabase),
    MoveDatabase {
        slot: u16,
        to: NodeId,
    },
    Batch(Batch),
    Diagnose(Diagnosis),
}

#[derive(Serialize, Deserialize)]
struct NewAbsence {
    id: NodeId,
    joined_at: u64,
    state: MembershipState,
    since_ms: u64,
    wait_s: u32,
    has_failed: bool,
}

#[derive(Serialize, Deserialize)]
struct Placement {
    targets: Vec<Assignment>,
    owners: Vec<Assignment>,
    known: u64,
    now_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Assignment {
    start: u16,
    end: u16,
    member: u16,
}

#[derive(Serialize, Deserialize)]
struct ReplicaChange {
    replica: NodeId,
    replica_incarnation: u64,
    joins: bool,
    slots: SlotRanges,
}

#[derive(Serialize, Deserialize)]
struct SettingChanges {
    kind: String,
    entries: Vec<(String, Option<Vec<u8>>)>,
    known: u64,
}

#[derive(Serialize, Deserialize)]
struct NewDatabase {
    slot: u16,
    owner: NodeId,
    replicas: Vec<NodeId>,
    known: u64,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    in_sync: BTreeMap<NodeId, InSyncProposal>,
    hand_overs: BTreeMap<NodeId, HandOverProposal>,
}

#[derive(Serialize, Deserialize)]
struct InSyncProposal {
    incarnation: u64,
    changes: Vec<ReplicaChange>,
    known: u64,
}

#[derive(Serialize, Deserialize)]
struct HandOverProposal {
    incarnation: u64,
    to: NodeId,
    slots: SlotRanges,
    known: u64,
}

#[derive(Serialize, Deserialize)]
struct Diagnosis {
    sick: BTreeMap<NodeProcess, Sickness>,
    broken: Vec<NodePath>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct NodeProcess {
    id: NodeId,
    incarnation: u64,
}
