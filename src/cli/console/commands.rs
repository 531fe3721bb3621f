//! `help` and the completion by Tab. Both come from this program's command table, so they need no
//! server.

use std::collections::BTreeSet;

use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use larder_command::core::registry::Command;
use larder_command::core::spec::arg::Arg;
use larder_command::families;

const GENERAL_HELP: &str = "Type a command with its arguments, such as SET greeting \"hello world\" EX 60.\n\
    Tab completes commands and their options, and HELP SET describes one, or HELP @HASH a group. QUIT or Ctrl-D ends.\n";

/// Whether a line that begins with this word asks for help.
pub(super) fn is_help(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"help") || word == b"?"
}

/// The syntax and the summary of the command that `words` begin with, or of each of its
/// subcommands. A word such as `@hash` stands for all commands of that group.
pub(super) fn help(words: &[Vec<u8>]) -> String {
    let Some(name) = words.first() else {
        return GENERAL_HELP.to_owned();
    };
    let table = families::table();
    let commands: Vec<&Command> = match name.strip_prefix(b"@") {
        Some(group) => table
            .commands()
            .filter(|command| group.eq_ignore_ascii_case(command.spec.group.name().as_bytes()))
            .collect(),
        None => Vec::from_iter(find(name, words.get(1).map(Vec::as_slice))),
    };
    if commands.is_empty() {
        return format!(
            "There is no command '{}'. COMMAND LIST names all.\n",
            name.escape_ascii()
        );
    }
    let mut text = String::new();
    for described in commands
        .into_iter()
        .flat_map(|command| std::iter::once(command).chain(table.subcommands(command)))
    {
        if let Some(syntax) = described.syntax() {
            text += &format!("{syntax}\n    {}\n", described.spec.summary);
        }
    }
    text
}

/// A command, or its subcommand if the next word names one.
fn find(name: &[u8], next_word: Option<&[u8]>) -> Option<&'static Command> {
    let table = families::table();
    let command = table.find(name)?;
    Some(
        next_word
            .and_then(|word| table.find_subcommand(command, word))
            .unwrap_or(command),
    )
}

/// The keywords that may follow these words, in upper case: commands, subcommands or options.
fn keywords_after(words: &[&str]) -> BTreeSet<String> {
    let table = families::table();
    let name_of = |command: &Command| {
        command
            .full_name
            .rsplit('|')
            .next()
            .unwrap_or_default()
            .to_ascii_uppercase()
    };
    let asks_for_help = words.first().is_some_and(|word| is_help(word.as_bytes()));
    let words = &words[usize::from(asks_for_help)..];
    let Some(name) = words.first() else {
        return table.commands().map(name_of).collect();
    };
    let mut keywords = BTreeSet::new();
    if let Some(command) = find(name.as_bytes(), words.get(1).map(|word| word.as_bytes())) {
        if words.len() == 1 {
            keywords.extend(table.subcommands(command).iter().map(name_of));
        }
        add_tokens(command.spec.args, &mut keywords);
    }
    keywords
}

fn add_tokens(args: &[Arg], keywords: &mut BTreeSet<String>) {
    for arg in args {
        if !arg.token.is_empty() {
            keywords.insert(arg.token.to_owned());
        }
        add_tokens(arg.args, keywords);
    }
}

/// Completes the word before the cursor, in lower case if it was typed so.
pub(super) struct Completion;

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let start = line[..cursor].rfind(' ').map_or(0, |space| space + 1);
        let typed = &line[start..cursor];
        let beginning = typed.to_ascii_uppercase();
        let earlier: Vec<&str> = line[..start].split_whitespace().collect();
        let mut candidates = Vec::new();
        for keyword in keywords_after(&earlier) {
            if keyword.starts_with(&beginning) {
                candidates.push(if typed == beginning {
                    keyword
                } else {
                    keyword.to_ascii_lowercase()
                });
            }
        }
        Ok((start, candidates))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}
