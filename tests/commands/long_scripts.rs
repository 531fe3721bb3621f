//! Scripts that run for a long time. They delay only other scripts and the clients that need their
//! keys, are atomic, and can be killed.

use std::thread;
use support::client::Client;
use support::server::{Server, wait_until};

/// Runs until it is killed.
const ENDLESS: &str = "while true do end";
/// Long enough that a script releases its locks in between: some 10 ms in an unoptimized build.
const BUSY_WORK: &str = "local x = 0 for i = 1, 200000 do x = x + i % 7 end";
const READ_UNDECLARED: &str = "return redis.call('GET', ARGV[1])";

/// Starts an endless script and waits until the server replies BUSY to others.
fn endless(server: &Server, control: &mut Client, request: &[&str]) -> Client {
    let mut client = server.connect();
    client.send(request);
    wait_until("the script exceeds the threshold", || {
        control.line("PING").to_string().starts_with("-BUSY")
    });
    client
}

#[test]
fn an_endless_script_delays_no_other_client_and_can_be_killed() {
    for threads in ["1", "2"] {
        let server = Server::start(&["--threads", threads, "--busy-reply-threshold", "20"]);
        let mut control = server.connect();
        control.check_all(
            r#"
            SET {a}kept 1               => OK
            SET {b}other 2              => OK
            SCRIPT KILL                 => -NOTBUSY No scripts in execution right now.
            "#,
        );
        let mut client = endless(&server, &mut control, &["EVAL", ENDLESS, "1", "{a}kept"]);
        control.check_all(
            r#"
            GET {b}other                => "2"
            INCR {b}other               => 3
            GET {a}kept                 => -BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.
            MSET {a}kept 1 {b}other 1   => -BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.
            DBSIZE                      => -BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.
            FUNCTION KILL               => -BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.
            SCRIPT KILL                 => OK
            "#,
        );
        let error = client.reply().to_string();
        assert!(
            error.contains("Script killed by user with SCRIPT KILL"),
            "{error}"
        );
        wait_until("the script has ended", || {
            control.line("PING").to_string() == "PONG"
        });
        control.check_all("GET {a}kept => \"1\"\nGET {b}other => \"3\"");
        client.check("EVAL \"return 7\" 0", "7");
    }
}

#[test]
fn a_script_that_catches_all_errors_can_be_killed() {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    let mut control = server.connect();
    let scripts = [
        "while true do pcall(function() while true do end end) end",
        "while true do redis.pcall('GET', KEYS[1]) end",
        "local f = coroutine.wrap(function() while true do pcall(redis.call, 'GET', KEYS[1]) end end) while true do pcall(f) end",
    ];
    for script in scripts {
        let mut client = endless(&server, &mut control, &["EVAL", script, "1", "k"]);
        control.check("SCRIPT KILL", "OK");
        let reply = client.reply().to_string();
        assert!(reply.contains("killed"), "{script}: {reply}");
        wait_until("the script has ended", || {
            control.line("PING").to_string() == "PONG"
        });
    }
}

/// Such a script can neither restart on another thread nor be killed.
#[test]
fn a_script_that_has_written_and_does_not_end_silences_no_client() {
    const SCRIPT: &str = "redis.call('SET', KEYS[1], 'x') while true do end";
    let library =
        format!("#!lua name=l\nredis.register_function('f', function(KEYS) {SCRIPT} end)");
    let cases: [(&[&[&str]], &str); 3] = [
        (&[&["EVAL", SCRIPT, "1", "{a}k"]], "SCRIPT KILL"),
        (
            &[
                &["FUNCTION", "LOAD", &library],
                &["FCALL", "f", "1", "{a}k"],
            ],
            "FUNCTION KILL",
        ),
        (
            &[
                &["MULTI"],
                &["SET", "{a}k", "1"],
                &["EVAL", SCRIPT, "1", "{a}k"],
                &["EXEC"],
            ],
            "SCRIPT KILL",
        ),
    ];
    for (threads, (requests, kill)) in ["2", "1", "2"].into_iter().zip(cases) {
        let mut server = Server::start(&["--threads", threads, "--busy-reply-threshold", "20"]);
        let mut others: Vec<Client> = (0..8).map(|_| server.connect()).collect();
        let mut client = server.connect();
        for request in requests {
            client.send(request);
        }
        for other in &mut others {
            wait_until("a client gets BUSY", || {
                other.line("PING").to_string().starts_with("-BUSY")
            });
        }
        others.extend((0..4).map(|_| server.connect()));
        for other in &mut others {
            other.check("GET {b}other", "nil");
            let refused = other.line("GET {a}k").to_string();
            assert!(refused.starts_with("-BUSY"), "{kill}: {refused}");
            for command in ["EVAL", "EVAL_RO"] {
                let refused = other
                    .cmd(&[command, READ_UNDECLARED, "0", "{a}k"])
                    .to_string();
                assert!(refused.starts_with("-BUSY"), "{kill}: {refused}");
            }
            assert_eq!(
                other
                    .cmd(&["EVAL_RO", READ_UNDECLARED, "0", "{b}other"])
                    .to_string(),
                "nil"
            );
            let refused = other.line(kill).to_string();
            assert!(refused.starts_with("-UNKILLABLE"), "{kill}: {refused}");
        }
        others[0].send_line("SHUTDOWN NOSAVE");
        assert!(server.wait_exit().success());
    }
}

/// The worker's connections move to another thread, each in the middle of something.
#[test]
fn connections_keep_their_state_when_a_script_holds_their_thread() {
    // Ends when the subscriber disconnects.
    const SCRIPT: &str = "redis.call('INCR', KEYS[1]) \
        while redis.call('PUBSUB', 'NUMSUB', 'gate')[2] == 1 do end return redis.call('INCR', KEYS[1])";
    let server = Server::start(&["--threads", "1", "--busy-reply-threshold", "20"]);
    let mut control = server.connect();
    let mut half = server.connect();
    let mut blocked = server.connect();
    let mut watching = server.connect();
    let mut client = server.connect();
    for round in 1..=3 {
        half.send_raw(b"*3\r\n$6\r\nAPPEND\r\n$4\r\n{b}h\r\n$2");
        blocked.send_line("BLPOP {b}l 0");
        watching.check_all("SELECT 1 => OK\nWATCH {b}w => OK\nMULTI => OK\nPING => QUEUED");
        wait_until("the client is blocked", || {
            control
                .line("INFO clients")
                .text()
                .contains("blocked_clients:1\r\n")
        });
        let mut subscriber = server.connect();
        subscriber.check("SUBSCRIBE gate", r#"["subscribe", "gate", 1]"#);
        client.send(&["EVAL", SCRIPT, "1", "{a}n"]);
        client.send_line("INCR {a}n");
        wait_until("the script exceeds the threshold", || {
            control.line("PING").to_string().starts_with("-BUSY")
        });
        half.send_raw(b"\r\nab\r\n");
        half.expect(&(2 * round).to_string());
        control.check("RPUSH {b}l x", "1");
        blocked.expect(r#"["{b}l", "x"]"#);
        drop(subscriber);
        client.expect(&(3 * round - 1).to_string());
        client.expect(&(3 * round).to_string());
        control.check_all("SELECT 1 => OK\nSET {b}w 1 => OK\nSELECT 0 => OK");
        watching.check("EXEC", "nil");
    }
    wait_until("only the open connections are counted", || {
        control
            .line("INFO clients")
            .text()
            .contains("connected_clients:5\r\n")
    });
}

#[test]
fn a_script_that_waits_for_an_endless_one_gets_busy() {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    let mut control = server.connect();
    let mut client = endless(&server, &mut control, &["EVAL", ENDLESS, "0"]);
    let refused = server.connect().cmd(&["EVAL", ENDLESS, "0"]).to_string();
    assert!(refused.starts_with("-BUSY"), "{refused}");
    control.check("SCRIPT KILL", "OK");
    client.reply();
}

/// The end of a script wakes blocked clients only after all its keys are unlocked. Otherwise a
/// client that is being served waits for those keys.
#[test]
fn clients_blocked_on_two_shards_are_served_while_scripts_end() {
    const ROUNDS: usize = 150;
    let server = &Server::start(&["--threads", "2"]);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let mut client = server.connect();
            for _ in 0..ROUNDS {
                assert_eq!(
                    client.line("BLPOP {a}l {b}l 0").to_string(),
                    r#"["{a}l", "x"]"#
                );
            }
        });
        let scripts = scope.spawn(move || {
            let mut client = server.connect();
            while !waiting.is_finished() {
                client.cmd(&["EVAL", BUSY_WORK, "1", "{b}l"]);
            }
        });
        let mut client = server.connect();
        for _ in 0..ROUNDS {
            client.cmd(&["RPUSH", "{a}l", "x"]);
            wait_until("the element is popped", || {
                client.line("EXISTS {a}l").integer() == 0
            });
        }
        scripts.join().expect("the scripts run");
    });
}

/// The end of a script wakes clients that wait to write to its keys, not only those that wait to
/// read.
#[test]
fn a_blocked_move_to_a_key_of_a_script_runs_when_the_script_ends() {
    let server = Server::start(&["--threads", "2", "--busy-reply-threshold", "20"]);
    let mut control = server.connect();
    let mut waiting = server.connect();
    waiting.send_line("BLMOVE {a}l {b}l LEFT RIGHT 0");
    wait_until("the client is blocked", || {
        control
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1\r\n")
    });
    let mut script = endless(&server, &mut control, &["EVAL", ENDLESS, "1", "{b}l"]);
    control.check("RPUSH {a}l x", "1");
    control.check("LLEN {a}l", "1");
    control.check("SCRIPT KILL", "OK");
    script.reply();
    waiting.expect(r#""x""#);
    control.check("LRANGE {b}l 0 -1", r#"["x"]"#);
}

#[test]
fn long_scripts_are_atomic_for_readers() {
    let server = Server::start(&["--threads", "2"]);
    let script = format!("redis.call('INCR', KEYS[1]) {BUSY_WORK} redis.call('INCR', KEYS[2])");
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = server.connect();
            for _ in 0..30 {
                client.cmd(&["EVAL", &script, "2", "{a}", "{b}"]);
                client.cmd(&[
                    "EVAL",
                    &format!("local KEYS = ARGV {script}"),
                    "0",
                    "{b}",
                    "{a}",
                ]);
                client.check_all("MULTI => OK\nINCR {a} => QUEUED");
                client.cmd(&["EVAL", BUSY_WORK, "1", "{a}"]);
                client.line("INCR {b}");
                client.line("EXEC");
            }
        });
        let mut reader = server.connect();
        let mut seen = 0;
        while !writer.is_finished() || seen == 0 {
            let pair = reader.line("MGET {a} {b}").to_string();
            let parts: Vec<&str> = pair.trim_matches(['[', ']']).split(", ").collect();
            assert_eq!(
                parts.first(),
                parts.last(),
                "half of a script was seen: {pair}"
            );
            seen += 1;
        }
    });
}

#[test]
fn blocked_clients_are_served_when_a_long_script_ends() {
    let server = Server::start(&["--threads", "2"]);
    let mut waiting = server.connect();
    waiting.send_line("BLPOP {a}list 0");
    let mut control = server.connect();
    wait_until("the client is blocked", || {
        control
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1")
    });
    let script = format!(
        "redis.call('RPUSH', KEYS[1], 'one', 'two') {BUSY_WORK} return redis.call('LLEN', KEYS[1])"
    );
    let reply = control.cmd(&["EVAL", &script, "1", "{a}list"]);
    assert_eq!(reply.integer(), 2, "no other client runs in between");
    waiting.expect(r#"["{a}list", "one"]"#);
}
