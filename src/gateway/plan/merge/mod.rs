//! Merges the replies of several nodes into one. Elements are copied as raw bytes, not decoded.
//! With most rules the first error becomes the reply.

mod reports;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;

use super::transaction::{ReplySource, write_replies};
use larder_base::num::parse_i64;
use larder_base::rng::Rng;
use larder_base::sort::ColdSort;
use larder_command::core::spec::handling::ReportMerge;
use larder_hub::stats::usage::HOT_KEYS_MAX;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_framing::{ReplyFramer, parse_array_header};

/// Error for replies that cannot be merged.
pub(super) const UNEXPECTED_REPLY: Error =
    Error::Fixed("ERR another node sent an unexpected reply");

/// Rule by which the replies of several nodes become one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MergeRule {
    /// Forwards the only reply.
    AsIs,
    Sum,
    /// The smallest of the replies to WAIT.
    FewestReplicas,
    /// Replies OK if all parts did.
    AllOk,
    /// As `AllOk`, but a node that is down counts as an error.
    Settings,
    /// Replies OK to a flush, whose parts are numbers of keys.
    Flushed,
    /// Replies OK if one part did. Any other error takes precedence over NOTBUSY.
    AnyOk,
    /// Takes array elements in this order of parts.
    Reorder(Vec<u16>),
    Concat,
    /// Concatenates arrays without duplicates.
    Union,
    /// Adds the numbers of `name, number` arrays, which must have equal names.
    SumByName,
    /// Keeps the keys with the most requests, of replies to HOTKEYS GET.
    HotKeys,
    /// Adds the numbers of each database, of replies to `INFO keyspace`.
    Keyspace,
    /// Combines reports about the nodes. `count` is the number that the request has first.
    Report {
        report: ReportMerge,
        count: Option<i64>,
    },
    /// Picks one of the keys, weighted by the key count before it.
    RandomKey,
    /// Forwards the only reply, one of SCAN.
    Scan,
    /// Builds the reply to EXEC from the replies to its parts, with one source for each queued
    /// command.
    Transaction(Vec<ReplySource>),
}

impl MergeRule {
    /// Writes the merged reply. `parts` holds complete replies in the plan's order.
    pub(crate) fn write(&self, parts: &[&[u8]], rng: &mut Rng, reply: &mut Reply) {
        let is_error = |part: &&&[u8]| part.first() == Some(&b'-');
        if *self == Self::AnyOk {
            let is_other_error = |part: &&&[u8]| !part.starts_with(b"-NOTBUSY ");
            let ok = parts.iter().find(|part| !is_error(part));
            let answer = ok
                .or_else(|| parts.iter().find(is_other_error))
                .or(parts.first());
            if let Some(answer) = answer {
                reply.relay(answer);
            }
            return;
        }
        if !matches!(self, Self::Transaction(_))
            && let Some(error) = parts.iter().find(is_error)
        {
            return reply.relay(error);
        }
        let mark = reply.mark();
        if self.try_write(parts, rng, reply).is_none() {
            reply.truncate_to(mark);
            reply.error(&UNEXPECTED_REPLY);
        }
    }

    fn try_write(&self, parts: &[&[u8]], rng: &mut Rng, reply: &mut Reply) -> Option<()> {
        match self {
            Self::AsIs | Self::Scan | Self::AllOk | Self::Settings | Self::AnyOk => {
                reply.relay(parts.first()?)
            }
            Self::Flushed => reply.ok(),
            Self::Sum => reply.integer(read_integers(parts)?.iter().sum()),
            Self::FewestReplicas => reply.integer(read_integers(parts)?.into_iter().min()?),
            Self::Reorder(order) => {
                let mut rests = elements_of_each(parts)?;
                reply.array(order.len());
                for &place in order {
                    let rest = rests.get_mut(usize::from(place))?;
                    reply.raw(take_element(rest)?);
                }
            }
            Self::Concat => {
                let heads: Vec<(usize, usize)> = parts
                    .iter()
                    .map(|part| parse_array_header(part))
                    .collect::<Option<_>>()?;
                reply.array(heads.iter().map(|(count, _)| count).sum());
                for (part, (_, at)) in parts.iter().zip(heads) {
                    reply.raw(&part[at..]);
                }
            }
            Self::Union => {
                let mut seen = HashSet::new();
                let mut all = Vec::new();
                for mut rest in elements_of_each(parts)? {
                    while !rest.is_empty() {
                        let element = take_element(&mut rest)?;
                        if seen.insert(element) {
                            all.push(element);
                        }
                    }
                }

                reply.array(all.len());
                for element in all {
                    reply.raw(element);
                }
            }
            Self::SumByName => sum_by_name(parts, reply)?,
            Self::Transaction(sources) => write_replies(sources, parts, rng, reply),
            Self::HotKeys => hot_keys(parts, reply)?,
            Self::Keyspace => keyspace(parts, reply)?,
            Self::Report { report, count } => reports::write(*report, *count, parts, reply)?,
            Self::RandomKey => {
                // Each node has two parts: its DBSIZE, and then its key.
                let counts = read_integers(parts.iter().step_by(2))?;
                let chosen = rng.weighted_index(counts.iter().map(|&count| count.max(0) as u64));
                reply.relay(parts.get(2 * chosen + 1)?);
            }
        }
        Some(())
    }
}

/// Adds the numbers that follow equal names in all parts.
fn sum_by_name(parts: &[&[u8]], reply: &mut Reply) -> Option<()> {
    let (length, _) = parse_array_header(parts.first()?)?;
    let mut rests = elements_of_each(parts)?;

    reply.array(length);
    for _ in 0..length / 2 {
        let mut names = rests
            .iter_mut()
            .map(take_element)
            .collect::<Option<Vec<_>>>()?
            .into_iter();
        let name = names.next()?;
        if names.any(|other| other != name) {
            return None;
        }
        reply.raw(name);

        let numbers: Option<Vec<i64>> = rests
            .iter_mut()
            .map(|rest| take_element(rest).and_then(read_integer))
            .collect();
        reply.integer(numbers?.iter().sum());
    }

    rests.iter().all(|rest| rest.is_empty()).then_some(())
}

/// Each element ends with the rate of its key. Several nodes may have served the key, so equal
/// beginnings are added.
fn hot_keys(parts: &[&[u8]], reply: &mut Reply) -> Option<()> {
    let mut rates: BTreeMap<&[u8], i64> = BTreeMap::new();
    for mut rest in elements_of_each(parts)? {
        while !rest.is_empty() {
            let element = take_element(&mut rest)?;
            let (head, rate) = element.split_at(memchr::memrchr(b':', element)?);
            *rates.entry(head).or_default() += read_integer(rate)?;
        }
    }
    let mut rates = Vec::from_iter(rates);
    rates.cold_sort_by_key(|(_, rate)| Reverse(*rate));
    rates.truncate(HOT_KEYS_MAX);
    reply.array(rates.len());
    for (head, rate) in rates {
        reply.raw(head);
        reply.integer(rate);
    }
    Some(())
}

/// Merges lines such as `db1:keys=5,expires=2,avg_ttl=900,subexpiry=0`.
fn keyspace(parts: &[&[u8]], reply: &mut Reply) -> Option<()> {
    #[derive(Default)]
    struct Sums {
        keys: u128,
        expires: u128,
        ttl_ms: u128,
        subexpiry: u128,
    }

    let mut databases: BTreeMap<u64, Sums> = BTreeMap::new();
    for part in parts {
        for line in str::from_utf8(read_bulk(part)?)
            .ok()?
            .lines()
            .filter(|line| line.starts_with("db"))
        {
            let mut numbers = line
                .split(|letter: char| !letter.is_ascii_digit())
                .filter_map(|text| text.parse::<u64>().ok());
            let sums = databases.entry(numbers.next()?).or_default();
            let mut next = || numbers.next().map(u128::from);
            sums.keys += next()?;
            let expires = next()?;
            sums.expires += expires;
            // A node reports the mean over its keys that expire, so their number is its weight.
            sums.ttl_ms += expires * next()?;
            sums.subexpiry += next()?;
        }
    }

    let mut text = String::from("# Keyspace\r\n");
    for (number, sums) in databases {
        let mean_ms = sums.ttl_ms.checked_div(sums.expires).unwrap_or(0);
        write!(
            text,
            "db{number}:keys={},expires={},avg_ttl={mean_ms},subexpiry={}\r\n",
            sums.keys, sums.expires, sums.subexpiry
        )
        .ok()?;
    }
    reply.verbatim("txt", text.as_bytes());
    Some(())
}

fn read_integers<'a>(parts: impl IntoIterator<Item = &'a &'a [u8]>) -> Option<Vec<i64>> {
    parts.into_iter().map(|part| read_integer(part)).collect()
}

/// Returns the number of an integer reply.
pub(crate) fn read_integer(reply: &[u8]) -> Option<i64> {
    parse_i64(reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?)
}

/// Returns the content of a bulk string.
pub(crate) fn read_bulk(reply: &[u8]) -> Option<&[u8]> {
    let at = memchr::memchr(b'\n', reply)? + 1;
    reply.get(at..)?.strip_suffix(b"\r\n")
}

/// Returns the elements of an array without its header.
fn array_elements(reply: &[u8]) -> Option<&[u8]> {
    parse_array_header(reply).map(|(_, at)| &reply[at..])
}

/// Splits the first reply off `rest`.
pub(super) fn take_element<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = ReplyFramer::with_long_lines().find_end(rest).ok()??;
    let (element, behind) = rest.split_at(length);
    *rest = behind;
    Some(element)
}

/// The elements of each of `parts`, or `None` if one of them is no array.
fn elements_of_each<'a>(parts: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    parts.iter().map(|part| array_elements(part)).collect()
}

#[cfg(test)]
mod tests {
    use super::MergeRule;
    use larder_base::rng::Rng;
    use larder_resp::reply::{Proto, Reply};

    fn merged(rule: &MergeRule, parts: &[&str]) -> String {
        let mut reply = Reply::new(Proto::Resp2);
        let parts: Vec<&[u8]> = parts.iter().map(|part| part.as_bytes()).collect();
        rule.write(&parts, &mut Rng::seeded(1), &mut reply);
        let mut slices = [std::io::IoSlice::new(&[]); 4];
        let filled = reply.slices(&mut slices);
        slices[..filled]
            .iter()
            .map(|slice| String::from_utf8_lossy(slice))
            .collect()
    }

    #[test]
    fn replies_are_merged() {
        for (rule, parts, expected) in [
            (
                MergeRule::Sum,
                &[":2\r\n", ":0\r\n", ":5\r\n"][..],
                ":7\r\n",
            ),
            (MergeRule::AllOk, &["+OK\r\n", "+OK\r\n"], "+OK\r\n"),
            (
                MergeRule::Reorder(vec![0, 1, 0]),
                &["*2\r\n$1\r\na\r\n$-1\r\n", "*1\r\n$1\r\nb\r\n"],
                "*3\r\n$1\r\na\r\n$1\r\nb\r\n$-1\r\n",
            ),
            (
                MergeRule::Concat,
                &["*0\r\n", "*1\r\n$1\r\nk\r\n"],
                "*1\r\n$1\r\nk\r\n",
            ),
            (
                MergeRule::Union,
                &[
                    "*2\r\n$1\r\na\r\n$1\r\nb\r\n",
                    "*0\r\n",
                    "*2\r\n$1\r\nc\r\n$1\r\na\r\n",
                ],
                "*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n",
            ),
            (
                MergeRule::SumByName,
                &[
                    "*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:0\r\n",
                    "*4\r\n$1\r\na\r\n:2\r\n$1\r\nb\r\n:0\r\n",
                ],
                "*4\r\n$1\r\na\r\n:3\r\n$1\r\nb\r\n:0\r\n",
            ),
            (MergeRule::SumByName, &["*0\r\n", "*0\r\n"], "*0\r\n"),
            (
                MergeRule::RandomKey,
                &[":0\r\n", "$-1\r\n", ":3\r\n", "$1\r\nk\r\n"],
                "$1\r\nk\r\n",
            ),
            (MergeRule::RandomKey, &[":0\r\n", "$-1\r\n"], "$-1\r\n"),
            (MergeRule::Sum, &[":2\r\n", "-OOM no\r\n"], "-OOM no\r\n"),
            (
                MergeRule::AnyOk,
                &["-NOTBUSY no\r\n", "+OK\r\n", "-UNKILLABLE it\r\n"],
                "+OK\r\n",
            ),
            (
                MergeRule::AnyOk,
                &["-NOTBUSY no\r\n", "-UNKILLABLE it\r\n"],
                "-UNKILLABLE it\r\n",
            ),
            (
                MergeRule::AnyOk,
                &["-NOTBUSY no\r\n", "-NOTBUSY no\r\n"],
                "-NOTBUSY no\r\n",
            ),
        ] {
            assert_eq!(merged(&rule, parts), expected, "{rule:?} {parts:?}");
        }
    }

    #[test]
    fn unexpected_replies_are_errors() {
        for (rule, parts) in [
            (MergeRule::Sum, &["+OK\r\n"][..]),
            (MergeRule::Reorder(vec![0, 0]), &["*1\r\n:1\r\n"]),
            (MergeRule::Concat, &[":1\r\n"]),
            (MergeRule::Union, &["*1\r\n$1\r\na\r\n", "+OK\r\n"]),
            (
                MergeRule::SumByName,
                &["*2\r\n$1\r\na\r\n:1\r\n", "*2\r\n$1\r\nb\r\n:1\r\n"],
            ),
            (MergeRule::SumByName, &["*2\r\n$1\r\na\r\n:1\r\n", "*0\r\n"]),
            (MergeRule::SumByName, &["*1\r\n:1\r\n"]),
        ] {
            assert!(
                merged(&rule, parts).starts_with("-ERR another node"),
                "{rule:?}"
            );
        }
    }
}
