//! The flags and modes of redis-cli that take the place of a command, beside the real program.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool::{self, Background};
use tempfile::TempDir;

use crate::server::console::{link, run};

const KEYS: &str = r#"SET "te\"xt\xff" value => OK
    SET empty "" => OK
    RPUSH list 1 2 3 => 3
    HSET hash a 1 b 2 => 2
    SADD set one => 1
    ZADD scores 1 a => 1
    XADD stream 1-1 field value => "1-1""#;

/// A folder, and the paths of the real redis-cli and of ours; `None` without the real one.
fn clients() -> Option<(TempDir, [String; 2])> {
    let dir = TempDir::new().expect("a folder");
    let ours = link(&dir);
    tool::is_installed("redis-cli", &["--version"]).then(|| (dir, ["redis-cli".to_owned(), ours]))
}

#[test]
fn each_flag_in_the_help_of_redis_cli_is_accepted_or_has_a_replacement() {
    let Some((_dir, [real, ours])) = clients() else {
        return;
    };
    let help = tool::run(Command::new(real).arg("--help"), b"").stdout;
    let mut refused = Vec::new();
    for line in help.lines().filter(|line| line.starts_with("  -")) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let value = (words[1].starts_with('<') || words[0] == "-X").then_some("1");
        let finished = tool::run(
            Command::new(&ours)
                .arg(words[0])
                .args(value)
                .arg("--version"),
            b"",
        );
        if !finished.status.success() {
            assert!(
                finished.stderr.contains("lacks that mode of redis-cli; "),
                "{line}: {}",
                finished.all()
            );
            refused.push(words[0]);
        }
    }
    let missing = "--latency-dist --vset-recall --lru-test --replica --keystats --keystats-samples \
        --intrinsic-latency --ldb --ldb-sync-mode --cluster";
    assert_eq!(refused.join(" "), missing);
}

#[test]
fn the_version_is_one_of_redis() {
    let dir = TempDir::new().expect("a folder");
    for name in ["redis-cli", "valkey-cli"] {
        let program = dir.path().join(name);
        symlink(larder_path(), &program).expect("a link");
        let said = |flag| {
            tool::run(
                Command::new(&program)
                    .arg(flag)
                    .env("LARDER_REDIS_VERSION", "7.2.5"),
                b"",
            )
            .stdout
        };
        for flag in ["-v", "--version"] {
            let expected = format!("{name} 7.2.5 ");
            assert!(said(flag).starts_with(&expected), "{}", said(flag));
        }
        assert!(said("-h").contains("--pipe-timeout"));
    }
}

#[test]
fn big_and_hot_keys_are_those_that_redis_cli_finds() {
    let Some((_dir, programs)) = clients() else {
        return;
    };
    let server = Server::start(&["--maxmemory-policy", "allkeys-lfu"]);
    server.connect().check_all(KEYS);
    for (line, part) in [
        ("--hotkeys", "Sampled 7 keys"),
        ("--bigkeys", "Biggest   list found \"list\" has 3 items"),
        ("--bigkeys --pattern nosuch -i 0.01", "Sampled 0 keys"),
        ("--memkeys", "Biggest   hash found"),
        ("--memkeys-samples 0 --pattern s*", "Sampled 3 keys"),
    ] {
        let words = Vec::from_iter(line.split(' ').chain(["--count", "100"]));
        let [real, own] = programs.each_ref().map(|program| {
            // The order of the types in redis-cli is random.
            let said = run(program, &server, &words, "").all();
            let mut lines: Vec<&str> = said.lines().collect();
            lines.sort_unstable();
            lines.join("\n")
        });
        assert!(own == real && own.contains(part), "{line}: {own}\n\n{real}");
    }
}

#[test]
fn a_pipe_counts_replies_and_errors_as_redis_cli_does() {
    let Some((_dir, programs)) = clients() else {
        return;
    };
    let server = Server::start(&[]);
    // Requests and replies both exceed the buffers of the sockets.
    let long = format!("*2\r\n$4\r\nECHO\r\n$50000\r\n{}\r\n", "x".repeat(50_000)).repeat(400);
    for (input, timeout, end) in [
        ("", "30", "errors: 0, replies: 0"),
        (
            "SET a b\nNOSUCH\r\nINCR a\nGET a",
            "30",
            "errors: 2, replies: 4",
        ),
        (&long, "0", "errors: 0, replies: 400"),
        ("BLPOP nosuch 0\n", "1", "errors: 1, replies: 0"),
    ] {
        let words = ["--pipe", "--pipe-timeout", timeout];
        let [real, own] = programs
            .each_ref()
            .map(|program| run(program, &server, &words, input).all());
        assert!(own == real && own.contains(end), "{own}\n\n{real}");
    }
}

#[test]
fn a_snapshot_of_each_server_loads_in_redis() {
    let Some((dir, [_, ours])) = clients() else {
        return;
    };
    let file = dir.path().join("dump.rdb").display().to_string();
    let linked = dir.path().join("link").display().to_string();
    symlink(&file, &linked).expect("a link");
    let loaded = || {
        let redis =
            Server::start_redis(&["--dir", &dir.path().display().to_string()]).expect("Redis");
        wait_until("the file is loaded", || {
            redis.connect().line("FCALL one 0").to_string() == "1"
        });
        redis.connect().line("DBSIZE").to_string()
    };
    // This Redis sends the length first, and Larder a mark at the end.
    let Some(redis) = Server::start_redis(&["--repl-diskless-sync", "no"]) else {
        return;
    };
    for server in [redis, Server::start(&[])] {
        let mut client = server.connect();
        client.check_all(KEYS);
        client.cmd(&[
            "SET",
            "large",
            &(0..50_000)
                .map(|number| number.to_string())
                .collect::<String>(),
        ]);
        client.cmd(&[
            "FUNCTION",
            "LOAD",
            "#!lua name=l\nredis.register_function('one', function() return 1 end)",
        ]);
        for (flag, path, keys) in [("--rdb", &file, "8"), ("--functions-rdb", &linked, "0")] {
            let finished = run(&ours, &server, &[flag, path], "");
            assert!(
                finished.status.success() && finished.stdout.is_empty(),
                "{}",
                finished.all()
            );
            assert_eq!(loaded(), keys);
        }
        let line = format!("{ours} -p {} --rdb - > {file}", server.port());
        assert!(
            tool::run(Command::new("sh").args(["-c", &line]), b"")
                .status
                .success()
        );
        // A transfer that fails leaves the last file.
        client.check("ACL SETUSER default -sync", "OK");
        let refused = run(&ours, &server, &["--rdb", &file], "");
        assert!(
            refused.status.code() == Some(1) && refused.stderr.contains("NOPERM"),
            "{}",
            refused.all()
        );
        assert_eq!(loaded(), "8");
    }
    assert!(fs::symlink_metadata(&linked).is_ok_and(|found| found.is_symlink()));
}

#[test]
fn latency_and_stat_have_the_form_of_redis_cli() {
    let Some((dir, programs)) = clients() else {
        return;
    };
    let server = Server::start(&[]);
    server.connect().check_all(KEYS);
    let without_numbers = |text: &str| text.replace(|char: char| char.is_ascii_digit(), "");
    for style in ["--raw", "--csv", "--json"] {
        let words = ["--latency", "-i", "0.05", style];
        let [real, own] = programs
            .each_ref()
            .map(|program| run(program, &server, &words, "").all());
        assert_eq!(without_numbers(&own), without_numbers(&real));
    }
    let output = dir.path().join("output");
    for (mode, part) in [
        ("--stat", "connections          \n7          "),
        ("--latency-history", " seconds range\n"),
    ] {
        let mut command = Command::new(&programs[1]);
        command.args(["-p", &server.port(), mode, "-i", "0.05"]);
        let _client = Background::start(command.stdout(fs::File::create(&output).expect("a file")));
        wait_until(mode, || {
            fs::read_to_string(&output).is_ok_and(|text| text.contains(part))
        });
    }
}
