//! The language of ACL SETUSER and of `aclfile`. The errors have Redis's words.

use crate::acl::lacking::is_lacking;
use crate::core::registry::{self, Command};
use crate::core::spec::category;
use larder_config::choices::InitialChannels;
use larder_config::secret::HIDDEN;
use larder_hub::security::user::{Selector, User, password_hash, permission};

/// Words of one command, and of the text form of a user. It also bounds each list of a user while
/// rules are applied.
const RULES_MAX: usize = 4096;
/// Longest user name.
const NAME_MAX_BYTES: usize = 256;

const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const BY_DATABASE: &str = "Larder has no rules for databases; limit the user by key patterns, or to database 0 by \
    -select -copy -move -swapdb -flushall -@admin";
const TOO_MANY: &str = "The user has too many rules";
const INVALID_HASH: &str = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";

/// An invalid user or rule, or an unusable file of users. The text is for the client or the
/// operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AclError(pub String);

/// Checks the name of a new user.
///
/// # Errors
/// The name would not survive in a file or in CLIENT LIST.
pub(crate) fn user_name(name: &[u8]) -> Result<&str, AclError> {
    let is_valid = |name: &&str| (1..=NAME_MAX_BYTES).contains(&name.len()) && is_word(name);
    let name = std::str::from_utf8(name).ok().filter(is_valid);
    name.ok_or_else(|| AclError("Usernames can't contain spaces or null characters".to_owned()))
}

fn is_word(text: &str) -> bool {
    !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// Applies rules to a copy of a user, or to a new user. New and reset users and new selectors begin
/// with `initial`.
///
/// # Errors
/// The first invalid rule with the reason, or the user would have too many rules.
pub fn apply<'a>(
    name: &str,
    before: Option<&User>,
    words: impl Iterator<Item = &'a [u8]>,
    initial: InitialChannels,
) -> Result<User, AclError> {
    let user = before
        .cloned()
        .unwrap_or_else(|| new_user(name.to_owned(), initial));
    apply_all(user, words, initial, |rule| {
        if matches!(rule, [b'>' | b'<', ..]) {
            &rule[..1]
        } else {
            rule
        }
    })
}

/// Whether a rule sets or removes passwords.
pub(super) fn sets_passwords(rule: &[u8]) -> bool {
    let is_keyword = |keyword: &&str| rule.eq_ignore_ascii_case(keyword.as_bytes());
    matches!(rule, [b'>' | b'<' | b'#' | b'!', ..])
        || ["nopass", "resetpass", "reset"].iter().any(is_keyword)
}

/// `visible` gives the part of an invalid rule that the error may show.
fn apply_all<'a>(
    mut user: User,
    words: impl Iterator<Item = &'a [u8]>,
    initial: InitialChannels,
    visible: fn(&[u8]) -> &[u8],
) -> Result<User, AclError> {
    for rule in join_selectors(words)? {
        let shown = || String::from_utf8_lossy(visible(&rule)).into_owned();
        apply_to_user(&mut user, &rule, initial).map_err(|why| {
            AclError(format!(
                "Error in ACL SETUSER modifier '{}': {why}",
                shown()
            ))
        })?;
    }
    // Files and the slot table keep the text form, which must be valid when it is read again.
    if user.to_string().split_whitespace().count() > RULES_MAX {
        return Err(AclError(TOO_MANY.to_owned()));
    }
    Ok(user)
}

/// Creates a user from its text form.
///
/// # Errors
/// As for [`apply`].
pub fn parse(name: &str, rules: &str, initial: InitialChannels) -> Result<User, AclError> {
    // The error goes to the log, and a word that is no rule is often a password without its `>`.
    let words = rules.split_whitespace().map(str::as_bytes);
    apply_all(
        new_user(name.to_owned(), initial),
        words,
        initial,
        |rule| match rule {
            [b'+' | b'-' | b'~' | b'%' | b'&', ..] => rule,
            _ => HIDDEN.as_bytes(),
        },
    )
}

fn new_user(name: String, initial: InitialChannels) -> User {
    User {
        name,
        root: new_selector(initial),
        ..User::default()
    }
}

fn new_selector(initial: InitialChannels) -> Selector {
    let channels = Vec::from_iter((initial == InitialChannels::All).then(|| "*".to_owned()));
    Selector {
        channels,
        ..Selector::default()
    }
}

/// Joins the words of each selector to one rule.
fn join_selectors<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, AclError> {
    let mut rules = Vec::<Vec<u8>>::new();
    let mut is_open = false;
    for (count, word) in words.enumerate() {
        if count == RULES_MAX {
            return Err(AclError(TOO_MANY.to_owned()));
        }
        match rules.last_mut().filter(|_| is_open) {
            Some(selector) => selector.extend(b" ".iter().chain(word)),
            None => rules.push(word.to_vec()),
        }
        is_open = (is_open || word.starts_with(b"(")) && !word.ends_with(b")");
    }

    match rules
        .last()
        .filter(|_| is_open)
        .and_then(|selector| selector.split(|byte| *byte == b' ').next())
    {
        Some(start) => Err(AclError(format!(
            "Unmatched parenthesis in acl selector starting at '{}'.",
            String::from_utf8_lossy(start)
        ))),
        None => Ok(rules),
    }
}

fn apply_to_user(
    user: &mut User,
    rule: &[u8],
    initial: InitialChannels,
) -> Result<(), &'static str> {
    if let [kind @ (b'>' | b'<' | b'#' | b'!'), password @ ..] = rule {
        return apply_password(user, *kind, password);
    }

    let rule = std::str::from_utf8(rule).map_err(|_| SYNTAX)?;
    match rule.to_ascii_lowercase().as_str() {
        "" => {}
        state @ ("on" | "off") => user.is_enabled = state == "on",
        "nopass" => {
            user.has_no_password = true;
            user.passwords = Vec::new();
        }
        "resetpass" => {
            user.has_no_password = false;
            user.passwords = Vec::new();
        }
        "sanitize-payload" => user.skips_sanitizing = false,
        "skip-sanitize-payload" => user.skips_sanitizing = true,
        "clearselectors" => user.selectors.clear(),
        "reset" => *user = new_user(std::mem::take(&mut user.name), initial),
        _ => match rule
            .strip_prefix('(')
            .and_then(|rule| rule.strip_suffix(')'))
        {
            // The text form could not show where this selector ends.
            Some(rules) if rules.split_whitespace().any(|rule| rule.ends_with(')')) => {
                return Err(SYNTAX);
            }
            Some(rules) => {
                let mut selector = new_selector(initial);
                for rule in rules.split_whitespace() {
                    apply_to_selector(&mut selector, rule)?;
                }
                push(&mut user.selectors, selector)?;
            }
            None => apply_to_selector(&mut user.root, rule)?,
        },
    }
    Ok(())
}

fn push<T>(list: &mut Vec<T>, item: T) -> Result<(), &'static str> {
    if list.len() >= RULES_MAX {
        return Err(TOO_MANY);
    }
    list.push(item);
    Ok(())
}

fn apply_password(user: &mut User, kind: u8, text: &[u8]) -> Result<(), &'static str> {
    let is_hash = text.len() == 64
        && text
            .iter()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let hash = match kind {
        b'>' | b'<' => password_hash(text),
        _ if is_hash => String::from_utf8_lossy(text).into_owned(),
        _ => return Err(INVALID_HASH),
    };
    match (kind, user.passwords.iter().position(|known| *known == hash)) {
        (b'<' | b'!', Some(at)) => drop(user.passwords.remove(at)),
        (b'<' | b'!', None) => {
            return Err("The password you are trying to remove from the user does not exist");
        }
        (_, Some(_)) => {}
        (_, None) => {
            push(&mut user.passwords, hash)?;
            user.has_no_password = false;
        }
    }
    Ok(())
}

fn apply_to_selector(selector: &mut Selector, rule: &str) -> Result<(), &'static str> {
    if !is_word(rule) {
        return Err(SYNTAX);
    }

    let lower = rule.to_ascii_lowercase();
    match lower.as_str() {
        "allkeys" | "~*" => selector.keys = vec![("*".to_owned(), permission::BOTH)],
        "resetkeys" => selector.keys.clear(),
        "allchannels" | "&*" => selector.channels = vec!["*".to_owned()],
        "resetchannels" => selector.channels.clear(),
        // Valkey 9.1 writes this for each user.
        "alldbs" => {}
        _ if lower == "resetdbs" || lower.starts_with("db=") => return Err(BY_DATABASE),
        "allcommands" | "+@all" | "nocommands" | "-@all" => {
            let keys = std::mem::take(&mut selector.keys);
            let channels = std::mem::take(&mut selector.channels);
            *selector = Selector {
                starts_with_all: lower.starts_with(['a', '+']),
                keys,
                channels,
                ..Selector::default()
            };
        }
        _ if rule.starts_with(['~', '%']) => add_keys(selector, rule)?,
        _ if rule.starts_with('&') => add_channels(selector, &rule[1..])?,
        _ if rule.starts_with(['+', '-']) => add_command_rule(selector, lower)?,
        _ => return Err(SYNTAX),
    }
    Ok(())
}

fn add_keys(selector: &mut Selector, rule: &str) -> Result<(), &'static str> {
    if selector.has_all_keys(permission::BOTH) {
        return Err(
            "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                    effect. Try 'resetkeys' to start with an empty list of patterns",
        );
    }
    let (letters, pattern) = rule.split_once('~').unwrap_or((rule, ""));
    let granted = match letters.to_ascii_uppercase().as_str() {
        "" | "%RW" | "%WR" => permission::BOTH,
        "%R" => permission::READ,
        "%W" => permission::WRITE,
        _ => return Err(SYNTAX),
    };
    match selector.keys.iter_mut().find(|(known, _)| known == pattern) {
        Some((_, known)) => *known |= granted,
        None => push(&mut selector.keys, (pattern.to_owned(), granted))?,
    }
    if selector.has_all_keys(permission::BOTH) {
        // Later patterns would make the text form invalid.
        selector.keys.retain(|(pattern, _)| pattern == "*");
    }
    Ok(())
}

fn add_channels(selector: &mut Selector, pattern: &str) -> Result<(), &'static str> {
    if selector.has_all_channels() {
        return Err(
            "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have \
                    any effect. Try 'resetchannels' to start with an empty list of channels",
        );
    }
    let is_known = selector.channels.iter().any(|known| known == pattern);
    if is_known {
        Ok(())
    } else {
        push(&mut selector.channels, pattern.to_owned())
    }
}

/// Applies a rule in lower case, such as `+get`, `-config|set`, `+@read` or `+select|0`.
fn add_command_rule(selector: &mut Selector, rule: String) -> Result<(), &'static str> {
    let table = registry::table();
    let allows = rule.starts_with('+');
    let name = &rule[1..];

    let commands: Vec<&Command> = if is_lacking(name) {
        // The rule stays in the text form, so that a saved file still suits Redis.
        Vec::new()
    } else if let Some(category) = name.strip_prefix('@') {
        let category = category::by_name(category.as_bytes()).ok_or(UNKNOWN)?;
        table
            .all()
            .iter()
            .filter(|command| command.spec.categories & category != 0)
            .collect()
    } else if let Some(command) = table.find_full(name.as_bytes()) {
        [command]
            .into_iter()
            .chain(table.subcommands(command))
            .collect()
    } else {
        let (command, argument) = name.rsplit_once('|').filter(|_| allows).ok_or(UNKNOWN)?;
        // Redis's DEBUG has more subcommands, and its rules may name any.
        let is_debug = command == "debug";
        let command = table.find_full(command.as_bytes()).ok_or(UNKNOWN)?;
        match (argument, command.parent, command.spec.subcommands) {
            (_, Some(_), _) => return Err("Allowing first-arg of a subcommand is not supported"),
            ("", ..) => return Err(SYNTAX),
            (_, _, []) => selector
                .first_args
                .insert((command.id, argument.to_owned())),
            _ if is_debug => false,
            _ => return Err(UNKNOWN),
        };
        Vec::new()
    };

    for command in commands {
        selector.first_args.retain(|(id, _)| *id != command.id);
        if allows == selector.starts_with_all {
            selector.exceptions.remove(&command.id);
        } else {
            selector.exceptions.insert(command.id);
        }
    }

    let is_replaced = |earlier: &str| {
        earlier
            .strip_prefix(name)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
    };
    selector
        .command_rules
        .retain(|earlier| !is_replaced(&earlier[1..]));
    push(&mut selector.command_rules, rule)
}
