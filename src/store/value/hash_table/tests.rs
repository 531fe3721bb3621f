//! Hash tables against standard sets: random operations, scans during resizing, random elements,
//! memory.

use std::collections::{HashMap, HashSet};

use super::{BUCKET_MAX, ElementTable, element_hash};
use larder_base::rng::Rng;

fn hash(number: &u64) -> u64 {
    element_hash(&number.to_le_bytes())
}

fn insert(table: &mut ElementTable<u64>, number: u64) {
    table.insert(hash(&number), number, hash);
}

fn remove(table: &mut ElementTable<u64>, number: u64) -> Option<u64> {
    table.remove(hash(&number), |other| *other == number, hash)
}

#[test]
fn random_operations_match_a_set() {
    let mut rng = Rng::seeded(21);
    let mut table = ElementTable::default();
    let mut model = HashSet::new();
    for round in 0..6u64 {
        // Even rounds grow the table to thousands of elements, odd ones shrink it.
        let inserts_of_ten = if round % 2 == 0 { 9 } else { 1 };
        for _ in 0..12_000 {
            let number = rng.below(8000);
            if rng.below(10) < inserts_of_ten {
                if table.get(hash(&number), |other| *other == number).is_none() {
                    insert(&mut table, number);
                    assert!(model.insert(number));
                }
            } else {
                assert_eq!(remove(&mut table, number), model.take(&number));
            }
            assert_eq!(table.len(), model.len());
        }
        table.validate(hash);
        assert_eq!(table.iter().copied().collect::<HashSet<_>>(), model);
        assert_eq!(table.iter().count(), model.len());
    }
    for number in model {
        assert_eq!(remove(&mut table, number), Some(number));
    }
    table.validate(hash);
    assert_eq!((table.len(), table.heap_bytes()), (0, 0));
}

#[test]
fn a_scan_emits_elements_that_stay_exactly_once() {
    for seed in 0..20 {
        let mut rng = Rng::seeded(seed);
        let mut table = ElementTable::default();
        let size = 1 + rng.below(6000);
        for number in 0..size {
            insert(&mut table, number);
        }
        // Numbers below a third of `size` stay. The others are added and removed; the seed decides
        // which prevails.
        let stays = size / 3 + 1;
        let grows = seed % 2 == 0;
        let mut seen = HashMap::new();
        let mut cursor = 0;
        for _ in 0..1_000_000 {
            let count = 1 + rng.below(700) as usize;
            cursor = table.scan(cursor, count, hash, |number| {
                *seen.entry(*number).or_insert(0) += 1
            });
            if cursor == 0 {
                break;
            }
            for _ in 0..rng.below(400) {
                let number = stays + rng.below(if grows { 40_000 } else { size });
                if table.get(hash(&number), |other| *other == number).is_some() {
                    remove(&mut table, number);
                } else if grows {
                    insert(&mut table, number);
                }
            }
        }
        assert_eq!(cursor, 0);
        table.validate(hash);
        for number in 0..stays.min(size) {
            assert_eq!(
                seen.get(&number),
                Some(&1),
                "seed {seed}, {number} of {size}"
            );
        }
    }
}

#[test]
fn a_scan_emits_count_elements_until_the_end() {
    for (size, count) in [(3, 2), (300, 50), (5_000, 10), (5_000, 700)] {
        let mut table = ElementTable::default();
        for number in 0..size {
            insert(&mut table, number);
        }
        let mut cursor = 0;
        let mut left = size;
        loop {
            let mut emitted = 0;
            cursor = table.scan(cursor, count, hash, |_| emitted += 1);
            left -= emitted;
            assert_eq!(
                emitted,
                if cursor == 0 { emitted } else { count as u64 },
                "{count} of {size}"
            );
            assert!(cursor < 1 << 48);
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(left, 0, "{count} of {size}");
    }
}

#[test]
fn random_elements_are_uniform() {
    for size in [1u64, 3, 100, 2000] {
        let mut rng = Rng::seeded(size);
        let mut table = ElementTable::default();
        for number in 0..size * 3 {
            insert(&mut table, number);
        }
        for number in size..size * 3 {
            assert_eq!(remove(&mut table, number), Some(number));
        }
        let mut counts = vec![0u64; size as usize];
        let draws = size * 100;
        for _ in 0..draws {
            let number = table.random(&mut rng).copied().unwrap_or(u64::MAX);
            counts[number as usize] += 1;
        }
        // Chi-squared has the mean `size` and the variance `2 × size`.
        let squares: f64 = counts
            .iter()
            .map(|&count| (count as f64 - 100.0).powi(2) / 100.0)
            .sum();
        assert!(
            squares < size as f64 + 6.0 * (2.0 * size as f64).sqrt(),
            "{size}: {squares}"
        );
    }
    assert_eq!(
        ElementTable::<u64>::default().random(&mut Rng::seeded(1)),
        None
    );
}

#[test]
fn elements_with_equal_hashes_are_distinct() {
    let mut table = ElementTable::default();
    let same = |_: &u64| 0x1234_5678_9abc_def0;
    for number in 0..2000u64 {
        table.insert(same(&number), number, same);
    }
    for number in 0..2000u64 {
        assert_eq!(table.get(same(&0), |other| *other == number), Some(&number));
    }
    let mut seen = Vec::new();
    assert_eq!(table.scan(0, 10_000, same, |number| seen.push(*number)), 0);
    seen.sort_unstable();
    assert_eq!(seen, (0..2000).collect::<Vec<_>>());
    assert!(
        table.heap_bytes() < 2000 * 16 + 20_000,
        "{}",
        table.heap_bytes()
    );
    for number in 0..2000u64 {
        assert!(table.random(&mut Rng::seeded(number)).is_some());
        assert_eq!(
            table.remove(same(&0), |other| *other == number, same),
            Some(number)
        );
    }
    assert!(table.is_empty());
}

#[test]
fn the_overhead_per_element_is_small() {
    let mut table = ElementTable::default();
    let hash = |item: &[u64; 3]| super::element_hash(&item[0].to_le_bytes());
    for number in 0..200_000u64 {
        let item = [number; 3];
        table.insert(hash(&item), item, hash);
        if number > BUCKET_MAX as u64 && number.is_multiple_of(997) {
            let each = table.heap_bytes() as f64 / (number + 1) as f64;
            assert!(each < 24.0 + 11.0, "{number}: {each}");
        }
    }
}

/// As when a server imports its own export, or a client copies a set by SSCAN.
#[test]
fn elements_in_the_order_of_a_scan_are_found_without_a_search() {
    // The first elements of tables of 30,000, of 30 million, and of more than any memory holds.
    for shift in [0, 10, 20] {
        let mut rng = Rng::seeded(1);
        let mut hashes = Vec::from_iter((0..30_000).map(|_| rng.next_u64() >> shift));
        hashes.sort_unstable();

        let mut table = ElementTable::default();
        for &hash in &hashes {
            table.insert(hash, hash, |item| *item);
        }
        table.validate(|item| *item);
        assert!(table.heap_bytes() < 160 * hashes.len());

        let overflow = table.directory.as_ref().expect("a directory").overflow();
        assert_eq!(overflow.is_empty(), shift < 20, "{}", overflow.len());
    }
}
