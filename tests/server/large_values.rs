//! Large values: their writers take turns within `maxmemory-clients`, and each value is read into the memory that keeps it.

use std::fs;
use std::thread;

use crate::support::client::{Client, encode};
use crate::support::frame::Frame;
use crate::support::server::{Server, wait_until};

const MEGABYTE: usize = 1 << 20;
/// The part of a request that [`begin_write`] sends. It is enough for an admission, and fits the buffers of a socket.
const BEGINNING_BYTES: usize = 32 * 1024;

fn set_request(key: &str, value_bytes: usize) -> Vec<u8> {
    encode(&[b"SET".as_slice(), key.as_bytes(), &vec![b'x'; value_bytes]])
}

/// Sends the beginning of a request, and waits until the server has read it. Returns the connection and its id.
fn begin_write(server: &Server, request: &[u8]) -> (Client, i64) {
    let mut client = server.connect();
    let id = client.line("CLIENT ID").integer();
    client.send_raw(&request[..BEGINNING_BYTES]);
    let mut observer = server.connect();
    wait_until("the beginning has arrived", || {
        let line = observer.line(&format!("CLIENT LIST ID {id}")).text();
        let bytes =
            line.split(' ').find_map(|pair| pair.strip_prefix("qbuf=")).expect("the client is listed");
        bytes.parse::<usize>().expect("a number") >= BEGINNING_BYTES / 2
    });
    (client, id)
}

/// Each of `clients` connections sends the request `repeats` times, and expects OK.
fn write_together(server: &Server, request: &[u8], clients: usize, repeats: usize) {
    thread::scope(|scope| {
        for _ in 0..clients {
            let mut client = server.connect();
            scope.spawn(move || {
                for _ in 0..repeats {
                    client.send_raw(request);
                    client.expect("OK");
                }
            });
        }
    });
}

#[track_caller]
fn assert_no_client_was_evicted(server: &Server) {
    let stats = server.connect().line("INFO stats").text();
    assert!(stats.contains("evicted_clients:0\r"), "{stats}");
}

/// Minor page faults of the server since its start.
fn page_faults(server: &Server) -> usize {
    let stat = fs::read_to_string(format!("/proc/{}/stat", server.pid())).expect("a running server");
    let (_, fields) = stat.rsplit_once(") ").expect("the name of the program");
    fields.split(' ').nth(7).expect("minflt").parse().expect("a number")
}

#[test]
fn eight_clients_write_values_of_31_megabytes() {
    let server = Server::start(&["--maxmemory", "1gb"]);
    write_together(&server, &set_request("key", 31 * MEGABYTE), 8, 4);
    assert_no_client_was_evicted(&server);
}

#[test]
fn a_value_above_the_limit_is_accepted() {
    let server = Server::start(&["--maxmemory", "64mb", "--maxmemory-clients", "2mb"]);
    let mut client = server.connect();
    let value: Vec<u8> = (0..8 * MEGABYTE).map(|at| (at % 251) as u8).collect();
    let request = encode(&[b"SET".as_slice(), b"key", &value, b"EX", b"1000"]);
    client.send_raw(&request.repeat(2));
    client.expect("OK");
    client.expect("OK");
    assert_no_client_was_evicted(&server);
    client.check("CLIENT NO-EVICT on", "OK");
    assert!(client.line("GET key") == Frame::Bulk(value));
}

#[test]
fn requests_with_several_large_values_do_not_block_each_other() {
    let server = Server::start(&["--maxmemory-clients", "4mb"]);
    let value = vec![b'x'; MEGABYTE];
    write_together(&server, &encode(&[b"MSET".as_slice(), b"a", &value, b"b", &value, b"c", &value]), 6, 3);
    assert_no_client_was_evicted(&server);
}

#[test]
fn a_stalled_writer_loses_its_turn_and_may_still_finish() {
    let server = Server::start(&["--maxmemory-clients", "8mb"]);
    let request = set_request("key", 6 * MEGABYTE);
    let (mut stalled, _) = begin_write(&server, &request);
    write_together(&server, &request, 1, 1);
    stalled.send_raw(&request[BEGINNING_BYTES..]);
    stalled.expect("OK");
}

#[test]
fn writers_that_leave_or_are_killed_make_room() {
    let server = Server::start(&["--maxmemory-clients", "8mb"]);
    let request = set_request("key", 6 * MEGABYTE);
    let (admitted, _) = begin_write(&server, &request);
    let (mut killed, id) = begin_write(&server, &request);
    drop(begin_write(&server, &request));
    server.connect().check(&format!("CLIENT KILL ID {id}"), "1");
    assert!(killed.is_closed_by_server());
    drop(admitted);
    write_together(&server, &request, 1, 1);
}

#[test]
fn a_waiting_writer_does_not_prevent_the_shutdown() {
    let mut server = Server::start(&["--maxmemory-clients", "8mb"]);
    let request = set_request("key", 6 * MEGABYTE);
    let _writers = [(); 3].map(|()| begin_write(&server, &request));
    assert!(server.terminate().success());
}

#[test]
fn an_admitted_length_evicts_no_key_and_no_client() {
    let server = Server::start(&["--maxmemory", "32mb"]);
    let mut client = server.connect();
    client.check("SETRANGE kept 8000000 x", "8000001");
    let _writer = begin_write(&server, &set_request("key", 30 * MEGABYTE));
    client.check("EXISTS kept", "1");
    assert_no_client_was_evicted(&server);
}

/// A value that is copied, or whose buffer grows in steps, takes new pages for almost half of its bytes.
#[test]
fn overwritten_values_reuse_their_pages() {
    const WRITES: usize = 100;
    const PAGE_BYTES: usize = 4096;
    let server = Server::start(&["--maxmemory", "1gb", "--threads", "1"]);
    for value_bytes in [MEGABYTE, 4 * MEGABYTE] {
        let request = set_request("key", value_bytes);
        write_together(&server, &request, 1, 4);
        let before = page_faults(&server);
        write_together(&server, &request, 1, WRITES);
        let faults = page_faults(&server) - before;
        let pages = WRITES * value_bytes / PAGE_BYTES;
        assert!(faults < pages / 4, "{faults} page faults for {pages} pages");
    }
}
