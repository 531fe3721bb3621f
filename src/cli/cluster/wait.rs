//! The question of `larder cluster wait`: whether the last step of an operator is complete.
//!
//! The overview cannot answer it, because it has the slot table and the forecast of one node only.
//! The next step may be taken at any node, so each one is asked.

use crate::cluster::info::ClusterInfo;
use crate::cluster::nodes::{self, NodeEntry};
use crate::health::HealthInfo;
use larder_client::connection::ServerConnection;
use larder_client::endpoint::ServerTarget;
use larder_cluster::health::Health;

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
            let why = [
                own.text("cluster_node_state"),
                own.text("cluster_node_state_reason"),
            ]
            .join(" ");
            return Some(format!("the contacted node is not serving: {}", why.trim()));
        }
        if self.present_nodes() < size {
            return Some(format!(
                "{} of {size} nodes have joined",
                self.present_nodes()
            ));
        }
        let mut unfinished_work = "";
        for (NodeEntry { address, .. }, answer) in &self.present {
            let info = match answer {
                Ok(info) => info,
                Err(why) => return Some(format!("{address}: {why:#}")),
            };
            if info.text("cluster_state") != "ok" {
                let state = info.text("cluster_node_state");
                return Some(format!("{address} is not serving: its state is {state}"));
            }
            if info.text("cluster_table_version") != own.text("cluster_table_version") {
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

    use super::{ClusterInfo, Health, NodeEntry, Round};
    use larder_client::connection::fields_of;
    use larder_cluster::health::HealthStatus;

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
