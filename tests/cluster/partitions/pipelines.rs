//! The [clients with pipelines and an exact model](support::pipelines) at the gateways of real
//! processes, with the default `cluster-write-acks` and the faults of the [soak](super::soak).
//!
//! The test has one round of all faults, or lasts `LARDER_TEST_SOAK_SECONDS`.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use larder::base::rng::Rng;

use crate::partitions::soak::{Fault, inject};
use crate::partitions::whole_writes::NEVER_BUSY;
use crate::partitions::{duration_from_env, flags, say};
use support::cluster::Cluster;
use support::frame::Frame;
use support::namespaces::{self, Network};
use support::nightly;
use support::pipelines::{self, Connection, Gateways, Losses};

const NODES: usize = 3;
const GATEWAY_PORT: u16 = 6380;
/// The faults of a round, with their lengths in ms. The short pauses cause only timeouts.
const FAULTS: [(Fault, u64); 9] = [
    (Fault::Pause, 400),
    (Fault::Partition, 4_000),
    (Fault::Pause, 400),
    (Fault::Kill, 2_000),
    (Fault::Pause, 4_000),
    (Fault::PauseAll, 2_000),
    (Fault::Drain, 1_000),
    (Fault::Pause, 400),
    (Fault::Restart, 1_000),
];
/// Time without a fault before each one.
const CALM: Duration = Duration::from_secs(1);
/// Pause between two turns of the clients.
const TURN: Duration = Duration::from_millis(2);

/// A fault, with its victim.
type Trouble = Option<(Fault, usize)>;

struct Socket {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Connection for Socket {
    fn send(&mut self, lines: &str) {
        let bytes = format!("{lines}\n").replace('\n', "\r\n");
        if let Err(error) = self.stream.write_all(bytes.as_bytes()) {
            assert_ne!(error.kind(), ErrorKind::WouldBlock, "the socket is full");
        }
    }

    fn poll_reply(&mut self) -> Poll<Option<Frame>> {
        let end = self.stream.read_to_end(&mut self.input);
        match Frame::take(&mut self.input) {
            None if end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) => Poll::Pending,
            reply => Poll::Ready(reply),
        }
    }

    fn close_sending(&mut self) {
        // This fails if the node has reset the connection.
        self.stream.shutdown(Shutdown::Write).ok();
    }
}

struct Nodes {
    addresses: [SocketAddr; NODES],
    began: Instant,
    /// Numbers of the clients' turns in which each node was suspended, and with any fault.
    stalls: [u64; NODES],
    troubled_turns: u64,
}

impl Gateways for Nodes {
    type Connection = Socket;

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn count(&self) -> usize {
        NODES
    }

    fn connect(&self, gateway: usize) -> Option<Socket> {
        let stream = TcpStream::connect(self.addresses[gateway]).ok()?;
        stream.set_nonblocking(true).expect("a socket");
        let input = Vec::new();
        Some(Socket { stream, input })
    }

    fn stalls(&self, gateway: usize) -> u64 {
        self.stalls[gateway]
    }

    /// Any fault may cause a failover. They come one at a time, so no slot starts empty.
    fn losses(&self, _: usize, _: &str) -> Losses {
        Losses {
            failovers: self.troubled_turns,
            empty_starts: 0,
        }
    }
}

impl Nodes {
    /// Runs the clients until the channel closes, and then lets each read all its keys.
    fn run_clients(mut self, troubles: &Receiver<Trouble>) {
        let mut clients = pipelines::clients(&mut Rng::seeded(nightly::seed()));
        let mut trouble = None;
        loop {
            match troubles.try_recv() {
                Ok(next) => trouble = next,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => break,
            }
            self.count_turn(trouble);
            for client in &mut clients {
                client.act(&self);
            }
            thread::sleep(TURN);
        }

        for client in &mut clients {
            client.is_closing_keys = true;
            while client.is_closing_keys {
                client.act(&self);
                thread::sleep(TURN);
            }
        }
        let checked: u64 = clients.iter().map(|client| client.checked).sum();
        let resumed: u64 = clients.iter().map(|client| client.resumed).sum();
        say(&format!(
            "{checked} requests in pipelines; clients went on after {resumed} timeouts"
        ));
        assert!(resumed > 0, "no client has timed out");
    }

    fn count_turn(&mut self, trouble: Trouble) {
        self.troubled_turns += u64::from(trouble.is_some());
        match trouble {
            Some((Fault::Pause, victim)) => self.stalls[victim] += 1,
            Some((Fault::PauseAll, _)) => self.stalls = self.stalls.map(|turns| turns + 1),
            _ => {}
        }
    }
}

#[test]
#[ignore = "nightly"]
fn pipelines_get_the_replies_of_their_model_through_all_faults() {
    if !namespaces::are_possible() {
        return;
    }
    // The clients have the last place, which no partition cuts off.
    let network = Arc::new(Network::new(NODES + 1));
    let port = GATEWAY_PORT.to_string();
    let gateway = ["--gateway-port", &port, "--cluster-write-acks", "auto"];
    let restarts = ["--dir", "{dir}", "--cluster-linger", "1"];
    let flags = flags(&[NEVER_BUSY, &gateway, &restarts].concat());
    let mut cluster = Cluster::start_on(&network, 0, NODES, &flags);
    cluster.wait_ok();

    let nodes = Nodes {
        addresses: std::array::from_fn(|node| (cluster.address(node).ip(), GATEWAY_PORT).into()),
        began: Instant::now(),
        stalls: [0; NODES],
        troubled_turns: 0,
    };
    let deadline = nodes.began + duration_from_env("LARDER_TEST_SOAK_SECONDS", Duration::ZERO);
    let (announce, troubles) = channel();
    let clients = thread::spawn({
        let network = Arc::clone(&network);
        move || {
            network.enter(NODES);
            nodes.run_clients(&troubles);
        }
    });

    let mut rng = Rng::seeded(nightly::seed());
    for (number, (fault, length_ms)) in FAULTS.into_iter().cycle().enumerate() {
        thread::sleep(CALM);
        let victim = rng.below(NODES as u64) as usize;
        let is_over = number >= FAULTS.len() && Instant::now() >= deadline;
        // The channel is closed if a client has found a wrong reply.
        if is_over || announce.send(Some((fault, victim))).is_err() {
            break;
        }
        let length = Duration::from_millis(length_ms);
        inject(&network, &mut cluster, fault, victim, length);
        announce.send(None).ok();
    }
    drop(announce);
    cluster.wait("the clients read all their keys", || clients.is_finished());
    assert!(clients.join().is_ok(), "{}", cluster.output());
}
