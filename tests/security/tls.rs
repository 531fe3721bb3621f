//! TLS for clients and between gateways, with `redis-cli` and certificates of `openssl`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::server::{Server, free_port, wait_until};
use crate::support::tool;
use crate::{refused_start, write};

/// An authority, and a certificate of it for servers and clients.
struct Authority {
    dir: TempDir,
    files: [String; 3],
}

impl Authority {
    fn new() -> Option<Self> {
        if !tool::is_installed("openssl", &["version"]) || !tool::is_installed("redis-cli", &["--version"]) {
            return None;
        }
        let dir = TempDir::new().expect("a folder");
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        for rest in [
            "-subj /CN=authority -keyout ca.key -out ca",
            "-subj /CN=node -keyout key -out cert -CA ca -CAkey ca.key -addext basicConstraints=CA:FALSE",
        ] {
            let made = tool::run(
                Command::new("openssl").args(request.split(' ')).args(rest.split(' ')).current_dir(&dir),
                b"",
            );
            assert!(made.status.success(), "{}", made.all());
        }
        let files = ["ca", "cert", "key"].map(|name| dir.path().join(name).display().to_string());
        Some(Self { dir, files })
    }

    fn server_flags<'a>(&'a self, port: &'a str) -> Vec<&'a str> {
        let [ca, cert, key] = &self.files;
        vec!["--tls-port", port, "--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key]
    }

    /// The output of `redis-cli` for these lines. It trusts this authority, and presents the certificate of `own`.
    fn cli(&self, own: Option<&Self>, address: SocketAddr, lines: &str) -> String {
        let mut command = Command::new("redis-cli");
        command.args([
            "-c",
            "--tls",
            "--cacert",
            &self.files[0],
            "-h",
            &address.ip().to_string(),
            "-p",
            &address.port().to_string(),
        ]);
        command.args(own.iter().flat_map(|own| ["--cert", &own.files[1], "--key", &own.files[2]]));
        tool::run(&mut command, lines.as_bytes()).stdout
    }
}

fn start(authority: &Authority) -> (Server, SocketAddr) {
    let port = free_port();
    let server = Server::start(&authority.server_flags(&port.to_string()));
    let address = SocketAddr::new(server.address().ip(), port);
    (server, address)
}

#[test]
fn clients_need_a_certificate_of_the_authority_if_configured() {
    let (Some(own), Some(foreign)) = (Authority::new(), Authority::new()) else { return };
    let (server, address) = start(&own);
    for (setting, expected) in
        [("yes", [true, false, false]), ("optional", [true, true, false]), ("no", [true; 3])]
    {
        server.connect().check(&format!("CONFIG SET tls-auth-clients {setting}"), "OK");
        let served =
            [Some(&own), None, Some(&foreign)].map(|client| own.cli(client, address, "PING\n") == "PONG\n");
        assert_eq!(served, expected, "{setting}");
    }
    let mut plain = crate::support::client::Client::connect(address).expect("a connection");
    plain.send_line("SET plain text");
    assert!(plain.try_receive().is_err());
    server.connect().check_all("DBSIZE => 0\nCONFIG SET auth-timeout 1 => OK");
    assert!(crate::support::client::Client::connect(address).expect("a connection").is_closed_by_server());
}

#[test]
fn large_values_and_slow_scripts_work() {
    let Some(own) = Authority::new() else { return };
    let (_server, address) = start(&own);
    let value = "x".repeat(200_000);
    let slow = "EVAL \"redis.call('set', 'a', 1) for i = 1, 3e7 do end return 7\" 0";
    let output = own.cli(
        Some(&own),
        address,
        &format!("SET key {value}\nSETRANGE key 20000000 y\n{slow}\nGET key\nPING\n"),
    );
    assert!(
        output.starts_with(&format!("OK\n20000001\n7\n{value}")) && output.ends_with("y\nPONG\n"),
        "{}",
        output.len()
    );
}

#[test]
fn certificates_are_replaced_while_a_connection_stays() {
    let (Some(old), Some(new)) = (Authority::new(), Authority::new()) else { return };
    let (server, address) = start(&old);
    let replace =
        |at: usize, name| write(old.dir.path(), name, &fs::read_to_string(&new.files[at]).expect("a file"));
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| old.cli(Some(&old), address, "BLPOP list 100\n"));
        wait_until("the client waits", || {
            server.connect().line("INFO clients").text().contains("blocked_clients:1")
        });
        replace(1, "cert");
        wait_until("the mismatch is reported", || server.output().contains("the key cannot be used with"));
        assert!(refused_start(&old.server_flags("1")).contains("tls-key-file: "));
        replace(2, "key");
        replace(0, "ca");
        wait_until("the new certificate is in use", || {
            new.cli(Some(&new), address, "RPUSH list a\n") == "1\n"
        });
        assert_eq!(waiter.join().expect("no panic"), "list\na\n");
    });
}

#[test]
fn a_cluster_redirects_and_forwards_with_tls() {
    let Some(own) = Authority::new() else { return };
    let flags = [
        own.server_flags("6390"),
        vec!["--tls-cluster", "yes", "--gateway-port", "6380", "--cluster-port", "16379"],
    ];
    let cluster = Cluster::start(3, &flags.concat());
    cluster.wait_ok();
    let at = |port| SocketAddr::new(cluster.address(0).ip(), port);
    let redirected = own.cli(Some(&own), at(6390), "SET a 1\nSET b 2\nSET c 3\nSET d 4\n");
    assert!(redirected.matches("OK\n").count() == 4 && redirected.contains(":6390"), "{redirected}");
    assert_eq!(own.cli(Some(&own), at(6380), "MGET a b c d\nDBSIZE\n"), "1\n2\n3\n4\n4\n");
    let mut status = Command::new(env!("CARGO_BIN_EXE_larder"));
    status.args(["cluster", "wait", "--size", "3", "-h", &at(0).ip().to_string()]);
    status.envs(
        ["LARDER_TLS_CA_CERT_FILE", "LARDER_TLS_CERT_FILE", "LARDER_TLS_KEY_FILE"]
            .into_iter()
            .zip(&own.files),
    );
    let finished = tool::run(status.env("LARDER_TLS_PORT", "6390").env("LARDER_TLS_CLUSTER", "yes"), b"");
    assert!(finished.status.success(), "{}", finished.all());
}
