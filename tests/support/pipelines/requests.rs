//! Random requests, and what their commands do to the keys of one slot.

use larder::base::rng::Rng;

use crate::frame::Frame;

const STRINGS: usize = 2;
const FIELDS: usize = 3;
/// Largest number of keys in `MGET` and `MSET`, and of commands in a transaction or script.
const COMMANDS_MAX: u64 = 4;
/// Runs each argument as a command, and returns the replies.
const SCRIPT: &str = "local replies = {} for i, line in ipairs(ARGV) do local words = {} \
    for word in string.gmatch(line, '%S+') do table.insert(words, word) end \
    replies[i] = redis.call(unpack(words)) end return replies";

/// The values of a client's keys in one slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Values {
    pub strings: [Option<u64>; STRINGS],
    counter: Option<u64>,
    list: Vec<u64>,
    hash: [Option<u64>; FIELDS],
}

#[derive(Clone, Copy, Debug)]
pub enum Command {
    Get { string: usize },
    Set { string: usize, value: u64 },
    Del { string: usize },
    GetCounter,
    IncrBy(u64),
    Range,
    Push(u64),
    Pop,
    GetFields,
    SetField { field: usize, value: u64 },
}

impl Command {
    /// The commands that together read all keys of a slot.
    pub const READS: [Self; 5] = [
        Self::Get { string: 0 },
        Self::Get { string: 1 },
        Self::GetCounter,
        Self::Range,
        Self::GetFields,
    ];

    fn random(rng: &mut Rng) -> Self {
        match rng.below(2) {
            0 => Self::READS[pick(rng, Self::READS.len())],
            _ => Self::random_write(rng),
        }
    }

    pub fn random_write(rng: &mut Rng) -> Self {
        let string = pick(rng, STRINGS);
        let field = pick(rng, FIELDS);
        let value = random_value(rng);
        match rng.below(7) {
            0 | 1 => Self::Set { string, value },
            2 => Self::Del { string },
            3 => Self::IncrBy(value),
            4 => Self::Push(value),
            5 => Self::Pop,
            _ => Self::SetField { field, value },
        }
    }

    pub fn is_write(self) -> bool {
        !matches!(
            self,
            Self::Get { .. } | Self::GetCounter | Self::Range | Self::GetFields
        )
    }

    fn key(self, prefix: &str) -> String {
        match self {
            Self::Get { string } | Self::Set { string, .. } | Self::Del { string } => {
                format!("{prefix}:string{string}")
            }
            Self::GetCounter | Self::IncrBy(_) => format!("{prefix}:counter"),
            Self::Range | Self::Push(_) | Self::Pop => format!("{prefix}:list"),
            Self::GetFields | Self::SetField { .. } => format!("{prefix}:hash"),
        }
    }

    fn line(self, prefix: &str) -> String {
        let key = self.key(prefix);
        match self {
            Self::Get { .. } | Self::GetCounter => format!("GET {key}"),
            Self::Set { value, .. } => format!("SET {key} {value}"),
            Self::Del { .. } => format!("DEL {key}"),
            Self::IncrBy(amount) => format!("INCRBY {key} {amount}"),
            Self::Range => format!("LRANGE {key} 0 -1"),
            Self::Push(value) => format!("RPUSH {key} {value}"),
            Self::Pop => format!("LPOP {key}"),
            Self::GetFields => format!("HMGET {key} 0 1 2"),
            Self::SetField { field, value } => format!("HSET {key} {field} {value}"),
        }
    }

    /// Changes the values as Redis would, and returns its reply.
    pub fn run(self, values: &mut Values) -> Frame {
        let Values {
            strings,
            counter,
            list,
            hash,
        } = values;
        match self {
            Self::Get { string } => bulk(strings[string]),
            Self::Set { string, value } => {
                strings[string] = Some(value);
                Frame::Simple("OK".to_owned())
            }
            Self::Del { string } => Frame::Integer(strings[string].take().is_some().into()),
            Self::GetCounter => bulk(*counter),
            Self::IncrBy(amount) => {
                let sum = counter.unwrap_or(0) + amount;
                *counter = Some(sum);
                Frame::Integer(sum as i64)
            }
            Self::Range => Frame::Array(list.iter().map(|value| bulk(Some(*value))).collect()),
            Self::Push(value) => {
                list.push(value);
                Frame::Integer(list.len() as i64)
            }
            Self::Pop => bulk((!list.is_empty()).then(|| list.remove(0))),
            Self::GetFields => Frame::Array(hash.map(bulk).to_vec()),
            Self::SetField { field, value } => {
                Frame::Integer(hash[field].replace(value).is_none().into())
            }
        }
    }
}

/// How the commands of a request are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Single,
    Mget,
    Mset,
    Transaction,
    Script,
}

#[derive(Debug)]
pub struct Request {
    pub form: Form,
    /// Each command follows the index of its slot among those of the client.
    pub commands: Vec<(usize, Command)>,
}

impl Request {
    /// A request for a client with this number of slots.
    pub fn random(rng: &mut Rng, slots: usize) -> Self {
        let form = match rng.below(12) {
            0 => Form::Mget,
            1 => Form::Mset,
            2 => Form::Transaction,
            3 => Form::Script,
            _ => Form::Single,
        };
        let count = match form {
            Form::Single => 1,
            _ => 1 + rng.below(COMMANDS_MAX),
        };
        let has_one_slot = form == Form::Script || rng.below(3) == 0;

        let mut slot = pick(rng, slots);
        let mut commands = Vec::new();
        for _ in 0..count {
            let string = pick(rng, STRINGS);
            let value = random_value(rng);
            let command = match form {
                Form::Mget => Command::Get { string },
                Form::Mset => Command::Set { string, value },
                _ => Command::random(rng),
            };
            commands.push((slot, command));
            if !has_one_slot {
                slot = pick(rng, slots);
            }
        }
        Self { form, commands }
    }

    /// The inline commands. The keys of each slot begin with its prefix.
    pub fn lines(&self, prefixes: &[&str]) -> String {
        let join = |separator: &str, text: fn(Command, &str) -> String| {
            let commands = self.commands.iter();
            let texts = commands.map(|(slot, command)| text(*command, prefixes[*slot]));
            texts.collect::<Vec<_>>().join(separator)
        };
        match self.form {
            Form::Single => join("", Command::line),
            Form::Mget => format!("MGET {}", join(" ", Command::key)),
            Form::Mset => format!("MSET {}", join(" ", Command::line).replace("SET ", "")),
            Form::Transaction => format!("MULTI\n{}\nEXEC", join("\n", Command::line)),
            Form::Script => format!(
                "EVAL \"{SCRIPT}\" {} {} \"{}\"",
                self.commands.len(),
                join(" ", Command::key),
                join("\" \"", Command::line)
            ),
        }
    }

    /// Of one item for each command, those that concern a slot.
    pub fn in_slot<T>(&self, slot: usize, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let pairs = self.commands.iter().zip(items);
        pairs
            .filter(|((own, _), _)| *own == slot)
            .map(|(_, item)| item)
            .collect()
    }

    /// The commands for one slot, which run as a whole.
    pub fn part(&self, slot: usize) -> Vec<Command> {
        self.in_slot(slot, self.commands.iter().map(|(_, command)| *command))
    }
}

/// A random index.
pub fn pick(rng: &mut Rng, count: usize) -> usize {
    rng.below(count as u64) as usize
}

/// A value that no other write is likely to have.
fn random_value(rng: &mut Rng) -> u64 {
    rng.below(1_000_000)
}

fn bulk(value: Option<u64>) -> Frame {
    value.map_or(Frame::Null, |value| {
        Frame::Bulk(value.to_string().into_bytes())
    })
}
