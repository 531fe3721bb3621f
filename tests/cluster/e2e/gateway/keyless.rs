//! A request without a key takes effect only after the earlier writes of its connection, although
//! those run on another node.

use super::databases::connect_to;
use super::databases::moves::move_database;
use super::{key_of, start};
use support::client::Client;
use support::cluster::Cluster;
use support::frame::Frame;
use support::nightly::is_nightly;

/// The node of the clients' gateway.
const ENTRANCE: usize = 0;
/// The node that has the written key.
const OWNER: usize = 1;
const DATABASES: [usize; 2] = [0, 1];
/// Rounds of all ways to publish, in both databases together.
const ROUNDS: usize = 2_000;
const NIGHTLY_ROUNDS: usize = 100_000;
/// The requests of each way to publish. The gateway's own node has the slot of `{channel}`.
const PUBLICATIONS: [&[&str]; 5] = [
    &["PUBLISH {channel} changed"],
    &["SPUBLISH {channel} changed"],
    &["MULTI", "PUBLISH {channel} changed", "EXEC"],
    &[
        "MULTI",
        "INCR {channel}",
        "PUBLISH {channel} changed",
        "EXEC",
    ],
    &[r#"EVAL "return redis.call('PUBLISH', ARGV[1], 'changed')" 0 {channel}"#],
];
/// Time for which the owner holds a write. It is ample for a request that overtakes the write.
const PAUSE_MS: usize = 30;

/// A client that deletes a key, and the connections that observe it.
struct Scene<'a> {
    cluster: &'a Cluster,
    database: usize,
    key: String,
    channel: String,
    writer: Client,
    /// It is at the owner, so that nothing delays its reads.
    reader: Client,
}

impl<'a> Scene<'a> {
    fn new(cluster: &'a Cluster, database: usize) -> Self {
        Self {
            cluster,
            database,
            key: key_of(cluster, OWNER),
            channel: key_of(cluster, ENTRANCE),
            writer: connect_to(cluster, ENTRANCE, database),
            reader: connect_to(cluster, OWNER, database),
        }
    }

    fn store_old_value(&mut self) {
        assert_eq!(self.writer.cmd(&["SET", &self.key, "old"]).text(), "OK");
    }

    /// Makes the next write wait at the owner, so that a request that can overtake it does so.
    fn delay_next_write(&self) {
        let line = format!("CLIENT PAUSE {PAUSE_MS} WRITE");
        self.cluster.connect(OWNER).check(&line, "OK");
    }

    /// Sends DEL and the `later` requests at once. Returns whether the key still exists after
    /// `await_effect`.
    fn overtakes_deletion(&mut self, later: &[&str], await_effect: impl FnOnce()) -> bool {
        let pipeline = format!("DEL {}\r\n{}\r\n", self.key, later.join("\r\n"));
        let pipeline = pipeline.replace("{channel}", &self.channel);
        self.writer.send_raw(pipeline.as_bytes());

        await_effect();
        let value = self.reader.cmd(&["GET", &self.key]);

        self.writer.expect("1");
        for line in later {
            let reply = self.writer.reply();
            assert!(!reply.is_error(), "{line}: {reply}");
        }
        value != Frame::Null
    }

    /// A subscriber reads the key when it gets the message, as a cache with a local level does.
    fn check_publication(&mut self, requests: &[&str], rounds: usize) -> Option<String> {
        let mut subscriber = connect_to(self.cluster, ENTRANCE, self.database);
        subscriber.cmd(&["SUBSCRIBE", &self.channel]);
        subscriber.cmd(&["SSUBSCRIBE", &self.channel]);

        let mut overtaken = 0;
        for round in 0..rounds {
            self.store_old_value();
            if round == 0 {
                self.delay_next_write();
            }

            let await_message = || assert_eq!(subscriber.receive().items()[2].text(), "changed");
            overtaken += usize::from(self.overtakes_deletion(requests, await_message));
        }
        (overtaken > 0).then(|| format!("{requests:?} overtakes in {overtaken} of {rounds} rounds"))
    }

    /// A client reads the key when it loses its connection, as one that caches keys does.
    fn check_kill(&mut self) -> Option<String> {
        let mut victim = connect_to(self.cluster, ENTRANCE, self.database);
        let kill = format!("CLIENT KILL ID {}", victim.line("CLIENT ID").integer());
        self.store_old_value();
        self.delay_next_write();

        let await_close = || assert!(victim.is_closed_by_server());
        self.overtakes_deletion(&[&kill], await_close)
            .then(|| "CLIENT KILL overtakes".to_owned())
    }
}

/// All checks share one cluster, because its start costs more than they do.
#[test]
fn no_request_without_a_key_overtakes_a_write_of_its_connection() {
    let cluster = start(&[]);
    move_database(&cluster, 1, OWNER);
    cluster.wait_ok();
    let all_rounds = if is_nightly() { NIGHTLY_ROUNDS } else { ROUNDS };
    let rounds = all_rounds / (DATABASES.len() * PUBLICATIONS.len());

    let mut faults = Vec::new();
    for database in DATABASES {
        let mut scene = Scene::new(&cluster, database);
        let mut found = vec![scene.check_kill()];
        for requests in PUBLICATIONS {
            found.push(scene.check_publication(requests, rounds));
        }

        for fault in found.into_iter().flatten() {
            faults.push(format!("database {database}: {fault}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
