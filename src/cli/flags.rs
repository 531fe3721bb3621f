//! The flags of the server, as redis-server reads them: `--name value`, with several values for a
//! list.
//!
//! clap cannot read these, because a value may begin with a dash, and Redis has hundreds of names
//! that Larder lacks. No error repeats a value, because it may be a part of a password.

use std::collections::VecDeque;

use anyhow::{Context, anyhow, bail};

use crate::redis_conf;
use larder_config::param;
use larder_config::redis::parameters::takes_one_value;
use larder_config::sources::Setting;

/// Flags that are not parameters. clap reads them.
const OWN_FLAGS: [&str; 10] = [
    "config",
    "check-config",
    "import-config",
    "print-config",
    "print-formats",
    "print-parameters",
    "healthcheck",
    "help",
    "help-all",
    "version",
];
/// The short flags. They end a list of values.
const SHORT_FLAGS: [&str; 4] = ["-p", "-v", "-V", "-h"];

/// A command line, divided by its readers.
#[derive(Debug, Default)]
pub(crate) struct ServerWords {
    /// The configuration file, and the flags that are not parameters.
    pub for_clap: Vec<String>,
    pub settings: Vec<Setting>,
}

/// Divides the words behind the program's name. The error is one line for the user.
pub(crate) fn divide(words: &[String]) -> anyhow::Result<ServerWords> {
    let mut divided = ServerWords::default();
    let mut words = VecDeque::from(words.to_vec());
    while let Some(word) = words.pop_front() {
        let flag = if word == "-p" {
            Some("port")
        } else {
            word.strip_prefix("--")
        };
        let Some(flag) = flag.filter(|flag| !flag.is_empty()) else {
            divided.for_clap.push(word);
            continue;
        };
        let is_in_name = |next: char| next.is_alphanumeric() || next == '-' || next == '_';
        let name = flag.split(|next| !is_in_name(next)).next().unwrap_or(flag);
        let behind = &flag[name.len()..];
        if behind.starts_with(|next: char| next.is_ascii_whitespace()) {
            // Lists in YAML often have a flag and its value in one word.
            let parts = redis_conf::split(word.as_bytes())
                .map_err(|_| anyhow!("--{name}: unbalanced quotes"))?;
            for part in parts.iter().rev() {
                words.push_front(String::from_utf8_lossy(part).into_owned());
            }
        } else if OWN_FLAGS.contains(&name) {
            divided.for_clap.push(word);
        } else if let Some(value) = behind.strip_prefix('=') {
            divided.settings.push(Setting::flag(name, value));
        } else if behind.is_empty() {
            divided
                .settings
                .push(Setting::flag(name, &take_values(name, &mut words)?));
        } else {
            bail!("--{name}: expected a space or '=' behind the name");
        }
    }
    Ok(divided)
}

/// The settings of the flags in a variable, such as `REDIS_ARGS`. The error is one line for the
/// user.
pub(crate) fn of_variable(variable: &str, words: &[String]) -> anyhow::Result<Vec<Setting>> {
    let mut divided = divide(words).with_context(|| variable.to_owned())?;
    if !divided.for_clap.is_empty() {
        bail!(
            "{variable}: expected only parameters, as in `--maxmemory 1gb`; name a file on the command line"
        );
    }

    for setting in &mut divided.settings {
        setting.origin = format!("{variable}: {}", setting.origin);
    }
    Ok(divided.settings)
}

/// Takes the words up to the next flag, and joins them.
fn take_values(name: &str, words: &mut VecDeque<String>) -> anyhow::Result<String> {
    let is_value = |(at, word): &(usize, &String)| {
        !word.starts_with("--") && (*at == 0 || !SHORT_FLAGS.contains(&word.as_str()))
    };
    let count = words.iter().enumerate().take_while(is_value).count();
    let values: Vec<String> = words.drain(..count).collect();
    match param::find(name) {
        // As in Redis, `--save` alone turns snapshots off.
        Some(param) if count == 0 && param.secret => {
            bail!("--{name}: missing value; write --{name}=VALUE if it begins with two dashes")
        }
        Some(param) if count == 0 && param.name != "save" => {
            bail!("--{name}: missing value; expected {}", param.expects())
        }
        _ if count > 1 && takes_one_value(name) => {
            bail!(
                "--{name}: expected one value, got {count}; quote a value with spaces, and name a file first"
            )
        }
        None if values.iter().any(|value| value.contains(" --")) => {
            bail!("--{name}: its value has further flags; pass each word as an argument of its own")
        }
        _ => redis_conf::join_values(name, &values).with_context(|| format!("--{name}")),
    }
}
