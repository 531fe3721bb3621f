//! Requests that the command table cannot generate: payloads, loaded scripts, transactions and long
//! patterns.

use support::client::Client;
use support::frame::Frame;

type Request = Vec<Vec<u8>>;

/// Prepares the server, and returns the requests for an input of some size.
type Prepare = Box<dyn Fn(&mut Client, usize) -> Vec<Request>>;

/// Reads each key that it gets.
const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('get', key) end";
/// Commands that take a pattern. The data stays the same, because a match costs the product of both
/// lengths.
const MATCHING: [&str; 8] = [
    "KEYS",
    "SCAN 0 MATCH",
    "SSCAN set 0 MATCH",
    "HSCAN hash 0 MATCH",
    "ZSCAN zset 0 MATCH",
    "CONFIG GET",
    "COMMAND LIST FILTERBY PATTERN",
    "PSUBSCRIBE",
];

fn request(line: &str) -> Request {
    line.split(' ')
        .map(|word| word.as_bytes().to_vec())
        .collect()
}

fn names(size: usize) -> String {
    (0..size)
        .map(|number| format!("key:{number}"))
        .collect::<Vec<_>>()
        .join(" ")
}

fn restore(add: &'static str) -> Prepare {
    Box::new(move |client, size| {
        for number in 1..=size {
            assert!(
                !client
                    .line(&add.replace('#', &number.to_string()))
                    .is_error()
            );
        }
        let Frame::Bulk(payload) = client.line("DUMP key") else {
            panic!("no payload")
        };
        vec![[request("RESTORE other 0"), vec![payload]].concat()]
    })
}

fn evalsha(command: &'static str) -> Prepare {
    Box::new(move |client, size| {
        let sha = client.cmd(&["SCRIPT", "LOAD", SCRIPT]).text();
        vec![request(&format!("{command} {sha} {size} {}", names(size)))]
    })
}

fn fcall(command: &'static str) -> Prepare {
    Box::new(move |client, size| {
        let function = format!(
            "function_name='read', flags={{'no-writes'}}, callback=function(KEYS) {SCRIPT} end"
        );
        client.cmd(&[
            "FUNCTION",
            "LOAD",
            "REPLACE",
            &format!("#!lua name=all\nredis.register_function{{{function}}}"),
        ]);
        vec![request(&format!("{command} read {size} {}", names(size)))]
    })
}

fn transaction(_: &mut Client, size: usize) -> Vec<Request> {
    let writes = (0..size).map(|number| format!("SET key:{number} value"));
    let lines = [format!("WATCH {}", names(size)), "MULTI".to_owned()]
        .into_iter()
        .chain(writes);
    lines
        .chain(["EXEC".to_owned()])
        .map(|line| request(&line))
        .collect()
}

fn matching(command: &'static str, repeated: &'static str) -> Prepare {
    Box::new(move |client, size| {
        let name = "a".repeat(2_000);
        for add in ["SET # 1", "SADD set #", "HSET hash # 1", "ZADD zset 1 #"] {
            client.line(&add.replace('#', &name));
        }
        vec![request(&format!("{command} *{}b*", repeated.repeat(size)))]
    })
}

/// All cases with their names.
pub fn all() -> Vec<(String, Prepare)> {
    let adds = [
        "RPUSH key #.5",
        "SADD key #.5",
        "HSET key #.5 1",
        "ZADD key 1 #.5",
        "XADD key #-1 a b",
    ];
    let mut cases = vec![("EXEC".to_owned(), Box::new(transaction) as Prepare)];
    cases.extend(adds.map(|add| (format!("RESTORE after {add}"), restore(add))));
    cases.extend(["EVALSHA", "EVALSHA_RO"].map(|command| (command.to_owned(), evalsha(command))));
    cases.extend(["FCALL", "FCALL_RO"].map(|command| (command.to_owned(), fcall(command))));
    for repeated in ["a", "*a", "[a-c]"] {
        cases.extend(
            MATCHING.map(|command| (format!("{command} {repeated}"), matching(command, repeated))),
        );
    }
    cases
}
