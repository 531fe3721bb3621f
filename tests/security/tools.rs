//! The subcommands and REPLICAOF against a server that they must not trust: its certificate, its
//! texts and its address.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use serde_json::json;
use support::client::Client;
use support::files::write;
use support::overview::overview;
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tls::Authority;
use support::tool::{self, Background, Finished};

/// Sets the clipboard, overwrites the line, and reverses the rest.
const HOSTILE: &str = "\x1b]52;c;bait\x07\u{9b}2K\u{202e}";

/// Runs the program. The words of `line` are separated by single spaces.
fn larder(line: &str, variables: &[(&str, &str)], input: &[u8]) -> Finished {
    let mut command = Command::new(larder_path());
    tool::run(
        command
            .args(line.split(' '))
            .env_remove("REDISCLI_AUTH")
            .envs(variables.iter().copied()),
        input,
    )
}

/// Starts a server that gives each request the same reply. Returns its port, and the requests that
/// it gets.
fn impostor(reply: String) -> (u16, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let (sender, receiver) = mpsc::channel();
    let serve = move |mut stream: TcpStream| {
        let mut request = [0; 4096];
        while let Ok(length @ 1..) = stream.read(&mut request) {
            // Some tests do not look at the requests, and a client may have left.
            let _ = sender.send(String::from_utf8_lossy(&request[..length]).into_owned());
            let _ = stream.write_all(reply.as_bytes());
        }
    };
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    (port, receiver)
}

/// Starts a server with a certificate of this CA for 127.0.0.1 and `cache.test`. Returns its TLS
/// port, too.
fn start_with_names(authority: &Authority) -> (Server, u16) {
    write(
        authority.dir.path(),
        "names",
        "subjectAltName=IP:127.0.0.1,DNS:cache.test",
    );
    authority.openssl("x509 -req -in request -CA ca -CAkey ca.key -extfile names -out cert");
    let port = reserve_port();
    let text = port.to_string();
    (
        Server::start(
            &[
                &authority.server_flags(&text)[..],
                &["--tls-auth-clients", "no"],
            ]
            .concat(),
        ),
        port,
    )
}

#[test]
fn a_named_ca_excludes_those_of_the_system() {
    let (Some(public), Some(private)) = (Authority::new(), Authority::new()) else {
        return;
    };
    let (server, port) = start_with_names(&public);
    server.connect().check("SET key value", "OK");
    let target = Server::start(&[]);
    let system = ("SSL_CERT_FILE", public.files[0].as_str());
    let configured = ("LARDER_TLS_CA_CERT_FILE", private.files[0].as_str());
    let [public_dir, private_dir] =
        [&public, &private].map(|authority| authority.dir.path().display());
    let client = format!("redis-cli --tls -p {port}");
    let import = format!(
        "import rediss://127.0.0.1:{port} -p {} --cut-over --pause 0",
        target.port()
    );
    for (line, variables, is_trusted) in [
        (format!("{client} PING"), &[system][..], true),
        (
            format!("{client} --cacert {private_dir}/ca PING"),
            &[system],
            false,
        ),
        (format!("{client} --sni cache.test PING"), &[system], true),
        (format!("{client} --sni other.test PING"), &[system], false),
        (
            format!("{client} --cacertdir {private_dir} PING"),
            &[system],
            false,
        ),
        (
            format!("{client} --cacertdir {public_dir} --sni other.test PING"),
            &[configured],
            true,
        ),
        (format!("{client} PING"), &[system, configured], false),
        (
            format!("status --tls -p {port} --cacert {private_dir}/ca"),
            &[system],
            false,
        ),
        (import.clone(), &[system, configured], false),
        (
            format!("{import} --source-cacert {private_dir}/ca"),
            &[system],
            false,
        ),
        (
            format!("{import} --source-cacert {public_dir}/ca"),
            &[configured],
            true,
        ),
        (
            format!("{import} --source-cacert="),
            &[system, configured],
            true,
        ),
    ] {
        target.connect().check("FLUSHALL", "OK");
        let finished = larder(&line, variables, b"");
        let is_refused = finished.stderr.contains("invalid peer certificate");
        assert!(
            finished.status.success() == is_trusted && is_refused != is_trusted,
            "{line}: {}",
            finished.all()
        );
    }

    let own = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    let log = private.dir.path().join("log");
    let mut command = Command::new(larder_path());
    command.args([
        "--port",
        &own.port().to_string(),
        "--metrics-port",
        "0",
        "--tls-replication",
        "yes",
    ]);
    command
        .args(["--replicaof", "127.0.0.1", &port.to_string(), "--logfile"])
        .arg(&log);
    let _replica = Background::start(command.envs([system, configured]).current_dir(&private.dir));
    let has_key = || {
        Client::connect(own).is_ok_and(|mut client| client.line("EXISTS key").to_string() == "1")
    };
    wait_until("the replica refuses the certificate", || {
        assert!(!has_key());
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("invalid peer certificate"))
    });
}

#[test]
fn a_pipe_reads_replies_while_it_writes_with_tls() {
    let Some(authority) = Authority::new() else {
        return;
    };
    let (_server, port) = start_with_names(&authority);
    let input = format!("*2\r\n$4\r\nECHO\r\n$50000\r\n{}\r\n", "x".repeat(50_000)).repeat(400);
    let line = format!(
        "redis-cli --tls --cacert {} -p {port} --pipe",
        authority.files[0]
    );
    let finished = larder(&line, &[], input.as_bytes());
    assert!(
        finished.stdout.ends_with("errors: 0, replies: 400\n"),
        "{}",
        finished.all()
    );
}

#[test]
fn no_text_of_a_server_controls_the_terminal() {
    let server = Server::start(&[]);
    server.connect().check("FLUSHALL", "OK");
    let mut forged = overview(&mut server.connect());
    forged.reason = HOSTILE.to_owned();
    forged.advice.sentences = vec![HOSTILE.to_owned()];
    forged.events[0].text = HOSTILE.to_owned();
    let forged = json!(forged).to_string();
    let (with_overview, _) = impostor(format!("${}\r\n{forged}\r\n", forged.len()));
    let (with_error, _) = impostor(format!("-ERR {HOSTILE}\r\n"));
    let mut lines = Vec::new();
    for tool in ["status", "events", "advise"] {
        lines.extend(["", " --json"].map(|flag| format!("{tool} -p {with_overview}{flag}")));
    }
    for tool in [
        "status",
        "healthcheck",
        "cluster status",
        "cli --scan",
        "redis-cli -a x --bigkeys",
    ] {
        lines.push(format!("{tool} -p {with_error}"));
    }
    lines.push(format!("cli -p {with_error} PING"));
    lines.push(format!(
        "import redis://127.0.0.1:{with_error} -p {}",
        server.port()
    ));
    for line in lines {
        let finished = larder(&line, &[], b"");
        let said = finished.all();
        assert!(
            said.contains("bait") && !said.contains(['\x1b', '\x07', '\u{9b}', '\u{202e}']),
            "{line}: {said:?}"
        );
        for object in finished.stdout.lines().filter(|_| line.ends_with("--json")) {
            serde_json::from_str::<serde_json::Value>(object).expect("valid JSON");
        }
    }
}

#[test]
fn the_password_of_the_configuration_goes_only_to_its_server() {
    let (port, requests) = impostor("+OK\r\n".to_owned());
    let (other_port, other_requests) = impostor("+OK\r\n".to_owned());
    let own_port = port.to_string();
    let elsewhere = format!("connect 127.0.0.1 {other_port}\nPING\n");
    for (line, bind, input, is_sent) in [
        ("redis-cli PING".to_owned(), "127.0.0.1", "", true),
        (
            "redis-cli -h localhost PING".to_owned(),
            "127.0.0.1",
            "",
            true,
        ),
        ("redis-cli -h 127.0.0.1 PING".to_owned(), "*", "", true),
        (
            "redis-cli -h 127.0.0.1 PING".to_owned(),
            "127.0.0.2",
            "",
            false,
        ),
        ("status -h 127.0.0.1".to_owned(), "127.0.0.2", "", false),
        (
            format!("redis-cli -u redis://127.0.0.1:{port} PING"),
            "127.0.0.2",
            "",
            false,
        ),
        (format!("redis-cli -p {other_port} PING"), "*", "", false),
        ("redis-cli --user ann PING".to_owned(), "*", "", false),
        ("redis-cli".to_owned(), "*", &elsewhere, true),
    ] {
        let variables = [
            ("LARDER_REQUIREPASS", "hush"),
            ("LARDER_PORT", &own_port),
            ("LARDER_BIND", bind),
        ];
        let finished = larder(&line, &variables, input.as_bytes());
        let [own, other] =
            [&requests, &other_requests].map(|requests| requests.try_iter().collect::<String>());
        assert!(own.len() + other.len() > 0, "{line}: {}", finished.all());
        assert!(
            own.contains("hush") == is_sent && !other.contains("hush"),
            "{line}: {own}{other}"
        );
    }
}

#[test]
fn a_script_cannot_redirect_the_password() {
    let server = Server::start(&["--requirepass", "hush"]);
    let (port, requests) = impostor("+OK\r\n".to_owned());
    let script = format!("EVAL \"return redis.error_reply('MOVED 1 127.0.0.1:{port}')\" 0\nPING\n");
    let finished = larder(
        &format!("redis-cli -c -a hush -p {}", server.port()),
        &[],
        script.as_bytes(),
    );
    assert_eq!(requests.try_iter().collect::<String>(), "");
    assert!(
        finished.stdout.starts_with("MOVED") && finished.stdout.ends_with("PONG\n"),
        "{}",
        finished.all()
    );
}
