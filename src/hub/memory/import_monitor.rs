//! Detects an import that does not fit into memory: keys arrive by RESTORE while others are
//! evicted. The tool that sends them sees no error, so the log has a warning.

use larder_base::clock::UnixTime;
use larder_base::text::counted;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// State between two checks.
#[derive(Debug, Default)]
pub struct ImportMonitor {
    /// Whether RESTORE has stored a key since the last check.
    has_restored: AtomicBool,
    /// Unix time of the last warning; 0 before the first.
    warned_ms: AtomicU64,
}

impl ImportMonitor {
    /// Notes that RESTORE has stored a key.
    pub fn note_restore(&self) {
        if !self.has_restored.load(Ordering::Relaxed) {
            self.has_restored.store(true, Ordering::Relaxed);
        }
    }

    /// The warning to log, if there is one. `evicted` is the number of keys evicted since the last
    /// check. Call it from one thread, a few times per second.
    pub fn check(&self, evicted: u64, now: UnixTime) -> Option<String> {
        let has_restored = self.has_restored.swap(false, Ordering::Relaxed);
        let warned_at = UnixTime::from_millis(self.warned_ms.load(Ordering::Relaxed));
        if !has_restored || evicted == 0 || now < warned_at + WARNING_INTERVAL {
            return None;
        }
        self.warned_ms.store(now.as_millis(), Ordering::Relaxed);
        Some(format!(
            "evicted {} while RESTORE adds others: the import exceeds maxmemory. Raise maxmemory, or set \
             maxmemory-policy to noeviction during the import, so that it fails instead of losing keys",
            counted(evicted, "key")
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{ImportMonitor, WARNING_INTERVAL};
    use larder_base::clock::UnixTime;

    #[test]
    fn only_evictions_during_an_import_cause_a_warning() {
        const NOW: UnixTime = UnixTime::from_millis(1_800_000_000_000);
        let monitor = ImportMonitor::default();
        assert_eq!(monitor.check(5, NOW), None);
        monitor.note_restore();
        assert_eq!(monitor.check(0, NOW), None);
        assert_eq!(monitor.check(5, NOW), None);
        monitor.note_restore();
        assert!(
            monitor
                .check(5, NOW)
                .is_some_and(|warning| warning.starts_with("evicted 5 keys"))
        );
        for (later, warns) in [
            (WARNING_INTERVAL - Duration::from_millis(1), false),
            (WARNING_INTERVAL, true),
        ] {
            monitor.note_restore();
            assert_eq!(monitor.check(5, NOW + later).is_some(), warns);
        }
    }
}
