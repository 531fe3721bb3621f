//! `larder cluster wait`: whether the last step of an operator is complete, or makes progress.
//!
//! The overview cannot tell, because it has the slot table and the forecast of one node only.
//! The next step may be taken at any node, so each one is asked.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::bail;

use crate::cluster::info::ClusterInfo;
use crate::cluster::nodes::{self, NodeEntry};
use crate::health::HealthInfo;
use crate::output::complain;
use crate::target::NotLarder;
use larder_base::clock::Clock;
use larder_base::text::{counted, counted_with_verb};
use larder_cluster_rules::health::Health;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;

/// Time between two rounds.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two lines of progress.
const REPORT_SECONDS: u64 = 5;
/// Time without progress after which a wait without a timeout fails.
const STALL_SECONDS: u64 = 60;
/// The fields of a node that change with progress. The first two also change within the load of a
/// snapshot and the copy of a large database, while the slot table stays the same.
const PROGRESS_FIELDS: [&str; 4] = [
    "loading_loaded_bytes",
    "cluster_stats_migrated_bytes",
    "cluster_slots_under_replicated",
    "cluster_slots_misplaced",
];

/// Waits until at least `size` nodes serve, and have no work left.
pub(crate) fn run(
    target: &ServerTarget,
    size: usize,
    timeout_seconds: Option<u64>,
) -> anyhow::Result<String> {
    let clock = Clock::system();
    let mut activity = Activity::default();
    let mut reported_at = 0;
    loop {
        let why = match nodes::contacted(target).and_then(|node| Round::ask(&node)) {
            Ok(round) => match round.first_problem(size) {
                Some(problem) => problem,
                None => {
                    let count = round.present_nodes() as u64;
                    let nodes = counted_with_verb(count, "node", "serves", "serve");
                    return Ok(format!("{nodes} all slots\n"));
                }
            },
            Err(error) if error.is::<NotLarder>() => return Err(error),
            // The node may not listen yet.
            Err(error) => format!("{error:#}"),
        };

        let seconds = clock.mono_ns() / 1_000_000_000;
        if let Some(limit) = timeout_seconds.filter(|limit| seconds >= *limit) {
            bail!("timeout after {limit} s: {why}");
        }
        if seconds >= reported_at + REPORT_SECONDS {
            let details = activity.record(ask_for_progress(target), seconds);
            if timeout_seconds.is_none() && activity.is_stalled(seconds) {
                bail!("no progress for {STALL_SECONDS} s: {why}");
            }
            complain(&format!("waiting: {why}{details}"));
            reported_at = seconds;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The [`PROGRESS_FIELDS`] and others of each node that answers, by its address. Absent nodes are
/// asked, too, because they may be loading. Errors are left to [`Round`].
fn ask_for_progress(target: &ServerTarget) -> BTreeMap<String, ClusterInfo> {
    let target = nodes::contacted(target).unwrap_or_else(|_| target.clone());
    let listed = ServerConnection::open(&target)
        .ok()
        .and_then(|mut open| nodes::list(&mut open).ok());
    // The gateway port of a node that loads has no list and no CLUSTER INFO.
    let listed = listed.unwrap_or_else(|| {
        vec![NodeEntry {
            address: target.endpoint.to_string(),
            myself: true,
            ..NodeEntry::default()
        }]
    });

    let answers = nodes::ask_each(&target, &listed, |connection| {
        let mut info = ClusterInfo::query(connection).unwrap_or_default();
        info.0
            .extend(connection.call_fields(&["INFO", "persistence"])?);
        Ok(info)
    });
    listed
        .into_iter()
        .zip(answers)
        .filter_map(|(node, answer)| Some((node.address, answer.ok()?)))
        .collect()
}

/// The work that the nodes have done during a wait. Times are seconds since its start.
#[derive(Default)]
struct Activity {
    /// The last answer of each node.
    answers: BTreeMap<String, ClusterInfo>,
    progressed_at: u64,
    sent_keys: u64,
}

impl Activity {
    /// Compares answers with the earlier ones. Returns the end of a line on loads and copies.
    fn record(&mut self, answers: BTreeMap<String, ClusterInfo>, seconds: u64) -> String {
        let sent = |info: &ClusterInfo| info.number("cluster_stats_migrated_keys").unwrap_or(0);
        let mut details = String::new();
        for (address, info) in answers {
            let before = self.answers.get(&address);
            let has_changed = |name| before.is_none_or(|old| old.text(name) != info.text(name));
            if PROGRESS_FIELDS.into_iter().any(has_changed) {
                self.progressed_at = seconds;
            }
            self.sent_keys += before.map_or(0, |old| sent(&info).saturating_sub(sent(old)));
            if let Some(left) = info.number("loading_eta_seconds") {
                let percent = info.text("loading_loaded_perc");
                details += &format!("; {address} has loaded {percent} %, about {left} s left");
            }
            self.answers.insert(address, info);
        }

        if self.sent_keys > 0 {
            details += &format!("; {} sent", counted(self.sent_keys, "key"));
        }
        details
    }

    fn is_stalled(&self, seconds: u64) -> bool {
        seconds >= self.progressed_at + STALL_SECONDS
    }
}

/// The reason why a node's `cluster_state` is not `ok`.
fn why_down(node: &str, info: &ClusterInfo) -> String {
    match info.text("cluster_node_state") {
        "serving" => format!("{node} knows of slots that no node serves"),
        _ => format!("{node} is not serving: it is {}", info.node_state()),
    }
}

/// The answers of the nodes in one round.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The answer of the contacted node.
    own: ClusterInfo,
    /// The health status of the contacted node.
    health: Health,
    /// Each node that is not absent, with its answer.
    present: Vec<(NodeEntry, anyhow::Result<ClusterInfo>)>,
    has_absent_nodes: bool,
}

impl Round {
    /// Asks the node at this client port, then all nodes in its list.
    pub(crate) fn ask(target: &ServerTarget) -> anyhow::Result<Self> {
        let mut connection = ServerConnection::open(target)?;
        let own = ClusterInfo::query(&mut connection)?;
        let mut listed = nodes::list(&mut connection)?;
        let health = HealthInfo::query(&mut connection, target)?.report.health;
        let has_absent_nodes = listed.iter().any(|node| node.is_absent);
        listed.retain(|node| !node.is_absent);
        let answers = nodes::ask_each(target, &listed, ClusterInfo::query);
        Ok(Self {
            own,
            health,
            present: listed.into_iter().zip(answers).collect(),
            has_absent_nodes,
        })
    }

    /// Number of nodes that are not absent.
    pub(crate) fn present_nodes(&self) -> usize {
        self.present.len()
    }

    /// The first reason why fewer than `size` nodes serve, why the forecast of one of them has
    /// unfinished work, or why the health status is not `ok` although all nodes are present.
    pub(crate) fn first_problem(&self, size: usize) -> Option<String> {
        let own = &self.own;
        if own.text("cluster_state") != "ok" {
            return Some(why_down("the contacted node", own));
        }
        if self.present_nodes() < size {
            return Some(format!(
                "{} of {size} nodes have joined",
                self.present_nodes()
            ));
        }

        let mut unfinished_work = own.text("cluster_unfinished_work");
        for (NodeEntry { address, .. }, answer) in &self.present {
            let info = match answer {
                Ok(info) => info,
                Err(why) => return Some(format!("{address}: {why:#}")),
            };
            if info.text("cluster_state") != "ok" {
                return Some(why_down(address, info));
            }
            // While there is work, the table changes all the time, so the versions are compared
            // only when there is none.
            if unfinished_work.is_empty()
                && info.text("cluster_table_version") != own.text("cluster_table_version")
            {
                return Some(format!(
                    "{address} has a different version of the slot table"
                ));
            }
            // A later node that does not serve would explain the work, so it is named instead.
            if unfinished_work.is_empty() {
                unfinished_work = info.text("cluster_unfinished_work");
            }
        }

        if !unfinished_work.is_empty() {
            return Some(unfinished_work.to_owned());
        }

        // A script may ask for the status next. With an absent node, the health status stays
        // degraded until it is replaced.
        (!self.health.is_ok_apart_from_zones() && !self.has_absent_nodes)
            .then(|| self.health.reason.clone())
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::{Activity, ClusterInfo, Health, NodeEntry, Round, STALL_SECONDS};
    use larder_cluster_rules::health::HealthStatus;
    use larder_redis_client::connection::fields_of;

    #[test]
    fn a_long_load_or_copy_stalls_only_when_its_bytes_do() {
        for field in ["loading_loaded_bytes", "cluster_stats_migrated_bytes"] {
            let mut activity = Activity::default();
            let mut is_stalled = |bytes: u64, seconds: u64| {
                let info = ClusterInfo(fields_of(&format!("{field}:{bytes}\r\n")));
                activity.record([("node".to_owned(), info)].into(), seconds);
                activity.is_stalled(seconds)
            };
            for step in 0..=100 {
                assert!(!is_stalled(step, step * STALL_SECONDS), "{field}");
            }
            assert!(!is_stalled(100, 101 * STALL_SECONDS - 1), "{field}");
            assert!(is_stalled(100, 101 * STALL_SECONDS), "{field}");
        }
    }

    #[test]
    fn a_cluster_is_complete_when_every_node_serves_one_table() {
        let info = |text: &str| ClusterInfo(fields_of(text));
        let good = "cluster_state:ok\r\ncluster_table_version:4\r\ncluster_unfinished_work:\r\n";
        let mut round = Round {
            own: info(good),
            health: Health::new(HealthStatus::Degraded, "one is not heard", ""),
            present: vec![(NodeEntry::default(), Ok(info(good)))],
            has_absent_nodes: false,
        };
        assert_eq!(round.first_problem(1).as_deref(), Some("one is not heard"));
        round.health.status = HealthStatus::Ok;
        assert_eq!(round.first_problem(1), None);
        assert!(
            round
                .first_problem(2)
                .is_some_and(|why| why.contains("1 of 2 nodes"))
        );
        round
            .present
            .push((NodeEntry::default(), Err(anyhow!("gone"))));
        assert!(
            round
                .first_problem(2)
                .is_some_and(|why| why.contains("gone"))
        );
        round.present[1].1 = Ok(info("cluster_state:ok\r\ncluster_table_version:3\r\n"));
        assert!(
            round
                .first_problem(2)
                .is_some_and(|why| why.contains("a different version"))
        );
        round.present[1].1 = Ok(info(good));
        assert_eq!(round.first_problem(2), None);
        round.has_absent_nodes = true;
        round.health.status = HealthStatus::Degraded;
        assert_eq!(round.first_problem(2), None);
        assert!(
            round
                .first_problem(3)
                .is_some_and(|why| why.contains("2 of 3 nodes"))
        );
        round.present[1].1 = Ok(info(&format!(
            "{good}cluster_unfinished_work:7 slots are misplaced\r\n"
        )));
        assert_eq!(
            round.first_problem(2).as_deref(),
            Some("7 slots are misplaced")
        );
    }
}
