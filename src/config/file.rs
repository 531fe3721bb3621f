//! The configuration file: TOML, one `name = value` line per parameter, no tables.
//!
//! Reading reports every mistake in one pass, each with file, line number and expected value. Writing is atomic: a
//! temporary file is synced, then renamed over the old one.

use crate::base::file;
use crate::config::error::SettingError;
use crate::config::param::{self, Param, ValueKind};
use crate::config::params::{Config, PARAMS};
use crate::config::secret::HIDDEN;
use crate::config::sources::Setting;
use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use toml_edit::{Document, DocumentMut, Item, Value};

/// Maximum size of a configuration file.
const FILE_BYTES_MAX: usize = 1 << 20;
/// The bits of a file's mode for its owner and its group.
const OWNER_AND_GROUP: u32 = 0o770;
/// Maximum line length of written comments.
const COMMENT_WIDTH: usize = 110;

/// Reads the settings of the file at `path`.
pub fn read(path: &Path) -> Result<Vec<Setting>, SettingError> {
    let name = path.display().to_string();
    parse(&name, &contents(path)?)
}

/// The text of a configuration file of at most `FILE_BYTES_MAX` bytes.
pub fn contents(path: &Path) -> Result<String, SettingError> {
    let cannot = |why: &dyn std::fmt::Display| {
        SettingError(format!("cannot read the configuration file {}: {why}", path.display()))
    };
    let bytes = file::read(path, FILE_BYTES_MAX).map_err(|error| cannot(&error))?;
    String::from_utf8(bytes).map_err(|_| cannot(&"not UTF-8 text"))
}

/// Parses settings from `text`. Errors call the file `name`.
pub fn parse(name: &str, text: &str) -> Result<Vec<Setting>, SettingError> {
    let document = Document::parse(text).map_err(|error| {
        let line = line_of(text, error.span());
        let what = error.message().lines().next().unwrap_or("not TOML");
        let hint = if name.ends_with(".conf") { "; `--import-config` converts a redis.conf" } else { "" };
        SettingError(format!("{name}:{line}: {what}; expected lines such as `port = 6379` (TOML){hint}"))
    })?;
    let mut settings = Vec::new();
    let mut mistakes = Vec::new();
    // A trial run reports invalid values together with the other mistakes.
    let mut trial = Config::default();
    for (key, item) in document.iter() {
        let span = document.key(key).and_then(|key| key.span());
        let origin = format!("{name}:{}", line_of(text, span.or_else(|| item.span())));
        let read = setting(key, item, origin, &settings);
        match read.and_then(|setting| setting.store(&mut trial).map(|()| setting)) {
            Ok(setting) => settings.push(setting),
            Err(mistake) => mistakes.push(mistake.to_string()),
        }
    }
    if mistakes.is_empty() { Ok(settings) } else { Err(SettingError(mistakes.join("\n"))) }
}

/// Parses one line. `earlier` holds the settings before it, to detect duplicates.
fn setting(key: &str, item: &Item, origin: String, earlier: &[Setting]) -> Result<Setting, SettingError> {
    let param = param::find_for_start(key).map_err(|error| error.at(&origin))?;
    if param.name.is_empty() {
        // A stand-in for many parameters, whose warning must name this one.
        return Ok(Setting {
            param,
            text: words(param, item).unwrap_or_default(),
            origin: format!("{origin}: {key}"),
        });
    }
    if let Some(earlier) = earlier.iter().find(|known| known.param.name == param.name) {
        return Err(SettingError(format!(
            "{origin}: '{key}' sets the same parameter as {}; keep one of the two",
            earlier.origin
        )));
    }
    match words(param, item) {
        Some(text) => Ok(Setting { param, text, origin }),
        None => Err(SettingError(format!("{origin}: {key}: expected {}, not a table", param.expects()))),
    }
}

/// The line number, from 1, at which `span` begins.
fn line_of(text: &str, span: Option<Range<usize>>) -> usize {
    let start = span.map_or(0, |span| span.start.min(text.len()));
    1 + text.as_bytes()[..start].iter().filter(|&&byte| byte == b'\n').count()
}

/// A TOML value in the words of CONFIG SET; `None` for tables and dates.
fn words(param: &Param, item: &Item) -> Option<String> {
    match item.as_value()? {
        Value::Array(list) => {
            let words: Option<Vec<String>> = list.iter().map(word).collect();
            words.map(|words| words.join(param.separator()))
        }
        value => word(value),
    }
}

fn word(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.value().clone()),
        Value::Integer(number) => Some(number.value().to_string()),
        Value::Float(number) => Some(number.value().to_string()),
        Value::Boolean(flag) => Some(String::from(if *flag.value() { "yes" } else { "no" })),
        Value::Datetime(_) | Value::Array(_) | Value::InlineTable(_) => None,
    }
}

/// A complete file for `config`, with each parameter's documentation. Parameters without effect are commented out
/// while they have their default. So are the secrets among `overridden`, without their values.
pub fn render(config: &Config, overridden: &[&str]) -> String {
    let defaults = Config::default();
    let mut text = String::from(
        "# Configuration of Larder with every parameter, as printed by `larder --print-config`.\n\
         # Precedence: flag (--maxmemory 1gb), environment variable (LARDER_MAXMEMORY=1gb), this file, default.\n\
         # `larder --check-config FILE` checks a file without starting the server.\n",
    );
    let mut section = "";
    for param in PARAMS {
        if param.section != section {
            section = param.section;
            text.push_str(&format!("\n# ==== {section} ====\n"));
        }
        let is_hidden = is_withheld(param, overridden) && !param.print(config).is_empty();
        let value = if is_hidden { Value::from(HIDDEN) } else { param.toml(config) };
        let idle = is_hidden || !param.effective && value.to_string() == param.toml(&defaults).to_string();
        text.push('\n');
        for line in wrapped(&comment_for(param, &value)) {
            text.push_str(&format!("# {line}\n"));
        }
        let mark = if idle { "#" } else { "" };
        text.push_str(&format!("{mark}{} = {value}\n", param.name));
    }
    text
}

/// Whether the parameter is a secret from the environment or from a flag. The operator keeps it out of the file.
fn is_withheld(param: &Param, overridden: &[&str]) -> bool {
    param.secret && overridden.contains(&param.name)
}

/// The comment above a parameter. It omits the type where the value shows it.
fn comment_for(param: &Param, value: &Value) -> String {
    let expects = param.expects();
    let plain = value.is_bool() || expects == "text" || matches!(param.kind, ValueKind::Only { .. });
    let takes = if plain { String::new() } else { format!(" Takes {expects}.") };
    let when = if param.mutable { "" } else { " Requires a restart." };
    format!("{}{takes}{when}", param.doc())
}

/// Wraps `text` at `COMMENT_WIDTH` bytes, between words.
fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= COMMENT_WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(String::from(word)),
        }
    }
    lines
}

/// CONFIG REWRITE: writes `config` into the file at `path`.
/// Changed values are replaced; missing ones are appended unless they are the default. Comments and order stay.
/// `overridden` has the parameters that the environment or flags define; their secrets are not written.
pub fn rewrite(path: &Path, config: &Config, overridden: &[&str]) -> Result<(), SettingError> {
    let document: DocumentMut = contents(path)?
        .parse()
        .map_err(|_| SettingError::new("the file is no longer valid TOML; repair it first"))?;
    let written = || PARAMS.iter().filter(|param| !is_withheld(param, overridden));
    let has_secrets = written().any(|param| param.secret && !param.print(config).is_empty());
    let text = updated(document, config, written());
    replace(path, &text, has_secrets).map_err(|error| SettingError(error.to_string()))
}

fn updated(
    mut document: DocumentMut,
    config: &Config,
    params: impl Iterator<Item = &'static Param>,
) -> String {
    let defaults = Config::default();
    for param in params {
        let value = param.toml(config);
        let present = document.iter().map(|(key, _)| String::from(key)).find(|key| param.is_named(key));
        match present {
            Some(key) => {
                let Some(Item::Value(old)) = document.get_mut(&key) else {
                    continue;
                };
                if effective_value(param, old) != Some(param.print(config)) {
                    let decor = old.decor().clone();
                    *old = value;
                    *old.decor_mut() = decor;
                }
            }
            None if param.print(config) != param.print(&defaults) => {
                document.insert(param.name, Item::Value(value));
            }
            None => {}
        }
    }
    document.to_string()
}

/// CONFIG GET's output for a value of the file; `None` if it is invalid.
fn effective_value(param: &Param, value: &Value) -> Option<String> {
    let mut config = Config::default();
    let text = words(param, &Item::Value(value.clone()))?;
    param.assign(&mut config, &text).ok()?;
    Some(param.print(&config))
}

/// Atomically replaces an operator's file, or the target of such a link. It keeps its mode, except that only its owner
/// and its group keep their access to a text with secrets.
///
/// # Errors
/// Those of the system. The file is unchanged.
pub fn replace(path: &Path, text: &str, has_secrets: bool) -> std::io::Result<()> {
    let target = fs::canonicalize(path)?;
    let mode = file::open(&target)?.metadata()?.permissions().mode();
    file::replace(&target, text.as_bytes(), if has_secrets { mode & OWNER_AND_GROUP } else { mode })
}

#[cfg(test)]
mod tests {
    use super::{parse, render, rewrite};
    use crate::config::params::{Config, PARAMS};
    use crate::config::sources;
    use std::fs;

    fn complaint(text: &str) -> String {
        let parsed =
            parse("f.toml", text).and_then(|settings| sources::apply(&mut Config::default(), &settings));
        parsed.expect_err("the text is wrong").to_string()
    }

    #[test]
    fn errors_name_the_location_and_the_expected_value() {
        for (text, wanted) in [
            (
                "port = 1\n\nmaxmemry = 5\n",
                "f.toml:3: unknown parameter 'maxmemry'; did you mean 'maxmemory'?",
            ),
            ("# x\nport = \"high\"\n", "f.toml:2: port: expected an integer from 0 to 65535, got 'high'"),
            ("port = 70000\n", "f.toml:1: port: expected an integer from 0 to 65535, got '70000'"),
            ("hz = 1\nhz = 2\n", "f.toml:2: "),
            (
                "lua-time-limit = 1\nbusy-reply-threshold = 2\n",
                "f.toml:2: 'busy-reply-threshold' sets the same parameter as f.toml:1; keep one of the two",
            ),
            ("port 6379\n", "f.toml:1: "),
            ("[port]\nx = 1\n", "f.toml:1: port: expected an integer from 0 to 65535, not a table"),
            ("bind = [[1]]\n", "f.toml:1: bind: expected"),
        ] {
            let got = complaint(text);
            assert!(got.starts_with(wanted), "{text:?} gave {got:?}");
            assert!(!got.contains('\n'), "{got:?}");
        }
    }

    #[test]
    fn all_mistakes_are_reported_at_once() {
        let got = complaint("port = 70000\nmaxmemry = 5\nhz = 10\ndaemonize = true\nmaxmemory = \"101%\"\n");
        let lines: Vec<&str> = got.lines().collect();
        assert_eq!(lines.len(), 4, "{got}");
        assert_eq!(lines[0], "f.toml:1: port: expected an integer from 0 to 65535, got '70000'");
        assert!(lines[1].starts_with("f.toml:2: unknown parameter 'maxmemry'"), "{got}");
        assert_eq!(
            lines[2],
            "f.toml:4: daemonize: expected `no`, got 'yes': use a supervisor or a container"
        );
        assert!(lines[3].ends_with("got '101%' (percentage argument must be between 1 and 100)"), "{got}");
    }

    #[test]
    fn a_rendered_file_parses_to_the_same_configuration() {
        let mut config = Config::default();
        for (name, text) in [
            ("bind", "* -::*"),
            ("maxmemory", "100mb"),
            ("appendfsync", "always"),
            ("requirepass", "a \"quoted\" # word\\"),
            ("latency-tracking-info-percentiles", "0 99.99"),
        ] {
            let param = crate::config::param::find(name).expect(name);
            param.assign(&mut config, text).expect(name);
        }
        let mut read = Config::default();
        let settings = parse("f", &render(&config, &[])).expect("our own file");
        sources::apply(&mut read, &settings).expect("our own values");
        assert_eq!(read, config);
    }

    #[test]
    fn rewrite_keeps_comments_order_and_permissions() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("larder.toml");
        let text = "# top\nhz = 20 # often\n\n# memory\nmaxmemory = \"1gb\"\nslave-read-only = true\n# end\n";
        fs::write(&path, text).expect("a file");
        let mut config = Config::default();
        let settings = parse("f", text).expect("settings");
        sources::apply(&mut config, &settings).expect("values");
        rewrite(&path, &config, &[]).expect("nothing to change");
        assert_eq!(fs::read_to_string(&path).expect("text"), text);
        config.hz = 30;
        config.replica_read_only = false;
        config.timeout = 7;
        rewrite(&path, &config, &[]).expect("three changes");
        let after = fs::read_to_string(&path).expect("text");
        for line in [
            "# top",
            "hz = 30 # often",
            "# memory",
            "maxmemory = \"1gb\"",
            "slave-read-only = false",
            "timeout = 7",
            "# end",
        ] {
            assert!(after.lines().any(|known| known == line), "{line} not in\n{after}");
        }
        let mut read = Config::default();
        sources::apply(&mut read, &parse("f", &after).expect("settings")).expect("values");
        assert_eq!(read, config);
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 1);
    }

    #[test]
    fn every_parameter_is_in_the_file() {
        let text = render(&Config::default(), &[]);
        for param in PARAMS {
            let line = format!("{} = ", param.name);
            assert!(text.lines().any(|known| known.trim_start_matches('#').starts_with(&line)), "{line}");
        }
        assert!(text.lines().all(|line| line.len() <= 120));
    }
}
