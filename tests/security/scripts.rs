//! Every script can be ended, whatever it calls.

use crate::support::client::Client;
use crate::support::server::{Server, wait_until};

/// Sends a script, and waits until it runs.
fn start(server: &Server, script: &str) -> Client {
    let mut client = server.connect();
    client.send(&["EVAL", script, "0"]);
    wait_until(script, || server.connect().line("PING").to_string().starts_with("-BUSY"));
    client
}

/// Without checks inside these calls, each script would be deaf for minutes.
#[test]
fn long_calls_can_be_killed() {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    for script in [
        "local t, s = {}, string.rep('x', 500000) for at = 1, 1000000 do t[at] = s end table.sort(t)",
        "local s = string.rep('x', 5000000) while true do s:upper() end",
        "local source = 'if a then ' .. string.rep('elseif a then ', 70000) while true do loadstring(source) end",
    ] {
        let mut client = start(&server, script);
        server.connect().check("SCRIPT KILL", "OK");
        assert!(client.reply().to_string().contains("Script killed"), "{script}");
    }
}

#[test]
fn a_compilation_has_a_time_limit() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    let chain = format!("if a then {} end", "elseif a then ".repeat(400_000));
    assert!(client.cmd(&["SCRIPT", "LOAD", &chain]).to_string().contains("takes too long to compile"));
    let long = format!("local sum = 0\n{} return sum + #KEYS", "sum = sum + 1\n".repeat(10_000));
    assert_eq!(client.cmd(&["EVAL", &long, "1", "key"]).integer(), 10_001);
    let errors =
        [&long, "local sum"].map(|start| client.cmd(&["EVAL", &format!("{start} ("), "0"]).to_string());
    assert!(errors[0].contains("user_script:10002: ") && errors[1].contains("user_script:1: "), "{errors:?}");
    let escape = client.cmd(&["EVAL", &format!("--{}\nreturn debug", "x".repeat(10_000)), "0"]).to_string();
    assert!(escape.contains("nonexistent global variable 'debug'"), "{escape}");
}

#[test]
fn sigterm_does_not_wait_for_an_endless_script() {
    let mut server = Server::start(&["--busy-reply-threshold", "20", "--shutdown-timeout", "3600"]);
    let mut client = start(&server, "while true do end");
    assert!(server.terminate().success());
    assert!(client.reply().to_string().contains("Script killed"));
}
