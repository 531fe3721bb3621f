//! The log: destination, format and level. CONFIG SET changes the level at run time.
//!
//! Each line is one write to a file opened for appending, so lines of several threads do not mix.
//! Failed writes, as to a closed terminal, are ignored. Values sent by clients are never logged.

use anyhow::{Context, anyhow};
use larder_base::file;
use larder_base::lock::RwLock;
use larder_config::choices::{LogFormat, LogLevel};
use larder_config::{Config, store::ChangeListener};
use larder_hub::security::audit;
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

/// Changes the level of the running log and reopens its file.
#[derive(Clone, Debug)]
pub struct LogControl {
    level: reload::Handle<Targets, Registry>,
    file: Option<Arc<LogFile>>,
}

#[derive(Debug)]
struct LogFile {
    path: String,
    current: RwLock<Arc<File>>,
}

fn open(path: &str) -> anyhow::Result<Arc<File>> {
    let file = file::append(Path::new(path));
    file.map(Arc::new)
        .with_context(|| format!("cannot open the log file {path} (parameter logfile)"))
}

impl LogControl {
    /// Reopens `logfile`, so that logging continues in a new file after logrotate has renamed the
    /// old one.
    pub fn reopen(&self) {
        let Some(file) = &self.file else { return };
        match open(&file.path) {
            Ok(new) => *file.current.write() = new,
            Err(why) => tracing::warn!("{why:#}; logging continues in the old file"),
        }
    }

    /// Applies CONFIG SET loglevel; pass it to
    /// [`ConfigStore::on_change`](larder_config::store::ConfigStore::on_change).
    pub fn listener(self) -> ChangeListener {
        Box::new(move |old, new| {
            if old.loglevel == new.loglevel {
                return Ok(());
            }
            let reloaded = self.level.reload(filter(new.loglevel));
            reloaded.map_err(|why| ("loglevel", why.to_string()))
        })
    }
}

/// Starts the log of this process as `config` says. Call it once. Fails if the log file cannot be
/// opened.
pub fn start(config: &Config) -> anyhow::Result<LogControl> {
    let file = match config.logfile.as_str() {
        "" => None,
        path => Some(Arc::new(LogFile {
            path: path.to_owned(),
            current: RwLock::new(open(path)?),
        })),
    };
    let writer = match file.clone() {
        None => BoxMakeWriter::new(io::stdout),
        Some(file) => BoxMakeWriter::new(move || Arc::clone(&file.current.read())),
    };

    let (filter, level) = reload::Layer::new(filter(config.loglevel));
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        .with_ansi(false)
        .with_target(false);
    // Internal errors go to the standard error, where a failed write would panic the thread.
    let lines = lines.log_internal_errors(false);
    let lines = match config.logformat {
        LogFormat::Text => lines
            .map_event_format(|format| Labelled {
                format,
                before: ' ',
                label: label(config, "node=", " "),
            })
            .boxed(),
        LogFormat::Json => lines
            .json()
            .flatten_event(true)
            .map_event_format(|format| Labelled {
                format,
                before: '{',
                label: label(config, "\"node\":\"", "\","),
            })
            .boxed(),
    };

    tracing_subscriber::registry()
        .with(filter)
        .with(lines)
        .try_init()
        .map_err(|error| anyhow!("cannot start the log: {error}"))?;
    Ok(LogControl { level, file })
}

/// Inserts a label into each line, after the first occurrence of `before`.
struct Labelled<F> {
    format: F,
    before: char,
    label: String,
}

impl<S, N, F> FormatEvent<S, N> for Labelled<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.format
            .format_event(context, Writer::new(&mut line), event)?;
        let (head, rest) = line.split_at(
            line.find(self.before)
                .map_or(0, |at| at + self.before.len_utf8()),
        );
        write!(writer, "{head}{}{rest}", self.label)
    }
}

/// The node's name between `opening` and `closing`, to tell the nodes' lines apart in a shared log.
/// Empty without cluster support.
fn label(config: &Config, opening: &str, closing: &str) -> String {
    if !config.is_clustered() {
        return String::new();
    }
    format!("{opening}{}{closing}", config.own_name(None))
}

/// Libraries that log each failed message. Their callers log the relevant errors.
const NOISY_LIBRARIES: &[&str] = &["openraft", "chitchat"];

fn filter(level: LogLevel) -> Targets {
    let (ours, theirs) = match level {
        LogLevel::Debug => (LevelFilter::TRACE, LevelFilter::INFO),
        LogLevel::Verbose => (LevelFilter::DEBUG, LevelFilter::OFF),
        LogLevel::Notice => (LevelFilter::INFO, LevelFilter::OFF),
        LogLevel::Warning => (LevelFilter::WARN, LevelFilter::OFF),
        LogLevel::Error => (LevelFilter::ERROR, LevelFilter::OFF),
        LogLevel::Nothing => (LevelFilter::OFF, LevelFilter::OFF),
    };
    let filter = Targets::new()
        .with_default(ours)
        .with_target(audit::LOG_TARGET, LevelFilter::INFO);
    NOISY_LIBRARIES.iter().fold(filter, |filter, library| {
        filter.with_target(*library, theirs)
    })
}
