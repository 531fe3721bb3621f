//! Health: one status for the whole cluster, with its reason and the next step. The command line,
//! `INFO` and the metrics all show this one.

use serde::{Deserialize, Serialize};

use super::id::NodeId;
use super::node_removal::{SPREAD_OVER_ZONES, missing_voters};
use crate::slot_set::SlotSet;
use crate::slot_table::paths::BrokenPath;
use crate::slot_table::{Member, SlotTable};
use larder_base::sort::ColdSort;
use larder_base::text::{counted, counted_with_verb};

/// Members that a reason names. It gives the number of the others.
const NAMED_MAX: usize = 3;

/// The state of a server or cluster. Later variants are worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthStatus {
    /// All slots are served, and have their replicas.
    Ok,
    /// All slots are served, but something needs attention.
    Degraded,
    /// Commands on some or all slots fail.
    #[default]
    Down,
}

impl HealthStatus {
    pub const ALL: [Self; 3] = [Self::Ok, Self::Degraded, Self::Down];

    /// The word in reports and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

/// A health status and its explanation. The texts are single lines without a final period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    pub status: HealthStatus,
    pub reason: String,
    /// Empty if there is nothing to do.
    pub next_step: String,
    /// Number of further nodes, whichever they are, that may fail at once without a loss of
    /// the quorum or of keys.
    pub survivable_failures: usize,
}

impl Health {
    /// A health status of something that survives no failure.
    pub fn new(
        status: HealthStatus,
        reason: impl Into<String>,
        next_step: impl Into<String>,
    ) -> Self {
        Self {
            status,
            reason: reason.into(),
            next_step: next_step.into(),
            survivable_failures: 0,
        }
    }

    /// Whether nothing is wrong, except perhaps the choice of the zones. No wait mends that, and it
    /// stops no rollout.
    pub fn is_ok_apart_from_zones(&self) -> bool {
        self.status == HealthStatus::Ok || self.next_step == SPREAD_OVER_ZONES
    }
}

/// The part of a voter that makes elections slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    Disk,
    Network,
}

impl Bottleneck {
    pub const ALL: [Self; 2] = [Self::Disk, Self::Network];

    /// The word in reports and gossip.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Network => "network",
        }
    }
}

/// The `cluster-node-timeout` that a voter needs, because leases would expire during an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutAdvice {
    pub bottleneck: Bottleneck,
    pub timeout_ms: u64,
}

impl TimeoutAdvice {
    /// Adds the warning of the node `name` to a reason. The status stays: nothing fails yet, and a
    /// new timeout takes a rollout.
    pub fn append_to(self, reason: &mut String, name: &str) {
        *reason += &format!(
            "; warning: {name} has a slow {}, so raise cluster-node-timeout to {}",
            self.bottleneck.name(),
            self.timeout_ms
        );
    }
}

/// The cluster as one node sees it.
#[derive(Clone, Copy, Debug)]
pub struct Observations<'a> {
    pub table: &'a SlotTable,
    /// Empty if they are unknown.
    pub voters: &'a [NodeId],
    /// Members that this node cannot reach, although the table may list them as present.
    pub unreachable: &'a [NodeId],
    /// Members that cannot write their state file.
    pub unable_to_vote: &'a [NodeId],
    /// Voters that are too far away for a quorum that renews the leases in time.
    pub distant_voters: &'a [NodeId],
    /// The reason why this node has no lease; `None` if it has one.
    pub missing_lease: Option<&'a str>,
}

/// Finds the worst problem of a cluster.
pub fn assess(seen: &Observations<'_>) -> Health {
    let can_vote = |id: &&NodeId| {
        seen.table.member(**id).is_some()
            && !seen.unreachable.contains(id)
            && !seen.unable_to_vote.contains(id)
    };
    let working = seen.voters.iter().filter(can_vote).count();
    let quorum = seen.voters.len() / 2 + 1;
    let mut health = outage(seen, working)
        .or_else(|| weakness(seen))
        .unwrap_or_else(|| {
            let nodes =
                counted_with_verb(seen.table.members.len() as u64, "node", "serves", "serve");
            Health::new(HealthStatus::Ok, format!("{nodes} all slots"), "")
        });

    let is_distant = |member: &Member| seen.distant_voters.contains(&member.id);
    if let Some(names) = names(seen, is_distant) {
        health.reason +=
            &format!("; warning: raise cluster-node-timeout for the distance to {names}");
    }

    let is_reliable =
        |member: &Member| member.is_present() && !member.is_sick() && !is_distant(member);
    let staying = seen
        .voters
        .iter()
        .filter(can_vote)
        .filter(|id| seen.table.member(**id).is_some_and(is_reliable));
    let spare_voters = staying.count().saturating_sub(quorum);
    Health {
        survivable_failures: spare_voters.min(spare_copies(seen)),
        ..health
    }
}

/// The number of running nodes that each slot can lose, and still have its keys on one.
fn spare_copies(seen: &Observations<'_>) -> usize {
    let table = seen.table;
    let copies = table.ranges.iter().map(|range| {
        let owner = table.member_at(range.owner);
        let holders = table.in_sync(range.start).chain(owner);
        holders.filter(|holder| is_up(seen, holder)).count()
    });
    copies.min().unwrap_or(0).saturating_sub(1)
}

/// The reason why commands fail, if they do. `working` voters can vote.
fn outage(seen: &Observations<'_>, working: usize) -> Option<Health> {
    let table = seen.table;
    let down = |reason: String, next_step: String| {
        Some(Health::new(HealthStatus::Down, reason, next_step))
    };

    if let Some(reason) = seen.missing_lease {
        if let Some(names) = names(seen, |member| seen.unable_to_vote.contains(&member.id)) {
            return down(
                format!("{names} cannot write to dir"),
                "free some space there".to_owned(),
            );
        }

        let lost = names(seen, |member| {
            seen.voters.contains(&member.id) && seen.unreachable.contains(&member.id)
        });
        return match lost.filter(|_| 2 * working <= seen.voters.len()) {
            Some(names) => down(
                format!(
                    "{working} of {} voters are reachable, too few for a leader",
                    seen.voters.len()
                ),
                format!(
                    "start {names}; if they are lost for good, run `larder cluster recover --force`"
                ),
            ),
            None if table.members.is_empty() => down(
                format!("this node does not serve: {reason}"),
                "start the other nodes; if they run, check cluster-seeds and read this node's log"
                    .to_owned(),
            ),
            None => down(
                format!("this node does not serve: {reason}"),
                "ask another node, and read this node's log".to_owned(),
            ),
        };
    }

    let is_serving = |owner: u16| {
        table
            .member_at(owner)
            .is_some_and(|owner| is_up(seen, owner))
    };
    let served = table.slots_where(|range| is_serving(range.owner));
    let unserved = SlotSet::hash_slots()
        .union(&table.used_databases())
        .without(&served);
    if unserved.is_empty() {
        return None;
    }

    match failures(seen, |member| !is_up(seen, member) && table.owned_ranges(member.id).next().is_some()) {
        Some(failures) => down(
            format!("{} not served, because {failures}", with_verb(seen.table, &unserved, "is", "are")),
            "start the node, or wait: replicas take over in seconds, and other slots start empty after the grace period".to_owned(),
        ),
        None => down(format!("{} no owner", with_verb(seen.table, &unserved, "has", "have")), "start a node whose cluster-weight is not 0".to_owned()),
    }
}

/// The reason why a cluster that serves all slots needs attention, if it does.
fn weakness(seen: &Observations<'_>) -> Option<Health> {
    let table = seen.table;
    let degraded = |reason: String, next_step: &str| {
        Some(Health::new(HealthStatus::Degraded, reason, next_step))
    };

    let up = table
        .members
        .iter()
        .filter(|member| is_up(seen, member))
        .count();
    let count = format!("{up} of {} nodes serve", table.members.len());
    let has_failed = |member: &Member| !is_up(seen, member) && !member.is_restarting();
    if let Some(first) = table.members.iter().find(|member| has_failed(member)) {
        let drain = format!("larder cluster drain {}", first.name);
        return degraded(
            format!("{count}; {}", failures(seen, has_failed)?),
            &format!("start the node or a new one; to shrink the cluster instead, run `{drain}`"),
        );
    }

    if let Some(reason) = listed(table.present().filter_map(sickness).collect(), "; ") {
        return degraded(
            reason,
            "check its CPU limit, its load and its network; it returns when it has been well for a while, or at its restart",
        );
    }
    if let Some(names) = names(seen, Member::is_restarting) {
        return degraded(
            format!("{count}; {names} stopped for a restart"),
            "wait for its return before you stop another node",
        );
    }

    if let Some(names) = names(seen, |member| seen.unable_to_vote.contains(&member.id)) {
        return degraded(
            format!("{names} cannot write to dir"),
            "free some space there",
        );
    }

    let working = seen
        .voters
        .iter()
        .filter(|id| table.member(**id).is_some())
        .count();
    if let Some(reason) = missing_voters(table, working).filter(|_| !seen.voters.is_empty()) {
        return degraded(
            reason,
            "wait; if it lasts, check the disk and the connections of the newest node",
        );
    }

    let lacking = table.under_replicated_slots();
    if lacking.is_empty() {
        return None;
    }
    degraded(
        format!(
            "{} too few replicas",
            with_verb(seen.table, &lacking, "has", "have")
        ),
        "stop no node until `larder cluster wait` returns; if it finds no progress, check the memory and the logs of the nodes",
    )
}

/// The sentence on a member that is sick.
pub fn sickness(member: &Member) -> Option<String> {
    let reason = member.sickness?.reason();
    Some(format!(
        "{} has stepped aside, because {reason}",
        member.name
    ))
}

/// The health status that broken paths give the node `own`, if there are any. It is `down` while a
/// gateway fails for some slots, except that a node which has stepped aside counts only in its own
/// health status.
pub fn assess_paths(table: &SlotTable, own: NodeId) -> Option<Health> {
    let paths = table.broken_paths();
    let mut phrases = Vec::new();
    let mut ports = Vec::new();
    for BrokenPath { from, to, .. } in &paths {
        if !table.is_path_broken(to.id, from.id) {
            phrases.push(format!("{} cannot reach {}", from.name, to.name));
        } else if (&from.name, from.id) < (&to.name, to.id) {
            phrases.push(format!(
                "{} and {} cannot reach each other",
                from.name, to.name
            ));
        }
        ports.push(format!("{} ({})", to.name, to.peer_address));
    }

    let reason = listed(phrases, ", ")?;
    let next_step = format!(
        "open the cluster-port of {} to all nodes, or repair the network",
        listed(ports, " and ")?
    );

    let counts = |member: &&Member| {
        (member.share() > 0 || member.id == own) && table.is_gateway_cut_off(member.id)
    };
    let failing: Vec<&Member> = paths.iter().map(|path| path.from).filter(counts).collect();
    let mut slots = SlotSet::default();
    for member in &failing {
        slots = slots.union(&table.slots_cut_off_from(member.id));
    }

    Some(
        match listed(
            failing.iter().map(|member| member.name.clone()).collect(),
            " and ",
        ) {
            Some(names) => {
                let reason = format!(
                    "{reason}; {} not served at the gateway of {names}",
                    with_verb(table, &slots, "is", "are")
                );
                Health::new(HealthStatus::Down, reason, next_step)
            }
            None => Health::new(HealthStatus::Degraded, reason, next_step),
        },
    )
}

/// The first of these texts in alphabetical order, each once, and the number of the others; `None`
/// if there are none.
fn listed(mut texts: Vec<String>, separator: &str) -> Option<String> {
    texts.cold_sort();
    texts.dedup();
    if texts.len() > NAMED_MAX {
        let others = texts.split_off(NAMED_MAX);
        texts.push(format!("{} more", others.len()));
    }
    (!texts.is_empty()).then(|| texts.join(separator))
}

/// A sentence on the selected members, which are not up. One that the table lists as present may
/// run behind a broken path.
fn failures(seen: &Observations<'_>, is_selected: impl Fn(&Member) -> bool) -> Option<String> {
    let absent = names(seen, |member| is_selected(member) && !member.is_present());
    let silent = names(seen, |member| is_selected(member) && member.is_present());
    let absent = absent.map(|names| format!("{names} went down"));
    let silent = silent.map(|names| format!("{names} stopped answering"));
    listed(absent.into_iter().chain(silent).collect(), ", ")
}

/// The begin of a sentence on these slots, as in `5 slots and database 1 are`.
pub(super) fn with_verb(
    table: &SlotTable,
    slots: &SlotSet,
    singular: &str,
    plural: &str,
) -> String {
    let hash_slots = slots.hash_part().len();
    let mut subjects = Vec::from_iter((hash_slots > 0).then(|| counted(hash_slots as u64, "slot")));
    subjects.extend(
        slots
            .database_part()
            .iter()
            .map(|slot| format!("database {}", table.spread.database_of(slot))),
    );
    let verb = if hash_slots <= 1 && subjects.len() == 1 {
        singular
    } else {
        plural
    };
    format!("{} {verb}", subjects.join(" and "))
}

fn is_up(seen: &Observations<'_>, member: &Member) -> bool {
    member.is_present() && !seen.unreachable.contains(&member.id)
}

/// The names of the selected members; `None` if there are none.
fn names(seen: &Observations<'_>, is_selected: impl Fn(&Member) -> bool) -> Option<String> {
    let selected = seen
        .table
        .members
        .iter()
        .filter(|member| is_selected(member));
    listed(
        selected.map(|member| member.name.clone()).collect(),
        " and ",
    )
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::{Health, HealthStatus, Observations, assess};
    use crate::id::{NodeId, NodeProcess};
    use crate::slot_table::examples::{member, replicated};
    use crate::slot_table::in_sync::NO_REPLICAS;
    use crate::slot_table::{Absence, Member, MembershipState, SlotRange, SlotTable, TableVersion};
    use larder_base::slot::SLOT_COUNT;

    fn id(number: u8) -> NodeId {
        NodeId::parse(format!("{number:040}").as_bytes()).expect("an id")
    }

    /// Three members. The first one owns all slots.
    fn table() -> SlotTable {
        let member = |number: u8| Member {
            name: format!("cache-{number}"),
            ..Member::new(
                NodeProcess {
                    id: id(number),
                    incarnation: 1,
                },
                SocketAddr::from(([10, 0, 0, number], 1)),
            )
        };
        let all = SlotRange {
            start: 0,
            end: (SLOT_COUNT - 1) as u16,
            owner: 0,
            target: 0,
            epoch: TableVersion(1),
            continues: TableVersion::NONE,
            has_lost_keys: false,
            in_sync: NO_REPLICAS,
            decided_at: TableVersion(1),
        };
        SlotTable {
            members: (1..=3).map(member).collect(),
            ranges: vec![all],
            ..SlotTable::default()
        }
    }

    fn seen<'a>(table: &'a SlotTable, voters: &'a [NodeId]) -> Observations<'a> {
        Observations {
            table,
            voters,
            unreachable: &[],
            unable_to_vote: &[],
            distant_voters: &[],
            missing_lease: None,
        }
    }

    #[track_caller]
    fn check(health: &Health, status: HealthStatus, survivable_failures: usize, reason: &str) {
        assert_eq!(
            (health.status, health.survivable_failures),
            (status, survivable_failures),
            "{health:?}"
        );
        assert!(health.reason.contains(reason), "{health:?}");
        assert_eq!(
            health.next_step.is_empty(),
            status == HealthStatus::Ok,
            "{health:?}"
        );
    }

    #[test]
    fn a_survivable_failure_costs_neither_the_quorum_nor_keys() {
        let voters = [0, 1, 2, 3, 4].map(|number| member(number).id);
        let survived = |seen: Observations<'_>| assess(&seen).survivable_failures;
        let mut table = replicated(5, 2);
        assert_eq!(survived(seen(&table, &voters)), 2);
        assert_eq!(survived(seen(&table, &voters[..3])), 1);
        let without_a_voter = Observations {
            unable_to_vote: &voters[4..],
            ..seen(&table, &voters)
        };
        assert_eq!(survived(without_a_voter), 1);
        let with_a_distant_voter = Observations {
            distant_voters: &voters[2..3],
            ..seen(&table, &voters[..3])
        };
        assert_eq!(survived(with_a_distant_voter), 0);

        table.ranges[0].in_sync = NO_REPLICAS;
        assert_eq!(survived(seen(&table, &voters)), 0);

        let table = replicated(5, 1);
        assert_eq!(survived(seen(&table, &voters)), 1);
        let without_a_copy = Observations {
            unreachable: &voters[4..],
            ..seen(&table, &voters)
        };
        assert_eq!(survived(without_a_copy), 0);
    }

    #[test]
    fn absent_members_are_named() {
        let voters = [1, 2, 3].map(id);
        let mut table = table();
        check(
            &assess(&seen(&table, &voters)),
            HealthStatus::Ok,
            0,
            "3 nodes serve",
        );
        table.members[2].absence = Some(Absence {
            wait_s: 10,
            ..Absence::default()
        });
        check(
            &assess(&seen(&table, &voters)),
            HealthStatus::Degraded,
            0,
            "2 of 3 nodes serve; cache-3 went down",
        );
        table.members[2].state = MembershipState::Restarting;
        check(
            &assess(&seen(&table, &voters)),
            HealthStatus::Degraded,
            0,
            "stopped for a restart",
        );
        table.members[0].absence = table.members[2].absence.take();
        check(
            &assess(&seen(&table, &voters)),
            HealthStatus::Down,
            0,
            "16,384 slots are not served, because cache-1",
        );
    }

    #[test]
    fn observations_count_before_the_table_has_them() {
        let voters = [1, 2, 3].map(id);
        let table = table();
        let all_well = seen(&table, &voters);
        let last = &voters[2..];
        check(
            &assess(&Observations {
                unreachable: &voters[..1],
                ..all_well
            }),
            HealthStatus::Down,
            0,
            "cache-1",
        );
        check(
            &assess(&Observations {
                unable_to_vote: last,
                ..all_well
            }),
            HealthStatus::Degraded,
            0,
            "cannot write",
        );
        let alone = Observations {
            unreachable: &voters[1..],
            missing_lease: Some("no leader"),
            ..all_well
        };
        check(&assess(&alone), HealthStatus::Down, 0, "1 of 3 voters");
    }
}
