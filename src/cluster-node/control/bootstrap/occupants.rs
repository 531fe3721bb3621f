//! Finds out which node answers at each address of the seeds, and whether the other nodes answer at
//! the addresses that they announce. The bootstrap counts seeds by that, and names what is missing.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::gossip::seeds::{self, Seeds};
use crate::limits::SEED_ADDRESSES_MAX;
use crate::node::Node;
use crate::transport::net::Net;
use larder_base::os::{OS, OperatingSystem};
use larder_cluster_rules::id::Occupant;

/// Pause before each round of questions. Most nodes have found their cluster before the first one.
const PERIOD: Duration = Duration::from_secs(1);

/// The answers of the last round.
pub(crate) type Occupants = watch::Receiver<BTreeMap<SocketAddr, Occupant>>;

/// Starts a task that asks in rounds, until the result is dropped.
pub(crate) fn watch(node: Arc<Node>, net: Arc<dyn Net>, seeds: Seeds) -> Occupants {
    let (sender, occupants) = watch::channel(BTreeMap::new());
    tokio::spawn(async move {
        while timeout(PERIOD, sender.closed()).await.is_err() {
            let mut addresses = seeds::addresses(&seeds);
            let view = node.gossip().view().borrow().clone();
            addresses.extend(view.alive().map(|peer| peer.peer_addr));

            let ask = async |address| match node.rpc().pool().identify(address).await {
                Occupant::None if is_own_alias(&node, &*net, &seeds, address) => {
                    (address, Occupant::Process(node.process()))
                }
                occupant => (address, occupant),
            };
            let answers = join_all(addresses.into_iter().take(SEED_ADDRESSES_MAX).map(ask)).await;
            sender.send_replace(answers.into_iter().collect());
        }
    });
    occupants
}

/// Whether an address stands for this node, although it does not listen there. A machine resolves
/// its own name in its own way: Debian to 127.0.1.1, and systemd to each of its addresses.
fn is_own_alias(node: &Node, net: &dyn Net, seeds: &Seeds, address: SocketAddr) -> bool {
    let own = node.local().peer_address();
    // Nodes on loopback may share one machine and one port.
    if address.port() != own.port() || own.ip().is_loopback() {
        return false;
    }

    let machine = OS.machine_name();
    let is_of_own_name = seeds.borrow().iter().any(|seed| {
        seed.addresses.contains(&address)
            && seed.name.split(['.', ':']).next() == machine.split('.').next()
    });
    address.ip().is_loopback() || is_of_own_name && net.is_local(address.ip())
}
