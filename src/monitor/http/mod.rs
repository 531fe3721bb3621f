//! HTTP port: the live page with its `/overview.json`, `/metrics` for Prometheus, and `/healthz`
//! and `/readyz` for probes.
//!
//! It has a thread of its own, so that a scrape does not delay clients. A second thread renders the
//! metrics, because that waits for the lock of each shard, and probes must not. One request per
//! connection, few connections at a time, short headers, no body, and a time limit bound its cost.
//! It is read-only, and needs a password only for the names in the overview, so it listens on
//! loopback by default. With `tls-metrics`, a client certificate can protect `/metrics` and the
//! overview.
//!
//! - `viewer`: the sender of a request for the overview
//! - `access`: decides whether a viewer may see names

mod access;
mod viewer;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinSet, spawn_blocking, yield_now};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use crate::exporter::Exporter;
use crate::http::access::PageAccess;
use crate::http::viewer::{HttpPeer, Refusal, Viewer};
use crate::page;
use crate::readiness::{NotReady, readiness};
use larder_base::limits::{ACCEPT_BACKOFF_MS, HTTP_CONNECTIONS_MAX};
use larder_config::Config;
use larder_config::tls::TlsConfigs;
use larder_hub::Hub;
use larder_hub::security::admission::Admission;
use larder_server::net::listener::{self, BoundListener};

/// Backlog of the HTTP port.
const HTTP_BACKLOG: i32 = 128;
/// Longest request line and headers of an HTTP request.
const HTTP_HEADER_MAX_BYTES: usize = 16 * 1024;
/// Most header lines of an HTTP request.
const HTTP_HEADERS_MAX: usize = 64;
/// Longest lifetime of an HTTP connection.
const HTTP_CONNECTION_MAX_MS: u64 = 30_000;

/// Renders the metrics. Called for each request to `/metrics`, one at a time.
type MetricsRenderer = Arc<dyn Fn() -> String + Send + Sync>;

/// Gives the overview in JSON, with the names that the viewer may see. Called for each request to
/// `/overview.json`.
type OverviewSource =
    Arc<dyn Fn(Viewer) -> BoxFuture<'static, Result<Bytes, Refusal>> + Send + Sync>;

/// Checks whether the server accepts requests, or returns the reason in one line. Called for each
/// request to `/readyz`.
type ReadinessCheck = Arc<dyn Fn() -> Result<(), NotReady> + Send + Sync>;

/// Returns the present certificates. Called for each connection.
type TlsSource = Arc<dyn Fn() -> Option<Arc<TlsConfigs>> + Send + Sync>;

/// The parts of the server that the HTTP port needs.
#[derive(Clone)]
struct HttpSources {
    metrics: MetricsRenderer,
    overview: OverviewSource,
    readiness: ReadinessCheck,
    tls: TlsSource,
}

impl HttpSources {
    fn of(hub: &Arc<Hub>) -> Self {
        let exporter = Exporter::new(hub);
        let for_readiness = Arc::clone(hub);
        let for_tls = Arc::clone(hub);
        Self {
            metrics: Arc::new(move || exporter.render()),
            overview: overview_source(hub),
            readiness: Arc::new(move || readiness(&for_readiness)),
            tls: Arc::new(move || for_tls.security.tls.read().clone()),
        }
    }
}

fn overview_source(hub: &Arc<Hub>) -> OverviewSource {
    let hub = Arc::clone(hub);
    let access = PageAccess::default();
    Arc::new(move |viewer| {
        let hub = Arc::clone(&hub);
        let shows_names = access.shows_names(&hub, &viewer);
        Box::pin(async move {
            let has_names = shows_names?;
            Ok(hub.overview().await.json(has_names))
        })
    })
}

/// The thread that renders the metrics ends after this time without a scrape.
const RENDERER_IDLE_MAX: Duration = Duration::from_secs(600);
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
/// Content type of the Prometheus text format.
const EXPOSITION: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
/// The page runs no script but its own, and sends nothing to another server, whatever the name of a
/// key may be.
const PAGE_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

/// Running HTTP port. Dropping it closes the port and ends its thread.
#[derive(Debug)]
pub struct HttpServer {
    local_addrs: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Binds `metrics-bind` at `metrics-port` without serving yet. Port 0 disables it. An error is
    /// a single line.
    pub fn bind(config: &Config) -> anyhow::Result<Vec<BoundListener>> {
        if config.metrics_port == 0 {
            return Ok(Vec::new());
        }
        let mut bound = Vec::new();
        for &address in &config.metrics_bind {
            let one = listener::bind_one(address, config.metrics_port, HTTP_BACKLOG).map_err(
                |reason| anyhow!("{reason:#} (parameters metrics-bind and metrics-port)"),
            )?;
            bound.extend(one);
        }
        Ok(bound)
    }

    /// Serves the bound listeners, or returns `None` if there are none. Call it once the server
    /// accepts clients. On error nothing is running, and the message is a single line.
    pub fn start(hub: &Arc<Hub>, bound: Vec<BoundListener>) -> anyhow::Result<Option<Self>> {
        if bound.is_empty() {
            return Ok(None);
        }
        Self::spawn(bound, HttpSources::of(hub))
            .map(Some)
            .context("cannot start the HTTP port")
    }

    fn spawn(bound: Vec<BoundListener>, sources: HttpSources) -> io::Result<Self> {
        let runtime = Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .thread_name("larder-metrics")
            .thread_keep_alive(RENDERER_IDLE_MAX)
            .build()?;

        let mut local_addrs = Vec::new();
        let mut listeners = Vec::new();
        for one in bound {
            if let BoundListener::Tcp(listener, address) = one {
                let _inside = runtime.enter();
                listeners.push(TcpListener::from_std(listener)?);
                local_addrs.push(address);
            }
        }

        let (stop, stopped) = watch::channel(false);
        let thread = thread::Builder::new()
            .name("larder-http".to_owned())
            .spawn(move || run(&runtime, listeners, &sources, &stopped))?;
        Ok(Self {
            local_addrs,
            stop,
            thread: Some(thread),
        })
    }

    /// Addresses of the listeners.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.local_addrs
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        // Without a receiver the thread has already ended.
        let _ = self.stop.send(true);
        if let Some(thread) = self.thread.take() {
            // A panic was already reported by its thread.
            drop(thread.join());
        }
    }
}

fn run(
    runtime: &Runtime,
    listeners: Vec<TcpListener>,
    sources: &HttpSources,
    stopped: &watch::Receiver<bool>,
) {
    runtime.block_on(async {
        let mut ports = JoinSet::new();
        for listener in listeners {
            let mut stopped = stopped.clone();
            let shutdown = async move { drop(stopped.wait_for(|stop| *stop).await) };
            ports.spawn(serve(listener, sources.clone(), shutdown));
        }
        while ports.join_next().await.is_some() {}
    });
}

/// Serves a listener until `shutdown` completes, and then cuts its open connections.
async fn serve(listener: TcpListener, sources: HttpSources, shutdown: impl Future<Output = ()>) {
    let mut admission = Admission::new(HTTP_CONNECTIONS_MAX);
    let pages = Pages {
        sources,
        render_turn: Arc::new(Mutex::new(())),
    };
    // Dropped with all its tasks at the end of this function.
    let mut connections = JoinSet::new();
    tokio::pin!(shutdown);

    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => return,
            accepted = listener.accept() => accepted,
        };
        while connections.try_join_next().is_some() {}

        match accepted {
            Ok((socket, from)) => {
                let pages = pages.clone();
                let displaced = admission.admit(from.ip());
                connections.spawn(async move {
                    tokio::select! {
                        biased;
                        () = connection(socket, from, pages) => {}
                        _ = displaced => {}
                    }
                });
                // A request that has arrived is answered before a flood can displace its
                // connection.
                yield_now().await;
            }
            Err(error) => {
                warn!("HTTP port: cannot accept a connection: {error}");
                sleep(Duration::from_millis(*ACCEPT_BACKOFF_MS.end())).await;
            }
        }
    }
}

/// The pages of one listener.
#[derive(Clone)]
struct Pages {
    sources: HttpSources,
    /// Held until the metrics are rendered, so that abandoned scrapes cannot queue up.
    render_turn: Arc<Mutex<()>>,
}

impl Pages {
    async fn metrics(&self) -> Response<Full<Bytes>> {
        let turn = Arc::clone(&self.render_turn).lock_owned().await;
        let render = Arc::clone(&self.sources.metrics);
        let rendered = spawn_blocking(move || {
            let _turn = turn;
            render()
        });
        match rendered.await {
            Ok(text) => response(StatusCode::OK, EXPOSITION, text),
            Err(_) => text_response(StatusCode::INTERNAL_SERVER_ERROR, "see the server's log\n"),
        }
    }

    async fn overview(&self, viewer: Viewer) -> Response<Full<Bytes>> {
        match (self.sources.overview)(viewer).await {
            Ok(json) => response(StatusCode::OK, JSON, json),
            // Without the header WWW-Authenticate, the browser leaves the dialogue to the page.
            Err(refusal) => text_response(refusal.status(), format!("{refusal}\n")),
        }
    }
}

async fn connection(socket: TcpStream, address: SocketAddr, pages: Pages) {
    let served = async {
        let mut peer = HttpPeer {
            address,
            local: socket.local_addr()?,
            has_certificate: false,
            may_read: true,
        };
        let tls = (pages.sources.tls)()
            .and_then(|tls| Some((tls.metrics.clone()?, tls.files.requires_certificate())));
        let Some((config, requires_certificate)) = tls else {
            return respond(socket, &pages, peer).await;
        };

        let socket = TlsAcceptor::from(config).accept(socket).await?;
        peer.has_certificate = socket.get_ref().1.peer_certificates().is_some();
        peer.may_read = !requires_certificate || peer.has_certificate;
        respond(socket, &pages, peer).await
    };

    match timeout(Duration::from_millis(HTTP_CONNECTION_MAX_MS), served).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => debug!("HTTP port: {error}"),
        Err(_) => debug!("HTTP port: a connection took longer than {HTTP_CONNECTION_MAX_MS} ms"),
    }
}

async fn respond(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    pages: &Pages,
    peer: HttpPeer,
) -> io::Result<()> {
    let service = service_fn(|request: Request<Incoming>| async move {
        Ok::<_, Infallible>(route(request, pages, peer).await)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(Duration::from_millis(HTTP_CONNECTION_MAX_MS))
        .max_buf_size(HTTP_HEADER_MAX_BYTES)
        .max_headers(HTTP_HEADERS_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(socket), service);
    connection.await.map_err(io::Error::other)
}

async fn route(request: Request<Incoming>, pages: &Pages, peer: HttpPeer) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut refusal = text_response(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n");
        refusal
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refusal;
    }

    match request.uri().path() {
        "/metrics" | "/overview.json" if !peer.may_read => {
            text_response(StatusCode::FORBIDDEN, "present a client certificate\n")
        }
        "/metrics" => pages.metrics().await,
        "/overview.json" => pages.overview(Viewer::of(peer, request.headers())).await,
        "/healthz" => text_response(StatusCode::OK, "alive\n"),
        "/readyz" => match (pages.sources.readiness)() {
            Ok(()) => text_response(StatusCode::OK, "ready\n"),
            Err(reason) => text_response(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("not ready: {reason}\n"),
            ),
        },
        path => match page::asset(path) {
            Some(asset) => response(
                StatusCode::OK,
                HeaderValue::from_static(asset.content_type),
                asset.body,
            ),
            None => text_response(StatusCode::NOT_FOUND, "not found; see /\n"),
        },
    }
}

fn text_response(status: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    response(status, TEXT, text)
}

fn response(
    status: StatusCode,
    kind: HeaderValue,
    body: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, kind);
    headers.insert(CONTENT_SECURITY_POLICY, PAGE_POLICY);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // The files of the page change with an upgrade, and the overview may have names.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::{
        HttpServer, HttpSources, MetricsRenderer, NotReady, OverviewSource, ReadinessCheck,
    };
    use larder_base::limits::HTTP_CONNECTIONS_MAX;
    use larder_config::types::BindAddress;
    use larder_server::net::listener;
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    fn started(ready: &Arc<AtomicBool>) -> (HttpServer, SocketAddr) {
        started_with(Arc::new(|| "larder_up 1\n".to_owned()), ready)
    }

    fn started_with(page: MetricsRenderer, ready: &Arc<AtomicBool>) -> (HttpServer, SocketAddr) {
        let flag = Arc::clone(ready);
        let ready: ReadinessCheck = Arc::new(move || {
            if flag.load(Ordering::Relaxed) {
                Ok(())
            } else {
                Err(NotReady("no lease".to_owned()))
            }
        });
        let overview: OverviewSource = Arc::new(|_| Box::pin(async { Ok("{}".into()) }));
        let local = BindAddress::parse("127.0.0.1").expect("an address");
        // A client that finds the backlog full tries again only after a second.
        let bound = listener::bind_one(local, 0, 1024)
            .expect("a free port")
            .expect("loopback exists");
        let http = HttpServer::spawn(
            vec![bound],
            HttpSources {
                metrics: page,
                overview,
                readiness: ready,
                tls: Arc::new(|| None),
            },
        )
        .expect("a thread");
        let address = http.local_addrs()[0];
        (http, address)
    }

    fn connect(address: SocketAddr) -> TcpStream {
        let socket = TcpStream::connect(address).expect("a connection");
        socket
            .set_read_timeout(Some(Duration::from_secs(30)))
            .expect("a limit");
        socket
    }

    /// Sends a request and reads until the server closes the connection.
    fn exchange(address: SocketAddr, request: &str) -> String {
        let mut socket = connect(address);
        socket.write_all(request.as_bytes()).expect("sent");
        let mut reply = Vec::new();
        // A reset after the reply is acceptable: the server does not read the rest of an oversized
        // request.
        drop(socket.read_to_end(&mut reply));
        String::from_utf8_lossy(&reply).into_owned()
    }

    fn get(address: SocketAddr, path: &str) -> String {
        exchange(address, &format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n"))
    }

    #[test]
    fn each_path_has_its_page() {
        let ready = Arc::new(AtomicBool::new(false));
        let (_http, address) = started(&ready);
        let metrics = get(address, "/metrics");
        assert!(
            metrics.starts_with("HTTP/1.1 200 ") && metrics.ends_with("\r\n\r\nlarder_up 1\n"),
            "{metrics}"
        );
        assert!(
            metrics.contains("content-type: text/plain; version=0.0.4"),
            "{metrics}"
        );
        assert!(get(address, "/metrics?x=1").starts_with("HTTP/1.1 200 "));
        assert!(get(address, "/healthz").ends_with("alive\n"));
        let unready = get(address, "/readyz");
        assert!(
            unready.starts_with("HTTP/1.1 503 ") && unready.ends_with("not ready: no lease\n"),
            "{unready}"
        );
        ready.store(true, Ordering::Relaxed);
        assert!(get(address, "/readyz").starts_with("HTTP/1.1 200 "));
        assert!(get(address, "/").contains("content-type: text/html"));
        assert!(get(address, "/overview.json").ends_with("\r\n\r\n{}"));
        assert!(get(address, "/etc/passwd").starts_with("HTTP/1.1 404 "));
        let head = exchange(address, "HEAD /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
        assert!(
            head.starts_with("HTTP/1.1 200 ") && !head.contains("larder_up"),
            "{head}"
        );
        let post = exchange(
            address,
            "POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n",
        );
        assert!(
            post.starts_with("HTTP/1.1 405 ") && post.contains("allow: GET, HEAD"),
            "{post}"
        );
    }

    #[test]
    fn probes_are_answered_while_a_scrape_waits() {
        let barrier = Arc::new(std::sync::Barrier::new(2));
        let of_page = Arc::clone(&barrier);
        let page = Arc::new(move || {
            of_page.wait();
            of_page.wait();
            String::new()
        });
        let (_http, address) = started_with(page, &Arc::new(AtomicBool::new(true)));
        let scrape = std::thread::spawn(move || get(address, "/metrics"));
        barrier.wait();
        let probe = std::thread::spawn(move || get(address, "/healthz")).join();
        barrier.wait();
        assert!(probe.is_ok_and(|text| text.ends_with("alive\n")));
        assert!(scrape.join().is_ok_and(|text| text.contains("200 OK")));
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let (_http, address) = started(&Arc::new(AtomicBool::new(true)));
        let long = format!(
            "GET / HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n",
            "y".repeat(100_000)
        );
        assert!(!exchange(address, &long).starts_with("HTTP/1.1 200"));
        assert!(!exchange(address, "*1\r\n$4\r\nPING\r\n\r\n").contains("200"));
        assert!(get(address, "/healthz").ends_with("alive\n"));
    }

    #[test]
    fn silent_connections_are_limited_and_end_at_the_shutdown() {
        let (http, address) = started(&Arc::new(AtomicBool::new(true)));
        let mut silent: Vec<TcpStream> = (0..4 * HTTP_CONNECTIONS_MAX)
            .map(|_| connect(address))
            .collect();
        assert!(
            get(address, "/healthz").ends_with("alive\n"),
            "a silent connection makes room"
        );
        drop(http);
        let mut rest = Vec::new();
        for socket in &mut silent {
            // The connection may be closed or reset.
            drop(socket.read_to_end(&mut rest));
        }
        assert!(rest.is_empty());
        assert!(TcpStream::connect(address).is_err(), "the port is closed");
    }
}
