//! Transactions over several slots of database 0, and the errors for all that needs one node there.

use super::{CROSSSLOT, connect, key_of, metric, start, start_measured};
use support::client::Client;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

/// Queues commands in a transaction, and returns the reply to EXEC.
#[track_caller]
fn exec(client: &mut Client, lines: &[&str]) -> String {
    client.check("MULTI", "OK");
    for line in lines {
        client.check(line, "QUEUED");
    }
    client.line("EXEC").to_string()
}

#[test]
fn transactions_are_split_by_slot() {
    // With a fixed weight, no slot moves when `maxmemory` changes.
    let cluster = start_measured(&["--cluster-weight", "1", "--cluster-replicas", "0"]);
    let [a, b, c] = [0, 1, 2].map(|number| key_of(&cluster, number));
    for mut client in [connect(&cluster, 0), connect(&cluster, 0).hello3()] {
        let lines = [
            "PUBLISH news first",
            &format!("RPUSH {{{a}}}:queue 1"),
            &format!("MSET {a} 1 {b} 2 {c} 3"),
            "PING",
            &format!("INCR {b}"),
            &format!("LPOP {c}"),
            &format!("MGET {c} none {b} {a}"),
            &format!("MSETEX 2 {b} 7 {c} 8 EX 100"),
            &format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {c}"),
            &format!("EXISTS {a} {b} {b} none"),
            &format!("UNLINK {a} {b} {c} {{{a}}}:queue"),
        ];
        let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        let expected =
            format!(r#"[0, 1, OK, PONG, 3, {wrong_type}, ["3", nil, "3", "1"], 1, 9, 3, 4]"#);
        assert_eq!(exec(&mut client, &lines), expected);
        // A later request waits for the last wave.
        let wire = format!("MULTI\r\nRPUSH {a} x\r\nSET {b} 1\r\nEXEC\r\nLPOP {a}\r\n");
        client.send_raw(wire.as_bytes());
        for expected in ["OK", "QUEUED", "QUEUED", "[1, OK]", "\"x\""] {
            client.expect(expected);
        }
    }
    assert_eq!(
        metric(&cluster, "larder_gateway_split_transactions_total"),
        4
    );

    let mut client = connect(&cluster, 0);
    // Otherwise the first write would fail, too, if the full node is its replica.
    cluster
        .connect(0)
        .check("CONFIG SET cluster-write-acks none", "OK");
    client.line(&format!("DEL {a} {c}"));
    let mut full = cluster.connect(1);
    full.check_all("CONFIG SET maxmemory-policy noeviction => OK\nCONFIG SET maxmemory 1 => OK");
    let reply = exec(
        &mut client,
        &[
            &format!("SET {a} 1"),
            &format!("SET {b} 1"),
            &format!("RPUSH {c} 1"),
        ],
    );
    assert!(
        reply.starts_with("-EXECABORT ") && reply.contains("OOM"),
        "{reply}"
    );
    client.check(&format!("EXISTS {a} {c}"), "0");
}

#[test]
#[ignore = "nightly"]
fn pushes_and_publications_wait_for_the_replicas_of_the_gateways_own_node() {
    let cluster = start(&[]);
    let mut direct = cluster.connect(0);
    let is_own = |key: &String| !direct.cmd(&["EXISTS", key]).is_error();
    let keys: Vec<String> = (0..)
        .map(|index| format!("key:{index}"))
        .filter(is_own)
        .take(4)
        .collect();
    let transactions = [
        format!(
            "MULTI\r\nHSET {} a 1\r\nRPUSH {} id\r\nEXEC\r\n",
            keys[0], keys[1]
        ),
        format!(
            "MULTI\r\nHSET {} a 1\r\nHSET {} a 1\r\nPUBLISH news job\r\nEXEC\r\n",
            keys[2], keys[3]
        ),
    ];
    let mut clients = [0, 0].map(|number| connect(&cluster, number));
    let mut subscriber = connect(&cluster, 0);
    subscriber.check("SUBSCRIBE news", r#"["subscribe", "news", 1]"#);
    for replica in [1, 2] {
        cluster.signal(replica, "STOP");
    }
    for (client, transaction) in clients.iter_mut().zip(&transactions) {
        client.send_raw(transaction.as_bytes());
    }
    cluster.wait("the first waves have run", || {
        [0, 2, 3]
            .into_iter()
            .all(|at| direct.cmd(&["EXISTS", &keys[at]]).integer() == 1)
    });
    // A read of the queue would wait for the transaction.
    let statistics = direct.line("INFO commandstats").text();
    assert!(!statistics.contains("cmdstat_rpush"), "{statistics}");
    direct.check("PUBLISH news earlier", "1");
    subscriber.expect(r#"["message", "news", "earlier"]"#);

    for replica in [1, 2] {
        cluster.signal(replica, "CONT");
    }
    subscriber.expect(r#"["message", "news", "job"]"#);
    for expected in ["OK", "QUEUED", "QUEUED", "[1, 1]"] {
        clients[0].expect(expected);
    }
    for expected in ["OK", "QUEUED", "QUEUED", "QUEUED", "[1, 1, 1]"] {
        clients[1].expect(expected);
    }
}

#[test]
fn requests_that_need_one_node_are_rejected_with_the_way_out() {
    let cluster = start(&[]);
    let [a, b] = [0, 1].map(|number| key_of(&cluster, number));
    let mut client = connect(&cluster, 0);
    let writes = [format!("SET {a} 1"), format!("SET {b} 1")];
    let writes = writes.each_ref().map(String::as_str);
    let assert_way_out = |client: &mut Client, line: &str| {
        let reply = client.line(line).to_string();
        assert!(
            reply.starts_with('-') && reply.contains("or use another database"),
            "{line}: {reply}"
        );
    };
    let on_all_keys = ["KEYS *", "SCAN 0", "DBSIZE", "RANDOMKEY", "FLUSHDB"];
    let on_two_slots = [
        "SINTER # @",
        "RENAME # @",
        "MSETEX 2 # 1 @ 1 NX",
        "EVAL return 2 # @",
    ];
    for line in on_all_keys.iter().chain(&on_two_slots) {
        client.check_all(&format!("MULTI => OK\n{} => QUEUED", writes[0]));
        assert_way_out(&mut client, &line.replace('#', &a).replace('@', &b));
        client.check("EXEC", ABORTED);
    }
    for line in on_all_keys {
        for keys in ["0".to_owned(), format!("1 {a}"), format!("1 {b}")] {
            assert_way_out(
                &mut client,
                &format!("EVAL \"return redis.call(unpack(ARGV))\" {keys} {line}"),
            );
        }
    }
    assert_way_out(
        &mut client,
        &format!("EVAL \"return redis.call('GET', ARGV[1])\" 1 {b} {a}"),
    );
    let reply = client
        .line("EVAL \"return redis.call('FLUSHALL')\" 0")
        .to_string();
    assert!(
        reply.contains("or use FLUSHDB in another database"),
        "{reply}"
    );
    assert_way_out(&mut client, &format!("SORT {b} BY weight:*"));
    assert_way_out(&mut client, &format!("WATCH {a} {b}"));
    for key in [&a, &b] {
        client.check(&format!("WATCH {key}"), "OK");
        assert_eq!(exec(&mut client, &writes), CROSSSLOT);
    }
    client.check("CONFIG SET gateway-split-transactions no", "OK");
    assert_eq!(exec(&mut client, &writes), CROSSSLOT);
    client.check("DBSIZE", "0");
}
