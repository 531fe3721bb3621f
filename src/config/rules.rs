//! The prefix rules of the configuration: `prefix-rule`, and its short form `guard`.

use crate::Config;
use crate::error::{InvalidValue, SettingError};
use crate::param::ValueKind;
use crate::types::Value;
use larder_cache_policy::prefix_rules::definition::{
    self, RuleDefinitions, RuleOptions, RuleScope,
};

impl Value for RuleDefinitions {
    fn with_text(&self, _: &ValueKind, text: &str) -> Result<Self, InvalidValue> {
        definition::parse_lines(text).map_err(|error| InvalidValue(error.to_string()))
    }

    fn print(&self, _: &ValueKind) -> String {
        definition::print_lines(self)
    }

    fn toml(&self, kind: &ValueKind) -> toml_edit::Value {
        self.print(kind).lines().collect()
    }

    fn expects(_: &ValueKind) -> String {
        String::from("rules such as `session: EVICT no`")
    }
}

impl Config {
    /// All rules of the configuration.
    pub fn rules(&self) -> RuleDefinitions {
        let mut rules = self.prefix_rule.clone();
        if self.guard {
            rules.insert(
                RuleScope::default(),
                RuleOptions {
                    guard: true,
                    ..RuleOptions::default()
                },
            );
        }
        rules
    }

    /// Checks the rules against the other parameters.
    pub(super) fn check_rules(&self) -> Result<(), SettingError> {
        if self.guard && self.prefix_rule.contains_key(&RuleScope::default()) {
            return Err(SettingError::new(
                "prefix-rule: guard also defines the rule for \"\"; remove it, and add GUARD yes to that rule",
            ));
        }
        match self
            .prefix_rule
            .keys()
            .find(|scope| scope.db.is_some_and(|db| db as u64 >= self.databases))
        {
            Some(scope) => Err(SettingError(format!(
                "prefix-rule: {scope}: this server has no such database"
            ))),
            None => Ok(()),
        }
    }
}
