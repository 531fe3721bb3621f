//! The rules in effect, and the search for the rule of a key. All of it is immutable except for the
//! counters, so readers take no lock.

use std::sync::Arc;

use crate::prefix_rules::definition::{RuleOptions, RuleScope};
use crate::prefix_rules::stats::RuleStats;
use larder_base::limits::DATABASES_MAX;

/// A rule in effect.
#[derive(Debug)]
pub struct Rule {
    pub scope: RuleScope,
    pub options: RuleOptions,
    /// Whether the rule comes from the configuration, and not from PREFIX SET.
    pub is_configured: bool,
    /// The counters stay as long as there is a rule with this scope.
    pub stats: Arc<RuleStats>,
}

/// The rules of all databases.
#[derive(Debug, Default)]
pub struct RuleSet {
    /// Ordered by scope.
    rules: Vec<Arc<Rule>>,
    tables: [Arc<RuleTable>; DATABASES_MAX],
    has_guard: bool,
    has_refresh: bool,
}

impl RuleSet {
    /// Creates the set of rules that have different scopes.
    pub fn new(rules: Vec<Rule>) -> Self {
        let mut rules: Vec<Arc<Rule>> = rules.into_iter().map(Arc::new).collect();
        rules.sort_by(|a, b| a.scope.cmp(&b.scope));
        let has_guard = rules.iter().any(|rule| rule.options.guard);
        let has_refresh = rules.iter().any(|rule| rule.options.refresh);
        let tables = std::array::from_fn(|db| Arc::new(RuleTable::new(&rules, db)));
        Self {
            rules,
            tables,
            has_guard,
            has_refresh,
        }
    }

    /// Whether any rule has GUARD.
    pub fn has_guard(&self) -> bool {
        self.has_guard
    }

    /// Whether any rule has REFRESH.
    #[inline]
    pub fn has_refresh(&self) -> bool {
        self.has_refresh
    }

    /// All rules, ordered by prefix and then by database.
    pub fn all(&self) -> &[Arc<Rule>] {
        &self.rules
    }

    /// The rule with exactly this scope.
    pub fn with_scope(&self, scope: &RuleScope) -> Option<&Rule> {
        self.rules
            .binary_search_by(|rule| rule.scope.cmp(scope))
            .ok()
            .map(|at| &*self.rules[at])
    }

    /// The rules that hold in a database.
    pub fn of_db(&self, db: usize) -> &Arc<RuleTable> {
        &self.tables[db]
    }

    /// The rule of a key; see [`RuleTable::find`].
    #[inline]
    pub fn find(&self, db: usize, key: &[u8]) -> Option<&Rule> {
        self.tables[db].find(key)
    }
}

/// The rules that hold in one database.
#[derive(Debug, Default)]
pub struct RuleTable {
    /// The rule for the empty prefix. Most servers have no other, so it needs no search.
    of_all_keys: Option<Arc<Rule>>,
    /// The other rules, ordered by prefix.
    nodes: Vec<Node>,
}

#[derive(Debug)]
struct Node {
    rule: Arc<Rule>,
    /// The node with the longest prefix of this node's prefix.
    parent: Option<usize>,
}

impl RuleTable {
    /// `rules` are ordered by scope.
    fn new(rules: &[Arc<Rule>], db: usize) -> Self {
        let mut table = Self::default();
        for rule in rules
            .iter()
            .filter(|rule| rule.scope.db.is_none_or(|own| own == db))
        {
            let prefix = &rule.scope.prefix;
            if prefix.is_empty() {
                table.of_all_keys = Some(Arc::clone(rule));
                continue;
            }
            // The rule for one database follows the one with the same prefix for all, and replaces
            // it.
            table.nodes.pop_if(|last| last.rule.scope.prefix == *prefix);
            let parent = table.longest_match(prefix);
            table.nodes.push(Node {
                rule: Arc::clone(rule),
                parent,
            });
        }
        table
    }

    /// Whether a rule has `EVICT no`.
    pub fn pins_any(&self) -> bool {
        self.options().any(|options| options.is_pinned)
    }

    /// Whether a rule has `COMPRESS no`.
    pub fn keeps_any_plain(&self) -> bool {
        self.options().any(|options| options.is_plain)
    }

    fn options(&self) -> impl Iterator<Item = RuleOptions> {
        self.of_all_keys
            .iter()
            .chain(self.nodes.iter().map(|node| &node.rule))
            .map(|rule| rule.options)
    }

    /// The rule with the longest prefix of the key. Of two with that prefix, the one that names the
    /// database wins.
    #[inline]
    pub fn find(&self, key: &[u8]) -> Option<&Rule> {
        if !self.nodes.is_empty()
            && let Some(at) = self.longest_match(key)
        {
            return Some(&self.nodes[at].rule);
        }
        self.of_all_keys.as_deref()
    }

    /// Each prefix of the key is also a prefix of the last node that is not above the key. So it is
    /// among that node and its ancestors.
    fn longest_match(&self, key: &[u8]) -> Option<usize> {
        let mut at = self
            .nodes
            .partition_point(|node| *node.rule.scope.prefix <= *key)
            .checked_sub(1)?;
        while !key.starts_with(&self.nodes[at].rule.scope.prefix) {
            at = self.nodes[at].parent?;
        }
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Rule, RuleSet};
    use crate::prefix_rules::definition::{RuleDefinitions, RuleOptions, RuleScope};
    use crate::prefix_rules::stats::RuleStats;
    use larder_base::rng::Rng;

    fn word(rng: &mut Rng) -> Box<[u8]> {
        (0..rng.below(6))
            .map(|_| b'a' + rng.below(2) as u8)
            .collect()
    }

    #[test]
    fn the_longest_prefix_wins_and_then_the_database() {
        let mut rng = Rng::seeded(1);
        for count in 0..60 {
            let mut rules = RuleDefinitions::new();
            for _ in 0..count {
                let db = (rng.below(3) as usize).checked_sub(1);
                rules.insert(
                    RuleScope {
                        prefix: word(&mut rng),
                        db,
                    },
                    RuleOptions::default(),
                );
            }
            let rule = |(scope, options)| Rule {
                scope,
                options,
                is_configured: false,
                stats: Arc::new(RuleStats::new(1)),
            };
            let set = RuleSet::new(rules.clone().into_iter().map(rule).collect());
            for _ in 0..100 {
                let key = word(&mut rng);
                let db = rng.below(3) as usize;
                let expected = rules
                    .keys()
                    .filter(|scope| {
                        key.starts_with(&scope.prefix) && scope.db.is_none_or(|own| own == db)
                    })
                    .max_by_key(|scope| (scope.prefix.len(), scope.db));
                assert_eq!(set.find(db, &key).map(|rule| &rule.scope), expected);
            }
        }
    }
}
