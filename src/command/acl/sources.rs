//! Users from `aclfile` or `user`, from `requirepass`, and from the slot table.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Once};

use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use crate::acl::check;
use crate::acl::rules::{self, AclError};
use crate::agreed::USERS;
use larder_cluster_rules::slot_table::{FullVersion, SlotTable};
use larder_config::Config;
use larder_config::choices::InitialChannels;
use larder_config::file;
use larder_hub::Hub;
use larder_hub::security::user::{Credential, DEFAULT_USER, User};
use larder_hub::security::users::{UserMap, UserRules, UserSources};

/// The ID of no client.
pub const NO_CALLER: u64 = 0;
/// Precedes the agreed rules of a user `default` that keeps the passwords of each node.
const LOCAL_PASSWORDS: &str = "local-passwords ";

/// The users in a slot table. Empty rules hide a user that a node has in its `aclfile`.
#[derive(Serialize, Deserialize)]
pub struct AgreedUsers {
    /// See [`UserSources::agreed_version`].
    pub version: FullVersion,
    rules: UserRules,
}

impl AgreedUsers {
    pub fn of(table: &SlotTable) -> Self {
        let entries = table.settings_of(USERS).entries.iter();
        let rules =
            entries.map(|(name, text)| (name.clone(), String::from_utf8_lossy(text).into_owned()));
        Self {
            version: Self::version_in(table),
            rules: rules.collect(),
        }
    }

    /// The version of a table's users. It has the generation, because a recovery may use a version
    /// again.
    pub fn version_in(table: &SlotTable) -> FullVersion {
        FullVersion {
            generation: table.generation,
            version: table.settings_of(USERS).version,
        }
    }

    /// The commands that give another cluster these users. That for the user `default` is the last,
    /// because it may take the permission for the others.
    pub fn commands(&self) -> impl Iterator<Item = Vec<&str>> {
        let others = self.rules.iter().filter(|(name, _)| *name != DEFAULT_USER);
        let users = others.chain(self.rules.get_key_value(DEFAULT_USER));
        users.map(|(name, rules)| {
            let (mut words, rules) = match rules.strip_prefix(LOCAL_PASSWORDS) {
                _ if rules.is_empty() => return vec!["ACL", "DELUSER", name],
                Some(rules) => (
                    vec!["ACL", "SETUSER", name, "resetkeys", "clearselectors"],
                    rules,
                ),
                None => (vec!["ACL", "SETUSER", name, "reset"], rules.as_str()),
            };
            words.extend(rules.split_whitespace());
            words
        })
    }
}

/// The rules for the slot table of a user `default` that keeps the passwords of each node.
pub(super) fn rules_with_local_passwords(user: User) -> String {
    let without_passwords = User {
        has_no_password: false,
        passwords: Vec::new(),
        ..user
    };
    format!("{LOCAL_PASSWORDS}{without_passwords}")
}

/// Changes the users, and disconnects the clients that have lost their grounds, except for the one
/// with the ID `caller`.
pub(super) fn change<T>(hub: &Hub, caller: u64, change: impl FnOnce(&mut UserSources) -> T) -> T {
    let mut has_protected = false;
    let result = hub.security.users.change(&hub.clients, caller, |users| {
        let result = change(users);
        users.copy_local_passwords();
        let was_protected = users.protected_default.is_some();
        users.protect_default(hub.config.load().requirepass.expose());
        has_protected = !was_protected && users.protected_default.is_some();
        result
    });
    if has_protected {
        warn!(
            "the user default has nopass, but this server demands requirepass for it; set the password with ACL SETUSER default"
        );
    }
    check::end_denied_feeds(hub);
    warn_if_nodes_need_no_secret(hub);
    result
}

/// Warns once if clients need a password, but any process may join the cluster.
fn warn_if_nodes_need_no_secret(hub: &Hub) {
    static WARNING: Once = Once::new();
    let has_secret = !hub.config.load().cluster_secret.expose().is_empty();
    if hub.cluster.is_enabled() && !has_secret && !hub.security.users.default_user().is_open() {
        WARNING.call_once(|| {
            warn!(
                "clients need a password, but every process that reaches cluster-port can join, read all keys and \
                create users; set cluster-secret"
            );
        });
    }
}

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
            _ => {
                return Err((
                    number,
                    "the line should start with 'user' and a name".to_owned(),
                ));
            }
        };
        let user = rules::user_name(name.as_bytes())
            .and_then(|name| rules::parse(name, &words.join(" "), initial));
        if users
            .insert(
                name.to_owned(),
                Arc::new(user.map_err(|AclError(why)| (number, why))?),
            )
            .is_some()
        {
            return Err((number, format!("Duplicate user '{name}' found")));
        }
    }
    Ok(users)
}

/// Parses rules that another node has written. A later release may know more commands, and the user
/// must not get more permissions than intended. So invalid rules give a disabled user.
fn parse_user(name: &str, text: &str) -> Arc<User> {
    let user = match rules::parse(name, text, InitialChannels::None) {
        Ok(user) => user,
        Err(why) => {
            error!("the user {name} cannot log in at this server: {why}");
            User::default()
        }
    };
    Arc::new(User {
        name: name.to_owned(),
        ..user
    })
}

fn rules_of(users: &UserMap) -> UserRules {
    users
        .iter()
        .map(|(name, user)| (name.clone(), user.to_string()))
        .collect()
}

/// Reads the users of `aclfile`, or else those of the parameter `user`.
pub(super) fn read_configured(config: &Config) -> Result<UserMap, AclError> {
    let path = &config.aclfile;
    let (text, place) = if path.is_empty() {
        (
            config
                .user
                .0
                .iter()
                .map(|line| format!("user {line}\n"))
                .collect(),
            "user: line ".to_owned(),
        )
    } else {
        (
            file::contents(Path::new(path)).map_err(|error| AclError(error.0))?,
            format!("{path}:"),
        )
    };
    parse_file(&text, config.acl_pubsub_default)
        .map_err(|(line, why)| AclError(format!("{place}{line}: {why}")))
}

/// Replaces the local users by the configured ones. The default user follows `requirepass` unless
/// it is among them.
///
/// # Errors
/// One line with the place of the mistake. The users are unchanged.
pub fn load(hub: &Hub, caller: u64) -> Result<(), AclError> {
    let config = hub.config.load();
    let loaded = read_configured(&config)?;
    change(hub, caller, |users| {
        users.configured = rules_of(&loaded);
        users.local = loaded;
        add_default_user(users, config.requirepass.expose());
    });
    warn_if_requirepass_is_overridden(hub);
    Ok(())
}

/// Takes over the users that have changed in `aclfile`. The others stay as commands have left them.
///
/// # Errors
/// As for [`load`].
pub fn load_changes(hub: &Hub) -> Result<(), AclError> {
    let config = hub.config.load();
    let loaded = read_configured(&config)?;
    change(hub, NO_CALLER, |users| {
        merge(users, &loaded, config.requirepass.expose())
    });
    warn_if_requirepass_is_overridden(hub);
    Ok(())
}

/// Applies the differences between the users that were configured before and the `loaded` ones.
fn merge(users: &mut UserSources, loaded: &UserMap, requirepass: &str) {
    let configured = rules_of(loaded);
    let names: BTreeSet<&String> = users.configured.keys().chain(configured.keys()).collect();
    for name in names {
        let earlier = users.configured.get(name);
        let new = configured.get(name);
        if earlier == new {
            continue;
        }
        // The file may be only half written, and the default user without a definition may need no
        // password.
        if name == DEFAULT_USER && new.is_none() {
            warn!(
                "the configuration no longer defines the user default, which stays as it is until ACL LOAD"
            );
            continue;
        }
        let replaced = match loaded.get(name) {
            Some(user) => users.local.insert(name.clone(), Arc::clone(user)),
            None => users.local.remove(name),
        };
        let unchanged = match earlier {
            None if name == DEFAULT_USER => {
                Some(User::with_all_permissions(requirepass).to_string())
            }
            _ => earlier.cloned(),
        };
        let replaced = replaced.map(|user| user.to_string());
        if replaced != unchanged && replaced.as_ref() != new {
            warn!(
                "the configuration of the user {name} has changed, which undoes the changes that commands have made"
            );
        }
    }
    users.configured = configured;
    add_default_user(users, requirepass);
}

fn add_default_user(users: &mut UserSources, requirepass: &str) {
    let default = || Arc::new(User::with_all_permissions(requirepass));
    users
        .local
        .entry(DEFAULT_USER.to_owned())
        .or_insert_with(default);
}

/// Replaces a file by the users in effect. Other users of the machine lose their access, because it
/// has hashes.
///
/// # Errors
/// One line with the reason. The file is unchanged.
pub(super) fn save_file(hub: &Hub, path: &str) -> Result<(), AclError> {
    let saved = rules_of(&hub.security.users.read(UserSources::all));
    let text: String = saved
        .iter()
        .map(|(name, rules)| format!("user {name} {rules}\n"))
        .collect();
    file::replace(Path::new(path), &text, true)
        .map_err(|error| AclError(format!("cannot write {path}: {error}")))?;
    mark_saved(hub, saved);
    Ok(())
}

/// The users for the parameter `user`, if commands have changed them. `None` with an `aclfile` and
/// in a cluster, which keep their users in other places.
pub(crate) fn unsaved(hub: &Hub) -> Option<UserRules> {
    let config = hub.config.load();
    if !config.aclfile.is_empty() || hub.cluster.is_enabled() {
        return None;
    }
    hub.security.users.read(|users| {
        let mut rules = rules_of(&users.all());
        // A definition of the default user would override later changes of `requirepass` in the
        // file.
        let implied = User::with_all_permissions(config.requirepass.expose()).to_string();
        if !users.configured.contains_key(DEFAULT_USER) && rules.get(DEFAULT_USER) == Some(&implied)
        {
            rules.remove(DEFAULT_USER);
        }
        (rules != users.configured).then_some(rules)
    })
}

/// Records that the configuration now has these users.
pub(crate) fn mark_saved(hub: &Hub, saved: UserRules) {
    change(hub, NO_CALLER, |users| users.configured = saved);
}

/// Replaces the passwords of the local default user after a change of `requirepass`.
pub fn set_default_password(hub: &Hub, password: &str) {
    change(hub, NO_CALLER, |users| {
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
    if cluster_has_passwords(hub) {
        if user.passwords.len() > 1 {
            warn!(
                "the cluster's user default has several passwords; remove the old one with ACL SETUSER default <OLD"
            );
        }
        return;
    }
    let saved = read_configured(&config)
        .ok()
        .filter(|_| !config.aclfile.is_empty());
    let saved = saved.and_then(|mut users| users.remove(DEFAULT_USER));
    if saved.is_some_and(|saved| saved.passwords != user.passwords) {
        warn!(
            "aclfile has the old password of the user default, which returns with ACL LOAD or a restart; run ACL SAVE"
        );
    }
}

/// Whether the cluster's user `default` would reject this value of `requirepass`.
pub(crate) fn cluster_rejects(hub: &Hub, password: &[u8]) -> bool {
    let agreed = hub
        .security
        .users
        .read(|users| users.agreed.get(DEFAULT_USER).cloned().flatten());
    !password.is_empty()
        && cluster_has_passwords(hub)
        && agreed.is_some_and(|user| !user.accepts(&Credential::password(password)))
}

fn cluster_has_passwords(hub: &Hub) -> bool {
    hub.security.users.read(UserSources::has_agreed_passwords)
}

/// Warns if the user `default` rejects `requirepass`.
fn warn_if_requirepass_is_overridden(hub: &Hub) {
    let config = hub.config.load();
    let user = hub.security.users.default_user();
    let password = config.requirepass.expose();
    if password.is_empty()
        || !user.is_enabled
        || user.accepts(&Credential::password(password.as_bytes()))
    {
        return;
    }
    let source = if cluster_has_passwords(hub) {
        "the cluster"
    } else {
        "aclfile or the parameter user"
    };
    warn!(
        "requirepass has no effect, because {source} defines the user default; set the password with ACL SETUSER default"
    );
}

/// Replaces the users of the cluster. It parses only those that have changed, because it runs on
/// the control thread.
pub fn install_agreed(hub: &Hub, agreed: &AgreedUsers) {
    let mut before = hub.security.users.read(|sources| sources.agreed.clone());
    let user = |(name, text): (&String, &String)| {
        let text = text.strip_prefix(LOCAL_PASSWORDS).unwrap_or(text);
        let unchanged = before
            .remove(name)
            .flatten()
            .filter(|user| user.to_string() == text);
        (
            name.clone(),
            unchanged.or_else(|| (!text.is_empty()).then(|| parse_user(name, text))),
        )
    };
    let users = agreed.rules.iter().map(user).collect();
    let default_rules = agreed.rules.get(DEFAULT_USER);
    let keeps_local_passwords = default_rules.is_some_and(|text| text.starts_with(LOCAL_PASSWORDS));

    change(hub, NO_CALLER, |sources| {
        sources.agreed = users;
        sources.keeps_local_passwords = keeps_local_passwords;
        sources.agreed_version = agreed.version;
    });
    warn_if_requirepass_is_overridden(hub);
}
