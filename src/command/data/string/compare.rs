//! Comparisons with the value of a string: DELEX, DELIFEQ, DIGEST, and the conditions that SET
//! shares with DELEX.

use xxhash_rust::xxh3::xxh3_64;

use crate::core::context::Cx;
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::core::spec::flags::{FAST, READONLY, WRITE};
use crate::core::spec::key_spec::{ACCESS, DELETE, KeyFlags, RM, RO, RW, VARIABLE_FLAGS};
use crate::data::access::KEY;
use crate::data::parse::parse_choice;
use crate::data::string::{find_string, get_string, string_row};
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;

/// Hexadecimal digits of a digest.
const DIGEST_DIGITS: usize = 16;

/// Rows of the command table.
pub(crate) const COMMANDS: &[Spec] = &[
    string_row("delex", delex)
        .arity(-2)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RW | DELETE | VARIABLE_FLAGS)])
        .key_finder(delex_keys)
        .since("8.4.0")
        .complexity("O(N) where N is the length of the value.")
        .summary("Deletes a key, optionally only if its value or the digest of its value meets a condition.")
        .args(&[
            Arg::key("key", 0),
            Arg::one_of(
                "condition",
                &[
                    Arg::string("ifeq-value").token("IFEQ"),
                    Arg::string("ifne-value").token("IFNE"),
                    Arg::string("ifdeq-digest").token("IFDEQ"),
                    Arg::string("ifdne-digest").token("IFDNE"),
                ],
            )
            .optional(),
        ])
        .reply(Schema::Integer)
        .finish(),
    string_row("delifeq", delifeq)
        .arity(3)
        .flags(WRITE | FAST)
        .keys(&[KEY.flags(RM | DELETE)])
        .since("9.0.0")
        .complexity("O(N) where N is the length of the value.")
        .summary("Deletes a key only if it has this value.")
        .args(&[Arg::key("key", 0), Arg::string("value")])
        .reply(Schema::Integer)
        .finish(),
    string_row("digest", digest)
        .arity(2)
        .flags(READONLY | FAST)
        .keys(&[KEY.flags(RO | ACCESS)])
        .since("8.4.0")
        .complexity("O(N) where N is the length of the value.")
        .summary("Returns the XXH3 hash of the value of a key, for the conditions IFDEQ and IFDNE.")
        .args(&[Arg::key("key", 0)])
        .reply(Schema::BulkOrNull)
        .finish(),
];

/// The kind of a condition on a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// IFEQ
    Equal,
    /// IFNE
    NotEqual,
    /// IFDEQ
    DigestEqual,
    /// IFDNE
    DigestNotEqual,
}

impl Comparison {
    /// Returns the comparison of an option, or `None` for any other word.
    pub(super) fn of_option(word: &[u8]) -> Option<Self> {
        let options = [
            ("ifeq", Self::Equal),
            ("ifne", Self::NotEqual),
            ("ifdeq", Self::DigestEqual),
            ("ifdne", Self::DigestNotEqual),
        ];
        parse_choice(word, &options)
    }

    /// Whether a value meets the condition with this operand. A missing value is equal to none.
    ///
    /// # Errors
    /// There is a value, and the operand does not have the length of a digest.
    pub(super) fn holds(self, value: Option<&[u8]>, operand: &[u8]) -> Result<bool, Error> {
        let is_equal = match (self, value) {
            (_, None) => false,
            (Self::Equal | Self::NotEqual, Some(value)) => value == operand,
            _ if operand.len() != DIGEST_DIGITS => {
                return Err(Error::Fixed(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
            (_, Some(value)) => operand.eq_ignore_ascii_case(digest_of(value).as_bytes()),
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(value))
}

/// Visits the key of DELEX, whose flags depend on the condition.
fn delex_keys(args: Args<'_>, visit: &mut dyn FnMut(usize, KeyFlags)) -> bool {
    let compares = args.get(2).and_then(Comparison::of_option).is_some();
    visit(1, if compares { RW | DELETE } else { RM | DELETE });
    true
}

fn delex(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if args.len() != 2 && args.len() != 4 {
        return Err(Error::wrong_arity("delex"));
    }
    let key = cx.data.key(&args[1]);
    let mut is_spared = false;
    // As in Redis, the condition is not even checked for a missing key.
    if args.len() == 4
        && let Some(found) = find_string(cx, &key).map_err(|_| {
            Error::Fixed("ERR Key should be of string type if conditions are specified")
        })?
    {
        let comparison = Comparison::of_option(&args[2]).ok_or(Error::Fixed(
            "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
        ))?;
        is_spared = !comparison.holds(cx.data.db(&key).plain_string(found).as_deref(), &args[3])?;
    }
    let is_deleted = !is_spared && cx.delete_key(&key);
    cx.reply.integer(i64::from(is_deleted));
    Ok(())
}

fn delifeq(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    let is_spared = find_string(cx, &key)?
        .is_some_and(|found| cx.data.db(&key).plain_string(found).as_deref() != Some(&args[2]));
    let is_deleted = !is_spared && cx.delete_key(&key);
    cx.reply.integer(i64::from(is_deleted));
    Ok(())
}

fn digest(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let key = cx.data.key(&args[1]);
    match get_string(cx, &key)?.and_then(|found| cx.data.db(&key).plain_string(found)) {
        Some(value) => cx.reply.bulk_str(&digest_of(&value)),
        None => cx.reply.null(),
    }
    Ok(())
}
