//! The snapshot on which a shutdown depends. It is saved while writes are paused and all clients
//! are still connected, so after a failure the server simply goes on, as Redis does.

use std::io;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use tracing::{error, info};

use crate::file::{self, CANCELLED};
use crate::save::{Recipient, SaveOptions};
use larder_hub::Hub;
use larder_hub::mailboxes::persistence::{Restriction, SavePace};

/// Pause between two looks at the workers that still run requests from before the pause.
const TURN_CHECK: Duration = Duration::from_millis(1);
/// Most of these looks. A write that takes even longer costs a second snapshot at the end.
const TURN_CHECKS_MAX: usize = 1_000;

/// Saves the RDB file, and then continues or aborts the shutdown.
pub(crate) fn save_first(hub: &Hub) {
    info!(
        "saving the keys before the shutdown ({})",
        hub.shutdown_signal.source()
    );

    // Only one walk runs at a time, and that for a slow receiver could take very long.
    let receivers = hub.persistence.status().receivers.clone();
    for receiver in receivers {
        if !receiver.is_online.load(Ordering::Relaxed) {
            receiver.client.kill();
        }
    }
    wait_for_running_requests(hub);

    let progress = |keys| {
        if hub.persistence.has(Restriction::Loading) {
            return Err(io::Error::other("the server is loading"));
        }
        let mut status = hub.persistence.status();
        // SHUTDOWN with ABORT, NOSAVE or FORCE has followed.
        if !hub.shutdown_signal.is_saving() {
            status.final_changes = None;
            // After ABORT the request stays, because a SAVE may wait for it.
            if hub.shutdown_signal.is_closing() {
                status.save.running = None;
            }
            return Err(CANCELLED.into());
        }
        status.final_saved_keys = Some(keys);
        Ok(())
    };
    let options = SaveOptions {
        pace: SavePace::Full,
        node: None,
        progress: &progress,
    };

    // The count is taken before the walk. A write that the file may lack then changes it, and
    // `restart::end` saves again.
    hub.persistence.status().final_changes = Some(hub.stats.changes());
    let saved = file::save(hub, Recipient::Anyone, options);
    if let Err(reason) = &saved {
        error!("{reason:#}");
    }

    // A replica that is half loaded has no keys to lose.
    let is_loading = hub.persistence.has(Restriction::Loading);
    let is_forced = hub.persistence.status().is_forced;
    hub.end_final_save(saved.is_ok() || is_loading || is_forced);
}

/// Waits until each worker has ended its present turn, whose writes may have passed the pause.
fn wait_for_running_requests(hub: &Hub) {
    let mut checks = 0;
    for worker in &hub.stats.workers {
        let began_ns = worker.turn_began_ns.get();
        while began_ns != 0 && worker.turn_began_ns.get() == began_ns && checks < TURN_CHECKS_MAX {
            checks += 1;
            thread::sleep(TURN_CHECK);
        }
    }
}
