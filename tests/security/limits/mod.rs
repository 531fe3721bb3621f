//! The bound on resident memory holds on a single server, whatever its clients do.

mod copies;
mod fragmentation;
mod freed_pages;
mod growth;

use support::limits::entrances::{Entrance, MAXMEMORY, PEAK_MAX_BYTES, check_ways};
use support::limits::ways::{KINDS, VARIANTS, Way};
use support::server::Server;

fn check_server(ways: &[Way], databases: &[usize]) {
    let server = Server::start(&["--maxmemory", MAXMEMORY, "--threads", "2"]);
    let entrance = |&database| {
        let name = if database == 0 {
            "database 0"
        } else {
            "another database"
        };
        Entrance {
            name,
            address: server.address(),
            database,
            tag: "t".into(),
            spans_slots: true,
            peak_max_bytes: PEAK_MAX_BYTES,
        }
    };
    check_ways(
        ways,
        &databases.iter().map(entrance).collect::<Vec<_>>(),
        &[server.pid()],
    );
}

#[test]
fn each_kind_is_bounded_on_a_single_server() {
    check_server(KINDS, &[0, 1]);
}

#[test]
#[ignore = "nightly: a slow variant of its neighbour"]
fn each_variant_is_bounded_on_a_single_server() {
    check_server(VARIANTS, &[0]);
}
