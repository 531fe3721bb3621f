//! The signals that end a subcommand which has to clean up first.

use std::io;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// Starts a thread that reports the first SIGTERM, SIGINT or SIGHUP.
///
/// # Errors
/// Those of the system.
pub(crate) fn watch() -> io::Result<Receiver<()>> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let inside = runtime.enter();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    drop(inside);
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::Builder::new()
        .name("larder-signals".to_owned())
        .spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                    _ = hangup.recv() => {}
                }
            });
            // This fails only if the subcommand has ended already.
            let _ = sender.send(());
        })?;
    Ok(receiver)
}
