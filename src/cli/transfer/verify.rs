//! Compares random keys of the source with those of the target, at the end of an import.

use crate::base::clock::Clock;
use crate::base::slot::slot_of;
use crate::client::endpoint::ServerTarget;
use crate::persistence::redis::follow::copier::Copier;
use crate::persistence::redis::follow::network::NetworkTarget;
use crate::persistence::redis::follow::source::{FetchedValue, KeyReader, fetched_value};
use crate::persistence::redis::follow::target::{ImportTarget, Request};
use crate::resp::args::OwnedArgs;
use crate::store::value::digest::of_value;
use crate::store::value::{Thresholds, rdb};
use anyhow::bail;

/// Keys that expire within this time are left out, because the two servers are not read at the same moment.
const EXPIRING_MS: u64 = 2_000;

/// Returns the number of equal keys. The source must not change during the call.
///
/// # Errors
/// A key differs, or a server does not answer.
pub(super) fn compare_sample(
    source: &ServerTarget,
    copier: &mut Copier<NetworkTarget>,
) -> anyhow::Result<usize> {
    let address = || source.clone();
    let mut reader = KeyReader::new(&address);
    let clock = Clock::system();
    let mut equal = 0;
    let mut sample = copier.sample().to_vec();
    sample.sort_unstable();
    sample.dedup();
    for key in sample {
        let copy = read_copy(copier, key.0, &key.1)?;
        let original = reader.fetch(std::slice::from_ref(&key))?.pop().flatten();
        let is_expiring = |value: &FetchedValue| {
            value.as_ref().is_some_and(|(_, ttl_ms)| (1..EXPIRING_MS).contains(ttl_ms))
        };
        let now_ms = clock.wall_ms();
        let digest = |value: &FetchedValue| {
            let (bytes, ttl_ms) = value.as_ref()?;
            Some((
                of_value(rdb::decode(bytes, &Thresholds::default()).ok()?.as_ref(), 1, now_ms),
                *ttl_ms > 0,
            ))
        };
        if is_expiring(&copy) || is_expiring(&original) {
            continue;
        }
        if digest(&copy) != digest(&original) {
            let name = key.1.escape_ascii();
            bail!("the key '{name}' differs between source and target: did a client write to one of them?");
        }
        equal += 1;
    }
    Ok(equal)
}

fn read_copy(copier: &mut Copier<NetworkTarget>, db: u64, key: &[u8]) -> anyhow::Result<FetchedValue> {
    let db = copier.target_db(db).unwrap_or(0);
    let slot = Some(slot_of(key));
    let request = |name: &[u8]| Request {
        db,
        slot,
        commands: vec![OwnedArgs::from_slices(&[name, key])],
        is_repeatable: true,
    };
    let replies = copier.target().run(&[request(b"DUMP"), request(b"PTTL")])?;
    Ok(fetched_value(&replies[0], &replies[1]))
}
