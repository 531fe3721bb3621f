//! `larder import`: copies a file, or follows each primary of a running source on a thread of its own.
//!
//! The cut-over pauses the writes of the source, waits until the target has all of them, and compares random keys.

use std::fs::File;
use std::io::{self, BufRead};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow};

use super::{LiveImport, ProgressTimer, Report, verify};
use crate::base::clock::Clock;
use crate::client::connection::ServerConnection;
use crate::client::endpoint::ServerTarget;
use crate::client::topology::Topology;
use crate::config::types::human_memory;
use crate::hub::persistence::{ImportPhase, ImportProgress};
use crate::persistence::redis::follow::copier::Copier;
use crate::persistence::redis::follow::network::NetworkTarget;
use crate::persistence::redis::follow::source::ITEM_MAX_BYTES;
use crate::persistence::redis::follow::stages::{FollowOptions, follow};
use crate::rdb::reader::BatchReader;
use crate::rdb::skipped::SkippedKeys;

const POLL: Duration = Duration::from_millis(100);
/// Connections in a row that may fail, about one each second.
const ATTEMPTS: u64 = 10;
/// Bytes of changes that the target may lack at the start of the cut-over.
const CAUGHT_UP_BYTES: u64 = 1 << 20;

fn skipped_line(skipped: &SkippedKeys) -> String {
    if skipped.total() == 0 { String::new() } else { format!("skipped keys: {skipped}\n") }
}

pub(super) fn from_file(path: &Path, server: &ServerTarget, report: Report<'_>) -> anyhow::Result<String> {
    let unreadable = || format!("cannot read {}", path.display());
    let open = || {
        let file = File::open(path).with_context(unreadable)?;
        BatchReader::open(file, ITEM_MAX_BYTES).with_context(unreadable)
    };
    // No key of a damaged file may reach the target.
    let mut reader = open()?;
    while reader.next_batch().with_context(unreadable)?.is_some() {}
    let total_bytes = reader.position();
    let mut reader = open()?;
    let clock = Clock::system();
    let mut copier = Copier::new(NetworkTarget::open(server)?, None, true);
    let mut keys = 0;
    let mut timer = ProgressTimer::new(clock.wall_ms());
    while let Some(batch) = reader.next_batch().with_context(unreadable)? {
        keys += copier.copy_batch(&batch, clock.wall_ms())?;
        if timer.has_elapsed(clock.wall_ms()) {
            report(&format!("{} %: {keys} keys", reader.position() * 100 / total_bytes));
        }
    }
    copier.check_evictions()?;
    Ok(format!("imported {keys} keys\n{}", skipped_line(copier.skipped())))
}

/// One primary of the source.
struct Source {
    server: ServerTarget,
    progress: ImportProgress,
}

impl Source {
    /// The end of the source's replication stream.
    fn offset(&self) -> anyhow::Result<u64> {
        let fields = ServerConnection::open(&self.server)?.call_fields(&["INFO", "replication"])?;
        fields
            .get("master_repl_offset")
            .and_then(|offset| offset.parse().ok())
            .context("the source has no replication offset")
    }

    /// Bytes of changes that the target lacks; `None` while the stream is not followed.
    fn lag_bytes(&self) -> Option<u64> {
        (*self.progress.phase.lock() == ImportPhase::Streaming).then_some(())?;
        Some(self.offset().ok()?.saturating_sub(self.progress.offset.load(Ordering::Acquire)))
    }

    fn call(&self, words: &[&str]) -> anyhow::Result<()> {
        ServerConnection::open(&self.server)?.call(words).map(drop)
    }
}

/// The numbers of checked keys and the skipped keys of one source.
type Outcome = anyhow::Result<(usize, SkippedKeys)>;

impl LiveImport {
    pub(super) fn run(&self, server: &ServerTarget, report: Report<'_>) -> anyhow::Result<String> {
        let source = |server| Source { server, progress: ImportProgress::default() };
        let sources: Vec<Source> =
            Topology::discover(&self.seeds)?.primaries.into_iter().map(source).collect();
        let is_only = sources.len() == 1;
        let (cut_over, outcomes) = thread::scope(|scope| {
            let threads: Vec<_> = sources
                .iter()
                .map(|source| scope.spawn(move || self.copy(source, server, is_only, report)))
                .collect();
            let cut_over =
                self.wait_for_cut_over(&sources, &threads, report).then(|| self.cut_over(&sources, report));
            if cut_over.as_ref().is_none_or(Result::is_err) {
                for source in &sources {
                    source.progress.is_cancelled.store(true, Ordering::Release);
                }
            }
            let outcomes = threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|_| Err(anyhow!("the import has crashed"))));
            (cut_over, outcomes.collect::<Vec<Outcome>>())
        });
        let has_paused = cut_over.is_some() && self.pause_seconds > 0;
        self.summary(&sources, cut_over.unwrap_or(Ok(())), outcomes).inspect_err(|_| {
            // The source stays in use. Its pause also ends without this.
            if has_paused {
                for source in &sources {
                    let _ = source.call(&["CLIENT", "UNPAUSE"]);
                }
            }
        })
    }

    fn copy(&self, source: &Source, server: &ServerTarget, is_only: bool, report: Report<'_>) -> Outcome {
        let report = |line: &str| report(&format!("{}: {line}", source.server.endpoint));
        let options = FollowOptions {
            source: &|| source.server.clone(),
            port: None,
            attempts: ATTEMPTS,
            report: &report,
        };
        let mut copier = Copier::new(NetworkTarget::open(server)?, self.only_db, is_only);
        match follow(&options, &mut copier, &source.progress, &Clock::system()) {
            Ok(()) => Ok((verify::compare_sample(&source.server, &mut copier)?, copier.skipped().clone())),
            // Another thread has the reason.
            Err(_) if source.progress.is_cancelled.load(Ordering::Acquire) => Ok((0, SkippedKeys::default())),
            Err(reason) => Err(reason),
        }
    }

    /// Prints the progress until it is time for the cut-over. Returns false if a thread has ended before.
    fn wait_for_cut_over(
        &self,
        sources: &[Source],
        threads: &[ScopedJoinHandle<'_, Outcome>],
        report: Report<'_>,
    ) -> bool {
        let clock = Clock::system();
        let mut enter = None;
        let mut timer = ProgressTimer::new(clock.wall_ms());
        let mut is_wanted = self.cuts_over;
        while !threads.iter().any(ScopedJoinHandle::is_finished) {
            thread::sleep(POLL);
            is_wanted |= enter.as_ref().is_some_and(|enter: &Receiver<()>| enter.try_recv().is_ok());
            let is_time = timer.has_elapsed(clock.wall_ms());
            if !is_time && !is_wanted {
                continue;
            }
            let lag_bytes: Option<u64> = sources.iter().map(Source::lag_bytes).sum();
            if is_time {
                let (keys, commands) = totals(sources);
                report(&match lag_bytes {
                    Some(bytes) => {
                        format!("{keys} keys and {commands} commands copied; lag {}", human_memory(bytes))
                    }
                    None => format!("{keys} keys copied"),
                });
            }
            if lag_bytes.is_some_and(|bytes| bytes <= CAUGHT_UP_BYTES) {
                if is_wanted {
                    return true;
                }
                enter.get_or_insert_with(|| {
                    report("the target has caught up; press Enter to cut over, or Ctrl-C to stop");
                    first_line()
                });
            }
        }
        false
    }

    /// Pauses the writes of all sources, and tells each thread where its stream ends.
    fn cut_over(&self, sources: &[Source], report: Report<'_>) -> anyhow::Result<()> {
        report("cutting over");
        for source in sources.iter().filter(|_| self.pause_seconds > 0) {
            let paused = source.call(&["CLIENT", "PAUSE", &(self.pause_seconds * 1000).to_string(), "WRITE"]);
            paused.map_err(|why| {
                anyhow!("cannot pause the source: {why:#}; stop its writers, and import with --pause 0")
            })?;
        }
        for source in sources {
            let offset = source.offset()?;
            *source.progress.last_offset.lock() = Some(offset);
        }
        Ok(())
    }

    fn summary(
        &self,
        sources: &[Source],
        cut_over: anyhow::Result<()>,
        outcomes: Vec<Outcome>,
    ) -> anyhow::Result<String> {
        let mut checked = 0;
        let mut skipped = SkippedKeys::default();
        for outcome in outcomes {
            let (keys, own) = outcome?;
            checked += keys;
            skipped.merge(&own);
        }
        cut_over?;
        let (keys, commands) = totals(sources);
        let next = match self.pause_seconds {
            0 => "Switch the clients to the target now.".to_owned(),
            seconds => format!(
                "The source accepts writes again {seconds} s after the cut-over: switch the clients to the target now."
            ),
        };
        Ok(format!(
            "imported {keys} keys and {commands} commands; {checked} random keys are equal\n{}{next}\n",
            skipped_line(&skipped)
        ))
    }
}

/// The keys and commands that were copied.
fn totals(sources: &[Source]) -> (u64, u64) {
    let counts = sources.iter().map(|source| {
        (source.progress.keys.load(Ordering::Relaxed), source.progress.commands.load(Ordering::Relaxed))
    });
    counts.fold((0, 0), |sum, own| (sum.0 + own.0, sum.1 + own.1))
}

/// Gets a message when the standard input has a line. Its end is no line.
fn first_line() -> Receiver<()> {
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || io::stdin().lock().lines().next().map(|_| sender.send(())));
    receiver
}
