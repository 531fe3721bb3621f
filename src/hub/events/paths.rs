//! Paths that break or work again, and nodes that step aside or return, from the difference between
//! two slot tables.

use crate::events::event::{Event, EventKind};
use larder_base::clock::UnixTime;
use larder_cluster_rules::health::sickness;
use larder_cluster_rules::slot_table::paths::BrokenPath;
use larder_cluster_rules::slot_table::{Member, SlotTable};

/// The events between two tables.
pub fn changes(before: &SlotTable, after: &SlotTable, now: UnixTime) -> Vec<Event> {
    let event = |path: &BrokenPath<'_>, kind: EventKind, text: String| {
        let is_warning = kind == EventKind::PathBroken;
        let id = format!(
            "{}-{}-{}-{}",
            if is_warning { "broken" } else { "restored" },
            path.from.id.short(),
            path.to.id.short(),
            path.version
        );
        Event::new(id, now, kind, text)
            .about(path.from.name.clone())
            .warning_if(is_warning)
    };

    let mut events = Vec::new();
    for path in after.broken_paths() {
        let BrokenPath { from, to, .. } = path;
        if !before.is_path_broken(from.id, to.id) {
            let text = format!(
                "{} cannot reach the cluster-port of {} ({})",
                from.name, to.name, to.peer_address
            );
            events.push(event(&path, EventKind::PathBroken, text));
        }
    }

    // A report also ends when one of its members stops, which has an event of its own.
    let has_stayed = |old: &Member| {
        after
            .present()
            .any(|new| new.id == old.id && new.joined_at == old.joined_at)
    };
    for path in before.broken_paths() {
        let BrokenPath { from, to, .. } = path;
        if !after.is_path_broken(from.id, to.id) && has_stayed(from) && has_stayed(to) {
            events.push(event(
                &path,
                EventKind::PathRestored,
                format!("{} reaches {} again", from.name, to.name),
            ));
        }
    }

    for member in &after.members {
        let was_sick = before.member(member.id).is_some_and(Member::is_sick);
        if before.lists(member.process()) && was_sick != member.is_sick() {
            events.push(change_of_sickness(after, member, now));
        }
    }
    events
}

fn change_of_sickness(table: &SlotTable, member: &Member, now: UnixTime) -> Event {
    let id = format!("sickness-{}-{}", member.id.short(), table.sickness_version);
    let event = match sickness(member) {
        Some(text) => Event::new(id, now, EventKind::SteppedAside, text),
        None => {
            let text = format!("{} takes its share of the slots again", member.name);
            Event::new(id, now, EventKind::WellAgain, text)
        }
    };
    event
        .about(member.name.clone())
        .warning_if(member.is_sick())
}
