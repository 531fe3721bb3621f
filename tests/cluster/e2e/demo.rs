//! `larder cluster demo`, as a new user follows its output.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use tempfile::NamedTempFile;

use crate::support::server::{reserve_port, wait_until};
use crate::support::tool::{self, Background};

const LARDER: &str = env!("CARGO_BIN_EXE_larder");

/// The demo. It is asked to stop when this is dropped, because a killed one would leave its nodes.
struct Demo(Background);

impl Demo {
    fn interrupt(&mut self) -> Option<i32> {
        tool::run(Command::new("kill").args(["-INT", &self.0.0.id().to_string()]), b"");
        self.0.0.wait().ok()?.code()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if matches!(self.0.0.try_wait(), Ok(None)) {
            self.interrupt();
        }
    }
}

#[test]
fn the_demo_keeps_a_key_over_a_crash_and_leaves_no_node() {
    let port = reserve_port();
    let output = NamedTempFile::new().expect("a file");
    let printed = || fs::read_to_string(&output).expect("the output");
    let mut command = Command::new(LARDER);
    command
        .args(["cluster", "demo", "-p", &port.to_string()])
        .env("LARDER_REQUIREPASS", "for another server");
    let mut demo = Demo(Background::start(command.stdout(output.reopen().expect("a file"))));
    wait_until("the cluster is ready", || printed().contains("Ctrl-C stops"));

    let text = printed();
    let run =
        |line: &str| tool::run(Command::new("sh").args(["-c", &line.replacen("larder", LARDER, 1)]), b"");
    let suggestion = |word: &str| text.lines().find(|line| line.contains(word)).expect(word);
    wait_until("the key is stored", || run(suggestion(" SET ")).stdout == "OK\n");
    assert!(run(suggestion(" status ")).stdout.contains("node-3"));
    wait_until("its replica has it", || {
        run(&format!("larder cli -p {port} APPEND greeting ''")).status.success()
    });
    assert!(run(suggestion("kill -9")).status.success());
    wait_until("the demo notices", || printed().contains("node-3 has ended"));
    wait_until("the key is served", || {
        run(&format!("larder cli -p {port} GET greeting")).stdout == "hello\n"
    });

    assert_eq!(demo.interrupt(), Some(0));
    assert!(printed().ends_with("The nodes have stopped.\n"), "{}", printed());
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
}
