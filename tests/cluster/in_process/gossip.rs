//! Gossip membership over loopback: nodes that fail, restart at another address, or belong to
//! another cluster.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use larder::base::clock::Clock;
use larder::base::rng::Rng;
use larder::base::version::PROTOCOL_VERSION;
use larder::cluster_node::gossip::membership::{Gossip, GossipConfig, MembershipView};
use larder::cluster_node::gossip::metadata::NodeMetadata;
use larder::cluster_node::transport::frame::PeerHello;
use larder::cluster_node::transport::net::{BoxFuture, Net, TcpNet};
use larder::cluster_node::transport::noise::Secrets;
use larder::cluster_node::transport::peer_error::PeerError;
use larder::cluster_node::transport::pool::{ConnectionPool, Identity, RequestHandler};
use larder::cluster_node::transport::threads::NodeThreads;
use larder::cluster_rules::id::{ClusterId, NodeId};
use larder::cluster_rules::slot_table::TableVersion;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Longest wait for any condition.
const LIMIT: Duration = Duration::from_secs(30);

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(test);
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, waiting)
        .await
        .unwrap_or_else(|_| panic!("not within {LIMIT:?}: {what}"));
}

struct Route {
    gossip: Gossip,
}

impl RequestHandler for Route {
    fn call(&self, _from: &PeerHello, body: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move { body })
    }

    fn notify(&self, from: &PeerHello, body: Vec<u8>) {
        assert!(
            self.gossip.receive(from, &body),
            "nothing but gossip is sent here"
        );
    }
}

/// A node that runs only gossip.
struct Node {
    id: NodeId,
    addr: SocketAddr,
    links: ConnectionPool,
    gossip: Gossip,
}

impl Node {
    /// Starts a node. `seed` determines its id, `incarnation` counts its starts, `seeds` are known
    /// addresses.
    async fn start(seed: u64, incarnation: u64, seeds: &[SocketAddr]) -> Self {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        Self::start_at(any_port, seed, incarnation, seeds, ClusterId(0)).await
    }

    async fn start_at(
        at: SocketAddr,
        seed: u64,
        incarnation: u64,
        seeds: &[SocketAddr],
        cluster: ClusterId,
    ) -> Self {
        let listener = TcpNet.listen(at).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let id = NodeId::random(&mut Rng::seeded(seed));
        let identity = watch::Sender::new(Identity {
            protocol: PROTOCOL_VERSION,
            cluster_name: "larder".to_owned(),
            node_id: id,
            incarnation,
            cluster,
            peer_addr: addr,
        });
        let links = ConnectionPool::new(
            Arc::new(TcpNet),
            identity.subscribe(),
            Secrets {
                own: b"secret",
                accepted: None,
            },
            Clock::system(),
            NodeThreads::new(Vec::new()),
        );
        let config = GossipConfig {
            cluster_name: "larder".to_owned(),
            node_id: id,
            incarnation,
            peer_addr: addr,
            rng_seed: seed,
        };
        let member = NodeMetadata {
            client_port: 7000,
            weight: 1,
            cluster,
            ..NodeMetadata::default()
        };
        let seeds = watch::Sender::new(seeds.iter().map(|seed| (*seed).into()).collect());
        let gossip = Gossip::start(config, links.clone(), member, seeds.subscribe());
        let serving = links.clone();
        let route = Arc::new(Route {
            gossip: gossip.clone(),
        });
        tokio::spawn(async move { serving.serve(listener, route).await });
        Self {
            id,
            addr,
            links,
            gossip,
        }
    }

    fn view(&self) -> Arc<MembershipView> {
        self.gossip.view().borrow().clone()
    }

    fn sees(&self, other: &Node) -> bool {
        self.view()
            .peers
            .get(&other.id)
            .is_some_and(|peer| peer.alive && peer.peer_addr == other.addr)
    }

    /// Stops the node without a message to its peers, as a crash does.
    async fn kill(self) -> (NodeId, SocketAddr) {
        self.links.close();
        self.gossip.shutdown().await;
        (self.id, self.addr)
    }
}

async fn three() -> [Node; 3] {
    let a = Node::start(1, 10, &[]).await;
    let b = Node::start(2, 10, &[a.addr]).await;
    let c = Node::start(3, 10, &[a.addr]).await;
    eventually("all see all", || {
        let nodes = [&a, &b, &c];
        nodes
            .iter()
            .all(|node| nodes.iter().all(|other| node.sees(other)))
    })
    .await;
    [a, b, c]
}

#[test]
fn nodes_discover_each_other_through_one_seed_and_detect_a_failure() {
    run(async {
        let [a, b, c] = three().await;
        b.gossip.update_metadata(|member| {
            member.table_version = TableVersion(9);
            member.cannot_vote = true;
        });
        eventually("what b says is heard", || {
            let view = c.view();
            let member = &view.peers[&b.id].metadata;
            member.table_version == TableVersion(9) && member.cannot_vote
        })
        .await;
        b.gossip
            .update_metadata(|member| member.cannot_vote = false);
        eventually("what b takes back is gone", || {
            !c.view().peers[&b.id].metadata.cannot_vote
        })
        .await;
        assert_eq!(
            c.view().peers[&b.id].client_addr(),
            SocketAddr::new(b.addr.ip(), 7000)
        );
        let (dead, _) = b.kill().await;
        eventually("the others notice that b is dead", || {
            [&a, &c]
                .iter()
                .all(|node| node.view().peers.get(&dead).is_some_and(|peer| !peer.alive))
        })
        .await;
        assert!(a.sees(&c) && c.sees(&a));
        let cost = a.gossip.counters();
        assert!(
            cost.sent_bytes.load(Ordering::Relaxed) > 0
                && cost.received_bytes.load(Ordering::Relaxed) > 0
        );
        let unread = [
            PeerError::UndecodableGossip,
            PeerError::InvalidMetadata,
            PeerError::GossipOverload,
        ];
        assert!(
            unread
                .into_iter()
                .all(|fault| a.links.peer_errors().get(fault) == 0)
        );
    });
}

#[test]
fn a_node_keeps_its_identity_at_a_new_address() {
    run(async {
        let [a, b, c] = three().await;
        let (id, old_addr) = b.kill().await;
        // Another node now has the old address.
        let stranger = Node::start_at(old_addr, 4, 10, &[a.addr], ClusterId(0)).await;
        let b = Node::start(2, 11, &[a.addr]).await;
        assert!(b.id == id && b.addr != old_addr);
        eventually("both are seen as who they are", || {
            [&a, &c]
                .iter()
                .all(|node| node.sees(&b) && node.sees(&stranger))
        })
        .await;
        let view = a.view();
        assert_eq!((view.peers.len(), view.peers[&id].incarnation), (4, 11));
    });
}

#[test]
fn the_latest_live_process_stands_for_its_node() {
    run(async {
        let [a, b, c] = three().await;
        let twin = Node::start(2, 11, &[a.addr]).await;
        eventually("the others see the newer one", || {
            a.sees(&twin) && c.sees(&twin)
        })
        .await;
        assert!(b.sees(&b), "a process stands for itself");
    });
}

#[test]
fn clusters_with_the_same_name_stay_separate() {
    run(async {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let a = Node::start_at(any_port, 1, 1, &[], ClusterId(1)).await;
        let b = Node::start_at(any_port, 2, 1, &[a.addr], ClusterId(2)).await;
        eventually("their links are refused", || {
            a.links.peer_errors().get(PeerError::WrongClusterId) > 0
                && b.links.peer_errors().get(PeerError::WrongClusterId) > 0
        })
        .await;
        // A node that knows both clusters must not connect them.
        let between = Node::start_at(any_port, 3, 1, &[a.addr, b.addr], ClusterId(0)).await;
        eventually("it sees both", || between.sees(&a) && between.sees(&b)).await;
        eventually("each sees it", || a.sees(&between) && b.sees(&between)).await;
        eventually("and that the other is foreign", || {
            a.view().foreign_nodes == 1 && b.view().foreign_nodes == 1
        })
        .await;
        assert!(!a.view().peers.contains_key(&b.id) && !b.view().peers.contains_key(&a.id));
    });
}

#[test]
fn invalid_gossip_messages_are_counted_and_ignored() {
    run(async {
        let [a, b, _c] = three().await;
        let mut rng = Rng::seeded(7);
        for length in 1..200 {
            let mut body = vec![b'G'];
            body.extend((1..length).map(|_| rng.below(256) as u8));
            a.links.notify(b.addr, body);
        }
        eventually("they are counted", || {
            b.links.peer_errors().get(PeerError::UndecodableGossip) > 190
        })
        .await;
        let c = Node::start(4, 1, &[b.addr]).await;
        eventually("and b goes on", || a.sees(&c) && b.sees(&c)).await;
        assert_eq!(b.gossip.counters().restarts.load(Ordering::Relaxed), 0);
    });
}
