//! Finds the members that this node cannot reach, reports them in the slot table, and lets the node
//! step aside if it is [at fault](SlotTable::members_at_fault).
//!
//! Only addresses at which a connection attempt has failed are probed, so a healthy cluster pays
//! nothing. A crash looks like a broken link at first. So a link is reported only if its peer stays
//! a present member for longer than any failover takes, while this node has a lease and would have
//! learned of the failover.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;

use crate::node::Node;
use crate::tick;
use larder_cluster::id::NodeProcess;
use larder_cluster::slot_table::{Member, SlotTable, TableChange};
use larder_hub::events::EventKind;

/// Time between two rounds of probes.
const PERIOD_MS: u64 = 500;
/// Time for which a node is at fault before it steps aside, in node timeouts. The other end reports
/// the link in that time.
const STEP_ASIDE_TIMEOUTS: u64 = 2;
/// Time for which its links must work before it takes slots again, in node timeouts. It doubles
/// with each return, so a link that comes and goes does not keep the slots moving.
const RETURN_TIMEOUTS: u64 = 5;
const RETURN_TIMEOUTS_MAX: u64 = 160;

/// Watches the links of this node as long as it runs.
pub(super) async fn watch(node: Arc<Node>) {
    let mut probes = Probes::default();
    let mut stand = Stand {
        agreed_ms: 0,
        return_timeouts: RETURN_TIMEOUTS,
    };
    loop {
        tick::within_ms(PERIOD_MS).await;
        probes.run(&node).await;
        let table = node.ownership().table();
        let unreachable = probes.unreachable(&node, &table);
        let addresses = unreachable.iter().map(|member| member.peer_address);
        node.hub()
            .cluster
            .gateway_links
            .set_unreachable(addresses.collect());
        stand.update(&node, &table);
        if !node.is_leased() {
            probes.unleased_ms = node.now_ms();
        } else if let Some(own) = table.current_member(node.id(), node.incarnation()) {
            let is_running = |peer: &&Member| {
                table.is_link_broken(own.id, peer.id)
                    || has_outlasted_failover(&node, peer, probes.unleased_ms)
            };
            let broken: Vec<&Member> = unreachable.into_iter().filter(is_running).collect();
            if let Some(report) = table.link_report(own, &broken) {
                // The next round repeats a report that has failed.
                let _ = node.tables().submit(TableChange::SetSettings(report)).await;
            }
        }
    }
}

/// Whether a member would be absent by now if it had crashed at `since_ms`. For a leader that takes
/// two node timeouts.
fn has_outlasted_failover(node: &Node, member: &Member, since_ms: u64) -> bool {
    let timeout_ms = member.lease_ns().max(node.local().lease_ns()) / 1_000_000;
    node.now_ms() >= since_ms + timeout_ms * 5 / 2
}

/// The results of the probes. Times are those of [`Node::now_ms`].
#[derive(Default)]
struct Probes {
    /// The present members whose last probes have failed, with the time of the first of these.
    failing_since_ms: BTreeMap<NodeProcess, u64>,
    /// The last time at which this node had no lease.
    unleased_ms: u64,
}

impl Probes {
    async fn run(&mut self, node: &Node) {
        let table = node.ownership().table();
        let pool = node.rpc().pool();
        let failed = pool.take_failed_addresses();
        let began_ms = node.now_ms();
        let before = std::mem::take(&mut self.failing_since_ms);
        let is_suspect = |member: &&Member| {
            member.id != node.id()
                && (failed.contains(&member.peer_address) || before.contains_key(&member.process()))
        };
        let suspects: Vec<&Member> = table.present().filter(is_suspect).collect();
        let answers = join_all(
            suspects
                .iter()
                .map(|member| pool.probe(member.peer_address)),
        )
        .await;
        for (member, has_answered) in suspects.into_iter().zip(answers) {
            if !has_answered {
                let since_ms = before.get(&member.process()).copied().unwrap_or(began_ms);
                self.failing_since_ms.insert(member.process(), since_ms);
            }
        }
    }

    /// The present members whose probes have failed for longer than a failover takes.
    fn unreachable<'a>(&self, node: &Node, table: &'a SlotTable) -> Vec<&'a Member> {
        let is_unreachable = |member: &&Member| {
            let since_ms = self.failing_since_ms.get(&member.process());
            since_ms.is_some_and(|since_ms| has_outlasted_failover(node, member, *since_ms))
        };
        table.present().filter(is_unreachable).collect()
    }
}

/// Decides when this node steps aside, and when it returns.
struct Stand {
    /// The last time at which the slot table called for the present state.
    agreed_ms: u64,
    return_timeouts: u64,
}

impl Stand {
    fn update(&mut self, node: &Node, table: &SlotTable) {
        let local = node.local();
        let is_aside = local.is_aside();
        // A node without weight has no slots to give away.
        if is_aside == (table.must_step_aside(node.id()) && local.properties().weight > 0) {
            self.agreed_ms = node.now_ms();
            return;
        }
        let timeouts = match is_aside {
            false => STEP_ASIDE_TIMEOUTS,
            true if table.has_successor_for(node.id()) => self.return_timeouts,
            // No other node is left to own the slots.
            true => 0,
        };
        if node.now_ms() < self.agreed_ms + timeouts * local.lease_ns() / 1_000_000 {
            return;
        }
        self.agreed_ms = node.now_ms();
        if is_aside {
            self.return_timeouts = (2 * self.return_timeouts).min(RETURN_TIMEOUTS_MAX);
        }
        local.set_aside(!is_aside);
        let text = |name: &str| match is_aside {
            false => {
                format!("{name} gives its slots to the other nodes until its links work again")
            }
            true => format!("{name} takes its share of the slots again"),
        };
        node.hub()
            .events
            .record(node.hub().own_event(EventKind::Changed, text));
    }
}
