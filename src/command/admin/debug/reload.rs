//! DEBUG RELOAD: encodes every value in the RDB format and decodes it again.
//!
//! Keys and expiration times stay. The configuration selects the encodings of the decoded values.

use super::{check_allowed, for_each_entry};
use crate::core::context::Cx;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_store::db::{Db, ExpiryUpdate};
use larder_store::entry_table::ValueBuffer;
use larder_store::key::Key;
use larder_store::value::Thresholds;
use larder_store::value::rdb::{self, Dialect};

/// Reloads the values of all databases and returns the first error at the end.
pub(crate) fn reload(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    check_allowed(cx)?;
    let now_ms = cx.now_ms;
    let thresholds = cx.thresholds();
    let mut outcome = Ok(());
    for_each_entry(cx, |db, _, key| {
        let reloaded = reload_one(db, key, &thresholds, now_ms);
        outcome = std::mem::replace(&mut outcome, Ok(())).and(reloaded);
    });
    outcome?;
    cx.reply.ok();
    Ok(())
}

fn reload_one(
    db: &mut Db,
    key: &Key<'_>,
    thresholds: &Thresholds,
    now_ms: u64,
) -> Result<(), Error> {
    let Some(found) = db.find(key, now_ms) else {
        return Ok(());
    };
    let mut bytes = Vec::new();
    let mut buffer = ValueBuffer::default();
    let Some(value) = db.plain_value(found, &mut buffer) else {
        return Ok(());
    };
    rdb::encode(value, Dialect::Internal, &mut bytes);
    let value = rdb::decode(&bytes, thresholds)
        .map_err(|_| Error::Fixed("ERR cannot decode a value that was just encoded"))?;
    db.set_value(key, Some(found), value, ExpiryUpdate::Keep, now_ms)
        .map_err(|_| Error::OutOfMemory)
}
