//! The cluster as operators see it: `larder cluster …`, probes and metrics.

use larder::base::clock::UnixTime;
use larder::cluster_rules::routing::RoutingView;
use larder::cluster_rules::slot_table::{SlotTable, TableChange, TableVersion};
use larder::command::acl::rules;
use larder::command::acl::sources::NO_CALLER;
use larder::config::Config;
use larder::hub::cluster::{AdminError, AdminRequest, NodeState, PeerStatus};
use larder::hub::mailboxes::shutdown_signal::ShutdownMode;
use larder::monitor::{Exporter, NotReady, readiness};
use serde_json::{Value, json};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use crate::in_process::nodes::{
    Node, bootstrapped_table, cluster, commit, id, member, migrate, set_target, start_node,
};
use support::client::Client;
use support::program::larder_path;
use support::server::Server;

/// Runs `larder cluster` with these arguments against `node`.
fn larder(node: &Node, words: &[&str]) -> Output {
    larder_at(&node.port(), words)
}

fn larder_at(port: &str, words: &[&str]) -> Output {
    let mut command = Command::new(larder_path());
    command
        .arg("cluster")
        .args(words)
        .args(["--host", "127.0.0.1", "--port", port]);
    command.output().expect("the program runs")
}

#[track_caller]
fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
fn refused(output: &Output) -> String {
    assert_eq!(
        (output.status.code(), output.stdout.len()),
        (Some(1), 0),
        "{output:?}"
    );
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(said.lines().count(), 1, "{said}");
    said
}

/// Starts a migration of the first member's last slots to the second member.
fn with_a_migration(table: &SlotTable) -> Arc<SlotTable> {
    let mut table = SlotTable::clone(table);
    let (_, end) = table.merged_ranges(id(0))[0];
    set_target(&mut table, end, id(1));
    Arc::new(table)
}

/// Takes OVERVIEW from the default user. No thread of these nodes would make an overview.
fn forbid_overview(node: &Node) {
    let rules = "on nopass ~* &* +@all -overview";
    let user =
        rules::parse("default", rules, Config::default().acl_pubsub_default).expect("valid rules");
    node.hub
        .security
        .users
        .change(&node.hub.clients, NO_CALLER, |sources| {
            sources.local.insert("default".to_owned(), Arc::new(user));
        });
}

#[test]
fn status_shows_the_nodes_and_the_slot_table_to_a_restricted_user() {
    let (nodes, table) = cluster(3);
    let table = with_a_migration(&table);
    for node in &nodes {
        node.follow(&table);
    }
    forbid_overview(&nodes[1]);
    let shown = printed(&larder(&nodes[1], &["status"]));
    for node in &nodes {
        let cells = [
            node.address.to_string(),
            node.id.to_string()[..8].to_owned(),
        ];
        assert!(
            shown
                .lines()
                .any(|line| cells.iter().all(|cell| line.contains(cell))),
            "{shown}"
        );
    }
    for part in [
        "health   ok: 3 nodes serve all slots",
        "version 3, generation 0",
        "leader   node-0 (a0a0a0a0) at ",
        ", term 3",
        "1 migration in progress",
        "no overview: NOPERM",
    ] {
        assert!(shown.contains(part), "{part} not in\n{shown}");
    }

    let printed = printed(&larder(&nodes[1], &["status", "--json"]));
    let status: Value = serde_json::from_str(&printed).expect("one object");
    for (name, value) in [
        ("health", json!("ok")),
        ("state", json!("ok")),
        ("name", json!("larder")),
        ("leader", json!(id(0).to_string())),
        ("version", json!(3)),
        ("generation", json!(0)),
        ("node_state", json!("serving")),
        ("node_state_reason", json!("")),
        ("rebalance_eta_ms", Value::Null),
        ("migrations_active", json!(1)),
    ] {
        assert_eq!(status.get(name), Some(&value), "{name} in {status}");
    }
}

#[test]
fn status_estimates_the_end_of_rebalancing() {
    let (nodes, table) = cluster(2);
    let mut table = SlotTable::clone(&table);
    // No process listens at this address.
    commit(&mut table, &TableChange::Join(member(2, 1)));
    let first = Arc::new(RoutingView::new(Arc::new(table.clone()), id(0)));
    for migration in table.migrations() {
        let kept = (migration.end - migration.start) / 4;
        migrate(
            &mut table,
            &[(migration.start + kept, migration.end)],
            migration.target,
        );
    }
    let left = table.misplaced_slots().len();
    let table = Arc::new(table);
    nodes[0].follow(&table);
    forbid_overview(&nodes[0]);
    let hub = &nodes[0].hub;
    let to_go = |shown: &str| shown.contains(", about ");
    assert!(
        !to_go(&printed(&larder(&nodes[0], &["status"]))),
        "no estimate without a past migration"
    );
    // Three quarters took an hour, so that the rest should take at most half an hour, and at least
    // some minutes.
    hub.cluster
        .record_table(&first, hub.clock.unix_time() - Duration::from_secs(3600));
    hub.cluster.record_table(
        &Arc::new(RoutingView::new(table, id(0))),
        hub.clock.unix_time(),
    );
    let shown = printed(&larder(&nodes[0], &["status"]));
    assert!(
        shown.contains(&format!("{left} misplaced")) && to_go(&shown),
        "{shown}"
    );
    let info = nodes[0].connect(false).line("CLUSTER INFO").text();
    // The page shows the reason, and `larder cluster wait` the unfinished work.
    for text in [&hub.health().reason, &info] {
        assert!(text.contains(" slots copied, about "), "{text}");
    }
    let left_ms = info
        .lines()
        .find_map(|line| line.strip_prefix("cluster_rebalance_eta_ms:"));
    let left_ms: u64 = left_ms.and_then(|ms| ms.parse().ok()).expect("a number");
    assert!((300_000..=1_900_000).contains(&left_ms), "{left_ms}");
    let page = Exporter::new(hub).render();
    assert!(
        page.contains(&format!("\nlarder_cluster_slots_misplaced {left}\n")),
        "{page}"
    );
}

/// The status must not come from a snapshot that is older than the lease.
#[test]
fn the_state_of_a_node_follows_its_lease_at_once() {
    let (nodes, table) = cluster(1);
    nodes[0].set_node_status(&table, |node_status| {
        node_status.state = NodeState::LeaseExpired;
        node_status.reason = "the leader has not granted one yet".to_owned();
    });
    let state = || {
        let info = nodes[0].connect(false).line("CLUSTER INFO").text();
        let field = |name: &str| {
            info.lines()
                .find_map(|line| line.strip_prefix(name))
                .map(str::to_owned)
        };
        (
            field("cluster_state:"),
            field("cluster_node_state:"),
            field("cluster_node_state_reason:"),
        )
    };
    let shown = |state: &str, node_state: &str| {
        (
            Some(state.to_owned()),
            Some(node_state.to_owned()),
            Some(String::new()),
        )
    };
    assert_eq!(state(), shown("ok", "serving"));
    assert_eq!(readiness(&nodes[0].hub), Ok(()));
    nodes[0].set_node_status(&table, |_| {});
    nodes[0].hub.cluster.router.end_lease();
    assert_eq!(state(), shown("fail", "lease_expired"));
}

#[test]
fn commands_on_a_standalone_server_name_the_next_step() {
    let server = Server::start(&[]);
    let said = refused(&larder_at(&server.port(), &["status"]));
    assert!(
        said.contains("cluster support disabled; `larder status` shows a single server"),
        "{said}"
    );
}

#[test]
fn status_works_while_a_node_does_not_answer() {
    let node = start_node(0);
    // No process listens there: the port belongs to a stopped node.
    let gone = start_node(1).address.port();
    let table = Arc::new(bootstrapped_table(vec![
        member(0, node.address.port()),
        member(1, gone),
    ]));
    node.follow(&table);
    forbid_overview(&node);
    let shown = printed(&larder(&node, &["status"]));
    assert!(shown.contains(&format!("127.0.0.1:{gone}")), "{shown}");
    let said = refused(&larder(&node, &["wait", "--size", "2", "--timeout", "1"]));
    assert!(
        said.contains("timeout after 1 s") && said.contains("cannot connect"),
        "{said}"
    );
}

#[test]
fn drain_and_undrain_send_the_id_of_the_node() {
    let (nodes, _) = cluster(2);
    let wishes = nodes[0].answer_requests(Ok(()));
    let other = nodes[1].id.to_string();
    for name in [
        other.clone(),
        other[..6].to_owned(),
        nodes[1].address.to_string(),
    ] {
        let said = printed(&larder(&nodes[0], &["drain", &name]));
        assert!(said.starts_with(&other), "{said}");
        assert_eq!(
            wishes.try_recv().expect("a request"),
            AdminRequest::Drain(Some(nodes[1].id))
        );
        let said = printed(&larder(&nodes[0], &["undrain", &name]));
        assert!(said.starts_with(&other), "{said}");
        assert_eq!(
            wishes.try_recv().expect("a request"),
            AdminRequest::Undrain(Some(nodes[1].id))
        );
    }
    printed(&larder(&nodes[0], &["undrain"]));
    assert_eq!(
        wishes.try_recv().expect("a request"),
        AdminRequest::Undrain(None)
    );
    assert!(refused(&larder(&nodes[0], &["drain", "nosuch"])).contains("unknown node 'nosuch'"));
    printed(&larder(&nodes[0], &["replicas", "1"]));
    assert_eq!(
        wishes.try_recv().expect("a request"),
        AdminRequest::SetReplicas(1)
    );
}

#[test]
fn a_change_that_fails_is_no_success() {
    let (nodes, _) = cluster(2);
    let _requests = nodes[0].answer_requests(Err(AdminError::NoLeader));
    let other = nodes[1].id.to_string();
    let fails = |words: &[&str]| {
        assert!(
            refused(&larder(&nodes[0], words)).contains("no leader responded"),
            "{words:?}"
        );
    };
    for words in [
        &["drain", &other][..],
        &["undrain"],
        &["replicas", "1"],
        &["move-database", "1", &other],
    ] {
        fails(words);
    }
    nodes[0].hub.cluster.router.end_lease();
    fails(&["recover", "--force"]);
}

#[test]
fn recover_asks_for_confirmation() {
    let (nodes, _) = cluster(2);
    let wishes = nodes[0].answer_requests(Ok(()));
    nodes[0].hub.cluster.router.end_lease();
    let output = larder(&nodes[0], &["recover"]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("--force"),
        "{output:?}"
    );
    assert!(!output.status.success() && wishes.try_recv().is_err());
    printed(&larder(&nodes[0], &["recover", "--force"]));
    assert_eq!(wishes.try_recv().expect("a request"), AdminRequest::Recover);
}

#[test]
fn wait_ends_when_all_nodes_serve_their_share() {
    let (nodes, table) = cluster(2);
    assert_eq!(
        printed(&larder(&nodes[0], &["wait", "--size", "2"])),
        "2 nodes serve all slots\n"
    );
    let said = refused(&larder(
        &nodes[0],
        &["wait", "--size", "3", "--timeout", "1"],
    ));
    assert!(said.contains("2 of 3 nodes have joined"), "{said}");
    nodes[1].hub.cluster.router.end_lease();
    let said = refused(&larder(
        &nodes[0],
        &["wait", "--size", "2", "--timeout", "1"],
    ));
    assert!(said.contains("is not serving"), "{said}");
    nodes[1].follow(&table);
    let moving = with_a_migration(&table);
    for node in &nodes {
        node.follow(&moving);
    }
    let said = refused(&larder(&nodes[0], &["wait", "--timeout", "1"]));
    assert!(said.contains("1 slot is misplaced"), "{said}");
}

#[test]
fn only_members_that_serve_slots_are_ready() {
    let (nodes, table) = cluster(1);
    let hub = &nodes[0].hub;
    let exporter = Exporter::new(hub);
    let metric = || {
        exporter
            .render()
            .lines()
            .find_map(|line| line.strip_prefix("larder_ready ").map(str::to_owned))
    };
    assert_eq!(readiness(hub), Ok(()));
    assert_eq!(metric().as_deref(), Some("1"));
    nodes[0].set_node_status(&table, |node_status| {
        node_status.state = NodeState::Draining;
        node_status.reason = "12 slots left".to_owned();
    });
    assert_eq!(
        readiness(hub),
        Err(NotReady("draining: 12 slots left".to_owned()))
    );
    assert_eq!(metric().as_deref(), Some("0"));
    nodes[0].set_node_status(&table, |_| {});
    hub.cluster.router.end_lease();
    assert_eq!(readiness(hub), Err(NotReady("lease_expired".to_owned())));
    hub.shutdown_signal.request(ShutdownMode::Immediate, "test");
    assert_eq!(readiness(hub), Err(NotReady("stopping".to_owned())));
}

#[test]
fn info_and_metrics_agree_on_rejected_connections() {
    let node = start_node(0);
    node.hub.stats.workers[0].connections_rejected.add(3);
    let page = Exporter::new(&node.hub).render();
    assert!(
        page.contains("\nlarder_connections_rejected_total 3\n"),
        "{page}"
    );
    let mut client = node.connect(false);
    let info = client.line("INFO stats").text();
    assert!(info.contains("\r\nrejected_connections:3\r\n"), "{info}");
    client.check("CONFIG RESETSTAT", "OK");
    let info = client.line("INFO stats").text();
    assert!(info.contains("\r\nrejected_connections:0\r\n"), "{info}");
}

#[test]
fn metrics_include_the_view_of_other_members() {
    let (nodes, table) = cluster(2);
    // A node that has left, or has yet to join, does not count as a member.
    let stranger = PeerStatus {
        id: id(7),
        alive: true,
        last_heard: UnixTime::ZERO,
        table_version: TableVersion::NONE,
    };
    nodes[1].set_node_status(&table, |node_status| node_status.peers.push(stranger));
    let mut client: Client = nodes[1].connect(false);
    for section in ["CLUSTER INFO", "INFO cluster"] {
        assert!(
            client
                .line(section)
                .text()
                .contains("cluster_members_alive:2\r\n"),
            "{section}"
        );
    }
    assert!(client.line("MGET {a}1 {b}1").is_error());
    let page = Exporter::new(&nodes[1].hub).render();
    for line in [
        "larder_cluster_members 2",
        "larder_cluster_members_alive 2",
        "larder_cluster_lease_held 1",
        "larder_cluster_is_leader 0",
        "larder_cluster_term 3",
        "larder_cluster_table_version 2",
        "larder_cluster_slots_owned 8192",
        "larder_cluster_errors_total{code=\"CROSSSLOT\"} 1",
        "larder_cluster_migrations_active 0",
        "larder_cluster_slots_misplaced 0",
    ] {
        assert!(
            page.lines().any(|known| known == line),
            "{line} not in\n{page}"
        );
    }
}
