//! Fuzz target: a list and a hash whose elements are compressed, with ever new dictionaries.
//!
//! Each line of the input is an edit: its first byte chooses the kind, the second one a position,
//! and the rest is the text. The collections must equal their models, also after the way through
//! RDB. So no text of a client is ever taken for the stored form of an element.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use larder::cache_policy::eviction_policy::Policy;
use larder::store::compression::Mode;
use larder::store::db::collections::EditOutcome;
use larder::store::key::ShardMap;
use larder::store::keyspace::{Keyspace, PendingWork};
use larder::store::value::edit::{Editable, Editor};
use larder::store::value::hash::Hash;
use larder::store::value::list::{List, ListEnd};
use larder::store::value::listpack::Element;
use larder::store::value::{ExpiryUpdate, Thresholds, Typed, Value};

const NOW_MS: u64 = 1_800_000_000_000;
const EDITS_MAX: usize = 64;

#[derive(Default)]
struct Models {
    list: VecDeque<Vec<u8>>,
    hash: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub fn run(input: &[u8]) {
    let shard_map = ShardMap::seeded(0, 1);
    let keyspace = Arc::new(Keyspace::new(shard_map, Policy::AllkeysLru, 0, 1, NOW_MS));
    keyspace.set_compression(Mode::Always);
    let thresholds = Thresholds {
        list_max_listpack_size: 4,
        hash_max_listpack_entries: 0,
        ..Thresholds::default()
    };

    let mut models = Models::default();
    for line in input.split(|byte| *byte == b'\n').take(EDITS_MAX) {
        let [kind, position, text @ ..] = line else {
            // A tick brings a new dictionary, and maintenance converts all elements.
            keyspace.tick_compression(NOW_MS);
            while keyspace.maintain(0, NOW_MS, false) != PendingWork::None {}
            continue;
        };
        let position = usize::from(*position);
        edit(&keyspace, b"list", |list: &mut Editor<'_, List>| {
            edit_list(
                list,
                &mut models.list,
                kind % 8,
                position,
                text,
                &thresholds,
            );
            check_list(list, &models.list);
        });
        edit(&keyspace, b"hash", |hash: &mut Editor<'_, Hash>| {
            let name = vec![position as u8 % 16];
            if kind % 4 == 3 {
                assert_eq!(
                    hash.remove(&name, 0).is_some(),
                    models.hash.remove(&name).is_some()
                );
            } else {
                // With a TTL, even a small hash has its values compressed one by one.
                hash.set(
                    &name,
                    text,
                    ExpiryUpdate::At(2 * NOW_MS),
                    &thresholds,
                    NOW_MS,
                );
                models.hash.insert(name, text.to_vec());
            }
            check_hash(hash, &models.hash);
        });
    }
}

fn edit<T: Editable>(keyspace: &Keyspace, name: &[u8], how: impl FnOnce(&mut Editor<'_, T>)) {
    let key = keyspace.shard_map().key(name);
    keyspace.with_slot(key.slot, |db, _| {
        let found = db.find(&key, NOW_MS);
        db.edit_value(&key, found, NOW_MS, |value| {
            how(value);
            EditOutcome::changed(())
        })
        .expect("there is room");
    });
}

fn edit_list(
    list: &mut Editor<'_, List>,
    model: &mut VecDeque<Vec<u8>>,
    kind: u8,
    position: usize,
    text: &[u8],
    thresholds: &Thresholds,
) {
    let index = position % model.len().max(1);
    match kind {
        0 => {
            list.push(ListEnd::Left, std::iter::once(text), thresholds);
            model.push_front(text.to_vec());
        }
        3 => {
            let mut taken = None;
            list.take(ListEnd::Right, thresholds, |it| taken = Some(it.to_vec()));
            assert_eq!(taken, model.pop_back());
        }
        4 if list.set(index as i64, text, thresholds) => model[index] = text.to_vec(),
        5 | 6 if !model.is_empty() => {
            let wanted = model[index].clone();
            let first = model
                .iter()
                .position(|it| *it == wanted)
                .expect("it is there");
            if kind == 5 {
                assert!(list.insert(&wanted, ListEnd::Left, text, thresholds));
                model.insert(first, text.to_vec());
            } else {
                assert_eq!(list.remove(&wanted, ListEnd::Left, 1, thresholds), 1);
                model.remove(first);
            }
        }
        7 => {
            list.trim(index, model.len(), thresholds);
            model.drain(..index);
        }
        _ => {
            list.push(ListEnd::Right, std::iter::once(text), thresholds);
            model.push_back(text.to_vec());
        }
    }
}

fn check_list(list: &List, model: &VecDeque<Vec<u8>>) {
    let equals = |list: &List| {
        list.as_ref()
            .iter()
            .map(Element::to_vec)
            .eq(model.iter().cloned())
    };
    assert!(equals(list));
    match Value::decode(&list.clone().into_value().encode()) {
        Some(Value::List(decoded)) => assert!(equals(&decoded)),
        _ => assert!(model.is_empty()),
    }
}

fn check_hash(hash: &Hash, model: &BTreeMap<Vec<u8>, Vec<u8>>) {
    let equals = |hash: &Hash| {
        let mut fields = BTreeMap::new();
        hash.as_ref().for_each_unexpired(NOW_MS, |name, value| {
            fields.insert(name.to_vec(), value.to_vec());
        });
        fields == *model
    };
    assert!(equals(hash));
    match Value::decode(&hash.clone().into_value().encode()) {
        Some(Value::Hash(decoded)) => assert!(equals(&decoded)),
        _ => assert!(model.is_empty()),
    }
}
