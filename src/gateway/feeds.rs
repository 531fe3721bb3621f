//! Feeds: connections that receive the invalidations of other nodes, for gateway clients that cache
//! keys.
//!
//! One worker opens them when a client caches a key of another node or tracks prefixes, and closes
//! them when no client tracks. `hub::tracking::other_nodes` explains why no invalidation is missed.
//!
//! Bound: two feeds from each other node. A lost one is opened again after [`GATEWAY_TICK`].

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{interval, timeout};
use tracing::debug;

use crate::limits::{
    GATEWAY_FEED_TIMEOUT, GATEWAY_READ_BYTES, GATEWAY_REPLY_MAX_BYTES, GATEWAY_TICK,
};
use crate::link::{append_request, connect, unexpected};
use crate::plan::{read_bulk, read_integer};
use larder_command::core::gateway_link::SCRIPT_READ;
use larder_hub::Hub;
use larder_hub::tracking::other_nodes::FeedKind;

use larder_resp::reply_framing::{ReplyFramer, split_elements};

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Opens the feeds that clients need, for as long as the worker runs.
pub(crate) async fn maintain_feeds(hub: Arc<Hub>) {
    let mut tasks: HashMap<(SocketAddr, FeedKind), JoinHandle<()>> = HashMap::new();
    loop {
        let requested = hub.tracking.feeds.requested();
        if FeedKind::ALL
            .into_iter()
            .any(|kind| hub.tracking.needs_feeds(kind))
        {
            // The tick finds new nodes and lost feeds.
            drop(timeout(GATEWAY_TICK, requested).await);
        } else {
            requested.await;
        }

        tasks.retain(|_, task| !task.is_finished());
        for kind in FeedKind::ALL
            .into_iter()
            .filter(|kind| hub.tracking.needs_feeds(*kind))
        {
            for address in other_nodes(&hub) {
                tasks
                    .entry((address, kind))
                    .or_insert_with(|| spawn_local(run(Arc::clone(&hub), address, kind)));
            }
        }
    }
}

/// Peer addresses of the other nodes.
fn other_nodes(hub: &Hub) -> Vec<SocketAddr> {
    let view = hub.cluster.router.view();
    view.table
        .present()
        .filter(|member| member.id != view.node_id)
        .map(|member| member.peer_address)
        .collect()
}

async fn run(hub: Arc<Hub>, address: SocketAddr, kind: FeedKind) {
    let mut feed = Feed {
        hub,
        address,
        kind,
        framer: ReplyFramer::default(),
        missing_replies: 0,
        client_id: 0,
        is_open: false,
        prefixes: Vec::new(),
    };

    if let Err(error) = feed.serve().await {
        debug!("lost the invalidations of {}: {error}", feed.address);
    }
    // Invalidations may have been lost with the connection. It is withdrawn first, so that no
    // further read relies on it.
    if feed.is_open {
        feed.withdraw();
        feed.invalidate_all();
    }
}

/// Connection that receives the invalidations of another node.
struct Feed {
    hub: Arc<Hub>,
    address: SocketAddr,
    kind: FeedKind,
    framer: ReplyFramer,
    /// Number of replies that are missing before the feed is open.
    missing_replies: usize,
    /// Id of this connection on the other node.
    client_id: u64,
    is_open: bool,
    /// Prefixes that the other node tracks in broadcasting mode.
    prefixes: Vec<Box<[u8]>>,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.withdraw();
    }
}

impl Feed {
    /// Passes on invalidations until the connection is lost or not needed any more.
    async fn serve(&mut self) -> io::Result<()> {
        let mut socket = connect(&self.hub, self.address).await?;
        socket.write_all(&self.handshake()).await?;
        socket.flush().await?;

        let mut input = Vec::with_capacity(GATEWAY_READ_BYTES);
        let mut ticks = interval(GATEWAY_TICK);
        let mut heard_at = self.hub.clock.mono_time();
        loop {
            tokio::select! {
                read = socket.read_buf(&mut input) => {
                    if read? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    heard_at = self.hub.clock.mono_time();
                    self.receive(&mut input)?;
                }
                _ = ticks.tick() => {
                    if !self.is_needed() {
                        return Ok(());
                    }
                    if self.hub.clock.mono_time() > heard_at + GATEWAY_FEED_TIMEOUT {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    if self.is_open && self.kind == FeedKind::ReadKeys
                        && self.hub.tracking.feeds.add_missing(self.address, self.client_id)
                    {
                        // This feed is open but was not listed, so the feed of a replaced thread of
                        // this worker was in use, and has ended. Invalidations may have been lost
                        // with it.
                        self.invalidate_all();
                    }
                    // The reply shows that the other node is still there.
                    socket.write_all(PING).await?;
                    socket.flush().await?;
                }
            }
        }
    }

    fn handshake(&mut self) -> Vec<u8> {
        let requests = [["HELLO", "3"], ["CLIENT", "ID"]];
        let mut bytes = Vec::new();
        for words in &requests {
            append_request(&mut bytes, words);
        }

        let mut track = vec![b"CLIENT".as_slice(), b"TRACKING", b"ON"];
        if self.kind == FeedKind::ReadKeys {
            track.push(b"OPTIN");
        } else {
            self.prefixes = self.hub.tracking.gateway_prefixes();
            track.push(b"BCAST");
            track.extend(
                self.prefixes
                    .iter()
                    .flat_map(|prefix| [b"PREFIX".as_slice(), prefix]),
            );
        }

        append_request(&mut bytes, &track);
        self.missing_replies = requests.len() + 1;
        bytes
    }

    /// Ends the tracking of keys for this connection.
    fn withdraw(&self) {
        if self.kind == FeedKind::ReadKeys {
            self.hub.tracking.feeds.remove(self.address, self.client_id);
        }
    }

    /// Whether clients need this connection. It ends when they track further prefixes, so that a
    /// new one can replace it.
    fn is_needed(&self) -> bool {
        let tracking = &self.hub.tracking;
        let covers = |prefix: &[u8]| self.prefixes.iter().any(|own| prefix.starts_with(own));
        let covers_all = || {
            tracking
                .gateway_prefixes()
                .iter()
                .all(|prefix| covers(prefix))
        };
        tracking.needs_feeds(self.kind)
            && other_nodes(&self.hub).contains(&self.address)
            && (self.kind == FeedKind::ReadKeys || covers_all())
    }

    /// Handles all complete messages.
    fn receive(&mut self, input: &mut Vec<u8>) -> io::Result<()> {
        let mut at = 0;
        while at < input.len() {
            let end = self
                .framer
                .find_end(&input[at..])
                .map_err(|_| io::ErrorKind::InvalidData)?;
            let Some(length) = end else { break };

            let message = &input[at..at + length];
            at += length;
            match message.first() {
                Some(b'>') => self.receive_push(message)?,
                Some(b'-' | b'!') => return Err(unexpected(message)),
                _ if self.missing_replies > 0 => self.receive_reply(message),
                _ => {}
            }
        }

        input.drain(..at);
        if input.len() > GATEWAY_REPLY_MAX_BYTES {
            Err(io::ErrorKind::InvalidData.into())
        } else {
            Ok(())
        }
    }

    /// Handles a reply to the handshake. After the last one, the feed is open.
    fn receive_reply(&mut self, reply: &[u8]) {
        if let Some(id) = read_integer(reply) {
            self.client_id = id.cast_unsigned();
        }
        self.missing_replies -= 1;
        if self.missing_replies == 0 {
            self.is_open = true;
            if self.kind == FeedKind::ReadKeys {
                self.hub.tracking.feeds.add(self.address, self.client_id);
            }
            // The other node has not tracked the keys that clients have cached before this moment,
            // so it would never invalidate them.
            self.invalidate_all();
        }
    }

    /// Handles an invalidation, or the name of a key that a client's script has read.
    fn receive_push(&self, message: &[u8]) -> io::Result<()> {
        let elements = split_elements(message).ok_or(io::ErrorKind::InvalidData)?;
        if let [kind, client, db, key] = elements[..]
            && read_bulk(kind) == Some(SCRIPT_READ)
        {
            // Its client may have left since.
            self.record_read(client, db, key);
            return Ok(());
        }

        match elements.get(1).and_then(|keys| split_elements(keys)) {
            Some(keys) => {
                let keys: Vec<&[u8]> = keys.into_iter().filter_map(read_bulk).collect();
                self.hub.relay_invalidations(self.kind, &keys);
            }
            // A message without a list of keys means that the other node was flushed.
            None => self.invalidate_all(),
        }
        Ok(())
    }

    fn record_read(&self, client: &[u8], db: &[u8], key: &[u8]) -> Option<()> {
        let hub = &self.hub;
        let client = hub.clients.get(read_integer(client)?.cast_unsigned())?;
        let shard_map = hub.keyspace.map_of(read_integer(db)? as usize);
        let reader = client.tracking_id.load(Ordering::Relaxed);
        hub.tracking
            .record_read(reader, &shard_map.key(read_bulk(key)?));
        Some(())
    }

    /// Invalidates all keys that may be of the other node. Their slots may have moved since, so
    /// these are all keys.
    fn invalidate_all(&self) {
        self.hub.invalidate_for_feeds(self.kind);
    }
}
