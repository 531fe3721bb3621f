//! `larder top` in a real terminal, which tmux provides, and in scripts.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use larder::hub::overview::model::Overview;
use tempfile::TempDir;

use crate::e2e::health::{PORTS, gateway, larder};
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool;

/// A key that would clear the screen and set its title, and the text that stands for it.
const HOSTILE_KEY: &str = "\x1b[2J\x1b]0;title\x07key";
const HOSTILE_KEY_SHOWN: &str = r"\x1b[2J\x1b]0;title\x07key";

/// Runs its arguments, and then says whether they have left the terminal's settings as they were.
const SCRIPT: &str = r#"#!/bin/sh
before=$(stty -g)
sh -c 'echo $$ >pid; exec "$@"' sh "$@"
code=$?
[ "$(stty -g)" = "$before" ] && echo "restored, exit code $code"
read -r line
"#;

/// `larder top` in a terminal of 80 x 24, with a tmux server of its own.
struct Terminal {
    dir: TempDir,
}

impl Terminal {
    /// Starts the program with one variable, such as `NO_COLOR=1`.
    fn start(address: SocketAddr, variable: &str) -> Self {
        let terminal = Self {
            dir: TempDir::new().expect("a directory"),
        };
        tool::write_script(&terminal.dir.path().join("script"), SCRIPT);
        let program = larder_path();
        let line = format!(
            "{variable} ./script '{program}' top -h {} -p {}",
            address.ip(),
            address.port()
        );
        terminal.tmux(&["new-session", "-d", "-x", "80", "-y", "24", &line]);
        terminal
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new("tmux");
        command
            .args(["-u", "-f", "/dev/null", "-S"])
            .arg(self.dir.path().join("socket"));
        command
            .args(words)
            .current_dir(&self.dir)
            .env("SHELL", "/bin/sh");
        command
    }

    #[track_caller]
    fn tmux(&self, words: &[&str]) -> String {
        let finished = tool::run(&mut self.command(words), b"");
        assert!(finished.status.success(), "{}", finished.all());
        finished.stdout
    }

    fn press(&self, key: &str) {
        self.tmux(&["send-keys", key]);
    }

    /// Waits until one screen has all these texts, and returns it. A failed test prints the screens
    /// that it saw.
    #[track_caller]
    fn wait_for(&self, parts: &[&str]) -> String {
        let mut last = String::new();
        wait_until(&format!("the screen has {parts:?}"), || {
            let screen = self.tmux(&["capture-pane", "-p"]);
            if screen != last {
                println!("{screen}");
            }
            last = screen;
            parts.iter().all(|part| last.contains(part))
        });
        last
    }

    /// Whether the screen has green text, as the health status `OK` is.
    fn has_color(&self) -> bool {
        let screen = self.tmux(&["capture-pane", "-p", "-e"]);
        screen.contains("[32m") || screen.contains("[38;5;2m")
    }

    #[track_caller]
    fn check_restored(&self) {
        self.wait_for(&["restored, exit code 0"]);
        assert_eq!(
            self.tmux(&["display-message", "-p", "#{alternate_on} #{cursor_flag}"]),
            "0 1\n"
        );
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // This fails only if tmux has not started.
        let _ = self.command(&["kill-server"]).output();
    }
}

#[test]
#[ignore = "nightly"]
fn a_cluster_is_watched_through_its_gateway() {
    if !tool::is_installed("tmux", &["-V"]) {
        return;
    }
    let mut cluster = Cluster::start(2, &[PORTS, SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    let third = cluster.join_with(&["--node-name", "third"]);
    cluster.wait_ok();
    let terminal = Terminal::start(gateway(&cluster, 0), "NO_COLOR=");
    terminal.wait_for(&[
        "3 nodes serve all slots",
        "the next node may stop",
        "The cache is empty",
        "-p 6380",
    ]);
    assert!(terminal.has_color());
    cluster.fill((0..1000).map(|number| (format!("user:{number}"), "value".to_owned())));
    terminal.wait_for(&["1,000 keys", "hit ratio", "\nthird ", "■■■"]);

    cluster.kill(third);
    terminal.wait_for(&["DEGRADED", "third is down since", "stop no node now"]);
    let once = larder(gateway(&cluster, 1), &["top", "--once"]);
    assert!(
        once.status.code() == Some(2) && once.stdout.starts_with("health   degraded"),
        "{}",
        once.all()
    );

    cluster.kill(0);
    terminal.wait_for(&["OFFLINE", "cannot connect"]);
    wait_until("the last node is down", || {
        larder(cluster.address(1), &["top", "--json"]).status.code() == Some(3)
    });
    cluster.run(0, 2);
    terminal.wait_for(&["DEGRADED"]);
    terminal.press("q");
    terminal.check_restored();
}

#[test]
#[ignore = "nightly"]
fn keys_work_while_the_server_hangs() {
    if !tool::is_installed("tmux", &["-V"]) {
        return;
    }
    let server = Server::start(&["--slowlog-log-slower-than", "0"]);
    server.connect().cmd(&["SET", HOSTILE_KEY, "value"]);
    let terminal = Terminal::start(server.address(), "NO_COLOR=1");
    terminal.wait_for(&[" OK ", "1 key,"]);
    assert!(!terminal.has_color());
    server.signal("STOP");
    terminal.wait_for(&["OFFLINE"]);
    terminal.press("3");
    terminal.wait_for(&["OFFLINE", "Largest keys"]);
    server.signal("CONT");
    terminal.wait_for(&[" OK ", HOSTILE_KEY_SHOWN]);

    terminal.tmux(&["resize-window", "-x", "8", "-y", "2"]);
    terminal.wait_for(&["Larder"]);
    terminal.tmux(&["resize-window", "-x", "160", "-y", "48"]);
    terminal.press("1");
    terminal.wait_for(&["requests", "Hot keys", "Hit ratio by memory"]);
    terminal.press("C-c");
    terminal.check_restored();
}

#[test]
#[ignore = "nightly"]
fn sigterm_restores_the_terminal() {
    if !tool::is_installed("tmux", &["-V"]) {
        return;
    }
    let server = Server::start(&[]);
    let terminal = Terminal::start(server.address(), "NO_COLOR=");
    terminal.wait_for(&["q quit"]);
    let pid =
        fs::read_to_string(terminal.dir.path().join("pid")).expect("the script has written it");
    tool::run(
        Command::new("sh").args(["-c", &format!("kill -TERM {pid}")]),
        b"",
    );
    terminal.check_restored();
}

#[test]
fn scripts_get_one_report() {
    let server = Server::start(&[]);
    server.connect().cmd(&["SET", HOSTILE_KEY, "value"]);
    let top = |flags: &[&str]| larder(server.address(), &[&["top"], flags].concat());
    wait_until("the key is reported", || {
        top(&["--once"]).stdout.contains(HOSTILE_KEY_SHOWN)
    });
    for report in [top(&["--once"]), top(&[])] {
        let is_unstyled =
            report.stdout.starts_with("health   ok: ") && !report.stdout.contains('\x1b');
        assert!(
            report.status.success() && is_unstyled && report.stdout.contains("\nEvents (UTC)\n"),
            "{}",
            report.all()
        );
    }
    let json = top(&["--json"]);
    let overview: Overview = serde_json::from_str(&json.stdout).expect("an overview");
    assert!(
        json.status.success() && overview.total.keys == 1,
        "{}",
        json.all()
    );
}

#[test]
#[ignore = "nightly"]
fn the_password_comes_from_the_flag_or_from_the_variable_of_redis_cli() {
    let server = Server::start(&["--requirepass", "secret"]);
    let run = |words: &[&str], variable: &str| {
        let mut command = Command::new(larder_path());
        tool::run(
            command
                .args(words)
                .args(["-p", &server.port()])
                .env("REDISCLI_AUTH", variable),
            b"",
        )
    };
    for subcommand in ["top", "status", "events"] {
        let refused = run(&[subcommand], "");
        assert!(
            refused.status.code() == Some(1) && refused.stderr.contains("with -a"),
            "{}",
            refused.all()
        );
        for accepted in [
            run(&[subcommand], "secret"),
            run(&[subcommand, "-a", "secret"], "wrong"),
        ] {
            assert!(accepted.status.success(), "{}", accepted.all());
        }
    }
}

#[test]
#[ignore = "nightly"]
fn it_ends_with_its_terminal() {
    if !tool::is_installed("tmux", &["-V"]) {
        return;
    }
    let server = Server::start(&[]);
    let terminal = Terminal::start(server.address(), "NO_COLOR=1");
    terminal.wait_for(&["quit"]);
    let pid = fs::read_to_string(terminal.dir.path().join("pid")).expect("the file of the script");
    drop(terminal);
    // A process that has ended has no command line, even before its parent has waited for it.
    let path = format!("/proc/{}/cmdline", pid.trim());
    wait_until("the program ends", || {
        fs::read(&path).unwrap_or_default().is_empty()
    });
}
