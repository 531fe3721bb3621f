//! Streams against a simple map after random operations, and the node layout against bytes from
//! Redis.

use crate::value::Thresholds;
use crate::value::listpack::{Pack, PackBuf};
use crate::value::stream::{
    ConsumerGroup, Direction, LoadedConsumer, Nack, NewId, Stream, StreamAddError, StreamEntries,
    StreamId, StreamMeta, Trim, TrimStrategy,
};
use larder_base::rng::Rng;
use std::collections::BTreeMap;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn pairs(pairs: &Pairs) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
    pairs.iter().map(|(field, value)| (&field[..], &value[..]))
}

fn read(
    entries: &StreamEntries,
    start: StreamId,
    end: StreamId,
    direction: Direction,
) -> Vec<(StreamId, Pairs)> {
    let mut cursor = entries.cursor(start, end, direction);
    let mut found = Vec::new();
    while let Some(id) = cursor.next_id() {
        let mut pairs = Vec::with_capacity(cursor.pairs());
        // Skips the pairs of every other entry, which must not disturb the iteration.
        while found.len() % 2 == 0
            && let Some((field, value)) = cursor.pair()
        {
            pairs.push((field.to_vec(), value.to_vec()));
        }
        found.push((id, pairs));
    }
    assert_eq!(cursor.next_id(), None);
    found
}

fn random_pairs(rng: &mut Rng) -> Pairs {
    let texts: [&[u8]; 6] = [
        b"",
        b"7",
        b"-70000",
        b"field",
        b"a rather long field",
        b"007",
    ];
    let text = |rng: &mut Rng| texts[rng.below(6) as usize].to_vec();
    match rng.below(3) {
        0 => vec![(b"same".to_vec(), text(rng))],
        1 => vec![
            (b"same".to_vec(), text(rng)),
            (b"12".to_vec(), vec![b'x'; rng.below(300) as usize]),
        ],
        _ => (0..1 + rng.below(4))
            .map(|_| (text(rng), text(rng)))
            .collect(),
    }
}

fn bounds(rng: &mut Rng) -> Thresholds {
    Thresholds {
        stream_node_max_bytes: [0, 200, 4096][rng.below(3) as usize],
        stream_node_max_entries: [0, 1, 5, 100][rng.below(4) as usize],
        ..Thresholds::default()
    }
}

fn random_id(rng: &mut Rng) -> StreamId {
    StreamId::new(rng.below(120), [0, 1, 2, u64::MAX][rng.below(4) as usize])
}

/// Trims the stream and the map, and compares the results.
fn trim(rng: &mut Rng, entries: &mut StreamEntries, model: &mut BTreeMap<StreamId, Pairs>) {
    let strategy = match rng.below(2) {
        0 => TrimStrategy::MaxLen(rng.below(model.len() as u64 + 2)),
        _ => TrimStrategy::MinId(random_id(rng)),
    };
    let approximate = rng.below(2) == 0;
    let limit = (rng.below(3) == 0).then(|| rng.below(30));
    let surplus = match strategy {
        TrimStrategy::MaxLen(count) => (model.len() as u64).saturating_sub(count),
        TrimStrategy::MinId(id) => model.range(..id).count() as u64,
    };
    let removed = entries.trim(Trim {
        strategy,
        approximate,
        limit,
    });
    assert!(removed <= surplus && limit.is_none_or(|limit| removed <= limit || !approximate));
    if !approximate && limit.is_none() {
        assert_eq!(removed, surplus);
    }
    for _ in 0..removed {
        model.pop_first();
    }
}

#[test]
fn entries_match_a_map() {
    for seed in 0..12 {
        let mut rng = Rng::seeded(seed);
        let mut entries = StreamEntries::default();
        let mut model = BTreeMap::new();

        for step in 0..400 {
            match rng.below(10) {
                0..6 => {
                    let last = entries.meta().last_id;
                    let id = match rng.below(3) {
                        0 => NewId::Auto {
                            now_ms: rng.below(100),
                        },
                        1 => NewId::AutoSequence(last.ms.saturating_sub(1) + rng.below(3)),
                        _ => NewId::Explicit(StreamId::new(last.ms + rng.below(2), rng.below(4))),
                    };

                    let new = random_pairs(&mut rng);
                    match entries.add(id, pairs(&new), &bounds(&mut rng)) {
                        Ok(id) => assert!(id > last && model.insert(id, new).is_none()),
                        Err(error) => {
                            assert_eq!(error, StreamAddError::NotGreater, "{id:?} {last:?}")
                        }
                    }
                }
                6 | 7 => {
                    let id = random_id(&mut rng);
                    let id = model.range(id..).next().map_or(id, |(id, _)| *id);
                    assert_eq!(entries.delete(id), model.remove(&id).is_some());
                    assert!(entries.cursor_at(id).next_id().is_none());
                }
                8 => trim(&mut rng, &mut entries, &mut model),
                _ => {
                    let start = random_id(&mut rng);
                    let end = random_id(&mut rng);
                    let expected: Vec<StreamId> = if start <= end {
                        model.range(start..=end).map(|(id, _)| *id).collect()
                    } else {
                        Vec::new()
                    };

                    let ids = |direction| {
                        read(&entries, start, end, direction)
                            .into_iter()
                            .map(|(id, _)| id)
                            .collect::<Vec<_>>()
                    };
                    assert_eq!(ids(Direction::Forward), expected, "seed {seed} step {step}");
                    let mut backward = ids(Direction::Backward);
                    backward.reverse();
                    assert_eq!(backward, expected, "seed {seed} step {step}");
                }
            }

            entries.validate();
            assert_eq!(entries.length(), model.len() as u64);
            assert_eq!(
                entries.last_entry_id(),
                model.last_key_value().map(|(id, _)| *id)
            );
        }

        entries.clone().validate();
        for direction in [Direction::Forward, Direction::Backward] {
            let mut expected: Vec<_> = model.clone().into_iter().collect();
            if direction == Direction::Backward {
                expected.reverse();
            }
            for (_, pairs) in expected.iter_mut().skip(1).step_by(2) {
                pairs.clear();
            }
            assert_eq!(
                read(&entries, StreamId::MIN, StreamId::MAX, direction),
                expected
            );
        }
    }
}

#[test]
fn node_bytes_match_redis() {
    // The node in the DUMP payload of Redis after XADD x 1-1 f v.
    let dumped =
        b"\x1d\0\0\0\x0a\0\x01\x01\0\x01\x01\x01\x81f\x02\0\x01\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\xff";
    let mut entries = StreamEntries::default();
    let new = vec![(b"f".to_vec(), b"v".to_vec())];
    entries
        .add(
            NewId::Explicit(StreamId::new(1, 1)),
            pairs(&new),
            &Thresholds::default(),
        )
        .expect("it fits");
    let (master, node) = entries.nodes().next().expect("one node");
    assert_eq!(master, StreamId::new(1, 1));
    assert_eq!(node.as_pack().bytes(), dumped);
}

#[test]
fn only_valid_nodes_are_loaded() {
    let mut entries = StreamEntries::default();
    for ms in 1..6 {
        let new = vec![
            (b"f".to_vec(), vec![b'v'; ms as usize]),
            (b"g".to_vec(), b"1".to_vec()),
        ];
        let new = if ms == 4 { vec![new[1].clone()] } else { new };
        entries
            .add(
                NewId::Explicit(StreamId::new(ms, 0)),
                pairs(&new),
                &Thresholds::default(),
            )
            .expect("it fits");
    }
    assert!(entries.delete(StreamId::new(3, 0)));

    let (master, node) = entries
        .nodes()
        .next()
        .map(|(master, node)| (master, node.clone()))
        .expect("one node");
    let meta = *entries.meta();

    let load = |nodes: &[(StreamId, PackBuf)], meta| {
        StreamEntries::from_nodes(nodes.iter().cloned(), meta)
    };
    let reloaded = load(&[(master, node.clone())], meta).expect("the node is valid");
    assert_eq!((reloaded.length(), *reloaded.meta()), (4, meta));

    assert!(
        load(
            &[(StreamId::new(2, 0), node.clone()), (master, node.clone())],
            meta
        )
        .is_none()
    );
    assert!(
        load(
            &[(master, node.clone())],
            StreamMeta {
                last_id: StreamId::new(4, 0),
                ..meta
            }
        )
        .is_none()
    );
    assert!(load(&[(master, PackBuf::new())], meta).is_none());

    let elements = node.as_pack().len();
    for at in 0..elements {
        let mut cut = node.clone();
        let at = cut.as_pack().seek(at as i64).expect("an element");
        cut.remove(at, 1);
        assert!(Pack::from_untrusted(cut.as_pack().bytes()).is_some());
        let loaded = load(&[(master, cut)], meta);
        assert!(
            loaded.is_none_or(|loaded| read_all(&loaded) < elements),
            "the iteration ends"
        );
    }

    // Random listpacks are rejected or read without a panic.
    let mut rng = Rng::seeded(7);
    for _ in 0..3000 {
        let mut bytes = node.as_pack().bytes().to_vec();
        for _ in 0..1 + rng.below(2) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] = rng.below(256) as u8;
        }
        if Pack::from_untrusted(&bytes).is_some()
            && let Some(mut loaded) = load(&[(master, PackBuf::from_vec(bytes))], meta)
        {
            read_all(&loaded);
            loaded.delete(StreamId::new(2, 0));
            loaded.trim(Trim {
                strategy: TrimStrategy::MaxLen(1),
                approximate: false,
                limit: None,
            });
            loaded.validate();
        }
    }
}

fn read_all(entries: &StreamEntries) -> usize {
    let forward = read(entries, StreamId::MIN, StreamId::MAX, Direction::Forward);
    let backward = read(entries, StreamId::MIN, StreamId::MAX, Direction::Backward);
    assert_eq!(forward.len(), backward.len());
    forward.len()
}

#[test]
fn groups_match_a_map() {
    let names: [&[u8]; 4] = [b"alice", b"bob", b"", b"carol"];
    for seed in 0..8 {
        let mut rng = Rng::seeded(seed);
        let mut stream = Stream::default();
        assert!(stream.add_group(b"g", ConsumerGroup::new(StreamId::MIN, None)));
        assert!(!stream.add_group(b"g", ConsumerGroup::new(StreamId::MIN, None)));
        let mut model: BTreeMap<StreamId, (&[u8], u64)> = BTreeMap::new();

        for _ in 0..600 {
            let id = random_id(&mut rng);
            let name = names[rng.below(4) as usize];
            stream.edit_group(b"g", |_, group| match rng.below(8) {
                0..4 => {
                    let known = group.find_consumer(name);
                    let created = group.create_consumer(name, 5);
                    assert_ne!(known.is_some(), created.is_some());
                    let consumer = known.or(created).expect("one of them");
                    group.assign(
                        id,
                        Nack {
                            delivery_ms: 5,
                            deliveries: 1,
                            consumer,
                        },
                    );
                    model.insert(id, (name, 1));
                }
                4 => {
                    group.redeliver(id, 9);
                    model
                        .entry(id)
                        .and_modify(|(_, deliveries)| *deliveries += 1);
                }
                5 | 6 => assert_eq!(group.acknowledge(id), model.remove(&id).is_some()),
                _ if rng.below(8) == 0 => {
                    let before = model.len();
                    model.retain(|_, (owner, _)| *owner != name);
                    let removed = group.remove_consumer(name).unwrap_or_default();
                    assert_eq!(removed, before - model.len());
                }
                _ => {}
            });
            stream.validate();
        }

        stream.clone().validate();
        let group = stream.group(b"g").expect("the group exists");
        let pending: Vec<_> = group
            .pending_from(StreamId::MIN)
            .map(|(id, nack)| {
                (
                    id,
                    (
                        group.consumer(nack.consumer).expect("owned").name(),
                        nack.deliveries,
                    ),
                )
            })
            .collect();
        assert_eq!(pending, model.into_iter().collect::<Vec<_>>());
        assert_eq!(
            group.pending_ends().map(|ends| ends.0),
            pending.first().map(|(id, _)| *id)
        );

        reload(group);
        assert!(stream.remove_group(b"g") && !stream.remove_group(b"g"));
        assert_eq!(stream.heap_bytes(), 0);
    }
}

/// A dump holds all that is needed to restore a group.
fn reload(group: &ConsumerGroup) {
    let pending: Vec<_> = group
        .pending_from(StreamId::MIN)
        .map(|(id, nack)| (id, nack.delivery_ms, nack.deliveries))
        .collect();
    let consumers: Vec<_> = group
        .consumers()
        .map(|consumer| LoadedConsumer {
            name: consumer.name().to_vec(),
            seen_ms: consumer.seen_ms,
            active_ms: consumer.active_ms,
            pending: consumer.pending_from(StreamId::MIN).collect(),
        })
        .collect();

    let load = |consumers: &[LoadedConsumer]| {
        ConsumerGroup::load(
            group.last_id(),
            None,
            pending.iter().copied(),
            consumers.iter().cloned(),
        )
    };

    let reloaded = load(&consumers).expect("the group is valid");
    reloaded.validate();
    assert_eq!(reloaded.pending_len(), group.pending_len());

    let twice: Vec<_> = consumers.iter().chain(consumers.first()).cloned().collect();
    assert!(load(&twice).is_none());
    if !pending.is_empty() {
        assert!(load(&[]).is_none());
    }
}

#[test]
fn lag_is_reported_where_it_is_known() {
    let mut stream = Stream::default();
    let one = vec![(b"f".to_vec(), b"v".to_vec())];
    let add = |stream: &mut Stream, ms| {
        let id = NewId::Explicit(StreamId::new(ms, 0));
        stream
            .entries_mut()
            .add(id, pairs(&one), &Thresholds::default())
            .expect("the ID is greater")
    };

    stream.add_group(b"g", ConsumerGroup::new(StreamId::MIN, None));
    let lag = |stream: &Stream| stream.lag(stream.group(b"g").expect("the group exists"));
    let read_one = |stream: &mut Stream| {
        stream.edit_group(b"g", |entries, group| {
            let mut cursor = entries.cursor(
                group.last_id().next().expect("a greater ID"),
                StreamId::MAX,
                Direction::Forward,
            );
            if let Some(id) = cursor.next_id() {
                group.record_read(entries, id);
            }
            group.entries_read()
        })
    };

    assert_eq!(lag(&stream), Some(0));
    for ms in 1..6 {
        add(&mut stream, ms);
    }
    assert_eq!(lag(&stream), Some(5));
    assert_eq!(read_one(&mut stream), Some(Some(1)));
    assert_eq!(lag(&stream), Some(4));

    assert!(stream.entries_mut().delete(StreamId::new(3, 0)));
    assert_eq!(lag(&stream), None);
    assert_eq!((read_one(&mut stream), lag(&stream)), (Some(None), None));
    assert_eq!((read_one(&mut stream), lag(&stream)), (Some(None), None));
    assert_eq!(
        (read_one(&mut stream), lag(&stream)),
        (Some(Some(5)), Some(0))
    );

    add(&mut stream, 6);
    assert_eq!(lag(&stream), Some(1));
    stream.entries_mut().trim(Trim {
        strategy: TrimStrategy::MaxLen(0),
        approximate: false,
        limit: None,
    });
    assert_eq!(
        (
            stream.entries().length(),
            stream.entries().nodes_len(),
            lag(&stream)
        ),
        (0, 0, Some(0))
    );
}

#[test]
fn radix_nodes_match_redis() {
    let mut stream = Stream::default();
    assert_eq!(stream.radix_nodes(), 1);
    let one = vec![(b"f".to_vec(), b"v".to_vec())];
    let bounds = Thresholds {
        stream_node_max_entries: 1,
        ..Thresholds::default()
    };
    // Results of XINFO STREAM after each XADD in Redis, with one entry per node.
    for (ms, seq, nodes) in [
        (1, 0, 2),
        (1, 1, 4),
        (1, 2, 5),
        (2, 0, 9),
        (0x1_0000, 0, 13),
    ] {
        let id = NewId::Explicit(StreamId::new(ms, seq));
        stream
            .entries_mut()
            .add(id, pairs(&one), &bounds)
            .expect("the ID is greater");
        assert_eq!(stream.radix_nodes(), nodes, "{ms}-{seq}");
    }
}

#[test]
fn deleting_the_oldest_entries_one_by_one() {
    let one = vec![(b"f".to_vec(), b"v".to_vec())];
    let bounds = Thresholds {
        stream_node_max_bytes: 0,
        stream_node_max_entries: 0,
        ..Thresholds::default()
    };

    let mut entries = StreamEntries::default();
    let add = |entries: &mut StreamEntries| {
        entries
            .add(NewId::AutoSequence(7), pairs(&one), &bounds)
            .expect("the ID is greater")
    };
    for _ in 0..300 {
        add(&mut entries);
    }

    for round in 1..400_u64 {
        // Both counters in the node's header grow beyond one byte, at different times.
        if round % 2 == 0 {
            add(&mut entries);
        }

        let first = entries.meta().first_id;
        if round % 3 == 0 {
            assert!(entries.delete(first));
        } else {
            let strategy = TrimStrategy::MaxLen(entries.length() - 1);
            assert_eq!(
                entries.trim(Trim {
                    strategy,
                    approximate: false,
                    limit: None
                }),
                1
            );
        }

        assert!(!entries.delete(first) && entries.cursor_at(first).next_id().is_none());
        assert_eq!(entries.meta().first_id, first.next().expect("a greater ID"));
        entries.validate();
    }
}
