//! `larder cli`, and the same program under the name `redis-cli` beside the real one.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use tempfile::{NamedTempFile, TempDir};

use crate::support::cluster::Cluster;
use crate::support::line::split;
use crate::support::server::{Server, wait_until};
use crate::support::tool::{self, Background, Finished};

const LARDER: &str = env!("CARGO_BIN_EXE_larder");

/// Flags and a command on each line. They run in this order.
const LINES: &str = r#"
    SET text "a \"b\" 'c' \\ \a\b\t\n\xff"
    GET text
    GET missing
    -x SET piped
    GET piped
    -r 3 -i 0.01 INCRBY number -2
    -n 3 DBSIZE
    RPUSH list 1 2 3 4 5 6 7 8 9 10 -x --raw
    LRANGE list 0 -1
    LRANGE missing 0 -1
    BLPOP missing 0.01
    HSET hash a 1 b 2
    HGETALL hash
    HGETALL missing
    SADD set one
    SMEMBERS set
    SMEMBERS missing
    ZADD scores 1.5 a 2 b
    ZRANGE scores 0 -1 WITHSCORES
    XADD stream 1-1 field value
    XREAD STREAMS stream 0
    COMMAND DOCS set
    EVAL "redis.setresp(3) return {true, {err='E x'}, {map={a={1}}}, {map={a={1, 2}}}, {{}}}" 0
    INFO cluster
    NOSUCH
    -e INCR text
    -e GET missing
    --scan --pattern te* --count 5
    --eval tests/server/clients/arguments.lua text , a b
    -a wrong PING
    --pass wrong --no-auth-warning PING"#;

fn run(program: &str, server: &Server, arguments: &[&str], input: &str) -> Finished {
    let mut command = Command::new(program);
    command.args((program == LARDER).then_some("cli")).args(["-p", &server.port()]);
    tool::run(command.args(arguments).env_remove("REDISCLI_AUTH"), input.as_bytes())
}

/// A link with the name `redis-cli` in `dir`.
fn link(dir: &TempDir) -> String {
    let link = dir.path().join("redis-cli");
    symlink(LARDER, &link).expect("a link");
    link.display().to_string()
}

#[test]
fn output_and_exit_code_are_those_of_redis_cli() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let dir = TempDir::new().expect("a folder");
    let ours = link(&dir);
    let server = Server::start(&[]);
    for mode in [&["--raw"][..], &["--no-raw"], &["-3", "--raw"], &["-3", "--no-raw"]] {
        let [real, own] = ["redis-cli", &ours].map(|program| {
            server.connect().check("FLUSHALL", "OK");
            let mut seen = Vec::new();
            for line in LINES.lines().skip(1) {
                let arguments: Vec<String> =
                    split(line).iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
                let arguments = [mode, &Vec::from_iter(arguments.iter().map(String::as_str))].concat();
                let finished = run(program, &server, &arguments, "from\nthe input");
                seen.push(format!("{mode:?}{line}: {}\n{}", finished.status, finished.stdout));
            }
            seen.push(
                run(
                    program,
                    &server,
                    mode,
                    "MULTI\nSET a \"b c\"\n\nINCR a\nEXEC\nUNSUBSCRIBE x y\nECHO z\nQUIT\nPING\n",
                )
                .all(),
            );
            seen
        });
        for (real, own) in real.iter().zip(&own) {
            assert_eq!(own, real);
        }
    }
}

#[test]
fn under_its_own_name_an_error_is_the_exit_code() {
    let dir = TempDir::new().expect("a folder");
    let server = Server::start(&["--requirepass", "secret", "--user", "ann on >hers ~* +get +select"]);
    let url = format!("redis://ann:hers@localhost:{}/2", server.port());
    for (arguments, input, code, said) in [
        (&["PING"][..], "", 1, "NOAUTH"),
        (&["-a", "wrong", "PING"], "", 1, "AUTH failed: WRONGPASS"),
        (&["-a", "secret", "-n", "2", "SET", "key", "value"], "", 0, "OK"),
        (&["-a", "secret", "-n", "99", "FLUSHDB"], "", 1, "SELECT 99 failed"),
        (&["-u", &url, "GET", "key"], "", 0, "value"),
        (&["--user", "ann", "-a", "hers", "DEL", "key"], "", 1, "NOPERM"),
        (&["-a", "secret"], "NOSUCH\nFLUSHALL\n", 1, "unknown command"),
        (&["-a", "secret"], "SET a \"b\nFLUSHALL\n", 1, "line 1: Invalid argument(s)"),
        (&["-a", "secret", "-n", "2", "DBSIZE"], "", 0, "\n1\n"),
        (&["--bigkeys"], "", 1, "unexpected argument '--bigkeys' found; see `larder help cli`"),
    ] {
        let finished = run(LARDER, &server, arguments, input);
        assert!(finished.status.code() == Some(code) && finished.all().contains(said), "{}", finished.all());
    }
    // Health checks without the password rely on this.
    assert!(run(&link(&dir), &server, &["ping"], "").status.success());
    assert!(run(LARDER, &server, &["-a", "secret", "SHUTDOWN"], "").status.success());
    assert_eq!(run(LARDER, &server, &["PING"], "").status.code(), Some(1));
}

#[test]
fn the_prompt_shows_the_state_and_survives_a_lost_connection() {
    let server = Server::start(&[]);
    let shell = format!("{LARDER} cli -p {}", server.port());
    let mut command = Command::new("script");
    command.args(["-qec", &shell, "/dev/null"]).env("TERM", "dumb");
    let typed = "SELECT 2\nMULTI\nSET key 1\nEXEC\nCLIENT KILL SKIPME no TYPE normal\nPING\nINCR key\nQUIT\n";
    let finished = tool::run(&mut command, typed.as_bytes());
    assert!(finished.status.success(), "{}", finished.all());
    for part in ["[2]> ", "[2](TX)> ", "1) OK", "Error: ", "not connected> ", "(integer) 2"] {
        assert!(finished.stdout.contains(part), "no {part:?} in {}", finished.all());
    }
}

#[test]
fn a_subscription_prints_its_messages() {
    let server = Server::start(&[]);
    for protocol in ["-2", "-3"] {
        let output = NamedTempFile::new().expect("a file");
        let mut command = Command::new(LARDER);
        command.args(["cli", protocol, "-p", &server.port(), "SUBSCRIBE", &format!("news{protocol}")]);
        let _subscriber = Background::start(command.stdout(output.reopen().expect("a file")));
        wait_until("the client listens", || {
            server.connect().line(&format!("PUBLISH news{protocol} hello")).to_string() == "1"
        });
        let expected = format!("subscribe\nnews{protocol}\n1\nmessage\nnews{protocol}\nhello\n");
        wait_until("it prints the message", || {
            fs::read_to_string(&output).is_ok_and(|text| text == expected)
        });
    }
}

#[test]
fn redirects_are_followed_only_with_the_flag() {
    let cluster = Cluster::start(2, &["--cluster-replicas", "0"]);
    cluster.wait_ok();
    let address = cluster.address(0);
    let script: String = (0..20).map(|number| format!("SET key:{number} {number}\n")).collect();
    let run = |flags: &[&str]| {
        let mut command = Command::new(LARDER);
        command.args(["cli", "-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
        tool::run(command.args(flags), script.as_bytes())
    };
    assert!(run(&[]).stderr.starts_with("MOVED "));
    assert_eq!(run(&["-c"]).stdout, "OK\n".repeat(20));
    assert_eq!(cluster.key_count(), 20);
}
