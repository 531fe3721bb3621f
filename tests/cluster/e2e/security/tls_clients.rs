//! Client libraries and tools over TLS, with and without a certificate, against a server and a
//! cluster.

use std::env;
use std::net::SocketAddr;
use std::process::Command;

use support::client::Client;
use support::cluster::Cluster;
use support::files::write;
use support::server::{Server, reserve_port, wait_until};
use support::tls::Authority;
use support::tool::{self, Background};

use crate::e2e::security::tls::TLS_CLUSTER_FLAGS;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/e2e/security/clients");

/// The command for a script that needs redis-py.
pub fn python(script: &str) -> Option<Command> {
    let mut command =
        Command::new(env::var("LARDER_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned()));
    command.arg(format!("{SOURCES}/{script}"));
    tool::is_installed(
        &command.get_program().to_string_lossy(),
        &["-c", "import redis"],
    )
    .then_some(command)
}

fn libraries() -> Vec<Command> {
    let built = env::var("LARDER_TEST_CLIENTS")
        .unwrap_or_else(|_| concat!(env!("CARGO_MANIFEST_DIR"), "/../target/clients").to_owned());
    let mut node = Command::new("node");
    let mut java = Command::new("java");
    node.arg(format!("{SOURCES}/ioredis.js"));
    java.args([
        "-XX:TieredStopAtLevel=1",
        "-cp",
        &format!("{built}/java/*"),
        &format!("{SOURCES}/Tls.java"),
    ]);
    let node = tool::is_installed("node", &["-e", "require('ioredis')"]).then_some(node);
    let has_java = tool::is_installed("javac", &["--version"])
        && tool::is_installed("ls", &[&format!("{built}/java")]);
    let java = has_java.then_some(java);
    [python("redis_py.py"), node, java]
        .into_iter()
        .flatten()
        .collect()
}

/// Sends a write through openssl s_client and through stunnel.
fn use_tunnels(authority: &Authority, address: SocketAddr, has_certificate: bool) {
    let [ca, cert, key] = &authority.files;
    let mut openssl = Command::new("openssl");
    openssl.args([
        "s_client",
        "-quiet",
        "-verify_return_error",
        "-CAfile",
        ca,
        "-connect",
        &address.to_string(),
    ]);
    openssl.args(
        ["-cert", cert, "-key", key]
            .iter()
            .filter(|_| has_certificate),
    );
    assert_eq!(
        tool::run(&mut openssl, b"SET a 1\r\nQUIT\r\n").stdout,
        "+OK\r\n+OK\r\n"
    );
    if !tool::is_installed("stunnel", &["-version"]) {
        return;
    }
    let local = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    let identity = if has_certificate {
        format!("cert = {cert}\nkey = {key}\n")
    } else {
        String::new()
    };
    let service = format!(
        "client = yes\naccept = {local}\nconnect = {address}\nCAfile = {ca}\nverifyChain = yes\n"
    );
    let settings = format!("foreground = quiet\nsyslog = no\npid =\n[larder]\n{service}{identity}");
    let _stunnel = Background::start(Command::new("stunnel").arg(write(
        authority.dir.path(),
        "stunnel",
        &settings,
    )));
    wait_until("stunnel listens", || Client::connect(local).is_ok());
    Client::connect(local)
        .expect("a connection")
        .check("SET a 2", "OK");
}

/// `tunnelled` serves every key.
fn use_all(authority: &Authority, kind: &str, [address, tunnelled]: [SocketAddr; 2]) {
    for identity in ["certificate", "anonymous"] {
        for mut command in libraries() {
            command
                .args([address.ip().to_string(), address.port().to_string()])
                .arg(authority.dir.path());
            let finished = tool::run(command.args([kind, identity]), b"");
            assert!(finished.status.success(), "{command:?}: {}", finished.all());
        }
        use_tunnels(authority, tunnelled, identity == "certificate");
    }
}

#[test]
#[ignore = "nightly"]
fn they_work_with_a_server() {
    let Some(authority) = Authority::new() else {
        return;
    };
    let port = reserve_port();
    let server = Server::start(
        &[
            &authority.server_flags(&port.to_string())[..],
            &["--tls-auth-clients", "optional"],
        ]
        .concat(),
    );
    use_all(
        &authority,
        "node",
        [SocketAddr::new(server.address().ip(), port); 2],
    );
}

#[test]
#[ignore = "nightly"]
fn they_work_with_a_cluster() {
    let Some(authority) = Authority::new() else {
        return;
    };
    let flags = [
        &authority.server_flags("6390")[..],
        &TLS_CLUSTER_FLAGS,
        &["--tls-auth-clients", "optional"],
    ];
    let cluster = Cluster::start(3, &flags.concat());
    cluster.wait_ok();
    use_all(
        &authority,
        "cluster",
        [6390, 6380].map(|port| SocketAddr::new(cluster.address(0).ip(), port)),
    );
}
