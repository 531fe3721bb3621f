//! A client within the server, without a socket. It loads the functions of a snapshot, and applies
//! the commands of a primary. One such client exists at a time.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::core::context::WorkerLocal;
use crate::core::session::{Origin, Session};
use crate::dispatch::execute::{CommandOutcome, close_session, execute};
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::{Proto, Reply};

/// Pause before a command that had to wait runs again.
const RETRY: Duration = Duration::from_millis(1);

/// Runs commands on the calling thread; see the module.
pub struct ImportClient {
    worker: WorkerLocal,
    session: Session,
    reply: Reply,
}

impl ImportClient {
    pub fn new(hub: Arc<Hub>) -> Self {
        let mut session = Session::new(Client::detached(hub.clock.unix_time()), true);
        session.origin = Origin::Internal;
        Self {
            worker: WorkerLocal::for_import_thread(hub),
            session,
            reply: Reply::new(Proto::Resp2),
        }
    }

    /// Makes the server keep expired keys for this client, until it is dropped.
    pub fn set_import_source(&self) {
        self.worker
            .hub
            .set_import_source(&self.session.client, true);
    }

    /// Runs a command in a database that exists. Returns its reply in RESP2.
    pub fn run(&mut self, db: usize, args: Args<'_>) -> Vec<u8> {
        self.session.db = db;
        loop {
            self.worker.refresh_now();
            match execute(&mut self.worker, &mut self.session, &mut self.reply, args) {
                CommandOutcome::Done => break,
                CommandOutcome::Retry(_) if !self.worker.hub.shutdown_signal.is_closing() => {
                    thread::sleep(RETRY)
                }
                _ => {
                    self.worker.state.pending_wait = None;
                    break self
                        .reply
                        .error(&Error::err("the command cannot run without waiting"));
                }
            }
        }
        let mut reply = Vec::new();
        self.reply.take_into(&mut reply);
        reply
    }
}

impl Drop for ImportClient {
    fn drop(&mut self) {
        close_session(&self.worker.hub, &mut self.session);
    }
}
