//! Compares a large collection with its copy, one part at a time. The target may have no room for
//! its DUMP.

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
use larder_store::value::{ValueRef, ValueType};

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

    pub(super) fn exists(&mut self) -> anyhow::Result<bool> {
        Ok(self.call("EXISTS", &[])? != OwnedFrame::Integer(0))
    }

    pub(super) fn expires(&mut self) -> anyhow::Result<bool> {
        Ok(matches!(self.call("PTTL", &[])?, OwnedFrame::Integer(0..)))
    }

    /// Whether it has no further elements than these.
    pub(super) fn has_at_most(
        &mut self,
        of_type: ValueType,
        length: usize,
    ) -> anyhow::Result<bool> {
        let command = match of_type {
            ValueType::String => "STRLEN",
            ValueType::List => "LLEN",
            ValueType::Hash => "HLEN",
            ValueType::Set => "SCARD",
            ValueType::SortedSet => "ZCARD",
            ValueType::Stream => "XLEN",
        };
        let reply = self.call(command, &[])?;
        Ok(matches!(reply, OwnedFrame::Integer(own) if own <= length as i64))
    }

    /// Whether it has the elements of a part. `start` elements precede it. The copy may lack the
    /// fields that expire until `horizon_ms`, which moves on.
    pub(super) fn has_part(
        &mut self,
        part: ValueRef<'_>,
        start: usize,
        horizon_ms: impl Fn() -> u64,
    ) -> anyhow::Result<bool> {
        match part {
            // The last part of a stream has only its consumer groups, which are not compared.
            _ if length_of(part) == 0 => Ok(true),
            ValueRef::List(list) => self.has_range(list, start),
            ValueRef::Hash(hash) => self.has_fields(hash, horizon_ms),
            ValueRef::Set(set) => self.has_members(set),
            ValueRef::SortedSet(set) => self.has_scores(set),
            ValueRef::Stream(stream) => self.has_entries(stream),
            ValueRef::Str(_) => Ok(false),
        }
    }

    fn has_range(&mut self, list: ListRef<'_>, start: usize) -> anyhow::Result<bool> {
        let range = [start, start + list.len() - 1].map(|index| index.to_string().into());
        let expected = list.iter().map(|it| OwnedFrame::BulkString(it.to_vec()));
        Ok(self.call("LRANGE", &range)? == OwnedFrame::Array(expected.collect()))
    }

    fn has_fields(
        &mut self,
        hash: HashRef<'_>,
        horizon_ms: impl Fn() -> u64,
    ) -> anyhow::Result<bool> {
        let mut names = Vec::new();
        hash.for_each_field(|name, _, _| names.push(name.to_vec()));
        let OwnedFrame::Array(copies) = self.call("HMGET", &names)? else {
            return Ok(false);
        };

        let horizon_ms = horizon_ms();
        Ok(names.iter().zip(copies).all(|(name, copy)| {
            let value = hash.get(name, horizon_ms);
            value.is_none_or(|value| copy == OwnedFrame::BulkString(value.to_vec()))
        }))
    }

    fn has_members(&mut self, set: SetRef<'_>) -> anyhow::Result<bool> {
        let members = Vec::from_iter(set.iter().map(|member| member.to_vec()));
        let all_found = OwnedFrame::Array(vec![OwnedFrame::Integer(1); members.len()]);
        Ok(self.call("SMISMEMBER", &members)? == all_found)
    }

    fn has_scores(&mut self, set: SortedSetRef<'_>) -> anyhow::Result<bool> {
        let members = Vec::from_iter(set.iter().map(|(member, _)| member.to_vec()));
        let OwnedFrame::Array(copies) = self.call("ZMSCORE", &members)? else {
            return Ok(false);
        };

        let score_of = |reply: &OwnedFrame| match reply {
            OwnedFrame::BulkString(text) => parse_f64(text),
            _ => None,
        };
        let scores = set.iter().map(|(_, score)| Some(score));
        Ok(copies.iter().map(score_of).eq(scores))
    }

    fn has_entries(&mut self, stream: &Stream) -> anyhow::Result<bool> {
        let text_of = |id| IdText::of(id).as_bytes().to_vec();
        let entries = stream.entries();

        let mut expected = Vec::new();
        let mut cursor = entries.cursor(StreamId::MIN, StreamId::MAX, Direction::Forward);
        while let Some(id) = cursor.next_id() {
            let words = std::iter::from_fn(|| cursor.pair()).flat_map(<[_; 2]>::from);
            let words = words.map(|word| OwnedFrame::BulkString(word.to_vec()));
            expected.push(OwnedFrame::Array(vec![
                OwnedFrame::BulkString(text_of(id)),
                OwnedFrame::Array(words.collect()),
            ]));
        }

        let range = [
            entries.meta().first_id,
            entries.last_entry_id().unwrap_or_default(),
        ];
        Ok(self.call("XRANGE", &range.map(text_of))? == OwnedFrame::Array(expected))
    }
}

/// The number of elements, expired fields included.
pub(super) fn length_of(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Str(string) => string.len(),
        ValueRef::List(list) => list.len(),
        ValueRef::Hash(hash) => hash.len(0),
        ValueRef::Set(set) => set.len(),
        ValueRef::SortedSet(set) => set.len(),
        ValueRef::Stream(stream) => stream.entries().length() as usize,
    }
}
