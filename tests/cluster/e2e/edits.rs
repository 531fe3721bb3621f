//! Replicas repeat the edits of every type, so a failover changes no value.

use crate::e2e::health::{PORTS, gateway};
use crate::e2e::placed_databases::move_database;
use larder::base::rng::Rng;
use support::client::{Client, encode};
use support::cluster::{Cluster, SHORT_TIMEOUT};
use support::data::rounds;
use support::frame::Frame;

/// `#` stands for the number of a key, `%` for a small number, `@` for a name, `$` for a long
/// value, and `&` for many names. Collections so grow through all their encodings.
const EDITS: &[&str] = &[
    "APPEND string:# $",
    "SETRANGE string:# % @",
    "SETBIT string:# %% 1",
    "BITFIELD string:# INCRBY u8 %% 3",
    "PFADD counter:# @",
    "PFADD counter:# &",
    "PFCOUNT counter:#",
    "RPUSH list:# $ @",
    "LPUSH list:# &",
    "LPOP list:#",
    "RPOP list:# %",
    "LSET list:# -% $",
    "LINSERT list:# AFTER @ $",
    "LREM list:# -2 @",
    "LTRIM list:# % -%",
    "LMOVE list:# list:# RIGHT LEFT",
    "SADD set:# @ %",
    "SADD set:# &",
    "SREM set:# @",
    "SPOP set:# %",
    "SMOVE set:# set:# @",
    "ZADD sorted:# % @ %.5 $",
    "ZADD sorted:# GT INCR 0.1 @",
    "ZREM sorted:# @",
    "ZPOPMAX sorted:#",
    "ZREMRANGEBYSCORE sorted:# % %",
    "HSET hash:# @ $",
    "HSET hash:# & &",
    "HINCRBY hash:# % 7",
    "HINCRBYFLOAT hash:# float 0.1",
    "HDEL hash:# @",
    "HSETEX hash:# EX 90000 FIELDS 1 @ $",
    "HEXPIRE hash:# 90000 FIELDS 2 @ %",
    "HPERSIST hash:# FIELDS 1 @",
    "HGETEX hash:# PERSIST FIELDS 1 %",
    "XADD stream:# * job $",
    "XADD stream:# MAXLEN ~ 150 %%%-* & &",
    "XADD stream:# MAXLEN 120 * @ %",
    "XGROUP CREATE stream:# group:# 0",
    "XGROUP DELCONSUMER stream:# group:# worker:#",
    "XREADGROUP GROUP group:# worker:# COUNT % STREAMS stream:# >",
    "XREADGROUP GROUP group:# worker:# COUNT 2 STREAMS stream:# 0",
    "XAUTOCLAIM stream:# group:# worker:# 0 0 COUNT 3",
    "COPY hash:# hash:# REPLACE",
    "COPY stream:# stream:# REPLACE",
    "RENAME list:# list:#",
    "RENAME sorted:# sorted:#",
    "EXPIRE set:# 90000",
    "EVAL return(redis.call('SPOP',KEYS[1])) 1 set:#",
];
const KEYS: u64 = 3;

fn random_edit(rng: &mut Rng) -> Vec<u8> {
    let mut line = String::new();
    for letter in EDITS[rng.below(EDITS.len() as u64) as usize].chars() {
        let number = rng.below(1_000_000);
        line += &match letter {
            '#' => (number % KEYS).to_string(),
            '%' => (1 + number % 9).to_string(),
            '@' => format!("name:{}", number % 30),
            '$' => format!(r#"{{"job":"send_mail","queue":"default","retry":true,"id":{number}}}"#),
            '&' => Vec::from_iter((number..number + 40).map(|it| format!("name:{it}"))).join(" "),
            letter => letter.to_string(),
        };
    }
    encode(&Vec::from_iter(line.split(' ')))
}

/// All that clients can read of the keys, except for times, and for orders that mean nothing.
fn state(client: &mut Client) -> Vec<String> {
    let mut state = Vec::new();
    for number in 0..KEYS {
        let mut ask = |line: &str| client.line(&line.replace('#', &number.to_string()));
        let texts = |reply: Frame| Vec::from_iter(reply.items().iter().map(Frame::to_string));

        for line in [
            "GET string:#",
            "GET counter:#",
            "LRANGE list:# 0 -1",
            "SORT_RO set:# ALPHA",
            "ZRANGE sorted:# 0 -1 WITHSCORES",
            "XRANGE stream:# - +",
            "XINFO GROUPS stream:#",
        ] {
            state.push(format!("{line}: {}", ask(line)));
        }

        let mut fields = Vec::from_iter(ask("HKEYS hash:#").items().iter().map(Frame::text));
        fields.sort();
        let count = fields.len();
        let fields = fields.join(" ");
        state.push(ask(&format!("HMGET hash:# {fields}")).to_string());
        if count > 0 {
            let ttls = texts(ask(&format!("HTTL hash:# FIELDS {count} {fields}")));
            state.push(
                ttls.iter()
                    .map(|ttl| if ttl == "-1" { '-' } else { '+' })
                    .collect(),
            );
        }

        for group in 0..KEYS {
            let pending = ask(&format!("XPENDING stream:# group:{group} - + 100000"));
            if !pending.is_error() {
                let without_time =
                    |entry: &Frame| [0, 1, 3].map(|at| entry.items()[at].to_string()).join(" ");
                state.extend(pending.items().iter().map(without_time));
            }
        }
    }
    state
}

#[test]
fn random_edits_of_every_type_survive_failovers() {
    let flags = ["--compression", "yes", "--stream-node-max-entries", "7"];
    let mut cluster = Cluster::start(3, &[PORTS, SHORT_TIMEOUT, &flags].concat());
    cluster.wait_ok();
    let mut client = Client::connect(gateway(&cluster, 2)).expect("a gateway");
    client.check_all("SELECT 1 => OK\nSET first 1 => OK");
    let mut rng = Rng::seeded(1);

    for round in 0..rounds(2) {
        let owner = round % 2;
        move_database(&cluster, owner);
        cluster.wait_ok();
        for _ in 0..60 {
            let requests = Vec::from_iter((0..50).map(|_| random_edit(&mut rng)));
            client.send_raw(&requests.concat());
            for _ in &requests {
                client.receive();
            }
        }

        // A read does not wait for the replica, but PFCOUNT may have changed a value.
        client.check("INCR first", &(round + 2).to_string());
        let expected = state(&mut client);
        assert!(expected.concat().len() > 100_000);
        for number in cluster.running() {
            assert_eq!(cluster.info(number, "cluster_stats_unfit_changes"), "0");
        }

        let id = cluster.id(owner);
        cluster.kill(owner);
        cluster.wait("a failover", || cluster.has_failed_over(2, &id));
        for (found, expected) in state(&mut client).iter().zip(&expected) {
            assert_eq!(found, expected, "round {round}");
        }
        assert_eq!(state(&mut client).len(), expected.len());

        cluster.run(owner, 3);
        cluster.wait_ok();
    }
}
