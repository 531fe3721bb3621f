//! Snapshots, exports and DUMP payloads of compressed values are plain, and fit into a server of about the same size again.

use crate::data::{larder, start_loaded, wait_for_info};
use crate::snapshots::directory;
use crate::support::compression::NEVER;
use crate::support::documents::{FEW, Kind, SMALL_LIMIT_BYTES, SMALL_SERVER, wait_until_compressed};
use crate::support::frame::Frame;
use crate::support::server::Server;

/// The limit of the server that gets the keys. It trains its own dictionary, which may be a few percent worse by chance.
const ROOMIER: &[&str] = &["--maxmemory", "9mb"];

/// A server that has begun to evict compressed orders.
struct FullServer {
    server: Server,
    written: usize,
    keys: usize,
}

impl FullServer {
    fn start(flags: &[&str]) -> Self {
        let server = start_loaded(&[SMALL_SERVER, flags].concat());
        let mut client = server.connect();
        let written = Kind::Order.fill(&mut client);
        let keys = client.line("DBSIZE").integer() as usize;
        assert!(keys * Kind::Order.value(0).len() > 2 * SMALL_LIMIT_BYTES, "only {keys} keys fit");
        Self { server, written, keys }
    }

    #[track_caller]
    fn assert_kept_by(&self, other: &Server) {
        let kept = Kind::Order.verify(&mut other.connect(), 0..self.written);
        assert!(kept * 100 >= self.keys * 99, "{kept} of {} keys\n{}", self.keys, other.output());
    }
}

#[test]
fn a_full_server_keeps_its_keys_over_a_restart() {
    let (_dir, dir) = directory();
    let mut full = FullServer::start(&["--dir", &dir]);
    assert!(full.server.terminate().success(), "{}", full.server.output());
    full.assert_kept_by(&start_loaded(&[SMALL_SERVER, ROOMIER, &["--dir", &dir]].concat()));
}

#[test]
fn a_full_server_keeps_its_keys_through_export_and_import() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/dump.rdb");
    let full = FullServer::start(&[]);
    let exported = larder(full.server.address(), &["export", &file]);
    assert!(exported.status.success(), "{}", exported.all());
    let target = start_loaded(&[SMALL_SERVER, ROOMIER].concat());
    // An import stops at the first eviction, which may come among the last keys. So only the keys count.
    println!("{}", larder(target.address(), &["import", &file]).all());
    full.assert_kept_by(&target);
}

#[test]
fn servers_without_compression_read_snapshots_and_payloads() {
    let (_dir, dir) = directory();
    let server = start_loaded(&["--dir", &dir, "--compression", "yes"]);
    let mut client = server.connect();
    Kind::Order.write(&mut client, 0..FEW);
    wait_until_compressed(&mut client, FEW);
    client.check("SAVE", "OK");
    let Frame::Bulk(payload) = client.cmd(&["DUMP", &Kind::Order.key(0)]) else { panic!("no payload") };

    let plain = Server::start(&[&NEVER[..], &["--dir", &dir]].concat());
    for reader in [Some(plain), Server::start_redis(&["--dir", &dir])].into_iter().flatten() {
        let mut client = reader.connect();
        wait_for_info(&mut client, "loading", "0");
        assert_eq!(Kind::Order.verify(&mut client, 0..FEW), FEW);
        assert_eq!(client.cmd(&[&b"RESTORE"[..], b"restored", b"0", &payload]).text(), "OK");
        assert_eq!(client.line("GET restored").text(), Kind::Order.value(0));
    }
}
