//! The hit ratios that `larder advise` predicts, compared with those of the real store at each
//! size.
//!
//! For each trace, the store runs once with each limit. The run with the present limit makes eight
//! predictions, each from another sample of the keys. The output shows the measured hit ratios, and
//! the largest error of the eight. The exit status is 1 if an error exceeds 1.5 points, or the
//! simulations take more than 0.5 % of the memory.
//!
//! `cargo bench --bench curve [-- [MEGABYTES] TRACE…]` runs with another present limit, or only
//! these traces.

mod replay;
#[path = "../traces.rs"]
mod traces;

use std::process::ExitCode;

use larder::store::hit_ratio_curve::forecast::{FACTORS, PRESENT};

use replay::{ACCEPTED_POINTS, Workload, replay};
use traces::{SPECS, Spec, Trace};

const REQUESTS: usize = 5_000_000;
const LIMIT_MEGABYTES: u64 = 256;
/// The size of the values is such that about this many keys fit, a tenth of those of a trace.
const KEYS: u64 = 100_000;
const SAMPLES: u64 = 8;
/// The trace that also runs with a TTL, and that TTL: the time of a million requests.
const WITH_TTL: (&str, u64) = ("zipf-0.99", 10_000);

/// Prints the results of a trace. Returns false if a goal is missed.
fn run(spec: &Spec, ttl_ms: Option<u64>, limit_bytes: u64) -> bool {
    let trace: Vec<u32> = Trace::new(spec).take(REQUESTS).collect();
    let workload = Workload {
        trace: &trace,
        value_bytes: (limit_bytes / KEYS) as usize,
        ttl_ms,
    };
    let present = replay(workload, limit_bytes, SAMPLES);
    let share = present.simulation_bytes as f64 * 100.0 / limit_bytes as f64;
    let mut is_met = share <= 0.5;
    print!(
        "| {}{} |",
        spec.name,
        if ttl_ms.is_some() { ", TTL" } else { "" }
    );
    for (at, factor) in FACTORS.into_iter().enumerate() {
        if at == PRESENT {
            print!(" {:.1} |", present.hit_ratio * 100.0);
            continue;
        }
        let measured = replay(workload, (limit_bytes as f64 * factor) as u64, 0).hit_ratio;
        let errors = present
            .predictions
            .iter()
            .map(|prediction| (prediction.hit_ratios[at] - measured) * 100.0);
        let worst = errors
            .max_by(|left, right| left.abs().total_cmp(&right.abs()))
            .unwrap_or(0.0);
        is_met &= worst.abs() <= ACCEPTED_POINTS;
        print!(" {:.1} ({worst:+.1}) |", measured * 100.0);
    }
    let rough = present
        .predictions
        .iter()
        .filter(|prediction| prediction.is_rough)
        .count();
    println!(" {share:.2} % | {rough} |");
    is_met
}

fn main() -> ExitCode {
    let mut wanted: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| !word.starts_with("--"))
        .collect();
    let megabytes = wanted.first().and_then(|word| word.parse().ok());
    wanted.drain(..usize::from(megabytes.is_some()));
    let limit_bytes = megabytes.unwrap_or(LIMIT_MEGABYTES) << 20;
    println!(
        "| trace | {} | memory | rough |",
        FACTORS.map(|factor| format!("{factor} ×")).join(" | ")
    );
    let mut is_met = true;
    for spec in SPECS
        .iter()
        .filter(|spec| wanted.is_empty() || wanted.iter().any(|name| name == spec.name))
    {
        is_met &= run(spec, None, limit_bytes);
        if spec.name == WITH_TTL.0 {
            is_met &= run(spec, Some(WITH_TTL.1), limit_bytes);
        }
    }
    println!(
        "{}",
        if is_met {
            "every goal is met"
        } else {
            "a goal is missed"
        }
    );
    if is_met {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
