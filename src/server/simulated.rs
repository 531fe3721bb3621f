//! A server without threads or listeners, for the simulation. Its workers, connections and
//! gateway are those of [`Server`](super::Server).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;

use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use crate::net::listener::{Acceptor, Handoff, HandoffOrigin, ListenerKind};
use crate::net::socket::AcceptedSocket;
use crate::threads::Threads;
use crate::worker;
use larder_hub::Hub;
use larder_hub::clients::NewClient;
use larder_socket::transport::AsyncSocket;

/// The connections that wait at a port to be accepted.
pub type AcceptQueue = mpsc::Receiver<Box<dyn AsyncSocket>>;

/// Serves the links of other nodes, and the connections of both ports, until a queue is closed.
///
/// The tasks of all workers go to the current `LocalSet`. The work of the timer thread is left to
/// the caller.
pub async fn serve(hub: Arc<Hub>, mut client_port: AcceptQueue, mut gateway_port: AcceptQueue) {
    // The workers stop when this sender is dropped.
    let stop = watch::Sender::new(false);
    let threads = Arc::new(Threads::new(Arc::clone(&hub)));
    let (workers, configs) =
        worker::prepare_all(&hub, sync_channel(1).0, stop.subscribe(), threads);
    for config in configs {
        spawn_local(worker::serve(config));
    }

    let links = hub.cluster.gateway_links.listen();
    spawn_local(Acceptor::new(Arc::clone(&hub), Arc::clone(&workers)).run_links(links));

    let acceptor = Acceptor::new(Arc::clone(&hub), Arc::clone(&workers));
    let mut fence = hub.cluster.fences.own();
    loop {
        // The gateway's queue is closed with its fence, like its listener's backlog (R19).
        let (accepted, kind) = tokio::select! {
            biased;
            () = fence.wait_until_closed() => {
                fence = hub.cluster.fences.own();
                while gateway_port.try_recv().is_ok() {}
                continue;
            }
            accepted = gateway_port.recv() => (accepted, ListenerKind::Gateway),
            accepted = client_port.recv() => (accepted, ListenerKind::Main),
        };
        let Some(socket) = accepted else { return };

        // As at a listener, it goes to the worker with the fewest, and ties are decided in turn.
        let worker = (0..workers.len())
            .map(|step| (hub.clients.accepted() as usize + step) % workers.len())
            .min_by_key(|index| workers[*index].connections.load(Ordering::Relaxed))
            .unwrap_or(0);
        let new = NewClient {
            worker,
            now: hub.clock.unix_time(),
            ..NewClient::default()
        };
        let limit = hub.config.load().maxclients as usize;
        let Some(client) = hub.clients.register(new, limit) else {
            continue;
        };
        let fence = (kind == ListenerKind::Gateway).then(|| fence.clone());
        let handoff = Handoff {
            socket: AcceptedSocket::Simulated(socket),
            client,
            origin: HandoffOrigin::Accepted(kind, fence),
        };
        acceptor.send_to_worker(worker, handoff).await;
    }
}
