//! Hashes against a standard map: random operations in all encodings, expired fields, scans and
//! samples.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::{Hash, HashRef};
use crate::compression::tests::elements::AnyForms;
use crate::value::ExpiryUpdate;
use crate::value::{Collection, PackedEncoding, Thresholds};
use larder_base::rng::Rng;

type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

/// Fields and values: integers, short and long texts.
fn text(rng: &mut Rng, names: u64, long: bool) -> Vec<u8> {
    let number = rng.below(names);
    match number % 4 {
        0 => number.to_string().into_bytes(),
        1 => format!("-{number}").into_bytes(),
        2 if long => format!("{number}{}", "x".repeat(70)).into_bytes(),
        _ => format!("field:{number}").into_bytes(),
    }
}

fn encoding(hash: &Hash) -> &'static str {
    Hash::encoding(hash.as_ref())
}

fn validate(hash: &Hash) {
    match hash {
        Hash::Packed(buf) => {
            assert!(hash.is_empty() || PackedEncoding::Hash.check(buf.as_pack().bytes()))
        }
        Hash::WithTtl(buf) => {
            assert!(hash.is_empty() || PackedEncoding::HashWithTtl.check(buf.as_pack().bytes()))
        }
        Hash::Table(table) => table.validate(),
    }
}

fn visible(model: &Model, now_ms: u64) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let alive = |expires_at_ms: &Option<u64>| {
        expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms > now_ms)
    };
    model
        .iter()
        .filter(|(_, (_, expires_at_ms))| alive(expires_at_ms))
        .map(|(name, (value, _))| (name.clone(), value.clone()))
        .collect()
}

fn compare(hash: &Hash, model: &Model, now_ms: u64) {
    validate(hash);
    let read: HashRef<'_> = hash.as_ref();
    let wanted = visible(model, now_ms);
    let mut found = BTreeMap::new();
    read.for_each_unexpired(now_ms, |name, value| {
        assert!(found.insert(name.to_vec(), value.to_vec()).is_none())
    });
    assert_eq!(found, wanted);
    assert_eq!(read.len(now_ms), wanted.len());
    assert_eq!(hash.is_empty(), model.is_empty());
    assert_eq!(
        read.next_expiry_ms(),
        model
            .values()
            .filter_map(|(_, expires_at_ms)| *expires_at_ms)
            .min()
    );
    let mut scanned = BTreeMap::new();
    let mut cursor = 0;
    loop {
        cursor = read.scan(cursor, 10, now_ms, |name, value| {
            assert!(scanned.insert(name.to_vec(), value.to_vec()).is_none());
        });
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(scanned, wanted);
}

fn step(hash: &mut Hash, model: &mut Model, rng: &mut Rng, now_ms: u64, names: u64, long: bool) {
    if let Hash::Table(table) = hash
        && rng.below(50) == 0
    {
        AnyForms(rng).run(&mut **table);
    }

    let name = text(rng, names, long);
    let present = model.get(&name).cloned().filter(|(_, expires_at_ms)| {
        expires_at_ms.is_none_or(|expires_at_ms| expires_at_ms > now_ms)
    });
    let expires_at_ms = now_ms + 1 + rng.below(300);
    assert_eq!(
        hash.as_ref().get(&name, now_ms).map(|value| value.to_vec()),
        present.clone().map(|it| it.0)
    );
    assert_eq!(
        hash.as_ref().expires_at_ms(&name, now_ms),
        present.clone().map(|it| it.1)
    );
    match rng.below(10) {
        0..5 => {
            let value = text(rng, 1000, long);
            let (expiry, after_ms) = match rng.below(6) {
                0 => (ExpiryUpdate::At(expires_at_ms), Some(expires_at_ms)),
                1 => (ExpiryUpdate::Keep, present.as_ref().and_then(|it| it.1)),
                _ => (ExpiryUpdate::Clear, None),
            };
            let is_new = hash.set(&name, &value, expiry, &Thresholds::default(), now_ms);
            assert_eq!(is_new, present.is_none());
            model.insert(name, (value, after_ms));
        }
        5..7 => {
            let wanted = model.remove(&name).map(|_| present.is_some());
            assert_eq!(hash.remove(&name, now_ms), wanted);
        }
        7 => {
            let expires_at_ms = (rng.below(3) > 0).then_some(expires_at_ms);
            assert_eq!(
                hash.set_expiry(&name, expires_at_ms),
                model.contains_key(&name)
            );
            if let Some(field) = model.get_mut(&name) {
                field.1 = expires_at_ms;
            }
        }
        8 => {
            let max = 1 + rng.below(20) as usize;
            let removed = hash.expire_fields(now_ms, max, |_| ());
            let mut expiry: Vec<_> = model
                .iter()
                .filter_map(|(name, (_, expires_at_ms))| {
                    Some((
                        expires_at_ms.filter(|expires_at_ms| *expires_at_ms <= now_ms)?,
                        name.clone(),
                    ))
                })
                .collect();
            expiry.sort();
            assert_eq!(removed, expiry.len().min(max));
            // Among fields with equal expiration times, the hash chooses which to remove.
            for (_, name) in expiry {
                let mut left = HashSet::new();
                hash.as_ref()
                    .for_each_field(|name, _, _| assert!(left.insert(name.to_vec())));
                if !left.contains(&name) {
                    model.remove(&name);
                }
            }
        }
        _ => {
            let field = hash
                .as_ref()
                .random(rng, now_ms)
                .map(|(name, value)| (name.to_vec(), value.to_vec()));
            let wanted = visible(model, now_ms);
            assert_eq!(field.is_none(), wanted.is_empty());
            assert!(field.is_none_or(|(name, value)| wanted.get(&name) == Some(&value)));
        }
    }
}

#[test]
fn random_operations_match_a_map() {
    for seed in 0..24 {
        let mut rng = Rng::seeded(seed);
        let names = [20, 300, 2000][seed as usize % 3];
        let long = seed % 2 == 1;
        let mut hash = Hash::new();
        let mut model = Model::new();
        let mut now_ms = 1_000;
        for at in 0..1500 {
            now_ms += rng.below(4);
            step(&mut hash, &mut model, &mut rng, now_ms, names, long);
            if at % 100 == 0 {
                compare(&hash, &model, now_ms);
            }
        }
        compare(&hash, &model, now_ms);
        compare(&hash.clone(), &model, now_ms);
        let left = model
            .values()
            .filter(|(_, expires_at_ms)| expires_at_ms.is_none())
            .count();
        hash.expire_fields(u64::MAX, usize::MAX, |_| ());
        assert_eq!(hash.as_ref().len(0), left);
        validate(&hash);
    }
}

#[test]
fn encodings_change_as_in_redis() {
    let thresholds = Thresholds {
        hash_max_listpack_entries: 3,
        ..Thresholds::default()
    };
    let set = |hash: &mut Hash, name: &str, value: &str| {
        hash.set(
            name.as_bytes(),
            value.as_bytes(),
            ExpiryUpdate::Clear,
            &thresholds,
            5,
        )
    };
    let mut hash = Hash::new();
    for name in ["a", "b", "c"] {
        assert!(set(&mut hash, name, "1"));
    }
    assert!(!set(&mut hash, "c", "2"));
    assert_eq!(encoding(&hash), "listpack");
    let mut timed = hash.clone();
    assert!(
        timed.set_expiry(b"b", Some(9))
            && timed.set_expiry(b"c", Some(7))
            && !timed.set_expiry(b"d", Some(1))
    );
    assert_eq!(encoding(&timed), "listpackex");
    let mut order = Vec::new();
    timed
        .as_ref()
        .for_each_field(|name, _, expires_at_ms| order.push((name.to_vec(), expires_at_ms)));
    assert_eq!(
        order,
        [
            (b"c".to_vec(), Some(7)),
            (b"b".to_vec(), Some(9)),
            (b"a".to_vec(), None)
        ]
    );
    assert!(set(&mut timed, "d", "4"));
    assert_eq!(
        (encoding(&timed), timed.as_ref().next_expiry_ms()),
        ("hashtable", Some(7))
    );
    assert!(set(&mut hash, "d", "4"));
    assert_eq!(encoding(&hash), "hashtable");
    let mut long = Hash::new();
    assert!(set(&mut long, "a", &"x".repeat(64)));
    assert_eq!(encoding(&long), "listpack");
    assert!(!set(&mut long, "a", &"x".repeat(65)));
    assert_eq!(encoding(&long), "hashtable");
}

#[test]
fn samples_are_uniform_and_distinct() {
    for size in [10u64, 100, 2000] {
        let mut rng = Rng::seeded(size);
        let mut hash = Hash::new();
        for number in 0..size {
            let expiry = if number % 5 == 0 {
                ExpiryUpdate::At(50)
            } else {
                ExpiryUpdate::Clear
            };
            hash.set(
                format!("f{number}").as_bytes(),
                b"v",
                expiry,
                &Thresholds::default(),
                1,
            );
        }
        let alive = (size - size / 5) as usize;
        for count in [0, 1, alive / 5, alive / 2, alive, alive + 7] {
            let mut counts: HashMap<Vec<u8>, u64> = HashMap::new();
            let rounds = 2000 * 10 / size.max(10);
            for _ in 0..rounds {
                let mut seen = HashSet::new();
                hash.as_ref().sample(count, &mut rng, 60, |name, _| {
                    assert!(seen.insert(name.to_vec()))
                });
                assert_eq!(seen.len(), count.min(alive));
                for name in seen {
                    *counts.entry(name).or_default() += 1;
                }
            }
            let expected = rounds as f64 * count.min(alive) as f64 / alive as f64;
            let limit = 6.0 * expected.sqrt() + 4.0;
            assert!(
                counts
                    .values()
                    .all(|&seen| (seen as f64 - expected).abs() < limit),
                "{size} {count}"
            );
        }
    }
}

#[test]
fn a_large_hash_has_a_small_overhead_per_field() {
    let mut hash = Hash::new();
    for number in 0..50_000u64 {
        let name = format!("field:{number:010}");
        let value = format!("value:{number:020}");
        hash.set(
            name.as_bytes(),
            value.as_bytes(),
            ExpiryUpdate::Clear,
            &Thresholds::default(),
            1,
        );
    }
    // Redis 7.0 takes 32 bytes for the entry, 32 for each text and at least 8 for the bucket.
    let each = hash.heap_bytes() / 50_000;
    assert!(each <= 48 + 36, "{each}");
}
