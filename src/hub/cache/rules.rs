//! The prefix rules of this server: those of the configuration, and above them those of PREFIX SET.
//!
//! A change publishes a new [`RuleSet`]. Each thread keeps a reference to the latest one, so a
//! command finds the rule of a key without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;

use larder_base::lock::{Mutex, RwLock};
use larder_base::rng::Rng;
use larder_cache_policy::prefix_rules::counts::RuleCounts;
use larder_cache_policy::prefix_rules::definition::{RuleDefinitions, RuleScope};
use larder_cache_policy::prefix_rules::lookup::{Rule, RuleSet};
use larder_cache_policy::prefix_rules::stats::RuleStats;
use larder_cluster_rules::slot_table::FullVersion;
use larder_store::keyspace::Keyspace;

/// The rules that PREFIX SET has defined.
#[derive(Clone, Debug, Default)]
pub struct CommandRules {
    pub rules: RuleDefinitions,
    /// The version of the cluster's rules, if these come from a slot table.
    pub agreed_version: Option<FullVersion>,
}

/// The use of a rule at one moment.
#[derive(Clone, Debug)]
pub struct RuleUsage {
    pub scope: RuleScope,
    /// Since the rule was created.
    pub counts: RuleCounts,
    /// An estimate, as is `bytes`.
    pub keys: u64,
    pub bytes: u64,
}

/// The rules of both sources, and those in effect.
#[derive(Debug)]
pub struct Rules {
    configured: RuleDefinitions,
    /// Locked during a whole change, so that changes are serialised.
    of_commands: Mutex<CommandRules>,
    current: RwLock<Arc<RuleSet>>,
    /// Grows with each change; 0 as long as there has never been a rule.
    version: AtomicU64,
    threads: usize,
    keyspace: Arc<Keyspace>,
}

impl Rules {
    /// Publishes the rules of the configuration. `threads` is the number of threads whose reads are
    /// counted.
    pub fn new(configured: RuleDefinitions, threads: usize, keyspace: Arc<Keyspace>) -> Self {
        let rules = Self {
            configured,
            of_commands: Mutex::default(),
            current: RwLock::default(),
            version: AtomicU64::new(0),
            threads,
            keyspace,
        };
        if !rules.configured.is_empty() {
            rules.publish(&RuleDefinitions::new());
        }
        rules
    }

    /// The rules in effect. Takes a short read lock; hot paths use a [`RuleReader`].
    pub fn load(&self) -> Arc<RuleSet> {
        Arc::clone(&self.current.read())
    }

    /// The use of each rule in effect. If there is any, this examines a sample of the entries, so
    /// the caller holds no shard's lock.
    pub fn usage(&self) -> Vec<RuleUsage> {
        let rules = self.load();
        let mut rows = Vec::new();
        for rule in rules.all() {
            rows.push(RuleUsage {
                scope: rule.scope.clone(),
                counts: rule.stats.counts(),
                keys: 0,
                bytes: 0,
            });
        }
        if rows.is_empty() {
            return rows;
        }
        // The seed is fixed, so the estimates change only with the keys.
        self.keyspace.sample_entries(&mut Rng::seeded(1), |entry| {
            if let Some(rule) = rules.find(entry.db, entry.key)
                && let Ok(at) = rows.binary_search_by(|row| row.scope.cmp(&rule.scope))
            {
                rows[at].keys += entry.weight;
                rows[at].bytes += entry.weight * entry.bytes;
            }
        });
        rows
    }

    /// Reads the rules that PREFIX SET has defined.
    pub fn of_commands<T>(&self, read: impl FnOnce(&CommandRules) -> T) -> T {
        read(&self.of_commands.lock())
    }

    /// Edits the rules of PREFIX SET. The caller holds no shard's lock.
    ///
    /// # Errors
    /// That of `edit`. The rules are unchanged.
    pub fn change<T, E>(
        &self,
        edit: impl FnOnce(&mut CommandRules) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut present = self.of_commands.lock();
        let mut new = present.clone();
        let result = edit(&mut new)?;
        if new.rules != present.rules {
            self.warn_of_overrides(&present.rules, &new.rules);
            self.publish(&new.rules);
        }
        *present = new;
        Ok(result)
    }

    fn warn_of_overrides(&self, before: &RuleDefinitions, after: &RuleDefinitions) {
        for (scope, options) in after {
            if before.get(scope) != Some(options)
                && let Some(configured) = self.configured.get(scope)
                && configured != options
            {
                warn!(
                    "PREFIX SET {scope}{options} overrides the configured rule {scope}{configured}; \
                    PREFIX DEL {scope} restores that one"
                );
            }
        }
    }

    fn publish(&self, of_commands: &RuleDefinitions) {
        let before = self.load();
        let configured = self
            .configured
            .iter()
            .filter(|(scope, _)| !of_commands.contains_key(scope));
        let mut rules = Vec::new();
        for (scope, &options) in configured.chain(of_commands) {
            let stats = match before.with_scope(scope) {
                Some(earlier) => Arc::clone(&earlier.stats),
                None => Arc::new(RuleStats::new(self.threads)),
            };
            let is_configured = !of_commands.contains_key(scope);
            rules.push(Rule {
                scope: scope.clone(),
                options,
                is_configured,
                stats,
            });
        }
        let rules = Arc::new(RuleSet::new(rules));
        self.keyspace.set_rules(&rules);
        *self.current.write() = rules;
        self.version.fetch_add(1, Ordering::Release);
    }
}

/// One thread's reference to the rules in effect.
#[derive(Debug)]
pub struct RuleReader {
    set: Arc<RuleSet>,
    version: u64,
    /// The thread's number for [`RuleStats::count_read`].
    thread: usize,
}

impl RuleReader {
    pub fn new(thread: usize) -> Self {
        Self {
            set: Arc::default(),
            version: 0,
            thread,
        }
    }

    /// The reader with the latest rules; `None` if there are none. Until the first rule, this costs
    /// one atomic load.
    #[inline]
    pub fn current(&mut self, rules: &Rules) -> Option<&Self> {
        let version = rules.version.load(Ordering::Acquire);
        if version == 0 {
            return None;
        }
        if version != self.version {
            self.reload(rules, version);
        }
        (!self.set.all().is_empty()).then_some(self)
    }

    #[cold]
    fn reload(&mut self, rules: &Rules, version: u64) {
        // The version was read first, so a concurrent change is seen at the next call at the
        // latest.
        self.set = rules.load();
        self.version = version;
    }

    /// The rule of a key.
    #[inline]
    pub fn find(&self, db: usize, key: &[u8]) -> Option<&Rule> {
        self.set.find(db, key)
    }

    /// Whether any rule has GUARD.
    pub fn has_guard(&self) -> bool {
        self.set.has_guard()
    }

    /// Whether any rule has REFRESH.
    #[inline]
    pub fn has_refresh(&self) -> bool {
        self.set.has_refresh()
    }

    /// Counts a read for the rule of its key.
    #[inline(never)]
    pub fn count_read(&self, db: usize, key: &[u8], is_hit: bool) {
        if let Some(rule) = self.find(db, key) {
            rule.stats.count_read(self.thread, is_hit);
        }
    }
}
