//! The `larder` program: parses the command line, starts the log and runs the server. An error is one line for
//! each mistake, and an exit code.
#![forbid(unsafe_code)]

use anyhow::Context;
use larder::app;
use larder::cli::cluster::demo;
use larder::cli::health::Output;
use larder::cli::{self, Invocation, logging, watch};
use larder::config::store::ConfigStore;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;

/// jemalloc keeps peak resident memory at 1.13 times `maxmemory` with values of mixed sizes, mimalloc at 1.37
/// times. Its settings are compiled in (`.cargo/config.toml`). The store allocates its own blocks from it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(why) => {
            for line in cli::error_line(&why).lines() {
                eprintln!("larder: {line}");
            }
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<ExitCode> {
    let outcome = match cli::parse(std::env::args_os(), std::env::vars_os())? {
        Invocation::Print(text) => print(&text),
        Invocation::Import(imported) => {
            for note in &imported.notes {
                eprintln!("{note}");
            }
            print(&imported.toml)
        }
        Invocation::Console(console) => return console.run().map(ExitCode::from),
        Invocation::Demo(args) => demo::run(&args, &print),
        Invocation::Probe(probe) => print(probe.run()?),
        Invocation::Status { target, json } => return report(&watch::report::status(&target, json)?),
        Invocation::Top(target, args) => return report(&watch::top::run(&target, args)?),
        Invocation::Advise { target, json } => print(&watch::advise::run(&target, json)?),
        Invocation::Events(server, args) => watch::events::run(&server, args, &|line| eprintln!("{line}")),
        Invocation::Cluster(call) => return report(&call.run()?),
        Invocation::Transfer(server, transfer) => {
            return report(&transfer.run(&server, &|line| eprintln!("{line}"))?);
        }
        Invocation::Serve(config) => serve(Arc::new(config)),
    };
    outcome.map(|()| ExitCode::SUCCESS)
}

fn report(output: &Output) -> anyhow::Result<ExitCode> {
    print(&output.text).map(|()| ExitCode::from(output.exit_code))
}

fn serve(config: Arc<ConfigStore>) -> anyhow::Result<()> {
    let log = logging::start(&config.load())?;
    config.on_change(log.clone().listener());
    app::run(config, move || log.reopen())
}

/// Writes to the standard output. A closed pipe (`larder --help | head`) is not an error.
fn print(text: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).context("cannot print"),
        _ => Ok(()),
    }
}
