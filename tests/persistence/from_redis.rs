//! The ways in from a running Redis: `larder import` into a server or a cluster, and REPLICAOF.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::data::{
    Contents, LARDER, assert_equal, contents, fill_all_types, fill_strings, fill_with_noise, info, larder,
    larder_command, pipeline, rounds, wait_for_info, wait_for_writes, while_writing,
};
use crate::snapshots::directory;
use crate::support::cluster::Cluster;
use crate::support::server::{Server, reserve_port, wait_until};
use crate::support::tool::{self, Finished};

pub const NO_DELAY: [&str; 2] = ["--repl-diskless-sync-delay", "0"];
/// Creates the usual user for replication, and the flags by which a replica logs in as that user.
pub const REPLICATION_USER: &str = "ACL SETUSER replica on >pw +psync +replconf +ping";
pub const REPLICATION_LOGIN: [&str; 4] = ["--masteruser", "replica", "--masterauth", "pw"];

pub fn url(server: SocketAddr) -> String {
    format!("redis://{server}")
}

/// The URL for the user of [`REPLICATION_USER`].
pub fn replication_url(server: SocketAddr) -> String {
    format!("redis://replica:pw@{server}")
}

/// A process of `larder import` that waits for Enter. Dropping the value ends it.
pub struct RunningImport {
    process: Child,
    progress: Lines<BufReader<ChildStderr>>,
}

impl RunningImport {
    pub fn start(target: SocketAddr, arguments: &[&str]) -> Self {
        let mut command = larder_command(target, &[&["import"], arguments].concat());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().expect("a process");
        let progress = BufReader::new(process.stderr.take().expect("a pipe")).lines();
        Self { process, progress }
    }

    /// Waits for a line of progress with this text.
    #[track_caller]
    pub fn wait_for(&mut self, text: &str) {
        let mut earlier = Vec::new();
        for line in self.progress.by_ref().map_while(Result::ok) {
            if line.contains(text) {
                return;
            }
            earlier.push(line);
        }
        panic!("the import has ended before '{text}': {earlier:?}");
    }

    /// Presses Enter, and waits for the end.
    pub fn cut_over(mut self) -> Finished {
        // An import that has failed reads no more.
        let _ = self.process.stdin.take().expect("a pipe").write_all(b"\n");
        let stderr = Vec::from_iter(self.progress.by_ref().map_while(Result::ok)).join("\n");
        let mut stdout = String::new();
        self.process.stdout.take().expect("a pipe").read_to_string(&mut stdout).expect("text");
        Finished { status: self.process.wait().expect("an end"), stdout, stderr }
    }

    /// Cuts over. The import must succeed, and its comparison must cover all keys.
    #[track_caller]
    pub fn finish(self) {
        self.finish_with(0);
    }

    /// Cuts over. The import must end with this exit code, and its comparison must cover all keys that it has copied.
    #[track_caller]
    pub fn finish_with(self, exit_code: i32) {
        let output = self.cut_over();
        assert_eq!(output.status.code(), Some(exit_code), "{}", output.all());
        assert!(output.stdout.contains("equal, and none differs"), "{}", output.all());
    }
}

impl Drop for RunningImport {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The keys of all nodes.
pub fn cluster_contents(cluster: &Cluster) -> Contents {
    cluster.running().into_iter().flat_map(|node| contents(&mut cluster.connect(node), 1)).collect()
}

/// Imports while a client writes, and cuts over by Enter. Returns the keys of the source, whose writes are paused then.
fn import_under_load(redis: &Server, target: SocketAddr, midway: impl FnOnce()) -> Contents {
    fill_all_types(&mut redis.connect());
    while_writing(redis.address(), |writes| {
        let mut import =
            RunningImport::start(target, &[&url(redis.address()), "--pause", "600", "--compare", "600"]);
        import.wait_for("lag");
        import.wait_for("press Enter");
        midway();
        let began = Instant::now();
        let before = writes.load(Ordering::Relaxed);
        for _ in 0..rounds(1) {
            wait_for_writes(writes);
        }
        let count = writes.load(Ordering::Relaxed) - before;
        println!("measured: {count} writes in {:.1?}", began.elapsed());
        import.finish();
        let expected = contents(&mut redis.connect(), 1);
        redis.connect().check("CLIENT UNPAUSE", "OK");
        expected
    })
}

#[test]
fn an_import_has_every_acknowledged_write_despite_a_lost_connection() {
    let Some(redis) = Server::start_redis(&[&NO_DELAY[..], &["--repl-backlog-size", "64mb"]].concat()) else {
        return;
    };
    let server = Server::start(&[]);
    let expected = import_under_load(&redis, server.address(), || {
        redis.connect().check("CLIENT KILL TYPE replica", "1")
    });
    assert_equal(&contents(&mut server.connect(), 1), &expected);
    server.connect().check("FCALL answer 0", "42");
    assert_eq!(info(&mut redis.connect(), "sync_full"), "1");
}

#[test]
#[ignore = "nightly"]
fn a_cluster_gets_commands_on_several_slots_while_a_node_joins() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else { return };
    let mut cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let expected = import_under_load(&redis, cluster.address(0), || _ = cluster.join());
    cluster.wait_ok();
    assert_equal(&cluster_contents(&cluster), &expected);
}

#[test]
#[ignore = "nightly"]
fn all_primaries_of_a_redis_cluster_are_imported() {
    if !tool::is_installed("redis-server", &["--version"]) {
        return;
    }
    let redis = Cluster::start_redis(None);
    let server = Server::start(&[]);
    redis.fill((0..3_000).map(|number| (format!("key:{number}"), number.to_string())));
    let unreachable = format!("redis://127.0.0.1:{}", reserve_port());
    let output = larder(server.address(), &["import", &unreachable, &url(redis.address(4)), "--cut-over"]);
    assert!(output.all().contains("imported 3,000 keys"), "{}", output.all());
    server.connect().check("DBSIZE", "3000");
}

#[test]
#[ignore = "nightly"]
fn redis_cli_imports_into_a_cluster() {
    if !tool::is_installed("redis-cli", &["--version"]) {
        return;
    }
    let Some(redis) = Server::start_redis(&[]) else { return };
    fill_strings(&mut redis.connect(), 500, 'a');
    let cluster = Cluster::start(2, &[]);
    cluster.wait_ok();
    let target = cluster.address(0).to_string();
    let source = redis.address().to_string();
    let words = ["--cluster", "import", &target, "--cluster-from", &source, "--cluster-copy"];
    let finished = tool::run(Command::new("redis-cli").args(words), b"");
    assert!(finished.status.success(), "{}", finished.all());
    assert_equal(&cluster_contents(&cluster), &contents(&mut redis.connect(), 1));
}

/// Uses the settings in `docs/guides/redis.md`.
#[test]
#[ignore = "nightly: it needs redis-shake, which no package registry has"]
fn redis_shake_copies_through_the_gateway() {
    if !tool::is_installed("which", &["redis-shake"]) {
        return;
    }
    let Some(redis) = Server::start_redis(&NO_DELAY) else { return };
    fill_strings(&mut redis.connect(), 5_000, 'a');
    let cluster = Cluster::start(2, &["--gateway-port", "6380"]);
    let (_dir, dir) = directory();
    cluster.wait_ok();
    let page = crate::support::pages::read("docs/guides/redis.md");
    let settings =
        page.split("```toml\n").find(|block| block.starts_with("[sync_reader]")).expect("the settings");
    let settings =
        settings.split("```").next().unwrap_or_default().replace("SOURCE:6379", &redis.address().to_string());
    let gateway = format!("{}:6380", cluster.address(0).ip());
    std::fs::write(format!("{dir}/shake.toml"), settings.replace("LARDER:GATEWAY_PORT", &gateway))
        .expect("a file");
    let _shake = tool::Background::start(Command::new("redis-shake").arg("shake.toml").current_dir(&dir));
    cluster.wait("the keys arrive", || cluster.key_count() == 5_000);
    redis.connect().check_all("DEL key:1 => 1\nRPUSH list a b => 2");
    cluster.wait("the changes arrive", || cluster_contents(&cluster) == contents(&mut redis.connect(), 1));
}

#[test]
fn a_url_selects_user_database_and_tls() {
    if !tool::is_installed("openssl", &["version"]) {
        return;
    }
    let (_dir, dir) = directory();
    let port = reserve_port().to_string();
    let certificate = format!("{dir}/certificate");
    let key = format!("{dir}/key");
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    assert!(
        tool::run(
            Command::new("openssl").args(request.split(' ')).args(["-out", &certificate, "-keyout", &key]),
            b""
        )
        .status
        .success()
    );
    let tls = [
        "--tls-port",
        &port,
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let Some(redis) = Server::start_redis(&[&NO_DELAY[..], &tls, &["--repl-diskless-sync", "no"]].concat())
    else {
        return;
    };
    let setup = [
        "SET zero 0",
        "SELECT 5",
        "SET five 5",
        "ACL SETUSER ann on >p@ss ~* +@all",
        "ACL SETUSER default off",
    ];
    pipeline(&mut redis.connect(), setup.map(String::from));
    let server = Server::start(&[]);
    let mut import = larder_command(
        server.address(),
        &["import", &format!("rediss://ann:p%40ss@127.0.0.1:{port}/5"), "--cut-over"],
    );
    let untrusted = tool::run(&mut import, b"").all();
    assert!(untrusted.contains("tls-ca-cert-file") && !untrusted.contains("p%40ss"), "{untrusted}");
    let output = tool::run(import.env("SSL_CERT_FILE", &certificate), b"");
    assert!(output.status.success(), "{}", output.all());
    server.connect().check_all("GET five => \"5\"\nDBSIZE => 1");
}

#[test]
fn an_import_stops_if_the_target_is_too_small() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else { return };
    fill_with_noise(&mut redis.connect(), 100_000);
    for policy in ["allkeys-lru", "noeviction"] {
        let server = Server::start(&["--maxmemory", "6mb", "--maxmemory-policy", policy]);
        let output = larder(server.address(), &["import", &url(redis.address()), "--cut-over"]);
        assert!(
            !output.status.success() && output.all().contains("the target is too small"),
            "{}",
            output.all()
        );
    }
    redis.connect().check("SET still writable", "OK");
}

#[test]
fn flushes_and_swaps_of_the_source_are_repeated() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else { return };
    let server = Server::start(&["--replicaof", "127.0.0.1", &redis.port()]);
    let mut source = redis.connect();
    let mut client = server.connect();
    wait_for_info(&mut client, "master_link_status", "up");
    for (round, command) in ["SWAPDB 0 1", "FLUSHDB", "FLUSHALL"].into_iter().enumerate() {
        pipeline(
            &mut source,
            [format!("SET before:{round} 1"), command.to_owned(), format!("SET after:{round} 1")],
        );
        wait_until("the last write arrives", || client.line(&format!("EXISTS after:{round}")).integer() == 1);
        assert_equal(&contents(&mut server.connect(), 2), &contents(&mut redis.connect(), 2));
    }
}

/// The target is suspended while the key expires there, as a long lag would do it.
#[test]
fn a_key_that_the_source_has_prolonged_in_time_is_not_lost() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else { return };
    let server = Server::start(&["--replicaof", "127.0.0.1", &redis.port()]);
    let mut source = redis.connect();
    let mut client = server.connect();
    wait_for_info(&mut client, "master_link_status", "up");
    wait_until("the source prolongs the key", || {
        pipeline(&mut source, ["SET session 1 PX 1500", "SET clock 1 PX 1500"].map(String::from));
        wait_until("the key arrives", || {
            client.line("EXISTS clock").integer() == 1 || source.line("EXISTS clock").integer() == 0
        });
        server.signal("STOP");
        let is_prolonged = source.line("EXPIRE session 100000").integer() == 1;
        wait_until("the first TTL ends", || source.line("EXISTS clock").integer() == 0);
        server.signal("CONT");
        is_prolonged
    });
    wait_until("the key is back", || client.line("TTL session").integer() > 1_000);
}

#[test]
fn replicaof_follows_redis_until_no_one() {
    let Some(redis) = Server::start_redis(&NO_DELAY) else { return };
    let server = Server::start(&["--masterauth", "secret"]);
    let mut source = redis.connect();
    let mut client = server.connect();
    fill_all_types(&mut source);
    pipeline(&mut source, ["SELECT 1", "SET other database", "MOVE other 2", "SELECT 0"].map(String::from));
    client.check("SET replaced 1", "OK");
    while_writing(redis.address(), |writes| {
        wait_for_writes(writes);
        source.check("CONFIG SET requirepass secret", "OK");
        client.check(&format!("REPLICAOF 127.0.0.1 {}", redis.port()), "OK");
        let refusal = client.line("SET a 1").to_string();
        assert!(refusal.starts_with("-READONLY") || refusal.starts_with("-LOADING"), "{refusal}");
        wait_for_info(&mut client, "master_link_status", "up");
        client.check("SET a 1", "-READONLY You can't write against a read only replica.");
        wait_for_writes(writes);
    });
    pipeline(&mut source, ["SELECT 2", "MOVE other 1", "SELECT 0", "SET last 1"].map(String::from));
    source.check("WAIT 1 30000", "1");
    assert_equal(&contents(&mut client, 3), &contents(&mut source, 3));
    assert!(client.line("EVAL \"return redis.call('set', 'a', 1)\" 0").to_string().starts_with("-READONLY"));
    assert_eq!(client.line("ROLE").items()[3].text(), "connected");
    client.check_all("REPLICAOF NO ONE => OK\nSET a 1 => OK\nGET last => \"1\"");
    wait_for_info(&mut source, "connected_slaves", "0");
}

#[test]
fn a_redis_conf_is_checked_line_by_line() {
    let (_dir, dir) = directory();
    let path = format!("{dir}/redis.conf");
    std::fs::write(
        &path,
        "save 900 1\nsave 60 100\nappendonly yes\nmaxmemory-policy noeviction\npidfile /run/redis\n",
    )
    .expect("a file");
    let checked = tool::run(Command::new(LARDER).args(["--check-config", &path]), b"").all();
    let lines: Vec<&str> = checked.lines().skip(1).map(|line| line.trim_start_matches(&path)).collect();
    assert!(
        lines[0].starts_with(":5: pidfile is ignored")
            && lines[1].starts_with(":3: appendonly: there is no append-only file")
            && lines[2].starts_with(": correct"),
        "{checked}"
    );
    let converted = tool::run(Command::new(LARDER).args(["--import-config", &path]), b"").all();
    assert!(converted.contains("save = \"900 1 60 100 60 1\""), "{converted}");
}
