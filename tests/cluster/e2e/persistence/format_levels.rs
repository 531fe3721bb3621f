//! Releases with different format levels. `debug-format-level` makes the program act as another
//! release.

use std::fs;

use support::cluster::Cluster;
use support::writers::{PORTS, is_ready};

/// `mixed_releases` has the whole upgrade, with clients that write.
#[test]
#[ignore = "nightly"]
fn the_level_rises_with_the_last_node_and_then_keeps_the_previous_release_out() {
    let mut cluster = Cluster::start(
        3,
        &[PORTS, &["--dir", "{dir}", "--debug-format-level", "1"]].concat(),
    );
    cluster.wait_ok();
    for node in 0..3 {
        assert_eq!(cluster.stop(node), Some(0));
        assert_eq!(
            cluster.info((node + 1) % 3, "cluster_format_level"),
            "1",
            "an absent node counts"
        );
        cluster.run_with_flags(node, 3, &["--debug-format-level", "2"]);
        cluster.wait_ok();
    }
    cluster.wait("the level is raised", || {
        (0..3).all(|node| cluster.info(node, "cluster_format_level") == "2")
    });

    assert_eq!(cluster.stop(0), Some(0));
    cluster.run(0, 3);
    assert_eq!(cluster.wait_exit(0), Some(1), "{}", cluster.output());
    let reason = "it has format level 2, but this release reads levels 1-1; start a release that reads level 2";
    assert!(cluster.output().contains(reason), "{}", cluster.output());
    cluster.run_with_flags(0, 3, &["--debug-format-level", "2"]);
    cluster.wait_ok();

    let old = cluster.join();
    cluster.wait("the old release says why it cannot join", || {
        cluster
            .info(old, "cluster_node_state_reason")
            .contains("format level")
    });
    assert!(
        cluster.members(0).len() == 3 && !is_ready(&cluster, old),
        "{}",
        cluster.output()
    );
}

#[test]
#[ignore = "nightly"]
fn a_file_of_an_unknown_level_ends_the_start_and_stays_untouched() {
    let mut cluster = Cluster::start(1, &["--dir", "{dir}/data", "--debug-format-level", "3"]);
    cluster.wait_ok();
    cluster.connect(0).check("SET key value", "OK");
    assert_eq!(cluster.stop(0), Some(0));
    let dir = cluster.dir(0).to_owned();
    let files = || {
        let paths = fs::read_dir(dir.join("data"))
            .expect("a directory")
            .flatten()
            .map(|entry| entry.path());
        let mut files: Vec<_> = paths
            .map(|path| (fs::read(&path).expect("a file"), path))
            .collect();
        files.sort();
        files
    };
    for (refused, hidden) in [
        ("dump.rdb.restart", "cluster.state"),
        ("cluster.state", "dump.rdb.restart"),
    ] {
        fs::rename(dir.join("data").join(hidden), dir.join(hidden)).expect("the file");
        let before = files();
        cluster.run_with_flags(0, 1, &["--debug-format-level", "1"]);
        assert_eq!(cluster.wait_exit(0), Some(1), "{}", cluster.output());
        let reason = format!("{refused}: it has format level 3, but this release reads levels 1-1");
        assert!(cluster.output().contains(&reason), "{}", cluster.output());
        assert!(
            files() == before,
            "the start without {hidden} has changed the directory"
        );
        fs::rename(dir.join(hidden), dir.join("data").join(hidden)).expect("the file");
    }
    cluster.run(0, 1);
    cluster.wait_ok();
    cluster.connect(0).check("GET key", "\"value\"");
}
