//! The overview of a single server: its content, its cost, and who may see the names in it.

use std::net::SocketAddr;
use std::thread;
use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder::cluster_rules::health::HealthStatus;
use support::client::Client;
use support::http;
use support::overview::{overview, overview_when, page_overview, parse};
use support::server::{Server, reserve_port, wait_until};

/// A server with its HTTP port.
fn start(flags: &[&str]) -> (Server, SocketAddr) {
    let port = reserve_port();
    let server = Server::start(&[&["--metrics-port", &port.to_string()], flags].concat());
    (server, SocketAddr::from(([127, 0, 0, 1], port)))
}

fn info_number(client: &mut Client, field: &str) -> u64 {
    let info = client.line("INFO everything").text();
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value
        .and_then(|value| value.parse().ok())
        .unwrap_or_else(|| panic!("no {field} in {info}"))
}

#[test]
fn the_overview_shows_the_keys_and_the_traffic() {
    let (server, page) = start(&["--node-name", "pantry", "--maxmemory", "64mb"]);
    let mut client = server.connect();
    client.check("CLIENT SETNAME shop", "OK");
    for number in 0..100 {
        client.check(&format!("SET user:{number}:name v EX 1000"), "OK");
        client.check(&format!("GET page:{number}"), "nil");
    }
    client.check(&format!("SET blob:big {}", "x".repeat(100_000)), "OK");
    client.line("NOSUCH");
    let mut seen = overview(&mut client);
    wait_until("a key is hot", || {
        for _ in 0..200 {
            client.line("GET user:7:name");
        }
        seen = page_overview(page);
        let is_hot = seen
            .hot_keys
            .first()
            .is_some_and(|hot| hot.key == "user:7:name");
        seen.total.hits > 0.0 && is_hot && !seen.clients.is_empty()
    });
    assert_eq!(
        (seen.health, seen.is_cluster, seen.source.as_str()),
        (HealthStatus::Ok, false, "pantry")
    );
    assert_eq!(
        (seen.total.keys, seen.total.limit_bytes, seen.nodes.len()),
        (101, 64 << 20, 1)
    );
    assert_eq!(seen.clients[0].name, "shop");
    assert_eq!(seen.largest_keys[0].key, "blob:big");
    let prefix = |name: &str| {
        seen.prefixes
            .iter()
            .find(|row| row.prefix == name)
            .expect("a row")
    };
    assert_eq!(
        (prefix("user:*:").keys, prefix("user:*:").keys_without_ttl),
        (100, 0)
    );
    assert_eq!(
        (prefix("blob:").keys, prefix("blob:").keys_without_ttl),
        (1, 1)
    );
    assert!(prefix("page:").misses > 0);
    let all = overview_when(&mut client, "the history has the error", |seen| {
        seen.recent.errors.contains(&1)
    });
    assert_eq!(all.recent.misses.iter().sum::<u64>(), 100);
}

#[test]
fn the_overview_and_the_metrics_show_the_gain_of_compression() {
    let (server, page) = start(&["--debug-compress-all", "yes"]);
    let mut client = server.connect();
    client.check(&format!("SET k {}", "v".repeat(5000)), "OK");
    let seen = overview_when(&mut client, "a saving", |seen| {
        seen.compression.saved_bytes > 4000
    });
    assert_eq!(seen.nodes[0].compression, seen.compression);
    let metrics = http::get(page, "/metrics")
        .expect("the HTTP port answers")
        .1;
    assert!(
        metrics.contains("\nlarder_compressed_plain_bytes 5000\n"),
        "{metrics}"
    );
}

#[test]
fn the_overview_has_no_value_and_no_secret() {
    let (server, _) = start(&["--slowlog-log-slower-than", "0"]);
    let mut client = server.connect();
    client.check("SET key hush-1", "OK");
    client.check("ECHO hush-2", "\"hush-2\"");
    client.check("CONFIG SET masterauth hush-3", "OK");
    client.check("ACL SETUSER app on >hush-4", "OK");
    client.check("EVAL \"return 'hush-5'\" 1 key hush-6", "\"hush-5\"");
    client.cmd(&["SET", "\x1b[2J", "v"]);
    let json = client.line("OVERVIEW").text();
    assert!(!json.contains("hush"), "{json}");
    let commands: Vec<String> = parse(&json)
        .slow_commands
        .into_iter()
        .map(|slow| slow.command)
        .collect();
    for expected in ["SET key", "ECHO", "CONFIG SET", "EVAL key", "SET \\x1b[2J"] {
        assert!(
            commands.iter().any(|command| command == expected),
            "{expected} not in {commands:?}"
        );
    }
}

#[test]
fn names_need_the_same_rights_as_at_the_client_port() {
    let (server, page) = start(&["--requirepass", "root", "--slowlog-log-slower-than", "0"]);
    let mut admin = server.connect();
    admin.check_all(
        "AUTH root => OK
        CLIENT SETNAME private-client => OK
        SET private:key v => OK
        PURGE PREFIX private-too: => 0
        ACL SETUSER private-user on >pw ~other:* +@all => OK
        ACL SETUSER reader on >pw ~* +get => OK",
    );
    overview_when(&mut admin, "the key is listed", |seen| {
        !seen.largest_keys.is_empty()
    });
    let get = |login: &str| {
        let header = format!(
            "Host: {page}\r\nAuthorization: Basic {}\r\n",
            STANDARD.encode(login)
        );
        http::get_with_headers(page, "/overview.json", &header).expect("a reply")
    };
    let (_, anonymous) = http::get(page, "/overview.json").expect("a reply");
    assert!(
        !anonymous.contains("private") && !parse(&anonymous).has_names,
        "{anonymous}"
    );
    assert!(get("default:root").1.contains("private:key"));
    for login in [
        "default:wrong",
        "missing:pw",
        "private-user:pw",
        "reader:pw",
    ] {
        let (status, body) = get(login);
        assert!(
            status.contains("401") && !body.contains("private"),
            "{login}: {status} {body}"
        );
    }
    assert_eq!(info_number(&mut admin, "acl_access_denied_auth"), 2);
    wait_until("guesses are refused", || {
        get("default:guess").0.contains("429")
    });

    let mut restricted = server.connect();
    restricted.check("OVERVIEW", "-NOAUTH Authentication required.");
    restricted.check("AUTH private-user pw", "OK");
    let json = restricted.line("OVERVIEW").text();
    assert!(!json.contains("private"), "{json}");
}

#[test]
fn a_foreign_site_cannot_read_names_through_a_visitors_browser() {
    let (server, page) = start(&[]);
    server.connect().check("SET private v", "OK");
    let any_password = format!(
        "Authorization: Basic {}\r\n",
        STANDARD.encode("default:any")
    );
    for (host, login, has_names) in [
        ("localhost:9121", "", true),
        ("[::1]:9121", "", true),
        ("rebound.example:9121", "", false),
        ("rebound.example:9121", &any_password, false),
    ] {
        let headers = format!("Host: {host}\r\n{login}");
        let (_, json) = http::get_with_headers(page, "/overview.json", &headers).expect("a reply");
        assert_eq!(json.contains("private"), has_names, "{headers}");
    }
}

#[test]
fn twenty_viewers_cost_one_report_a_second_and_none_cost_nothing() {
    let (server, page) = start(&[]);
    let mut client = server.connect();
    wait_until("the history has begun", || {
        info_number(&mut client, "uptime_in_seconds") >= 2
    });
    assert_eq!(info_number(&mut client, "overview_reports"), 0);
    let began = Instant::now();
    thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| {
                let first_ms = page_overview(page).at_ms;
                wait_until("two seconds were watched", || {
                    page_overview(page).at_ms > first_ms + 2000
                });
            });
        }
    });
    let reports = info_number(&mut client, "overview_reports");
    assert!(
        (2..=2 + began.elapsed().as_millis() as u64 / 900).contains(&reports),
        "{reports} reports"
    );
}

#[test]
fn the_overview_answers_while_a_script_holds_all_shards() {
    let (server, page) = start(&["--threads", "2", "--busy-reply-threshold", "20"]);
    let mut control = server.connect();
    let mut script = server.connect();
    script.send(&["EVAL", "redis.call('SET', 'k', 'v') while true do end", "0"]);
    wait_until("the script is busy", || {
        control.line("GET k").to_string().starts_with("-BUSY")
    });
    let first_ms = page_overview(page).at_ms;
    overview_when(&mut control, "the overview moves on", |seen| {
        seen.at_ms > first_ms
    });
}

#[test]
fn reads_that_get_the_value_of_another_load_count_as_saved() {
    let server = Server::start_with_stopped_clock(&["--guard", "yes"]);
    let mut loader = server.connect();
    loader.check("GET k", "nil");
    let mut readers = [server.connect(), server.connect(), server.connect()];
    for (reader, read) in readers.iter_mut().zip(["GET k", "MGET k", "GET k"]) {
        reader.send_line(read);
    }
    wait_until("all readers wait", || {
        info_number(&mut loader, "blocked_clients") == 3
    });
    loader.check("SET k v", "OK");
    for reader in &mut readers {
        reader.reply();
    }
    loader.check("GET k", "\"v\"");
    assert_eq!(overview(&mut loader).saved_loads, 3);
}
