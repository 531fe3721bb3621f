//! The lines of the log about commands: which ones are audited, and what they reveal.

use std::time::Instant;

use larder::command::core::spec::category::DANGEROUS;
use larder::command::core::spec::flags::{ADMIN, WRITE};
use larder::command::core::spec::handling::AuditRule;
use larder::command::families;
use support::server::{Server, wait_until};

#[test]
fn each_dangerous_write_is_audited() {
    let server = Server::start(&["--audit-log", "yes"]);
    let mut client = server.connect();
    let mut missing = Vec::new();
    for command in families::table()
        .all()
        .iter()
        .filter(|command| command.spec.handler.is_some())
    {
        let spec = command.spec;
        let is_dangerous_write =
            spec.has(WRITE) && (spec.categories & DANGEROUS != 0 || !spec.has_keys());
        assert!(
            spec.audit != AuditRule::Never || !spec.has(ADMIN),
            "{}",
            command.full_name
        );
        if !is_dangerous_write {
            continue;
        }
        let mut words: Vec<&str> = command.full_name.split('|').collect();
        let name = words.join(" ");
        words.resize(spec.arity.unsigned_abs() as usize, "0");
        let verb = if client.cmd(&words).is_error() {
            "failed to run"
        } else {
            "ran"
        };
        // A line is written before the reply.
        if !server.output().contains(&format!("audit: {verb} {name}")) {
            missing.push(name);
        }
    }
    assert!(missing.is_empty(), "{missing:?} in\n{}", server.output());

    client.line("RESTORE restored 0 private-value");
    let output = server.output();
    assert!(
        output.contains("RESTORE restored") && !output.contains("private-value"),
        "{output}"
    );
}

#[test]
fn no_flood_of_purges_by_tag_hides_another_purge() {
    const FLOOD: usize = 300;
    let server = Server::start(&["--audit-log", "yes"]);
    let mut client = server.connect();
    let flood = "PURGE TAG none\r\n".repeat(FLOOD);
    client.send_raw(format!("{flood}PURGE PREFIX a:\r\n{flood}PURGE MATCH b:*\r\n").as_bytes());
    assert!((0..2 * FLOOD + 2).all(|_| client.reply().integer() == 0));
    let output = server.output();
    for line in [
        "ran PURGE TAG none",
        "ran PURGE PREFIX a:",
        "ran PURGE MATCH b:*",
    ] {
        assert!(output.contains(line), "no {line} in\n{output}");
    }
}

#[test]
fn a_stranger_causes_one_line_a_second() {
    let server = Server::start(&["--requirepass", "hush"]);
    let started = Instant::now();
    for _ in 0..50 {
        for request in [
            "POST / HTTP/1.1\r\n",
            "GET / HTTP/1.1\r\nHost: localhost\r\n",
            "AUTH wrong\r\nQUIT\r\n",
            "*1\r\n$x\r\n",
        ] {
            let mut stranger = server.connect();
            stranger.send_raw(request.as_bytes());
            while stranger.reply_or_close().is_some() {}
        }
    }

    // The first second and the last one may be incomplete.
    let seconds = started.elapsed().as_secs() as usize + 2;
    let output = server.output();
    let own_address = server.address().to_string();
    let names_client = |line: &&str| line.contains("127.0.0.1:") && !line.contains(&own_address);
    let lines = output.lines().filter(names_client).count();
    assert!(
        lines <= seconds && output.contains("sent an HTTP request"),
        "{output}"
    );
}

#[test]
fn a_purge_is_audited_although_its_client_leaves() {
    let server = Server::start(&["--audit-log", "yes"]);
    let mut admin = server.connect();
    admin.check("DEBUG POPULATE 20000", "OK");
    server.connect().send_line("PURGE PREFIX key:");
    wait_until("the keys are gone", || admin.line("DBSIZE").integer() == 0);
    assert_eq!(
        server.output().matches("began PURGE PREFIX key:").count(),
        1,
        "{}",
        server.output()
    );
}

#[test]
fn the_log_hides_the_data_of_users_on_request() {
    for hides in ["no", "yes"] {
        let server = Server::start(&["--audit-log", "yes", "--hide-user-data-from-log", hides]);
        let mut client = server.connect();
        client.check_all(
            "CLIENT SETNAME private-client => OK
            PURGE PREFIX private-prefix => 0
            PURGE TAG private-tag => 0
            PREFIX SET private-rule JITTER 10 => OK
            SORT private-list => []
            HSET private-hash field value => 1
            HEXPIRE private-hash 1000 FIELDS 1 field => [1]
            ACL SETUSER ann on >pw ~own:* +@all => OK",
        );
        let mut replica = server.connect();
        replica.check("REPLCONF CAPA EOF", "OK");
        replica.send_line("PSYNC ? -1");
        wait_until("the replica is noticed", || {
            server.output().contains("hash fields have a TTL")
        });
        assert!(client.line("AUTH private-password pw").is_error());
        client.check("AUTH ann pw", "OK");
        assert!(
            client.line("GET private-key").is_error()
                && client.line("PUBLISH private-channel x").is_error()
        );

        let output = server.output();
        for name in [
            "client", "prefix", "tag", "rule", "list", "hash", "password", "key", "channel",
        ] {
            assert_eq!(
                output.contains(&format!("private-{name}")),
                hides == "no",
                "{name} in\n{output}"
            );
        }
        for line in [
            "ran PURGE PREFIX",
            "denied the key",
            "ran ACL SETUSER ann on",
            "user=ann",
        ] {
            assert!(output.contains(line), "no {line} in\n{output}");
        }
        assert!(
            server
                .connect()
                .line("ACL LOG")
                .to_string()
                .contains("private-key")
        );
    }
}

#[test]
fn no_setting_for_tls_is_ignored_without_a_warning() {
    let settings = [
        ["--tls-auto-reload-interval", "3600"],
        ["--tls-dh-params-file", "dh.pem"],
        ["--tls-prefer-server-ciphers", "yes"],
        ["--tls-session-caching", "no"],
        ["--tls-session-cache-size", "10"],
        ["--tls-session-cache-timeout", "10"],
    ];
    let output = Server::start(settings.as_flattened()).output();
    for [flag, _] in settings {
        let name = flag.trim_start_matches('-');
        assert!(
            output
                .lines()
                .any(|line| line.contains("WARN") && line.contains(name)),
            "{name} in\n{output}"
        );
    }
}
