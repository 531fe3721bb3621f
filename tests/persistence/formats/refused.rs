//! A start that cannot use its directory says why, and changes nothing in it.

use std::assert_matches;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use larder::cluster_rules::saved_node::SavedNode;
use larder::persistence::node_field;
use larder::rdb::item::RESTART_HEADER;
use larder::rdb::writer::SnapshotWriter;
use larder::store::snapshot::records::RecordBuffer;
use larder::stored::file::frame;
use larder::stored::format::{CLUSTER_ID, LOSSES, PROMISE, RAFT_STATE, USERS, Unreadable};
use support::cluster::Cluster;
use support::data::larder;
use support::files::directory;
use support::formats::{
    NODES, Sample, data_dir, files_in, in_formats, paths_in, prepare_cluster, thaw,
};
use support::program::larder_path;
use support::server::Server;
use support::tool;

use crate::persistence::formats::variants::all_variants;

const RESTART_FILE: &str = "dump.rdb.restart";
const NEWER: &str = "a later version of Larder has written it";
const IMPORT: &str = "`larder import DIR...`";

fn released_cluster() -> Sample {
    Sample(in_formats("samples/60717232/cluster"))
}

/// Runs a start that must fail. Its last line must have these texts.
#[track_caller]
fn assert_refused(dir: &Path, texts: &[&str], start: impl FnOnce() -> (Option<i32>, String)) {
    let before = files_in(dir);
    let (exit_code, output) = start();

    assert_eq!(exit_code, Some(1), "{output}");
    let error = output.trim_end().lines().last().unwrap_or_default();
    assert!(
        texts.iter().all(|text| error.contains(text)),
        "{texts:?}\n{output}"
    );
    for word in ["remove", "delete", "away"] {
        assert!(!error.to_lowercase().contains(word), "{error}");
    }
    assert!(
        files_in(dir) == before,
        "the start has changed a file\n{output}"
    );
}

#[track_caller]
fn assert_node_refused(cluster: &mut Cluster, node: usize, flags: &[&str], texts: &[&str]) {
    assert_refused(&data_dir(cluster, node), texts, || {
        cluster.run_with_flags(node, NODES, flags);
        (cluster.wait_exit(node), cluster.last_output(node))
    });
}

/// A restart file that has only this state of a node.
fn snapshot_with_node(field: &str) -> Vec<u8> {
    let mut writer = SnapshotWriter::with_header(Vec::new(), RESTART_HEADER, 1).expect("memory");
    writer
        .field("larder-node", field.as_bytes())
        .expect("memory");
    writer
        .finish(&mut RecordBuffer::default())
        .expect("memory")
        .0
}

/// The files that a single server reads, too, as a later version may write them.
fn newer_files_of_a_server(dir: &Path) -> [(&'static str, Vec<u8>); 2] {
    let mut snapshot = fs::read(dir.join(RESTART_FILE)).expect("a file");
    let last = RESTART_HEADER.len() - 1;
    snapshot[last] = RESTART_HEADER[last] + 1;
    [
        (RESTART_FILE, snapshot),
        ("prefix.rules", b"#version 2\nqueue: KEEP\n".to_vec()),
    ]
}

#[test]
fn a_node_refuses_each_file_of_a_later_version_or_an_unknown_format() {
    let sample = released_cluster();
    let mut cases = Vec::new();
    for (name, bytes) in newer_files_of_a_server(&sample.node(0)) {
        cases.push((name, bytes, NEWER));
    }
    cases.push((RESTART_FILE, snapshot_with_node("999:00"), NEWER));
    cases.push((RESTART_FILE, snapshot_with_node("1:00"), IMPORT));
    for file in [RAFT_STATE, CLUSTER_ID, PROMISE, USERS, LOSSES].map(|state| state.format) {
        cases.push((file.name, frame(file.version + 1, b"new"), NEWER));
        cases.push((file.name, frame(file.version, b"other"), IMPORT));
    }

    let id = fs::read(CLUSTER_ID.path(&sample.node(0))).expect("a file");
    cases.push((CLUSTER_ID.format.name, id[..22].to_vec(), "it is damaged"));

    for (name, bytes, reason) in cases {
        let mut cluster = sample.cluster();
        let dir = data_dir(&cluster, 0);
        fs::write(dir.join(name), bytes).expect("a file");
        // Only a node without a cluster needs its promise.
        if name == PROMISE.format.name {
            fs::remove_file(CLUSTER_ID.path(&dir)).expect("a file");
        }
        assert_node_refused(&mut cluster, 0, &[], &[name, reason]);
    }
}

#[test]
fn a_server_refuses_files_of_a_later_version_and_keys_without_their_database() {
    let sample = in_formats("samples/60717232/server/dir");
    let check = |changed: Option<(&str, Vec<u8>)>, flags: &[&str], texts: &[&str]| {
        let (folder, dir) = directory();
        thaw(&sample, folder.path());
        if let Some((name, bytes)) = changed {
            fs::write(folder.path().join(name), bytes).expect("a file");
        }
        assert_refused(folder.path(), texts, || {
            let mut command = Command::new(larder_path());
            command.args(["--port", "0", "--metrics-port", "0", "--dir", &dir]);
            let ended = tool::run(command.args(flags), b"");
            (ended.status.code(), ended.all())
        });
    };

    for (name, bytes) in newer_files_of_a_server(&sample) {
        check(Some((name, bytes)), &[], &[name, NEWER]);
    }
    check(
        None,
        &["--databases", "2"],
        &["17 (database 3)", "`databases`"],
    );
}

#[test]
fn a_missing_file_ends_the_start_unless_the_cluster_restores_it() {
    let sample = released_cluster();
    let mut cluster = sample.cluster();
    fs::remove_file(data_dir(&cluster, 0).join("cluster.state")).expect("a file");
    assert_node_refused(&mut cluster, 0, &[], &["cluster.state", "is missing"]);

    // A node that stops just as it joins has no `cluster.id` yet.
    let mut cluster = sample.cluster();
    for node in 0..NODES {
        for name in [
            "cluster.id",
            "cluster.users",
            "prefix.rules",
            "cluster.losses",
            "cluster.promise",
        ] {
            fs::remove_file(data_dir(&cluster, node).join(name)).expect("a file");
        }
        cluster.run(node, NODES);
    }
    sample.check_cluster(&cluster);
}

fn follow_the_steps(sample: &Sample) {
    let mut old = sample.cluster();
    for node in 0..NODES {
        assert_node_refused(&mut old, node, &[], &[IMPORT]);
    }

    let mut new = prepare_cluster(&[]);
    new.bootstrap(1);
    new.wait_ok();
    let dirs = [0, 1, 2].map(|node| data_dir(&old, node).display().to_string());
    let imported = larder(new.address(0), &["import", &dirs[0], &dirs[1], &dirs[2]]);
    assert!(imported.status.success(), "{}", imported.all());
    sample.check_cluster(&new);
}

#[test]
fn the_steps_for_the_clusters_of_early_builds_bring_back_all_data() {
    // The clusters mostly wait.
    thread::scope(|scope| {
        for path in paths_in(&in_formats("early")) {
            scope.spawn(move || follow_the_steps(&Sample(path)));
        }
    });
}

#[test]
fn an_import_of_directories_keeps_ttls_and_names_what_it_leaves_out() {
    let [(_intact, intact), (_damaged, damaged), (_killed, killed)] = [(); 3].map(|()| directory());
    let mut old = Server::start(&["--dir", &intact]);
    old.connect()
        .check_all("SET late:1 v => OK\nPREFIX SET late: TTL 60 MAXTTL 60 => OK\nTTL late:1 => -1");
    assert!(old.terminate().success());

    let snapshot = fs::read(format!("{intact}/{RESTART_FILE}")).expect("a file");
    fs::write(format!("{damaged}/{RESTART_FILE}"), &snapshot[..40]).expect("a file");
    fs::write(format!("{damaged}/cluster.users"), "x").expect("a file");
    fs::write(format!("{killed}/cluster.id"), "").expect("a file");

    let new = Server::start(&[]);
    let typo = larder(new.address(), &["import", &intact, "nope"]);
    assert!(
        typo.all().contains("nope is no directory"),
        "{}",
        typo.all()
    );

    let imported = larder(new.address(), &["import", &damaged, &killed, &intact]);
    assert_eq!(imported.status.code(), Some(2), "{}", imported.all());
    for text in ["ends too early", "cluster.users is damaged", "no snapshot"] {
        assert!(imported.stdout.contains(text), "{}", imported.all());
    }
    new.connect()
        .check_all("TTL late:1 => -1\nSET late:2 v => OK");
    assert!(new.connect().line("TTL late:2").integer() > 0);
}

#[test]
fn a_node_leaves_its_directory_alone_if_it_understands_no_running_node() {
    const OTHER_PROTOCOL: &[&str] = &["--debug-format-level", "1000"];
    let sample = released_cluster();
    let mut cluster = sample.cluster();
    let run_and_wait = |cluster: &mut Cluster, node: usize, flags: &[&str]| {
        cluster.run_with_flags(node, NODES, flags);
        cluster.wait("the node listens", || {
            cluster
                .last_output(node)
                .contains("looking for the cluster")
        });
    };

    run_and_wait(&mut cluster, 0, &[]);
    let step = "Stop all nodes, and then start the new version";
    assert_node_refused(&mut cluster, 1, OTHER_PROTOCOL, &[step]);

    // One stray node keeps no other from starting. It is new, and knows none of them.
    let stray = cluster.add_address();
    let flags = [OTHER_PROTOCOL, &["--cluster-seeds", "{ip}:1"]].concat();
    run_and_wait(&mut cluster, stray, &flags);
    run_and_wait(&mut cluster, 1, &[]);
    cluster.kill(stray);

    cluster.run(2, NODES);
    sample.check_cluster(&cluster);
}

#[test]
fn only_a_valid_node_of_a_known_version_is_read_from_a_snapshot() {
    // A node may stop before the bootstrap.
    let node = SavedNode::default();
    let text = node_field::encode(&node);
    assert_eq!(node_field::decode(text.as_bytes()).as_ref(), Ok(&node));

    let invalid_table = node_field::encode(&all_variants::<SavedNode>()[0]);
    let cut = &text[..text.len() - 2];
    for text in [
        "",
        "00",
        "x:00",
        cut,
        &text.replace('0', "é"),
        &invalid_table,
    ] {
        assert_matches!(
            node_field::decode(text.as_bytes()),
            Err(Unreadable::Unknown(_)),
            "{text}"
        );
    }
}
