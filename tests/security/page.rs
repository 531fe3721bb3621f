//! A login at the page meets the same conditions, and leaves the same records, as one at the client
//! port.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use support::http;
use support::namespaces::{self, Network};
use support::overview::parse;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tls::Authority;
use support::tool::{self, Background};

fn headers(page: SocketAddr, login: Option<&str>) -> String {
    let login = login.map(|login| format!("Authorization: Basic {}\r\n", STANDARD.encode(login)));
    format!("Host: {page}\r\n{}", login.unwrap_or_default())
}

/// Whether a viewer gets names, once the page answers.
fn sees_names(page: SocketAddr, login: Option<&str>) -> bool {
    wait_until("the page answers", || http::get(page, "/healthz").is_ok());
    let (status, body) =
        http::get_with_headers(page, "/overview.json", &headers(page, login)).expect("a reply");
    assert!(status.contains("200") || status.contains("401"), "{status}");
    status.contains("200") && parse(&body).has_names
}

fn local_page() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], reserve_port()))
}

#[test]
fn logins_are_in_the_audit_log_and_wrong_passwords_in_acl_log() {
    let page = local_page();
    let flags = [
        "--metrics-port",
        &page.port().to_string(),
        "--audit-log",
        "yes",
        "--user",
        "ann on >pw ~* +@all",
    ];
    let server = Server::start(&flags);
    assert!(!sees_names(page, Some("ann:hush")));
    let denial = server.connect().line("ACL LOG").to_string();
    for part in [
        r#""reason", "auth""#,
        r#""context", "http""#,
        r#""username", "ann""#,
        &format!("laddr={page}"),
    ] {
        assert!(denial.contains(part), "no {part} in {denial}");
    }
    const POLLS: usize = 20;
    assert!((0..POLLS).all(|_| sees_names(page, Some("ann:pw"))));
    let output = server.output();
    assert!(
        output.contains("wrong password for the user ann client=127.0.0.1:")
            && !output.contains("hush"),
        "{output}"
    );
    let logins = output
        .lines()
        .filter(|line| line.contains("audit: authenticated") && line.contains("user=ann"));
    assert!((1..POLLS).contains(&logins.count()), "{output}");
}

#[test]
fn a_password_does_not_replace_a_client_certificate() {
    let Some(authority) = Authority::new() else {
        return;
    };
    let start = |page: SocketAddr, flags: &[&str]| {
        let mut command = Command::new(larder_path());
        command.args([
            "--port",
            "0",
            "--requirepass",
            "pw",
            "--metrics-port",
            &page.port().to_string(),
        ]);
        command
            .args(authority.server_flags(&reserve_port().to_string()))
            .args(flags);
        Background::start(command.stdout(Stdio::null()))
    };
    for (needs_certificate, has_names) in [("yes", false), ("optional", true)] {
        let page = local_page();
        let _server = start(page, &["--tls-auth-clients", needs_certificate]);
        assert_eq!(
            sees_names(page, Some("default:pw")),
            has_names,
            "{needs_certificate}"
        );
    }

    let page = local_page();
    let _server = start(page, &["--tls-metrics", "yes"]);
    let [_, certificate, key] = &authority.files;
    let mut viewer = Command::new("openssl");
    viewer.args([
        "s_client",
        "-quiet",
        "-connect",
        &page.to_string(),
        "-cert",
        certificate,
        "-key",
        key,
    ]);
    let request = format!(
        "GET /overview.json HTTP/1.0\r\n{}\r\n",
        headers(page, Some("default:pw"))
    );
    let mut reply = String::new();
    wait_until("the page answers", || {
        reply = tool::run(&mut viewer, request.as_bytes()).stdout;
        !reply.is_empty()
    });
    assert!(reply.contains(r#""has_names":true"#), "{reply}");
}

#[test]
fn a_remote_viewer_sees_names_only_where_a_client_could_connect() {
    /// A second address of the server's machine.
    const ELSEWHERE: &str = "192.0.2.1";
    if !namespaces::are_possible() {
        return;
    }
    let network = Network::new(2);
    let added = tool::run(
        network
            .command(0, "ip")
            .args(["address", "add", ELSEWHERE, "dev", "lo"]),
        b"",
    );
    assert!(added.status.success(), "{}", added.all());
    let own = network.address(0).to_string();
    let page = SocketAddr::from((network.address(0), 9121));
    for (bind, protected_mode, has_names) in [
        ("*", "no", true),
        (&own, "no", true),
        ("*", "yes", false),
        (ELSEWHERE, "no", false),
        ("127.0.0.1", "no", false),
    ] {
        let mut command = network.command(0, larder_path());
        command.args([
            "--bind",
            bind,
            "--protected-mode",
            protected_mode,
            "--metrics-bind",
            "*",
        ]);
        command
            .args(["--user", "ann on >pw ~* +@all"])
            .stdout(Stdio::null());
        let _server = Background::start(&mut command);
        for login in [None, Some("ann:pw")] {
            let seen = network.at(1, || sees_names(page, login));
            assert_eq!(
                seen, has_names,
                "bind {bind}, protected-mode {protected_mode}, {login:?}"
            );
        }
    }
}
