//! The databases 1 to 15 through the gateway: each is whole on one node, and works like a single
//! server.

mod differential;
pub(crate) mod moves;
mod spread;

use super::{CROSSSLOT, Cluster, connect, key_of, list, scan_sees_all, start};
use std::collections::HashSet;
use support::client::Client;
use support::server::wait_until;

/// Three databases, which get three different nodes. So one of them is on the node of each gateway.
const DATABASES: [usize; 3] = [1, 2, 15];

#[track_caller]
pub(super) fn connect_to(cluster: &Cluster, number: usize, database: usize) -> Client {
    let mut client = connect(cluster, number);
    client.check(&format!("SELECT {database}"), "OK");
    client
}

/// Waits until this many clients of a node are blocked.
fn wait_for_blocked(control: &mut Client, count: usize) {
    wait_until("the clients are blocked", || {
        let clients = control.line("CLIENT LIST").text();
        clients
            .lines()
            .filter(|line| line.contains(":6380 ") && line.contains(" flags=b "))
            .count()
            == count
    });
}

#[test]
fn a_database_does_all_that_needs_one_node() {
    // The nodes must agree on the number of databases, so they ignore the parameter.
    let cluster = start(&["--databases", "2"]);
    let mut zero = connect(&cluster, 0);
    zero.check_all("SET a zero => OK\nCONFIG GET databases => [\"databases\", \"16\"]");
    cluster
        .connect(0)
        .check("CONFIG GET databases", r#"["databases", "1"]"#);
    for database in DATABASES {
        let mut client = connect_to(&cluster, 0, database);
        for line in ["FLUSHALL", "MOVE a 0", "COPY a b DB 0"] {
            client.check("MULTI", "OK");
            assert!(
                client
                    .line(line)
                    .to_string()
                    .contains("is not allowed in a transaction"),
                "{line}"
            );
            client.check("DISCARD", "OK");
            let script = format!("return redis.call('{}')", line.replace(' ', "', '"));
            assert!(
                client
                    .cmd(&["EVAL", &script, "0"])
                    .to_string()
                    .contains("is not allowed in a"),
                "{line}"
            );
        }
        let mut other = connect_to(&cluster, 1, database);
        client.check_all(&format!(
            r#"
            RANDOMKEY                                                  => nil
            MULTI                                                      => OK
            SELECT {database}                                          => QUEUED
            MSETNX a 1 b 2                                             => QUEUED
            KEYS a*                                                    => QUEUED
            DBSIZE                                                     => QUEUED
            EXEC                                                       => [OK, 1, ["a"], 2]
            MULTI                                                      => OK
            DBSIZE                                                     => QUEUED
            SPUBLISH a news                                            => QUEUED
            SPUBLISH b news                                            => QUEUED
            EXEC                                                       => [2, 0, 0]
            EVAL "return redis.call('del', unpack(redis.call('keys', 'b*')))" 0 => 1
            RANDOMKEY                                                  => "a"
            OBJECT ENCODING a                                          => "int"
            WAIT 1 0                                                   => 1
            WATCH a b                                                  => OK
            "#
        ));
        assert!(client.line("MEMORY USAGE a").integer() > 0);
        other.check("SET b 3", "OK");
        client.check_all("MULTI => OK\nDEL a => QUEUED\nEXEC => nil");
        client.check_all("WATCH a b => OK\nMULTI => OK\nDEL a b => QUEUED\nEXEC => [2]");

        client.send_line("BLPOP low high 0");
        wait_for_blocked(&mut zero, 1);
        other.check("RPUSH high job", "1");
        client.expect(r#"["high", "job"]"#);

        let keys: Vec<String> = (0..50).map(|index| format!("m:{index}")).collect();
        for key in &keys {
            client.check(&format!("SET {key} v"), "OK");
        }
        scan_sees_all(&mut client, &keys);
        client.check_all(
            "PURGE PREFIX m:1 => 11\nPURGE PREFIX a => 0\nDBSIZE => 39\nFLUSHDB => OK\nDBSIZE => 0",
        );
        client.check_all("RESET => RESET\nGET a => \"zero\"");
    }
}

/// The worker of the job queue arq starts with INFO and DBSIZE in a transaction.
#[test]
#[ignore = "nightly"]
fn a_transaction_gets_reports_on_the_node_of_its_database() {
    let cluster = start(&[]);
    let mut run_ids = HashSet::new();
    for (database, resp3) in DATABASES
        .into_iter()
        .flat_map(|database| [(database, false), (database, true)])
    {
        let client = connect_to(&cluster, 0, database);
        let mut client = if resp3 { client.hello3() } else { client };
        client.check_all("SET a 1 => OK\nMULTI => OK\nINFO => QUEUED");
        let info = client.line("EXEC").items()[0].text();
        let keys = format!("db{database}:keys=1,");
        for field in [
            "redis_mode:standalone",
            "tcp_port:6380",
            "cluster_enabled:0",
            "connected_slaves:0",
            keys.as_str(),
        ] {
            assert!(info.contains(field), "{field} in {info}");
        }
        run_ids.extend(
            info.lines()
                .find(|line| line.starts_with("run_id:"))
                .map(str::to_owned),
        );

        let reports = [
            "INFO server",
            "INFO memory",
            "INFO clients",
            "ROLE",
            "FUNCTION LIST",
            "COMMAND COUNT",
            "MODULE LIST",
        ];
        client.check("MULTI", "OK");
        for line in ["DBSIZE", "CONFIG GET databases"]
            .into_iter()
            .chain(reports)
        {
            client.check(line, "QUEUED");
        }
        let replies = client.line("EXEC");
        assert_eq!(replies.items().len(), reports.len() + 2);
        assert!(
            !replies.items().iter().any(|reply| reply.is_error()),
            "{replies}"
        );
        assert_eq!(replies.items()[0].integer(), 1);
        assert!(replies.items()[1].to_string().contains("16"), "{replies}");

        client.check("MULTI", "OK");
        for line in ["CLIENT SETNAME shared", "SLOWLOG GET", "LASTSAVE"] {
            let refused = client.line(line).to_string();
            assert!(
                refused.ends_with("Send it outside the transaction"),
                "{refused}"
            );
        }
    }
    assert_eq!(
        run_ids.len(),
        DATABASES.len(),
        "each database has its own node"
    );

    let mut zero = connect(&cluster, 0);
    zero.check("MULTI", "OK");
    let refused = zero.line("INFO").to_string();
    assert!(refused.ends_with("or use another database"), "{refused}");

    zero.check_all("DISCARD => OK\nACL SETUSER app on >secret ~* +@all -@dangerous => OK");
    zero.check_all("AUTH app secret => OK\nSELECT 2 => OK\nMULTI => OK");
    for line in ["INFO", "CONFIG GET requirepass"] {
        assert!(zero.line(line).to_string().starts_with("-NOPERM"), "{line}");
    }
}

#[test]
fn commands_on_all_keys_cover_the_selected_database() {
    let cluster = start(&[]);
    let mut zero = connect(&cluster, 0);
    zero.check("FLUSHALL", "OK");
    let mut clients = DATABASES.map(|database| connect_to(&cluster, 1, database));
    for client in &mut clients {
        client.check("MSET m:a 1 m:b 2", "OK");
    }
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    for key in &keys {
        zero.check(&format!("SET {key} v"), "OK");
    }
    let lines: String = [(0, 3), (1, 2), (2, 2), (15, 2)]
        .map(|(database, keys)| {
            format!("db{database}:keys={keys},expires=0,avg_ttl=0,subexpiry=0\r\n")
        })
        .concat();
    assert_eq!(
        zero.line("INFO keyspace").text(),
        format!("# Keyspace\r\n{lines}")
    );
    assert_eq!(
        clients[0].line("INFO keyspace").text(),
        format!("# Keyspace\r\n{lines}")
    );
    scan_sees_all(&mut zero, &[]);
    zero.check_all(
        "DBSIZE => 3\nKEYS m:* => []\nPURGE PREFIX m: => 0\nFLUSHDB => OK\nRANDOMKEY => nil",
    );
    for client in &mut clients {
        client.check("DBSIZE", "2");
    }
    zero.check("SET a 1", "OK");
    connect_to(&cluster, 2, 7).check("FLUSHALL", "OK");
    assert_eq!(zero.line("INFO keyspace").text(), "# Keyspace\r\n");
    let placed = cluster.connect(2).line("CLUSTER DATABASES");
    assert_eq!(
        placed.items().len(),
        DATABASES.len(),
        "FLUSHALL places no database"
    );
}

#[test]
#[ignore = "nightly"]
fn a_pipeline_keeps_its_order_over_databases() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    let steps = || {
        (1..=20).flat_map(|round| {
            DATABASES
                .into_iter()
                .chain([0])
                .map(move |database| (round, database))
        })
    };
    let pipeline: String = steps()
        .map(|(_, database)| format!("SELECT {database}\r\nINCRBY n {}\r\n", database + 1))
        .collect();
    client.send_raw(pipeline.as_bytes());
    for (round, database) in steps() {
        client.expect("OK");
        client.expect(&(round * (database + 1)).to_string());
    }
    for database in DATABASES {
        client.check_all(&format!(
            "SELECT {database} => OK\nWATCH n => OK\nSELECT 0 => OK\nMULTI => OK\nINCR n => QUEUED\nEXEC => {CROSSSLOT}"
        ));
    }
}

#[test]
fn keys_are_moved_and_copied_between_databases() {
    let cluster = start(&[]);
    let mut client = connect(&cluster, 0);
    for (from, to) in [(0, 1), (1, 2), (2, 15), (15, 0)] {
        client.check_all(&format!(
            r#"
            SELECT {from}                           => OK
            MOVE k {to}                             => 0
            SET k v PXAT 99999999999999 TAGS 1 tag  => OK
            COPY k copy DB {to}                     => 1
            MOVE k {to}                             => 1
            SET k other                             => OK
            MOVE k {to}                             => 0
            COPY k copy DB {to}                     => 0
            MOVE k {from}                           => -ERR source and destination objects are the same
            MOVE k 16                               => -ERR DB index is out of range
            GETDEL k                                => "other"
            SELECT {to}                             => OK
            MGET k copy                             => ["v", "v"]
            PEXPIRETIME k                           => 99999999999999
            PURGE TAG tag                           => 2
            "#
        ));
    }
}

#[test]
#[ignore = "nightly"]
fn subscribers_and_caching_clients_learn_of_changes_on_any_node() {
    let cluster = start(&[]);
    let mut subscriber = connect(&cluster, 0);
    subscriber.check("CONFIG SET notify-keyspace-events Egx", "OK");
    for number in 0..3 {
        let mut node = cluster.connect(number);
        wait_until("all nodes have the parameter", || {
            !list(&node.line("CONFIG GET notify-keyspace-events"))[1].is_empty()
        });
    }
    subscriber.send_line("PSUBSCRIBE __keyevent@*");
    subscriber.expect(r#"["psubscribe", "__keyevent@*", 1]"#);
    for database in DATABASES {
        let mut writer = connect_to(&cluster, 1, database);
        writer.check_all("SET k v => OK\nDEL k => 1\nSET k v PX 1 => OK");
        for event in ["del", "expire", "expired"] {
            subscriber.expect(&format!(
                r#"["pmessage", "__keyevent@*", "__keyevent@{database}__:{event}", "k"]"#
            ));
        }
        let mut reader = connect_to(&cluster, 0, database).hello3();
        reader.check("CLIENT TRACKING ON", "OK");
        // All keys are invalidated when the feed opens, so the read is repeated until the key
        // itself is named.
        wait_until("the key is invalidated", || {
            reader.line("GET cached");
            writer.check("SET cached v", "OK");
            reader.check("PING", "PONG");
            reader
                .pushes
                .drain(..)
                .any(|push| push.to_string().contains("cached"))
        });
    }
}

#[test]
#[ignore = "nightly"]
fn a_monitor_sees_each_command_of_its_gateway_once() {
    let cluster = start(&[]);
    let mut monitor = cluster.connect(0);
    monitor.check("MONITOR", "OK");
    let keys: Vec<String> = (0..3).map(|number| key_of(&cluster, number)).collect();
    let mut client = connect(&cluster, 0);
    let address = client
        .line("CLIENT INFO")
        .text()
        .split(' ')
        .find_map(|field| field.strip_prefix("addr=").map(str::to_owned));
    let address = address.expect("an address");
    for database in DATABASES.into_iter().chain([0]) {
        let select = format!("SELECT {database}");
        for line in [
            &select,
            &format!("MGET {}", keys.join(" ")),
            "MULTI",
            "INCR n",
            "EXEC",
        ] {
            client.line(line);
        }
        let mut seen = Vec::new();
        while seen.last().is_none_or(|name| name != "EXEC") {
            let line = monitor.reply().text();
            let command = line
                .split_once(&format!("[{database} {address}] "))
                .map(|(_, command)| command);
            seen.extend(
                command
                    .and_then(|command| command.split('"').nth(1))
                    .map(str::to_owned),
            );
        }
        assert_eq!(
            seen,
            ["SELECT", "MGET", "MULTI", "INCR", "EXEC"],
            "database {database}"
        );
    }
}

#[test]
#[ignore = "nightly"]
fn a_reader_waits_for_a_fill_in_its_database() {
    let cluster = start(&[]);
    for database in DATABASES {
        let mut loader = connect_to(&cluster, 0, database);
        let mut reader = connect_to(&cluster, 0, database);
        let fill_lease = loader.line("GETLEASE k LEASE 600000");
        let token = fill_lease
            .to_string()
            .rsplit('"')
            .nth(1)
            .expect("a token")
            .to_owned();
        reader.send_line("GETLEASE k WAIT 60000");
        wait_for_blocked(&mut loader, 1);
        loader.check(&format!("SET k {database} LEASE {token}"), "OK");
        reader.expect(&format!(r#"["hit", "{database}", nil]"#));
    }
}
