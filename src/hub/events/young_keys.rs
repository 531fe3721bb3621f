//! Notices that keys are evicted soon after their write, which means that the cache is too small to
//! be of use.
//!
//! Keys carry no time of their write. But in a full cache, the mean stay of a key is the number of
//! keys divided by the evictions per second.

use std::time::Duration;

use larder_base::clock::{MonoTime, millis};
use larder_base::text::{count, counted, duration};

/// Keys count as young if, on average, they are evicted sooner than this after their write.
const YOUNG: Duration = Duration::from_secs(60);
/// The time for which young keys are evicted before an episode begins. A lower `maxmemory` alone
/// begins none.
const BEGIN: Duration = Duration::from_secs(5);
/// The time without young keys that ends an episode.
const END: Duration = Duration::from_secs(60);
/// The time over which evictions are counted.
const SAMPLE: Duration = Duration::from_secs(1);

/// The begin or the end of an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Began { per_second: u64, stay: Duration },
    Ended { took: Duration, evicted: u64 },
}

impl Change {
    /// The text of its event at this node.
    pub(super) fn text(self, node: &str) -> String {
        match self {
            Self::Began { per_second, stay } => format!(
                "{node} evicts young keys: {} a second, after about {} each; raise maxmemory",
                count(per_second),
                duration(millis(stay))
            ),
            Self::Ended { took, evicted } => format!(
                "{node} no longer evicts young keys; it evicted {} in {}",
                counted(evicted, "key"),
                duration(millis(took))
            ),
        }
    }
}

/// A run of consecutive samples in which young keys were evicted.
#[derive(Clone, Copy, Debug)]
struct Episode {
    first: MonoTime,
    last: MonoTime,
    evicted: u64,
    is_reported: bool,
}

/// The present sample and episode.
#[derive(Debug, Default)]
pub(super) struct YoungKeys {
    sample_began: Option<MonoTime>,
    sample_evicted: u64,
    episode: Option<Episode>,
}

impl YoungKeys {
    /// Takes the evictions since the last call. `keys` counts the keys if that is needed; `None`
    /// defers the count.
    pub(super) fn update(
        &mut self,
        evicted: u64,
        now: MonoTime,
        keys: impl FnOnce() -> Option<u64>,
    ) -> Option<Change> {
        self.sample_evicted += evicted;
        let began = *self.sample_began.get_or_insert(now);
        if now < began + SAMPLE {
            return None;
        }

        // The sample is reset only after `keys` has answered, so a deferred count loses no
        // evictions.
        let sample_ms = millis(now.since(began));
        let stay = match self.sample_evicted {
            0 => Duration::MAX,
            evicted => Duration::from_millis(keys()?.saturating_mul(sample_ms) / evicted),
        };
        self.sample_began = Some(now);
        let evicted = std::mem::take(&mut self.sample_evicted);

        if stay >= YOUNG {
            let ended = self
                .episode
                .take_if(|episode| !episode.is_reported || now >= episode.last + END)?;
            let change = Change::Ended {
                took: ended.last.since(ended.first),
                evicted: ended.evicted,
            };
            return ended.is_reported.then_some(change);
        }

        let episode = self.episode.get_or_insert(Episode {
            first: began,
            last: now,
            evicted: 0,
            is_reported: false,
        });
        episode.last = now;
        episode.evicted += evicted;

        if episode.is_reported || now < episode.first + BEGIN {
            return None;
        }
        episode.is_reported = true;
        Some(Change::Began {
            per_second: (evicted * 1000).div_ceil(sample_ms),
            stay,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::YoungKeys;
    use larder_base::clock::MonoTime;

    /// The events of a cache with 10,000 keys, for phases of some seconds with some evictions in
    /// each.
    fn events(phases: &[(usize, u64)]) -> Vec<String> {
        let mut watch = YoungKeys::default();
        let evictions = phases
            .iter()
            .flat_map(|&(seconds, evicted)| vec![evicted; seconds]);
        let seconds = (0..).zip([0].into_iter().chain(evictions));
        let changes = seconds.filter_map(|(second, evicted)| {
            watch.update(
                evicted,
                MonoTime::ZERO + Duration::from_secs(second),
                || Some(10_000),
            )
        });
        changes.map(|change| change.text("a")).collect()
    }

    #[test]
    fn slow_or_brief_eviction_is_no_event() {
        assert_eq!(
            events(&[(600, 100), (4, 5_000), (1, 0), (4, 5_000), (600, 0)]),
            [""; 0]
        );
    }

    #[test]
    fn an_episode_with_short_breaks_has_one_begin_and_one_end() {
        assert_eq!(
            events(&[(10, 2_000), (30, 0), (10, 2_000), (60, 100)]),
            [
                "a evicts young keys: 2,000 a second, after about 5 s each; raise maxmemory",
                "a no longer evicts young keys; it evicted 40,000 keys in 50 s"
            ]
        );
    }
}
