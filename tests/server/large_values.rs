//! Large requests and replies: keys give way to them, up to half of `maxmemory`, and then the
//! largest clients do.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;

use larder::config::Config;
use support::client::{Client, encode};
use support::documents::count;
use support::embedded::{EmbeddedServer, client_of};
use support::full_cache::{
    DRAINS, assert_promised_peak, drain_large_list, fill, read_and_write_large_values,
    read_in_one_pipeline, receive_one_large_message,
};
use support::limits::peak_bytes;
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
    read_and_write_large_values(server.address(), 20);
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
fn a_message_counts_once_for_all_its_recipients() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut sender = server.connect();
    sender.check("CONFIG SET notify-keyspace-events E$", "OK");
    for (subscription, request) in [
        ("SUBSCRIBE news", ["PUBLISH", "news"].as_slice()),
        ("SUBSCRIBE __keyevent@0__:incrby", &["INCR"]),
        ("CLIENT TRACKING ON BCAST", &["INCR"]),
        ("MONITOR", &["EXISTS"]),
    ] {
        receive_one_large_message(server.address(), subscription, &mut sender, request);
    }
    assert_eq!(count(&mut sender, "evicted_clients"), 0);
}

#[test]
fn a_message_counts_once_for_all_its_patterns() {
    let server = start_full("64mb");
    let subscribe = |stars: usize| {
        let mut client = Client::connect_with_small_segments(server.address()).expect("a client");
        client.line(&format!("PSUBSCRIBE n{}", "*".repeat(stars)));
        client
    };
    let mut subscribers: Vec<Client> = (1..=100).map(subscribe).collect();

    let mut publisher = server.connect();
    let message = "x".repeat(MEGABYTE);
    assert_eq!(publisher.cmd(&["PUBLISH", "news", &message]).integer(), 100);
    for subscriber in &mut subscribers {
        assert!(subscriber.receive().items()[3].text() == message);
    }
    assert_eq!(count(&mut publisher, "evicted_clients"), 0);
}

/// Each request is copied into a collection or a queue, while its buffer is still there.
#[test]
fn crowds_of_large_writes_stay_within_the_container_of_their_limit() {
    let element = "x".repeat(10_000);
    let push = |key: &str| encode(&[vec!["RPUSH", key], vec![&element; 3300]].concat());
    let queued_set = |key: &str| {
        let set = set_request(key, 25 * MEGABYTE);
        [encode(&["MULTI"]), set, encode(&["EXEC"])].concat()
    };

    for requests in [["a", "b", "c"].map(push), ["a", "b", "c"].map(queued_set)] {
        let server = Server::start(&[
            "--maxmemory",
            "70mb",
            "--compression",
            "no",
            "--threads",
            "2",
        ]);
        let program_bytes = peak_bytes(server.pid());
        let mut observer = server.connect();
        fill(&mut server.connect(), &mut observer);

        // A writer may be refused or evicted, so its errors do not matter.
        let address = server.address();
        std::thread::scope(|scope| {
            for request in &requests {
                scope.spawn(move || {
                    let mut stream = TcpStream::connect(address).expect("a connection");
                    let _ = stream.write_all(request);
                    let _ = stream.shutdown(Shutdown::Write);
                    let _ = stream.read_to_end(&mut Vec::new());
                });
            }
        });

        // The container of this limit has 128 MB, also for the program and the kernel.
        let bytes = peak_bytes(server.pid()) - program_bytes;
        assert!(bytes < 110 * MEGABYTE, "a peak of {} MB", bytes / MEGABYTE);
        observer.check("FLUSHALL SYNC", "OK");
        wait_until("no claim is left", || {
            count(&mut observer, "used_memory") < 20 * MEGABYTE
        });
    }
}

#[test]
fn unread_messages_cost_their_subscribers_and_no_keys() {
    const SUBSCRIBERS: usize = 20;
    let server = start_full("64mb");
    let mut publisher = server.connect();
    let keys = publisher.line("DBSIZE").integer();
    let _deaf = [(); SUBSCRIBERS].map(|()| {
        let mut client = server.connect();
        client.line("SUBSCRIBE news");
        client
    });

    let message = "x".repeat(100_000);
    while publisher.cmd(&["PUBLISH", "news", &message]).integer() > 0 {}

    // Their own limit of 32 MB is above the margin, and would not count here.
    assert_eq!(count(&mut publisher, "evicted_clients"), SUBSCRIBERS);
    assert!(publisher.line("DBSIZE").integer() >= keys - 8);
    wait_until("the messages are freed", || {
        count(&mut publisher, "mem_ledger_clients") < MEGABYTE
    });
}

/// A client that sends `request`, and soon stops reading.
fn stall(server: &Server, request: &[u8]) -> Client {
    let mut client = Client::connect_with_small_segments(server.address()).expect("a client");
    // It may be evicted before the end.
    let _ = client.try_send_raw(request);
    client
}

#[test]
fn stalled_subscribers_are_closed_in_place_of_larger_requests() {
    const SUBSCRIBERS: usize = 50;
    let server = start_full("64mb");
    let mut client = server.connect();
    let message = "x".repeat(MEGABYTE);
    let mut subscribers = Vec::new();
    for number in 0..SUBSCRIBERS {
        let channel = number.to_string();
        let mut subscriber = stall(&server, &encode(&["SUBSCRIBE", &channel]));
        subscriber.reply();
        subscribers.push(subscriber);
        assert_eq!(client.cmd(&["PUBLISH", &channel, &message]).integer(), 1);
    }

    let value = message.repeat(2);
    for _ in 0..10 {
        assert_eq!(client.cmd(&["SET", "key", &value]).text(), "OK");
        assert!(client.cmd(&["GET", "key"]).text() == value);
    }
    // The margin has room for the messages of 19.
    let evicted = count(&mut client, "evicted_clients");
    assert!((25..40).contains(&evicted), "{evicted} are evicted");
}

#[test]
fn stalled_readers_and_writers_are_closed_in_place_of_larger_requests() {
    let set = set_request("key", MEGABYTE);
    let read = encode(&["LRANGE", "list", "0", "-1"]);
    let open_transaction = [encode(&["MULTI"]), set.clone()].concat();
    for request in [&read, &open_transaction, &set[..set.len() - 10]] {
        let server = Server::start(&["--maxmemory", "32mb", "--compression", "no"]);
        let mut client = server.connect();
        let element = "x".repeat(10_000);
        client.cmd(&[vec!["RPUSH", "list"], vec![&element; 100]].concat());
        let mut stalled = Vec::new();
        while count(&mut client, "evicted_clients") == 0 {
            stalled.push(stall(&server, request));
        }
        // A stalled client weighs its bytes once more for each second.
        wait_until("they are idle", || {
            client.advance_clock(10_000);
            let list = client.line("CLIENT LIST");
            list.text().matches(" idle=0 ").count() <= 1
        });

        let value = "x".repeat(8 * MEGABYTE);
        assert!(client.cmd(&["ECHO", &value]).text() == value);
    }
}

#[test]
fn a_full_cache_delivers_the_list_that_it_drains() {
    for requests in DRAINS {
        let server = start_full("70mb");
        drain_large_list(&mut server.connect(), requests);
    }
}

#[test]
fn clients_that_can_repeat_their_reads_are_evicted_before_one_that_has_popped() {
    pop_beside_readers(&["LPOP jobs 2500"]);
    // This reply cannot ask for its memory first.
    pop_beside_readers(&["MULTI", "LPOP jobs 2500", "EXEC"]);
}

/// The last reply to `requests` must have the 25 MB of the list `jobs`, although it is read late.
fn pop_beside_readers(requests: &[&str]) {
    let server = Server::start(&["--maxmemory-clients", "40mb"]);
    let mut observer = server.connect();
    let element = "x".repeat(10_000);
    for (list, hundreds) in [("jobs", 25), ("pages", 12)] {
        let push = [vec!["RPUSH", list], vec![&element; 100]].concat();
        for _ in 0..hundreds {
            observer.cmd(&push);
        }
    }

    let mut popper = server.connect();
    for request in requests {
        popper.send_line(request);
    }
    wait_until("the list is popped", || {
        observer.line("EXISTS jobs").integer() == 0
    });
    let _readers = [(); 4].map(|()| {
        let mut reader = server.connect();
        reader.send_line("LRANGE pages 0 -1");
        reader
    });
    wait_until("a client is evicted", || {
        count(&mut observer, "evicted_clients") > 0
    });

    for _ in 1..requests.len() {
        popper.reply();
    }
    let reply = popper.reply();
    let jobs = match reply.items() {
        [only] => only.items(),
        jobs => jobs,
    };
    assert_eq!(jobs.len(), 2500);
}

#[test]
fn nothing_is_removed_for_a_reply_that_can_never_fit() {
    const NO_ROOM: &str = "-OOM the reply would exceed 'maxmemory-clients'";
    let server = Server::start(&["--maxmemory-clients", "8mb", "--lua-memory-limit", "8mb"]);
    let mut client = server.connect();
    let fields: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    for field in &fields {
        let element = field.clone() + &"x".repeat(100_000);
        client.cmd(&["RPUSH", "list", &element]);
        client.cmd(&["SADD", "set", &element]);
        client.cmd(&["ZADD", "zset", "1", &element]);
        client.cmd(&["HSET", "hash", field, &element]);
    }
    client.check("SETRANGE string 9999999 x", "10000000");

    let hgetdel = format!("HGETDEL hash FIELDS 100 {}", fields.join(" "));
    let hgetex = format!("HGETEX hash PXAT 1 FIELDS 100 {}", fields.join(" "));
    let pops = [
        "GETDEL string",
        "GETEX string PXAT 1",
        "GETSET string x",
        "SET string x GET",
        "LPOP list 100",
        "BLMPOP 0 1 list RIGHT COUNT 99",
        "SPOP set 100",
        "SPOP set 99",
        "ZPOPMIN zset 100",
        &hgetdel,
        &hgetex,
    ];
    for pop in pops {
        let reply = client.line(pop).to_string();
        assert!(reply.starts_with(NO_ROOM), "{pop}: {reply:.200}");
    }

    // A transaction that has changed nothing yet fails as a whole.
    client.check_all("MULTI => OK\nLRANGE list 0 -1 => QUEUED\nDEL list => QUEUED");
    assert!(client.line("EXEC").to_string().starts_with(NO_ROOM));

    // So does one that reads too much between other commands and a write.
    for first in ["PING", "SET first 1"] {
        client.check_all(&format!(
            "MULTI => OK\n{first} => QUEUED\nLRANGE list 0 -1 => QUEUED\nDEL list => QUEUED"
        ));
        assert!(client.line("EXEC").to_string().starts_with(NO_ROOM));
    }
    client.check_all(
        "SELECT 1 => OK
         MULTI => OK
         SELECT 0 => QUEUED
         GET string => QUEUED
         DEL string => QUEUED",
    );
    assert!(client.line("EXEC").to_string().starts_with(NO_ROOM));
    client.check_all("EXISTS string => 0\nSELECT 0 => OK\nEXISTS first => 0");

    // A short read of a large key is measured, too, but it is answered and counted once.
    let hits = count(&mut client, "keyspace_hits");
    client.check_all(
        "MULTI => OK
         SET first 1 => QUEUED
         LLEN list => QUEUED
         DEL first => QUEUED
         EXEC => [OK, 100, 1]",
    );
    assert_eq!(count(&mut client, "keyspace_hits"), hits + 1);

    // Any other one runs to its end, and only the reply that does not fit is an error.
    for line in pops.into_iter().chain(["LRANGE list 0 -1"]) {
        client.check_all("RPUSH jobs first => 1\nMULTI => OK\nLPOP jobs => QUEUED");
        client.check(line, "QUEUED");
        client.check("LLEN list", "QUEUED");
        let reply = client.line("EXEC");
        let [job, refused, length] = reply.items() else {
            panic!("{line}: another number of replies");
        };
        assert_eq!(job.text(), "first");
        assert!(refused.to_string().starts_with(NO_ROOM), "{line}");
        assert_eq!(length.integer(), 100, "{line}");
    }

    let script = "return redis.call('LPOP', KEYS[1], 100)";
    let reply = client.cmd(&["EVAL", script, "1", "list"]).to_string();
    assert!(reply.contains("lua-memory-limit"), "{reply:.200}");

    client.check_all(
        "LLEN list => 100
         SCARD set => 100
         ZCARD zset => 100
         HLEN hash => 100
         STRLEN string => 10000000",
    );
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
fn a_request_that_is_being_refused_makes_no_other_thread_evict_a_client() {
    const REQUESTS: usize = 200_000;
    let mut server = EmbeddedServer::new(Config::default());
    let reply = server.line("CONFIG SET maxmemory 16mb maxmemory-policy noeviction");
    assert_eq!(reply.to_string(), "OK");
    let hub = &server.hub;
    let client = client_of(hub);

    thread::scope(|scope| {
        let worker = scope.spawn(|| {
            let config = hub.config.load();
            for _ in 0..REQUESTS {
                assert!(!hub.reserve_for_client(&client, 100 * MEGABYTE, &config));
            }
        });
        while !worker.is_finished() {
            hub.check_memory();
        }
    });

    assert!(!client.is_killed());
    assert_eq!(hub.clients.memory.evicted(), 0);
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
