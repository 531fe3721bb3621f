//! Slot table: the members, and the owner and the replicas of each slot. The voters replicate it by
//! Raft, and every other node holds a copy of some version.
//!
//! [`SlotTable::apply`] alone changes it. That is a pure function of the table and the change, so
//! every voter computes the same table. The version counts the changes: two tables of one
//! generation and version are identical byte for byte. It never chooses an owner: the leader
//! proposes a [`Placement`] after each change of the members, and the table only checks it. So two
//! releases may place slots differently.
//!
//! A change that does not fit is refused and leaves the table as it was, for example one for a
//! replaced process. So a change with an unknown result can be proposed again.
//!
//! Invariants ([`SlotTable::validate`]):
//! - Ranges are ascending, disjoint and cover all hash slots. Each database that has been used has
//!   a range of its own.
//! - Owners and targets are members, and no member is listed twice.
//! - The in-sync members of a slot are members other than its owner: see [`in_sync`].

mod databases;
mod entries;
#[cfg(any(test, feature = "test-util"))]
pub mod examples;
pub mod in_sync;
mod member;
mod membership;
pub mod paths;
mod placed;
pub(crate) mod replica_plan;
pub mod settings;
mod stopped;
pub(crate) mod validate;
mod version;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::generation::Generation;
use super::id::{ClusterId, NodeId, NodeProcess};
use crate::slot_placement::{Candidate, NO_OWNER};
use crate::slot_set::SlotSet;
use in_sync::ReplicaChange;
use larder_base::hash::fnv1a;
use larder_base::limits::REPLICAS_MAX;
use larder_base::slot::SLOT_COUNT;
use larder_base::slot::SpreadDatabase;
use paths::{Diagnosis, NodePath};
use settings::{AgreedSettings, SettingChanges};

pub use databases::NewDatabase;
pub use in_sync::batch::Batch;
pub use member::{Absence, ClientAddress, ClientNetwork, Member, MembershipState, Sickness};
pub use membership::{ClusterSize, NewAbsence};
pub use placed::{Assignment, Placement, SlotMigration};
pub use version::{FullVersion, TableVersion};

/// Consecutive slots with the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    pub start: u16,
    /// Last slot, inclusive.
    pub end: u16,
    /// Index into [`SlotTable::members`]; [`NO_OWNER`] if the slots wait for one. An absent owner
    /// does not serve them.
    pub owner: u16,
    /// The member that should own the slots. They migrate while it is not the owner.
    pub target: u16,
    /// Table version at which the owner received the slots.
    pub epoch: TableVersion,
    /// Epoch whose keys the owner took over, in a hand-over or a failover; [`TableVersion::NONE`]
    /// if the slots started empty.
    pub continues: TableVersion,
    /// Whether the slots lost their keys when this epoch began. Their first epoch starts empty,
    /// too, but loses none.
    pub has_lost_keys: bool,
    /// Members that have all acknowledged writes, as ascending indices into [`SlotTable::members`].
    /// The owner is not among them. Unused places have [`NO_OWNER`].
    #[serde(with = "in_sync::encoding")]
    pub in_sync: [u16; REPLICAS_MAX],
    /// Table version of the last decision on the owner or the in-sync members.
    pub decided_at: TableVersion,
}

impl SlotRange {
    /// The slots, as indices into an array with one element for each.
    pub fn numbers(&self) -> RangeInclusive<usize> {
        usize::from(self.start)..=usize::from(self.end)
    }

    /// Whether this is the slot of a whole database.
    pub fn is_database(&self) -> bool {
        usize::from(self.start) >= SLOT_COUNT
    }
}

/// Increase of the version at each recovery. The node that recovers may not know the last changes
/// of the old generation. Epochs are named after versions, so a smaller step could give two of them
/// the same name.
const VERSIONS_PER_GENERATION: u64 = 1 << 32;

/// Change of the slot table, as an entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableChange {
    /// First change: names the cluster and its members.
    Bootstrap {
        cluster: ClusterId,
        members: Vec<Member>,
        /// Number of replicas of each slot.
        replicas: u8,
        spread: SpreadDatabase,
    },
    /// Adds a member, ends its absence, replaces its process by one without keys, or updates its
    /// properties.
    Join(Member),
    /// As `Join`, for a process with the last snapshot of its `predecessor`. It inherits the slots
    /// and copies of that incarnation (R15). It stays in sync, and so do the replicas of its slots.
    Resume { member: Member, predecessor: u64 },
    /// Removes a drained member.
    Leave {
        id: NodeId,
        incarnation: u64,
        /// It was stopped, and not removed by an operator, so a new node may take its place.
        may_return: bool,
    },
    /// Announces or cancels a drain or a restart.
    SetMemberState {
        id: NodeId,
        incarnation: u64,
        state: MembershipState,
    },
    /// Records that processes serve no more: their leases have expired, or they have stopped for
    /// good. Members that restart stay in sync (R6).
    SetAbsent(Vec<NewAbsence>),
    /// Ends the wait for an absent member, so that its slots may start empty.
    EndWait {
        id: NodeId,
        /// [`Absence::version`], because the member may have returned since.
        absence: TableVersion,
        /// Whether the table forgets the member, too.
        forgets: bool,
    },
    /// Sets the targets of all slots, and new owners for those whose owner is absent or gone.
    Place(Placement),
    /// Sets the number of replicas of each slot, at most [`REPLICAS_MAX`].
    SetReplicas(u8),
    /// Adds replicas to the in-sync members of a primary's slots, or removes them.
    ///
    /// Slots of other members are left out, and so are those with a decision after the version
    /// `known`. If a replica has the proposed state already, this is a new decision all the same.
    /// It invalidates earlier proposals whose result is unknown.
    SetInSync {
        /// Primary.
        id: NodeId,
        incarnation: u64,
        changes: Vec<ReplicaChange>,
        /// Version of the table on which the primary based the proposal.
        known: TableVersion,
    },
    /// Makes an in-sync replica the owner of slots. The primary has paused the slots, and the
    /// replicas have all writes. Slots are left out as by [`Self::SetInSync`].
    HandOver {
        /// Primary.
        id: NodeId,
        incarnation: u64,
        /// The new owner.
        to: NodeId,
        /// First and last slots of ascending ranges.
        slots: Vec<(u16, u16)>,
        /// Version of the table on which the primary based the proposal.
        known: TableVersion,
    },
    /// Recovers the cluster after the loss of most voters: `table` continues in a new generation.
    Recover {
        /// Must be later than all before.
        generation: Generation,
        /// Table of the surviving node.
        table: Box<SlotTable>,
    },
    /// Changes users, function libraries or parameters.
    SetSettings(SettingChanges),
    /// Gives an unused database its first owner and replicas.
    PlaceDatabase(NewDatabase),
    /// Sets the target of a database that has been used, by the number of its slot.
    MoveDatabase { slot: u16, to: NodeId },
    /// [`Self::SetInSync`] and [`Self::HandOver`] of several primaries, as one version. Those that
    /// do not fit are left out.
    Batch(Batch),
    /// Replaces the sick members and the broken paths.
    Diagnose(Diagnosis),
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
    /// A member that leaves has received slots since it has checked.
    #[error("the node still owns slots")]
    OwnsSlots,
    /// A placement names a member that does not exist, or takes slots from one that may serve them.
    #[error("the placement does not fit the slot table")]
    InvalidPlacement,
    /// The ranges of slots are not ascending.
    #[error("the slot ranges are not ascending")]
    InvalidSlots,
    /// The table has changed since the proposal was made.
    #[error("the slot table has changed")]
    Outdated,
    #[error("users, function libraries and parameters would exceed {} KB", settings::SETTINGS_MAX_BYTES / 1024)]
    SettingsTooLarge,
    #[error("the node takes no database, because it is down, is about to stop or has no weight")]
    NoTarget,
}

/// Version that a change made, or the reason for its refusal.
pub type ChangeResult = Result<TableVersion, ChangeError>;

/// Members, and the owners and replicas of slots. The module documentation has the invariants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotTable {
    /// Changes at each recovery and outranks the version. See [`generation`](super::generation).
    pub generation: Generation,
    /// Number of changes, plus the jumps at recoveries.
    pub version: TableVersion,
    pub cluster: ClusterId,
    /// Fixed at the bootstrap.
    pub spread: SpreadDatabase,
    /// Present and absent ones, sorted by id.
    pub members: Vec<Member>,
    pub size: ClusterSize,
    /// Ascending; empty before the bootstrap.
    pub ranges: Vec<SlotRange>,
    /// Version of the last change of the members, until a placement has followed it.
    pub unplaced_since: Option<TableVersion>,
    /// Number of replicas that each slot should have; 0 for none.
    pub replicas: u8,
    /// The version that has listed each broken path. Read it by [`Self::broken_paths`].
    pub broken_since: BTreeMap<NodePath, TableVersion>,
    /// Version of the last change of the sick members. All nodes name its events after it.
    pub sickness_version: TableVersion,
    /// By the name of their kind. A node keeps the kinds that it does not know. Versions of the
    /// table share the kinds that have not changed.
    pub settings: BTreeMap<String, Arc<AgreedSettings>>,
}

impl SlotTable {
    /// Applies a change and returns the version that it made.
    ///
    /// # Errors
    /// Refuses a change that does not fit, and leaves the table as it was.
    pub fn apply(&mut self, change: &TableChange) -> ChangeResult {
        if !self.cluster.is_bootstrapped()
            && !matches!(
                change,
                TableChange::Bootstrap { .. } | TableChange::Recover { .. }
            )
        {
            return Err(ChangeError::Stale);
        }

        let process = |id: &NodeId, incarnation: &u64| NodeProcess {
            id: *id,
            incarnation: *incarnation,
        };
        match change {
            TableChange::Bootstrap {
                cluster,
                members,
                replicas,
                spread,
            } => {
                self.bootstrap(*cluster, members, *replicas)?;
                self.spread = *spread;
            }
            TableChange::Join(member) => self.join(member, None)?,
            TableChange::Resume {
                member,
                predecessor,
            } => self.join(member, Some(*predecessor))?,
            TableChange::Leave {
                id,
                incarnation,
                may_return,
            } => self.leave(process(id, incarnation), *may_return)?,
            TableChange::SetMemberState {
                id,
                incarnation,
                state,
            } => self.set_member_state(process(id, incarnation), *state)?,
            TableChange::SetAbsent(absences) => self.set_absent(absences)?,
            TableChange::EndWait {
                id,
                absence,
                forgets,
            } => self.end_wait(*id, *absence, *forgets)?,
            TableChange::Place(placement) => self.place(placement)?,
            TableChange::SetReplicas(replicas) => self.set_replicas(*replicas)?,
            TableChange::SetInSync {
                id,
                incarnation,
                changes,
                known,
            } => self.set_in_sync(process(id, incarnation), changes, *known)?,
            TableChange::Batch(batch) => self.apply_batch(batch)?,
            TableChange::HandOver {
                id,
                incarnation,
                to,
                slots,
                known,
            } => self.hand_over(process(id, incarnation), *to, slots, *known)?,
            TableChange::SetSettings(changes) => self.set_settings(changes)?,
            TableChange::Diagnose(diagnosis) => self.set_diagnosis(diagnosis)?,
            TableChange::PlaceDatabase(new) => self.place_database(new)?,
            TableChange::MoveDatabase { slot, to } => self.move_database(*slot, *to)?,
            TableChange::Recover { generation, table } => return self.recover(*generation, table),
        }

        self.version = self.version.next();
        // All voters apply the same change, so a failed check would abort them together, and again
        // at each start. A release build therefore does not check.
        debug_assert_eq!(self.validate(), Ok(()));
        debug_assert!(
            self.ranges
                .iter()
                .all(|range| range.continues <= range.epoch && range.epoch <= self.version),
            "an epoch begins with a version, and continues an earlier one"
        );
        Ok(self.version)
    }

    /// Generation and version. Later tables compare greater.
    pub fn full_version(&self) -> FullVersion {
        FullVersion {
            generation: self.generation,
            version: self.version,
        }
    }

    /// Number of recoveries of this cluster.
    pub fn recoveries(&self) -> u32 {
        self.generation.recoveries()
    }

    /// Whether a slot with this [epoch](SlotRange::epoch) got its owner before the last
    /// `CLUSTER RECOVER`.
    pub fn predates_recovery(&self, epoch: TableVersion) -> bool {
        self.version.0.saturating_sub(epoch.0) >= VERSIONS_PER_GENERATION
    }

    /// Finds a present or absent member by id in O(log n).
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.index_of(id).map(|at| &self.members[at])
    }

    /// The member with this index into [`Self::members`]; `None` for [`NO_OWNER`].
    #[inline]
    pub(crate) fn member_at(&self, index: u16) -> Option<&Member> {
        self.members.get(usize::from(index))
    }

    /// Whether this process of a node is the member, present or absent.
    pub fn lists(&self, process: NodeProcess) -> bool {
        self.member(process.id)
            .is_some_and(|member| member.process() == process)
    }

    /// Finds a member, unless it is absent or another process of that node has replaced this one.
    pub fn current_member(&self, id: NodeId, incarnation: u64) -> Option<&Member> {
        self.member(id)
            .filter(|member| member.incarnation == incarnation && member.is_present())
    }

    /// Whether a process is a [current member](Self::current_member).
    pub fn is_current(&self, process: NodeProcess) -> bool {
        self.current_member(process.id, process.incarnation)
            .is_some()
    }

    /// The members that get leases.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_present())
    }

    /// Whether another member than this one accepts slots.
    pub fn has_successor_for(&self, id: NodeId) -> bool {
        self.members
            .iter()
            .any(|other| other.id != id && other.accepts_slots())
    }

    /// Index of a member in [`Self::members`].
    pub fn index_of(&self, id: NodeId) -> Option<usize> {
        self.members
            .binary_search_by_key(&id, |member| member.id)
            .ok()
    }

    /// Finds the owner of a slot; `None` if it waits for one.
    pub fn owner(&self, slot: u16) -> Option<&Member> {
        self.member_at(self.range_containing(slot)?.owner)
    }

    /// Finds the range of a slot in O(log n); `None` for an unused database.
    pub fn range_containing(&self, slot: u16) -> Option<&SlotRange> {
        let at = self.ranges.partition_point(|range| range.end < slot);
        self.ranges.get(at).filter(|range| range.start <= slot)
    }

    /// Owner of each slot as an index into [`Self::members`], or [`NO_OWNER`].
    pub fn owners(&self) -> Vec<u16> {
        self.per_slot(NO_OWNER, |range| range.owner)
    }

    /// Slots of the ranges that `is_selected` accepts.
    pub fn slots_where(&self, is_selected: impl Fn(&SlotRange) -> bool) -> SlotSet {
        let mut slots = SlotSet::default();
        for range in self.ranges.iter().filter(|range| is_selected(range)) {
            slots.insert_range(range.start, range.end);
        }
        slots
    }

    /// Slots of a member, also those of databases.
    pub fn owned_slots(&self, id: NodeId) -> SlotSet {
        let index = self.index_of(id);
        self.slots_where(|range| Some(usize::from(range.owner)) == index)
    }

    /// Ranges of a member, ascending. Adjacent ones differ in epoch or replicas.
    pub fn owned_ranges(&self, id: NodeId) -> impl Iterator<Item = &SlotRange> {
        let index = self.index_of(id);
        self.ranges
            .iter()
            .filter(move |range| Some(range.owner as usize) == index)
    }

    /// Hash slots of a member as inclusive ranges, with adjacent ones merged.
    pub fn merged_ranges(&self, id: NodeId) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for range in self.owned_ranges(id).filter(|range| !range.is_database()) {
            match ranges.last_mut() {
                Some(last) if last.1 + 1 == range.start => last.1 = range.end,
                _ => ranges.push((range.start, range.end)),
            }
        }
        ranges
    }

    /// Number of hash slots of each member, in the order of [`Self::members`].
    pub fn slot_counts(&self) -> Vec<u32> {
        let mut counts = vec![0; self.members.len()];
        for range in self.hash_ranges() {
            if let Some(count) = counts.get_mut(range.owner as usize) {
                *count += u32::from(range.end - range.start) + 1;
            }
        }
        counts
    }

    /// FNV-1a hash of the encoded table, to compare the tables of two nodes.
    pub fn digest(&self) -> u64 {
        fnv1a(&postcard::to_vec(self).unwrap_or_default())
    }

    fn recover(&mut self, generation: Generation, table: &SlotTable) -> ChangeResult {
        if generation <= self.generation
            || table.cluster != self.cluster && self.cluster.is_bootstrapped()
        {
            return Err(ChangeError::Stale);
        }

        let latest = self.version.max(table.version);
        let version = TableVersion(latest.0.saturating_add(VERSIONS_PER_GENERATION));
        *self = table.clone();
        self.generation = generation;
        self.version = version;

        // The in-sync members stay, so that they take over the slots of the lost nodes. The lost
        // voters may have removed some of them since, and the operator has accepted to lose such
        // changes.
        self.edit_all(|range| range.decided_at = version);
        Ok(version)
    }

    fn current_index(&self, process: NodeProcess) -> Result<usize, ChangeError> {
        let is_current =
            |at: &usize| self.members[*at].process() == process && self.members[*at].is_present();
        self.index_of(process.id)
            .filter(is_current)
            .ok_or(ChangeError::Stale)
    }

    /// Members as input of a placement. Those for which `has_share` is false have no weight.
    pub(super) fn candidates(&self, has_share: impl Fn(&Member) -> bool) -> Vec<Candidate> {
        let candidate = |member: &Member| Candidate {
            id: member.id.0,
            weight: if has_share(member) { member.share() } else { 0 },
            zone: fnv1a(member.zone.as_bytes()),
        };
        self.members.iter().map(candidate).collect()
    }
}

#[cfg(test)]
mod tests;
