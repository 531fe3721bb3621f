//! The values of the clients' keys: strings, counters, lists, hashes and locks, and the commands
//! that change them.
//!
//! Most of the commands depend on the earlier value. So a key that loses or regains a part of its
//! history has a value that no client has ever written.

use std::collections::BTreeMap;

use larder::base::rng::Rng;

/// Locks last a multiple of this time, so that the changes of the clocks neither end one nor hide a
/// renewal.
const LOCK_UNIT_MS: u64 = 1_000 * 3_600_000;
/// Number of different fields of a hash.
const FIELDS: u64 = 4;
/// Length from which a list is popped instead of pushed.
const LIST_MAX: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    String,
    Counter,
    List,
    Hash,
    Lock,
}

/// A value as texts; empty for a missing key. A hash has its fields and their values in order, and
/// a lock its holder and its time to live in units.
pub type Value = Vec<String>;

/// A write command, and the value that it leaves.
pub struct Write {
    pub words: Vec<String>,
    pub result: Value,
}

impl Kind {
    pub const ALL: [Self; 5] = [
        Self::String,
        Self::Counter,
        Self::List,
        Self::Hash,
        Self::Lock,
    ];

    /// Reads a key by commands, to which `ask` returns the replies.
    pub fn read(self, key: &str, ask: impl Fn(&[&str]) -> Option<String>) -> Option<Value> {
        let words: &[&str] = match self {
            Self::String | Self::Counter | Self::Lock => &["GET", key],
            Self::List => &["LRANGE", key, "0", "-1"],
            Self::Hash => &["HGETALL", key],
        };
        let reply = ask(words)?;
        assert!(!reply.starts_with('-'), "{words:?}: {reply}");
        let mut value: Value = reply
            .lines()
            .filter(|line| !line.starts_with(['*', '$']))
            .map(str::to_owned)
            .collect();
        if self == Self::Hash {
            value = of_fields(fields(&value));
        }
        if self == Self::Lock && !value.is_empty() {
            let left_ms: u64 = ask(&["PTTL", key])?[1..]
                .trim()
                .parse()
                .expect("a lock has a time to live");
            value.push(((left_ms + LOCK_UNIT_MS / 2) / LOCK_UNIT_MS).to_string());
        }
        Some(value)
    }

    /// Chooses a write of a key that has this value. No earlier write has used the number `unique`.
    pub fn write(self, key: &str, value: &Value, unique: u64, rng: &mut Rng) -> Write {
        let write = |command: &str, arguments: &[&str], result: Value| {
            let words = [&[command, key], arguments]
                .concat()
                .into_iter()
                .map(str::to_owned)
                .collect();
            Write { words, result }
        };
        let text = unique.to_string();
        match self {
            _ if rng.below(8) == 0 => write("DEL", &[], Vec::new()),
            Self::String => write("SET", &[&text], vec![text.clone()]),
            Self::Counter => {
                let sum = unique
                    + value
                        .first()
                        .map_or(0, |count| count.parse().expect("a number"));
                write("INCRBY", &[&text], vec![sum.to_string()])
            }
            Self::List if value.len() >= LIST_MAX => write("LPOP", &[], value[1..].to_vec()),
            Self::List => write(
                "RPUSH",
                &[&text],
                [value.clone(), vec![text.clone()]].concat(),
            ),
            Self::Hash => {
                let field = format!("f{}", rng.below(FIELDS));
                let mut fields = fields(value);
                if rng.below(4) == 0 {
                    fields.remove(&field);
                    return write("HDEL", &[&field], of_fields(fields));
                }
                fields.insert(field.clone(), text.clone());
                write("HSET", &[&field, &text], of_fields(fields))
            }
            Self::Lock if !value.is_empty() && rng.below(2) == 0 => {
                let units = 2 + unique % 40;
                write(
                    "PEXPIRE",
                    &[&(units * LOCK_UNIT_MS).to_string()],
                    vec![value[0].clone(), units.to_string()],
                )
            }
            Self::Lock => {
                let result = if value.is_empty() {
                    vec![text.clone(), "1".to_owned()]
                } else {
                    value.clone()
                };
                write(
                    "SET",
                    &[&text, "NX", "PX", &LOCK_UNIT_MS.to_string()],
                    result,
                )
            }
        }
    }
}

fn fields(hash: &Value) -> BTreeMap<String, String> {
    hash.chunks(2)
        .map(|pair| (pair[0].clone(), pair[1].clone()))
        .collect()
}

fn of_fields(fields: BTreeMap<String, String>) -> Value {
    fields
        .into_iter()
        .flat_map(|(field, value)| [field, value])
        .collect()
}
