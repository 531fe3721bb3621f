//! The bounds that users feel, beside other servers: bytes per key, and delays while the cache
//! grows, expires and evicts.
//!
//! ```text
//! cargo bench --bench compare                                   everything
//! cargo bench --bench compare -- --quick                        everything, with fewer keys
//! cargo bench --bench compare -- growth                         one section: memory, growth, expiry or churn
//! cargo bench --bench compare -- memory --systems larder,redis  only these systems
//! ```
//! It needs two cores, `taskset` and `setpriv` (util-linux), and about 3 GB of memory; peers that
//! are installed (redis-server, valkey-server, memcached) take part. `LARDER_BENCH_POGOCACHE` may
//! name a pogocache binary, `LARDER_BENCH_LARDER` another build of this server. Loopback only;
//! every server is killed and every folder removed at the end. It must never judge by timing in a
//! test: goals are printed as reached or missed, and the exit code is 0 either way.
#![forbid(unsafe_code)]

mod churn;
mod client;
mod expiry;
mod growth;
mod machine;
mod memory;
mod paced;
#[path = "../random.rs"]
mod random;
mod report;
mod server;
mod system;
mod wire;

use std::{io, process::ExitCode};

use clap::{Parser, ValueEnum};

use crate::system::{Kind, System};

/// The sections that the command line can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Section {
    Memory,
    Growth,
    Expiry,
    Churn,
}

/// Compare Larder with other servers on this machine.
#[derive(Parser, Debug)]
pub struct Options {
    /// Sections to run; all of them if none is named
    #[arg(value_enum)]
    sections: Vec<Section>,
    /// Fewer keys, rounds and seconds: a look, not a measurement
    #[arg(long)]
    quick: bool,
    /// Only these workloads of the section memory
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Only these systems, by the names in the tables
    #[arg(long, value_delimiter = ',')]
    systems: Vec<String>,
    /// Given by `cargo bench`, not by `cargo test`
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// Those of a section's `kinds` that the command line leaves in.
    pub fn chosen(&self, kinds: &[Kind]) -> Vec<Kind> {
        let wanted = |kind: &Kind| {
            self.systems.is_empty() || self.systems.iter().any(|name| name == kind.name())
        };
        kinds.iter().copied().filter(wanted).collect()
    }
}

fn run(options: &Options) -> io::Result<()> {
    if let Some(unknown) = options
        .systems
        .iter()
        .find(|name| !Kind::ALL.iter().any(|kind| kind.name() == **name))
    {
        let names = Kind::ALL.map(Kind::name).join(", ");
        return Err(io::Error::other(format!(
            "no system is called {unknown:?}; there are {names}"
        )));
    }
    machine::print();
    for kind in options.chosen(&[
        Kind::Larder,
        Kind::Redis,
        Kind::Valkey,
        Kind::Memcached,
        Kind::Pogocache,
    ]) {
        let version = System::available(&[kind]).first().map(System::version);
        println!(
            "{}: {}",
            kind.name(),
            version.as_deref().unwrap_or("not installed here, left out")
        );
    }
    system::pin_self(server::LOAD_CORE)?;
    let mut failed = Vec::new();
    for section in Section::value_variants() {
        if !options.sections.is_empty() && !options.sections.contains(section) {
            continue;
        }
        let outcome = match section {
            Section::Memory => memory::run(options),
            Section::Growth => growth::run(options),
            Section::Expiry => expiry::run(options),
            Section::Churn => churn::run(options),
        };
        // A failed section does not affect the others.
        if let Err(error) = outcome {
            eprintln!("{section:?} broke off: {error}");
            failed.push(format!("{section:?}"));
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(io::Error::other(format!("failed: {}", failed.join(", "))))
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    // `cargo test --all-targets` starts this program without `--bench`. It must not measure then.
    if !options.bench && options.sections.is_empty() {
        println!("No measurement: run cargo bench --bench compare.");
        return ExitCode::SUCCESS;
    }
    match run(&options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("compare: {error}");
            ExitCode::FAILURE
        }
    }
}
