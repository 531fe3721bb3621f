//! Upgrade in place: the same process runs another program, with the same keys and the same listening sockets.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::data::{
    LARDER, assert_equal, contents, fill_all_types, info, larder, start_loaded, wait_for_info,
};
use crate::from_redis::cluster_contents;
use crate::snapshots::directory;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::server::{Server, SetOnDrop, wait_until};

#[test]
fn an_upgrade_keeps_process_keys_and_port_without_a_disk() {
    let mut server = Server::start(&[]);
    fill_all_types(&mut server.connect());
    let (expected, is_over, address) =
        (contents(&mut server.connect(), 1), AtomicBool::new(false), server.address());
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                Client::connect(address).expect("the port is never closed");
                thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        let _end = SetOnDrop(&is_over);
        let output = larder(address, &["upgrade"]).all();
        assert!(
            output.contains(&format!("upgraded to larder 0.1.0 with {} keys", expected.len())),
            "{output}"
        );
    });
    server.signal("USR2");
    wait_until("the second upgrade ends", || server.output().matches("ready to serve").count() == 3);
    let mut client = server.connect();
    wait_for_info(&mut client, "loading", "0");
    assert_eq!(info(&mut client, "process_id"), server.pid().to_string());
    assert_equal(&contents(&mut client, 1), &expected);
    assert!(server.output().contains("the snapshot needs up to"), "{}", server.output());
    assert!(server.terminate().success());
}

#[test]
fn a_program_that_does_not_run_is_refused() {
    let (_dir, dir) = directory();
    let link = format!("{dir}/larder");
    symlink(LARDER, &link).expect("a link");
    let server = Server::start_program(&link, &["--metrics-port", "0"]);
    let mut client = server.connect();
    fs::remove_file(&link).and_then(|()| symlink("/bin/false", &link)).expect("another link");
    let output = larder(server.address(), &["upgrade"]);
    assert!(
        !output.status.success() && output.all().contains(&format!("no upgrade: {link} fails")),
        "{}",
        output.all()
    );
    client.check("UPGRADE", "Upgrade requested");
    wait_until("the server refuses again", || !info(&mut client, "upgrade_error").is_empty());
}

#[test]
fn keys_reach_the_disk_if_the_new_program_cannot_start() {
    let (_dir, dir) = directory();
    let link = format!("{dir}/larder");
    symlink(LARDER, &link).expect("a link");
    let server = Server::start_program(&link, &["--metrics-port", "0", "--dir", &dir]);
    wait_for_info(&mut server.connect(), "loading", "0");
    server.connect().check("SET key value", "OK");
    // The program passes the checks, and is gone afterwards.
    fs::remove_file(&link).expect("the link");
    let script = format!("printf '#!/bin/sh\\n[ $1 = --version ] || rm $0\\n' >{link} && chmod +x {link}");
    assert!(Command::new("sh").args(["-c", &script]).status().is_ok_and(|status| status.success()));
    server.signal("USR2");
    wait_until("the upgrade fails", || server.output().contains("cannot start the new program"));
    start_loaded(&["--dir", &dir]).connect().check("STRLEN key", "5");
}

#[test]
fn a_node_keeps_its_keys_over_an_upgrade() {
    let cluster = Cluster::start(3, &["--dir", "{dir}", "--cluster-replicas", "0"]);
    cluster.wait_ok();
    cluster.fill((0..5_000).map(|number| (format!("key:{number}"), number.to_string())));
    let expected = cluster_contents(&cluster);
    let output = larder(cluster.address(1), &["upgrade"]);
    assert!(output.status.success(), "{}", output.all());
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
    assert!(!cluster.dir(1).join("dump.rdb").exists());
}
