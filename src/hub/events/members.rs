//! Nodes that join, leave, fail or return, from the difference between two slot tables.
//!
//! A node may miss tables. So an id names the member and the version of its join, and not that of a
//! table at hand.

use crate::events::event::{Event, EventKind};
use larder_base::clock::{UnixTime, millis};
use larder_base::text::{counted, duration};
use larder_cluster_rules::node_removal::SlotCounts;
use larder_cluster_rules::slot_table::{Absence, Member, MembershipState, SlotTable};

/// The events between two tables.
pub fn changes(before: &SlotTable, after: &SlotTable, now: UnixTime) -> Vec<Event> {
    let mut events = Vec::new();
    if after.recoveries() > before.recoveries() {
        let id = format!("recovered-{}", after.recoveries());
        let text = "an operator recovered the cluster after the loss of its quorum".to_owned();
        events.push(Event::new(id, now, EventKind::Recovered, text).warning_if(true));
    }

    for old in &before.members {
        let known_absence = old.absence.map(|absence| absence.version);
        let mut event = match after.member(old.id) {
            None => removal(before, old, now),
            Some(new) => match new.absence {
                Some(absence) if known_absence != Some(absence.version) => {
                    departure(before, new, absence, now)
                }
                _ => continue,
            },
        };

        // A node without a directory restarts as a new member with the same name.
        let is_successor = |new: &Member| new.name == old.name && new.joined_at > old.joined_at;
        if after.present().any(is_successor) {
            event.text.insert_str(0, "the earlier process of ");
        }
        events.push(event);
    }

    for new in after.present() {
        match before.member(new.id) {
            None => events.push(join(after, new, now)),
            Some(old) if has_crashed(before, after, old, new) => {
                let restart = about(
                    new,
                    EventKind::Restarted,
                    now,
                    "restarted after a crash, without its keys",
                );
                events.push(restart.warning_if(true));
            }
            Some(old) if old.joined_at != new.joined_at => events.push(comeback(old, new, now)),
            Some(_) => {}
        }
    }
    events
}

fn about(member: &Member, kind: EventKind, now: UnixTime, predicate: &str) -> Event {
    let step = match kind {
        EventKind::Failed | EventKind::Stopped => "down",
        EventKind::Left => "left",
        _ => "up",
    };
    let id = format!("{step}-{}-{}", member.id.short(), member.joined_at);
    let text = format!(
        "{} ({}) {predicate}",
        member.name, member.client_address.host
    );
    Event::new(id, now, kind, text)
        .about(member.name.clone())
        .warning_if(kind == EventKind::Failed)
}

fn join(after: &SlotTable, member: &Member, now: UnixTime) -> Event {
    let nodes = counted(after.present().count() as u64, "node");
    about(
        member,
        EventKind::Joined,
        now,
        &format!("joined; the cluster has {nodes}"),
    )
}

/// A member has become absent.
fn departure(before: &SlotTable, member: &Member, absence: Absence, now: UnixTime) -> Event {
    let SlotCounts {
        owned,
        unreplicated,
        ..
    } = SlotCounts::of(before, member.id);
    let was_active = before.member(member.id).is_some_and(Member::is_active);
    let (kind, mut text) = match member.state {
        MembershipState::Active => (EventKind::Failed, "failed".to_owned()),
        // After a time without a quorum, the leader waits for a silent member as if it had
        // announced a restart.
        MembershipState::Restarting if was_active => (
            EventKind::Failed,
            "failed, or stopped while there was no quorum".to_owned(),
        ),
        MembershipState::Restarting => (EventKind::Stopped, "stopped for a restart".to_owned()),
        MembershipState::Draining => (EventKind::Stopped, "stopped during its drain".to_owned()),
    };

    if owned > unreplicated {
        text += &format!(
            "; replicas take over {}",
            counted(owned - unreplicated, "slot")
        );
    }
    if unreplicated > 0 && absence.wait_s > 0 {
        let wait = duration(u64::from(absence.wait_s) * 1000);
        text += &format!(
            "; the cluster waits {wait} for its {} without a replica",
            counted(unreplicated, "slot")
        );
    }
    about(member, kind, now, &text)
}

/// The table has forgotten a member.
fn removal(before: &SlotTable, member: &Member, now: UnixTime) -> Event {
    match member.absence {
        Some(absence) => {
            let down = duration(millis(now.since(absence.since)));
            about(
                member,
                EventKind::Left,
                now,
                &format!("was removed from the cluster, {down} after it was declared down"),
            )
        }
        // A failed member is forgotten at once if a new node has its place already.
        None if member.is_active() && !before.owned_slots(member.id).is_empty() => about(
            member,
            EventKind::Failed,
            now,
            "failed, and a new node replaces it",
        ),
        None => about(member, EventKind::Left, now, "left the cluster"),
    }
}

/// Whether a new process has replaced a member before its failure was noticed. After a stop without
/// a quorum, which cannot be announced either, it would have kept its slots.
fn has_crashed(before: &SlotTable, after: &SlotTable, old: &Member, new: &Member) -> bool {
    if !old.is_active() || old.incarnation == new.incarnation {
        return false;
    }
    let owned = before.owned_slots(old.id);
    !owned.is_empty() && owned.intersection(&after.owned_slots(new.id)).is_empty()
}

/// A known member has joined again.
fn comeback(old: &Member, new: &Member, now: UnixTime) -> Event {
    let mut text = if new.incarnation == old.incarnation {
        "is back"
    } else {
        "restarted"
    }
    .to_owned();
    if let Some(absence) = old.absence {
        text += &format!(
            ", {} after it was declared down",
            duration(millis(now.since(absence.since)))
        );
    }
    about(new, EventKind::Restarted, now, &text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::changes;
    use larder_base::clock::UnixTime;
    use larder_cluster_rules::slot_table::examples::{
        absent, commit, member, new_cluster, new_state, replicated, resumed, run_primaries,
    };
    use larder_cluster_rules::slot_table::{Member, MembershipState, SlotTable, TableChange};

    /// Applies a change 3 s after the begin of all absences. Returns the texts, with `!` before a
    /// warning.
    fn tell(table: &mut SlotTable, change: impl FnOnce(&SlotTable) -> TableChange) -> String {
        let before = table.clone();
        commit(table, &change(&before));
        let events = changes(&before, table, UnixTime::from_millis(3000)).into_iter();
        events
            .map(|event| format!("{}{}", if event.is_warning { "!" } else { "" }, event.text))
            .collect()
    }

    #[test]
    fn a_failure_warns_and_says_what_happens_to_the_slots() {
        let failure = |table: &SlotTable| absent(table, &[1], MembershipState::Active, 10);
        let told = tell(&mut replicated(2, 1), failure);
        assert_eq!(
            told,
            "!node-1 (127.0.0.1) failed; replicas take over 8,192 slots"
        );
        let mut table = new_cluster(2, 0);
        let told = tell(&mut table, failure);
        assert_eq!(
            told,
            "!node-1 (127.0.0.1) failed; the cluster waits 10 s for its 8,192 slots without a replica"
        );
        let told = tell(&mut table, |_| TableChange::Join(member(1)));
        assert_eq!(
            told,
            "node-1 (127.0.0.1) is back, 3 s after it was declared down"
        );
    }

    #[test]
    fn a_restart_that_was_not_announced_is_a_failure() {
        let told = tell(&mut replicated(2, 1), |table| {
            absent(table, &[1], MembershipState::Restarting, 30)
        });
        assert!(
            told.starts_with("!node-1 (127.0.0.1) failed, or stopped while"),
            "{told}"
        );
    }

    #[test]
    fn a_crash_warns_also_if_the_node_is_back_before_its_failover() {
        let new_process = TableChange::Join(Member {
            incarnation: 2,
            ..member(1)
        });
        let told = tell(&mut replicated(2, 1), |_| new_process);
        assert_eq!(
            told,
            "!node-1 (127.0.0.1) restarted after a crash, without its keys"
        );
        assert_eq!(
            tell(&mut replicated(2, 1), |table| resumed(table, 1)),
            "node-1 (127.0.0.1) restarted"
        );
    }

    #[test]
    fn a_member_is_told_apart_from_its_successor() {
        let successor = Member {
            id: member(9).id,
            ..member(1)
        };
        let failure = |table: &SlotTable| absent(table, &[1], MembershipState::Active, 10);

        let mut table = replicated(3, 1);
        tell(&mut table, failure);
        let told = tell(&mut table, |_| TableChange::Join(successor.clone()));
        assert!(
            told.contains("the earlier process of node-1 (127.0.0.1) was removed"),
            "{told}"
        );

        let mut table = replicated(3, 1);
        tell(&mut table, |_| TableChange::Join(successor));
        let told = tell(&mut table, failure);
        assert!(
            told.starts_with("!the earlier process of node-1 (127.0.0.1) failed"),
            "{told}"
        );
    }

    #[test]
    fn routine_work_does_not_warn() {
        let mut table = replicated(2, 1);
        assert_eq!(
            tell(&mut table, |table| new_state(
                table,
                1,
                MembershipState::Restarting
            )),
            ""
        );
        run_primaries(&mut table, &BTreeSet::new());
        let told = tell(&mut table, |table| {
            absent(table, &[1], MembershipState::Restarting, 10)
        });
        assert_eq!(told, "node-1 (127.0.0.1) stopped for a restart");
        assert_eq!(
            tell(&mut table, |table| resumed(table, 1)),
            "node-1 (127.0.0.1) restarted, 3 s after it was declared down"
        );
        let told = tell(&mut table, |_| TableChange::Join(member(2)));
        assert_eq!(told, "node-2 (127.0.0.1) joined; the cluster has 3 nodes");
        let told = tell(&mut table, |_| TableChange::Leave {
            id: member(2).id,
            incarnation: 1,
            may_return: false,
        });
        assert_eq!(told, "node-2 (127.0.0.1) left the cluster");
    }

    #[test]
    fn a_node_that_misses_tables_gives_the_same_id() {
        let first = replicated(3, 1);
        let mut second = first.clone();
        commit(
            &mut second,
            &absent(&first, &[1], MembershipState::Active, 10),
        );
        let mut third = second.clone();
        commit(&mut third, &resumed(&second, 1));
        assert_eq!(
            changes(&first, &third, UnixTime::from_millis(1))[0].id,
            changes(&second, &third, UnixTime::from_millis(2))[0].id
        );
    }
}
