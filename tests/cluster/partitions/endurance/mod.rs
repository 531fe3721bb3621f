//! The long soak: three full nodes with the default settings, an [application], and a fault every
//! two minutes. Nothing may grow.
//!
//! It lasts one hour, or `LARDER_TEST_SOAK_SECONDS`. The first node is cut off and suspended, but
//! never restarted, because that would hide a leak. The samples go to `target/tmp/soak.csv`, and
//! `tests/bench/soak/plot` draws them.

mod application;

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crate::partitions::soak::{Fault, inject};
use crate::partitions::{duration_from_env, history, say};
use application::Application;
use support::client::Client;
use support::cluster::{Cluster, LINGER, SECRET, SHORT_TIMEOUT};
use support::documents::count;
use support::namespaces::{self, Network};
use support::server::SetOnDrop;

const NODES: usize = 3;
const GATEWAY_PORT: u16 = 6380;
/// The nodes are filled before the first sample.
const MEMORY: &str = "256mb";
const DURATION: Duration = Duration::from_secs(3600);
/// The sizes and the faults repeat in each period, so that periods can be compared.
const PERIODS: u32 = 8;
/// The faults of a period, with their nodes.
const FAULTS: [(Fault, usize); 4] = [
    (Fault::Kill, 1),
    (Fault::Pause, 0),
    (Fault::Restart, 2),
    (Fault::Partition, 0),
];
/// Long enough for a failover.
const FAULT_LENGTH: Duration = Duration::from_secs(6);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const GROWTH_MAX: f64 = 0.03;
/// What must not grow. All but the keys are those of the first node. Latencies are only plotted.
const GAUGES: [&str; 4] = ["resident MB", "keys", "file descriptors", "threads"];

type Sample = [f64; GAUGES.len()];

fn sample(cluster: &Cluster) -> Sample {
    let process = format!("/proc/{}", cluster.pid(0));
    let entries = |name| {
        fs::read_dir(format!("{process}/{name}"))
            .expect("the node runs")
            .count() as f64
    };
    let status = fs::read_to_string(format!("{process}/status")).expect("the node runs");
    let kilobytes: Option<f64> = status.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?
            .strip_suffix("kB")?
            .trim()
            .parse()
            .ok()
    });
    [
        kilobytes.expect("a size") / 1024.0,
        cluster.key_count() as f64,
        entries("fd"),
        entries("task"),
    ]
}

/// Takes samples until a time since the start, and writes them with the p99.9 since the one before.
fn watch(
    cluster: &Cluster,
    application: &Application,
    until: Duration,
    file: &mut File,
) -> Vec<Sample> {
    let mut samples = Vec::new();
    while samples.is_empty() || Instant::now() < application.began + until {
        thread::sleep(SAMPLE_INTERVAL);
        let mut latencies =
            std::mem::take(&mut *application.latencies.lock().expect("no client panicked"));
        latencies.sort_unstable();
        let slow_ms = latencies
            .get(latencies.len() * 999 / 1000)
            .expect("the clients get replies")
            .as_secs_f64()
            * 1000.0;
        let sample = sample(cluster);
        let gauges = sample.map(|value| format!("{value:.1}")).join(",");
        writeln!(
            file,
            "{},{gauges},{slow_ms:.2}",
            application.began.elapsed().as_secs()
        )
        .expect("room for a line");
        samples.push(sample);
    }
    samples
}

/// The gauges whose mean in a period of the second half exceeds that in the last period of the
/// first half.
fn growths(periods: &[Vec<Sample>]) -> Vec<String> {
    let (first_half, second_half) = periods.split_at(periods.len() / 2);
    let mut found = Vec::new();
    for (gauge, name) in GAUGES.into_iter().enumerate() {
        let mean = |samples: &Vec<Sample>| {
            samples.iter().map(|sample| sample[gauge]).sum::<f64>() / samples.len() as f64
        };
        let before = first_half.last().map_or(0.0, mean);
        let after = second_half.iter().map(mean).fold(0.0, f64::max);
        let line = format!("{name}: {before:.1} at half time, and at most {after:.1} later");
        say(&line);
        if after > before * (1.0 + GROWTH_MAX) {
            found.push(line);
        }
    }
    found
}

#[test]
#[ignore = "nightly: takes one hour"]
fn nothing_grows_in_an_hour() {
    let Some(network) = namespaces::are_possible().then(|| Arc::new(Network::new(NODES))) else {
        return;
    };
    let network_flags = [
        "--cluster-secret",
        SECRET,
        "--protected-mode",
        "no",
        "--gateway-port",
        &GATEWAY_PORT.to_string(),
    ];
    let flags = [
        SHORT_TIMEOUT,
        LINGER,
        &network_flags,
        &["--dir", "{dir}", "--maxmemory", MEMORY],
    ]
    .concat();
    let mut cluster = Cluster::start_on(&network, 0, NODES, &flags);
    cluster.wait_ok();

    let first_gateway = SocketAddr::new(cluster.address(0).ip(), GATEWAY_PORT);
    let filler = network.at(cluster.place(0), || Client::connect(first_gateway));
    application::fill(&mut filler.expect("a gateway"), &mut cluster.connect(0));
    cluster.wait_ok();
    let evicted_by_fill = count(&mut cluster.connect(0), "evicted_keys");
    say(&format!("full with {} keys", cluster.key_count()));

    let period = duration_from_env("LARDER_TEST_SOAK_SECONDS", DURATION) / PERIODS;
    let application = &Application {
        began: Instant::now(),
        period,
        is_over: false.into(),
        latencies: Vec::new().into(),
    };
    let mut file = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/soak.csv")).expect("a file");
    writeln!(file, "seconds,{},p99.9 in ms", GAUGES.join(",")).expect("room for a line");
    let mut periods = vec![Vec::new(); PERIODS as usize];
    let seen: Vec<_> = thread::scope(|scope| {
        let end = SetOnDrop(&application.is_over);
        let network = &network;
        let mut clients = Vec::new();
        for node in 0..NODES {
            let place = cluster.place(node);
            let gateway = SocketAddr::new(cluster.address(node).ip(), GATEWAY_PORT);
            clients.push(scope.spawn(move || {
                network.enter(place);
                application.run(node, gateway)
            }));
        }
        let mut until = Duration::ZERO;
        for samples in &mut periods {
            for (fault, victim) in FAULTS {
                until += period / FAULTS.len() as u32;
                samples.extend(watch(&cluster, application, until, &mut file));
                assert!(
                    !clients.iter().any(|client| client.is_finished()),
                    "{}",
                    cluster.output()
                );
                inject(network, &mut cluster, fault, victim, FAULT_LENGTH);
            }
        }
        drop(end);
        clients
            .into_iter()
            .flat_map(|client| client.join().expect("the client got valid replies"))
            .collect()
    });
    let violations = history::violations(&seen);
    let grown = growths(&periods);
    say(&format!(
        "{} violations in {} operations",
        violations.len(),
        seen.len()
    ));
    assert_eq!(violations.first(), None, "{}", cluster.output());
    assert!(
        count(&mut cluster.connect(0), "evicted_keys") > evicted_by_fill,
        "the nodes did not stay full"
    );
    assert!(grown.is_empty(), "{grown:?}");
}
