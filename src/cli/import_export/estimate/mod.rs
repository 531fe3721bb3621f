//! `larder estimate`: the memory that Larder would need for the keys of a Redis, and what else
//! would change.
//!
//! It reads keys as an import does, and measures them in a store of its own process, with the real
//! compressor.
//!
//! - `scale`: measures keys
//! - `parts`: takes a sample of a large collection in a file
//! - `sampler`: reads some keys of running servers
//! - `summary`: from the measured keys to all keys, and the table of prefixes
//! - `settings`: reads the settings of the source, and adopts those that decide a value's size
//! - `differences`: the settings and commands of the source that Larder lacks, or that may need
//!   database 1

mod differences;
mod parts;
mod sampler;
mod scale;
mod settings;
mod summary;

use std::fs::File;
use std::path::Path;
use std::slice;

use anyhow::Context;
use clap::{Args, value_parser};

use super::origin::Origin;
use super::{ProgressTimer, Report};
use crate::output::Output;
use larder_base::clock::Clock;
use larder_config::Config;
use larder_hub::thresholds::thresholds;
use larder_persistence::redis::replicaof::keys::FetchedValue;
use larder_persistence::redis::replicaof::source::ITEM_MAX_BYTES;
use larder_rdb::item::Item;
use larder_rdb::reader::BatchReader;
use larder_rdb::restart::expand_batch;
use larder_redis_client::topology::Topology;
use larder_store::compression::dictionary_exchange::Dictionaries;
use parts::PartSample;
use scale::{SampledKey, Scale};
use summary::Sample;

/// The exit code of a report that lacks a part.
const INCOMPLETE_EXIT_CODE: u8 = 2;

/// The arguments of `larder estimate`. The comments on fields are the help texts.
#[derive(Debug, Args)]
pub(crate) struct EstimateArgs {
    /// An RDB file, or redis://user:password@host:port of a server or of a node of a cluster;
    /// rediss:// for TLS. A final /N reads only database N
    #[arg(value_name = "SOURCE")]
    source: String,
    /// Certificate of the CA of a rediss:// source [default: those of the system]
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<String>,
    /// Longest time for which a running source is sampled
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    #[arg(value_parser = value_parser!(u64).range(1..=86_400))]
    seconds: u64,
}

/// Returns the report. A part that cannot be found out is replaced by the reason. `config` has the
/// files for TLS, and the limits of the encodings for a source that does not tell its own.
///
/// # Errors
/// The source cannot be reached or read.
pub(crate) fn run(
    args: &EstimateArgs,
    config: &Config,
    report: Report<'_>,
) -> anyhow::Result<Output> {
    let origin = Origin::parse(
        slice::from_ref(&args.source),
        args.source_cacert.as_ref(),
        config,
    );
    let (sample, checks) = match origin.context("estimate")? {
        Origin::File(path) => {
            let sample = read_file(&path, config, report)
                .with_context(|| format!("cannot read {}", path.display()))?;
            let hint =
                "A file has no settings or commands. To check them, name the running server.\n";
            (Ok(sample), vec![Ok(hint.to_owned())])
        }
        Origin::Servers { seeds, only_db } => {
            let topology = Topology::discover(&seeds).context("cannot use the source")?;
            let settings = settings::read(&topology.primaries);
            let mut config = config.clone();
            let notes =
                settings::adopt_thresholds(settings.as_deref().unwrap_or_default(), &mut config);
            let checks = vec![
                differences::commands(&topology.primaries).context("The commands are not checked"),
                settings
                    .map(|settings| differences::settings(&settings))
                    .context("The settings are not checked"),
            ];

            let mut sample = sampler::sample(
                &topology,
                only_db,
                thresholds(&config),
                args.seconds,
                report,
            );
            if let Ok(sample) = &mut sample {
                sample.notes.extend(notes);
            }
            (sample, checks)
        }
    };

    let skipped = sample.as_ref().ok().and_then(Sample::skipped_line).map(Ok);
    let memory = sample
        .and_then(|sample| sample.summary())
        .context("There is no estimate of the memory");
    let parts: Vec<_> = [memory]
        .into_iter()
        .chain(skipped)
        .chain(checks)
        .chain([Ok(differences::DATABASES.to_owned())])
        .collect();

    let exit_code = if parts.iter().all(Result::is_ok) {
        0
    } else {
        INCOMPLETE_EXIT_CODE
    };
    let texts: Vec<String> = parts
        .into_iter()
        .map(|part| part.unwrap_or_else(|why| format!("{why:#}\n")))
        .collect();
    Ok(Output {
        text: texts.join("\n"),
        exit_code,
    })
}

/// Measures all keys of a file. Those that have expired since count, too, because the source has
/// others in their place by now.
fn read_file(path: &Path, config: &Config, report: Report<'_>) -> anyhow::Result<Sample> {
    let file = File::open(path)?;
    let file_bytes = file.metadata()?.len();
    let mut reader = BatchReader::open(file, ITEM_MAX_BYTES)?;
    let mut dictionaries = Dictionaries::default();
    let clock = Clock::system();
    let mut timer = ProgressTimer::new(clock.wall_ms());
    let mut scale = Scale::new(thresholds(config), clock.wall_ms());
    let mut parts = PartSample::default();

    while let Some(batch) = reader.next_batch()? {
        let part = batch.part;
        for item in expand_batch(batch, &mut dictionaries)?.items() {
            let (db, item) = item?;
            match item {
                Item::Key(key) => {
                    let value = FetchedValue {
                        value: key.dump_body(),
                        expires_at_ms: key.meta.expires_at_ms,
                    };
                    let key = SampledKey {
                        stratum: 0,
                        db,
                        name: key.name.into(),
                        source_bytes: 0,
                    };
                    match part.map(|part| parts.add(part, &value.value)) {
                        None => scale.add(key, &value),
                        Some(Some((sample, weight))) => scale.add_sample(key, sample, weight),
                        Some(None) => {}
                    }
                }
                Item::Unsupported(name) => scale.skip(&format!("type {name}")),
                _ => {}
            }
        }

        if timer.has_elapsed(clock.wall_ms()) {
            report(&format!(
                "{} % of the file",
                reader.position() * 100 / file_bytes.max(reader.position())
            ));
        }
    }

    Ok(Sample {
        measured: scale.finish(),
        weights: vec![1.0],
        source_bytes: 0,
        is_by_slot: false,
        notes: Vec::new(),
    })
}
