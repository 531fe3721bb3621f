//! clap's definition of the whole command line, and the help, the completions and the manual page
//! that follow from it.

use std::io;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command, Subcommand, value_parser};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::args::Task;
use larder_base::version::{self, RedisVersion};
use larder_config::param::{self, Param};
use larder_stored::format;

/// Parameters in `--help`; `--help-all` lists all.
const COMMON: [&str; 14] = [
    "bind",
    "port",
    "requirepass",
    "maxmemory",
    "maxmemory-policy",
    "compression",
    "guard",
    "cluster-seeds",
    "cluster-bootstrap-expect",
    "cluster-secret",
    "dir",
    "gateway-port",
    "loglevel",
    "metrics-port",
];

/// The definition. It has the parameters only to describe them: the module `flags` reads them.
pub fn command() -> Command {
    let file = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("FILE")
            .value_parser(value_parser!(PathBuf))
            .help(help)
    };
    let print = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .action(ArgAction::SetTrue)
            .help(help)
    };

    // The subcommands come first, because they would replace the `about` text by the comment of
    // their enum.
    let command = Task::augment_subcommands(Command::new("larder"))
        .version(version::with_commit())
        .about("A cache server that speaks the Redis protocol")
        .after_help(
            "These are the most common parameters; --help-all lists all. Set them by flag, environment variable\n\
             (LARDER_MAXMEMORY=1gb) or in a TOML file, which --print-config creates.",
        )
        .after_long_help(
            "Each parameter can also be set by an environment variable (LARDER_MAXMEMORY=1gb) or in a TOML file.",
        )
        .args_conflicts_with_subcommands(true)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .arg(
            Arg::new("FILE")
                .value_parser(value_parser!(PathBuf))
                .help("Configuration file (TOML or redis.conf), as the first argument")
                .conflicts_with("config"),
        )
        .arg(file("config", "Configuration file [env: LARDER_CONFIG]"))
        .arg(file("check-config", "Check a configuration file and exit"))
        .arg(file("import-config", "Convert a redis.conf to TOML, print it and exit"))
        .arg(print("print-config", "Print the effective configuration as a file and exit"))
        .arg(print("print-formats", "Print the versions of the protocol between nodes and of the files, and exit").hide_short_help(true))
        .arg(print("healthcheck", "Check the running server that these arguments describe and exit").hide_short_help(true))
        .arg(print("print-parameters", "Print the table of parameters in Markdown").hide(true))
        .arg(Arg::new("help-all").long("help-all").action(ArgAction::HelpLong).help("Print help with all parameters"))
        .arg(version_flag())
        .args(param::listed().map(flag));
    with_help(command)
}

/// The text of `--print-formats`: one name and its version on each line.
pub(crate) fn format_versions(protocol: u16) -> String {
    let stored = format::ALL.map(|format| format!("{}: {}\n", format.name, format.version));
    format!("protocol: {protocol}\n{}", stored.concat())
}

fn version_flag() -> Arg {
    Arg::new("version")
        .short('v')
        .short_alias('V')
        .long("version")
        .action(ArgAction::Version)
        .help("Print version")
}

/// Adds `--help` to a command and to all below it. `-h` does the same, unless it names the host as
/// in redis-cli.
fn with_help(command: Command) -> Command {
    let has_host = command
        .get_arguments()
        .any(|arg| arg.get_short() == Some('h'));
    let help = Arg::new("help")
        .long("help")
        .action(ArgAction::HelpShort)
        .help("Print help")
        .help_heading(None);
    command
        .arg(if has_host { help } else { help.short('h') })
        .mut_subcommands(with_help)
}

fn flag(param: &'static Param) -> Arg {
    let default = if param.default.is_empty() {
        "\"\""
    } else {
        param.default
    };
    let first_sentence = param
        .doc()
        .split(". ")
        .next()
        .unwrap_or_default()
        .trim_end_matches('.');
    Arg::new(param.name)
        .long(param.name)
        .short((param.name == "port").then_some('p'))
        .value_name(if param.many { "VALUE ..." } else { "VALUE" })
        .help_heading(param.section)
        .hide_short_help(!COMMON.contains(&param.name))
        .help(format!("{first_sentence} [default: {default}]"))
        .long_help(format!("{} [default: {default}]", param.doc()))
}

/// The answer to `--version` under the name of Redis's or Valkey's server, in the form that scripts
/// parse.
pub(crate) fn borrowed_version(product: &str, reported: RedisVersion) -> String {
    let own = version::with_commit();
    format!(
        "{product} server v={reported} sha=00000000:0 malloc=jemalloc bits={} build=0 larder {own}\n",
        usize::BITS
    )
}

/// The script that completes subcommands and flags in a shell.
pub(crate) fn completions(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "larder", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// One manual page in roff, with all parameters and all subcommands.
///
/// # Errors
/// None in practice, because it writes to memory.
pub fn manual() -> io::Result<String> {
    let mut command = command().disable_help_subcommand(true);
    command.build();
    let mut page = Vec::new();
    let man = Man::new(command.clone());
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    page.extend_from_slice(
        b".SH SYNOPSIS\n\\fBlarder\\fR [\\fIFILE\\fR] [\\fB\\-\\-\\fR\\fIparameter value\\fR]...\n",
    );
    page.extend_from_slice(b".br\n\\fBlarder\\fR \\fIcommand\\fR [\\fIoptions\\fR]\n");
    page.extend_from_slice(
        b".SH DESCRIPTION\nWithout a command, \\fBlarder\\fR runs the server. A flag overrides a variable\n",
    );
    page.extend_from_slice(b"such as LARDER_MAXMEMORY, and a variable overrides the file.\n");
    man.render_options_section(&mut page)?;
    page.extend_from_slice(b".SH COMMANDS\n");
    describe_subcommands(&command, &mut page)?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Adds a subsection for each subcommand that has none of its own. clap_mangen would make a page of
/// each.
fn describe_subcommands(command: &Command, page: &mut Vec<u8>) -> io::Result<()> {
    for subcommand in command.get_subcommands() {
        if subcommand.has_subcommands() {
            describe_subcommands(subcommand, page)?;
            continue;
        }
        let mut sections = Vec::new();
        let man = Man::new(subcommand.clone());
        man.render_description_section(&mut sections)?;
        man.render_options_section(&mut sections)?;
        let heading = format!(".SS \"{}\"", subcommand.get_bin_name().unwrap_or_default());
        let text = String::from_utf8_lossy(&sections).replace(".SH DESCRIPTION", &heading);
        page.extend_from_slice(text.replace(".SH OPTIONS\n", "").as_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{COMMON, command};
    use larder_config::param;

    #[test]
    fn the_command_line_is_sound_and_common_parameters_exist() {
        command().debug_assert();
        for name in COMMON {
            assert!(
                param::find(name).is_some_and(|param| param.name == name),
                "{name}"
            );
        }
    }
}
