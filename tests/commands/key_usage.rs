//! HOTKEYS and PREFIX STATS. Most tests have fixed random numbers and a manual clock, so their
//! samples are always the same.

use larder::base::rng::Rng;
use larder::config::Config;
use larder::hub::stats::usage::prefix_of;
use larder::monitor::Exporter;
use larder::resp::args::OwnedArgs;
use support::embedded::EmbeddedServer;
use support::frame::Frame;
use support::server::both_protocols;

#[track_caller]
fn field(row: &Frame, name: &str) -> Frame {
    let pair = row
        .pairs()
        .into_iter()
        .find(|(known, _)| known.text() == name);
    pair.unwrap_or_else(|| panic!("no {name} in {row}")).1
}

/// One field of all rows.
#[track_caller]
fn column(rows: &Frame, name: &str) -> Vec<String> {
    rows.items()
        .iter()
        .map(|row| field(row, name).text())
        .collect()
}

#[track_caller]
fn assert_near(number: Frame, expected: i64, percent: i64) {
    assert!(
        (number.integer() - expected).abs() * 100 <= expected * percent,
        "{number} is not about {expected}"
    );
}

fn repeat(server: &mut EmbeddedServer, times: usize, request: &[&str]) {
    let request = OwnedArgs::from_slices(request);
    for _ in 0..times {
        assert!(!server.run(&request));
    }
}

#[test]
fn a_key_with_one_percent_of_the_requests_is_found_among_a_million() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    let mut rng = Rng::seeded(3);
    // The sample has more different keys than the table.
    for _ in 0..400_000 {
        let number = if rng.below(100) == 0 {
            7
        } else {
            rng.below(1_000_000)
        };
        repeat(&mut server, 1, &["GET", &format!("key:{number}")]);
    }
    server.hub.clock.advance_ms(4_000);
    let hot = server.line("HOTKEYS GET");
    assert_eq!(hot.items().len(), 16);
    assert_eq!(column(&hot, "key")[0], "key:7");
    assert_near(field(&hot.items()[0], "qps"), 1_000, 50);
}

#[test]
fn hot_keys_follow_the_present_load() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    repeat(&mut server, 20_000, &["GET", "earlier"]);
    server.line("SELECT 2");
    for _ in 0..6_000 {
        server.hub.clock.advance_ms(20);
        server.line("EVAL \"return redis.call('MGET', KEYS[1], KEYS[1])\" 1 later");
    }
    let hot = server.line("HOTKEYS GET");
    assert_eq!(column(&hot, "key"), ["later"]);
    assert_eq!(field(&hot.items()[0], "db").integer(), 2);
    assert_near(field(&hot.items()[0], "qps"), 100, 10);
    server.line("HOTKEYS RESET");
    assert_eq!(server.line("HOTKEYS GET").to_string(), "[]");
}

#[test]
fn users_see_only_keys_that_they_may_read() {
    both_protocols(&[], |_, client| {
        client.check("PREFIX SET \"\"", "OK");
        client.check("ACL SETUSER app on nopass +@all ~app:* %W~secret:*", "OK");
        for _ in 0..200 {
            client.check("MSET app:key v secret:key v", "OK");
        }
        assert_eq!(client.line("HOTKEYS GET").items().len(), 2);
        assert_eq!(client.line("PREFIX STATS").items().len(), 3);
        client.check("AUTH app any", "OK");
        assert_eq!(column(&client.line("HOTKEYS GET"), "key"), ["app:key"]);
        let stats = client.line("PREFIX STATS");
        assert_eq!(column(&stats, "prefix"), ["", "app:"]);
        assert!(!stats.to_string().contains("secret"), "{stats}");
        assert!(client.line("HOTKEYS HELP").to_string().contains("RESET"));
        client.check("AUTH default any", "OK");
    });
}

#[test]
fn a_rule_has_exact_counts_which_a_reset_keeps_for_prometheus() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    let exporter = Exporter::new(&server.hub);
    for line in [
        "PREFIX SET page:",
        "MSET page:1 v page:2 a-longer-value other v",
        "MGET page:1 page:2 page:3",
    ] {
        assert!(!server.line(line).is_error(), "{line}");
    }
    for cost_ms in [3, 3, 200] {
        server.hub.rules.load().all()[0].stats.record_cost(cost_ms);
    }
    let [small, large] =
        ["page:1", "page:2"].map(|key| server.line(&format!("MEMORY USAGE {key}")).integer());
    let expected = format!(
        r#"[["prefix", "page:", "db", nil, "source", "rule", "hits", 2, "misses", 1, "keys", 2, "bytes", {}, "#,
        small + large
    ) + r#""unread_evictions", 0, "fills", 0, "waits", 0, "wait_timeouts", 0, "timed_out_wait_ms", 0, "#
        + r#""early_refreshes", 0, "refused_fills", 0, "load_p50_ms", 4, "load_p99_ms", 256, "#
        + r#""compression_ratio", "1.00", "stopped_shapes", [], "#
        + &format!(r#""largest_keys", ["page:2", {large}, "page:1", {small}], "estimated", []]]"#);
    assert_eq!(server.line("PREFIX STATS pa").to_string(), expected);

    server.line("PREFIX RESETSTAT");
    server.line("GET page:1");
    let stats = server.line("PREFIX STATS");
    assert_eq!(column(&stats, "prefix"), ["page:"]);
    let counts =
        ["hits", "misses", "load_p50_ms"].map(|name| field(&stats.items()[0], name).to_string());
    assert_eq!(counts, ["1", "0", "nil"]);
    let text = exporter.render();
    for line in [
        r#"larder_prefix_hits_total{prefix="page:",db="all"} 3"#,
        r#"larder_prefix_keys{prefix="page:",db="all"} 2"#,
        r#"larder_prefix_load_duration_seconds_bucket{prefix="page:",db="all",le="0.004"} 2"#,
        r#"larder_prefix_load_duration_seconds_sum{prefix="page:",db="all"} 0.206"#,
    ] {
        assert!(
            text.lines().any(|known| known == line),
            "{line} not in\n{text}"
        );
    }
    server.line("PREFIX DEL page:");
    assert!(!exporter.render().contains("larder_prefix_"));
}

#[test]
fn only_a_reader_of_all_keys_sees_stored_sizes_and_the_ratio() {
    both_protocols(&["--debug-compress-all", "yes"], |_, client| {
        client.check_all("PREFIX SET page: => OK\nACL SETUSER ann on >secret ~page:* +@all => OK");
        client.check(&format!("SET page:1 {}", "v".repeat(5000)), "OK");
        let row = client.line("PREFIX STATS page:").items()[0].clone();
        assert!(field(&row, "bytes").integer() < 1000, "{row}");
        assert!(
            field(&row, "compression_ratio")
                .text()
                .parse()
                .is_ok_and(|ratio: f64| ratio > 5.0),
            "{row}"
        );
        client.check("AUTH ann secret", "OK");
        let row = client.line("PREFIX STATS page:").items()[0].clone();
        assert!(field(&row, "bytes").integer() > 5000, "{row}");
        assert_eq!(
            field(&row, "largest_keys").pairs()[0].1,
            field(&row, "bytes")
        );
        assert_eq!(field(&row, "compression_ratio"), Frame::Null);
        client.check("AUTH default any", "OK");
    });
}

#[test]
fn prefixes_without_a_rule_have_estimates() {
    let mut server = EmbeddedServer::with_manual_clock(Config::default());
    for number in 0..10_000 {
        repeat(
            &mut server,
            1,
            &["SET", &format!("user:{number}:cart"), "v"],
        );
        repeat(&mut server, 1, &["SET", &format!("{{jobs}}:{number}"), "v"]);
    }
    repeat(&mut server, 1, &["SET", "user:0:cart", &"v".repeat(10_000)]);
    repeat(
        &mut server,
        30_000,
        &["MGET", "user:0:cart", "user:0:none", "user:1:none"],
    );
    let stats = server.line("PREFIX STATS");
    assert_eq!(column(&stats, "prefix"), ["user:*:", "{jobs}:"]);
    let users = &stats.items()[0];
    assert_near(field(users, "hits"), 30_000, 15);
    assert_near(field(users, "misses"), 60_000, 15);
    assert_eq!(
        field(users, "largest_keys").items()[0].text(),
        "user:0:cart"
    );
    assert_eq!(field(users, "fills"), Frame::Null);
    for row in stats.items() {
        assert_near(field(row, "keys"), 10_000, 5);
        assert_eq!(
            field(row, "estimated").to_string(),
            r#"["hits", "misses", "keys", "bytes", "compression_ratio", "largest_keys"]"#
        );
    }
}

#[test]
fn numbers_and_hashes_in_a_prefix_are_folded() {
    for (key, prefix) in [
        ("plain", ""),
        ("session:abc", "session:"),
        (":1:views.page", ":*:"),
        ("v2:user:{17}:cart", "v2:user:*:"),
        ("page:9f86d081:html", "page:*:"),
        ("oauth2token:dGhpcyBpcyBhIHRva2Vu0:scope", "oauth2token:*:"),
        ("a:b:c:d:e:f", "a:b:c:d:"),
    ] {
        assert_eq!(&prefix_of(key.as_bytes())[..], prefix.as_bytes(), "{key}");
    }
}
