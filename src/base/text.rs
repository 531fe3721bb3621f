//! Numbers and names as people read them, for events, the overview and the command line.

use std::fmt::Write;

/// Bytes of a name that [`printable`] keeps.
const NAME_MAX_BYTES: usize = 120;

/// A name that a client has chosen, safe for a terminal and a log. Bytes other than printable ASCII
/// and letters or digits of UTF-8 become `\xNN`, as in redis-cli. A long name ends with `…`.
pub fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name[..name.len().min(NAME_MAX_BYTES)].utf8_chunks() {
        for char in chunk.valid().chars() {
            if char == ' ' || char.is_ascii_graphic() || char.is_alphanumeric() {
                text.push(char);
            } else {
                escape(char.encode_utf8(&mut [0; 4]).as_bytes(), &mut text);
            }
        }
        escape(chunk.invalid(), &mut text);
    }
    if name.len() > NAME_MAX_BYTES {
        text.push('…');
    }
    text
}

fn escape(bytes: &[u8], text: &mut String) {
    for byte in bytes {
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// A size in powers of 1,024, as in `512 B`, `1.5 GB` or `200 MB`.
pub fn size(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut units = ["B", "KB", "MB", "GB", "TB"].as_slice();
    while value >= 1023.5 && units.len() > 1 {
        value /= 1024.0;
        units = &units[1..];
    }
    format!("{} {}", rounded(value), units[0])
}

/// A count with separators, as in `1,234,567`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A count with a noun whose plural ends in s, as in `1 key` or `1,200 keys`.
pub fn counted(number: u64, noun: &str) -> String {
    format!(
        "{} {noun}{}",
        count(number),
        if number == 1 { "" } else { "s" }
    )
}

/// A count with its noun and the form of a verb that agrees with it, as in `1 slot has` or
/// `5 slots have`.
pub fn counted_with_verb(number: u64, noun: &str, singular: &str, plural: &str) -> String {
    format!(
        "{} {}",
        counted(number, noun),
        if number == 1 { singular } else { plural }
    )
}

/// A duration in its largest unit, as in `40 ms`, `3.2 s`, `5 min`, `2.5 h` or `12 days`.
pub fn duration(ms: u64) -> String {
    let seconds = ms as f64 / 1e3;
    match ms / 1000 {
        0 => format!("{ms} ms"),
        1..120 => format!("{} s", rounded(seconds)),
        120..7200 => format!("{} min", rounded(seconds / 60.0)),
        7200..172_800 => format!("{} h", rounded(seconds / 3600.0)),
        _ => format!("{} days", ms / 86_400_000),
    }
}

/// The time of day in UTC, as in `09:41:07`.
pub fn time_of_day(unix_ms: u64) -> String {
    let seconds = unix_ms / 1000;
    format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60
    )
}

/// A number with one decimal below ten, unless that is zero.
fn rounded(value: f64) -> String {
    let text = if value < 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.0}")
    };
    text.strip_suffix(".0")
        .map_or_else(|| text.clone(), str::to_owned)
}

/// Whether two keys or names are equal. Most are so short that a call of `memcmp` costs more than
/// the comparison.
#[inline(always)]
pub fn same_bytes(left: &[u8], right: &[u8]) -> bool {
    /// Compares the first and the last `N` bytes, which overlap or meet.
    #[inline(always)]
    fn same_ends<const N: usize>(left: &[u8], right: &[u8]) -> bool {
        left.first_chunk::<N>() == right.first_chunk()
            && left.last_chunk::<N>() == right.last_chunk()
    }
    left.len() == right.len()
        && match left.len() {
            8..=16 => same_ends::<8>(left, right),
            17..=32 => same_ends::<16>(left, right),
            2..4 => same_ends::<2>(left, right),
            4..8 => same_ends::<4>(left, right),
            _ => left == right,
        }
}

/// Bytes in Redis's human format, such as `1.50M`.
pub fn human_memory(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "K", "M", "G", "T"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.2}{}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::{count, counted, duration, printable, size, time_of_day};

    #[test]
    fn names_cannot_control_a_terminal() {
        assert_eq!(printable("größe <b>".as_bytes()), "größe <b>");
        assert_eq!(printable(b"a\x1b[2J\n\xff"), "a\\x1b[2J\\x0a\\xff");
        assert_eq!(
            printable("\u{202e}\u{9b}".as_bytes()),
            "\\xe2\\x80\\xae\\xc2\\x9b"
        );
        assert_eq!(printable(&[b'k'; 500]), "k".repeat(120) + "…");
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!(
            [0, 1536, 200 << 20, (1 << 30) - 1].map(size),
            ["0 B", "1.5 KB", "200 MB", "1 GB"]
        );
        assert_eq!([0, 999, 1_234_567].map(count), ["0", "999", "1,234,567"]);
        assert_eq!(
            [counted(1, "key"), counted(1200, "key")],
            ["1 key", "1,200 keys"]
        );
        assert_eq!(
            [40, 3200, 300_000, 864_000_000].map(duration),
            ["40 ms", "3.2 s", "5 min", "10 days"]
        );
        assert_eq!(time_of_day(34_867_000), "09:41:07");
    }

    #[test]
    fn each_byte_counts_in_a_comparison() {
        for length in 0..40 {
            let text: Vec<u8> = (0..length).collect();
            assert!(super::same_bytes(&text, &text.clone()));
            assert!(!super::same_bytes(&text, &[&text[..], &[0]].concat()));
            for at in 0..text.len() {
                let mut other = text.clone();
                other[at] ^= 0x80;
                assert!(!super::same_bytes(&text, &other), "byte {at} of {length}");
            }
        }
    }
}
