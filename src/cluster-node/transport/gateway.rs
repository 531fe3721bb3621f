//! The gateway's links: opens them, and makes the cipher with which a worker continues after the
//! handshake.
//!
//! A link carries bytes in Noise frames, without message headers.
//!
//! Other connections end when the secret changes. A link must not, because the results of its
//! pending writes would be unknown. So a node that gets a new secret sends a proof that it knows
//! it: an empty frame, and then a frame with a MAC of the handshake. A link ends when neither its
//! own key nor that of the last proof is accepted any more.

use std::collections::HashMap;
use std::future::pending;
use std::io;
use std::mem::take;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use ring::hmac;
use tokio::sync::{Semaphore, mpsc, watch};

use super::frame::{FRAGMENT_MAX_BYTES, LinkClass};
use super::net::{BoxFuture, into_transport};
use super::noise::{
    ClusterSecret, DisconnectReason, FrameCipher, Handshake, NoiseSession, SharedKey,
};
use super::outbound;
use super::shared::PoolState;
use crate::limits::GATEWAY_DIALS_MAX;
use larder_cluster_rules::id::NodeProcess;
use larder_hub::cluster::links::{DialRequest, Link, LinkCipher};

/// Opens the links that the workers ask for, at most [`GATEWAY_DIALS_MAX`] to each address at a
/// time.
pub(crate) async fn dial_links(inner: Arc<PoolState>, mut requests: mpsc::Receiver<DialRequest>) {
    let mut turns_by_address: HashMap<SocketAddr, Weak<Semaphore>> = HashMap::new();
    while let Some(DialRequest {
        address,
        mut result,
    }) = requests.recv().await
    {
        turns_by_address.retain(|_, turns| turns.strong_count() > 0);
        let known = turns_by_address.get(&address).and_then(Weak::upgrade);
        let turns = known.unwrap_or_else(|| Arc::new(Semaphore::new(GATEWAY_DIALS_MAX)));
        turns_by_address.insert(address, Arc::downgrade(&turns));
        let inner = Arc::clone(&inner);
        tokio::spawn(async move {
            let dialing = async {
                let _turn = turns.acquire().await;
                dial(&inner, address).await
            };
            tokio::select! {
                biased;
                () = result.closed() => {}
                link = dialing => drop(result.send(link)),
            }
        });
    }
}

async fn dial(inner: &Arc<PoolState>, address: SocketAddr) -> io::Result<Link> {
    let dialed = outbound::dial(inner, address, LinkClass::Gateway).await;
    let link = dialed.and_then(|connection| {
        let session = connection.sender.into_session(connection.receiver)?;
        into_link(inner, session, connection.peer.process())
    });
    link.map_err(|end| {
        inner.record_end(&end, address);
        io::Error::other(end)
    })
}

/// Prepares a connection with `node` for a worker.
pub(super) fn into_link(
    inner: &PoolState,
    session: NoiseSession,
    node: NodeProcess,
) -> Result<Link, DisconnectReason> {
    let NoiseSession {
        socket,
        sending,
        receiving,
        handshake,
    } = session;
    let mut secrets = inner.secret.subscribe();
    // The other node may have chosen a key that is not this node's own one.
    secrets.mark_changed();
    let cipher = GatewayCipher {
        sending,
        receiving,
        proved_key: handshake.key,
        handshake,
        their_proof: Vec::new(),
        expects_proof: false,
        next_change: next_change(secrets),
    };
    Ok(Link {
        socket: into_transport(socket)?,
        cipher: Box::new(cipher),
        node,
    })
}

/// Completes when the secrets change; with `None` when the node has ended.
type NextChange = BoxFuture<'static, Option<watch::Receiver<ClusterSecret>>>;

fn next_change(mut secrets: watch::Receiver<ClusterSecret>) -> NextChange {
    Box::pin(async move { secrets.changed().await.ok().map(|()| secrets) })
}

struct GatewayCipher {
    sending: FrameCipher,
    receiving: FrameCipher,
    handshake: Handshake,
    /// The last key that this node has proved to know.
    proved_key: SharedKey,
    /// The last proof of the other node; empty for none.
    their_proof: Vec<u8>,
    /// The last frame was empty.
    expects_proof: bool,
    next_change: NextChange,
}

impl GatewayCipher {
    /// The content of a proof. It names its sender, so that the other node cannot send it back.
    fn statement(&self, is_initiator: bool) -> Vec<u8> {
        [
            b"larder link proof\0".as_slice(),
            &[u8::from(is_initiator)],
            &self.handshake.hash,
        ]
        .concat()
    }

    fn apply(&mut self, secrets: &ClusterSecret, output: &mut Vec<u8>) -> io::Result<()> {
        let mac_key = |key: &SharedKey| hmac::Key::new(hmac::HMAC_SHA256, key);
        let theirs = self.statement(!self.handshake.is_initiator);
        let is_proved = |key: &SharedKey| {
            *key == self.handshake.key
                || hmac::verify(&mac_key(key), &theirs, &self.their_proof).is_ok()
        };
        if !secrets.accepted().iter().any(is_proved) {
            return Err(io::Error::other(DisconnectReason::SecretChanged));
        }
        if !secrets.sends(&self.proved_key) {
            self.proved_key = secrets.own();
            let proof = hmac::sign(
                &mac_key(&self.proved_key),
                &self.statement(self.handshake.is_initiator),
            );
            self.sending.encrypt(&[], output)?;
            self.sending.encrypt(proof.as_ref(), output)?;
        }
        Ok(())
    }
}

impl LinkCipher for GatewayCipher {
    fn encrypt(&mut self, plaintext: &[u8], output: &mut Vec<u8>) -> io::Result<usize> {
        let length = plaintext.len().min(FRAGMENT_MAX_BYTES);
        // An empty frame would announce a proof.
        if length > 0 {
            self.sending.encrypt(&plaintext[..length], output)?;
        }
        Ok(length)
    }

    fn decrypt(&mut self, input: &[u8], plaintext: &mut Vec<u8>) -> io::Result<usize> {
        let mut used = 0;
        loop {
            let start = plaintext.len();
            let Some(length) = self.receiving.decrypt(&input[used..], plaintext, start)? else {
                return Ok(used);
            };
            used += length;
            if take(&mut self.expects_proof) {
                self.their_proof = plaintext.split_off(start);
            } else {
                self.expects_proof = plaintext.len() == start;
            }
        }
    }

    fn follow_secrets(&mut self, cx: &mut Context<'_>, output: &mut Vec<u8>) -> io::Result<()> {
        while let Poll::Ready(changed) = self.next_change.as_mut().poll(cx) {
            let Some(mut receiver) = changed else {
                // The secrets of a node that has ended stay as they are.
                self.next_change = Box::pin(pending());
                break;
            };
            let secrets = receiver.borrow_and_update().clone();
            self.next_change = next_change(receiver);
            self.apply(&secrets, output)?;
        }
        Ok(())
    }
}
