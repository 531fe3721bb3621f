//! Expiry of hash fields on nodes whose shards have both own keys and copies.

use super::{connect, start};

#[test]
#[ignore = "nightly"]
fn a_primary_removes_expired_fields_without_the_delay_of_copies() {
    // The index of a shard then has several sets, with hashes of both roles.
    const HASHES: usize = 1_500;
    let cluster = start(&["--enable-debug-command", "yes", "--shards", "1"]);
    let advance_clocks = |ms: u64| {
        for number in 0..3 {
            cluster
                .connect(number)
                .check(&format!("DEBUG ADVANCE-CLOCK {ms}"), "OK");
        }
    };
    advance_clocks(0);
    let mut client = connect(&cluster, 0);
    client.check("SET replicated 1", "OK");
    cluster.wait("each slot has a replica", || {
        client.line("WAIT 1 100").integer() == 1
    });
    for number in 0..HASHES {
        client.send_line(&format!(
            "HSETEX h{number} NX FIELDS 1 f v PX {}",
            1 + number % 100
        ));
    }
    for _ in 0..HASHES {
        client.expect("1");
    }
    client.check("HSETEX later PX 1000 FIELDS 1 f v", "1");
    client.check("DBSIZE", &(HASHES + 2).to_string());

    // The clocks stand still, so the delay of copies never ends.
    advance_clocks(101);
    cluster.wait("the empty hashes are removed", || {
        client.line("DBSIZE").integer() == 2
    });
    client.check("HGET later f", r#""v""#);
}
