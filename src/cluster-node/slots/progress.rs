//! Progress of a snapshot: a node that saves or loads tells the others, so that its slots go on
//! waiting for it (R13).
//!
//! No cluster node runs in a process that loads. So the reports have connections of their
//! own, in the name of the process whose keys the snapshot has.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::gossip::seeds::{self, Seed};
use crate::rpc::message::{self, RpcRequest};
use crate::start::NodeConfig;
use crate::transport::frame::LinkClass;
use crate::transport::net::TcpNet;
use crate::transport::pool::{ConnectionPool, Destination, Identity};
use crate::transport::threads::NodeThreads;
use larder_cluster_rules::absences::SnapshotProgress;
use larder_cluster_rules::saved_node::SavedNode;
use larder_hub::Hub;

/// Time between two reports. The shortest wait is a second.
pub const REPORT_PERIOD: Duration = Duration::from_millis(200);

/// Sends reports until the future is dropped. They go to the seeds, too, because all members may
/// have new addresses.
pub async fn report(
    hub: &Hub,
    config: &NodeConfig,
    saved: &SavedNode,
    progress: fn(&Hub) -> SnapshotProgress,
) {
    let Some(own) = saved.table.member(saved.id) else {
        return;
    };

    let (_identity, identity) = watch::channel(Identity {
        cluster_name: config.cluster_name.clone(),
        node_id: saved.id,
        incarnation: saved.incarnation,
        protocol: hub.config.load().protocol_version(),
        cluster: saved.table.cluster,
        peer_addr: own.peer_address,
    });
    let threads = NodeThreads::new(Vec::new());
    let pool = ConnectionPool::new(
        Arc::new(TcpNet),
        identity,
        config.secrets(),
        hub.clock.clone(),
        threads,
    );

    // An invalid seed fails the start of the node, with an error.
    let seeds = config
        .seeds
        .iter()
        .filter_map(|seed| Seed::parse(seed, config.peer_address.port()).ok());
    let (_joined, has_joined) = watch::channel(false);
    let seeds = seeds::resolve_repeatedly(seeds.collect(), &has_joined);

    loop {
        let mut addresses = seeds::addresses(&seeds);
        addresses.extend(saved.table.members.iter().map(|member| member.peer_address));
        addresses.remove(&config.peer_address);

        let report = message::encode(&RpcRequest::Progress(progress(hub)), &[]);
        for address in addresses {
            // A connection replaces the last one of its class, and a stopped node still votes over
            // that for control.
            pool.notify(
                Destination::from(address).with_class(LinkClass::Bulk),
                report.clone(),
            );
        }
        sleep(REPORT_PERIOD).await;
    }
}
