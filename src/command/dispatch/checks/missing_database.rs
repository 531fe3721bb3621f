//! The databases that a configuration for Redis asks for, beyond those that Larder has.
//!
//! Many clients ignore a failed SELECT, and would then use and flush the keys of another
//! application. So a connection has no database after such a SELECT. Closing it is not enough,
//! because a client may connect again and go on in database 0.

use crate::core::registry::Command;
use crate::core::session::Session;
use crate::core::spec::CommandGroup;
use crate::core::spec::handling::GatewayRule;
use larder_base::limits::DATABASES_MAX;
use larder_base::num::parse_u64;
use larder_hub::Hub;
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Rejects the SELECT of such a database before it runs or is queued, and then all commands that
/// may need a database.
///
/// # Errors
/// The command is rejected.
pub(crate) fn check(
    hub: &Hub,
    session: &mut Session,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Error> {
    const LAST: usize = DATABASES_MAX - 1;
    let missing = DATABASES_MAX as u64..hub.config.promised_databases();
    if command.spec.gateway == GatewayRule::Select
        && parse_u64(&args[1]).is_some_and(|db| missing.contains(&db))
    {
        session.lacks_database = true;
        return Err(Error::err(format_args!(
            "DB index is out of range: Larder has the databases 0 to {LAST}, whatever `databases` says"
        )));
    }
    if session.lacks_database
        && !matches!(
            command.spec.group,
            CommandGroup::Connection | CommandGroup::Transactions
        )
    {
        return Err(Error::err(format_args!(
            "no database is selected, because SELECT has failed: select one from 0 to {LAST}"
        )));
    }
    Ok(())
}
