//! Finds passwords in a request, which MONITOR and SLOWLOG must not show.

use std::ops::RangeInclusive;

use crate::core::spec::Spec;
use larder_config::param;
use larder_resp::args::Args;

/// Replaces a secret argument.
pub(crate) const REDACTED: &str = "(redacted)";

/// Returns whether the argument at `at` is secret.
pub fn is_secret(spec: &Spec, args: Args<'_>, at: usize) -> bool {
    spec.secret_args
        .is_some_and(|is_secret| is_secret(args, at))
}

/// AUTH: username and password.
pub(crate) fn auth(_: Args<'_>, at: usize) -> bool {
    at > 0
}

/// ACL SETUSER: all rules.
pub(crate) fn acl_rules(_: Args<'_>, at: usize) -> bool {
    at > 2
}

/// HELLO: username and password after AUTH.
pub(crate) fn hello(args: Args<'_>, at: usize) -> bool {
    is_preceded_by(args, at, b"auth", 1..=2, 2)
}

/// MIGRATE: the password after AUTH, or username and password after AUTH2.
pub(crate) fn migrate(args: Args<'_>, at: usize) -> bool {
    is_preceded_by(args, at, b"auth", 1..=1, 6) || is_preceded_by(args, at, b"auth2", 1..=2, 6)
}

/// CONFIG SET: the values of secret parameters, and of unknown ones, which may be misspelled secret
/// ones.
pub(crate) fn config_set(args: Args<'_>, at: usize) -> bool {
    if at < 3 || at.is_multiple_of(2) {
        return false;
    }
    let name = String::from_utf8_lossy(&args[at - 1]);
    param::find(&name).is_none_or(|param| param.secret)
}

/// Returns whether `word` is one of the arguments `distances` before `at`, but not before position
/// `first`.
fn is_preceded_by(
    args: Args<'_>,
    at: usize,
    word: &[u8],
    distances: RangeInclusive<usize>,
    first: usize,
) -> bool {
    distances.into_iter().any(|distance| {
        let word_at = at.checked_sub(distance).filter(|word_at| *word_at >= first);
        word_at
            .and_then(|word_at| args.get(word_at))
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word))
    })
}
