//! All users of this node. Those that the cluster has agreed on take precedence over the local
//! ones.
//!
//! As in Redis, a session stays logged in when its password is removed or its user is disabled
//! later. But a cluster node without a lease may have missed such a change from *before* the login.
//! So its logins are unconfirmed: they end if a later slot table refutes them, up to the one that
//! comes with the next lease.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::clients::{Client, Clients, flag};
use crate::security::user::{Credential, DEFAULT_USER, User};
use larder_base::lock::{Mutex, RwLock};
use larder_cluster_rules::slot_table::FullVersion;

/// Users by name.
pub type UserMap = BTreeMap<String, Arc<User>>;
/// The rules of users as text, by name.
pub type UserRules = BTreeMap<String, String>;

/// The sources of users.
#[derive(Clone, Debug, Default)]
pub struct UserSources {
    /// From `requirepass` and `aclfile`, and on a single server from ACL SETUSER.
    pub local: UserMap,
    /// The users that `aclfile` or the parameter `user` had when this server last read or wrote
    /// them.
    pub configured: UserRules,
    /// From the slot table. `None` hides a local user.
    pub agreed: BTreeMap<String, Option<Arc<User>>>,
    /// The generation of that table, and the version at which its users have last changed.
    pub agreed_version: FullVersion,
    /// The agreed user `default` has the passwords of the local one, because no command has set
    /// any. So `requirepass` still changes them.
    pub keeps_local_passwords: bool,
    /// Takes the place of a user `default` that the sources leave open, although this server has a
    /// password.
    pub protected_default: Option<Arc<User>>,
}

impl UserSources {
    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        if name == DEFAULT_USER && self.protected_default.is_some() {
            return self.protected_default.clone();
        }
        self.agreed
            .get(name)
            .cloned()
            .unwrap_or_else(|| self.local.get(name).cloned())
    }

    /// Whether the slot table has the passwords of the user `default`.
    pub fn has_agreed_passwords(&self) -> bool {
        self.agreed.contains_key(DEFAULT_USER) && !self.keeps_local_passwords
    }

    /// Gives the agreed user `default` the passwords of the local one, if it keeps those.
    pub fn copy_local_passwords(&mut self) {
        if self.keeps_local_passwords
            && let Some(local) = self.local.get(DEFAULT_USER)
            && let Some(Some(agreed)) = self.agreed.get_mut(DEFAULT_USER)
        {
            let agreed = Arc::make_mut(agreed);
            agreed.passwords.clone_from(&local.passwords);
            agreed.has_no_password = local.is_open();
        }
    }

    /// Lets the user `default` need this password if it would need none. An empty one leaves it as
    /// the sources define it.
    pub fn protect_default(&mut self, password: &str) {
        self.protected_default = None;
        let open = self
            .get(DEFAULT_USER)
            .filter(|user| user.is_open() && !password.is_empty());
        self.protected_default =
            open.map(|user| Arc::new(User::clone(&user).with_password(password)));
    }

    /// The users in effect.
    pub fn all(&self) -> UserMap {
        let names = self.local.keys().chain(self.agreed.keys());
        names
            .filter_map(|name| Some((name.clone(), self.get(name)?)))
            .collect()
    }
}

/// An attempt of a client to log in.
pub struct LoginAttempt<'a> {
    pub client: &'a Client,
    pub name: &'a str,
    pub credential: Credential,
    /// The node lacks a lease, so its users may be outdated.
    pub is_unconfirmed: bool,
}

/// The shared users. Sessions cache theirs until the version changes.
pub struct Users {
    version: AtomicU64,
    sources: RwLock<UserSources>,
    /// The credentials of unconfirmed logins, by client ID. It has at most twice as many entries as
    /// there are clients.
    unconfirmed: Mutex<HashMap<u64, Credential>>,
}

impl Default for Users {
    fn default() -> Self {
        Self::new("")
    }
}

impl Users {
    /// Starts with the default user and its password, which may be empty.
    pub fn new(password: &str) -> Self {
        let local = UserMap::from([(
            DEFAULT_USER.to_owned(),
            Arc::new(User::with_all_permissions(password)),
        )]);
        Self {
            version: AtomicU64::new(1),
            sources: RwLock::new(UserSources {
                local,
                ..UserSources::default()
            }),
            unconfirmed: Mutex::default(),
        }
    }

    /// Grows with each change, and is never 0.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        self.read(|sources| sources.get(name))
    }

    /// The user of a new connection. It cannot be deleted.
    pub fn default_user(&self) -> Arc<User> {
        self.get(DEFAULT_USER).unwrap_or_default()
    }

    pub fn read<T>(&self, read: impl FnOnce(&UserSources) -> T) -> T {
        read(&self.sources.read())
    }

    /// Returns the user if it accepts the credential, and makes it that of the client.
    pub fn log_in(&self, clients: &Clients, attempt: LoginAttempt<'_>) -> Option<Arc<User>> {
        let LoginAttempt {
            client,
            name,
            credential,
            is_unconfirmed,
        } = attempt;
        // The lock is held to the end, so a change either precedes the login or finds it.
        let sources = self.sources.read();
        let user = sources.get(name).filter(|user| user.accepts(&credential))?;
        client.update_labels(|labels| labels.user.clone_from(&user.name));
        let mut unconfirmed = self.unconfirmed.lock();
        unconfirmed.remove(&client.id);
        if is_unconfirmed {
            if unconfirmed.len() >= 2 * clients.connected() {
                unconfirmed.retain(|id, _| clients.get(*id).is_some());
            }
            unconfirmed.insert(client.id, credential);
        }
        Some(user)
    }

    /// Confirms all logins, because the node has the users of the cluster's leader.
    pub fn confirm_logins(&self) {
        *self.unconfirmed.lock() = HashMap::new();
    }

    /// Changes the users, and disconnects the clients that have lost their grounds. The client with
    /// the ID `caller` is spared, so that it gets its reply; its command applies
    /// [`must_disconnect`].
    pub fn change<T>(
        &self,
        clients: &Clients,
        caller: u64,
        change: impl FnOnce(&mut UserSources) -> T,
    ) -> T {
        let mut sources = self.sources.write();
        let before = sources.all();
        let agreed_version = sources.agreed_version;
        let result = change(&mut sources);
        let after = sources.all();
        if sources.agreed_version != agreed_version {
            self.end_refuted_logins(clients, &after);
        }
        // A session that sees the new version also sees that its login has ended.
        self.version.fetch_add(1, Ordering::Release);
        drop(sources);
        clients.blocked.wake_remote();
        disconnect_after_loss(clients, caller, &before, &after);
        result
    }

    fn end_refuted_logins(&self, clients: &Clients, users: &UserMap) {
        for (id, credential) in self.unconfirmed.lock().iter() {
            if let Some(client) = clients.get(*id)
                && !users
                    .get(&client.user_name())
                    .is_some_and(|user| user.accepts(credential))
            {
                client.kill();
            }
        }
    }
}

/// Whether a client must be disconnected because its user has changed from `earlier` to `present`.
///
/// That holds if the user was deleted, and for a subscriber whose user has lost a channel pattern.
/// It also holds in broadcasting mode after the loss of a key pattern, because the client would
/// miss invalidations of cached keys.
pub fn must_disconnect(client: &Client, earlier: &User, present: Option<&User>) -> bool {
    Loss::between(earlier, present).affects(client)
}

/// What a change has taken from a user.
#[derive(Default, PartialEq, Eq)]
struct Loss {
    is_deleted: bool,
    of_channels: bool,
    of_keys: bool,
}

impl Loss {
    fn between(earlier: &User, present: Option<&User>) -> Self {
        match present {
            None => Self {
                is_deleted: true,
                ..Self::default()
            },
            // The comparison of the patterns takes quadratic time, and most users have not changed.
            Some(user) if std::ptr::eq(user, earlier) => Self::default(),
            Some(user) => Self {
                is_deleted: false,
                of_channels: !user.keeps_channels_of(earlier),
                of_keys: !user.keeps_keys_of(earlier),
            },
        }
    }

    fn affects(&self, client: &Client) -> bool {
        self.is_deleted
            || self.of_channels && client.has(flag::PUBSUB)
            || self.of_keys && client.has(flag::TRACKING_BCAST)
    }
}

fn disconnect_after_loss(clients: &Clients, caller: u64, before: &UserMap, after: &UserMap) {
    let mut losses = BTreeMap::new();
    for (name, earlier) in before {
        let loss = Loss::between(earlier, after.get(name).map(Arc::as_ref));
        if loss != Loss::default() {
            losses.insert(name, loss);
        }
    }
    if losses.is_empty() {
        return;
    }
    for client in clients.list().iter().filter(|client| client.id != caller) {
        if losses
            .get(&client.user_name())
            .is_some_and(|loss| loss.affects(client))
        {
            client.kill();
        }
    }
}
