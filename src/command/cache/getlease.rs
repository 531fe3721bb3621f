//! GETLEASE and UNLEASE: a read that chooses the one client which loads a missing, stale or
//! expiring value.
//!
//! The token of a fill lease is a random number. So a token of another node, of an earlier process
//! or of an earlier fill lease is unknown without any agreement. [`fill`](super::fill) checks it
//! for SET.

use crate::cache::fill::{TOKEN_DIGITS, current_fill_lease, fill_lease_of_token, open_fill_lease};
use crate::cache::refresh::is_refresh_time;
use crate::core::context::Cx;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{BLOCKING, FAST, WRITE};
use crate::core::spec::handling::{AckRule, TimeoutArg};
use crate::core::spec::key_spec::{ACCESS, KeySpec, RW, UPDATE};
use crate::core::spec::{CommandGroup, Spec};
use crate::core::wait::blocked::FillWait;
use crate::data::string::{get_string, write_value};
use crate::dispatch::block_client::{self, FillOutcome};
use larder_base::clock::millis;
use larder_base::num::parse_u64;
use larder_hub::cache::key_shapes::WAIT_MAX;
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use larder_store::key::Key;
use larder_store::key_observers::fill_leases::{FillLease, Grant};
use larder_store::key_observers::fill_registry::FILL_LEASE_KEY_BYTES_MAX;

/// Length of a fill lease without the option LEASE.
const FILL_LEASE_MS: u64 = 5_000;
/// Largest value of LEASE and WAIT.
const TIME_MAX_MS: u64 = 600_000;

/// Rows of the command table. Both commands count as writes: only a primary has fill leases, and a
/// user who cannot fill a key must not keep others from it. Replicas get nothing of them, so their
/// replies do not wait.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec::new("getlease", getlease)
        .arity(-2)
        .flags(WRITE | BLOCKING | FAST)
        .keys(&[KeySpec::at(1)
            .flags(RW | ACCESS | UPDATE)
            .notes("The command may take the key's fill lease.")])
        .blocking(WaitKind::Fill, TimeoutArg::Option(wait_position))
        .acks(AckRule::Async)
        .idempotent()
        .group(CommandGroup::String)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns the state and the value of a key, and a token if the caller should load the value.")
        .args(&[
            Arg::key("key", 0),
            Arg::integer("lease-milliseconds").token("LEASE").optional(),
            Arg::integer("wait-milliseconds").token("WAIT").optional(),
        ])
        .reply(Schema::Tuple(&[Schema::Bulk, Schema::BulkOrNull, Schema::BulkOrNull]))
        .finish(),
    Spec::new("unlease", unlease)
        .arity(3)
        .flags(WRITE | FAST)
        .keys(&[KeySpec::at(1).flags(RW | UPDATE)])
        .acks(AckRule::Async)
        .idempotent()
        .group(CommandGroup::String)
        .since("1.0.0")
        .complexity("O(1).")
        .summary("Returns a fill lease of GETLEASE without a value, so that another client can load the key.")
        .args(&[Arg::key("key", 0), Arg::string("token")])
        .reply(Schema::Integer)
        .finish(),
];

/// The options of GETLEASE.
struct GetleaseOptions {
    fill_lease_ms: u64,
    wait_ms: u64,
}

impl GetleaseOptions {
    /// Parses the words after the key. The last value of a repeated option counts.
    fn parse(words: Args<'_>) -> Result<Self, Error> {
        let mut options = Self {
            fill_lease_ms: FILL_LEASE_MS,
            wait_ms: 0,
        };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let number = words.next().ok_or(Error::Syntax)?;
            if word.eq_ignore_ascii_case(b"lease") {
                options.fill_lease_ms = parse_time_ms("LEASE", number, 1)?;
            } else if word.eq_ignore_ascii_case(b"wait") {
                options.wait_ms = parse_time_ms("WAIT", number, 0)?;
            } else {
                return Err(Error::Syntax);
            }
        }
        Ok(options)
    }
}

fn parse_time_ms(option: &str, number: &[u8], least_ms: u64) -> Result<u64, Error> {
    let time_ms = parse_u64(number).filter(|time_ms| (least_ms..=TIME_MAX_MS).contains(time_ms));
    time_ms.ok_or_else(|| {
        Error::err(format!(
            "{option} must be between {least_ms} and {TIME_MAX_MS} milliseconds"
        ))
    })
}

/// Returns the position of the time after WAIT.
fn wait_position(args: Args<'_>) -> Option<usize> {
    (3..args.len())
        .step_by(2)
        .rfind(|&at| args[at - 1].eq_ignore_ascii_case(b"wait"))
}

fn getlease(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let options = GetleaseOptions::parse(args.from_index(2))?;
    if args[1].len() > FILL_LEASE_KEY_BYTES_MAX {
        return Err(Error::err(format!(
            "a key with a fill lease can have at most {FILL_LEASE_KEY_BYTES_MAX} bytes"
        )));
    }

    if block_client::has_waited(cx) {
        cx.data.stop_counting_reads();
    }

    let key = cx.data.key(&args[1]);
    let now_ms = cx.now_ms;
    let open = current_fill_lease(cx.data.db(&key), &key, now_ms).copied();
    // A reader under GUARD has not promised a fill, so its fill lease does not keep this caller
    // from loading a missing value.
    let promised = open.filter(|fill_lease| matches!(fill_lease.terms.grant, Grant::Token(_)));
    if let Some(fill_lease) = promised
        && waits_for_holder(cx, &key, &fill_lease, options.wait_ms)?
    {
        // The miss counts when the client blocks. After a provisional reply, the gateway sends the
        // request again.
        if cx.pending_wait.is_some() {
            cx.data.get(&key);
        }
        return Ok(());
    }

    let fresh = get_string(cx, &key)?;
    let rule = cx.data.rule(key.bytes);
    let db = cx.data.db(&key);
    let found = fresh.or_else(|| db.peek_stale(&key, now_ms));
    let gets_fill_lease = match fresh {
        Some(fresh) => open.is_none() && is_refresh_time(db, fresh, now_ms),
        None => promised.is_none(),
    };

    cx.reply.array(3);
    cx.reply.bulk_str(match (fresh, found) {
        (Some(_), _) => "hit",
        (None, Some(_)) => "stale",
        (None, None) => "miss",
    });
    write_value(cx.reply, db, found);

    if block_client::has_waited(cx) {
        // A waiter that gets the fill lease has not timed out: it is the only one to load.
        cx.count_wait(
            rule,
            (found.is_none() && !gets_fill_lease).then_some(options.wait_ms),
        );
    }

    if !gets_fill_lease {
        // A stale value, or one from another client's fill, saves this caller a load of its own.
        if found.is_some() && (fresh.is_none() || block_client::has_waited(cx)) {
            cx.worker.stats.saved_loads.add(1);
        }
        cx.reply.null();
        return Ok(());
    }

    let token = cx.worker.rng.next_u64();
    open_fill_lease(
        cx,
        &key,
        Grant::Token(token),
        options.fill_lease_ms,
        millis(WAIT_MAX),
    );
    cx.reply
        .bulk_display(format_args!("{token:0TOKEN_DIGITS$x}"));
    if let (Some(rule), Some(_)) = (rule, fresh) {
        rule.stats.early_refreshes.increment();
    }
    Ok(())
}

/// Makes a caller wait that would get neither a value nor a token. Returns whether that has ended
/// the request.
fn waits_for_holder(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    fill_lease: &FillLease,
    wait_ms: u64,
) -> Result<bool, Error> {
    let db = cx.data.db(key);
    if wait_ms == 0
        || db.peek_live(key, cx.now_ms).is_some()
        || db.peek_stale(key, cx.now_ms).is_some()
    {
        return Ok(false);
    }

    // If the holder has died, a waiter takes over at the end of the fill lease.
    let fill = FillWait {
        recheck_ms: fill_lease.terms.period.end_ms(),
        ends_at_input: false,
    };
    let outcome = block_client::wait_for_fill(cx, &[key.bytes], wait_ms, fill)?;
    if outcome == FillOutcome::Provisional {
        cx.reply.array(3);
        cx.reply.bulk_str("miss");
        cx.reply.null();
        cx.reply.null();
    }
    Ok(outcome != FillOutcome::Unawaited)
}

fn unlease(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let db = cx.data.db(&key);
    let is_held = fill_lease_of_token(db, &key, &args[2], cx.now_ms).is_some();
    if is_held {
        db.fill_leases().close(key.bytes);
    }
    cx.reply.integer(i64::from(is_held));
    Ok(())
}
