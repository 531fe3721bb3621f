//! The users of a cluster hold over the restart of a node and over a join.

use std::fs;

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::files::write;

const WRONG_PASSWORD: &str = "-WRONGPASS invalid username-password pair or user is disabled.";

/// The first connection that a starting node accepts, without a login.
fn first_connection(cluster: &Cluster, node: usize) -> Client {
    let mut client = None;
    cluster.wait("the node listens", || {
        client = Client::connect(cluster.address(node)).ok();
        client.is_some()
    });
    client.expect("a connection")
}

#[test]
fn a_restarted_node_trusts_its_users_only_for_diagnosis_until_it_has_joined() {
    let flags = [SHORT_TIMEOUT, &["--dir", "{dir}", "--requirepass", "old"]].concat();
    let mut cluster = Cluster::start(2, &flags);
    cluster.password = Some("old".to_owned());
    cluster.wait_ok();
    // Of two nodes, only the leader votes and saves the slot table.
    let leader = cluster.leader();
    let other = 1 - leader;
    let mut admin = cluster.connect(leader);
    admin.check_all(
        "ACL SETUSER root on >pw +@all => OK
        AUTH root pw => OK
        ACL SETUSER default >new <old => OK
        ACL SETUSER ann on >pw +@all ~* &* => OK
        ACL SETUSER bob on >pw +@all ~* &* => OK",
    );
    cluster.password = Some("new".to_owned());
    let file = cluster.dir(other).join("cluster.users");
    cluster.wait("the users are saved", || {
        fs::read(&file).is_ok_and(|bytes| bytes.windows(3).any(|name| name == b"bob"))
    });
    cluster.kill(other);
    admin.check_all("ACL DELUSER ann => 1\nACL SETUSER bob resetpass >other => OK");
    cluster.signal(leader, "STOP");
    cluster.run(other, 2);

    let mut operator = first_connection(&cluster, other);
    operator.check_all(&format!(
        "AUTH old => {WRONG_PASSWORD}\nAUTH new => OK\nPING => PONG"
    ));
    for line in ["INFO health", "CLUSTER INFO", "CONFIG GET port"] {
        assert!(!operator.line(line).is_error(), "{line}");
    }
    assert!(
        operator
            .line("CLUSTER RECOVER")
            .to_string()
            .contains("use CLUSTER RECOVER FORCE")
    );
    let requests = [
        ("ann", "CONFIG SET timeout 1000"),
        ("ann", "MONITOR"),
        ("bob", "PSUBSCRIBE *"),
        ("bob", "EVAL \"return redis.call('publish', 'a', 'b')\" 0"),
    ];
    let mut revoked = requests.map(|(user, line)| {
        let mut client = first_connection(&cluster, other);
        client.check(&format!("AUTH {user} pw"), "OK");
        client.send_line(line);
        client
    });
    for client in &mut revoked {
        let reply = client.reply().to_string();
        assert!(
            reply.starts_with("-CLUSTERDOWN This node has not joined"),
            "{reply}"
        );
    }

    cluster.signal(leader, "CONT");
    assert!(revoked.iter_mut().all(Client::is_closed_by_server));
    cluster.wait("the operator's session goes on", || {
        !operator.line("ACL USERS").is_error()
    });
    // A confirmed session outlives its password, as in Redis.
    cluster.wait("the password changes", || {
        !admin.line("ACL SETUSER default >newer <new").is_error()
    });
    cluster.wait("the change arrives", || {
        !first_connection(&cluster, other)
            .line("AUTH newer")
            .is_error()
    });
    operator.check("CONFIG GET timeout", r#"["timeout", "0"]"#);
}

#[test]
fn a_new_node_without_a_password_cannot_be_changed_before_it_knows_the_users() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.wait_ok();
    cluster.connect(0).check("ACL SETUSER default >pw", "OK");
    cluster.password = Some("pw".to_owned());
    cluster.signal(0, "STOP");
    let new = cluster.join_with(&["--cluster-bootstrap-expect", "3"]);
    let mut stranger = first_connection(&cluster, new);
    stranger.check("PING", "PONG");
    stranger.send_line("CONFIG SET requirepass mine");
    cluster.signal(0, "CONT");
    assert!(stranger.is_closed_by_server());
    cluster
        .connect(new)
        .check("CONFIG GET requirepass", r#"["requirepass", ""]"#);
    let warnings = || cluster.output().matches("set cluster-secret").count();
    cluster.wait("both nodes warn of their cluster port", || warnings() == 2);
}

#[test]
fn a_user_that_the_cluster_has_deleted_does_not_return_from_a_saved_file() {
    let dir = tempfile::tempdir().expect("a folder");
    let cluster = Cluster::start(1, &["--aclfile", &write(dir.path(), "users", "")]);
    cluster.wait_ok();
    cluster.connect(0).check_all(
        r#"ACL SETUSER ann on nopass => OK
        ACL SAVE => OK
        ACL DELUSER ann => 1
        ACL LOAD => OK
        ACL USERS => ["default"]"#,
    );
}
