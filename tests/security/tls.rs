//! TLS for clients and between gateways, with `redis-cli` and certificates of `openssl`.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use larder::base::clock::Clock;
use larder::config::Config;
use larder::config::tls::TlsConfigs;
use support::files::write;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tls::Authority;
use support::tool;

use crate::security::refused_start;

fn start(authority: &Authority) -> (Server, SocketAddr) {
    let port = reserve_port();
    let server = Server::start(&authority.server_flags(&port.to_string()));
    let address = SocketAddr::new(server.address().ip(), port);
    (server, address)
}

#[test]
fn clients_need_a_certificate_of_the_authority_if_configured() {
    let Some(own) = Authority::new() else { return };
    let Some(foreign) = Authority::new() else {
        return;
    };
    let (server, address) = start(&own);
    for (setting, expected) in [
        ("yes", [true, false, false]),
        ("optional", [true, true, false]),
        ("no", [true; 3]),
    ] {
        server
            .connect()
            .check(&format!("CONFIG SET tls-auth-clients {setting}"), "OK");
        let served = [Some(&own), None, Some(&foreign)]
            .map(|client| own.cli(client, address, "PING\n") == "PONG\n");
        assert_eq!(served, expected, "{setting}");
    }
    server.connect().check("CONFIG SET audit-log yes", "OK");
    let mut unencrypted = support::client::Client::connect(address).expect("a connection");
    unencrypted.send_line("SET unencrypted text");
    assert!(unencrypted.try_receive().is_err());
    wait_until("the failure is logged", || {
        server.output().contains("TLS failed")
    });
    server
        .connect()
        .check_all("DBSIZE => 0\nCONFIG SET auth-timeout 1 => OK");
    assert!(
        support::client::Client::connect(address)
            .expect("a connection")
            .is_closed_by_server()
    );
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
    let Some(old) = Authority::new() else { return };
    let Some(new) = Authority::new() else { return };
    let (server, address) = start(&old);
    let replace = |at: usize, name| {
        write(
            old.dir.path(),
            name,
            &fs::read_to_string(&new.files[at]).expect("a file"),
        )
    };
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| old.cli(Some(&old), address, "BLPOP list 100\n"));
        wait_until("the client waits", || {
            server
                .connect()
                .line("INFO clients")
                .text()
                .contains("blocked_clients:1")
        });
        replace(1, "cert");
        wait_until("the mismatch is reported", || {
            server
                .output()
                .contains("this is not the key of the first certificate")
        });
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
fn subcommands_have_the_tls_flags_of_redis_cli() {
    let Some(own) = Authority::new() else { return };
    let (server, address) = start(&own);
    server
        .connect()
        .check("CONFIG SET tls-auth-clients yes", "OK");
    let status = |flags: &[&str]| {
        let mut command = Command::new(larder_path());
        tool::run(
            command
                .args(["status", "--tls", "-p", &address.port().to_string()])
                .args(flags),
            b"",
        )
    };
    let [ca, cert, key] = &own.files;
    let accepted = status(&["--cacert", ca, "--cert", cert, "--key", key]);
    assert!(
        accepted.status.success() && accepted.stdout.starts_with("health   ok"),
        "{}",
        accepted.all()
    );
    let untrusted = status(&["--cert", cert, "--key", key]);
    assert!(
        untrusted.status.code() == Some(1) && untrusted.stderr.contains("--cacert"),
        "{}",
        untrusted.all()
    );
    assert_eq!(status(&["--cacert", ca]).status.code(), Some(1));
}

#[test]
fn a_certificate_names_the_user() {
    let Some(own) = Authority::new() else { return };
    let (server, address) = start(&own);
    let mut admin = server.connect();
    admin.check_all("ACL SETUSER node on +acl|whoami => OK\nCONFIG SET requirepass secret => OK");
    let user = || own.cli(Some(&own), address, "ACL WHOAMI\n");
    assert!(user().starts_with("NOAUTH"));
    admin.check("CONFIG SET tls-auth-clients-user CN", "OK");
    assert_eq!(user(), "node\n");
    assert!(
        own.cli(Some(&own), address, "GET a\n")
            .starts_with("NOPERM")
    );
    admin.check("ACL SETUSER node off", "OK");
    let is_logged = || server.output().contains("names no enabled user");
    wait_until("the denial is logged", || {
        user().starts_with("NOAUTH") && is_logged()
    });
}

#[test]
fn an_expired_certificate_is_refused() {
    let Some(own) = Authority::new() else { return };
    let (server, address) = start(&own);
    let [cert, key] = own.issue("expired", "node", -1);
    let refusal = server.connect().cmd(&[
        "CONFIG",
        "SET",
        "tls-cert-file",
        &cert,
        "tls-key-file",
        &key,
    ]);
    assert!(
        refusal
            .to_string()
            .contains("the certificate expired at 20"),
        "{refusal}"
    );
    assert_eq!(own.cli(Some(&own), address, "PING\n"), "PONG\n");
    let flags = [
        &own.server_flags("1")[..],
        &["--tls-cert-file", &cert, "--tls-key-file", &key],
    ]
    .concat();
    assert!(
        refused_start(&flags).contains(&format!("tls-cert-file: {cert}: the certificate expired"))
    );
}

#[test]
fn certificates_that_clients_would_reject_are_refused() {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    let Some(own) = Authority::new() else { return };
    // The authority is valid for 30 days.
    let [tls_cert_file, tls_key_file] = own.issue("long", "node", 100);
    let tls_ca_cert_file = own.files[0].clone();
    let config = Config {
        tls_port: 1,
        tls_cert_file,
        tls_key_file,
        tls_ca_cert_file,
        ..Config::default()
    };
    let now_ms = Clock::system().wall_ms();
    let refusal = |config: &Config, at_ms| {
        TlsConfigs::load(config, at_ms)
            .err()
            .map(|error| error.0)
            .unwrap_or_default()
    };
    assert!(
        refusal(&config, now_ms - DAY_MS)
            .contains("long.cert: the certificate is not valid before")
    );
    assert!(refusal(&config, now_ms + 40 * DAY_MS).contains("/ca: the certificate expired"));
    // The issuer's clock may be a little ahead.
    assert_eq!(
        [now_ms, now_ms - 10_000].map(|at_ms| refusal(&config, at_ms)),
        ["", ""]
    );
}

#[test]
fn a_missing_malformed_or_mismatched_file_ends_the_start() {
    let Some(own) = Authority::new() else { return };
    let text = write(own.dir.path(), "text", "no PEM");
    let [_, other_key] = own.issue("other", "node", 1);
    for name in ["tls-cert-file", "tls-key-file", "tls-ca-cert-file"] {
        for path in [text.as_str(), "/missing", other_key.as_str()] {
            let refusal = refused_start(
                &[&own.server_flags("1")[..], &[&format!("--{name}"), path]].concat(),
            );
            assert!(refusal.contains(name), "{name} {path}: {refusal}");
        }
    }
}

#[test]
fn metrics_need_a_certificate_and_probes_do_not() {
    let Some(own) = Authority::new() else { return };
    let port = reserve_port().to_string();
    let server = Server::start(
        &[
            &own.server_flags("0")[..],
            &["--tls-metrics", "yes", "--metrics-port", &port],
        ]
        .concat(),
    );
    wait_until("the port is served", || {
        server.output().contains("https://")
    });
    let [ca, cert, key] = &own.files;
    let get = |path: &str, identity: &[&str]| {
        let mut command = Command::new("openssl");
        command.args([
            "s_client",
            "-quiet",
            "-verify_return_error",
            "-CAfile",
            ca,
            "-port",
            &port,
            "-host",
            "127.0.0.1",
        ]);
        tool::run(
            command.args(identity),
            format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes(),
        )
        .stdout
    };
    assert!(get("/metrics", &["-cert", cert, "-key", key]).contains("larder_ready"));
    assert!(
        get("/metrics", &[]).starts_with("HTTP/1.1 403")
            && get("/healthz", &[]).ends_with("alive\n")
    );
    let unencrypted = support::http::get(
        ([127, 0, 0, 1], port.parse().expect("a port")).into(),
        "/metrics",
    );
    assert!(!unencrypted.is_ok_and(|(_, page)| page.contains("larder_ready")));
}

#[test]
fn all_handshakes_of_a_storm_get_their_turn() {
    if !tool::is_installed("redis-benchmark", &["--version"]) {
        return;
    }
    let Some(own) = Authority::new() else { return };
    let (_server, address) = start(&own);
    let [ca, cert, key] = &own.files;
    // These connections wait for their turn, too, and then fall silent.
    let _silent: Vec<_> = (0..100)
        .map(|_| std::net::TcpStream::connect(address))
        .collect();
    let mut command = Command::new("redis-benchmark");
    command.args([
        "--tls",
        "--cacert",
        ca,
        "--cert",
        cert,
        "--key",
        key,
        "-p",
        &address.port().to_string(),
    ]);
    let finished = tool::run(
        command.args(["-c", "200", "-n", "400", "-k", "0", "-q", "PING"]),
        b"",
    );
    assert!(
        finished.stdout.contains("requests per second"),
        "{}",
        finished.all()
    );
}
