//! A user: passwords and permissions. `command::acl` builds users from rules, and checks requests
//! against them.

use std::collections::BTreeSet;
use std::fmt::{self, Write};

use ring::digest::{SHA256, digest};

use larder_base::glob;

/// The user of a connection that has not named one.
pub const DEFAULT_USER: &str = "default";

/// Bits of a key pattern's permission.
pub mod permission {
    pub const READ: u8 = 1;
    pub const WRITE: u8 = 2;
    pub const BOTH: u8 = READ | WRITE;
}

/// One set of permissions. It must allow a request as a whole: the command, its keys and its
/// channels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    /// The rules begin with `+@all`, not with `-@all`.
    pub starts_with_all: bool,
    /// The later rules for commands, such as `-@dangerous`, in their order.
    pub command_rules: Vec<String>,
    /// IDs of the commands for which these rules reverse the first one.
    pub exceptions: BTreeSet<usize>,
    /// Commands that are allowed with this first argument only, in lower case.
    pub first_args: BTreeSet<(usize, String)>,
    /// Patterns with their [`permission`].
    pub keys: Vec<(String, u8)>,
    pub channels: Vec<String>,
}

impl Selector {
    /// Whether the command with this ID is allowed with any arguments.
    pub fn has_command(&self, id: usize) -> bool {
        self.starts_with_all != self.exceptions.contains(&id)
    }

    /// Whether all keys have this [`permission`].
    pub fn has_all_keys(&self, wanted: u8) -> bool {
        self.keys
            .iter()
            .any(|(pattern, granted)| pattern == "*" && granted & wanted == wanted)
    }

    /// Whether one pattern gives this [`permission`] to all keys that start with a prefix.
    pub fn has_prefix(&self, prefix: &[u8], wanted: u8) -> bool {
        let mut patterns = self
            .keys
            .iter()
            .filter(|(_, granted)| granted & wanted == wanted);
        patterns.any(|(pattern, _)| glob::matches_all_with_prefix(pattern.as_bytes(), prefix))
    }

    pub fn has_all_channels(&self) -> bool {
        self.channels == ["*"]
    }

    /// The rules for commands, keys and channels, as ACL GETUSER shows them.
    pub fn rules(&self) -> [String; 3] {
        let first = if self.starts_with_all {
            "+@all"
        } else {
            "-@all"
        };
        let commands = [first]
            .into_iter()
            .chain(self.command_rules.iter().map(String::as_str));
        let key = |(pattern, granted): &(String, u8)| match *granted {
            permission::READ => format!("%R~{pattern}"),
            permission::WRITE => format!("%W~{pattern}"),
            _ => format!("~{pattern}"),
        };
        [
            commands.collect::<Vec<_>>().join(" "),
            self.keys.iter().map(key).collect::<Vec<_>>().join(" "),
            self.channels
                .iter()
                .map(|pattern| format!("&{pattern}"))
                .collect::<Vec<_>>()
                .join(" "),
        ]
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [commands, keys, channels] = self.rules();
        let reset = if self.has_all_channels() {
            ""
        } else {
            "resetchannels"
        };
        let parts = [keys.as_str(), reset, &channels, &commands];
        f.write_str(
            &parts
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join(" "),
        )
    }
}

/// A user. Its text form has the rules that create it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub is_enabled: bool,
    /// Any password is accepted.
    pub has_no_password: bool,
    /// This flag has no effect, because payloads are always validated.
    pub skips_sanitizing: bool,
    /// Results of [`password_hash`].
    pub passwords: Vec<String>,
    pub root: Selector,
    pub selectors: Vec<Selector>,
}

/// A number for the name of a user; 0 for the default user.
pub fn user_id(name: &str) -> u64 {
    if name == DEFAULT_USER {
        0
    } else {
        xxhash_rust::xxh3::xxh3_64(name.as_bytes())
    }
}

/// SHA-256 in lower-case hex digits, as in Redis.
pub fn password_hash(password: &[u8]) -> String {
    let mut text = String::new();
    for byte in digest(&SHA256, password).as_ref() {
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// The proof with which a client logs in.
#[derive(Clone, Debug)]
pub enum Credential {
    None,
    /// The result of [`password_hash`].
    Password(String),
    /// A verified certificate names the user.
    Certificate,
}

impl Credential {
    pub fn password(password: &[u8]) -> Self {
        Self::Password(password_hash(password))
    }
}

impl User {
    /// The default user, who may do everything, with the value of `requirepass`.
    pub fn with_all_permissions(password: &str) -> Self {
        let keys = vec![("*".to_owned(), permission::BOTH)];
        let channels = vec!["*".to_owned()];
        let root = Selector {
            starts_with_all: true,
            keys,
            channels,
            ..Selector::default()
        };
        Self {
            name: DEFAULT_USER.to_owned(),
            is_enabled: true,
            root,
            ..Self::default()
        }
        .with_password(password)
    }

    /// Replaces all passwords by one; an empty one means none.
    pub fn with_password(self, password: &str) -> Self {
        let passwords =
            Vec::from_iter((!password.is_empty()).then(|| password_hash(password.as_bytes())));
        Self {
            has_no_password: password.is_empty(),
            passwords,
            ..self
        }
    }

    /// Whether a connection may use this user without AUTH.
    pub fn is_open(&self) -> bool {
        self.is_enabled && self.has_no_password
    }

    /// Compares hashes, so the time says nothing about the password.
    pub fn accepts(&self, credential: &Credential) -> bool {
        match credential {
            Credential::None => self.is_open(),
            Credential::Password(hash) => {
                self.is_open() || self.is_enabled && self.passwords.contains(hash)
            }
            Credential::Certificate => self.is_enabled,
        }
    }

    pub fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        [&self.root].into_iter().chain(&self.selectors)
    }

    /// Whether no request can be denied.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        let root = &self.root;
        root.starts_with_all
            && root.exceptions.is_empty()
            && root.has_all_keys(permission::BOTH)
            && root.has_all_channels()
    }

    /// Whether this user has each channel pattern of `earlier`.
    pub(crate) fn keeps_channels_of(&self, earlier: &Self) -> bool {
        let has = |pattern| {
            self.all_selectors()
                .any(|own| own.has_all_channels() || own.channels.contains(pattern))
        };
        earlier
            .all_selectors()
            .flat_map(|selector| &selector.channels)
            .all(has)
    }

    fn read_patterns(&self) -> impl Iterator<Item = &str> {
        let keys = self.all_selectors().flat_map(|selector| &selector.keys);
        keys.filter(|(_, granted)| granted & permission::READ != 0)
            .map(|(pattern, _)| pattern.as_str())
    }

    /// Whether one of the selectors may read all keys.
    pub fn reads_all_keys(&self) -> bool {
        self.read_patterns().any(|pattern| pattern == "*")
    }

    /// Whether one of the selectors may read the key.
    pub fn reads_key(&self, key: &[u8]) -> bool {
        self.read_patterns()
            .any(|pattern| pattern == "*" || glob::matches(pattern.as_bytes(), key, false))
    }

    /// Whether this user may read each key pattern that `earlier` may read.
    pub(crate) fn keeps_keys_of(&self, earlier: &Self) -> bool {
        self.reads_all_keys()
            || earlier
                .read_patterns()
                .all(|pattern| self.read_patterns().any(|own| own == pattern))
    }

    /// The flags, as ACL GETUSER shows them.
    pub fn flags(&self) -> Vec<&'static str> {
        let state = if self.is_enabled { "on" } else { "off" };
        let payloads = if self.skips_sanitizing {
            "skip-sanitize-payload"
        } else {
            "sanitize-payload"
        };
        [state]
            .into_iter()
            .chain(self.has_no_password.then_some("nopass"))
            .chain([payloads])
            .collect()
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.flags().join(" "))?;
        for hash in &self.passwords {
            write!(f, " #{hash}")?;
        }
        write!(f, " {}", self.root)?;
        for selector in &self.selectors {
            write!(f, " ({selector})")?;
        }
        Ok(())
    }
}
