//! The ways to make a server hold bytes. Each would take more than the bound if a limit were
//! missing.
//!
//! In a line, `@` is the start of a key in the entrance's slot, and `~` that of a key in any slot.
//! `#` is the number of the repetition. A word that ends with `$N` gets N KiB of filler. A word
//! that ends with `^N` stands N times, and its `?` counts from 0 to 15. Words that `+` joins repeat
//! together, and a `%` in them is different each time.

use crate::client::encode;
use crate::sample_data::compressed_payload;

/// How the commands are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Direct,
    Transaction,
    Script,
}

const ALL: &[Form] = &[Form::Direct, Form::Transaction, Form::Script];
const WITHOUT_SCRIPT: &[Form] = &[Form::Direct, Form::Transaction];
const DIRECT: &[Form] = &[Form::Direct];

pub struct Way {
    pub name: &'static str,
    /// Lines with their repetitions. They must succeed.
    pub setup: &'static [(&'static str, usize)],
    pub line: &'static str,
    /// Repetitions of the line on each connection.
    pub repeats: usize,
    pub connections: usize,
    pub forms: &'static [Form],
}

const fn way(name: &'static str, line: &'static str, repeats: usize) -> Way {
    Way {
        name,
        setup: &[],
        line,
        repeats,
        connections: 1,
        forms: ALL,
    }
}

const STRING: &[(&str, usize)] = &[("SETRANGE @v 3000000 x", 1)];
const SPREAD: &[(&str, usize)] = &[("SETRANGE ~# 250000 x", 16), ("SETRANGE @v 250000 x", 1)];

/// One way of each kind: request, queued transaction, script, reply, gateway part, copy between
/// slots, growth in place.
pub const KINDS: &[Way] = &[
    Way {
        forms: DIRECT,
        ..way("one request", "SET @v $64000", 1)
    },
    Way {
        forms: &[Form::Transaction, Form::Script],
        ..way("many writes", "SET @# $1000", 64)
    },
    Way {
        forms: DIRECT,
        ..way("heap of a script", "EVAL heap 1 @v", 1)
    },
    Way {
        setup: STRING,
        ..way("one reply of shared values", "MGET @v^40", 1)
    },
    Way {
        setup: SPREAD,
        forms: WITHOUT_SCRIPT,
        ..way("one large part", "MGET @v^300 ~?^16", 1)
    },
    Way {
        setup: SPREAD,
        forms: DIRECT,
        ..way("many parts", "MGET ~?^200", 1)
    },
    Way {
        setup: STRING,
        connections: 12,
        forms: DIRECT,
        ..way("copies between slots", "COPY @v ~#", 1)
    },
    way("gaps", "SETRANGE @# 7000000 x", 10),
];

/// Further ways of these kinds.
pub const VARIANTS: &[Way] = &[
    Way {
        forms: DIRECT,
        ..way("a pipeline of writes", "SET @# $1000", 64)
    },
    Way {
        forms: &[Form::Script],
        ..way("replaced values", "SET @v $1000", 100)
    },
    Way {
        forms: DIRECT,
        ..way("watched keys", "WATCH @#$1000", 64)
    },
    Way {
        setup: &[("SETRANGE @v 3000 x", 1)],
        ..way("replies of copied values", "MGET @v^4000", 6)
    },
    Way {
        setup: &[("SETRANGE @v 3000 x", 1)],
        ..way("the largest reply", "MGET @v^5400", 1)
    },
    Way {
        setup: STRING,
        connections: 24,
        ..way("replies of many clients", "GETRANGE @v 0 -1", 1)
    },
    Way {
        setup: &[("RPUSH @v $3000", 1)],
        connections: 24,
        forms: DIRECT,
        ..way(
            "replies of blocking commands",
            "BLMOVE @v @v LEFT RIGHT 1",
            1,
        )
    },
    Way {
        setup: &[("SET @#$500 x", 8)],
        connections: 16,
        forms: DIRECT,
        ..way("all keys", "KEYS *", 1)
    },
    Way {
        connections: 24,
        forms: DIRECT,
        ..way("replies that keep replaced values", "SET @v $6000 GET", 1)
    },
    way("hashes", "HSET @# field $600 %+value^200", 100),
    way("lists", "RPUSH @# $600 %^200", 100),
    way("sets", "SADD @# $600 member%^200", 100),
    way("sorted sets", "ZADD @# 1 $600 1+%^200", 100),
    way("streams", "XADD @# * field $600 %+value^200", 100),
    way("large gaps", "SETRANGE @# 30000000 x", 2),
    way("bits", "SETBIT @# 56000000 1", 10),
    way("bit fields", "BITFIELD @# SET u8 56000000 1", 10),
    way("appends", "APPEND @v $1000", 48),
    way("compressed payloads", "RESTORE @# 0 payload", 10),
    Way {
        setup: &[("RPUSH @v $1000", 3)],
        ..way("copies", "COPY @v @#", 24)
    },
    Way {
        setup: &[("RPUSH @v 1^50000", 20)],
        ..way("elements to sort", "SORT @v LIMIT 0 1", 1)
    },
    Way {
        forms: DIRECT,
        ..way("arguments of a script", "EVAL return 0 ?^700000", 1)
    },
    Way {
        forms: DIRECT,
        ..way("buffers of a script", "EVAL buffers 1 @v", 1)
    },
    Way {
        forms: DIRECT,
        ..way(
            "fields with a TTL",
            "HSETEX @v EX 1000 FIELDS 400000 %+^400000",
            1,
        )
    },
    Way {
        forms: DIRECT,
        ..way("members with a score", "ZADD @v 1+%^400000", 1)
    },
    Way {
        setup: STRING,
        ..way("bit operations", "BITOP NOT @# @v", 24)
    },
    Way {
        setup: &[("SADD @v #$1000", 3)],
        ..way("unions", "SUNIONSTORE @# @v", 24)
    },
    Way {
        setup: &[("ZADD @v 1 #$1000", 3)],
        ..way("ranges", "ZRANGESTORE @# @v 0 -1", 24)
    },
    Way {
        setup: &[("SETRANGE @v 1000000 x", 1), ("RPUSH @list v^80", 1)],
        ..way("sorted lookups", "SORT @list BY nosort GET @* STORE @#", 1)
    },
];

/// Replies that a gateway copies. Each is just short enough for one client.
pub const MERGED: &[Way] = &[
    Way {
        setup: &[("SET @#$500 x", 15)],
        connections: 32,
        forms: DIRECT,
        ..way("long lists of keys", "KEYS *", 1)
    },
    Way {
        setup: &[("SET @#$500 x", 8)],
        connections: 64,
        forms: DIRECT,
        ..way("many lists of keys", "KEYS *", 1)
    },
    Way {
        setup: &[("SET @v $7500", 1)],
        connections: 32,
        forms: DIRECT,
        ..way("long parts", "MGET @v ~a ~b ~c ~d", 1)
    },
];

/// Writes for a node that has just failed.
pub const HELD: Way = Way {
    connections: 24,
    ..way("held requests", "SET @# $50", 80)
};

/// Repeats the command in `ARGV` for the numbers from `ARGV[1]` to `ARGV[2]`.
const LOOP: &str = "local reply for number = ARGV[1], ARGV[2] do local words = {} \
    for at = 3, #ARGV do words[at - 2] = #ARGV[at] < 99 and ARGV[at]:gsub('#', number) or ARGV[at] end \
    reply = redis.call(unpack(words)) end return reply";

/// The word `heap`.
const HEAP: &str = "local kept = {} for at = 1, 60 do kept[at] = ('x'):rep(1e6 + at) end";
/// The word `buffers`: a script with a large heap, request and reply.
const BUFFERS: &str = "local text = ('x'):rep(7e6) redis.call('RPUSH', KEYS[1], text, text) redis.call('DEL', KEYS[1]) \
    redis.call('SET', KEYS[1], text) return #redis.pcall('MGET', KEYS[1], KEYS[1])";
/// The type of the word `payload`, which is a compressed string.
const STRING_TYPE: u8 = 0;

/// The starts of the keys of one case.
pub struct Keys {
    pub in_slot: String,
    pub anywhere: String,
}

impl Keys {
    /// The words of a line. `number` replaces `#`.
    pub fn words(&self, line: &str, number: &str) -> Vec<Vec<u8>> {
        let mut words = Vec::new();
        for word in line.split(' ') {
            let word = word
                .replace('@', &self.in_slot)
                .replace('~', &self.anywhere)
                .replace('#', number);
            if let Some((start, kib)) = word.split_once('$') {
                let filler = b"x".repeat(kib.parse::<usize>().expect("a size") << 10);
                words.push([start.as_bytes(), &filler].concat());
            } else if let Some((word, count)) = word.split_once('^') {
                for at in 0..count.parse::<usize>().expect("a count") {
                    let copy = word
                        .replace('?', &(at % 16).to_string())
                        .replace('%', &format!("{at:x}"));
                    words.extend(copy.split('+').map(Vec::from));
                }
            } else {
                words.push(match word.as_str() {
                    "payload" => compressed_payload(STRING_TYPE, 7),
                    "heap" => HEAP.into(),
                    "buffers" => BUFFERS.into(),
                    _ => word.into_bytes(),
                });
            }
        }
        words
    }

    /// The requests of one connection.
    pub fn requests(&self, way: &Way, form: Form, connection: usize) -> Vec<u8> {
        let numbers = connection * way.repeats..(connection + 1) * way.repeats;
        if form == Form::Script {
            let mut words = self.words(&format!("1 @v {} {}", numbers.start, numbers.end - 1), "");
            words.extend(self.words(way.line, "#"));
            return encode(&[vec![b"EVAL".to_vec(), LOOP.into()], words].concat());
        }
        let mut requests: Vec<Vec<u8>> = numbers
            .map(|number| encode(&self.words(way.line, &number.to_string())))
            .collect();
        if form == Form::Transaction {
            requests.insert(0, encode(&["MULTI"]));
            requests.push(encode(&["EXEC"]));
        }
        requests.concat()
    }
}
