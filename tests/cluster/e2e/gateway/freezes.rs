//! All nodes stand still for longer than their leases, as on a laptop or a virtual machine. No node
//! takes over, so the clients of both ports notice only a delay.

use super::databases::connect_to;
use super::databases::moves::move_database;
use super::{connect, key_of, list, start};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;
use support::client::{Client, encode};
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::frame::Frame;
use support::nightly::is_nightly;
use support::server::SetOnDrop;

/// Longer than the node timeout, and than the default of `busy-reply-threshold`.
const FREEZE: Duration = Duration::from_millis(5300);
const NIGHTLY_FREEZES: usize = 10;
/// Calls that each client completes before and after a freeze.
const CALLS: usize = 3;
const JOBS: usize = 100;
/// Rotations in one script. So many take far longer than the rest of a call.
const ROTATIONS: usize = 301;
/// Between its two commands, a job is in no list. That is where the script spends its time.
const ROTATE: &str = "
    for _ = 1, tonumber(ARGV[1]) do
        local job = redis.call('LPOP', KEYS[1])
        for _ = 1, 20000 do end
        redis.call('RPUSH', KEYS[1], job)
    end
    return redis.call('INCR', KEYS[2])";

/// A client that repeats one request. The reply counts how often the request has run.
struct Caller {
    name: String,
    client: Client,
    counter: String,
    /// The list that it rotates. Without one, it only sends INCR.
    queue: Option<String>,
}

impl Caller {
    fn counting(place: &str, client: Client, tag: &str) -> Self {
        Self {
            name: format!("INCR {place}"),
            client,
            counter: format!("{{{tag}}}:count"),
            queue: None,
        }
    }

    fn rotating(place: &str, mut client: Client, tag: &str) -> Self {
        let queue = format!("{{{tag}}}:queue");
        let push = [vec!["RPUSH".to_owned(), queue.clone()], jobs_after(0)].concat();
        client.cmd(&push).integer();

        Self {
            name: format!("the script {place}"),
            client,
            counter: format!("{{{tag}}}:runs"),
            queue: Some(queue),
        }
    }

    /// Calls until `stop`, and counts the replies in `calls`. Returns its first fault.
    fn run(&mut self, calls: &AtomicUsize, stop: &AtomicBool) -> Option<String> {
        let rotations = ROTATIONS.to_string();
        let request = match &self.queue {
            Some(queue) => encode(&["EVAL", ROTATE, "2", queue, &self.counter, &rotations]),
            None => encode(&["INCR", &self.counter]),
        };

        while !stop.load(Ordering::Relaxed) {
            let expected = calls.load(Ordering::Relaxed) + 1;
            let sent = self.client.try_send_raw(&request);
            match sent.and_then(|()| self.client.try_receive()) {
                Ok(reply) if reply == Frame::Integer(expected as i64) => {}
                Ok(reply) => return Some(format!("{}: {reply} for {expected}", self.name)),
                Err(error) => return Some(format!("{}: no reply: {error}", self.name)),
            }
            calls.store(expected, Ordering::Relaxed);
        }

        let jobs = list(
            &self
                .client
                .cmd(&["LRANGE", self.queue.as_ref()?, "0", "-1"]),
        );
        let is_whole = jobs == jobs_after(calls.load(Ordering::Relaxed));
        (!is_whole).then(|| format!("{} has left the list {jobs:?}", self.name))
    }
}

/// The list after this many runs of the script.
fn jobs_after(runs: usize) -> Vec<String> {
    (0..JOBS)
        .map(|index| ((index + runs * ROTATIONS) % JOBS).to_string())
        .collect()
}

/// One command signals all nodes, so that none runs for long without the others.
fn signal_all(cluster: &Cluster, name: &str) {
    let pids = [0, 1, 2].map(|number| cluster.pid(number).to_string());
    let line = format!("kill -{name} {}", pids.join(" "));

    let status = Command::new("sh").args(["-c", &line]).status();
    assert!(status.is_ok_and(|status| status.success()), "{line} failed");
}

/// A node runs one script that writes at a time, so each node gets those of one client.
fn callers(cluster: &Cluster) -> [Caller; 6] {
    let tags = [0, 1, 2].map(|number| key_of(cluster, number));
    let in_database = || connect_to(cluster, 0, 1);

    [
        Caller::rotating("at the client port", cluster.connect(0), &tags[0]),
        Caller::rotating("at a gateway", connect(cluster, 2), &tags[1]),
        Caller::rotating("in database 1", in_database(), "any"),
        Caller::counting("at the client port", cluster.connect(1), &tags[1]),
        Caller::counting("at a gateway", connect(cluster, 1), &tags[0]),
        Caller::counting("in database 1", in_database(), "any"),
    ]
}

#[test]
fn a_freeze_of_all_nodes_causes_no_error_and_ends_no_script_halfway() {
    let cluster = start(SHORT_TIMEOUT);
    move_database(&cluster, 1, 2);
    cluster.wait_ok();
    let freezes = if is_nightly() { NIGHTLY_FREEZES } else { 1 };

    let mut callers = callers(&cluster);
    let calls = callers.each_ref().map(|_| AtomicUsize::new(0));
    let stop = &AtomicBool::new(false);
    let faults: Vec<String> = thread::scope(|scope| {
        let running = SetOnDrop(stop);
        let threads: Vec<_> = callers
            .iter_mut()
            .zip(&calls)
            .map(|(caller, calls)| scope.spawn(move || caller.run(calls, stop)))
            .collect();
        let await_progress = || {
            for (thread, calls) in threads.iter().zip(&calls) {
                let goal = calls.load(Ordering::Relaxed) + CALLS;
                cluster.wait("each client gets replies, or has met a fault", || {
                    calls.load(Ordering::Relaxed) >= goal || thread.is_finished()
                });
            }
        };

        await_progress();
        for _ in 0..freezes {
            signal_all(&cluster, "STOP");
            thread::sleep(FREEZE);
            signal_all(&cluster, "CONT");
            await_progress();
        }

        drop(running);
        threads
            .into_iter()
            .filter_map(|thread| thread.join().expect("the client does not panic"))
            .collect()
    });

    let faults = faults.join("\n");
    assert!(faults.is_empty(), "{faults}\n{}", cluster.output());
}
