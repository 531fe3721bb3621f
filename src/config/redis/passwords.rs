//! The variables by which images of Redis and Valkey, such as Bitnami's, get their password.

use std::collections::BTreeMap;

use crate::error::SettingError;
use crate::sources::{Setting, Source};

/// The parameters for the password, each with the variables that stand for it.
const HONOURED: [(&str, [&str; 2]); 2] = [
    ("requirepass", ["REDIS_PASSWORD", "VALKEY_PASSWORD"]),
    (
        "requirepass-file",
        ["REDIS_PASSWORD_FILE", "VALKEY_PASSWORD_FILE"],
    ),
];
/// Variables with further flags, and with the file of the users. Larder does not honour these.
const WITH_FLAGS: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];
const WITH_ACL_FILE: [&str; 2] = ["REDIS_ACLFILE", "VALKEY_ACLFILE"];
/// The flags by which such a variable may ask for a password.
const PROTECTING_FLAGS: [&str; 4] = ["requirepass", "--user", "--aclfile", "--include"];
/// With `no`, a server must have a password. With `yes`, it may lack one.
const ALLOW_EMPTY: &str = "ALLOW_EMPTY_PASSWORD";

/// The values of the variables that are set, by name.
#[derive(Clone, Default)]
pub struct PasswordVariables(BTreeMap<String, String>);

impl std::fmt::Debug for PasswordVariables {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_list().entries(self.0.keys()).finish()
    }
}

fn honoured_variables() -> impl Iterator<Item = &'static str> {
    HONOURED.into_iter().flat_map(|(_, variables)| variables)
}

impl PasswordVariables {
    /// Whether the variable is one of these.
    pub fn knows(variable: &str) -> bool {
        let mut known = honoured_variables()
            .chain(WITH_FLAGS)
            .chain(WITH_ACL_FILE)
            .chain([ALLOW_EMPTY]);
        known.any(|name| name == variable)
    }

    pub fn insert(&mut self, variable: String, text: String) {
        self.0.insert(variable, text);
    }

    /// The value of a variable, unless it is missing or empty.
    fn value(&self, variable: &str) -> Option<&str> {
        self.0
            .get(variable)
            .map(String::as_str)
            .filter(|text| !text.is_empty())
    }

    /// The settings that the variables add to the `others`. There are none if those have a
    /// password, because Redis's own image ignores the variables, and its clients use that
    /// password.
    ///
    /// # Errors
    /// Redis's variable and Valkey's differ.
    pub fn settings(&self, others: &[Setting]) -> Result<Vec<Setting>, SettingError> {
        let mut settings = Vec::new();
        if others.iter().any(has_password) {
            return Ok(settings);
        }
        for (name, [redis, valkey]) in HONOURED {
            let (variable, text) = match (self.value(redis), self.value(valkey)) {
                (Some(one), Some(other)) if one != other => {
                    return Err(SettingError(format!(
                        "{redis}: {valkey} has another value; remove one of the two"
                    )));
                }
                (Some(text), _) => (redis, text),
                (None, Some(text)) => (valkey, text),
                (None, None) => continue,
            };
            let origin = variable.to_owned();
            settings.push(Setting {
                origin,
                source: Source::Environment,
                ..Setting::flag(name, text)
            });
        }
        Ok(settings)
    }

    /// The reason why the server must not be open, if a variable that sets no parameter asks for a
    /// password.
    pub fn objection(&self) -> Option<String> {
        let protects = |flags: &str| PROTECTING_FLAGS.iter().any(|flag| flags.contains(flag));
        let has_flag = |variable: &&str| self.value(variable).is_some_and(protects);
        if let Some(variable) = WITH_FLAGS.into_iter().find(has_flag) {
            return Some(format!(
                "{variable}: Larder does not read this variable, so it would need no password; put its flags on the \
                 command line"
            ));
        }
        if let Some(variable) = WITH_ACL_FILE
            .into_iter()
            .find(|variable| self.value(variable).is_some())
        {
            return Some(format!(
                "{variable}: Larder does not read this variable, so it would need no password; write LARDER_ACLFILE"
            ));
        }
        (self.allows_empty() == Some(false)).then(|| {
            format!(
                "{ALLOW_EMPTY}: the server has no password; set REDIS_PASSWORD, or write {ALLOW_EMPTY}=yes"
            )
        })
    }

    fn allows_empty(&self) -> Option<bool> {
        let text = self.value(ALLOW_EMPTY)?;
        Some(
            ["yes", "true", "1"]
                .iter()
                .any(|word| word.eq_ignore_ascii_case(text)),
        )
    }

    /// The warning for an open server that honours the variables, if one is empty. That is no
    /// error, because compose files for Redis's own image have such a variable for an optional
    /// password.
    pub fn warning_if_empty(&self) -> Option<String> {
        let variable = honoured_variables().find(|variable| self.0.contains_key(*variable))?;
        self.allows_empty().is_none().then(|| {
            format!("{variable} is empty, so clients need no password; set it, or write {ALLOW_EMPTY}=yes")
        })
    }

    /// The warning for an open server that does not honour the variables, if one has a value.
    pub fn warning_if_set(&self) -> Option<String> {
        let variable = honoured_variables().find(|variable| self.value(variable).is_some())?;
        Some(format!(
            "{variable} is ignored under the name larder, so clients need no password; write LARDER_REQUIREPASS"
        ))
    }
}

/// Whether a setting gives a password to the user `default`, or names the file with it.
pub fn has_password(setting: &Setting) -> bool {
    HONOURED.iter().any(|(name, _)| setting.is_named(name)) && !setting.text.is_empty()
}
