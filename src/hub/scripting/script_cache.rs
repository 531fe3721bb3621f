//! The script cache of EVALSHA, shared by all workers. Each worker compiles the scripts for itself.
//!
//! Scripts from SCRIPT LOAD stay until SCRIPT FLUSH. Of scripts seen only by EVAL, the
//! [`EVAL_SCRIPTS_MAX`] most recently used stay, and fewer if memory is short. The lock is a leaf,
//! and workers run scripts that they have compiled without it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use larder_base::clock::MonoTime;
use larder_base::lock::Mutex;

/// Maximum number of scripts seen only by EVAL, as in Redis.
const EVAL_SCRIPTS_MAX: usize = 500;

/// Memory of an entry without its body.
const ENTRY_BYTES: u64 = 200;

/// Resolution of the time of a script's last use. All workers that run a script read its cache
/// line, so each write to it is expensive.
const USE_RESOLUTION: Duration = Duration::from_millis(1);

/// A script's SHA1 in lower-case hexadecimal.
pub type ScriptDigest = [u8; 40];

/// A script that EVALSHA can run by its digest.
#[derive(Debug)]
pub struct Script {
    pub digest: ScriptDigest,
    pub body: Box<[u8]>,
    loaded: AtomicBool,
    /// A [`MonoTime`].
    last_used_ns: AtomicU64,
    removed: AtomicBool,
}

impl Script {
    /// A script that is not in the cache yet.
    pub fn new(digest: ScriptDigest, body: &[u8]) -> Self {
        Self {
            digest,
            body: body.into(),
            loaded: AtomicBool::new(false),
            last_used_ns: AtomicU64::new(0),
            removed: AtomicBool::new(false),
        }
    }

    /// The digest as text.
    pub fn name(&self) -> &str {
        str::from_utf8(&self.digest).unwrap_or_default()
    }

    /// Whether SCRIPT LOAD has sent the script.
    pub fn is_loaded(&self) -> bool {
        self.loaded.load(Ordering::Relaxed)
    }

    /// Whether the script was removed from the cache.
    #[inline]
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Records the time of use.
    #[inline]
    pub fn touch(&self, now: MonoTime) {
        if now >= MonoTime::from_nanos(self.last_used_ns.load(Ordering::Relaxed)) + USE_RESOLUTION {
            self.last_used_ns.store(now.as_nanos(), Ordering::Relaxed);
        }
    }
}

#[derive(Debug, Default)]
struct CachedScripts {
    scripts: HashMap<ScriptDigest, Arc<Script>>,
    /// Number of scripts without SCRIPT LOAD.
    eval_only: usize,
    body_bytes: u64,
}

impl CachedScripts {
    fn bytes(&self) -> u64 {
        self.body_bytes + self.scripts.len() as u64 * ENTRY_BYTES
    }
}

/// All cached scripts, and the memory of their interpreters.
#[derive(Debug, Default)]
pub struct SharedScriptCache {
    cached: Mutex<CachedScripts>,
    version: AtomicU64,
    evicted: AtomicU64,
    interpreter_bytes: AtomicI64,
    /// Allows all commands in scripts, for tests (DEBUG SET-DISABLE-DENY-SCRIPTS).
    pub allow_all_commands: AtomicBool,
}

impl SharedScriptCache {
    /// The script with this digest.
    pub fn find(&self, digest: &ScriptDigest) -> Option<Arc<Script>> {
        self.cached.lock().scripts.get(digest).map(Arc::clone)
    }

    /// Adds a script, or returns the cached one with the same digest. `loaded` protects it from
    /// eviction.
    pub fn insert(&self, script: Script, loaded: bool, now: MonoTime) -> Arc<Script> {
        let mut cached = self.cached.lock();
        let script = match cached.scripts.get(&script.digest) {
            Some(script) => Arc::clone(script),
            None => {
                cached.body_bytes += script.body.len() as u64;
                cached.eval_only += 1;
                let script = Arc::new(script);
                cached.scripts.insert(script.digest, Arc::clone(&script));
                script
            }
        };
        script.touch(now);
        if loaded && !script.loaded.swap(true, Ordering::Relaxed) {
            cached.eval_only -= 1;
        }
        while cached.eval_only > EVAL_SCRIPTS_MAX && self.evict_oldest(&mut cached) {}
        script
    }

    /// Evicts scripts that only EVAL has sent, until `added_bytes` more fit into `max_bytes`; 0 for
    /// no limit. Returns whether they fit.
    pub fn make_room(&self, added_bytes: usize, max_bytes: u64) -> bool {
        let mut cached = self.cached.lock();
        while max_bytes != 0 && cached.bytes() + added_bytes as u64 > max_bytes {
            if !self.evict_oldest(&mut cached) {
                return false;
            }
        }
        true
    }

    /// Returns false if all scripts are from SCRIPT LOAD.
    fn evict_oldest(&self, cached: &mut CachedScripts) -> bool {
        let eval_only = cached.scripts.values().filter(|script| !script.is_loaded());
        let oldest = eval_only.min_by_key(|script| script.last_used_ns.load(Ordering::Relaxed));
        let Some(oldest) = oldest.map(Arc::clone) else {
            return false;
        };
        oldest.removed.store(true, Ordering::Relaxed);
        cached.scripts.remove(&oldest.digest);
        cached.body_bytes -= oldest.body.len() as u64;
        cached.eval_only -= 1;
        self.evicted.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Removes all scripts. Returns them, so that the caller can drop them elsewhere.
    pub fn flush(&self) -> impl Send + use<> {
        let cached = std::mem::take(&mut *self.cached.lock());
        for script in cached.scripts.values() {
            script.removed.store(true, Ordering::Relaxed);
        }
        self.version.fetch_add(1, Ordering::Relaxed);
        cached.scripts
    }

    /// Changes with each [`flush`](Self::flush). Interpreters of an older version must be dropped.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    /// Number of scripts.
    pub fn len(&self) -> usize {
        self.cached.lock().scripts.len()
    }

    /// Whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Memory of all scripts.
    pub fn bytes(&self) -> u64 {
        self.cached.lock().bytes()
    }

    /// Scripts evicted since the start or the last CONFIG RESETSTAT.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// Resets the number of evictions (CONFIG RESETSTAT).
    pub fn reset_stats(&self) {
        self.evicted.store(0, Ordering::Relaxed);
    }

    /// Records that the interpreters use `change_bytes` more memory, or less if it is negative.
    pub fn add_interpreter_bytes(&self, change_bytes: i64) {
        self.interpreter_bytes
            .fetch_add(change_bytes, Ordering::Relaxed);
    }

    /// Memory of all interpreters.
    pub fn interpreter_bytes(&self) -> u64 {
        self.interpreter_bytes.load(Ordering::Relaxed).max(0) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::{EVAL_SCRIPTS_MAX, Script, ScriptDigest, SharedScriptCache};
    use larder_base::clock::MonoTime;

    fn digest(number: usize) -> ScriptDigest {
        let mut digest = [b'0'; 40];
        digest[..8].copy_from_slice(format!("{number:08x}").as_bytes());
        digest
    }

    fn evaluate(scripts: &SharedScriptCache, number: usize, now_ms: u64) {
        scripts.insert(
            Script::new(digest(number), b"return 1"),
            false,
            MonoTime::from_nanos(now_ms * 1_000_000),
        );
    }

    #[test]
    fn the_least_recently_used_script_is_evicted() {
        let scripts = SharedScriptCache::default();
        scripts.insert(Script::new(digest(9999), b"loaded"), true, MonoTime::ZERO);
        for number in 0..EVAL_SCRIPTS_MAX {
            evaluate(&scripts, number, 1 + number as u64);
        }
        evaluate(&scripts, 0, 10_000);
        let second = scripts.find(&digest(1)).expect("it is known");
        evaluate(&scripts, 7777, 10_001);
        assert!(second.is_removed() && scripts.find(&digest(1)).is_none());
        assert!(scripts.find(&digest(0)).is_some() && scripts.find(&digest(9999)).is_some());
        assert_eq!(
            (scripts.len(), scripts.evicted()),
            (EVAL_SCRIPTS_MAX + 1, 1)
        );
        scripts.insert(Script::new(digest(0), b"return 1"), true, MonoTime::ZERO);
        for number in 1000..2000 {
            evaluate(&scripts, number, 20_000 + number as u64);
        }
        assert!(scripts.find(&digest(0)).is_some(), "it was loaded since");
        let first = scripts.find(&digest(0)).expect("it is known");
        drop(scripts.flush());
        assert!(first.is_removed() && scripts.is_empty() && scripts.version() == 1);
        assert_eq!(scripts.bytes(), 0);
    }
}
