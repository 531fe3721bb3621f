//! Peer connections over loopback: handshake errors, damaged frames, lost connections and the
//! matching of replies.
//!
//! A node here is a connection pool with an echo service. A proxy between two nodes can see frames,
//! as their lengths are not encrypted, and can repeat, change or cut them.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use larder::base::clock::Clock;
use larder::base::limits::{PEER_CONTROL_MAX_BYTES, PEER_PUBLISH_MAX_BYTES};
use larder::base::lock::Mutex;
use larder::base::rng::Rng;
use larder::base::version::PROTOCOL_VERSION;
use larder::cluster_node::limits::{PEER_BULK_MAX_BYTES, PEER_TICK};
use larder::cluster_node::transport::frame::greeting;
use larder::cluster_node::transport::frame::{LinkClass, PeerHello};
use larder::cluster_node::transport::net::{BoxFuture, Net, TcpNet};
use larder::cluster_node::transport::noise::OPENING_BYTES;
use larder::cluster_node::transport::noise::Secrets;
use larder::cluster_node::transport::peer_error::PeerError;
use larder::cluster_node::transport::pool::{
    ConnectionPool, Destination, Identity, LinkError, RequestHandler,
};
use larder::cluster_node::transport::threads::NodeThreads;
use larder::cluster_rules::id::{ClusterId, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(30);

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(test);
}

async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, waiting)
        .await
        .unwrap_or_else(|_| panic!("never happened: {what}"));
}

fn any_port() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// Returns each request as its reply. A body that starts with `w` is delayed; one that starts with
/// `n` gets no reply.
#[derive(Default)]
struct Echo {
    casts: Mutex<Vec<Vec<u8>>>,
    calls: AtomicUsize,
    from: Mutex<Option<PeerHello>>,
}

impl RequestHandler for Echo {
    fn call(&self, from: &PeerHello, body: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        *self.from.lock() = Some(from.clone());
        self.calls.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            match body.first() {
                Some(b'w') => sleep(Duration::from_millis(100)).await,
                Some(b'n') => std::future::pending().await,
                _ => {}
            }
            body
        })
    }

    fn notify(&self, _from: &PeerHello, body: Vec<u8>) {
        self.casts.lock().push(body);
    }
}

struct Node {
    links: ConnectionPool,
    identity: watch::Sender<Identity>,
    echo: Arc<Echo>,
    addr: SocketAddr,
}

impl Node {
    async fn new(seed: u64) -> Self {
        Self::of("larder", b"secret", ClusterId(0), seed).await
    }

    async fn of(name: &str, secret: &[u8], cluster: ClusterId, seed: u64) -> Self {
        let listener = TcpNet.listen(any_port()).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let identity = watch::Sender::new(Identity {
            protocol: PROTOCOL_VERSION,
            cluster_name: name.to_owned(),
            node_id: NodeId::random(&mut Rng::seeded(seed)),
            incarnation: seed,
            cluster,
            peer_addr: addr,
        });
        let links = ConnectionPool::new(
            Arc::new(TcpNet),
            identity.subscribe(),
            Secrets {
                own: secret,
                accepted: None,
            },
            Clock::system(),
            NodeThreads::new(Vec::new()),
        );
        let echo = Arc::new(Echo::default());
        let serving = links.clone();
        let handler = echo.clone();
        tokio::spawn(async move { serving.serve(listener, handler).await });
        Self {
            links,
            identity,
            echo,
            addr,
        }
    }

    fn id(&self) -> NodeId {
        self.identity.borrow().node_id
    }

    async fn ask(&self, to: impl Into<Destination>, body: &[u8]) -> Result<Vec<u8>, LinkError> {
        self.links.call(to, body.to_vec(), DEADLINE).await
    }

    /// Sends a request to `other`, which must fail. Each side must count its fault.
    async fn refused_by(&self, other: &Node, ours: PeerError, theirs: PeerError) {
        let outcome = self.ask(other.addr, b"x").await;
        assert!(
            matches!(outcome, Err(LinkError::Unreachable(_))),
            "{outcome:?}"
        );
        eventually("both sides count it", || {
            self.links.peer_errors().get(ours) == 1 && other.links.peer_errors().get(theirs) == 1
        })
        .await;
        assert_eq!(other.echo.calls.load(Ordering::Relaxed), 0);
        assert_eq!(other.links.inbound_count(), 0);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.links.close();
    }
}

/// The proxy's treatment of frames from the dialling side after the handshake. It maps a frame's
/// number and bytes to the bytes to forward. An empty result closes the connection.
type Rule = Arc<dyn Fn(usize, &[u8]) -> Vec<u8> + Send + Sync>;

async fn proxy(to: SocketAddr, rule: Rule) -> SocketAddr {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let rule = rule.clone();
            tokio::spawn(relay(near, far, rule));
        }
    });
    addr
}

async fn relay(near: TcpStream, far: TcpStream, rule: Rule) {
    let (mut near_read, mut near_write) = near.into_split();
    let (mut far_read, mut far_write) = far.into_split();
    let back = tokio::io::copy(&mut far_read, &mut near_write);
    let forth = async {
        let mut opening = [0; OPENING_BYTES];
        near_read.read_exact(&mut opening).await?;
        far_write.write_all(&opening).await?;
        for number in 0.. {
            let mut frame = near_read.read_u16().await?.to_be_bytes().to_vec();
            frame.resize(2 + usize::from(u16::from_be_bytes([frame[0], frame[1]])), 0);
            near_read.read_exact(&mut frame[2..]).await?;
            let passed = rule(number, &frame);
            far_write.write_all(&passed).await?;
            if passed.is_empty() {
                break;
            }
        }
        std::io::Result::Ok(())
    };
    tokio::select! {
        _ = forth => {}
        _ = back => {}
    }
}

#[test]
fn requests_share_a_connection_and_get_their_own_replies() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        let mut calls = Vec::new();
        for number in 0..500u32 {
            let links = a.links.clone();
            // Every tenth request is slow, so that replies arrive out of order.
            let mut body = if number % 10 == 0 {
                b"w".to_vec()
            } else {
                b"q".to_vec()
            };
            body.extend_from_slice(&number.to_be_bytes());
            let to = b.addr;
            calls.push(tokio::spawn(async move {
                (links.call(to, body.clone(), DEADLINE).await, body)
            }));
        }
        for call in calls {
            let (reply, body) = call.await.unwrap();
            assert_eq!(reply, Ok(body));
        }
        assert_eq!((a.links.outbound_count(), b.links.inbound_count()), (1, 1));
        let from = b.echo.from.lock().clone().unwrap();
        assert_eq!(
            (from.node_id, from.incarnation, from.peer_addr),
            (a.id(), 1, a.addr)
        );
        assert!(
            a.links.traffic(LinkClass::Control).sent() > 500
                && b.links.traffic(LinkClass::Control).sent() > 500
        );
    });
}

/// A proxy to `to` that forwards nothing from the dialling side while `is_open` is false.
async fn gated_proxy(to: SocketAddr, mut is_open: watch::Receiver<bool>) -> SocketAddr {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (near, _) = listener.accept().await.unwrap();
        let far = TcpStream::connect(to).await.unwrap();
        let (mut near_read, mut near_write) = near.into_split();
        let (mut far_read, mut far_write) = far.into_split();
        let forth = async {
            let mut bytes = vec![0; 64 * 1024];
            loop {
                let count = near_read.read(&mut bytes).await?;
                // The sender is gone: the test is over.
                let Ok(_) = is_open.wait_for(|is_open| *is_open).await else {
                    return Ok(());
                };
                if count == 0 {
                    return std::io::Result::Ok(());
                }
                far_write.write_all(&bytes[..count]).await?;
            }
        };
        tokio::select! {
            _ = forth => {}
            _ = tokio::io::copy(&mut far_read, &mut near_write) => {}
        }
    });
    addr
}

#[test]
fn connections_report_their_peer_and_queued_bytes() {
    run(async {
        let clock = Clock::system();
        let started = clock.unix_time();
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        assert!(a.links.connections().is_empty());
        let gate = watch::Sender::new(true);
        let through = gated_proxy(b.addr, gate.subscribe()).await;
        assert_eq!(a.ask(through, b"x").await, Ok(b"x".to_vec()));
        let near = a.links.connections();
        let far = b.links.connections();
        assert_eq!((near.len(), far.len()), (1, 1));
        assert_eq!(
            (near[0].node, near[0].outgoing, near[0].class),
            (b.id(), true, LinkClass::Control)
        );
        assert_eq!(
            (far[0].node, far[0].outgoing, far[0].class),
            (a.id(), false, LinkClass::Control)
        );
        let times = started..=clock.unix_time();
        assert!(
            times.contains(&near[0].since) && times.contains(&far[0].since),
            "{times:?}"
        );
        eventually("no data is queued", || {
            a.links.connections()[0].used_bytes == 0
        })
        .await;

        gate.send_replace(false);
        let mut sent = 0;
        while a.links.notify(through, vec![0; PEER_CONTROL_MAX_BYTES]) {
            sent += 1;
        }
        let queued = a.links.connections()[0].clone();
        assert_eq!(
            queued.used_bytes,
            sent * PEER_CONTROL_MAX_BYTES as u64,
            "no part of it is encrypted yet"
        );
        assert!(queued.allocated_bytes >= queued.used_bytes);
        // The socket buffers hold a part. The rest stays queued, with one message partly encrypted.
        let is_part_sealed = || {
            let now = &a.links.connections()[0];
            now.used_bytes > 0 && now.used_bytes % PEER_CONTROL_MAX_BYTES as u64 != 0
        };
        eventually("a part of it is encrypted", is_part_sealed).await;
        assert!(a.links.connections()[0].allocated_bytes >= a.links.connections()[0].used_bytes);

        gate.send_replace(true);
        eventually("all messages have arrived", || {
            b.echo.casts.lock().len() as u64 == sent
        })
        .await;
        eventually("no data is queued", || {
            a.links.connections()[0].used_bytes == 0
        })
        .await;
        a.links.close();
        eventually("no connection is open", || {
            a.links.connections().is_empty() && b.links.connections().is_empty()
        })
        .await;
    });
}

#[test]
fn long_messages_are_split_and_reassembled() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        for length in [
            0,
            1,
            65_509,
            65_510,
            65_511,
            131_029,
            PEER_CONTROL_MAX_BYTES,
        ] {
            let body: Vec<u8> = (0..length).map(|at| at as u8 | 128).collect();
            assert!(a.ask(b.addr, &body).await == Ok(body), "{length}");
        }
        let body = vec![128; PEER_CONTROL_MAX_BYTES + 1];
        assert_eq!(a.ask(b.addr, &body).await, Err(LinkError::TooLong));
        let bulk = Destination::node(b.addr, b.id()).with_class(LinkClass::Bulk);
        let body = vec![128; PEER_BULK_MAX_BYTES];
        // Encrypting this much takes seconds on a busy machine.
        let reply = a
            .links
            .call(bulk, body.clone(), Duration::from_secs(60))
            .await;
        assert!(reply == Ok(body), "{:?}", reply.err());
        assert_eq!(
            b.links.inbound_count(),
            2,
            "bulk messages have their own connection"
        );
        assert!(a.links.traffic(LinkClass::Bulk).received() > PEER_BULK_MAX_BYTES as u64);
    });
}

#[test]
fn notifications_arrive_in_order() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        for number in 0..200u8 {
            assert!(a.links.notify(b.addr, vec![number]));
        }
        eventually("all messages have arrived", || {
            b.echo.casts.lock().len() == 200
        })
        .await;
        assert!(
            b.echo
                .casts
                .lock()
                .iter()
                .enumerate()
                .all(|(at, body)| body[..] == [at as u8])
        );
        let mut taken = 0;
        while a
            .links
            .notify(SocketAddr::from(([127, 0, 0, 1], 1)), vec![0; 100_000])
        {
            taken += 1;
            assert!(taken < 1000, "the queue is unbounded");
        }
    });
}

#[test]
fn a_delivery_reports_whether_the_message_was_sent() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        let to = Destination::node(b.addr, b.id()).with_class(LinkClass::Publish);
        for number in 0..100u8 {
            assert_eq!(
                a.links
                    .notify_with_backpressure(to, vec![number].into())
                    .await,
                Ok(())
            );
        }
        let longest = vec![7; PEER_PUBLISH_MAX_BYTES];
        assert_eq!(
            a.links
                .notify_with_backpressure(to, longest.clone().into())
                .await,
            Ok(())
        );
        eventually("all messages have arrived", || {
            b.echo.casts.lock().len() == 101
        })
        .await;
        let came = b.echo.casts.lock().clone();
        assert!(
            came.iter()
                .take(100)
                .enumerate()
                .all(|(at, body)| body[..] == [at as u8])
        );
        assert!(came[100] == longest);
        let too_long = vec![7; PEER_PUBLISH_MAX_BYTES + 1];
        assert_eq!(
            a.links.notify_with_backpressure(to, too_long.into()).await,
            Err(LinkError::TooLong)
        );
        let other = Destination::node(b.addr, a.id()).with_class(LinkClass::Publish);
        assert_eq!(
            a.links
                .notify_with_backpressure(other, vec![1].into())
                .await,
            Err(LinkError::WrongNode(b.id()))
        );
        let nobody = Destination::node(SocketAddr::from(([127, 0, 0, 1], 1)), b.id())
            .with_class(LinkClass::Publish);
        let outcome = a
            .links
            .notify_with_backpressure(nobody, vec![1].into())
            .await;
        assert!(
            matches!(outcome, Err(LinkError::Unreachable(_))),
            "{outcome:?}"
        );
        b.links.close();
        let mut sent = 0;
        while a
            .links
            .notify_with_backpressure(to, vec![1].into())
            .await
            .is_ok()
        {
            sent += 1;
            assert!(sent < 10_000, "no peer accepts the message");
            sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn nodes_of_other_clusters_are_rejected_and_counted() {
    run(async {
        let b = Node::of("larder", b"secret", ClusterId(7), 2).await;
        let wrong = Node::of("larder", b"guess", ClusterId(0), 1).await;
        wrong
            .refused_by(&b, PeerError::WrongSecret, PeerError::WrongSecret)
            .await;
        let other = Node::of("store", b"secret", ClusterId(0), 3).await;
        other
            .refused_by(&b, PeerError::WrongClusterName, PeerError::WrongClusterName)
            .await;
        let founded = Node::of("larder", b"secret", ClusterId(8), 4).await;
        founded
            .refused_by(&b, PeerError::WrongClusterId, PeerError::WrongClusterId)
            .await;
        b.refused_by(
            &Node::of("larder", b"secret", ClusterId(7), 2).await,
            PeerError::SelfConnection,
            PeerError::SelfConnection,
        )
        .await;
        let friend = Node::of("larder", b"secret", ClusterId(7), 5).await;
        assert_eq!(friend.ask(b.addr, b"x").await, Ok(b"x".to_vec()));
    });
}

#[test]
fn connections_with_another_protocol_are_closed() {
    run(async {
        let b = Node::new(2).await;
        let faults = b.links.peer_errors();
        for (bytes, fault) in [
            (
                &b"GET / HTTP/1.1\r\nHost: b\r\n\r\n"[..],
                PeerError::UnknownProtocol,
            ),
            (&b"larder\xff\xff12345678"[..], PeerError::Truncated),
            (&b"lar"[..], PeerError::Truncated),
        ] {
            let before = faults.get(fault);
            let mut stream = TcpStream::connect(b.addr).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            stream.shutdown().await.unwrap();
            eventually("the fault is counted", || faults.get(fault) == before + 1).await;
        }
        let mut stream = TcpStream::connect(b.addr).await.unwrap();
        let mut opening = greeting("larder", PROTOCOL_VERSION + 1).to_vec();
        opening.resize(OPENING_BYTES, 0);
        stream.write_all(&opening).await.unwrap();
        eventually("another version is counted", || {
            faults.get(PeerError::WrongVersion) == 1
        })
        .await;
        let silent = TcpStream::connect(b.addr).await.unwrap();
        eventually("a slow one is counted", || {
            faults.get(PeerError::HandshakeTimeout) == 1
        })
        .await;
        drop(silent);
    });
}

/// Calls through a proxy with `rule`. The serving side must count `fault`.
async fn dropped_for(rule: Rule, fault: PeerError) {
    let a = Node::new(1).await;
    let b = Node::new(2).await;
    let through = proxy(b.addr, rule).await;
    let outcome = timeout(DEADLINE, async {
        loop {
            let outcome = a.ask(through, b"x").await;
            if outcome.is_err() {
                break outcome;
            }
        }
    });
    let outcome = outcome.await.expect("the connection stays open");
    assert!(
        matches!(outcome, Err(LinkError::Lost | LinkError::Unreachable(_))),
        "{fault}: {outcome:?}"
    );
    eventually("the fault is counted", || {
        b.links.peer_errors().get(fault) >= 1
    })
    .await;
    eventually("the connection is closed", || b.links.inbound_count() == 0).await;
}

#[test]
fn replayed_changed_or_cut_frames_close_the_connection() {
    run(async {
        let twice = |at: usize| -> Rule {
            Arc::new(move |number, frame| {
                if number == at {
                    frame.repeat(2)
                } else {
                    frame.to_vec()
                }
            })
        };
        dropped_for(twice(0), PeerError::Tampered).await;
        dropped_for(twice(3), PeerError::Tampered).await;
        let changed: Rule = Arc::new(|number, frame| {
            let mut frame = frame.to_vec();
            if number == 2 {
                frame[5] ^= 1;
            }
            frame
        });
        dropped_for(changed, PeerError::Tampered).await;
        let left_out: Rule = Arc::new(|number, frame| {
            // Replaces the frame by an empty one, which is never valid.
            if number == 2 {
                vec![0, 16].into_iter().chain([0; 16]).collect()
            } else {
                frame.to_vec()
            }
        });
        dropped_for(left_out, PeerError::Tampered).await;
        let short: Rule = Arc::new(|number, frame| {
            if number == 2 {
                vec![0, 3, 1, 2, 3]
            } else {
                frame.to_vec()
            }
        });
        dropped_for(short, PeerError::Malformed).await;
        let halved = Arc::new(AtomicUsize::new(0));
        let half = halved.clone();
        let cut: Rule = Arc::new(move |number, frame| match number {
            0 | 1 => frame.to_vec(),
            // The first half of a frame, then the end of the connection.
            2 if half.fetch_add(1, Ordering::Relaxed) == 0 => frame[..frame.len() / 2].to_vec(),
            _ => Vec::new(),
        });
        dropped_for_cut(cut, &halved).await;
    });
}

async fn dropped_for_cut(rule: Rule, halved: &AtomicUsize) {
    let a = Node::new(1).await;
    let b = Node::new(2).await;
    let through = proxy(b.addr, rule).await;
    assert_eq!(a.ask(through, b"x").await, Ok(b"x".to_vec()));
    let links = a.links.clone();
    let waiting = tokio::spawn(async move { links.call(through, b"cut".to_vec(), DEADLINE).await });
    eventually("half of the frame is forwarded", || {
        halved.load(Ordering::Relaxed) == 1
    })
    .await;
    // The next frame makes the proxy close the connection.
    a.links.notify(through, b"next".to_vec());
    assert_eq!(waiting.await.unwrap(), Err(LinkError::Lost));
    eventually("the fault is counted", || {
        b.links.peer_errors().get(PeerError::Truncated) == 1
    })
    .await;
}

#[test]
fn a_recorded_connection_cannot_be_replayed() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        let record: Arc<Mutex<Vec<u8>>> = Arc::default();
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let through = listener.local_addr().unwrap();
        let recording = record.clone();
        let to = b.addr;
        tokio::spawn(async move {
            let (near, _) = listener.accept().await.unwrap();
            let (mut near_read, mut near_write) = near.into_split();
            let (mut far_read, mut far_write) = TcpStream::connect(to).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut far_read, &mut near_write).await });
            let mut bytes = [0; 1024];
            while let Ok(count @ 1..) = near_read.read(&mut bytes).await {
                recording.lock().extend_from_slice(&bytes[..count]);
                far_write.write_all(&bytes[..count]).await.unwrap();
            }
        });
        assert_eq!(a.ask(through, b"x").await, Ok(b"x".to_vec()));
        let record = record.lock().clone();
        assert!(record.len() > OPENING_BYTES);
        let mut replay = TcpStream::connect(b.addr).await.unwrap();
        replay.write_all(&record).await.unwrap();
        eventually("the fault is counted", || {
            b.links.peer_errors().get(PeerError::Tampered) == 1
        })
        .await;
        assert_eq!(b.echo.calls.load(Ordering::Relaxed), 1);
    });
}

#[test]
fn requests_to_a_dead_peer_fail_at_once() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        let links = a.links.clone();
        let to = b.addr;
        let waiting =
            tokio::spawn(async move { links.call(to, b"never".to_vec(), DEADLINE).await });
        eventually("the request is served", || {
            b.echo.calls.load(Ordering::Relaxed) == 1
        })
        .await;
        b.links.close();
        // A request that waits for its deadline ends with `LinkError::Timeout` instead.
        assert_eq!(waiting.await.unwrap(), Err(LinkError::Lost));
        for _ in 0..3 {
            let outcome = a.ask(b.addr, b"x").await;
            assert!(
                matches!(outcome, Err(LinkError::Unreachable(_))),
                "{outcome:?}"
            );
        }
        a.links.close();
        assert_eq!(a.ask(b.addr, b"x").await, Err(LinkError::Closed));
    });
}

#[test]
fn a_peer_that_returns_is_reconnected() {
    run(async {
        let a = Node::new(1).await;
        let held = TcpNet.listen(any_port()).await.unwrap();
        let addr = held.local_addr().unwrap();
        drop(held);
        assert!(matches!(
            a.ask(addr, b"x").await,
            Err(LinkError::Unreachable(_))
        ));
        let b = Node::new(2).await;
        let echo = b.echo.clone();
        let listener = TcpNet.listen(addr).await.unwrap();
        b.identity.send_modify(|identity| identity.peer_addr = addr);
        let links = b.links.clone();
        tokio::spawn(async move { links.serve(listener, echo).await });
        // A request from the returned peer ends the other side's reconnect delay.
        assert_eq!(b.ask(a.addr, b"x").await, Ok(b"x".to_vec()));
        let reaching = async {
            while a.ask(addr, b"x").await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, reaching).await.expect("it is reached");
    });
}

#[test]
fn a_request_for_another_node_is_not_sent() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        let wanted = NodeId::random(&mut Rng::seeded(9));
        let outcome = a.ask(Destination::node(b.addr, wanted), b"x").await;
        assert_eq!(outcome, Err(LinkError::WrongNode(b.id())));
        assert_eq!(
            a.ask(Destination::node(b.addr, b.id()), b"x").await,
            Ok(b"x".to_vec())
        );
        assert_eq!(b.echo.calls.load(Ordering::Relaxed), 1);
    });
}

/// A node may vanish without closing its connections, and another may get its address. The idle
/// connection must then be noticed, or migrations to the new node wait for the idle timeout of a
/// minute.
#[test]
fn a_new_node_at_the_address_of_a_vanished_one_is_reached() {
    run(async {
        let a = Node::new(1).await;
        let old = Node::new(2).await;
        let new = Node::new(3).await;
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let addr = listener.local_addr().unwrap();
        let old_addr = old.addr;
        let new_addr = new.addr;
        let (vanish, mut vanished) = watch::channel(false);
        tokio::spawn(async move {
            let (mut near, _) = listener.accept().await.unwrap();
            let mut far = TcpStream::connect(old_addr).await.unwrap();
            tokio::select! {
                _ = copy_bidirectional(&mut near, &mut far) => {}
                _ = vanished.wait_for(|vanished| *vanished) => {}
            }
            // The first connection stays open but carries nothing any more.
            while let Ok((mut next, _)) = listener.accept().await {
                let mut far = TcpStream::connect(new_addr).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut next, &mut far).await });
            }
            drop((near, far));
        });
        assert_eq!(
            a.ask(Destination::node(addr, old.id()), b"x").await,
            Ok(b"x".to_vec())
        );
        vanish.send_replace(true);
        // The probe of an idle connection depends on time alone.
        sleep(3 * PEER_TICK).await;
        let reaching = async {
            while a
                .ask(Destination::node(addr, new.id()), b"y")
                .await
                .is_err()
            {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, reaching)
            .await
            .expect("the new node is reached");
    });
}

#[test]
fn a_connection_closes_once_its_peers_belong_to_different_clusters() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        assert_eq!(a.ask(b.addr, b"x").await, Ok(b"x".to_vec()));
        a.identity
            .send_modify(|identity| identity.cluster = ClusterId(1));
        let is_told = async {
            let of = |from: &PeerHello| from.cluster;
            while b.echo.from.lock().as_ref().map(of) != Some(ClusterId(1)) {
                assert_eq!(
                    a.ask(b.addr, b"y").await,
                    Ok(b"y".to_vec()),
                    "it may join the other's"
                );
            }
        };
        timeout(DEADLINE, is_told)
            .await
            .expect("the other side is notified");
        b.identity
            .send_modify(|identity| identity.cluster = ClusterId(2));
        eventually("the connection is closed", || b.links.inbound_count() == 0).await;
        assert!(a.ask(b.addr, b"z").await.is_err());
        assert!(
            a.links.peer_errors().get(PeerError::WrongClusterId)
                + b.links.peer_errors().get(PeerError::WrongClusterId)
                > 0
        );
    });
}

#[test]
fn too_many_requests_return_busy() {
    run(async {
        let a = Node::new(1).await;
        let b = Node::new(2).await;
        let mut calls = Vec::new();
        for _ in 0..600 {
            let links = a.links.clone();
            let to = b.addr;
            calls.push(tokio::spawn(async move {
                links.call(to, b"never".to_vec(), SECOND).await
            }));
        }
        let mut busy = 0;
        for call in calls {
            match call.await.unwrap() {
                Err(LinkError::Busy) => busy += 1,
                Err(LinkError::Timeout) => {}
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(busy, 600 - 512);
    });
}
