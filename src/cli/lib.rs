//! The command line: the flags of the server, and the subcommands.
//!
//! Under the name `redis-server`, the program has Redis's defaults for the network and the disk.
//! Under the name `redis-cli`, it is `larder cli`. Each error is one line with the place, the cause
//! and the cure.
//!
//! [`main`] is the whole program, except for the server, which its caller passes in.
//!
//! - `flags`: the flags of the server, as redis-server reads them
//! - `redis_conf`: reads and converts a `redis.conf`
//! - `startup`: from the file, the environment and the flags to the configuration
//! - `args`: the subcommands and their flags
//! - [`help`]: the help, the completions and the manual page
//! - `target`: the server of a subcommand
//! - `console`: `larder cli`
//! - `cluster`: `larder cluster`
//! - `watch`: the subcommands that show the overview
//! - `probe`: `larder healthcheck`
//! - `import_export`: `larder estimate`, `larder import` and `larder export`
//! - `health`: the lines and the exit code of a health status
//! - `table`: tables of text
//! - `output`: writes to the standard output and error, without the control characters in a
//!   server's texts
//! - `signals`: Ctrl-C for subcommands that have to clean up
//! - [`logging`]: the log of this process
#![warn(unreachable_pub)]

mod args;
mod cluster;
mod console;
mod flags;
mod health;
pub mod help;
mod import_export;
pub mod logging;
mod output;
mod probe;
mod redis_conf;
mod signals;
mod startup;
mod table;
mod target;
mod watch;

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches, Subcommand};

use crate::args::{ClusterWord, ReportArgs, ServerFlags, Task};
use crate::cluster::demo;
use crate::console::{Console, Manner};
use crate::import_export::{Import, estimate, export};
pub use crate::output::Output;
use crate::output::{complain, print_raw, say, unless_closed};
use crate::startup::Sources;
use crate::target::Defaults;
use crate::watch::{advise, events, report};
use larder_config::environment::Environment;
use larder_config::file;
use larder_config::params::Config;
use larder_config::redis::variables::ImageVariables;
use larder_config::redis::{Dialect, is_server_program, product_of};
use larder_config::store::ConfigStore;
use larder_persistence::redis::append_only;

/// The variables from which redis-cli and valkey-cli take their password.
const PASSWORD_VARIABLES: [&str; 2] = ["REDISCLI_AUTH", "VALKEYCLI_AUTH"];
/// A word with at most this many edits from a subcommand is taken for a typing mistake.
const TYPING_MISTAKES_MAX: usize = 2;

/// The action that the command line selects.
pub enum Invocation {
    /// Starts the server.
    Serve(Box<ConfigStore>),
    /// Prints the text and exits.
    Print(String),
    /// Runs a subcommand, whose arguments are valid.
    Run(Box<dyn FnOnce() -> anyhow::Result<Output>>),
}

impl Invocation {
    fn run(subcommand: impl FnOnce() -> anyhow::Result<Output> + 'static) -> Self {
        Self::Run(Box::new(subcommand))
    }

    /// As [`Self::run`], for a subcommand that leaves nothing to print, and has no exit code of its
    /// own.
    fn run_to_end(subcommand: impl FnOnce() -> anyhow::Result<()> + 'static) -> Self {
        Self::run(|| subcommand().map(|()| Output::default()))
    }
}

/// Runs the server until its shutdown. It gets the configuration, and a function that reopens the
/// log file.
pub type Serve = fn(Arc<ConfigStore>, Box<dyn Fn() + Send>) -> anyhow::Result<()>;

/// Does what the command line of this process says. An error is one line for each mistake, and the
/// exit code 1.
pub fn main(serve: Serve) -> ExitCode {
    match execute(serve) {
        Ok(exit_code) => exit_code,
        Err(why) => {
            for line in error_line(&why).lines() {
                complain(&format!("larder: {line}"));
            }
            ExitCode::FAILURE
        }
    }
}

fn execute(serve: Serve) -> anyhow::Result<ExitCode> {
    match parse(env::args_os(), env::vars_os())? {
        Invocation::Serve(config) => {
            let log = logging::start(&config.load())?;
            config.on_change(log.clone().listener());
            serve(config.into(), Box::new(move || log.reopen()))?;
        }
        Invocation::Print(text) => unless_closed(print_raw(text.as_bytes()))?,
        Invocation::Run(subcommand) => {
            let output = subcommand()?;
            say(&output.text)?;
            return Ok(output.exit_code.into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses the command line, which starts with the program's name, and the environment. The error
/// has one line for each mistake.
pub fn parse(
    arguments: impl Iterator<Item = OsString>,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> anyhow::Result<Invocation> {
    let mut words: Vec<OsString> = arguments.collect();
    // The command in a compose file for Redis's image begins with the program.
    if words
        .get(1)
        .is_some_and(|word| is_server_program(word) || client_program(word).is_some())
    {
        words.remove(0);
    }
    let Some((program, words)) = words.split_first() else {
        bail!("the program has no name")
    };

    let mut defaults = defaults(variables)?;
    if let Some(name) = client_program(program) {
        // The original does not read the server's variables.
        defaults.environment.of_images = Default::default();
        // Without a host behind it, `-h` asks for help.
        let words = if words == ["-h"] {
            vec!["--help".into()]
        } else {
            words.to_vec()
        };
        return subcommand(
            &[vec!["cli".into()], words].concat(),
            &defaults,
            Manner::RedisCli(name),
        );
    }

    let first = words.first().and_then(|word| word.to_str());
    if first.is_some_and(|word| word == "help" || Task::has_subcommand(word) || word == "info") {
        return subcommand(words, &defaults, Manner::Larder);
    }

    let mut texts = Vec::new();
    for (number, word) in (1..).zip(words) {
        texts.push(
            word.to_str()
                .with_context(|| format!("argument {number} is not valid UTF-8"))?
                .to_owned(),
        );
    }

    let product = product_of(program);
    if product.is_some() {
        defaults.environment.dialect = Dialect::Redis;
    }
    server(&texts, defaults, product)
}

/// The name of the client that a path stands for.
fn client_program(word: &OsString) -> Option<&'static str> {
    let name = Path::new(word).file_name()?;
    ["redis-cli", "valkey-cli"]
        .into_iter()
        .find(|known| name == *known)
}

/// The text of an error for the user. If a server has asked for a password, it says how to give
/// one.
fn error_line(error: &anyhow::Error) -> String {
    let line = format!("{error:#}");
    if !line.contains("NOAUTH ") {
        return line;
    }
    let line = line.trim_end_matches('.');
    let variable = PASSWORD_VARIABLES[0];
    format!(
        "{line}; give the password with -a or in {variable}, or in the URL for the source of an import"
    )
}

/// Reads the variables of Larder and of redis-cli. Others need not be valid UTF-8.
fn defaults(variables: impl Iterator<Item = (OsString, OsString)>) -> anyhow::Result<Defaults> {
    let mut ours = Vec::new();
    let mut password = None;
    for (name, value) in variables {
        let Some(name) = name.to_str() else { continue };
        if PASSWORD_VARIABLES.contains(&name) && (password.is_none() || !value.is_empty()) {
            password = Some(value.to_string_lossy().into_owned());
        } else if Environment::knows(name) {
            let value = value
                .into_string()
                .map_err(|_| anyhow!("{name}: not valid UTF-8"))?;
            ours.push((name.to_owned(), value));
        } else if ImageVariables::knows(name) {
            ours.push((name.to_owned(), value.to_string_lossy().into_owned()));
        }
    }
    Ok(Defaults {
        environment: Environment::read(ours.into_iter()),
        password,
    })
}

/// Parses the words with clap. If they ask for the help or the version, the inner error has that
/// text.
fn read(
    words: impl IntoIterator<Item = OsString>,
    hint: &str,
) -> anyhow::Result<Result<ArgMatches, String>> {
    let error =
        match help::command().try_get_matches_from(std::iter::once("larder".into()).chain(words)) {
            Ok(matches) => return Ok(Ok(matches)),
            Err(error) => error,
        };

    let message = error.to_string();
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion
    ) {
        return Ok(Err(message));
    }

    let lines = message.lines().map(str::trim);
    let lines = lines.take_while(|line| {
        !line.starts_with("Usage:") && !line.starts_with("For more information")
    });
    let kept: Vec<&str> = lines
        .filter(|line| !line.is_empty() && !line.starts_with("tip: to pass"))
        .collect();
    bail!(
        "{}; {hint}",
        kept.join("; ")
            .trim_start_matches("error: ")
            .replace(":; ", ": ")
    )
}

fn subcommand(
    words: &[OsString],
    defaults: &Defaults,
    manner: Manner,
) -> anyhow::Result<Invocation> {
    let hint =
        format!("see `larder help {}`", words[0].to_string_lossy()).replace("help help", "help");
    let explain = |error| console::args::missing_mode(words).unwrap_or(error);
    let matches = match read(words.to_vec(), &hint).map_err(explain)? {
        Ok(matches) => matches,
        Err(text) => return Ok(Invocation::Print(text)),
    };

    let task = Task::from_arg_matches(&matches)?;
    let mut own_matches = &matches;
    while let Some((_, inner)) = own_matches.subcommand() {
        own_matches = inner;
    }

    let copies_keys = matches!(task, Task::Import(_) | Task::Export(_));
    let with_url = |flags: &ServerFlags| {
        let mut flags = flags.clone();
        let database = flags.apply_url(own_matches)?;
        if copies_keys && database.is_some_and(|number| number != 0) {
            bail!("-u: each key stays in its own database; remove the database from the URL");
        }
        Ok(flags)
    };
    let target_of = |flags: &ServerFlags| anyhow::Ok(defaults.target(&with_url(flags)?)?.0);

    Ok(match task {
        Task::Cli(args) if args.version => Invocation::Print(manner.version(defaults)?),
        Task::Cli(mut args) => {
            args.apply_url(own_matches)?;
            let console = Console::new(args, manner, defaults)?;
            Invocation::run(|| {
                Ok(Output {
                    text: String::new(),
                    exit_code: console.run()?,
                })
            })
        }
        Task::Healthcheck(mut args) => {
            args.server.apply_url(own_matches)?;
            let probe = defaults.healthcheck(&args)?;
            Invocation::run_to_end(move || probe.run())
        }
        Task::Status(ReportArgs { server, json }) => {
            let target = target_of(&server)?;
            Invocation::run(move || report::status(&target, json))
        }
        Task::Advise(ReportArgs { server, json }) => {
            let target = target_of(&server)?;
            Invocation::run(move || advise::run(&target, json).map(Output::success))
        }
        Task::Events(args) => {
            let target = target_of(&args.server)?;
            Invocation::run_to_end(move || unless_closed(events::run(&target, &args)))
        }
        Task::Cluster(ClusterWord::Demo(args)) => Invocation::run_to_end(move || demo::run(&args)),
        Task::Cluster(ClusterWord::Task(task)) => {
            let target = target_of(task.server())?;
            Invocation::run(move || task.run(&target))
        }
        Task::Estimate(args) => {
            let config = Sources::new(None, &defaults.environment)
                .configure()?
                .config;
            Invocation::run(move || estimate::run(&args, &config, &complain))
        }
        Task::Import(args) => {
            let (target, config) = defaults.target(&with_url(&args.server)?)?;
            let import = Import::new(args, &config)?;
            Invocation::run(move || import.run(&target, &complain))
        }
        Task::Export(args) => {
            let target = target_of(&args.server)?;
            Invocation::run(move || export::run(&target, &args, &complain).map(Output::success))
        }
        Task::Completions { shell } => Invocation::Print(help::completions(shell)),
        Task::Man => Invocation::Print(help::manual()?),
    })
}

/// `product` is Redis or Valkey if the program has the name of its server.
fn server(
    words: &[String],
    mut defaults: Defaults,
    product: Option<&str>,
) -> anyhow::Result<Invocation> {
    if let Some(first) = words.first() {
        check_first_word(first)?;
    }
    let flags = flags::divide(words)?;

    let is_version =
        |word: &String| product.is_some() && ["--version", "-v", "-V"].contains(&word.as_str());
    let asks_for_version = flags.for_clap.iter().any(is_version);
    let own_words = flags
        .for_clap
        .into_iter()
        .filter(|word| !is_version(word))
        .map(OsString::from);

    let matches = match read(own_words, "`larder --help-all` lists all flags")? {
        Ok(matches) => matches,
        Err(text) => return Ok(Invocation::Print(text)),
    };
    if let Some((name, _)) = matches.subcommand() {
        bail!("{name}: a command must be the first word, as in `larder {name} -p 6379`");
    }

    if matches.get_flag("print-parameters") {
        return Ok(Invocation::Print(Config::markdown()));
    }
    if let Some(path) = matches.get_one::<PathBuf>("check-config") {
        let mut lines = startup::examine(path)?.notes;
        lines.push(format!("{}: correct\n", path.display()));
        return Ok(Invocation::Print(lines.join("\n")));
    }
    if let Some(path) = matches.get_one::<PathBuf>("import-config") {
        let imported = startup::examine(path)?;
        return Ok(Invocation::run_to_end(move || {
            for note in &imported.notes {
                complain(note);
            }
            unless_closed(print_raw(imported.toml.as_bytes()))
        }));
    }

    let file: Option<&PathBuf> = matches.get_one("config").or(matches.get_one("FILE"));
    if let Some(file) = file {
        defaults.environment.check_file(file)?;
    }
    defaults.environment.settings.extend(flags.settings);
    defaults.environment.of_images.forget_flags_in(words);
    let sources = Sources::new(file, &defaults.environment);

    if asks_for_version && let Some(product) = product {
        return Ok(Invocation::Print(help::borrowed_version(
            product,
            sources.reported_version()?,
        )));
    }
    if matches.get_flag("healthcheck") {
        defaults.environment.file = sources.file.map(|path| path.display().to_string());
        return subcommand(&["healthcheck".into()], &defaults, Manner::Larder);
    }

    let mut startup = sources.configure_server()?;
    if matches.get_flag("print-config") {
        return Ok(Invocation::Print(file::render(&startup)));
    }
    if matches.get_flag("print-formats") {
        let protocol = startup.config.protocol_version();
        return Ok(Invocation::Print(help::format_versions(protocol)));
    }

    startup.warnings.extend(append_only::check_times(
        &startup.append_only,
        &startup.config,
    )?);
    // The path stays valid if the working directory changes.
    let path = sources
        .file
        .map(|path| std::path::absolute(&path).unwrap_or(path));
    Ok(Invocation::Serve(Box::new(ConfigStore::of_startup(
        startup, path,
    ))))
}

/// Fails if the first word is neither a flag nor a plausible file.
fn check_first_word(word: &str) -> anyhow::Result<()> {
    match word {
        "-" => {
            bail!(
                "the configuration cannot come from the standard input; write it to a file, and name that"
            )
        }
        // Users try these as commands, also in a folder that has a file with such a name.
        "ping" => bail!("unknown command 'ping'; use `larder cli PING` or `larder healthcheck`"),
        "version" => bail!("unknown command 'version'; use `larder --version`"),
        _ => {}
    }

    if word.starts_with('-') || Path::new(word).exists() {
        return Ok(());
    }
    // The rest may have a password.
    if let Some((first, _)) = word.split_once(' ') {
        bail!(
            "the first argument, which begins with '{first}', is no file; pass each word as an argument of its own"
        );
    }
    if word.contains(['/', '.']) {
        return Ok(());
    }

    let command = help::command();
    let names = command
        .get_subcommands()
        .map(|subcommand| subcommand.get_name());
    match names
        .map(|name| (strsim::damerau_levenshtein(word, name), name))
        .min()
    {
        Some((edits, name)) if edits <= TYPING_MISTAKES_MAX => {
            bail!("unknown command '{word}'; did you mean '{name}'?")
        }
        _ => bail!("unknown command or file '{word}'; `larder --help` lists the commands"),
    }
}
