//! The variables of the images of Redis and Valkey, such as Bitnami's and Redis Stack's.
//!
//! The server applies those with a password and those with flags. Its log names all others that are
//! set, but never shows a value.

use std::collections::BTreeMap;

use crate::error::SettingError;
use crate::sources::{Setting, Source};

/// The parameters for the password, each with the variables that stand for it.
const WITH_PASSWORD: [(&str, [&str; 2]); 2] = [
    ("requirepass", ["REDIS_PASSWORD", "VALKEY_PASSWORD"]),
    (
        "requirepass-file",
        ["REDIS_PASSWORD_FILE", "VALKEY_PASSWORD_FILE"],
    ),
];
/// Variables with further flags.
const WITH_FLAGS: [&str; 3] = ["REDIS_ARGS", "REDIS_EXTRA_FLAGS", "VALKEY_EXTRA_FLAGS"];
/// Variables with the file of the users. Larder does not apply them, but will not start open.
const WITH_ACL_FILE: [&str; 2] = ["REDIS_ACLFILE", "VALKEY_ACLFILE"];
/// With `no`, a server must have a password. With `yes`, it may lack one.
const ALLOW_EMPTY: &str = "ALLOW_EMPTY_PASSWORD";

/// The values of the variables that are set, by name.
#[derive(Clone, Default)]
pub struct ImageVariables(BTreeMap<String, String>);

impl std::fmt::Debug for ImageVariables {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_list().entries(self.0.keys()).finish()
    }
}

fn password_variables() -> impl Iterator<Item = &'static str> {
    WITH_PASSWORD
        .into_iter()
        .flat_map(|(_, variables)| variables)
}

impl ImageVariables {
    /// Whether the server applies this variable.
    pub fn applies(variable: &str) -> bool {
        let mut applied = password_variables().chain(WITH_FLAGS).chain([ALLOW_EMPTY]);
        applied.any(|name| name == variable)
    }

    /// Whether an image may read this variable. Redis Stack has one such as `REDISJSON_ARGS` for
    /// each module.
    pub fn knows(variable: &str) -> bool {
        variable.starts_with("REDIS_")
            || variable.starts_with("VALKEY_")
            || variable.starts_with("REDIS") && variable.ends_with("_ARGS")
            || variable == ALLOW_EMPTY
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

    /// The words of each variable with flags, by its name. As in the other images, they are divided
    /// at white space, and quotes have no meaning.
    pub fn flags(&self) -> BTreeMap<&'static str, Vec<String>> {
        let mut flags = BTreeMap::new();
        for variable in WITH_FLAGS {
            let text = self.value(variable).unwrap_or_default();
            let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
            if !words.is_empty() {
                flags.insert(variable, words);
            }
        }
        flags
    }

    /// Forgets the variables whose words the command line has already, as after
    /// `redis-server $REDIS_ARGS`. Some flags, such as `--user`, must not be given twice.
    pub fn forget_flags_in(&mut self, command_line: &[String]) {
        for (variable, words) in self.flags() {
            if command_line.windows(words.len()).any(|part| part == words) {
                self.0.remove(variable);
            }
        }
    }

    /// The settings for a password that the variables add to the `others`. There are none if those
    /// have a password, because Redis's own image ignores the variables, and its clients use that
    /// password.
    ///
    /// # Errors
    /// Redis's variable and Valkey's differ.
    pub fn password_settings(&self, others: &[Setting]) -> Result<Vec<Setting>, SettingError> {
        let mut settings = Vec::new();
        if others.iter().any(has_password) {
            return Ok(settings);
        }
        for (name, [redis, valkey]) in WITH_PASSWORD {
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
        let variable = password_variables().find(|variable| self.0.contains_key(*variable))?;
        self.allows_empty().is_none().then(|| {
            format!("{variable} is empty, so clients need no password; set it, or write {ALLOW_EMPTY}=yes")
        })
    }

    /// The warning for an open server that does not honour the variables, if one has a value.
    pub fn warning_if_set(&self) -> Option<String> {
        let variable = password_variables().find(|variable| self.value(variable).is_some())?;
        Some(format!(
            "{variable} is ignored under the name larder, so clients need no password; write LARDER_REQUIREPASS"
        ))
    }

    /// The warning that names the variables which have a value, and which Larder never applies.
    pub fn warning_of_ignored(&self) -> Option<String> {
        let variables = self.0.keys().map(String::as_str);
        let ignored: Vec<&str> = variables
            .filter(|variable| !Self::applies(variable) && self.value(variable).is_some())
            .collect();
        (!ignored.is_empty()).then(|| {
            format!(
                "Larder ignores these variables: {}; if they are meant for the server, put the matching flags \
                 into REDIS_EXTRA_FLAGS",
                ignored.join(", ")
            )
        })
    }
}

/// Whether a setting gives a password to the user `default`, or names the file with it.
pub fn has_password(setting: &Setting) -> bool {
    WITH_PASSWORD.iter().any(|(name, _)| setting.is_named(name)) && !setting.text.is_empty()
}
