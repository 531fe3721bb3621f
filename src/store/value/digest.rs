//! Digests of values. Equal contents have equal digests on all nodes, whatever their encoding.

use siphasher::sip::SipHasher13;

use crate::value::ValueRef;
use crate::value::listpack::Element;
use crate::value::stream::cursor::Direction;
use crate::value::stream::id::StreamId;

/// Bytes that one part of a large value reads: about 100 µs. Of a single longer element, only this
/// many count.
const PART_BYTES: usize = 128 * 1024;
/// Cost of an element beyond its bytes.
pub(crate) const ELEMENT_COST_BYTES: usize = 128;
/// Elements that a part takes from a hash table at a time.
const SCANNED_ELEMENTS: usize = 16;

/// Digest of some bytes. `seed` selects the hash function, and `context` is an earlier digest to
/// continue.
pub fn of_bytes(seed: u64, context: u64, bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(seed, context).hash(bytes)
}

/// Digest of the type and all elements of a value, in O(size). It covers neither the TTLs of hash
/// fields nor the consumer groups of a stream.
pub fn of_value(value: ValueRef<'_>, seed: u64, now_ms: u64) -> u64 {
    let mut sum = 0u64;
    for_each_element(value, now_ms, |number, first, second| {
        sum = sum.wrapping_add(of_bytes(seed, of_bytes(seed, number, first), second));
    });
    of_bytes(seed, sum, value.value_type().name().as_bytes())
}

/// As [`of_value`], with the TTLs of hash fields and the consumer groups of a stream. It does not
/// depend on how the entries of a stream are divided into nodes, so it also compares values that
/// different programs have built.
pub fn of_whole_value(value: ValueRef<'_>, seed: u64) -> u64 {
    let chain = |context: u64, element: Element<'_>| {
        element.with_bytes(|bytes| of_bytes(seed, context, bytes))
    };
    let mut sum = 0u64;
    match value {
        ValueRef::Hash(hash) => hash.for_each_field(|field, value, expires_at_ms| {
            sum = sum.wrapping_add(chain(chain(expires_at_ms.unwrap_or(0), field), value));
        }),
        ValueRef::Stream(stream) => {
            sum = of_bytes(seed, sum, &stream.entries().meta().last_id.to_bytes());
            let mut entries =
                stream
                    .entries()
                    .cursor(StreamId::MIN, StreamId::MAX, Direction::Forward);
            while let Some(id) = entries.next_id() {
                sum = of_bytes(seed, sum, &id.to_bytes());
                while let Some((field, value)) = entries.pair() {
                    sum = chain(chain(sum, field), value);
                }
            }

            for (name, group) in stream.groups() {
                sum = of_bytes(seed, of_bytes(seed, sum, name), &group.last_id().to_bytes());
                // Redis does not log every change of a delivery count, so those do not count.
                for (id, _) in group.pending_from(StreamId::MIN) {
                    sum = of_bytes(seed, sum, &id.to_bytes());
                }
                for consumer in group.consumers() {
                    for id in consumer.pending_from(StreamId::MIN) {
                        sum = of_bytes(seed, of_bytes(seed, sum, consumer.name()), &id.to_bytes());
                    }
                }
            }
        }
        _ => return of_value(value, seed, 0),
    }
    of_bytes(seed, sum, value.value_type().name().as_bytes())
}

/// Number of bytes that [`of_value`] reads, in O(elements).
pub(crate) fn content_bytes(value: ValueRef<'_>, now_ms: u64) -> usize {
    let mut bytes = 0;
    for_each_element(value, now_ms, |_, first, second| {
        bytes += first.len() + second.len()
    });
    bytes
}

/// Visits the elements in any order, each with its position or score and up to two strings.
fn for_each_element(value: ValueRef<'_>, now_ms: u64, mut visit: impl FnMut(u64, &[u8], &[u8])) {
    let mut single =
        |number: u64, element: Element<'_>| element.with_bytes(|bytes| visit(number, bytes, &[]));
    match value {
        ValueRef::Str(bytes) => visit(0, bytes, &[]),
        ValueRef::List(list) => {
            for (index, element) in (0..).zip(list.iter()) {
                single(index, element);
            }
        }
        ValueRef::Set(set) => {
            for member in set.iter() {
                single(0, member);
            }
        }
        ValueRef::SortedSet(set) => {
            for (member, score) in set.iter() {
                single(score_bits(score), member);
            }
        }
        ValueRef::Hash(hash) => hash.for_each_unexpired(now_ms, |field, value| {
            field.with_bytes(|field| value.with_bytes(|value| visit(0, field, value)));
        }),
        ValueRef::Stream(stream) => {
            // Each node divides the entries by its own thresholds.
            let all = stream.entries();
            let mut entries = all.cursor(StreamId::MIN, StreamId::MAX, Direction::Forward);
            while let Some(id) = entries.next_id() {
                let mut number = of_bytes(0, 0, &id.to_bytes());
                while let Some((field, value)) = entries.pair() {
                    field.with_bytes(|field| value.with_bytes(|value| visit(number, field, value)));
                    number = number.wrapping_add(1);
                }
            }
        }
    }
}

/// The bits of a score. Some encodings store -0 as 0.
fn score_bits(score: f64) -> u64 {
    (score + 0.0).to_bits()
}

/// Digest of a value that is too large for one hold of a lock. It is meaningless if the value
/// changes between two parts.
#[derive(Debug)]
pub struct StepwiseDigest {
    seed: u64,
    /// Offset, rank or SCAN cursor of the next part.
    next: u64,
    /// Length of the value at the start. The digest ends there, even if clients append faster than
    /// it reads.
    length: u64,
    /// The next entry of a stream.
    next_id: StreamId,
    /// Cost of the present part.
    bytes: usize,
    /// The digest of the parts so far. It does not depend on their bounds.
    pub sum: u64,
}

impl StepwiseDigest {
    /// `seed` selects the hash function. `length` is the number of elements, or of bytes in a
    /// string.
    pub fn new(seed: u64, length: usize) -> Self {
        Self {
            seed,
            next: 0,
            length: length as u64,
            next_id: StreamId::MIN,
            bytes: 0,
            sum: 0,
        }
    }

    /// The cost of the last part in bytes, with [`ELEMENT_COST_BYTES`] for each element.
    pub(crate) fn part_cost_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the next part of the value. Returns whether more parts follow.
    pub fn add_part(&mut self, value: ValueRef<'_>, now_ms: u64) -> bool {
        let from = self.next as usize;
        self.bytes = 0;
        match value {
            ValueRef::Str(bytes) => {
                let part = bytes.get(from..).unwrap_or_default();
                self.add(
                    self.next,
                    Element::Bytes(&part[..part.len().min(PART_BYTES)]),
                );
                self.next += PART_BYTES as u64;
                self.next < self.length
            }
            ValueRef::List(list) => {
                from < list.len()
                    && self.add_by_rank(list.iter_from(from).map(|element| (element, 0.0)))
            }
            ValueRef::SortedSet(set) => {
                from < set.len() && self.add_by_rank(set.range(from, usize::MAX, false))
            }
            ValueRef::Set(set) => self.add_by_scan(|digest| {
                set.scan(digest.next, SCANNED_ELEMENTS, |member| {
                    digest.add(0, member)
                })
            }),
            ValueRef::Hash(hash) => self.add_by_scan(|digest| {
                hash.scan(digest.next, SCANNED_ELEMENTS, now_ms, |field, value| {
                    digest.add_pair(0, field, value)
                })
            }),
            ValueRef::Stream(stream) => {
                let mut entries =
                    stream
                        .entries()
                        .cursor(self.next_id, StreamId::MAX, Direction::Forward);
                while let Some(id) = entries.next_id() {
                    if self.bytes >= PART_BYTES {
                        self.next_id = id;
                        return self.next < self.length;
                    }

                    self.next += 1;
                    let context = of_bytes(self.seed, 0, &id.to_bytes());
                    while let Some((field, value)) = entries.pair() {
                        self.add_pair(context, field, value);
                    }
                }
                false
            }
        }
    }

    fn add_by_rank<'a>(&mut self, mut elements: impl Iterator<Item = (Element<'a>, f64)>) -> bool {
        elements.any(|(element, score)| {
            self.add(self.next ^ score_bits(score), element);
            self.next += 1;
            self.bytes >= PART_BYTES
        }) && self.next < self.length
    }

    fn add_by_scan(&mut self, scan: impl Fn(&mut Self) -> u64) -> bool {
        loop {
            self.next = scan(self);
            if self.next == 0 || self.bytes >= PART_BYTES {
                return self.next != 0;
            }
        }
    }

    fn add_pair(&mut self, context: u64, field: Element<'_>, value: Element<'_>) {
        let context = self.hash_element(context, field);
        self.add(context, value);
    }

    fn add(&mut self, context: u64, element: Element<'_>) {
        self.sum = self.hash_element(context, element).wrapping_add(self.sum);
    }

    fn hash_element(&mut self, context: u64, element: Element<'_>) -> u64 {
        element.with_bytes(|bytes| {
            let read = &bytes[..bytes.len().min(PART_BYTES)];
            self.bytes += read.len() + ELEMENT_COST_BYTES;
            of_bytes(self.seed ^ bytes.len() as u64, context, read)
        })
    }
}
