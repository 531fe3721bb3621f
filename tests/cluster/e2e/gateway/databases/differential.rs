//! Sends random commands to the databases of a cluster and to a single server. The replies must be
//! the same.

#[path = "../../../../commands/oracle/families.rs"]
mod families;
#[path = "../../../../commands/oracle/generator.rs"]
mod generator;

use super::{connect, start};
use generator::CommandGenerator;
use support::client::Client;
use support::frame::Frame;
use support::line;
use support::server::Server;

/// Commands for each family.
const COMMANDS: usize = 500;
/// The databases that the generator names. One is spread, and each other one lives on another node.
const DATABASES: [&str; 4] = ["0", "1", "2", "15"];
/// Commands with random results or times, and those that differ on a cluster. MOVE may change an
/// encoding.
const SKIPPED: &str =
    "SPOP SRANDMEMBER HRANDFIELD ZRANDMEMBER TTL PTTL EXPIRETIME PEXPIRETIME OBJECT RESET SWAPDB";
/// Commands whose replies depend on the hashes of a process.
const UNORDERED: &str =
    "EXEC KEYS HGETALL HKEYS HVALS HSCAN SMEMBERS SINTER SUNION SDIFF SSCAN ZSCAN";
/// Commands that together return the value of a key of any type, and whether it expires.
const CONTENTS: &[&str] = &[
    "GET",
    "HGETALL",
    "LRANGE 0 -1",
    "SMEMBERS",
    "ZRANGE 0 -1 WITHSCORES",
    "XRANGE - +",
    "PERSIST",
];

/// A connection to each side, and their common state.
struct Pair {
    gateway: Client,
    single: Client,
    spread: &'static str,
    is_in_transaction: bool,
    history: Vec<String>,
}

fn is_among(names: &str, word: &[u8]) -> bool {
    names
        .split(' ')
        .any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// The elements of a reply at all depths, sorted.
fn elements(frame: &Frame) -> Vec<String> {
    let mut printed: Vec<String> = match frame {
        Frame::Array(items) | Frame::Set(items) => items.iter().flat_map(elements).collect(),
        Frame::Map(pairs) => pairs
            .iter()
            .map(|(field, value)| format!("{field} {value}"))
            .collect(),
        other => vec![other.to_string()],
    };
    printed.sort();
    printed
}

impl Pair {
    /// Sends a command to both sides, and returns the reply on which they agree.
    fn run(&mut self, command: &[Vec<u8>]) -> Frame {
        let expected = self.single.cmd(command);
        let reply = self.gateway.cmd(command);
        let words: Vec<String> = command
            .iter()
            .map(|word| word.escape_ascii().to_string())
            .collect();
        self.history
            .push(format!("{} => {expected}", words.join(" ")));
        let is_same = reply == expected
            || is_among(UNORDERED, &command[0]) && elements(&reply) == elements(&expected);
        assert!(
            is_same,
            "{}\nthe gateway: {reply}",
            self.history[self.history.len().saturating_sub(20)..].join("\n")
        );
        if is_among("MULTI", &command[0]) && !reply.is_error() {
            self.is_in_transaction = true;
        } else if is_among("EXEC", &command[0])
            || is_among("DISCARD", &command[0]) && !reply.is_error()
        {
            self.is_in_transaction = false;
        }
        reply
    }

    fn line(&mut self, line: &str) -> Frame {
        self.run(&line::split(line))
    }

    /// Runs a generated command, unless the documentation excludes it.
    fn run_if_supported(&mut self, command: &[Vec<u8>]) {
        let leaves_database = is_among("SELECT MOVE FLUSHALL", &command[0])
            || command.iter().any(|word| is_among("DB", word));
        if is_among(SKIPPED, &command[0]) || leaves_database && self.is_in_transaction {
            return;
        }
        if is_among("SELECT", &command[0]) {
            if command.len() != 2
                || !DATABASES
                    .iter()
                    .any(|number| *number != self.spread && number.as_bytes() == command[1])
            {
                return;
            }
            self.line("UNWATCH");
        }
        self.run(command);
    }

    fn compare_contents(&mut self) {
        self.line("DISCARD");
        for database in DATABASES {
            self.line(&format!("SELECT {database}"));
            for key in self.line("KEYS *").items() {
                let Frame::Bulk(key) = key else {
                    panic!("KEYS gave {key}")
                };
                for line in CONTENTS {
                    let mut command = line::split(line);
                    command.insert(1, key.clone());
                    self.run(&command);
                }
            }
        }
    }
}

#[test]
fn replies_are_those_of_a_single_server() {
    compare("0", "1");
}

#[test]
fn so_are_those_of_database_0_if_another_one_is_spread() {
    compare("15", "0");
}

/// The commands begin in the database `first`.
fn compare(spread: &'static str, first: &str) {
    use families::{
        BITMAPS, HASHES, HYPERLOGLOGS, LISTS, PLACES, SETS, SORTED_SETS, STREAMS, STRINGS,
    };
    let cluster = start(&["--cluster-spread-database", spread]);
    let server = Server::start(&[]);
    let families = [
        &STRINGS,
        &STRINGS,
        &HASHES,
        &LISTS,
        &SETS,
        &SORTED_SETS,
        &BITMAPS,
        &HYPERLOGLOGS,
        &PLACES,
        &STREAMS,
    ];
    for (round, family) in families.into_iter().enumerate() {
        let [gateway, single] = [connect(&cluster, round % 3), server.connect()].map(|client| {
            if round % 2 == 0 {
                client
            } else {
                client.hello3()
            }
        });
        let mut pair = Pair {
            gateway,
            single,
            spread,
            is_in_transaction: false,
            history: vec![family.name.to_owned()],
        };
        pair.line("FLUSHALL");
        pair.line(&format!("SELECT {first}"));
        let mut generator = CommandGenerator::new(round as u64, family);
        for _ in 0..COMMANDS {
            pair.run_if_supported(&generator.command());
        }
        pair.compare_contents();
    }
}
