//! The thread that records the history of this node, and makes its reports and the overview when a
//! viewer asks.
//!
//! Each node makes a report on itself. The node that a viewer asks fetches the reports of the
//! others, and merges them with its own slot table and health status. That needs no leader and no
//! lease. The types are in [`larder_hub::overview`].
//!
//! - `report`: the part of this node, with its `history`
//! - `merge`: the overview from all reports, with the rows of the `nodes`
//! - `checks`: checks of the setup
//! - `advice`: the worth of more or less memory, and suggested rules
//! - `gain`: the memory that compression would save where it is off, and the reasons why it saves
//!   no more
//! - `waits`: the wait timeouts under GUARD, and the advice on them

mod advice;
mod checks;
mod gain;
mod history;
mod merge;
mod nodes;
mod report;
mod waits;

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_util::future::join3;
use tokio::runtime::Builder;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::overview::gain::GainEstimator;
use crate::overview::history::{History, RECENT};
use crate::overview::merge::{OwnView, Reports};
use larder_base::wait::WakeEvent;
use larder_cluster_rules::node_removal::Step;
use larder_hub::Hub;
use larder_hub::cluster::counters::increment;
use larder_hub::overview::clients::ClientRates;
use larder_hub::overview::keys::{KeyExaminer, KeyUsage};
use larder_hub::overview::model::Connect;
use larder_hub::overview::report::Report;
use larder_hub::overview::service::{REPORT_TIMEOUT, RenderedOverview, TimedReport};

/// Longest wait of a report for the examination of the keys. After it, the report has the previous
/// result.
const EXAMINATION_WAIT: Duration = Duration::from_millis(200);

/// Starts the thread of the overview, which ends with the process. `addresses` are those of the
/// client port.
pub fn start_overview(hub: &Arc<Hub>, addresses: &[SocketAddr]) -> io::Result<()> {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .thread_name("larder-keys")
        .build()?;
    let hub = Arc::clone(hub);
    let address = addresses.first().copied();
    let run = move || {
        let history = RefCell::new(History::new(hub.clock.wall_ms()));
        let tasks = join3(
            record_history(&hub, &history),
            make_reports(&hub, &history),
            make_overviews(&hub, address),
        );
        runtime.block_on(tasks);
    };
    thread::Builder::new()
        .name("larder-overview".to_owned())
        .spawn(run)
        .map(drop)
}

async fn record_history(hub: &Hub, history: &RefCell<History>) {
    loop {
        sleep(Duration::from_millis(
            RECENT.step_ms - hub.clock.wall_ms() % RECENT.step_ms,
        ))
        .await;
        history.borrow_mut().record(hub);
    }
}

async fn make_reports(hub: &Arc<Hub>, history: &RefCell<History>) {
    let mut clients = ClientRates::default();
    let mut examination = Examination::default();
    let mut estimator = GainEstimator::default();
    loop {
        hub.overviews.own_report.wanted().await;
        let begun_at = hub.clock.mono_time();
        let usage = examination.latest(hub).await;
        let health = hub.health();
        let gain = estimator.latest(hub);
        let report = Arc::new(report::own_report(
            hub,
            &history.borrow(),
            &mut clients,
            usage,
            gain,
        ));
        increment(&hub.overviews.reports_made);
        hub.overviews.own_report.publish(TimedReport {
            report,
            begun_at,
            health,
        });
    }
}

/// Examines the keys on another thread, because a script may hold a shard for minutes. The overview
/// matters most then.
#[derive(Default)]
struct Examination {
    /// A running examination takes it, and returns it at its end.
    examiner: KeyExaminer,
    running: Option<JoinHandle<(KeyExaminer, KeyUsage)>>,
    usage: KeyUsage,
}

impl Examination {
    async fn latest(&mut self, hub: &Arc<Hub>) -> KeyUsage {
        let running = self.running.get_or_insert_with(|| {
            let hub = Arc::clone(hub);
            let mut examiner = std::mem::take(&mut self.examiner);
            spawn_blocking(move || {
                let usage = examiner.examine(&hub);
                (examiner, usage)
            })
        });
        if let Ok(ended) = timeout(EXAMINATION_WAIT, running).await {
            self.running = None;
            // A panic was already reported by its thread.
            if let Ok((examiner, usage)) = ended {
                self.examiner = examiner;
                self.usage = usage;
            }
        }
        self.usage.clone()
    }
}

async fn make_overviews(hub: &Hub, address: Option<SocketAddr>) {
    let mut reports = Reports::default();
    loop {
        hub.overviews.overview.wanted().await;
        let begun_at = hub.clock.mono_time();
        let others = other_reports(hub).await;
        reports.update(hub.own_report().await, &others);
        // The state is read first, so the overview counts as outdated if the table changes in
        // between.
        let state = hub.cluster_state();
        let view = hub.cluster.router.view();
        let status = hub.cluster.status();
        let overview = reports.merge(OwnView {
            health: state.health.clone(),
            connect: connect(hub),
            address: address
                .map(|address| address.to_string())
                .unwrap_or_default(),
            table: hub.cluster.is_enabled().then_some(&view.table),
            situation: hub
                .cluster
                .is_enabled()
                .then(|| status.situation(&view.table)),
            leader: status.leader,
            stop_obstacle: status.situation(&view.table).forecast(Step::StopAny),
            now_ms: hub.clock.wall_ms(),
        });
        hub.overviews
            .overview
            .publish(RenderedOverview::new(hub, &overview, state, begun_at));
        hub.clients.sleepers.wake(WakeEvent::OverviewPublished);
    }
}

async fn other_reports(hub: &Hub) -> Arc<Vec<Arc<Report>>> {
    // The node's tasks, which fetch the reports, may not run before it has a table.
    if hub.cluster.router.view().table.members.is_empty() {
        return Arc::default();
    }
    timeout(
        2 * REPORT_TIMEOUT,
        hub.overviews.other_reports.get(|_| false),
    )
    .await
    .unwrap_or_default()
}

fn connect(hub: &Hub) -> Connect {
    let config = hub.config.load();
    Connect {
        port: config.port,
        tls_port: config.tls_port,
        gateway_port: config.gateway_port,
        needs_password: !hub.security.users.default_user().is_open(),
    }
}
