//! Snapshots are as safe as in Redis, which is the control: a stop that cannot save is refused, and
//! FLUSHALL replies after its snapshot.
//!
//! Dropping a server kills it.

use std::fs;
use std::thread;

use support::client::{Client, encode};
use support::data::{fill_strings, info, wait_for_info};
use support::server::{Server, wait_until};

use super::Installation;

const REFUSAL: &str = "-ERR Errors trying to SHUTDOWN. Check logs.";

#[derive(Clone, Copy, Debug)]
enum Program {
    Larder,
    Redis,
}

/// Starts a server with snapshots in the folder of the installation. `None` without Redis.
fn start(program: Program, installation: &Installation) -> Option<Server> {
    let dir = installation.path("").display().to_string();
    let server = match program {
        Program::Larder => installation.start("redis-server --threads 2"),
        Program::Redis => Server::start_redis(&["--dir", &dir, "--save", "3600 1"])?,
    };
    wait_for_info(&mut server.connect(), "loading", "0");
    Some(server)
}

/// Makes each snapshot fail, also for root: a file cannot take the name of a directory.
fn obstruct(installation: &Installation) {
    fs::create_dir(installation.path("dump.rdb")).expect("an obstacle");
}

fn repair(installation: &Installation) {
    fs::remove_dir(installation.path("dump.rdb")).expect("the obstacle");
}

/// Sends SIGTERM, and waits until the log has its refusal.
fn send_refused_signal(server: &Server) {
    let refusals = || {
        let log = server.output();
        log.matches("not shutting down").count() + log.matches("can't exit").count()
    };
    let before = refusals();
    server.signal("TERM");
    wait_until("the signal is refused", || refusals() > before);
}

#[test]
fn a_stop_that_cannot_save_is_refused_and_keeps_keys_and_clients() {
    for program in [Program::Redis, Program::Larder] {
        let installation = Installation::new();
        let Some(mut server) = start(program, &installation) else {
            continue;
        };
        let mut client = server.connect();
        let mut blocked = server.connect();
        blocked.send_line("BLPOP jobs 0");
        wait_for_info(&mut client, "blocked_clients", "1");
        client.check("SET count 0", "OK");
        obstruct(&installation);

        for command in ["SHUTDOWN", "SHUTDOWN NOW", "SHUTDOWN SAVE"] {
            client.check(command, REFUSAL);
            assert!(!client.line("INCR count").is_error(), "{program:?}");
        }
        send_refused_signal(&server);
        server.connect().check("RPUSH jobs last", "1");
        assert_eq!(blocked.reply().items()[1].text(), "last");

        repair(&installation);
        client.send_line("SHUTDOWN");
        assert!(server.wait_exit().success(), "{}", server.output());
        let server = start(program, &installation).expect("the same program");
        server.connect().check("GET count", "\"3\"");
    }
}

#[test]
fn force_and_nosave_end_a_server_that_cannot_save() {
    for program in [Program::Redis, Program::Larder] {
        for command in ["SHUTDOWN FORCE", "SHUTDOWN NOSAVE"] {
            let installation = Installation::new();
            let Some(mut server) = start(program, &installation) else {
                continue;
            };
            let mut client = server.connect();
            obstruct(&installation);
            client.check("SHUTDOWN", REFUSAL);

            client.send_line(command);
            assert!(server.wait_exit().success(), "{program:?}: {command}");
        }
    }
}

/// Redis would refuse each further signal, too.
#[test]
fn a_second_signal_ends_a_server_that_cannot_save() {
    let installation = Installation::new();
    let mut server = installation.start("redis-server");
    obstruct(&installation);
    send_refused_signal(&server);
    server.connect().check("SET key value", "OK");

    // Signals within a second of the first one count as the same signal.
    wait_until("the process has ended", || {
        server.signal("TERM");
        server.has_exited()
    });
    assert_eq!(server.wait_exit().code(), Some(1));
}

#[test]
fn the_snapshot_of_a_stop_has_each_acknowledged_write() {
    const WRITERS: usize = 4;
    let installation = Installation::new();
    let mut server = installation.start("redis-server --threads 2 --save-max-rate 1000");
    let mut client = server.connect();
    fill_strings(&mut client, 20_000, 'a');
    // This snapshot would take half an hour, so the stop must cancel it.
    client.check("BGSAVE", "Background saving started");

    let mut writers = Vec::new();
    for number in 0..WRITERS {
        let mut writer = Client::connect(server.address()).expect("a connection");
        let request = encode(&["INCR", &format!("count:{number}")]);
        writers.push(thread::spawn(move || {
            let mut acknowledged = 0;
            while writer.try_send_raw(&request).is_ok()
                && let Ok(reply) = writer.try_receive()
            {
                acknowledged = reply.integer();
            }
            acknowledged
        }));
    }
    wait_until("all clients write", || {
        (0..WRITERS).all(|number| client.line(&format!("EXISTS count:{number}")).integer() == 1)
    });
    assert!(server.terminate().success(), "{}", server.output());

    let server = installation.start("redis-server");
    let mut client = server.connect();
    for (number, writer) in writers.into_iter().enumerate() {
        let acknowledged = writer.join().expect("only integers");
        let saved = client.line(&format!("INCRBY count:{number} 0")).integer();
        assert!(saved >= acknowledged, "{saved} of {acknowledged}");
    }
}

#[test]
fn no_key_returns_after_flushall_and_a_kill() {
    for program in [Program::Redis, Program::Larder] {
        let installation = Installation::new();
        for lines in [
            &["FLUSHALL"][..],
            &["FLUSHALL ASYNC"],
            &["MULTI", "FLUSHALL", "EXEC"],
            &["EVAL \"redis.call('FLUSHALL')\" 0"],
            // This one moves to the thread for long scripts.
            &["EVAL \"for i = 1, 1e7 do end redis.call('FLUSHALL')\" 0"],
        ] {
            let Some(server) = start(program, &installation) else {
                break;
            };
            let mut client = server.connect();
            client.check_all("SET session valid => OK\nSAVE => OK");
            for line in lines {
                assert!(!client.line(line).is_error(), "{program:?}: {line}");
            }
            drop(server);

            let server = start(program, &installation).expect("the same program");
            let keys = server.connect().line("DBSIZE").integer();
            assert_eq!(keys, 0, "{program:?}: {lines:?}");
        }
    }
}

#[test]
fn flushall_replaces_a_running_snapshot_and_fails_no_other_command() {
    for program in [Program::Redis, Program::Larder] {
        let installation = Installation::new();
        let Some(server) = start(program, &installation) else {
            continue;
        };
        let mut client = server.connect();
        fill_strings(&mut client, 1_000, 'a');
        let slow = match program {
            Program::Larder => "CONFIG SET save-max-rate 1000",
            Program::Redis => "CONFIG SET rdb-key-save-delay 1000",
        };
        client.check(slow, "OK");
        client.check("BGSAVE", "Background saving started");
        client.check("FLUSHALL", "OK");
        assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "ok");
        wait_for_info(&mut client, "rdb_bgsave_in_progress", "0");

        client.send_raw(b"FLUSHALL\r\nFLUSHALL\r\nSAVE\r\n");
        for _ in 0..3 {
            client.expect("OK");
        }
        fs::remove_file(installation.path("dump.rdb")).expect("a snapshot");
        obstruct(&installation);
        client.check("FLUSHALL", "OK");
    }
}

#[test]
fn a_change_of_the_functions_counts_for_the_next_snapshot() {
    const LIBRARY: &str = "#!lua name=jobs\nredis.register_function('none', function() end)";
    for program in [Program::Redis, Program::Larder] {
        let installation = Installation::new();
        let Some(server) = start(program, &installation) else {
            continue;
        };
        let mut client = server.connect();

        client.cmd(&["FUNCTION", "LOAD", LIBRARY]);
        client.check("FUNCTION DELETE jobs", "OK");
        client.check("FUNCTION FLUSH", "OK");
        let changes = info(&mut client, "rdb_changes_since_last_save");
        assert_eq!(changes, "3", "{program:?}");
    }
}

#[test]
fn a_signal_of_an_earlier_fault_does_not_make_the_next_one_the_second() {
    let installation = Installation::new();
    let server = start(Program::Larder, &installation).expect("Larder");
    let mut client = server.connect();
    obstruct(&installation);
    send_refused_signal(&server);
    repair(&installation);
    client.check("SAVE", "OK");

    fs::remove_file(installation.path("dump.rdb")).expect("a snapshot");
    obstruct(&installation);
    assert!(client.line("SAVE").is_error());
    send_refused_signal(&server);
    client.check("SET key kept", "OK");
}
