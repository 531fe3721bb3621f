//! The notifications for systemd, received on a socket like its own.

use support::data::fill_strings;
use support::files::directory;
use support::server::Server;
use support::systemd::Supervisor;

#[test]
fn a_server_is_ready_after_its_load_and_reports_its_stop() {
    let (_dir, dir) = directory();
    let mut earlier = Server::start(&["--dir", &dir]);
    fill_strings(&mut earlier.connect(), 20_000, 'v');
    assert!(earlier.terminate().success(), "{}", earlier.output());

    let mut supervisor = Supervisor::start();
    let mut server =
        Server::start_program(&supervisor.program, &["--metrics-port", "0", "--dir", &dir]);
    supervisor.wait_for(1, "READY=1");
    server.connect().check("DBSIZE", "20000");
    supervisor.wait_for(1, "STATUS=running");
    supervisor.wait_for(1, "EXTEND_TIMEOUT_USEC=");
    assert_eq!(
        supervisor.count("STOPPING=1"),
        0,
        "{:?}",
        supervisor.received
    );

    server.signal("TERM");
    supervisor.wait_for(1, "STOPPING=1");
    assert!(server.wait_exit().success(), "{}", server.output());
}
