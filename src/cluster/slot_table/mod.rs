//! Slot table: the members, the owner of each slot, and the running migrations. The voters replicate it by
//! Raft, and every other node holds a copy of some version.
//!
//! [`SlotTable::apply`] alone changes it. That is a pure function of the table and the change, so every voter
//! computes the same table. The version counts the changes: two tables of one generation and version are
//! identical byte for byte.
//!
//! A change that does not fit is refused and leaves the table as it was, for example one for a replaced process
//! or a cancelled migration. So a change with an unknown result can be proposed again.
//!
//! Invariants ([`SlotTable::validate`]):
//! - Ranges are ascending, disjoint and cover all slots.
//! - Owners are members, and no member is listed twice.
//! - The slots of a migration belong to its source, and no slot is in two migrations.
//! - Each copy of an absent member names a removal that the table lists: see [`absent`].
//! - The in-sync members of a slot are members other than its owner: see [`in_sync`].

pub mod absent;
mod entries;
pub mod in_sync;
mod migrations;
pub mod replica_plan;
mod restart;
pub mod settings;
pub mod validate;

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::generation::Generation;
use super::id::{ClusterId, NodeId, NodeProcess};
use crate::base::limits::{CLUSTER_NODES_MAX, REPLICAS_MAX};
use crate::cluster::placement::{self, Candidate, NO_OWNER};
use crate::cluster::slot_set::SlotSet;
use absent::{AbsentMember, OldCopy};
use entries::{SlotEntry, UNOWNED};
use in_sync::ReplicaChange;

/// Network from which a client sees the cluster. It decides which addresses the client is given.
///
/// It follows from the port to which the client connected, not from the client's address, which NAT may have
/// changed. A client that reaches the external port of one node reaches those of all, if the port mappings are
/// set up alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientNetwork {
    /// The network of the nodes themselves.
    #[default]
    Internal,
    /// Another network, which reaches the nodes by mapped ports or translated addresses.
    External,
}

/// Addresses at which clients reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAddress {
    /// IP address, or the announced name if `hostname` is preferred; never empty.
    pub host: String,
    pub port: u16,
    /// Announced host name; empty for none.
    pub hostname: String,
    /// 0 without a gateway.
    pub gateway_port: u16,
    /// Address or name for external clients; empty if they use `host` and `port`.
    pub external_host: String,
    /// Valid only with an `external_host`.
    pub external_port: u16,
}

impl ClientAddress {
    /// Host and port for clients on that network.
    pub fn endpoint_for(&self, network: ClientNetwork) -> (&str, u16) {
        match network {
            ClientNetwork::External if !self.external_host.is_empty() => {
                (&self.external_host, self.external_port)
            }
            ClientNetwork::Internal | ClientNetwork::External => (&self.host, self.port),
        }
    }

    /// Announced host name, if it is valid on that network and differs from the host.
    pub fn hostname_for(&self, network: ClientNetwork) -> Option<&str> {
        let uses_host = self.endpoint_for(network).0 == self.host;
        let differs = uses_host && !self.hostname.is_empty() && self.hostname != self.host;
        differs.then_some(self.hostname.as_str())
    }
}

/// Whether a member receives slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipState {
    /// Owns its share of the slots.
    Active,
    /// Gives its slots away and will leave.
    Draining,
}

/// Node in the slot table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    /// Number of this process of the node; a restart increases it.
    pub incarnation: u64,
    pub client_address: ClientAddress,
    /// Address for other nodes.
    pub peer_address: SocketAddr,
    /// Failure domain; empty for none.
    pub zone: String,
    /// Share of slots relative to the other members; 0 for none.
    pub weight: u64,
    pub state: MembershipState,
    /// Duration of its leases, under every leader: its `cluster-node-timeout`.
    pub lease_ms: u32,
}

impl Member {
    /// The process of the node that is the member.
    pub fn process(&self) -> NodeProcess {
        NodeProcess { id: self.id, incarnation: self.incarnation }
    }

    /// Duration of its leases, in ns.
    pub fn lease_ns(&self) -> u64 {
        u64::from(self.lease_ms) * 1_000_000
    }

    /// Whether it receives slots of other members, as their owner or replica.
    pub fn accepts_slots(&self) -> bool {
        self.state == MembershipState::Active && self.weight > 0
    }
}

/// Consecutive slots with the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    pub start: u16,
    /// Last slot, inclusive.
    pub end: u16,
    /// Index into [`SlotTable::members`]; [`NO_OWNER`] if no member can own slots.
    pub owner: u16,
    /// Table version at which the owner received the slots.
    pub epoch: u64,
    /// Epoch whose keys the owner took over, in a hand-over or a failover; 0 if the slots started empty.
    pub continues: u64,
    /// Members that have all acknowledged writes, as ascending indices into [`SlotTable::members`]. The owner is
    /// not among them. Unused places have [`NO_OWNER`].
    #[serde(with = "in_sync::encoding")]
    pub in_sync: [u16; REPLICAS_MAX],
    /// Table version of the last decision on the owner or the in-sync members.
    pub decided_at: u64,
    /// Copy of the absent member that owned the slots before, while it is valid.
    pub old_copy: Option<OldCopy>,
}

impl SlotRange {
    /// The slots, as indices into an array with one element for each.
    pub fn numbers(&self) -> RangeInclusive<usize> {
        usize::from(self.start)..=usize::from(self.end)
    }
}

/// Increase of the version at each recovery. The node that recovers may not know the last changes of the old
/// generation. Migrations and epochs are named after versions, so a smaller step could give two of them the
/// same name.
const VERSIONS_PER_GENERATION: u64 = 1 << 32;

/// Running migration of consecutive slots from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotMigration {
    /// Table version that started it, so no id is used twice.
    pub id: u64,
    pub start: u16,
    /// Last slot, inclusive.
    pub end: u16,
    pub source: NodeId,
    /// Another process of the source has none of the keys.
    pub source_incarnation: u64,
    /// Target, which owns the slots after the commit.
    pub target: NodeId,
    pub target_incarnation: u64,
    /// The target has an [old copy](absent) with keys that the source lacks, and keeps them.
    pub completes_copy: bool,
}

/// Change of the slot table, as an entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableChange {
    /// First change: names the cluster and distributes the slots.
    Bootstrap {
        cluster: ClusterId,
        members: Vec<Member>,
        /// Number of replicas of each slot.
        replicas: u8,
    },
    /// Adds a member, replaces its process after a restart, or updates its metadata.
    Join(Member),
    /// Removes a dead or drained process. Its in-sync replicas take over its slots with their keys. The others
    /// get the remaining slots, empty.
    Leave { id: NodeId, incarnation: u64 },
    /// Starts or cancels a drain.
    SetMemberState { id: NodeId, incarnation: u64, state: MembershipState },
    /// Starts to migrate slots with their keys.
    StartMigration {
        start: u16,
        /// Last slot, inclusive.
        end: u16,
        source: NodeId,
        /// Target of the migration.
        target: NodeId,
    },
    /// Makes the target the owner. The source has paused the slots, and the target and all replicas have every write.
    CommitMigration { id: u64 },
    /// Ends a failed migration. The source keeps the slots.
    CancelMigration { id: u64 },
    /// Drops the copies of an [`AbsentMember`] that has not returned in time.
    ForgetAbsent { removed_at: u64 },
    /// Sets the number of replicas of each slot, at most [`REPLICAS_MAX`].
    SetReplicas(u8),
    /// Adds replicas to the in-sync members of a primary's slots, or removes them.
    ///
    /// Slots of other members are left out, and so are those with a decision after the version `known`. If a
    /// replica has the proposed state already, this is a new decision all the same. It invalidates earlier
    /// proposals whose result is unknown.
    SetInSync {
        /// Primary.
        id: NodeId,
        incarnation: u64,
        changes: Vec<ReplicaChange>,
        /// Version of the table on which the primary based the proposal.
        known: u64,
    },
    /// Makes in-sync replicas the owners of slots. The primary has paused the slots, and the replicas have all
    /// writes. Slots are left out as by [`Self::SetInSync`].
    HandOver {
        /// Primary.
        id: NodeId,
        incarnation: u64,
        /// First and last slots of ascending ranges, with their new owners.
        slots: Vec<(u16, u16, NodeId)>,
        /// Version of the table on which the primary based the proposal.
        known: u64,
    },
    /// Recovers the cluster after the loss of most voters: `table` continues in a new generation.
    Recover {
        /// Must be later than all before.
        generation: Generation,
        /// Table of the surviving node.
        table: Box<SlotTable>,
    },
    /// As `Leave`, for a process that has paused all its slots and will return with a snapshot. It is refused unless
    /// the table still has the version `known`.
    Restart { id: NodeId, incarnation: u64, grace_ms: u32, known: u64 },
    /// As `Join`, for a process with the last snapshot of its `predecessor`. It inherits the slots and old copies of
    /// that incarnation.
    Resume { member: Member, predecessor: u64 },
    /// Changes ACL users.
    SetUsers(settings::SettingChanges),
}

/// Reason why a change was refused. The table is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ChangeError {
    #[error("the cluster exists already")]
    AlreadyBootstrapped,
    #[error("the slot table already has this state")]
    NoChange,
    /// The node is no member, or a later process has replaced this one.
    #[error("the node is not a member, or was restarted")]
    Stale,
    #[error("the cluster has its maximum number of nodes")]
    TooManyNodes,
    #[error("too many slot migrations are running")]
    TooManyMigrations,
    /// The slots do not belong to the source or are migrating, or the target is draining.
    #[error("the slots cannot be migrated between these nodes")]
    NotMigratable,
    /// The migration has ended, or never existed.
    #[error("the slot migration has ended")]
    UnknownMigration,
    /// The ranges of slots are not ascending.
    #[error("the slot ranges are not ascending")]
    InvalidSlots,
    /// The table has changed since the proposal was made.
    #[error("the slot table has changed")]
    Outdated,
    /// No other member can take the slots, or the change would end the old copy of another member.
    #[error("no other node is active, or this one stands in for an absent node")]
    Indispensable,
    #[error("the settings of this kind would exceed 64 KB")]
    SettingsTooLarge,
}

/// Version of a slot table across recoveries. Later tables compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TableVersion {
    pub generation: Generation,
    /// Counts the changes. It continues after a recovery.
    pub version: u64,
}

/// Version that a change made, or the reason for its refusal.
pub type ChangeResult = Result<u64, ChangeError>;

/// Members, slot owners and migrations. The module documentation has the invariants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotTable {
    /// Changes at each recovery and outranks the version. See [`generation`](super::generation).
    pub generation: Generation,
    /// Number of changes, plus the jumps at recoveries.
    pub version: u64,
    pub cluster: ClusterId,
    /// Sorted by id.
    pub members: Vec<Member>,
    /// Ascending; empty until a member can own slots.
    pub ranges: Vec<SlotRange>,
    /// Sorted by id.
    pub migrations: Vec<SlotMigration>,
    /// Ascending by removal; at most [`absent::ABSENT_MAX`].
    pub absent: Vec<AbsentMember>,
    /// Number of replicas that each slot should have; 0 for none.
    pub replicas: u8,
    /// Rules of ACL users, with hashes in place of passwords.
    pub users: settings::AgreedSettings,
}

impl SlotTable {
    /// Applies a change and returns the version that it made.
    ///
    /// # Errors
    /// Refuses a change that does not fit, and leaves the table as it was.
    pub fn apply(&mut self, change: &TableChange) -> ChangeResult {
        if !self.cluster.is_bootstrapped()
            && !matches!(change, TableChange::Bootstrap { .. } | TableChange::Recover { .. })
        {
            return Err(ChangeError::Stale);
        }
        match change {
            TableChange::Bootstrap { cluster, members, replicas } => {
                self.bootstrap(*cluster, members, *replicas)?
            }
            TableChange::Join(member) => self.join(member)?,
            TableChange::Leave { id, incarnation } => self.leave(*id, *incarnation)?,
            TableChange::SetMemberState { id, incarnation, state } => {
                self.set_member_state(*id, *incarnation, *state)?
            }
            TableChange::StartMigration { start, end, source, target } => {
                self.start_migration(*start, *end, *source, *target)?
            }
            TableChange::CommitMigration { id } => self.commit_migration(*id)?,
            TableChange::CancelMigration { id } => {
                self.take_migration(*id)?;
            }
            TableChange::ForgetAbsent { removed_at } => self.forget_absent(*removed_at)?,
            TableChange::SetReplicas(replicas) => self.set_replicas(*replicas)?,
            TableChange::SetInSync { id, incarnation, changes, known } => {
                self.set_in_sync(NodeProcess { id: *id, incarnation: *incarnation }, changes, *known)?
            }
            TableChange::HandOver { id, incarnation, slots, known } => {
                self.hand_over(NodeProcess { id: *id, incarnation: *incarnation }, slots, *known)?
            }
            TableChange::Restart { id, incarnation, grace_ms, known } => {
                self.restart(NodeProcess { id: *id, incarnation: *incarnation }, *grace_ms, *known)?
            }
            TableChange::Resume { member, predecessor } => self.resume(member, *predecessor)?,
            TableChange::SetUsers(changes) => self.users.apply(changes, self.version + 1)?,
            TableChange::Recover { generation, table } => return self.recover(*generation, table),
        }
        self.version += 1;
        Ok(self.version)
    }

    /// Generation and version. Later tables compare greater.
    pub fn full_version(&self) -> TableVersion {
        TableVersion { generation: self.generation, version: self.version }
    }

    /// Number of recoveries of this cluster.
    pub fn recoveries(&self) -> u32 {
        self.generation.recoveries()
    }

    /// Finds a member by id in O(log n).
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.index_of(id).map(|at| &self.members[at])
    }

    /// Finds a member, unless another process of that node has replaced this one.
    pub fn current_member(&self, id: NodeId, incarnation: u64) -> Option<&Member> {
        self.member(id).filter(|member| member.incarnation == incarnation)
    }

    /// Index of a member in [`Self::members`].
    pub fn index_of(&self, id: NodeId) -> Option<usize> {
        self.members.binary_search_by_key(&id, |member| member.id).ok()
    }

    /// Finds the owner of a slot; `None` if no member can own it.
    pub fn owner(&self, slot: u16) -> Option<&Member> {
        self.members.get(self.range_containing(slot)?.owner as usize)
    }

    /// Finds the range of a slot in O(log n).
    pub fn range_containing(&self, slot: u16) -> Option<&SlotRange> {
        let at = self.ranges.partition_point(|range| range.end < slot);
        self.ranges.get(at)
    }

    /// Owner of each slot as an index into [`Self::members`], or [`NO_OWNER`].
    pub fn owners(&self) -> Vec<u16> {
        let mut owners = vec![NO_OWNER; self.unit_count()];
        for range in &self.ranges {
            owners[range.numbers()].fill(range.owner);
        }
        owners
    }

    /// Slots of the ranges that `is_selected` accepts.
    pub fn slots_where(&self, is_selected: impl Fn(&SlotRange) -> bool) -> SlotSet {
        let mut slots = SlotSet::default();
        for range in self.ranges.iter().filter(|range| is_selected(range)) {
            slots.insert_range(range.start, range.end);
        }
        slots
    }

    /// Slots of a member.
    pub fn owned_slots(&self, id: NodeId) -> SlotSet {
        SlotSet::from_ranges(&self.merged_ranges(id))
    }

    /// Ranges of a member, ascending. Adjacent ones differ in epoch or replicas.
    pub fn owned_ranges(&self, id: NodeId) -> impl Iterator<Item = &SlotRange> {
        let index = self.index_of(id);
        self.ranges.iter().filter(move |range| Some(range.owner as usize) == index)
    }

    /// Slots of a member as inclusive ranges, with adjacent ones merged.
    pub fn merged_ranges(&self, id: NodeId) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for range in self.owned_ranges(id) {
            match ranges.last_mut() {
                Some(last) if last.1 + 1 == range.start => last.1 = range.end,
                _ => ranges.push((range.start, range.end)),
            }
        }
        ranges
    }

    /// Number of slots of each member, in the order of [`Self::members`].
    pub fn slot_counts(&self) -> Vec<u32> {
        let mut counts = vec![0; self.members.len()];
        for range in &self.ranges {
            if let Some(count) = counts.get_mut(range.owner as usize) {
                *count += u32::from(range.end - range.start) + 1;
            }
        }
        counts
    }

    /// Owner of each slot after a complete rebalance, as [`placement::place`] computes it. The owners stay if no
    /// member accepts slots, because all are draining.
    pub fn target_owners(&self) -> Vec<u16> {
        if !self.can_migrate() {
            return self.owners();
        }
        let mut targets = self.place(&self.slots());
        self.reserve_for_restarts(&mut targets);
        targets
    }

    fn place(&self, slots: &[SlotEntry]) -> Vec<u16> {
        let candidates = self.candidates();
        let mut owners = self.owners_with_returned(slots, &candidates);
        if self.replicas > 0 {
            self.move_towards_quotas(&mut owners, slots, &candidates);
        }
        placement::place(&owners, &candidates)
    }

    /// Whether some member accepts slots of others.
    fn can_migrate(&self) -> bool {
        self.members.iter().any(Member::accepts_slots)
    }

    /// FNV-1a hash of the encoded table, to compare the tables of two nodes.
    pub fn digest(&self) -> u64 {
        fnv1a(&postcard::to_allocvec(self).unwrap_or_default())
    }

    fn bootstrap(&mut self, cluster: ClusterId, members: &[Member], replicas: u8) -> Result<(), ChangeError> {
        if self.cluster.is_bootstrapped() {
            return Err(ChangeError::AlreadyBootstrapped);
        }
        if members.len() > CLUSTER_NODES_MAX {
            return Err(ChangeError::TooManyNodes);
        }
        self.cluster = cluster;
        self.replicas = replicas.min(REPLICAS_MAX as u8);
        self.members = members.to_vec();
        self.members.sort_by_key(|member| member.id);
        self.members.dedup_by_key(|member| member.id);
        let mut slots = self.slots();
        self.assign_unowned_slots(&mut slots);
        self.set_slots(&slots);
        Ok(())
    }

    fn join(&mut self, member: &Member) -> Result<(), ChangeError> {
        match self.members.binary_search_by_key(&member.id, |member| member.id) {
            Ok(at) => self.rejoin(at, member),
            Err(_) if self.members.len() >= CLUSTER_NODES_MAX => Err(ChangeError::TooManyNodes),
            Err(at) => {
                let mut slots = self.slots();
                entries::renumber_members(&mut slots, |index| index + u16::from(usize::from(index) >= at));
                self.members.insert(at, member.clone());
                self.assign_unowned_slots(&mut slots);
                self.set_slots(&slots);
                Ok(())
            }
        }
    }

    /// A new process has none of the old keys. In-sync replicas take over its slots, and it keeps the others,
    /// empty, in a new epoch. The same process keeps its state: its metadata may have been sent before its drain
    /// began.
    fn rejoin(&mut self, at: usize, member: &Member) -> Result<(), ChangeError> {
        let known = &self.members[at];
        if member.incarnation < known.incarnation {
            return Err(ChangeError::Stale);
        }
        let is_new = member.incarnation > known.incarnation;
        let state = if is_new { member.state } else { known.state };
        let member = Member { state, ..member.clone() };
        if member == *known {
            return Err(ChangeError::NoChange);
        }
        let id = member.id;
        self.members[at] = member;
        let mut slots = self.slots();
        if is_new {
            self.cancel_migrations_of(id);
            let version = self.version + 1;
            for slot in &mut slots {
                slot.remove_replica(at, version);
                if usize::from(slot.owner) == at {
                    *slot = match slot.has_replicas() {
                        true => slot.without_owner(),
                        false => SlotEntry::assigned_to(slot.owner, version),
                    };
                }
            }
        }
        self.assign_unowned_slots(&mut slots);
        self.set_slots(&slots);
        Ok(())
    }

    fn leave(&mut self, id: NodeId, incarnation: u64) -> Result<(), ChangeError> {
        let at = self.current_index(id, incarnation)?;
        let removed_at = self.version + 1;
        let mut slots = self.slots();
        for slot in &mut slots {
            slot.remove_replica(at, removed_at);
            if usize::from(slot.owner) == at {
                let old_copy = Some(OldCopy { removed_at, epoch: slot.epoch });
                *slot = SlotEntry { old_copy, ..slot.without_owner() };
            }
        }
        entries::renumber_members(&mut slots, |index| index - u16::from(usize::from(index) > at));
        self.cancel_migrations_of(id);
        self.members.remove(at);
        self.absent.push(AbsentMember { id, incarnation, removed_at, grace_ms: 0 });
        self.assign_unowned_slots(&mut slots);
        self.set_slots(&slots);
        Ok(())
    }

    fn set_member_state(
        &mut self,
        id: NodeId,
        incarnation: u64,
        state: MembershipState,
    ) -> Result<(), ChangeError> {
        let at = self.current_index(id, incarnation)?;
        if self.members[at].state == state {
            return Err(ChangeError::NoChange);
        }
        self.members[at].state = state;
        let mut slots = self.slots();
        self.assign_unowned_slots(&mut slots);
        self.set_slots(&slots);
        Ok(())
    }

    fn recover(&mut self, generation: Generation, table: &SlotTable) -> ChangeResult {
        if generation <= self.generation || table.cluster != self.cluster && self.cluster.is_bootstrapped() {
            return Err(ChangeError::Stale);
        }
        let version = self.version.max(table.version).saturating_add(VERSIONS_PER_GENERATION);
        *self = table.clone();
        self.generation = generation;
        self.version = version;
        self.migrations.clear();
        // The lost voters may have agreed on later owners and in-sync members.
        let forget = |slot: SlotEntry| SlotEntry {
            owner: slot.owner,
            epoch: slot.epoch,

            decided_at: version,
            ..UNOWNED
        };
        self.set_slots(&self.slots().into_iter().map(forget).collect::<Vec<_>>());
        Ok(version)
    }

    fn current_index(&self, id: NodeId, incarnation: u64) -> Result<usize, ChangeError> {
        let at = self.index_of(id).ok_or(ChangeError::Stale)?;
        if self.members[at].incarnation == incarnation { Ok(at) } else { Err(ChangeError::Stale) }
    }

    /// Assigns slots without an owner to their in-sync members, and all others to members that can own slots. The
    /// others start empty, unless their last owner has returned.
    fn assign_unowned_slots(&self, slots: &mut [SlotEntry]) {
        if slots.iter().all(|slot| slot.owner != NO_OWNER) {
            return;
        }
        let target_owners = self.place(slots);
        self.promote_replicas(slots, &target_owners);
        for (slot, owner) in slots.iter_mut().zip(target_owners) {
            if slot.owner == NO_OWNER && owner != NO_OWNER {
                *slot = self.assigned(*slot, owner);
            }
        }
    }

    /// Members as input of the placement. If all are draining, they keep their weights.
    fn candidates(&self) -> Vec<Candidate> {
        let has_active = self.can_migrate();
        let weight = |member: &Member| match member.state {
            MembershipState::Draining if has_active => 0,
            _ => member.weight,
        };
        let candidate = |member: &Member| Candidate {
            id: member.id.0,
            weight: weight(member),
            zone: fnv1a(member.zone.as_bytes()),
        };
        self.members.iter().map(candidate).collect()
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}

#[cfg(test)]
pub(crate) mod tests;
