//! Real processes start from the frozen directories of a server and of a cluster, and from a frozen upgrade in place.
//!
//! The file `keys.txt` of each sample describes the keys as the process that wrote it has shown them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::IoSlice;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use super::{ADVICE, frozen};
use crate::data::{LARDER, start_loaded, wait_for_info};
use crate::snapshots::directory;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::sample_data::{self, check_user};
use crate::support::server::Server;
use crate::support::tool;

const NODES: usize = 3;
const CLUSTER_FLAGS: &[&str] =
    &["--dir", "{dir}/data", "--gateway-port", "6380", "--cluster-name", "samples"];
/// A file that only occupies space.
const RESERVE_FILE: &str = "cluster.reserve";

/// Gives a server its data. Describes the keys in the folder of the sample.
fn fill(client: &mut Client, sample: &Path) {
    let descriptions = sample_data::fill(client);
    fs::create_dir(sample).expect("a folder");
    fs::write(sample.join("keys.txt"), descriptions).expect("a file");
}

fn check_data(client: &mut Client, sample: &Path) {
    let descriptions = fs::read_to_string(sample.join("keys.txt")).expect("a file");
    sample_data::check(client, &descriptions, &format!("{}\n{ADVICE}", sample.display()));
    client.check("PURGE TAG blue", "1");
}

fn file_names(dir: &Path) -> BTreeSet<String> {
    let names =
        fs::read_dir(dir).expect("a folder").flatten().flat_map(|entry| entry.file_name().into_string());
    names.filter(|name| name != RESERVE_FILE).collect()
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for name in file_names(from) {
        fs::copy(from.join(&name), to.join(&name)).expect("a copy");
    }
}

#[test]
fn a_server_starts_from_its_frozen_directory() {
    let write = |sample: &Path| {
        let (temporary, dir) = directory();
        let mut server = start_loaded(&["--dir", &dir]);
        fill(&mut server.connect(), sample);
        assert!(server.terminate().success(), "{}", server.output());
        copy_files(temporary.path(), &sample.join("dir"));
    };
    for sample in frozen("server", write) {
        let (temporary, dir) = directory();
        copy_files(&sample.join("dir"), temporary.path());
        check_data(&mut start_loaded(&["--dir", &dir]).connect(), &sample);
    }
}

fn gateway(cluster: &Cluster) -> Client {
    cluster.wait_ok();
    Client::connect(SocketAddr::new(cluster.address(0).ip(), 6380)).expect("the gateway")
}

#[test]
fn a_cluster_starts_from_its_frozen_directories() {
    let write = |sample: &Path| {
        let mut cluster = Cluster::start(NODES, CLUSTER_FLAGS);
        fill(&mut gateway(&cluster), sample);
        cluster.wait_ok();
        cluster.stop_together(&cluster.running());
        for node in 0..NODES {
            copy_files(&cluster.dir(node).join("data"), &sample.join(format!("node-{node}")));
        }
    };
    let samples = frozen("cluster", write);
    for sample in &samples {
        let mut cluster = Cluster::prepare(CLUSTER_FLAGS);
        for node in 0..NODES {
            cluster.add_address();
            copy_files(&sample.join(format!("node-{node}")), &cluster.dir(node).join("data"));
        }
        for node in 0..NODES {
            cluster.run(node, NODES);
        }
        let mut client = gateway(&cluster);
        check_data(&mut client, sample);
        check_user(&mut client);

        let own_level = samples.last().expect("a sample");
        let known = BTreeSet::from_iter(
            (0..NODES).flat_map(|node| file_names(&own_level.join(format!("node-{node}")))),
        );
        // The state file may be about to be replaced.
        let kept =
            file_names(&cluster.dir(0).join("data")).into_iter().filter(|name| !name.ends_with(".new"));
        assert!(
            BTreeSet::from_iter(kept).is_subset(&known),
            "a node keeps a file without a sample\n{ADVICE}"
        );
    }
}

/// A program that passes the checks of an upgrade, and saves what it then receives in the folder `SAMPLE`.
const RECORDER: &str = "#!/usr/bin/env python3
import os, socket
if 'LARDER_UPGRADE_FROM' in os.environ:
    message, (listener, snapshot, settings), _, _ = socket.recv_fds(socket.socket(fileno=0), 1024, 3)
    open('SAMPLE/message', 'wb').write(message)
    for name, descriptor in [('snapshot', snapshot), ('settings', settings)]:
        open('SAMPLE/' + name, 'wb').write(os.pread(descriptor, 1 << 20, 0))
";

/// A process that ends when the value is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the program as the frozen release would in an upgrade.
fn hand_over(sample: &Path, listener: &TcpListener) -> Process {
    let [snapshot, settings] =
        ["snapshot", "settings"].map(|name| File::open(sample.join(name)).expect("a file"));
    let descriptors = [listener.as_fd(), snapshot.as_fd(), settings.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let message = fs::read(sample.join("message")).expect("a file");
    let (sender, receiver) = UnixStream::pair().expect("sockets");
    sendmsg(sender, &[IoSlice::new(&message)], &mut control, SendFlags::empty()).expect("room for a message");
    let mut command = Command::new(LARDER);
    command.args(["--bind", "127.0.0.1", "--port", "0", "--metrics-port", "0"]);
    command.env_clear().env("LARDER_UPGRADE_FROM", "1.0.0");
    Process(command.stdin(OwnedFd::from(receiver)).stdout(Stdio::null()).spawn().expect("the program"))
}

#[test]
fn a_server_continues_after_a_frozen_upgrade() {
    let write = |sample: &Path| {
        let (_temporary, dir) = directory();
        let link = format!("{dir}/larder");
        symlink(LARDER, &link).expect("a link");
        let mut server = Server::start_program(&link, &["--metrics-port", "0", "--bind", "127.0.0.1"]);
        fill(&mut server.connect(), sample);
        server.connect().check("CONFIG SET timeout 12345", "OK");
        fs::remove_file(&link).expect("the link");
        tool::write_script(Path::new(&link), &RECORDER.replace("SAMPLE", &sample.display().to_string()));
        server.signal("USR2");
        assert!(server.wait_exit().success(), "{}", server.output());
    };
    for sample in frozen("upgrade", write) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("an address");
        let _server = hand_over(&sample, &listener);
        drop(listener);
        let mut client = Client::connect(address).expect("the inherited port");
        wait_for_info(&mut client, "loading", "0");
        check_data(&mut client, &sample);
        client.check("CONFIG GET timeout", r#"["timeout", "12345"]"#);
        check_user(&mut client);
    }
}
