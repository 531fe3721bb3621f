//! A server without threads or listeners, for the simulation. Its worker, connections and gateway
//! are those of [`Server`](super::Server).

use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use crate::net::listener::{Acceptor, Handoff, HandoffOrigin, ListenerKind};
use crate::net::stream::AcceptedSocket;
use crate::replacement::InheritedState;
use crate::threads::Threads;
use crate::worker::{self, WorkerConfig, WorkerHandle};
use larder_base::limits::HANDOFF_MAX;
use larder_hub::Hub;
use larder_hub::clients::NewClient;
use larder_net::transport::ByteStream;

/// Serves the links of other nodes, and each of `clients` as a connection to the gateway, until
/// that channel is closed.
///
/// The hub must have one worker, whose tasks go to the current `LocalSet`. The work of the timer
/// thread is left to the caller.
pub async fn serve(hub: Arc<Hub>, mut clients: mpsc::Receiver<Box<dyn ByteStream>>) {
    let (sender, queue) = mpsc::channel(HANDOFF_MAX);
    let workers: Arc<[WorkerHandle]> = Arc::new([WorkerHandle::new(sender)]);
    // The worker stops when this sender is dropped.
    let stop = watch::Sender::new(false);
    spawn_local(worker::serve(WorkerConfig {
        index: 0,
        hub: Arc::clone(&hub),
        workers: Arc::clone(&workers),
        queue,
        resumed: sync_channel(1).0,
        stop: stop.subscribe(),
        threads: Arc::new(Threads::new(Arc::clone(&hub))),
        inherited: InheritedState::default(),
    }));
    let links = hub.cluster.gateway_links.listen();
    spawn_local(Acceptor::new(Arc::clone(&hub), Arc::clone(&workers)).run_links(links));
    let acceptor = Acceptor::new(Arc::clone(&hub), workers);
    let mut fence = hub.cluster.fences.own();
    loop {
        // The channel stands for the backlog of the gateway's listener (R21).
        let accepted = tokio::select! {
            biased;
            () = fence.wait_until_closed() => {
                fence = hub.cluster.fences.own();
                while clients.try_recv().is_ok() {}
                continue;
            }
            accepted = clients.recv() => accepted,
        };
        let Some(stream) = accepted else { return };

        let new = NewClient {
            now: hub.clock.unix_time(),
            ..NewClient::default()
        };
        let Some(client) = hub
            .clients
            .register(new, hub.config.load().maxclients as usize)
        else {
            continue;
        };
        let socket = AcceptedSocket::Simulated(stream);
        let origin = HandoffOrigin::Accepted(ListenerKind::Gateway, Some(fence.clone()));
        acceptor
            .send_to_worker(
                0,
                Handoff {
                    socket,
                    client,
                    origin,
                },
            )
            .await;
    }
}
