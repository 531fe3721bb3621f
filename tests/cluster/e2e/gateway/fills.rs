//! GUARD and GETLEASE for keys of other nodes. The clocks stand still, so a wait lasts until the test ends it.

use super::{connect, key_of, start};
use crate::support::client::Client;
use crate::support::server::wait_until;

/// Sends a read, and waits until the gateway has repeated it at the key's owner.
#[track_caller]
fn begin_wait(reader: &mut Client, owner: &mut Client, line: &str) {
    owner.check("CONFIG RESETSTAT", "OK");
    reader.send_line(line);
    let row = format!("cmdstat_{}:calls=", line.split(' ').next().expect("a command").to_lowercase());
    wait_until("the gateway repeats the read", || {
        let info = owner.line("INFO commandstats").text();
        let calls = info.lines().find_map(|line| line.strip_prefix(&row)?.split(',').next()?.parse().ok());
        calls.is_some_and(|calls: u64| calls > 2)
    });
}

#[test]
fn readers_wait_for_a_fill_without_holding_up_the_link() {
    let cluster = start(&[
        "--guard",
        "yes",
        "--threads",
        "1",
        "--cluster-replicas",
        "0",
        "--enable-debug-command",
        "yes",
    ]);
    let advance_clocks = |ms| {
        for number in 0..3 {
            cluster.connect(number).advance_clock(ms);
        }
    };
    advance_clocks(0);
    let local = key_of(&cluster, 0);
    let key = key_of(&cluster, 1);
    let mut owner = cluster.connect(1);
    let mut loader = connect(&cluster, 0);
    let mut reader = connect(&cluster, 0);
    let mut resp3_reader = connect(&cluster, 0).hello3();

    loader.check(&format!("GET {key}"), "nil");
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    reader.send_line(&format!("EXISTS {key}"));
    reader.expect("nil");
    reader.expect("0");
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    begin_wait(&mut resp3_reader, &mut owner, &format!("MGET {local} {key}"));
    loader.check_all(&format!("GET {key} => nil\nSET {key} v EX 60 => OK"));
    reader.expect(r#""v""#);
    resp3_reader.expect(r#"[nil, "v"]"#);

    // The deleting client differs from the others on its link.
    loader.check_all(&format!("DEL {key} => 1\nGET {key} => nil"));
    reader.check_all(&format!("DEL {key} => 0\nSET {key} new EX 60 => OK\nTTL {key} => 60"));
    loader.check_all(&format!("SET {key} old EX 60 => OK\nTTL {key} => 1"));

    advance_clocks(1_000);
    loader.check(&format!("GET {key}"), "nil");
    begin_wait(&mut reader, &mut owner, &format!("GET {key}"));
    advance_clocks(500);
    reader.expect("nil");

    // A later request does not end the wait for which a client has asked.
    let reply = loader.line(&format!("GETLEASE {key} WAIT 60000"));
    let token = reply.to_string().split('"').nth(3).expect("a token").to_owned();
    begin_wait(&mut reader, &mut owner, &format!("GETLEASE {key} WAIT 100"));
    advance_clocks(100);
    reader.expect(r#"["miss", nil, nil]"#);
    begin_wait(&mut reader, &mut owner, &format!("GETLEASE {key} WAIT 60000"));
    reader.send_line(&format!("DEL {key}"));
    loader.check(&format!("SET {key} v LEASE {token}"), "OK");
    reader.expect(r#"["hit", "v", nil]"#);
    reader.expect("1");
}
