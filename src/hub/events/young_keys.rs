//! Notices that keys are evicted soon after their write, which means that the cache is too small to
//! be of use.
//!
//! Keys carry no time of their write. But in a full cache, the mean stay of a key is the number of
//! keys divided by the evictions per second.

use larder_base::text::{count, counted, duration};

/// Keys count as young if, on average, they are evicted sooner than this after their write.
const YOUNG_MS: u64 = 60_000;
/// The time for which young keys are evicted before an episode begins. A lower `maxmemory` alone
/// begins none.
const BEGIN_MS: u64 = 5_000;
/// The time without young keys that ends an episode.
const END_MS: u64 = 60_000;
/// The time over which evictions are counted.
const SAMPLE_MS: u64 = 1_000;

/// The begin or the end of an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Began { per_second: u64, stay_ms: u64 },
    Ended { took_ms: u64, evicted: u64 },
}

impl Change {
    /// The text of its event at this node.
    pub(super) fn text(self, node: &str) -> String {
        match self {
            Self::Began {
                per_second,
                stay_ms,
            } => format!(
                "{node} evicts young keys: {} a second, after about {} each; raise maxmemory",
                count(per_second),
                duration(stay_ms)
            ),
            Self::Ended { took_ms, evicted } => format!(
                "{node} no longer evicts young keys; it evicted {} in {}",
                counted(evicted, "key"),
                duration(took_ms)
            ),
        }
    }
}

/// A run of consecutive samples in which young keys were evicted.
#[derive(Clone, Copy, Debug)]
struct Episode {
    first_ms: u64,
    last_ms: u64,
    evicted: u64,
    is_reported: bool,
}

/// The present sample and episode. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct YoungKeys {
    sample_began_ms: Option<u64>,
    sample_evicted: u64,
    episode: Option<Episode>,
}

impl YoungKeys {
    /// Takes the evictions since the last call. `keys` counts the keys if that is needed; `None`
    /// defers the count.
    pub(super) fn update(
        &mut self,
        evicted: u64,
        now_ms: u64,
        keys: impl FnOnce() -> Option<u64>,
    ) -> Option<Change> {
        self.sample_evicted += evicted;
        let began_ms = *self.sample_began_ms.get_or_insert(now_ms);
        if now_ms < began_ms + SAMPLE_MS {
            return None;
        }
        let sample_ms = now_ms - began_ms;
        let stay_ms = match self.sample_evicted {
            0 => u64::MAX,
            evicted => keys()?.saturating_mul(sample_ms) / evicted,
        };
        self.sample_began_ms = Some(now_ms);
        let evicted = std::mem::take(&mut self.sample_evicted);
        if stay_ms >= YOUNG_MS {
            let ended = self
                .episode
                .take_if(|episode| !episode.is_reported || now_ms >= episode.last_ms + END_MS)?;
            let change = Change::Ended {
                took_ms: ended.last_ms - ended.first_ms,
                evicted: ended.evicted,
            };
            return ended.is_reported.then_some(change);
        }
        let episode = self.episode.get_or_insert(Episode {
            first_ms: began_ms,
            last_ms: now_ms,
            evicted: 0,
            is_reported: false,
        });
        episode.last_ms = now_ms;
        episode.evicted += evicted;
        if episode.is_reported || now_ms < episode.first_ms + BEGIN_MS {
            return None;
        }
        episode.is_reported = true;
        Some(Change::Began {
            per_second: (evicted * 1000).div_ceil(sample_ms),
            stay_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::YoungKeys;

    /// The events of a cache with 10,000 keys, for phases of some seconds with some evictions in
    /// each.
    fn events(phases: &[(usize, u64)]) -> Vec<String> {
        let mut watch = YoungKeys::default();
        let evictions = phases
            .iter()
            .flat_map(|&(seconds, evicted)| vec![evicted; seconds]);
        let seconds = (0..).zip([0].into_iter().chain(evictions));
        let changes = seconds
            .filter_map(|(second, evicted)| watch.update(evicted, second * 1000, || Some(10_000)));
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
