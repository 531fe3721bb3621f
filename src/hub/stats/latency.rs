//! Latency monitor: events that took at least `latency-monitor-threshold` ms.
//!
//! Callers compare with the threshold before they take the lock. An event keeps [`SAMPLES_MAX`]
//! samples, one per second with the maximum of that second, as in Redis. Event names are constants,
//! which bounds their number.

use std::collections::VecDeque;

use larder_base::clock::UnixTime;
use larder_base::lock::Mutex;

/// Maximum number of samples per event.
const SAMPLES_MAX: usize = 160;

/// Maximum latency of an event within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatencySample {
    /// Unix time.
    pub at_seconds: u64,
    pub took_ms: u64,
}

/// An event with its samples.
#[derive(Clone, Debug)]
pub struct LatencyEvent {
    pub name: &'static str,
    /// Maximum since the last reset.
    pub longest_ms: u64,
    /// Oldest first; never empty.
    pub samples: VecDeque<LatencySample>,
}

impl LatencyEvent {
    fn add(&mut self, sample: LatencySample) {
        self.longest_ms = self.longest_ms.max(sample.took_ms);
        if let Some(last) = self.samples.back_mut()
            && last.at_seconds == sample.at_seconds
        {
            last.took_ms = last.took_ms.max(sample.took_ms);
            return;
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }
}

/// All events with samples since the last reset.
#[derive(Debug, Default)]
pub struct LatencyMonitor {
    events: Mutex<Vec<LatencyEvent>>,
}

impl LatencyMonitor {
    /// Adds a sample of `event` if it reaches `threshold_ms`; 0 disables the monitor.
    #[inline]
    pub fn record(&self, event: &'static str, threshold_ms: u64, took_ns: u64, now: UnixTime) {
        if threshold_ms != 0 && took_ns / 1_000_000 >= threshold_ms {
            self.add(
                event,
                LatencySample {
                    at_seconds: now.as_millis() / 1000,
                    took_ms: took_ns / 1_000_000,
                },
            );
        }
    }

    #[cold]
    fn add(&self, name: &'static str, sample: LatencySample) {
        let mut events = self.events.lock();
        match events.iter_mut().find(|event| event.name == name) {
            Some(event) => event.add(sample),
            None => {
                let longest_ms = sample.took_ms;
                let samples = VecDeque::from([sample]);
                events.push(LatencyEvent {
                    name,
                    longest_ms,
                    samples,
                });
            }
        }
    }

    pub fn events(&self) -> Vec<LatencyEvent> {
        self.events.lock().clone()
    }

    /// The event with this name, ignoring case.
    pub fn event(&self, name: &[u8]) -> Option<LatencyEvent> {
        self.events
            .lock()
            .iter()
            .find(|event| event.name.as_bytes().eq_ignore_ascii_case(name))
            .cloned()
    }

    /// Removes the events for which `forget` is true, and returns their number.
    pub fn reset(&self, forget: impl Fn(&str) -> bool) -> usize {
        let mut events = self.events.lock();
        events.extract_if(.., |event| forget(event.name)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::{LatencyMonitor, LatencySample, SAMPLES_MAX};
    use larder_base::clock::UnixTime;

    const MS: u64 = 1_000_000;

    #[test]
    fn samples_keep_the_maximum_per_second() {
        let latency = LatencyMonitor::default();
        latency.record("command", 0, 900 * MS, UnixTime::from_millis(1_000));
        latency.record("command", 10, 9 * MS, UnixTime::from_millis(1_000));
        assert!(latency.events().is_empty());
        for (took_ms, at_ms) in [(20, 1_000), (30, 1_900), (10, 1_999), (15, 2_000)] {
            latency.record("command", 10, took_ms * MS, UnixTime::from_millis(at_ms));
        }
        let event = latency.event(b"COMMAND").expect("an event");
        assert_eq!(event.longest_ms, 30);
        assert_eq!(
            event.samples,
            [
                LatencySample {
                    at_seconds: 1,
                    took_ms: 30
                },
                LatencySample {
                    at_seconds: 2,
                    took_ms: 15
                }
            ]
        );
        for second in 3..1_000 {
            latency.record(
                "command",
                10,
                11 * MS,
                UnixTime::from_millis(second * 1_000),
            );
        }
        let event = latency.event(b"command").expect("an event");
        assert_eq!((event.samples.len(), event.longest_ms), (SAMPLES_MAX, 30));
        assert_eq!(
            event.samples.back(),
            Some(&LatencySample {
                at_seconds: 999,
                took_ms: 11
            })
        );
    }

    #[test]
    fn reset_removes_only_matching_events() {
        let latency = LatencyMonitor::default();
        latency.record("command", 1, MS, UnixTime::ZERO);
        latency.record("fast-command", 1, MS, UnixTime::ZERO);
        assert_eq!(latency.reset(|name| name == "command"), 1);
        assert_eq!(latency.reset(|name| name == "command"), 0);
        assert_eq!(latency.reset(|_| true), 1);
    }
}
