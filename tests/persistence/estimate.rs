//! `larder estimate` predicts the memory of an import, changes nothing, and gives no number that it
//! cannot know.

use std::fs;
use std::process::Command;

use larder::rdb::version::RdbVersion;
use larder::rdb::writer::SnapshotWriter;
use larder::store::snapshot::records::{KeyMeta, RecordBuffer};
use larder::store::value::ValueRef;
use larder::store::value::rdb::{self, Dialect};
use support::data::{larder, pipeline};
use support::documents::{Kind, Shape, count, info, long_page, noise, wait_until_compressed};
use support::program::larder_path;
use support::server::{Server, reserve_port, wait_until};
use support::tool::{self, Finished};
use support::transfer::{peers, url};
use tempfile::TempDir;

const KEYS: usize = 10_000;

pub(crate) fn estimate(words: &[&str]) -> Finished {
    tool::run(Command::new(larder_path()).arg("estimate").args(words), b"")
}

#[track_caller]
pub(crate) fn estimated_bytes(output: &Finished) -> f64 {
    bytes_after(output, "Larder would need about ")
}

/// The size that follows these words in a complete report.
#[track_caller]
fn bytes_after(output: &Finished, words: &str) -> f64 {
    let text = output
        .stdout
        .split(words)
        .nth(1)
        .filter(|_| output.status.success());
    let megabytes: Option<f64> = text.and_then(|text| text.split_once(" MB")?.0.parse().ok());
    megabytes.unwrap_or_else(|| panic!("{}", output.all())) * f64::from(1 << 20)
}

#[track_caller]
fn assert_no_number(output: &Finished, reason: &str) {
    assert_eq!(output.status.code(), Some(2), "{}", output.all());
    assert!(
        output.stdout.starts_with("There is no estimate") && output.stdout.contains(reason),
        "{}",
        output.all()
    );
}

#[test]
fn the_estimate_is_close_to_an_import_and_changes_nothing() {
    let dir = TempDir::new().expect("a directory");
    let dir = dir.path().to_str().expect("UTF-8");
    let Some(redis) = Server::start_redis(&["--dir", dir]) else {
        return;
    };
    let mut client = redis.connect();
    Kind::Page.write(&mut client, 0..KEYS);
    for number in 0..KEYS / 4 {
        assert_eq!(
            client
                .cmd(&["SET", &format!("image:{number}"), &noise(number, 6_000)])
                .text(),
            "OK"
        );
    }
    client.check("SELECT 3", "OK");
    Kind::Order.write_hashes(&mut client, 0..KEYS);
    client.check_all("SET token:1 hidden-value => OK\nSAVE => OK");
    let file = format!("{dir}/dump.rdb");
    let outputs = [estimate(&[&url(redis.address())]), estimate(&[&file])];
    assert_eq!(info(&mut client, "rdb_changes_since_last_save"), "0");

    let server = Server::start(&["--compression", "no", "--threads", "2"]);
    assert!(
        larder(server.address(), &["import", &file])
            .status
            .success()
    );
    let mut target = server.connect();
    // As with the default, the training then sees all kinds of keys.
    target.check("CONFIG SET compression yes", "OK");
    wait_until_compressed(&mut target, 2 * KEYS);
    for output in outputs {
        assert!(
            output.stdout.contains("\npage:") && !output.all().contains("hidden-value"),
            "{}",
            output.all()
        );
        // The defragmentation follows the sweep.
        wait_until(
            &format!("the import takes about as much as this:\n{}", output.stdout),
            || {
                (0.85..1.15).contains(
                    &(estimated_bytes(&output) / count(&mut target, "used_memory") as f64),
                )
            },
        );
    }
}

#[test]
fn hashes_with_one_long_field_count_with_their_true_size() {
    const HASHES: usize = 50;
    let body = noise(0, 100_000);
    for fields in [8, 2_000] {
        for peer in peers() {
            let mut client = peer.connect();
            let mut true_bytes = 0;
            for number in 0..HASHES {
                let key = format!("page:{number}");
                let mut request = vec![
                    "HSET".to_owned(),
                    key.clone(),
                    "body".to_owned(),
                    body.clone(),
                ];
                request.extend((2..2 * fields).map(|word| word.to_string()));
                assert_eq!(client.cmd(&request).integer(), fields);
                true_bytes += client
                    .cmd(&["MEMORY", "USAGE", &key, "SAMPLES", "0"])
                    .integer();
            }

            let output = estimate(&[&url(peer.address())]);
            let ratio = bytes_after(&output, "They take ") / true_bytes as f64;
            assert!(
                (0.95..1.05).contains(&ratio),
                "{true_bytes}: {}",
                output.all()
            );
        }
    }
}

#[test]
fn values_are_measured_with_the_encodings_of_the_source() {
    const SETS: i64 = 600;
    let flags = ["--set-max-intset-entries", "2000"];
    let Some(redis) = Server::start_redis(&flags) else {
        return;
    };
    let server = Server::start(&flags);
    let members = Vec::from_iter((0..1_000_u64).map(|number| (number << 32).to_string())).join(" ");
    for target in [&redis, &server] {
        pipeline(
            &mut target.connect(),
            (0..SETS).map(|number| format!("SADD followers:{number} {members}")),
        );
    }

    let output = estimate(&[&url(redis.address())]);
    let true_bytes = SETS * server.connect().line("MEMORY USAGE followers:0").integer();
    let ratio = estimated_bytes(&output) / true_bytes as f64;
    assert!(
        (0.85..1.15).contains(&ratio),
        "{true_bytes}: {}",
        output.all()
    );
    assert!(output.stdout.contains("`set-max-intset-entries 2000`"));
}

#[test]
fn a_large_list_or_hash_is_measured_by_a_part_of_it() {
    for shape in [Shape::OneList, Shape::OneHash] {
        let Some(redis) = Server::start_redis(&[]) else {
            return;
        };
        let server = Server::start(&["--compression", "no"]);
        for target in [&redis, &server] {
            shape.write(&mut target.connect(), Kind::Order, 0..6 * KEYS);
        }
        let mut client = server.connect();
        client.check("CONFIG SET compression yes", "OK");
        wait_until_compressed(&mut client, 6 * KEYS);

        let output = estimate(&[&url(redis.address())]);
        let true_bytes = client.line("MEMORY USAGE order:0").integer() as usize
            + count(&mut client, "compression_dictionary_bytes");
        let ratio = estimated_bytes(&output) / true_bytes as f64;
        assert!(
            (0.85..1.15).contains(&ratio),
            "{true_bytes}: {}",
            output.all()
        );
    }
}

/// A document store keeps a short record for each document in a second hash.
#[test]
fn long_documents_count_beside_many_short_records() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = redis.connect();
    for number in 0..1_200 {
        let field = number.to_string();
        client.cmd(&["HSET", "documents", &field, &long_page(number, 10_000)]);
        client.cmd(&["HSET", "records", &field, &noise(number, 80)]);
    }

    let output = estimate(&[&url(redis.address())]);
    assert!(estimated_bytes(&output) < 6e6, "{}", output.all());
}

#[test]
fn the_keys_of_an_old_file_count_although_they_have_expired() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("dump.rdb");
    // These times are in the years 2020 and 2096.
    let [old_bytes, new_bytes] = [1_600_000_000_000, 4_000_000_000_000].map(|expires_at_ms| {
        let meta = KeyMeta {
            expires_at_ms: Some(expires_at_ms),
            ..KeyMeta::default()
        };
        let mut records = RecordBuffer::default();
        records.select(0);
        for number in 0..KEYS {
            let value = Kind::Page.value(number);
            records.push(meta, Kind::Page.key(number).as_bytes(), |out| {
                rdb::encode(ValueRef::Str(value.as_bytes()), Dialect::Redis, out)
            });
        }
        let writer = SnapshotWriter::begin(Vec::new(), RdbVersion::Redis70, 1).expect("memory");
        let (bytes, _) = writer.finish(&mut records).expect("memory");
        fs::write(&file, bytes).expect("a file");
        estimated_bytes(&estimate(&[file.to_str().expect("UTF-8")]))
    });
    assert!(
        (0.9..1.1).contains(&(old_bytes / new_bytes)),
        "{old_bytes} and {new_bytes}"
    );
}

#[test]
fn a_large_source_is_read_at_a_bounded_rate() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = redis.connect();
    Kind::Order.write(&mut client, 0..KEYS);
    estimate(&[&url(redis.address()), "--seconds", "1"]);
    let statistics = client.line("INFO commandstats").text();
    let calls = statistics
        .split_once("cmdstat_dump:calls=")
        .and_then(|(_, rest)| rest.split_once(',')?.0.parse().ok());
    assert!(
        calls.is_some_and(|calls: usize| calls < 5_200),
        "{statistics}"
    );
}

#[test]
fn the_replies_do_not_make_a_full_source_evict() {
    let Some(redis) = Server::start_redis(&["--maxmemory-policy", "allkeys-lru"]) else {
        return;
    };
    let mut client = redis.connect();
    for number in 0..100 {
        assert_eq!(
            client
                .cmd(&["SET", &format!("image:{number}"), &noise(number, 100_000)])
                .text(),
            "OK"
        );
    }
    let limit_bytes = count(&mut client, "used_memory") + (1 << 20);
    client.check(&format!("CONFIG SET maxmemory {limit_bytes}"), "OK");
    estimated_bytes(&estimate(&[&url(redis.address())]));
    assert_eq!(count(&mut client, "evicted_keys"), 0);
}

#[test]
fn values_that_are_not_read_give_only_an_upper_bound() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    redis.connect().check("SETRANGE large 5000000 x", "5000001");
    let output = estimate(&[&url(redis.address())]);
    assert!(
        output.stdout.starts_with("Larder would need at most about"),
        "{}",
        output.all()
    );
}

#[test]
fn a_few_long_strings_shrink_and_those_that_are_too_long_are_named() {
    const MEGABYTE: usize = 1 << 20;
    let dir = TempDir::new().expect("a directory");
    let dir = dir.path().to_str().expect("UTF-8");
    let Some(redis) = Server::start_redis(&["--dir", dir]) else {
        return;
    };
    let mut client = redis.connect();
    let page = long_page(0, 2 * MEGABYTE);
    for number in 0..6 {
        let reply = client.cmd(&["SET", &format!("page:{number}"), &page]);
        assert_eq!(reply.text(), "OK");
    }
    assert_eq!(client.cmd(&["SET", "huge", &page.repeat(2)]).text(), "OK");
    client.check("SAVE", "OK");

    for source in [url(redis.address()), format!("{dir}/dump.rdb")] {
        let output = estimate(&[&source]);
        let megabytes = |words| bytes_after(&output, words) / MEGABYTE as f64;
        let too_long = megabytes("\nAbout ");
        assert!((4.0..6.0).contains(&too_long), "{}", output.all());
        // The pages have 12 MB.
        assert!(megabytes(" about ") - too_long < 6.0, "{}", output.all());
    }
}

#[test]
fn a_large_hash_tag_spoils_the_sample_of_a_cluster() {
    let dir = TempDir::new().expect("a directory");
    let bus_port = reserve_port().to_string();
    let flags = [
        "--dir",
        dir.path().to_str().expect("UTF-8"),
        "--cluster-enabled",
        "yes",
        "--cluster-port",
        &bus_port,
    ];
    let Some(redis) = Server::start_redis(&flags) else {
        return;
    };
    let mut client = redis.connect();
    client.check("CLUSTER ADDSLOTSRANGE 0 16383", "OK");
    wait_until("the cluster is up", || {
        client
            .line("CLUSTER INFO")
            .text()
            .contains("cluster_state:ok")
    });
    Kind::Page.write(&mut client, 0..KEYS);
    // SCAN begins with the slot of this tag.
    for number in 0..KEYS / 4 {
        client.check(&format!("SET job:{{06S}}:{number} waiting"), "OK");
    }
    assert_no_number(
        &estimate(&[&url(redis.address()), "--seconds", "1"]),
        "hash tag",
    );
}

#[test]
fn an_error_of_the_source_names_no_key() {
    for command in ["MEMORY", "DUMP"] {
        let Some(redis) = Server::start_redis(&["--rename-command", command, ""]) else {
            return;
        };
        redis.connect().check("SET session:hidden 1", "OK");
        let output = estimate(&[&url(redis.address())]);
        assert_no_number(&output, command);
        assert!(!output.all().contains("hidden"), "{}", output.all());
    }
}

#[test]
fn it_names_the_commands_settings_and_keys_that_would_not_work() {
    let flags = ["--io-threads", "2", "--tls-key-file-pass", "hidden-value"];
    let Some(redis) = Server::start_redis(&flags) else {
        return;
    };
    redis.connect().check("VADD vectors VALUES 2 1 0 a", "1");
    let output = estimate(&[&url(redis.address())]);
    assert_no_number(&output, "when the cache is warm");
    for part in [
        "VADD: 1 call",
        "maxmemory-policy must be set if no key may be evicted",
        "io-threads is ignored",
        "tls-key-file-pass is refused",
        "a type that Larder lacks",
    ] {
        assert!(output.stdout.contains(part), "{part}: {}", output.all());
    }
    assert!(!output.all().contains("hidden-value"));
}

#[test]
fn it_names_the_commands_that_may_need_database_1() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = redis.connect();
    for line in ["MSET a 1 b 2", "MGET a b", "INCR a", "DEL a b"] {
        assert!(!client.line(line).is_error());
    }
    let output = estimate(&[&url(redis.address())]);
    assert!(
        output.stdout.contains("has run no script"),
        "{}",
        output.all()
    );

    for line in ["EVAL return 0", "WATCH a", "MULTI", "EXEC", "SUNION a b"] {
        assert!(!client.line(line).is_error());
    }
    let output = estimate(&[&url(redis.address())]);
    assert_no_number(&output, "when the cache is warm");
    let list = "slots:\n  EVAL: 1 call\n  EXEC: 1 call\n  SUNION: 1 call\n  WATCH: 1 call\n\n";
    assert!(output.stdout.contains(list), "{}", output.all());
}

#[test]
fn a_refused_command_costs_only_its_part() {
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let mut client = redis.connect();
    Kind::Page.write(&mut client, 0..KEYS);
    let source = format!("redis://reader:secret@{}", redis.address());
    // Redis 6 has no PEXPIRETIME.
    client.check(
        "ACL SETUSER reader on >secret ~* +@read +info -pexpiretime",
        "OK",
    );
    let output = estimate(&[&source]);
    assert_eq!(output.status.code(), Some(2));
    for part in [
        "Larder would need",
        "The settings are not checked",
        "has all commands",
        "/1 behaves like one Redis",
    ] {
        assert!(output.stdout.contains(part), "{part}: {}", output.all());
    }
    for command in ["dump", "memory", "scan", "info"] {
        client.check(&format!("ACL SETUSER reader -{command}"), "OK");
        assert_no_number(&estimate(&[&source]), command);
    }
}

#[test]
fn a_damaged_file_is_an_error() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("dump.rdb");
    fs::write(&file, b"REDIS0011\x00\x01k").expect("a file");
    let output = estimate(&[file.to_str().expect("UTF-8")]);
    assert!(
        output.status.code() == Some(1) && output.stdout.is_empty(),
        "{}",
        output.all()
    );
}
