//! A client that leaves in the middle of a long pipeline costs no key that it has not named.

use std::fmt::Write as _;

use super::{Cluster, LONG_HOLD, ONE_WORKER, connect, metric, start_measured};
use support::cluster::SHORT_TIMEOUT;
use support::server::steady;

const PIPELINED_WRITES: usize = 1_000_000;
const OTHER_KEYS: usize = 1_000;

/// A million requests on different keys of the user `shop`.
fn pipeline(command: &str, value: &str) -> String {
    let mut pipeline = String::new();
    for number in 0..PIPELINED_WRITES {
        writeln!(pipeline, "{command} cart:{number} {value}").expect("a string grows");
    }
    pipeline
}

/// Sends a pipeline as the user `shop`, leaves without reading a reply, and waits until the gateway
/// has noticed that.
fn interrupt(cluster: &Cluster, pipeline: &str) {
    let mut shop = connect(cluster, 0);
    shop.check("AUTH shop secret", "OK");
    shop.send_raw(pipeline.as_bytes());
    drop(shop);

    let mut admin = connect(cluster, 0);
    cluster.wait("the client has left", || {
        !admin.line("CLIENT LIST").text().contains("user=shop")
    });
}

/// Waits until the gateway has delivered all writes that it has kept, and checks that the other
/// keys exist.
#[track_caller]
fn assert_other_keys_remain(cluster: &Cluster) {
    let mut client = connect(cluster, 0);
    steady("the number of delivered writes", || {
        // This write waits for a failover, and follows the abandoned ones on the links of the only
        // worker.
        client.check(&format!("DEL {}", keys("missing")), "0");
        metric(cluster, "larder_gateway_abandoned_writes_total") as i64
    });

    client.check(
        &format!("EXISTS {}", keys("other")),
        &OTHER_KEYS.to_string(),
    );
}

/// The names of keys on all nodes, with spaces between them.
fn keys(prefix: &str) -> String {
    let names: Vec<String> = (0..OTHER_KEYS)
        .map(|number| format!("{prefix}:{number}"))
        .collect();
    names.join(" ")
}

#[test]
fn interrupted_pipelines_remove_no_other_key() {
    for (command, value) in [("SET", "item"), ("DEL", "")] {
        let mut cluster = start_measured(
            &[
                ONE_WORKER,
                LONG_HOLD,
                SHORT_TIMEOUT,
                &["--maxmemory", "512mb"],
            ]
            .concat(),
        );
        let mut admin = connect(&cluster, 0);
        admin.check("ACL SETUSER shop on >secret ~cart:* +set +del", "OK");
        cluster.fill(
            keys("other")
                .split(' ')
                .map(|key| (key.to_owned(), "kept".to_owned())),
        );

        // Without a slow node, it would depend on the machine how many requests are unanswered when
        // the client leaves.
        let pipeline = pipeline(command, value);
        cluster.connect(1).check("CLIENT PAUSE 600000 WRITE", "OK");
        interrupt(&cluster, &pipeline);
        cluster.connect(1).check("CLIENT UNPAUSE", "OK");
        cluster.wait("the abandoned writes exceed their bound", || {
            cluster
                .output()
                .contains("more invalidations than the gateway can keep")
        });
        assert_other_keys_remain(&cluster);

        cluster.wait_ok();
        cluster.kill(2);
        interrupt(&cluster, &pipeline);
        assert_other_keys_remain(&cluster);
    }
}
