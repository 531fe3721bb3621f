//! Reads a `redis.conf` with the files that it includes, and converts it for `larder --import-config`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};

use crate::base::glob;
use crate::config::file;
use crate::config::param;
use crate::config::params::Config;
use crate::config::sources::{Setting, Source, Startup};
use crate::resp::args::Args;
use crate::resp::inline::{self, UnbalancedQuotes};

/// Most files that one start includes. It also ends files that include each other.
const INCLUDES_MAX: usize = 100;
/// Most settings of a start. Redis's own file has about 80.
const SETTINGS_MAX: usize = 10_000;

/// A `redis.conf` as TOML, with all that the operator should know about it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The configuration file for Larder.
    pub toml: String,
    /// One line each, the important ones first.
    pub notes: Vec<String>,
}

/// Splits a line into words, with the quotes and escapes of Redis.
///
/// # Errors
/// A quote is not closed.
pub fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, UnbalancedQuotes> {
    let mut bytes = Vec::new();
    let mut ranges = Vec::new();
    inline::split(line, &mut bytes, &mut ranges)?;
    Ok(Args::new(&bytes, &ranges).iter().map(<[u8]>::to_vec).collect())
}

/// Parses the lines of the file `name`. The errors never repeat a line, because it may have a password.
pub fn parse(name: &str, text: &[u8]) -> anyhow::Result<Vec<Setting>> {
    let mut settings = Vec::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii)) {
        if line.starts_with(b"#") {
            continue;
        }
        let origin = format!("{name}:{number}");
        let words = split(line).map_err(|_| anyhow!("{origin}: unbalanced quotes"))?;
        let words: Result<Vec<String>, _> = words.into_iter().map(String::from_utf8).collect();
        let words = words.map_err(|_| anyhow!("{origin}: not UTF-8 text"))?;
        let Some((name, values)) = words.split_first() else { continue };
        // `requirepass` without its value must not leave the server open.
        if param::find(name).is_some_and(|param| !param.many) && values.len() != 1 {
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
        settings.push(Setting {
            name: name.clone(),
            text: values.join(" "),
            origin,
            source: Source::RedisConf,
        });
    }
    Ok(settings)
}

/// Replaces each `include` of a `redis.conf` or of the command line by the settings of its files.
pub fn include(mut settings: Vec<Setting>) -> anyhow::Result<Vec<Setting>> {
    let is_include = |setting: &Setting| {
        setting.is_named("include") && matches!(setting.source, Source::RedisConf | Source::Flag)
    };
    let mut files = 0;
    while let Some(at) = settings.iter().position(is_include) {
        // Redis makes `dir` its working directory as soon as it reads that line.
        let dir = settings[..at].iter().rfind(|setting| setting.is_named("dir"));
        let pattern = Path::new(dir.map_or("", |dir| &dir.text)).join(&settings[at].text);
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
        settings.splice(at..=at, included.into_iter().map(|setting| Setting { source, ..setting }));
    }
    if let Some(excess) = settings.get(SETTINGS_MAX) {
        bail!("{}: more than {SETTINGS_MAX} settings; move users into an aclfile", excess.origin);
    }
    Ok(settings)
}

/// The files that a path names, in alphabetical order. Its last part may have wildcards, and then match none.
fn matching_files(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().to_string_lossy();
    if !name.contains(['*', '?', '[']) {
        return Ok(vec![pattern.to_owned()]);
    }
    let dir = pattern.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let unreadable = || format!("cannot read the directory {}", dir.display());
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).with_context(unreadable)? {
        let own = entry.with_context(unreadable)?.file_name();
        let bytes = own.as_encoded_bytes();
        // As in a shell, a wildcard does not match hidden files.
        if !bytes.starts_with(b".") && glob::matches(name.as_bytes(), bytes, false) {
            paths.push(dir.join(own));
        }
    }
    paths.sort();
    Ok(paths)
}

/// A TOML file that results in the same configuration: the parameters that were set, and Redis's defaults.
pub fn convert(startup: &Startup) -> String {
    let defaults = Config::default();
    let mut toml = String::new();
    for param in param::listed() {
        if startup.explicit.contains(&param.name) || param.print(&startup.config) != param.print(&defaults) {
            toml += &format!("{} = {}\n", param.name, param.toml(&startup.config));
        }
    }
    toml
}
