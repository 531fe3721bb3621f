//! The health status of a single server, or of the cluster of a node. INFO, the metrics and the
//! command line show this one.

use crate::Hub;
use crate::cluster::NodeState;
use larder_cluster_rules::health::{self, Health, HealthStatus, Observations};
use larder_cluster_rules::node_removal::SPREAD_OVER_ZONES;

impl Hub {
    /// The worst problem of this process and of its cluster, if it has one. The caller may hold
    /// shard locks.
    pub fn health(&self) -> Health {
        let whole = match self.cluster.is_enabled() {
            true => self.cluster_health(),
            false => Health::new(HealthStatus::Ok, "the server serves all keys", ""),
        };
        // A client of a load balancer does not know which node has answered.
        let subject = if self.cluster.is_enabled() {
            self.node_name()
        } else {
            "the server".to_owned()
        };
        let mut health = match self.own_problem(&subject).or_else(|| self.zone_problem()) {
            // A node that is loading cannot judge its cluster. Otherwise the cluster's problem
            // matters more.
            Some(own) if own.status == HealthStatus::Down || whole.status == HealthStatus::Ok => {
                Health {
                    survivable_failures: whole.survivable_failures,
                    ..own
                }
            }
            _ => whole,
        };

        if health.status != HealthStatus::Down {
            let progress = self.cluster.copy_progress();
            progress.append_to(&mut health.reason, self.clock.unix_time());
        }
        if let Some((name, advice)) = &self.cluster.status().timeout_advice {
            advice.append_to(&mut health.reason, name);
        }
        health
    }

    /// Slot table and lease are read now, so the health status never contradicts a report that
    /// shows them beside it.
    fn cluster_health(&self) -> Health {
        let status = self.cluster.status();
        if status.incarnation == 0 {
            return Health::new(HealthStatus::Down, "this node is starting", "wait");
        }

        let view = self.cluster.router.view();
        let missing_lease =
            match status.state(self.cluster.router.is_leased(self.clock.boot_time())) {
                (NodeState::Serving | NodeState::Draining, _) => None,
                (NodeState::LeaseExpired, "") => Some("its lease has expired"),
                (state, "") => Some(state.name()),
                (_, reason) => Some(reason),
            };

        let mut unreachable = status.unreachable(&view.table);
        // The ends of a broken path are known to run, although this node may not hear them.
        let paths = view.table.diagnosis().broken;
        unreachable
            .retain(|id| missing_lease.is_some() || !paths.iter().any(|path| path.has_end(*id)));

        let whole = health::assess(&Observations {
            table: &view.table,
            voters: &status.voters,
            unreachable: &unreachable,
            unable_to_vote: &status.unable_to_vote,
            distant_voters: &status.distant_voters,
            missing_lease,
        });
        match health::assess_paths(&view.table, status.node_id) {
            // A broken path is the cause of lesser problems, such as missing replicas.
            Some(broken) if whole.status != HealthStatus::Down => Health {
                survivable_failures: whole.survivable_failures,
                ..broken
            },
            _ => whole,
        }
    }

    /// Whoever spreads a cluster over zones expects it to survive the loss of one.
    fn zone_problem(&self) -> Option<Health> {
        let view = self.cluster.router.view();
        if view.table.zones().len() < 2 {
            return None;
        }
        let harm = self
            .cluster
            .status()
            .situation(&view.table)
            .harm_of_zone_loss()?;
        Some(Health::new(HealthStatus::Degraded, harm, SPREAD_OVER_ZONES))
    }

    /// A problem that only this process knows of. The reason calls it `subject`. It may be public,
    /// so it has no path.
    pub fn own_problem(&self, subject: &str) -> Option<Health> {
        let down = |reason: String, next_step: &str| {
            Some(Health::new(HealthStatus::Down, reason, next_step))
        };
        let degraded = |reason: String, next_step: &str| {
            Some(Health::new(HealthStatus::Degraded, reason, next_step))
        };

        if let Some(progress) = self.persistence.load_progress(self.clock.unix_time()) {
            return down(format!("{subject} is {progress}"), "wait");
        }
        if self.shutdown_signal.requested().is_some() {
            // Other nodes take over the slots of a cluster node, so its shutdown only degrades the
            // service.
            let status = if self.cluster.is_enabled() {
                HealthStatus::Degraded
            } else {
                HealthStatus::Down
            };
            return Some(Health::new(
                status,
                format!("{subject} is shutting down"),
                "wait for its end",
            ));
        }

        if self.keyspace.refuses_writes() {
            return degraded(
                format!("{subject} is full and rejects writes"),
                "raise maxmemory, delete keys, or choose a maxmemory-policy that evicts them",
            );
        }
        if self.persistence.status().save.error.is_some() {
            return degraded(
                format!("the last snapshot of {subject} failed"),
                "its log has the cause; check the space and the permissions of dir, then run BGSAVE",
            );
        }

        if self.persistence.refusal().is_some() {
            return down(
                "the primary refuses this replica".to_owned(),
                "master_link_error in INFO has the cause; remove it, or run REPLICAOF NO ONE",
            );
        }
        degraded(
            self.persistence.replication_failure()?,
            "run REPLICAOF again",
        )
    }
}
