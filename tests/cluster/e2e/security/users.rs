//! ACL users, passwords and the audit log in a cluster.

use support::client::Client;
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::files::write;
use support::server::{Server, wait_until};

use crate::e2e::security::links::{GATEWAY, connect_gateway};

#[test]
fn each_node_audits_a_purge_with_its_user() {
    let cluster = Cluster::start(2, &[GATEWAY, &["--audit-log", "yes"]].concat());
    cluster.wait_ok();
    cluster
        .connect(0)
        .check("ACL SETUSER ann on >pw ~* +@all", "OK");
    assert!(
        cluster
            .output()
            .contains("began ACL SETUSER ann on (redacted) ~* +@all"),
        "{}",
        cluster.output()
    );
    for (mut client, prefix) in [
        (cluster.connect(0), "direct:"),
        (connect_gateway(&cluster, 0), "gateway:"),
    ] {
        client.check("AUTH ann pw", "OK");
        client.check(&format!("PURGE PREFIX {prefix}"), "0");
        let output = cluster.output();
        let is_meant = |line: &&str| {
            line.contains(&format!("ran PURGE PREFIX {prefix}")) && line.contains("user=ann")
        };
        assert_eq!(output.lines().filter(is_meant).count(), 2, "{output}");
    }
}

#[test]
fn an_overridden_requirepass_is_reported() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Server::start(&[
        "--aclfile",
        &write(dir.path(), "users", ""),
        "--requirepass",
        "old",
    ]);
    let mut client = server.connect();
    client.check_all("AUTH old => OK\nACL SAVE => OK\nCONFIG SET requirepass new => OK");
    wait_until("the saved password is reported", || {
        server.output().contains("run ACL SAVE")
    });
    assert!(!server.output().contains("has no effect"));
    client.check("ACL LOAD", "OK");
    wait_until("the file is named", || {
        server.output().contains("has no effect, because aclfile")
    });

    let cluster = Cluster::start(1, &[]);
    cluster.wait_ok();
    cluster
        .connect(0)
        .check_all("ACL SETUSER default on => OK\nCONFIG SET requirepass new => OK");
    let mut client = cluster.connect(0);
    assert!(client.line("SET key value").to_string().contains("NOAUTH"));
    client.check_all(
        "AUTH new => OK\nACL SETUSER default >new >newer => OK\nCONFIG SET requirepass newer => OK",
    );
    assert!(
        client
            .line("CONFIG SET requirepass other")
            .to_string()
            .contains("the cluster defines the user default")
    );
    assert!(
        client
            .line("ACL SETUSER default nopass")
            .to_string()
            .contains("while requirepass is set")
    );
    cluster.wait("the old password is reported", || {
        cluster.output().contains("remove the old one")
    });
}

#[test]
fn a_rule_for_the_default_user_leaves_its_password_to_requirepass() {
    let mut cluster = Cluster::start(2, &["--requirepass", "old"]);
    cluster.password = Some("old".to_owned());
    cluster.wait_ok();
    let mut admins = [0, 1].map(|node| cluster.connect(node));
    admins[0].check("ACL SETUSER default -flushall", "OK");
    admins[1].check("ACL SETUSER default -keys", "OK");

    for admin in &mut admins {
        admin.check("CONFIG SET requirepass new", "OK");
        assert!(admin.line("AUTH old").is_error());
        admin.check("AUTH new", "OK");
        for line in ["FLUSHALL", "KEYS *"] {
            assert!(admin.line(line).to_string().starts_with("-NOPERM"));
        }
    }

    // A password that a command has set holds for all nodes, also after further rules.
    admins[0].check_all("ACL SETUSER default >newer <new => OK\nACL SETUSER default +keys => OK");
    assert!(admins[1].line("AUTH new").is_error());
    admins[1].check("AUTH newer", "OK");
    assert!(!cluster.output().contains("has nopass"));
}

#[test]
fn the_audit_log_has_logins_and_cluster_changes_as_json() {
    let cluster = Cluster::start(1, &["--audit-log", "yes", "--logformat", "json"]);
    cluster.wait_ok();
    cluster.connect(0).check_all(
        "ACL SETUSER ann on >pw +@all => OK\nAUTH ann pw => OK\nCLUSTER SET-REPLICAS 2 => OK",
    );
    for event in ["audit: authenticated", "audit: ran CLUSTER SET-REPLICAS 2"] {
        cluster.wait(event, || cluster.output().contains(event));
        let output = cluster.output();
        let line = output
            .lines()
            .find(|line| line.contains(event))
            .unwrap_or_default();
        assert!(
            serde_json::from_str::<serde_json::Value>(line).is_ok(),
            "{line}"
        );
        assert!(
            line.contains(r#""user":"ann""#) && line.contains(r#""client":"127."#),
            "{line}"
        );
    }
}

#[test]
fn users_exist_at_all_nodes_and_survive_a_restart_of_all() {
    let mut cluster = Cluster::start(3, &[SHORT_TIMEOUT, &["--dir", "{dir}"]].concat());
    cluster.wait_ok();
    std::thread::scope(|scope| {
        for node in 0..3 {
            let mut client = cluster.connect(node);
            scope.spawn(move || {
                client.check(&format!("ACL SETUSER ann on >pw{node} +acl|whoami"), "OK")
            });
        }
    });
    let accepts = |cluster: &Cluster, node, password: usize| {
        !cluster
            .connect(node)
            .line(&format!("AUTH ann pw{password}"))
            .is_error()
    };
    let has_ann = |cluster: &Cluster| {
        cluster
            .running()
            .into_iter()
            .all(|node| (0..3).all(|password| accepts(cluster, node, password)))
    };
    cluster.wait("no concurrent change is lost", || has_ann(&cluster));
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.run(node, 3);
    }
    cluster.wait_ok();
    let newcomer = cluster.join();
    cluster.wait_ok();
    assert!(has_ann(&cluster));
    let mut ann = cluster.connect(0);
    ann.check("AUTH ann pw0", "OK");
    cluster.connect(newcomer).check("ACL DELUSER ann", "1");
    assert!(ann.is_closed_by_server());
}

#[test]
fn the_gateway_checks_the_keys_of_other_nodes() {
    let cluster = Cluster::start(3, &["--gateway-port", "6380"]);
    cluster.wait_ok();
    cluster
        .connect(0)
        .check("ACL SETUSER ann on >pw +@all ~own:*", "OK");
    let [mut ann, mut admin] = [(); 2]
        .map(|()| Client::connect((cluster.address(0).ip(), 6380).into()).expect("the gateway"));
    cluster.wait("all nodes have the user", || {
        (1..3).all(|node| !cluster.connect(node).line("AUTH ann pw").is_error())
    });
    ann.check("AUTH ann pw", "OK");
    for number in 0..20 {
        ann.check(&format!("SET own:{number} a"), "OK");
        ann.check(
            &format!("MGET own:{number} other:{number}"),
            "-NOPERM No permissions to access a key",
        );
        let script =
            |key: &str| format!("EVAL \"return redis.pcall('strlen', '{key}')\" 1 own:{number}");
        let allowed = script(&format!("own:{number}"));
        let denied = script(&format!("{{own:{number}}}"));
        let error = "-ERR ACL failure in script: No permissions to access a key";
        ann.check_all(&format!("{allowed} => 1\n{denied} => {error}"));
        admin.check(&denied, "0");
        for watch in ["PING".to_owned(), format!("WATCH own:{number}")] {
            ann.line(&watch);
            ann.check_all(&format!(
                "MULTI => OK\n{denied} => QUEUED\nEXEC => [{error}]"
            ));
        }
    }
    for number in 0..6 {
        ann.check_all(&format!(
            "ACL SETUSER ann ~own:* => OK\nMULTI => OK\nSET own:{number} b => QUEUED"
        ));
        cluster.connect(0).check("ACL SETUSER ann resetkeys", "OK");
        assert!(ann.line("EXEC").to_string().contains("NOPERM"));
    }
    ann.check("ACL SETUSER ann -acl", "OK");
}

#[test]
fn revoking_a_permission_unblocks_gateway_clients() {
    const CLIENTS: usize = 12;
    let cluster = Cluster::start(2, &["--gateway-port", "6380"]);
    cluster.wait_ok();
    let gateway = || Client::connect((cluster.address(0).ip(), 6380).into()).expect("the gateway");
    let mut admin = cluster.connect(0);
    admin.check("ACL SETUSER ann on >pw +@all ~queue:*", "OK");
    let wait = |number: usize| {
        let mut ann = gateway();
        ann.check("AUTH ann pw", "OK");
        ann.send_line(&format!("BLPOP queue:{number} 0"));
        ann
    };
    let mut waiting: Vec<Client> = (0..CLIENTS).map(wait).collect();
    let is_remote = |number: &usize| admin.line(&format!("EXISTS queue:{number}")).is_error();
    let remote: Vec<usize> = (0..CLIENTS).filter(is_remote).collect();
    assert!(!remote.is_empty());
    for (node, count) in [(0, CLIENTS), (1, remote.len())] {
        let blocked = format!("blocked_clients:{count}\r");
        cluster.wait("all wait", || {
            cluster
                .connect(node)
                .line("INFO clients")
                .text()
                .contains(&blocked)
        });
    }
    admin.check("ACL SETUSER ann resetkeys", "OK");
    for number in remote {
        waiting[number].expect("-NOPERM No permissions to access a key");
        gateway().check_all(&format!(
            "RPUSH queue:{number} job => 1\nLLEN queue:{number} => 1"
        ));
        waiting[number].check("PING", "PONG");
    }
}
