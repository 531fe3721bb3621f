//! The execution of SORT: load the elements, determine their weights, sort, and write or store the
//! result.
//!
//! Elements are borrowed from their value while they are sorted. Only stored results are copied.

use crate::core::context::Cx;
use crate::core::database::Data;
use crate::data::growth;
use crate::data::parse::until_nul;
use crate::data::sort::pattern::{Lookups, TextRef};
use crate::data::sort::{Limit, SortOptions};
use larder_base::num::parse_f64;
use larder_hub::pubsub::keyspace_events::EventClass;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_store::key::Key;
use larder_store::value::list::{List, ListEnd};
use larder_store::value::listpack::Element;
use larder_store::value::{Thresholds, Value, ValueRef};
use std::cmp::Ordering;
use std::ops::Range;

/// An element with the weight that determines its position.
struct SortItem<'d> {
    element: TextRef<'d>,
    weight: SortWeight<'d>,
}

enum SortWeight<'d> {
    /// The text of the element.
    Itself,
    /// A number. Elements with equal numbers are sorted by their texts.
    Score(f64),
    /// The text that BY refers to. A missing one sorts first.
    Text(Option<TextRef<'d>>),
}

impl SortItem<'_> {
    fn order(&self, other: &Self) -> Ordering {
        let elements = || self.element.bytes().cmp(other.element.bytes());
        match (&self.weight, &other.weight) {
            (SortWeight::Score(one), SortWeight::Score(two)) => one
                .partial_cmp(two)
                .unwrap_or(Ordering::Equal)
                .then_with(elements),
            (SortWeight::Text(one), SortWeight::Text(two)) => one
                .as_ref()
                .map(TextRef::bytes)
                .cmp(&two.as_ref().map(TextRef::bytes)),
            _ => elements(),
        }
    }
}

/// Runs a parsed request.
pub(crate) fn run(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    mut options: SortOptions<'_>,
) -> Result<(), Error> {
    // This lookup counts the read. The value comes from a second one that borrows `cx.data`
    // immutably, because BY and GET read other keys while the elements are borrowed.
    cx.data.get(key);
    let thresholds = cx.thresholds();
    let mut lookups = Lookups::default();
    let entry = cx
        .data
        .existing_db(key)
        .and_then(|db| Some((db, db.peek_live(key, cx.data.now_ms())?)));
    let value = entry
        .map(|(db, found)| db.collection(found).ok_or(Error::WrongType))
        .transpose()?;

    let needs_fixed_order = options.store.is_some() || cx.session.in_script;
    if options.as_stored && needs_fixed_order && matches!(value, Some(ValueRef::Set(_))) {
        // A set has no stable order that a stored list or a script could rely on, so it is sorted
        // by text.
        options.as_stored = false;
        options.alpha = true;
        options.by = None;
    }

    let room_bytes = growth::room_bytes(cx);
    let items = match value {
        Some(value) => sort_elements(&cx.data, value, &options, &mut lookups, room_bytes)?,
        None => Vec::new(),
    };

    let Some(destination) = options.store else {
        write(cx.reply, &cx.data, &items, &options, &mut lookups);
        return Ok(());
    };
    let list = collect(cx, &items, &options, &mut lookups, &thresholds)?;
    drop(items);
    store(cx, destination, list)
}

/// Resolves LIMIT for a result of `len` elements.
fn resolve_limit(limit: Limit, len: usize) -> Range<usize> {
    let Limit { offset, count } = limit;
    let bounded = |number: i64| usize::try_from(number).unwrap_or(0).min(len);
    let start = bounded(offset);
    let end = if count < 0 {
        len
    } else {
        start.saturating_add(bounded(count)).min(len)
    };
    start..end
}

/// Returns the requested elements in order.
///
/// # Errors
/// `WRONGTYPE`, a weight that is not a number, or elements and weights of more than `room_bytes`.
fn sort_elements<'d>(
    data: &'d Data<'_>,
    value: ValueRef<'d>,
    options: &SortOptions<'_>,
    lookups: &mut Lookups,
    mut room_bytes: usize,
) -> Result<Vec<SortItem<'d>>, Error> {
    let elements = load(value, options, &mut room_bytes)?;

    let mut items = Vec::with_capacity(elements.len());
    if options.as_stored {
        items.extend(elements.into_iter().map(|element| SortItem {
            element,
            weight: SortWeight::Itself,
        }));
        return Ok(items);
    }

    let mut failure = None;
    for element in elements {
        // As in Redis, an error does not end the lookups, so that hits and misses are the same.
        match weight_of(data, &element, options, lookups) {
            Ok(weight) => {
                if let SortWeight::Text(Some(TextRef::Expanded(text))) = &weight {
                    take_room(&mut room_bytes, text.len())?;
                }
                items.push(SortItem { element, weight });
            }
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure {
        return Err(error);
    }

    let requested = resolve_limit(options.limit, items.len());
    let order = |one: &SortItem<'_>, other: &SortItem<'_>| {
        if options.descending {
            other.order(one)
        } else {
            one.order(other)
        }
    };
    if requested.is_empty() {
        return Ok(Vec::new());
    }

    // Texts from BY may be equal for different elements, which then keep their order: this needs a
    // stable sort.
    let is_total = !(options.alpha && options.by.is_some());
    if is_total && requested.end < items.len() {
        items.select_nth_unstable_by(requested.end, order);
        items.truncate(requested.end);
    }
    items.sort_by(order);
    items.truncate(requested.end);
    items.drain(..requested.start);
    Ok(items)
}

/// Takes temporary memory from what is left for this command.
fn take_room(room_bytes: &mut usize, bytes: usize) -> Result<(), Error> {
    *room_bytes = room_bytes
        .checked_sub(bytes)
        .ok_or(growth::NO_ROOM_TO_WORK)?;
    Ok(())
}

/// Loads the elements to sort, or only the requested ones if their order is already given.
/// Their memory is taken from `room_bytes`.
fn load<'d>(
    value: ValueRef<'d>,
    options: &SortOptions<'_>,
    room_bytes: &mut usize,
) -> Result<Vec<TextRef<'d>>, Error> {
    const ELEMENT_BYTES: usize = size_of::<TextRef<'_>>() + 2 * size_of::<SortItem<'_>>();
    let mut requested = |len| {
        let range = if options.as_stored {
            resolve_limit(options.limit, len)
        } else {
            0..len
        };
        take_room(room_bytes, range.len() * ELEMENT_BYTES).map(|()| range)
    };

    let is_reverse = options.as_stored && options.descending;
    Ok(match value {
        ValueRef::List(list) => {
            let range = requested(list.len())?;
            let text_of = |element| {
                if let Element::Compressed(_) = element {
                    take_room(room_bytes, element.len())?;
                }
                Ok(TextRef::from(element))
            };
            if is_reverse {
                let elements = list.iter().rev().skip(range.start).take(range.len());
                elements.map(text_of).collect::<Result<_, Error>>()?
            } else {
                let elements = list.iter_from(range.start).take(range.len());
                elements.map(text_of).collect::<Result<_, Error>>()?
            }
        }
        ValueRef::Set(set) => {
            let range = requested(set.len())?;
            set.iter()
                .skip(range.start)
                .take(range.len())
                .map(TextRef::from)
                .collect()
        }
        ValueRef::SortedSet(sorted) => {
            let range = requested(sorted.len())?;
            let first = if is_reverse {
                sorted.len().wrapping_sub(1 + range.start)
            } else {
                range.start
            };
            sorted
                .range(first, range.len(), is_reverse)
                .map(|(member, _)| TextRef::from(member))
                .collect()
        }
        _ => return Err(Error::WrongType),
    })
}

fn weight_of<'d>(
    data: &'d Data<'_>,
    element: &TextRef<'d>,
    options: &SortOptions<'_>,
    lookups: &mut Lookups,
) -> Result<SortWeight<'d>, Error> {
    let found = options.by.map(|by| lookups.find(data, by, element));
    Ok(match found {
        None if options.alpha => SortWeight::Itself,
        Some(text) if options.alpha => SortWeight::Text(text),
        Some(None) => SortWeight::Score(0.0),
        Some(Some(text)) => SortWeight::Score(score(text.bytes())?),
        None => SortWeight::Score(score(element.bytes())?),
    })
}

/// Parses a weight like C's `strtod`: leading blanks are skipped, a NUL byte ends the number, and
/// an empty text is 0.
fn score(text: &[u8]) -> Result<f64, Error> {
    let text = until_nul(text);
    if text.is_empty() {
        return Ok(0.0);
    }
    let blanks = text
        .iter()
        .take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r'))
        .count();
    parse_f64(&text[blanks..]).ok_or(Error::Fixed(
        "ERR One or more scores can't be converted into double",
    ))
}

fn write(
    reply: &mut Reply,
    data: &Data<'_>,
    items: &[SortItem<'_>],
    options: &SortOptions<'_>,
    lookups: &mut Lookups,
) {
    reply.array(items.len() * options.gets.len().max(1));
    for item in items {
        if options.gets.is_empty() {
            reply.bulk(item.element.bytes());
        }
        for &get in &options.gets {
            match lookups.find(data, get, &item.element) {
                Some(text) => reply.bulk(text.bytes()),
                None => reply.null(),
            }
        }
    }
}

/// Returns the list to store. Missing values become empty strings.
///
/// # Errors
/// `OOM` as soon as the store has no room for the list, because GET can repeat a large value for
/// each element.
fn collect(
    cx: &Cx<'_>,
    items: &[SortItem<'_>],
    options: &SortOptions<'_>,
    lookups: &mut Lookups,
    thresholds: &Thresholds,
) -> Result<List, Error> {
    /// The least memory of an element beside its text.
    const ELEMENT_BYTES: usize = 2;
    let mut list = List::new();
    let mut room_bytes = growth::room_bytes(cx);
    let mut push = |text: &[u8]| {
        room_bytes = room_bytes
            .checked_sub(ELEMENT_BYTES + text.len())
            .ok_or(Error::OutOfMemory)?;
        list.push(ListEnd::Right, std::iter::once(text), thresholds);
        Ok::<_, Error>(())
    };

    for item in items {
        if options.gets.is_empty() {
            push(item.element.bytes())?;
        }
        for &get in &options.gets {
            match lookups.find(&cx.data, get, &item.element) {
                Some(text) => push(text.bytes())?,
                None => push(b"")?,
            }
        }
    }
    Ok(list)
}

fn store(cx: &mut Cx<'_>, destination: &[u8], list: List) -> Result<(), Error> {
    let key = cx.data.key(destination);
    let length = list.as_ref().len();
    let result = (length > 0).then_some(Value::List(list));
    cx.store_result(&key, result, EventClass::List, "sortstore")?;
    // Redis counts every element as a change.
    cx.data.dirty += length.saturating_sub(1) as u64;
    cx.reply.integer(length as i64);
    Ok(())
}
