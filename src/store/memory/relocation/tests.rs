//! Relocation reaches all memory of a value, in bounded steps, and changes neither its content nor
//! its counted size.

use std::iter::once;
use std::time::Duration;

use bytes::Bytes;

use super::RelocationPass;
use crate::db::ExpiryUpdate;
use crate::key::ShardMap;
use crate::keyspace::Keyspace;
use crate::memory::object::{Object, ObjectTable};
use crate::value::list::ListEnd;
use crate::value::relocator::{Relocator, WalkCursor};
use crate::value::stream::{ConsumerGroup, Nack, NewId, Stream, StreamId};
use crate::value::zset::AddOptions;
use crate::value::{Thresholds, Value};
use larder_base::rng::Rng;
use larder_cache_policy::eviction_policy::Policy;

const CLASS_BYTES_MAX: usize = 32 * 1024;
/// Numbers of elements for intsets, for listpacks, for one bucket and for many.
const LENGTHS: [u64; 4] = [5, 30, 300, 10_000];

fn all_classes() -> Vec<usize> {
    (16..=CLASS_BYTES_MAX).step_by(16).collect()
}

fn objects(len: u64) -> [Object; 6] {
    let values = [
        Value::Str(Bytes::new()),
        Value::Hash(Default::default()),
        Value::List(Default::default()),
        Value::Set(Default::default()),
        Value::SortedSet(Default::default()),
        Value::Stream(Default::default()),
    ];
    values.map(|mut value| {
        for number in 0..len {
            edit(&mut value, number, true);
        }
        Object {
            key: Some([b'k'; 300].into()),
            value,
            spare_bytes: 0,
        }
    })
}

/// Adds or removes an element.
fn edit(value: &mut Value, number: u64, adds: bool) {
    let limits = &Thresholds::default();
    let width = if number < LENGTHS[0] {
        1
    } else {
        number as usize % 200
    };
    let text = format!("{number:width$}").into_bytes();
    let expiry = if number % 8 == 7 {
        ExpiryUpdate::At(number)
    } else {
        ExpiryUpdate::Clear
    };
    match value {
        Value::Str(string) => *string = text.into(),
        Value::Hash(hash) if adds => _ = hash.set(&text, b"value", expiry, limits, 0),
        Value::Hash(hash) => _ = hash.remove(&text, 0),
        Value::List(list) if adds => list.push(ListEnd::Left, once(&text[..]), limits),
        Value::List(list) => list.pop(ListEnd::Right, 1, limits),
        Value::Set(set) if adds => _ = set.add(&text, limits),
        Value::Set(set) => _ = set.remove(&text),
        Value::SortedSet(set) if adds => {
            _ = set.add(&text, width as f64, AddOptions::default(), limits)
        }
        Value::SortedSet(set) => _ = set.remove(&text),
        Value::Stream(stream) if adds => add_pending_entry(stream, number, &text),
        Value::Stream(stream) => _ = stream.entries_mut().delete(StreamId { ms: 1, seq: number }),
    }
}

fn add_pending_entry(stream: &mut Stream, number: u64, text: &[u8]) {
    let added = stream.entries_mut().add(
        NewId::AutoSequence(1),
        once((text, text)),
        &Thresholds::default(),
    );
    let group_name = [number as u8 % 2];
    stream.add_group(&group_name, ConsumerGroup::new(StreamId::MIN, None));
    stream.edit_group(&group_name, |_, group| {
        let name = [number as u8 % 3];
        group.create_consumer(&name, 0);
        let consumer = group.find_consumer(&name).expect("a consumer");
        group.assign(
            added.expect("an ID"),
            Nack {
                delivery_ms: number,
                deliveries: 1,
                consumer,
            },
        );
    });
}

/// The work of a whole walk.
fn walk(object: &mut Object, classes: &[usize], step_bytes: usize) -> usize {
    let mut cursor = WalkCursor::default();
    let mut work_bytes = 0;
    loop {
        let mut relocator = Relocator::new(classes, &mut cursor, step_bytes);
        let outcome = object.relocate(&mut relocator);
        assert!(relocator.work_bytes().saturating_sub(step_bytes) <= 2 * CLASS_BYTES_MAX);
        work_bytes += relocator.work_bytes();
        if outcome.is_ok() {
            return work_bytes;
        }
    }
}

#[test]
fn the_shortest_steps_move_the_same_memory_as_one_walk() {
    let classes = all_classes();
    for mut object in LENGTHS.into_iter().flat_map(objects) {
        let work_bytes = walk(&mut object, &classes, usize::MAX);
        assert_eq!(walk(&mut object, &classes, 1), work_bytes);
        // The counted size is rounded up to size classes.
        let moved_bytes = work_bytes - walk(&mut object, &[], usize::MAX);
        assert!(
            moved_bytes >= object.heap_bytes() / 8 * 7,
            "{:?}",
            object.value.value_type()
        );
    }
}

#[test]
fn values_equal_their_twins_after_edits_between_the_steps() {
    let classes = all_classes();
    let mut rng = Rng::seeded(1);
    // Each value inherits the cursor of another one, as if it had replaced that.
    let mut cursor = WalkCursor::default();
    for len in LENGTHS {
        for (mut object, mut twin) in objects(len).into_iter().zip(objects(len)) {
            for _ in 0..3 * len {
                let step_bytes = 1 + rng.below(500) as usize;
                let _ = object.relocate(&mut Relocator::new(&classes, &mut cursor, step_bytes));
                let number = rng.below(len);
                let adds = rng.below(3) == 0;
                edit(&mut object.value, number, adds);
                edit(&mut twin.value, number, adds);
                assert_eq!(object.heap_bytes(), twin.heap_bytes());
            }
            // The text shows the indexes and the order of the elements, too.
            assert!(
                format!("{object:?}") == format!("{twin:?}"),
                "{:?} of {len}",
                twin.value.value_type()
            );
        }
    }
}

#[test]
fn a_string_moves_with_its_spare_room_unless_it_is_shared() {
    let mut cursor = WalkCursor::default();
    let mut relocator = Relocator::new(&[128], &mut cursor, usize::MAX);
    let mut string = Bytes::from(vec![1; 100]);
    let reply = string.clone();
    let address = reply.as_ptr();
    relocator.string(&mut string, 20);
    assert_eq!(string.as_ptr(), address);
    drop(reply);
    relocator.string(&mut string, 20);
    assert_ne!(string.as_ptr(), address);
    assert_eq!(string.try_into_mut().expect("not shared").capacity(), 120);
}

#[test]
fn sparse_pages_shrink_and_their_objects_keep_their_numbers() {
    const OBJECTS: u32 = 1000;
    let insert = |table: &mut ObjectTable| {
        let number = table.insert(Object {
            key: None,
            value: Value::Str(Bytes::new()),
            spare_bytes: 0,
        });
        table.edit(number, |object| {
            object.key = Some(number.to_le_bytes().into())
        });
    };
    let mut table = ObjectTable::default();
    for _ in 0..OBJECTS {
        insert(&mut table);
    }
    for kept_share in [10, 7, 100] {
        let full_bytes = table.bytes();
        let removed: Vec<u32> = (0..OBJECTS)
            .filter(|number| number % kept_share != 0)
            .collect();
        for &number in &removed {
            table.remove(number).expect("an object");
        }
        table
            .relocate(&mut Relocator::new(
                &[],
                &mut WalkCursor::default(),
                usize::MAX,
            ))
            .expect("one step");
        assert!(table.bytes() < full_bytes / 5);
        assert!(removed.iter().all(|&number| table.get(number).is_none()));
        for _ in &removed {
            insert(&mut table);
        }
        table.validate(OBJECTS as usize);
        for number in 0..OBJECTS {
            assert_eq!(
                table.existing(number).key.as_deref(),
                Some(&number.to_le_bytes()[..])
            );
        }
    }
}

#[test]
fn a_pass_returns_to_a_shard_that_its_caller_had_locked() {
    let keyspace = Keyspace::new(ShardMap::new(1), Policy::NoEviction, 0, 1, 0);
    let mut pass = RelocationPass::new(&keyspace, &[]);
    let locked = keyspace.lock(0);
    while pass.step(&keyspace, Duration::ZERO) {}
    assert!(!pass.is_finished());
    drop(locked);
    assert!(pass.step(&keyspace, Duration::ZERO) && pass.is_finished());
}
