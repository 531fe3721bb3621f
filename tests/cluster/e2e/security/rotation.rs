//! The steps of `docs/guides/security.md` that replace password, certificate and cluster secret,
//! under load.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

use support::cluster::{Cluster, LINGER, SHORT_TIMEOUT};
use support::files::write;
use support::tls::Authority;
use support::tool::Background;

use crate::e2e::security::links::{GATEWAY, connect_gateway, key_of, wait_until_blocked};
use crate::e2e::security::tls::TLS_CLUSTER_FLAGS;
use crate::e2e::security::tls_clients::python;

/// Writes a file with the cluster secret of this name, and returns its path. The secret has 64
/// hexadecimal digits, because a node takes long to stretch any other.
fn write_secret(dir: &Path, file: &str, name: &str) -> String {
    let digits: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
    write(dir, file, &format!("{digits:0>64}"))
}

#[test]
#[ignore = "nightly"]
fn no_client_sees_an_error_and_no_key_is_lost() {
    let Some(authority) = Authority::new() else {
        return;
    };
    let Some(mut command) = python("load.py") else {
        return;
    };
    let dir = authority.dir.path();
    let [own, accepted] = ["own", "accepted"].map(|name| write_secret(dir, name, "old"));
    let [password, of_clients] = ["password", "of-clients"].map(|name| write(dir, name, "old"));
    let files = [
        "--cluster-secret-file",
        &own,
        "--cluster-secret-accepted-file",
        &accepted,
    ];
    let others = ["--requirepass-file", &password, "--dir", "{dir}"];
    let mut cluster = Cluster::prepare(
        &[
            &authority.server_flags("6390")[..],
            &TLS_CLUSTER_FLAGS,
            &files,
            &others,
            LINGER,
        ]
        .concat(),
    );
    cluster.password = Some("old".to_owned());
    cluster.bootstrap(3);
    cluster.wait_ok();
    let id = cluster.info(0, "cluster_id");
    command
        .arg(cluster.address(0).ip().to_string())
        .arg(dir)
        .arg(of_clients);
    let mut load = Background::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut lines = BufReader::new(load.0.stdout.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok);
    let mut input = load.0.stdin.take().expect("a pipe");
    // The script answers a line after two more rounds over all keys, with new connections.
    let mut settle = |cluster: &Cluster| {
        let _ = std::io::Write::write_all(&mut input, b"\n");
        assert_eq!(lines.next().as_deref(), Some("ok"), "{}", cluster.output());
    };
    settle(&cluster);

    cluster.connect(0).check("ACL SETUSER default >new", "OK");
    cluster.password = Some("new".to_owned());
    cluster.wait_ok();
    write(dir, "of-clients", "new");
    write(dir, "password", "new");
    cluster.wait("all nodes have read the file", || {
        cluster.output().matches("loaded a new password").count() >= 3
    });
    settle(&cluster);
    cluster.connect(0).check("ACL SETUSER default <old", "OK");
    assert!(cluster.connect(0).line("AUTH old").is_error());
    settle(&cluster);

    authority.issue("next", "node", 30);
    for name in ["key", "cert"] {
        write(
            dir,
            name,
            &fs::read_to_string(dir.join(format!("next.{name}"))).expect("a file"),
        );
    }
    cluster.wait("all nodes have the certificate", || {
        cluster.output().matches("loaded the certificate").count() >= 3
    });
    settle(&cluster);

    change_files(&cluster, dir, &mut settle);
    for (own, accepted) in [("new", "newer"), ("newer", "new"), ("newer", "newer")] {
        for node in 0..3 {
            assert_eq!(cluster.stop(node), Some(0));
            let files = [("own", own), ("accepted", accepted)]
                .map(|(name, text)| write_secret(dir, &format!("{name}-{text}"), text));
            cluster.run_with_flags(
                node,
                3,
                &[
                    "--cluster-secret-file",
                    &files[0],
                    "--cluster-secret-accepted-file",
                    &files[1],
                ],
            );
            cluster.wait_ok();
        }
        settle(&cluster);
    }
    assert_eq!(cluster.info(0, "cluster_id"), id);
    cluster.join();
    cluster.wait("the old secret is rejected", || {
        cluster.output().contains("different cluster-secret")
    });
    assert_eq!(cluster.info(0, "cluster_known_nodes"), "3");
}

/// Changes the cluster's secret from "old" to "new" without a restart.
fn change_files(cluster: &Cluster, dir: &Path, settle: &mut impl FnMut(&Cluster)) {
    let steps = [
        ("accepted", "new"),
        ("own", "new"),
        ("accepted", "old"),
        ("accepted", "new"),
    ];
    for (before, (file, secret)) in steps.into_iter().enumerate() {
        write_secret(dir, file, secret);
        cluster.wait("all nodes have read the file", || {
            cluster
                .output()
                .matches("loaded a new cluster secret")
                .count()
                == 3 * (before + 1)
        });
        settle(cluster);
    }
}

#[test]
fn a_node_that_keeps_a_revoked_secret_loses_its_connections() {
    let dir = tempfile::tempdir().expect("a folder");
    let [own, accepted, kept] =
        ["own", "accepted", "kept"].map(|name| write_secret(dir.path(), name, "old"));
    let mut cluster = Cluster::start(
        3,
        &[
            SHORT_TIMEOUT,
            &[
                "--cluster-secret-file",
                &own,
                "--cluster-secret-accepted-file",
                &accepted,
            ],
        ]
        .concat(),
    );
    cluster.wait_ok();
    cluster.join_with(&[
        "--cluster-secret-file",
        &kept,
        "--cluster-secret-accepted-file",
        &kept,
    ]);
    cluster.wait_ok();
    write_secret(dir.path(), "own", "new");
    cluster.wait("a secret that no node accepts is refused", || {
        cluster
            .output()
            .matches("other nodes would reject the new secret")
            .count()
            == 3
    });
    write_secret(dir.path(), "own", "old");
    change_files(&cluster, dir.path(), &mut |_| ());
    cluster.wait("the last node is absent", || cluster.present_count(0) == 3);
}

#[test]
#[ignore = "nightly"]
fn a_client_that_is_blocked_at_another_node_stays_blocked() {
    let dir = tempfile::tempdir().expect("a folder");
    let [own, accepted] = ["own", "accepted"].map(|name| write_secret(dir.path(), name, "old"));
    let files = [
        "--cluster-secret-file",
        &own,
        "--cluster-secret-accepted-file",
        &accepted,
    ];
    let cluster = Cluster::start(3, &[GATEWAY, &files].concat());
    cluster.wait_ok();
    let key = key_of(&cluster, 1);
    let mut blocked = connect_gateway(&cluster, 0);
    blocked.send(&["BLPOP", &key, "0"]);
    wait_until_blocked(&cluster, 1);
    change_files(&cluster, dir.path(), &mut |_| ());
    connect_gateway(&cluster, 0).check(&format!("RPUSH {key} job"), "1");
    blocked.expect(&format!(r#"["{key}", "job"]"#));
}
