//! Rates per second for INFO's `instantaneous_*` fields.
//!
//! Samples are at least `SAMPLE_INTERVAL` apart. A rate is the difference between the newest and
//! the oldest of `SAMPLES` samples, about 1.5 s apart.

use std::collections::VecDeque;
use std::time::Duration;

use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;

const SAMPLES: usize = 16;
/// Minimum interval of samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// Counters at one moment, or rates per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Throughput {
    pub commands: f64,
    /// Received from clients.
    pub input_bytes: f64,
    /// Sent to clients.
    pub output_bytes: f64,
}

/// Samples of the counters, from which INFO derives `instantaneous_ops_per_sec` and its like.
#[derive(Debug, Default)]
pub struct Rates {
    samples: Mutex<VecDeque<(UnixTime, Throughput)>>,
}

impl Rates {
    /// Takes a sample if the last one is old enough.
    pub fn sample(&self, now: UnixTime, counters: impl FnOnce() -> Throughput) {
        let mut samples = self.samples.lock();
        if samples
            .back()
            .is_some_and(|(at, _)| now < *at + SAMPLE_INTERVAL)
        {
            return;
        }
        if samples.len() == SAMPLES {
            samples.pop_front();
        }
        samples.push_back((now, counters()));
    }

    /// The present rates per second.
    pub fn per_second(&self) -> Throughput {
        let samples = self.samples.lock();
        let (Some((from_time, from)), Some((to_time, to))) = (samples.front(), samples.back())
        else {
            return Throughput::default();
        };
        let seconds = to_time.since(*from_time).as_secs_f64();
        if seconds <= 0.0 {
            return Throughput::default();
        }
        Throughput {
            commands: (to.commands - from.commands) / seconds,
            input_bytes: (to.input_bytes - from.input_bytes) / seconds,
            output_bytes: (to.output_bytes - from.output_bytes) / seconds,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Rates, Throughput};
    use larder_base::clock::UnixTime;

    #[test]
    fn rates_come_from_the_window() {
        let rates = Rates::default();
        for second in 0..20u64 {
            let commands = second as f64 * 50.0;
            rates.sample(UnixTime::from_millis(second * 1000), || Throughput {
                commands,
                ..Throughput::default()
            });
        }
        assert_eq!(rates.per_second().commands, 50.0);
    }
}
