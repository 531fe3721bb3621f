//! Strangers can neither keep a node out of its cluster, nor read its files.

use std::net::TcpStream;

use support::cluster::{Cluster, PEER_PORT};
use support::files::mode;

#[test]
fn silent_connections_keep_no_node_out() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.wait_ok();
    let address = (cluster.address(0).ip(), PEER_PORT);
    let is_over = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _end = support::server::SetOnDrop(&is_over);
        let mut silent: std::collections::VecDeque<_> =
            (0..300).map(|_| TcpStream::connect(address)).collect();
        let is_over = &is_over;
        scope.spawn(move || {
            while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                silent.push_back(TcpStream::connect(address));
                silent.pop_front();
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        cluster.join();
        cluster.wait_ok();
    });
}

#[test]
fn only_the_owner_reads_the_files_of_a_node() {
    let cluster = Cluster::start(1, &["--dir", "{dir}/data", "--logfile", "{dir}/log"]);
    cluster.wait_ok();
    cluster
        .connect(0)
        .check_all("ACL SETUSER ann on >pw => OK\nSAVE => OK");
    let data = cluster.dir(0).join("data");
    assert_eq!(mode(&data), 0o700);
    assert_eq!(mode(cluster.dir(0).join("log")), 0o600);
    for name in ["cluster.state", "cluster.id", "cluster.users", "dump.rdb"] {
        cluster.wait(name, || data.join(name).exists());
        assert_eq!(mode(data.join(name)), 0o600, "{name}");
    }
}
