//! A server counts each error that a client gets once, and no error that stays within it.

use std::process::Command;

use support::client::Client;
use support::error_stats::{ErrorStats, error_stats};
use support::program::larder_path;
use support::server::{Server, wait_until};
use support::tool;

#[track_caller]
fn assert_counted(client: &mut Client, expected: &[(&str, u64)], what: &str) {
    let expected: ErrorStats = expected
        .iter()
        .map(|(code, count)| ((*code).to_owned(), *count))
        .collect();
    assert_eq!(error_stats(client), expected, "{what}");
    client.check("CONFIG RESETSTAT", "OK");
}

#[test]
fn errors_of_transactions_and_scripts_count_as_in_redis() {
    let failing = "redis.pcall('LPOP', 'text')";
    let eval = |script: &str| format!("EVAL \"{script}\" 0");
    let cases: [(String, &[(&str, u64)]); 9] = [
        (
            "NOSUCH; GET; LPOP text".into(),
            &[("ERR", 2), ("WRONGTYPE", 1)],
        ),
        (
            "MULTI; LPOP text; GET text; INCR text; EXEC".into(),
            &[("ERR", 1), ("WRONGTYPE", 1)],
        ),
        ("MULTI; GET; EXEC".into(), &[("ERR", 1), ("EXECABORT", 1)]),
        ("MULTI; EXEC surplus".into(), &[("EXECABORT", 1)]),
        (
            eval("return redis.call('LPOP', 'text')"),
            &[("WRONGTYPE", 1)],
        ),
        (eval(&format!("return {failing}")), &[("WRONGTYPE", 1)]),
        (eval(&format!("{failing} return 1")), &[("WRONGTYPE", 1)]),
        (
            eval(&format!("{failing} return {{err = 'WRONGTYPE again'}}")),
            &[("WRONGTYPE", 2)],
        ),
        (
            eval(&format!("return {{1, {{{{err = 'OWN x'}}, {failing}}}}}")),
            &[("OWN", 1), ("WRONGTYPE", 1)],
        ),
    ];
    for server in [Some(Server::start(&[])), Server::start_redis(&[])]
        .into_iter()
        .flatten()
    {
        let mut client = server.connect();
        client.check_all("SET text a => OK\nCONFIG RESETSTAT => OK");
        for (requests, expected) in &cases {
            for request in requests.split("; ") {
                client.line(request);
            }
            assert_counted(&mut client, expected, requests);
        }
    }
}

#[test]
fn errors_outside_of_commands_count() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let mut other = server.connect();
    other.send_raw(b"*1\r\n$x\r\n");
    assert!(other.reply().is_error());
    assert_counted(&mut client, &[("ERR", 1)], "a protocol error");

    let mut other = server.connect();
    other.check_all(
        "ACL SETUSER app on nopass +@all ~* => OK\nAUTH app any => OK\nMULTI => OK\nGET k => QUEUED",
    );
    client.check("ACL SETUSER app -get", "OK");
    assert!(other.line("EXEC").items()[0].is_error());
    assert_counted(
        &mut client,
        &[("NOPERM", 1)],
        "a permission that has ended before EXEC",
    );

    let unblock = format!("CLIENT UNBLOCK {} ERROR", other.line("CLIENT ID"));
    other.send_line("BLPOP queue 0");
    wait_until("the client is unblocked", || {
        client.line(&unblock).integer() == 1
    });
    assert!(other.reply().is_error());
    assert_counted(&mut client, &[("UNBLOCKED", 1)], "the end of a wait");

    client.check("CONFIG SET maxclients 2", "OK");
    server
        .connect()
        .expect("-ERR max number of clients reached");
    assert_counted(&mut client, &[("ERR", 1)], "a rejected connection");
}

#[test]
fn errors_that_no_client_gets_do_not_count() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.send_raw(b"NOSUCH\r\nCLIENT REPLY OFF\r\nLPOP\r\nEVALSHA 0 0\r\nCLIENT REPLY ON\r\n");
    assert!(client.reply().is_error());
    client.expect("OK");
    assert_counted(&mut client, &[("ERR", 1)], "dropped replies");

    let mut command = Command::new(larder_path());
    command
        .args(["healthcheck", "-p", &server.port()])
        .env("LARDER_METRICS_PORT", "0");
    let finished = tool::run(&mut command, b"");
    assert!(finished.status.success(), "{}", finished.all());
    assert_counted(&mut client, &[], "a health check");
}
