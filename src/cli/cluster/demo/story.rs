//! The demo's account of the memory, of a crash and of the healing. It comes from the cluster's
//! overview and from the shop.

use crate::cluster::demo::nodes::NODES;
use crate::cluster::demo::traffic::Outcomes;
use crate::watch::events::{PrintedEvents, line, timed_line};
use larder_base::text::{count, counted, duration, size};
use larder_cluster_rules::health::HealthStatus;
use larder_hub::overview::model::Overview;

/// The state that the user knows of.
pub(super) struct Story {
    /// Earlier events are left out.
    formed_ms: u64,
    events: PrintedEvents,
    health: HealthStatus,
    next_step: String,
    /// Whether the cluster has had a problem, and has not healed yet.
    is_healing: bool,
    has_told_gain: bool,
}

impl Story {
    /// Begins with a cluster that has formed by this Unix time.
    pub(crate) fn new(formed_ms: u64) -> Self {
        Self {
            formed_ms,
            events: PrintedEvents::default(),
            health: HealthStatus::Ok,
            next_step: String::new(),
            is_healing: false,
            has_told_gain: false,
        }
    }

    /// The lines for all that has changed since the last overview.
    pub(crate) fn news(&mut self, overview: Overview) -> String {
        let healed = healed(&overview).filter(|_| self.is_healing);
        let gain = gain(&overview).filter(|_| !self.has_told_gain);

        let Overview {
            at_ms,
            health,
            reason,
            next_step,
            mut events,
            ..
        } = overview;
        events.retain(|event| event.at_ms >= self.formed_ms);
        let mut text: String = self.events.keep_new(events).iter().map(line).collect();
        if let Some(gain) = gain {
            self.has_told_gain = true;
            text += &timed_line(at_ms, false, &gain);
        }

        // The reason has numbers that change each second, so only another next step is news.
        if health != HealthStatus::Ok && (health != self.health || next_step != self.next_step) {
            self.is_healing = true;
            text += &timed_line(at_ms, false, &reason);
            // The demo starts nodes again. A command is needed only after the loss of the quorum.
            if health == HealthStatus::Down && next_step.contains('`') {
                text += &timed_line(at_ms, false, &next_step);
            }
        }
        self.health = health;
        self.next_step = next_step;

        if let Some(healed) = healed {
            self.is_healing = false;
            text += &timed_line(at_ms, false, &healed);
        }
        text
    }
}

/// The sentence on the shop's requests while a node was down.
pub(super) fn cost_of_crash(outcomes: Outcomes) -> String {
    format!(
        "since the crash, {} of the shop's {} failed, and the longest waited {}",
        count(outcomes.failed),
        counted(outcomes.requests, "request"),
        duration(outcomes.longest_wait_ms)
    )
}

/// The sentence on compression, once the plain keys would need one and a half times the memory of
/// all nodes.
fn gain(overview: &Overview) -> Option<String> {
    let used_bytes = overview.total.used_bytes;
    let plain_bytes = used_bytes + overview.compression.saved_bytes;
    let factor = plain_bytes as f64 / used_bytes as f64;
    (plain_bytes > overview.total.limit_bytes * 3 / 2).then(|| {
        format!(
            "the cluster holds {factor:.1} times its memory: {} in {}",
            size(plain_bytes),
            size(used_bytes)
        )
    })
}

/// The sentence for a cluster in which all nodes have their share and their replicas; otherwise
/// `None`.
fn healed(overview: &Overview) -> Option<String> {
    if overview.stop_obstacle.is_some() || overview.nodes.len() < NODES {
        return None;
    }
    let slots: Vec<String> = overview
        .nodes
        .iter()
        .map(|node| count(node.slots.into()))
        .collect();
    let keys = counted(overview.total.keys, "key");
    Some(format!(
        "the cluster has healed: it has {keys}, and its nodes own {} slots",
        slots.join(" + ")
    ))
}
