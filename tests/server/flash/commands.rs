//! Commands on values that are on the disk: their replies, and the reads that they take.

use super::{Disk, KEYS, VALUE_BYTES, keys, value, verify, write, write_out};
use crate::support::client::{Client, encode};
use crate::support::documents::count;
use crate::support::frame::Frame;
use crate::support::server::{reserve_port, wait_until};

fn bulk(number: usize) -> Frame {
    Frame::Bulk(value(number).into_bytes())
}

#[test]
fn a_cold_get_takes_one_read() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    let spilled = count(&mut client, "flash_spilled_values");
    assert_eq!(client.line("GET key:99"), bulk(99));
    for (field, expected) in [("flash_disk_reads", 1), ("flash_hits", 1), ("flash_blocking_reads", 0)] {
        assert_eq!(count(&mut client, field), expected, "{field}");
    }
    assert_eq!(count(&mut client, "flash_spilled_values"), spilled);
}

#[test]
fn the_gateway_port_of_a_single_server_serves_cold_values() {
    let disk = Disk::new();
    let port = reserve_port();
    let (server, mut client) = disk.with_cold_keys(&["--gateway-port", &port.to_string()]);
    let mut gateway = Client::connect((server.address().ip(), port).into()).expect("a connection");
    assert_eq!(verify(&mut gateway, "key:", 0..KEYS), KEYS);
    assert!(count(&mut client, "flash_disk_reads") > 0);
    assert_eq!(count(&mut client, "flash_blocking_reads"), 0);
}

#[test]
fn commands_that_need_no_value_read_nothing() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.check("STRLEN key:0", &VALUE_BYTES.to_string());
    client.check_all(
        r#"
        EXISTS key:0 key:1      => 2
        TYPE key:0              => string
        TOUCH key:0             => 1
        EXPIRE key:0 1000       => 1
        PERSIST key:0           => 1
        TTL key:0               => -1
        SETNX key:0 other       => 0
        SET key:1 other         => OK
        DEL key:2               => 1
        PURGE PREFIX key:9      => 11
        "#,
    );
    assert!(client.line("LLEN key:0").is_error());
    assert_eq!(client.line("KEYS key:*").items().len(), KEYS - 12);
    assert_eq!(count(&mut client, "flash_disk_reads") + count(&mut client, "flash_buffer_reads"), 0);
    assert_eq!(client.line("GET key:0"), bulk(0));
    client.check_all("GET key:1 => \"other\"\nMGET key:2 key:9 key:95 => [nil, nil, nil]");
    wait_until("the stubs are counted", || count(&mut client, "flash_values") == KEYS - 12);
}

#[test]
fn no_thread_waits_for_the_keys_that_a_request_declares() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    assert_eq!(verify(&mut client, "key:", 0..20), 20);
    client.check_all("MULTI => OK\nGET key:20 => QUEUED\nGETDEL key:21 => QUEUED");
    assert_eq!(client.line("EXEC").items(), [bulk(20), bulk(21)]);
    let script = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}";
    assert_eq!(client.cmd(&["EVAL", script, "2", "key:22", "key:23"]).items(), [bulk(22), bulk(23)]);
    assert_eq!(client.cmd(&["DELIFEQ", "key:24", &value(24)]).integer(), 1);
    assert_eq!(count(&mut client, "flash_disk_reads"), 25);
    assert_eq!(count(&mut client, "flash_blocking_reads"), 0);
}

#[test]
fn a_pipeline_keeps_its_order_and_sees_its_own_writes() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    let mut requests = Vec::new();
    for number in 0..KEYS {
        let key = format!("key:{number}");
        if number % 10 == 5 {
            requests.extend(encode(&["SET", &key, "new"]));
        }
        requests.extend(encode(&["GET", &key]));
    }
    client.send_raw(&requests);
    // A client that has closed its sending side still gets its replies.
    client.shutdown_write();
    for number in 0..KEYS {
        if number % 10 == 5 {
            client.expect("OK");
            client.expect("\"new\"");
        } else {
            assert_eq!(client.reply(), bulk(number));
        }
    }
}

#[test]
fn only_a_script_that_has_written_waits_with_its_locks() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    assert_eq!(client.cmd(&["EVAL", "return redis.call('GET', 'key:1')", "0"]), bulk(1));
    client.check("RPUSH numbers 3 2", "2");
    assert_eq!(client.line("SORT numbers GET key:*").items(), [bulk(2), bulk(3)]);
    client.check_all("MSET weight:2 2 weight:3 1 => OK\nRPUSH numbers 3 3 3 3 => 6");
    assert_eq!(client.line("SORT numbers BY weight:* GET key:* LIMIT 0 2").items(), [bulk(3), bulk(3)]);
    client.check_all("SELECT 1 => OK\nMULTI => OK\nSELECT 0 => QUEUED\nGET key:4 => QUEUED");
    assert_eq!(client.line("EXEC").items()[1], bulk(4));
    assert_eq!((count(&mut client, "flash_disk_reads"), count(&mut client, "flash_blocking_reads")), (6, 0));
    let script = "return {redis.call('RPUSH', 'runs', 1), redis.call('GET', 'key:1')}";
    assert_eq!(client.cmd(&["EVAL", script, "0"]).items(), [Frame::Integer(1), bulk(1)]);
    assert_eq!(count(&mut client, "flash_blocking_reads"), 1);
}

#[test]
fn a_long_script_starts_again_for_a_cold_value() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    let script = "for _ = 1, 2e6 do end return {redis.call('GET', 'key:1'), redis.call('RPUSH', 'runs', 1)}";
    assert_eq!(client.cmd(&["EVAL", script, "0"]).items(), [bulk(1), Frame::Integer(1)]);
    assert_eq!((count(&mut client, "flash_disk_reads"), count(&mut client, "flash_blocking_reads")), (1, 0));
}

#[test]
fn a_long_script_gets_its_cold_values_after_its_client_has_closed_the_sending_side() {
    let disk = Disk::new();
    let (server, _) = disk.with_cold_keys(&[]);
    let mut client = server.connect();
    let script = "for _ = 1, 1e6 do end for n = 1, 20 do redis.call('GET', 'key:' .. n) end return 1";
    client.send_raw(&super::encode(&["EVAL", script, "0"]));
    client.shutdown_write();
    client.expect("1");
}

#[test]
fn a_script_that_chooses_other_keys_in_each_run_ends() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(&[super::EAGER, &["--maxmemory-clients", "8mb"]].concat());
    super::write(&mut client, "key:", 0..5_000);
    super::write_out(&mut client);
    let script = "local sum = 0 for _ = 1, 50 do sum = sum + #redis.call('GET', redis.call('RANDOMKEY')) end return sum";
    assert_eq!(client.cmd(&["EVAL", script, "0"]), Frame::Integer(50 * super::VALUE_BYTES as i64));
}

#[test]
fn a_restricted_user_reads_only_its_own_cold_values() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    client.check("ACL SETUSER reader on >secret %R~key:1 +@read +eval", "OK");
    let mut reader = server.connect();
    reader.check("AUTH reader secret", "OK");
    assert!(reader.line("MGET key:1 key:2").is_error());
    assert!(reader.cmd(&["EVAL", "return redis.call('GET', 'key:2')", "0"]).is_error());
    assert_eq!(count(&mut client, "flash_disk_reads"), 0);
    reader.send_raw(b"GET key:1\r\nGET key:2\r\n");
    assert_eq!(reader.reply(), bulk(1));
    assert!(reader.reply().is_error());
}

#[test]
fn a_client_that_waits_for_a_fill_gets_it_from_the_disk() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    let token = client.line("GETLEASE new LEASE 60000").items()[2].text();
    let mut waiting = server.connect();
    waiting.send_line("GETLEASE new WAIT 60000");
    wait_until("the client waits", || count(&mut client, "blocked_clients") == 1);
    assert_eq!(client.cmd(&["SET", "new", &value(1), "LEASE", &token]).text(), "OK");
    assert_eq!(waiting.reply().items()[1], bulk(1));
    assert_eq!(count(&mut client, "flash_blocking_reads") + count(&mut client, "fill_wait_timeouts"), 0);
}

#[test]
fn edits_and_moves_begin_with_the_whole_value() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.check("APPEND key:0 !", &(VALUE_BYTES + 1).to_string());
    assert_eq!(client.line("GET key:0").text(), value(0) + "!");
    client.check_all("RENAME key:1 renamed => OK\nCOPY key:2 copied => 1\nMOVE key:3 1 => 1");
    assert_eq!(client.line("MGET renamed copied key:2").items(), [bulk(1), bulk(2), bulk(2)]);
    let Frame::Bulk(payload) = client.line("DUMP key:4") else { panic!("no payload") };
    assert_eq!(client.cmd(&[&b"RESTORE"[..], b"restored", b"0", &payload]).text(), "OK");
    assert_eq!(client.line("GET restored"), bulk(4));
    client.check("SELECT 1", "OK");
    assert_eq!(client.line("GET key:3"), bulk(3));
}

#[test]
fn a_hot_key_may_be_on_the_disk() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.advance_clock(1);
    for _ in 0..10 {
        assert_eq!(client.line("GET key:0"), bulk(0));
        assert_eq!(client.line("MGET key:0 key:1").items(), [bulk(0), bulk(1)]);
    }
}

#[test]
fn watchers_and_tracking_clients_see_no_change_of_form() {
    let disk = Disk::new();
    let (server, mut client) = disk.with_cold_keys(&[]);
    let mut watcher = server.connect().hello3();
    watcher.check("CLIENT TRACKING ON", "OK");
    assert_eq!(watcher.line("GET key:0"), bulk(0));
    watcher.check("WATCH key:0 key:1", "OK");
    assert_eq!(verify(&mut client, "key:", 0..2), 2);
    watcher.check_all("MULTI => OK\nEXISTS key:0 => QUEUED\nEXEC => [1]\nCLIENT TRACKING OFF => OK");
    watcher.check("WATCH key:2", "OK");
    client.check("DEL key:2", "1");
    watcher.check_all("MULTI => OK\nGET key:3 => QUEUED\nEXEC => nil");
}

#[test]
fn stubs_expire_once_and_keep_their_stale_window_and_tags() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&[]);
    client.advance_clock(1);
    client.check("EXPIRE key:0 100", "1");
    assert_eq!(client.cmd(&["SET", "stale", &value(1), "EX", "100", "STALE", "100"]).text(), "OK");
    assert_eq!(client.cmd(&["SET", "tagged", &value(2), "TAGS", "1", "t"]).text(), "OK");
    client.advance_clock(100_000);
    client.check("MGET key:0 stale", "[nil, nil]");
    for _ in 0..2 {
        assert_eq!(client.line("GETLEASE stale").items()[..2], [Frame::Bulk(b"stale".to_vec()), bulk(1)]);
        client.check("GET stale", "nil");
    }
    assert_eq!(count(&mut client, "expired_keys"), 2);
    assert_eq!(client.line("GET tagged"), bulk(2));
    client.check_all("PURGE TAG t => 1\nGET tagged => nil");
}

#[test]
fn compressed_values_outlast_their_dictionary_and_a_flush_drops_them() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&["--debug-compress-all", "yes"]);
    wait_until("there is a newer dictionary", || count(&mut client, "compression_dictionaries") >= 2);
    assert_eq!(verify(&mut client, "key:", 0..KEYS), KEYS);
    client.check("FLUSHALL", "OK");
    write(&mut client, "key:", 50..KEYS);
    write_out(&mut client);
    assert_eq!((verify(&mut client, "key:", 0..KEYS), keys(&mut client)), (50, 50));
    assert_eq!(count(&mut client, "compression_unreadable_values"), 0);
}
