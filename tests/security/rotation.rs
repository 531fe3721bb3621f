//! The steps of `config/security/README.md` that replace password, certificate and cluster secret, under load.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::cluster::Cluster;
use crate::support::tool::Background;
use crate::tls::{Authority, TLS_CLUSTER_FLAGS};
use crate::tls_clients::python;
use crate::write;

#[test]
fn no_client_sees_an_error_and_no_key_is_lost() {
    let (Some(authority), Some(mut command)) = (Authority::new(), python("load.py")) else { return };
    let dir = authority.dir.path();
    let [own, accepted, password, of_clients] =
        ["own", "accepted", "password", "of-clients"].map(|name| write(dir, name, "old"));
    let files = ["--cluster-secret-file", &own, "--cluster-secret-accepted-file", &accepted];
    let others = ["--requirepass-file", &password, "--dir", "{dir}"];
    let mut cluster = Cluster::prepare(
        &[&authority.server_flags("6390")[..], &TLS_CLUSTER_FLAGS, &files, &others].concat(),
    );
    cluster.password = Some("old".to_owned());
    cluster.bootstrap(3);
    cluster.wait_ok();
    let id = cluster.info(0, "cluster_id");
    command.arg(cluster.address(0).ip().to_string()).arg(dir).arg(of_clients);
    let mut load = Background::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut lines = BufReader::new(load.0.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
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
        write(dir, name, &fs::read_to_string(dir.join(format!("next.{name}"))).expect("a file"));
    }
    cluster.wait("all nodes have the certificate", || {
        cluster.output().matches("loaded the certificate").count() >= 3
    });
    settle(&cluster);

    for (own, accepted) in [("old", "new"), ("new", "old"), ("new", "new")] {
        write(dir, "own", own);
        write(dir, "accepted", accepted);
        for node in 0..3 {
            assert_eq!(cluster.stop(node), Some(0));
            cluster.run(node, 3);
            cluster.wait_ok();
        }
        settle(&cluster);
    }
    assert_eq!(cluster.info(0, "cluster_id"), id);
    write(dir, "own", "old");
    cluster.join();
    cluster.wait("the old secret is rejected", || cluster.output().contains("cluster-secret"));
    assert_eq!(cluster.info(0, "cluster_known_nodes"), "3");
}
