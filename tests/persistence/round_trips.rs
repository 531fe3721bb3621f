//! Collections that fit only compressed leave a server on each way, and come back.

use std::fs;

use super::estimate::{estimate, estimated_bytes};
use support::data::{larder, pipeline, start_loaded, wait_for_info};
use support::documents::{Kind, Shape, TOO_MANY, count, noise};
use support::files::directory;
use support::frame::Frame;
use support::huge_keys::{
    Filling, compressed_bytes, digests, job_with_numbers, limit, limit_bytes, promised_peak_bytes,
    push_jobs, settled_bytes, while_editing,
};
use support::limits::peak_bytes;
use support::server::Server;
use support::transfer::{NO_DELAY, follow, url};

/// A server that loses no key by eviction.
fn start(flags: &[&str]) -> Server {
    let own = ["--maxmemory", &limit(), "--maxmemory-policy", "noeviction"];
    start_loaded(&[&own, flags].concat())
}

fn assert_survives_each_way(filling: Filling) {
    let (_dir, dir) = directory();
    let [restart_file, snapshot, export] =
        ["dump.rdb.restart", "dump.rdb", "export.rdb"].map(|name| format!("{dir}/{name}"));

    let mut original = start(&["--dir", &dir]);
    let mut client = original.connect();
    filling.write(&mut client);
    let bytes = compressed_bytes(&mut client);
    let expected = digests(&mut client);

    let check = |way: &str, server: &Server| {
        let peak = peak_bytes(server.pid());
        assert!(peak <= promised_peak_bytes(), "{way}: a peak of {peak}");
        let mut client = server.connect();
        assert_eq!(digests(&mut client), expected, "{way}");
        let now = settled_bytes(&mut client);
        println!("{filling:?}, {way}: {now} of {bytes} bytes, and a peak of {peak}");
        let state = client.line("INFO compression").text();
        assert!(
            now <= bytes + bytes / 10,
            "{way}: {now} of {bytes}\n{state}"
        );
        client.check_all("SET more 1 => OK\nDEL more => 1");
        now
    };
    let import = |way: &str, source: &[&str]| {
        let server = start(&[]);
        let imported = larder(server.address(), &[&["import"], source].concat());
        assert!(imported.status.success(), "{way}: {}", imported.all());
        check(way, &server)
    };

    let address = original.address();
    let exported = while_editing(address, 0, &expected, || {
        larder(address, &["export", &export])
    });
    assert!(exported.status.success(), "{}", exported.all());
    check("the export", &original);
    let imported_bytes = import("the import of the export", &[&export]);

    let estimated = estimated_bytes(&estimate(&[&export])) / imported_bytes as f64;
    println!("{filling:?}: an estimate of {estimated:.2} times the memory");
    assert!((0.85..1.15).contains(&estimated), "{estimated}");

    let follower = start(&[]);
    while_editing(address, 0, &expected, || follow(&follower, address));
    client.check("WAIT 1 0", "1");
    follower.connect().check("REPLICAOF NO ONE", "OK");
    check("REPLICAOF", &follower);
    drop(follower);
    wait_for_info(&mut client, "connected_slaves", "0");

    let redis = Server::start_redis(&NO_DELAY);
    let mut replica = redis
        .as_ref()
        .map(|redis| while_editing(address, 0, &expected, || follow(redis, address)));
    for key in expected.keys() {
        // A full queue does not fit twice.
        if !matches!(filling, Filling::FullQueue) {
            client.check_all(&format!("COPY {key} copy => 1\nRENAME copy {key} => OK"));
        }
        client.check_all(&format!(
            "RENAME {key} other => OK\nMOVE other 1 => 1\nSELECT 1 => OK\nMOVE other 0 => 1\n\
             SELECT 0 => OK\nRENAME other {key} => OK"
        ));
    }
    if let Some(replica) = &mut replica {
        client.check("WAIT 1 0", "1");
        replica.check("REPLICAOF NO ONE", "OK");
    }
    check("COPY, RENAME and MOVE beside a replica", &original);

    let forecast = count(&mut client, "used_memory");
    assert!(original.terminate().success());
    let file_bytes = fs::metadata(&restart_file).expect("a file").len() as usize;
    println!("{filling:?}: a restart file of {file_bytes} bytes");
    assert!(file_bytes <= bytes + bytes / 5, "{file_bytes} of {bytes}");
    assert!(file_bytes <= forecast, "{file_bytes} of {forecast}");
    import("the import of the restart file", &[&restart_file]);

    let restarted = start(&["--dir", &dir]);
    check("the restart file", &restarted);
    drop(restarted);

    let (_other, other) = directory();
    fs::rename(&export, format!("{other}/dump.rdb")).expect("a file");
    assert!(!fs::exists(&snapshot).expect("a directory"));
    check("dump.rdb", &start(&["--dir", &other]));

    if let Some(redis) = redis {
        import("the live import", &[&url(redis.address()), "--cut-over"]);
    }
}

#[test]
fn a_queue_survives_each_way() {
    assert_survives_each_way(Filling::Queue);
}

#[test]
fn a_hash_survives_each_way() {
    assert_survives_each_way(Filling::Hash);
}

#[test]
fn unlike_collections_survive_each_way() {
    assert_survives_each_way(Filling::Unlike);
}

#[test]
#[ignore = "nightly"]
fn a_full_queue_survives_each_way() {
    assert_survives_each_way(Filling::FullQueue);
}

#[test]
fn a_server_that_refuses_further_jobs_imports_its_own_export() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/export.rdb");
    let server = Server::start(&["--maxmemory", "8mb", "--maxmemory-policy", "noeviction"]);
    let mut client = server.connect();
    pipeline(
        &mut client,
        (0..20).map(|number| format!("SET other:{number} 1")),
    );
    assert!(!push_jobs(&mut client, job_with_numbers, TOO_MANY));
    // How far a full server is above its limit depends on its last sweep.
    let limit = settled_bytes(&mut client) * 96 / 100;
    client.check(&format!("CONFIG SET maxmemory {limit}"), "OK");
    let expected = digests(&mut client);

    assert!(
        larder(server.address(), &["export", &file])
            .status
            .success()
    );
    client.check("FLUSHALL", "OK");
    let imported = larder(server.address(), &["import", &file]);

    assert!(imported.status.success(), "{}", imported.all());
    assert_eq!(digests(&mut client), expected);
}

#[test]
fn random_values_in_the_target_do_not_spoil_the_dictionary_of_an_import() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/export.rdb");
    let source = Server::start(&[]);
    assert!(push_jobs(&mut source.connect(), job_with_numbers, 30_000));
    assert!(
        larder(source.address(), &["export", &file])
            .status
            .success()
    );

    let [alone, beside] = [0, 500].map(|random_values| {
        let target = Server::start(&["--maxmemory", "16mb"]);
        let mut client = target.connect();
        for number in 0..random_values {
            let key = format!("image:{number}");
            assert_eq!(
                client.cmd(&["SET", &key, &noise(number, 2_000)]).text(),
                "OK"
            );
        }
        assert!(
            larder(target.address(), &["import", &file])
                .status
                .success()
        );
        client.line("MEMORY USAGE queue").integer()
    });
    assert!(beside < alone + alone / 10, "{beside} of {alone} bytes");
}

#[test]
fn a_second_kind_of_jobs_gets_a_training_before_it_is_refused() {
    for policy in ["noeviction", "allkeys-lru"] {
        let server = Server::start(&["--maxmemory", "16mb", "--maxmemory-policy", policy]);
        let mut client = server.connect();
        client.check("PREFIX SET page: EVICT no", "OK");

        Shape::OneList.write(&mut client, Kind::Order, 0..30_000);
        Shape::OneList.write(&mut client, Kind::Page, 0..30_000);
        client.check("LLEN page:0", "30000");
    }
}

#[test]
fn an_import_that_fails_halfway_keeps_the_old_value_and_frees_its_parts() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/export.rdb");
    let source = Server::start(&[]);
    Shape::OneList.write(&mut source.connect(), Kind::Order, 0..20_000);
    assert!(
        larder(source.address(), &["export", &file])
            .status
            .success()
    );

    let flags = "--maxmemory 8mb --maxmemory-policy noeviction --compression no";
    let target = Server::start(&Vec::from_iter(flags.split(' ')));
    let mut client = target.connect();
    client.check("RPUSH order:0 old", "1");
    let imported = larder(target.address(), &["import", &file]);

    assert!(!imported.status.success(), "{}", imported.all());
    assert!(imported.all().contains("too small"), "{}", imported.all());
    client.check_all("LRANGE order:0 0 -1 => [\"old\"]\nDBSIZE => 1");
    assert!(count(&mut client, "used_memory_dataset") < limit_bytes() / 8);
}

#[test]
fn a_full_cache_takes_a_file_and_names_its_evictions() {
    let (_dir, dir) = directory();
    let file = format!("{dir}/export.rdb");
    let source = Server::start(&[]);
    Kind::Order.write(&mut source.connect(), 0..20_000);
    assert!(
        larder(source.address(), &["export", &file])
            .status
            .success()
    );

    let target = Server::start(&["--maxmemory", "8mb", "--compression", "no"]);
    let imported = larder(target.address(), &["import", &file]);

    assert!(imported.status.success(), "{}", imported.all());
    assert!(
        imported.stdout.contains("has evicted"),
        "{}",
        imported.all()
    );
    assert!(Kind::Order.verify(&mut target.connect(), 0..20_000) > 5_000);
}

#[test]
fn parts_are_hidden_until_the_last_and_never_mix() {
    let server = Server::start(&[]);
    let mut client = server.connect();
    client.check_all("RPUSH ab a b => 2\nRPUSH c c => 1\nSADD set c => 1\nSET key old => OK");
    let [ab, c, set] = ["ab", "c", "set"].map(|key| client.cmd(&["DUMP", key]));
    let restore = |payload: &Frame, part: &str| {
        let Frame::Bulk(payload) = payload else {
            panic!("{payload}");
        };
        let mut words = vec![&b"RESTORE"[..], b"key", b"0", payload, b"REPLACE", b"PART"];
        words.extend(part.split(' ').map(str::as_bytes));
        server.connect().cmd(&words).to_string()
    };

    for (payload, part) in [(&c, "2 1 LAST"), (&c, "1 2 LAST"), (&set, "1 1 LAST")] {
        assert_eq!(restore(&ab, "1 0 MORE"), "OK");
        assert!(restore(payload, part).contains("send all parts again"));
        client.check("GET key", "\"old\"");
    }

    // A client repeats a part whose reply it has lost.
    for (payload, part) in [(&ab, "1 0 MORE"), (&c, "1 1 MORE"), (&c, "1 1 MORE")] {
        assert_eq!(restore(payload, part), "OK");
        client.check("GET key", "\"old\"");
    }
    assert_eq!(restore(&ab, "1 2 LAST"), "OK");
    client.check("LRANGE key 0 -1", "[\"a\", \"b\", \"c\", \"a\", \"b\"]");
}

#[test]
fn copy_evicts_other_keys_than_its_source() {
    let server = Server::start(&["--maxmemory", "64mb", "--compression", "no"]);
    let mut client = server.connect();
    Shape::OneList.write(&mut client, Kind::Order, 0..43_000);
    Kind::Page.write(&mut client, 0..42_000);
    assert_eq!(count(&mut client, "evicted_keys"), 0);

    client.check_all("COPY order:0 copy => 1\nLLEN copy => 43000");
}
