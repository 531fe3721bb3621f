//! The configuration file: TOML, one `name = value` line per parameter, no tables.
//!
//! Each setting has its file and line number, for errors. Writing is atomic: a temporary file is
//! synced, then renamed over the old one.

use crate::error::SettingError;
use crate::param::{self, Param};
use crate::params::{Config, PARAMS};
use crate::redis::Dialect;
use crate::secret::HIDDEN;
use crate::sources::{Setting, Source, Startup};
use larder_base::file;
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

/// Whether a file has the format of a `redis.conf`. Its extension decides, or else its first
/// setting.
pub fn is_redis_conf(path: &Path, text: &str) -> bool {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("conf") => true,
        Some("toml") => false,
        _ => {
            let first = text
                .lines()
                .map(str::trim)
                .find(|line| !line.is_empty() && !line.starts_with('#'));
            let behind_name = first.and_then(|line| {
                line.find([' ', '\t', '='])
                    .map(|at| line[at..].trim_start())
            });
            behind_name.is_some_and(|rest| !rest.starts_with('='))
        }
    }
}

/// The text of a configuration file of at most `FILE_BYTES_MAX` bytes.
pub fn contents(path: &Path) -> Result<String, SettingError> {
    String::from_utf8(bytes(path)?).map_err(|_| unreadable(path, "not UTF-8 text"))
}

/// As [`contents`], in any encoding.
pub fn bytes(path: &Path) -> Result<Vec<u8>, SettingError> {
    file::read(path, FILE_BYTES_MAX).map_err(|error| unreadable(path, error))
}

fn unreadable(path: &Path, why: impl std::fmt::Display) -> SettingError {
    SettingError(format!(
        "cannot read the configuration file {}: {why}",
        path.display()
    ))
}

/// Parses settings from `text`. Errors call the file `name`.
pub fn parse(name: &str, text: &str) -> Result<Vec<Setting>, SettingError> {
    let document = Document::parse(text).map_err(|error| {
        let line = line_of(text, error.span());
        let what = error.message().lines().next().unwrap_or("not TOML");
        SettingError(format!(
            "{name}:{line}: {what}; expected lines such as `port = 6379` (TOML)"
        ))
    })?;
    let mut settings = Vec::new();
    for (key, item) in document.iter() {
        let span = document.key(key).and_then(|key| key.span());
        let origin = format!("{name}:{}", line_of(text, span.or_else(|| item.span())));
        settings.push(setting(key, item, origin, &settings)?);
    }
    Ok(settings)
}

/// Parses one line. `earlier` holds the settings before it, to detect duplicates.
fn setting(
    key: &str,
    item: &Item,
    origin: String,
    earlier: &[Setting],
) -> Result<Setting, SettingError> {
    let param = param::find(key);
    if let Some(earlier) =
        param.and_then(|param| earlier.iter().find(|known| param.is_named(&known.name)))
    {
        return Err(SettingError(format!(
            "{origin}: '{key}' sets the same parameter as {}; keep one of the two",
            earlier.origin
        )));
    }
    let Some(text) = words(item, param.map_or(" ", Param::separator)) else {
        let expected = param.map_or_else(|| "a value".to_owned(), Param::expects);
        return Err(SettingError(format!(
            "{origin}: {key}: expected {expected}, not a table"
        )));
    };
    Ok(Setting {
        name: key.to_owned(),
        text,
        origin,
        source: Source::Toml,
    })
}

/// The line number, from 1, at which `span` begins.
fn line_of(text: &str, span: Option<Range<usize>>) -> usize {
    let start = span.map_or(0, |span| span.start.min(text.len()));
    1 + text.as_bytes()[..start]
        .iter()
        .filter(|&&byte| byte == b'\n')
        .count()
}

/// A TOML value in the words of CONFIG SET, with `separator` between the elements of a list; `None`
/// for tables and dates.
fn words(item: &Item, separator: &str) -> Option<String> {
    match item.as_value()? {
        Value::Array(list) => {
            let words: Option<Vec<String>> = list.iter().map(word).collect();
            words.map(|words| words.join(separator))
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

/// A complete file for a configuration, with each parameter's documentation. Defaults are commented
/// out, so that the file neither keeps an old default nor names a parameter that may go. So are the
/// secrets from the environment and from flags, without their values.
pub fn render(startup: &Startup) -> String {
    let config = &startup.config;
    let mut text = String::from(
        "# Configuration of Larder with every parameter, as printed by `larder --print-config`.\n\
         # The commented values are the defaults. To change one, remove its #.\n\
         # Precedence: flag (--maxmemory 1gb), environment variable (LARDER_MAXMEMORY=1gb), this file, default.\n\
         # `larder --check-config FILE` checks a file without starting the server.\n",
    );
    let defaults = Config::default();
    let mut section = "";
    for param in param::effective() {
        // An unlisted parameter needs a line if it was changed, or the file would result in another
        // configuration.
        let is_default = param.print(config) == param.print(&defaults);
        if !param.listed && is_default {
            continue;
        }
        if param.section != section {
            section = param.section;
            text.push_str(&format!("\n# ==== {section} ====\n"));
        }
        let is_hidden = is_withheld(param, &startup.overridden) && !param.print(config).is_empty();
        let value = if is_hidden {
            Value::from(HIDDEN)
        } else {
            param.toml(config)
        };
        text.push('\n');
        for line in wrapped(&comment_for(param, &value)) {
            text.push_str(&format!("# {line}\n"));
        }
        let is_implied = is_default && !startup.explicit.contains(&param.name);
        let mark = if is_hidden || is_implied { "#" } else { "" };
        text.push_str(&format!("{mark}{} = {value}\n", param.name));
    }
    text
}

/// Whether the parameter is a secret from the environment or from a flag. The operator keeps it out
/// of the file.
pub(super) fn is_withheld(param: &Param, overridden: &[&str]) -> bool {
    param.secret && overridden.contains(&param.name)
}

/// The comment above a parameter. It omits the type where the value shows it.
fn comment_for(param: &Param, value: &Value) -> String {
    let expects = param.expects();
    let is_obvious = value.is_bool() || expects == "text";
    let takes = if is_obvious {
        String::new()
    } else {
        format!(" Takes {expects}.")
    };
    let when = if param.mutable {
        ""
    } else {
        " Requires a restart."
    };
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

/// CONFIG REWRITE: writes `config` into the TOML file at `path`.
/// Changed values are replaced; missing ones are appended unless they are the default. Comments and
/// order stay. `overridden` has the parameters that the environment or flags define; their secrets
/// are not written.
pub fn rewrite(
    path: &Path,
    config: &Config,
    overridden: &[&str],
    dialect: Dialect,
) -> Result<(), SettingError> {
    let old = contents(path)?;
    let document: DocumentMut = old
        .parse()
        .map_err(|_| SettingError::new("the file is no longer valid TOML; repair it first"))?;
    let written = || {
        PARAMS
            .iter()
            .filter(|param| !is_withheld(param, overridden))
    };
    let has_secrets = written().any(|param| param.secret && !param.print(config).is_empty());
    let text = updated(document, config, dialect, written());
    replace(path, text, has_secrets).map_err(|error| SettingError(error.to_string()))
}

fn updated(
    mut document: DocumentMut,
    config: &Config,
    dialect: Dialect,
    params: impl Iterator<Item = &'static Param>,
) -> String {
    // An empty `save` in the file turns this off.
    let save_on_shutdown = !(document.contains_key("save") && config.save.0.is_empty());
    let defaults = Config {
        save_on_shutdown,
        ..dialect.defaults()
    };
    for param in params {
        let value = param.toml(config);
        let present = document
            .iter()
            .map(|(key, _)| String::from(key))
            .find(|key| param.is_named(key));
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
    let text = words(&Item::Value(value.clone()), param.separator())?;
    param.assign(&mut config, &text).ok()?;
    Some(param.print(&config))
}

/// Atomically replaces an operator's file, or the target of such a link. It keeps its mode, except
/// that only its owner and its group keep their access to a text with secrets.
///
/// # Errors
/// Those of the system. The file is unchanged.
pub fn replace(path: &Path, text: impl AsRef<[u8]>, has_secrets: bool) -> std::io::Result<()> {
    let target = fs::canonicalize(path)?;
    let mut mode = file::open(&target)?.metadata()?.permissions().mode();
    if has_secrets {
        mode &= OWNER_AND_GROUP;
    }
    file::replace(&target, text.as_ref(), mode)
}

#[cfg(test)]
mod tests {
    use super::{is_redis_conf, parse, render, rewrite};
    use crate::params::{Config, PARAMS};
    use crate::redis::Dialect;
    use crate::sources::Startup;
    use crate::sources::configure;
    use std::fs;
    use std::path::Path;

    fn read(text: &str) -> Config {
        configure(&parse("f", text).expect("settings"), Dialect::Larder)
            .expect("values")
            .config
    }

    #[test]
    fn a_redis_conf_is_known_by_its_name_or_its_first_setting() {
        let is_redis = |name: &str, text: &str| is_redis_conf(Path::new(name), text);
        assert!(is_redis("redis.conf", "") && is_redis("secret", "# a = b\nrequirepass a=b\n"));
        assert!(
            !is_redis("a.toml", "port 1")
                && !is_redis("larder", "port = 1")
                && !is_redis("larder", "port=1")
        );
    }

    fn complaint(text: &str) -> String {
        let parsed =
            parse("f.toml", text).and_then(|settings| configure(&settings, Dialect::Larder));
        parsed.expect_err("the text is wrong").to_string()
    }

    #[test]
    fn errors_name_the_location_and_the_expected_value() {
        for (text, wanted) in [
            (
                "port = 1\n\nmaxmemry = 5\n",
                "f.toml:3: unknown parameter 'maxmemry'; did you mean 'maxmemory'?",
            ),
            (
                "# x\nport = \"high\"\n",
                "f.toml:2: port: expected an integer from 0 to 65535, got 'high'",
            ),
            (
                "port = 70000\n",
                "f.toml:1: port: expected an integer from 0 to 65535, got '70000'",
            ),
            ("hz = 1\nhz = 2\n", "f.toml:2: "),
            (
                "lua-time-limit = 1\nbusy-reply-threshold = 2\n",
                "f.toml:2: 'busy-reply-threshold' sets the same parameter as f.toml:1; keep one of the two",
            ),
            ("port 6379\n", "f.toml:1: "),
            (
                "[port]\nx = 1\n",
                "f.toml:1: port: expected an integer from 0 to 65535, not a table",
            ),
            ("bind = [[1]]\n", "f.toml:1: bind: expected"),
        ] {
            let got = complaint(text);
            assert!(got.starts_with(wanted), "{text:?} gave {got:?}");
            assert!(!got.contains('\n'), "{got:?}");
        }
    }

    #[test]
    fn all_mistakes_are_reported_at_once() {
        let got = complaint(
            "port = 70000\nmaxmemry = 5\nhz = 10\ndaemonize = true\nmaxmemory = \"101%\"\n",
        );
        let lines: Vec<&str> = got.lines().collect();
        assert_eq!(lines.len(), 4, "{got}");
        assert_eq!(
            lines[0],
            "f.toml:1: port: expected an integer from 0 to 65535, got '70000'"
        );
        assert!(
            lines[1].starts_with("f.toml:2: unknown parameter 'maxmemry'"),
            "{got}"
        );
        assert_eq!(
            lines[2],
            "f.toml:4: daemonize is not supported: the server runs in the foreground; start it by systemd, or with `&`"
        );
        assert!(
            lines[3].ends_with("got '101%' (percentage argument must be between 1 and 100)"),
            "{got}"
        );
    }

    #[test]
    fn a_rendered_file_parses_to_the_same_configuration() {
        let mut config = Config::default();
        for (name, text) in [
            ("bind", "* -::*"),
            ("maxmemory", "100mb"),
            ("cluster-linger", "1"),
            ("requirepass", "a \"quoted\" # word\\"),
            ("latency-tracking-info-percentiles", "0 99.99"),
        ] {
            let param = crate::param::find(name).expect(name);
            param.assign(&mut config, text).expect(name);
        }
        let startup = Startup {
            config,
            ..Startup::default()
        };
        assert_eq!(read(&render(&startup)), startup.config);
    }

    #[test]
    fn rewrite_keeps_comments_order_and_permissions() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("larder.toml");
        let text =
            "# top\nhz = 20 # often\n\n# memory\nmaxmemory = \"1gb\"\nlua-time-limit = 5\n# end\n";
        fs::write(&path, text).expect("a file");
        let mut config = read(text);
        rewrite(&path, &config, &[], Dialect::Larder).expect("nothing to change");
        assert_eq!(fs::read_to_string(&path).expect("text"), text);
        config.hz = 30;
        config.busy_reply_threshold = 6;
        config.timeout = 7;
        rewrite(&path, &config, &[], Dialect::Larder).expect("three changes");
        let after = fs::read_to_string(&path).expect("text");
        for line in [
            "# top",
            "hz = 30 # often",
            "# memory",
            "maxmemory = \"1gb\"",
            "lua-time-limit = 6",
            "timeout = 7",
            "# end",
        ] {
            assert!(
                after.lines().any(|known| known == line),
                "{line} not in\n{after}"
            );
        }
        assert_eq!(read(&after), config);
        assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 1);
    }

    #[test]
    fn rewrite_keeps_the_values_that_are_no_defaults_of_redis() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("larder.toml");
        fs::write(&path, "").expect("a file");
        rewrite(&path, &Config::default(), &[], Dialect::Redis).expect("four changes");
        assert_eq!(
            fs::read_to_string(&path).expect("text"),
            "maxmemory = \"auto\"\nmaxmemory-clients = \"auto\"\n\
             maxmemory-policy = \"volatile-or-string-lru\"\ncompression = \"auto\"\n"
        );
    }

    #[test]
    fn the_default_file_has_the_listed_parameters() {
        let text = render(&Startup::default());
        for param in PARAMS {
            let line = format!("#{} = ", param.name);
            assert_eq!(
                text.lines().any(|known| known.starts_with(&line)),
                param.listed,
                "{line}"
            );
        }
        assert!(text.lines().all(|line| line.len() <= 120));
    }
}
