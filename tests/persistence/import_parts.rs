//! Imports and exports take every large collection in parts. An import sends them again if the
//! target loses some.

use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use support::client::Client;
use support::data::{assert_equal, contents, larder, pipeline, start_loaded, wait_for_info};
use support::documents::{Kind, Shape, noise};
use support::files::directory;
use support::frame::Frame;
use support::server::Server;
use support::transfer::{NO_DELAY, RunningImport, assert_fails, url};

/// Each of the collections is longer than a request or a reply of this server may be.
const SMALL_REQUESTS: &[&str] = &["--maxmemory-clients", "2mb"];
/// Bytes of a connection after which the target has some parts of the queue, but not all.
const HALFWAY_BYTES: u64 = 400_000;

#[test]
fn no_collection_is_sent_fetched_or_compared_in_one_piece() {
    let Some(source) = Server::start_redis(&NO_DELAY) else {
        return;
    };
    let mut client = source.connect();
    for command in ["SADD set", "ZADD sorted 0.1", "XADD stream * job"] {
        for number in 0..3_000 {
            let mut words = Vec::from_iter(command.split(' ').map(String::from));
            words.push(noise(number, 1_000));
            assert!(!client.cmd(&words).is_error());
        }
    }
    let group = [
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group worker COUNT 500 STREAMS stream >",
    ];
    pipeline(&mut client, group.map(String::from));

    let target = Server::start(SMALL_REQUESTS);
    let mut import = RunningImport::start(target.address(), &[&url(source.address())]);
    import.wait_for("following its changes");
    let summary = |server: &Server| {
        let groups = server.connect().line("XINFO GROUPS stream");
        (groups, server.connect().line("XPENDING stream group"))
    };
    assert_eq!(summary(&target), summary(&source));

    // Larder lacks this command, so the import fetches the stream.
    let first = client.line("XRANGE stream - + COUNT 1").items()[0].items()[0].text();
    client.check(&format!("XDELEX stream IDS 1 {first}"), "[1]");
    import.finish();

    let mut copy = target.connect();
    copy.check("CONFIG SET maxmemory-clients 0", "OK");
    assert_equal(&contents(&mut copy, 1), &contents(&mut client, 1));
    assert_eq!(summary(&target), summary(&source));
}

#[test]
fn an_export_joins_the_parts_of_each_type_for_its_reader() {
    const LATER_MS: usize = 9_000_000_000_000;
    let source = Server::start(&[]);
    let mut client = source.connect();
    for command in [
        "RPUSH list",
        "SADD set",
        "ZADD sorted 1",
        "XADD stream * job",
        "HSET hash",
    ] {
        let value = if command == "HSET hash" { " value" } else { "" };
        let commands = (0..4_000).map(|number| format!("{command} {number:x>200}{value}"));
        pipeline(&mut client, commands);
    }
    // Most parts of the hash have no field with a TTL.
    let field = format!("{:x>200}", 1);
    let others = [
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group worker COUNT 500 STREAMS stream >",
        &format!("HPEXPIREAT hash {LATER_MS} FIELDS 1 {field}"),
        "EXPIRE list 100000",
    ];
    pipeline(&mut client, others.map(String::from));

    for reader in ["redis", "valkey"] {
        let (_dir, dir) = directory();
        let file = format!("{dir}/dump.rdb");
        let exported = larder(source.address(), &["export", &file, "--for", reader]);
        assert!(exported.status.success(), "{}", exported.all());

        let peer = match reader {
            "redis" => Server::start_redis(&["--dir", &dir]),
            _ => Server::start_valkey(&["--dir", &dir]),
        };
        for server in peer.into_iter().chain([start_loaded(&["--dir", &dir])]) {
            let mut copy = server.connect();
            wait_for_info(&mut copy, "loading", "0");
            assert_equal(&contents(&mut copy, 1), &contents(&mut client, 1));
            let question = format!("HPEXPIRETIME hash FIELDS 1 {field}");
            copy.check(&question, &format!("[{LATER_MS}]"));
        }
    }
}

/// An address that leads to `target`. Whenever a connection has sent [`HALFWAY_BYTES`] more,
/// another sender begins to send the queue, `times` in all. The target then drops the earlier
/// parts, as a node does that loses their slot.
fn disturbing_relay(target: SocketAddr, times: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let count = Arc::new(AtomicUsize::new(0));

    let relay = move |mut near: TcpStream, count: Arc<AtomicUsize>| -> io::Result<()> {
        let mut far = TcpStream::connect(target)?;
        let mut replies = (far.try_clone()?, near.try_clone()?);
        thread::spawn(move || io::copy(&mut replies.0, &mut replies.1));

        while io::copy(&mut near.by_ref().take(HALFWAY_BYTES), &mut far)? > 0 {
            if count.fetch_add(1, Ordering::Relaxed) < times {
                begin_other_transfer(&mut Client::connect(target)?);
            }
        }
        far.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let count = Arc::clone(&count);
            thread::spawn(move || relay(near, count));
        }
    });
    address
}

fn begin_other_transfer(client: &mut Client) {
    client.check_all("SELECT 1 => OK\nDEL part => 0\nRPUSH part x => 1");
    let Frame::Bulk(payload) = client.line("DUMP part") else {
        panic!("no payload");
    };
    client.check_all("DEL part => 1\nSELECT 0 => OK");

    let mut words = vec![&b"RESTORE"[..], b"order:0", b"0", &payload];
    words.extend("REPLACE PART -1 0 MORE".split(' ').map(str::as_bytes));
    assert_eq!(client.cmd(&words).to_string(), "OK");
}

#[test]
fn a_key_whose_parts_the_target_has_lost_is_sent_again() {
    const JOBS: usize = 10_000;
    let (_dir, dir) = directory();
    let file = format!("{dir}/export.rdb");
    let source = Server::start(&["--rdbcompression", "no"]);
    Shape::OneList.write(&mut source.connect(), Kind::Order, 0..JOBS);
    source.connect().check("SET other key", "OK");
    let exported = larder(source.address(), &["export", &file]);
    assert!(exported.status.success(), "{}", exported.all());

    let live = url(source.address());
    for words in [&["import", &file][..], &["import", &live, "--cut-over"]] {
        let target = Server::start(&[]);
        let imported = larder(disturbing_relay(target.address(), 2), words);
        assert!(imported.status.success(), "{}", imported.all());
        assert_equal(
            &contents(&mut target.connect(), 1),
            &contents(&mut source.connect(), 1),
        );

        target.connect().check("LTRIM order:0 0 0", "OK");
        let relay = disturbing_relay(target.address(), usize::MAX);
        assert_fails(&larder(relay, &["import", &file]), "'order:0' 4 times");
        target.connect().check("LLEN order:0", "1");
    }
}
