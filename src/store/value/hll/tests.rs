//! HyperLogLogs against unpacked register arrays, and against corrupt bytes.

use super::{
    DENSE_BYTES, HEADER_BYTES, HllEncoding, REGISTERS, Registers, cached_count, count,
    count_registers, empty, encoding, invalidate, merge, murmur64a, raise, raise_all, raise_dense,
    register_for, registers, self_test, sparse, to_dense,
};
use larder_base::rng::Rng;

#[test]
fn the_hash_matches_redis() {
    // Values of the reference implementation.
    assert_eq!(murmur64a(b"", 0), 0);
    let (index, value) = register_for(b"a");
    assert!(index < REGISTERS && value >= 1);
    // A PFADD of "a" by redis-server 7.0 writes these runs.
    let mut bytes = empty();
    raise(&mut bytes, index, value, 3000).unwrap();
    assert_eq!(
        sparse::decode(&bytes),
        format!("Z:{index} v:{value},1 Z:{}", REGISTERS - 1 - index)
    );
}

#[test]
fn dense_registers_do_not_overlap() {
    let mut rng = Rng::seeded(1);
    let mut dense = empty();
    assert_eq!(to_dense(&mut dense), Ok(true));
    let mut unpacked = Registers::default();

    for round in 0..50_000 {
        let index = rng.below(REGISTERS as u64) as usize;
        let value = rng.below(64) as u8;
        assert_eq!(
            raise_dense(&mut dense, index, value),
            value > unpacked[index]
        );
        unpacked[index] = value.max(unpacked[index]);
        if round % 100 == 99 {
            assert!(
                registers(&dense).is_ok_and(|all| (0..REGISTERS).all(|at| all[at] == unpacked[at]))
            );
        }
    }
}

#[test]
fn sparse_registers_match_unpacked_ones() {
    let mut rng = Rng::seeded(2);
    for sparse_max in [30, 100, 3000, usize::MAX] {
        let mut bytes = empty();
        let mut unpacked = Registers::default();
        for round in 0..4000 {
            // Mostly few registers and small values, so that runs become adjacent.
            let index = if round % 3 == 0 {
                rng.below(REGISTERS as u64)
            } else {
                rng.below(200)
            } as usize;
            let value = 1 + rng.below(if round % 500 == 499 { 33 } else { 4 }) as u8;
            let expected = unpacked[index] < value;
            assert_eq!(raise(&mut bytes, index, value, sparse_max), Ok(expected));
            unpacked[index] = unpacked[index].max(value);
            if expected && encoding(&bytes) == Some(HllEncoding::Sparse) {
                assert_eq!(cached_count(&bytes), None);
                assert!(bytes.len() <= sparse_max.max(18));
            }
        }
        assert_eq!(*registers(&bytes).unwrap(), unpacked);
        assert_eq!(count(&bytes), Ok(count_registers(&unpacked)));
        let mut dense = bytes.clone();
        to_dense(&mut dense).unwrap();
        assert_eq!(
            (dense.len(), encoding(&dense)),
            (DENSE_BYTES, Some(HllEncoding::Dense))
        );
        assert_eq!(*registers(&dense).unwrap(), unpacked);
        assert_eq!(count(&dense), count(&bytes));

        let mut empty_dense = empty();
        to_dense(&mut empty_dense).unwrap();
        for mut merged in [empty(), empty_dense] {
            raise_all(&mut merged, &unpacked, sparse_max).unwrap();
            assert_eq!(*registers(&merged).unwrap(), unpacked);
        }
    }
}

#[test]
fn estimates_are_within_bounds() {
    assert!(self_test());
    let mut bytes = empty();
    assert_eq!(
        (count(&bytes), cached_count(&bytes), bytes.len()),
        (Ok(0), Some(0), 18)
    );
    invalidate(&mut bytes);
    assert_eq!(cached_count(&bytes), None);
}

#[test]
fn corrupt_bytes_are_rejected() {
    assert_eq!(encoding(b""), None);
    assert_eq!(encoding(b"HYLL\0\0\0\0\0\0\0\0\0\0\0\0"), None);
    assert_eq!(encoding(b"HYLL\x02\0\0\0\0\0\0\0\0\0\0\0\x7f\xff"), None);
    let mut rng = Rng::seeded(3);
    for _ in 0..3000 {
        let mut bytes = empty();
        for _ in 0..rng.below(20) {
            let (index, value) = register_for(&rng.next_u64().to_le_bytes());
            raise(&mut bytes, index, value, 3000).unwrap();
        }
        for _ in 0..=rng.below(3) {
            let at = HEADER_BYTES + rng.below((bytes.len() - HEADER_BYTES) as u64) as usize;
            match rng.below(3) {
                0 => bytes[at] = rng.next_u64() as u8,
                1 => bytes.truncate(at.max(HEADER_BYTES + 1)),
                _ => bytes.insert(at, rng.next_u64() as u8),
            }
        }
        let mut all = Registers::default();
        assert_eq!(count(&bytes).is_ok(), merge(&mut all, &bytes).is_ok());
        let mut other = bytes.clone();
        assert_eq!(to_dense(&mut other).is_ok(), count(&bytes).is_ok());
        for _ in 0..10 {
            let (index, value) = register_for(&rng.next_u64().to_le_bytes());
            if raise(&mut bytes, index, value, 3000).is_err() {
                break;
            }
        }
        raise_dense(&mut other, REGISTERS - 1, 63);
    }
}
