//! Asks the other nodes for their version of the protocol, before a start changes the data
//! directory. So the program that has run there before can take the directory back.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use crate::gossip::seeds::{self, Seed};
use crate::limits::{PROTOCOL_CHECK, SEED_ADDRESSES_MAX, SEEDS_MAX};
use crate::start::NodeConfig;
use crate::transport::frame::LinkClass;
use crate::transport::net::Net;
use crate::transport::noise::{self, ClusterSecret, DisconnectReason};
use crate::transport::peer_error::PeerError;
use larder_cluster_rules::slot_table::SlotTable;

/// The running nodes of the cluster have another version of the protocol.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node at {0} runs a version of Larder that cannot work beside this one. Stop all nodes, and then start the \
    new version on each. The directory is unchanged, so the version that has run here can start again"
)]
pub struct OtherProtocol(SocketAddr);

/// Asks the seeds, and the members of the last slot table that the node has stored.
///
/// # Errors
/// A node has another version, and none has this one. So a single node of another version does not
/// keep the others from restarting.
pub async fn check_protocol(
    config: &NodeConfig,
    protocol: u16,
    stored: &SlotTable,
    net: &dyn Net,
) -> Result<(), OtherProtocol> {
    // An invalid seed fails the start of the node, with an error.
    let seeds = config.seeds.iter().take(SEEDS_MAX);
    let seeds = seeds.filter_map(|seed| Seed::parse(seed, config.peer_address.port()).ok());
    let members = stored.members.iter();
    let members = members.map(|member| Seed::Address(member.peer_address));
    let mut lookups: FuturesUnordered<_> = seeds.chain(members).map(addresses_of).collect();

    let secret = ClusterSecret::new(config.secrets(), &config.cluster_name, protocol);
    let mut handshakes = FuturesUnordered::new();
    let mut result = Ok(());
    let ask_all = async {
        loop {
            tokio::select! {
                Some(addresses) = lookups.next() => {
                    handshakes.extend(addresses.into_iter().map(|to| handshake(net, &secret, to)));
                }
                Some((address, answer)) = handshakes.next() => match answer {
                    Ok(()) => return result = Ok(()),
                    Err(DisconnectReason::PeerError(PeerError::WrongVersion)) => {
                        result = Err(OtherProtocol(address));
                    }
                    Err(_) => {}
                },
                else => return,
            }
        }
    };

    // Hosts that are down never answer.
    let _ = timeout(PROTOCOL_CHECK, ask_all).await;
    result
}

async fn addresses_of(seed: Seed) -> Vec<SocketAddr> {
    match seed {
        Seed::Address(address) => vec![address],
        Seed::Name(host, port) => {
            let found = seeds::look_up(format!("{host}:{port}")).await;
            Vec::from_iter(found.into_iter().flatten().take(SEED_ADDRESSES_MAX))
        }
    }
}

/// Ends before the hello, for which the node would need the incarnation in its state file.
async fn handshake(
    net: &dyn Net,
    secret: &ClusterSecret,
    to: SocketAddr,
) -> (SocketAddr, Result<(), DisconnectReason>) {
    let answer = async {
        let socket = net.connect(to).await?;
        noise::initiate(socket, secret, LinkClass::Control, &Arc::default()).await
    };
    (to, answer.await.map(drop))
}
