//! The tier in the overview, in the advice, and in the check of the disk.

use super::memory::SMALL;
use super::{Disk, EAGER, KEYS, verify, write};
use crate::support::overview::{overview, overview_when};
use crate::support::server::wait_until;
use larder::hub::overview::model::Overview;

#[test]
fn the_overview_shows_the_tier_and_predicts_no_hit_ratio() {
    let disk = Disk::new();
    let (_server, mut client) = disk.with_cold_keys(&["--flash-daily-writes", "1024gb"]);
    let mut seen = Overview::default();
    wait_until("the overview has values on the disk, and reads of them", || {
        verify(&mut client, "key:", 0..KEYS);
        seen = overview(&mut client);
        seen.flash.is_some_and(|flash| flash.used_bytes > 0 && flash.hits > 0.0 && flash.read_us > 0)
    });
    let flash = seen.flash.expect("a tier");
    assert_eq!((flash.size_bytes, flash.budget_bytes, flash.is_failing), (16 << 20, 1 << 40, false));
    assert!(flash.written_bytes > 0 && flash.hits <= seen.total.hits, "{flash:?}");
    let advice = seen.advice.sentences.concat();
    assert!(advice.starts_with("There is no prediction of the hit ratio with a flash tier."), "{advice}");
}

/// The megabytes that the next snapshot needs, by the check of the disk.
fn needed_megabytes(seen: &Overview) -> f64 {
    let check = seen.checks.iter().find(|check| check.subject == "Disk").expect("a check of the disk");
    let (_, rest) = check.finding.split_once("needs about ").expect("a size");
    rest.split_once(" MB,").and_then(|(number, _)| number.parse().ok()).expect("megabytes")
}

#[test]
fn the_check_of_the_disk_counts_the_values_only_for_whole_snapshots() {
    let disk = Disk::new();
    let (_server, mut client) = disk.start(EAGER);
    write(&mut client, "key:", 0..11 * KEYS);
    let has_values = |seen: &Overview| seen.flash.is_some_and(|flash| flash.used_bytes > 2 << 20);
    let of_shutdown = needed_megabytes(&overview_when(&mut client, "the values are spilled", has_values));
    client.check("SAVE", "OK");
    overview_when(&mut client, "the values count", |seen| needed_megabytes(seen) >= of_shutdown + 1.0);
}

#[test]
fn an_idle_tier_says_why() {
    let long = "x".repeat(2000);
    for (policy, line, reason) in [
        ("noeviction", format!("SET # {long}"), "maxmemory-policy"),
        ("volatile-lru", format!("SET # {long}"), "maxmemory-policy"),
        ("allkeys-lru", format!("SET # {}", &long[..500]), "less than 512 bytes"),
        ("allkeys-lru", format!("SET # {long} EX 30"), "expire within a minute"),
        ("allkeys-lru", format!("RPUSH # {long}"), "collections"),
    ] {
        let disk = Disk::new();
        let (server, mut client) =
            disk.start(&[SMALL, &["--compression", "no", "--maxmemory-policy", policy]].concat());
        for number in 0..(3 << 20) / line.len() {
            client.line(&line.replace('#', &number.to_string()));
        }
        overview_when(&mut client, reason, |seen| seen.advice.sentences.concat().contains(reason));
        assert_eq!(server.output().contains("the flash tier stays idle"), policy == "noeviction");
    }
}
