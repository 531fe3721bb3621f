//! Tells whether a change of a user takes permissions away. A cluster keeps room for such changes,
//! because the rules that remove a permission need bytes, too.

use crate::agreed::Urgency;
use crate::core::registry;
use larder_base::glob;
use larder_hub::security::user::{Selector, User};

/// The passwords of a user during a rotation: the old one and the new one.
const ROTATION_PASSWORDS: usize = 2;

/// The urgency of a change from `earlier` to `later`. `None` stands for a user that does not exist.
pub(crate) fn urgency(earlier: Option<&User>, later: Option<&User>) -> Urgency {
    let Some(later) = later else {
        return Urgency::LockOut;
    };
    let Some(earlier) = earlier else {
        return Urgency::Grant;
    };
    if *later
        == (User {
            is_enabled: false,
            ..earlier.clone()
        })
    {
        return Urgency::LockOut;
    }
    let is_narrower = (earlier.is_enabled || !later.is_enabled)
        && (earlier.has_no_password || !later.has_no_password)
        && later.passwords.len() <= earlier.passwords.len().max(ROTATION_PASSWORDS)
        && later.selectors.len() <= earlier.selectors.len()
        && later
            .all_selectors()
            .all(|narrow| earlier.all_selectors().any(|wide| covers(wide, narrow)));
    if is_narrower {
        Urgency::Revocation
    } else {
        Urgency::Grant
    }
}

/// Whether `wide` certainly allows each request that `narrow` allows.
fn covers(wide: &Selector, narrow: &Selector) -> bool {
    let has_command = |id: usize| wide.has_command(id) || !narrow.has_command(id);
    let has_first_arg =
        |rule: &(usize, String)| wide.has_command(rule.0) || wide.first_args.contains(rule);
    let has_keys = |(pattern, wanted): &(String, u8)| {
        wide.keys
            .iter()
            .any(|(own, granted)| granted & wanted == *wanted && contains(own, pattern))
    };
    let has_channels = |pattern: &String| wide.channels.iter().any(|own| contains(own, pattern));
    registry::table()
        .all()
        .iter()
        .all(|command| has_command(command.id))
        && narrow.first_args.iter().all(has_first_arg)
        && narrow.keys.iter().all(has_keys)
        && narrow.channels.iter().all(has_channels)
}

/// Whether the pattern `wide` certainly matches all that `narrow` matches.
fn contains(wide: &str, narrow: &str) -> bool {
    let literal_start = narrow
        .split(['*', '?', '[', '\\'])
        .next()
        .unwrap_or_default();
    wide == narrow || glob::matches_all_with_prefix(wide.as_bytes(), literal_start.as_bytes())
}
