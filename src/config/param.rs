//! A row of the parameter table, and the lookup of rows by name.
//!
//! Rows are constants. They hold no value, only the functions that read and write one in a
//! [`Config`].

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::error::InvalidValue;
use crate::params::{Config, PARAMS};

/// Longest name that is compared to find a similar one; bounds the work per unknown name.
const NAME_COMPARED_MAX: usize = 64;
/// Ends of the names of addresses, ports and paths, which belong to one node.
const OWN_ENDINGS: [&str; 8] = [
    "bind",
    "port",
    "-ip",
    "-host",
    "-hostname",
    "file",
    "filename",
    "dir",
];
/// Other parameters that describe the machine of a node, or matter only while it joins.
const OWN_NAMES: [&str; 10] = [
    "node-name",
    "unixsocket",
    "threads",
    "shards",
    "maxmemory",
    "cluster-zone",
    "cluster-weight",
    "cluster-seeds",
    "cluster-bootstrap-expect",
    "cluster-replicas",
];

/// Valid values of a parameter, beyond the limits of its Rust type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueKind {
    /// Any value that the type parses.
    Typed,
    /// A decimal integer; both bounds are inclusive.
    Integer { min: i64, max: i64 },
    /// A memory size with Redis's units; both bounds are inclusive.
    Memory { min: u64, max: u64 },
    /// A single value: the feature does not exist here, but clients may ask for the parameter.
    Only {
        value: &'static str,
        /// Completes "argument must be 'no': …".
        why: &'static str,
    },
}

/// Functions that read and write a row's field of a [`Config`].
#[derive(Clone, Copy, Debug)]
pub struct Accessors {
    /// Parses and stores a value. The error says what the argument must be.
    pub assign: fn(&mut Config, &ValueKind, &str) -> Result<(), InvalidValue>,
    /// The value as CONFIG GET shows it.
    pub print: fn(&Config, &ValueKind) -> String,
    /// The value as the configuration file holds it.
    pub toml: fn(&Config, &ValueKind) -> toml_edit::Value,
    /// Valid values, for documentation and errors.
    pub expects: fn(&ValueKind) -> String,
}

/// One row of the parameter table.
#[derive(Clone, Copy, Debug)]
pub struct Param {
    /// Redis's name, where Redis has the parameter.
    pub name: &'static str,
    pub aliases: &'static [&'static str],
    /// Heading in the configuration file.
    pub section: &'static str,
    pub kind: ValueKind,
    pub default: &'static str,
    /// Whether CONFIG SET can change it.
    pub mutable: bool,
    /// Whether it changes anything. If not, it exists only for clients and tools.
    pub effective: bool,
    /// Whether the documentation, the help and the default configuration show it.
    pub listed: bool,
    /// Whether its flag takes several words (`--bind 127.0.0.1 ::1`).
    pub many: bool,
    /// Whether logs and help must hide its value.
    pub secret: bool,
    documentation: &'static str,
    access: Accessors,
}

impl Param {
    /// A row whose type alone limits its values. Immutable and effective unless changed.
    pub(crate) const fn typed(name: &'static str, default: &'static str) -> Self {
        Self::new(name, ValueKind::Typed, default)
    }

    /// A row for an integer; both bounds are inclusive.
    pub const fn integer(name: &'static str, min: i64, max: i64, default: &'static str) -> Self {
        Self::new(name, ValueKind::Integer { min, max }, default)
    }

    /// A row for a memory size in bytes; both bounds are inclusive.
    pub const fn memory(name: &'static str, min: u64, max: u64, default: &'static str) -> Self {
        Self::new(name, ValueKind::Memory { min, max }, default)
    }

    /// A row with a single valid value.
    pub(crate) const fn only(name: &'static str, value: &'static str, why: &'static str) -> Self {
        Self::new(name, ValueKind::Only { value, why }, value).ineffective()
    }

    const fn new(name: &'static str, kind: ValueKind, default: &'static str) -> Self {
        Self {
            name,
            aliases: &[],
            section: "",
            kind,
            default,
            mutable: false,
            effective: true,
            listed: true,
            many: false,
            secret: false,
            documentation: "",
            access: Accessors {
                assign: |_, _, _| Err(InvalidValue::new("row without a field")),
                print: |_, _| String::new(),
                toml: |_, _| toml_edit::Value::from(""),
                expects: |_| String::new(),
            },
        }
    }

    /// Allows CONFIG SET.
    pub(crate) const fn mutable(mut self) -> Self {
        self.mutable = true;
        self
    }

    /// Marks a parameter that is accepted for compatibility and changes nothing.
    pub(crate) const fn ineffective(mut self) -> Self {
        self.effective = false;
        self.unlisted()
    }

    /// Marks a parameter that operators need not know of. It still works in all sources.
    pub(crate) const fn unlisted(mut self) -> Self {
        self.listed = false;
        self
    }

    /// Allows several words after its flag.
    pub(crate) const fn many(mut self) -> Self {
        self.many = true;
        self
    }

    /// The text between the elements of a list, and between the values of a repeated flag.
    pub(crate) fn separator(&self) -> &'static str {
        if matches!(self.name, "user" | "prefix-rule") {
            "\n"
        } else {
            " "
        }
    }

    /// Whether a repeated flag or line of a `redis.conf` adds to the value, instead of replacing
    /// it.
    pub(crate) fn adds_up(&self) -> bool {
        matches!(self.name, "user" | "prefix-rule" | "save" | "cluster-seeds")
    }

    /// Hides its value in logs and help.
    pub const fn secret(mut self) -> Self {
        self.secret = true;
        self
    }

    /// Adds other names for the same field.
    pub(crate) const fn alias(mut self, aliases: &'static [&'static str]) -> Self {
        self.aliases = aliases;
        self
    }

    /// Adds heading, documentation and field access to a row.
    pub(crate) const fn placed(
        mut self,
        section: &'static str,
        documentation: &'static str,
        access: Accessors,
    ) -> Self {
        self.section = section;
        self.documentation = documentation;
        self.access = access;
        self
    }

    /// The documentation, one or two sentences.
    pub fn doc(&self) -> &'static str {
        self.documentation.trim()
    }

    /// Parses `text` (words separated by spaces) into this parameter's field.
    pub fn assign(&self, config: &mut Config, text: &str) -> Result<(), InvalidValue> {
        (self.access.assign)(config, &self.kind, text)
    }

    /// The value as CONFIG GET shows it.
    pub fn print(&self, config: &Config) -> String {
        (self.access.print)(config, &self.kind)
    }

    /// The value as the configuration file holds it.
    pub fn toml(&self, config: &Config) -> toml_edit::Value {
        (self.access.toml)(config, &self.kind)
    }

    /// The valid values, to complete "expected …".
    pub fn expects(&self) -> String {
        (self.access.expects)(&self.kind)
    }

    /// Its environment variable, such as `LARDER_MAXMEMORY_POLICY`.
    pub fn variable(&self) -> String {
        let name = self.name.to_ascii_uppercase().replace('-', "_");
        format!("LARDER_{name}")
    }

    /// Whether the nodes of a cluster may well have different values.
    pub fn is_per_node(&self) -> bool {
        OWN_NAMES.contains(&self.name)
            || OWN_ENDINGS.iter().any(|ending| self.name.ends_with(ending))
    }

    /// Whether its value is the path of a file.
    pub(crate) fn names_file(&self) -> bool {
        self.name.ends_with("file") || self.name == "unixsocket"
    }

    /// Whether `name` is its name or an alias, ignoring case.
    pub fn is_named(&self, name: &str) -> bool {
        self.names().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Its name, then its aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }
}

/// The row with this name or alias, ignoring case.
pub fn find(name: &str) -> Option<&'static Param> {
    static BY_NAME: LazyLock<HashMap<&str, &Param>> = LazyLock::new(|| {
        let with_names = |param: &'static Param| param.names().map(move |name| (name, param));
        PARAMS.iter().flat_map(with_names).collect()
    });
    BY_NAME.get(name.to_ascii_lowercase().as_str()).copied()
}

/// The rows that operators see in the documentation, the help and the printed configuration.
pub fn listed() -> impl Iterator<Item = &'static Param> {
    PARAMS.iter().filter(|param| param.listed)
}

/// The rows that change something, whether they are listed or not.
pub fn effective() -> impl Iterator<Item = &'static Param> {
    PARAMS.iter().filter(|param| param.effective)
}

/// "unknown parameter 'x'", with a similar name if there is one.
pub fn unknown(name: &str) -> String {
    match nearest(name) {
        Some(known) => format!("unknown parameter '{name}'; did you mean '{known}'?"),
        None => format!("unknown parameter '{name}'; `larder --print-config` lists all"),
    }
}

/// The known name with the fewest edits from `name`, if it is close enough to be a typing mistake.
fn nearest(name: &str) -> Option<&'static str> {
    let typed = name.to_ascii_lowercase().replace('_', "-");
    if typed.len() > NAME_COMPARED_MAX {
        return None;
    }
    let allowed = (typed.len() / 3).max(2).min(typed.len() / 2);
    PARAMS
        .iter()
        .flat_map(Param::names)
        .map(|known| (strsim::levenshtein(&typed, known), known))
        .min_by_key(|&(distance, _)| distance)
        .filter(|&(distance, _)| distance <= allowed)
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::{Config, OWN_NAMES, PARAMS, find, nearest, unknown};

    #[test]
    fn addresses_and_machines_belong_to_one_node() {
        let is_per_node = |name| find(name).expect("a parameter").is_per_node();
        assert!(
            OWN_NAMES
                .iter()
                .all(|name| find(name).is_some_and(|param| param.name == *name))
        );
        assert!(
            ["bind", "cluster-announce-ip", "tls-cert-file", "dir"]
                .into_iter()
                .all(is_per_node)
        );
        assert!(
            !["maxmemory-policy", "cluster-announce-replicas", "timeout"]
                .into_iter()
                .any(is_per_node)
        );
    }

    #[test]
    fn names_are_found_in_any_letter_case_and_by_alias() {
        assert_eq!(find("MaxMemory").map(|param| param.name), Some("maxmemory"));
        assert_eq!(
            find("slave-read-only").map(|param| param.name),
            Some("replica-read-only")
        );
        assert!(find("maxmemor").is_none());
    }

    #[test]
    fn similar_names_are_suggested() {
        assert_eq!(nearest("maxmemry"), Some("maxmemory"));
        assert_eq!(nearest("tcp_keepalive"), Some("tcp-keepalive"));
        assert_eq!(nearest("zzzzzz"), None);
        assert!(unknown("prot").contains("'port'"));
        assert!(unknown(&"x".repeat(100_000)).contains("--print-config"));
    }

    #[test]
    fn rows_are_complete_and_unique() {
        let mut seen = HashSet::new();
        for param in PARAMS {
            for name in param.names() {
                assert!(seen.insert(name), "{name} twice");
                assert!(
                    name.bytes()
                        .all(|byte| byte.is_ascii_lowercase() || byte == b'-'),
                    "{name}"
                );
            }
            assert!(
                param.doc().ends_with('.'),
                "{}: say what it does",
                param.name
            );
            assert!(!param.expects().is_empty() && !param.section.is_empty());
            let says_so = param.doc().starts_with("No effect") || param.doc().starts_with("Always");
            assert_eq!(
                param.effective, !says_so,
                "{}: doc and row disagree",
                param.name
            );
            let is_among_ineffective = param.section.ends_with("without effect");
            assert_eq!(
                param.effective, !is_among_ineffective,
                "{}: under the wrong heading",
                param.name
            );
        }
    }

    #[test]
    fn names_of_valkey_are_aliases() {
        for (other, ours) in [
            ("availability-zone", "cluster-zone"),
            ("log-format", "logformat"),
        ] {
            assert_eq!(find(other).map(|param| param.name), Some(ours));
        }
    }

    #[test]
    fn the_readme_table_names_the_listed_parameters() {
        let text = Config::markdown();
        for param in PARAMS {
            assert_eq!(
                text.contains(&format!("| `{}`", param.name)),
                param.listed,
                "{}",
                param.name
            );
        }
    }
}
