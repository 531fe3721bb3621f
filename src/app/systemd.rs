//! Notifications for a systemd unit with `Type=notify`. Without `NOTIFY_SOCKET` nothing is sent,
//! and no thread starts.
//!
//! - `READY=1`: the ports are open and the snapshot is loaded. A cluster node does not wait for its
//!   cluster, or the start of the first host would time out. `/readyz` tells when it has joined and
//!   has its slots.
//! - `STATUS=`: what the server does or waits for, until it is ready as for `/readyz`, and again
//!   during a shutdown. In between, the thread sleeps.
//! - `EXTEND_TIMEOUT_USEC=`: a load, a drain or a save has made progress. One that hangs still runs
//!   into the timeout.
//! - `STOPPING=1`: the last client has gone. systemd cannot take it back, and until then SHUTDOWN
//!   ABORT may come.

use std::sync::{Arc, Once};
use std::time::Duration;
use std::{env, io, thread};

use sd_notify::NotifyState;
use tokio::runtime::Builder;
use tokio::time::sleep;

use larder_base::clock::BootTime;
use larder_base::text::counted;
use larder_cluster_rules::slot_table::TableVersion;
use larder_hub::Hub;
use larder_hub::mailboxes::shutdown_signal::ShutdownMode;
use larder_monitor::{NotReady, readiness};

/// Time between two looks at a server that starts or stops.
const REPORT_PERIOD: Duration = Duration::from_secs(1);
/// Time that each progress requests for the next one. It is systemd's default timeout, and covers
/// the sync of a snapshot.
const EXTENSION_US: u32 = 90_000_000;
/// The status of a ready server. It stays until the shutdown, so it promises no health.
const RUNNING: &str = "running; `larder status` shows its health";

/// Numbers of which one changes while a load, a drain or a save advances.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    loaded_bytes: u64,
    saved_keys: Option<u64>,
    table_version: TableVersion,
    handed_over_at: BootTime,
}

impl Progress {
    fn of(hub: &Hub) -> Self {
        let table_version = hub.cluster.router.view().table.version;
        let status = hub.persistence.status();
        Self {
            loaded_bytes: status.load.loaded_bytes,
            saved_keys: status.final_saved_keys,
            table_version,
            handed_over_at: hub.shutdown_signal.last_progress(),
        }
    }
}

/// Starts the thread that reports status and progress for the rest of the process.
pub(crate) fn start(hub: &Arc<Hub>) -> io::Result<()> {
    if env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(());
    }
    let runtime = Builder::new_current_thread().enable_time().build()?;
    let hub = Arc::clone(hub);
    thread::Builder::new()
        .name("larder-systemd".to_owned())
        .spawn(move || runtime.block_on(report(&hub)))?;
    Ok(())
}

/// Reports that the start is complete.
pub(crate) fn report_ready() {
    notify(NotifyState::Ready);
}

/// Reports that the process will end.
pub(crate) fn report_stopping() {
    notify(NotifyState::Stopping);
}

async fn report(hub: &Hub) {
    let mut known_status = String::new();
    let mut known_progress = Progress::default();
    loop {
        let status = status(hub);
        if status != known_status {
            notify(NotifyState::Status(&status));
            known_status = status;
        }
        let progress = Progress::of(hub);
        if progress != known_progress {
            notify(NotifyState::ExtendTimeoutUsec(EXTENSION_US));
            known_progress = progress;
        }
        if known_status == RUNNING {
            hub.shutdown_signal
                .wait_requested(ShutdownMode::Saving)
                .await;
        } else {
            sleep(REPORT_PERIOD).await;
        }
    }
}

fn status(hub: &Hub) -> String {
    if hub.shutdown_signal.requested().is_none() {
        return readiness(hub).map_or_else(|NotReady(reason)| reason, |()| RUNNING.to_owned());
    }
    let is_in_cluster = hub.cluster.is_enabled() && !hub.cluster.router.is_stopped();
    match hub.persistence.status().final_saved_keys {
        Some(keys) => format!(
            "stopping: saving the snapshot, {} so far",
            counted(keys, "key")
        ),
        None if is_in_cluster => "stopping: handing over the slots".to_owned(),
        None => "stopping: closing the connections".to_owned(),
    }
}

/// Sends one notification. Only the first failure is logged.
fn notify(state: NotifyState<'_>) {
    static FIRST_FAILURE: Once = Once::new();
    if let Err(error) = sd_notify::notify(&[state]) {
        FIRST_FAILURE.call_once(|| {
            tracing::warn!(
                "cannot notify systemd: {error}; NOTIFY_SOCKET must be the path of its socket"
            );
        });
    }
}
