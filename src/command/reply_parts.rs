//! Parts that the replies of many commands have: the fields of a map, and arrays of strings.

use larder_resp::reply::Reply;

/// Writes a field of a map whose value is a bulk string.
pub(crate) fn write_text(reply: &mut Reply, name: &str, text: impl AsRef<[u8]>) {
    reply.bulk_str(name);
    reply.bulk(text.as_ref());
}

/// Writes a field of a map whose value is an integer.
pub(crate) fn write_integer(reply: &mut Reply, name: &str, number: i64) {
    reply.bulk_str(name);
    reply.integer(number);
}

/// As [`write_integer`], with null for a number that is missing.
pub(crate) fn write_optional(reply: &mut Reply, name: &str, number: Option<u64>) {
    reply.bulk_str(name);
    match number {
        Some(number) => reply.integer(number as i64),
        None => reply.null(),
    }
}

/// Writes an array of bulk strings.
pub(crate) fn write_strings(reply: &mut Reply, strings: &[impl AsRef<[u8]>]) {
    reply.array(strings.len());
    for string in strings {
        reply.bulk(string.as_ref());
    }
}
