//! Nodes in this process whose slot table comes from the test.

use larder::app;
use larder::base::clock::{BootTime, UnixTime};
use larder::cluster_rules::id::{ClusterId, NodeId, NodeProcess};
use larder::cluster_rules::rebalance;
use larder::cluster_rules::routing::RoutingView;
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::in_sync::ReplicaChange;
use larder::cluster_rules::slot_table::{
    Assignment, ClientAddress, Member, MembershipState, NewAbsence, Placement, SlotTable,
    TableChange,
};
use larder::cluster_rules::voters::voter_count;
use larder::config::redis::Dialect;
use larder::config::sources::{self, Setting};
use larder::config::store::ConfigStore;
use larder::hub::Hub;
use larder::hub::cluster::{AdminError, AdminRequest, NodeState, NodeStatus, PeerStatus};
use larder::hub::mailboxes::shutdown_signal::ShutdownMode;
use larder::server::Server;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::thread;

use support::client::Client;
use support::compression;
use support::server::reserve_port;

/// Attempts to start a server: another process may take the port first.
const STARTS_TRIED: usize = 5;
/// Difference between the announced peer port and the client port. No process listens there.
const BUS_OFFSET: u16 = 1000;

/// A node that serves clients.
pub struct Node {
    pub id: NodeId,
    pub hub: Arc<Hub>,
    pub address: SocketAddr,
    // Dropping it stops the server.
    server: Option<Server>,
}

impl Node {
    /// A new connection that checks replies against the command table.
    #[track_caller]
    pub fn connect(&self, resp3: bool) -> Client {
        let mut client = Client::connect(self.address).expect("a connection");
        client.is_larder = true;
        if resp3 { client.hello3() } else { client }
    }

    /// The client port as text, for command lines.
    pub fn port(&self) -> String {
        self.address.port().to_string()
    }

    /// Installs `table`, serves the node's slots and holds a lease.
    pub fn follow(&self, table: &Arc<SlotTable>) {
        let routes = &self.hub.cluster.router;
        routes.stop_serving(&routes.served());
        let view = Arc::new(RoutingView::new(Arc::clone(table), self.id));
        let mut mine = SlotSet::default();
        for (start, end) in table.merged_ranges(self.id) {
            for slot in (start..=end).filter_map(larder::base::slot::Slot::new) {
                mine.insert(slot);
            }
        }
        routes.install_view(view);
        routes.serve(&mine);
        routes.extend_lease(BootTime::from_nanos(u64::MAX - 1));
        self.set_node_status(table, |_| {});
    }

    /// Stands in for the node's tasks: each request of an operator has this outcome. Returns the
    /// requests.
    pub fn answer_requests(&self, outcome: Result<(), AdminError>) -> mpsc::Receiver<AdminRequest> {
        let mut pending = self
            .hub
            .cluster
            .take_requests()
            .expect("the test is the only receiver");
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || {
            while let Some((request, reply)) = pending.blocking_recv() {
                // Both fail only if the test has no interest in them.
                let _ = sender.send(request);
                let _ = reply.send(outcome.clone());
            }
        });
        requests
    }

    /// Sets the node's status: serving, led by the first member, in contact with all members, then
    /// adjusted by `change`.
    pub fn set_node_status(&self, table: &SlotTable, change: impl FnOnce(&mut NodeStatus)) {
        let others = table.members.iter().filter(|member| member.id != self.id);
        let mut node_status = NodeStatus {
            node_id: self.id,
            incarnation: 1,
            cluster_id: table.cluster,
            state: NodeState::Serving,
            leader: table.members.first().map(|member| member.id),
            voters: table
                .members
                .iter()
                .map(|member| member.id)
                .take(voter_count(table.members.len()))
                .collect(),
            term: 3,
            reachable: others.clone().map(|member| member.id).collect(),
            peers: others
                .map(|member| PeerStatus {
                    id: member.id,
                    alive: true,
                    last_heard: UnixTime::ZERO,
                    table_version: table.version,
                })
                .collect(),
            ..NodeStatus::default()
        };
        change(&mut node_status);
        self.hub.cluster.set_status(node_status);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.hub
            .shutdown_signal
            .request(ShutdownMode::Immediate, "test");
        drop(self.server.take());
    }
}

/// The id of member `number`.
pub fn id(number: u8) -> NodeId {
    NodeId([0xA0 + number; 20])
}

pub fn member(number: u8, port: u16) -> Member {
    let peer_address = (Ipv4Addr::LOCALHOST, port.wrapping_add(BUS_OFFSET)).into();
    Member {
        name: format!("node-{number}"),
        client_address: ClientAddress {
            host: "127.0.0.1".to_owned(),
            port,
            ..ClientAddress::default()
        },
        lease_ms: 2_000,
        ..Member::new(
            NodeProcess {
                id: id(number),
                incarnation: 1,
            },
            peer_address,
        )
    }
}

/// The table of a new cluster with these members.
pub fn bootstrapped_table(members: Vec<Member>) -> SlotTable {
    let mut table = SlotTable::default();
    commit(
        &mut table,
        &TableChange::Bootstrap {
            cluster: ClusterId(0xC1),
            spread: Default::default(),
            members,
            replicas: 0,
        },
    );
    table
}

/// Applies a change that fits, and the leader's placement if the change calls for one.
#[track_caller]
pub fn commit(table: &mut SlotTable, change: &TableChange) {
    table.apply(change).expect("a change that fits");
    if !table.is_placed() {
        table
            .apply(&TableChange::Place(rebalance::place(table)))
            .expect("the leader's placement");
    }
}

/// Declares a member dead. Its slots without a replica wait for `wait_s`.
#[track_caller]
pub fn declare_dead(table: &mut SlotTable, id: NodeId, wait_s: u32) {
    let joined_at = table.member(id).expect("a member").joined_at;
    let absence = NewAbsence {
        id,
        joined_at,
        state: MembershipState::Active,
        since: UnixTime::ZERO,
        wait_s,
        has_failed: true,
    };
    commit(table, &TableChange::SetAbsent(vec![absence]));
}

/// Makes a member the target of a slot, as a placement does.
#[track_caller]
pub fn set_target(table: &mut SlotTable, slot: u16, target: NodeId) {
    let member = table.index_of(target).expect("a member") as u16;
    let targets = vec![Assignment {
        start: slot,
        end: slot,
        member,
    }];
    table.unplaced_since = Some(table.version);
    commit(
        table,
        &TableChange::Place(Placement {
            targets,
            owners: Vec::new(),
            known: table.version,
            now: UnixTime::ZERO,
        }),
    );
}

/// Adds a member to the in-sync members of these slots, which have one owner.
#[track_caller]
pub fn add_replica(table: &mut SlotTable, slots: &[(u16, u16)], replica: NodeId) {
    let NodeProcess { id, incarnation } = table.owner(slots[0].0).expect("an owner").process();
    let replica_incarnation = table.member(replica).expect("a member").incarnation;
    let changes = vec![ReplicaChange {
        replica,
        replica_incarnation,
        joins: true,
        slots: slots.to_vec(),
    }];
    commit(
        table,
        &TableChange::SetInSync {
            id,
            incarnation,
            changes,
            known: table.version,
        },
    );
}

/// Makes the changes by which these slots, which have one owner, move to a member.
#[track_caller]
pub fn migrate(table: &mut SlotTable, slots: &[(u16, u16)], to: NodeId) {
    add_replica(table, slots, to);
    let NodeProcess { id, incarnation } = table.owner(slots[0].0).expect("an owner").process();
    commit(
        table,
        &TableChange::HandOver {
            id,
            incarnation,
            to,
            slots: slots.to_vec(),
            known: table.version,
        },
    );
}

/// Nodes of a new cluster, all serving.
#[track_caller]
pub fn cluster(count: u8) -> (Vec<Node>, Arc<SlotTable>) {
    let nodes: Vec<Node> = (0..count).map(start_node).collect();
    let members = nodes
        .iter()
        .zip(0..)
        .map(|(node, number)| member(number, node.address.port()))
        .collect();
    let table = Arc::new(bootstrapped_table(members));
    for node in &nodes {
        node.follow(&table);
    }
    (nodes, table)
}

/// A node without a table and without a lease.
#[track_caller]
pub fn start_node(number: u8) -> Node {
    start(number, false).0
}

/// As [`start_node`], with a gateway. Also returns the gateway's address.
#[track_caller]
pub fn start_node_with_gateway(number: u8) -> (Node, SocketAddr) {
    start(number, true)
}

#[track_caller]
fn start(number: u8, with_gateway: bool) -> (Node, SocketAddr) {
    let mut last = String::new();
    for _ in 0..STARTS_TRIED {
        let gateway = if with_gateway { reserve_port() } else { 0 };
        match try_start_node(number, reserve_port(), gateway) {
            Ok(node) => return (node, SocketAddr::from((Ipv4Addr::LOCALHOST, gateway))),
            Err(why) => last = format!("{why:#}"),
        }
    }
    panic!("no node starts: {last}");
}

fn try_start_node(number: u8, port: u16, gateway: u16) -> anyhow::Result<Node> {
    let port_text = port.to_string();
    // Each worker of a gateway has its own links, and the fake nodes of its tests expect those of
    // one. 0 is the default.
    let threads = if gateway == 0 { "0" } else { "1" };
    let gateway = gateway.to_string();
    let settings = [
        Setting::flag("cluster-enabled", "yes"),
        Setting::flag("port", &port_text),
        Setting::flag("gateway-port", &gateway),
        Setting::flag("bind", "127.0.0.1"),
        Setting::flag("metrics-port", "0"),
        Setting::flag("threads", threads),
        Setting::flag("enable-debug-command", "yes"),
    ];
    let config = sources::configure(&settings, Dialect::Larder)?.config;
    let hub = app::build(Arc::new(ConfigStore::new(
        compression::configure(config),
        None,
    )));
    hub.cluster.set_status(NodeStatus {
        node_id: id(number),
        state: NodeState::Discovering,
        ..NodeStatus::default()
    });
    let server = Server::start(Arc::clone(&hub), &hub.config.load())?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    Ok(Node {
        id: id(number),
        hub,
        address,
        server: Some(server),
    })
}
