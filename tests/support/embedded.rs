//! A server without sockets: one worker and one connection on the calling thread. For tests of what
//! commands do inside.

use crate::compression;
use crate::frame::Frame;
use crate::line;
use larder::app;
use larder::base::clock::Clock;
use larder::base::rng::Rng;
use larder::base::wait::RetryReason;
use larder::command::core::context::WorkerLocal;
use larder::command::core::session::Session;
use larder::command::dispatch::execute::{CommandOutcome, execute};
use larder::config::Config;
use larder::config::store::ConfigStore;
use larder::hub::Hub;
use larder::hub::clients::{Client, NewClient};
use larder::resp::args::OwnedArgs;
use larder::resp::reply::{Proto, Reply};
use std::io::IoSlice;
use std::sync::Arc;

/// Client limit of the server.
const CLIENTS_MAX: usize = 8;
/// Commands between two changes of the dictionary, if every string is compressed.
const COMMANDS_A_DICTIONARY: u64 = 50;

/// Registers a client without a socket.
pub fn client_of(hub: &Hub) -> Arc<Client> {
    let new = NewClient {
        peer: String::new(),
        local: String::new(),
        unix: false,
        worker: 0,
        descriptor: 0,
        now: hub.clock.unix_time(),
    };
    hub.clients
        .register(new, CLIENTS_MAX)
        .expect("the limit allows this client")
}

/// One worker with one connection.
pub struct EmbeddedServer {
    pub hub: Arc<Hub>,
    worker: WorkerLocal,
    pub session: Session,
    reply: Reply,
    commands: u64,
}

impl EmbeddedServer {
    /// A server with no other clients.
    pub fn new(config: Config) -> EmbeddedServer {
        EmbeddedServer::on(app::build(Arc::new(ConfigStore::new(
            compression::configure(config),
            None,
        ))))
    }

    /// As [`Self::new`], with fixed random numbers and a clock that only the test moves. So no time
    /// slice ends.
    pub fn with_manual_clock(config: Config) -> EmbeddedServer {
        let store = Arc::new(ConfigStore::new(compression::configure(config), None));
        let hub = app::build_with(store, Clock::manual(1_800_000_000_000), Rng::seeded(1));
        let mut server = EmbeddedServer::on(hub);
        server.worker.state.rng = Rng::seeded(2);
        server
    }

    /// Runs the command of a [line](line::split). Returns its reply, or `None` if it must be
    /// repeated.
    pub fn try_line(&mut self, line: &str) -> Option<Frame> {
        self.prepare();
        let request = OwnedArgs::from_slices(&line::split(line));
        let outcome = self.execute_slices(&request);
        let mut bytes = Vec::new();
        self.reply.take_into(&mut bytes);
        (!matches!(outcome, CommandOutcome::Retry(_)))
            .then(|| Frame::read(&mut &bytes[..], &mut Vec::new()).expect("a reply"))
    }

    /// Runs the command of a line, which must not wait, and returns its reply.
    #[track_caller]
    pub fn line(&mut self, line: &str) -> Frame {
        self.try_line(line).expect("the command does not wait")
    }

    /// One more worker with one connection on the same server.
    pub fn on(hub: Arc<Hub>) -> EmbeddedServer {
        let session = Session::new(client_of(&hub), true);
        EmbeddedServer {
            worker: WorkerLocal::new(Arc::clone(&hub), 0),
            hub,
            session,
            reply: Reply::new(Proto::Resp2),
            commands: 0,
        }
    }

    /// Repeats a request while it yields, as a connection does.
    fn execute_slices(&mut self, request: &OwnedArgs) -> CommandOutcome {
        loop {
            let outcome = execute(
                &mut self.worker,
                &mut self.session,
                &mut self.reply,
                request.as_args(),
            );
            if !matches!(
                outcome,
                CommandOutcome::Retry(RetryReason::NextSlice { .. })
            ) {
                return outcome;
            }
        }
    }

    /// Does the work of a worker and of the timer thread before a command.
    fn prepare(&mut self) {
        self.commands += 1;
        if self.commands.is_multiple_of(COMMANDS_A_DICTIONARY)
            && self.hub.config.load().debug_compress_all
        {
            compression::change_dictionary(&self.hub);
        }
        self.worker.refresh_now();
    }

    /// Runs one command, drops its reply and returns whether it was an error. Allocates nothing
    /// itself.
    pub fn run(&mut self, request: &OwnedArgs) -> bool {
        self.prepare();
        let progress = self.execute_slices(request);
        assert_eq!(progress, CommandOutcome::Done, "{request:?}");
        let mut slices = [IoSlice::new(&[]); 8];
        let filled = self.reply.slices(&mut slices);
        let is_error = slices[..filled]
            .first()
            .is_some_and(|slice| slice.starts_with(b"-"));
        self.reply.advance(self.reply.pending_bytes());
        is_error
    }
}
