//! The way from a viewer to the overview. Each step keeps its result for almost a second, so the
//! work of the nodes does not grow with the number of viewers. Without a viewer, no step runs.
//!
//! ```text
//! viewer ── overview ──┬── own_report                                       made by monitor/overview
//!                      └── other_reports ── own_report of each other node   fetched in `cluster-node`
//! ```

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;

use crate::Hub;
use crate::mailboxes::persistence::Restriction;
use crate::overview::model::Overview;
use crate::overview::on_demand::OnDemand;
use crate::overview::report::Report;
use larder_base::clock::MonoTime;
use larder_cluster_rules::health::Health;
use larder_cluster_rules::slot_table::FullVersion;

/// A node that has not answered after this time is shown as unreachable.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(800);
/// Time for which a result is reused. It is less than a second, so a viewer that asks each second
/// always gets a new one.
const FRESH: Duration = Duration::from_millis(900);
/// Time for which an overview is reused although the text of the health status has changed, or its
/// collection has taken long.
const FRESH_MIN: Duration = Duration::from_millis(100);

/// The steps; see the module.
#[derive(Debug, Default)]
pub struct OverviewService {
    pub overview: OnDemand<RenderedOverview>,
    pub own_report: OnDemand<TimedReport>,
    /// The reports of the other members that have answered in time.
    pub other_reports: OnDemand<Vec<Arc<Report>>>,
    /// Number of the reports that this node has made, for INFO.
    pub reports_made: AtomicU64,
}

/// A report of this node.
#[derive(Debug)]
pub struct TimedReport {
    pub report: Arc<Report>,
    /// Time at which it was begun.
    pub begun_at: MonoTime,
    /// The node's health status at that time. A report must not contradict a later one.
    pub health: Health,
}

/// The state of the cluster on which scripts act. An overview is outdated as soon as it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    pub health: Health,
    pub table: FullVersion,
}

/// An overview in JSON.
#[derive(Debug)]
pub struct RenderedOverview {
    with_names: Bytes,
    without_names: Bytes,
    state: ClusterState,
    begun_at: MonoTime,
    ended_at: MonoTime,
}

impl RenderedOverview {
    /// Renders an overview of this state, whose collection has begun at `begun_at`.
    pub fn new(hub: &Hub, overview: &Overview, state: ClusterState, begun_at: MonoTime) -> Self {
        // Types without maps always have a JSON form.
        let json =
            |overview: &Overview| Bytes::from(serde_json::to_vec(overview).unwrap_or_default());
        let without_names = json(&overview.without_names());
        // Before its first lease a node may have outdated users, so it cannot tell who may see
        // names.
        let is_joining = hub.persistence.has(Restriction::Joining);
        Self {
            with_names: if is_joining {
                without_names.clone()
            } else {
                json(overview)
            },
            without_names,
            state,
            begun_at,
            ended_at: hub.clock.mono_time(),
        }
    }

    /// The text for a viewer who may or may not see the names of keys, clients and users.
    pub fn json(&self, has_names: bool) -> Bytes {
        if has_names {
            self.with_names.clone()
        } else {
            self.without_names.clone()
        }
    }

    fn is_fresh(&self, hub: &Hub) -> bool {
        let now = hub.clock.mono_time();
        let state = hub.cluster_state();
        // However young it is, it must not tell a rollout to stop the next node after one has
        // stopped.
        if self.state.table != state.table || self.state.health.status != state.health.status {
            return false;
        }
        now < self.ended_at + FRESH_MIN || now < self.begun_at + FRESH && self.state == state
    }
}

impl Overview {
    /// The overview for a viewer who may not see the names of keys, clients and users.
    fn without_names(&self) -> Self {
        let mut public = Self {
            has_names: false,
            hot_keys: Vec::new(),
            prefixes: Vec::new(),
            waits: Vec::new(),
            largest_keys: Vec::new(),
            slow_commands: Vec::new(),
            clients: Vec::new(),
            ..self.clone()
        };
        public.advice.waits.clear();
        public.advice.rules.clear();
        for event in &mut public.events {
            event.details.clear();
        }
        public
    }
}

impl Hub {
    /// The overview. It waits for a new one if necessary.
    pub async fn overview(&self) -> Arc<RenderedOverview> {
        self.overviews
            .overview
            .get(|rendered| rendered.is_fresh(self))
            .await
    }

    /// The overview; `None` if a new one is being collected, and the caller must try again.
    pub fn try_overview(&self) -> Option<Arc<RenderedOverview>> {
        self.overviews
            .overview
            .try_get(|rendered| rendered.is_fresh(self))
    }

    /// The report of this node. It waits for a new one if necessary.
    pub async fn own_report(&self) -> Arc<Report> {
        let is_fresh = |timed: &TimedReport| {
            self.clock.mono_time() < timed.begun_at + FRESH && timed.health == self.health()
        };
        Arc::clone(&self.overviews.own_report.get(is_fresh).await.report)
    }

    /// The present state of the cluster, or of this server.
    pub fn cluster_state(&self) -> ClusterState {
        ClusterState {
            health: self.health(),
            table: self.cluster.router.view().table.full_version(),
        }
    }
}
