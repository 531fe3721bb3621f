//! A server process for one test, with its own port and directory. Dropping the value ends it.

use super::client::Client;
use super::compression;
use super::port::ReservedPort;
use super::program::larder_path;
use super::tool;
use std::env;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longest wait for the first PONG.
const START_LIMIT: Duration = Duration::from_secs(30);
/// Longest wait for the end after a signal.
const EXIT_LIMIT: Duration = Duration::from_secs(30);
/// Pause between two checks of a condition.
const POLL_PAUSE: Duration = Duration::from_millis(5);
/// One worker would hide the faults of order between connections. The flags of a test come later,
/// so they prevail.
pub(super) const TWO_WORKERS: [&str; 2] = ["--threads", "2"];

pub struct Server {
    child: Child,
    port: ReservedPort,
    dir: TempDir,
    is_ours: bool,
}

impl Server {
    /// Starts the server under test (`LARDER_TEST_SERVER`, else our own binary) with these flags,
    /// and waits until it answers. Panics with the server's output if it does not start. All other
    /// settings are the defaults, except for the ports, `enable-debug-command` and two `threads`.
    #[track_caller]
    pub fn start(flags: &[&str]) -> Server {
        let program = env::var("LARDER_TEST_SERVER").unwrap_or_else(|_| larder_path().to_owned());
        let is_ours = program == larder_path();
        let added = if is_ours {
            [TWO_WORKERS.to_vec(), compression::flags(flags)].concat()
        } else {
            Vec::new()
        };
        Server::start_program(&program, &[added.as_slice(), flags].concat())
    }

    /// As [`start`](Self::start), with a program that accepts `--port` and the flags of
    /// redis-server. The variable that forces [`compression`] has no effect on it.
    #[track_caller]
    pub fn start_program(program: &str, flags: &[&str]) -> Server {
        let started = try_start(program, flags);
        started.unwrap_or_else(|output| panic!("{program} {flags:?} does not start:\n{output}"))
    }

    /// As [`start`](Self::start), with a clock that moves only by [`Client::advance_clock`]. TTLs
    /// are then exact, however slow the machine is.
    #[track_caller]
    pub fn start_with_stopped_clock(flags: &[&str]) -> Server {
        let server = Server::start(flags);
        server.connect().advance_clock(0);
        server
    }

    /// Starts the Redis whose replies ours must match. Skips the test and returns `None` without
    /// [`has_redis`].
    #[track_caller]
    pub fn start_redis(flags: &[&str]) -> Option<Server> {
        has_redis().then(|| Server::start_program("redis-server", flags))
    }

    /// Starts Valkey. Skips the test and returns `None` if it is not installed.
    #[track_caller]
    pub fn start_valkey(flags: &[&str]) -> Option<Server> {
        tool::is_installed("valkey-server", &["--version"])
            .then(|| Server::start_program("valkey-server", flags))
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port.number))
    }

    /// The TCP port as text, for the command lines of tools.
    pub fn port(&self) -> String {
        self.port.number.to_string()
    }

    /// The working directory of the server.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// A new RESP2 connection.
    #[track_caller]
    pub fn connect(&self) -> Client {
        match Client::connect(self.address()) {
            Ok(mut client) => {
                client.is_larder = self.is_ours;
                client
            }
            Err(error) => panic!(
                "cannot connect to {}: {error}\n{}",
                self.address(),
                self.output()
            ),
        }
    }

    /// All of the server's standard output and error so far.
    pub fn output(&self) -> String {
        read_output(self.dir.path())
    }

    /// Sends a signal by name, such as `TERM`.
    pub fn signal(&self, name: &str) {
        let line = format!("kill -{name} {}", self.child.id());
        let status = Command::new("sh").args(["-c", &line]).status();
        assert!(status.is_ok_and(|status| status.success()), "{line} failed");
    }

    /// Waits until the process ends. Panics after [`EXIT_LIMIT`].
    #[track_caller]
    pub fn wait_exit(&mut self) -> ExitStatus {
        let deadline = Instant::now() + EXIT_LIMIT;
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return status;
            }
            assert!(
                Instant::now() < deadline,
                "still running after {EXIT_LIMIT:?}:\n{}",
                self.output()
            );
            thread::sleep(POLL_PAUSE);
        }
    }

    /// Whether the process has ended.
    pub fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// Sends SIGTERM and waits until the process ends.
    #[track_caller]
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait_exit()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether redis-server is installed in the version that the tests know. If not, skips the test.
#[track_caller]
pub fn has_redis() -> bool {
    tool::is_installed("redis-server", &["--version"])
}

/// A port for a server that the test starts itself. It stays reserved until the test's process
/// ends.
pub fn reserve_port() -> u16 {
    ReservedPort::any().keep()
}

/// Runs `body` twice on a new server with a stopped clock, over RESP2 and over RESP3.
#[track_caller]
pub fn both_protocols(flags: &[&str], body: impl Fn(&Server, &mut Client)) {
    let server = Server::start_with_stopped_clock(flags);
    body(&server, &mut server.connect());
    let mut client = server.connect().hello3();
    client.check("FLUSHALL", "OK");
    body(&server, &mut client);
}

/// Waits until `condition` holds. Panics with `what` after [`START_LIMIT`].
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + START_LIMIT;
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out after {START_LIMIT:?}: {what}"
        );
        thread::sleep(POLL_PAUSE);
    }
}

/// Waits until a number has not changed for two seconds, and returns it.
#[track_caller]
pub fn steady(what: &str, mut read: impl FnMut() -> i64) -> i64 {
    let mut last = read();
    let mut since = Instant::now();
    wait_until(&format!("{what} is steady"), || {
        if std::mem::replace(&mut last, read()) != last {
            since = Instant::now();
        }
        since.elapsed().as_secs() >= 2
    });
    last
}

fn try_start(program: &str, flags: &[&str]) -> Result<Server, String> {
    let dir = TempDir::new().map_err(|error| format!("no temporary directory: {error}"))?;
    let port = ReservedPort::any();
    let output = File::create(dir.path().join("output")).map_err(|error| error.to_string())?;
    let errors = output.try_clone().map_err(|error| error.to_string())?;
    // Variables of the developer's shell must not configure the server under test.
    let outside = env::vars()
        .map(|(name, _)| name)
        .filter(|name| name.starts_with("LARDER_"));
    let mut command = Command::new(program);
    for name in outside {
        command.env_remove(name);
    }
    let child = command
        .args(["--port", &port.number.to_string()])
        .args(own_flags(program))
        .args(flags)
        .current_dir(dir.path())
        .stdin(Stdio::null())
        .stdout(output)
        .stderr(errors)
        .spawn()
        .map_err(|error| format!("cannot run {program}: {error}"))?;
    let mut server = Server {
        child,
        port,
        dir,
        is_ours: program == larder_path(),
    };
    let deadline = Instant::now() + START_LIMIT;
    loop {
        if let Ok(Some(status)) = server.child.try_wait() {
            return Err(format!("{status}\n{}", server.output()));
        }
        if answers(server.address()) {
            return Ok(server);
        }
        if Instant::now() > deadline {
            return Err(format!(
                "no PONG within {START_LIMIT:?}\n{}",
                server.output()
            ));
        }
        thread::sleep(POLL_PAUSE);
    }
}

/// Whether a server answers at this address. An error counts, because a password may be required.
fn answers(address: SocketAddr) -> bool {
    let Ok(mut client) = Client::connect(address) else {
        return false;
    };
    client
        .try_send_raw(b"INFO server\r\n")
        .and_then(|()| client.try_receive())
        .is_ok()
}

fn own_flags(program: &str) -> &'static [&'static str] {
    if program.ends_with("redis-server") || program.ends_with("valkey-server") {
        &["--save", "", "--enable-debug-command", "yes"]
    } else {
        &["--metrics-port", "0", "--enable-debug-command", "yes"]
    }
}

fn read_output(dir: &Path) -> String {
    let bytes = fs::read(dir.join("output")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Sets a flag when it is dropped. So the threads of a scope end also if the test panics.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
