//! Reads a `redis.conf` with the files that it includes, and converts it for
//! `larder --import-config`.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use glob::{MatchOptions, glob_with};

use larder_config::file;
use larder_config::param;
use larder_config::params::Config;
use larder_config::redis::parameters::takes_one_value;
use larder_config::sources::{Setting, Source, Startup};
use larder_hub::security::user::password_hash;
use larder_resp::args::Args;
use larder_resp::inline::{self, UnbalancedQuotes};

/// Most files that one start includes. It also ends files that include each other.
const INCLUDES_MAX: usize = 100;
/// Most settings of a start. Redis's own file has about 80.
const SETTINGS_MAX: usize = 10_000;

/// A `redis.conf` as TOML, with all that the operator should know about it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Imported {
    /// The configuration file for Larder.
    pub toml: String,
    /// One line each, the important ones first.
    pub notes: Vec<String>,
}

/// Splits a line into words, with the quotes and escapes of Redis.
///
/// # Errors
/// A quote is not closed.
pub(crate) fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, UnbalancedQuotes> {
    let mut bytes = Vec::new();
    let mut ranges = Vec::new();
    inline::split(line, &mut bytes, &mut ranges)?;
    Ok(Args::new(&bytes, &ranges)
        .iter()
        .map(<[u8]>::to_vec)
        .collect())
}

/// Joins the words behind a parameter's name to one value.
///
/// A quoted rule of `user` must stay one rule. Otherwise the password in `">my nopass"` would open
/// the user.
pub(crate) fn join_values(name: &str, values: &[String]) -> anyhow::Result<String> {
    if !name.eq_ignore_ascii_case("user") {
        return Ok(values.join(" "));
    }
    let mut words = values.to_vec();
    for word in words
        .iter_mut()
        .skip(1)
        .filter(|word| word.contains(char::is_whitespace))
    {
        *word = match word.split_at_checked(1) {
            None | Some(("(", _)) => continue,
            Some((">", password)) => format!("#{}", password_hash(password.as_bytes())),
            Some(("<", password)) => format!("!{}", password_hash(password.as_bytes())),
            Some(_) => bail!("a quoted rule has a space; write each rule as a word of its own"),
        };
    }
    Ok(words.join(" "))
}

/// Parses the lines of the file `name`. The errors never repeat a line, because it may have a
/// password.
pub(crate) fn parse(name: &str, text: &[u8]) -> anyhow::Result<Vec<Setting>> {
    let mut settings = Vec::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
        if line.starts_with(b"#") {
            continue;
        }

        let origin = format!("{name}:{number}");
        let words = split(line).map_err(|_| anyhow!("{origin}: unbalanced quotes"))?;
        let words: Result<Vec<String>, _> = words.into_iter().map(String::from_utf8).collect();
        let words = words.map_err(|_| anyhow!("{origin}: not UTF-8 text"))?;
        let Some((name, values)) = words.split_first() else {
            continue;
        };

        // `requirepass` without its value must not leave the server open.
        if takes_one_value(name) && values.len() != 1 {
            bail!(
                "{origin}: {name}: expected one value, got {}; quote a value that is empty or has spaces",
                values.len()
            );
        }
        if name.contains('=') || values.first().is_some_and(|value| value == "=") {
            bail!(
                "{origin}: a redis.conf has lines such as `port 6379`; name the file larder.toml if it is TOML"
            );
        }

        let text = join_values(name, values).with_context(|| format!("{origin}: {name}"))?;
        settings.push(Setting {
            name: name.clone(),
            text,
            origin,
            source: Source::RedisConf,
        });
    }
    Ok(settings)
}

/// Replaces each `include` of a `redis.conf` or of the command line by the settings of its files.
pub(crate) fn include(mut settings: Vec<Setting>) -> anyhow::Result<Vec<Setting>> {
    let is_include = |setting: &Setting| {
        setting.is_named("include") && matches!(setting.source, Source::RedisConf | Source::Flag)
    };

    let mut files = 0;
    while let Some(at) = settings.iter().position(is_include) {
        // Redis makes `dir` its working directory as soon as it reads that line, so a relative path
        // starts from the `dir` lines before it.
        let dirs = settings[..at]
            .iter()
            .filter(|setting| setting.is_named("dir"));
        let pattern = dirs
            .map(|dir| &dir.text)
            .chain([&settings[at].text])
            .collect::<PathBuf>();

        let place = settings[at].place();
        let mut included = Vec::new();
        for path in matching_files(&pattern).with_context(|| place.clone())? {
            files += 1;
            if files > INCLUDES_MAX {
                bail!("{place}: more than {INCLUDES_MAX} files; does a file include itself?");
            }
            let text = file::bytes(&path).with_context(|| place.clone())?;
            included.extend(parse(&path.display().to_string(), &text)?);
        }

        let source = settings[at].source;
        settings.splice(
            at..=at,
            included
                .into_iter()
                .map(|setting| Setting { source, ..setting }),
        );
    }

    if let Some(excess) = settings.get(SETTINGS_MAX) {
        bail!(
            "{}: more than {SETTINGS_MAX} settings; move users into an aclfile",
            excess.origin
        );
    }
    Ok(settings)
}

/// The files that a path names, in alphabetical order. With wildcards it may match none.
fn matching_files(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let text = pattern.to_string_lossy();
    if !text.contains(['*', '?', '[']) {
        return Ok(vec![pattern.to_owned()]);
    }
    // The library would read these differently than Redis, and so miss a file that may have the
    // password.
    if text.contains("[:") || text.contains("[^") || text.contains('\\') {
        bail!("a pattern may have only *, ?, [a-z] and [!a-z]");
    }
    // As in a shell, only a name that begins with a dot matches hidden files.
    let wants_hidden = pattern
        .file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let options = MatchOptions {
        require_literal_leading_dot: !wants_hidden,
        ..MatchOptions::new()
    };
    Ok(glob_with(&text, options)?
        .take(INCLUDES_MAX + 1)
        .collect::<Result<_, _>>()?)
}

/// A TOML file that results in the same configuration: the parameters that were set, and Redis's
/// defaults.
pub(crate) fn convert(startup: &Startup) -> String {
    let defaults = Config::default();
    let mut toml = String::new();
    for param in param::effective() {
        if startup.explicit.contains(&param.name)
            || param.print(&startup.config) != param.print(&defaults)
        {
            toml += &format!("{} = {}\n", param.name, param.toml(&startup.config));
        }
    }
    toml
}
