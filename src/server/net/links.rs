//! Accepts the links of gateways. They have proved the cluster's secret, so the checks for clients
//! do not apply.

use std::io;
use std::os::fd::AsRawFd;

use tokio::sync::mpsc;

use crate::limits::GATEWAY_LINKS_MAX;
use crate::net::listener::{Acceptor, Handoff, HandoffOrigin};
use crate::net::socket::AcceptedSocket;
use larder_gateway::LinkSocket;
use larder_hub::clients::{NewClient, flag, signal};
use larder_hub::cluster::links::Link;
use larder_socket::transport::Transport;

/// Name and user of a link in CLIENT LIST. Redis shows the same user for the link from its primary.
const LINK_NAME: &str = "larder-gateway";
const LINK_USER: &str = "(superuser)";

impl Acceptor {
    /// Passes the links to the workers, and wakes the connections when a fence closes, until the
    /// future is dropped.
    pub(crate) async fn run_links(mut self, mut links: mpsc::Receiver<Link>) -> io::Result<()> {
        loop {
            tokio::select! {
                biased;
                () = self.hub.cluster.fences.wait_for_closing() => self.hub.clients.signal_all(signal::RESUME),
                Some(link) = links.recv() => self.admit_link(link).await,
            }
        }
    }

    async fn admit_link(&mut self, link: Link) {
        let fence = self.hub.cluster.fences.of_link(link.node);
        // The handshake refuses a dead process, but this one may have been declared dead since. The
        // fence is taken first, so that any later declaration closes it.
        if self
            .hub
            .cluster
            .router
            .view()
            .table
            .lists_as_dead(link.node)
        {
            return;
        }

        let worker = self.least_loaded();
        let mut new = NewClient {
            worker,
            now: self.hub.clock.unix_time(),
            ..NewClient::default()
        };
        if let Transport::Detached(socket) = &link.socket {
            // A socket without addresses has ended already.
            let Ok(peer) = socket.peer_addr() else { return };
            let Ok(local) = socket.local_addr() else {
                return;
            };
            new.peer = peer.to_string();
            new.local = local.to_string();
            new.descriptor = socket.as_raw_fd();
        }

        let limit = (self.hub.config.load().maxclients as usize).saturating_add(GATEWAY_LINKS_MAX);
        let Some(client) = self.hub.clients.register(new, limit) else {
            self.hub.stats.accept_thread.connections_rejected.add(1);
            return;
        };
        client.set(flag::LINK, true);
        client.update_labels(|labels| {
            LINK_NAME.clone_into(&mut labels.name);
            LINK_USER.clone_into(&mut labels.user);
        });

        let socket = AcceptedSocket::Link(LinkSocket::new(link));
        let origin = HandoffOrigin::Link(fence);
        self.send_to_worker(
            worker,
            Handoff {
                socket,
                client,
                origin,
            },
        )
        .await;
    }
}
