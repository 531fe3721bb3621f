//! The gain that compression would bring where it is off: the estimate of this node, and the advice for all nodes.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::task::{JoinHandle, spawn_blocking};

use larder_base::text::size;
use larder_config::choices::Compression;
use larder_hub::Hub;
use larder_hub::overview::model::Advice;
use larder_hub::overview::report::Gain;
use larder_store::compression::Estimate;

/// Time for which an estimate is reused, because it takes a training.
const FRESH_NS: u64 = 5 * 60 * 1_000_000_000;
/// A smaller saving is not worth its CPU time.
const SAVED_PERCENT_MIN: u64 = 10;

/// Estimates on another thread, and only while viewers ask for reports.
#[derive(Default)]
pub(crate) struct GainEstimator {
    running: Option<JoinHandle<Option<Estimate>>>,
    /// `None` until the first estimate has ended.
    latest: Option<Gain>,
    /// Time of the monotonic clock from which the next estimate may begin.
    due_ns: u64,
}

impl GainEstimator {
    /// The latest result. It starts the next estimate when its time has come, and does not wait for it.
    pub(crate) fn latest(&mut self, hub: &Hub) -> Gain {
        let config = hub.config.load();
        let limit_bytes = hub.keyspace.limit_bytes();
        let is_half_full = limit_bytes > 0 && hub.keyspace.counted_bytes() >= limit_bytes / 2;
        if config.compression != Compression::No || config.debug_compress_all || !is_half_full {
            return Gain::Unknown;
        }
        if let Some(ended) = self.running.as_mut().and_then(|running| running.now_or_never()) {
            self.running = None;
            // A panic was already reported by its thread.
            self.latest = Some(match ended {
                Ok(Some(Estimate { used_bytes, saved_bytes })) => Gain::Estimated { used_bytes, saved_bytes },
                Ok(None) | Err(_) => Gain::Unknown,
            });
        }
        let now_ns = hub.clock.mono_ns();
        if self.running.is_none() && now_ns >= self.due_ns {
            self.due_ns = now_ns + FRESH_NS;
            let keyspace = Arc::clone(&hub.keyspace);
            self.running = Some(spawn_blocking(move || keyspace.estimate_compression()));
        }
        self.latest.unwrap_or(Gain::Pending)
    }
}

/// Adds a sentence on the nodes that have an estimate, if there are any.
pub(crate) fn add_advice(advice: &mut Advice, gains: impl Iterator<Item = Gain>) {
    let mut used = 0u64;
    let mut saved = 0u64;
    for gain in gains {
        match gain {
            Gain::Unknown => {}
            Gain::Pending => advice.is_incomplete = true,
            Gain::Estimated { used_bytes, saved_bytes } => {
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
             as many. That costs CPU time, and snapshots grow with the keys. Set `compression` to `auto`.",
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
        let saving = |saved_bytes| Gain::Estimated { used_bytes: 2 << 30, saved_bytes };
        let both = advice(&[saving(1 << 30), Gain::Unknown, saving(1 << 30)]).sentences.concat();
        assert!(both.contains("about 2 GB instead of 4 GB") && both.contains("2.0 times as many"), "{both}");
        assert!(advice(&[saving(0)]).sentences[0].contains("would gain little"));
        assert_eq!(advice(&[Gain::Unknown]), Advice::default());
        assert_eq!(advice(&[Gain::Pending]), Advice { is_incomplete: true, ..Advice::default() });
    }
}
