//! The rules of PREFIX SET last over restarts of a single server.

use std::fs;

use support::files::directory;
use support::program::larder_path;
use support::server::Server;
use support::tool;

#[test]
fn dir_keeps_the_rules_over_a_crash() {
    let (_dir, dir) = directory();
    let mut server = Server::start(&["--dir", &dir]);
    let mut client = server.connect();
    client.check_all(
        "PREFIX SET \"a b\" DB 2 EVICT no => OK\nPREFIX SET gone => OK\nPREFIX DEL gone => 1",
    );
    let rules = client.line("PREFIX LIST").to_string();
    server.signal("KILL");
    server.wait_exit();
    Server::start(&["--dir", &dir])
        .connect()
        .check("PREFIX LIST", &rules);

    fs::write(format!("{dir}/prefix.rules"), "a JITTER 99").expect("a file");
    let start = tool::run(
        std::process::Command::new(larder_path()).args(["--port", "0", "--dir", &dir]),
        b"",
    );
    assert!(
        start.all().contains("prefix.rules; correct it"),
        "{}",
        start.all()
    );
}
