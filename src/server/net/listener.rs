//! Listening sockets: bind, accept and reject.
//!
//! Addresses are bound before any thread starts, so that a failure ends the start with a single
//! line. A thread of its own accepts connections, so that a reconnect storm does not delay clients.
//! They wait for their worker in a bounded queue, and beyond that in the kernel's backlog. No input
//! is read here.

use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::io::Errno;
use rustls::ServerConfig;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::connection::transfer::MovedConnection;
use crate::limits::ADMIN_CLIENTS_MAX;
use crate::net::socket::AcceptedSocket;
use crate::net::tls::TlsSocket;
use crate::worker::WorkerHandle;
use larder_base::limits::ACCEPT_BACKOFF_MS;
use larder_config::Config;
use larder_config::types::BindAddress;
use larder_hub::Hub;
use larder_hub::clients::{Client, NewClient, flag};
use larder_hub::cluster::fencing::Fence;
use larder_hub::security::admission::displace_stranger;
use larder_hub::security::audit::AuditEvent;
use larder_hub::security::entrance;
use larder_resp::error::code_of;

/// A listener's backlog holds at most this many times `tcp-backlog` connections. Linux allows one
/// more than it was asked for, and macOS half as many more.
const BACKLOG_OVERRUN_FACTOR: u64 = 2;

/// Bound socket that does not accept yet.
#[derive(Debug)]
pub enum BoundListener {
    Tcp(std::net::TcpListener, SocketAddr),
    /// The client port with TLS.
    Tls(std::net::TcpListener, SocketAddr),
    /// Any other port.
    Other(std::net::TcpListener, ListenerKind),
    Unix(std::os::unix::net::UnixListener, SocketFile),
}

impl BoundListener {
    /// TCP address of the client port, with the actual port if 0 was configured.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(_, local) => Some(*local),
            _ => None,
        }
    }

    /// Address of the client port with TLS.
    pub(crate) fn tls_address(&self) -> Option<SocketAddr> {
        if let Self::Tls(_, local) = self {
            Some(*local)
        } else {
            None
        }
    }
}

/// File of a unix socket. Dropping it removes the file, unless another server has replaced it.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|metadata| metadata.ino() == self.inode) {
            // A failure during the shutdown has no remedy.
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Binds all configured addresses. Port 0 means none if there is a unix socket or a TLS port, and
/// otherwise any free port. An error is a single line with address and reason.
pub(crate) fn bind(config: &Config) -> anyhow::Result<Vec<BoundListener>> {
    let mut bound = Vec::new();
    let backlog = config.tcp_backlog as i32;
    if config.port != 0 || config.unixsocket.is_empty() && config.tls_port == 0 {
        for &address in &config.bind {
            bound.extend(bind_one(address, config.port, backlog)?);
        }
    }
    bind_optional_listeners(config, &mut bound)?;
    if bound.is_empty() {
        bail!(
            "nothing to listen on: set `bind` to an address of this machine, or set `unixsocket`"
        );
    }
    Ok(bound)
}

/// Binds the unix socket, and at each address the ports for TLS, for the gateway, for Sentinel
/// clients and for external clients, if configured. The port for operators is on loopback only.
fn bind_optional_listeners(config: &Config, bound: &mut Vec<BoundListener>) -> anyhow::Result<()> {
    if !config.unixsocket.is_empty() {
        let path = Path::new(&config.unixsocket);
        let backlog = config.tcp_backlog as i32;
        bound.push(bind_unix(path, config.unixsocketperm.0, backlog)?);
    }

    for &address in &config.bind {
        if let Some((listener, local)) = bind_optional_port(address, config.tls_port, config)? {
            bound.push(BoundListener::Tls(listener, local));
        }
        for (port, kind) in [
            (config.gateway_port, ListenerKind::Gateway),
            (config.sentinel_port, ListenerKind::Sentinel),
            (config.cluster_external_port, ListenerKind::External),
        ] {
            if let Some((listener, _)) = bind_optional_port(address, port, config)? {
                bound.push(BoundListener::Other(listener, kind));
            }
        }
    }

    let loopback = BindAddress {
        ip: Ipv4Addr::LOCALHOST.into(),
        optional: false,
    };
    let admin = bind_optional_port(loopback, config.admin_port, config)?;
    bound.extend(admin.map(|(listener, _)| BoundListener::Other(listener, ListenerKind::Admin)));
    Ok(())
}

/// Binds an additional port; `None` for port 0.
fn bind_optional_port(
    address: BindAddress,
    port: u16,
    config: &Config,
) -> anyhow::Result<Option<(std::net::TcpListener, SocketAddr)>> {
    if port == 0 {
        return Ok(None);
    }
    match bind_one(address, port, config.tcp_backlog as i32)? {
        Some(BoundListener::Tcp(listener, local)) => Ok(Some((listener, local))),
        _ => Ok(None),
    }
}

/// Binds the same addresses again after an aborted shutdown.
pub(crate) fn rebind(
    addresses: &[SocketAddr],
    config: &Config,
) -> anyhow::Result<Vec<BoundListener>> {
    let mut bound = Vec::new();
    let backlog = config.tcp_backlog as i32;
    for &address in addresses {
        bound.extend(bind_one(
            BindAddress {
                ip: address.ip(),
                optional: false,
            },
            address.port(),
            backlog,
        )?);
    }

    bind_optional_listeners(config, &mut bound)?;
    Ok(bound)
}

/// Binds one address for TCP; `None` if the machine lacks an optional address, or the whole address
/// family.
pub fn bind_one(
    bind_address: BindAddress,
    port: u16,
    backlog: i32,
) -> anyhow::Result<Option<BoundListener>> {
    let address = SocketAddr::new(bind_address.ip, port);
    match listen_tcp(address, backlog).and_then(|listener| Ok((listener.local_addr()?, listener))) {
        Ok((local, listener)) => Ok(Some(BoundListener::Tcp(listener, local))),
        Err(error) if is_absent(&error, bind_address.optional) => {
            debug!("not listening on {address}: {error}");
            Ok(None)
        }
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            bail!(
                "cannot listen on {address}: {error}; stop the program that has this port, or choose another one"
            )
        }
        Err(error) => bail!("cannot listen on {address}: {error}"),
    }
}

/// Whether the machine lacks this address, which only an optional one tolerates, or the whole
/// address family.
fn is_absent(error: &io::Error, optional: bool) -> bool {
    match Errno::from_io_error(error) {
        Some(Errno::ADDRNOTAVAIL) => optional,
        Some(
            Errno::AFNOSUPPORT | Errno::PFNOSUPPORT | Errno::PROTONOSUPPORT | Errno::SOCKTNOSUPPORT,
        ) => true,
        _ => false,
    }
}

fn listen_tcp(address: SocketAddr, backlog: i32) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // Otherwise `* ::*` would fail, because IPv6 sockets also claim the IPv4 port.
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

fn bind_unix(path: &Path, mode: u32, backlog: i32) -> anyhow::Result<BoundListener> {
    let failed = || format!("cannot listen on unix socket {}", path.display());
    remove_stale(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).with_context(failed)?;
    socket.set_nonblocking(true).with_context(failed)?;
    let address = socket2::SockAddr::unix(path).with_context(failed)?;
    socket.bind(&address).with_context(failed)?;
    let inode = fs::symlink_metadata(path).with_context(failed)?.ino();
    let file = SocketFile {
        path: path.to_owned(),
        inode,
    };
    if mode != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).with_context(failed)?;
    }
    socket.listen(backlog).with_context(failed)?;
    Ok(BoundListener::Unix(socket.into(), file))
}

/// Removes the socket file of a dead server. Fails if a server is listening on it, or if it is
/// another kind of file.
fn remove_stale(path: &Path) -> anyhow::Result<()> {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if !metadata.file_type().is_socket() {
        bail!(
            "unix socket {}: the file exists and is not a socket",
            path.display()
        );
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)
            .with_context(|| format!("cannot remove the stale unix socket {}", path.display())),
        Err(error) => bail!(
            "unix socket {} exists and cannot be probed: {error}",
            path.display()
        ),
        Ok(_) => bail!(
            "unix socket {}: another server is listening on it",
            path.display()
        ),
    }
}

/// Connection on its way to a worker.
pub struct Handoff {
    pub socket: AcceptedSocket,
    pub client: Arc<Client>,
    pub origin: HandoffOrigin,
}

/// Where a connection comes from.
pub enum HandoffOrigin {
    /// From a listener. That of the gateway passes on its fence.
    Accepted(ListenerKind, Option<Fence>),
    /// From the gateway of a node, through the peer port.
    Link(Fence),
    /// From another thread, of the same worker or of another one.
    Moved(Box<MovedConnection>),
}

/// Kind of port at which a connection was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    Main,
    /// For clients without cluster support.
    Gateway,
    /// For clients that look for a gateway.
    Sentinel,
    /// For clients outside the cluster's network.
    External,
    /// For operators. The limits for the number and the memory of clients do not apply.
    Admin,
}

/// Accepts connections on one listener and distributes them to the workers.
pub(crate) struct Acceptor {
    pub(super) hub: Arc<Hub>,
    workers: Arc<[WorkerHandle]>,
    next_worker: usize,
    backoff_ms: u64,
    listener_kind: ListenerKind,
    uses_tls: bool,
    /// The clients of `admin-port`, the oldest first.
    operators: Vec<Arc<Client>>,
}

impl Acceptor {
    /// Creates an acceptor for at least one worker.
    pub(crate) fn new(hub: Arc<Hub>, workers: Arc<[WorkerHandle]>) -> Self {
        assert!(!workers.is_empty());
        Self {
            hub,
            workers,
            next_worker: 0,
            backoff_ms: *ACCEPT_BACKOFF_MS.start(),
            listener_kind: ListenerKind::Main,
            uses_tls: false,
            operators: Vec::new(),
        }
    }

    /// Accepts until the future is dropped, which closes the listener. Fails only if the listener
    /// cannot be used.
    pub(crate) async fn run(mut self, bound: BoundListener) -> io::Result<()> {
        self.listener_kind = match bound {
            BoundListener::Other(_, kind) => kind,
            _ => ListenerKind::Main,
        };

        let follows_cluster = matches!(
            self.listener_kind,
            ListenerKind::Gateway | ListenerKind::Sentinel | ListenerKind::External
        ) && self.hub.config.load().tls_cluster;
        self.uses_tls = bound.tls_address().is_some() || follows_cluster;

        match bound {
            BoundListener::Other(listener, ListenerKind::Gateway) => {
                self.run_gateway(listener).await
            }
            BoundListener::Tcp(listener, _)
            | BoundListener::Tls(listener, _)
            | BoundListener::Other(listener, _) => {
                let listener = TcpListener::from_std(listener)?;
                loop {
                    let accepted = IncomingConnection::accept_tcp(&listener).await;
                    self.handle_accepted(accepted, None).await;
                }
            }
            BoundListener::Unix(listener, file) => {
                let listener = UnixListener::from_std(listener)?;
                loop {
                    let accepted = listener
                        .accept()
                        .await
                        .and_then(|(socket, _)| IncomingConnection::unix(socket, &file.path));
                    self.handle_accepted(accepted, None).await;
                }
            }
        }
    }

    /// Accepts the clients of the gateway.
    ///
    /// The kernel completes connections and stores their requests even while the process is
    /// suspended. So a connection gets a fence that was taken before it entered the backlog,
    /// however late it reaches its worker (R19).
    async fn run_gateway(&mut self, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        let mut fence = self.hub.cluster.fences.own();
        loop {
            tokio::select! {
                biased;
                () = fence.wait_until_closed() => {
                    // The new fence comes first, so that another death in between closes it.
                    fence = self.hub.cluster.fences.own();
                    self.close_backlog(&listener).await;
                }
                accepted = IncomingConnection::accept_tcp(&listener) => {
                    self.handle_accepted(accepted, Some(fence.clone())).await;
                }
            }
        }
    }

    /// Closes the connections that wait in the backlog of a listener.
    async fn close_backlog(&mut self, listener: &TcpListener) {
        // Without a bound, clients that connect again at once could keep this going.
        let mut remaining = self.hub.config.load().tcp_backlog * BACKLOG_OVERRUN_FACTOR;
        while remaining > 0 {
            // This asks the kernel, because the runtime may not have seen the connections yet.
            let accepted = SockRef::from(listener).accept();
            match accepted {
                Ok(_) => remaining -= 1,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => self.back_off(error).await,
            }
        }
    }

    async fn handle_accepted(
        &mut self,
        accepted: io::Result<IncomingConnection>,
        fence: Option<Fence>,
    ) {
        match accepted {
            Ok(connection) => {
                self.backoff_ms = *ACCEPT_BACKOFF_MS.start();
                self.admit(connection, fence).await;
                self.hub.keep_up_with_left_clients().await;
            }
            Err(error) => self.back_off(error).await,
        }
    }

    /// Waits before the next attempt to accept, for example if no descriptor is free.
    async fn back_off(&mut self, error: io::Error) {
        if is_peer_error(&error) {
            return;
        }
        warn!(
            "cannot accept connections: {error}; retrying in {} ms",
            self.backoff_ms
        );
        sleep(Duration::from_millis(self.backoff_ms)).await;
        self.backoff_ms = (self.backoff_ms * 2).min(*ACCEPT_BACKOFF_MS.end());
    }

    async fn admit(&mut self, connection: IncomingConnection, fence: Option<Fence>) {
        let config = self.hub.config.load();
        let tls = self.tls_config();

        if !self
            .hub
            .passes_protected_mode(connection.is_local, tls.is_some())
        {
            if config.audit_log {
                let now = self.hub.clock.unix_time();
                let client = Client::detached_between(
                    connection.peer.clone(),
                    connection.local.clone(),
                    now,
                );
                self.hub.audit(
                    &client,
                    AuditEvent::Denial,
                    "refused a connection in protected mode",
                );
            }
            return self.reject(connection, PROTECTED_MODE_DENIED);
        }

        let worker = self.least_loaded();
        let new = NewClient {
            peer: connection.peer.clone(),
            local: connection.local.clone(),
            unix: connection.is_unix,
            worker,
            descriptor: connection.socket.as_raw_fd(),
            now: self.hub.clock.unix_time(),
        };

        let is_admin = self.listener_kind == ListenerKind::Admin;
        let maxclients = config.maxclients as usize;
        // The place of a displaced client is free in a moment.
        let has_place = is_admin
            || self.hub.clients.connected() >= maxclients && displace_stranger(&self.hub.clients);
        let limit = if has_place { usize::MAX } else { maxclients };
        let Some(client) = self.hub.clients.register(new, limit) else {
            return self.reject(connection, TOO_MANY_CLIENTS);
        };
        if is_admin {
            self.add_operator(&client);
        }

        connection.set_options(config.tcp_keepalive);
        // The worker does the TLS handshake, so that a slow client cannot delay this thread.
        let socket = match tls {
            Some(tls) => AcceptedSocket::Tls(TlsSocket::new(connection.socket.into(), tls)),
            None if connection.is_unix => AcceptedSocket::Unix(connection.socket.into()),
            None => AcceptedSocket::Tcp(connection.socket.into()),
        };
        self.send_to_worker(
            worker,
            Handoff {
                socket,
                client,
                origin: HandoffOrigin::Accepted(self.listener_kind, fence),
            },
        )
        .await;
    }

    /// The present TLS configuration of this listener; `None` for plaintext.
    fn tls_config(&self) -> Option<Arc<ServerConfig>> {
        let tls = self.hub.security.tls.read().clone()?;
        let external = tls
            .external
            .clone()
            .filter(|_| self.listener_kind == ListenerKind::External);
        external.or_else(|| tls.server.clone().filter(|_| self.uses_tls))
    }

    /// Closes a connection of `admin-port` if there are too many, so that a new one always gets in.
    /// The oldest unauthenticated one goes first.
    fn add_operator(&mut self, client: &Arc<Client>) {
        self.operators.retain(|known| !known.is_killed());
        if self.operators.len() >= ADMIN_CLIENTS_MAX {
            let unauthenticated = self
                .operators
                .iter()
                .position(|known| known.has(flag::AWAITS_AUTH));
            self.operators.remove(unauthenticated.unwrap_or(0)).kill();
        }
        self.operators.push(Arc::clone(client));
    }

    /// Closes a connection with an error, which is an encoded reply.
    fn reject(&self, connection: IncomingConnection, error: &str) {
        let stats = &self.hub.stats.accept_thread;
        stats.connections_rejected.add(1);
        stats.count_errors(&code_of(&error.as_bytes()[1..]), 1);
        connection.reject(error);
    }

    /// Worker with the fewest connections; ties go to the next one in turn.
    pub(super) fn least_loaded(&mut self) -> usize {
        let count = self.workers.len();
        let start = self.next_worker;
        self.next_worker = (start + 1) % count;
        (0..count)
            .map(|step| (start + step) % count)
            .min_by_key(|&index| self.workers[index].connections.load(Ordering::Relaxed))
            .unwrap_or(start)
    }

    pub(crate) async fn send_to_worker(&self, worker: usize, handoff: Handoff) {
        let handle = &self.workers[worker];
        handle.connections.fetch_add(1, Ordering::Relaxed);
        if let Err(rejected) = handle.queue.send(handoff).await {
            // The worker has stopped, so the server is shutting down. The socket closes here.
            handle.connections.fetch_sub(1, Ordering::Relaxed);
            self.hub.clients.unregister(&rejected.0.client);
        }
    }
}

/// Whether an error of accept(2) concerns only the connection that was being accepted.
fn is_peer_error(error: &io::Error) -> bool {
    use Errno as E;
    matches!(
        Errno::from_io_error(error),
        Some(E::CONNABORTED | E::INTR | E::PROTO | E::NETDOWN | E::HOSTUNREACH | E::NETUNREACH)
    )
}

const TOO_MANY_CLIENTS: &str = "-ERR max number of clients reached\r\n";

const PROTECTED_MODE_DENIED: &str = "-DENIED The server is in protected mode because no password is set, \
so it accepts only connections from the same machine. To accept others, set a password with requirepass and \
restart the client with it. In a trusted network, disable protected mode instead: start the server with \
--protected-mode no, or run CONFIG SET protected-mode no on the same machine.\r\n";

/// Accepted connection with a non-blocking socket.
struct IncomingConnection {
    socket: Socket,
    is_unix: bool,
    peer: String,
    local: String,
    is_local: bool,
}

impl IncomingConnection {
    async fn accept_tcp(listener: &TcpListener) -> io::Result<Self> {
        let (socket, peer) = listener.accept().await?;
        let local = socket
            .local_addr()
            .map_or_else(|_| "?:0".to_owned(), |address| address.to_string());
        Ok(Self {
            socket: socket.into_std()?.into(),
            is_unix: false,
            peer: peer.to_string(),
            local,
            is_local: entrance::is_local(peer.ip()),
        })
    }

    fn unix(socket: UnixStream, path: &Path) -> io::Result<Self> {
        let name = format!("{}:0", path.display());
        Ok(Self {
            socket: socket.into_std()?.into(),
            is_unix: true,
            peer: name.clone(),
            local: name,
            is_local: true,
        })
    }

    /// Sends the reason, if the socket accepts it at once, and closes.
    fn reject(self, reason: &str) {
        if (&self.socket).write_all(reason.as_bytes()).is_ok() {
            // A failure only means that the client gets no reason.
            drop(self.socket.shutdown(std::net::Shutdown::Write));
        }
    }

    /// Sets the socket options. A failure costs speed or delays the detection of a dead client.
    fn set_options(&self, keepalive_s: u64) {
        if !self.is_unix {
            drop(self.socket.set_tcp_nodelay(true));
            set_keepalive(&self.socket, keepalive_s);
        }
    }
}

/// Enables TCP keepalive after this many seconds of silence; 0 disables it. Failures are ignored,
/// because they mean that the connection has already ended.
fn set_keepalive(socket: &Socket, keepalive_s: u64) {
    if keepalive_s > 0 {
        // Like Redis: the first probe after the interval, then three more at a third of it.
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(keepalive_s))
            .with_interval(Duration::from_secs((keepalive_s / 3).max(1)))
            .with_retries(3);
        drop(socket.set_tcp_keepalive(&keepalive));
    }
}

#[cfg(test)]
mod tests {
    use super::{BoundListener, bind};
    use larder_config::Config;
    use larder_config::types::{BindAddress, FileMode};
    use std::os::unix::fs::PermissionsExt;

    fn config(bind: &[&str]) -> Config {
        let bind = bind
            .iter()
            .map(|text| BindAddress::parse(text).expect("an address"))
            .collect();
        Config {
            bind,
            port: 0,
            ..Config::default()
        }
    }

    fn bind_new(config: &Config) -> Result<Vec<BoundListener>, String> {
        bind(config).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn the_error_names_a_port_that_is_in_use() {
        let first = bind_new(&config(&["127.0.0.1"])).expect("any free port");
        let [BoundListener::Tcp(_, local)] = &first[..] else {
            panic!("one TCP listener")
        };
        let error = bind_new(&Config {
            port: local.port(),
            ..config(&["127.0.0.1"])
        })
        .expect_err("a port in use");
        assert!(
            error.contains(&local.to_string()) && !error.contains('\n'),
            "{error}"
        );
    }

    #[test]
    fn only_an_optional_address_may_be_missing() {
        // 192.0.2.0/24 is reserved for documentation, so no machine has it.
        let bound = bind_new(&config(&["127.0.0.1", "-192.0.2.1"])).expect("optional");
        assert_eq!(bound.len(), 1);
        assert!(bind_new(&config(&["127.0.0.1", "192.0.2.1"])).is_err());
        assert!(
            bind_new(&config(&["-192.0.2.1"]))
                .is_err_and(|error| error.contains("nothing to listen on"))
        );
    }

    #[test]
    fn only_a_stale_unix_socket_is_replaced() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("larder.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).expect("binds"));
        assert!(path.exists(), "a closed listener leaves its file");

        let unixsocket = path.to_str().expect("UTF-8").to_owned();
        let at_path = Config {
            unixsocket,
            unixsocketperm: FileMode(0o600),
            ..config(&["127.0.0.1"])
        };
        let active = bind_new(&at_path).expect("replaces the stale file");
        assert_eq!(active.len(), 1, "port 0 beside a unix socket means no TCP");
        let mode = std::fs::metadata(&path)
            .expect("exists")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(bind_new(&at_path).is_err_and(|error| error.contains("another server")));
        drop(active);
        assert!(!path.exists(), "removed with its listener");

        std::fs::write(&path, b"precious").expect("writes");
        assert!(bind_new(&at_path).is_err_and(|error| error.contains("not a socket")));
        assert!(path.exists());
    }
}
