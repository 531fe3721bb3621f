//! The gateway's links between two connection pools: who gets one, and how it follows the cluster's
//! secret. The tests pass the output of one cipher to the other themselves.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Waker};

use larder::base::clock::Clock;
use larder::base::version::PROTOCOL_VERSION;
use larder::cluster_node::transport::frame::PeerHello;
use larder::cluster_node::transport::net::{BoxFuture, Net, TcpNet};
use larder::cluster_node::transport::noise::Secrets;
use larder::cluster_node::transport::pool::{ConnectionPool, Identity, RequestHandler};
use larder::cluster_node::transport::threads::NodeThreads;
use larder::cluster_rules::id::ClusterId;
use larder::hub::cluster::links::{GatewayLinks, Link};
use tokio::sync::{mpsc, watch};

use crate::in_process::nodes::id;

/// Accepts only links.
#[derive(Default)]
struct Handler(GatewayLinks);

impl RequestHandler for Handler {
    fn call(&self, _: &PeerHello, body: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async { body })
    }

    fn notify(&self, _: &PeerHello, _: Vec<u8>) {}

    fn reserve_link(&self, _: &PeerHello) -> Option<mpsc::OwnedPermit<Link>> {
        self.0.reserve()
    }
}

struct Node {
    pool: ConnectionPool,
    handler: Arc<Handler>,
    accepted: mpsc::Receiver<Link>,
    address: SocketAddr,
}

impl Node {
    async fn start(number: u8, secret: &str) -> Self {
        let listener = TcpNet
            .listen((Ipv4Addr::LOCALHOST, 0).into())
            .await
            .expect("a port");
        let address = listener.local_addr().expect("an address");
        let identity = watch::Sender::new(Identity {
            protocol: PROTOCOL_VERSION,
            cluster_name: "larder".to_owned(),
            node_id: id(number),
            incarnation: 1,
            cluster: ClusterId(1),
            peer_addr: address,
        });
        let secrets = Secrets {
            own: secret.as_bytes(),
            accepted: None,
        };
        let pool = ConnectionPool::new(
            Arc::new(TcpNet),
            identity.subscribe(),
            secrets,
            Clock::system(),
            NodeThreads::new(Vec::new()),
        );
        let handler = Arc::new(Handler::default());
        let accepted = handler.0.listen();
        tokio::spawn(
            pool.clone()
                .dial_links(handler.0.take_dial_requests().expect("the first call")),
        );
        let serving = pool.clone();
        let served = Arc::clone(&handler);
        tokio::spawn(async move { serving.serve(listener, served).await });
        Self {
            pool,
            handler,
            accepted,
            address,
        }
    }

    async fn dial(&self, other: &Node) -> io::Result<Link> {
        self.handler.0.dial(other.address).await
    }

    fn set_secrets(&self, own: &str, accepted: &str) {
        self.pool.set_secrets(Secrets {
            own: own.as_bytes(),
            accepted: Some(accepted.as_bytes()),
        });
    }
}

/// Sends a text, behind all that the sender's secrets call for.
fn send(from: &mut Link, to: &mut Link) -> io::Result<()> {
    let mut wire = Vec::new();
    from.cipher
        .follow_secrets(&mut Context::from_waker(Waker::noop()), &mut wire)?;
    from.cipher.encrypt(b"text", &mut wire)?;
    let mut plaintext = Vec::new();
    assert_eq!(to.cipher.decrypt(&wire, &mut plaintext)?, wire.len());
    assert_eq!(plaintext, b"text");
    Ok(())
}

#[tokio::test]
async fn only_a_node_with_the_secret_gets_a_link_to_a_node_that_serves() {
    let mut node = Node::start(0, "secret").await;
    let stranger = Node::start(1, "guess").await;
    assert!(stranger.dial(&node).await.is_err() && node.dial(&stranger).await.is_err());
    assert!(node.accepted.is_empty());
    assert_eq!(
        node.dial(&node)
            .await
            .expect("a link to the own node")
            .node
            .id,
        id(0)
    );
    node.accepted.close();
    assert!(node.dial(&node).await.is_err());
}

#[tokio::test]
async fn a_link_outlives_its_secret_only_if_both_nodes_have_the_next_one() {
    for follows in [[true, true], [true, false], [false, true]] {
        let mut nodes = [Node::start(0, "old").await, Node::start(1, "old").await];
        let mut opened = nodes[0].dial(&nodes[1]).await.expect("a link");
        let mut accepted = nodes[1].accepted.recv().await.expect("a link");
        for (own, other) in [("old", "new"), ("new", "old"), ("new", "new")] {
            for (node, _) in nodes.iter().zip(follows).filter(|(_, follows)| *follows) {
                node.set_secrets(own, other);
            }
            let has_ended = [
                send(&mut opened, &mut accepted).is_err(),
                send(&mut accepted, &mut opened).is_err(),
            ];
            let revokes =
                follows.map(|follows_new| follows_new && own == other && follows != [true, true]);
            assert_eq!(has_ended, revokes, "{follows:?} with {own} and {other}");
        }
    }
}
