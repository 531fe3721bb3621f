//! redis-py, ioredis and redis-rs as the load of a test. Each reads and overwrites one key in each
//! slot, and does not retry.

use std::env;
use std::fmt::Display;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use redis::cluster::ClusterClient;
use redis::{Commands, ProtocolVersion};

use crate::clients::load::Load;
use support::paths::in_repository;
use support::server::SetOnDrop;
use support::tool;

/// Number of slots in a cluster.
pub const SLOTS: usize = 16384;

pub fn python() -> String {
    env::var("LARDER_TEST_PYTHON").unwrap_or_else(|_| "python3".to_owned())
}

pub fn has_python() -> bool {
    tool::is_installed(&python(), &["-c", "import redis.asyncio"])
}

pub fn has_node() -> bool {
    tool::is_installed("node", &["-e", "require('redis'); require('ioredis')"])
}

/// A key for each slot.
pub fn one_key_per_slot() -> Vec<String> {
    let mut found = vec![String::new(); SLOTS];
    let mut missing = SLOTS;
    for number in 0.. {
        let key = format!("k{number}");
        let place = &mut found[usize::from(larder::base::slot::slot_of(key.as_bytes()).number())];
        if place.is_empty() {
            *place = key;
            missing -= 1;
        }
        if missing == 0 {
            break;
        }
    }
    found
}

pub fn value(key: &str) -> String {
    format!("v{key}")
}

pub fn redis_rs(address: SocketAddr, protocol: ProtocolVersion) -> ClusterClient {
    let builder = ClusterClient::builder(vec![format!("redis://{address}")]);
    builder.use_protocol(protocol).build().expect("a client")
}

/// Writes all keys with the blocking client of redis-rs, and then reads and overwrites them until
/// `is_over`.
pub fn load_blocking(address: SocketAddr, filled: Sender<()>, is_over: &AtomicBool) {
    let keys = one_key_per_slot();
    let mut link = redis_rs(address, ProtocolVersion::RESP3)
        .get_connection()
        .expect("a connection");
    // Other clients write the same keys, and each single overwrite would wait for its replica.
    for batch in keys.chunks(256) {
        let mut pipeline = redis::cluster::cluster_pipe();
        for key in batch {
            pipeline.set(key, value(key)).ignore();
        }
        pipeline.exec(&mut link).expect("an answer");
    }
    filled.send(()).expect("the test waits");
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        number = (number + 7919) % SLOTS;
        let key = &keys[number];
        assert_eq!(
            link.get::<_, Option<String>>(key).expect("an answer"),
            Some(value(key))
        );
        link.set::<_, _, ()>(key, value(key)).expect("an answer");
    }
    for key in &keys {
        assert_eq!(
            link.get::<_, Option<String>>(key).expect("an answer"),
            Some(value(key))
        );
    }
}

/// Builds the command that runs a client's script against `address`. `nodes` is the size of the
/// cluster. `client` has the interpreter, the script's file and the library's name.
pub fn script(
    address: impl Display,
    nodes: usize,
    client: [&str; 3],
    protocol: &str,
    mode: &str,
) -> Command {
    let [program, file, kind] = client;
    let mut command = Command::new(if program == "python" {
        python()
    } else {
        program.to_owned()
    });
    let path = in_repository(&format!("tests/cluster/clients/{file}"));
    command.arg(path).args([
        kind,
        &address.to_string(),
        protocol,
        mode,
        &nodes.to_string(),
    ]);
    command
}

/// Runs `change` on a cluster of three nodes while the three clients work. No caller may see an
/// error or a miss. Does nothing if a client is not installed.
pub fn under_load(address: SocketAddr, change: impl FnOnce()) {
    if !has_python() || !has_node() {
        return;
    }
    let is_over = AtomicBool::new(false);
    let (filled, is_filled) = channel();
    let mut loads = [
        ["python", "redis_py.py", "sync"],
        ["node", "node.js", "ioredis"],
    ]
    .map(|client| Load::start(client[1], &mut script(address, 3, client, "2", "load")));
    thread::scope(|scope| {
        let end = SetOnDrop(&is_over);
        let redis_rs = scope.spawn(|| load_blocking(address, filled, &is_over));
        is_filled.recv().expect("redis-rs writes all keys");
        for load in &mut loads {
            load.wait_for("filled");
        }
        change();
        drop(end);
        for load in loads {
            load.finish();
        }
        redis_rs.join().expect("redis-rs sees no error");
    });
}
