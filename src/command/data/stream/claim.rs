//! XCLAIM and XAUTOCLAIM: change the consumer of pending entries.
//!
//! A pending entry that was deleted from the stream cannot be claimed. It is removed from the
//! pending entries instead.

use crate::core::context::Cx;
use crate::core::options::Options;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, WRITE};
use crate::core::spec::key_spec::{DELETE, RW, UPDATE};
use crate::data::access::KEY;
use crate::data::stream::{
    ENTRY, consumer_or_new, edit, no_key_or_group, notify_consumer_created, parse_id, parse_start,
    quoted, stream_row, write_entry, write_id,
};
use larder_base::num::parse_i64;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply::Reply;
use larder_resp::reply_schema::Schema;
use larder_store::db::collections::EditOutcome;
use larder_store::value::edit::GroupEditor;
use larder_store::value::stream::{
    ConsumerGroup as Readers, ConsumerId, EntryCursor, Nack, StreamEntries, StreamId,
};

/// Pending entries that XAUTOCLAIM visits for each one that it may claim.
const SCAN_FACTOR: usize = 10;
/// Maximum number of entries that XAUTOCLAIM claims without COUNT.
const COUNT_DEFAULT: usize = 100;
/// The greatest COUNT that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    stream_row("xclaim", xclaim)
        .arity(-6)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | UPDATE)])
        .tips(&["nondeterministic_output"])
        .since("5.0.0")
        .complexity("O(log(N)) for each ID, where N is the number of pending entries.")
        .summary("Changes the consumer of pending entries and returns them.")
        .args(&[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::string("consumer"),
            Arg::string("min-idle-time"),
            Arg::string("id").multiple(),
            Arg::integer("ms").token("IDLE").optional(),
            Arg::unix_time("unix-time-milliseconds").token("TIME").optional(),
            Arg::integer("count").token("RETRYCOUNT").optional(),
            Arg::flag("force", "FORCE").optional(),
            JUST_ID,
            Arg::string("lastid").token("LASTID").optional(),
        ])
        .reply(CLAIMED)
        .finish(),
    stream_row("xautoclaim", xautoclaim)
        .arity(-6)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | DELETE)])
        .tips(&["nondeterministic_output"])
        .since("6.2.0")
        .complexity("O(N*log(M)) where N is the `COUNT` and M is the number of pending entries.")
        .summary(
            "Changes the consumer of entries that have been pending for a minimum time, and returns them.",
        )
        .history(&[(
            "7.0.0",
            "Added the IDs of deleted entries to the reply, and removed them from the pending entries.",
        )])
        .args(&[
            Arg::key("key", 0),
            Arg::string("group"),
            Arg::string("consumer"),
            Arg::string("min-idle-time"),
            Arg::string("start"),
            Arg::integer("count").token("COUNT").optional(),
            JUST_ID,
        ])
        .reply(Schema::Tuple(&[Schema::Bulk, CLAIMED, Schema::Array(&Schema::Bulk)]))
        .finish(),
];

const JUST_ID: Arg = Arg::flag("justid", "JUSTID").optional();
const CLAIMED: Schema = Schema::OneOf(&[Schema::Array(&ENTRY), Schema::Array(&Schema::Bulk)]);

/// The options of XCLAIM and XAUTOCLAIM.
struct ClaimOptions {
    /// Minimum time since the last delivery.
    min_idle_ms: u64,
    /// Unix time in ms that is recorded as the last delivery.
    delivery_ms: u64,
    /// The new number of deliveries, if it is set explicitly.
    deliveries: Option<u64>,
    /// Creates pending entries for IDs that have none.
    force: bool,
    /// Replies with IDs only, and does not count the delivery.
    just_id: bool,
    /// The group's last delivered ID advances to this one.
    last_id: StreamId,
    now_ms: u64,
}

impl ClaimOptions {
    /// Creates the options with the minimum idle time of a request, or returns `refusal` if that is
    /// no integer.
    fn new(args: Args<'_>, now_ms: u64, refusal: &'static str) -> Result<Self, Error> {
        let min_idle_ms = parse_i64(&args[4]).ok_or(Error::Fixed(refusal))?;
        Ok(Self {
            min_idle_ms: min_idle_ms.max(0) as u64,
            delivery_ms: now_ms,
            deliveries: None,
            force: false,
            just_id: false,
            last_id: StreamId::MIN,
            now_ms,
        })
    }

    /// Parses the options after the IDs of XCLAIM.
    fn parse_options(&mut self, args: Args<'_>) -> Result<(), Error> {
        let mut options = args.iter();
        let number = |text: &[u8], refusal| parse_i64(text).ok_or(Error::Fixed(refusal));
        while let Some(word) = options.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if is(b"force") {
                self.force = true;
            } else if is(b"justid") {
                self.just_id = true;
            } else if is(b"idle")
                && let Some(text) = options.next()
            {
                let idle_ms = number(text, "ERR Invalid IDLE option argument for XCLAIM")?;
                self.set_delivery_time((self.now_ms as i64).wrapping_sub(idle_ms));
            } else if is(b"time")
                && let Some(text) = options.next()
            {
                let at_ms = number(text, "ERR Invalid TIME option argument for XCLAIM")?;
                self.set_delivery_time(at_ms);
            } else if is(b"retrycount")
                && let Some(text) = options.next()
            {
                let count = number(text, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                self.deliveries = u64::try_from(count).ok();
            } else if is(b"lastid")
                && let Some(text) = options.next()
            {
                self.last_id = parse_id(text)?;
            } else {
                let word = quoted(word);
                return Err(Error::err(format!("Unrecognized XCLAIM option '{word}'")));
            }
        }
        Ok(())
    }

    /// Sets the time of the last delivery. A time in the future counts as now.
    fn set_delivery_time(&mut self, at_ms: i64) {
        self.delivery_ms = u64::try_from(at_ms).map_or(self.now_ms, |at_ms| at_ms.min(self.now_ms));
    }

    fn is_idle(&self, nack: &Nack) -> bool {
        self.now_ms.saturating_sub(nack.delivery_ms) >= self.min_idle_ms
    }
}

#[derive(Default)]
struct ClaimOutcome {
    created: bool,
    /// Number of entries that were claimed or removed, plus 1 if the group's last ID changed.
    changes: u64,
}

impl ClaimOutcome {
    fn into_edited(self) -> EditOutcome<Result<Self, Error>> {
        EditOutcome::changed_if(self.created || self.changes > 0, Ok(self)).preserve_watches()
    }
}

/// Assigns an entry to the consumer and writes it.
fn claim_entry(
    reply: &mut Reply,
    group: &mut GroupEditor<'_, '_>,
    id: StreamId,
    cursor: &mut EntryCursor<'_>,
    nack: Option<Nack>,
    consumer: ConsumerId,
    claim: &ClaimOptions,
) {
    let counted = nack
        .map_or(1, |nack| nack.deliveries)
        .wrapping_add(u64::from(!claim.just_id));
    let deliveries = claim.deliveries.unwrap_or(counted);
    group.assign(
        id,
        Nack {
            delivery_ms: claim.delivery_ms,
            deliveries,
            consumer,
        },
    );
    group.set_active(consumer, claim.now_ms);

    if claim.just_id {
        write_id(reply, id);
    } else {
        write_entry(reply, id, cursor);
    }
}

/// Edits the group of a command that claims entries. Counts the changes, and reports a new
/// consumer.
///
/// # Errors
/// `NOGROUP`, or the error of `claim`, which has then changed nothing.
fn edit_claims(
    cx: &mut Cx<'_>,
    args: Args<'_>,
    claim: impl FnOnce(
        &mut Reply,
        &StreamEntries,
        &mut GroupEditor<'_, '_>,
    ) -> Result<ClaimOutcome, Error>,
) -> Result<(), Error> {
    let group = &args[2];
    let key = cx.data.key(&args[1]);
    let reply = &mut *cx.reply;
    if cx.data.find_for_update(&key).is_none() {
        return Err(no_key_or_group(key.bytes, group));
    }

    let (outcome, _) = edit(&mut cx.data, &key, |stream| {
        let edited = stream.edit_group(group, |log, group| match claim(reply, log, group) {
            Ok(outcome) => outcome.into_edited(),
            Err(error) => EditOutcome::unchanged(Err(error)),
        });
        edited.unwrap_or_else(|| EditOutcome::unchanged(Err(no_key_or_group(key.bytes, group))))
    })?;

    let outcome = outcome?;
    if outcome.created {
        notify_consumer_created(&mut cx.data, key.bytes);
    }
    cx.data.dirty += outcome.changes;
    Ok(())
}

fn xclaim(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let now_ms = cx.now_ms;
    edit_claims(cx, args, |reply, log, group| {
        let (claim, ids) = parse_xclaim(args, now_ms)?;
        Ok(claim_ids(reply, log, group, &args[3], ids, &claim))
    })
}

/// Parses the options and the IDs: all arguments that are valid IDs, up to the first option.
fn parse_xclaim(
    args: Args<'_>,
    now_ms: u64,
) -> Result<(ClaimOptions, impl Iterator<Item = StreamId>), Error> {
    let refusal = "ERR Invalid min-idle-time argument for XCLAIM";
    let mut claim = ClaimOptions::new(args, now_ms, refusal)?;
    let ids = args
        .from_index(5)
        .iter()
        .map_while(|text| parse_id(text).ok());
    claim.parse_options(args.from_index(5 + ids.clone().count()))?;
    Ok((claim, ids))
}

fn claim_ids(
    reply: &mut Reply,
    log: &StreamEntries,
    group: &mut GroupEditor<'_, '_>,
    consumer: &[u8],
    ids: impl Iterator<Item = StreamId>,
    claim: &ClaimOptions,
) -> ClaimOutcome {
    let mut outcome = ClaimOutcome::default();
    outcome.changes += u64::from(group.raise_last_id(claim.last_id));

    let mark = reply.deferred_array();
    let mut written = 0;
    if let Some((consumer, created)) = consumer_or_new(group, consumer, claim.now_ms) {
        outcome.created = created;
        for id in ids {
            let nack = group.nack(id);
            let mut cursor = log.cursor_at(id);
            if cursor.next_id().is_none() {
                outcome.changes += u64::from(group.acknowledge(id));
                continue;
            }

            let is_claimable = match &nack {
                Some(nack) => claim.is_idle(nack),
                None => claim.force,
            };
            if is_claimable {
                claim_entry(reply, group, id, &mut cursor, nack, consumer, claim);
                outcome.changes += 1;
                written += 1;
            }
        }
    }

    reply.close_array(mark, written);
    outcome
}

/// Parses the options, the first ID, and the maximum number of entries.
fn parse_xautoclaim(args: Args<'_>, now_ms: u64) -> Result<(ClaimOptions, StreamId, usize), Error> {
    let refusal = "ERR Invalid min-idle-time argument for XAUTOCLAIM";
    let mut claim = ClaimOptions::new(args, now_ms, refusal)?;
    let start = parse_start(&args[5])?;
    let mut count = COUNT_DEFAULT;
    let mut options = Options::new(args.from_index(6));
    while let Some(name) = options.next_name() {
        match name.as_bytes() {
            b"count" => {
                let number =
                    parse_i64(options.value()?).filter(|number| (1..=COUNT_MAX).contains(number));
                count = number.ok_or(Error::Fixed("ERR COUNT must be > 0"))? as usize;
            }
            b"justid" => claim.just_id = true,
            _ => return Err(Error::Syntax),
        }
    }
    Ok((claim, start, count))
}

fn xautoclaim(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let (claim, start, count) = parse_xautoclaim(args, cx.now_ms)?;
    edit_claims(cx, args, |reply, log, group| {
        Ok(claim_from(
            reply, log, group, &args[3], start, count, &claim,
        ))
    })
}

/// Claims up to `count` pending entries from `start` on. Deleted ones count, too.
fn claim_from(
    reply: &mut Reply,
    log: &StreamEntries,
    group: &mut GroupEditor<'_, '_>,
    consumer: &[u8],
    start: StreamId,
    count: usize,
    claim: &ClaimOptions,
) -> ClaimOutcome {
    let mut outcome = ClaimOutcome::default();
    let mark = reply.mark();
    let mut written = 0;
    let mut deleted = Vec::new();
    let mut from = Some(start);

    if let Some((consumer, created)) = consumer_or_new(group, consumer, claim.now_ms) {
        outcome.created = created;
        let mut remaining_visits = count.saturating_mul(SCAN_FACTOR);
        while remaining_visits > 0 && written + deleted.len() < count {
            remaining_visits -= 1;
            let Some((id, nack)) = next_pending(group, from) else {
                from = None;
                break;
            };
            from = id.next();

            let mut cursor = log.cursor_at(id);
            if cursor.next_id().is_none() {
                group.acknowledge(id);
                deleted.push(id);
            } else if claim.is_idle(&nack) {
                claim_entry(reply, group, id, &mut cursor, Some(nack), consumer, claim);
                written += 1;
            }
        }
    }
    outcome.changes = (written + deleted.len()) as u64;

    // The next ID precedes the claimed entries in the reply, but is known only now.
    let claimed = reply.split_off(mark);
    reply.array(3);
    write_id(
        reply,
        next_pending(group, from)
            .map(|(id, _)| id)
            .unwrap_or_default(),
    );
    reply.array(written);
    reply.append(claimed);
    reply.array(deleted.len());
    for id in deleted {
        write_id(reply, id);
    }
    outcome
}

/// Returns the first pending entry from `from` on.
fn next_pending(group: &Readers, from: Option<StreamId>) -> Option<(StreamId, Nack)> {
    group
        .pending_from(from?)
        .next()
        .map(|(id, nack)| (id, *nack))
}
