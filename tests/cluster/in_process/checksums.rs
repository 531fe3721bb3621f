//! The checksum of a slot covers every element of a large value, whatever the order in which it was
//! written.

use larder::config::Config;
use larder::resp::args::OwnedArgs;
use larder::store::replication::digest::SlotChecksum;

use support::embedded::EmbeddedServer;

const ELEMENTS: usize = 10_000;

fn run(server: &mut EmbeddedServer, line: &str) {
    assert!(
        !server.run(&OwnedArgs::from_slices(&Vec::from_iter(line.split(' ')))),
        "{line}"
    );
}

/// The checksum of the slot of `key` after a command for each number, and the number of steps.
fn checksum(add: &str, numbers: impl Iterator<Item = usize>, edit: &[&str]) -> (u64, usize) {
    let mut server = EmbeddedServer::new(Config::default());
    for number in numbers {
        run(&mut server, &add.replace('#', &number.to_string()));
    }
    for line in edit {
        run(&mut server, line);
    }
    let keyspace = &server.hub.keyspace;
    keyspace.with_slot(keyspace.shard_map().key(b"key").slot, |db, slot| {
        let mut checksum = SlotChecksum::new(slot, 7);
        let mut steps = 0;
        while !checksum.is_complete() {
            checksum.step(db, 0);
            steps += 1;
        }
        (checksum.sum, steps)
    })
}

#[test]
fn one_different_element_changes_the_checksum() {
    // The command for each element, the same in descending order, and an edit that keeps the
    // length.
    let cases: [(&str, &str, &[&str]); 6] = [
        (
            "SETRANGE key #000 x",
            "SETRANGE key #000 x",
            &["SETRANGE key 9000001 y"],
        ),
        ("RPUSH key #", "LPUSH key #", &["LSET key 9000 other"]),
        (
            "SADD key #",
            "SADD key #",
            &["SREM key 9000", "SADD key other"],
        ),
        ("HSET key # 1", "HSET key # 1", &["HSET key 9000 2"]),
        ("ZADD key # #", "ZADD key # #", &["ZADD key 9000.5 9000"]),
        (
            "XADD key #-1 a b",
            "",
            &["XDEL key 9000-1", "XADD key 10001-1 a b"],
        ),
    ];
    for (add, add_descending, edit) in cases {
        let (sum, steps) = checksum(add, 1..=ELEMENTS, &[]);
        assert!(steps > 5, "{add}: {steps} steps");
        let same = match add_descending {
            "" => checksum(add, 0..=ELEMENTS, &["XDEL key 0-1"]),
            _ => checksum(add_descending, (1..=ELEMENTS).rev(), &[]),
        };
        assert_eq!(same.0, sum, "{add}");
        assert_ne!(checksum(add, 1..=ELEMENTS, edit).0, sum, "{add}");
    }
}
