//! Generates requests of a given size from a command's argument specification, and the keys that
//! they need.

use larder::command::core::registry::Command;
use larder::command::core::spec::CommandGroup;
use larder::command::core::spec::arg::{Arg, ArgType};

/// Commands with keys whose generated requests are all refused: they need a payload, a script, a
/// policy or another server. [`super::prepared`] has requests for most of them.
pub const FAILING: &[&str] = &[
    "restore",
    "restore-asking",
    "migrate",
    "evalsha",
    "evalsha_ro",
    "fcall",
    "fcall_ro",
    "object|freq",
];

/// The keys of a repeated argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// The first one is large, and the others have one element each.
    Distinct,
    /// Every argument names the same large key.
    Same,
    Absent,
}

/// One form of a command.
pub struct Case {
    command: &'static Command,
    /// The position of the only optional argument that the request has.
    option: Option<usize>,
    pub keys: Keys,
}

fn repeats_key(arg: &Arg) -> bool {
    let has_key =
        arg.kind == ArgType::Key || arg.args.iter().any(|inner| inner.kind == ArgType::Key);
    arg.multiple && has_key || arg.args.iter().any(repeats_key)
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

impl Case {
    /// The basic form, one for each optional argument that takes a value, and those for other keys.
    pub fn all_of(command: &'static Command) -> Vec<Self> {
        let args = command.spec.args;
        let is_worth = |at: &usize| args[*at].optional && args[*at].kind != ArgType::PureToken;
        let options = [None]
            .into_iter()
            .chain((0..args.len()).filter(is_worth).map(Some));
        let mut cases: Vec<Self> = options
            .map(|option| Self {
                command,
                option,
                keys: Keys::Distinct,
            })
            .collect();
        if let Some(at) = args.iter().position(repeats_key) {
            cases.extend([Keys::Same, Keys::Absent].map(|keys| Self {
                command,
                option: Some(at),
                keys,
            }));
        }
        cases
    }

    fn has_many_keys(&self) -> bool {
        self.given().any(repeats_key)
    }

    fn given(&self) -> impl Iterator<Item = &'static Arg> {
        let args = self.command.spec.args.iter().enumerate();
        args.filter(|(at, arg)| !arg.optional || self.option == Some(*at))
            .map(|(_, arg)| arg)
    }

    fn is(&self, part: &str) -> bool {
        self.command.full_name.contains(part)
    }

    /// The requests that replace all data.
    pub fn setup(&self, size: usize) -> Vec<Vec<String>> {
        let mut requests = vec![words("FLUSHALL")];
        let is_on_all = ["keys", "scan", "randomkey", "flushdb", "flushall", "swapdb"]
            .contains(&&*self.command.full_name);
        if self.keys == Keys::Absent || !(self.command.spec.has_keys() || is_on_all) {
            return requests;
        }
        requests.extend(self.fill("key:0", size));
        if is_on_all || self.has_many_keys() && self.keys == Keys::Distinct {
            requests.extend((1..size).flat_map(|number| self.fill(&format!("key:{number}"), 1)));
        }
        requests
    }

    fn fill(&self, key: &str, size: usize) -> Vec<Vec<String>> {
        // A small collection shares no element with the large one.
        let numbers = || (0..size).map(|number| number + usize::from(size == 1) * 9_999);
        let add = |start: &str, element: &dyn Fn(usize) -> String| {
            vec![words(&format!(
                "{start} {key} {}",
                numbers().map(element).collect::<Vec<_>>().join(" ")
            ))]
        };
        match self.command.spec.group {
            _ if self.is("incr") && self.command.spec.group == CommandGroup::String
                || self.is("decr") =>
            {
                Vec::new()
            }
            CommandGroup::List | CommandGroup::Generic => {
                add("RPUSH", &|number| format!("{number}.5"))
            }
            CommandGroup::Set => add("SADD", &|number| format!("{number}.5")),
            CommandGroup::Hash => add("HSET", &|number| format!("{number}.5 1")),
            CommandGroup::SortedSet => add("ZADD", &|number| format!("1 {number}.5")),
            CommandGroup::Geo => add("GEOADD", &|number| format!("1.{number} 1 {number}.5")),
            CommandGroup::HyperLogLog => add("PFADD", &|number| format!("{number}.5")),
            CommandGroup::Stream => {
                let entries = (1..=size).map(|number| format!("XADD {key} {number}-1 a b"));
                let group = [
                    format!("XGROUP CREATE {key} group 0"),
                    format!("XREADGROUP GROUP group consumer STREAMS {key} >"),
                ];
                entries.chain(group).map(|line| words(&line)).collect()
            }
            _ => vec![words(&format!(
                "SET {key} {}",
                "x".repeat(size * if size > 1 { 100 } else { 1 })
            ))],
        }
    }

    pub fn request(&self, size: usize) -> Vec<String> {
        let mut request: Vec<String> = self
            .command
            .full_name
            .split('|')
            .map(str::to_owned)
            .collect();
        for arg in self.given() {
            self.push(arg, size, None, &mut request);
        }
        if self.is("client|tracking") {
            request.push("BCAST".to_owned());
        }
        request
    }

    /// Appends an argument. `index` counts the repetitions of the argument around it.
    fn push(&self, arg: &Arg, size: usize, index: Option<usize>, request: &mut Vec<String>) {
        for number in 0..if arg.multiple { size } else { 1 } {
            let index = if arg.multiple { Some(number) } else { index };
            if !arg.token.is_empty() && (number == 0 || arg.multiple_token) {
                request.push(arg.token.to_owned());
            }
            match arg.kind {
                ArgType::PureToken => {}
                ArgType::OneOf => self.push(&arg.args[0], size, index, request),
                ArgType::Block => {
                    let needed = arg.args.iter().filter(|inner| {
                        !inner.optional || inner.name == "count" && inner.token != "LIMIT"
                    });
                    for inner in needed {
                        self.push(inner, size, index, request);
                    }
                }
                _ => request.push(self.value(arg, size, index)),
            }
        }
    }

    fn value(&self, arg: &Arg, size: usize, index: Option<usize>) -> String {
        let number = index.unwrap_or(size - 1);
        let is_stream = self.command.spec.group == CommandGroup::Stream;
        let fixed = match (arg.name.to_ascii_lowercase().as_str(), arg.kind) {
            ("destination" | "destkey" | "dst" | "newkey", ArgType::Key) => "other",
            (_, ArgType::Key) => {
                return format!(
                    "key:{}",
                    index.filter(|_| self.keys != Keys::Same).unwrap_or(0)
                );
            }
            ("numkeys", _) if !self.has_many_keys() => "0",
            ("timeout", ArgType::Double) => "0.001",
            ("cursor" | "start" | "min-idle-time" | "numreplicas" | "index", ArgType::Integer) => {
                "0"
            }
            ("timeout" | "db" | "destination-db" | "bit" | "rank", _) => "1",
            ("milliseconds" | "value", ArgType::Integer) if is_stream || self.is("bit") => "1",
            ("seconds" | "milliseconds", _) | (_, ArgType::UnixTime) => "9999999999",
            ("longitude" | "latitude" | "score" | "weight", _) => "1",
            ("min" | "max", _) if self.is("lex") => {
                if arg.name == "min" {
                    "-"
                } else {
                    "+"
                }
            }
            ("min", _) | ("start", _) if !is_stream => "0",
            ("start", _) => "-",
            ("end", ArgType::String) => "+",
            ("group" | "consumer", _) if self.is("create") && !self.is("createconsumer") => "new",
            ("group" | "consumer", _) => arg.name,
            ("id", _) if self.is("xread") => "0",
            ("id" | "last-id" | "lastid", _) => return format!("{}-1", number + 1),
            ("min-idle-time", _) => "0",
            ("threshold", _) => "1",
            ("encoding", _) => "u8",
            ("script", _) => "return #KEYS + #ARGV",
            ("subcommand", _) => "getreg",
            (_, ArgType::Pattern) if index.is_none() => "*1*",
            (_, ArgType::Pattern) => return format!("*{number}*"),
            ("max" | "stop", _) => return size.to_string(),
            (_, ArgType::Integer | ArgType::Double) => return index.unwrap_or(size).to_string(),
            ("value" | "message", _) if index.is_none() => return "x".repeat(size * 100),
            _ => return format!("{number}.5"),
        };
        fixed.to_owned()
    }
}
