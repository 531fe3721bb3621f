//! Links that break or work again, and nodes that step aside or return, from the difference between
//! two slot tables.

use crate::events::event::{Event, EventKind};
use larder_base::clock::UnixTime;
use larder_cluster::health::sickness;
use larder_cluster::slot_table::links::BrokenLink;
use larder_cluster::slot_table::{Member, SlotTable};

/// The events between two tables.
pub fn changes(before: &SlotTable, after: &SlotTable, now: UnixTime) -> Vec<Event> {
    let event = |link: &BrokenLink<'_>, kind: EventKind, text: String| {
        let is_warning = kind == EventKind::LinkBroken;
        let id = format!(
            "{}-{}-{}-{}",
            if is_warning { "broken" } else { "restored" },
            link.from.id.short(),
            link.to.id.short(),
            link.version
        );
        Event {
            is_warning,
            node: link.from.name.clone(),
            ..Event::new(id, now, kind, text)
        }
    };
    let mut events = Vec::new();
    for link in after.broken_links() {
        let BrokenLink { from, to, .. } = link;
        if !before.is_link_broken(from.id, to.id) {
            let text = format!(
                "{} cannot reach the cluster-port of {} ({})",
                from.name, to.name, to.peer_address
            );
            events.push(event(&link, EventKind::LinkBroken, text));
        }
    }
    // A report also ends when one of its members stops, which has an event of its own.
    let has_stayed = |old: &Member| {
        after
            .present()
            .any(|new| new.id == old.id && new.joined_at == old.joined_at)
    };
    for link in before.broken_links() {
        let BrokenLink { from, to, .. } = link;
        if !after.is_link_broken(from.id, to.id) && has_stayed(from) && has_stayed(to) {
            events.push(event(
                &link,
                EventKind::LinkRestored,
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
    Event {
        is_warning: member.is_sick(),
        node: member.name.clone(),
        ..event
    }
}
