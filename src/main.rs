//! The `larder` program: parses the command line, starts the log and runs the server. An error is one line for
//! each mistake, and an exit code.
#![forbid(unsafe_code)]

use larder::app;
use larder::cli::cluster::demo;
use larder::cli::health::Output;
use larder::cli::output::{self, complain, unless_closed};
use larder::cli::{self, Invocation, logging, watch};
use larder::config::store::ConfigStore;
use std::process::ExitCode;
use std::sync::Arc;

/// jemalloc keeps peak resident memory at 1.13 times `maxmemory` with values of mixed sizes, mimalloc at 1.37
/// times. Its settings are compiled in (`.cargo/config.toml`). The store allocates its own blocks from it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    larder::base::version::set_commit(larder::COMMIT);
    match run() {
        Ok(code) => code,
        Err(why) => {
            for line in cli::error_line(&why).lines() {
                complain(&format!("larder: {line}"));
            }
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<ExitCode> {
    let outcome = match cli::parse(std::env::args_os(), std::env::vars_os())? {
        Invocation::Print(text) => unless_closed(output::print_raw(text.as_bytes())),
        Invocation::Import(imported) => {
            for note in &imported.notes {
                complain(note);
            }
            unless_closed(output::print_raw(imported.toml.as_bytes()))
        }
        Invocation::Console(console) => return console.run().map(ExitCode::from),
        Invocation::Demo(args) => demo::run(&args, &print),
        Invocation::Probe(probe) => print(probe.run()?),
        Invocation::Status { target, json } => return report(&watch::report::status(&target, json)?),
        Invocation::Top(target, args) => return report(&watch::top::run(&target, args)?),
        Invocation::Advise { target, json } => print(&watch::advise::run(&target, json)?),
        Invocation::Events(server, args) => unless_closed(watch::events::run(&server, args)),
        Invocation::Cluster(call) => return report(&call.run()?),
        Invocation::Transfer(server, transfer) => {
            return report(&transfer.run(&server, &complain)?);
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

fn print(text: &str) -> anyhow::Result<()> {
    unless_closed(output::print(text.as_bytes()))
}
