//! Large requests and replies: keys give way to them, up to half of `maxmemory`, and then the
//! largest clients do.

use support::client::{Client, encode};
use support::documents::count;
use support::full_cache::{
    assert_promised_peak, fill, read_and_write_large_values, read_in_one_pipeline,
};
use support::server::{Server, wait_until};

const MEGABYTE: usize = 1 << 20;

fn set_request(key: &str, value_bytes: usize) -> Vec<u8> {
    encode(&[b"SET".as_slice(), key.as_bytes(), &vec![b'x'; value_bytes]])
}

fn start_full(maxmemory: &str) -> Server {
    let server = Server::start(&["--maxmemory", maxmemory, "--compression", "no"]);
    fill(&mut server.connect(), &mut server.connect());
    server
}

#[test]
fn many_readers_and_writers_of_large_values_are_served() {
    let server = start_full("512mb");
    read_and_write_large_values(server.address());
    assert_promised_peak(&mut server.connect());
}

#[test]
fn a_long_pipeline_of_reads_gets_all_replies_within_the_bound() {
    let server = start_full("166mb");
    read_in_one_pipeline(&mut server.connect(), 150_000);
    assert_promised_peak(&mut server.connect());
}

/// With a much smaller limit, the 32 MB of the bound would hide a copy.
#[test]
fn a_request_or_reply_of_an_eighth_of_the_limit_stays_within_the_bound() {
    const PARTS: usize = 32_000;
    let server = start_full("256mb");
    let mut client = server.connect();
    let part = "x".repeat(1024);
    let value = part.repeat(PARTS);
    let keys: Vec<String> = (0..PARTS).map(|number| format!("k{number}")).collect();

    for request in [
        ["MSET"]
            .into_iter()
            .chain(keys.iter().flat_map(|key| [key.as_str(), &part]))
            .collect(),
        vec!["SET", "part", &part],
        [vec!["MGET"], vec!["part"; PARTS]].concat(),
        vec!["SET", "string", &value],
        vec!["RPUSH", "list", &value],
        vec!["LPOP", "list"],
        vec!["EVAL", "return #ARGV[1]", "0", &value[..value.len() / 2]],
        vec!["MULTI"],
        vec!["SET", "queued", &value],
        vec!["EXEC"],
    ] {
        let reply = client.cmd(&request);
        assert!(!reply.is_error(), "{}: {reply}", request[0]);
        assert_promised_peak(&mut server.connect());
    }
}

#[test]
fn a_value_above_the_margin_evicts_keys_only_as_it_arrives() {
    const BEGINNING_BYTES: usize = 32 * 1024;
    let server = start_full("64mb");
    let mut observer = server.connect();
    let keys = observer.line("DBSIZE").integer();
    let request = set_request("key", 30 * MEGABYTE);

    let mut writer = server.connect();
    writer.send_raw(&request[..BEGINNING_BYTES]);
    wait_until("the beginning has arrived", || {
        observer
            .line("CLIENT LIST")
            .text()
            .contains(&format!(" qbuf={BEGINNING_BYTES} "))
    });
    // The last write may have left an excess.
    assert!(observer.line("DBSIZE").integer() >= keys - 2);

    writer.send_raw(&request[BEGINNING_BYTES..]);
    writer.expect("OK");
    writer.check("EXISTS key", "1");
    assert!(
        observer.line("DBSIZE").integer() > keys * 45 / 100,
        "the value has counted twice"
    );
}

/// A server whose memory is full of values of 10 KB, and a request that reads `megabytes` of them.
fn full_server(megabytes: usize) -> (Server, Vec<u8>) {
    let server = Server::start(&["--maxmemory", "64mb", "--compression", "no"]);
    let mut client = server.connect();
    for number in 0..7000 {
        client.check(&format!("SETRANGE key:{number} 9999 x"), "10000");
    }
    client.check("TOUCH key:6999", "1");
    (
        server,
        encode(&[vec!["MGET"], vec!["key:6999"; 100 * megabytes]].concat()),
    )
}

#[test]
fn readers_of_one_large_value_are_not_charged_for_it() {
    let server = Server::start(&["--maxmemory", "32mb", "--compression", "no"]);
    assert_eq!(
        server
            .connect()
            .cmd(&["SET", "key", &"x".repeat(10 * MEGABYTE)])
            .text(),
        "OK"
    );
    let mut readers: Vec<Client> = (0..20).map(|_| server.connect()).collect();
    for reader in &mut readers {
        reader.send_line("GET key");
    }
    let mut observer = server.connect();
    wait_until("all have their reply", || {
        count(&mut observer, "keyspace_hits") == 20
    });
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
fn a_reply_above_the_margin_takes_its_memory_from_the_keys() {
    let (server, request) = full_server(30);
    let mut client = server.connect();
    client.send_raw(
        &[
            b"MULTI\r\n".as_slice(),
            &b"GET key:6999\r\n".repeat(3000),
            b"EXEC\r\n",
            &request,
        ]
        .concat(),
    );
    for _ in 0..=3000 {
        client.receive();
    }
    for _ in 0..2 {
        assert_eq!(
            client
                .receive()
                .items()
                .iter()
                .map(|value| value.text().len())
                .sum::<usize>(),
            30_000_000
        );
    }
}

#[test]
fn what_can_never_fit_gets_an_error_and_changes_nothing() {
    let (server, read) = full_server(100);
    let keys = server.connect().line("DBSIZE").integer();
    let mut client = server.connect();
    for request in [read, set_request("key", 33 * MEGABYTE)] {
        client.send_raw(&request);
        let reply = client.receive().to_string();
        assert!(
            reply.starts_with("-OOM") && reply.contains("maxmemory-clients"),
            "{reply}"
        );
    }
    assert!(server.connect().line("DBSIZE").integer() >= keys - 2);
}

#[test]
fn the_replies_end_behind_the_error_although_the_client_goes_on_sending() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut client = server.connect();
    // The value never arrives, so the end cannot come from a pause behind the request.
    client.send_raw(&set_request("key", 33 * MEGABYTE)[..MEGABYTE]);
    assert!(client.reply().to_string().starts_with("-OOM"));
    assert!(client.is_closed_by_server());

    // The server has not given up on a silent client: it still takes the rest of the input.
    client.send_raw(&vec![b'x'; 32 * MEGABYTE]);
}

/// The client is still sending when the server learns that.
#[test]
fn input_that_turns_out_too_long_gets_the_error_and_does_not_run() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let value = "x".repeat(10_000);
    let arguments = encode(&[vec!["RPUSH", "key"], vec![&value; 7000]].concat());
    let transaction = [
        encode(&["MULTI"]),
        set_request("key", 10_000).repeat(7000),
        encode(&["EXEC"]),
    ]
    .concat();

    for input in [arguments, transaction] {
        let mut client = server.connect();
        client.send_raw(&input);
        let error = std::iter::repeat_with(|| client.reply())
            .find(|reply| reply.is_error())
            .expect("an error");
        assert!(error.to_string().contains("'maxmemory-clients'"), "{error}");
        assert!(client.is_closed_by_server());
        server.connect().check("DBSIZE", "0");
    }
}

#[test]
fn without_eviction_a_request_above_the_margin_gets_an_error() {
    let (server, read) = full_server(30);
    let mut client = server.connect();
    client.check("CONFIG SET maxmemory-policy noeviction", "OK");
    for request in [read, set_request("key", 30 * MEGABYTE)] {
        client.send_raw(&request);
        let reply = client.receive().to_string();
        assert!(
            reply.starts_with("-OOM") && reply.contains("maxmemory-clients"),
            "{reply}"
        );
    }
}

#[test]
fn unread_replies_cost_half_of_the_keys_and_then_their_connections() {
    let (server, request) = full_server(15);
    let mut observer = server.connect();
    let keys = observer.line("DBSIZE").integer();

    let mut deaf = [(); 8].map(|()| server.connect());
    for client in &mut deaf {
        client.send_raw(&request);
    }
    wait_until("the log names the limit", || {
        server.output().contains("maxmemory-clients")
    });
    wait_until("clients are disconnected", || {
        count(&mut observer, "evicted_clients") > 0
    });

    let kept_percent = observer.line("DBSIZE").integer() * 100 / keys;
    assert!(
        (40..70).contains(&kept_percent),
        "{kept_percent} % of the keys are left"
    );
}

#[test]
fn the_limit_for_scripts_grows_with_maxmemory() {
    let server = Server::start(&["--maxmemory", "1gb"]);
    let script =
        "local kept = {} for at = 1, 100 do kept[at] = ('x'):rep(1e6 + at) end return #kept";
    assert_eq!(
        server.connect().cmd(&["EVAL", script, "0"]).to_string(),
        "100"
    );
}

#[test]
fn a_pause_of_writes_delays_no_large_read() {
    let (server, request) = full_server(12);
    let mut client = server.connect();
    client.check("CLIENT PAUSE 3600000 WRITE", "OK");
    client.send_raw(&request);
    assert_eq!(client.receive().items().len(), 1200);
}
