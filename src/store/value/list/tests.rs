//! Lists against deques of strings, at limits small enough that chunks split, merge and vanish.

use super::{List, ListEnd, ListRef};
use crate::compression::tests::elements::AnyForms;
use crate::value::dirty_elements::Tracker;
use crate::value::list::quicklist::QuickList;
use crate::value::list::quicklist::{ChunkRef, EditStep};
use crate::value::listpack::{Element, PackBuf};
use crate::value::{Collection, Thresholds};
use larder_base::rng::Rng;
use std::collections::VecDeque;

fn thresholds(list_max_listpack_size: i64) -> Thresholds {
    Thresholds {
        list_max_listpack_size,
        ..Thresholds::default()
    }
}

fn encoding(list: &List) -> &'static str {
    List::encoding(list.as_ref())
}

fn any_text(rng: &mut Rng) -> Vec<u8> {
    match rng.below(14) {
        // These begin as the stored form of a compressed element does, or as its escape.
        12 | 13 => vec![0xF6 + rng.below(4) as u8; [1, 63, 126][rng.below(3) as usize]],
        0 => vec![b'l'; rng.below(10_000) as usize],
        1..5 => rng.below(20).to_string().into_bytes(),
        _ => vec![b'a' + rng.below(4) as u8; rng.below(300) as usize],
    }
}

fn any_end(rng: &mut Rng) -> ListEnd {
    if rng.below(2) == 0 {
        ListEnd::Left
    } else {
        ListEnd::Right
    }
}

#[track_caller]
fn compare(list: &List, model: &VecDeque<Vec<u8>>, rng: &mut Rng) {
    let reading = list.as_ref();
    if let ListRef::Chunks(quicklist) = reading {
        quicklist.validate();
    }
    assert_eq!(
        (reading.len(), reading.is_empty()),
        (model.len(), model.is_empty())
    );
    assert!(
        reading
            .iter()
            .map(Element::to_vec)
            .eq(model.iter().cloned())
    );
    assert!(
        reading
            .iter()
            .rev()
            .map(Element::to_vec)
            .eq(model.iter().rev().cloned())
    );
    let start = rng.below(model.len() as u64 + 2) as usize;
    assert!(
        reading
            .iter_from(start)
            .map(Element::to_vec)
            .eq(model.iter().skip(start).cloned())
    );
    let count = rng.below(40) as usize;
    let mut visited = Vec::new();
    reading.visit(start, count, |element| visited.push(element.to_vec()));
    assert!(visited.iter().eq(model.iter().skip(start).take(count)));
    let index = rng.below(model.len() as u64 + 2) as i64;
    assert_eq!(
        reading.get(index).map(Element::to_vec).as_ref(),
        model.get(index as usize)
    );
    let backwards = model
        .len()
        .checked_sub(index as usize + 1)
        .and_then(|index| model.get(index));
    assert_eq!(
        reading.get(-1 - index).map(Element::to_vec).as_ref(),
        backwards
    );
    let mut both = (reading.iter(), model.iter());
    for _ in 0..model.len() + 1 {
        match any_end(rng) {
            ListEnd::Left => assert_eq!(both.0.next().map(Element::to_vec).as_ref(), both.1.next()),
            ListEnd::Right => {
                assert_eq!(
                    both.0.next_back().map(Element::to_vec).as_ref(),
                    both.1.next_back()
                )
            }
        }
    }
}

/// Changes the forms of some elements, as a sweep does.
fn convert(rng: &mut Rng, list: &mut List) {
    let mut converter = AnyForms(rng);
    match list {
        List::Chunks(chunks) => converter.run(&mut **chunks),
        List::Packed(buf) => {
            if let Some(converted) = List::converted(buf.as_pack(), &mut converter) {
                *list = converted;
            }
        }
    }
}

fn from_packs<'a>(packs: impl IntoIterator<Item = ChunkRef<'a>>, limits: &Thresholds) -> List {
    let mut chunks = QuickList::default();
    for pack in packs {
        chunks.push_chunk(PackBuf::from_vec(pack.plain_pack().into_owned()));
    }
    List::from_chunks(chunks, limits)
}

/// One edit, before which some elements may change their form.
fn step(rng: &mut Rng, list: &mut List, model: &mut VecDeque<Vec<u8>>, limits: &Thresholds) {
    if rng.below(8) == 0 {
        convert(rng, list);
    }
    edit(rng, list, model, limits);
}

fn edit(rng: &mut Rng, list: &mut List, model: &mut VecDeque<Vec<u8>>, limits: &Thresholds) {
    let text = any_text(rng);
    let end = any_end(rng);
    let index = rng.below(model.len() as u64 + 1) as usize;
    let count = rng.below(12) as usize;
    match rng.below(20) {
        0..8 => {
            let texts: Vec<Vec<u8>> = (0..=rng.below(4)).map(|_| any_text(rng)).collect();
            list.push(end, texts.iter().map(Vec::as_slice), limits);
            for text in texts {
                if end == ListEnd::Left {
                    model.push_front(text)
                } else {
                    model.push_back(text)
                }
            }
        }
        8 | 9 => {
            list.pop(end, count, limits);
            for _ in 0..count {
                if end == ListEnd::Left {
                    model.pop_front()
                } else {
                    model.pop_back()
                };
            }
        }
        10 => {
            list.remove_range(index, count, limits);
            model.drain(index..(index + count).min(model.len()));
        }
        11 => {
            let mut taken = None;
            let found = list.take(end, limits, |element| taken = Some(element.to_vec()));
            assert_eq!(found, taken.is_some());
            assert_eq!(
                taken,
                if end == ListEnd::Left {
                    model.pop_front()
                } else {
                    model.pop_back()
                }
            );
        }
        18 if rng.below(10) == 0 => {
            list.trim(index, count * 10, limits);
            model.truncate(index + count * 10);
            model.drain(..index);
        }
        12..15 => {
            let resolved = index as i64
                - if rng.below(2) == 0 {
                    model.len() as i64
                } else {
                    0
                };
            let found = list.set(resolved, &text, limits);
            let place = if resolved < 0 {
                resolved + model.len() as i64
            } else {
                resolved
            };
            assert_eq!(found, (place as usize) < model.len());
            if found {
                model[place as usize] = text;
            }
        }
        15..18 => {
            let pivot = any_text(rng);
            let at = model.iter().position(|element| *element == pivot);
            assert_eq!(list.insert(&pivot, end, &text, limits), at.is_some());
            if let Some(at) = at {
                model.insert(at + usize::from(end == ListEnd::Right), text);
            }
        }
        _ => {
            let mut matching: Vec<usize> = (0..model.len())
                .filter(|index| model[*index] == text)
                .collect();
            if end == ListEnd::Right {
                matching.reverse();
            }
            matching.truncate(count);
            assert_eq!(list.remove(&text, end, count, limits), matching.len());
            matching.sort_unstable();
            for index in matching.iter().rev() {
                model.remove(*index);
            }
        }
    }
}

#[test]
fn lists_match_deques() {
    for seed in 0..30 {
        let limits = thresholds([-2, -1, 3, 1, 128, -5][seed as usize % 6]);
        let mut rng = Rng::seeded(seed);
        let mut list = List::new();
        let mut model = VecDeque::new();
        for _ in 0..250 {
            step(&mut rng, &mut list, &mut model, &limits);
            if rng.below(5) == 0 {
                compare(&list, &model, &mut rng);
            }
        }
        compare(&list, &model, &mut rng);
        compare(
            &from_packs(list.as_ref().chunks_from(0), &limits),
            &model,
            &mut rng,
        );
    }
}

#[test]
fn compression_changes_no_encoding() {
    for seed in 0..300 {
        let limits = thresholds([-2, -1, 3, 16, 128, -5][seed as usize % 6]);
        let mut lists = [List::new(), List::new()];
        let mut models = [VecDeque::new(), VecDeque::new()];
        let mut rngs = [Rng::seeded(seed), Rng::seeded(seed)];
        let mut rng = Rng::seeded(!seed);
        for _ in 0..150 {
            for side in 0..2 {
                edit(
                    &mut rngs[side],
                    &mut lists[side],
                    &mut models[side],
                    &limits,
                );
            }
            convert(&mut rng, &mut lists[1]);
            assert_eq!(encoding(&lists[0]), encoding(&lists[1]), "seed {seed}");
        }
    }
}

#[test]
fn lists_convert_to_quicklists_and_back() {
    let limits = thresholds(-1);
    let mut list = List::new();
    let text = [b'x'; 97];
    // Each element takes 100 bytes in its encoding; the pack adds 7 bytes.
    for _ in 0..40 {
        list.push(ListEnd::Right, std::iter::once(text.as_slice()), &limits);
    }
    assert_eq!(encoding(&list), "listpack");
    list.push(ListEnd::Left, std::iter::once(text.as_slice()), &limits);
    assert_eq!(encoding(&list), "quicklist");
    list.pop(ListEnd::Left, 1, &limits);
    list.pop(ListEnd::Right, 19, &limits);
    assert_eq!((list.as_ref().len(), encoding(&list)), (21, "quicklist"));
    list.pop(ListEnd::Right, 1, &limits);
    assert_eq!((list.as_ref().len(), encoding(&list)), (20, "listpack"));

    let limits = thresholds(4);
    let texts: Vec<&[u8]> = vec![b"a", b"b", b"c", b"d", b"e"];
    let mut list = List::new();
    list.push(ListEnd::Right, texts[..4].iter().copied(), &limits);
    assert_eq!(encoding(&list), "listpack");
    list.push(ListEnd::Right, texts[4..].iter().copied(), &limits);
    assert_eq!(encoding(&list), "quicklist");
    list.trim(1, 2, &limits);
    assert_eq!(encoding(&list), "listpack");
    assert!(
        list.as_ref()
            .iter()
            .map(Element::to_vec)
            .eq([b"b".to_vec(), b"c".to_vec()])
    );
}

#[test]
fn oversized_elements_get_their_own_chunk() {
    let limits = thresholds(-1);
    let large = vec![b'l'; 100_000];
    let mut list = List::new();
    list.push(ListEnd::Left, std::iter::once(large.as_slice()), &limits);
    assert_eq!(encoding(&list), "quicklist");
    list.push(ListEnd::Left, std::iter::once(b"a".as_slice()), &limits);
    list.push(ListEnd::Right, std::iter::once(b"b".as_slice()), &limits);
    assert_eq!(list.as_ref().pack_count(), 3);
    assert!(list.insert(&large, ListEnd::Left, b"c", &limits));
    assert!(list.set(1, &large, &limits));
    assert_eq!(list.as_ref().pack_count(), 4);
    assert!(list.set(1, b"c", &limits) && list.set(2, b"d", &limits));
    assert!(
        list.as_ref()
            .iter()
            .map(Element::to_vec)
            .eq([b"a", b"c", b"d", b"b"].map(|text| text.to_vec()))
    );
}

#[test]
fn the_memory_overhead_is_small() {
    let limits = Thresholds::default();
    let mut list = List::new();
    for number in 0..200_000 {
        let text = format!("element:{number:07}");
        list.push(ListEnd::Right, std::iter::once(text.as_bytes()), &limits);
    }
    let elements = 200_000 * 17;
    let held = list.heap_bytes();
    assert!(held < elements * 102 / 100, "{held} bytes for {elements}");
    // The first chunk was the whole list before the conversion. The others are sized to share page
    // runs.
    let sizes: Vec<usize> = list
        .as_ref()
        .chunks_from(0)
        .map(ChunkRef::plain_len)
        .collect();
    assert!(sizes[0] > 8100 && sizes[0] <= 8192 && sizes[1..].iter().all(|size| *size <= 7168));
    while !list.is_empty() {
        list.pop(ListEnd::Left, 999, &limits);
    }
    assert!(
        list.heap_bytes() < 100,
        "{} bytes for an empty list",
        list.heap_bytes()
    );
}

/// A step of an edit with its own copy of the data.
enum OwnedStep {
    Skip(usize),
    Keep(usize),
    Add(PackBuf),
}

impl OwnedStep {
    fn of(step: EditStep<'_>) -> Self {
        match step {
            EditStep::Skip(count) => Self::Skip(count),
            EditStep::Keep(count) => Self::Keep(count),
            EditStep::Add(pack) => Self::Add(PackBuf::from_vec(pack.plain_pack().into_owned())),
        }
    }

    fn is_kept(&self) -> bool {
        matches!(self, Self::Keep(_))
    }
}

fn apply_edit(copy: &mut List, old_len: usize, steps: Vec<OwnedStep>) {
    copy.edit_chunks(|copy| {
        assert!(
            copy.begin_edit(old_len + 1).is_none(),
            "an edit applies to a list of another length"
        );
        let mut applier = copy
            .begin_edit(old_len)
            .expect("the copy has all earlier edits");
        for step in steps {
            match step {
                OwnedStep::Skip(count) => assert!(applier.skip(count)),
                OwnedStep::Keep(count) => assert!(applier.keep(count)),
                OwnedStep::Add(pack) => applier.add(pack.into()),
            }
        }
        applier.finish();
        copy.validate();
    });
}

/// A migrated list stays equal to the source while writes continue.
#[test]
fn a_copy_is_completed_by_bounded_edits() {
    let mut compared = 0;
    let mut behind = 0;
    for seed in 0..60 {
        let limits = thresholds([-2, -1, 3, 1, 8][seed as usize % 5]);
        let mut rng = Rng::seeded(seed);
        let mut model = VecDeque::new();
        let mut list = List::new();
        let mut copy = List::new();
        for _ in 0..600 {
            for _ in 0..rng.below(4) {
                step(&mut rng, &mut list, &mut model, &limits);
            }
            let Some(chunks) = list.chunks_mut() else {
                continue;
            };
            let id = match chunks.trackers.tracker(Tracker::Copy) {
                Some(id) => id,
                None => {
                    let id = chunks.track_changes(Tracker::Copy);
                    copy = from_packs(chunks.begin_copy(), &limits);
                    id
                }
            };
            let mut steps = Vec::new();
            let old_len = chunks.take_edit(id, rng.below(3_000) as usize, |step| {
                steps.push(OwnedStep::of(step))
            });
            apply_edit(&mut copy, old_len.expect("the list is tracked"), steps);
            if chunks.changed_len(id) == Some(0) {
                compared += 1;
                assert!(
                    copy.as_ref()
                        .iter()
                        .map(Element::to_vec)
                        .eq(model.iter().cloned()),
                    "seed {seed}"
                );
            } else {
                behind += 1;
            }
        }
    }
    assert!(
        compared > 1_000 && behind > 1_000,
        "{compared} compared, {behind} behind"
    );
}

/// A replica's list stays equal to that of its primary, however the elements are distributed over
/// chunks.
#[test]
fn a_copy_is_updated_by_edits() {
    let mut edits = 0;
    let mut kept = 0;
    for seed in 0..60 {
        let limits = thresholds([-2, -1, 3, 1, 8][seed as usize % 5]);
        let mut rng = Rng::seeded(seed);
        let mut model = VecDeque::new();
        let mut list = List::new();
        let mut copy = List::new();
        let mut tracker = None;
        for _ in 0..300 {
            for _ in 0..rng.below(4) {
                step(&mut rng, &mut list, &mut model, &limits);
            }
            let Some(chunks) = list.chunks_mut() else {
                continue;
            };
            let mut steps = Vec::new();
            let old_len = tracker.and_then(|tracker| {
                chunks.take_edit(tracker, usize::MAX, |step| steps.push(OwnedStep::of(step)))
            });
            if let Some(old_len) = old_len {
                edits += 1;
                kept += steps.iter().filter(|step| step.is_kept()).count();
                apply_edit(&mut copy, old_len, steps);
            } else {
                tracker = Some(chunks.track_changes(Tracker::Redis));
                copy = List::new();
                copy.push(
                    ListEnd::Right,
                    model.iter().map(Vec::as_slice),
                    &thresholds(2),
                );
            }
            assert_eq!(
                tracker.and_then(|tracker| chunks.changed_len(tracker)),
                Some(0)
            );
            assert!(
                copy.as_ref()
                    .iter()
                    .map(Element::to_vec)
                    .eq(model.iter().cloned()),
                "seed {seed}"
            );
        }
    }
    assert!(
        edits > 1_000 && kept > edits,
        "{kept} ranges kept by {edits} edits"
    );
}
