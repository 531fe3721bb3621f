//! Checks a reply against the reply schema that the command table declares.
//!
//! This is the only module here that reads the crate under test.

use larder::command::families;
use larder::resp::args::OwnedArgs;
use larder::resp::reply::Proto;

/// Panics if `raw`, the reply to `command`, does not have the declared schema. Errors, `QUEUED` and
/// replies to unknown commands always pass.
#[track_caller]
pub fn hold<A: AsRef<[u8]>>(command: &[A], raw: &[u8], resp3: bool) {
    if raw == b"+QUEUED\r\n" || command.is_empty() {
        return;
    }
    let arguments = OwnedArgs::from_slices(command);
    let Ok(entry) = families::table().resolve(arguments.as_args()) else {
        return;
    };
    let proto = if resp3 { Proto::Resp3 } else { Proto::Resp2 };
    let Some(schema) = entry.spec.reply else {
        panic!(
            "{} answers, but the command table declares no reply",
            entry.full_name
        );
    };
    if let Err(why) = schema.check(raw, proto) {
        panic!(
            "{}: the reply differs from the command table: {why}",
            entry.full_name
        );
    }
}
