//! GUARD learns for which shapes of keys it pays to wait, and shows that. The clock stands still.

use support::client::Client;
use support::frame::Frame;
use support::program::larder_path;
use support::server::{Server, wait_until};

/// A server with GUARD, the first reader of each key, and a second one.
struct Readers {
    server: Server,
    first: Client,
    second: Client,
    keys: u64,
}

impl Readers {
    fn start() -> Self {
        let server = Server::start_with_stopped_clock(&["--guard", "yes", "--threads", "1"]);
        Self {
            first: server.connect(),
            second: server.connect(),
            server,
            keys: 0,
        }
    }

    /// A new key: the pattern with a number for `#`, a UUID for `%` and a name for `@`.
    fn new_key(&mut self, pattern: &str) -> String {
        self.keys += 1;
        let hash = format!(
            "{:032x}",
            u128::from(self.keys).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
        );
        let uuid = [
            &hash[..8],
            &hash[8..12],
            &hash[12..16],
            &hash[16..20],
            &hash[20..],
        ]
        .join("-");
        let name: String = self
            .keys
            .to_string()
            .bytes()
            .map(|digit| char::from(digit - b'0' + b'k'))
            .collect();
        pattern
            .replace('#', &self.keys.to_string())
            .replace('%', &uuid)
            .replace('@', &name)
    }

    /// Both readers miss a key. Returns whether the second one waits.
    fn miss(&mut self, key: &str) -> bool {
        let misses = info(&mut self.first, "keyspace_misses");
        self.first.check(&format!("GET {key}"), "nil");
        self.second.send_line(&format!("GET {key}"));
        // The server has one thread for both, so it has then also blocked the reader or answered
        // it.
        wait_until("the second read has arrived", || {
            info(&mut self.first, "keyspace_misses") == misses + 2
        });
        let waits = info(&mut self.first, "blocked_clients") == 1;
        if !waits {
            self.second.expect("nil");
        }
        waits
    }

    /// Both readers miss a new key that is never filled. Returns whether the second one has waited.
    fn miss_absent(&mut self, pattern: &str) -> bool {
        let key = self.new_key(pattern);
        let waits = self.miss(&key);
        if waits {
            self.first.advance_clock(500);
            // The wait is over, and any request makes the server notice that without its timer.
            self.second.send_line("PING");
            self.second.expect("nil");
            self.second.expect("PONG");
        }
        waits
    }

    /// Both readers miss a new key, and each that gets null loads it. Returns whether the second
    /// one has waited.
    fn load(&mut self, pattern: &str, cost_ms: u64) -> bool {
        let key = self.new_key(pattern);
        let waits = self.miss(&key);
        self.first.advance_clock(cost_ms);
        self.first.check(&format!("SET {key} v EX 60"), "OK");
        if waits {
            self.second.expect(r#""v""#);
        } else {
            self.second.check(&format!("SET {key} v NX EX 60"), "nil");
        }
        waits
    }

    fn absent_keys_until_stop(&mut self, pattern: &str) -> usize {
        (0..100)
            .position(|_| !self.miss_absent(pattern))
            .expect("waiting stops")
    }

    fn loads_until_waiting(&mut self, pattern: &str) -> usize {
        (0..100)
            .position(|_| self.load(pattern, 100))
            .expect("waiting begins again")
    }
}

fn info(client: &mut Client, field: &str) -> u64 {
    let info = client.line("INFO").text();
    let value = info
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {field}"))
}

#[test]
fn waiting_stops_for_a_shape_whose_waits_time_out_and_stays_so() {
    let mut readers = Readers::start();
    for pattern in ["revoked:#", "%", "celery-task-meta-%", "user:#:banned"] {
        assert_eq!(readers.absent_keys_until_stop(pattern), 2, "{pattern}");
        readers.first.advance_clock(5 * 3_600_000);
        assert!(!readers.miss_absent(pattern), "{pattern}");
    }
    for pattern in ["page:#", "page-#", "user:#:profile", "/news"] {
        assert!(
            readers.load(pattern, 100),
            "{pattern} is protected from its first miss"
        );
    }
    readers.first.check("SELECT 1", "OK");
    readers.second.check("SELECT 1", "OK");
    assert!(
        readers.load("revoked:#", 100),
        "each database has its own shapes"
    );
}

#[test]
fn keys_that_differ_in_a_name_learn_together() {
    let mut readers = Readers::start();
    assert!(readers.load("locked:#", 100));
    for pattern in [
        "locked:@",
        "user:@:banned",
        "@:revoked:%",
        "lockout:@.doe-example.com:count",
    ] {
        assert_eq!(readers.absent_keys_until_stop(pattern), 8, "{pattern}");
    }
    for pattern in ["attempts_@", ":1:axes-@", "app_cache:axes-@"] {
        assert_eq!(readers.absent_keys_until_stop(pattern), 4, "{pattern}");
    }
    assert!(
        readers.load("locked:#", 100),
        "a shape's own experience counts more"
    );
    for pattern in [
        "title:@",
        "user:@:profile",
        "homepage",
        ":1:homepage",
        "app_cache:homepage",
    ] {
        assert!(readers.load(pattern, 100), "{pattern}");
    }
    assert_eq!(readers.loads_until_waiting("locked:@"), 2);
}

#[test]
fn a_shape_whose_misses_are_never_filled_does_not_wait_even_once() {
    let mut readers = Readers::start();
    for pattern in ["cold:#", "revoked:#"] {
        for _ in 0..100 {
            let key = readers.new_key(pattern);
            readers.first.check(&format!("GET {key}"), "nil");
        }
    }
    assert!(
        readers.load("cold:#", 100),
        "a cold start has many misses before its first fill"
    );
    readers.first.advance_clock(400);
    readers.first.check("SET revoked:150 1", "OK");
    assert!(!readers.miss_absent("revoked:#"));
    assert!(readers.load("cold:#", 100));
}

#[test]
fn needless_loads_start_the_waiting_again_and_each_mistake_delays_that() {
    let mut readers = Readers::start();
    for loads in [2, 4, 8] {
        assert!((2..=3).contains(&readers.absent_keys_until_stop("page:#")));
        assert_eq!(readers.loads_until_waiting("page:#"), loads);
    }
    for _ in 0..20 {
        assert!(readers.load("page:#", 200));
    }
    assert_eq!(
        readers.absent_keys_until_stop("page:#"),
        6,
        "a long success outweighs a few failures"
    );
    assert_eq!(readers.loads_until_waiting("page:#"), 2);
}

#[test]
fn fills_that_waiting_would_not_have_saved_do_not_start_it_again() {
    let mut readers = Readers::start();
    readers.absent_keys_until_stop("result:#");
    for _ in 0..10 {
        // As in Celery, the second reader is the one that writes.
        let key = readers.new_key("result:#");
        assert!(!readers.miss(&key));
        readers
            .second
            .check_all(&format!("SET {key} started => OK\nSET {key} done => OK"));
        assert!(
            !readers.load("result:#", 700),
            "this load outlasts any wait"
        );
    }
}

#[test]
fn one_absent_key_does_not_stop_its_shape() {
    let mut readers = Readers::start();
    assert!(readers.miss_absent("page:404"));
    for _ in 0..30 {
        readers.first.advance_clock(1_000);
        assert!(!readers.miss_absent("page:404"));
    }
    assert!(readers.load("page:#", 100));
}

#[test]
fn no_reader_waits_much_longer_than_the_usual_load() {
    let mut readers = Readers::start();
    for _ in 0..40 {
        assert!(readers.load("row:#", 5));
    }
    assert!(readers.miss("row:0"));
    readers.first.advance_clock(65);
    readers.second.expect("nil");
}

#[test]
fn cheap_keys_do_not_shorten_the_wait_for_a_popular_one() {
    let mut readers = Readers::start();
    assert!(readers.load("page:#", 200));
    for _ in 0..100 {
        let key = readers.new_key("page:#");
        readers
            .first
            .check_all(&format!("GET {key} => nil\nSET {key} v => OK"));
    }
    readers.first.check("GET page:0", "nil");
    readers.first.advance_clock(190);
    readers.second.send_line("GET page:0");
    wait_until("the second reader waits", || {
        info(&mut readers.first, "blocked_clients") == 1
    });
}

#[test]
fn a_flood_of_new_shapes_leaves_the_knowledge_and_bounded_memory() {
    let mut readers = Readers::start();
    readers.absent_keys_until_stop("revoked:#");
    let mut flood = || {
        for _ in 0..100 {
            let keys: Vec<String> = (0..1_000).map(|_| readers.new_key("flood:@")).collect();
            assert!(
                !readers
                    .first
                    .line(&format!("MGET {}", keys.join(" ")))
                    .is_error()
            );
        }
        // INFO may repeat an earlier sample.
        let stats = readers.first.line("MEMORY STATS");
        let allocated = stats
            .pairs()
            .into_iter()
            .find(|(name, _)| name.text() == "allocator.allocated");
        allocated
            .expect("the allocator's bytes")
            .1
            .integer()
            .cast_unsigned()
    };
    let before = flood();
    let added = flood().saturating_sub(before);
    assert!(added < 2 << 20, "100,000 further shapes took {added} bytes");
    assert!(!readers.miss_absent("revoked:#"));
    assert!(readers.load("page:#", 100));
}

/// The fields of a row of PREFIX STATS that concern waits.
fn waits_of(client: &mut Client, prefix: &str) -> String {
    let stats = client.line("PREFIX STATS");
    let row = stats
        .items()
        .iter()
        .map(Frame::pairs)
        .find(|row| row[0].1.text() == prefix);
    let mut fields = row.unwrap_or_else(|| panic!("no {prefix} in {stats}"));
    fields.retain(|(name, _)| name.text().contains("wait") || name.text() == "stopped_shapes");
    fields
        .iter()
        .map(|(_, value)| value.to_string())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn wait_timeouts_and_stopped_shapes_are_shown_by_prefix() {
    let mut readers = Readers::start();
    readers.absent_keys_until_stop("revoked:%");
    assert!(readers.load("page:#", 100));
    // A pipeline does not wait, so it counts for nothing.
    readers.first.check("GET page:0", "nil");
    readers.second.send_raw(b"GET page:0\r\nPING\r\n");
    readers.second.expect("nil");
    readers.second.expect("PONG");
    let client = &mut readers.first;
    assert_eq!(waits_of(client, "revoked:"), r#"2 2 1000 ["revoked:*"]"#);
    assert_eq!(waits_of(client, "page:"), "1 0 0 []");
    assert_eq!(waits_of(client, ""), "3 2 1000 []");
    assert_eq!(
        [
            info(client, "fill_waits"),
            info(client, "fill_wait_timeouts")
        ],
        [3, 2]
    );
    let sentence = r#"Keys with "revoked:" had 2 wait timeouts in 2 waits. That took 1 s. GUARD has stopped waiting for "revoked:*"."#;
    let mut advise = std::process::Command::new(larder_path());
    let advice = advise
        .args(["advise", "-p", &readers.server.port()])
        .output()
        .expect("larder runs")
        .stdout;
    assert!(
        String::from_utf8_lossy(&advice).contains(sentence),
        "{}",
        String::from_utf8_lossy(&advice)
    );

    client.check_all("PREFIX RESETSTAT => OK\nACL SETUSER pages on nopass +@all ~page:* => OK");
    assert_eq!(waits_of(client, "revoked:"), r#"0 0 0 ["revoked:*"]"#);
    client.check("AUTH pages any", "OK");
    assert!(!client.line("PREFIX STATS").to_string().contains("revoked"));
}

#[test]
fn one_user_does_not_stop_the_waiting_of_another() {
    let mut readers = Readers::start();
    for tenant in ["tenant17", "tenant42"] {
        readers.first.check(
            &format!("ACL SETUSER {tenant} on nopass ~{tenant}:* +@all"),
            "OK",
        );
        for reader in [&mut readers.first, &mut readers.second] {
            reader.check(&format!("AUTH {tenant} any"), "OK");
        }
        assert_eq!(
            readers.absent_keys_until_stop(&format!("{tenant}:page:#")),
            2,
            "{tenant}"
        );
    }
}
