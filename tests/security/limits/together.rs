//! A large request and the heap of a script meet in a full cache, and stay within the bound together.

use super::{MEGABYTE, peak_bytes};
use crate::support::client::{Client, encode};
use crate::support::compression::NEVER;
use crate::support::server::{Server, wait_until};

const LIMIT_BYTES: usize = 160 * MEGABYTE;
const REQUEST_BYTES: usize = LIMIT_BYTES / 2;
/// Takes all the memory that it gets.
const GREEDY: &str = "local kept = {} for at = 1, 1e6 do kept[at] = ('x'):rep(1e4) .. at end";

/// Its values are just too short for the allocator to release their pages at once.
fn full_server() -> Server {
    let limit = LIMIT_BYTES.to_string();
    let flags = ["--maxmemory", &limit, "--threads", "2", "--busy-reply-threshold", "0"];
    let server = Server::start(&[&flags[..], &NEVER[..]].concat());
    let mut client = server.connect();
    let value = "x".repeat(250_000);
    for number in 0..700 {
        assert!(!client.cmd(&["SET", &format!("fill:{number}"), &value]).is_error());
    }
    server
}

fn wait_for_ledger(server: &Server, bytes: usize) {
    let mut client = server.connect();
    wait_until("the ledger has the memory", || {
        super::growth::info(&mut client, "mem_ledger_clients") >= bytes
    });
}

/// Sends a large request without its end.
fn hold_request(server: &Server) -> Client {
    let mut client = server.connect();
    let request = encode(&["SET", "large", &"x".repeat(REQUEST_BYTES)]);
    client.send_raw(&request[..request.len() - 2]);
    client
}

#[track_caller]
fn check_peak(server: &Server) {
    let bytes = peak_bytes(server.pid());
    assert!(bytes <= LIMIT_BYTES / 4 * 5 + 32 * MEGABYTE, "a peak of {} MB", bytes / MEGABYTE);
}

#[test]
fn a_script_leaves_room_for_a_request_that_is_being_read() {
    let server = full_server();
    let _client = hold_request(&server);
    wait_for_ledger(&server, REQUEST_BYTES);
    check_peak(&server);
    let reply = server.connect().cmd(&["EVAL", GREEDY, "0"]).to_string();
    assert!(reply.contains("lua-memory-limit"), "{reply}");
    check_peak(&server);
}

#[test]
fn a_request_makes_room_for_a_script_that_is_running() {
    let server = full_server();
    let mut script = server.connect();
    script.send(&[
        "EVAL",
        "local kept = {} for at = 1, 2800 do kept[at] = ('x'):rep(1e4) .. at end while true do end",
        "0",
    ]);
    wait_for_ledger(&server, 28_000_000);
    let _client = hold_request(&server);
    wait_for_ledger(&server, 28_000_000 + REQUEST_BYTES);
    check_peak(&server);
    server.connect().check("SCRIPT KILL", "OK");
    assert!(script.reply().is_error());
}
