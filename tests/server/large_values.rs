//! Large requests and replies: their clients take turns within `maxmemory-clients`.

use std::thread;

use crate::support::client::{Client, encode};
use crate::support::documents::count;
use crate::support::frame::Frame;
use crate::support::server::{Server, wait_until};

const MEGABYTE: usize = 1 << 20;
/// The part of a request that [`begin_write`] sends. It fits the buffers of a socket.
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
fn a_stalled_writer_delays_no_other_and_may_still_finish() {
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
fn an_announced_length_evicts_no_key_and_no_client() {
    let server = Server::start(&["--maxmemory", "32mb"]);
    let mut client = server.connect();
    client.check("SETRANGE kept 8000000 x", "8000001");
    let _writer = begin_write(&server, &set_request("key", 30 * MEGABYTE));
    client.check("EXISTS kept", "1");
    assert_no_client_was_evicted(&server);
}

/// A server whose memory is full of values of 10 KB, and a request that reads `megabytes` of them.
fn full_server(megabytes: usize) -> (Server, Vec<u8>) {
    let server = Server::start(&["--maxmemory", "64mb", "--compression", "no"]);
    let mut client = server.connect();
    for number in 0..7000 {
        client.check(&format!("SETRANGE key:{number} 9999 x"), "10000");
    }
    client.check("TOUCH key:6999", "1");
    (server, encode(&[vec!["MGET"], vec!["key:6999"; 100 * megabytes]].concat()))
}

#[test]
fn readers_of_one_large_value_are_not_charged_for_it() {
    let server = Server::start(&["--maxmemory", "32mb", "--compression", "no"]);
    write_together(&server, &set_request("key", 10 * MEGABYTE), 1, 1);
    let mut readers: Vec<Client> = (0..20).map(|_| server.connect()).collect();
    for reader in &mut readers {
        reader.send_line("GET key");
    }
    let mut observer = server.connect();
    wait_until("all have their reply", || count(&mut observer, "keyspace_hits") == 20);
    assert!(count(&mut observer, "mem_ledger_clients") < MEGABYTE);
    observer.check("DEL key", "1");
    wait_until("the value counts once", || {
        (count(&mut observer, "mem_ledger_clients") + MEGABYTE / 2) / MEGABYTE == 10
    });
    for reader in &mut readers {
        assert_eq!(reader.receive().text().len(), 10 * MEGABYTE);
    }
}

#[test]
fn large_replies_wait_for_each_other_and_evict_nothing() {
    let (server, request) = full_server(3);
    let keys = server.connect().line("DBSIZE").integer();
    let mut clients: Vec<Client> = (0..40).map(|_| server.connect()).collect();
    for client in &mut clients {
        client.send_raw(&request.repeat(3));
    }
    thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| {
                for _ in 0..3 {
                    assert_eq!(client.receive().items().len(), 300);
                }
            });
        }
    });
    // The last write may have left an excess.
    assert!(server.connect().line("DBSIZE").integer() >= keys - 2);
}

#[test]
fn a_reply_above_the_margin_takes_its_memory_from_the_keys() {
    let (server, request) = full_server(30);
    let mut client = server.connect();
    client.send_raw(
        &[b"MULTI\r\n".as_slice(), &b"GET key:6999\r\n".repeat(3000), b"EXEC\r\n", &request].concat(),
    );
    for _ in 0..=3000 {
        client.receive();
    }
    for _ in 0..2 {
        assert_eq!(
            client.receive().items().iter().map(|value| value.text().len()).sum::<usize>(),
            30_000_000
        );
    }
}

#[test]
fn what_can_never_fit_gets_an_error_and_changes_nothing() {
    let (server, read) = full_server(100);
    let keys = server.connect().line("DBSIZE").integer();
    let mut client = server.connect();
    for request in [read, set_request("key", 70 * MEGABYTE)] {
        client.send_raw(&request);
        let reply = client.receive().to_string();
        assert!(reply.starts_with("-OOM") && reply.contains("maxmemory-clients"), "{reply}");
    }
    assert!(server.connect().line("DBSIZE").integer() >= keys - 2);
}

#[test]
fn only_clients_without_progress_are_disconnected() {
    let (server, request) = full_server(9);
    let mut observer = server.connect();
    let _stalled = [(); 2].map(|()| {
        let mut client = server.connect();
        client.send_raw(&request);
        client
    });
    wait_until("they hold the memory", || count(&mut observer, "mem_ledger_clients") > 15 * MEGABYTE);
    observer.send_raw(&request);
    assert_eq!(observer.receive().items().len(), 900);
    assert!(count(&mut observer, "evicted_clients") > 0);
    wait_until("the log says why", || server.output().contains("maxmemory-clients"));
}

/// No wait can end by a timeout here.
#[test]
fn silent_writers_delay_no_request_that_fits() {
    let server = Server::start_with_stopped_clock(&["--maxmemory", "256mb"]);
    let request = set_request("key", 100 * MEGABYTE);
    let _silent: Vec<_> = (0..30).map(|_| begin_write(&server, &request)).collect();
    write_together(&server, &set_request("key", 5 * MEGABYTE), 2, 2);
    assert_no_client_was_evicted(&server);
}

#[test]
fn the_limit_for_scripts_grows_with_maxmemory() {
    let server = Server::start(&["--maxmemory", "1gb"]);
    let script = "local kept = {} for at = 1, 100 do kept[at] = ('x'):rep(1e6 + at) end return #kept";
    assert_eq!(server.connect().cmd(&["EVAL", script, "0"]).to_string(), "100");
}

#[test]
fn a_turn_evicts_no_client_that_has_got_its_memory() {
    let (server, request) = full_server(15);
    let mut client = server.connect();
    client.check("CONFIG SET maxmemory 90mb", "OK");
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                let mut reader = server.connect();
                for _ in 0..3 {
                    reader.send_raw(&request);
                    assert_eq!(reader.receive().items().len(), 1500);
                }
            });
        }
    });
}

#[test]
fn keys_are_evicted_only_for_bytes_that_have_arrived() {
    let (server, _) = full_server(0);
    let mut observer = server.connect();
    let keys = observer.line("DBSIZE").integer();
    let mut writer = server.connect();
    writer.send_raw(&set_request("key", 62 * MEGABYTE)[..9 * MEGABYTE]);
    wait_until("they have arrived", || count(&mut observer, "total_net_input_bytes") > 9 * MEGABYTE);
    assert!(observer.line("DBSIZE").integer() >= keys - 2);
}

#[test]
fn a_pause_of_writes_delays_no_large_read() {
    let (server, request) = full_server(12);
    let mut client = server.connect();
    client.check("CLIENT PAUSE 3600000 WRITE", "OK");
    client.send_raw(&request);
    assert_eq!(client.receive().items().len(), 1200);
}

#[test]
fn no_key_is_evicted_for_an_argument_that_will_not_be_stored() {
    let (server, _) = full_server(0);
    let mut observer = server.connect();
    let keys = observer.line("DBSIZE").integer();
    let argument = "k".repeat(60 * MEGABYTE);
    for (rules, start) in [
        ("~* +@read", "SET key"),
        ("~* +@read", "PFCOUNT"),
        ("~* +@read +eval", "EVAL return 0"),
        ("%R~* +@all", "SET key"),
        ("~* +@all", "WATCH"),
    ] {
        observer.check(&format!("ACL SETUSER reader reset on nopass {rules}"), "OK");
        let request = encode(&start.split(' ').chain([argument.as_str()]).collect::<Vec<_>>());
        let mut client = server.connect();
        client.check("AUTH reader any", "OK");
        client.send_raw(&request);
        assert!(client.receive().is_error());
        assert!(observer.line("DBSIZE").integer() >= keys - 2);
    }
}

#[test]
fn the_turn_ends_although_the_next_request_has_begun() {
    let server = Server::start(&["--maxmemory", "64mb", "--maxmemory-clients", "2mb"]);
    let mut observer = server.connect();
    // A blocked client takes all the room, and is never disconnected for a lack of progress.
    let mut blocked = server.connect();
    blocked.send(&["BLPOP", &"k".repeat(600_000), "0"]);
    wait_until("it holds the memory", || {
        count(&mut observer, "blocked_clients") == 1 && count(&mut observer, "mem_ledger_clients") > MEGABYTE
    });
    let mut streaming = server.connect();
    let name = "k".repeat(1000);
    streaming.send_raw(
        &[
            encode(&[vec!["EXISTS"], vec![&name; 1200]].concat()),
            set_request("next", 100_000)[..90_000].to_vec(),
        ]
        .concat(),
    );
    streaming.expect("0");
    observer.send_raw(&set_request("key", 2 * MEGABYTE));
    observer.expect("OK");
    assert_no_client_was_evicted(&server);
}
