//! The live page in headless Chromium, served by real nodes.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use larder::monitor::asset;

use crate::e2e::health::PORTS;
use support::browser::{Browser, has_browser};
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::paths::in_repository;
use support::program::larder_path;
use support::server::{Server, reserve_port};
use support::tool::{self, Finished};

const PAGE_MAX_BYTES: usize = 150_000;
const NO_PROBLEMS: [&str; 0] = [];

/// Three nodes with the names `cache-0` to `cache-2`.
fn named_cluster(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(1, &[PORTS, &["--node-name", "cache-0"], flags].concat());
    for name in ["cache-1", "cache-2"] {
        cluster.join_with(&["--node-name", name]);
    }
    cluster.wait_ok();
    cluster.wait("three voters", || {
        cluster.info(0, "cluster_voters").split(',').count() == 3
    });
    cluster
}

fn open_node(cluster: &Cluster, number: usize) -> Browser {
    Browser::open(&format!("http://{}:9121/", cluster.address(number).ip()))
}

/// A single server, and its page at `host`.
fn open_server(host: &str, flags: &[&str]) -> (Server, Browser) {
    let port = reserve_port().to_string();
    let server = Server::start(&[&["--metrics-port", &port], flags].concat());
    (server, Browser::open(&format!("http://{host}:{port}/")))
}

/// Runs commands of the page in a shell that has no program but `larder`.
fn run_copied(commands: &str) -> Finished {
    let folder = tempfile::tempdir().expect("a folder");
    symlink(larder_path(), folder.path().join("larder")).expect("a link");
    tool::run(
        Command::new("/bin/sh")
            .args(["-ec", commands])
            .env("PATH", folder.path()),
        b"",
    )
}

/// The selector of a node's row.
fn row(name: &str) -> String {
    format!("#nodes tr:has(.node:text-is('{name}'))")
}

#[test]
fn all_files_are_served_and_small() {
    let mut bytes = 0;
    for entry in fs::read_dir(in_repository("src/monitor/page")).expect("the page's folder") {
        let name = entry
            .expect("a file")
            .file_name()
            .into_string()
            .expect("a name");
        if name != "mod.rs" {
            let served = asset(&format!("/{}", name.replace("index.html", "")));
            let body = served
                .unwrap_or_else(|| panic!("{name} is not served"))
                .body;
            assert!(
                !body.contains("innerHTML"),
                "{name} could turn a key into markup"
            );
            bytes += body.len();
        }
    }
    assert!((1..PAGE_MAX_BYTES).contains(&bytes), "{bytes} bytes");
    assert!(asset("/mod.rs").is_none());
}

#[test]
fn the_page_says_that_a_node_was_killed() {
    if !has_browser() {
        return;
    }
    let mut cluster = named_cluster(SHORT_TIMEOUT);
    let mut browser = open_node(&cluster, 0);
    browser.wait_for_text("#health.good", "3 nodes serve all slots");
    browser.wait_for_text("#health dl", "1 node failure");
    let tiles = browser.text("#health dl");
    assert!(
        !tiles.contains("GUARD") && !tiles.contains("its memory"),
        "neither is at work: {tiles}"
    );

    cluster.kill(2);
    browser.wait_for_text("#health.warning", "2 of 3 nodes serve; cache-2");
    browser.wait_for_text("#health .next", "larder cluster drain");
    let drain = browser.text("#health .next code");
    browser.wait_for_text(&row("cache-2"), "down for");
    browser.wait_for_text("#events .warning", "cache-2");
    browser.wait("event at its mark", |browser| {
        browser.act(&["hover", ".requests .mark.warning >> nth=-1"]);
        browser.text("#moment").contains("cache-2")
    });
    assert_eq!(browser.problems(), NO_PROBLEMS);
    let address = cluster.address(0);
    assert_eq!(
        drain,
        format!(
            "larder cluster drain cache-2 -h {} -p {}",
            address.ip(),
            address.port()
        )
    );

    cluster.kill(0);
    browser.wait_for_text("#health.bad", "cache-0 does not answer");
    assert!(
        browser
            .text(".stale #health")
            .contains("another node, such as cache-1")
    );
    cluster.run(0, 3);
    browser.wait_for_text("body:not(.stale) #source", "live from cache-0");
}

#[test]
#[ignore = "nightly"]
fn a_migration_moves() {
    if !has_browser() {
        return;
    }
    let mut cluster = named_cluster(&["--cluster-node-timeout", "60000"]);
    let leader = cluster.leader();
    let mut browser = open_node(&cluster, leader);
    browser.wait_for_text("#health.good", "3 nodes serve all slots");

    // A paused node cannot hand over its slots, so their migration lasts until the page has shown
    // it.
    let paused = (leader + 1) % 3;
    cluster.signal(paused, "STOP");
    cluster.join_with(&["--node-name", "newcomer"]);
    browser.wait_for_text(
        &format!(".flows li:has-text('cache-{paused}') .node"),
        "newcomer",
    );
    let animations = "document.querySelector('.map').getAnimations({ subtree: true }).length";
    assert_ne!(
        browser.evaluate("document.querySelector('.map .moving').getAnimations().length"),
        0
    );
    browser.act(&["reduceMotion"]);
    assert_eq!(browser.evaluate(animations), 0);

    cluster.signal(paused, "CONT");
    browser.wait_for_text(".legend", "newcomer 4,096");
    browser.wait("end of the migration", |browser| {
        browser.text("#slots h2").ends_with("by owner")
    });
    let colours = "new Set([...document.querySelectorAll('.map i')].map((cell) => getComputedStyle(cell).background)).size";
    assert_eq!(browser.evaluate(colours), 4);
    assert_eq!(browser.problems(), NO_PROBLEMS);
}

#[test]
#[ignore = "nightly"]
fn names_stay_text_and_fit_a_phone() {
    if !has_browser() {
        return;
    }
    let (server, mut browser) = open_server("127.0.0.1", &["--slowlog-log-slower-than", "0"]);
    let script = "<script>console.log(name)</script>:a";
    let image = format!("<img src=x onerror=console.log(2)>{}", "w".repeat(80));
    let mut client = server.connect();
    client.check("CLIENT SETNAME <img/src=x>", "OK");
    let expected = [
        ("#hot-keys", script),
        ("#hot-keys", &image),
        ("#largest-keys", &image),
        ("#prefixes", "<script>"),
        ("#slow-commands", script),
        ("#clients", "<img/src=x>"),
    ];
    for (panel, name) in expected {
        browser.wait(&format!("{name} in {panel}"), |browser| {
            for key in [script, &image].repeat(200) {
                client.cmd(&["SET", key, "value"]);
            }
            browser.text(panel).contains(name)
        });
    }
    assert_eq!(
        browser.evaluate("document.querySelectorAll('main script, main img').length"),
        0
    );
    browser.act(&["resize", "360"]);
    assert_eq!(
        browser.evaluate("document.documentElement.scrollWidth"),
        360
    );
    assert_eq!(browser.problems(), NO_PROBLEMS);
}

#[test]
#[ignore = "nightly"]
fn updates_keep_the_selection_and_the_focus() {
    if !has_browser() {
        return;
    }
    let (server, mut browser) = open_server("127.0.0.1", &[]);
    browser.wait_for_text("#events", "started");
    browser.evaluate("document.querySelector('#welcome .copy').focus()");
    let selection = "getSelection().toString()";
    browser.evaluate("getSelection().selectAllChildren(document.querySelector('#events li p'))");
    let selected = browser.evaluate(selection);
    assert_ne!(selected, "");

    server
        .connect()
        .check_all("FLUSHALL => OK\nSET key value => OK");
    browser.wait_for_text("#welcome", "its first keys");
    assert_eq!(browser.evaluate(selection), selected);
    assert_eq!(browser.evaluate("document.activeElement.className"), "copy");
    browser.evaluate("getSelection().removeAllRanges()");
    browser.wait_for_text("#events", "FLUSHALL");
}

#[test]
#[ignore = "nightly"]
fn the_commands_of_an_empty_server_work() {
    if !has_browser() {
        return;
    }
    let (_server, mut browser) = open_server("127.0.0.1", &[]);
    browser.wait_for_text("#welcome", "The cache is empty");
    browser.act(&["click", "#welcome .copy >> nth=0"]);
    browser.wait_for_text(".command:has(.copied)", "SET greeting");

    let finished = run_copied(&browser.text("#welcome code"));
    assert!(
        finished.status.success() && finished.stdout.starts_with("OK\nhello\nOK\n"),
        "{}",
        finished.all()
    );
    browser.wait("end of the first steps", |browser| {
        browser.text("#welcome").is_empty()
    });
    browser.wait_for_text("#prefixes", "(no prefix)");
    browser.act(&["click", "text=Last hour"]);
    browser.wait_for_text(".requests .axis", "10 min ago");
    assert_eq!(browser.problems(), NO_PROBLEMS);
}

#[test]
#[ignore = "nightly"]
fn names_need_the_password() {
    if !has_browser() {
        return;
    }
    let password = "pässword:1";
    let (server, mut browser) = open_server("127.0.0.1", &["--requirepass", password]);
    let mut client = server.connect();
    client.cmd(&["AUTH", password]);
    client.check("SET private:1 value", "OK");
    let sign_in = |browser: &mut Browser, password: &str| {
        browser.act(&["fill", "#password", password]);
        browser.act(&["click", "#sign-in button"]);
    };
    let has_name = "document.body.textContent.includes('private:')";

    sign_in(&mut browser, "wrong");
    browser.wait_for_text("#refusal", "password");
    assert_eq!(browser.evaluate(has_name), false);

    sign_in(&mut browser, password);
    browser.wait_for_text("#largest-keys", "private:1");
    assert_eq!(
        browser.evaluate(
            "localStorage.length + sessionStorage.length + document.cookie + location.search"
        ),
        "0"
    );

    browser.act(&["click", "#sign-out"]);
    browser.wait_for_text("#locked", "Sign in");
    assert_eq!(browser.evaluate(has_name), false);
    let problems = browser.problems();
    assert!(
        matches!(&problems[..], [only] if only.contains("401")),
        "{problems:?}"
    );
}

#[test]
#[ignore = "nightly"]
fn the_page_says_that_a_foreign_host_name_gets_no_names() {
    if !has_browser() {
        return;
    }
    let (_server, mut browser) = open_server("cache.test", &[]);
    browser.wait_for_text("#locked", "Names are not shown at this address");
    assert_eq!(browser.text("#sign-in, #names"), "");
    // Without HTTPS or localhost, the button has to copy in the older way.
    browser.act(&["click", "#welcome .copy >> nth=0"]);
    browser.wait_for_text(".command:has(.copied)", "larder cli -h cache.test -p ");
}
