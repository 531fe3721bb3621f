//! GETs at a fixed rate, whatever the server does. A latency starts at the scheduled time of its
//! request, so that a stall counts for every delayed request. The accuracy is about a tenth of a
//! millisecond, the pause between two rounds.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use hdrhistogram::Histogram;
use mio::net::TcpStream;

use crate::{
    server::Server,
    wire::{Answer, Protocol, key},
};

/// Number of connections, used in turn.
const CONNECTIONS: usize = 8;
/// Requests per second.
const PER_SECOND: f64 = 10_000.0;
/// Largest latency that the histogram distinguishes, in microseconds.
const LATENCY_MAX_US: u64 = 60_000_000;
const NAP: Duration = Duration::from_micros(50);

/// Latencies in microseconds, and the number of wrong replies.
pub struct Seen {
    /// Latencies of requests scheduled before the given time.
    pub before_us: Histogram<u64>,
    /// Latencies of the other requests.
    pub after_us: Histogram<u64>,
    /// Replies that were not a value.
    pub wrong: u64,
}

struct Lane {
    stream: TcpStream,
    input: Vec<u8>,
    unsent: Vec<u8>,
    due: VecDeque<Instant>,
}

/// Sends GETs for the keys `first..first + count` in turn until `stop`. Requests scheduled before
/// `boundary` are counted separately.
pub fn run(
    server: &Server,
    first: u64,
    count: u64,
    boundary: Instant,
    stop: &AtomicBool,
) -> io::Result<Seen> {
    let mut seen = Seen {
        before_us: new_histogram(),
        after_us: new_histogram(),
        wrong: 0,
    };
    let mut lanes = Vec::new();
    for _ in 0..CONNECTIONS {
        let stream = connect(server.address())?;
        lanes.push(Lane {
            stream,
            input: Vec::new(),
            unsent: Vec::new(),
            due: VecDeque::new(),
        });
    }
    let started = Instant::now();
    let mut sent: u64 = 0;
    while !stop.load(Ordering::Relaxed) {
        loop {
            let due = started + Duration::from_secs_f64(sent as f64 / PER_SECOND);
            if due > Instant::now() {
                break;
            }
            let lane = &mut lanes[sent as usize % CONNECTIONS];
            server
                .protocol()
                .get(&mut lane.unsent, &key(first + sent % count));
            lane.due.push_back(due);
            sent += 1;
        }
        for lane in &mut lanes {
            lane.exchange(server.protocol(), boundary, &mut seen)?;
        }
        thread::sleep(NAP);
    }
    // Unanswered requests count with their age, or a stall at the end would be hidden.
    for due in lanes.iter().flat_map(|lane| &lane.due) {
        seen.record(*due, boundary);
    }
    Ok(seen)
}

impl Seen {
    fn record(&mut self, due: Instant, boundary: Instant) {
        let histogram = if due < boundary {
            &mut self.before_us
        } else {
            &mut self.after_us
        };
        histogram.saturating_record(due.elapsed().as_micros() as u64);
    }
}

impl Lane {
    fn exchange(
        &mut self,
        protocol: Protocol,
        boundary: Instant,
        seen: &mut Seen,
    ) -> io::Result<()> {
        if !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        let mut chunk = [0; 4096];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(io::Error::other("the server closed a connection")),
                Ok(read) => self.input.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        let mut taken = 0;
        while let Some((answer, length)) = protocol.answer(&self.input[taken..])? {
            taken += length;
            let due = self
                .due
                .pop_front()
                .ok_or_else(|| io::Error::other("a reply without a request"))?;
            seen.record(due, boundary);
            seen.wrong += u64::from(!matches!(answer, Answer::Hit(_)));
        }
        self.input.drain(..taken);
        Ok(())
    }
}

/// A non-blocking connection without Nagle's delay.
fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = std::net::TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(TcpStream::from_std(stream))
}

/// An empty histogram of microseconds, two significant digits.
fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENCY_MAX_US, 2).expect("two digits and this maximum are allowed")
}
