//! Measures the paths of this node for the leader, which [decides](larder_cluster_rules::sickness)
//! who is sick.
//!
//! A slow stream or a failed connection attempt makes a node probe that peer, and the voters for
//! comparison. Its probes ask them to do the same. So a healthy cluster pays nothing. No task here
//! locks a shard, so a long command makes no node sick.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::node::Node;
use crate::rpc::message::{PathReport, RpcRequest, RpcResponse};
use crate::tick;
use larder_base::clock::RunTime;
use larder_base::rng::Rng;
use larder_cluster_rules::id::{NodeId, NodeProcess};
use larder_cluster_rules::sickness::{Finding, Measurement};
use larder_cluster_rules::slot_table::{Member, SlotTable, TableChange};
use larder_store::value::digest::of_bytes;

/// Length of a round of probes, unless the last one is slow.
const ROUND: Duration = Duration::from_millis(500);
/// Pause between two probes. It does not divide the 100 ms in which Linux grants a CPU quota.
const PAUSE: Duration = Duration::from_millis(30);
/// Peers that get a series of probes in one round. The others get a single probe. Without this
/// bound, the probes of a large cluster are a load that makes its streams slow, and so never end.
const SERIES_MAX: usize = 4;
/// Time limit of a probe or a report.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the one probe in each round between a sick member and another one. It has no load, so
/// small probes would not show that its path is narrow.
const LOAD_BYTES: usize = 40 * 1024;

/// Probes and reports as long as the node runs.
pub(crate) async fn run(node: Arc<Node>) {
    let mut prober = Prober {
        node: &node,
        failing_since: BTreeMap::new(),
        named: Vec::new(),
        rng: Rng::seeded(of_bytes(0, 0, &node.id().0)),
    };
    loop {
        if !prober.run_round().await {
            tick::wait_for(ROUND, node.suspicions.added()).await;
        }
    }
}

/// Proposes the diagnosis while this node leads. A leader that is too slow for that resigns.
pub(crate) async fn diagnose(node: Arc<Node>) {
    let mut has_resigned = false;
    loop {
        tick::within(ROUND).await;
        let is_leader = node.consensus().status().borrow().is_leader;
        if !node.consensus().is_too_distant_to_lead() {
            has_resigned = false;
        } else if is_leader && !has_resigned {
            // It does so once. If the leadership comes back, the others are no faster.
            let table = node.ownership().newest();
            let mut voters = node.consensus().status().borrow().voters.clone();
            voters.retain(|id| !table.member(*id).is_some_and(Member::is_sick));
            has_resigned = node.consensus().resign(&voters).await.is_ok();
        }

        // A slow leader has short gaps between its leases, and must still find itself sick.
        let lease_end = node.hub().cluster.router.lease_until();
        let has_quorum = node.boot_time() < lease_end + node.local().lease();
        if !is_leader || !has_quorum {
            node.judge.lock().adjourn(node.run_time());
            continue;
        }

        let table = Arc::clone(&node.consensus().table().borrow());
        let diagnosis = node.judge.lock().diagnose(&table, node.run_time());
        if let Some(diagnosis) = diagnosis {
            // The next round repeats it if it fails.
            let _ = node
                .consensus()
                .propose(TableChange::Diagnose(diagnosis))
                .await;
        }
    }
}

/// Answers a report as the leader, or passes it on to the leader once (R11).
pub(crate) async fn answer_report(node: &Node, sender: NodeId, report: PathReport) -> RpcResponse {
    let leader = node.consensus().status().borrow().leader;
    let finding = match leader {
        Some(leader) if leader == node.id() || sender == report.from.id => {
            send_report(node, leader, report).await
        }
        _ => None,
    };
    finding.map_or(RpcResponse::NotLeader(leader), RpcResponse::Finding)
}

async fn send_report(node: &Node, to: NodeId, report: PathReport) -> Option<Finding> {
    if to == node.id() {
        let table = Arc::clone(&node.consensus().table().borrow());
        let mut judge = node.judge.lock();
        return Some(judge.report(&table, report.from, &report.measurements, node.run_time()));
    }

    let request = RpcRequest::ReportPaths(report);
    match node.rpc().ask(to, &request, RESPONSE_TIMEOUT).await.ok()? {
        RpcResponse::Finding(finding) => Some(finding),
        _ => None,
    }
}

struct Prober<'a> {
    node: &'a Node,
    /// The members whose last probes or connection attempts have failed, with the time of the
    /// first.
    failing_since: BTreeMap<NodeProcess, RunTime>,
    /// The suspects of the leader's last finding.
    named: Vec<NodeId>,
    /// Chooses the peers that get a series.
    rng: Rng,
}

impl Prober<'_> {
    /// Returns false if there is nothing to measure.
    async fn run_round(&mut self) -> bool {
        let node = self.node;
        let table = node.ownership().newest();
        self.follow_failures(&table);

        let mut suspects = node.suspicions.take();
        suspects
            .own
            .extend(self.failing_since.keys().map(|peer| peer.id));
        let mut wanted = &suspects.own | &suspects.of_others;
        wanted.extend(self.named.drain(..));
        let diagnosis = table.diagnosis();
        wanted.extend(diagnosis.sick.keys().map(|sick| sick.id));
        wanted.extend(diagnosis.broken.iter().map(|path| path.to));
        if !table.present().any(|member| wanted.contains(&member.id)) {
            return false;
        }
        wanted.extend(node.tables().leader_hint.voters());
        wanted.remove(&node.id());

        // Only a suspicion of its own is passed on, or the nodes would keep each other probing.
        if !suspects.own.is_empty() {
            suspects.own.insert(node.id());
        }

        let mut peers = Vec::from_iter(table.present().filter(|peer| wanted.contains(&peer.id)));
        let first = self.rng.below(peers.len() as u64) as usize;
        peers.rotate_left(first);

        let began = node.run_time();
        let stalled_for = node.stalled_for();
        let measuring = join_all(peers.iter().enumerate().map(|(index, peer)| {
            let is_series = index < SERIES_MAX;
            self.measure(&table, peer, &suspects.own, is_series)
        }));
        let (measurements, ()) = tokio::join!(measuring, sleep(ROUND));

        // A round that has spanned a stall of this node shows nothing against a peer.
        let has_stalled = node.stalled_for() > stalled_for;
        for Measurement { to, has_failed, .. } in &measurements {
            if !has_failed {
                self.failing_since.remove(to);
            } else if !has_stalled {
                self.failing_since.entry(*to).or_insert(node.run_time());
            }
        }
        if has_stalled {
            return true;
        }

        let finding = self.report(measurements).await.unwrap_or_default();
        node.suspicions
            .set_well_since(finding.is_well.then_some(began));
        self.named = finding.suspects;
        true
    }

    /// Adds the failed connection attempts, and tells the gateway which members stay unreachable.
    fn follow_failures(&mut self, table: &SlotTable) {
        let node = self.node;
        let now = node.run_time();
        let failed = node.rpc().pool().take_failed_addresses();
        let before = std::mem::take(&mut self.failing_since);

        let mut unreachable = Vec::new();
        for peer in table.present().filter(|peer| peer.id != node.id()) {
            let new = failed.contains(&peer.peer_address).then_some(now);
            if let Some(since) = before.get(&peer.process()).copied().or(new) {
                self.failing_since.insert(peer.process(), since);
                if now >= since + node.limits().observation {
                    unreachable.push(peer.peer_address);
                }
            }
        }
        node.hub()
            .cluster
            .gateway_links
            .set_unreachable(unreachable);
    }

    async fn measure(
        &self,
        table: &SlotTable,
        peer: &Member,
        suspects: &BTreeSet<NodeId>,
        is_series: bool,
    ) -> Measurement {
        let rpc = self.node.rpc();
        let clock = self.node.clock();
        let request = RpcRequest::Probe {
            suspects: suspects.iter().copied().collect(),
        };
        // A firewall may let the established connections pass, and refuse new ones.
        let needs_connection = self.failing_since.contains_key(&peer.process());
        let needs_load =
            peer.is_sick() || table.member(self.node.id()).is_some_and(Member::is_sick);

        let end = clock.boot_time() + ROUND;
        let mut measurement = Measurement {
            to: peer.process(),
            answers: 0,
            total_ns: 0,
            own_delay_ns: 0,
            has_failed: false,
        };
        while clock.boot_time() < end {
            let sent = clock.boot_time();
            measurement.has_failed = if needs_connection {
                // A connection takes two round trips.
                timeout(2 * RESPONSE_TIMEOUT, rpc.pool().probe(peer.peer_address)).await != Ok(true)
            } else if needs_load {
                let load = vec![0; LOAD_BYTES];
                rpc.call_bulk(peer.id, &request, &load, RESPONSE_TIMEOUT)
                    .await
                    .is_err()
            } else {
                rpc.ask(peer.id, &request, RESPONSE_TIMEOUT).await.is_err()
            };
            if measurement.has_failed {
                break;
            }

            measurement.answers += 1;
            measurement.total_ns += clock.boot_time().since(sent).as_nanos() as u64;
            if needs_connection || needs_load || !is_series {
                break;
            }

            let due = clock.boot_time() + PAUSE;
            sleep(PAUSE).await;
            let late_ns = clock.boot_time().since(due).as_nanos() as u64;
            measurement.own_delay_ns = measurement.own_delay_ns.max(late_ns);
        }
        measurement
    }

    /// Sends the measurements to the leader, or through a voter if the leader does not answer.
    async fn report(&self, measurements: Vec<Measurement>) -> Option<Finding> {
        let tables = self.node.tables();
        let answers = |id: &NodeId| !self.failing_since.keys().any(|peer| peer.id == *id);
        let voters = tables.leader_hint.voters().into_iter();
        let relays = voters.filter(|voter| *voter != self.node.id());
        let to = tables
            .probable_leader()
            .into_iter()
            .chain(relays)
            .find(answers)?;

        let report = PathReport {
            from: self.node.process(),
            measurements,
        };
        send_report(self.node, to, report).await
    }
}
