//! Transfers of keys from and to a Redis: imports, replicas and MIGRATE.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStderr, Stdio};
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::client::Client;
use crate::data::{
    Contents, contents, fill_all_types, larder_command, rounds, wait_for_info, wait_for_writes,
    while_writing,
};
use crate::frame::Frame;
use crate::server::Server;
use crate::tool::Finished;

pub const NO_DELAY: [&str; 2] = ["--repl-diskless-sync-delay", "0"];
/// Creates the usual user for replication, and the flags by which a replica logs in as that user.
pub const REPLICATION_USER: &str = "ACL SETUSER replica on >pw +psync +replconf +ping";
pub const REPLICATION_LOGIN: [&str; 4] = ["--masteruser", "replica", "--masterauth", "pw"];

pub fn url(server: SocketAddr) -> String {
    format!("redis://{server}")
}

/// The URL for the user of [`REPLICATION_USER`].
pub fn replication_url(server: SocketAddr) -> String {
    format!("redis://replica:pw@{server}")
}

/// A process of `larder import` that waits for Enter. Dropping the value ends it.
pub struct RunningImport {
    process: Child,
    progress: Lines<BufReader<ChildStderr>>,
}

impl RunningImport {
    pub fn start(target: SocketAddr, arguments: &[&str]) -> Self {
        let mut command = larder_command(target, &[&["import"], arguments].concat());
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut process = command.spawn().expect("a process");
        let progress = BufReader::new(process.stderr.take().expect("a pipe")).lines();
        Self { process, progress }
    }

    /// Waits for a line of progress with this text.
    #[track_caller]
    pub fn wait_for(&mut self, text: &str) {
        let mut earlier = Vec::new();
        for line in self.progress.by_ref().map_while(Result::ok) {
            if line.contains(text) {
                return;
            }
            earlier.push(line);
        }
        panic!("the import has ended before '{text}': {earlier:?}");
    }

    /// Presses Enter, and waits for the end.
    pub fn cut_over(mut self) -> Finished {
        // An import that has failed reads no more.
        let _ = self.process.stdin.take().expect("a pipe").write_all(b"\n");
        let stderr = Vec::from_iter(self.progress.by_ref().map_while(Result::ok)).join("\n");
        let mut stdout = String::new();
        self.process
            .stdout
            .take()
            .expect("a pipe")
            .read_to_string(&mut stdout)
            .expect("text");
        Finished {
            status: self.process.wait().expect("an end"),
            stdout,
            stderr,
        }
    }

    /// Cuts over. The import must succeed, and its comparison must cover all keys.
    #[track_caller]
    pub fn finish(self) {
        self.finish_with(0);
    }

    /// Cuts over. The import must end with this exit code, and its comparison must cover all keys
    /// that it has copied.
    #[track_caller]
    pub fn finish_with(self, exit_code: i32) {
        let output = self.cut_over();
        assert_eq!(output.status.code(), Some(exit_code), "{}", output.all());
        assert!(
            output.stdout.contains("equal, and none differs"),
            "{}",
            output.all()
        );
    }
}

impl Drop for RunningImport {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Imports while a client writes, and cuts over by Enter. Returns the keys of the source, whose
/// writes are paused then.
pub fn import_under_load(redis: &Server, target: SocketAddr, midway: impl FnOnce()) -> Contents {
    fill_all_types(&mut redis.connect());
    while_writing(redis.address(), |writes| {
        let mut import = RunningImport::start(
            target,
            &[&url(redis.address()), "--pause", "600", "--compare", "600"],
        );
        import.wait_for("lag");
        import.wait_for("press Enter");
        midway();
        let began = Instant::now();
        let before = writes.load(Ordering::Relaxed);
        for _ in 0..rounds(1) {
            wait_for_writes(writes);
        }
        let count = writes.load(Ordering::Relaxed) - before;
        println!("measured: {count} writes in {:.1?}", began.elapsed());
        import.finish();
        let expected = contents(&mut redis.connect(), 1);
        redis.connect().check("CLIENT UNPAUSE", "OK");
        expected
    })
}

#[track_caller]
pub fn assert_fails(output: &Finished, reason: &str) {
    assert!(
        !output.status.success() && output.stderr.contains(reason),
        "{}",
        output.all()
    );
}

pub fn peers() -> impl Iterator<Item = Server> {
    [Server::start_redis(&[]), Server::start_valkey(&[])]
        .into_iter()
        .flatten()
}

/// Copies all keys with one MIGRATE.
pub fn migrate_all(source: &mut Client, target: SocketAddr, options: &str) -> String {
    let keys: Vec<String> = source
        .line("KEYS *")
        .items()
        .iter()
        .map(Frame::text)
        .collect();
    let head = format!(
        "MIGRATE {} {} \"\" 0 60000 COPY {options}",
        target.ip(),
        target.port()
    );
    source
        .line(&format!("{head} KEYS {}", keys.join(" ")))
        .to_string()
}

/// Starts the replication, and waits until the replica has loaded its snapshot.
pub fn follow(replica: &Server, primary: SocketAddr) -> Client {
    let mut client = replica.connect();
    client.check(
        &format!("REPLICAOF {} {}", primary.ip(), primary.port()),
        "OK",
    );
    wait_for_info(&mut client, "master_link_status", "up");
    client
}
