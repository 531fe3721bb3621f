//! Three nodes whose disks are small or full. Needs `unshare` and `nsenter`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::documents::noise;
use support::files::directory;
use support::program::larder_path;
use support::tool;
use tempfile::TempDir;

/// Keys of 1 KB. A node's disk has room for one snapshot of its share, but not for two.
const KEYS: usize = 9_000;

/// A file system of 6 MB for each node, in a mount namespace that outlives the nodes.
struct Disks {
    /// Keeps the namespace until its input is closed.
    holder: Child,
    dir: TempDir,
}

impl Disks {
    /// `None` if the test must be skipped.
    fn mount() -> Option<Self> {
        if !tool::is_installed("unshare", &["-rm", "nsenter", "--version"]) {
            return None;
        }
        let (dir, path) = directory();
        let mount = "for node in node-0 node-1 node-2; do mkdir $node && mount -t tmpfs -o size=6m none $node || exit; done";
        let mut command = Command::new("unshare");
        command
            .args(["-rm", "sh", "-c", &format!("{mount}; echo; exec cat")])
            .current_dir(&path);
        let mut holder = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare runs");
        holder
            .stdout
            .as_mut()
            .expect("a pipe")
            .read_exact(&mut [0])
            .expect("the disks are mounted");
        // A node's working directory has the name of its disk.
        let enter = format!("nsenter -t {} -U -m --preserve-credentials", holder.id());
        // That namespace lacks the names of the seeds, so the node gets its hosts file again.
        let with_hosts = r#"unshare -m sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$PWD/../etc-${PWD##*-}/hosts""#;
        let script = format!(
            "#!/bin/sh\nexec {enter} {with_hosts} {larder} \"$@\" --dir {path}/${{PWD##*/}}\n",
            larder = larder_path()
        );
        tool::write_script(&dir.path().join("larder"), &script);
        Some(Self { holder, dir })
    }

    /// Three nodes without replicas, and with keys that cannot be compressed.
    fn start_cluster(&self) -> Cluster {
        let flags = ["--cluster-replicas", "0", "--cluster-failure-grace", "3600"];
        let mut cluster = Cluster::prepare(&[SHORT_TIMEOUT, &flags].concat());
        cluster.program = Some(self.dir.path().join("larder").display().to_string());
        cluster.bootstrap(3);
        cluster.wait_ok();
        cluster.fill((0..KEYS).map(|number| (format!("key:{number}"), noise(number, 1_000))));
        cluster
    }

    /// The files that take the free space, as this process reaches them.
    fn ballast(&self) -> [PathBuf; 3] {
        let root = format!(
            "/proc/{}/root{}",
            self.holder.id(),
            self.dir.path().display()
        );
        [0, 1, 2].map(|node| Path::new(&root).join(format!("node-{node}/ballast")))
    }

    fn fill(&self) {
        for path in self.ballast() {
            let mut file = File::options()
                .create(true)
                .append(true)
                .open(path)
                .expect("a file");
            let error = io::copy(&mut io::repeat(0), &mut file).expect_err("the disk is finite");
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.holder.wait();
    }
}

#[test]
#[ignore = "nightly"]
fn a_cluster_outlasts_full_disks() {
    let Some(disks) = Disks::mount() else { return };
    let cluster = disks.start_cluster();

    // The reserved space is enough to change the slot table.
    disks.fill();
    let paused = (cluster.leader() + 1) % 3;
    cluster.signal(paused, "STOP");
    cluster.wait("the node is absent", || {
        cluster.present_count((paused + 1) % 3) == 2
    });
    cluster.signal(paused, "CONT");
    cluster.wait_ok();

    // Another program takes that space, too.
    disks.fill();
    let paused = (cluster.leader() + 1) % 3;
    cluster.signal(paused, "STOP");
    cluster.wait("a node cannot vote", || {
        cluster.output().contains("cannot vote until it can write")
    });
    cluster.signal(paused, "CONT");
    for path in disks.ballast() {
        fs::remove_file(path).expect("the file");
    }
    cluster.wait("it votes again", || {
        cluster
            .output()
            .contains("can write its state file and vote again")
    });
    cluster.wait_ok();
    assert_eq!(cluster.key_count(), KEYS as i64, "{}", cluster.output());
}

#[test]
#[ignore = "nightly"]
fn room_for_one_snapshot_is_enough_for_each_restart() {
    let Some(disks) = Disks::mount() else { return };
    let mut cluster = disks.start_cluster();
    for _ in 0..2 {
        cluster.stop_together(&[0, 1, 2]);
        for node in 0..3 {
            cluster.run(node, 3);
        }
        cluster.wait_ok();
        assert_eq!(cluster.key_count(), KEYS as i64, "{}", cluster.output());
    }
}
