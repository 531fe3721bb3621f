//! `larder import`: copies a file, or follows each primary of a running source on a thread of its
//! own.
//!
//! The cut-over pauses the writes of the source, waits until the target has all of them, and
//! compares the keys.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};

use super::source::Source;
use super::verify::{self, Compared};
use super::{ImportArgs, ProgressTimer, Report, STANDARD_STREAM};
use crate::health::HealthInfo;
use crate::output::Output;
use crate::target::require_larder;
use larder_base::clock::Clock;
use larder_base::file;
use larder_base::rng::Rng;
use larder_base::text::human_memory;
use larder_base::text::{counted, counted_with_verb};
use larder_persistence::redis::replicaof::copier::{Copier, full_target};
use larder_persistence::redis::replicaof::network::NetworkTarget;
use larder_persistence::redis::replicaof::source::ITEM_MAX_BYTES;
use larder_persistence::redis::replicaof::stages::{FollowOptions, follow};
use larder_rdb::reader::BatchReader;
use larder_rdb::restart::expand_batch;
use larder_rdb::skipped::SkippedKeys;
use larder_redis_client::connection::ServerConnection;
use larder_redis_client::endpoint::ServerTarget;
use larder_redis_client::topology::Topology;
use larder_store::compression::dictionary_exchange::Dictionaries;

const POLL: Duration = Duration::from_millis(100);
/// Connections in a row that may fail, about one each second.
const ATTEMPTS: u64 = 10;
/// Bytes of changes that the target may lack at the start of the cut-over.
const CAUGHT_UP_BYTES: u64 = 1 << 20;
/// Renewals of the pause within its duration.
const RENEWALS_PER_PAUSE: u32 = 4;
/// The exit code of an import that has ended, but has left out keys.
pub(super) const SKIPPED_EXIT_CODE: u8 = 2;

/// The result of an import that has ended: its first line, the keys that it has left out, and
/// `next`.
pub(super) fn output(first_line: &str, skipped: &SkippedKeys, next: &str) -> Output {
    if skipped.total() == 0 {
        return Output::success(format!("{first_line}\n{next}"));
    }
    Output {
        text: format!("{first_line}\nskipped keys: {skipped}\n{next}"),
        exit_code: SKIPPED_EXIT_CODE,
    }
}

/// Fails unless the target is a Larder that is not among the sources. Both have the same default
/// port, and an import into its own source would overwrite new values with old ones.
fn check_target(server: &ServerTarget, sources: &[Source]) -> anyhow::Result<()> {
    for primary in Topology::discover(std::slice::from_ref(server))?.primaries {
        require_larder(&primary)?;
        let info = ServerConnection::open(&primary)?.call_fields(&["INFO", "server"])?;
        if sources
            .iter()
            .any(|source| source.run_id.as_ref() == info.get("run_id"))
        {
            bail!(
                "{} is also the source; name the target with --host and --port",
                primary.endpoint
            );
        }
    }
    Ok(())
}

/// Warns if the target is a gateway, whose INFO has the evictions of other nodes only later.
fn warn_of_gateway(server: &ServerTarget, report: Report<'_>) -> anyhow::Result<()> {
    let health = HealthInfo::query(&mut ServerConnection::open(server)?, server);
    if health.is_ok_and(|health| health.client_address.is_some()) {
        report(
            "the target is a gateway, so the import may miss the evictions of its last seconds; \
             name a client port, or check evicted_keys in INFO afterwards",
        );
    }
    Ok(())
}

/// Opens a file or the standard input so that it can be read twice. A pipe is copied to a file
/// without a name in the working directory, because a container may have no other writable one.
fn open_rewindable(path: &Path) -> anyhow::Result<File> {
    let mut source = if path == Path::new(STANDARD_STREAM) {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(path)?
    };
    if source.is_terminal() {
        bail!("it is a terminal; redirect it from an RDB file");
    }
    if source.rewind().is_ok() {
        return Ok(source);
    }

    let name = format!("import-{:016x}.tmp", Rng::from_entropy().next_u64());
    let mut copy_source = || {
        let mut writer = file::create(Path::new(&name))?;
        let reader = File::open(&name);
        fs::remove_file(&name)?;
        io::copy(&mut source, &mut writer)?;
        reader
    };
    copy_source().context("cannot keep a copy in the working directory")
}

pub(super) fn from_file(
    path: &Path,
    server: &ServerTarget,
    report: Report<'_>,
) -> anyhow::Result<Output> {
    let file = copy_file(path, server, report)?;
    Ok(output(&format!("imported {file}"), &file.skipped, ""))
}

pub(super) struct ImportedFile {
    keys: u64,
    evicted_keys: u64,
    pub skipped: SkippedKeys,
}

impl fmt::Display for ImportedFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&counted(self.keys, "key"))?;
        if self.evicted_keys > 0 {
            write!(out, "; {}", full_target(self.evicted_keys))?;
        }
        Ok(())
    }
}

/// Copies the keys and functions of a snapshot.
pub(super) fn copy_file(
    path: &Path,
    server: &ServerTarget,
    report: Report<'_>,
) -> anyhow::Result<ImportedFile> {
    let name = if path == Path::new(STANDARD_STREAM) {
        "the standard input".to_owned()
    } else {
        path.display().to_string()
    };
    let unreadable = || format!("cannot read {name}");
    let file = open_rewindable(path).with_context(unreadable)?;
    let open = || {
        (&file).rewind().with_context(unreadable)?;
        BatchReader::open(&file, ITEM_MAX_BYTES).with_context(unreadable)
    };

    // No key of a damaged file may reach the target, so the whole file is read once before the
    // import.
    let mut reader = open()?;
    while reader.next_batch().with_context(unreadable)?.is_some() {}
    let total_bytes = reader.position();
    if reader.into_rest().read(&mut [0]).with_context(unreadable)? > 0 {
        bail!(
            "{name} has bytes after the end of its snapshot, as an append-only file has; \
             load it into a Redis, and import from there"
        );
    }

    require_larder(server)?;
    warn_of_gateway(server, report)?;

    let clock = Clock::system();
    let mut copier = Copier::new(NetworkTarget::open(server, false)?, None, true);
    let mut keys = 0;
    let mut timer = ProgressTimer::new(clock.wall_ms());

    for passes in 1.. {
        let mut reader = open()?;
        let mut dictionaries = Dictionaries::default();
        while let Some(batch) = reader.next_batch().with_context(unreadable)? {
            let batch = expand_batch(batch, &mut dictionaries).with_context(unreadable)?;
            keys += copier.copy_batch(&batch)?;
            if timer.has_elapsed(clock.wall_ms()) {
                report(&format!(
                    "{} %: {}",
                    reader.position() * 100 / total_bytes,
                    counted(keys, "key")
                ));
            }
        }

        if !copier.begin_next_pass(passes)? {
            break;
        }
        report("the target has lost parts of large keys, as when a slot moves; sending them again");
    }

    Ok(ImportedFile {
        keys,
        evicted_keys: copier.evictions(),
        skipped: copier.skipped().clone(),
    })
}

/// The copier of a source whose stream has ended; `None` if it was cancelled.
type Copied = anyhow::Result<Option<Copier<NetworkTarget>>>;

/// The results of all threads, or the first error.
fn join_all<T>(threads: Vec<ScopedJoinHandle<'_, anyhow::Result<T>>>) -> anyhow::Result<Vec<T>> {
    let join = |thread: ScopedJoinHandle<'_, _>| {
        thread
            .join()
            .unwrap_or_else(|_| Err(anyhow!("the import has crashed")))
    };
    let results: Vec<anyhow::Result<T>> = threads.into_iter().map(join).collect();
    results.into_iter().collect()
}

/// Fails if a primary that answers has seen slots move.
fn check_known_slot_owners(sources: &[Source]) -> anyhow::Result<()> {
    sources
        .iter()
        .filter_map(|source| source.check_slot_owners().ok())
        .collect()
}

/// An import from a running server.
pub(super) struct LiveImport<'a> {
    pub args: &'a ImportArgs,
    /// The only database to copy, into database 0.
    pub only_db: Option<u64>,
    /// The target.
    pub server: &'a ServerTarget,
    pub report: Report<'a>,
}

impl LiveImport<'_> {
    /// `seeds` are a server, or nodes of a cluster.
    pub(super) fn run(&self, seeds: &[ServerTarget]) -> anyhow::Result<Output> {
        let sources = Source::discover(seeds).context("cannot use the source")?;
        check_target(self.server, &sources).context("cannot use the target")?;
        warn_of_gateway(self.server, self.report)?;
        // A missing permission must show now, not after hours of copying.
        self.pause(&sources, 0)?;
        self.copy_and_compare(&sources).or_else(|reason| {
            // The source stays in use.
            for source in &sources {
                source.resume();
            }
            // A change of the cluster explains the errors that follow from it.
            check_known_slot_owners(&sources).and(Err(reason))
        })
    }

    /// Pauses the writes of all sources for this time, unless the user has stopped the writers.
    fn pause(&self, sources: &[Source], seconds: u64) -> anyhow::Result<()> {
        if self.args.pause_seconds == 0 {
            return Ok(());
        }
        for source in sources {
            source.pause(seconds)?;
        }
        Ok(())
    }

    /// Renews the pause until the sender is dropped, so that it outlasts the cut-over.
    fn keep_paused(&self, sources: &[Source], end: &Receiver<()>) {
        let interval = Duration::from_secs(self.args.pause_seconds.max(1)) / RENEWALS_PER_PAUSE;
        while end.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            // The next renewal is still in time.
            let _ = self.pause(sources, self.args.pause_seconds);
        }
    }

    fn copy_and_compare(&self, sources: &[Source]) -> anyhow::Result<Output> {
        let is_only = sources.len() == 1;
        thread::scope(|scope| {
            let threads: Vec<_> = sources
                .iter()
                .map(|source| scope.spawn(move || self.copy(source, is_only)))
                .collect();

            // `_running` lives until the end of the scope, so the pause is renewed during the
            // comparison, too.
            let (_running, end) = sync_channel(0);
            let snapshots = self.wait_for_cut_over(sources, &threads).and_then(|()| {
                (self.report)("cutting over");
                self.pause(sources, self.args.pause_seconds)?;
                scope.spawn(move || self.keep_paused(sources, &end));
                sources
                    .iter()
                    .map(Source::end_stream)
                    .collect::<anyhow::Result<Vec<_>>>()
            });

            // The threads follow their streams until these end, so the join below would wait for
            // ever.
            if snapshots.is_err() {
                for source in sources {
                    source.progress.is_cancelled.store(true, Ordering::Release);
                }
            }
            let copiers = join_all(threads)?.into_iter().flatten();

            let mut skipped = SkippedKeys::default();
            let mut threads = Vec::new();
            for ((source, snapshot), mut copier) in sources.iter().zip(snapshots?).zip(copiers) {
                skipped.merge(copier.skipped());
                threads.push(scope.spawn(move || {
                    verify::compare(source, snapshot, &mut copier, self.args.compare_seconds)
                }));
            }
            let compared = join_all(threads)?;

            // The sources are the primaries at the start, so the copy may lack keys if a slot has
            // changed its owner since.
            for source in sources {
                source.check_slot_owners()??;
            }

            // The summary promises the user the whole pause for the switch of the clients, so the
            // pause begins anew.
            self.pause(sources, self.args.pause_seconds)?;
            Ok(self.summary(sources, &compared, &skipped))
        })
    }

    fn copy(&self, source: &Source, is_only: bool) -> Copied {
        let report = |line: &str| (self.report)(&format!("{}: {line}", source.server.endpoint));
        let options = FollowOptions {
            source: &|| Ok(source.server.clone()),
            port: None,
            attempts: ATTEMPTS,
            report: &report,
            warn: &report,
        };
        let mut copier = Copier::new(
            NetworkTarget::open(self.server, true)?,
            self.only_db,
            is_only,
        );
        match follow(&options, &mut copier, &source.progress, &Clock::system()) {
            Ok(()) => Ok(Some(copier)),
            // Another thread has the reason.
            Err(_) if source.progress.is_cancelled.load(Ordering::Acquire) => Ok(None),
            Err(reason) => Err(reason),
        }
    }

    /// Prints the progress until it is time for the cut-over. Fails if a thread ends before, or
    /// slots move.
    fn wait_for_cut_over(
        &self,
        sources: &[Source],
        threads: &[ScopedJoinHandle<'_, Copied>],
    ) -> anyhow::Result<()> {
        let clock = Clock::system();
        let mut enter = None;
        let mut timer = ProgressTimer::new(clock.wall_ms());
        let mut is_wanted = self.args.cut_over;

        while !threads.iter().any(ScopedJoinHandle::is_finished) {
            thread::sleep(POLL);
            is_wanted |= enter
                .as_ref()
                .is_some_and(|enter: &Receiver<()>| enter.try_recv().is_ok());
            let is_time = timer.has_elapsed(clock.wall_ms());
            if !is_time && !is_wanted {
                continue;
            }

            let is_streaming = sources.iter().all(Source::is_streaming);
            let lag_bytes: Option<u64> = if is_streaming {
                sources.iter().map(Source::lag_bytes).sum()
            } else {
                None
            };

            if is_time {
                check_known_slot_owners(sources)?;
                let (keys, commands) = totals(sources);
                let lag = lag_bytes.map_or("unknown".to_owned(), human_memory);
                (self.report)(&match is_streaming {
                    true => format!(
                        "{} and {} copied; lag {lag}",
                        counted(keys, "key"),
                        counted(commands, "command")
                    ),
                    false if keys == 0 => "waiting for the source's snapshot".to_owned(),
                    false => format!("{} copied", counted(keys, "key")),
                });
            }

            // With an unknown lag, the cut-over only takes longer.
            if is_streaming && lag_bytes.is_none_or(|bytes| bytes <= CAUGHT_UP_BYTES) {
                if is_wanted {
                    return Ok(());
                }
                enter.get_or_insert_with(|| {
                    (self.report)(
                        "the target follows the source; press Enter to cut over, or Ctrl-C to stop",
                    );
                    first_line()
                });
            }
        }
        bail!("the import has stopped")
    }

    fn summary(&self, sources: &[Source], compared: &[Compared], skipped: &SkippedKeys) -> Output {
        let (keys, commands) = totals(sources);
        let equal: u64 = compared.iter().map(|own| own.equal_keys).sum();
        let are_equal = counted_with_verb(equal, "key", "is", "are") + " equal";
        let mut check = match compared.iter().map(|own| own.remaining_keys).sum::<u64>() {
            0 => format!("{are_equal}, and none differs"),
            remaining => format!(
                "{are_equal}, about {} % of all; --compare gives more time for the others",
                equal * 100 / (equal + remaining)
            ),
        };

        // Each source's count covers the whole target.
        let evictions = compared.iter().map(|own| own.evictions).max();
        if let Some(evictions @ 1..) = evictions {
            let missing: u64 = compared.iter().map(|own| own.evicted_keys).sum();
            check += &format!(
                "; {}, {missing} of them among those compared",
                full_target(evictions)
            );
        }

        let next = match self.args.pause_seconds {
            0 => "Switch the clients to the target now.".to_owned(),
            seconds => format!(
                "The source accepts writes again in {seconds} s: switch the clients to the target now."
            ),
        };

        let copied = format!(
            "{} and {}",
            counted(keys, "key"),
            counted(commands, "command")
        );
        output(
            &format!("imported {copied}; {check}"),
            skipped,
            &(next + "\n"),
        )
    }
}

/// The keys and commands that were copied.
fn totals(sources: &[Source]) -> (u64, u64) {
    let mut keys = 0;
    let mut commands = 0;
    for source in sources {
        keys += source.progress.keys.load(Ordering::Relaxed);
        commands += source.progress.commands.load(Ordering::Relaxed);
    }
    (keys, commands)
}

/// Gets a message when the standard input has a line. Its end is no line.
fn first_line() -> Receiver<()> {
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || io::stdin().lock().lines().next().map(|_| sender.send(())));
    receiver
}
