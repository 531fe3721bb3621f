//! Scripts that need each other's keys. None of them fails, and no client sees a part of one.
//!
//! `LARDER_TEST_SCRIPTS` is the number of short scripts on each server. The run for a release has a
//! million.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, thread};

use support::client::Client;
use support::server::{Server, wait_until};

const WRITERS: usize = 6;
/// Each writer moves units from one of these keys to the next, so the writers form cycles.
const ACCOUNTS: [&str; 3] = ["{a}", "{b}", "{c}"];
/// Moves a unit from its declared key to an undeclared one, and counts that in a third. `ARGV[2]`
/// is the work in between.
const MOVE: &str = "redis.call('DECR', KEYS[1]) for i = 1, tonumber(ARGV[2]) do end \
    redis.call('INCR', ARGV[1]) return redis.call('INCR', 'moves')";
/// Adds all accounts, without declaring them.
const SUM: &str = "local sum = 0 for _, key in ipairs{'{c}', '{a}', '{b}'} do \
    sum = sum + (redis.call('GET', key) or 0) for i = 1, tonumber(ARGV[1]) do end end return sum";
/// Loop counts with which a script ends under its locks, and with which it reserves its shards.
const SHORT_WORK: &str = "2000";
const LONG_WORK: &str = "1000000";

/// Runs `runs` moves as script, function and transaction in turn.
fn write(client: &mut Client, writer: usize, runs: usize, work: &str) {
    let from = ACCOUNTS[writer % ACCOUNTS.len()];
    let step = 1 + writer / ACCOUNTS.len();
    let to = ACCOUNTS[(writer + step) % ACCOUNTS.len()];
    for run in 0..runs {
        let reply = match (writer + run) % 4 {
            0 => client.cmd(&["FCALL", "move", "1", from, to, work]),
            1 => {
                client.check_all(&format!(
                    "MULTI => OK\nINCR {from} => QUEUED\nDECR {to} => QUEUED"
                ));
                client.cmd(&["EVAL", MOVE, "1", from, to, work]);
                client.line("EXEC")
            }
            _ => client.cmd(&["EVAL", MOVE, "1", from, to, work]),
        };
        assert!(
            !reply.to_string().contains("ERR") && !reply.is_error(),
            "{reply}"
        );
    }
}

/// Checks that the accounts add up to 0, until `is_done`.
fn read(client: &mut Client, work: &str, is_done: &AtomicBool) {
    while !is_done.load(Ordering::Relaxed) {
        assert_eq!(client.cmd(&["EVAL_RO", SUM, "0", work]).to_string(), "0");
        let balances = client.line("MGET {a} {b} {c}").to_string();
        let numbers = balances.trim_matches(['[', ']']).split(", ");
        let sum: i64 = numbers
            .map(|text| text.trim_matches('"').parse::<i64>().expect("a number"))
            .sum();
        assert_eq!(sum, 0, "a part of a script was seen: {balances}");
    }
}

fn conflict(threads: &str, scripts: usize, work: &str) {
    // On a busy machine, a script can wait for the processor for longer than the default.
    let server = &Server::start(&["--threads", threads, "--busy-reply-threshold", "0"]);
    let mut control = server.connect();
    let library =
        format!("#!lua name=l\nredis.register_function('move', function(KEYS, ARGV) {MOVE} end)");
    assert_eq!(control.cmd(&["FUNCTION", "LOAD", &library]).text(), "l");
    control.check("MSET {a} 0 {b} 0 {c} 0", "OK");
    let runs = scripts.div_ceil(WRITERS);
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| read(&mut server.connect(), work, is_done));
        }
        let start = |writer| scope.spawn(move || write(&mut server.connect(), writer, runs, work));
        let writers: Vec<_> = (0..WRITERS).map(start).collect();
        let failed = writers
            .into_iter()
            .filter_map(|writer| writer.join().err())
            .count();
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(failed, 0, "writers have failed");
    });
    control.check("GET moves", &format!("\"{}\"", runs * WRITERS));
    assert_eq!(control.cmd(&["EVAL", SUM, "0", "0"]).to_string(), "0");
}

#[test]
fn short_scripts_that_need_each_others_keys_all_succeed() {
    let scripts =
        env::var("LARDER_TEST_SCRIPTS").map_or(3000, |text| text.parse().expect("a number"));
    for threads in ["2", "8"] {
        conflict(threads, scripts, SHORT_WORK);
    }
}

#[test]
fn long_scripts_that_need_each_others_keys_all_succeed() {
    for threads in ["1", "2", "8"] {
        conflict(threads, 24, LONG_WORK);
    }
}

#[test]
fn a_script_waits_for_the_script_lock_while_other_clients_go_on() {
    // Ends when the subscriber disconnects.
    const HOLD: &str = "while redis.call('PUBSUB', 'NUMSUB', 'gate')[2] == 1 do end return 1";
    let server = Server::start(&["--threads", "1", "--busy-reply-threshold", "0"]);
    let mut control = server.connect();
    let library = format!("#!lua name=l\nredis.register_function('hold', function() {HOLD} end)");
    control.cmd(&["FUNCTION", "LOAD", &library]);
    let mut subscriber = server.connect();
    subscriber.check("SUBSCRIBE gate", r#"["subscribe", "gate", 1]"#);
    let mut holder = server.connect();
    holder.send_line("FCALL hold 0");
    // The worker answers again when the function has moved to the thread for long scripts.
    wait_until("the function runs", || {
        control.line("FUNCTION STATS").to_string().contains("hold")
    });
    let mut waiting = server.connect();
    waiting.send(&["EVAL", "return redis.call('INCR', 'n')", "0"]);
    let mut transaction = server.connect();
    transaction.check_all("MULTI => OK\nEVAL \"return redis.call('INCR', 'm')\" 0 => QUEUED");
    transaction.send_line("EXEC");
    wait_until("all three clients wait", || {
        control
            .line("INFO clients")
            .text()
            .contains("blocked_clients:3\r\n")
    });
    control.check_all("SET n 10 => OK\nMULTI => OK\nSET m 20 => QUEUED\nEXEC => [OK]");
    control.check("EVAL_RO \"return redis.call('GET', 'n')\" 0", r#""10""#);
    drop(subscriber);
    holder.expect("1");
    waiting.expect("11");
    transaction.expect("[21]");
}

#[test]
fn the_memory_of_other_scripts_takes_no_room() {
    const READ: &str = "redis.call('INCR', 'begun') return #redis.call('GET', 'large')";
    let server = Server::start(&["--threads", "1", "--lua-memory-limit", "16mb"]);
    let mut client = server.connect();
    // A value counts twice while it is read, so either fits, but not beside the other.
    client.check_all("SETRANGE large 6999999 x => 7000000\nSETRANGE other 7499999 x => 7500000");
    // The first write keeps each script on the worker, and so in one interpreter.
    let keep = "redis.call('INCR', 'begun') kept = redis.call('GET', 'other')";
    assert!(
        !client
            .cmd(&["EVAL", &format!("local kept {keep}"), "0"])
            .is_error()
    );
    assert_eq!(client.cmd(&["EVAL", READ, "0"]).to_string(), "7000000");
    for (name, body) in [("keep", keep), ("read", READ)] {
        let library = format!(
            "#!lua name={name}\nlocal kept redis.register_function('{name}', function() {body} end)"
        );
        assert_eq!(client.cmd(&["FUNCTION", "LOAD", &library]).text(), name);
    }
    client.check_all("FCALL keep 0 => nil\nFCALL read 0 => 7000000");
}
