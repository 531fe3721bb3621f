//! The notifications for systemd, received on a socket like its own.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use tempfile::TempDir;

use crate::data::{LARDER, fill_strings};
use crate::snapshots::directory;
use crate::support::cluster::Cluster;
use crate::support::server::Server;
use crate::support::tool;

/// Longest wait for a notification.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

struct Supervisor {
    socket: UnixDatagram,
    /// The path of a script that starts Larder with `NOTIFY_SOCKET` set to `socket`.
    program: String,
    received: Vec<String>,
    _dir: TempDir,
}

impl Supervisor {
    fn new() -> Self {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_read_timeout(Some(WAIT_LIMIT)).expect("a limit");
        let program = dir.path().join("larder");
        let script = format!("#!/bin/sh\nexport NOTIFY_SOCKET={}\nexec {LARDER} \"$@\"\n", path.display());
        tool::write_script(&program, &script);
        Self { socket, program: program.display().to_string(), received: Vec::new(), _dir: dir }
    }

    fn count(&self, start: &str) -> usize {
        self.received.iter().filter(|line| line.starts_with(start)).count()
    }

    /// Waits until `count` notifications with this start have arrived in all.
    #[track_caller]
    fn wait_for(&mut self, count: usize, start: &str) {
        let mut buffer = [0; 1024];
        while self.count(start) < count {
            let Ok(length) = self.socket.recv(&mut buffer) else {
                panic!("no {start} in {:?}", self.received)
            };
            self.received.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    }
}

#[test]
fn a_server_is_ready_after_its_load_and_reports_its_stop() {
    let (_dir, dir) = directory();
    let mut earlier = Server::start(&["--dir", &dir]);
    fill_strings(&mut earlier.connect(), 20_000, 'v');
    assert!(earlier.terminate().success(), "{}", earlier.output());

    let mut supervisor = Supervisor::new();
    let mut server = Server::start_program(&supervisor.program, &["--metrics-port", "0", "--dir", &dir]);
    supervisor.wait_for(1, "READY=1");
    server.connect().check("DBSIZE", "20000");
    supervisor.wait_for(1, "STATUS=running");
    supervisor.wait_for(1, "EXTEND_TIMEOUT_USEC=");
    assert_eq!(supervisor.count("STOPPING=1"), 0, "{:?}", supervisor.received);

    server.signal("TERM");
    supervisor.wait_for(1, "STOPPING=1");
    assert!(server.wait_exit().success(), "{}", server.output());
}

#[test]
#[ignore = "nightly"]
fn the_first_node_is_ready_without_the_others() {
    let mut supervisor = Supervisor::new();
    let mut cluster = Cluster::prepare(&[]);
    cluster.program = Some(supervisor.program.clone());
    let first = cluster.add_address();
    cluster.run(first, 3);
    supervisor.wait_for(1, "READY=1");
    supervisor.wait_for(1, "STATUS=discovering");
    assert_eq!(supervisor.count("STATUS=running"), 0, "{:?}", supervisor.received);
}
