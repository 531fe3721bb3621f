//! `larder cli`, and the same program under the name `redis-cli` beside the real one.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use support::line::split;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool::{self, Background};
use tempfile::{NamedTempFile, TempDir};

/// Flags and a command on each line. They run in this order.
const LINES: &str = r#"
    SET text "a \"b\" 'c' \\ \a\b\t\n\xff"
    GET text
    GET missing
    RPUSH list 1 2 3 4 5 6 7 8 9 10 -x --raw
    LRANGE list 0 -1
    LRANGE missing 0 -1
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
    --scan --pattern te* --count 5
    CLIENT LIST nosuch
    SET odd "\x01\x0c\x7f/\xc3\xa4"
    GET odd
    ZADD scores inf c
    ZSCORE scores c
    EVAL "return {map={[1]={map={}}}}" 0
    -d , -D ; -r 2 LRANGE list 0 2
    -d -- HGETALL hash"#;
/// Further lines, whose flags do not depend on the form of the output.
const FLAG_LINES: &str = r#"
    -x SET piped
    GET piped
    -r 3 -i 0.01 INCRBY number -2
    -n 3 DBSIZE
    BLPOP missing 0.01
    -e INCR text
    -e GET missing
    --eval tests/server/clients/arguments.lua text , a b
    -a wrong PING
    --pass wrong --no-auth-warning PING
    -X tag SET piped tag
    GET piped
    -X tag SET piped other
    --quoted-input ECHO '"a\x00b"'
    --eval /dev/stdin
    --eval /no/such/file
    --scan --quoted-pattern '"t\x65*"' -i 0.001 ignored
    --scan --count 0
    -a wrong --scan
    --name probe CLIENT GETNAME
    --name "not valid" PING
    --askpass PING
    -n "" -r 2x -i 0.01s DBSIZE
    -r 0 PING
    --pattern x --count 5 --pipe-timeout 1 --cursor 1 --top 3 --vset-recall-count 1 PING
    --vset-recall-ef 1 --vset-recall-ele 1 --verbose -4 -t 5 PING
    --cacert /none --cacertdir /none --cert /none --sni x --insecure -6 PING
    --tls-ciphers HIGH --tls-ciphersuites TLS_AES_128_GCM_SHA256 PING
    --nosuch PING"#;
/// Lines for the standard input, with mistakes among them.
const SCRIPT: &str = "clear\n# don't stop here\nMULTI\nSET a \"b c\"\n\nINCR a\nEXEC\n2 INCR n\n0 INCR n\n\
    :set nohints\nCLIENT TRACKING on\nGET a\nDEL a\nECHO z\nUNSUBSCRIBE x y\nECHO z\nQUIT\nPING\n";

/// Runs a line of the shell in a terminal of 120 columns.
fn in_terminal(line: &str) -> Command {
    let mut command = Command::new("script");
    command
        .args([
            "-qec",
            &format!("stty cols 120 rows 40; {line}"),
            "/dev/null",
        ])
        .env("TERM", "xterm");
    command
}

/// A link with the name `redis-cli` in `dir`.
pub fn link(dir: &TempDir) -> String {
    let link = dir.path().join("redis-cli");
    symlink(larder_path(), &link).expect("a link");
    link.display().to_string()
}

pub fn run(program: &str, server: &Server, arguments: &[&str], input: &str) -> tool::Finished {
    let mut command = Command::new(program);
    command
        .args((program == larder_path()).then_some("cli"))
        .args(["-p", &server.port()]);
    tool::run(
        command.args(arguments).env_remove("REDISCLI_AUTH"),
        input.as_bytes(),
    )
}

#[test]
fn output_and_exit_code_are_those_of_redis_cli() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let dir = TempDir::new().expect("a folder");
    let ours = link(&dir);
    let server = Server::start(&[]);
    for mode in [
        "--raw",
        "--no-raw",
        "-3 --raw",
        "-3 --no-raw",
        "-3 --csv",
        "--json",
        "-2 --quoted-json",
    ] {
        let lines = [LINES, if mode == "--raw" { FLAG_LINES } else { "" }].concat();
        let mode = &Vec::from_iter(mode.split(' '))[..];
        let [real, own] = ["redis-cli", &ours].map(|program| {
            server.connect().check("FLUSHALL", "OK");
            let mut seen = Vec::new();
            for line in lines.lines().skip(1) {
                let arguments: Vec<String> = split(line)
                    .iter()
                    .map(|word| String::from_utf8_lossy(word).into_owned())
                    .collect();
                let arguments =
                    [mode, &Vec::from_iter(arguments.iter().map(String::as_str))].concat();
                let finished = run(program, &server, &arguments, "return\n'input'");
                seen.push(format!(
                    "{mode:?}{line}: {}\n{}",
                    finished.status, finished.stdout
                ));
            }
            for pushes in ["yes", "no"] {
                seen.push(
                    run(
                        program,
                        &server,
                        &[mode, &["--show-pushes", pushes]].concat(),
                        SCRIPT,
                    )
                    .all(),
                );
            }
            seen
        });
        for (real, own) in real.iter().zip(&own) {
            assert_eq!(own, real);
        }
    }
}

#[test]
fn logins_and_urls_are_those_of_redis_cli() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let dir = TempDir::new().expect("a folder");
    let ours = link(&dir);
    let server = Server::start(&[
        "--requirepass",
        "secret",
        "--user",
        "probe on nopass ~* +@all",
    ]);
    server
        .connect()
        .check_all("AUTH secret => OK\nSELECT 2 => OK\nSET key two => OK");
    let port = server.port();
    let closed = reserve_port();
    for (line, input) in [
        ("--user probe --pass '' ACL WHOAMI".to_owned(), ""),
        ("--user probe ACL WHOAMI".to_owned(), ""),
        ("--askpass -a wrong -n 2".to_owned(), "secret\nGET key\n"),
        ("-n 2 PING".to_owned(), ""),
        ("--json PING".to_owned(), ""),
        ("-n 2".to_owned(), "GET key\nAUTH secret\nGET key\n"),
        ("-e -a secret".to_owned(), "NOSUCH\nPING\n"),
        (
            format!("-u redis://probe:@localhost:{port}/2?health_check_interval=30 GET key"),
            "",
        ),
        (
            format!("-p {closed} -n 1 -u REDIS://default:secret@localhost:{port}/2 GET key"),
            "",
        ),
        (
            format!(
                "-u redis://default:wrong@localhost:{closed}/1 -p {port} -a secret -n 2 GET key"
            ),
            "",
        ),
        (
            "-u redis://default:secret@localhost/2 GET key".to_owned(),
            "",
        ),
        (format!("-p {closed} PING"), ""),
        (
            format!("-p {closed} -a secret"),
            &format!("PING\nconnect 127.0.0.1 {port}\nPING\n"),
        ),
    ] {
        let words: Vec<String> = split(&line)
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        let words = [
            vec!["--no-auth-warning"],
            words.iter().map(String::as_str).collect(),
        ]
        .concat();
        let [real, own] =
            ["redis-cli", &ours].map(|program| run(program, &server, &words, input).all());
        assert_eq!(own, real, "{line}");
    }
    // Here redis-cli would flush database 0.
    for database in ["99", "x"] {
        let flush = ["-a", "secret", "-n", database, "FLUSHDB"];
        assert_eq!(run(&ours, &server, &flush, "").status.code(), Some(1));
    }
}

#[test]
fn each_subcommand_takes_a_url() {
    let server = Server::start(&["--requirepass", "secret"]);
    let dir = TempDir::new().expect("a folder");
    for (line, rest, code, said) in [
        ("status", "/1", 0, "ok"),
        ("healthcheck", "", 0, ""),
        ("events", "", 0, "started"),
        ("cluster status", "", 1, "cluster"),
        ("export keys.rdb", "/0", 0, ""),
        ("export keys.rdb", "/1", 1, "remove the database"),
        ("import keys.rdb", "/1", 1, "remove the database"),
    ] {
        let url = format!("redis://:secret@localhost:{}{rest}", server.port());
        let mut command = Command::new(larder_path());
        command.current_dir(&dir).args(line.split(' '));
        let finished = tool::run(command.args(["-u", &url]), b"");
        assert!(
            finished.status.code() == Some(code) && finished.all().contains(said),
            "{line}: {}",
            finished.all()
        );
    }
}

#[test]
fn under_its_own_name_an_error_is_the_exit_code() {
    let dir = TempDir::new().expect("a folder");
    let server = Server::start(&[
        "--requirepass",
        "secret",
        "--user",
        "ann on >hers ~* +get +select",
    ]);
    let url = format!("redis://ann:hers@localhost:{}/2", server.port());
    for (arguments, input, code, said) in [
        (&["PING"][..], "", 1, "NOAUTH"),
        (&["-a", "wrong", "PING"], "", 1, "AUTH failed: WRONGPASS"),
        (
            &["-a", "secret", "-n", "2", "SET", "key", "value"],
            "",
            0,
            "OK",
        ),
        (
            &["-a", "secret", "-n", "99", "FLUSHDB"],
            "",
            1,
            "SELECT 99 failed",
        ),
        (&["-u", &url, "GET", "key"], "", 0, "value"),
        (
            &["--user", "ann", "-a", "hers", "DEL", "key"],
            "",
            1,
            "NOPERM",
        ),
        (
            &["-a", "secret"],
            "NOSUCH\nFLUSHALL\n",
            1,
            "unknown command",
        ),
        (
            &["-a", "secret"],
            "SET a \"b\nFLUSHALL\n",
            1,
            "line 1: Invalid argument(s)",
        ),
        (&["-a", "secret", "-n", "2", "DBSIZE"], "", 0, "\n1\n"),
        (&["--nosuch"], "", 1, "see `larder help cli`"),
        (&["--cacert", "file", "PING"], "", 1, "need --tls"),
    ] {
        let finished = run(larder_path(), &server, arguments, input);
        assert!(
            finished.status.code() == Some(code) && finished.all().contains(said),
            "{}",
            finished.all()
        );
    }
    // Health checks without the password rely on this.
    assert!(run(&link(&dir), &server, &["ping"], "").status.success());
    assert!(
        run(larder_path(), &server, &["-a", "secret", "SHUTDOWN"], "")
            .status
            .success()
    );
    assert_eq!(
        run(larder_path(), &server, &["PING"], "").status.code(),
        Some(1)
    );
}

#[test]
fn the_prompt_shows_the_state_and_survives_a_lost_connection() {
    if !tool::is_installed("script", &["--version"]) {
        return;
    }
    let server = Server::start(&[]);
    let mut command = in_terminal(&format!(
        "{larder} cli -p {}",
        server.port(),
        larder = larder_path()
    ));
    command.env("TERM", "dumb");
    let typed = "SELECT 2\nMULTI\nSET key 1\nEXEC\nCLIENT KILL SKIPME no TYPE normal\nPING\nINCR key\nQUIT\n";
    let finished = tool::run(&mut command, typed.as_bytes());
    assert!(finished.status.success(), "{}", finished.all());
    for part in [
        "[2]> ",
        "[2](TX)> ",
        "1) OK",
        "Error: ",
        "not connected> ",
        "(integer) 2",
    ] {
        assert!(
            finished.stdout.contains(part),
            "no {part:?} in {}",
            finished.all()
        );
    }
}

#[test]
fn help_has_the_syntax_and_needs_no_server() {
    let dir = TempDir::new().expect("a folder");
    let ours = link(&dir);
    for (words, expected) in [
        (&["getlease"][..], "GETLEASE key "),
        (&["PREFIX"], "\nPREFIX STATS [prefix]\n    Returns "),
        (&["client", "setname"], "CLIENT SETNAME connection-name\n"),
        (&["@hash"], "\nHSETNX key field value\n"),
        (&["nosuch"], "There is no command 'nosuch'"),
        (&[], "Tab completes"),
    ] {
        let own = tool::run(
            Command::new(larder_path())
                .args(["cli", "-s", "/none", "help"])
                .args(words),
            b"",
        );
        let borrowed = tool::run(
            Command::new(&ours)
                .args(["-s", "/none", "help"])
                .args(words),
            b"",
        );
        let typed = format!("help {}\n", words.join(" "));
        let from_input = tool::run(Command::new(&ours).args(["-s", "/none"]), typed.as_bytes());
        for finished in [own, borrowed, from_input] {
            assert!(finished.stdout.contains(expected), "{}", finished.all());
        }
    }
}

#[test]
fn tab_completes_commands_subcommands_and_options() {
    if !tool::is_installed("script", &["--version"]) {
        return;
    }
    let server = Server::start(&[]);
    let output = NamedTempFile::new().expect("a file");
    let dir = TempDir::new().expect("a folder");
    let mut command = in_terminal(&format!("{} -p {}", link(&dir), server.port()));
    let mut client = Background::start(
        command
            .stdin(Stdio::piped())
            .stdout(output.reopen().expect("a file")),
    );
    let mut keyboard = client.0.stdin.take().expect("a pipe");
    let printed = || fs::read_to_string(&output).expect("the output");
    // The editor has the terminal only while it shows a prompt.
    wait_until("the first prompt", || printed().contains("> "));
    for (typed, reply) in [
        ("incrbyf\t number 1.5\r", "\"1.5\""),
        ("SET number 2 KEEPT\t\r", "OK"),
        ("object enc\t number\r", "\"int\""),
        ("help getle\t\r", "GETLEASE key "),
    ] {
        keyboard
            .write_all(typed.as_bytes())
            .expect("the client runs");
        wait_until(reply, || {
            printed()
                .split_once(reply)
                .is_some_and(|(_, rest)| rest.contains("> "))
        });
    }
}

#[test]
fn prefix_stats_is_a_table_only_in_a_terminal() {
    if !tool::is_installed("script", &["--version"]) {
        return;
    }
    let dir = TempDir::new().expect("a folder");
    let server = Server::start(&[]);
    server
        .connect()
        .check_all("PREFIX SET page: TTL 900 => OK\nGET page:1 => nil\nSET page:1 v => OK");
    let shown = |program: &str| {
        let line = format!("{program} -p {} prefix stats", server.port());
        tool::run(&mut in_terminal(&line), b"").stdout
    };
    for protocol in ["-2", "-3"] {
        let table = shown(&format!("{larder} cli {protocol}", larder = larder_path()));
        let cells: Vec<Vec<&str>> = table
            .lines()
            .map(|line| line.split_whitespace().take(5).collect())
            .collect();
        let expected = [
            ["prefix", "source", "hits", "misses", "keys"],
            ["\"page:\"", "rule", "0", "1", "1"],
        ];
        assert_eq!(cells[..2], expected, "{table}");
    }
    for program in [
        link(&dir),
        format!("{larder} cli --no-raw", larder = larder_path()),
    ] {
        assert!(shown(&program).contains("1) \"prefix\""), "{program}");
    }
    assert!(
        shown(&format!("{larder} cli --raw", larder = larder_path()))
            .contains("prefix\r\npage:\r\n")
    );
    assert!(
        run(larder_path(), &server, &["PREFIX", "STATS"], "")
            .stdout
            .starts_with("prefix\npage:\n")
    );
}

#[test]
fn a_terminal_gets_control_characters_only_with_raw() {
    if !tool::is_installed("script", &["--version"]) {
        return;
    }
    let server = Server::start(&[]);
    server
        .connect()
        .check(r#"SET key "\x1b]0;title\x07\xc2\x9b""#, "OK");
    let shown = |words: &str| {
        tool::run(
            &mut in_terminal(&format!(
                "{larder} cli -p {} {words}",
                server.port(),
                larder = larder_path()
            )),
            b"",
        )
        .stdout
    };
    let as_reply =
        |kind: &str| format!("EVAL 'return {{{kind}=redis.call(\"get\", KEYS[1])}}' 1 key");
    for words in [as_reply("ok"), as_reply("err"), "--json GET key".to_owned()] {
        let text = shown(&words);
        assert!(
            text.contains("title") && !text.contains(['\x1b', '\x07', '\u{9b}']),
            "{words}: {text:?}"
        );
    }
    assert!(shown("--raw GET key").contains("\x1b]0;title\x07\u{9b}"));
}

#[test]
fn a_subscription_prints_its_messages() {
    let server = Server::start(&[]);
    for protocol in ["-2", "-3"] {
        let output = NamedTempFile::new().expect("a file");
        let mut command = Command::new(larder_path());
        command.args([
            "cli",
            protocol,
            "-p",
            &server.port(),
            "SUBSCRIBE",
            &format!("news{protocol}"),
        ]);
        let _subscriber = Background::start(command.stdout(output.reopen().expect("a file")));
        wait_until("the client listens", || {
            server
                .connect()
                .line(&format!("PUBLISH news{protocol} hello"))
                .to_string()
                == "1"
        });
        let expected = format!("subscribe\nnews{protocol}\n1\nmessage\nnews{protocol}\nhello\n");
        wait_until("it prints the message", || {
            fs::read_to_string(&output).is_ok_and(|text| text == expected)
        });
    }
}
