//! `larder cluster demo`, as a new user follows its output.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::thread;

use larder::hub::overview::model::Overview;
use tempfile::NamedTempFile;

use support::overview::parse;
use support::program::larder_path;
use support::server::{reserve_port, wait_until};
use support::tool::{self, Background, Finished};

/// The demo. It is asked to stop when this is dropped, because a killed one would leave its nodes.
struct Demo {
    process: Background,
    output: NamedTempFile,
    gateway: SocketAddr,
}

impl Demo {
    /// Starts it, and waits until its cluster is ready.
    fn start(flags: &[&str]) -> Self {
        let gateway = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
        let output = NamedTempFile::new().expect("a file");
        let mut command = Command::new(larder_path());
        command
            .args(["cluster", "demo", "-p", &gateway.port().to_string()])
            .args(flags);
        command
            .env("LARDER_REQUIREPASS", "for another server")
            .stdout(output.reopen().expect("a file"));
        let demo = Self {
            process: Background::start(&mut command),
            output,
            gateway,
        };
        demo.wait_for("Ctrl-C stops");
        demo
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.output).expect("the output")
    }

    #[track_caller]
    fn wait_for(&self, text: &str) {
        wait_until(text, || self.printed().contains(text));
    }

    /// Runs the first printed line with this word.
    fn run_suggestion(&self, word: &str) -> Finished {
        let line = self
            .printed()
            .lines()
            .find(|line| line.contains(word))
            .expect(word)
            .replacen("larder", larder_path(), 1);
        tool::run(Command::new("sh").args(["-c", &line]), b"")
    }

    fn cli(&self, words: &[&str]) -> Finished {
        tool::run(
            Command::new(larder_path())
                .args(["cli", "-p", &self.gateway.port().to_string()])
                .args(words),
            b"",
        )
    }

    fn overview(&self) -> Overview {
        parse(&self.cli(&["OVERVIEW"]).stdout)
    }

    /// The ports in the table of the nodes.
    fn ports(&self) -> Vec<u16> {
        let printed = self.printed();
        let rows = printed.lines().filter(|line| line.starts_with("node-"));
        rows.flat_map(|row| row.split([' ', ':', '/']))
            .filter_map(|word| word.parse().ok())
            .collect()
    }

    fn interrupt(&mut self) -> Option<i32> {
        tool::run(
            Command::new("kill").args(["-INT", &self.process.0.id().to_string()]),
            b"",
        );
        self.process.0.wait().ok()?.code()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if matches!(self.process.0.try_wait(), Ok(None)) {
            self.interrupt();
        }
        if thread::panicking() {
            eprintln!("{}", self.printed());
        }
    }
}

#[test]
fn the_demo_keeps_a_key_over_a_crash_and_leaves_no_node() {
    let mut demo = Demo::start(&["--no-traffic", "--crash-after", "0"]);
    wait_until("the key is stored", || {
        demo.run_suggestion(" SET ").stdout == "OK\n"
    });
    assert!(demo.run_suggestion(" status ").stdout.contains("node-3"));
    wait_until("its replica has it", || {
        demo.cli(&["APPEND", "greeting", ""]).status.success()
    });
    assert!(demo.run_suggestion("kill -9").status.success());
    demo.wait_for("node-3 has ended");

    // The ports of the dead node are closed, but another demo must not take them.
    let refused = tool::run(
        Command::new(larder_path()).args(["cluster", "demo", "-p", &demo.ports()[6].to_string()]),
        b"",
    );
    assert!(
        refused
            .stderr
            .contains("stop the demo or server that has it"),
        "{}",
        refused.all()
    );
    let other = Demo::start(&["--no-traffic"]);
    assert!(
        other
            .ports()
            .iter()
            .all(|port| !demo.ports().contains(port)),
        "{}",
        other.printed()
    );
    drop(other);

    demo.wait_for("node-3 starts");
    demo.wait_for("the cluster has healed");
    assert_eq!(demo.cli(&["GET", "greeting"]).stdout, "hello\n");
    assert_eq!(demo.cli(&["DBSIZE"]).stdout, "1\n");
    let pids: Vec<String> = demo
        .printed()
        .split('`')
        .filter_map(|part| part.strip_prefix("kill -9 "))
        .map(str::to_owned)
        .collect();
    let runs = || {
        tool::run(Command::new("kill").args(["-0", &pids[0]]), b"")
            .status
            .success()
    };
    assert!(runs());
    assert_eq!(demo.interrupt(), Some(0));
    assert!(
        demo.printed().ends_with("The nodes have stopped.\n"),
        "{}",
        demo.printed()
    );
    assert!(TcpStream::connect(demo.gateway).is_err() && !runs());
}

#[test]
#[ignore = "nightly"]
fn the_demo_has_traffic_and_shows_a_crash_and_the_healing() {
    let demo = Demo::start(&["--crash-after", "1"]);
    for part in [
        "the demo kills node-3",
        "failed; replicas take over",
        "failed, and the longest waited",
        "node-3 starts",
        "joined",
        "has healed",
    ] {
        demo.wait_for(part);
    }
    // The shop needs processor time to fill the nodes, so only a lack of progress fails.
    let has_gained = || demo.printed().contains("times its memory");
    let plain_megabytes = || {
        let seen = demo.overview();
        (seen.total.used_bytes + seen.compression.saved_bytes) >> 20
    };
    let mut reached = 0;
    while !has_gained() {
        wait_until("the shop fills the nodes", || {
            has_gained() || plain_megabytes() > reached
        });
        reached += 1;
    }
    assert!(demo.overview().nodes.iter().all(|node| node.slots > 5000));
    wait_until("hits and misses of three prefixes", || {
        let seen = demo.overview();
        seen.total.hits > 0.0
            && seen
                .prefixes
                .iter()
                .filter(|row| row.hits > 0 && row.misses > 0)
                .count()
                == 3
    });
}
