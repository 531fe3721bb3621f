//! All users of this node. Those that the cluster has agreed on take precedence over the local ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::lock::RwLock;
use crate::hub::clients::{Clients, flag};
use crate::hub::security::user::{DEFAULT_USER, User};

/// Users by name.
pub type UserMap = BTreeMap<String, Arc<User>>;

/// The sources of users.
#[derive(Clone, Debug, Default)]
pub struct UserSources {
    /// From `requirepass` and `aclfile`, and on a single server from ACL SETUSER.
    pub local: UserMap,
    /// From the slot table. `None` hides a local user.
    pub agreed: BTreeMap<String, Option<Arc<User>>>,
    /// Version of the users in the slot table; `None` before the first table.
    pub agreed_version: Option<u64>,
}

impl UserSources {
    pub fn get(&self, name: &str) -> Option<Arc<User>> {
        self.agreed.get(name).cloned().unwrap_or_else(|| self.local.get(name).cloned())
    }

    /// The users in effect.
    pub fn all(&self) -> UserMap {
        let names = self.local.keys().chain(self.agreed.keys());
        names.filter_map(|name| Some((name.clone(), self.get(name)?))).collect()
    }
}

/// The shared users. Sessions cache theirs until the version changes.
pub struct Users {
    version: AtomicU64,
    sources: RwLock<UserSources>,
}

impl Default for Users {
    fn default() -> Self {
        Self::new("")
    }
}

impl Users {
    /// Starts with the default user and its password, which may be empty.
    pub fn new(password: &str) -> Self {
        let local =
            UserMap::from([(DEFAULT_USER.to_owned(), Arc::new(User::with_all_permissions(password)))]);
        Self {
            version: AtomicU64::new(1),
            sources: RwLock::new(UserSources { local, ..UserSources::default() }),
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

    /// Changes the users. Then it disconnects the clients of deleted users, and subscribers whose user has lost a
    /// channel pattern. The client with the ID `caller` is spared, so that it gets its reply.
    pub fn change<T>(&self, clients: &Clients, caller: u64, change: impl FnOnce(&mut UserSources) -> T) -> T {
        let mut sources = self.sources.write();
        let before = sources.all();
        let result = change(&mut sources);
        let after = sources.all();
        self.version.fetch_add(1, Ordering::Release);
        drop(sources);
        clients.blocked.wake_remote();
        let keeps_channels = |name: &String| match (before.get(name), after.get(name)) {
            (Some(before), Some(after)) => after.keeps_channels_of(before),
            (before, _) => before.is_none(),
        };
        if !before.keys().all(keeps_channels) {
            for client in clients.list().iter().filter(|client| client.id != caller) {
                let name = client.labels().user;
                if !after.contains_key(&name) || client.has(flag::PUBSUB) && !keeps_channels(&name) {
                    client.kill();
                }
            }
        }
        result
    }
}
