//! The gain that compression would bring where it is off, and its limits where it is on: the
//! estimate of this node, and the advice for all nodes.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::task::{JoinHandle, spawn_blocking};

use larder_base::text::size;
use larder_config::choices::Compression;
use larder_hub::Hub;
use larder_hub::overview::model::Advice;
use larder_hub::overview::report::{Gain, Storage};
use larder_store::compression::Estimate;
use larder_store::compression::obstacles::Obstacles;
use larder_store::keyspace::Keyspace;

/// Time for which an estimate is reused, because it takes a training.
const FRESH_NS: u64 = 5 * 60 * 1_000_000_000;
/// The same for the obstacles, which take only a sample.
const OBSTACLES_FRESH_NS: u64 = 10 * 1_000_000_000;
/// A smaller share of the memory is within the error of that sample.
const OBSTACLE_PERCENT_MIN: f64 = 10.0;
/// A smaller saving is not worth its CPU time.
const SAVED_PERCENT_MIN: u64 = 10;

/// Estimates on another thread, and only while viewers ask for reports.
#[derive(Default)]
pub(crate) struct GainEstimator {
    running: Option<JoinHandle<Gain>>,
    /// `None` until the first estimate has ended.
    latest: Option<Gain>,
    /// Time of the monotonic clock from which the next estimate may begin.
    due_ns: u64,
    /// Whether compression was off at the last estimate.
    was_off: bool,
}

impl GainEstimator {
    /// The latest result. It starts the next estimate when its time has come, and does not wait for
    /// it.
    pub(crate) fn latest(&mut self, hub: &Hub) -> Gain {
        let config = hub.config.load();
        let limit_bytes = hub.keyspace.limit_bytes();
        let is_half_full = limit_bytes > 0 && hub.keyspace.plain_bytes() >= limit_bytes / 2;
        let is_off = config.compression == Compression::No;
        if config.debug_compress_all || !is_half_full && config.compression != Compression::Yes {
            return Gain::Unknown;
        }

        if is_off != self.was_off {
            *self = Self {
                was_off: is_off,
                ..Self::default()
            };
        }

        if let Some(ended) = self
            .running
            .as_mut()
            .and_then(|running| running.now_or_never())
        {
            self.running = None;
            // A panic was already reported by its thread.
            self.latest = Some(ended.unwrap_or_default());
        }

        let now_ns = hub.clock.mono_ns();
        if self.running.is_none() && now_ns >= self.due_ns {
            // Nobody has asked for a while, so the last result may describe other keys.
            self.latest
                .take_if(|_| now_ns >= self.due_ns + OBSTACLES_FRESH_NS);
            self.due_ns = now_ns + if is_off { FRESH_NS } else { OBSTACLES_FRESH_NS };
            let keyspace = Arc::clone(&hub.keyspace);
            self.running = Some(spawn_blocking(move || estimate(&keyspace, is_off)));
        }
        self.latest.unwrap_or(Gain::Pending)
    }
}

fn estimate(keyspace: &Keyspace, is_off: bool) -> Gain {
    if is_off {
        let Some(Estimate {
            used_bytes,
            saved_bytes,
        }) = keyspace.estimate_compression()
        else {
            return Gain::Unknown;
        };
        return Gain::Estimated {
            used_bytes,
            saved_bytes,
        };
    }

    let Obstacles {
        large_bytes,
        long_bytes,
        random_bytes,
        exempt_bytes,
    } = keyspace.compression_obstacles();
    Gain::Limited {
        used_bytes: keyspace.counted_bytes(),
        large_bytes,
        long_bytes,
        random_bytes,
        exempt_bytes,
    }
}

/// See [`Storage::mixes_users`].
pub(crate) fn mixes_users(hub: &Hub) -> bool {
    let users = hub.security.users.read(|sources| sources.all());
    let mut restricted = users
        .values()
        .filter(|user| user.is_enabled && !user.reads_all_keys());
    hub.config.load().compression != Compression::No
        && restricted.any(|user| {
            user.all_selectors()
                .any(|selector| !selector.keys.is_empty())
        })
}

/// Adds the sentences on the memory that does not shrink, on exempt values that are still
/// compressed, and on users.
pub(crate) fn add_warnings(advice: &mut Advice, nodes: impl Iterator<Item = Storage> + Clone) {
    const REASONS: [&str; 4] = [
        "sets, sorted sets, streams, or lists and large hashes with elements of less than 64 bytes. These are not compressed.",
        "strings of more than 2 MB, which are too long to be compressed.",
        "values that the client has compressed or encrypted. Larder gains more if the client sends them plain; the guide to compression names the settings.",
        "keys that a rule with `COMPRESS no` exempts.",
    ];

    let mut all_bytes = 0.0;
    let mut sums = [0.0; REASONS.len()];
    for node in nodes.clone() {
        let Gain::Limited {
            used_bytes,
            large_bytes,
            long_bytes,
            random_bytes,
            exempt_bytes,
        } = node.gain
        else {
            continue;
        };
        all_bytes += used_bytes as f64;
        for (sum, bytes) in
            sums.iter_mut()
                .zip([large_bytes, long_bytes, random_bytes, exempt_bytes])
        {
            *sum += bytes.min(used_bytes) as f64;
        }
    }

    for (bytes, reason) in sums.into_iter().zip(REASONS) {
        let percent = 100.0 * bytes / all_bytes;
        if percent >= OBSTACLE_PERCENT_MIN {
            advice.sentences.push(format!(
                "About {percent:.0} % of the memory does not shrink, because it holds {reason}"
            ));
        }
    }

    let lacking_bytes = nodes
        .clone()
        .map(|node| node.lacking_bytes)
        .fold(0, u64::saturating_add);
    if lacking_bytes > 0 {
        advice.sentences.push(format!(
            "Some values keep an outdated compression, such as those of a new `COMPRESS no`, until {} more memory is free.",
            size(lacking_bytes)
        ));
    }

    if nodes.into_iter().any(|node| node.mixes_users) {
        advice.sentences.push(
            "Some users may read only certain keys, but compression does not separate users who distrust each other. Give \
             their secrets a rule with `COMPRESS no`, or set `compression` to `no`.".to_owned(),
        );
    }
}

/// Adds a sentence on the nodes that have an estimate, if there are any.
pub(crate) fn add_advice(advice: &mut Advice, gains: impl Iterator<Item = Gain>) {
    let mut used = 0u64;
    let mut saved = 0u64;
    for gain in gains {
        match gain {
            Gain::Unknown | Gain::Limited { .. } => {}
            Gain::Pending => advice.is_incomplete = true,
            Gain::Estimated {
                used_bytes,
                saved_bytes,
            } => {
                used = used.saturating_add(used_bytes);
                saved = saved.saturating_add(saved_bytes);
            }
        }
    }

    if saved >= used {
        return;
    }
    advice.sentences.push(if saved <= used / 100 * SAVED_PERCENT_MIN {
        "Compression is off, and would gain little with these values.".to_owned()
    } else {
        format!(
            "With compression, these keys would take about {} instead of {}, so the same memory would hold {:.1} times \
             as many. That costs CPU time, and RDB files grow with the keys. Set `compression` to `auto`.",
            size(used - saved),
            size(used),
            used as f64 / (used - saved) as f64
        )
    });
}

#[cfg(test)]
mod tests {
    use super::{Advice, Gain, add_advice};

    fn advice(gains: &[Gain]) -> Advice {
        let mut advice = Advice::default();
        add_advice(&mut advice, gains.iter().copied());
        advice
    }

    #[test]
    fn the_estimates_of_the_nodes_add_up() {
        let saving = |saved_bytes| Gain::Estimated {
            used_bytes: 2 << 30,
            saved_bytes,
        };
        let both = advice(&[saving(1 << 30), Gain::Unknown, saving(1 << 30)])
            .sentences
            .concat();
        assert!(
            both.contains("about 2 GB instead of 4 GB") && both.contains("2.0 times as many"),
            "{both}"
        );
        assert!(advice(&[saving(0)]).sentences[0].contains("would gain little"));
        assert_eq!(advice(&[Gain::Unknown]), Advice::default());
        assert_eq!(
            advice(&[Gain::Pending]),
            Advice {
                is_incomplete: true,
                ..Advice::default()
            }
        );
    }
}
