//! Users from `aclfile` or `user`, from `requirepass` and from the slot table.

use std::path::Path;
use std::sync::Arc;

use tracing::{error, warn};

use crate::cluster::slot_table::settings::AgreedSettings;
use crate::command::acl::rules::{self, AclError};
use crate::config::choices::InitialChannels;
use crate::config::file;
use crate::hub::Hub;
use crate::hub::clients::signal;
use crate::hub::security::user::{DEFAULT_USER, User};
use crate::hub::security::users::{UserMap, UserSources};

/// The ID of no client.
pub const NO_CALLER: u64 = 0;

/// Parses the lines of `aclfile`.
///
/// # Errors
/// The number of the first invalid line, and the reason.
pub fn parse_file(text: &str, initial: InitialChannels) -> Result<UserMap, (usize, String)> {
    let mut users = UserMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, words) = match words[..] {
            [] => continue,
            [first, ..] if first.starts_with('#') => continue,
            ["user", name, ref words @ ..] => (name, words),
            _ => return Err((number, "the line should start with 'user' and a name".to_owned())),
        };
        let user =
            rules::user_name(name.as_bytes()).and_then(|name| rules::parse(name, &words.join(" "), initial));
        if users.insert(name.to_owned(), Arc::new(user.map_err(|AclError(why)| (number, why))?)).is_some() {
            return Err((number, format!("Duplicate user '{name}' found")));
        }
    }
    Ok(users)
}

/// Replaces the local users by those of a file. The default user follows `requirepass` unless the file has it.
///
/// # Errors
/// One line with the place of the mistake. The users are unchanged.
pub fn load_file(hub: &Hub, path: &str, caller: u64) -> Result<(), AclError> {
    let text = file::contents(Path::new(path)).map_err(|error| AclError(error.0))?;
    set_local(hub, &text, caller).map_err(|(line, why)| AclError(format!("{path}:{line}: {why}")))
}

/// As [`load_file`], for the lines of the parameter `user`.
///
/// # Errors
/// One line with the place of the mistake.
pub fn load_lines(hub: &Hub, lines: &[String]) -> Result<(), AclError> {
    let text: String = lines.iter().map(|line| format!("user {line}\n")).collect();
    set_local(hub, &text, NO_CALLER).map_err(|(line, why)| AclError(format!("user: line {line}: {why}")))
}

fn set_local(hub: &Hub, text: &str, caller: u64) -> Result<(), (usize, String)> {
    let mut local = parse_file(text, hub.config.load().acl_pubsub_default)?;
    let default = User::with_all_permissions(hub.config.load().requirepass.expose());
    local.entry(DEFAULT_USER.to_owned()).or_insert(Arc::new(default));
    hub.security.users.change(&hub.clients, caller, |users| users.local = local);
    warn_if_requirepass_is_overridden(hub);
    Ok(())
}

/// Replaces a file by the users in effect.
///
/// # Errors
/// One line with the reason. The file is unchanged.
pub(super) fn save_file(hub: &Hub, path: &str) -> Result<(), AclError> {
    let users = hub.security.users.read(UserSources::all);
    let text: String = users.iter().map(|(name, user)| format!("user {name} {user}\n")).collect();
    let replaced = std::fs::canonicalize(path).and_then(|target| file::replace(&target, &text));
    replaced.map_err(|error| AclError(format!("cannot write {path}: {error}")))
}

/// Replaces the passwords of the local default user after a change of `requirepass`.
pub fn set_default_password(hub: &Hub, password: &str) {
    hub.security.users.change(&hub.clients, NO_CALLER, |users| {
        if let Some(user) = users.local.get_mut(DEFAULT_USER) {
            *user = Arc::new(User::clone(user).with_password(password));
        }
    });
    warn_if_requirepass_is_overridden(hub);
    warn_if_old_password_remains(hub);
}

/// Warns if a change of `requirepass` has not revoked the earlier passwords for good.
fn warn_if_old_password_remains(hub: &Hub) {
    let config = hub.config.load();
    let user = hub.security.users.default_user();
    if cluster_defines_default_user(hub) {
        if user.passwords.len() > 1 {
            warn!(
                "the cluster's user default has several passwords; remove the old one with ACL SETUSER default <OLD"
            );
        }
        return;
    }
    let saved = file::contents(Path::new(&config.aclfile)).ok();
    let saved =
        saved.and_then(|text| parse_file(&text, config.acl_pubsub_default).ok()?.remove(DEFAULT_USER));
    if saved.is_some_and(|saved| saved.passwords != user.passwords) {
        warn!(
            "aclfile has the old password of the user default, which returns with the next load; run ACL SAVE"
        );
    }
}

fn cluster_defines_default_user(hub: &Hub) -> bool {
    hub.security.users.read(|users| users.agreed.contains_key(DEFAULT_USER))
}

/// Warns if the user `default` rejects `requirepass` or needs no password.
fn warn_if_requirepass_is_overridden(hub: &Hub) {
    let config = hub.config.load();
    let user = hub.security.users.default_user();
    let password = config.requirepass.expose();
    if password.is_empty() || !user.is_enabled || !user.is_open() && user.accepts(password.as_bytes()) {
        return;
    }
    let source =
        if cluster_defines_default_user(hub) { "the cluster" } else { "aclfile or the parameter user" };
    warn!(
        "requirepass has no effect, because {source} defines the user default; set the password with ACL SETUSER default"
    );
}

/// Takes over the users of a new slot table. Empty rules hide a user that this node has in its `aclfile`.
/// After a recovery, a known version may stand for other users.
pub fn install_agreed(hub: &Hub, agreed: &AgreedSettings, is_recovery: bool) {
    let known = hub.security.users.read(|users| users.agreed_version);
    if known == Some(agreed.version) && !is_recovery {
        return;
    }
    let user = |(name, text): (&String, &Arc<[u8]>)| {
        let text = &String::from_utf8_lossy(text);
        // A later version may know more commands. The user must not get more permissions than intended.
        let report = |why: &AclError| error!("the user {name} cannot log in at this node: {why}");
        let parsed = (!text.is_empty())
            .then(|| rules::parse(name, text, InitialChannels::None).inspect_err(report).unwrap_or_default());
        (name.clone(), parsed.map(|user| Arc::new(User { name: name.clone(), ..user })))
    };
    let users = agreed.entries.iter().map(user).collect();
    let was_open = hub.security.users.default_user().is_open();
    hub.security.users.change(&hub.clients, NO_CALLER, |sources| {
        sources.agreed = users;
        sources.agreed_version = Some(agreed.version);
    });
    warn_if_requirepass_is_overridden(hub);
    if known.is_none() && was_open && !hub.security.users.default_user().is_open() {
        // These clients have connected before this node knew that they need a password.
        hub.clients.signal_all(signal::KILL);
    }
}
