//! Authentication and encryption between nodes: Noise `NNpsk0` over X25519, AES-256-GCM and
//! BLAKE2s, with `snow` and `ring`. Each replicated write is encrypted, and ChaCha20-Poly1305 would
//! add a fifth to its CPU time.
//!
//! A process that knows the cluster's secret and name is a node; nodes have no keys of their own.
//! Each connection has ephemeral keys, so a later leak of the secret does not expose recorded
//! traffic. Both sides count the frames, and each frame is encrypted under its number. A frame that
//! was modified, replayed, left out or taken from another connection fails to decrypt and ends the
//! connection.
//!
//! Before the handshake completes, a peer costs [`OPENING_BYTES`] of memory and a timer. An
//! attacker who records a handshake can test guesses offline. [`stretch`] makes each guess
//! expensive, but the secret should still be random.

use std::future::poll_fn;
use std::io;
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use blake2::{Blake2s256, Digest};
use bytes::{Buf, BytesMut};
use ring::pbkdf2;
use snow::{Builder, HandshakeState, StatelessTransportState};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use super::frame::{
    GREETING_BYTES, HEADER_BYTES, LinkClass, MessageKind, PeerHello, Reassembler, WireMessage,
    check_greeting, fragments, greeting,
};
use super::net::{self, AsyncSocket};
use crate::limits::{PEER_LONG_READ_BYTES, PEER_WRITE_BYTES};
use crate::transport::connections::UnsentBytes;
use crate::transport::peer_error::PeerError;
use larder_base::cpu_yield::yield_cpu;
use larder_base::limits::PEER_READ_BYTES;

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_BLAKE2s";
const TAG_BYTES: usize = 16;
/// Handshake message of either side: a public key and a tag.
const HANDSHAKE_BYTES: usize = 32 + TAG_BYTES;
/// Bytes that each side sends before the first frame: the greeting and its handshake message.
pub const OPENING_BYTES: usize = GREETING_BYTES + HANDSHAKE_BYTES;
/// Length of the prefix that holds the length of a frame.
const LENGTH_BYTES: usize = 2;
/// The thread yields its CPU after a fragment of this length, whose encryption takes some 50 µs.
const LONG_FRAGMENT_BYTES: usize = 32 * 1024;

/// Reason that a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum DisconnectReason {
    #[error(transparent)]
    PeerError(#[from] PeerError),
    /// The peer closed the connection between two messages.
    #[error("closed by the peer")]
    Closed,
    /// This node closed the connection because it was idle.
    #[error("idle")]
    Idle,
    /// This node closed the connection because its `cluster-secret` has changed.
    #[error("cluster-secret has changed")]
    SecretChanged,
    /// This node closed the link of a gateway because it accepts no clients now.
    #[error("this node accepts no clients")]
    NotServing,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The key with which a connection was authenticated.
pub type SharedKey = [u8; 32];

/// Keys that the nodes of a cluster share, derived from `cluster-secret` and `cluster-name`. The
/// type has no text form, so that it cannot reach a log.
#[derive(Clone)]
pub struct ClusterSecret {
    /// The first one is sent. The others are only accepted.
    psks: Vec<SharedKey>,
    greeting: [u8; GREETING_BYTES],
}

/// The secrets that authenticate peers.
#[derive(Clone, Copy)]
pub struct Secrets<'a> {
    /// This node opens its connections with it. Empty for none.
    pub own: &'a [u8],
    /// A second one that other nodes may use during a change.
    pub accepted: Option<&'a [u8]>,
}

impl ClusterSecret {
    /// Derives the keys of the cluster `cluster_name` from its secret and, during a change, a
    /// second one.
    pub fn new(secrets: Secrets<'_>, cluster_name: &str, protocol: u16) -> Self {
        let psk = |secret: &[u8]| {
            let name = Blake2s256::new_with_prefix(b"larder cluster-secret\0")
                .chain_update((cluster_name.len() as u64).to_be_bytes())
                .chain_update(cluster_name);
            name.chain_update(secret).finalize().into()
        };
        Self {
            psks: [secrets.own]
                .into_iter()
                .chain(secrets.accepted)
                .map(psk)
                .collect(),
            greeting: greeting(cluster_name, protocol),
        }
    }

    /// The key with which this node opens its connections.
    pub(super) fn own(&self) -> SharedKey {
        self.psks[0]
    }

    /// The keys with which other nodes may connect.
    pub(super) fn accepted(&self) -> &[SharedKey] {
        &self.psks
    }

    /// Whether this node opens its connections with a key.
    pub(crate) fn sends(&self, key: &SharedKey) -> bool {
        self.psks[0] == *key
    }

    /// Whether other nodes may connect with a key.
    pub fn accepts(&self, key: &SharedKey) -> bool {
        self.psks.contains(key)
    }

    fn handshake(
        &self,
        psk: &SharedKey,
        is_initiator: bool,
    ) -> Result<HandshakeState, snow::Error> {
        let builder = Builder::new(PATTERN.parse()?)
            .psk(0, psk)?
            .prologue(&self.greeting)?;
        if is_initiator {
            builder.build_initiator()
        } else {
            builder.build_responder()
        }
    }
}

/// Derives a key from an operator's secret with PBKDF2, which takes 0.1 to 0.6 s. As in WPA2, 64
/// hexadecimal digits are a key already, so a node with such a secret starts without this delay.
pub fn stretch(secret: &str, cluster_name: &str) -> Vec<u8> {
    /// OWASP's recommendation for HMAC-SHA-256.
    const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("not zero");
    if secret.len() == 64 && secret.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return secret.into();
    }
    let mut key = vec![0; 32];
    let salt = format!("larder cluster-secret {cluster_name}");
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        ITERATIONS,
        salt.as_bytes(),
        secret.as_bytes(),
        &mut key,
    );
    key
}

/// Bytes sent and received, including the overhead of encryption.
#[derive(Debug, Default)]
pub struct Traffic {
    sent: AtomicU64,
    received: AtomicU64,
}

impl Traffic {
    /// Number of bytes sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Number of bytes received.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }
}

/// The two directions of an encrypted connection.
pub type Halves = (EncryptedSender, EncryptedReceiver);

/// Performs the handshake on a connection that this node opened.
pub async fn initiate(
    mut socket: Box<dyn AsyncSocket>,
    secret: &ClusterSecret,
    class: LinkClass,
    traffic: &Arc<Traffic>,
) -> Result<Halves, DisconnectReason> {
    let mut noise = secret
        .handshake(&secret.psks[0], true)
        .map_err(|_| PeerError::Malformed)?;
    let mut opening = [0; OPENING_BYTES];
    opening[..GREETING_BYTES].copy_from_slice(&secret.greeting);
    noise
        .write_message(&[], &mut opening[GREETING_BYTES..])
        .map_err(|_| PeerError::Malformed)?;
    socket.write_all(&opening).await?;

    let theirs = read_greeting(&mut socket).await?;
    check_greeting(&theirs, &secret.greeting)?;
    let mut answer = [0; HANDSHAKE_BYTES];
    // A peer that sends the same greeting and then closes has rejected the handshake: the secrets
    // differ.
    read_exact(&mut socket, &mut answer)
        .await
        .map_err(|end| match end {
            DisconnectReason::PeerError(PeerError::Truncated) => {
                DisconnectReason::PeerError(PeerError::WrongSecret)
            }
            other => other,
        })?;
    noise
        .read_message(&answer, &mut [])
        .map_err(|_| PeerError::WrongSecret)?;
    into_halves(socket, noise, secret.psks[0], class, traffic)
}

/// Performs the handshake on an accepted connection. The first message then tells its link class.
pub async fn respond(
    mut socket: Box<dyn AsyncSocket>,
    secret: &ClusterSecret,
    traffic: &Arc<Traffic>,
) -> Result<Halves, DisconnectReason> {
    let theirs = read_greeting(&mut socket).await?;
    let checked = check_greeting(&theirs, &secret.greeting);
    if matches!(checked, Err(PeerError::UnknownProtocol)) {
        return Err(PeerError::UnknownProtocol.into());
    }
    let mut request = [0; HANDSHAKE_BYTES];
    read_exact(&mut socket, &mut request).await?;
    // Rejected peers get the greeting, too, so that they can report the reason.
    socket.write_all(&secret.greeting).await?;
    checked?;
    let accepted = secret.psks.iter().find_map(|key| {
        let mut noise = secret.handshake(key, false).ok()?;
        noise.read_message(&request, &mut []).ok()?;
        Some((noise, *key))
    });
    let (mut noise, key) = accepted.ok_or(PeerError::WrongSecret)?;
    let mut answer = [0; HANDSHAKE_BYTES];
    noise
        .write_message(&[], &mut answer)
        .map_err(|_| PeerError::Malformed)?;
    socket.write_all(&answer).await?;
    into_halves(socket, noise, key, LinkClass::Control, traffic)
}

async fn read_greeting(
    socket: &mut Box<dyn AsyncSocket>,
) -> Result<[u8; GREETING_BYTES], DisconnectReason> {
    let mut greeting = [0; GREETING_BYTES];
    // Port scans and health checks connect without sending anything. That is not an error.
    let count = socket.read(&mut greeting).await?;
    if count == 0 {
        return Err(DisconnectReason::Closed);
    }
    read_exact(socket, &mut greeting[count..]).await?;
    Ok(greeting)
}

/// Reads the whole buffer. An early end means that the connection broke, or that the peer rejected
/// this node.
async fn read_exact(
    socket: &mut Box<dyn AsyncSocket>,
    into: &mut [u8],
) -> Result<(), DisconnectReason> {
    match socket.read_exact(into).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(PeerError::Truncated.into())
        }
        Err(error) => Err(error.into()),
    }
}

fn into_halves(
    socket: Box<dyn AsyncSocket>,
    noise: HandshakeState,
    key: SharedKey,
    class: LinkClass,
    traffic: &Arc<Traffic>,
) -> Result<Halves, DisconnectReason> {
    let hash = noise.get_handshake_hash().to_vec();
    let handshake = Handshake {
        key,
        hash,
        is_initiator: noise.is_initiator(),
    };
    let noise = Arc::new(
        noise
            .into_stateless_transport_mode()
            .map_err(|_| PeerError::Malformed)?,
    );
    let (read, write) = tokio::io::split(socket);
    let sender = EncryptedSender {
        write,
        encryptor: Encryptor::new(noise.clone()),
        traffic: traffic.clone(),
        unsent: Arc::default(),
        written: 0,
        handshake,
    };
    let receiver = EncryptedReceiver {
        read,
        decryptor: Decryptor::new(noise, class),
        traffic: traffic.clone(),
        has_received: Arc::default(),
    };
    Ok((sender, receiver))
}

/// Makes the current thread wait for the socket of a connection that another one has accepted.
pub(super) fn move_to_this_thread(halves: Halves) -> io::Result<Halves> {
    let (sender, receiver) = halves;
    let (read, write) = tokio::io::split(net::move_to_this_thread(
        receiver.read.unsplit(sender.write),
    )?);
    Ok((
        EncryptedSender { write, ..sender },
        EncryptedReceiver { read, ..receiver },
    ))
}

/// Sending direction of an encrypted connection.
pub struct EncryptedSender {
    write: WriteHalf<Box<dyn AsyncSocket>>,
    encryptor: Encryptor,
    traffic: Arc<Traffic>,
    unsent: Arc<UnsentBytes>,
    /// Encrypted bytes that the socket has taken during a flush.
    written: usize,
    handshake: Handshake,
}

/// The facts of a completed handshake.
pub(super) struct Handshake {
    /// The key with which the connection was authenticated.
    pub key: SharedKey,
    /// Equal at both ends, and different for each connection.
    pub hash: Vec<u8>,
    pub is_initiator: bool,
}

/// An encrypted connection without buffers.
pub(super) struct NoiseSession {
    pub socket: Box<dyn AsyncSocket>,
    pub sending: FrameCipher,
    pub receiving: FrameCipher,
    pub handshake: Handshake,
}

impl EncryptedSender {
    /// Joins the two directions of a connection after a flush. Fails if the peer has sent more than
    /// was received.
    pub(super) fn into_session(
        self,
        receiver: EncryptedReceiver,
    ) -> Result<NoiseSession, PeerError> {
        if !receiver.decryptor.input.is_empty() {
            return Err(PeerError::Malformed);
        }
        Ok(NoiseSession {
            socket: receiver.read.unsplit(self.write),
            sending: self.encryptor.cipher,
            receiving: receiver.decryptor.cipher,
            handshake: self.handshake,
        })
    }

    /// Encrypts a message, and writes whenever [`PEER_WRITE_BYTES`] are buffered. A future that is
    /// dropped half-way makes the connection unusable.
    pub async fn send(
        &mut self,
        kind: MessageKind,
        id: u32,
        body: &[u8],
    ) -> Result<(), DisconnectReason> {
        for (header, part) in fragments(kind, id, body) {
            self.encryptor.encrypt(header, part)?;
            if part.len() >= LONG_FRAGMENT_BYTES {
                yield_cpu();
            }
            if self.encryptor.encrypted.len() >= PEER_WRITE_BYTES {
                self.flush().await?;
            }
        }
        self.note_unsent();
        Ok(())
    }

    /// Encrypts a hello for the next flush.
    pub(super) async fn send_hello(&mut self, hello: PeerHello) -> Result<(), DisconnectReason> {
        self.send(MessageKind::Hello, 0, &hello.encode()).await
    }

    /// Encrypts a message without an id for the next flush.
    pub(super) fn enqueue(&mut self, kind: MessageKind, body: &[u8]) -> Result<(), PeerError> {
        for (header, part) in fragments(kind, 0, body) {
            self.encryptor.encrypt(header, part)?;
        }
        Ok(())
    }

    /// The key with which the connection was authenticated.
    pub fn key(&self) -> SharedKey {
        self.handshake.key
    }

    /// Counters of the bytes that wait to be sent.
    pub(crate) fn unsent(&self) -> Arc<UnsentBytes> {
        self.unsent.clone()
    }

    fn note_unsent(&self) {
        let Encryptor {
            plaintext,
            encrypted: sealed,
            ..
        } = &self.encryptor;
        self.unsent
            .set_encrypted(sealed.len(), sealed.capacity() + plaintext.capacity());
    }

    /// Counts bytes sent from now on in `traffic`.
    pub(crate) fn set_traffic(&mut self, traffic: Arc<Traffic>) {
        self.traffic = traffic;
    }

    /// Whether the buffer is worth a write of its own.
    pub(crate) fn is_full(&self) -> bool {
        self.encryptor.encrypted.len() >= PEER_WRITE_BYTES / 2
    }

    /// Writes all encrypted bytes to the socket.
    pub async fn flush(&mut self) -> Result<(), DisconnectReason> {
        poll_fn(|cx| self.poll_flush(cx)).await
    }

    /// Is ready when the socket has taken all encrypted bytes.
    pub(super) fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), DisconnectReason>> {
        if self.encryptor.encrypted.is_empty() {
            return Poll::Ready(Ok(()));
        }

        self.note_unsent();
        while let rest @ [_, ..] = &self.encryptor.encrypted[self.written..] {
            match ready!(Pin::new(&mut self.write).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(DisconnectReason::Closed)),
                count => self.written += count,
            }
        }

        let written = std::mem::take(&mut self.written) as u64;
        self.traffic.sent.fetch_add(written, Ordering::Relaxed);
        self.encryptor.encrypted.clear();
        self.encryptor.shrink();
        self.note_unsent();
        Poll::Ready(Ok(()))
    }
}

/// Encrypts or decrypts the frames of one direction.
pub(super) struct FrameCipher {
    noise: Arc<StatelessTransportState>,
    nonce: u64,
}

impl FrameCipher {
    /// Appends a frame with at most [`FRAGMENT_MAX_BYTES`](super::frame::FRAGMENT_MAX_BYTES) to
    /// `output`.
    pub(crate) fn encrypt(
        &mut self,
        plaintext: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<(), PeerError> {
        let length = plaintext.len() + TAG_BYTES;
        let at = output.len() + LENGTH_BYTES;
        output.extend_from_slice(&(length as u16).to_be_bytes());
        output.resize(at + length, 0);
        self.noise
            .write_message(self.nonce, plaintext, &mut output[at..])
            .map_err(|_| PeerError::Malformed)?;
        self.nonce += 1;
        Ok(())
    }

    /// Replaces `plaintext` from `at` on with the content of the first frame of `input`. Returns
    /// the length of that frame; `None` if it is incomplete.
    pub(crate) fn decrypt(
        &mut self,
        input: &[u8],
        plaintext: &mut Vec<u8>,
        at: usize,
    ) -> Result<Option<usize>, PeerError> {
        let Some((length, rest)) = input.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = usize::from(u16::from_be_bytes(*length));
        if length < TAG_BYTES {
            return Err(PeerError::Malformed);
        }
        let Some(frame) = rest.get(..length) else {
            return Ok(None);
        };
        // With room for the tag, the frame is decrypted in place.
        plaintext.resize(at + length, 0);
        self.noise
            .read_message(self.nonce, frame, &mut plaintext[at..])
            .map_err(|_| PeerError::Tampered)?;
        plaintext.truncate(at + length - TAG_BYTES);
        self.nonce += 1;
        Ok(Some(LENGTH_BYTES + length))
    }
}

struct Encryptor {
    cipher: FrameCipher,
    plaintext: Vec<u8>,
    encrypted: Vec<u8>,
}

impl Encryptor {
    fn new(noise: Arc<StatelessTransportState>) -> Self {
        Self {
            cipher: FrameCipher { noise, nonce: 0 },
            plaintext: Vec::new(),
            encrypted: Vec::new(),
        }
    }

    /// Frees the memory that a long message needed.
    fn shrink(&mut self) {
        if self.encrypted.capacity() > PEER_LONG_READ_BYTES {
            self.encrypted = Vec::new();
            self.plaintext = Vec::new();
        }
    }

    /// Encrypts one frame and appends it to the buffer.
    fn encrypt(
        &mut self,
        header: Option<[u8; HEADER_BYTES]>,
        part: &[u8],
    ) -> Result<(), PeerError> {
        let plaintext = match header {
            Some(header) => {
                self.plaintext.clear();
                self.plaintext.extend_from_slice(&header);
                self.plaintext.extend_from_slice(part);
                self.plaintext.as_slice()
            }
            None => part,
        };
        self.cipher.encrypt(plaintext, &mut self.encrypted)
    }
}

/// Receiving direction of an encrypted connection.
pub struct EncryptedReceiver {
    read: ReadHalf<Box<dyn AsyncSocket>>,
    decryptor: Decryptor,
    traffic: Arc<Traffic>,
    has_received: Arc<AtomicBool>,
}

impl EncryptedReceiver {
    /// Returns the next message. Dropping the future loses no data.
    pub async fn receive(&mut self) -> Result<WireMessage, DisconnectReason> {
        loop {
            if let Some(message) = self.decryptor.next()? {
                return Ok(message);
            }
            self.decryptor.reserve();
            let count = self.read.read_buf(&mut self.decryptor.input).await?;
            if count == 0 {
                return Err(if self.decryptor.is_amid_message() {
                    PeerError::Truncated.into()
                } else {
                    DisconnectReason::Closed
                });
            }
            self.traffic
                .received
                .fetch_add(count as u64, Ordering::Relaxed);
            self.has_received.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the first message of the peer, which must be its hello.
    pub(super) async fn receive_hello(&mut self) -> Result<PeerHello, DisconnectReason> {
        let message = self.receive().await?;
        if message.kind != MessageKind::Hello {
            return Err(PeerError::Malformed.into());
        }
        Ok(PeerHello::decode(&message.body)?)
    }

    /// Returns the next message if all of it has been read already.
    pub(super) fn take_buffered(&mut self) -> Result<Option<WireMessage>, PeerError> {
        self.decryptor.next()
    }

    /// Counts bytes received from now on in `traffic`.
    pub(crate) fn set_traffic(&mut self, traffic: Arc<Traffic>) {
        self.traffic = traffic;
    }

    /// A flag that is set whenever data arrives.
    pub(crate) fn has_received(&self) -> Arc<AtomicBool> {
        self.has_received.clone()
    }

    /// Allows messages as long as those of `class`. Call it between two messages only.
    pub(crate) fn set_class(&mut self, class: LinkClass) {
        self.decryptor.reassembler = Reassembler::new(class);
    }
}

struct Decryptor {
    cipher: FrameCipher,
    input: BytesMut,
    plaintext: Vec<u8>,
    reassembler: Reassembler,
}

impl Decryptor {
    fn new(noise: Arc<StatelessTransportState>, class: LinkClass) -> Self {
        Self {
            cipher: FrameCipher { noise, nonce: 0 },
            input: BytesMut::new(),
            plaintext: Vec::new(),
            reassembler: Reassembler::new(class),
        }
    }

    /// Returns the next message if the input contains all of it.
    fn next(&mut self) -> Result<Option<WireMessage>, PeerError> {
        while let Some(length) = self.cipher.decrypt(&self.input, &mut self.plaintext, 0)? {
            let message = self.reassembler.push(&self.plaintext)?;
            if self.plaintext.len() >= LONG_FRAGMENT_BYTES {
                yield_cpu();
            }
            self.input.advance(length);
            if message.is_some() {
                return Ok(message);
            }
        }
        self.shrink();
        Ok(None)
    }

    /// Whether a part of a message has arrived, and is not taken yet.
    fn is_amid_message(&self) -> bool {
        self.reassembler.is_incomplete() || !self.input.is_empty()
    }

    /// Reserves memory for the next read: little, unless a message is incomplete.
    fn reserve(&mut self) {
        self.input.reserve(if self.is_amid_message() {
            PEER_LONG_READ_BYTES
        } else {
            PEER_READ_BYTES
        });
    }

    /// Frees the memory that a long message needed, once the input is empty.
    fn shrink(&mut self) {
        if !self.is_amid_message() && self.input.capacity() > 2 * PEER_READ_BYTES {
            self.input = BytesMut::new();
            self.plaintext = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::stretch;

    #[test]
    fn only_a_random_key_skips_the_key_derivation() {
        let key = "0f".repeat(32);
        assert_eq!(stretch(&key, "larder"), key.as_bytes());
        assert_eq!(stretch(&key[1..], "larder").len(), 32);
    }
}
