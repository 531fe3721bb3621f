//! Digests of values. Equal contents have equal digests on all nodes, whatever their encoding.

use siphasher::sip::SipHasher13;

use crate::store::value::ValueRef;
use crate::store::value::listpack::Element;

/// Digest of some bytes. `seed` selects the hash function, and `context` is an earlier digest to continue.
pub fn of_bytes(seed: u64, context: u64, bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(seed, context).hash(bytes)
}

/// Digest of the type and all elements of a value, in O(size). It covers neither the TTLs of hash fields nor the
/// consumer groups of a stream.
pub fn of_value(value: ValueRef<'_>, seed: u64, now_ms: u64) -> u64 {
    let mut sum = 0u64;
    for_each_element(value, now_ms, |number, first, second| {
        sum = sum.wrapping_add(of_bytes(seed, of_bytes(seed, number, first), second));
    });
    of_bytes(seed, sum, value.value_type().name().as_bytes())
}

/// Number of bytes that [`of_value`] reads, in O(elements).
pub fn content_bytes(value: ValueRef<'_>, now_ms: u64) -> usize {
    let mut bytes = 0;
    for_each_element(value, now_ms, |_, first, second| bytes += first.len() + second.len());
    bytes
}

/// Visits the elements in any order, each with its position or score and up to two strings.
fn for_each_element(value: ValueRef<'_>, now_ms: u64, mut visit: impl FnMut(u64, &[u8], &[u8])) {
    let mut single =
        |number: u64, element: Element<'_>| element.with_bytes(|bytes| visit(number, bytes, &[]));
    match value {
        ValueRef::Str(bytes) => visit(0, bytes, &[]),
        ValueRef::List(list) => (0..).zip(list.iter()).for_each(|(index, element)| single(index, element)),
        ValueRef::Set(set) => set.iter().for_each(|member| single(0, member)),
        ValueRef::SortedSet(set) => set.iter().for_each(|(member, score)| single(score.to_bits(), member)),
        ValueRef::Hash(hash) => hash.for_each(now_ms, |field, value| {
            field.with_bytes(|field| value.with_bytes(|value| visit(0, field, value)));
        }),
        ValueRef::Stream(stream) => {
            for (id, node) in stream.entries().nodes() {
                visit(id.ms, &id.seq.to_le_bytes(), node.as_pack().bytes());
            }
        }
    }
}
