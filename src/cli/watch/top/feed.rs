//! Asks the server for its overview each second. It has its own thread, so that keys work while a
//! request hangs.

use std::io;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use crate::watch::ask;
use larder_client::endpoint::ServerTarget;
use larder_hub::overview::model::Overview;

/// The pause before each request.
const PAUSE: Duration = Duration::from_secs(1);

/// Starts the thread, which ends with the receiver. After an error it connects again.
pub(crate) fn start(target: ServerTarget) -> io::Result<Receiver<anyhow::Result<Overview>>> {
    let (sender, receiver) = mpsc::sync_channel(1);
    thread::Builder::new()
        .name("larder-feed".to_owned())
        .spawn(move || {
            let mut connection = None;
            loop {
                thread::sleep(PAUSE);
                if sender.send(ask(&target, &mut connection)).is_err() {
                    return;
                }
            }
        })?;
    Ok(receiver)
}
