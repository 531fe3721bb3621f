//! Receives the notifications for systemd, on a socket like its own.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use tempfile::TempDir;

use crate::program::larder_path;
use crate::tool;

/// Longest wait for a notification.
const WAIT_LIMIT: Duration = Duration::from_secs(60);

pub struct Supervisor {
    socket: UnixDatagram,
    /// The path of a script that starts Larder with `NOTIFY_SOCKET` set to `socket`.
    pub program: String,
    pub received: Vec<String>,
    _dir: TempDir,
}

impl Supervisor {
    pub fn start() -> Self {
        let dir = TempDir::new().expect("a directory");
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_read_timeout(Some(WAIT_LIMIT)).expect("a limit");
        let program = dir.path().join("larder");
        let script = format!(
            "#!/bin/sh\nexport NOTIFY_SOCKET={}\nexec {larder} \"$@\"\n",
            path.display(),
            larder = larder_path()
        );
        tool::write_script(&program, &script);
        Self {
            socket,
            program: program.display().to_string(),
            received: Vec::new(),
            _dir: dir,
        }
    }

    pub fn count(&self, start: &str) -> usize {
        self.received
            .iter()
            .filter(|line| line.starts_with(start))
            .count()
    }

    /// Waits until `count` notifications with this start have arrived in all.
    #[track_caller]
    pub fn wait_for(&mut self, count: usize, start: &str) {
        let mut buffer = [0; 1024];
        while self.count(start) < count {
            let Ok(length) = self.socket.recv(&mut buffer) else {
                panic!("no {start} in {:?}", self.received)
            };
            self.received
                .push(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    }
}
