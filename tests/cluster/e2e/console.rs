//! `larder cli` at the nodes of a cluster.

use std::process::Command;

use support::cluster::Cluster;
use support::program::larder_path;
use support::tool;

#[test]
fn shutdown_succeeds_once_a_cluster_node_has_stopped() {
    let cluster = Cluster::start(3, &[]);
    cluster.wait_ok();
    let url = format!("redis://{}", cluster.address(0));
    for (command, code) in [("SHUTDOWN", 0), ("PING", 1)] {
        let finished = tool::run(
            Command::new(larder_path()).args(["cli", "-u", &url, command]),
            b"",
        );
        assert_eq!(
            finished.status.code(),
            Some(code),
            "{command}: {}",
            finished.all()
        );
    }
}

#[test]
fn redirects_are_followed_only_with_the_flag() {
    let cluster = Cluster::start(2, &["--cluster-replicas", "0"]);
    cluster.wait_ok();
    let address = cluster.address(0);
    let script: String = (0..20)
        .map(|number| format!("SET key:{number} {number}\n"))
        .collect();
    let run = |flags: &[&str]| {
        let mut command = Command::new(larder_path());
        command.args([
            "cli",
            "-h",
            &address.ip().to_string(),
            "-p",
            &address.port().to_string(),
        ]);
        tool::run(command.args(flags), script.as_bytes())
    };
    assert!(run(&[]).stderr.starts_with("MOVED "));
    assert_eq!(run(&["-c"]).stdout, "OK\n".repeat(20));
    assert_eq!(cluster.key_count(), 20);
    // With a login, the redirect of a script is checked first.
    let login = [
        "-c",
        "--user",
        "default",
        "-a",
        "any",
        "EVAL",
        "return redis.call('get', KEYS[1])",
        "1",
    ];
    for number in 0..4 {
        let finished = run(&[&login[..], &[&format!("key:{number}")]].concat());
        assert_eq!(finished.stdout, format!("{number}\n"), "{}", finished.all());
    }
}
