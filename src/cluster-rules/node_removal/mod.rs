//! Forecast of a step that removes a node: whether the last step is complete, and whether this one
//! would lose keys or the quorum.
//!
//! [`Situation::forecast`] is the only judge. Drains and recoveries ask it before they begin.
//! `larder cluster wait`, `/readyz` and the status ask it whether a rollout may go on.
//!
//! - `copy_progress`: the slots that have been copied, and the time that the others will take
//! - `room`: the keys that will not fit into the other nodes

mod copy_progress;
mod room;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use self::room::Departure;
use super::health::with_verb;
use super::id::NodeId;
use super::slot_set::SlotSet;
use super::slot_table::{Member, MembershipState, SlotRange, SlotTable};
use super::voters::{self, VoterCandidate};
use larder_base::text::counted;

pub use copy_progress::CopyProgress;
pub use room::{KeyCount, NodeMemory, NodeSize, Shortfall, SlotCounts};

/// The next step after a [harm of the loss of a zone](Situation::harm_of_zone_loss).
pub const SPREAD_OVER_ZONES: &str = "spread the nodes evenly over three zones; in the third, a small one with cluster-weight 0 is enough";

impl SlotTable {
    /// The zones that the members name.
    pub fn zones(&self) -> BTreeSet<&str> {
        self.members
            .iter()
            .map(|member| member.zone.as_str())
            .filter(|zone| !zone.is_empty())
            .collect()
    }
}

/// A step of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Regards the last step as complete. If it was the start of a node, only that node's share of
    /// the slots counts.
    Proceed(Option<NodeId>),
    /// Stops any one node, as a rollout does next.
    StopAny,
    /// A node gives its slots and its vote to the others, and leaves.
    Drain(NodeId),
    /// The cluster goes on without the nodes that cannot be reached.
    Recover,
}

/// The work that the cluster has yet to do. As text, it is the reason in `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    Voters,
    Slots,
    Replicas,
}

impl Awaited {
    /// The end of a sentence on a new node that begins with "It waits for".
    pub fn subject(self) -> &'static str {
        match self {
            Self::Voters => "a complete set of voters",
            Self::Slots => "its share of the slots",
            Self::Replicas => "the replicas of all slots",
        }
    }
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if *self == Self::Slots {
            "receiving"
        } else {
            "waiting for"
        };
        write!(f, "{verb} {}", self.subject())
    }
}

/// The reason why a step should not be taken now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// `None` if the step itself would do harm.
    pub awaited: Option<Awaited>,
    /// One line without a final period. That of a harm says what to do instead.
    pub reason: String,
}

impl Obstacle {
    fn harm(reason: impl Into<String>) -> Self {
        Self {
            awaited: None,
            reason: reason.into(),
        }
    }
}

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct Situation<'a> {
    pub table: &'a SlotTable,
    /// Ascending; empty if they are unknown. During a change, the old and the new ones.
    pub voters: &'a [NodeId],
    /// A change of the voters has begun, and is not committed yet.
    pub are_voters_changing: bool,
    /// Members that this node cannot reach, although the table may list them as present.
    pub unreachable: Vec<NodeId>,
    /// Members that cannot write their state file.
    pub unable_to_vote: &'a [NodeId],
    /// The last announcement of each node.
    pub sizes: &'a BTreeMap<NodeId, NodeSize>,
}

impl Situation<'_> {
    /// The first obstacle to a step; `None` if it is safe. A node that is no member can always go.
    pub fn forecast(&self, step: Step) -> Option<Obstacle> {
        match step {
            Step::Proceed(started) => self.unfinished_work(started),
            Step::StopAny if self.table.members.len() < 2 => {
                Some(Obstacle::harm("no other node can serve the keys"))
            }
            Step::StopAny => self
                .unfinished_work(None)
                .or_else(|| self.harm_of_any_stop()),
            Step::Drain(id) => self.harm_of_drain(self.table.member(id)?, Departure::ForGood),
            Step::Recover => {
                let lost = self
                    .table
                    .slots_where(|range| !self.table.holders(range).any(|any| self.is_up(any)));
                (!lost.is_empty()).then(|| Obstacle::harm(self.describe_loss(&lost)))
            }
        }
    }

    /// The harm that the loss of some zone would do, as one line without a final period; `None` if
    /// there is none, or no member has a zone. Slots without an in-sync replica do not count,
    /// because the loss of one node would cost them, too.
    pub fn harm_of_zone_loss(&self) -> Option<String> {
        self.table.zones().into_iter().find_map(|zone| {
            let left = self
                .working_voters()
                .filter(|voter| voter.zone != zone)
                .count();
            if self.has_quorum() && 2 * left <= self.voters.len() {
                return Some(format!(
                    "without the zone {zone}, {left} of {} would be left, too few for a leader",
                    counted(self.voters.len() as u64, "voter")
                ));
            }
            let lost = self.table.slots_where(|range| {
                self.table.holders(range).all(|holder| holder.zone == zone)
                    && self.table.holders(range).count() > 1
            });
            (!lost.is_empty())
                .then(|| format!("without the zone {zone}, {}", self.describe_loss(&lost)))
        })
    }

    /// The voters that are up and can store their vote.
    pub fn working_voters(&self) -> impl Iterator<Item = &Member> {
        self.voters
            .iter()
            .filter_map(|id| self.table.member(*id))
            .filter(|voter| self.can_vote(voter))
    }

    fn unfinished_work(&self, started: Option<NodeId>) -> Option<Obstacle> {
        let table = self.table;
        let waits = |awaited, reason: String| {
            Some(Obstacle {
                awaited: Some(awaited),
                reason,
            })
        };

        let staying = self
            .working_voters()
            .filter(|voter| voter.is_active())
            .count();
        if let Some(reason) = missing_voters(table, staying) {
            return waits(Awaited::Voters, reason);
        }
        // The second condition holds from the cause of a change to its end, also at a node that has
        // no Raft log.
        if self.are_voters_changing || self.next_voters(|_| true, None) != self.voters {
            return waits(Awaited::Voters, "the voters are being replaced".to_owned());
        }

        if !table.is_placed() {
            let reason = "the members have changed, and the slots have not been placed again";
            return waits(Awaited::Slots, reason.to_owned());
        }

        let unserved = table.unserved_slots();
        // A node must not be unready for the slots of another one that is down.
        if started.is_none() && !unserved.is_empty() {
            let reason = format!(
                "{} for a node that is down",
                with_verb(self.table, &unserved, "waits", "wait")
            );
            return waits(Awaited::Slots, reason);
        }

        let misplaced =
            started.map_or_else(|| table.misplaced_slots(), |id| table.slots_due_to(id));
        if !misplaced.is_empty() {
            return waits(
                Awaited::Slots,
                format!(
                    "{} misplaced",
                    with_verb(self.table, &misplaced, "is", "are")
                ),
            );
        }

        let lacking = table.under_replicated_slots();
        if lacking.is_empty() {
            return None;
        }
        waits(
            Awaited::Replicas,
            format!(
                "{} too few replicas in sync",
                with_verb(self.table, &lacking, "has", "have")
            ),
        )
    }

    /// The first reason why some member could not stop now without harm.
    fn harm_of_any_stop(&self) -> Option<Obstacle> {
        let members = &self.table.members;
        if let Some(away) = members
            .iter()
            .find(|member| !member.is_active() || !self.is_up(member))
        {
            return Some(Obstacle::harm(format!(
                "{} is down or about to stop",
                away.name
            )));
        }
        members.iter().find_map(|member| {
            // A node without `dir` migrates its slots before it stops.
            if !member.has_dir {
                return self.harm_of_drain(member, Departure::UntilRestart);
            }
            if SlotCounts::of(self.table, member.id).unreplicated > 0 {
                let reason =
                    "without replicas, the slots of a node are not served while it restarts";
                return Some(Obstacle::harm(reason));
            }
            self.loss_of_quorum(member, &self.next_voters(|_| true, Some(member.id)))
        })
    }

    fn harm_of_drain(&self, member: &Member, departure: Departure) -> Option<Obstacle> {
        if !self.is_up(member)
            || !self.has_quorum()
            || self.drain_targets(member.id).next().is_none()
        {
            return self.harm_of_discard(member);
        }
        let stays =
            |other: &Member| other.id != member.id && other.state != MembershipState::Draining;
        let shortfall = self
            .shortfall_of(member.id, departure)
            .map(|shortfall| Obstacle::harm(shortfall.to_string()));
        shortfall.or_else(|| self.loss_of_quorum(member, &self.next_voters(stays, Some(member.id))))
    }

    /// The harm if a member is gone with its keys and its vote.
    fn harm_of_discard(&self, member: &Member) -> Option<Obstacle> {
        let has_only_copy = |range: &SlotRange| {
            self.table
                .holders(range)
                .any(|holder| holder.id == member.id)
                && !self
                    .table
                    .holders(range)
                    .any(|other| other.id != member.id && self.is_up(other))
        };
        let lost = self.table.slots_where(has_only_copy);
        // After the wait for a member, its keys are lost already.
        if lost.is_empty() || !member.is_present() && !member.is_awaited() {
            return self.loss_of_quorum(member, self.voters);
        }
        let rest = match self.is_up(member) {
            true if self.is_alone(member) => {
                ", and so would the users and rules; start a spare node first"
            }
            true => "; start a spare node first",
            false => "; start the node again",
        };
        Some(Obstacle::harm(self.describe_loss(&lost) + rest))
    }

    /// The harm if `leaving` stops voting, and `next` are the voters then.
    fn loss_of_quorum(&self, leaving: &Member, next: &[NodeId]) -> Option<Obstacle> {
        if !self.working_voters().any(|voter| voter.id == leaving.id) {
            return None;
        }
        // A new voter counts only when it votes. But the only voter waits for its successor before
        // it stops.
        let votes = |voter: &&Member| {
            let is_proven = self.voters.contains(&voter.id) || self.voters.len() == 1;
            voter.id != leaving.id && voter.is_active() && self.can_vote(voter) && is_proven
        };
        let left = next
            .iter()
            .filter_map(|id| self.table.member(*id))
            .filter(votes)
            .count();
        (2 * left <= next.len()).then(|| {
            Obstacle::harm(format!(
                "without {}, {left} of {} voters would be left, too few for a leader; start the missing nodes \
                 and run `larder cluster wait` first",
                leaving.name,
                next.len()
            ))
        })
    }

    /// The voters that the leader will choose among the members that stay, while one of them is
    /// `stopping`.
    fn next_voters(
        &self,
        stays: impl Fn(&Member) -> bool,
        stopping: Option<NodeId>,
    ) -> Vec<NodeId> {
        // The choice takes long in a large cluster, and only the stop of a voter matters.
        if stopping.is_some_and(|id| !self.voters.contains(&id)) {
            return self.voters.to_vec();
        }
        let candidate = |member: &Member| VoterCandidate {
            id: member.id,
            zone: member.zone.clone(),
            is_eligible: member.is_active() && self.can_vote(member) && Some(member.id) != stopping,
        };
        let staying = self.table.members.iter().filter(|member| stays(member));
        voters::choose(self.voters, &Vec::from_iter(staying.map(candidate)))
    }

    /// A sentence such as
    /// `5 slots have no copy on a node that stays, so about 70 keys would be lost`.
    fn describe_loss(&self, lost: &SlotSet) -> String {
        let hash_slots = lost.hash_part();
        let keys_of = |owner: &Member| {
            let KeyCount { keys, slots } = self.sizes.get(&owner.id)?.key_count;
            let own = self
                .table
                .owned_slots(owner.id)
                .intersection(&hash_slots)
                .len() as u64;
            keys.saturating_mul(own).checked_div(slots)
        };

        // An estimate of 0 may only mean that the owners have announced no count.
        let keys = match self
            .table
            .members
            .iter()
            .filter_map(keys_of)
            .fold(0, u64::saturating_add)
        {
            0 => "all keys in there".to_owned(),
            keys if hash_slots == *lost => format!("about {}", counted(keys, "key")),
            keys => format!("more than {}", counted(keys, "key")),
        };

        format!(
            "{} no copy on a node that stays, so {keys} would be lost",
            with_verb(self.table, lost, "has", "have")
        )
    }

    fn has_quorum(&self) -> bool {
        2 * self.working_voters().count() > self.voters.len()
    }

    fn is_alone(&self, member: &Member) -> bool {
        !self
            .table
            .members
            .iter()
            .any(|other| other.id != member.id && self.is_up(other))
    }

    fn is_up(&self, member: &Member) -> bool {
        member.is_present() && !self.unreachable.contains(&member.id)
    }

    fn can_vote(&self, member: &Member) -> bool {
        self.is_up(member) && !self.unable_to_vote.contains(&member.id)
    }
}

/// The reason why so many `working` voters are too few for the active members, if they are.
pub(super) fn missing_voters(table: &SlotTable, working: usize) -> Option<String> {
    let wanted = voters::voter_count(
        table
            .members
            .iter()
            .filter(|member| member.is_active())
            .count(),
    );
    (working < wanted).then(|| {
        format!(
            "the cluster has {working} of its {}",
            counted(wanted as u64, "voter")
        )
    })
}
