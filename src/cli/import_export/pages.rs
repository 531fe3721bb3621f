//! Compares a large collection with its copy, page by page. The target may have no room for its
//! DUMP.

use anyhow::bail;
use redis_protocol::resp2::types::OwnedFrame;

use larder_base::num::parse_f64;
use larder_persistence::redis::replicaof::network::NetworkTarget;
use larder_persistence::redis::replicaof::target::{ImportTarget, Request};
use larder_store::value::hash::HashRef;
use larder_store::value::list::ListRef;
use larder_store::value::set::SetRef;
use larder_store::value::stream::{Direction, IdText, Stream, StreamId};
use larder_store::value::zset::SortedSetRef;

/// Approximate bytes of one page.
const PAGE_BYTES: usize = 256 * 1024;
/// Bytes that an element adds to a page beside its own.
const ELEMENT_BYTES: usize = 32;

/// A key of the target.
pub(super) struct CopiedKey<'a> {
    pub target: &'a mut NetworkTarget,
    pub db: u64,
    pub key: &'a [u8],
}

impl CopiedKey<'_> {
    /// Runs a command on the key. A key of another type gives null.
    fn call(&mut self, name: &str, args: &[Vec<u8>]) -> anyhow::Result<OwnedFrame> {
        let mut words = vec![name.as_bytes(), self.key];
        words.extend(args.iter().map(Vec::as_slice));
        let request = Request::for_key(self.target.spread(), self.db, &words);
        match self.target.run(&[request])?.remove(0) {
            OwnedFrame::Error(text) if text.starts_with("WRONGTYPE") => Ok(OwnedFrame::Null),
            OwnedFrame::Error(text) => bail!("the target refuses to read a key: {text}"),
            reply => Ok(reply),
        }
    }

    pub(super) fn expires(&mut self) -> anyhow::Result<bool> {
        Ok(matches!(self.call("PTTL", &[])?, OwnedFrame::Integer(0..)))
    }

    fn has_length(&mut self, command: &str, length: usize) -> anyhow::Result<bool> {
        Ok(self.call(command, &[])? == OwnedFrame::Integer(length as i64))
    }

    pub(super) fn equals_list(&mut self, list: ListRef<'_>) -> anyhow::Result<bool> {
        let mut start = 0;
        for page in pages(list.iter(), |element| element.len()) {
            let range = [start, start + page.len() - 1].map(|index| index.to_string().into());
            start += page.len();

            let expected = page.iter().map(|it| OwnedFrame::BulkString(it.to_vec()));
            let reply = self.call("LRANGE", &range)?;
            if reply != OwnedFrame::Array(expected.collect()) {
                return Ok(false);
            }
        }
        self.has_length("LLEN", list.len())
    }

    pub(super) fn equals_set(&mut self, set: SetRef<'_>) -> anyhow::Result<bool> {
        for page in pages(set.iter().map(|member| member.to_vec()), Vec::len) {
            let all_found = OwnedFrame::Array(vec![OwnedFrame::Integer(1); page.len()]);
            if self.call("SMISMEMBER", &page)? != all_found {
                return Ok(false);
            }
        }
        self.has_length("SCARD", set.len())
    }

    pub(super) fn equals_sorted_set(&mut self, set: SortedSetRef<'_>) -> anyhow::Result<bool> {
        let score_of = |reply: &OwnedFrame| match reply {
            OwnedFrame::BulkString(text) => parse_f64(text),
            _ => None,
        };

        for page in pages(set.iter(), |(member, _)| member.len()) {
            let members: Vec<_> = page.iter().map(|(member, _)| member.to_vec()).collect();
            let OwnedFrame::Array(copies) = self.call("ZMSCORE", &members)? else {
                return Ok(false);
            };
            let scores = page.iter().map(|(_, score)| Some(*score));
            if !copies.iter().map(score_of).eq(scores) {
                return Ok(false);
            }
        }
        self.has_length("ZCARD", set.len())
    }

    /// Compares the entries, and not the consumer groups.
    pub(super) fn equals_stream(&mut self, stream: &Stream) -> anyhow::Result<bool> {
        let all = stream.entries();
        let mut cursor = all.cursor(StreamId::MIN, StreamId::MAX, Direction::Forward);
        let entries = std::iter::from_fn(|| {
            let id = IdText::of(cursor.next_id()?).as_bytes().to_vec();
            let pairs = std::iter::from_fn(|| cursor.pair());
            let words = pairs.flat_map(|(field, value)| [field.to_vec(), value.to_vec()]);
            Some((id, Vec::from_iter(words)))
        });

        for page in pages(entries, |(_, words)| words.iter().map(Vec::len).sum()) {
            let range = [0, page.len() - 1].map(|at| page[at].0.clone());
            let expected = page.into_iter().map(|(id, words)| {
                let words = words.into_iter().map(OwnedFrame::BulkString).collect();
                OwnedFrame::Array(vec![OwnedFrame::BulkString(id), OwnedFrame::Array(words)])
            });
            if self.call("XRANGE", &range)? != OwnedFrame::Array(expected.collect()) {
                return Ok(false);
            }
        }
        self.has_length("XLEN", all.length() as usize)
    }

    /// The copy may have or lack the fields that expire until `horizon_ms`, which moves on.
    pub(super) fn equals_hash(
        &mut self,
        hash: HashRef<'_>,
        horizon_ms: impl Fn() -> u64,
    ) -> anyhow::Result<bool> {
        let mut fields = Vec::new();
        hash.for_each_unexpired(horizon_ms(), |name, value| fields.push((name, value)));

        for page in pages(fields.into_iter(), |(name, value)| name.len() + value.len()) {
            let names: Vec<_> = page.iter().map(|(name, _)| name.to_vec()).collect();

            let OwnedFrame::Array(copies) = self.call("HMGET", &names)? else {
                return Ok(false);
            };
            for ((name, (_, value)), copy) in names.iter().zip(&page).zip(copies) {
                if copy != OwnedFrame::BulkString(value.to_vec())
                    && hash.get(name, horizon_ms()).is_some()
                {
                    return Ok(false);
                }
            }
        }

        // At time 0 no field has expired.
        let most = hash.len(0) as i64;
        let least = hash.len(horizon_ms()) as i64;
        Ok(
            matches!(self.call("HLEN", &[])?, OwnedFrame::Integer(count) if (least..=most).contains(&count)),
        )
    }
}

/// Groups items into pages, none of which is empty.
fn pages<T>(
    mut items: impl Iterator<Item = T>,
    bytes_of: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        let mut page = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(item) = items.next()
        {
            bytes += bytes_of(&item) + ELEMENT_BYTES;
            page.push(item);
        }
        (!page.is_empty()).then_some(page)
    })
}
