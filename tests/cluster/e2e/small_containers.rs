//! A container with a memory limit and no CPU limit sees all cores of its host. With the default
//! settings, a server and a gateway stay within small memory cgroups on a host that pretends to
//! have 64 cores. The tests need root.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use larder::base::rng::Rng;
use tempfile::TempDir;

use support::client::Client;
use support::cluster::Cluster;
use support::data::wait_for_info;
use support::documents::{count, noise, token};
use support::files::directory;
use support::full_cache::assert_promised_peak;
use support::limits::MEGABYTE;
use support::paths::in_repository;
use support::program::larder_path;
use support::server::Server;
use support::tool;

const SIZES: [usize; 2] = [128 * MEGABYTE, 256 * MEGABYTE];
const CONNECTIONS: usize = 128;
const VALUE_BYTES_MIN: usize = 200;
const VALUE_BYTES_MAX: usize = 20_000;
const WRITES_PER_SCRIPT: u64 = 10;

/// A memory cgroup without swap. It must outlive its process.
struct Container {
    cgroup: PathBuf,
    dir: TempDir,
}

impl Container {
    /// Skips the test and returns `None` if that is not permitted.
    fn create(limit_bytes: usize) -> Option<Self> {
        let dir = TempDir::with_prefix("larder-").expect("a directory");
        let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        // In version 2, a cgroup that has processes cannot have limited children.
        let (parent, limit_file, swap_file) = match membership
            .lines()
            .find_map(|line| line.split_once(":memory:"))
        {
            Some((_, own)) => (
                format!("/sys/fs/cgroup/memory{own}"),
                "memory.limit_in_bytes",
                "memory.swappiness",
            ),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max", "memory.swap.max"),
        };
        let cgroup = PathBuf::from(parent).join(dir.path().file_name().expect("a name"));
        if let Err(error) = fs::create_dir(&cgroup) {
            tool::skip(
                &format!("no memory cgroup can be created: {error}"),
                "run the test as root",
            );
            return None;
        }

        let container = Self { cgroup, dir };
        fs::write(container.cgroup.join(limit_file), limit_bytes.to_string())
            .expect("the limit is set");
        fs::write(container.cgroup.join(swap_file), "0").expect("swap is turned off");
        Some(container)
    }

    /// Writes a script that runs the server in the cgroup, with 64 cores. Returns its path.
    fn program(&self) -> String {
        let library = self.dir.path().join("cores.so");
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-o"])
            .arg(&library)
            .arg(in_repository("tests/support/cores.c"));
        let built = tool::run(&mut compiler, b"");
        assert!(built.status.success(), "{}", built.all());

        let server = larder_path();
        let processes = self.cgroup.join("cgroup.procs");
        let script = self.dir.path().join("start");
        tool::write_script(
            &script,
            &format!(
                "#!/bin/sh\necho $$ >{processes:?} && LD_PRELOAD={library:?} exec {server:?} \"$@\"\n"
            ),
        );
        script.display().to_string()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // A second panic would hide that of the test.
        let _ = fs::remove_dir(&self.cgroup);
    }
}

/// Writes and reads JSON, with a few scripts, until the node of `observer` has evicted a quarter of
/// its keys.
fn overfill(address: SocketAddr, observer: &mut Client) {
    let mut clients: Vec<Client> = (0..CONNECTIONS)
        .map(|_| Client::connect(address).expect("a connection"))
        .collect();
    let text: String = (0..10_000).map(token).collect();
    let mut rng = Rng::seeded(1);
    let mut written = 0;

    while count(observer, "evicted_keys") <= observer.line("DBSIZE").integer() as usize / 4 {
        for client in &mut clients {
            let start = rng.below((text.len() - VALUE_BYTES_MAX) as u64) as usize;
            let length =
                VALUE_BYTES_MIN + rng.below((VALUE_BYTES_MAX - VALUE_BYTES_MIN) as u64) as usize;
            let value = format!(
                "{{\"id\":{written},\"body\":\"{}\"}}",
                &text[start..start + length]
            );
            client.send(&["SET", &format!("key:{written}"), &value]);
            written += 1;

            let earlier = format!("key:{}", rng.below(written));
            if rng.below(WRITES_PER_SCRIPT) == 0 {
                client.send(&["EVAL", "return redis.call('GET', KEYS[1])", "1", &earlier]);
            } else {
                client.send(&["GET", &earlier]);
            }
        }
        for client in &mut clients {
            client.expect("OK");
            let reply = client.reply();
            assert!(!reply.is_error(), "{reply}");
        }
    }
}

/// Asserts that a process has really met its container and the 64 cores.
fn assert_is_contained(observer: &mut Client, limit_bytes: usize) {
    assert!(
        count(observer, "maxmemory") < limit_bytes,
        "the server does not see its cgroup"
    );
    let maps = fs::read_to_string(format!("/proc/{}/maps", count(observer, "process_id")))
        .expect("the process runs");
    assert!(
        maps.contains("cores.so"),
        "a static program preloads no library"
    );
}

#[test]
fn a_server_stays_within_a_small_container_on_a_large_host() {
    for limit_bytes in SIZES {
        let Some(container) = Container::create(limit_bytes) else {
            return;
        };
        let server = Server::start_program(&container.program(), &[]);
        let mut observer = server.connect();
        assert_is_contained(&mut observer, limit_bytes);

        overfill(server.address(), &mut observer);
        assert_promised_peak(&mut observer);
    }
}

#[test]
fn a_small_container_restarts_with_a_full_queue() {
    let Some(container) = Container::create(256 * MEGABYTE) else {
        return;
    };
    let (_dir, dir) = directory();
    let program = container.program();
    let flags = ["--dir", &dir, "--maxmemory-policy", "noeviction"];
    let mut server = Server::start_program(&program, &flags);
    let mut client = server.connect();
    let mut jobs = 0;
    loop {
        let mut request = vec!["RPUSH".to_owned(), "jobs".to_owned()];
        request.extend((jobs..jobs + 100).map(|number| noise(number, 1_000)));
        let reply = client.cmd(&request);
        if reply.is_error() {
            assert!(reply.to_string().contains("OOM"), "{reply}");
            break;
        }
        jobs += 100;
    }

    // The first writes the restart file, and the second the RDB file.
    for shutdown in ["SHUTDOWN", "SHUTDOWN SAVE"] {
        client.send_line(shutdown);
        assert!(server.wait_exit().success(), "{}", server.output());
        server = Server::start_program(&program, &flags);
        client = server.connect();
        wait_for_info(&mut client, "loading", "0");
        assert_is_contained(&mut client, 256 * MEGABYTE);
        assert_eq!(client.line("LLEN jobs").integer(), jobs as i64);
        assert_promised_peak(&mut client);
    }
}

#[test]
#[ignore = "nightly"]
fn a_gateway_stays_within_a_small_container_on_a_large_host() {
    for limit_bytes in SIZES {
        let containers: Option<Vec<Container>> =
            (0..3).map(|_| Container::create(limit_bytes)).collect();
        let Some(containers) = containers else { return };
        // The nodes choose the number of their workers.
        let mut cluster = Cluster::prepare(&["--gateway-port", "6380", "--threads", "0"]);
        let nodes = [(); 3].map(|()| cluster.add_address());
        for node in nodes {
            cluster.program = Some(containers[node].program());
            cluster.run(node, nodes.len());
        }
        cluster.wait_ok();
        assert_is_contained(&mut cluster.connect(0), limit_bytes);

        overfill(
            SocketAddr::new(cluster.address(0).ip(), 6380),
            &mut cluster.connect(0),
        );
        for node in nodes {
            assert_promised_peak(&mut cluster.connect(node));
        }
    }
}
