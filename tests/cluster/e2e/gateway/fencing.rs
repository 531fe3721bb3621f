//! A gateway that was declared dead does nothing more for its old clients (R19).

use super::{LONG_HOLD, connect, start};
use support::cluster::SHORT_TIMEOUT;

/// Connections in the backlog. macOS allows 128 by default.
const CLIENTS: usize = 100;

/// When a node wakes up, its threads race: it may learn of its death before it accepts a
/// connection, before a worker gets that, or afterwards. So each node takes a turn.
#[test]
fn writes_in_the_backlog_of_a_suspended_node_never_run() {
    let cluster = start(&[SHORT_TIMEOUT, LONG_HOLD, &["--threads", "4"]].concat());
    for victim in 0..3 {
        let survivor = (victim + 1) % 3;
        let id = cluster.id(victim);
        cluster.signal(victim, "STOP");
        let mut clients = Vec::new();
        for number in 0..CLIENTS {
            let mut client = connect(&cluster, victim);
            client.send(&["SET", &format!("key:{number}"), "old"]);
            // The other half of the clients give up.
            if number % 2 == 0 {
                clients.push(client);
            }
        }
        cluster.wait("the others own its slots", || {
            cluster.has_failed_over(survivor, &id)
        });

        cluster.signal(victim, "CONT");
        for client in &mut clients {
            assert_eq!(client.reply_or_close(), None, "node {victim}");
        }
        cluster.wait_ok();
        // The first new client is served.
        connect(&cluster, victim).check("DBSIZE", "0");
    }
}
