//! Sends random commands to Larder and to redis-server. The replies must be identical.
//!
//! Larder follows Redis 7.4, and the tests compare it with Redis 8.8. [`DIFFERENCES`] lists the
//! known differences.
//!
//! There are few keys and values, so that commands meet the results of earlier ones. Some commands
//! are damaged by a missing, repeated or replaced argument, to compare error texts and their
//! precedence. Expiration times are far ahead or in the past, so that no key expires during a
//! sequence. Remaining times are compared with a tolerance.
//!
//! `LARDER_TEST_SEED` changes the commands, and `LARDER_TEST_COMMANDS` their number.

mod events;
mod families;
mod generator;
mod introspection;
mod scripts;
use families::Family;
use generator::CommandGenerator;
use std::collections::VecDeque;
use std::env;
use support::client::Client;
use support::compression;
use support::frame::Frame;
use support::line;
use support::nightly;
use support::server::Server;

/// Commands per family and protocol, unless `LARDER_TEST_COMMANDS` is set.
const COMMANDS: u64 = 4_000;
/// The same in the nightly run.
const NIGHTLY_COMMANDS: u64 = 10_000;
/// Number of commands after which both servers are flushed and all connections are replaced.
const SEQUENCE: usize = 400;
/// Connections per server. WATCH needs more than one.
const CONNECTIONS: usize = 3;
/// Number of commands printed before a mismatch.
const HISTORY: usize = 20;
/// Largest number of mismatches printed. Each sequence has one at most.
const MISMATCHES_SHOWN: usize = 5;

/// Commands that together return everything about a key of any type.
const CONTENTS: &[&str] = &[
    "TYPE",
    "PEXPIRETIME",
    "GET",
    "HGETALL",
    "LRANGE 0 -1",
    "SMEMBERS",
    "ZRANGE 0 -1 WITHSCORES",
    "XRANGE - +",
];

/// An intended difference from a reply of Redis.
struct Difference {
    /// The first words of the command in upper case.
    command: &'static str,
    /// Part of our reply, as printed by [`Frame`].
    ours: &'static str,
    /// Part of Redis's reply, as printed by [`Frame`].
    theirs: &'static str,
    /// Reason for the difference.
    reason: &'static str,
}

/// Since Redis 8, SORT refuses an empty element instead of reading it as 0. With STORE, the two
/// servers then have different keys, so this error ends a sequence unless both give it.
const UNSORTABLE: &str = "-ERR One or more scores can't be converted into double";

/// Low limits for both servers, so that collections of every encoding occur.
const BOUNDS: &[&str] = &[
    "--hash-max-listpack-entries",
    "4",
    "--zset-max-listpack-entries",
    "4",
    "--set-max-intset-entries",
    "4",
    "--list-max-listpack-size",
    "4",
];

/// Intended differences. Every other mismatch is a bug.
const DIFFERENCES: &[Difference] = &[
    Difference {
        command: "OBJECT ENCODING",
        ours: "\"int\"",
        theirs: "\"embstr\"",
        reason: "INCRBYFLOAT leaves text in Redis even where it reads as an integer; here what reads as one is one",
    },
    Difference {
        command: "OBJECT ENCODING",
        ours: "\"listpack\"",
        theirs: "\"skiplist\"",
        reason: "SORT turns a small sorted set into a large one in Redis; here it changes nothing",
    },
    Difference {
        command: "OBJECT ENCODING",
        ours: "\"listpack\"",
        theirs: "\"quicklist\"",
        reason: "LSET and LINSERT convert a full list in Redis even if they find no place; here they change nothing then",
    },
    Difference {
        command: "SORT",
        ours: "\\x00",
        theirs: "",
        reason: "SORT ALPHA compares texts up to their first NUL in Redis; here all of them counts",
    },
    Difference {
        command: "SORT",
        ours: "",
        theirs: "\\x00",
        reason: "the same, where LIMIT has cut the text with the NUL off",
    },
    Difference {
        command: "EXPIRETIME",
        ours: "9223372036854776",
        theirs: "-9223372036854775",
        reason: "rounding to seconds runs over in Redis",
    },
    Difference {
        command: "OBJECT ENCODING",
        ours: "\"embstr\"",
        theirs: "\"raw\"",
        reason: "Redis 8 embeds the key, too, so its limit for embstr depends on the key",
    },
    Difference {
        command: "BITCOUNT",
        ours: "",
        theirs: "-ERR syntax error",
        reason: "a range needs an end in Redis; here it may have a start only, as in Valkey",
    },
    Difference {
        command: "XREAD",
        ours: "-ERR Unbalanced 'xread'",
        theirs: "an ID, '+', or '$' must be specified",
        reason: "Redis 8 names the ID +",
    },
    Difference {
        command: "",
        ours: "-ERR invalid cursor",
        theirs: "",
        reason: "Redis 8 takes a negative cursor",
    },
];

/// The comparison of two replies to the same command.
#[derive(Clone, Copy, PartialEq)]
enum Comparison {
    Bytes,
    /// Integers that may differ by this much, such as times relative to each server's clock.
    Near(i64),
    /// Arrays in any order.
    AnyOrder,
    /// Random results: replies of the same type and length.
    Drawn,
    /// The same numbers, which one server may write with 17 digits and the other as the shortest
    /// text.
    Numbers,
    NumbersInAnyOrder,
}

fn comparison_of(command: &str) -> Comparison {
    match command {
        "TTL" | "EXPIRETIME" => Comparison::Near(2),
        "PTTL" | "PEXPIRETIME" => Comparison::Near(2000),
        // Redis counts keys with an expiration in the past until it accesses them.
        "DBSIZE" => Comparison::Near(2),
        "KEYS" | "HGETALL" | "HKEYS" | "HVALS" | "SMEMBERS" | "SINTER" | "SUNION" | "SDIFF"
        | "HSCAN" | "SSCAN" | "SPOP" => Comparison::AnyOrder,
        "ZSCAN" => Comparison::NumbersInAnyOrder,
        // Distances that are equal except for the last bit.
        "GEOSEARCH"
        | "GEORADIUS"
        | "GEORADIUSBYMEMBER"
        | "GEORADIUS_RO"
        | "GEORADIUSBYMEMBER_RO" => Comparison::NumbersInAnyOrder,
        "GEOPOS" => Comparison::Numbers,
        "HRANDFIELD" | "SRANDMEMBER" | "ZRANDMEMBER" => Comparison::Drawn,
        _ => Comparison::Bytes,
    }
}

/// One connection to each server, and the commands queued since MULTI.
struct Pair {
    ours: Client,
    theirs: Client,
    queued: Vec<Vec<Vec<u8>>>,
    /// Whether only Redis has replied with [`UNSORTABLE`].
    has_diverged: bool,
}

impl Pair {
    fn connect(run: &Run<'_>, resp3: bool) -> Pair {
        let connect = |server: &Server| {
            let client = server.connect();
            if resp3 { client.hello3() } else { client }
        };
        Pair {
            ours: connect(run.ours),
            theirs: connect(run.theirs),
            queued: Vec::new(),
            has_diverged: false,
        }
    }

    /// Sends one command to both servers. Returns both replies as text, and whether they match.
    fn run(&mut self, command: &[Vec<u8>]) -> (String, String, bool) {
        self.theirs.send(command);
        let ours = self.ours.cmd(command);
        let theirs = self.theirs.reply();
        let name = name_of(command);
        let same_bytes = self.ours.last_raw() == self.theirs.last_raw();
        let agree = match (&ours, &theirs) {
            (Frame::Array(a), Frame::Array(b)) if name == "EXEC" && a.len() == b.len() => {
                let each = self.queued.iter().zip(a.iter().zip(b));
                same_bytes
                    || (a.len() == self.queued.len()
                        && each
                            .into_iter()
                            .all(|(queued, (a, b))| self.replies_match(queued, a, b)))
            }
            _ => {
                same_bytes
                    || (comparison_of(&name) != Comparison::Bytes
                        && self.replies_match(command, &ours, &theirs))
            }
        };
        if theirs == Frame::Simple("QUEUED".to_owned()) {
            self.queued.push(command.to_vec());
        } else if matches!(name.as_str(), "EXEC" | "DISCARD" | "RESET") {
            self.queued.clear();
        }
        let unsortable = |reply: &Frame| reply.to_string().matches(UNSORTABLE).count();
        self.has_diverged = !agree && unsortable(&theirs) > unsortable(&ours);
        let excused = agree || self.has_diverged || is_deliberate(command, &ours, &theirs);
        (shorten(&ours), shorten(&theirs), excused)
    }

    /// Whether two replies to the same command match.
    fn replies_match(&self, command: &[Vec<u8>], ours: &Frame, theirs: &Frame) -> bool {
        let name = name_of(command);
        // An invented cursor means another position on each server.
        let made_up = matches!(name.as_str(), "HSCAN" | "SSCAN" | "ZSCAN")
            && command.get(2).is_some_and(|cursor| cursor != b"0");
        let how = if made_up {
            Comparison::Drawn
        } else {
            comparison_of(&name)
        };
        equal(how, ours, theirs) || is_deliberate(command, ours, theirs)
    }
}

fn name_of(command: &[Vec<u8>]) -> String {
    String::from_utf8_lossy(&command[0]).to_ascii_uppercase()
}

fn equal(how: Comparison, ours: &Frame, theirs: &Frame) -> bool {
    match (how, ours, theirs) {
        (Comparison::Near(by), Frame::Integer(a), Frame::Integer(b)) if *a >= 0 && *b >= 0 => {
            a.abs_diff(*b) <= by as u64
        }
        (Comparison::AnyOrder, ours, theirs) => unordered(ours) == unordered(theirs),
        (Comparison::Drawn, Frame::Array(a), Frame::Array(b)) => a.len() == b.len(),
        (Comparison::Drawn, Frame::Bulk(_), Frame::Bulk(_)) => true,
        (Comparison::Numbers, ours, theirs) => with_decimals(ours) == with_decimals(theirs),
        (Comparison::NumbersInAnyOrder, ours, theirs) => {
            unordered(&with_decimals(ours)) == unordered(&with_decimals(theirs))
        }
        _ => ours == theirs,
    }
}

/// The content of a reply without its order. Cursors and pairs of fields and values lose theirs,
/// too.
fn unordered(frame: &Frame) -> (std::mem::Discriminant<Frame>, Vec<String>) {
    let mut printed: Vec<String> = match frame {
        Frame::Array(items) | Frame::Set(items) => {
            items.iter().flat_map(|item| unordered(item).1).collect()
        }
        Frame::Map(pairs) => pairs
            .iter()
            .map(|(field, value)| format!("{field} {value}"))
            .collect(),
        other => vec![other.to_string()],
    };
    printed.sort();
    (std::mem::discriminant(frame), printed)
}

/// The reply with 17 decimals for every number that has a fraction, an exponent or 17 digits.
fn with_decimals(frame: &Frame) -> Frame {
    let fixed = |text: &str| {
        text.parse::<f64>()
            .map_or_else(|_| text.to_owned(), |value| format!("{value:.17}"))
    };
    match frame {
        Frame::Array(items) => Frame::Array(items.iter().map(with_decimals).collect()),
        Frame::Double(text) => Frame::Double(fixed(text)),
        Frame::Bulk(bytes)
            if bytes.contains(&b'.') || bytes.contains(&b'e') || bytes.len() >= 17 =>
        {
            Frame::Bulk(fixed(&frame.text()).into_bytes())
        }
        other => other.clone(),
    }
}

fn is_deliberate(command: &[Vec<u8>], ours: &Frame, theirs: &Frame) -> bool {
    let line = print_command(command).to_ascii_uppercase();
    DIFFERENCES.iter().any(|known| {
        assert!(!known.reason.is_empty());
        line.starts_with(known.command)
            && ours.to_string().contains(known.ours)
            && theirs.to_string().contains(known.theirs)
    })
}

fn shorten(frame: &Frame) -> String {
    let mut text = frame.to_string();
    if let Some((cut, _)) = text.char_indices().nth(300) {
        text.truncate(cut);
        text.push_str("...");
    }
    text
}

fn print_command(command: &[Vec<u8>]) -> String {
    let printed: Vec<String> = command
        .iter()
        .map(|argument| {
            match argument.iter().all(|byte| byte.is_ascii_graphic()) && !argument.is_empty() {
                true if argument.len() > 300 => format!("<{} bytes>", argument.len()),
                true => String::from_utf8_lossy(argument).into_owned(),
                false => format!("\"{}\"", argument.escape_ascii()),
            }
        })
        .collect();
    printed.join(" ")
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number"))
    })
}

fn compare(family: &'static Family, resp3: bool) {
    compare_with_flags(family, resp3, &[]);
}

/// As [`compare`], with more flags for our server.
fn compare_with_flags(family: &'static Family, resp3: bool, flags: &[&str]) {
    let Some(theirs) = Server::start_redis(BOUNDS) else {
        return;
    };
    let seed = nightly::seed();
    let by_default = if nightly::is_nightly() {
        NIGHTLY_COMMANDS
    } else {
        COMMANDS
    };
    let commands = setting("LARDER_TEST_COMMANDS", by_default) as usize;
    println!("LARDER_TEST_SEED={seed}");
    let ours = Server::start(&[BOUNDS, flags].concat());
    let mut command_generator = CommandGenerator::new(seed, family);
    let mut mismatches = Vec::new();
    for _ in 0..commands.div_ceil(SEQUENCE) {
        let mut run = Run {
            ours: &ours,
            theirs: &theirs,
            resp3,
            history: VecDeque::new(),
        };
        mismatches.extend(run.sequence(&mut command_generator).err());
    }
    let shown = mismatches.len().min(MISMATCHES_SHOWN);
    assert!(
        mismatches.is_empty(),
        "LARDER_TEST_SEED={seed}: {} sequences of {} differ\n{}",
        mismatches.len(),
        family.name,
        mismatches[..shown].join("\n\n")
    );
}

/// One sequence on both servers, from empty databases to the comparison of their content.
struct Run<'a> {
    ours: &'a Server,
    theirs: &'a Server,
    resp3: bool,
    history: VecDeque<String>,
}

impl Run<'_> {
    fn sequence(&mut self, command_generator: &mut CommandGenerator) -> Result<(), String> {
        let mut pairs: Vec<Pair> = (0..CONNECTIONS)
            .map(|_| Pair::connect(self, self.resp3))
            .collect();
        self.step(&mut pairs[0], "setup", &line::split("FLUSHALL"))?;
        for _ in 0..SEQUENCE {
            let at = if command_generator.one_in(6) {
                command_generator.rng.below(CONNECTIONS as u64) as usize
            } else {
                0
            };
            let command = command_generator.command();
            self.step(&mut pairs[at], &at.to_string(), &command)?;
            if pairs[at].has_diverged {
                return Ok(());
            }
        }
        self.final_state()
    }

    /// Compares the keys, values and expiration times of both servers after a sequence.
    fn final_state(&mut self) -> Result<(), String> {
        let mut pair = Pair::connect(self, false);
        for db in ["0", "1", "2", "15"] {
            self.step(&mut pair, "end", &line::split(&format!("SELECT {db}")))?;
            self.step(&mut pair, "end", &line::split("KEYS *"))?;
            for key in pair.theirs.line("KEYS *").items() {
                let Frame::Bulk(key) = key else {
                    panic!("KEYS gave {key}");
                };
                for line in CONTENTS {
                    let mut command = line::split(line);
                    command.insert(1, key.clone());
                    self.step(&mut pair, "end", &command)?;
                }
            }
        }
        Ok(())
    }

    /// Sends one command to both servers. The error describes the mismatch and the commands before
    /// it.
    fn step(
        &mut self,
        pair: &mut Pair,
        connection: &str,
        command: &[Vec<u8>],
    ) -> Result<(), String> {
        let (ours, theirs, agree) = pair.run(command);
        let line = format!("[{connection}] {}", print_command(command));
        if !agree {
            let before: Vec<&str> = self.history.iter().map(String::as_str).collect();
            return Err(format!(
                "{}\n{line}\n  ours:  {ours}\n  redis: {theirs}",
                before.join("\n")
            ));
        }
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(format!("{line}  ->  {theirs}"));
        Ok(())
    }
}

#[test]
fn string_replies_match_redis() {
    compare(&families::STRINGS, false);
    compare(&families::STRINGS, true);
}

#[test]
fn hash_replies_match_redis() {
    compare(&families::HASHES, false);
    compare(&families::HASHES, true);
}

#[test]
fn list_replies_match_redis() {
    compare(&families::LISTS, false);
    compare(&families::LISTS, true);
}

#[test]
fn set_replies_match_redis() {
    compare(&families::SETS, false);
    compare(&families::SETS, true);
}

#[test]
fn sorted_set_replies_match_redis() {
    compare(&families::SORTED_SETS, false);
    compare(&families::SORTED_SETS, true);
}

#[test]
fn bitmap_replies_match_redis() {
    compare(&families::BITMAPS, false);
    compare(&families::BITMAPS, true);
}

#[test]
fn hyperloglog_replies_match_redis() {
    compare(&families::HYPERLOGLOGS, false);
    compare(&families::HYPERLOGLOGS, true);
}

/// Each family also has the commands for keys of any type.
#[test]
fn replies_match_redis_if_every_string_and_hash_is_compressed() {
    for family in [
        &families::STRINGS,
        &families::BITMAPS,
        &families::HYPERLOGLOGS,
        &families::HASHES,
    ] {
        compare_with_flags(family, false, &compression::ALWAYS);
    }
}

#[test]
fn geo_replies_match_redis() {
    compare(&families::PLACES, false);
    compare(&families::PLACES, true);
}

#[test]
fn stream_replies_match_redis() {
    compare(&families::STREAMS, false);
    compare(&families::STREAMS, true);
}
