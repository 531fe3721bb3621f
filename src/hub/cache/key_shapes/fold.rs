//! The shape of a key: its name with `*` in place of numbers, hashes and UUIDs.
//!
//! Each part between colons is folded separately. In an ordinary part, only the numbers are:
//! `page-17` becomes `page-*`. A part with something random in it keeps only its words, because a
//! random text may have any punctuation.

use crate::stats::top::Name;

/// Bytes of a key that count, and bytes of a shape. Keys that differ only beyond them have the same
/// shape.
const KEY_BYTES_MAX: usize = 512;
const SHAPE_BYTES_MAX: usize = 128;
/// A run of letters and digits is random from the first length on if it is hexadecimal, and from
/// the second in any case.
const HEX_BYTES_MIN: usize = 8;
const RANDOM_BYTES_MIN: usize = 20;
/// A part is random if it has this many [changes](is_change).
const RANDOM_CHANGES_MIN: usize = 4;
/// Shortest word in a random part. Base64 has many short runs that look like words, so with
/// capitals it is longer.
const WORD_BYTES_MIN: usize = 3;
const WORD_AMONG_CAPITALS_BYTES_MIN: usize = 5;

/// Parts of a shape that may be a name.
const NAMED_PARTS_MAX: usize = 6;
/// A key that is only a UUID has no word to tell it from one that is only a hash, so it keeps its
/// dashes.
const UUID_SHAPE: &[u8] = b"*-*-*-*-*";
const UUID_GROUP_BYTES: [usize; 5] = [8, 4, 4, 4, 12];

/// The shapes that differ only in one name, which [`shape_of`] cannot tell from a word:
/// `user:*:banned` for `user:alice:banned`.
pub(crate) struct Family {
    pub text: Name,
    /// The name is only the end of a part, as in `locked_alice`.
    pub is_narrow: bool,
}

/// The families to which a shape may belong. Each keeps a word of it, because it would otherwise
/// have unrelated keys.
pub(crate) fn families_of(shape: &[u8]) -> Vec<Family> {
    let has_word = |text: &[u8]| text.iter().any(u8::is_ascii_alphabetic);
    let mut families = Vec::new();
    let mut start = 0;
    for part in shape.split(|&byte| byte == b':').take(NAMED_PARTS_MAX) {
        let end = start + part.len();
        let last_piece = part
            .iter()
            .rposition(|byte| b"_-/".contains(byte))
            .map(|at| start + at + 1);
        for name_start in last_piece.into_iter().chain([start]) {
            let text = Name::from([&shape[..name_start], b"*", &shape[end..]].concat());
            if has_word(&shape[name_start..end]) && has_word(&text) {
                families.push(Family {
                    text,
                    is_narrow: name_start > start,
                });
            }
        }
        start = end + 1;
    }
    families
}

/// The shape of a key; see the module.
pub(crate) fn shape_of(key: &[u8]) -> Name {
    let groups = key.split(|&byte| byte == b'-');
    if groups.clone().map(<[u8]>::len).eq(UUID_GROUP_BYTES) && groups.clone().all(is_hex) {
        return UUID_SHAPE.into();
    }
    let mut shape = Name::new();
    for part in key[..key.len().min(KEY_BYTES_MAX)].split(|&byte| byte == b':') {
        if is_random(part) {
            keep_words(part, &mut shape);
        } else {
            fold_numbers(part, &mut shape);
        }
        shape.push(b':');
    }
    shape.pop();
    shape.truncate(SHAPE_BYTES_MAX);
    shape
}

/// The runs of letters and digits, each with the byte that follows it. A run may be empty.
fn runs(part: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let pieces = part.split_inclusive(|byte| !byte.is_ascii_alphanumeric());
    pieces.map(|piece| {
        piece.split_at(
            piece
                .iter()
                .take_while(|byte| byte.is_ascii_alphanumeric())
                .count(),
        )
    })
}

fn is_hex(run: &[u8]) -> bool {
    run.iter().all(u8::is_ascii_hexdigit)
}

/// Whether two neighbours are a letter and a digit, or a capital follows a small letter.
fn is_change(pair: &[u8]) -> bool {
    let is_within_run = pair.iter().all(u8::is_ascii_alphanumeric);
    is_within_run && pair[0].is_ascii_digit() != pair[1].is_ascii_digit()
        || pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase()
}

fn is_random(part: &[u8]) -> bool {
    let is_hash =
        |run: &[u8]| run.len() >= RANDOM_BYTES_MIN || run.len() >= HEX_BYTES_MIN && is_hex(run);
    // A long number is folded like a short one, so that both have the same shape.
    let is_number = |run: &[u8]| run.iter().all(u8::is_ascii_digit);
    !part.iter().all(|byte| (b' '..=b'~').contains(byte))
        || runs(part).any(|(run, _)| is_hash(run) && !is_number(run))
        || part.windows(2).filter(|pair| is_change(pair)).count() >= RANDOM_CHANGES_MIN
}

fn keep_words(part: &[u8], shape: &mut Name) {
    let has_capitals = part.iter().any(u8::is_ascii_uppercase);
    let least_bytes = if has_capitals {
        WORD_AMONG_CAPITALS_BYTES_MIN
    } else {
        WORD_BYTES_MIN
    };
    for (run, separator) in runs(part) {
        let is_word = (least_bytes..RANDOM_BYTES_MIN).contains(&run.len())
            && run.iter().all(u8::is_ascii_alphabetic)
            && !is_hex(run)
            && !run.windows(2).any(is_change);
        if is_word {
            shape.extend_from_slice_copy(run);
            shape.extend_from_slice_copy(separator);
        } else {
            push_star(shape);
        }
    }
}

fn fold_numbers(part: &[u8], shape: &mut Name) {
    for (run, separator) in runs(part) {
        let is_hex_number = is_hex(run) && run.iter().any(u8::is_ascii_digit);
        for &byte in run {
            if is_hex_number || byte.is_ascii_digit() {
                push_star(shape);
            } else {
                shape.push(byte);
            }
        }
        shape.extend_from_slice_copy(separator);
    }
}

fn push_star(shape: &mut Name) {
    if shape.last() != Some(&b'*') {
        shape.push(b'*');
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{SHAPE_BYTES_MAX, shape_of};
    use larder_base::rng::Rng;

    #[test]
    fn identifiers_are_folded_and_words_stay() {
        for (key, shape) in [
            ("", ""),
            ("/news", "/news"),
            ("user:17:cart", "user:*:cart"),
            ("feed:12345678901234567890123", "feed:*"),
            ("user17_page-3", "user*_page-*"),
            ("limit:10.0.0.1", "limit:*.*.*.*"),
            ("0b1e7a52-abcd-4f6e-9c1d-3a5b7c9d1e2f", "*-*-*-*-*"),
            ("0b1e7a52abcd4f6e9c1d3a5b7c9d1e2f", "*"),
            (
                "celery-task-meta-0b1e7a52-abcd-4f6e-9c1d-3a5b7c9d1e2f",
                "celery-task-meta-*",
            ),
            (
                "PHPREDIS_SESSION:vkqjhgtrnmplsoiueqrtvbnmkl",
                "PHPREDIS_SESSION:*",
            ),
            (
                "global:Rdbms\\ChronologyProtector:9e107d9d372bb682:v2",
                "global:Rdbms\\ChronologyProtector:*:v*",
            ),
            ("blocked_-Xy3-aB_9kQ2mZ7pL1", "blocked_*"),
            ("page:Köln", "page:*"),
        ] {
            assert_eq!(
                String::from_utf8_lossy(&shape_of(key.as_bytes())),
                shape,
                "{key}"
            );
        }
        assert_eq!(
            shape_of("word:".repeat(10_000).as_bytes()).len(),
            SHAPE_BYTES_MAX
        );
    }

    #[test]
    fn nearly_all_random_tokens_of_a_kind_have_one_shape() {
        let base64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let mut rng = Rng::seeded(1);
        for (alphabet, length) in [
            (&base64[..], 21),
            (base64, 43),
            (&base64[26..62], 26),
            (b"0123456789abcdef", 12),
        ] {
            let mut others = BTreeSet::new();
            for _ in 0..2_000 {
                let token =
                    (0..length).map(|_| alphabet[rng.below(alphabet.len() as u64) as usize]);
                let key: Vec<u8> = b"revoked:".iter().copied().chain(token).collect();
                if *shape_of(&key) != *b"revoked:*" {
                    others.insert(key);
                }
            }
            assert!(
                others.len() <= 40,
                "{} of 2,000 tokens with {length} bytes",
                others.len()
            );
        }
    }
}
